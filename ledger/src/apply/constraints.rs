//! Applies `Constrain`, and keeps winners and standbys within their containers' constraints.
//!
//! Invariant: no record makes an excluded site the winner, standby or heir of a container. An owner that becomes excluded keeps
//! the container until it is moved.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::{Constraints, Exclusion, HostBound};
use godwit_protocol::operator::Realm;
use godwit_protocol::planted::{self, Bug};
use godwit_protocol::policy::facts::MAX_OMISSIONS;
use godwit_protocol::record::bid::Reason;
use godwit_protocol::version::CONSTRAINT_RULES;
use godwit_protocol::{ContainerId, Event, OfferId, SiteId};

use super::Work;
use crate::refusal::Refusal;
use crate::state::{Phase, State};

impl State {
    /// A container's home, and whether a site is that home or commands for its operator.
    pub(super) fn speaks_for_home(&self, site: &SiteId, id: &ContainerId) -> Result<(SiteId, bool), Refusal> {
        let owner = self.container(id).ok_or(Refusal::UnknownContainer(*id))?.owner;
        // A container of rules 1 has no home, and belongs to its owner.
        let (home, realm) = self.home(id).map_or((owner, Realm::Site(owner)), |home| (home.site, home.realm()));
        Ok((home, home == *site || self.commands_for(site).map(Realm::Operator) == Some(realm)))
    }

    pub(crate) fn check_allowed(&self, id: &ContainerId, site: &SiteId) -> Result<(), Refusal> {
        self.exclusion(id, site).map_or(Ok(()), |exclusion| Err(Refusal::Excluded(exclusion)))
    }

    /// Checks that a container can have these constraints.
    pub(super) fn check_constraints_fit(&self, id: &ContainerId, new: &Constraints) -> Result<(), Refusal> {
        let (present, fallbacks) = (self.container_attributes(id), self.fallback_attributes(id));
        if !new.pinned && fallbacks.iter().chain([&present]).any(|its| its.has::<HostBound>()) {
            return Err(Refusal::HostBound);
        }
        if new.pinned && self.protected(&self.leader(id)).is_some() {
            return Err(Refusal::PinnedAndProtected);
        }
        let changed = present.clone().try_with(new).map_err(|_| Refusal::BadConstraints)?;
        if fallbacks.iter().all(|its| changed.revised(its).is_ok()) { Ok(()) } else { Err(Refusal::BadConstraints) }
    }

    pub(super) fn check_not_pinned(&self, id: &ContainerId) -> Result<(), Refusal> {
        if self.group_constraints(id).iter().any(|its| its.pinned) {
            Err(Refusal::Excluded(Exclusion::Pinned))
        } else {
            Ok(())
        }
    }
}

impl Work {
    /// Checks that a new container's constraints allow the site that registers it.
    pub(super) fn check_first_site(&self, author: &SiteId, attributes: &Attributes) -> Result<(), Refusal> {
        if self.state.rules() < CONSTRAINT_RULES || !attributes.has::<Constraints>() {
            return Ok(());
        }
        let constraints: Constraints = attributes.get().ok_or(Refusal::BadConstraints)?;
        self.state.check_constraints(&constraints, author, author).map_err(Refusal::Excluded)
    }

    pub(super) fn check_constrain(&self, author: &SiteId, id: &ContainerId, new: &Constraints) -> Result<(), Refusal> {
        if let (home, false) = self.state.speaks_for_home(author, id)? {
            return Err(Refusal::ForeignContainer(home));
        }
        super::fleets::require(
            self.state.fleet_of(id).is_none(),
            "a member has its fleet's constraints: update the fleet",
        )?;
        self.state.check_constraints_fit(id, new)
    }

    pub(super) fn constrain(&mut self, id: ContainerId, new: &Constraints) {
        let attributes = self.state.container_attributes(&id).clone().without::<Constraints>();
        self.retag(id, if new.is_empty() { attributes } else { attributes.with(new) });
        self.enforce(id);
    }

    /// Replaces a live container's attributes.
    pub(super) fn retag(&mut self, container: ContainerId, attributes: Attributes) {
        if attributes != *self.state.container_attributes(&container) {
            self.state.unindex_name(&container);
            self.state.extensions.containers.insert(container, attributes.clone());
            self.state.index_name(&container);
            self.events.push(Event::ContainerTagged { container, attributes });
        }
    }

    /// Whether a container may be awarded to a site, or have its standby there.
    pub(super) fn may_have(&self, id: &ContainerId, site: &SiteId) -> bool {
        self.may_win(site) && self.state.allows(id, site)
    }

    /// Reports the members that a new offer's container excludes.
    pub(super) fn report_exclusions(&mut self, offer: OfferId, id: &ContainerId, source: &SiteId) {
        let state = &self.state;
        if !state.group_constraints(id).is_empty() {
            let others =
                state.members().map(|member| member.site).filter(|site| site != source && state.is_eligible(site));
            let excluded = others.filter_map(|site| Some((site, state.exclusion(id, &site)?)));
            self.events.push(Event::Excluded { offer, sites: excluded.take(MAX_OMISSIONS).collect() });
        }
    }

    /// Calls [`Self::enforce`] for each container that has a winner or a standby.
    pub(super) fn enforce_all(&mut self) {
        let offered = self.state.offers().map(|(_, auction)| auction.body.container);
        for id in offered.chain(self.state.all_protected().map(|(id, ..)| id)).collect::<Vec<_>>() {
            self.enforce(id);
        }
    }

    /// Ends or recalls the attempt of an excluded winner, and ends the roles of excluded standbys.
    pub(super) fn enforce(&mut self, id: ContainerId) {
        let (id, is_free) = (self.state.leader(&id), self.state.group_constraints(&id).is_empty());
        let Some(known) = self.state.container(&id).filter(|_| !is_free) else { return };
        let (owner, open) = (known.owner, known.open);
        let auction = open.and_then(|offer| self.state.offer(&offer)).filter(|its| its.phase != Phase::Received);
        let exclusion = auction.and_then(|auction| self.state.exclusion(&id, &auction.winner()?));
        if let Some((offer, exclusion)) = open.zip(exclusion)
            && (planted::is(Bug::ConstraintEndsEarlyAttempt) || !self.recall(offer))
        {
            self.pass(offer, Reason::Failed(Text::clipped(&exclusion.to_string())));
        }
        // An excluded site may have the only copy of a container that is down. It keeps that, and cannot take the container.
        if self.state.recovery(&id).is_some() || self.state.suspicion(&owner).is_some() {
            return;
        }
        for site in self.state.holders(&id).into_iter().map(|holder| holder.site) {
            if !self.state.allows(&id, &site) {
                if let Some(protected) = self.state.extensions.failover.protected.modify(&id) {
                    protected.standby.take_if(|standby| standby.site == site);
                }
                self.succession(id).holders.retain(|holder| holder.site != site);
            }
        }
    }

    /// Puts a site's new key into the constraints that list its old one.
    pub(super) fn rotate_constraints(&mut self, old: SiteId, new: SiteId) {
        if self.state.rules() < CONSTRAINT_RULES {
            return;
        }
        let rotated = |attributes: &Attributes| {
            let mut constraints = attributes.get::<Constraints>().filter(|its| its.sites.contains(&old))?;
            constraints.sites =
                List::first(constraints.sites.iter().map(|site| if *site == old { new } else { *site }));
            Some(attributes.clone().with(&constraints))
        };
        let containers = self.state.extensions.containers.iter().filter_map(|(id, its)| Some((*id, rotated(its)?)));
        for (id, attributes) in containers.collect::<Vec<_>>() {
            self.retag(id, attributes);
        }
        let profiles = self.state.profiles().filter_map(|(id, stored)| Some((*id, rotated(&stored.attributes)?)));
        for (id, attributes) in profiles.collect::<Vec<_>>() {
            self.state.extensions.profiles.modify(&id).expect("it was just listed").attributes = attributes;
        }
    }
}
