//! Chooses a site for a service request from gossiped load, and chooses again with a site's exact load if that site declines.

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Intent, Operation, Serve, Target};
use godwit_api::view::{Assign, AssignmentCase, AssignmentView};
use godwit_daemon_core::problem::unknown_profile;
use godwit_daemon_core::snapshot::Snapshot;
use godwit_net::Endpoint;
use godwit_protocol::device::SiteDevices;
use godwit_protocol::operator::Home;
use godwit_protocol::policy::deadline::{Candidate, Decision, Plan, Refusal, decide};
use godwit_protocol::profile::{Instance, profile_id};
use godwit_protocol::record::membership::Role;
use godwit_protocol::{Address, ContainerId, Millis, SiteId};

use super::Services;
use super::candidates::{Instances, Wanted};
use super::hosting::Served;

/// Maximum number of attempts to place one request at a site.
const ATTEMPTS_MAX: usize = 8;

/// The round-trip time that is assumed for a site until it is measured.
const UNMEASURED: Millis = Millis(50);

impl Services {
    /// Looks up the service that a request names, and validates the request.
    pub(super) fn wanted(snapshot: &Snapshot, assign: &Assign) -> Result<Wanted, ApiProblem> {
        let id = profile_id(&Home { site: snapshot.me, mandate: None, tenant: None }, assign.service.as_str());
        snapshot.state.profile(&id).ok_or_else(|| unknown_profile(assign.service.as_str()))?;
        Wanted::of(&snapshot.state, id, assign.workload.as_ref(), assign.deadline_ms)
    }

    pub(super) async fn assign(&self, assign: &Assign) -> Result<AssignmentView, ApiProblem> {
        let snapshot = self.snapshots.latest().await?;
        let wanted = Self::wanted(&snapshot, assign)?;
        let (mut sites, deadline) =
            (candidates(&snapshot, &self.context.net, &wanted, assign.here), wanted.request.deadline);
        let mut failure = None;
        for _ in 0..ATTEMPTS_MAX {
            let (plan, case, intent) = match decide(&wanted.request, &sites) {
                Decision::Edge(plan) => (plan, AssignmentCase::Edge, intent_of(&plan)),
                Decision::Cloud(plan) => (plan, AssignmentCase::Cloud, intent_of(&plan)),
                Decision::Displace { plan, victim, .. } => (plan, AssignmentCase::Displaced, Intent::Displace(victim)),
                Decision::Refused(Refusal::TooTight(fastest)) if failure.is_none() => {
                    return Err(too_tight(deadline, fastest));
                }
                Decision::Refused(_) => break,
            };
            let Some(index) = sites.iter().position(|site| site.site == plan.site) else { break };
            let Candidate { site, round_trip, .. } = sites[index];
            let serve = Serve { profile: wanted.id, workload: assign.workload.clone(), deadline, round_trip, intent };
            match self.remote.ask(Target::Site(site), &Caller::local(), Operation::Serve(serve)).await {
                Ok(Served::Booked(booked)) => {
                    return Ok(AssignmentView {
                        container: booked.container,
                        address: self.address_of(&booked.container, &wanted, &site)?,
                        port: wanted.service.port,
                        site,
                        site_name: self.context.name_of(&site),
                        case: if booked.displaced.is_none() && case == AssignmentCase::Displaced {
                            AssignmentCase::Edge
                        } else {
                            case
                        },
                        started: booked.started,
                        displaced: booked.displaced,
                        cpu_m: booked.cpu,
                        predicted_ms: booked.predicted,
                        deadline_ms: deadline,
                    });
                }
                // Accept a site's load figures only for that site, and only if they differ: the same figures would
                // select it again.
                Ok(Served::Declined(exact)) if exact.site == site && *exact != sites[index] => {
                    sites[index] = Candidate { round_trip, ..*exact };
                }
                Ok(Served::Declined(_)) => drop(sites.remove(index)),
                Err(problem) => {
                    let remedy = problem.remedy.filter(|_| problem.kind == Kind::Forbidden);
                    let remedy = remedy.map(|remedy| format!(": {remedy}")).unwrap_or_default();
                    failure = Some(format!("{} failed: {}{remedy}", self.context.name_of(&site), problem.error));
                    sites.remove(index);
                }
            }
        }
        let cause =
            failure.unwrap_or_else(|| "the sites that are near enough have no room for another container".to_owned());
        Err(ApiProblem::new(Kind::Unavailable, format!("no site can meet the deadline of {deadline}: {cause}")).remedy(
            "ask again later or with a longer deadline, or add a site; `godwit profile list` shows the service's limit",
        ))
    }

    /// Looks up a container's address in the ledger, so that another site's answer cannot direct a request elsewhere.
    fn address_of(&self, container: &ContainerId, wanted: &Wanted, site: &SiteId) -> Result<Address, ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let instance = state.container_attributes(container).get::<Instance>();
        let known =
            state.container(container).filter(|_| instance.is_some_and(|instance| instance.profile == wanted.id));
        known.filter(|known| wanted.allows(&state, &known.owner)).map(|known| known.register.address).ok_or_else(|| {
            let error = format!("this site's ledger does not show the container of {}", self.context.name_of(site));
            ApiProblem::new(Kind::Unavailable, error).remedy("ask again in a moment")
        })
    }
}

pub(super) fn candidates(snapshot: &Snapshot, net: &Endpoint, wanted: &Wanted, only_here: bool) -> Vec<Candidate> {
    let instances = Instances::of(&snapshot.state, wanted);
    let members = snapshot.state.members().filter(|member| member.role != Role::Observer);
    let sites = members.map(|member| member.site).filter(|site| !only_here || *site == snapshot.me);
    let candidate = |site: SiteId| {
        let peer = snapshot.observed.sites.get(&site).filter(|_| site == snapshot.me || net.is_reachable(&site))?;
        let round_trip = peer.round_trip_us.map_or(UNMEASURED, |micros| Millis(micros.div_ceil(1_000).into()));
        let SiteDevices(devices) = peer.attributes.as_ref().and_then(|all| all.get()).unwrap_or_default();
        Some(instances.candidate(site, peer.resources.as_ref()?, peer.traits.as_ref()?, &devices, round_trip))
    };
    sites.filter(|site| wanted.allows(&snapshot.state, site)).filter_map(candidate).collect()
}

const fn intent_of(plan: &Plan) -> Intent {
    if plan.reuse.is_some() { Intent::Reuse } else { Intent::Start }
}

fn too_tight(deadline: Millis, fastest: Millis) -> ApiProblem {
    let error = format!("no site can meet the deadline of {deadline}: the fastest would take {fastest}");
    ApiProblem::new(Kind::Conflict, error)
        .remedy("ask with a longer deadline, or raise the profile's CPU quota and measure it again")
}
