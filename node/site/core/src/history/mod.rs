//! The history of the mesh's offers, for display: the list of offers and the timeline of each handoff.
//!
//! Invariant: no decision depends on this history.

mod actors;
pub mod describe;
mod devices;
mod explain;
mod fleets;
mod groups;
mod losses;
mod moves;
mod outage;
mod shared_map;
mod takeovers;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use describe::{action_name, say, step_name, why};
use godwit_api::view::{BidView, DeclineView, OfferState, OfferView, StepView, TimelineView};
use godwit_ledger::genesis::Genesis;
use godwit_ledger::state::{Auction, Phase};
use godwit_protocol::actor::Actor;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::auction::award::Award;
use godwit_protocol::constraints::Exclusion;
use godwit_protocol::device::{BidDevices, MoveWay};
use godwit_protocol::effect::What;
use godwit_protocol::event::EndReason;
use godwit_protocol::handoff::files::FileMove;
use godwit_protocol::policy::Policy;
use godwit_protocol::policy::facts::Omissions;
use godwit_protocol::policy::score::Scorecard;
use godwit_protocol::record::bid::{Bid, Reason};
use godwit_protocol::record::done::{Done, Spans};
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::offer::Offer;
use godwit_protocol::returns::Returning;
use godwit_protocol::site::{LinkRate, OfferedNeeds};
use godwit_protocol::{ContainerId, Event, Millis, OfferId, SiteId, Time, auction};
use outage::Silence;
use shared_map::SharedMap;

/// The number of offers in the history, about 8 KB each. Beyond it, the oldest offer that has ended is dropped.
const OFFERS_MAX: usize = 512;

/// The number of removed containers and fleets whose names are kept, about 100 bytes each.
const RETIRED_MAX: usize = 4096;

/// The most steps in one timeline. A handoff has about twenty.
const STEPS_MAX: usize = 256;

/// The recent offers and takeovers, with the names of sites and containers. Clones share their data, copy-on-write.
#[derive(Clone, Debug, Default)]
pub struct History {
    offers: SharedMap<OfferId, Entry>,
    order: Arc<VecDeque<OfferId>>,
    /// The last offer of each live container.
    last_offers: SharedMap<ContainerId, OfferId>,
    /// Names of the members, past ones too.
    sites: SharedMap<SiteId, String>,
    /// Names of the containers, and of those in `retired`.
    containers: SharedMap<ContainerId, String>,
    /// The last containers that were removed, oldest first.
    retired: Arc<VecDeque<ContainerId>>,
    /// An entry's `tags` and the words for its devices, held from `OfferTagged` until the `Opened` that follows.
    opening: (Tags, String),
    /// The attributes of the bids in the present block, which its events lack.
    bidding: Vec<(OfferId, SiteId, Attributes)>,
    /// The actors of the offers in the present block.
    offering: Vec<(OfferId, Actor)>,
    takeovers: Arc<takeovers::Takeovers>,
}

#[derive(Clone, Debug)]
struct Entry {
    actor: Option<Actor>,
    source: SiteId,
    body: Offer,
    opened: Time,
    closes: Time,
    bids: Vec<(SiteId, Bid)>,
    declines: Vec<(SiteId, Reason)>,
    award: Option<Award>,
    /// The policy that scored the bids, and each bidder's scorecard. `None` under the policy `classic`.
    scores: Option<(Policy, Vec<Scorecard>)>,
    tags: Tags,
    /// Each bidder's way for a container with devices or hooks.
    ways: Vec<(SiteId, MoveWay)>,
    /// The rate from the source with which each bidder has predicted.
    links: BTreeMap<SiteId, LinkRate>,
    /// The sites that the container's constraints excluded when the offer opened.
    excluded: Vec<(SiteId, Exclusion)>,
    /// The winners that did not take the container.
    failures: Vec<(SiteId, Reason)>,
    attempt: u32,
    state: OfferState,
    ended: Option<String>,
    /// Whether the offer has failed because the other site fell silent.
    ended_by_silence: bool,
    ended_without_bids: bool,
    last_abort: Option<Reason>,
    silence: Silence,
    /// The target's report, completed by `silence`.
    done: Option<Done>,
    /// Whether the target reports that the container has ended before all its memory had arrived.
    lost_memory: bool,
    /// Whether the source's copy has ended with its machine.
    has_source_rebooted: bool,
    steps: Vec<Moment>,
}

/// What an offer's attributes say.
#[derive(Clone, Debug, Default)]
struct Tags {
    omissions: Omissions,
    /// Whether the offer restarts a running container.
    restarts: bool,
    /// Whether the offer returns a drained container to its first site.
    returns: bool,
    /// The sites from which the container could not return with its memory.
    one_way: Vec<SiteId>,
}

/// One step of a timeline. The time since the previous step is computed for display.
#[derive(Clone, Debug)]
struct Moment {
    name: &'static str,
    at: Time,
    site: SiteId,
    detail: String,
}

impl History {
    /// A history with only the founders' names.
    pub fn founded(genesis: &Genesis) -> Self {
        let mut history = Self::default();
        genesis.members.iter().for_each(|member| history.name_site(member.site, member.name.as_str()));
        history
    }

    /// Records a member's name.
    pub fn name_site(&mut self, site: SiteId, name: &str) {
        self.sites.insert(site, name.to_owned());
    }

    /// A member's name, or its short id if it has none.
    #[must_use]
    pub fn site(&self, site: &SiteId) -> String {
        self.sites.get(site).filter(|name| !name.is_empty()).cloned().unwrap_or_else(|| site.short())
    }

    /// Records a container's name.
    pub fn name_container(&mut self, container: ContainerId, name: &str) {
        self.containers.insert(container, name.to_owned());
        if self.retired.contains(&container) {
            Arc::make_mut(&mut self.retired).retain(|id| *id != container);
        }
    }

    /// Lets a name be forgotten once enough later containers are removed.
    fn retire_name(&mut self, container: ContainerId) {
        self.last_offers.remove(&container);
        let retired = Arc::make_mut(&mut self.retired);
        retired.push_back(container);
        if retired.len() > RETIRED_MAX
            && let Some(oldest) = retired.pop_front()
        {
            self.containers.remove(&oldest);
        }
    }

    /// A container's name, or its short id if the name is unknown.
    #[must_use]
    pub fn container(&self, container: &ContainerId) -> String {
        self.containers.get(container).cloned().unwrap_or_else(|| container.short())
    }

    /// Adds an open offer from the ledger's state, if it began before the blocks that were replayed at startup.
    pub fn stands(&mut self, offer: OfferId, auction: &Auction) {
        if self.offers.contains_key(&offer) {
            return;
        }
        self.open(auction.opened, offer, auction.source, &auction.body, auction.closes);
        Arc::make_mut(&mut self.order).rotate_right(1);
        self.at(offer, |entry| {
            entry.bids.clone_from(&auction.bids);
            entry.declines.clone_from(&auction.declines);
            entry.award.clone_from(&auction.award);
            entry.attempt = auction.attempt;
            entry.state = match auction.phase {
                Phase::Bidding => OfferState::Bidding,
                Phase::Awarded => OfferState::Awarded,
                Phase::Ready => OfferState::Ready,
                Phase::Received => OfferState::Received,
            };
        });
    }

    /// Keeps the reasons of a block's aborts, its losses of memory, its bids' attributes and its offers' actors, which its events lack. Call it before the block's events.
    pub fn note_records(&mut self, block: &godwit_ledger::block::Block) {
        self.bidding.clear();
        self.offering = actors::of_offers(block);
        for record in block.records.iter() {
            if let godwit_protocol::Message::Bid(bid) = record.body.message.untagged() {
                self.bidding.push((bid.offer, record.author, record.body.message.attributes().clone()));
            }
            if let godwit_protocol::Message::Fleet(fleet) = &record.body.message {
                self.name_fleet(fleet);
            }
            if let godwit_protocol::Message::Abort(abort) = record.body.message.untagged() {
                self.at(abort.offer, |entry| entry.last_abort = Some(abort.reason.clone()));
            }
            self.note_loss(&record.body.message);
        }
    }

    /// Records an event of a committed block, whose block time is `time`.
    pub fn committed(&mut self, time: Time, event: &Event) {
        match event {
            Event::Registered { register, .. } => self.name_container(register.container, register.name.as_str()),
            Event::Opened { offer, source, body, closes } => {
 self.last_offers.insert(body.container, *offer);
 self.open(time, *offer, *source, body, *closes);
}
            Event::BidPlaced { bidder, bid } => {
                let noted = self.bidding.iter().find(|(offer, site, _)| (*offer, site) == (bid.offer, bidder));
                let (devices, link) = noted.map_or((None, None), |(.., its)| (its.get::<BidDevices>(), its.get()));
                let (way, more) = devices.map(|its| ((*bidder, its.way), devices::bid(&its))).unzip();
                self.at(bid.offer, |entry| {
                    entry.bids.push((*bidder, *bid));
                    entry.ways.extend(way);
                    entry.links.extend(link.map(|link| (*bidder, link)));
                    let detail = format!("load {}, predicted {} of {}", bid.load, bid.downtime_ms, bid.total_ms);
                    entry.push(
                        "bid",
                        time,
                        *bidder,
                        detail + &link.map(describe::link).unwrap_or_default() + &more.unwrap_or_default(),
                    );
                });
            }
            Event::Declined { offer, site, reason } => self.at(*offer, |entry| {
                entry.declines.push((*site, reason.clone()));
                entry.push("decline", time, *site, say(reason));
            }),
            Event::OfferTagged { offer, attributes } => {
                let omissions = attributes.get().unwrap_or_default();
                let restarts = attributes.get().is_some_and(|files: FileMove| files.may_restart && !files.is_stopped);
                let needs: Option<OfferedNeeds> = attributes.get();
                let one_way =
                    needs.iter().flat_map(|needs| self.sites.keys().filter(|site| needs.is_one_way(site))).collect();
                let tags = Tags { omissions, restarts, returns: attributes.has::<Returning>(), one_way };
                match self.offers.get_mut(offer) {
                    Some(entry) => entry.tags = tags,
                    None => self.opening = (tags, attributes.get().iter().map(devices::offered).collect()),
                }
            }
            Event::Excluded { offer, sites } => self.at(*offer, |entry| entry.excluded.clone_from(sites)),
            Event::Scored { offer, policy, cards } => {
                self.at(*offer, |entry| entry.scores = Some((*policy, cards.clone())))
            }
            Event::Awarded { offer, award } => self.at(*offer, |entry| {
                entry.award = Some(award.clone());
                (entry.attempt, entry.silence) = (1, Silence::since(time));
                entry.state = OfferState::Awarded;
                let winner = award.winner(1).unwrap_or(entry.source);
                let bids = if award.ranking.len() == 1 { "bid" } else { "bids" };
                entry.push("award", time, winner, format!("{} {bids}, derived by every replica", award.ranking.len()));
            }),
            Event::Passed { offer, attempt, winner, reason } => self.at(*offer, |entry| {
                entry.failures.push((entry.winner(entry.attempt), reason.clone()));
                (entry.attempt, entry.silence) = (*attempt, Silence::since(time));
                entry.state = OfferState::Awarded;
                entry.push("next", time, *winner, format!("attempt {attempt}: {}", say(reason)));
            }),
            Event::Readied { offer, attempt } => self.at(*offer, |entry| {
                // Record only an attempt's first `Ready`: its renewals would crowd out the later steps.
                if !matches!(entry.state, OfferState::Ready) {
                    let way = entry.ways.iter().find(|(site, _)| *site == entry.winner(*attempt));
                    let way = way.map(|(_, way)| format!(", moves {way}")).unwrap_or_default();
                    entry.push("ready", time, entry.winner(*attempt), format!("attempt {attempt}{way}"));
                    entry.silence.prepared(time);
                }
                entry.silence.heard(time);
                entry.state = OfferState::Ready;
            }),
            Event::Received { offer, owner, epoch, .. } => self.at(*offer, |entry| {
                entry.state = OfferState::Received;
                entry.silence.heard(time);
                entry.push("receipt", time, *owner, format!("owner from epoch {epoch} on"));
            }),
            Event::Closed { offer, done } => self.at(*offer, |entry| {
                entry.state = OfferState::Done;
                entry.done = Some(Done { spans: entry.silence.complete(done.spans, time), ..*done });
                let (restore, fill) = (done.spans.restore_ms, done.spans.fill_ms);
                let mut detail = format!("{} transferred, restore {restore}, post-copy {fill}", done.bytes);
                if outage::has_restarted(&done.spans) {
                    detail += "; the target has restarted, so the downtime is an upper bound, from its last record before that";
                }
                if entry.lost_memory {
                    detail += "; the container has ended before the transfer did, and has lost its memory";
                }
                entry.push("done", time, entry.winner(entry.attempt), detail);
            }),
            Event::Ended { offer, reason } => self.at(*offer, |entry| {
                if let EndReason::NoneLeft(last) = reason {
                    entry.failures.push((entry.winner(entry.attempt), last.clone()));
                }
                let why = match reason {
                    EndReason::OwnerLost => "its owner was lost".to_owned(),
                    EndReason::NoBids => "nobody bid".to_owned(),
                    EndReason::NoneLeft(last) => format!("no bidder is left: {}", say(last)),
                    EndReason::Aborted(reason) => format!("the source ended it: {}", say(reason)),
                };
                entry.ended_without_bids = *reason == EndReason::NoBids;
                entry.ended_by_silence =
                    matches!(reason, EndReason::NoneLeft(Reason::Silent) | EndReason::Aborted(Reason::Silent));
                entry.end(time, why);
            }),
            Event::Returned { offer, possible_loss, .. } => self.at(*offer, |entry| {
                let loss = if *possible_loss { "reclaimed, possible loss" } else { "the target never resumed it" };
                let cause = entry.last_abort.as_ref().filter(|_| !possible_loss).map(|why| format!(": {}", say(why)));
                entry.ended_by_silence = *possible_loss || entry.last_abort == Some(Reason::Silent);
                entry.end(time, format!("back at its source: {loss}{}", cause.unwrap_or_default()));
            }),
            Event::MembershipChanged { change: Change::Put(member) } => {
                self.name_site(member.site, member.name.as_str())
            }
            // Follow a key rotation, because routing must be able to reach the site that `source_of` returns.
            Event::MembershipChanged { change: Change::Rotate(rotation) } => {
                let moved = self.offers.values_mut().filter(|entry| entry.source == rotation.body.old);
                moved.for_each(|entry| entry.source = rotation.author);
            }
            Event::Suspicion { .. }
            | Event::TakenOver { .. }
            | Event::PassedOn { .. }
            | Event::Recovered { .. }
            | Event::MemoryLost { .. } => self.follow_takeovers(time, event),
            Event::Retired { container, .. } => self.retire_name(*container),
            Event::Protected { .. }
            | Event::StandbyAppointed { .. }
            | Event::MembershipChanged { .. }
            | Event::Punished { .. }
            | Event::Amended { .. }
            | Event::ClientChanged { .. }
            | Event::Identified { .. }
            | Event::Followed { .. }
            | Event::Revised { .. }
            | Event::RevisionStatus { .. }
            | Event::QuorumRecovered { .. }
            | Event::ContainerTagged { .. } => {}
        }
    }

    /// Records a handoff step that only this site sees. Returns its view, or `None` if the offer is unknown.
    pub fn local(&mut self, now: Time, me: SiteId, offer: OfferId, what: &What) -> Option<StepView> {
        let (name, detail) = match what {
            What::Step(step) => (step_name(*step), String::new()),
            What::Failed(action, reason) => ("failed", format!("{}: {}", action_name(action), say(reason))),
            What::Undecided => {
                ("undecided", "waits for a quorum or for the other site; see `godwit health`".to_owned())
            }
            What::Dependent(limit) => {
                ("dependent", format!("the container has depended on its source for longer than {limit}"))
            }
            What::Unclear(reason) => ("unclear", format!("the copy may have run: {}", say(reason))),
            What::SourceLost => ("source-lost", "the source has lost its frozen copy".to_owned()),
        };
        let site = self.site(&me);
        let entry = self.offers.get_mut(&offer)?;
        let before = entry.steps.last().map_or(now, |step| step.at);
        entry.push(name, now, me, detail.clone());
        let since_previous_ms = now.since(before);
        Some(StepView { name: name.to_owned(), at_ms: now, site, detail, since_previous_ms })
    }

    /// The last winner of an offer that did not take the container, with the reason.
    #[must_use]
    pub fn last_failure(&self, offer: &OfferId) -> Option<&(SiteId, Reason)> {
        self.offers.get(offer)?.failures.last()
    }

    /// The durations of a handoff that is done.
    pub fn spans(&self, offer: &OfferId) -> Option<Spans> {
        Some(self.offers.get(offer)?.done?.spans)
    }

    /// The container that an offer is for.
    #[must_use]
    pub fn container_of(&self, offer: &OfferId) -> Option<ContainerId> {
        self.offers.get(offer).map(|entry| entry.body.container)
    }

    /// The source of a container's last move.
    #[must_use]
    pub fn source_of(&self, container: &ContainerId) -> Option<SiteId> {
        self.last_move(container).map(|entry| entry.source)
    }

    /// Whether a container's last move has restarted it, or has lost its memory.
    pub(crate) fn has_restarted(&self, container: &ContainerId) -> bool {
        self.last_move(container).is_some_and(|entry| entry.tags.restarts || entry.lost_memory)
    }

    /// The time of a handoff's latest step.
    pub(crate) fn last_step_at(&self, offer: &OfferId) -> Option<Time> {
        Some(self.offers.get(offer)?.steps.last()?.at)
    }

    fn last_move(&self, container: &ContainerId) -> Option<&Entry> {
        let moved = |entry: &&Entry| {
            entry.body.container == *container && matches!(entry.state, OfferState::Received | OfferState::Done)
        };
        self.order.iter().rev().filter_map(|id| self.offers.get(id)).find(moved)
    }

    /// All offers in the history, newest first.
    #[must_use]
    pub fn offers(&self) -> Vec<OfferView> {
        self.order.iter().rev().filter_map(|id| Some(self.view(id, self.offers.get(id)?))).collect()
    }

    /// Sorts a timeline's steps by time, and computes the gaps between them. The first gap counts from `opened`.
    fn steps(&self, mut moments: Vec<Moment>, mut opened: Option<Time>) -> Vec<StepView> {
        // The sort is stable, so steps of the same millisecond stay in the order in which they were recorded.
        moments.sort_by_key(|moment| moment.at);
        let view = |Moment { name, at, site, detail }| {
            let since_previous_ms = at.since(opened.replace(at).unwrap_or(at));
            StepView { name: name.to_owned(), at_ms: at, site: self.site(&site), detail, since_previous_ms }
        };
        moments.into_iter().map(view).collect()
    }

    /// The timeline of a handoff, or of the takeover whose record has this id.
    #[must_use]
    pub fn timeline(&self, offer: &OfferId) -> Option<TimelineView> {
        let Some(entry) = self.offers.get(offer) else { return self.takeover_timeline(offer) };
        let steps = self.steps(entry.steps.clone(), Some(entry.opened));
        let named = |(name, span): (&str, Millis)| (name.to_owned(), span.0);
        let downtime_ms = entry.done.map(|done| done.spans.still().map(named).into());
        Some(TimelineView {
            actor: entry.actor.as_ref().map(|actor| self.actor(actor)),
            offer: *offer,
            container: entry.body.container,
            container_name: self.container(&entry.body.container),
            source_name: self.site(&entry.source),
            target_name: entry.award.as_ref().and_then(|award| award.winner(entry.attempt)).map(|s| self.site(&s)),
            state: entry.state,
            steps,
            downtime_ms,
            total_ms: entry.done.map(|done| done.spans.total_ms),
            bytes: entry.done.map(|done| done.bytes),
        })
    }

    fn view(&self, offer: &OfferId, entry: &Entry) -> OfferView {
        let mut bids: Vec<BidView> = entry
            .bids
            .iter()
            .map(|(site, bid)| BidView {
                site: *site,
                name: self.site(site),
                score: entry.score(site).unwrap_or_else(|| auction::score(&entry.body, site, bid)),
                load_per_mille: bid.load,
                same_network: bid.same_network,
                predicted_downtime_ms: bid.downtime_ms,
                predicted_total_ms: bid.total_ms,
                link_bytes_per_s: entry.links.get(site).map(|link| link.rate.0),
                link_measured: entry.links.get(site).is_some_and(|link| link.is_measured),
            })
            .collect();
        // Sort the bids by their rank in the award. Before the award they stay in order of arrival.
        if let Some(award) = &entry.award {
            bids.sort_by_key(|bid| award.ranking.iter().position(|ranked| ranked.site == bid.site));
        }
        let winner = entry.award.as_ref().and_then(|award| award.winner(entry.attempt));
        OfferView {
            offer: *offer,
            container: entry.body.container,
            container_name: self.container(&entry.body.container),
            source: entry.source,
            source_name: self.site(&entry.source),
            why: entry.why().to_owned(),
            restarts: entry.tags.restarts,
            one_way: entry.tags.one_way.iter().map(|site| self.site(site)).collect(),
            carries_memory: entry.body.needs.criu > 0,
            lost_memory: entry.lost_memory,
            state: entry.state,
            attempt: entry.attempt,
            winner,
            winner_name: winner.map(|site| self.site(&site)),
            bids,
            declines: entry
                .declines
                .iter()
                .map(|(site, reason)| DeclineView { site: *site, name: self.site(site), reason: reason.clone() })
                .collect(),
            opened: entry.opened,
            closes: entry.closes,
            ended: entry.ended.clone(),
            ended_by_silence: entry.ended_by_silence,
        }
    }

    fn open(&mut self, time: Time, offer: OfferId, source: SiteId, body: &Offer, closes: Time) {
        let mut entry = Entry {
            actor: self.offering.iter().find(|(id, _)| *id == offer).map(|(_, actor)| actor.clone()),
            source,
            body: body.clone(),
            opened: time,
            closes,
            bids: Vec::new(),
            declines: Vec::new(),
            award: None,
            scores: None,
            tags: std::mem::take(&mut self.opening.0),
            failures: Vec::new(),
            excluded: Vec::new(),
            attempt: 0,
            state: OfferState::Bidding,
            ended: None,
            ended_by_silence: false,
            ended_without_bids: false,
            last_abort: None,
            ways: Vec::new(),
            links: BTreeMap::new(),
            silence: Silence::since(time),
            done: None,
            lost_memory: false,
            has_source_rebooted: false,
            steps: Vec::new(),
        };
        let one_way: String =
            entry.tags.one_way.iter().map(|site| format!(", one way to {}", self.site(site))).collect();
        entry.push(
            "offer",
            time,
            source,
            format!("{}, {} to move, {} sites named{one_way}", entry.why(), body.size, body.named.len())
                + &std::mem::take(&mut self.opening.1),
        );
        self.offers.insert(offer, entry);
        Arc::make_mut(&mut self.order).push_back(offer);
        let is_over = |id: &OfferId| self.offers.get(id).is_none_or(Entry::is_over);
        if self.order.len() > OFFERS_MAX
            && let Some(oldest) = self.order.iter().position(is_over)
            && let Some(oldest) = Arc::make_mut(&mut self.order).remove(oldest)
        {
            self.offers.remove(&oldest);
        }
    }

    fn at(&mut self, offer: OfferId, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.offers.get_mut(&offer) {
            change(entry);
        }
    }
}

impl Entry {
    fn why(&self) -> &'static str {
        why(&self.body.why, self.tags.returns)
    }

    fn push(&mut self, name: &'static str, at: Time, site: SiteId, detail: String) {
        if self.steps.len() < STEPS_MAX {
            self.steps.push(Moment { name, at, site, detail });
        }
    }

    fn end(&mut self, time: Time, why: String) {
        (self.state, self.lost_memory) = (OfferState::Ended, self.has_source_rebooted);
        let why = if self.lost_memory { losses::SOURCE_REBOOTED.to_owned() } else { why };
        self.push("ended", time, self.source, why.clone());
        self.ended = Some(why);
    }

    fn score(&self, site: &SiteId) -> Option<i64> {
        self.award.as_ref()?.ranking.iter().find(|ranked| ranked.site == *site).map(|ranked| ranked.score)
    }

    fn is_over(&self) -> bool {
        matches!(self.state, OfferState::Done | OfferState::Ended)
    }

    fn winner(&self, attempt: u32) -> SiteId {
        self.award.as_ref().and_then(|award| award.winner(attempt)).unwrap_or(self.source)
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, key, offer, site};
    use godwit_protocol::Signed;
    use godwit_protocol::record::membership::Rotation;

    use super::*;

    const OPEN: OfferId = OfferId([0; 32]);

    /// Opens and ends twice as many offers as the history holds.
    fn many(history: &mut History) {
        for n in 1..=2 * OFFERS_MAX as u64 {
            let mut id = [1; 32];
            id[..8].copy_from_slice(&n.to_be_bytes());
            open(history, OfferId(id));
            history.committed(Time(n), &Event::Ended { offer: OfferId(id), reason: EndReason::NoBids });
        }
    }

    fn open(history: &mut History, id: OfferId) {
        let event = Event::Opened { offer: id, source: site(0), body: offer(1, 1, &[]), closes: Time(1) };
        history.committed(Time(0), &event);
    }

    #[test]
    fn an_offer_is_remembered_until_it_has_ended_however_many_come_after_it() {
        let mut history = History::default();
        open(&mut history, OPEN);
        many(&mut history);
        assert!(history.timeline(&OPEN).is_some());
        assert_eq!(history.offers().len(), OFFERS_MAX);
        history.committed(Time(1), &Event::Ended { offer: OPEN, reason: EndReason::NoBids });
        many(&mut history);
        assert!(history.timeline(&OPEN).is_none());
    }

    #[test]
    fn an_offer_that_began_before_what_is_told_of_the_past_is_known_as_the_ledger_has_it() {
        let mut mesh = Mesh::new();
        let taken = mesh.received(1);
        let mut history = History::default();
        open(&mut history, OPEN);
        for _ in 0..2 {
            history.stands(taken, mesh.state.offer(&taken).unwrap());
        }
        let offers = history.offers();
        assert_eq!(offers.iter().map(|offer| offer.offer).collect::<Vec<_>>(), [OPEN, taken], "the newest first");
        assert_eq!((offers[1].state, offers[1].winner, offers[1].bids.len()), (OfferState::Received, Some(site(1)), 3));
    }

    #[test]
    fn only_the_names_of_the_last_removed_containers_are_kept() {
        let (mut history, id) = (History::default(), |n: usize| ContainerId((n as u128).to_be_bytes()));
        for n in 0..RETIRED_MAX + 2 {
            history.name_container(id(n), "gone");
            history.committed(Time(1), &Event::Retired { owner: site(0), container: id(n) });
            history.name_container(id(0), "back");
        }
        assert_eq!([0, 1, 2].map(|n| history.container(&id(n))), ["back".to_owned(), id(1).short(), "gone".to_owned()]);
    }

    #[test]
    fn a_site_that_a_container_came_from_is_known_by_its_new_key() {
        let (mut mesh, mut history) = (Mesh::new(), History::default());
        let taken = mesh.received(1);
        let auction = mesh.state.offer(&taken).unwrap();
        history.stands(taken, auction);
        let rotation = Signed::sign(&mesh.state.mesh(), &key(9), Rotation { old: site(0) }).unwrap().into_signed();
        history.committed(Time(1), &Event::MembershipChanged { change: Change::Rotate(rotation) });
        assert_eq!(history.source_of(&auction.body.container), Some(site(9)));
    }
}
