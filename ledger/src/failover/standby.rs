//! A standby's part: bids for the role, suspects a silent owner, collects the validators' approvals, and takes over. Validators
//! suspect a silent owner too, a little later.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::bounded::List;
use godwit_protocol::protection::{Checkpoint, FailoverMessage, LEASE_MAX, TakeoverApproval};
use godwit_protocol::record::failover::{FailoverChange, Takeover};
use godwit_protocol::{ContainerId, Millis, Signed, SiteId, Time};

use super::{Effect, Step};
use crate::block::is_quorum;
use crate::state::StandbyAuction;

/// The interval of the requests for approvals.
const ASKING: Millis = Millis(150);

/// An auction that its owner has not closed this long after its time gets no bids, and no room is kept for it.
const FORSAKEN: Millis = Millis(10_000);

#[derive(Debug)]
pub(super) struct Standbys {
    copies: BTreeMap<ContainerId, Signed<Checkpoint>>,
    /// For each watched owner, the time and the duration of its last request for a lease.
    heard: BTreeMap<SiteId, (Time, Millis)>,
    /// By suspected site.
    claims: BTreeMap<SiteId, Claim>,
    /// This site's bids, which may not be committed yet.
    bids: BTreeMap<ContainerId, FailoverChange>,
}

#[derive(Debug)]
struct Claim {
    wanted: TakeoverApproval,
    asked: Option<Time>,
    approvals: BTreeMap<SiteId, Signed<TakeoverApproval>>,
}

impl Standbys {
    pub fn new(copies: Vec<Signed<Checkpoint>>) -> Self {
        let copies = copies.into_iter().map(|copy| (copy.body.container, copy)).collect();
        Self { copies, heard: BTreeMap::new(), claims: BTreeMap::new(), bids: BTreeMap::new() }
    }

    pub fn copy(&self, container: &ContainerId) -> Option<&Signed<Checkpoint>> {
        self.copies.get(container)
    }

    pub fn stored(&mut self, checkpoint: Signed<Checkpoint>) {
        self.copies.insert(checkpoint.body.container, checkpoint);
    }

    pub fn heard(&mut self, step: &Step<'_>, owner: SiteId, duration: Millis) {
        self.heard.entry(owner).and_modify(|last| *last = (step.now.uptime, duration.min(LEASE_MAX)));
    }

    pub fn approved(&mut self, step: &mut Step<'_>, approval: Signed<TakeoverApproval>) {
        let claim = self.claims.get_mut(&approval.body.site).filter(|claim| claim.wanted == approval.body);
        if let Some(claim) = claim.filter(|claim| !claim.is_approved(step) && step.is_vouched(&approval)) {
            claim.approvals.insert(approval.author, approval);
            self.take_over(step);
        }
    }

    pub fn review(&mut self, step: &mut Step<'_>) {
        let (state, me) = (step.state, step.me);
        self.copies
            .retain(|id, copy| state.standby(id).is_some_and(|its| (its.site, its.term) == (me, copy.body.term)));
        if state.is_eligible(&me) {
            self.bid(step);
            self.suspect(step);
            self.take_over(step);
        }
    }

    /// The containers that need room here: this site is their standby, or has bid for that.
    pub fn room(&self, step: &Step<'_>) -> BTreeSet<ContainerId> {
        let is_ours = |id: &ContainerId| step.state.standby(id).is_some_and(|standby| standby.site == step.me);
        step.state.all_protected().map(|(id, ..)| id).filter(is_ours).chain(self.bids.keys().copied()).collect()
    }

    fn bid(&mut self, step: &mut Step<'_>) {
        let (state, me, now) = (step.state, step.me, step.now);
        let is_open =
            |auction: &&StandbyAuction| auction.named.contains(&me) && now.wall < auction.closes.after(FORSAKEN);
        let open = |id: &ContainerId| state.protected(id)?.auction.as_ref().filter(is_open);
        let is_for = |bid: &FailoverChange, auction: &StandbyAuction| matches!(bid, FailoverChange::StandbyBid { round, .. } if *round == auction.round);
        self.bids.retain(|id, bid| open(id).is_some_and(|auction| is_for(bid, auction)));
        let mut has_bid = false;
        for (container, auction) in state.all_protected().filter_map(|(id, ..)| Some((id, open(&id)?))) {
            if auction.bids.iter().any(|(bidder, _)| *bidder == me) || state.has_leftover(me, container) {
                continue;
            }
            // One new bid in a step, so that the next is judged with this one's room kept.
            if !has_bid
                && !self.bids.contains_key(&container)
                && let Some(bid) = step.site.bid_as_standby(now.wall, &container, &auction.needs)
            {
                has_bid = true;
                self.bids.insert(container, FailoverChange::StandbyBid { container, round: auction.round, bid });
            }
            self.bids.get(&container).into_iter().for_each(|bid| step.append(bid.clone()));
        }
    }

    /// A standby suspects an owner that has missed two renewals, and a validator one whose lease has run out.
    fn suspect(&mut self, step: &mut Step<'_>) {
        let (state, me, now) = (step.state, step.me, step.now);
        let mut watched: BTreeMap<SiteId, bool> = BTreeMap::new();
        for (id, container, protected) in state.all_protected().filter(|(_, container, _)| container.owner != me) {
            let has_copy = self.copies.get(&id).is_some_and(|copy| state.check_copy(&me, copy).is_ok());
            if has_copy || (protected.standby.is_some() && step.is_validator()) {
                *watched.entry(container.owner).or_default() |= has_copy;
            }
        }
        self.heard.retain(|owner, _| watched.contains_key(owner));
        for (site, is_standby) in watched {
            let (last, duration) = *self.heard.entry(site).or_insert((now.uptime, state.lease_time()));
            let is_silent = now.uptime.since(last).0 > if is_standby { duration.0 * 3 / 4 } else { duration.0 };
            let is_barred =
                state.standing(&site).is_some_and(|its| its.suspicion.is_some() || its.has_refuted(&me, now.wall));
            if is_silent && !is_barred {
                step.append(FailoverChange::Suspect { site });
            }
        }
    }

    fn take_over(&mut self, step: &mut Step<'_>) {
        let (state, me, now) = (step.state, step.me, step.now.uptime);
        let mut claims = BTreeMap::new();
        for checkpoint in self.copies.values().filter(|copy| state.check_copy(&me, copy).is_ok()) {
            let Some(container) = state.container(&checkpoint.body.container) else { continue };
            let Some(suspicion) = state.suspicion(&container.owner) else { continue };
            let wanted = TakeoverApproval { site: container.owner, suspicion, membership: state.membership_epoch() };
            let claim: &mut Claim = claims.entry(wanted.site).or_insert_with(|| {
                let earlier = self.claims.remove(&wanted.site).filter(|claim| claim.wanted == wanted);
                earlier.unwrap_or(Claim { wanted, asked: None, approvals: BTreeMap::new() })
            });
            if claim.is_approved(step) {
                let (checkpoint, approvals) = (checkpoint.clone(), List::first(claim.approvals.values().cloned()));
                step.append(FailoverChange::Takeover(Takeover {
                    epoch: container.epoch,
                    suspicion,
                    checkpoint,
                    approvals,
                }));
            } else if claim.asked.is_none_or(|asked| now.since(asked) >= ASKING) {
                claim.asked = Some(now);
                let missing = state.validators().iter().filter(|site| !claim.approvals.contains_key(site));
                step.effects.extend(missing.map(|site| Effect::Send(*site, FailoverMessage::ApprovalRequest(wanted))));
            }
        }
        self.claims = claims;
    }
}

impl Claim {
    fn is_approved(&self, step: &Step<'_>) -> bool {
        is_quorum(self.approvals.len(), step.state.validators().len())
    }
}
