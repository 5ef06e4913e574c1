//! Applies `Protect`, and the auction for a standby.

use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::container::{Kind, Needs};
use godwit_protocol::protection::{INTERVALS, Protection, Recovery};
use godwit_protocol::record::failover::StandbyBid;
use godwit_protocol::record::offer::DEFAULT_WINDOW;
use godwit_protocol::version::IN_STEP_RULES;
use godwit_protocol::{ContainerId, Event, Hash, SiteId};

use super::Work;
use super::containers::twice;
use crate::block::Height;
use crate::refusal::Refusal;
use crate::state::{Protected, Standby, StandbyAuction, State};

/// Under rules 2 a checkpoint outlives so many moves of its container.
const FORMER_OWNERS_MAX: usize = 8;

/// `CAP_NET_ADMIN`, with which a container could remove its fence.
const NET_ADMIN: u64 = 1 << 12;

pub(super) fn check_fence(added: AddedCapabilities) -> Result<(), Refusal> {
    if added.0 & NET_ADMIN == 0 { Ok(()) } else { Err(Refusal::CannotFence) }
}

impl State {
    /// Checks that the mesh can protect a container of this kind and with these capabilities.
    ///
    /// # Errors
    /// The precondition that it misses.
    pub fn check_protection(
        &self,
        protection: &Protection,
        kind: Kind,
        added: AddedCapabilities,
    ) -> Result<(), Refusal> {
        let [least, _, most] = INTERVALS;
        if self.quorum().spare() == 0 {
            Err(Refusal::TooFewToProtect(self.validators().len()))
        } else if !(least..=most).contains(&protection.every) {
            Err(Refusal::CheckpointInterval { least, most })
        } else if protection.recovery == Recovery::Rewind && self.rules() < IN_STEP_RULES {
            Err(Refusal::NeedsRules { needed: IN_STEP_RULES, rules: self.rules() })
        } else if kind == Kind::Stateless && protection.recovery.copies_memory() {
            Err(Refusal::NothingToResume)
        } else {
            check_fence(added)
        }
    }

    /// Checks that an auction for a container's standby may open.
    pub(crate) fn check_may_seek(&self, id: &ContainerId) -> Result<(), Refusal> {
        self.protected(id).ok_or(Refusal::NotProtected(*id))?;
        // After a receipt the source still has a copy, and must not become the standby. Rules 2 refuses during the whole offer.
        let open = self.container(id).and_then(|container| container.open);
        if let Some(offer) = open.filter(|_| !self.records_recoveries() || self.frozen_source(id).is_some()) {
            return Err(Refusal::OfferOpen(offer));
        }
        self.check_not_recovering(id)
    }

    pub(super) fn check_not_recovering(&self, id: &ContainerId) -> Result<(), Refusal> {
        self.recovery(id).map_or(Ok(()), |_| Err(Refusal::Recovering(*id)))
    }
}

impl Work {
    pub(super) fn check_protect(
        &self,
        author: &SiteId,
        id: &ContainerId,
        protection: Option<&Protection>,
    ) -> Result<(), Refusal> {
        let container = self.owned(author, id)?;
        self.state.check_leads(id)?;
        if let Some(offer) = container.open {
            return Err(Refusal::OfferOpen(offer));
        }
        self.state.check_not_recovering(id)?;
        self.state.check_no_trial(id)?;
        // The change takes effect at the end of this block, and may leave too few validators.
        if self.state.records_recoveries() && self.turn.is_some() {
            return Err(Refusal::MembershipPending);
        }
        if protection.is_some() {
            self.state.check_not_pinned(id).map_err(|_| Refusal::PinnedAndProtected)?;
        }
        let added = |member| self.state.container_attributes(&member).get::<AddedCapabilities>();
        let added = self.state.group_members(id).into_iter().filter_map(added);
        let added = AddedCapabilities(added.fold(0, |bits, one| bits | one.0));
        protection.map_or(Ok(()), |wanted| self.state.check_protection(wanted, container.register.profile.kind, added))
    }

    pub(super) fn protect(&mut self, id: ContainerId, protection: Option<Protection>) {
        self.events.push(Event::Protected { container: id, protection });
        let Some(protection) = protection else { return self.end_protection(&id) };
        for member in self.state.group_members(&id) {
            let profile = &mut self.state.containers.modify(&member).expect("members are live").register.profile;
            *profile = profile.protected();
        }
        if protection.recovery == Recovery::Rewind {
            self.state.extensions.failover.in_step.remove(&id);
        }
        let (standby, auction) = (self.state.standby(&id).cloned(), None);
        self.state.extensions.failover.protected.insert(id, Protected { protection, standby, auction });
    }

    pub(super) fn end_protection(&mut self, id: &ContainerId) {
        self.release_holders(id);
        let tables = &mut self.state.extensions.failover;
        tables.protected.remove(id);
        if tables.protected.len() == 0 {
            tables.former_validators = std::sync::Arc::default();
        }
    }

    pub(super) fn check_seek(&self, author: &SiteId, id: &ContainerId, named: &[SiteId]) -> Result<(), Refusal> {
        self.owned(author, id)?;
        self.state.check_may_seek(id)?;
        match (named.iter().find(|site| *site == author || !self.state.is_eligible(site)), twice(named)) {
            (Some(site), _) => Err(Refusal::NamedNotEligible(*site)),
            (_, Some(site)) => Err(Refusal::NamedTwice(site)),
            _ if named.is_empty() => Err(Refusal::TooFewNamed { got: 0, least: 1 }),
            _ => Ok(()),
        }
    }

    pub(super) fn seek(&mut self, id: &ContainerId, needs: &Needs, named: &[SiteId], attributes: &Attributes) {
        let (round, closes) = (self.height(), self.at.after(DEFAULT_WINDOW.max(self.state.min_window())));
        let auction = StandbyAuction { round, closes, needs: needs.clone(), named: named.to_vec(), bids: Vec::new() };
        self.change_protected(id).auction = Some(auction);
        if self.state.records_recoveries() {
            self.succession(*id).standby_needs = attributes.clone();
        }
    }

    pub(super) fn check_standby_bid(&self, author: &SiteId, id: &ContainerId, round: Height) -> Result<(), Refusal> {
        let auction = self.standby_auction(id, round)?;
        if !auction.named.contains(author) {
            return Err(Refusal::NotNamed);
        }
        if auction.bids.iter().any(|(bidder, _)| bidder == author) {
            return Err(Refusal::AlreadyBid);
        }
        self.state.check_allowed(id, author)?;
        self.check_no_leftover(author, id)
    }

    pub(super) fn standby_bid(&mut self, author: SiteId, id: ContainerId, bid: StandbyBid) {
        let auction = self.change_protected(&id).auction.as_mut().expect("it was checked");
        auction.bids.push((author, bid));
        if auction.bids.len() == auction.named.len() {
            self.appoint(id);
        }
    }

    pub(super) fn check_appoint(&self, author: &SiteId, id: &ContainerId, round: Height) -> Result<(), Refusal> {
        self.owned(author, id)?;
        if self.at < self.standby_auction(id, round)?.closes { Err(Refusal::NotAwarded) } else { Ok(()) }
    }

    /// Closes the auction: the best bid wins, and a hash of the parent block breaks ties.
    pub(super) fn appoint(&mut self, id: ContainerId) {
        let (parent, term) = (self.parent(), self.height());
        let bids = self.change_protected(&id).auction.take().expect("it was checked").bids;
        let tie = |site: &SiteId| Hash::of_parts("godwit/standby-tie", &[&parent.0, &id.0, &site.0]);
        let best =
            bids.into_iter().filter(|(site, _)| self.may_have(&id, site)).min_by_key(|(site, bid)| (*bid, tie(site)));
        if let Some((site, _)) = best {
            self.retire_standby(id);
            self.change_protected(&id).standby = Some(Standby { site, term, former_owners: Vec::new() });
            self.events.push(Event::StandbyAppointed { container: id, standby: site });
        }
    }

    /// Begins a new term of a container's standby. The last checkpoint counts until the owner confirms one of that term.
    pub(super) fn renew_standby(&mut self, id: ContainerId) {
        let Some(site) = self.state.standby(&id).map(|standby| standby.site) else { return };
        self.retire_standby(id);
        self.change_protected(&id).standby = Some(Standby { site, term: self.height(), former_owners: Vec::new() });
    }

    /// Runs before a container gets a new owner. Its standby keeps its role, unless it is that owner.
    pub(super) fn follow_owner(&mut self, id: &ContainerId, owner: SiteId) {
        let former = self.state.container(id).map(|known| (known.epoch, known.owner)).expect("it was checked");
        self.state.extensions.failover.takeovers.remove(id);
        if self.state.standby(id).is_some_and(|standby| standby.site == owner) {
            self.retire_standby(*id);
        }
        let protected = self.state.extensions.failover.protected.modify(id);
        let is_protected = protected.map(|protected| protected.auction = None).is_some();
        if self.state.records_recoveries() {
            if is_protected || self.state.succession(id).is_some() {
                self.follow_owner_in_succession(*id, former);
            }
        } else if is_protected && let Some(Standby { former_owners, .. }) = &mut self.change_protected(id).standby {
            former_owners.push(former);
            former_owners.drain(..former_owners.len().saturating_sub(FORMER_OWNERS_MAX));
        }
    }

    fn standby_auction(&self, id: &ContainerId, round: Height) -> Result<&StandbyAuction, Refusal> {
        let protected = self.state.protected(id).ok_or(Refusal::NotProtected(*id))?;
        protected.auction.as_ref().filter(|auction| auction.round == round).ok_or(Refusal::BiddingOver)
    }

    pub(super) fn change_protected(&mut self, id: &ContainerId) -> &mut Protected {
        self.state.extensions.failover.protected.modify(id).expect("its protection was checked")
    }
}
