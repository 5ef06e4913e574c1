//! Derives the inputs of the `deadline` policy from the ledger and from gossip.

use std::collections::BTreeMap;

use godwit_api::error::{ApiProblem, Kind};
use godwit_daemon_core::problem::unknown_profile;
use godwit_daemon_core::snapshot::Resources;
use godwit_ledger::state::State;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::device::{Device, DeviceNeeds, Portion};
use godwit_protocol::operator::Home;
use godwit_protocol::policy::deadline::{Candidate, Request, Running};
use godwit_protocol::policy::facts::{SiteClass, SiteTraits};
use godwit_protocol::profile::{Instance, MAX_DEADLINE, NamedProfile, ProfileName, Service, Urgency};
use godwit_protocol::{Millis, ProfileId, SiteId};

/// A checked request for a service.
pub(super) struct Wanted {
    pub id: ProfileId,
    pub profile: NamedProfile,
    pub service: Service,
    /// The site that defined the service.
    pub home: Home,
    pub request: Request,
    /// The part of each GPU that a container reserves. `request` counts only whole ones.
    pub portion: Option<Portion>,
    /// The sites that may run the service.
    pub constraints: Constraints,
}

impl Wanted {
    pub fn of(
        state: &State,
        id: ProfileId,
        workload: Option<&ProfileName>,
        deadline: Option<Millis>,
    ) -> Result<Self, ApiProblem> {
        let stored = state.profile(&id).filter(|stored| stored.home.tenant.is_none());
        let stored = stored.ok_or_else(|| unknown_profile(&id.short()))?;
        let (profile, home) = (stored.profile.clone(), stored.home.clone());
        let service = profile.service.clone().ok_or_else(|| {
            ApiProblem::new(Kind::Conflict, format!("the profile `{}` has no service", profile.name))
                .remedy("`godwit profile measure IMAGE --save NAME` adds one")
        })?;
        let model =
            service.workload(workload.map(ProfileName::as_str)).map(|workload| workload.model).ok_or_else(|| {
                let names: Vec<&str> = service.workloads.iter().map(|workload| workload.name.as_str()).collect();
                ApiProblem::new(Kind::NotFound, format!("the service `{}` has no such workload", profile.name))
                    .remedy(format!("name one of: {}", names.join(", ")))
            })?;
        let deadline = deadline.unwrap_or(profile.deadline);
        if !(Millis(1)..=MAX_DEADLINE).contains(&deadline) {
            return Err(ApiProblem::new(Kind::Invalid, "the deadline must be 1 ms to 1 h"));
        }
        let NamedProfile { priority, cpu: most_cpu, memory, gpu, .. } = profile;
        let portion = stored.attributes.get::<Portion>();
        let gpu = if portion.is_some() { 0 } else { gpu };
        let constraints = stored.attributes.get().unwrap_or_default();
        Ok(Self {
            id,
            profile,
            service,
            home,
            portion,
            request: Request { model, deadline, priority, most_cpu, memory, gpu },
            constraints,
        })
    }

    /// Whether a site may run the service, and so be sent its requests.
    pub fn allows(&self, state: &State, site: &SiteId) -> bool {
        state.check_constraints(&self.constraints, site, site).is_ok()
    }
}

/// The containers of all services.
pub(super) struct Instances {
    by_site: BTreeMap<SiteId, Vec<Running>>,
    /// Whether the requested service is below its `max_containers`.
    may_grow: bool,
    /// The GPUs of a new container, if it shares them.
    shared: Option<DeviceNeeds>,
}

impl Instances {
    pub fn of(state: &State, wanted: &Wanted) -> Self {
        let (mut by_site, mut count, revision) = (BTreeMap::<_, Vec<_>>::new(), 0, wanted.profile.revision());
        for (id, known) in state.containers() {
            let attributes = state.container_attributes(id);
            let Some(instance) = attributes.get::<Instance>() else { continue };
            let service = state.profile(&instance.profile).and_then(|stored| stored.profile.service.as_ref());
            let (limits, move_time) = (&known.register.profile, service.map(|service| service.move_time));
            let serves =
                instance.profile == wanted.id && instance.revision == revision && wanted.allows(state, &known.owner);
            count += usize::from(serves);
            by_site.entry(known.owner).or_default().push(Running {
                container: *id,
                serves,
                cpu: limits.cpu,
                memory: limits.memory,
                gpu: limits.gpu,
                backlog: known.open.and(move_time).unwrap_or_default(),
                priority: attributes.get::<Urgency>().map(|urgency| urgency.priority).unwrap_or_default(),
                deadline: limits.max_delay_ms,
                delay: instance.delay,
                move_time: move_time.filter(|_| known.open.is_none()),
            });
        }
        let shared =
            wanted.portion.map(|_| DeviceNeeds { portion: wanted.portion, ..DeviceNeeds::gpus(wanted.profile.gpu) });
        Self { by_site, shared, may_grow: count < wanted.service.max_containers.into() }
    }

    pub fn candidate(
        &self,
        site: SiteId,
        has: &Resources,
        traits: &SiteTraits,
        devices: &[Device],
        round_trip: Millis,
    ) -> Candidate {
        Candidate {
            site,
            is_cloud: traits.class == SiteClass::Cloud,
            round_trip,
            cpu: has.cpu,
            memory: has.memory,
            gpu: has.gpu,
            cpu_limit: traits.thresholds.cpu,
            memory_limit: traits.thresholds.memory,
            may_start: self.may_grow && has.accepting && self.shared.as_ref().is_none_or(|needs| needs.fits(devices)),
            containers: self.by_site.get(&site).cloned().unwrap_or_default(),
        }
    }
}
