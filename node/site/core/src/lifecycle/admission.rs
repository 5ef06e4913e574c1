//! Decides whether this site takes a deployment, and chooses the new container's home, name and priority.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_ledger::pending::with_suffix;
use godwit_options::BaselineChoice;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::cluster::PodHome;
use godwit_protocol::device::Portion;
use godwit_protocol::operator::Home;
use godwit_protocol::profile::{Urgency, profile_id};
use godwit_protocol::record::membership::Role;
use godwit_protocol::{ContainerId, SiteId};

use crate::admission::Way;
use crate::failover::protection_for;
use crate::loop_core::LoopCore;
use crate::problem::unknown_profile;
use crate::spec::{Assigned, split};
use crate::{constraints, volume_names};

/// The maximum length of a container's name, in bytes.
const NAME_MAX: usize = 63;

/// Checks that this site takes a deployment, before any image is pulled. Returns the container's name and home.
pub fn admit_deploy(core: &LoopCore, deploy: &Deploy, way: &Way) -> Result<(Text<63>, Home), ApiProblem> {
    check_site(core, deploy)?;
    let home = home_for(core, deploy)?;
    let name = name_for(core, deploy, Some(&home))?;
    check_options(core, deploy)?;
    // A backup must be restorable at any site.
    if !matches!(way, Way::Backup(_)) {
        check_baseline(core, deploy.options.host.baseline)?;
    }
    core.context.admission_at(core.ledger.state()).check_new(way, deploy)?;
    super::group::check_join(core, deploy, way)?;
    check_volumes(
        core,
        (deploy, &core.context.me),
        Some(&home),
        super::group::leader(&core.context, core.ledger.state(), deploy),
    )?;
    protection_for(core, deploy)?;
    check_cut_off(core, deploy, way, Some(&home))?;
    Ok((name, home))
}

/// Refuses a baseline that this site cannot apply.
pub fn check_baseline(core: &LoopCore, choice: Option<BaselineChoice>) -> Result<(), ApiProblem> {
    let me = core.context.me;
    choice.zip(core.site.machine_of(&me)).map_or(Ok(()), |(choice, here)| choice.check(&here)).map_err(|misfit| {
        ApiProblem::new(Kind::Conflict, format!("{} cannot apply the baseline: it {misfit}", core.history.site(&me)))
            .remedy("start the container at another site, or with another baseline or `host`; `godwit sites --moves` compares the sites")
    })
}

/// Refuses a deployment that cannot be a pending change, while this site is cut off.
pub fn check_cut_off(core: &LoopCore, deploy: &Deploy, way: &Way, home: Option<&Home>) -> Result<(), ApiProblem> {
    if !core.is_cut_off() {
        return Ok(());
    }
    let attributes = home.into_iter().fold(Attributes::default(), Attributes::with);
    let attributes = pod_home(core, deploy).iter().fold(attributes, Attributes::with);
    let leader = super::group::leader(&core.context, core.ledger.state(), deploy);
    let obstacle =
        if way.is_service() { Some("a service's container") } else { core.obstacle(&attributes, leader.as_ref()) };
    obstacle.map_or(Ok(()), |what| core.check_ledger(what))
}

/// Refuses other constraints than the site's default ones, while this site is cut off.
pub(super) fn check_new_constraints(core: &LoopCore, deploy: &Deploy) -> Result<(), ApiProblem> {
    if !core.is_cut_off() {
        return Ok(());
    }
    let usual = constraints::with_defaults(&core.context, &Default::default())?;
    let mut wanted = constraints::with_defaults(&core.context, &deploy.constraints)?;
    // Access to the host pins a container by itself.
    wanted.pinned &= deploy.options.pinned_because().is_none();
    if wanted == usual || wanted.is_empty() { Ok(()) } else { core.check_ledger("a container with constraints") }
}

/// Checks that this site takes new containers of this kind now.
pub fn check_site(core: &LoopCore, deploy: &Deploy) -> Result<(), ApiProblem> {
    crate::gate::check(core.ledger.state())?;
    core.check_awake()?;
    if core.ledger.state().member(&core.context.me).is_none_or(|member| member.role == Role::Observer) {
        return Err(ApiProblem::new(Kind::Conflict, "this site is an observer: it runs no containers"));
    }
    if core.site.is_draining() {
        let fault = ApiProblem::new(Kind::Conflict, "this site is being drained");
        return Err(fault.remedy(if deploy.options.named_volumes.is_empty() {
            "`godwit drain --off`, or deploy at another site"
        } else {
            "`godwit drain --off`, or deploy at another site once `godwit volume list` shows its volumes there"
        }));
    }
    core.site.admission().check_pod(pod_home(core, deploy).as_ref()).map_err(|why| {
        ApiProblem::new(Kind::Conflict, format!("this site cannot run the container: {why}"))
            .remedy("apply a MobilePod with kubectl in a cluster, and deploy other containers at other sites")
    })
}

/// Makes the engine's own check of a deployment, with placeholders for the values that the site assigns.
pub fn check_spec(deploy: Deploy) -> Result<(), ApiProblem> {
    let placeholder = Assigned::placeholder();
    let name = deploy.name.clone().unwrap_or(placeholder.name);
    let (wanted, _) = split(deploy, Assigned { name, ..placeholder });
    wanted.check().map_err(|bad| ApiProblem::new(Kind::Invalid, bad.to_string()))
}

pub(super) fn pod_home(core: &LoopCore, deploy: &Deploy) -> Option<PodHome> {
    let cluster = core.site.admission().node.as_ref().map(|node| node.cluster.clone()).unwrap_or_default();
    Some(PodHome { cluster, namespace: Text::clipped(&deploy.options.pod.as_ref()?.namespace) })
}

/// The home of a container that this site registers.
fn home_for(core: &LoopCore, deploy: &Deploy) -> Result<Home, ApiProblem> {
    let tenant = deploy.tenant.clone();
    match &tenant {
        Some(name) if name.as_str().is_empty() => Err(ApiProblem::new(Kind::Invalid, "`tenant` is empty")),
        Some(_) if deploy.shared_network => {
            Err(ApiProblem::new(Kind::Invalid, "a tenant's container cannot join the shared network")
                .remedy("publish a port for the containers of others"))
        }
        _ => Ok(core.context.home(tenant)),
    }
}

/// The priority from the deployment's profile, which is the tenant's own or else the one without a tenant.
pub fn urgency(core: &LoopCore, deploy: &Deploy, home: Option<&Home>) -> Result<Option<Urgency>, ApiProblem> {
    let Some(name) = &deploy.profile else { return Ok(None) };
    let homes = home.into_iter().flat_map(|home| [home.clone(), Home { tenant: None, ..home.clone() }]);
    let mut found = homes.filter_map(|home| core.ledger.state().profile(&profile_id(&home, name.as_str())));
    let stored = found.next().ok_or_else(|| unknown_profile(name.as_str()))?;
    let (profile, each) = (&stored.profile, deploy.options.host.device_needs(deploy.gpu).each());
    let exceeds = |most: Portion| each.share > most.share || each.memory > most.memory;
    if deploy.gpu > 0 && deploy.options.pod.is_none() && stored.attributes.get().is_some_and(exceeds) {
        return Err(ApiProblem::new(Kind::Conflict, format!("the profile `{name}` allows a smaller part of a GPU"))
            .remedy("lower the container's GPU share and memory to those in `godwit profile list`"));
    }
    let is_unlimited = deploy.cpu_m.0 == 0 || deploy.memory_bytes.0 == 0;
    if is_unlimited || deploy.cpu_m > profile.cpu || deploy.memory_bytes > profile.memory || deploy.gpu > profile.gpu {
        let quotas = format!("{} of CPU, {} of memory and {} GPUs", profile.cpu, profile.memory, profile.gpu);
        return Err(ApiProblem::new(Kind::Conflict, format!("the profile `{name}` allows at most {quotas}"))
            .remedy("lower the container's limits, or choose another profile: `godwit profile list`"));
    }
    Ok(Some(Urgency { profile: name.clone(), priority: profile.priority }))
}

/// Checks a deployment's options, as far as they do not depend on its site.
pub fn check_options(core: &LoopCore, deploy: &Deploy) -> Result<(), ApiProblem> {
    crate::lifecycle::sleep::check_options(deploy)?;
    let home = home_for(core, deploy)?;
    godwit_daemon_routing::networks::check(core.ledger.state(), deploy, Some(&home))?;
    super::resources::check(deploy)?;
    urgency(core, deploy, Some(&home))?;
    volume_names::check(&deploy.options)?;
    super::group::check_options(deploy)
}

/// Refuses a named volume that is not at the deployment's site, or that a container outside its group would take along.
pub(crate) fn check_volumes(
    core: &LoopCore,
    (deploy, site): (&Deploy, &SiteId),
    home: Option<&Home>,
    leader: Option<ContainerId>,
) -> Result<(), ApiProblem> {
    let state = core.ledger.state();
    deploy.options.named_volumes.keys().try_for_each(|name| {
        state.check_volume(site, home, leader, name).map_err(|why| volume_names::refused(state, site, name, why))
    })
}

fn name_for(core: &LoopCore, deploy: &Deploy, home: Option<&Home>) -> Result<Text<NAME_MAX>, ApiProblem> {
    let is_taken = |name: &str| home.is_some_and(|home| core.ledger.state().is_name_taken(home, name));
    match &deploy.name {
        Some(name) if is_taken(name.as_str()) => {
            Err(ApiProblem::new(Kind::Conflict, format!("the name `{name}` is taken by another container"))
                .remedy(format!("choose another `--name`, or remove that container first: `godwit rm --force {name}`")))
        }
        Some(name) => Ok(name.clone()),
        None => Ok(derived(deploy.image.as_str(), is_taken)),
    }
}

/// Derives a container name from the last part of an image reference, adding a numeric suffix if the name is taken.
pub fn derived(image: &str, is_taken: impl Fn(&str) -> bool) -> Text<NAME_MAX> {
    let base = image.rsplit('/').next().unwrap_or(image);
    let base = Text::clipped(base.split(['@', ':']).next().unwrap_or(base));
    let (mut name, mut number) = (base.clone(), 1_u32);
    while is_taken(name.as_str()) {
        number += 1;
        name = with_suffix(&base, &number.to_string());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_derived_name_gets_the_first_free_suffix_and_still_fits() {
        let derive = |image: &str, taken: &[&str]| derived(image, |name| taken.contains(&name)).to_string();
        assert_eq!(derive("redis", &[]), "redis");
        assert_eq!(derive("registry.example:5000/team/redis:7", &[]), "redis");
        assert_eq!(derive("redis@sha256:00", &["redis", "redis-2", "redis-4"]), "redis-3");
        let long = "x".repeat(NAME_MAX);
        assert_eq!(derive(&long, &[&long]), format!("{}-2", &long[2..]));
    }
}
