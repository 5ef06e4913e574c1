//! A validator's part: grants leases, and approves a takeover once they have run out.
//!
//! Invariant: it approves for no site while a lease that it has granted that site may run, even one from before its restart.

use std::collections::BTreeMap;

use godwit_protocol::planted::{self, Bug};
use godwit_protocol::protection::{FailoverMessage, Grant, LEASE_MAX, LeaseRequest, TakeoverApproval};
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::{Millis, SiteId, Time};

use super::{Effect, Step};

#[derive(Debug)]
pub(super) struct Grantor {
    /// The end of the last lease of each site.
    granted: BTreeMap<SiteId, Time>,
    /// The end of the last lease of each membership epoch.
    by_membership: BTreeMap<u64, Time>,
    /// The end of any lease from before this start.
    forgotten: Time,
    /// The longest duration on disk.
    kept: Option<Millis>,
    /// Whether its site takes part in a recovery, and so answers no request.
    pub is_pledged: bool,
    /// The last membership epoch before a recovery, and the end of any lease that lost validators may have granted.
    lost_leases: Option<(u64, Time)>,
}

/// A duration with the margin for clocks whose rates differ by 5 %, and for a packet on its way.
fn with_margin(duration: Millis) -> Millis {
    Millis(duration.0 + duration.0 / 20 + 100)
}

impl Grantor {
    /// A validator that has nothing on disk may have lost it, and waits for the usual time.
    pub fn new(now: Time, kept: Option<Millis>, usual: Millis) -> Self {
        let forgotten =
            if planted::is(Bug::ForgetGrants) { now } else { now.after(with_margin(kept.unwrap_or(usual))) };
        Self {
            granted: BTreeMap::new(),
            by_membership: BTreeMap::new(),
            forgotten,
            kept,
            is_pledged: false,
            lost_leases: None,
        }
    }

    pub fn grant(&mut self, step: &mut Step<'_>, site: SiteId, request: LeaseRequest) {
        let LeaseRequest { nonce, height, membership, duration } = request;
        let is_barred =
            step.state.standing(&site).is_some_and(|its| its.suspicion.is_some() || height < its.last_takeover);
        if !step.is_validator() || self.is_pledged {
            return;
        }
        if is_barred || membership != step.state.membership_epoch() || duration > LEASE_MAX {
            let refusal = Grant { site, membership: step.state.membership_epoch(), nonce, duration: Millis(0) };
            return step.effects.push(Effect::Send(site, FailoverMessage::Grant(step.sign(refusal))));
        }
        if self.kept < Some(duration) {
            self.keep(step, duration.max(step.state.lease_time()));
        }
        let until = step.now.uptime.after(with_margin(duration));
        for end in [self.granted.entry(site).or_insert(until), self.by_membership.entry(membership).or_insert(until)] {
            *end = until.max(*end);
        }
        let grant = step.sign(Grant { site, membership, nonce, duration });
        step.effects.push(Effect::Send(site, FailoverMessage::Grant(grant)));
    }

    pub fn approve(&self, step: &mut Step<'_>, standby: SiteId, wanted: TakeoverApproval) {
        let until = self.granted.get(&wanted.site).map_or(self.forgotten, |until| self.forgotten.max(*until));
        if step.is_validator()
            && !self.is_pledged
            && step.state.suspicion(&wanted.site) == Some(wanted.suspicion)
            && step.state.membership_epoch() == wanted.membership
            && (step.now.uptime > until || planted::is(Bug::ApproveWithoutWaiting))
        {
            step.effects.push(Effect::Send(standby, FailoverMessage::Approval(step.sign(wanted))));
        }
    }

    /// Forgets the leases that have ended, and records that of those under a former validator set.
    pub fn review(&mut self, step: &mut Step<'_>) {
        let (now, state, usual) = (step.now.uptime, step.state, step.state.lease_time());
        self.granted.retain(|_, until| now <= *until);
        self.by_membership.retain(|_, until| now <= *until);
        let last = self.granted.values().fold(self.forgotten, |last, until| last.max(*until));
        if self.kept > Some(usual) && last.since(now) <= with_margin(usual) {
            self.keep(step, usual);
        }
        for set in state.former_validators() {
            let is_lost = state.charter().recovery.is_some_and(|recovery| recovery.membership == set.membership);
            if is_lost && self.lost_leases.is_none_or(|(membership, _)| membership != set.membership) {
                self.lost_leases = Some((set.membership, now.after(with_margin(LEASE_MAX))));
            }
            let unknown = self.lost_leases.filter(|_| is_lost).map_or(self.forgotten, |(_, end)| end);
            let have_ended = now > unknown && self.by_membership.range(..=set.membership).next().is_none();
            if have_ended && set.validators.contains(&(step.me, false)) && state.is_eligible(&step.me) {
                step.append(FailoverChange::LeasesEnded { membership: set.membership });
            }
        }
    }

    fn keep(&mut self, step: &mut Step<'_>, duration: Millis) {
        self.kept = Some(duration);
        step.effects.push(Effect::KeepLongestLease(duration));
    }
}
