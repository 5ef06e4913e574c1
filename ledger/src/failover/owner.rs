//! An owner's part: keeps a standby for each protected container, and has the container copied to it.
//!
//! Invariant: a container is copied only once it has a fence, because its copy allows a takeover. An exempt one gets its fence between
//! the transfer and the signature.

use std::collections::BTreeMap;

use godwit_protocol::bounded::List;
use godwit_protocol::protection::Recovery;
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::{ContainerId, Epoch, Millis, Time};

use super::attempts::{Attempts, FIRST_WAIT};
use super::exemptions::{self, Exemptions};
use super::recovery::Recoveries;
use super::{Copied, CopyOrder, Effect, Lease, StandbyDoubt, Step};
use crate::block::Height;
use crate::state::{Container, Protected};

/// The sites that an auction for a standby names.
const NAMED: usize = 3;

/// The longest wait before another auction.
const AUCTION_WAIT_MAX: Millis = Millis(120_000);

/// A standby that is silent, drains or has an unfit machine for the first of these times is replaced, and one that takes no
/// checkpoint or is unready for the second.
const REPLACE: Millis = Millis(3_000);
const FAILING: Millis = Millis(15_000);

/// The interval at which a container without a lease is looked at, and the least time between two checkpoints.
pub(super) const SOON: Millis = Millis(500);

#[derive(Debug, Default)]
pub(super) struct Owner {
    owned: BTreeMap<ContainerId, Owned>,
    pub doubts: BTreeMap<ContainerId, StandbyDoubt>,
    pub exemptions: Exemptions,
    /// Whether the host runs [`Gates`](super::gates::Gates).
    pub has_gates: bool,
}

#[derive(Debug, Default)]
struct Owned {
    epoch: Epoch,
    lease: Option<Lease>,
    suspended: Time,
    /// The last order, and when it was given.
    order: Option<(CopyOrder, Time)>,
    /// The term of the order that is being carried out, and of the last one that a standby has stored.
    copying: Option<Height>,
    stored: Option<Height>,
    /// The earliest time of the next order, and whether the last one has failed.
    next: (Time, bool),
    /// Since when the standby has been silent, draining or unfit, has taken no checkpoint, and has been unready.
    unfit: Option<Time>,
    failing: Option<Time>,
    unready: Option<Time>,
    auctions: Attempts,
    last_copy: LastCopy,
}

/// The progress of the checkpoint before a planned stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum LastCopy {
    #[default]
    Unwanted,
    /// It waits until the fence has this lease, which has ended.
    AwaitsFence(Lease),
    Due,
    Running,
}

impl Owner {
    pub fn lease(&self, container: &ContainerId) -> Option<Lease> {
        self.owned.get(container)?.lease
    }

    pub fn fenced(&mut self, container: ContainerId, epoch: Epoch, lease: Lease) {
        if let Some(owned) = self.owned.get_mut(&container).filter(|owned| owned.epoch == epoch) {
            owned.lease = Some(lease);
            if owned.last_copy == LastCopy::AwaitsFence(lease) {
                owned.last_copy = LastCopy::Due;
            }
        }
    }

    /// Takes the fences of exempt containers out of a step's effects, and only notes their leases.
    pub fn withhold_fences(&mut self, step: &mut Step<'_>) {
        for effect in std::mem::take(&mut step.effects) {
            match effect {
                Effect::Fence(id, epoch, lease) if exemptions::covers(&self.exemptions, step.state, &id) => {
                    self.fenced(id, epoch, lease)
                }
                effect => step.effects.push(effect),
            }
        }
    }

    pub fn copied(&mut self, now: Time, container: ContainerId, result: Copied) {
        let Some(owned) = self.owned.get_mut(&container) else { return };
        let Some(term) = owned.copying.take() else { return };
        owned.next = (now.after(SOON), matches!(result, Copied::Failed | Copied::StandbyFailed));
        if owned.last_copy == LastCopy::Running {
            owned.last_copy = LastCopy::Unwanted;
        }
        match result {
            // Such a standby still stores checkpoints, and the auctions for its successor keep their back-off.
            Copied::Stored if owned.unfit.or(owned.unready).is_some() => {
                (owned.stored, owned.failing) = (Some(term), None)
            }
            Copied::Stored => (owned.stored, owned.failing, owned.auctions) = (Some(term), None, Attempts::default()),
            Copied::StandbyFailed => drop(owned.failing.get_or_insert(now)),
            Copied::Failed => {}
        }
    }

    pub fn outdated(&mut self, container: ContainerId) {
        self.owned.entry(container).and_modify(|owned| owned.order = None);
    }

    /// Orders one more checkpoint of each container that has a lease. With `closes_fences` it lacks nothing that a client saw.
    pub fn order_last_copies(&mut self, step: &mut Step<'_>, closes_fences: bool) {
        for (id, owned) in &mut self.owned {
            // Without a lease an exemption cannot end, so the container runs on as an unprotected one does.
            if exemptions::covers(&self.exemptions, step.state, id) {
                owned.lease = None;
            }
            let Some(lease) = owned.lease.filter(|lease| step.now.uptime < lease.until.uptime) else { continue };
            let ended = Lease { until: step.now, ..lease };
            owned.last_copy = if closes_fences { LastCopy::AwaitsFence(ended) } else { LastCopy::Due };
            step.effects.extend(closes_fences.then_some(Effect::Fence(*id, owned.epoch, ended)));
        }
    }

    pub fn has_last_copies(&self) -> bool {
        self.owned.values().all(|owned| owned.last_copy == LastCopy::Unwanted)
    }

    pub fn review(&mut self, step: &mut Step<'_>, recoveries: &Recoveries) {
        let (state, me) = (step.state, step.me);
        let is_ours =
            |id: &ContainerId, epoch| state.container(id).is_some_and(|its| (its.owner, its.epoch) == (me, epoch));
        exemptions::review(&mut self.exemptions, state);
        self.owned.retain(|id, owned| is_ours(id, owned.epoch) && state.protected(id).is_some());
        for (id, container, protected) in state.protected_of(&me) {
            let owned = self.owned.entry(id).or_insert_with(|| Owned { epoch: container.epoch, ..Owned::default() });
            let doubt = self.doubts.get(&id).copied();
            owned.unready = owned.unready.or(Some(step.now.uptime)).filter(|_| doubt == Some(StandbyDoubt::Unready));
            owned.keep_standby(step, container, protected);
            if doubt.is_none() {
                owned.confirm(step, id, protected);
            }
            // Before the first statement any checkpoint could be taken over.
            let awaits_status = self.has_gates && state.keeps_writes(&id) && state.in_step(&id).is_none();
            let awaits_last_copy = owned.last_copy != LastCopy::Unwanted;
            match owned.lease.filter(|lease| step.now.uptime < lease.until.uptime || awaits_last_copy) {
                Some(_) if awaits_status || recoveries.is_down(state, me, &id) => owned.last_copy = LastCopy::Unwanted,
                Some(lease) => owned.copy(step, container, protected, lease),
                None if step.now.uptime.since(owned.suspended) >= SOON => {
                    owned.suspended = step.now.uptime;
                    step.effects.push(Effect::Suspend(id));
                }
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
            && self.copying.is_none()
        {
            (self.order, self.failing, self.unready) = (None, None, None);
        }
        let recovery = protected.protection.recovery;
        let is_fit = standby.is_some_and(|standby| {
            // The source of a move has won no auction.
            let has_swapped = step.state.swapped_role(&standby.site, &container).is_some();
            step.site.is_accepting(wall, &standby.site)
                && (!has_swapped || step.site.suits_as_standby(&container, &standby.site))
                && (recovery == Recovery::Restart || step.site.standby_misfit(&container, &standby.site).is_none())
        });
        self.unfit = self.unfit.or(Some(now)).filter(|_| !is_fit);
        if let Some(auction) = protected.auction.as_ref().filter(|auction| !auction.bids.is_empty()) {
            if wall > auction.closes {
                step.append(FailoverChange::AppointStandby { container, round: auction.round });
            }
            return;
        }
        let has_lasted = |since: Option<Time>, span| since.is_some_and(|since| now.since(since) >= span);
        let is_wanted = standby.is_none()
            || has_lasted(self.unfit, REPLACE)
            || has_lasted(self.failing, FAILING)
            || has_lasted(self.unready, FAILING);
        let may_seek = step.state.is_eligible(&step.me) && step.state.check_may_seek(&container).is_ok();
        if !is_wanted || !may_seek || now < self.auctions.next {
            return;
        }
        let Some((needs, mut able)) = step.site.standby_candidates(wall, &container, recovery) else { return };
        able.retain(|site| {
            standby.is_none_or(|standby| standby.site != *site)
                && step.state.is_eligible(site)
                && step.state.suspicion(site).is_none()
                && !step.state.has_group_leftover(*site, &container)
        });
        // After an auction in vain the next one names all sites.
        if self.auctions.wait <= FIRST_WAIT {
            if step.state.keeps_writes(&container) {
                step.site.retain_near_standbys(&mut able);
            }
            able.truncate(NAMED);
        }
        if !able.is_empty() {
            self.auctions.back_off(now, AUCTION_WAIT_MAX);
            step.append(FailoverChange::SeekStandby { container, needs, named: List::first(able) });
        }
    }

    /// Records the first complete copy of a standby's term, which releases the former standby.
    fn confirm(&self, step: &mut Step<'_>, container: ContainerId, protected: &Protected) {
        let (state, standby) = (step.state, protected.standby.as_ref());
        let term = standby.filter(|standby| !state.is_stale(&container, &standby.site)).map(|standby| standby.term);
        let confirmed = state.succession(&container).and_then(|succession| succession.confirmed);
        if let Some(term) = term.filter(|_| state.records_recoveries() && self.stored == term && confirmed != term) {
            step.append(FailoverChange::ConfirmCopy { container, term });
        }
    }

    fn copy(&mut self, step: &mut Step<'_>, known: &Container, protected: &Protected, lease: Lease) {
        let (container, now) = (known.register.container, step.now.uptime);
        // Until `Done` the source's frozen copy is the newest beside the running one.
        let is_moving = step.site.is_frozen(&container) || step.state.frozen_source(&container).is_some();
        // A checkpoint's term names its revision, and a revision on trial has no term.
        let is_settled = !is_moving && step.state.member_on_trial(&container).is_none();
        let Some(standby) =
            protected.standby.as_ref().filter(|its| is_settled && step.state.allows(&container, &its.site))
        else {
            self.last_copy = LastCopy::Unwanted;
            return;
        };
        let order = CopyOrder {
            container,
            epoch: known.epoch,
            standby: standby.site,
            term: standby.term,
            lease_membership: lease.membership,
            recovery: protected.protection.recovery,
        };
        let (earliest, has_failed) = self.next;
        let every = if has_failed { protected.protection.every.min(FIRST_WAIT) } else { protected.protection.every };
        // A newer lease calls for a checkpoint only if it spares a takeover the wait for former validators.
        let is_outdated = |last: CopyOrder| match step.state.has_former_validators_since(last.lease_membership) {
            true => last != order,
            false => last != CopyOrder { lease_membership: last.lease_membership, ..order },
        };
        let is_due = match self.last_copy {
            LastCopy::Unwanted => {
                now >= earliest && self.order.is_none_or(|(last, at)| is_outdated(last) || now.since(at) >= every)
            }
            last_copy => last_copy == LastCopy::Due,
        };
        if is_due && self.copying.is_none() {
            (self.order, self.copying) = (Some((order, now)), Some(order.term));
            if self.last_copy == LastCopy::Due {
                self.last_copy = LastCopy::Running;
            }
            step.effects.push(Effect::Copy(order));
        }
    }
}
