//! Brings up the containers that this site was given, passes on those that it cannot run, and ends the copies that were taken
//! from it.
//!
//! Invariant: a verdict is on disk before it is appended, and a container that was passed on never runs here at that epoch.
//! Invariant: a copy that was taken from this site stays paused until the ledger no longer lists it as a holder's.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::bounded::Text;
use godwit_protocol::planted::{self, Bug};
use godwit_protocol::protection::Content;
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::record::recovery::{Explanation, PassCause, PassOn, Recovered, RecoveryOutcome};
use godwit_protocol::{ContainerId, Epoch, Millis, RecordId, SiteId, Time};

use super::attempts::Attempts;
use super::claims::Copies;
use super::owner::{Owner, SOON};
use super::{Effect, Now, Step};
use crate::state::{Holder, State, Tried};

/// The longest wait before another attempt: the container runs nowhere meanwhile.
const WAIT_MAX: Millis = Millis(8_000);

/// The lease times for which a restart without memory waits for a suspected site with an untried checkpoint.
const RETURN_GRACE: u64 = 3;

/// A request to bring a container up from one of this site's copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryOrder {
    /// The container.
    pub container: ContainerId,
    /// The epoch at which this site owns it.
    pub epoch: Epoch,
    /// The record by which this site got it.
    pub record: RecordId,
    /// Whether the copy is the container itself, from this site's time as its owner, and not a checkpoint.
    pub is_own_copy: bool,
    /// Whether it is to stay stopped.
    pub is_stopped: bool,
    /// Whether it may be started from its files, if it cannot be resumed.
    pub may_restart: bool,
    /// False if the host could not fence it. It must not be started then, and the result says only whether it may run.
    pub has_fence: bool,
}

/// The result of a [`RecoveryOrder`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryResult {
    /// It is up, from the checkpoint of this instant or from the site's own copy.
    Up(RecoveryOutcome, Option<Time>),
    /// It certainly does not run here.
    Failed(Explanation),
    /// It may run here.
    Unclear,
}

#[derive(Debug, Default)]
pub(super) struct Recoveries {
    /// For each container, the last takeover of rules 2 or `abandon` after which it was brought up here.
    pub activated: BTreeMap<ContainerId, RecordId>,
    /// This site's `PassOn` and `Recovered` records that have not had their effect.
    verdicts: BTreeMap<ContainerId, FailoverChange>,
    attempts: BTreeMap<ContainerId, Attempts>,
    /// The containers whose fence has failed since the last step.
    pub unfenced: BTreeSet<ContainerId>,
    /// None once the copy is gone.
    evictions: BTreeMap<ContainerId, Option<Attempts>>,
    suspended: Time,
}

fn epoch_of(verdict: &FailoverChange) -> Option<Epoch> {
    match verdict {
        FailoverChange::PassOn(PassOn { epoch, .. }) | FailoverChange::Recovered(Recovered { epoch, .. }) => {
            Some(*epoch)
        }
        _ => None,
    }
}

impl Recoveries {
    pub fn new(activated: BTreeMap<ContainerId, RecordId>) -> Self {
        Self { activated, ..Self::default() }
    }

    pub fn remember(&mut self, verdict: FailoverChange) {
        self.verdicts.extend(verdict.container().map(|container| (container, verdict)));
    }

    pub fn verdict(&self, id: &ContainerId) -> Option<&FailoverChange> {
        self.verdicts.get(id)
    }

    /// This site's verdict at the container's present epoch.
    fn current_verdict(&self, state: &State, id: &ContainerId) -> Option<&FailoverChange> {
        self.verdicts.get(id).filter(|verdict| epoch_of(verdict) == state.container(id).map(|known| known.epoch))
    }

    /// Whether `me` owns a container that it has yet to bring up, or has passed on.
    pub fn is_down(&self, state: &State, me: SiteId, id: &ContainerId) -> bool {
        let is_ours = state.container(id).is_some_and(|known| known.owner == me);
        let is_recovering = state.recovery(id).is_some() || self.current_verdict(state, id).is_some_and(is_pass_on);
        is_ours && (is_recovering || self.pending_takeover(state, id).is_some())
    }

    /// The record of a takeover without a recovery in the ledger, after which the container has not been brought up.
    fn pending_takeover(&self, state: &State, id: &ContainerId) -> Option<RecordId> {
        let record = state.takeover(id)?.record;
        let is_recovery = state.succession(id).is_some_and(|succession| succession.passing == Some(record));
        (!is_recovery && self.activated.get(id) != Some(&record)).then_some(record)
    }

    pub fn activated(&mut self, now: Time, container: ContainerId, record: Option<RecordId>) {
        self.activated.extend(record.map(|record| (container, record)));
        self.attempts.entry(container).or_default().back_off(now, WAIT_MAX);
    }

    /// `content` is that of the checkpoint that was tried, if one was.
    pub fn attempted(
        &mut self,
        step: &mut Step<'_>,
        order: RecoveryOrder,
        content: Option<Content>,
        result: RecoveryResult,
    ) {
        let RecoveryOrder { container, epoch, .. } = order;
        // After its longest wait a site also passes the container to a copy that has failed as often as its own.
        let has_waited = self.attempts.get(&container).is_some_and(|attempts| attempts.wait >= WAIT_MAX);
        let has_next = has_other_copy(step.state, step.me, &container, |tried| has_waited || tried < Tried::Restart);
        let has_last_memory = content == Some(Content::Memory)
            && !has_other_copy(step.state, step.me, &container, |tried| tried == Tried::Nothing);
        let verdict = match result {
            _ if next_order(step.state, step.me, container).is_none_or(|next| next.epoch != epoch) => None,
            RecoveryResult::Up(outcome, copy_taken) => {
                Some(FailoverChange::Recovered(Recovered { container, epoch, outcome, copy_taken }))
            }
            // The cause may pass, as when the engine restarts.
            RecoveryResult::Failed(_) if !order.may_restart && has_last_memory && !has_waited => None,
            RecoveryResult::Failed(reason) if !order.may_restart => {
                Some(FailoverChange::PassOn(PassOn { container, epoch, cause: PassCause::NoMemory, reason }))
            }
            RecoveryResult::Failed(reason) if has_next => {
                Some(FailoverChange::PassOn(PassOn { container, epoch, cause: PassCause::NoStart, reason }))
            }
            RecoveryResult::Failed(_) | RecoveryResult::Unclear => None,
        };
        match verdict {
            Some(verdict) => {
                self.attempts.remove(&container);
                self.decide(step, verdict);
            }
            None => self.attempts.entry(container).or_default().back_off(step.now.uptime, WAIT_MAX),
        }
    }

    /// Passes on a container whose processes have ended with this machine. With stale copies this site is its own heir.
    pub fn rebooted(&mut self, step: &mut Step<'_>, container: ContainerId, are_copies_stale: bool) {
        let state = step.state;
        let Some(known) = state.container(&container).filter(|known| known.owner == step.me) else { return };
        if may_pass_on(state, &container) && known.open.is_none() && !self.is_down(state, step.me, &container) {
            let (cause, reason) = match are_copies_stale {
                true => (PassCause::StaleCopies, "its site has rebooted, and has newer files than its checkpoint"),
                false => (PassCause::NoMemory, "its site has rebooted"),
            };
            let reason = Text::clipped(reason);
            self.decide(step, FailoverChange::PassOn(PassOn { container, epoch: known.epoch, cause, reason }));
        }
    }

    fn decide(&mut self, step: &mut Step<'_>, verdict: FailoverChange) {
        step.effects.push(Effect::KeepVerdict(verdict.clone()));
        self.remember(verdict);
    }

    pub fn evicted(&mut self, now: Time, container: ContainerId, is_gone: bool) {
        if let Some(eviction) = self.evictions.get_mut(&container) {
            *eviction = eviction.filter(|_| !is_gone);
            eviction.iter_mut().for_each(|attempts| attempts.back_off(now, WAIT_MAX));
        }
    }

    pub fn review(&mut self, step: &mut Step<'_>, owner: &Owner, copies: &Copies) {
        self.announce(step);
        self.bring_up(step, owner, copies);
        self.evict(step);
    }

    fn announce(&mut self, step: &mut Step<'_>) {
        let state = step.state;
        self.verdicts.retain(|id, verdict| {
            let Some(known) = state.container(id) else { return false };
            let binds = if is_pass_on(verdict) { state.protected(id).is_some() } else { state.recovery(id).is_some() };
            let is_due = binds && epoch_of(verdict) == Some(known.epoch);
            if is_due && known.open.is_none() {
                step.append(verdict.clone());
            }
            is_due || epoch_of(verdict) > Some(known.epoch)
        });
    }

    fn bring_up(&mut self, step: &mut Step<'_>, owner: &Owner, copies: &Copies) {
        let (state, me, Now { wall, uptime: now }) = (step.state, step.me, step.now);
        let wanted = |id: &ContainerId| match next_order(state, me, *id).map(|order| at_once(state, me, order, copies))
        {
            Some(order) if awaits_checkpoint(state, wall, &order) => None,
            Some(order) => self.current_verdict(state, id).is_none().then_some((*id, Effect::Recover(order))),
            None if state.container(id)?.owner != me => None,
            None => Some((*id, Effect::Activate(*id, self.pending_takeover(state, id)?))),
        };
        let wanted: BTreeMap<_, _> = state.takeovers_of(&me).filter_map(|(id, _)| wanted(id)).collect();
        self.attempts.retain(|id, attempts| attempts.is_running || wanted.contains_key(id));
        let unfenced = std::mem::take(&mut self.unfenced);
        for (id, effect) in wanted {
            let has_lease =
                state.protected(&id).is_none() || owner.lease(&id).is_some_and(|lease| now < lease.until.uptime);
            let effect = match effect {
                effect if has_lease => effect,
                Effect::Recover(order) if unfenced.contains(&id) => {
                    Effect::Recover(RecoveryOrder { has_fence: false, ..order })
                }
                _ => continue,
            };
            if !step.site.is_busy(&id) && self.attempts.entry(id).or_default().begin(now) {
                step.effects.push(effect);
            }
        }
    }

    fn evict(&mut self, step: &mut Step<'_>) {
        let (state, me, now) = (step.state, step.me, step.now.uptime);
        let is_kept = |id: &ContainerId| state.keeps_own_copy(&me, id) && !planted::is(Bug::EvictEarly);
        self.evictions.retain(|id, _| state.has_leftover(me, *id) && !is_kept(id));
        let suspends = now.since(self.suspended) >= SOON;
        for container in state.leftovers_of(&me) {
            if is_kept(&container) {
                step.effects.extend(suspends.then_some(Effect::Suspend(container)));
                continue;
            }
            match self.evictions.entry(container).or_insert(Some(Attempts::default())) {
                Some(attempts) => step.effects.extend(attempts.begin(now).then_some(Effect::Evict(container))),
                None if !step.site.is_busy(&container) => step.append(FailoverChange::Evicted { container }),
                None => {}
            }
        }
        self.suspended = if suspends { now } else { self.suspended };
    }
}

fn is_pass_on(verdict: &FailoverChange) -> bool {
    matches!(verdict, FailoverChange::PassOn(_))
}

/// Whether a container's owner can pass it on. An owner that may append no record cannot.
#[must_use]
pub fn may_pass_on(state: &State, id: &ContainerId) -> bool {
    state.records_recoveries()
        && state.container(id).is_some_and(|known| state.is_eligible(&known.owner))
        && state.protected(id).is_some()
}

/// Whether a container's owner passes it on after a reboot, in place of starting it.
#[must_use]
pub fn yields_after_reboot(state: &State, id: &ContainerId) -> bool {
    may_pass_on(state, id) && is_to_resume(state, id)
}

fn is_to_resume(state: &State, id: &ContainerId) -> bool {
    state.protected(id).is_some_and(|its| its.protection.recovery.copies_memory())
}

/// Whether an order would give up memory that a suspected site may yet return with, as after a common loss of power.
fn awaits_checkpoint(state: &State, wall: Time, order: &RecoveryOrder) -> bool {
    let (id, grace) = (&order.container, Millis(RETURN_GRACE * state.lease_time().0));
    let is_awaited = |holder: &Holder| {
        let counts = holder.term.is_some() && !state.is_stale(id, &holder.site);
        counts && holder.tried == Tried::Nothing && state.suspicion(&holder.site).is_some()
    };
    order.may_restart
        && is_to_resume(state, id)
        && state.recovery(id).is_some_and(|recovery| !recovery.is_stopped && wall.since(recovery.passed) < grace)
        && state.holders(id).iter().any(is_awaited)
}

/// The order for a container's open recovery, if `me` owns it.
fn next_order(state: &State, me: SiteId, container: ContainerId) -> Option<RecoveryOrder> {
    let (known, succession) = (state.container(&container)?, state.succession(&container)?);
    let recovery = succession.recovery.filter(|_| known.owner == me)?;
    let ours = succession.holders.iter().find(|holder| (holder.site, holder.term) == (me, recovery.term))?;
    let is_last_resort =
        ours.tried > Tried::Nothing && !has_other_copy(state, me, &container, |tried| tried == Tried::Nothing);
    let has_no_memory = recovery.is_stopped || !is_to_resume(state, &container);
    Some(RecoveryOrder {
        container,
        epoch: known.epoch,
        record: succession.passing?,
        is_own_copy: recovery.term.is_none(),
        is_stopped: recovery.is_stopped,
        may_restart: has_no_memory || is_last_resort,
        has_fence: true,
    })
}

/// Lets a checkpoint without memory restart at the first attempt, unless another copy may have the memory or newer files.
fn at_once(state: &State, me: SiteId, order: RecoveryOrder, copies: &Copies) -> RecoveryOrder {
    let id = &order.container;
    let has_only_files = !order.is_own_copy && copies.get(id).is_some_and(|copy| copy.body.content == Content::Files);
    let is_last = has_only_files && !has_other_copy(state, me, id, |tried| tried < Tried::Restart);
    RecoveryOrder { may_restart: order.may_restart || is_last, ..order }
}

/// Whether the container could pass to another copy than the present one, among those that `counts` accepts by their failures.
fn has_other_copy(state: &State, me: SiteId, id: &ContainerId, counts: impl Fn(Tried) -> bool) -> bool {
    let term = state.recovery(id).and_then(|recovery| recovery.term);
    let is_able = |holder: &Holder| if holder.site == me { holder.term != term } else { state.may_inherit(id, holder) };
    state.holders(id).iter().any(|holder| counts(holder.tried) && is_able(holder) && !state.is_stale_holder(id, holder))
}
