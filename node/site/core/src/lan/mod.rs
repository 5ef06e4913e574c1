//! Gives a new container its LAN address, and reports the problems of such addresses.
//!
//! `roll_call` finds the sites on a segment, and `ids` derives the ids of this site's LANs from that. The runtime does the routing.

mod ids;
mod roll_call;

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, DockerContainerView, Problem};
use godwit_containers::containers::Sleepers;
use godwit_daemon_routing::networks::NamedNetworks;
use godwit_dataplane::lan::{self, Segment};
use godwit_ledger::failover::Exemptions;
use godwit_ledger::state::State;
use godwit_oci::fence::{self, Deadline};
use godwit_os::deadline::scaled;
use godwit_protocol::application::Naming;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::lan::{LAN_LABEL, LanAddress, LanId};
use godwit_protocol::{Address, ContainerId, SiteId};
pub use ids::keep_ids;
use tokio::time::timeout;

use crate::admission::Way;
use crate::context::SiteContext;

/// The longest wait of a deployment for the sites on a new LAN to agree on its id.
const AGREEMENT_WAIT: Duration = Duration::from_secs(10);

/// Refuses a LAN address for a container whose `attributes` keep it from all that is outside the mesh.
pub(crate) fn check_networks(attributes: &Attributes, deploy: &Deploy) -> Result<(), ApiProblem> {
    if deploy.options.network.lan_address.is_some()
        && attributes.get().is_some_and(|its: NamedNetworks| its.are_internal())
    {
        return Err(ApiProblem::new(
            Kind::Invalid,
            "a container whose networks are all internal cannot have a LAN address",
        )
        .remedy("add a network that is not internal, or leave the address out"));
    }
    Ok(())
}

/// Checks an admitted deployment before `apply` or a restore replaces anything. Its sender answers for conflicts with its
/// namesake and within its project.
pub async fn check(
    context: &SiteContext,
    deploy: &Deploy,
    in_docker: &[DockerContainerView],
) -> Result<(), ApiProblem> {
    let Some(address) = deploy.options.network.lan_address else { return Ok(()) };
    let (state, home) = (context.ledger.borrow().clone(), context.home(deploy.tenant.clone()));
    check_networks(
        &godwit_daemon_routing::networks::attach(&state, Attributes::default().with(&home), deploy)?,
        deploy,
    )?;
    if in_docker.iter().any(|one| one.holds(&address.to_string())) {
        return Ok(());
    }
    let is_replaced = |id: &ContainerId| {
        let project = state.container_attributes(id).get().and_then(|naming: Naming| naming.project);
        let is_namesake = state.container(id).is_some_and(|known| Some(&known.register.name) == deploy.name.as_ref());
        (is_namesake || project.is_some() && project == deploy.project) && has_scope_of(context, &state, id, deploy)
    };
    find_free(context, deploy, address, is_replaced).await.map(drop)
}

/// The attribute of a new container with a LAN address, if no container and no machine has that.
pub(crate) async fn acquire(
    context: &SiteContext,
    deploy: &Deploy,
    way: &Way,
) -> Result<Option<LanAddress>, ApiProblem> {
    let Some(address) = deploy.options.network.lan_address else { return Ok(None) };
    // Only those who may take an address can have the site probe for it.
    context.admission().check_new(way, deploy)?;
    find_free(context, deploy, address, |_| false).await.map(Some)
}

/// Whether a container has the tenant and the operator of a deployment at this site.
fn has_scope_of(context: &SiteContext, state: &State, id: &ContainerId, deploy: &Deploy) -> bool {
    State::name_scope(state.home(id).as_ref()) == State::name_scope(Some(&context.home(deploy.tenant.clone())))
}

/// `is_leaving` says whether a container will have been removed when the address is needed.
async fn find_free(
    context: &SiteContext,
    deploy: &Deploy,
    address: Ipv4Addr,
    is_leaving: impl Fn(&ContainerId) -> bool,
) -> Result<LanAddress, ApiProblem> {
    let name = context.name_of(&context.me);
    let segment = Segment::of(address).ok_or_else(|| {
        ApiProblem::new(Kind::Conflict, format!("{name} is connected to no LAN on which a machine can have {address}"))
            .remedy("choose a site on that LAN with `--site`, or an address of this site's subnet")
    })?;
    let mut lans = context.lans.subscribe();
    drop(timeout(scaled(AGREEMENT_WAIT), lans.wait_for(|(_, is_agreed)| *is_agreed)).await);
    let state = context.ledger.borrow().clone();
    let ids: Vec<LanId> = ids::declared(&state, &context.me).filter(|id| ids::is_of(id, &segment)).collect();
    let lan = ids.first().cloned().ok_or_else(|| {
        ApiProblem::new(Kind::Unavailable, format!("{name} has not declared its LAN {segment}")).remedy(
            "see `godwit health` there: that needs a quorum, room for a label, and another engine than Kubernetes",
        )
    })?;
    let holder = state.lan_addresses().find(|(_, its)| its.address.0 == address && ids.contains(&its.lan));
    let user = match holder {
        Some((id, _)) if is_leaving(&id) => None,
        Some((id, _)) => {
            let known = state.container(&id).filter(|_| has_scope_of(context, &state, &id, deploy));
            Some(known.map_or("another container", |known| known.register.name.as_str()).to_owned())
        }
        None => {
            let answer = lan::probe(&segment, address).await.map_err(|error| ApiProblem::failed(&error))?;
            answer.map(|mac| format!("the machine {mac}"))
        }
    };
    match user {
        Some(user) => {
            Err(ApiProblem::new(Kind::Conflict, format!("{user} has the address {address} on the LAN of {name}"))
                .remedy("choose another address, outside the range of the LAN's DHCP server"))
        }
        None => Ok(LanAddress { lan, address: Address(address) }),
    }
}

/// Refuses to move a container if the preferred site, or every other one, is not on the LAN of its group's addresses.
pub(crate) fn check_move(
    context: &SiteContext,
    state: &State,
    id: &ContainerId,
    prefer: Option<SiteId>,
) -> Result<(), ApiProblem> {
    let is_target = |site: &SiteId| prefer.map_or(*site != context.me, |preferred| *site == preferred);
    for its in state.group_members(id).iter().filter_map(|member| state.lan_address(member)) {
        if !state.members().any(|one| is_target(&one.site) && its.exclusion(&state.identity(&one.site)).is_none()) {
            let who = prefer.map_or("no other site is".to_owned(), |site| format!("{} is not", context.name_of(&site)));
            return Err(ApiProblem::new(Kind::Conflict, format!("{who} on the LAN of the address {}", its.address)).remedy(format!(
                "a site on that segment needs the setting `lan_addresses`; `godwit sites` then shows {LAN_LABEL}={}",
                its.lan
            )));
        }
    }
    Ok(())
}

/// Gives each protected sleeper with a LAN address a closed fence, if a reboot has removed its marker. The host answers for a
/// sleeper without starting it, and so without waiting for a lease. Must precede the first use of the runtime.
pub fn fence_sleepers(run: &Path, state: &State, sleepers: &Sleepers, exemptions: &Exemptions) -> io::Result<()> {
    let directory = run.join(fence::MARKERS);
    for (id, _) in state.lan_addresses().filter(|(id, _)| sleepers.phase(id).is_some()) {
        let (leader, marker) = (state.leader(&id), directory.join(id.to_string()));
        if state.protected(&leader).is_some() && !exemptions.contains_key(&leader) && !marker.exists() {
            fs::create_dir_all(&directory)?;
            fs::write(marker, serde_json::to_vec(&Deadline::default())?)?;
        }
    }
    Ok(())
}

/// The local containers whose LAN address another machine uses too, or whose LAN this site has lost.
pub fn problems(context: &SiteContext, state: &State) -> Vec<Problem> {
    let (conflicts, mut problems) = (lan::conflicts(), Vec::new());
    for (id, known) in state.containers_of(&context.me) {
        let (Some(LanAddress { address, .. }), name) = (state.lan_address(id), &known.register.name) else { continue };
        let (problem, remedy) = match conflicts.get(&address.0) {
            Some(mac) => (
                format!("the machine {mac} uses {address}, which is the LAN address of {name}"),
                "give that machine another address, and keep `lan_addresses` outside the range of the DHCP server"
                    .to_owned(),
            ),
            None if Segment::of(address.0).is_none() => (
                format!("no interface is connected to the LAN on which {name} has the address {address}"),
                format!("check the cable and the host's address, or run `godwit migrate {name}`"),
            ),
            None => continue,
        };
        problems.push(Problem { problem, remedy: Some(remedy) });
    }
    problems
}
