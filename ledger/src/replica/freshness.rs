//! Decides whether a replica's ledger is recent enough to vote or to act on, after data loss or in the middle of a handoff.

use godwit_protocol::planted::{self, Bug};
use godwit_protocol::version::SEAT_RULES;
use godwit_protocol::{Millis, SiteId, Time};

use super::Replica;

impl Replica {
    /// Whether this validator withholds its votes, because it may have voted at this height before it lost its write-ahead log.
    #[must_use]
    pub fn abstains(&self) -> bool {
        self.has_seat() && self.has_forgotten()
    }

    /// Whether this site has lost its ledger, and has yet to follow a block that was built since. Once that is false, the host
    /// should drop [`Config::forgot`](super::Config::forgot), so that a wrong clock cannot make the site abstain again.
    #[must_use]
    pub const fn has_forgotten(&self) -> bool {
        self.forgot.is_some()
    }

    /// The time of the loss, while the site [has forgotten](Self::has_forgotten).
    #[must_use]
    pub const fn lost_at(&self) -> Option<Time> {
        self.forgot
    }

    /// Replaces the time of the loss. The new one must not be before the loss, by the validators' clocks.
    pub fn date_loss(&mut self, at: Time) {
        self.forgot = self.forgot.and(Some(at));
    }

    /// Whether the local ledger has every block that this site may have acted on before it lost its ledger. A block built after the
    /// loss settles this, but an idle mesh builds none. Then a quorum of the validators must report that they are not ahead. As many
    /// signed each block, so a correct one among them has it. This site does not count: it may have signed and forgotten.
    ///
    /// The validators of an early state may be the founder alone, and it may have lost its ledger too. So their reports count only
    /// above the genesis, and while no other site offers a later block.
    #[must_use]
    pub fn has_its_past(&self) -> bool {
        if !self.has_forgotten() || planted::is(Bug::ActOnLostLedger) {
            return true;
        }
        let height = self.state.height();
        let no_further = self.other_validators().filter(|site| self.is_no_further(site)).count();
        self.state.quorum().is_met(no_further) && height.0 > 0 && !self.catch_up.expects_more(height)
    }

    /// Whether the site [has its past](Self::has_its_past), and may also act on the containers that it has received without a
    /// committed `Done`. A later block may have returned those, so so many validators must report that they are not ahead that
    /// the rest, even with all faulty ones, form no quorum.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let unheard = self.other_validators().filter(|site| !self.is_no_further(site)).count();
        self.has_its_past() && !(self.is_taking_over() && self.state.quorum().may_decide(unheard))
    }

    /// Whether a connected site claims a later block, which this one may yet get.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.catch_up.reach() > self.state.height()
    }

    fn other_validators(&self) -> impl Iterator<Item = &SiteId> {
        self.state.validators().iter().filter(|site| **site != self.host.me)
    }

    fn is_no_further(&self, site: &SiteId) -> bool {
        self.catch_up.is_no_further(site, self.state.height())
    }

    /// Whether this site owns a container by a `Receipt` that can still be reverted.
    fn is_taking_over(&self) -> bool {
        self.state.offers_of(&self.host.me).any(|(_, auction)| auction.receiver() == Some(self.host.me))
    }

    /// Ends the abstention if the last block was built after the loss.
    ///
    /// A block carries its proposer's time. A correct validator accepts a time at most one clock bound ahead of its own
    /// clock, which is at most one bound ahead of this site's. So a block whose time is more than twice the bound after
    /// the loss was decided after it, and this site cannot have voted above that block's height. A block whose time is in the future
    /// proves nothing, not even once that time has come, unless it is a recovery: this site has signed that after the loss.
    pub(super) fn outlive_the_loss(&mut self) {
        let slack = Millis(self.state.founding().clock_bound_ms.saturating_mul(2));
        let (time, now) = (self.state.time(), self.host.now);
        let Some(forgot) = self.forgot else { return };
        let is_future = time > now.after(slack);
        // A clock that shows a time before the loss is wrong itself.
        let is_postdated = is_future && now >= forgot;
        // A later block may set the time back. This one's time was then in the future when it was built, however long ago.
        let may_be_set_back =
            self.state.rules() >= SEAT_RULES && !self.catch_up.further(self.state.height(), now).is_empty();
        if is_postdated || may_be_set_back {
            self.postdated = Some(self.state.height());
        }
        let is_later = time > forgot.after(slack) && !is_future && self.postdated != Some(self.state.height());
        if is_later || self.has_signed_last_block() {
            self.forgot = None;
        }
    }
}
