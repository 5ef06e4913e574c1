//! The checks that precede an action on a container: who owns it, and whether this site can be certain of that.

use godwit_api::error::ApiProblem;
use godwit_options::clock::now;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::{ContainerId, SiteId, Time};

use super::LoopCore;
use crate::gossip::SETTLED;
use crate::problem::{banned, elsewhere, unaware};
use crate::replica::Outcome;

impl LoopCore {
    /// Whether the ledger names this site as the container's owner.
    pub fn owns(&self, container: &ContainerId) -> bool {
        self.ledger.state().container(container).is_some_and(|known| known.owner == self.context.me)
    }

    /// Fails until the site has caught up and recovered. Before that, it cannot know which containers it owns or has frozen.
    pub fn check_awake(&self) -> Result<(), ApiProblem> {
        if self.alone.standing.has_accepted_ban() {
            return Err(banned());
        }
        if self.site.is_awake() { Ok(()) } else { Err(unaware()) }
    }

    /// Whether a site's gossip has stopped. The connection is no evidence: it stays open for half a minute after a partition.
    pub fn is_away(&self, site: &SiteId) -> bool {
        let now = now();
        now.since(self.context.started) > SETTLED && !self.site.is_heard(now, site)
    }

    /// The number of other validators that this site cannot reach.
    pub fn validators_down(&self) -> usize {
        let validators = self.ledger.state().validators();
        validators.iter().filter(|site| **site != self.context.me && !self.context.net.is_reachable(site)).count()
    }

    /// Whether this site has a seat and does not vote.
    pub fn withholds_votes(&self) -> bool {
        self.ledger.abstains() || self.ledger.pledge().is_some()
    }

    /// The number of validators that are connected and do not vote, this site included.
    pub fn validators_abstaining(&self) -> usize {
        let abstains = |site: &&SiteId| {
            (**site == self.context.me || self.context.net.is_reachable(site))
                && self.site.announced(now(), site).is_some_and(|its| its.has::<crate::gossip::Abstains>())
        };
        self.ledger.state().validators().iter().filter(abstains).count()
    }

    /// Whether this site has yet to bring a container up after a takeover, or has passed it on to the next holder.
    pub fn is_activating(&self, container: &ContainerId) -> bool {
        let state = self.ledger.state();
        self.failover.is_activating(state, container) || self.failover.is_activating(state, &state.leader(container))
    }

    /// Whether a container or another member of its group runs here, by the latest measurement.
    pub fn runs_a_member(&self, container: &ContainerId) -> bool {
        self.ledger
            .state()
            .group_members(container)
            .iter()
            .any(|member| self.load.containers.contains_key(member) || self.context.sleepers().has_processes(member))
    }

    /// Whether the ledger has a container; `None` while the journal has an open handoff of it, or blocks may be missing.
    /// A pending removal is final.
    pub fn is_named(&self, container: &ContainerId) -> Option<bool> {
        let is_journaled = self.journaled.iter().filter_map(JournalEntry::container).any(|id| id == *container);
        let is_known = self.ledger.state().container(container).is_some();
        let is_removed = !is_known && self.alone.standing.pending.contains_key(container);
        // Its files are about to be set aside.
        let mut clashes = self.ledger.provisional().clashes().iter();
        let is_refused = clashes.any(|it| it.container == *container && matches!(it.outcome, Outcome::Refused(_)));
        (!is_refused && (is_removed || (self.has_all_blocks() && !is_journaled))).then_some(is_known)
    }

    /// Whether a quorum of validators gossips a height no greater than this site's, so that the rest cannot be further ahead.
    pub fn has_all_blocks(&self) -> bool {
        let (state, now) = (self.ledger.state(), now());
        let (validators, height) = (state.validators(), state.height());
        // A summary holds for longer than gossip, and may have been made before this process began.
        let is_recent =
            |at: Time| state.neighbourhood_bound().is_none() || (at > self.context.started && now.since(at) <= SETTLED);
        let heard = validators
            .iter()
            .filter(|site| self.site.is_heard(now, site))
            .filter_map(|site| self.site.last_heard(site));
        let no_further = heard.filter(|has| has.height <= height && is_recent(has.at));
        let own = usize::from(validators.contains(&self.context.me));
        self.site.is_awake() && state.quorum().is_met(no_further.count() + own)
    }

    /// Fails with the owner's name unless this site owns the container.
    pub fn check_owned(&self, container: &ContainerId) -> Result<(), ApiProblem> {
        if self.owns(container) { Ok(()) } else { Err(elsewhere(self.ledger.state(), container)) }
    }
}
