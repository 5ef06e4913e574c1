//! The site state machine: holds the view of the mesh, applies the policies, and drives this site's side of each
//! handoff.
//!
//! Invariant: driven only through [`Site::step`]; the node and the simulator are two callers of the same code.
//! Invariant: it performs no IO; it returns [`Effect`]s, which the host performs in order.

mod admission;
mod ahead;
mod alone;
mod constraints;
mod deadline;
mod departures;
mod devices;
mod early;
mod early_handoffs;
mod files;
mod footprint;
mod groups;
mod guests;
mod handoffs;
mod held;
mod knowledge;
mod links;
mod machines;
mod market;
mod neighbours;
mod only_copies;
mod placement;
mod power;
mod predict;
mod replicas;
mod requested;
mod resources;
mod restart;
mod returns;
mod round_trips;
mod sightings;
mod sleepers;
mod standby;
mod summaries;
mod survey;
#[cfg(test)]
mod tests;
mod tracks;
mod versions;
mod view;
mod vouchers;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

pub use admission::Admission;
use ahead::Following;
use alone::Alone;
use deadline::Deadline;
pub use deadline::DrainSchedule;
pub(crate) use deadline::WithoutPostCopy;
use early::Early;
pub use footprint::{DataFootprint, FileBytes, FileFootprint, Footprint};
use guests::Guests;
use knowledge::Peer;
pub use knowledge::{Known, Tried};
pub use links::LinkRate;
use machines::Machines;
pub use machines::OfferedNeeds;
pub use only_copies::{Caveats, NamedOnly};
use placement::PlacementState;
pub use placement::{Observation, PlacementConfig};
use predict::Pace;
pub use predict::{page_scan, standstill};
pub use requested::OperatorCommand;
use returns::Returns;
pub use round_trips::about_as_near;
pub use sightings::Sighting;
use summaries::Summaries;
use tracks::Track;
pub use versions::Extensions;
use versions::Versions;
pub use view::{Arrival, Prospect, Resident, View};

use crate::attributes::Attributes;
use crate::bounded::Text;
use crate::capacity::{Capacity, Platform, Share};
use crate::constraints::SiteIdentity;
use crate::effect::Effect;
use crate::event::Event;
use crate::handoff::early::EarlyMessage;
use crate::handoff::yield_::Yield;
use crate::handoff::{self, Action, Open, Outcome, Source, Target, Timeouts};
use crate::id::{ClientId, ContainerId, OfferId, SiteId};
use crate::policy::Limits;
use crate::policy::mobility::Mobility;
use crate::policy::overload::Gauge;
use crate::record::Message;
use crate::record::membership::Role;
use crate::record::offer::Offer;
use crate::report::Report;
use crate::signed::Verified;
use crate::units::{Address, Bytes, Epoch, MilliCpu, Millis, Time};
use crate::vehicle::{Attachment, Fix};
use crate::version::Announcement;

/// The state machine of one site.
#[derive(Clone, Debug)]
pub struct Site {
    config: Config,
    members: BTreeMap<SiteId, Role>,
    identities: BTreeMap<SiteId, SiteIdentity>,
    only_copies: only_copies::OnlyCopies,
    containers: BTreeMap<ContainerId, Known>,
    /// Index: the containers that this site owns, so that no periodic work grows with the mesh's containers.
    owned: BTreeSet<ContainerId>,
    /// Index: each group's leader with each of its followers.
    followers: BTreeSet<(ContainerId, ContainerId)>,
    /// The containers for which this site keeps room as their standby.
    standby_for: BTreeSet<ContainerId>,
    /// The memory that other sites' protected containers were last known to use.
    standby_memory: BTreeMap<ContainerId, Bytes>,
    /// Index: the containers of a client, which may report every second.
    clients: BTreeSet<(ClientId, ContainerId)>,
    offers: BTreeMap<OfferId, Open>,
    peers: BTreeMap<SiteId, Peer>,
    /// The neighbours that this site has chosen, and since when; none while all pairs of the mesh connect.
    neighbours: Option<BTreeMap<SiteId, Time>>,
    /// The other parties of this site's last handoffs, the latest first.
    partners: Vec<SiteId>,
    summaries: Summaries,
    reports: BTreeMap<ClientId, Verified<Report>>,
    /// Each client's last report without signals, and the number of full reports since it became stale.
    vouchers: BTreeMap<ClientId, (crate::Signed<Report>, u8)>,
    tracks: BTreeMap<ClientId, Track>,
    following: BTreeMap<ContainerId, Following>,
    mobility: Mobility,
    sources: BTreeMap<OfferId, Source>,
    targets: BTreeMap<OfferId, Target>,
    /// Offers that this site answered before they were committed.
    early: BTreeMap<OfferId, Early>,
    /// Offers that do not name this site, each with the time at which it bids anyway if there are too few bids.
    unasked: BTreeMap<OfferId, Time>,
    load: Option<Load>,
    /// The CPU and memory at the start, by which this site bids until it has a `load`.
    first_sample: Option<Load>,
    /// Transfer rates and downtimes of recent migrations to this site.
    pace: Pace,
    gauge: Gauge,
    draining: bool,
    deadline: Option<Deadline>,
    /// The replicas that a drain or a return must not restart now, because their fleets cannot spare them.
    held_back: Vec<ContainerId>,
    /// The memory limit of a guest's container that has none.
    guest_memory: Option<Bytes>,
    guests: Guests,
    gossip: Gossip,
    versions: Versions,
    placement: PlacementState,
    machines: Machines,
    returns: Returns,
    alone: Alone,
    /// The offers whose journal entries were lost, with their containers.
    held: BTreeMap<OfferId, ContainerId>,
    /// Whether this site consents to early handoffs.
    hands_over_early: bool,
    /// Whether [`Site::recover`] has loaded the ledger's state.
    awake: bool,
}

/// The operator's settings for the site state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This site's id.
    pub me: SiteId,
    /// The address to which other sites route traffic for this site's containers.
    pub address: Address,
    /// The network label. Sites with the same label are near each other.
    pub network: Text<64>,
    /// The architecture, CPU features, kernel and CRIU version, which determine the checkpoints that this site can restore.
    pub platform: Platform,
    /// Whether this site can checkpoint and restore a container's GPU state.
    pub gpu_state: bool,
    /// The thresholds for offering and accepting containers.
    pub limits: Limits,
    /// The timeouts of a handoff.
    pub patience: Timeouts,
    /// The longest duration of bidding on this site's offers.
    pub window: Millis,
    /// How often capacity is gossiped without a change.
    pub gossip: Millis,
    /// The age above which a peer's gossip is ignored.
    pub stale: Millis,
}

/// A measurement of this site and its containers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// The site's CPU capacity and usage.
    pub cpu: Share<MilliCpu>,
    /// The site's memory capacity and usage.
    pub memory: Share<Bytes>,
    /// The site's GPU count and usage.
    pub gpu: Share<u16>,
    /// The container engine does not answer, so this site accepts no containers.
    pub engine_absent: bool,
    /// The resource usage of each local container.
    pub containers: BTreeMap<ContainerId, Use>,
}

/// The resource usage of one container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Use {
    /// The container's CPU usage.
    pub cpu: MilliCpu,
    /// The container's memory usage.
    pub memory: Bytes,
    /// The size of the container's writable layer.
    pub layer: Bytes,
}

/// An input to the site state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A periodic tick, which the host should send a few times a second.
    Tick,
    /// A load measurement from the monitor.
    Load(Load),
    /// A peer's gossiped capacity.
    Capacity(Verified<Capacity>),
    /// A client's report of signal strengths.
    Report(Verified<Report>),
    /// An event of a committed block.
    Ledger {
        /// The block's time.
        time: Time,
        /// The event. A block's events arrive in order.
        event: Event,
    },
    /// A record of this site was refused or has expired.
    Refused(Message),
    /// A task ended.
    Outcome {
        /// The offer that identifies the handoff.
        offer: OfferId,
        /// The task's action.
        action: Action,
        /// The task's result.
        outcome: Outcome,
    },
    /// A source's `Yield` for this site.
    Yielded(Verified<Yield>),
    /// A target is still preparing.
    Preparing {
        /// The sender of the keepalive.
        from: SiteId,
        /// The offer that identifies the handoff.
        offer: OfferId,
        /// The attempt that is being prepared.
        attempt: u32,
    },
    /// The winner of this offer pulled part of the checkpoint from this site.
    Taken(OfferId),
    /// An operator's command.
    Operator(OperatorCommand),
    /// Another site's offer, received by gossip, that is valid in the current state but not yet committed.
    Heard {
        /// The offer's id.
        offer: OfferId,
        /// The site that made the offer.
        source: SiteId,
        /// The offer's record.
        body: Offer,
        /// The time after which the offer cannot be committed.
        expires: Time,
    },
    /// As [`Input::Heard`], for an offer that may have attributes.
    HeardTagged {
        /// The offer's id.
        offer: OfferId,
        /// The site that made the offer.
        source: SiteId,
        /// The offer.
        body: Offer,
        /// The offer's attributes.
        attributes: Attributes,
        /// The time after which the offer cannot be committed.
        expires: Time,
    },
    /// A peer announced its versions.
    Announcement(Verified<Announcement>),
    /// A client attached to a site, which may be this one.
    Attached(Verified<Attachment>),
    /// A client measured its position.
    Fix(Verified<Fix>),
    /// A measurement of the host for the placement policy.
    Observed(Observation),
    /// A local container has to make room for one with a tighter deadline, or sleeps and has no room to wake.
    Displace(ContainerId),
    /// The site is about to stop as planned.
    Stopping,
    /// Another site's signal in an early attempt.
    Early(SiteId, EarlyMessage),
}

/// The capacity that this site last gossiped, and its sequence number.
#[derive(Clone, Debug, Default)]
struct Gossip {
    sequence: u64,
    last: Option<(Time, Capacity)>,
}

impl Site {
    /// Creates an empty site, which emits no effects before [`Site::recover`]. Its gossip continues from the sequence
    /// number `gossiped`, which must exceed all that the site has ever used.
    #[must_use]
    pub fn new(config: Config, gossiped: u64) -> Self {
        Self {
            config,
            members: BTreeMap::new(),
            identities: BTreeMap::new(),
            only_copies: only_copies::OnlyCopies::default(),
            containers: BTreeMap::new(),
            owned: BTreeSet::new(),
            followers: BTreeSet::new(),
            standby_for: BTreeSet::new(),
            standby_memory: BTreeMap::new(),
            guest_memory: None,
            guests: Guests::default(),
            clients: BTreeSet::new(),
            offers: BTreeMap::new(),
            peers: BTreeMap::new(),
            neighbours: None,
            partners: Vec::new(),
            summaries: Summaries::default(),
            reports: BTreeMap::new(),
            vouchers: BTreeMap::new(),
            tracks: BTreeMap::new(),
            following: BTreeMap::new(),
            mobility: Mobility::default(),
            sources: BTreeMap::new(),
            targets: BTreeMap::new(),
            early: BTreeMap::new(),
            unasked: BTreeMap::new(),
            load: None,
            first_sample: None,
            pace: Pace::default(),
            gauge: Gauge::default(),
            draining: false,
            deadline: None,
            held_back: Vec::new(),
            gossip: Gossip { sequence: gossiped, last: None },
            versions: Versions::new(gossiped),
            placement: PlacementState::default(),
            machines: Machines::default(),
            returns: Returns::default(),
            alone: Alone::default(),
            held: BTreeMap::new(),
            hands_over_early: false,
            awake: false,
        }
    }

    fn owns(&self, container: &ContainerId) -> bool {
        self.owned.contains(container)
    }

    /// Handles one input, and returns the effects to perform in order.
    pub fn step(&mut self, now: Time, input: Input) -> Vec<Effect> {
        let effects = self.dispatch(now, input);
        self.with_power(now, effects)
    }

    fn dispatch(&mut self, now: Time, input: Input) -> Vec<Effect> {
        match input {
            Input::Observed(observation) => {
                self.observe(now, observation);
                vec![]
            }
            Input::Load(load) if !self.awake => {
                self.set_load(load);
                vec![]
            }
            _ if !self.awake => vec![],
            Input::Tick => self.tick(now),
            Input::Displace(container) if self.sleeps(&container) => self.offer_to_wake(now, container),
            Input::Displace(container) => self.displace(now, container),
            Input::Stopping => {
                self.placement.stopping = true;
                self.announce(now)
            }
            Input::Load(load) => self.measured(now, load),
            Input::Capacity(capacity) => {
                self.learn(now, &capacity);
                vec![]
            }
            Input::Report(report) if report.body.signals.is_empty() => self.vouched(now, report),
            Input::Report(report) => self.reported(now, report),
            Input::Ledger { time, event } => self.committed(now, time, event),
            Input::Refused(message) => self.refused(now, &message),
            Input::Outcome { offer, action, outcome } => {
                self.handoff(now, offer, handoff::Input::Outcome(action, outcome))
            }
            Input::Yielded(yielded) => {
                self.handoff(now, yielded.body.offer, handoff::Input::Yielded(yielded.into_signed()))
            }
            Input::Preparing { from, offer, attempt } => {
                let winner = self.offers.get(&offer).and_then(|open| open.award.as_ref()?.winner(attempt));
                if winner == Some(from) { self.handoff(now, offer, handoff::Input::Preparing(attempt)) } else { vec![] }
            }
            Input::Early(from, message) => self.signalled(now, from, message),
            Input::Taken(offer) => self.handoff(now, offer, handoff::Input::Taken),
            Input::Operator(wish) => self.wished(now, wish),
            Input::Heard { offer, source, body, expires } => self.heard_offer(now, offer, source, body, expires),
            Input::HeardTagged { offer, source, body, attributes, expires } => {
                if !attributes.is_empty() {
                    self.versions.ledger.offers.insert(offer, attributes);
                }
                let effects = self.heard_offer(now, offer, source, body, expires);
                self.forget_unused_attributes(&offer);
                effects
            }
            Input::Attached(attachment) => self.attached(now, attachment),
            Input::Fix(fix) => self.located(now, fix),
            Input::Announcement(announcement) => {
                self.learn_announcement(now, announcement);
                vec![]
            }
        }
    }

    /// Whether [`Site::recover`] has been called.
    #[must_use]
    pub const fn is_awake(&self) -> bool {
        self.awake
    }

    /// This site's platform, which is known before its capacity.
    #[must_use]
    pub const fn platform(&self) -> &Platform {
        &self.config.platform
    }

    /// This site's current capacity; none before the first measurement.
    #[must_use]
    pub fn capacity(&self, now: Time) -> Option<Capacity> {
        self.capacity_without(now, None).filter(|_| self.load.is_some())
    }

    /// The members whose gossip is fresh, with their capacities.
    pub fn heard(&self, now: Time) -> impl Iterator<Item = (&SiteId, &Capacity)> {
        let stale = self.config.stale;
        self.peers.iter().filter(move |(_, peer)| peer.is_fresh(now, stale)).map(|(site, peer)| (site, &peer.capacity))
    }

    /// Whether an operator has drained this site.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.draining
    }

    /// Whether this site could offer the container: it owns the container, can move it, and has no handoff of it in progress.
    #[must_use]
    pub fn may_offer(&self, now: Time, container: &ContainerId) -> bool {
        self.containers.get(container).is_some_and(|known| self.is_free(now, known))
    }

    /// Whether a container of this site is frozen in a handoff.
    #[must_use]
    pub fn is_frozen(&self, container: &ContainerId) -> bool {
        self.sources.values().any(|source| source.container() == self.leader(container) && source.is_frozen())
    }

    /// The containers of this site that are frozen in a handoff.
    pub fn frozen(&self) -> impl Iterator<Item = ContainerId> {
        self.sources
            .values()
            .filter(|source| source.is_frozen())
            .flat_map(|source| self.group_members(&source.container()))
    }

    fn tick(&mut self, now: Time) -> Vec<Effect> {
        let has_parted = |source: &Source| source.winner().is_some_and(|site| !self.is_eligible(&site));
        let parted: Vec<OfferId> =
            self.sources.iter().filter(|(_, source)| has_parted(source)).map(|(offer, _)| *offer).collect();
        let mut effects: Vec<Effect> =
            parted.into_iter().flat_map(|offer| self.handoff(now, offer, handoff::Input::Parted)).collect();
        effects.extend(self.steer_all(now));
        let offers: Vec<OfferId> = self.sources.keys().chain(self.targets.keys()).copied().collect();
        effects.extend(offers.iter().flat_map(|offer| self.follow_recall(now, *offer)));
        effects.extend(offers.into_iter().flat_map(|offer| self.handoff(now, offer, handoff::Input::Tick)));
        effects.extend(self.lapse(now));
        effects.extend(self.help_out(now));
        effects.extend(self.enforce_deadline(now));
        effects.extend(self.enforce_budgets(now));
        effects.extend(self.empty(now));
        effects.extend(self.send_back(now));
        effects.extend(self.doze(now));
        effects.extend(self.announce(now));
        effects.extend(self.gossip(now));
        effects
    }

    fn committed(&mut self, now: Time, time: Time, event: Event) -> Vec<Effect> {
        self.note_group(&event);
        self.versions.note(&event);
        match event {
            Event::OfferTagged { offer, .. } => return self.follow_recall(now, offer),
            Event::Scored { .. } | Event::Excluded { .. } => return vec![],
            Event::Amended { .. } => self.adopt_strategy(),
            _ => {}
        }
        self.note_stay(now, &event);
        self.note_following(now, &event);
        self.note_partner(&event);
        self.learn_pace(now, &event);
        self.note(now, &event);
        let mut effects = match &event {
            Event::Opened { offer, source, body, .. } if *source == self.config.me => {
                self.sources.insert(*offer, self.source_for(now, *offer, body));
                vec![]
            }
            Event::Opened { offer, .. } => self.answer(now, offer),
            Event::BidPlaced { bidder, bid } if *bidder == self.config.me => {
                let container = self.offers.get(&bid.offer).map(|open| open.body.container);
                container.map(|container| self.stand_by(now, &container)).unwrap_or_default()
            }
            _ => vec![],
        };
        if let Some(offer) = event.offer() {
            let container = self.offers.get(&offer).map(|open| open.body.container);
            if matches!(event, Event::Closed { .. } | Event::Ended { .. } | Event::Returned { .. }) {
                self.offers.remove(&offer);
                self.unasked.remove(&offer);
            }
            effects.extend(self.handoff(now, offer, handoff::Input::Ledger(time, event)));
            if let Some(source) = self.sources.get(&offer) {
                let limit = source.winner().and_then(|winner| self.transfer_limit(&winner));
                let memory = self.memory_before(&offer, &source.container(), source.winner());
                self.sources.entry(offer).and_modify(|source| source.allow_for(limit, memory));
            }
            effects.extend(container.iter().flat_map(|container| self.steer(now, container)));
        }
        effects
    }

    fn epoch_of(&self, container: &ContainerId) -> Option<Epoch> {
        self.containers.get(container).map(|known| known.epoch)
    }
}
