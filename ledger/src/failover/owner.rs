//! An owner's part: keeps a standby for each protected container, has it copied, brings up what it has taken over, and ends
//! what was taken from it.
//!
//! Invariant: a container is copied only once it has a fence, because its copy allows a takeover.

use std::collections::BTreeMap;

use godwit_protocol::bounded::List;
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::{ContainerId, Epoch, Millis, RecordId, SiteId, Time};

use super::{Copied, CopyOrder, Effect, Lease, Step};
use crate::state::{Container, Protected, State};

/// The sites that an auction for a standby names.
const NAMED: usize = 3;

/// The wait before another auction doubles between these, and so does that before an action that has failed.
const BACK_OFF: (Millis, Millis) = (Millis(2_000), Millis(120_000));

/// A standby that is silent, draining or takes no checkpoint for this long is replaced.
const REPLACE: Millis = Millis(3_000);
const FAILING: Millis = Millis(15_000);

/// The interval at which a container without a lease is looked at, and the least time between two checkpoints.
const SOON: Millis = Millis(500);

#[derive(Debug)]
pub(super) struct Owner {
    owned: BTreeMap<ContainerId, Owned>,
    activated: BTreeMap<ContainerId, RecordId>,
    activations: BTreeMap<ContainerId, Attempts>,
    /// None once the copy is gone.
    evictions: BTreeMap<ContainerId, Option<Attempts>>,
}

#[derive(Debug, Default)]
struct Owned {
    epoch: Epoch,
    lease: Option<Lease>,
    suspended: Time,
    /// The last order, and when it was given.
    order: Option<(CopyOrder, Time)>,
    is_copying: bool,
    /// The earliest time of the next order, and whether the last one has failed.
    next: (Time, bool),
    /// Since when the standby has been silent or draining, and since when it has taken no checkpoint.
    unfit: Option<Time>,
    failing: Option<Time>,
    auctions: Attempts,
}

/// Something that is tried until it succeeds.
#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    is_running: bool,
    next: Time,
    wait: Millis,
}

impl Attempts {
    fn begin(&mut self, now: Time) -> bool {
        let is_due = !self.is_running && now >= self.next;
        self.is_running |= is_due;
        is_due
    }

    fn back_off(&mut self, now: Time) {
        self.wait = self.wait.plus(self.wait).clamp(BACK_OFF.0, BACK_OFF.1);
        (self.is_running, self.next) = (false, now.after(self.wait));
    }
}

impl Owner {
    pub fn new(activated: BTreeMap<ContainerId, RecordId>) -> Self {
        Self { owned: BTreeMap::new(), activated, activations: BTreeMap::new(), evictions: BTreeMap::new() }
    }

    pub fn lease(&self, container: &ContainerId) -> Option<Lease> {
        self.owned.get(container)?.lease
    }

    /// The record of a takeover by `me` after which the container has not been brought up.
    pub fn pending_takeover(&self, state: &State, me: SiteId, id: &ContainerId) -> Option<RecordId> {
        let record = state.takeover(id)?.record;
        (state.container(id)?.owner == me && self.activated.get(id) != Some(&record)).then_some(record)
    }

    pub fn fenced(&mut self, container: ContainerId, epoch: Epoch, lease: Lease) {
        if let Some(owned) = self.owned.get_mut(&container).filter(|owned| owned.epoch == epoch) {
            owned.lease = Some(lease);
        }
    }

    pub fn copied(&mut self, now: Time, container: ContainerId, result: Copied) {
        let Some(owned) = self.owned.get_mut(&container) else { return };
        (owned.is_copying, owned.next) = (false, (now.after(SOON), result != Copied::Stored));
        match result {
            Copied::Stored => (owned.failing, owned.auctions) = (None, Attempts::default()),
            Copied::StandbyFailed => drop(owned.failing.get_or_insert(now)),
            Copied::Failed => {}
        }
    }

    pub fn outdated(&mut self, container: ContainerId) {
        self.owned.entry(container).and_modify(|owned| owned.order = None);
    }

    pub fn activated(&mut self, now: Time, container: ContainerId, record: Option<RecordId>) {
        self.activated.extend(record.map(|record| (container, record)));
        self.activations.entry(container).or_default().back_off(now);
    }

    pub fn evicted(&mut self, now: Time, container: ContainerId, is_gone: bool) {
        if let Some(eviction) = self.evictions.get_mut(&container) {
            *eviction = eviction.filter(|_| !is_gone);
            eviction.iter_mut().for_each(|attempts| attempts.back_off(now));
        }
    }

    pub fn review(&mut self, step: &mut Step<'_>) {
        let (state, me) = (step.state, step.me);
        let is_ours =
            |id: &ContainerId, epoch| state.container(id).is_some_and(|its| (its.owner, its.epoch) == (me, epoch));
        self.owned.retain(|id, owned| is_ours(id, owned.epoch) && state.protected(id).is_some());
        for (id, container, protected) in state.all_protected().filter(|(_, container, _)| container.owner == me) {
            let is_up = self.pending_takeover(state, me, &id).is_none();
            let owned = self.owned.entry(id).or_insert_with(|| Owned { epoch: container.epoch, ..Owned::default() });
            owned.keep_standby(step, container, protected);
            match owned.lease.filter(|lease| step.now.uptime < lease.until.uptime) {
                Some(lease) if is_up => owned.copy(step, container, protected, lease),
                None if step.now.uptime.since(owned.suspended) >= SOON => {
                    owned.suspended = step.now.uptime;
                    step.effects.push(Effect::Suspend(id));
                }
                _ => {}
            }
        }
        self.activate(step);
        self.evict(step);
    }

    fn activate(&mut self, step: &mut Step<'_>) {
        let (state, now) = (step.state, step.now.uptime);
        let pending = |id: &ContainerId| Some((*id, self.pending_takeover(state, step.me, id)?));
        let pending: BTreeMap<_, _> = state.takeovers().filter_map(|(id, _)| pending(id)).collect();
        self.activations.retain(|id, attempts| attempts.is_running || pending.contains_key(id));
        for (id, record) in pending {
            let has_lease =
                state.protected(&id).is_none() || self.lease(&id).is_some_and(|lease| now < lease.until.uptime);
            if has_lease && !step.site.is_busy(&id) && self.activations.entry(id).or_default().begin(now) {
                step.effects.push(Effect::Activate(id, record));
            }
        }
    }

    fn evict(&mut self, step: &mut Step<'_>) {
        let (state, me) = (step.state, step.me);
        self.evictions.retain(|id, _| state.has_leftover(me, *id));
        for container in state.leftovers().filter(|leftover| leftover.site == me).map(|leftover| leftover.container) {
            match self.evictions.entry(container).or_insert(Some(Attempts::default())) {
                Some(attempts) => {
                    step.effects.extend(attempts.begin(step.now.uptime).then_some(Effect::Evict(container)))
                }
                None if !step.site.is_busy(&container) => step.append(FailoverChange::Evicted { container }),
                None => {}
            }
        }
    }
}

impl Owned {
    fn keep_standby(&mut self, step: &mut Step<'_>, known: &Container, protected: &Protected) {
        let (container, now, wall) = (known.register.container, step.now.uptime, step.now.wall);
        let standby = protected.standby.as_ref();
        if self.order.is_some_and(|(order, _)| Some(order.term) != standby.map(|standby| standby.term))
            && !self.is_copying
        {
            (self.order, self.failing) = (None, None);
        }
        let is_fit = standby.is_some_and(|standby| step.site.is_accepting(wall, &standby.site));
        self.unfit = self.unfit.or(Some(now)).filter(|_| !is_fit);
        if let Some(auction) = protected.auction.as_ref().filter(|auction| !auction.bids.is_empty()) {
            if wall > auction.closes {
                step.append(FailoverChange::AppointStandby { container, round: auction.round });
            }
            return;
        }
        let has_lasted = |since: Option<Time>, span| since.is_some_and(|since| now.since(since) >= span);
        let is_wanted = standby.is_none() || has_lasted(self.unfit, REPLACE) || has_lasted(self.failing, FAILING);
        if !is_wanted || known.open.is_some() || now < self.auctions.next || !step.state.is_eligible(&step.me) {
            return;
        }
        let Some((needs, mut able)) = step.site.standby_candidates(wall, &container) else { return };
        able.retain(|site| {
            standby.is_none_or(|standby| standby.site != *site)
                && step.state.is_eligible(site)
                && step.state.suspicion(site).is_none()
                && !step.state.has_leftover(*site, container)
        });
        // After an auction in vain the next one names more sites.
        able.truncate(if self.auctions.wait > BACK_OFF.0 { usize::MAX } else { NAMED });
        if !able.is_empty() {
            self.auctions.back_off(now);
            step.append(FailoverChange::SeekStandby { container, needs, named: List::first(able) });
        }
    }

    fn copy(&mut self, step: &mut Step<'_>, known: &Container, protected: &Protected, lease: Lease) {
        let (container, now) = (known.register.container, step.now.uptime);
        let Some(standby) = &protected.standby else { return };
        let order = CopyOrder {
            container,
            epoch: known.epoch,
            standby: standby.site,
            term: standby.term,
            lease_membership: lease.membership,
            recovery: protected.protection.recovery,
        };
        let (earliest, has_failed) = self.next;
        let every = if has_failed { protected.protection.every.min(BACK_OFF.0) } else { protected.protection.every };
        let is_due = self.order.is_none_or(|(last, at)| last != order || now.since(at) >= every);
        if is_due && now >= earliest && !self.is_copying && known.open.is_none() && !step.site.is_busy(&container) {
            (self.order, self.is_copying) = (Some((order, now)), true);
            step.effects.push(Effect::Copy(order));
        }
    }
}
