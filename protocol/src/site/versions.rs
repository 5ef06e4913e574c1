//! A site's view of versions and attributes: the rules in force, its peers' announcements, and the attributes of offers.
//!
//! Invariant: a site whose release [is too old](Software::is_too_old) gets no container from this one.
//! Invariant: while the mesh [awaits its upgrade](awaits_upgrade), a site opens no offer and makes no bid. It finishes open handoffs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use alloc::{format, vec};

use super::Site;
use crate::attributes::Attributes;
use crate::bounded::Text;
use crate::cluster::{ClusterNode, PodHome};
use crate::container::Kind;
use crate::effect::Effect;
use crate::event::Event;
use crate::handoff::Open;
use crate::id::{ContainerId, OfferId, SiteId};
use crate::neighbourhood::{Summary, summary_period};
use crate::parameters::Parameters;
use crate::policy::Strategy;
use crate::policy::facts::RoundTrips;
use crate::record::Message;
use crate::record::amendment::MeshChange;
use crate::record::bid::Reason;
use crate::record::offer::Offer;
use crate::record::revision::RevisionOutcome;
use crate::signed::Verified;
use crate::units::Time;
use crate::vehicle::{Coverage, Position};
use crate::version::{
    Announcement, Capabilities, OLDEST_RUN_RULES, RestoreHost, SiteStatus, Software, awaits_upgrade, check_handoff,
};

/// The rules, parameters and attributes in the ledger that a site's decisions depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extensions {
    /// The rules in force.
    pub rules: u16,
    /// The mesh parameters.
    pub parameters: Parameters,
    /// The attributes of live containers that have any.
    pub containers: BTreeMap<ContainerId, Attributes>,
    /// The attributes of open offers that have any.
    pub offers: BTreeMap<OfferId, Attributes>,
}

#[derive(Clone, Debug)]
pub(super) struct Versions {
    pub(super) ledger: Extensions,
    /// The containers that have a revision on trial.
    trials: BTreeSet<ContainerId>,
    /// The protected containers; of a group its leader.
    pub(super) protected: BTreeSet<ContainerId>,
    /// This site's capabilities. If the host has set none, the site announces nothing.
    own: Option<Capabilities>,
    coverage: Option<Coverage>,
    /// The attributes that the host adds to announcements.
    further: Attributes,
    pub(super) admission: super::Admission,
    /// The last announcement of each peer, and when it arrived.
    peers: BTreeMap<SiteId, (Announcement, Time)>,
    /// The position in each peer's last announcement.
    positions: BTreeMap<SiteId, Position>,
    sequence: u64,
    /// The time and the urgent facts of this site's last announcement; none if the next is due.
    pub(super) last: Option<(Time, Urgent)>,
    /// The attributes of that announcement.
    announced: Option<Attributes>,
}

/// The facts whose change is announced at once: the status, and whether the site sleeps, has containers, is overloaded
/// and is stopping.
pub(super) type Urgent = (SiteStatus, [bool; 4]);

impl Versions {
    pub(super) fn new(sequence: u64) -> Self {
        let ledger = Extensions {
            rules: OLDEST_RUN_RULES,
            parameters: Parameters::default(),
            containers: BTreeMap::new(),
            offers: BTreeMap::new(),
        };
        Self {
            ledger,
            trials: BTreeSet::new(),
            protected: BTreeSet::new(),
            own: None,
            coverage: None,
            further: Attributes::default(),
            admission: super::Admission::default(),
            peers: BTreeMap::new(),
            positions: BTreeMap::new(),
            sequence,
            last: None,
            announced: None,
        }
    }

    pub(super) fn note(&mut self, event: &Event) {
        match event {
            Event::Amended { change: MeshChange::Upgrade { rules } } => self.ledger.rules = *rules,
            Event::Amended { change: MeshChange::Parameters(settings) } => {
                if let Ok(changed) = self.ledger.parameters.changed(settings) {
                    self.ledger.parameters = changed;
                }
            }
            Event::ContainerTagged { container, attributes } => {
                self.ledger.containers.insert(*container, attributes.clone());
            }
            Event::OfferTagged { offer, attributes } => {
                self.ledger.offers.insert(*offer, attributes.clone());
            }
            Event::Retired { container, .. } => {
                self.ledger.containers.remove(container);
                self.trials.remove(container);
                self.protected.remove(container);
            }
            Event::Protected { container, protection: Some(_) } => drop(self.protected.insert(*container)),
            Event::Protected { container, protection: None } => drop(self.protected.remove(container)),
            Event::RevisionStatus { container, outcome: RevisionOutcome::OnTrial, .. } => {
                self.trials.insert(*container);
            }
            Event::RevisionStatus { container, .. } => {
                self.trials.remove(container);
            }
            Event::Closed { offer, .. } | Event::Ended { offer, .. } | Event::Returned { offer, .. } => {
                self.ledger.offers.remove(offer);
            }
            _ => {}
        }
    }
}

impl Site {
    /// Sets the capabilities that the site announces, and compares with those of an offer's source.
    #[must_use]
    pub fn with_capabilities(mut self, capabilities: Capabilities) -> Self {
        self.versions.own = Some(capabilities);
        self
    }

    /// Sets where and how the site serves vehicles.
    #[must_use]
    pub fn with_coverage(mut self, coverage: Coverage) -> Self {
        self.versions.coverage = Some(coverage);
        self
    }

    /// Sets further attributes of this site's announcements. A change is announced at the next tick.
    pub fn announce_also(&mut self, attributes: Attributes) {
        if self.versions.further != attributes {
            (self.versions.further, self.versions.last) = (attributes, None);
            self.repeat_summary();
        }
    }

    /// Takes the containers that have a revision on trial from the state that [`Site::recover`] is about to be given.
    pub fn recover_trials(&mut self, trials: BTreeSet<ContainerId>) {
        self.versions.trials = trials;
    }

    /// Sets the protected containers from the ledger's state, before [`Site::recover`].
    pub fn recover_protections(&mut self, protected: BTreeSet<ContainerId>) {
        self.versions.protected = protected;
    }

    /// Whether a container or one of its followers has a revision on trial.
    pub(super) fn is_on_trial(&self, container: &ContainerId) -> bool {
        self.group_members(container).any(|member| self.versions.trials.contains(&member))
    }

    /// Takes the rules and attributes from the state that [`Site::recover`] is about to be given.
    pub fn recover_extensions(&mut self, extensions: Extensions) {
        self.versions.ledger = extensions;
        self.adopt_strategy();
    }

    pub(super) const fn awaits_upgrade(&self) -> bool {
        awaits_upgrade(self.versions.ledger.rules)
    }

    pub(super) fn adopt_strategy(&mut self) {
        self.placement.strategy = Strategy::of(self.versions.ledger.rules, &self.versions.ledger.parameters);
    }

    pub(super) fn container_attributes(&self, container: &ContainerId) -> &Attributes {
        self.versions.ledger.containers.get(container).unwrap_or(Attributes::NONE)
    }

    pub(super) fn offer_attributes(&self, offer: &OfferId) -> &Attributes {
        self.versions.ledger.offers.get(offer).unwrap_or(Attributes::NONE)
    }

    /// The attributes in a member's last announcement, however old.
    pub(super) fn last_announced(&self, site: &SiteId) -> &Attributes {
        let own = self.versions.announced.as_ref().filter(|_| *site == self.config.me);
        own.or_else(|| Some(&self.versions.peers.get(site)?.0.attributes)).unwrap_or(Attributes::NONE)
    }

    /// The attributes that a member has announced lately. None for a site that is silent.
    #[must_use]
    pub fn announced(&self, now: Time, site: &SiteId) -> Option<Attributes> {
        if *site == self.config.me {
            return self.own_announcement();
        }
        let (announcement, seen) = self.versions.peers.get(site)?;
        let is_summarised = || match self.peers.get(site) {
            Some(peer) => now < peer.summarised_until,
            // A follower has no capacity, and announces as seldom as others summarise.
            None => self.neighbours.is_some() && now.since(*seen).0 <= 3 * summary_period(self.members.len()).0,
        };
        (now.since(*seen) <= self.config.stale || is_summarised()).then(|| announcement.attributes.clone())
    }

    /// Whether a member is known to support a rules version.
    #[must_use]
    pub fn is_ready_for(&self, now: Time, site: &SiteId, rules: u16) -> bool {
        let software = self.announced(now, site).and_then(|attributes| attributes.get::<Software>());
        software.is_some_and(|software| software.newest_rules >= rules)
    }

    /// Whether a member has last announced a release that gets no containers.
    pub(super) fn is_too_old(&self, site: &SiteId) -> bool {
        self.last_announced(site).get::<Software>().is_some_and(|its| its.is_too_old())
    }

    pub(super) fn learn_announcement(&mut self, now: Time, announcement: Verified<Announcement>) {
        let (site, mut body) = (announcement.author, announcement.into_signed().body);
        if !self.members.contains_key(&site) {
            return;
        }
        let mut seen = now;
        if let Some(summary) = body.attributes.get::<Summary>() {
            seen = summary.capacity.at.min(now);
            self.learn_summary(now, site, summary, &body.attributes);
            // Only neighbours get a site's round trips.
            let round_trips = self.last_announced(&site).get::<RoundTrips>();
            let round_trips = round_trips.iter().fold(Attributes::default(), Attributes::with);
            body.attributes = body.attributes.without::<Summary>().merged(&round_trips);
        }
        if self.versions.peers.get(&site).is_none_or(|(known, _)| body.sequence > known.sequence) {
            match body.attributes.get::<Coverage>().and_then(|coverage| coverage.position) {
                Some(position) => self.versions.positions.insert(site, position),
                None => self.versions.positions.remove(&site),
            };
            self.learn_traits(site, &body.attributes);
            self.versions.peers.insert(site, (body, seen));
        }
    }

    /// A site's position.
    pub(super) fn position(&self, site: &SiteId) -> Option<Position> {
        let own = || self.versions.coverage.as_ref()?.position;
        if *site == self.config.me { own() } else { self.versions.positions.get(site).copied() }
    }

    /// The known positions of sites, this one's first.
    pub(super) fn positions(&self) -> impl Iterator<Item = (SiteId, Position)> {
        let own = self.versions.coverage.as_ref().and_then(|coverage| Some((self.config.me, coverage.position?)));
        own.into_iter().chain(self.versions.positions.iter().map(|(site, position)| (*site, *position)))
    }

    pub(super) fn urgent(&self) -> Urgent {
        (self.status(), [self.is_asleep(), !self.owned.is_empty(), self.gauge.is_red(), self.placement.stopping])
    }

    pub(super) const fn next_announcement(&mut self) -> u64 {
        self.versions.sequence += 1;
        self.versions.sequence
    }

    /// Makes the announcement and the summary that are due.
    pub(super) fn announce(&mut self, now: Time) -> Vec<Effect> {
        let mut effects = self.summarise(now);
        effects.extend(self.announce_in_full(now));
        effects
    }

    /// Announces at the gossip interval, and at once after an [`Urgent`] change.
    fn announce_in_full(&mut self, now: Time) -> Vec<Effect> {
        let urgent = self.urgent();
        if self.versions.last.as_ref().is_some_and(|(at, last)| now.since(*at) < self.config.gossip && *last == urgent)
        {
            return vec![];
        }
        let Some(attributes) = self.own_announcement() else { return vec![] };
        (self.versions.last, self.versions.announced) = (Some((now, urgent)), Some(attributes.clone()));
        vec![Effect::Announce(Announcement { sequence: self.next_announcement(), attributes })]
    }

    /// Drops all that is known of a site that has left the mesh or changed its key.
    pub(super) fn forget_site(&mut self, site: &SiteId) {
        self.peers.remove(site);
        self.identities.remove(site);
        self.versions.peers.remove(site);
        self.versions.positions.remove(site);
        self.placement.peers.remove(site);
        self.placement.round_trips.remove(site);
        self.pace.links.remove(site);
        self.placement.power.woken.remove(site);
    }

    fn status(&self) -> SiteStatus {
        let engine_absent = self.load.as_ref().is_some_and(|load| load.engine_absent);
        SiteStatus { rules: self.versions.ledger.rules, draining: self.draining, engine_absent }
    }

    pub(super) fn own_announcement(&self) -> Option<Attributes> {
        let attributes = self.versions.own.as_ref()?.announced(self.status()).merged(&self.versions.further);
        let attributes = attributes.merged(&self.pace.limit.iter().fold(Attributes::default(), Attributes::with));
        let attributes = self.machines.traits.iter().fold(attributes, Attributes::with);
        let placement = Attributes::default().with(&self.own_traits(None)).with(&self.announced_round_trips());
        let attributes = self.with_node(self.versions.coverage.iter().fold(attributes, Attributes::with));
        Some(self.with_devices(attributes.merged(&placement)))
    }

    /// Adds this site's cluster, if it has one.
    pub(super) fn with_node(&self, attributes: Attributes) -> Attributes {
        self.versions.admission.node.iter().fold(attributes, Attributes::with)
    }

    pub(super) fn restore_host(&self) -> Option<RestoreHost> {
        self.versions.own.as_ref().map(|own| own.host)
    }

    fn handoff_attributes(&self) -> Attributes {
        self.versions.own.as_ref().map(Capabilities::for_handoff).unwrap_or_default()
    }

    /// Adds this site's versions and host, and further attributes, to an offer or bid.
    pub(super) fn tag(&self, message: Message, further: &Attributes) -> Message {
        message.with_attributes(self.with_node(self.handoff_attributes()).merged(further))
    }

    /// Checks that this site understands an offer and speaks its source's streams.
    pub(super) fn check_versions(&self, open: &Open) -> Result<(), Reason> {
        let Extensions { containers, offers, .. } = &self.versions.ledger;
        let offered = offers.get(&open.id);
        let tagged =
            offered.into_iter().chain(self.group_members(&open.body.container).filter_map(|id| containers.get(&id)));
        if let Some(tag) = tagged.filter_map(Attributes::unknown_critical).next() {
            let text = format!("it does not know the critical attribute {tag}: upgrade godwit");
            return Err(Reason::Failed(Text::clipped(&text)));
        }
        // An old announcement still counts here: the streams change only with a restart, which announces again.
        let announced = self.versions.peers.get(&open.source).map(|(announcement, _)| &announcement.attributes);
        let Some(source) = offered.or(announced) else { return Ok(()) };
        check_handoff(source, &self.handoff_attributes(), false)
    }

    /// Whether a peer's announcement or the container's constraints rule it out as the target of a local container.
    pub(super) fn is_incompatible(&self, now: Time, site: &SiteId, container: &ContainerId) -> bool {
        self.rules_out(now, site, container) || self.lacks_devices(site, container, false)
    }

    /// As [`Self::is_incompatible`], for an offer that may carry only files.
    pub(super) fn is_unfit_for(&self, now: Time, site: &SiteId, offer: &Offer) -> bool {
        self.rules_out(now, site, &offer.container)
            || offer.preferred() != Some(*site) && self.named_only(&offer.container, site).is_some()
            || self.lacks_devices(site, &offer.container, !offer.needs.is_for_files())
    }

    fn lacks_devices(&self, site: &SiteId, container: &ContainerId, has_memory: bool) -> bool {
        self.way_to_peer(site, container, has_memory).is_none()
    }

    fn rules_out(&self, now: Time, site: &SiteId, container: &ContainerId) -> bool {
        let is_pod = self.container_attributes(container).has::<PodHome>();
        !self.is_ready_for(now, site, self.versions.ledger.rules)
            || self.is_too_old(site)
            || !self.may_have(container)(site)
            || self.announced(now, site).is_some_and(|to| {
                to.has::<ClusterNode>() != is_pod || check_handoff(&self.handoff_attributes(), &to, false).is_err()
            })
    }

    pub(super) fn is_stateful(&self, container: &ContainerId) -> bool {
        self.profile(container).is_some_and(|profile| profile.kind == Kind::Stateful)
    }
}
