//! A holder's part: suspects a silent owner, collects the validators' approvals, and takes over. Validators suspect a silent
//! owner too, a little later.

use std::collections::BTreeMap;

use godwit_protocol::bounded::List;
use godwit_protocol::protection::{Checkpoint, FailoverMessage, LEASE_MAX, TakeoverApproval};
use godwit_protocol::record::failover::{FailoverChange, Takeover};
use godwit_protocol::record::recovery::TakeBack;
use godwit_protocol::{ContainerId, Millis, Signed, SiteId, Time};

use super::{Effect, Step};
use crate::state::{Holder, Tried};

/// The interval of the requests for approvals.
const ASKING: Millis = Millis(150);

/// The lease times that an owner gets to reconnect after a general outage. By default they outlast the longest wait between dials.
const OUTAGE_GRACE: u64 = 3;

/// The lease times that an owner gets to boot, from a site that has booted itself and has not heard from it since. A common loss of
/// power is likely then, after which the owner's disk has writes that no checkpoint has.
const BOOT_GRACE: u64 = 15;

/// The lease times that an owner gets to come back, before a copy without memory replaces its checkpoint.
const MEMORY_GRACE: u64 = 2;

/// The time that a former standby leaves to the present one, whose checkpoint is newer if it has one.
const HEAD_START: Millis = Millis(2_000);

/// A validator watches every owner of a protected container. For each so many it waits a millisecond between two looks, so that
/// their cost does not grow with the rate of blocks.
const OWNERS_PER_MS: u64 = 8;

pub(super) type Copies = BTreeMap<ContainerId, Signed<Checkpoint>>;

#[derive(Debug, Default)]
pub(super) struct Claims {
    watches: BTreeMap<SiteId, Watch>,
    /// By suspected site.
    claims: BTreeMap<SiteId, Claim>,
    /// The earliest time at which the owners are looked at again.
    next_look: Time,
    /// Whether the next look is the first since the machine's boot.
    has_rebooted: bool,
}

/// What this site has heard of an owner.
#[derive(Clone, Copy, Debug)]
struct Watch {
    /// The time and the duration of its last request for a lease.
    heard: (Time, Millis),
    /// The last time at which a suspicion of it was overdue: the ledger was out of reach, so the silence may be anybody's fault.
    stalled: Option<Time>,
    /// The time of this machine's boot, until the owner has asked for a lease without being suspected.
    booted: Option<Time>,
}

#[derive(Debug)]
struct Claim {
    wanted: TakeoverApproval,
    asked: Option<Time>,
    approvals: BTreeMap<SiteId, Signed<TakeoverApproval>>,
}

/// This site's best copy of another site's container.
struct Held<'a> {
    /// None for its own copy.
    checkpoint: Option<&'a Signed<Checkpoint>>,
    tried: Tried,
}

impl Claims {
    pub fn new(has_rebooted: bool) -> Self {
        Self { has_rebooted, ..Self::default() }
    }

    pub fn heard(&mut self, step: &Step<'_>, owner: SiteId, duration: Millis) {
        if let Some(watch) = self.watches.get_mut(&owner) {
            watch.heard = (step.now.uptime, duration.min(LEASE_MAX));
            // A suspected owner keeps its grace, or a takeover would overtake its refutation.
            watch.booted.take_if(|_| step.state.suspicion(&owner).is_none());
        }
    }

    pub fn approved(&mut self, step: &mut Step<'_>, approval: Signed<TakeoverApproval>, copies: &Copies) {
        let claim = self.claims.get_mut(&approval.body.site).filter(|claim| claim.wanted == approval.body);
        if let Some(claim) = claim.filter(|claim| !claim.is_approved(step) && step.is_vouched(&approval)) {
            claim.approvals.insert(approval.author, approval);
            self.take_over(step, copies);
        }
    }

    pub fn review(&mut self, step: &mut Step<'_>, copies: &Copies) {
        if step.state.is_eligible(&step.me) {
            if step.now.uptime >= self.next_look {
                self.suspect(step, copies);
            }
            self.take_over(step, copies);
        }
    }

    /// A holder suspects an owner that has missed two renewals, and a validator one whose lease has run out.
    fn suspect(&mut self, step: &mut Step<'_>, copies: &Copies) {
        let (state, me, now) = (step.state, step.me, step.now);
        let mut watched: BTreeMap<SiteId, bool> = BTreeMap::new();
        if step.is_validator() {
            let has_holder = |owner: &SiteId| {
                state.protected_of(owner).any(|(id, ..)| state.holders(&id).iter().any(|holder| holder.site != *owner))
            };
            watched.extend(state.protected_owners().filter(has_holder).map(|owner| (owner, false)));
        }
        let with_copies = state.protected_by(&me).filter(|(id, ..)| held(step, copies, id).is_some());
        watched.extend(with_copies.map(|(_, container, _)| (container.owner, true)));
        watched.remove(&me);
        self.next_look = now.uptime.after(Millis(watched.len() as u64 / OWNERS_PER_MS));
        self.watches.retain(|owner, _| watched.contains_key(owner));
        let booted = std::mem::take(&mut self.has_rebooted).then_some(now.uptime);
        for (site, is_holder) in watched {
            let watch = self.watches.entry(site);
            let watch = watch.or_insert(Watch { heard: (now.uptime, state.lease_time()), stalled: None, booted });
            let (silence, duration) = (now.uptime.since(watch.heard.0).0, watch.heard.1.0);
            let timeout = if is_holder { duration * 3 / 4 } else { duration };
            if state.suspicion(&site).is_some() || silence <= timeout {
                continue;
            }
            if silence > timeout + state.lease_time().0 / 2 {
                watch.stalled = Some(now.uptime);
            }
            if !state.standing(&site).is_some_and(|its| its.has_refuted(&me, now.wall)) {
                step.append(FailoverChange::Suspect { site });
            }
        }
    }

    fn take_over(&mut self, step: &mut Step<'_>, copies: &Copies) {
        let (state, now) = (step.state, step.now.uptime);
        let mut claims = BTreeMap::new();
        for (id, container, _) in state.protected_by(&step.me) {
            let Some(suspicion) = state.suspicion(&container.owner) else { continue };
            let Some(copy) = held(step, copies, &id).filter(|copy| !self.waits(step, &container.owner, copy)) else {
                continue;
            };
            let wanted = TakeoverApproval { site: container.owner, suspicion, membership: state.membership_epoch() };
            let claim: &mut Claim = claims.entry(wanted.site).or_insert_with(|| {
                let earlier = self.claims.remove(&wanted.site).filter(|claim| claim.wanted == wanted);
                earlier.unwrap_or(Claim { wanted, asked: None, approvals: BTreeMap::new() })
            });
            if claim.is_approved(step) {
                let is_former = copy.checkpoint.is_some() && state.standby(&id).is_some_and(|its| its.site != step.me);
                if is_former && claim.asked.is_some_and(|asked| now.since(asked) < HEAD_START) {
                    continue;
                }
                let (epoch, approvals) = (container.epoch, List::first(claim.approvals.values().cloned()));
                step.append(match copy.checkpoint.cloned() {
                    Some(checkpoint) => FailoverChange::Takeover(Takeover { epoch, suspicion, checkpoint, approvals }),
                    None => FailoverChange::TakeBack(TakeBack { container: id, epoch, suspicion, approvals }),
                });
            } else if claim.asked.is_none_or(|asked| now.since(asked) >= ASKING) {
                claim.asked = Some(now);
                let missing = state.validators().iter().filter(|site| !claim.approvals.contains_key(site));
                step.effects.extend(missing.map(|site| Effect::Send(*site, FailoverMessage::ApprovalRequest(wanted))));
            }
        }
        self.claims = claims;
    }

    /// Whether a suspected owner still has its grace.
    fn waits(&self, step: &Step<'_>, owner: &SiteId, copy: &Held<'_>) -> bool {
        let Some(Watch { heard: (heard, duration), stalled, booted }) = self.watches.get(owner).copied() else {
            return true;
        };
        let lease_end = (copy.tried > Tried::Nothing).then(|| heard.after(duration));
        let runs = |from: Option<Time>, leases: u64| {
            from.is_some_and(|from| step.now.uptime < from.after(Millis(leases * step.state.lease_time().0)))
        };
        let boot = booted.map(|booted| stalled.unwrap_or(booted));
        runs(boot, BOOT_GRACE) || runs(stalled, OUTAGE_GRACE) || runs(lease_end, MEMORY_GRACE)
    }
}

fn held<'a>(step: &Step<'_>, copies: &'a Copies, id: &ContainerId) -> Option<Held<'a>> {
    let (state, me) = (step.state, step.me);
    let usable = |holder: &Holder| {
        let checkpoint = match holder.term {
            Some(_) => Some(copies.get(id).filter(|copy| state.check_copy(&me, copy).is_ok())?),
            None => state.check_own_copy(&me, id).map(|()| None).ok()?,
        };
        Some(Held { checkpoint, tried: holder.tried })
    };
    state.holders(id).iter().filter(|holder| holder.site == me).filter_map(usable).min_by_key(|copy| copy.tried)
}

impl Claim {
    fn is_approved(&self, step: &Step<'_>) -> bool {
        step.state.quorum().is_met(self.approvals.len())
    }
}
