//! Keeps groups whole: containers join one by `Register`, leave it by `Retire`, and change their owner with its leader.
//!
//! Invariant: after each record a group's leader is live, and all members have its owner and its open offer.
//! Invariant: no member joins or leaves while an offer is open, so both parties to a handoff see the same members.
//! Invariant: a checkpoint that counts has all present members of its group.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::group::{GroupMember, MAX_GROUP_MEMBERS};
use godwit_protocol::operator::Home;
use godwit_protocol::record::register::Register;
use godwit_protocol::version::GROUP_RULES;
use godwit_protocol::{ContainerId, Event, OfferId, SiteId};

use super::Work;
use crate::refusal::Refusal;
use crate::state::State;

impl State {
    /// Checks that a group can take another member now.
    ///
    /// # Errors
    /// The precondition that it misses.
    pub fn check_may_join(&self, leader: &ContainerId) -> Result<(), Refusal> {
        if self.container(leader).is_some_and(|known| known.open.is_some()) {
            Err(Refusal::GroupMoving)
        } else if self.recovery(leader).is_some() {
            Err(Refusal::GroupRecovering)
        } else if self.group_members(leader).len() >= MAX_GROUP_MEMBERS {
            Err(Refusal::GroupFull)
        } else {
            self.check_no_trial(leader)
        }
    }

    /// Checks that a new member has its group's operator. Sites without one share a scope of names, and such a site that
    /// hosts another's group could otherwise pin it, or send a container of its own along with its volumes.
    ///
    /// # Errors
    /// [`Refusal::ForeignGroup`].
    pub fn check_group_operator(&self, leader: &ContainerId, new: &Home) -> Result<(), Refusal> {
        let is_same = self.home(leader).is_some_and(|its| its.site == new.site || its.realm() == new.realm());
        if is_same { Ok(()) } else { Err(Refusal::ForeignGroup) }
    }

    /// Checks that the other members of a container's group can do without it.
    ///
    /// # Errors
    /// The precondition that it misses.
    pub fn check_may_leave(&self, id: &ContainerId) -> Result<(), Refusal> {
        let members = self.group_members(id);
        let joiner = members.iter().find(|member| self.network_provider(member) == Some(*id));
        if let Some(joiner) = joiner.and_then(|joiner| self.container(joiner)) {
            return Err(Refusal::NetworkInUse(joiner.register.name.clone()));
        }
        if members.len() > 1 && self.recovery(id).is_some() { Err(Refusal::GroupRecovering) } else { Ok(()) }
    }

    pub(super) fn check_leads(&self, id: &ContainerId) -> Result<(), Refusal> {
        let leader = self.leader(id);
        if leader == *id { Ok(()) } else { Err(Refusal::NotTheLeader(leader)) }
    }

    /// Whether a site has yet to end its old copy of a container, or of a member of its group.
    pub(crate) fn has_group_leftover(&self, site: SiteId, id: &ContainerId) -> bool {
        self.group_members(id).into_iter().any(|member| self.has_leftover(site, member))
    }
}

impl Work {
    /// Checks a new container's group and address.
    pub(super) fn check_place(&self, author: &SiteId, new: &Register, attributes: &Attributes) -> Result<(), Refusal> {
        let state = &self.state;
        if state.rules() < GROUP_RULES || !attributes.has::<GroupMember>() {
            return self.check_address(new.address);
        }
        let (group, home) = attributes.get::<GroupMember>().zip(attributes.get::<Home>()).ok_or(Refusal::BadGroup)?;
        match state.group_named(State::name_scope(Some(&home)), group.name.as_str()) {
            None if group.leader == new.container => {}
            Some(leader) if leader == group.leader => {
                let leading = self.owned(author, &leader)?.register.profile;
                state.check_group_operator(&leader, &home)?;
                if (leading.kind, leading.mode) != (new.profile.kind, new.profile.mode) {
                    return Err(Refusal::GroupMode(leading.mode));
                }
                state.check_may_join(&leader)?;
                if let Some(protected) = state.protected(&leader) {
                    state.check_protection(
                        &protected.protection,
                        leading.kind,
                        attributes.get().unwrap_or_default(),
                    )?;
                    if attributes.get().is_some_and(|its: Constraints| its.pinned) {
                        return Err(Refusal::PinnedAndProtected);
                    }
                }
            }
            _ => return Err(Refusal::GroupChanged(group.name)),
        }
        let Some(provider) = group.network else { return self.check_address(new.address) };
        let is_provided = state.container_at(&new.address) == Some(provider) && state.leader(&provider) == group.leader;
        if is_provided { Ok(()) } else { Err(Refusal::BadGroup) }
    }

    /// Adds a new container to its group. The group's checkpoints lack it, so a protected group needs a standby anew.
    pub(super) fn join_group(&mut self, id: &ContainerId) {
        self.state.index_group(id);
        let leader = self.state.leader(id);
        if let Some(protected) = self.state.extensions.failover.protected.modify(&leader) {
            protected.standby = None;
            self.release_holders(&leader);
        }
    }

    /// Takes a container out of its group, before it is retired. The next member succeeds a leader, and gets its protection.
    pub(super) fn leave_group(&mut self, id: ContainerId) {
        let Some(group) = self.state.group(&id) else { return };
        let rest: Vec<_> = self.state.group_members(&id).into_iter().filter(|member| *member != id).collect();
        self.state.unindex_group(&group);
        for member in &rest {
            let group = GroupMember { leader: rest[0], ..self.state.group(member).expect("it is a member") };
            self.retag(*member, self.state.container_attributes(member).clone().with(&group));
            self.state.index_group(member);
        }
        if let Some((next, protection)) = rest.first().zip(self.state.protected(&id).map(|its| its.protection)) {
            self.protect(*next, Some(protection));
        }
    }

    /// Sets the open offer of a container and its followers.
    pub(super) fn set_open(&mut self, leader: &ContainerId, open: Option<OfferId>) {
        for member in self.state.group_members(leader) {
            self.state.containers.modify(&member).expect("a container with an open offer stays").open = open;
        }
    }

    /// Gives a container's followers to its new owner.
    pub(super) fn bring_followers(&mut self, leader: ContainerId, owner: SiteId) {
        for container in self.state.group_members(&leader).into_iter().skip(1) {
            let epoch = self.give(&container, owner);
            self.events.push(Event::Followed { container, leader, owner, epoch });
        }
    }

    /// Runs before an upgrade: removes the group attributes that earlier rules have stored unchecked.
    pub(super) fn drop_unchecked_groups(&mut self) {
        let tagged = self.state.extensions.containers.iter();
        let unchecked = tagged.filter(|(_, its)| self.state.rules() < GROUP_RULES && its.has::<GroupMember>());
        for (id, attributes) in unchecked.map(|(id, its)| (*id, its.clone())).collect::<Vec<_>>() {
            self.retag(id, attributes.without::<GroupMember>());
        }
    }
}
