//! Tells operators between which sites containers can move with their memory.

use godwit_api::view::{MachineView, MachinesView, PassageVerdict, PassageView, SitePassage};
use godwit_checkpoint::inventory::Obstacle;
use godwit_options::clock::now;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::hosting::Unwelcome;
use godwit_protocol::machine::{Baseline, Machine, Masking, Passage};
use godwit_protocol::{ContainerId, SiteId};

use crate::handoff::terms;
use crate::loop_core::LoopCore;
use crate::port_conflicts;
use crate::snapshot::{Snapshot, Snapshots};

fn view(passage: &Passage, source: &str, target: &str) -> PassageView {
    let verdict = match passage {
        Passage::LiveAndBack => PassageVerdict::LiveAndBack,
        Passage::LiveOneWay(..) => PassageVerdict::LiveOneWay,
        Passage::RestartOnly(..) => PassageVerdict::RestartOnly,
    };
    PassageView { verdict, cause: passage.cause(source, target) }
}

/// How a local container's processes can get to each site that runs containers, sorted by name.
pub fn of_container(core: &LoopCore, container: &ContainerId) -> Vec<SitePassage> {
    let (state, me, table) = (core.ledger.state(), core.context.me, core.states.table());
    let to = |site: SiteId| {
        let (name, refusal) = (core.history.site(&site), refusal_at(core, container, site));
        let refusal = refusal.or_else(|| port_conflicts::against_arrival(state, &table, container, &site));
        let PassageView { verdict, cause } =
            match (state.exclusion(container, &site), core.site.passage(container, &site)) {
                _ if site == me => PassageView { verdict: PassageVerdict::Here, cause: None },
                (Some(exclusion), _) => {
                    PassageView { verdict: PassageVerdict::Never, cause: Some(exclusion.to_string()) }
                }
                (None, _) if refusal.is_some() => PassageView { verdict: PassageVerdict::Never, cause: refusal },
                (None, Some(passage)) => {
                    as_agreed(core, container, &site, view(&passage, &core.history.site(&me), &name))
                }
                (None, None) => {
                    PassageView { verdict: PassageVerdict::Unknown, cause: Some("it has not been heard".to_owned()) }
                }
            };
        let named_only = core.site.named_only(container, &site).filter(|_| site != me);
        let cause = cause.or(named_only.map(|why| why.to_string()));
        SitePassage { site, name, verdict, cause, gets_it_unasked: named_only.is_none() }
    };
    let mut all: Vec<_> =
        state.members().map(|member| member.site).filter(|site| state.is_eligible(site)).map(to).collect();
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

/// The reason why a site, by the grants that it announces, would decline a container's capabilities or privileges.
fn refusal_at(core: &LoopCore, container: &ContainerId, site: SiteId) -> Option<String> {
    let grants = core.site.announced(now(), &site)?.get()?;
    core.context.admission().predict(site, grants, container).err().map(|refusal| refusal.to_string())
}

/// The obstacle of a container whose capabilities or privileges every other site that may run it would decline.
pub fn declined_everywhere(core: &LoopCore, container: &ContainerId) -> Option<Obstacle> {
    let state = core.ledger.state();
    let others = state.members().map(|member| member.site).filter(|site| *site != core.context.me);
    let targets = others.filter(|site| state.is_eligible(site) && state.allows(container, site));
    let refusals: Option<Vec<_>> = targets.map(|site| Some((site, refusal_at(core, container, site)?))).collect();
    let (site, refusal) = refusals?.into_iter().next()?;
    let remedy = format!("{} says: {refusal}", core.history.site(&site));
    Some(Obstacle::of_container("has capabilities or privileges that no other site grants it", &remedy))
}

/// Narrows a passage to another operator's site by the agreements. A site of 0.4.0 may take containers without one, and
/// then verifies no checkpoints either.
fn as_agreed(core: &LoopCore, container: &ContainerId, site: &SiteId, passage: PassageView) -> PassageView {
    let (state, own) = (core.ledger.state(), core.context.own_operator());
    let Some(host) = state.operator_of(site).filter(|host| Some(*host) != own) else { return passage };
    let needs_agreement = core.site.announced(now(), site).is_some_and(|its| terms::verifies(&its, true));
    let side = |other: Option<_>| other.map(|other| crate::constraints::side(state, host, other));
    let guest = state.home(container).and_then(|home| Some(home.mandate?.author));
    let (verdict, cause) =
        if needs_agreement && guest != Some(host) && side(guest).is_none_or(|its| its.budget.is_none()) {
            (PassageVerdict::Never, Unwelcome::NoAgreement.to_string())
        } else if needs_agreement && !side(own).is_some_and(|its| its.with_memory) {
            (PassageVerdict::RestartOnly, "its operator takes only files from this site".to_owned())
        } else if passage.verdict == PassageVerdict::LiveAndBack
            && core.context.admission().check_memory_source(site, false).is_err()
        {
            (PassageVerdict::LiveOneWay, "this site takes only files from it".to_owned())
        } else {
            return passage;
        };
    PassageView { verdict, cause: Some(cause) }
}

/// The baseline that would improve these passages of a local container.
pub fn advised_baseline(core: &LoopCore, container: &ContainerId, sites: &[SitePassage]) -> Option<String> {
    let allowed = sites.iter().filter(|one| !matches!(one.verdict, PassageVerdict::Here | PassageVerdict::Never));
    let heard = |one: &SitePassage| core.site.machine_of(&one.site).zip(core.site.passage(container, &one.site));
    let (machines, passages): (Vec<_>, Vec<_>) = allowed.filter_map(heard).unzip();
    let present = Vec::from_iter(machines.iter().zip(passages));
    Baseline::advised(&core.site.machine_of(&core.context.me)?, &present).map(|baseline| baseline.name().to_owned())
}

/// The machines of the other sites that may run a container, with `None` for each that has not been heard. `first` has the
/// constraints of a container that is not registered yet.
pub fn allowed_machines(
    snapshots: &Snapshots,
    container: ContainerId,
    first: Option<&Constraints>,
) -> Vec<Option<Machine>> {
    let Some(snapshot) = snapshots.0.borrow().clone() else { return vec![None] };
    let Snapshot { me, state, observed, .. } = &*snapshot;
    let is_allowed = |site: &SiteId| match first {
        Some(constraints) => state.check_constraints(constraints, me, site).is_ok(),
        None => state.allows(&container, site),
    };
    let others = state.members().map(|member| member.site).filter(|site| site != me && state.is_eligible(site));
    others.filter(is_allowed).map(|site| observed.sites.get(&site)?.machine.clone()).collect()
}

/// The moves between all sites that run containers. Equal machines share a row and a column, so that a fleet's matrix is small.
pub fn matrix(snapshot: &Snapshot) -> MachinesView {
    let eligible = snapshot.state.members().filter(|member| snapshot.state.is_eligible(&member.site));
    let mut sites: Vec<_> = eligible.map(|member| (snapshot.history.site(&member.site), member.site)).collect();
    sites.sort();
    let (mut kinds, mut unknown) = (Vec::<(&Machine, Vec<String>)>::new(), Vec::new());
    for (name, site) in sites {
        let machine = snapshot.observed.sites.get(&site).and_then(|peer| peer.machine.as_ref());
        match (machine, kinds.iter_mut().find(|(kind, _)| Some(*kind) == machine)) {
            (None, _) => unknown.push(name),
            (Some(_), Some((_, names))) => names.push(name),
            (Some(machine), None) => kinds.push((machine, vec![name])),
        }
    }
    let row = |(source, names): &(&Machine, Vec<String>)| {
        let (needs, (major, minor)) = (source.needs(), source.kernel());
        let passages = Vec::from_iter(kinds.iter().map(|(target, _)| (*target, Passage::of(&needs, source, target))));
        let to = passages.iter().zip(&kinds).map(|((_, passage), (_, its))| view(passage, &names[0], &its[0]));
        MachineView {
            sites: names.clone(),
            architecture: source.architecture().to_owned(),
            kernel: format!("{major}.{minor}"),
            limits: limits(source, kinds.len() > 1),
            to: to.collect(),
            advised_baseline: Baseline::advised(source, &passages).map(|baseline| baseline.name().to_owned()),
            is_own: names.contains(&snapshot.history.site(&snapshot.me)),
        }
    };
    MachinesView { machines: kinds.iter().map(row).collect(), unknown }
}

fn limits(machine: &Machine, machines_differ: bool) -> Vec<String> {
    let (traits, mut limits) = (machine.traits(), Vec::new());
    if machine.check_dump(&machine.needs()).is_err() {
        return limits;
    }
    if !traits.fills_late {
        limits.push("no userfaultfd: containers arrive by pre-copy, with a longer downtime".to_owned());
    }
    if machines_differ && traits.masking == Masking::NoFaulting {
        limits.push(
            "no CPUID faulting: a container with a baseline can arrive, but then sees the real processor".to_owned(),
        );
    }
    if let modules @ [_, ..] = &traits.missing_diag.modules()[..] {
        limits.push(format!("no {}: a container with such a socket leaves only by a restart", modules.join(", ")));
    }
    limits
}
