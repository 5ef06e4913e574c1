//! A site's view of the mesh: the ledger's containers and offers, its peers' gossip, and its own load.

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use super::{Gossip, Load, Site, Use};
use crate::bounded::{List, Text};
use crate::capacity::{Capacity, Share};
use crate::container::{Image, Kind, Profile};
use crate::device::DeviceNeeds;
use crate::effect::Effect;
use crate::event::{EndReason, Event};
use crate::handoff::{Open, Stage};
use crate::id::{ClientId, ContainerId, OfferId, SiteId};
use crate::policy::mobility;
use crate::profile::Instance;
use crate::record::bid::Reason;
use crate::record::client::ClientChange;
use crate::record::evidence::Penalty;
use crate::record::membership::{Change, Role};
use crate::record::offer::{Offer, OfferReason};
use crate::record::register::Register;
use crate::signed::Verified;
use crate::units::{Epoch, Millis, Time};
use crate::vote::Height;

/// The longest backoff of a container that no site takes. Without a backoff, a full mesh would flood its ledger with offers.
const LONGEST_REST: Millis = Millis(900_000);

/// A site's view of one container in the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Known {
    /// The container's registration.
    pub register: Register,
    /// The site that owns the container.
    pub owner: SiteId,
    /// The container's ownership epoch.
    pub epoch: Epoch,
    /// The container's open offer.
    pub open: Option<OfferId>,
    /// When the owner got the container, by this site's clock.
    pub since: Time,
    /// When this site submitted an offer of the container that is not yet committed.
    pub asked: Option<Time>,
    /// The container's last offer, if it failed.
    pub tried: Option<Tried>,
}

impl Known {
    /// The container's entries in the index by client.
    pub(super) fn clients(&self) -> impl Iterator<Item = (ClientId, ContainerId)> {
        self.register.clients.iter().map(move |client| (*client, self.register.container))
    }
}

/// A container's last failed offer, and the backoff before the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tried {
    /// When the offer ended.
    pub at: Time,
    /// The backoff before the container is offered again for an overload or a drain. It grows with each consecutive failure.
    pub rest: Millis,
    /// The offer got no bids, so the backoff is cut short when a site gains room.
    pub no_bids: bool,
}

/// A peer's last gossip.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) capacity: Capacity,
    /// When its whole capacity last arrived, by this site's clock, so that a peer's clock cannot make it look fresh.
    pub(super) seen: Option<Time>,
    /// Until when its last summary shows that it is up.
    pub(super) summarised_until: Time,
    pub(super) summary_sequence: u64,
    /// The first site that has reported it as silent since that summary.
    pub(super) accuser: Option<SiteId>,
}

impl Peer {
    pub(super) fn is_fresh(&self, now: Time, stale: Millis) -> bool {
        self.seen.is_some_and(|seen| now.since(seen) <= stale) || now < self.summarised_until
    }
}

impl Site {
    /// Stores a peer's gossiped capacity, unless the peer is no member or newer gossip is known.
    pub(super) fn learn(&mut self, now: Time, capacity: &Verified<Capacity>) {
        let (site, body) = (capacity.author, &capacity.body);
        let (known, stale) = (self.peers.get(&site), self.config.stale);
        // A new neighbour is greeted with the last whole capacity, which a summary may have followed.
        let is_first = |peer: &Peer| peer.seen.is_none() && peer.is_fresh(now, stale) && now.since(body.at) <= stale;
        let newer = known.is_none_or(|peer| body.sequence > peer.capacity.sequence || is_first(peer));
        if newer && site != self.config.me && self.members.contains_key(&site) {
            let (summarised_until, summary_sequence) =
                known.map(|peer| (peer.summarised_until, peer.summary_sequence)).unwrap_or_default();
            let peer =
                Peer { capacity: body.clone(), seen: Some(now), summarised_until, summary_sequence, accuser: None };
            self.replace_peer(now, site, peer);
        }
    }

    pub(super) fn replace_peer(&mut self, now: Time, site: SiteId, peer: Peer) {
        let before = self.peers.remove(&site).filter(|peer| peer.is_fresh(now, self.config.stale));
        self.reconsider(before.as_ref(), &peer.capacity);
        self.peers.insert(site, peer);
    }

    /// A peer whose gossip is fresh.
    pub(super) fn fresh_peer(&self, now: Time, site: &SiteId) -> Option<&Peer> {
        self.peers.get(site).filter(|peer| peer.is_fresh(now, self.config.stale))
    }

    /// Shortens the backoff of containers that got no bids, if a peer has gained room for them. A peer that already had
    /// the room has other reasons not to bid.
    fn reconsider(&mut self, before: Option<&Peer>, has: &Capacity) {
        let has_gained = |id: &ContainerId| {
            let takes = |site: &Capacity| self.has_room_for(id, &self.counted(id), self.draining, site).is_ok();
            takes(has) && !before.is_some_and(|peer| takes(&peer.capacity))
        };
        let unsold = self.own_containers().filter(|(_, known)| known.tried.is_some_and(|tried| tried.no_bids));
        let hopeful: Vec<ContainerId> = unsold.map(|(id, _)| *id).filter(has_gained).collect();
        let rest = self.config.limits.retry;
        for id in hopeful {
            self.known(id, |known| known.tried = known.tried.map(|tried| Tried { rest, ..tried }));
        }
    }

    /// This site's capacity, leaving out its reservation for `offer`. Before the first measurement it is the first sample's.
    pub(super) fn capacity_without(&self, now: Time, offer: Option<&OfferId>) -> Option<Capacity> {
        let load = self.load.as_ref().or(self.first_sample.as_ref())?;
        let mut capacity = Capacity {
            sequence: self.gossip.sequence,
            at: now,
            address: self.config.address,
            network: self.config.network.clone(),
            cpu: load.cpu,
            memory: load.memory,
            gpu: load.gpu,
            platform: self.config.platform.clone(),
            accepting: !self.draining && !load.engine_absent,
            height: Height(0),
            relays: List::default(),
        };
        let reserving = self.targets.iter().filter(|(id, target)| Some(*id) != offer && target.is_reserving());
        let open = |id| self.offers.get(id).or_else(|| self.early.get(id).map(|early| &early.open));
        let waits = |open: &Open| self.awaits_cleanup(open) || self.awaits_confirmation(&open.id);
        let waiting = self.offers.values().filter(|open| Some(&open.id) != offer && waits(open));
        for body in reserving.filter_map(|(id, _)| open(id)).chain(waiting).map(|open| &open.body) {
            // The measured use of a container that has arrived is not counted twice.
            let Use { cpu, memory, .. } = self
                .usage(&body.container)
                .filter(|_| self.owns(&body.container) && !self.is_classic())
                .unwrap_or_default();
            capacity.cpu.reserved = capacity.cpu.reserved.plus(body.cpu.minus(cpu));
            capacity.memory.reserved = capacity.memory.reserved.plus(body.memory.minus(memory));
            capacity.gpu.reserved = capacity.gpu.reserved.saturating_add(body.gpu);
        }
        self.reserve_for_standbys(&mut capacity, offer);
        self.keep_reservations(&mut capacity);
        self.count_devices(&mut capacity, offer.and_then(open).map(|open| open.body.container));
        let arrives = |id: &ContainerId| self.targets.values().any(|target| target.container() == self.leader(id));
        // A service's container meets its deadlines only with its whole limits, so it keeps them while it is idle.
        let is_instance = |id: &ContainerId| self.container_attributes(id).has::<Instance>() && !arrives(id);
        for (id, known) in self.own_containers().filter(|(id, _)| is_instance(id)) {
            let (limits, usage) = (&known.register.profile, self.usage(id).unwrap_or_default());
            capacity.cpu.reserved = capacity.cpu.reserved.plus(limits.cpu.minus(usage.cpu));
            capacity.memory.reserved = capacity.memory.reserved.plus(limits.memory.minus(usage.memory));
        }
        Some(capacity)
    }

    /// Checks that this site can take the offered container.
    pub(super) fn judge(&self, now: Time, open: &Open) -> Result<(), Reason> {
        if self.only_target(&open.id, &open.body).is_some_and(|site| site != self.config.me) {
            return Err(Reason::Failed(Text::clipped("the operator has named another site")));
        }
        let unmeasured = || Reason::Failed(Text::clipped("it has just started, and has not measured its load yet"));
        // The first sample has no devices, and counts a container's use beside its reservation. So it proves no lack of room.
        let needs_devices = |member: ContainerId| self.container_attributes(&member).has::<DeviceNeeds>();
        let is_known = self.load.is_some() || !self.group_members(&open.body.container).any(needs_devices);
        let capacity = self.capacity_without(now, Some(&open.id)).filter(|_| is_known).ok_or_else(unmeasured)?;
        match self.judge_by(now, open, &capacity) {
            Err(Reason::Cpu | Reason::Memory | Reason::Gpu) if self.load.is_none() => Err(unmeasured()),
            verdict => verdict,
        }
    }

    fn judge_by(&self, now: Time, open: &Open, capacity: &Capacity) -> Result<(), Reason> {
        if self.load.as_ref().is_some_and(|load| load.engine_absent) {
            return Err(Reason::Failed(Text::clipped("it has no container engine, or the engine does not answer")));
        }
        self.check_constraints(&open.source, &open.body.container)?;
        if let Some(why) = self.named_only_for(open, &self.config.me) {
            return Err(Reason::Failed(Text::clipped(&why.to_string())));
        }
        self.check_versions(open)?;
        self.check_layer_fits(open)?;
        self.check_architecture(&open.body, &capacity.platform)?;
        if self.carries_processes(open) {
            self.check_machine(open)?;
        }
        self.has_room(&open.body, capacity)?;
        self.check_guest_memory(&open.body.container, open.body.memory)?;
        self.admit(now, open, capacity)?;
        // Without the signal margin, the container would bounce between two similar sites while the best one is full.
        if let OfferReason::Mobility { report } = &open.body.why
            && self.expected_site(open).is_none()
            && !mobility::gains(&report.body, &open.source, &self.config.me, &self.config.limits)
        {
            return Err(Reason::Failed(Text::clipped("the client hears this site hardly better than the source")));
        }
        if self.expected_site(open).is_some_and(|site| site != self.config.me) {
            return Err(Reason::Failed(Text::clipped("the client is expected at another site")));
        }
        let Some(profile) = self.offered_profile(open) else { return Ok(()) };
        if !self.moves(&profile) {
            return Err(Reason::GpuState);
        }
        self.check_downtime(now, &profile, open, self.bid_devices(open, capacity)?.as_ref())
    }

    /// Checks that a peer's gossip shows a fitting machine and room for this site's offer.
    pub(super) fn fits(&self, offer: &Offer, site: &SiteId, has: &Capacity) -> Result<(), Reason> {
        self.check_platform(offer, site, &has.platform)?;
        self.has_room(offer, has)
    }

    /// The containers that this site owns, sorted by id.
    pub(super) fn own_containers(&self) -> impl Iterator<Item = (&ContainerId, &Known)> {
        self.owned.iter().filter_map(|id| self.containers.get_key_value(id))
    }

    pub(super) fn index_owned(&mut self) {
        let ours = self.containers.iter().filter(|(_, known)| known.owner == self.config.me);
        self.owned = ours.map(|(id, _)| *id).collect();
    }

    /// Whether this machine can take a container with this profile.
    pub(super) fn moves(&self, profile: &Profile) -> bool {
        profile.kind == Kind::Stateless || self.has_criu()
    }

    /// Whether this machine has a CRIU that works on its kernel.
    #[must_use]
    pub const fn has_criu(&self) -> bool {
        self.config.platform.criu > 0
    }

    /// Whether this machine can dump containers.
    #[must_use]
    pub fn can_dump(&self) -> bool {
        self.has_criu() && self.machines.traits.is_none_or(|traits| traits.can_dump)
    }

    /// Whether this machine can migrate the container at all.
    #[must_use]
    pub fn is_movable(&self, container: &ContainerId) -> bool {
        let Some(profile) = self.profile(container) else { return false };
        match self.offered_devices(container) {
            _ if profile.kind == Kind::Stateless => true,
            _ if !self.can_dump() => false,
            Some(offered) => offered.way(true).is_some(),
            None => profile.gpu == 0 || self.config.gpu_state,
        }
    }

    /// Gossips the capacity at the gossip interval, and when it has changed enough to affect an auction.
    pub(super) fn gossip(&mut self, now: Time) -> Vec<Effect> {
        let Some(capacity) = self.capacity(now) else { return vec![] };
        let due = match &self.gossip.last {
            None => true,
            Some((at, last)) => now.since(*at) >= self.config.gossip || differs(last, &capacity),
        };
        if !due {
            return vec![];
        }
        let capacity = Capacity { sequence: self.gossip.sequence + 1, ..capacity };
        self.gossip = Gossip { sequence: capacity.sequence, last: Some((now, capacity.clone())) };
        vec![Effect::Gossip(capacity)]
    }

    /// Has the capacity and the announcement sent again at the next tick, because a member may now get them by another way.
    pub fn repeat_news(&mut self) {
        self.gossip.last = None;
        self.versions.last = None;
    }

    pub(super) fn set_load(&mut self, load: Load) {
        self.load = Some(load);
    }

    /// Applies a ledger event to this site's view of members, containers and offers.
    pub(super) fn note(&mut self, now: Time, event: &Event) {
        match event {
            Event::Registered { owner, register } => {
                let known = Known {
                    register: register.clone(),
                    owner: *owner,
                    epoch: Epoch(1),
                    open: None,
                    since: now,
                    asked: None,
                    tried: None,
                };
                self.clients.extend(known.clients());
                self.containers.insert(register.container, known);
                self.reindex(register.container);
            }
            Event::Retired { container, .. } => {
                self.owned.remove(container);
                if let Some(known) = self.containers.remove(container) {
                    for entry in known.clients() {
                        self.clients.remove(&entry);
                    }
                }
            }
            Event::Opened { offer, source, body, .. } => {
                let open = Open {
                    id: *offer,
                    source: *source,
                    body: self.as_registered(body.clone()),
                    award: None,
                    bidders: vec![],
                    attempt: 0,
                    stage: Stage::Bidding,
                };
                self.offers.insert(*offer, open);
                self.count_declines(offer, |_| 0);
                self.known(body.container, |known| (known.open, known.asked) = (Some(*offer), None));
            }
            Event::BidPlaced { bidder, bid } => self.open(bid.offer, |open| open.bidders.push(*bidder)),
            Event::Awarded { offer, award } => self.open(*offer, |open| {
                (open.award, open.attempt, open.stage) = (Some(award.clone()), 1, Stage::Awarded);
            }),
            Event::Passed { offer, attempt, .. } => self.open(*offer, |open| {
                (open.attempt, open.stage) = (*attempt, Stage::Awarded);
            }),
            Event::Readied { offer, .. } => self.open(*offer, |open| open.stage = Stage::Ready),
            Event::Received { offer, container, owner, epoch, .. } => {
                self.open(*offer, |open| open.stage = Stage::Received);
                self.known(*container, |known| (known.owner, known.epoch, known.since) = (*owner, *epoch, now));
                self.reindex(*container);
            }
            Event::Returned { offer, container, owner, epoch, .. } => {
                self.known(*container, |known| (known.owner, known.epoch, known.open) = (*owner, *epoch, None));
                self.reindex(*container);
                self.stays(now, offer, false);
            }
            Event::Closed { offer, .. } => self.has_moved(offer),
            Event::Ended { offer, reason } => self.stays(now, offer, *reason == EndReason::NoBids),
            Event::MembershipChanged { change: Change::Put(member) } => {
                self.members.insert(member.site, member.role);
                // The others have refused the summaries that it made while it was no member.
                if member.site == self.config.me {
                    self.repeat_summary();
                }
            }
            Event::MembershipChanged { change: Change::Remove(site) } => {
                self.members.remove(site);
                self.forget_site(site);
            }
            Event::MembershipChanged { change: Change::Rotate(rotation) } => {
                self.rotated(&rotation.body.old, rotation.author);
            }
            // A suspended site neither offers nor takes containers until it is reinstated.
            Event::Punished { site, sentence: Penalty::Suspended, .. } => {
                if let Some(role) = self.members.get_mut(site) {
                    *role = Role::Observer;
                }
            }
            // A removal arrives as a separate `MembershipChanged` event.
            Event::Punished { sentence: Penalty::Removed, .. } => {}
            Event::Declined { offer, .. } => self.count_declines(offer, |count| count + 1),
            Event::ClientChanged { change: ClientChange::Bind { container, clients } } => {
                let Some(known) = self.containers.get_mut(container) else { return };
                for entry in known.clients() {
                    self.clients.remove(&entry);
                }
                known.register.clients = clients.clone();
                self.clients.extend(known.clients());
            }
            Event::ClientChanged { .. } => {}
            Event::Identified { site, identity } => drop(self.identities.insert(*site, identity.clone())),
            // Other constraints may allow other bidders, so the backoff ends.
            Event::ContainerTagged { container, .. } => self.known(*container, |known| known.tried = None),
            // `Versions::note` handles these events.
            Event::Amended { .. } | Event::OfferTagged { .. } | Event::RevisionStatus { .. } => {}
            Event::Revised { container, image, profile, .. } => self.revised(*container, image, *profile),
            Event::Protected { container, protection: Some(_) } => {
                for member in self.group_members(container).collect::<Vec<_>>() {
                    self.known(member, |known| known.register.profile = known.register.profile.protected());
                }
            }
            Event::TakenOver { container, owner, epoch, .. }
            | Event::PassedOn { container, owner, epoch, .. }
            | Event::Followed { container, owner, epoch, .. } => {
                self.known(*container, |known| (known.owner, known.epoch, known.since) = (*owner, *epoch, now));
                self.known(*container, |known| known.asked = None);
                self.reindex(*container);
            }
            Event::Scored { .. }
            | Event::Excluded { .. }
            | Event::Protected { .. }
            | Event::StandbyAppointed { .. }
            | Event::Recovered { .. }
            | Event::MemoryLost { .. }
            | Event::QuorumRecovered { .. }
            | Event::Suspicion { .. } => {}
        }
    }

    /// Takes a container's new image and limits. They may fit other bidders, so its group's backoff ends.
    fn revised(&mut self, container: ContainerId, image: &Image, profile: Profile) {
        self.known(container, |known| (known.register.image, known.register.profile) = (image.clone(), profile));
        self.known(self.leader(&container), |known| known.tried = None);
    }

    /// Moves a member's role and containers to its new key. If the member is this site, the host restarts it with that key.
    fn rotated(&mut self, old: &SiteId, new: SiteId) {
        if let Some(role) = self.members.remove(old) {
            self.members.insert(new, role);
        }
        self.forget_site(old);
        for known in self.containers.values_mut().filter(|known| known.owner == *old) {
            (known.owner, known.epoch) = (new, known.epoch.next());
        }
        self.index_owned();
    }

    /// Updates the index of owned containers after a change of owner.
    fn reindex(&mut self, container: ContainerId) {
        if self.containers.get(&container).is_some_and(|known| known.owner == self.config.me) {
            self.owned.insert(container);
        } else {
            self.owned.remove(&container);
        }
    }

    fn has_moved(&mut self, offer: &OfferId) {
        let Some(open) = self.offers.get(offer) else { return };
        let (container, was_ours) = (open.body.container, open.source == self.config.me);
        self.known(container, |known| (known.open, known.tried) = (None, None));
        if was_ours {
            // The target has released its reservation, so there may be room for the containers that got no bids.
            for id in &self.owned {
                if let Some(known) = self.containers.get_mut(id) {
                    known.tried.take_if(|tried| tried.no_bids);
                }
            }
        }
    }

    /// Records that an offer ended without a migration, and sets the container's backoff.
    fn stays(&mut self, now: Time, offer: &OfferId, no_bids: bool) {
        let Some(open) = self.offers.get(offer) else { return };
        let (container, retry) = (open.body.container, self.config.limits.retry);
        if open.body.approached().is_some() || self.was_returning(&container) {
            // An offer ahead of time and a return have their own backoffs, and delay no other offer.
            return self.known(container, |known| known.open = None);
        }
        if open.body.why.is_elective() {
            self.hold(now, container);
            return self.known(container, |known| known.open = None);
        }
        if no_bids && self.awaits_late_site(&open.body) {
            let tried = Some(Tried { at: now, rest: Millis(0), no_bids });
            return self.known(container, |known| (known.open, known.tried) = (None, tried));
        }
        // The backoff grows only for offers that repeat automatically. The others answer a client's report or an
        // operator's command.
        let repeats = matches!(open.body.why, OfferReason::Overload { .. } | OfferReason::Drain);
        let is_drain = open.body.why == OfferReason::Drain;
        if no_bids && self.retries_alone(now, &container) || repeats && self.falls_back_to_restart(container, is_drain)
        {
            return self.known(container, |known| known.open = None);
        }
        self.known(container, |known| {
            let before = known.tried.filter(|tried| repeats && now.since(tried.at) <= LONGEST_REST.plus(LONGEST_REST));
            let longer = |tried: Tried| tried.rest.plus(tried.rest).clamp(Millis(1_000), LONGEST_REST).max(retry);
            let rest = before.map_or(retry, longer);
            (known.open, known.tried) = (None, Some(Tried { at: now, rest, no_bids }));
        });
    }

    pub(super) fn known(&mut self, container: ContainerId, change: impl FnOnce(&mut Known)) {
        if let Some(known) = self.containers.get_mut(&container) {
            change(known);
        }
    }

    fn open(&mut self, offer: OfferId, change: impl FnOnce(&mut Open)) {
        if let Some(open) = self.offers.get_mut(&offer) {
            change(open);
        }
    }
}

/// Whether a change of capacity could affect an auction: reservations, totals, GPUs or `accepting` changed, the use of memory by
/// more than 5 % of the total, or that of the processors by more than 20 %. Smaller changes of their load are mostly noise.
pub(super) fn differs(old: &Capacity, new: &Capacity) -> bool {
    const MEMORY_STEP: u16 = 50;
    const CPU_STEP: u16 = 200;
    fn promises<T: PartialEq>(old: &Share<T>, new: &Share<T>) -> bool {
        old.reserved != new.reserved || old.total != new.total
    }
    old.accepting != new.accepting
        || promises(&old.cpu, &new.cpu)
        || promises(&old.memory, &new.memory)
        || old.gpu != new.gpu
        || old.cpu.load_with(Default::default()).0.abs_diff(new.cpu.load_with(Default::default()).0) > CPU_STEP
        || old.memory.load_with(Default::default()).0.abs_diff(new.memory.load_with(Default::default()).0) > MEMORY_STEP
}
