//! Asks the validators for this site's lease, and refutes suspicions.
//!
//! Invariant: a lease runs from its request, and opens only the containers that this site owned at that request.
//! Invariant: a site refutes only while a quorum answers it directly. Otherwise it could get no lease, and its containers would stay
//! paused for as long as its records reach the ledger.

use std::collections::{BTreeSet, VecDeque};

use godwit_protocol::planted::{self, Bug};
use godwit_protocol::protection::{FailoverMessage, Grant, LEASE, LeaseRequest};
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::version::RECOVERY_RULES;
use godwit_protocol::{ContainerId, Epoch, Millis, Signed, SiteId, Time};

use super::pace::Pace;
use super::{Effect, Lease, Now, Step};

/// The requests whose grants are still awaited: those of one lease time.
const PENDING_MAX: usize = 12;

#[derive(Debug, Default)]
pub(super) struct Lessee {
    nonce: u64,
    /// The oldest first.
    pending: VecDeque<Pending>,
    /// The time of the last request, and its terms.
    last: Option<(Now, Terms)>,
    /// The duration to ask for before a planned restart.
    lengthened: Option<Millis>,
    /// The key under which the ledger has this site's containers, between a rotation and the restart.
    successor: Option<SiteId>,
    /// The site stops for good: its requests are only signs of life.
    is_stopping: bool,
    /// The site sends no requests at all.
    pub is_silent: bool,
    /// The time of the last request that a quorum has granted or refused.
    answered: Option<Time>,
    /// The membership epoch of the last request, once it is granted.
    granted: Option<u64>,
    pub pace: Pace,
    /// When the next request is due, or the first that was not granted.
    due: Option<Time>,
}

/// A change of these calls for a new request at once.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Terms {
    containers: Vec<(ContainerId, Epoch)>,
    membership: u64,
    duration: Millis,
    is_suspected: bool,
}

#[derive(Debug)]
struct Pending {
    nonce: u64,
    asked: Now,
    terms: Terms,
    grants: BTreeSet<SiteId>,
    /// The validators that have granted or refused it.
    answers: BTreeSet<SiteId>,
}

impl Lessee {
    pub fn new(nonce: u64) -> Self {
        Self { nonce, ..Self::default() }
    }

    pub fn lengthen(&mut self, duration: Millis, successor: Option<SiteId>) {
        (self.lengthened, self.successor) = (Some(duration), successor);
    }

    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    pub fn refute(&self, step: &mut Step<'_>) {
        let Some(suspicion) = step.state.suspicion(&step.me) else { return };
        let is_answered = self.answered.is_some_and(|asked| step.now.uptime.since(asked) < step.state.lease_time());
        if is_answered || !do_validators_refuse(step) {
            step.append(FailoverChange::Alive { suspicion });
        }
    }

    /// Asks three times in a lease time, and four times as often while the validators do not grant.
    pub fn renew(&mut self, step: &mut Step<'_>, has_gates: bool) {
        let (state, me, longest) = (step.state, self.successor.unwrap_or(step.me), step.state.lease_time());
        let owned = || state.protected_of(&me);
        // A shorter lease makes takeovers likelier, so it is for those that lose no write. A site that stops may be back in time.
        let is_paced = has_gates
            && !self.is_stopping
            && state.parameters().get(LEASE.key).is_none()
            && owned().all(|(id, ..)| state.standby_in_step(&id).is_some());
        let usual = if is_paced { self.pace.duration(longest) } else { longest };
        let terms = Terms {
            containers: owned().map(|(id, container, _)| (id, container.epoch)).collect(),
            membership: state.membership_epoch(),
            duration: self.lengthened.map_or(usual, |longer| longer.max(usual)),
            is_suspected: state.suspicion(&me).is_some(),
        };
        // A container whose protection has ended is no part of a lease that was asked for before.
        self.pending.iter_mut().for_each(|one| one.terms.containers.retain(|kept| terms.containers.contains(kept)));
        self.pending.retain(|one| one.terms.membership == terms.membership);
        let wait = Millis(usual.0 / if self.pending.is_empty() { 3 } else { 12 });
        // A granted lease outlasts a change of the membership that leaves the validators as they are.
        let is_granted =
            |membership| self.granted == Some(membership) && !state.has_former_validators_since(membership);
        let is_recent = |(at, last): &(Now, Terms)| {
            let membership = if is_granted(last.membership) { last.membership } else { terms.membership };
            *last == Terms { membership, ..terms.clone() } && step.now.uptime.since(at.uptime) < wait
        };
        if self.is_silent || (terms.containers.is_empty() && !(terms.is_suspected && state.is_eligible(&me))) {
            (self.last, self.due) = (None, None);
        } else if !self.last.as_ref().is_some_and(is_recent) {
            let holders = owned().flat_map(|(id, ..)| state.holders(&id)).map(|holder| holder.site);
            self.ask(step, terms, state.validators().iter().copied().chain(holders).collect());
        }
    }

    fn ask(&mut self, step: &mut Step<'_>, terms: Terms, sites: BTreeSet<SiteId>) {
        self.nonce = self.nonce.wrapping_add(1);
        let (nonce, Terms { membership, duration, .. }) = (self.nonce, &terms);
        let request = LeaseRequest { nonce, height: step.state.height(), membership: *membership, duration: *duration };
        step.effects.extend(sites.into_iter().map(|site| Effect::Send(site, FailoverMessage::LeaseRequest(request))));
        (self.last, self.granted) = (Some((step.now, terms.clone())), None);
        self.pending.drain(..self.pending.len().saturating_sub(PENDING_MAX - 1));
        let (grants, answers) = Default::default();
        self.pending.push_back(Pending { nonce, asked: step.now, terms, grants, answers });
    }

    pub fn granted(&mut self, step: &mut Step<'_>, grant: Signed<Grant>) {
        let (state, Grant { site, membership, nonce, duration }) = (step.state, grant.body);
        let Some(index) = self.pending.iter().position(|one| one.nonce == nonce) else { return };
        let pending = &mut self.pending[index];
        if site != step.me || !step.is_vouched(&grant) {
            return;
        }
        pending.answers.insert(grant.author);
        if state.quorum().is_met(pending.answers.len()) {
            self.answered = self.answered.max(Some(pending.asked.uptime));
        }
        // A shorter grant is ignored, so that one validator cannot shorten the lease.
        if [pending.terms.membership, state.membership_epoch()] != [membership; 2] || duration < pending.terms.duration
        {
            return;
        }
        pending.grants.insert(grant.author);
        if !state.quorum().is_met(pending.grants.len()) {
            return;
        }
        let from = if planted::is(Bug::LeaseFromAnswer) { step.now } else { pending.asked };
        let lease = Lease { until: from.after(pending.terms.duration), membership };
        let owner = self.successor.unwrap_or(site);
        let is_ours = |(id, epoch): &&(ContainerId, Epoch)| {
            let known = state.container(id).filter(|_| state.protected(id).is_some());
            known.is_some_and(|known| (known.owner, known.epoch) == (owner, *epoch))
        };
        let opened = pending.terms.containers.iter().filter(is_ours);
        let opened = opened.filter(|(id, _)| !self.is_stopping && !state.may_be_taken_over(id));
        step.effects.extend(opened.map(|(id, epoch)| Effect::Fence(*id, *epoch, lease)));
        let (asked, next) = (pending.asked.uptime, Millis(pending.terms.duration.0 / 3));
        self.pace.granted(lease.until.uptime, self.due.replace(asked.after(next)).map_or(asked, |due| due.min(asked)));
        self.pending.drain(..=index);
        self.granted = self.pending.is_empty().then_some(membership);
    }
}

/// Whether all validators answer a request that they do not grant. Those of releases before rules 3 stay silent.
fn do_validators_refuse(step: &Step<'_>) -> bool {
    let is_ready = |site: &SiteId| *site == step.me || step.site.is_ready_for(step.now.wall, site, RECOVERY_RULES);
    step.state.records_recoveries() || step.state.validators().iter().all(is_ready)
}
