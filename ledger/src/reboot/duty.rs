//! Decides a site's next step in a round of reboots.
//!
//! The ledger does not know which validators are up and which replicas serve. So the site checks the quorum and the fleets'
//! budgets by its own view: before it takes the turn, and again after its drain.
//!
//! Invariant: a machine reboots only after its `Go` is committed, and only during the boot in which it has taken the turn.

use godwit_protocol::bounded::Text;
use godwit_protocol::record::reboot::{RebootChange, RebootStep};
use godwit_protocol::{ContainerId, Hash, SiteId, Time};

use super::Stage;
use crate::fleet::{Condition, Fleet};
use crate::state::State;

/// What a site knows beside the ledger.
pub trait Machine {
    /// A value that differs after each boot, and outlasts a restart of the daemon.
    fn boot(&self) -> Hash;
    /// Whether the operating system asks for a reboot.
    fn needs_reboot(&self) -> bool;
    /// The reason why the site cannot reboot its machine.
    fn obstacle(&self) -> Option<String>;
    /// Whether another member is up.
    fn hears(&self, site: &SiteId) -> bool;
    /// The health of a fleet's member at any site.
    fn condition(&self, member: &ContainerId) -> Condition;
    /// Whether a drain would move one of this site's containers with its processes.
    fn moves_live(&self, container: &ContainerId) -> bool;
    /// Whether the drain for this reboot has ended.
    fn is_drained(&self) -> bool;
    /// What that drain did not move live.
    fn losses(&self) -> Option<String>;
    /// The reason why the site is not healthy.
    fn problem(&self) -> Option<String>;
}

/// A site's part in a round at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Duty {
    /// Whether the site is to be drained until its next boot.
    pub drains: bool,
    /// Its next step.
    pub action: Option<Action>,
}

/// A step that a site takes. Repeating one does no harm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Append this record.
    Append(RebootChange),
    /// Reboot the machine.
    Reboot,
}

/// The duty of the site `me`.
#[must_use]
pub fn duty(state: &State, me: SiteId, now: Time, machine: &impl Machine) -> Duty {
    let Some(round) = state.reboot_round(&me) else { return Duty::default() };
    let Some(mine) = round.current().filter(|reboot| reboot.site == me) else { return Duty::default() };
    let is_overdue = round.running(now).is_none();
    let append = |step| Some(Action::Append(RebootChange::Step(round.since, step)));
    let fail = |why: &str| append(RebootStep::Fail(Text::clipped(why)));
    let unless = |reason: Option<String>, step| match reason.as_deref().map(Text::clipped) {
        None => append(step),
        Some(reason) if is_overdue || mine.reason.as_ref() == Some(&reason) => None,
        Some(reason) => append(RebootStep::Wait(reason)),
    };
    let (drains, action) = match (mine.stage, machine.obstacle()) {
        (Stage::Draining(boot) | Stage::Rebooting(boot), _) if boot != machine.boot() => {
            (false, unless(machine.problem(), RebootStep::End))
        }
        (Stage::Rebooting(_), _) if is_overdue => (false, fail("its machine did not shut down")),
        _ if is_overdue => (false, fail(mine.reason.as_ref().map_or("its time has run out", Text::as_str))),
        (Stage::Waiting, _) if mine.if_needed && !machine.needs_reboot() => (false, append(RebootStep::End)),
        (_, Some(obstacle)) => (false, fail(&obstacle)),
        (Stage::Waiting, None) => {
            let taken = state.reboot_turn(now).map(|holder| format!("{} has the turn", name(state, &holder)));
            let reason = taken.or_else(|| hindrance(state, &me, now, machine, false));
            (false, unless(reason, RebootStep::Take(machine.boot())))
        }
        (Stage::Draining(_), None) if machine.is_drained() => {
            let losses = machine.losses().as_deref().map(Text::clipped);
            (true, unless(hindrance(state, &me, now, machine, true), RebootStep::Go(losses)))
        }
        (Stage::Draining(_), None) => (true, None),
        (Stage::Rebooting(_), None) => {
            (true, missing_quorum(state, &me, |site| machine.hears(site)).is_none().then_some(Action::Reboot))
        }
        (Stage::Rebooted | Stage::Skipped | Stage::Failed | Stage::Cancelled, None) => (false, None),
    };
    Duty { drains, action }
}

/// Whether the ledger stops while a site reboots, in a mesh that is too small to have a spare validator.
#[must_use]
pub fn pauses_ledger(state: &State, site: &SiteId) -> bool {
    let voters = state.members().filter(|member| state.is_eligible(&member.site) && !state.is_ephemeral(&member.site));
    state.validators().contains(site) && voters.count() <= 2
}

/// The reason why the validators that are up would be no quorum without a site.
#[must_use]
pub fn missing_quorum(state: &State, site: &SiteId, is_up: impl Fn(&SiteId) -> bool) -> Option<String> {
    let (up, down): (Vec<&SiteId>, Vec<_>) =
        state.validators().iter().filter(|other| *other != site).partition(|other| is_up(other));
    if state.quorum().is_met(up.len() + usize::from(pauses_ledger(state, site))) {
        return None;
    }
    let down: Vec<_> = down.into_iter().map(|other| name(state, other)).collect();
    Some(match down.is_empty() {
        true => "the mesh has no spare validator: see `godwit member promote --auto`".to_owned(),
        false => format!("the ledger would lose its quorum (down: {})", down.join(", ")),
    })
}

/// The reason why the mesh cannot spare this site now. A drain restarts replicas one by one, and the reboot stops the rest at once.
fn hindrance(state: &State, me: &SiteId, now: Time, machine: &impl Machine, is_drained: bool) -> Option<String> {
    let over_budget = |fleet: &Fleet| {
        let can_leave = |id: &ContainerId| !state.must_stay(id) && fleet.allowed_sites(state).any(|site| site != *me);
        let here: Vec<_> = fleet.members_at(state, me).map(|(id, _)| id).filter(can_leave).collect();
        let without =
            |ids: &[ContainerId]| fleet.shortage(state, ids, &fleet.terms.update, now, |id| machine.condition(id));
        let shortage = match is_drained {
            true => without(&here),
            false => here.iter().filter(|id| !machine.moves_live(id)).find_map(|id| without(&[*id])),
        }?;
        Some(format!(
            "the fleet {} needs its replicas here: {shortage}. Start another, or `godwit migrate` these",
            fleet.name
        ))
    };
    missing_quorum(state, me, |site| machine.hears(site)).or_else(|| state.fleets().find_map(over_budget))
}

fn name(state: &State, site: &SiteId) -> String {
    state.member(site).map_or_else(|| site.short(), |member| member.name.to_string())
}
