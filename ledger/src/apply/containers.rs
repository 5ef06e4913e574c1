//! Applies `Register` and `Retire`.
//!
//! The id of a retired container can be reused. Records about the retired container cannot be replayed: each sequence
//! number is used once, and the signed messages of a handoff name their offer, whose id is that of its record.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::container::{Kind, Mode, Profile};
use godwit_protocol::operator::Home;
use godwit_protocol::planted::{self, Bug};
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::version::SEAT_RULES;
use godwit_protocol::{Address, ContainerId, Epoch, Event, Millis, SiteId};

use super::Work;
use crate::refusal::Refusal;
use crate::state::{Container, VolumeStatus};

/// Live containers of a mesh: what a range of 16 bits addresses.
pub const MAX_CONTAINERS: usize = 65_536;

impl Work {
    pub(super) fn check_register(
        &self,
        author: &SiteId,
        register: &Register,
        attributes: &Attributes,
    ) -> Result<(), Refusal> {
        let id = register.container;
        // A site that was cut off repeats its registration, and may have missed both that and its abandonment.
        let was_abandoned = self.state.rules() >= SEAT_RULES && self.state.has_leftover(*author, id);
        if self.state.containers.contains(&id)
            || was_abandoned
            || self.state.fleet(&godwit_protocol::FleetId(id.0)).is_some()
        {
            return Err(Refusal::ContainerKnown(id));
        }
        let slot = self.slot_in(attributes);
        match &slot {
            Some(slot) => self.check_new_member(author, register, attributes, slot)?,
            None => self.check_place(author, register, attributes)?,
        }
        check_profile(&register.profile)?;
        if let Some(client) = twice(&register.clients) {
            return Err(Refusal::ClientTwice(client));
        }
        if slot.is_none() {
            self.check_home(author, register, attributes)?;
        }
        self.check_first_site(author, attributes)?;
        self.state.check_lan_address(author, attributes)?;
        self.check_first_volumes(author, attributes)?;
        if self.state.containers.len() >= MAX_CONTAINERS {
            return Err(Refusal::MeshFull(MAX_CONTAINERS));
        }
        let owned = self.count_of(author);
        if owned as usize >= self.share() { Err(Refusal::TooManyContainers(owned)) } else { Ok(()) }
    }

    /// Checks that a home is the author's, and that the name is free in its tenant. A record without a home counts as one of
    /// rules 1, because a site may have written it just before the upgrade. Such a container reaches those of all operators, so from
    /// rules 5 on a mesh with an operator refuses it.
    fn check_home(&self, author: &SiteId, register: &Register, attributes: &Attributes) -> Result<(), Refusal> {
        if !attributes.has::<Home>() {
            let state = &self.state;
            let needs_home = state.distrusts_strangers() && !planted::is(Bug::AcceptHomeless) && state.has_operators();
            return if needs_home { Err(Refusal::Homeless) } else { Ok(()) };
        }
        let home: Home = attributes.get().ok_or(Refusal::MalformedHome)?;
        if home.tenant.as_ref().is_some_and(|tenant| tenant.as_str().is_empty()) {
            return Err(Refusal::MalformedHome);
        }
        if home.site != *author {
            return Err(Refusal::HomeNotAuthor(home.site));
        }
        if self.state.is_name_taken(&home, register.name.as_str()) {
            return Err(Refusal::NameTaken(register.name.clone()));
        }
        home.mandate.iter().try_for_each(|mandate| self.check_mandate(author, mandate))
    }

    /// Who owns so many containers registers no more, so that no member takes all that the mesh has room for: a quarter
    /// of it, or more where fewer than four share it. Those that handoffs bring count, and are never refused.
    pub(super) fn share(&self) -> usize {
        let addresses = 1_usize << (32 - u32::from(self.state.founding().prefix));
        self.share_of(addresses.min(MAX_CONTAINERS))
    }

    /// One site's part of a table's entries: a quarter, or an equal share among fewer than four.
    pub(super) fn share_of(&self, entries: usize) -> usize {
        // Observers register nothing.
        let owners = self.state.members().filter(|member| member.role != Role::Observer).take(4).count();
        entries / owners.max(1)
    }

    /// How many live containers a site owns.
    pub(super) fn count_of(&self, site: &SiteId) -> u32 {
        self.state.authors.get(site).map_or(0, |author| author.containers)
    }

    /// Checks that an address is in the mesh's range, and that no container, fleet or client has it.
    pub(super) fn check_address(&self, address: Address) -> Result<(), Refusal> {
        if !self.state.founding().admits(address) {
            return Err(Refusal::AddressOutside(address));
        }
        if let Some(container) =
            self.state.container_at(&address).or_else(|| Some(self.state.spare_at(&address)?.container))
        {
            return Err(Refusal::AddressTaken { address, container });
        }
        self.state.client_at(&address).map_or(Ok(()), |client| Err(Refusal::AddressOfClient { address, client }))
    }

    pub(super) fn register(&mut self, author: SiteId, register: &Register) {
        let (id, address) = (register.container, register.address);
        let container =
            Container { owner: author, epoch: Epoch(1), register: register.clone(), open: None, last_done: None };
        self.state.containers.insert(id, container);
        if self.state.network_provider(&id).is_none() {
            self.state.addresses.insert(address, id);
        }
        self.join_group(&id);
        self.join_fleet(id, address);
        self.state.index_name(&id);
        self.follow_volumes(id);
        self.author(author).containers += 1;
        self.events.push(Event::Registered { owner: author, register: register.clone() });
    }

    pub(super) fn check_retire(&self, author: &SiteId, retire: &Retire) -> Result<(), Refusal> {
        match self.owned(author, &retire.container)?.open {
            Some(offer) => Err(Refusal::OfferOpen(offer)),
            None => self.state.check_may_leave(&retire.container),
        }
    }

    pub(super) fn retire(&mut self, author: SiteId, retire: &Retire) {
        let id = retire.container;
        let address = self.state.container(&id).expect("its owner was checked").register.address;
        self.leave_volumes(id, VolumeStatus::Kept);
        self.leave_group(id);
        self.leave_fleet(id, author, address);
        self.state.unindex_name(&id);
        self.state.containers.remove(&id);
        self.state.extensions.containers.remove(&id);
        if self.state.container_at(&address) == Some(id) {
            self.state.addresses.remove(&address);
        }
        self.state.extensions.failover.takeovers.remove(&id);
        self.state.extensions.failover.successions.remove(&id);
        self.state.extensions.trust.first_operators.remove(&id);
        self.state.extensions.revisions.remove(&id);
        self.state.extensions.first_sites.remove(&id);
        self.end_protection(&id);
        self.forget_leftovers(|state, one| one.container == id && state.member(&one.site).is_none());
        self.let_go(author);
        self.events.push(Event::Retired { owner: author, container: id });
    }

    /// What a former member still owns leaves the mesh, but for what is on offer.
    pub(super) fn retire_all(&mut self, owner: SiteId) {
        let left = self.state.containers().filter(|(_, held)| held.owner == owner && held.open.is_none());
        for container in left.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.retire(owner, &Retire { container });
        }
    }

    /// A container is this site's no longer.
    pub(super) fn let_go(&mut self, owner: SiteId) {
        let owner = self.author(owner);
        owner.containers = owner.containers.saturating_sub(1);
    }

    /// The author's container.
    pub(super) fn owned(&self, author: &SiteId, id: &ContainerId) -> Result<&Container, Refusal> {
        let container = self.state.container(id).ok_or(Refusal::UnknownContainer(*id))?;
        if container.owner == *author { Ok(container) } else { Err(Refusal::NotTheOwner(container.owner)) }
    }
}

/// The first element that occurs again, in a list short enough to be searched.
pub(super) fn twice<T: Copy + Eq>(items: &[T]) -> Option<T> {
    items.iter().enumerate().find(|(index, item)| items[..*index].contains(item)).map(|(_, item)| *item)
}

/// How state moves fits whether there is any, and only what can happen is limited.
pub(super) fn check_profile(profile: &Profile) -> Result<(), Refusal> {
    let (mode, stateful) = (profile.mode, profile.kind == Kind::Stateful);
    if stateful == (mode == Mode::Restart) {
        return Err(Refusal::ModeOfKind { stateful, mode });
    }
    if profile.max_dependency_ms > Millis(0) && !mode.uses_postcopy() {
        return Err(Refusal::NothingDepends(mode));
    }
    Ok(())
}
