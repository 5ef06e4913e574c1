//! Decides which containers a site offers and why, and whether it bids on the offers of other sites.

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::footprint::{DataFootprint, FileBytes};
use super::links::ImageBytes;
use super::predict::Forecast;
use super::requested::Destination;
use super::{Known, Load, OperatorCommand, Site, Tried};
use crate::attributes::Attributes;
use crate::auction::score;
use crate::bounded::{List, Text};
use crate::container::Kind;
use crate::effect::Effect;
use crate::handoff::direct::DirectMessage;
use crate::handoff::{JournalEntry, Open, Stage};
use crate::id::{ContainerId, OfferId, SiteId};
use crate::policy::{Departure, mobility, overload};
use crate::record::Message;
use crate::record::bid::{Bid, Decline, Reason};
use crate::record::membership::Role;
use crate::record::offer::{MAX_NAMED, MIN_NAMED, Offer, OfferReason, SECOND_WINDOW};
use crate::report::Report;
use crate::signed::Verified;
use crate::units::{Bytes, MilliCpu, Millis, Time};

/// The time after which an uncommitted offer counts as lost. It exceeds the lifetime of a correct site's records.
pub(super) const LOST: Millis = Millis(60_000);

/// The most containers that a drain prepares side by side. More only share the same processors and link, and lengthen the freezes.
const DRAIN_AT_ONCE: usize = 4;

impl Site {
    /// Handles a load measurement: offers containers if the site is overloaded, or if the policy sends them away.
    pub(super) fn measured(&mut self, now: Time, load: Load) -> Vec<Effect> {
        let (cpu, memory) = (load.cpu, load.memory);
        self.set_load(load);
        let is_red = self.gauge.measure(now, &cpu, &memory, &self.config.limits);
        self.gauge_placement(now);
        if self.is_selling(now) {
            return vec![];
        }
        if !is_red {
            return self.depart(now);
        }
        // Subtract the usage of containers that are already leaving.
        let (mut cpu, mut memory) = (cpu, memory);
        for (id, usage) in self.load.iter().flat_map(|load| &load.containers) {
            if self.is_leaving(now, &self.leader(id)) {
                cpu.used = cpu.used.minus(usage.cpu);
                memory.used = memory.used.minus(usage.memory);
            }
        }
        let why = OfferReason::Overload { cpu: cpu.load_with(MilliCpu(0)), memory: memory.load_with(Bytes(0)) };
        let ours = self.ours(now, self.config.limits.dwell, |tried| tried.rest);
        let waiting = self.own_containers().filter(|(id, known)| {
            self.awaits_client(id) && is_rested(now, known, self.config.limits.dwell, |tried| tried.rest)
        });
        let candidates = ours.chain(waiting.map(|(id, _)| *id)).filter_map(|id| self.candidate(&id)).collect();
        let leaving = self.gauge.choose(&cpu, &memory, candidates, &self.config.limits);
        match leaving.first() {
            // Withdraw the offer ahead of time; the next measurement offers the container for the overload.
            Some(container) if self.awaits_client(container) => self.make_way(now, container),
            Some(_) => {
                let free = leaving.iter().filter(|container| !self.awaits_client(container));
                let departures = free.map(|id| Departure { container: *id, why: why.clone() }).collect();
                self.offer_all(now, departures)
            }
            None => self.depart(now),
        }
    }

    /// Handles a client's signal report: offers the local containers that should follow the client, and relays the
    /// report to the owners of its other containers.
    pub(super) fn reported(&mut self, now: Time, report: Verified<Report>) -> Vec<Effect> {
        let client = report.author;
        let newer = self.reports.get(&client).is_none_or(|known| report.body.sequence > known.body.sequence);
        let theirs: Vec<ContainerId> = self.containers_of(&client).collect();
        if !newer || theirs.is_empty() {
            return vec![];
        }
        self.reports.insert(client, report.clone());
        self.age_voucher(&report);
        let mut effects = self.track_report(now, &report);
        effects.extend(self.relay_voucher(&client));
        let relay = |to| Effect::Say { to, word: DirectMessage::Report(report.clone().into_signed()) };
        effects.extend(self.followers(&client).into_iter().map(relay));
        let (me, limits) = (&self.config.me, &self.config.limits);
        // Use the shortest backoff: earlier failed offers say nothing about the sites that the client has since reached.
        let goes = |known: &Known| self.may_go(now, known, limits.dwell, |_| limits.retry);
        let moves = |id: &ContainerId| {
            self.containers.get(id).is_some_and(goes)
                && mobility::leaves(now, me, &report.body, limits, self.may_get_unasked(id))
                && self.may_react(now, id, &client)
                && self.evidence(now, &client).is_some()
        };
        let ours: Vec<ContainerId> = theirs.into_iter().filter(moves).collect();
        let why = OfferReason::Mobility { report: report.into_signed() };
        effects.extend(ours.into_iter().filter_map(|id| self.offer(now, id, why.clone())));
        effects.extend(self.steer_for(now, &client));
        effects
    }

    /// Handles an operator's `migrate` or `drain` command.
    pub(super) fn wished(&mut self, now: Time, wish: OperatorCommand) -> Vec<Effect> {
        match wish {
            OperatorCommand::Drain(on) => {
                self.draining = on;
                // Reset the backoffs: an operator who repeats the command may have made room elsewhere.
                for tried in self.containers.values_mut().filter_map(|known| known.tried.as_mut()) {
                    tried.rest = self.config.limits.retry;
                }
                let mut effects = self.empty(now);
                effects.extend(self.announce(now));
                effects.extend(self.gossip(now));
                effects
            }
            OperatorCommand::Migrate { container, prefer } => {
                self.migrate(now, container, Destination::Best { prefer }, false)
            }
            OperatorCommand::MigrateTo { container, target } => {
                self.migrate(now, container, Destination::Only(target), false)
            }
            OperatorCommand::Restart { container, prefer, is_only } => {
                let only = prefer.filter(|_| is_only).map(Destination::Only);
                self.migrate(now, container, only.unwrap_or(Destination::Best { prefer }), true)
            }
        }
    }

    /// While the site drains, offers the next container that is not already leaving. Stopped ones go last.
    pub(super) fn empty(&mut self, now: Time) -> Vec<Effect> {
        let is_preparing = |open: &&Open| {
            open.source == self.config.me && open.body.why == OfferReason::Drain && open.stage != Stage::Received
        };
        if !self.draining || self.is_selling(now) || self.offers.values().filter(is_preparing).count() >= DRAIN_AT_ONCE
        {
            return vec![];
        }
        let next = if self.deadline.is_some() { self.next_before_deadline(now) } else { self.next_to_drain(now) };
        next.and_then(|id| self.offer(now, id, OfferReason::Drain)).into_iter().collect()
    }

    fn next_to_drain(&self, now: Time) -> Option<ContainerId> {
        let stopped = self.own_containers().filter(|(id, known)| {
            self.moves_stopped(id) && is_rested(now, known, Millis(0), |tried| tried.rest) && self.is_free(now, known)
        });
        self.ours(now, Millis(0), |tried| tried.rest)
            .chain(stopped.map(|(id, _)| *id))
            .find(|id| !self.is_held_back(id))
    }

    /// Whether an offer of this site still awaits its award. Its bidders reserve room that the next offer would lack,
    /// so auctions run one after another, while their migrations run in parallel.
    pub(super) fn is_selling(&self, now: Time) -> bool {
        let bidding = |open: &Open| open.source == self.config.me && open.stage == Stage::Bidding;
        self.own_containers().any(|(_, known)| is_asked(now, known)) || self.offers.values().any(bidding)
    }

    /// H2: answers a newly committed offer, unless this site answered it before the commit.
    pub(super) fn answer(&mut self, now: Time, offer: &OfferId) -> Vec<Effect> {
        let Some(open) = self.offers.get(offer).cloned() else { return vec![] };
        let mut effects = self.give_up_rivals(&open);
        let early = self.early.remove(offer);
        if early.is_some_and(|early| self.has_answered(&early, offer)) {
            return effects;
        }
        if self.is_asked(now, &open) {
            effects.extend(self.respond(now, &open));
        } else if self.may_volunteer(now, offer, &open.source) {
            self.unasked.insert(*offer, now.after(Millis(open.body.window.0 / 2)));
        }
        effects
    }

    /// Whether an offer asks for this site's answer, by naming this site or none. The source names the best sites,
    /// because otherwise a thousand members would submit a thousand records for each offer.
    pub(super) fn is_asked(&self, now: Time, open: &Open) -> bool {
        open.body.named.contains(&self.config.me)
            || (open.body.named.is_empty() && self.may_volunteer(now, &open.id, &open.source))
    }

    /// Bids on offers that do not name this site, if they have too few bids after half the bidding window.
    pub(super) fn help_out(&mut self, now: Time) -> Vec<Effect> {
        let due: Vec<OfferId> = self.unasked.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        let mut effects = vec![];
        for offer in due {
            self.unasked.remove(&offer);
            let open = self.offers.get(&offer).filter(|open| open.stage == Stage::Bidding);
            if let Some(open) = open.filter(|open| open.bidders.len() < MIN_NAMED).cloned() {
                effects.extend(self.respond(now, &open));
            }
        }
        effects
    }

    /// Bids if this site can take the container. Otherwise declines, if the offer names this site.
    pub(super) fn respond(&mut self, now: Time, open: &Open) -> Vec<Effect> {
        if !self.takes_part() {
            return vec![];
        }
        // Two handoffs of one container must not overlap in the engine or in the journal.
        let waits = self.awaits_cleanup(open);
        let verdict = if self.awaits_upgrade() {
            Err(Reason::Failed(Text::clipped("it takes containers only after `godwit upgrade`")))
        } else if self.is_busy(&open.body.container) && !waits {
            Err(Reason::Failed(Text::clipped("an earlier handoff of the container is not settled here")))
        } else {
            self.check_admission(open)
                .and_then(|()| self.check_ports(open))
                .and_then(|()| self.judge(now, open))
                .and_then(|()| self.check_single_return(open))
        };
        if let Err(reason) = verdict {
            return self.decline_if_named(open.body.named.contains(&self.config.me), open.id, reason);
        }
        let Some(capacity) = self.capacity_without(now, None) else { return vec![] };
        let near = self.peers.get(&open.source).is_some_and(|peer| peer.capacity.network == self.config.network);
        let Some((offered, profile)) = self.offered_profile(open).zip(self.target_profile(open)) else { return vec![] };
        let devices = self.bid_devices(open, &capacity).ok().flatten();
        let (load, attributes) = self.appraise(open, &capacity, devices.as_ref());
        let Forecast { downtime_ms, total_ms } = self.forecast(now, offered.mode, open, devices.as_ref());
        let bid = Bid { offer: open.id, same_network: near, load, downtime_ms, total_ms };
        let bid = Effect::Append(self.tag(Message::Bid(bid), &attributes.with(&self.link_from(now, &open.source))));
        if waits {
            return vec![bid];
        }
        self.targets.insert(open.id, self.target_for(now, open, &profile));
        vec![Effect::Journal(JournalEntry::Bid { offer: open.id, container: open.body.container }), bid]
    }

    /// Whether this site may offer and bid.
    pub(super) fn takes_part(&self) -> bool {
        self.is_eligible(&self.config.me)
    }

    /// Whether a site may offer and bid.
    pub(super) fn is_eligible(&self, site: &SiteId) -> bool {
        self.members.get(site).is_some_and(|role| *role != Role::Observer)
    }

    fn decline_if_named(&self, named: bool, offer: OfferId, reason: Reason) -> Vec<Effect> {
        // The auction waits only for the answers of named sites.
        if named { vec![Effect::Append(Message::Decline(Decline { offer, attempt: 0, reason }))] } else { vec![] }
    }

    /// Joins a handoff whose bid the ledger has committed, and which this site had abandoned or made during a cleanup: a winner
    /// must answer. Waits until any earlier handoff of the container is cleaned up, since a late discard could delete the new copy.
    pub(super) fn stand_by(&mut self, now: Time, container: &ContainerId) -> Vec<Effect> {
        let bid = |open: &&Open| open.body.container == *container && open.bidders.contains(&self.config.me);
        let Some(open) = self.offers.values().find(bid).filter(|_| !self.is_busy(container)) else { return vec![] };
        let Some(profile) = self.target_profile(open) else { return vec![] };
        // For an operator, the site stands by its bid if the container still fits.
        let renews = self.is_wanted_here(&open.body) && self.judge(now, open).is_ok();
        let promises = Vec::from_iter(renews.then_some(JournalEntry::Bid { offer: open.id, container: *container }));
        let (target, effects) = self.target_for(now, open, &profile).rejoin(now, open, &promises);
        self.targets.insert(open.id, target);
        promises.into_iter().map(Effect::Journal).chain(effects).collect()
    }

    /// Undoes the local state for a record of this site that was refused or has expired.
    pub(super) fn refused(&mut self, now: Time, message: &Message) -> Vec<Effect> {
        match message.untagged() {
            Message::Offer(offer) if self.was_returning(&offer.container) => {
                self.known(offer.container, |known| known.asked = None);
                vec![]
            }
            Message::Offer(offer) => {
                if let Some(site) = offer.approached() {
                    self.known(offer.container, |known| known.asked = None);
                    self.back_off(now, offer.container, site, true);
                    return self.steer(now, &offer.container);
                }
                if offer.why.is_elective() {
                    self.known(offer.container, |known| known.asked = None);
                    self.hold(now, offer.container);
                    return vec![];
                }
                let tried = Tried { at: now, rest: self.config.limits.retry, no_bids: true };
                self.known(offer.container, |known| (known.asked, known.tried) = (None, Some(tried)));
                vec![]
            }
            // The bid missed the auction, or its offer was never committed: release the reservation.
            Message::Bid(bid) if !self.has_bid(&bid.offer) => self.give_up(&bid.offer),
            Message::Decline(decline) => {
                self.early.remove(&decline.offer);
                self.forget_unused_attributes(&decline.offer);
                vec![]
            }
            _ => vec![],
        }
    }

    /// Whether this site's bid on the offer is committed.
    pub(super) fn has_bid(&self, offer: &OfferId) -> bool {
        self.offers.get(offer).is_some_and(|open| open.bidders.contains(&self.config.me))
    }

    /// Whether this site is the source or a bidder in an unfinished handoff of the container.
    #[must_use]
    pub fn is_busy(&self, container: &ContainerId) -> bool {
        self.sources.values().any(|source| self.may_concern(&source.container(), container))
            || self.targets.values().any(|target| self.may_concern(&target.container(), container))
            || self.is_deferred(container)
    }

    /// An offer for a local container that names no site yet.
    pub(super) fn draft(&self, container: ContainerId, why: OfferReason) -> Option<Offer> {
        let (profile, usage) = (self.profile(&container)?, self.usage(&container).unwrap_or_default());
        let (counted, mut needs) = (self.counted(&container), self.needs(&container)?);
        if self.is_forced(&container, &why) {
            needs.kernel = (0, 0);
        }
        Some(Offer {
            container,
            epoch: self.epoch_of(&container)?,
            source_address: self.config.address,
            size: self.file_bytes(&container).plus(if profile.kind == Kind::Stateful {
                usage.memory.plus(usage.layer)
            } else {
                Bytes(0)
            }),
            cpu: counted.cpu,
            gpu: counted.gpus,
            memory: counted.memory,
            why,
            needs,
            named: List::default(),
            window: self.config.window,
        })
    }

    /// Appends an offer, and notes that it awaits its commit.
    pub(super) fn submit(&mut self, now: Time, mut offer: Offer, attributes: &Attributes) -> Effect {
        let next = self.withhold_signals(now, &mut offer);
        if self.waits_for_late_bids(&offer) {
            offer.window = offer.window.max(SECOND_WINDOW);
        }
        self.known(offer.container, |known| known.asked = Some(now));
        self.following.entry(offer.container).or_default().asked_ahead = offer.approached().is_some();
        let facts = self.downtime_facts(now, &offer.container);
        let files = self.file_move(&offer.container, &offer.why).iter().fold(next, Attributes::with);
        let files = self.without_postcopy(&offer.container, &offer.why).iter().fold(files, Attributes::with);
        let files = self.offered_devices(&offer.container).iter().fold(files, Attributes::with);
        let files = self.describe_needs(now, &offer).iter().fold(files, Attributes::with);
        let size = Some(FileBytes(self.file_bytes(&offer.container))).filter(|size| size.0.0 > 0);
        let essential = size.iter().fold(files, Attributes::with);
        let essential = self.early_consent(&offer.container, &essential).iter().fold(essential, Attributes::with);
        let essential = self.offered_volumes(&offer.container).iter().fold(essential, Attributes::with);
        let essential = self.wanted_back(&offer).iter().fold(essential, Attributes::with);
        self.placement
            .stays
            .entry(offer.container)
            .and_modify(|stay| (stay.is_restart_requested, stay.is_returning) = (false, false));
        let attributes = attributes.clone().merged(&facts.iter().fold(Attributes::default(), Attributes::with));
        let data = Some(self.data_footprint(&offer.container)).filter(|data| *data != DataFootprint::default());
        let attributes = attributes.merged(&data.iter().fold(Attributes::default(), Attributes::with));
        let image = self.pace.images.get(&offer.needs.image).map(|size| ImageBytes(*size));
        let attributes = attributes.merged(&image.iter().fold(Attributes::default(), Attributes::with));
        // A draft counts only whole GPUs.
        let gpu = self.profile(&offer.container).map_or(offer.gpu, |profile| profile.gpu);
        // `merged` drops what does not fit, so the essential attributes come first.
        let offer = self.tag(Message::Offer(Offer { gpu, ..offer }), &essential);
        let further = offer.attributes().clone().merged(&attributes);
        Effect::Append(self.tag(offer, &further))
    }

    /// Whether an offer gives a busy site more time than the last one did. That costs time only while a named site is silent.
    fn waits_for_late_bids(&self, offer: &Offer) -> bool {
        let tried = self.containers.get(&offer.container).and_then(|known| known.tried);
        let has_time = offer.why.is_requested() && self.deadline.is_none();
        has_time && !offer.named.is_empty() && tried.is_some_and(|tried| tried.no_bids)
    }

    /// The sites that an offer names under `classic`: those that gossip shows able, padded with others up to `least`;
    /// none if fewer than `least` have fresh gossip. The best scores come first: bidding ends when all named sites have
    /// answered, so the best site must be among them.
    pub(super) fn named(&self, now: Time, offer: &Offer, least: usize) -> List<SiteId, MAX_NAMED> {
        let mut heard = self.ranked(now, offer, |site| self.is_shortlisted(now, offer, site));
        if self.looks_further(offer, heard.iter().filter(|(unable, ..)| !unable).count()) {
            heard = self.ranked(now, offer, |_| true);
        }
        let able = heard.iter().filter(|(unable, ..)| !unable).count();
        if heard.len() < least {
            return List::default();
        }
        // The preferred site answers for itself, even if its gossip still shows it as unable.
        let preferred = heard.iter().position(|(unable, _, site)| *unable && offer.preferred() == Some(*site));
        heard[..preferred.map_or(0, |index| index + 1)].rotate_right(usize::from(preferred.is_some()));
        let count = (able + usize::from(preferred.is_some())).max(least);
        List::first(heard.into_iter().map(|(.., site)| site).take(count))
    }

    /// Some of the sites with fresh gossip, each with whether it is unable and with its expected score; the best first.
    fn ranked(&self, now: Time, offer: &Offer, counts: impl Fn(&SiteId) -> bool) -> Vec<(bool, Reverse<i64>, SiteId)> {
        let may_have = self.may_have(&offer.container);
        let mut heard: Vec<(bool, Reverse<i64>, SiteId)> = self
            .heard(now)
            .filter(|(site, _)| counts(site) && may_have(site))
            .map(|(site, has)| {
                let unable = self.fits(offer, site, has).is_err()
                    || self.is_no_gain(offer, site)
                    || self.is_unfit_for(now, site, offer);
                let load = has.memory.load_with(offer.memory).max(has.cpu.load_with(offer.cpu));
                let same_network = has.network == self.config.network;
                // The bid that this site expects from the peer.
                let bid =
                    Bid { offer: OfferId([0; 32]), same_network, load, downtime_ms: Millis(0), total_ms: Millis(0) };
                (unable, Reverse(score(offer, site, &bid)), *site)
            })
            .collect();
        heard.sort_unstable();
        heard
    }

    /// The containers that a policy may offer.
    fn ours(&self, now: Time, dwell: Millis, rest: impl Fn(Tried) -> Millis) -> impl Iterator<Item = ContainerId> {
        self.own_containers().filter(move |(_, known)| self.may_go(now, known, dwell, &rest)).map(|(id, _)| *id)
    }

    /// Whether a policy may offer a container: it runs here, is in no handoff, has stayed for `dwell`, and is past the
    /// backoff `rest` of its last failed offer.
    pub(super) fn may_go(&self, now: Time, known: &Known, dwell: Millis, rest: impl Fn(Tried) -> Millis) -> bool {
        is_rested(now, known, dwell, rest) && self.runs(&known.register.container) && self.is_free(now, known)
    }

    /// Whether a local container, or one of its followers, runs. One that has stopped is not measured.
    pub(super) fn runs(&self, container: &ContainerId) -> bool {
        !self.sleeps(container) && (self.load.is_none() || self.usage(container).is_some())
    }

    /// Whether this site may make offers, owns the container, can migrate it, and has no offer, handoff or update of it open.
    pub(super) fn is_free(&self, now: Time, known: &Known) -> bool {
        self.takes_part()
            && known.owner == self.config.me
            && known.open.is_none()
            && !is_asked(now, known)
            && !self.is_busy(&known.register.container)
            && !self.is_follower(&known.register.container)
            && !self.is_on_trial(&known.register.container)
            && !self.is_kept_here(&known.register.container)
            && (self.is_movable(&known.register.container) || self.leaves_as_files(&known.register.container))
            && !self.must_stay(&known.register.container)
    }

    /// Whether a local container has an open or pending offer, or was handed over and still occupies memory here.
    pub(super) fn is_leaving(&self, now: Time, container: &ContainerId) -> bool {
        self.sources.values().any(|source| source.container() == *container && !source.awaits_client())
            || self.containers.get(container).is_some_and(|known| known.owner == self.config.me && is_asked(now, known))
    }

    pub(super) fn candidate(&self, container: &ContainerId) -> Option<overload::Candidate> {
        let (profile, usage) = (self.profile(container)?, self.usage(container)?);
        Some(overload::Candidate {
            container: *container,
            cpu: usage.cpu,
            memory: usage.memory,
            max_delay: self.policy().placement().tolerance(&profile, self.container_attributes(container)),
            size: usage.memory.plus(usage.layer).plus(self.file_bytes(container)),
        })
    }
}

/// Whether a container has been at its site for `dwell`, and is past the backoff `rest` of its last failed offer.
fn is_rested(now: Time, known: &Known, dwell: Millis, rest: impl Fn(Tried) -> Millis) -> bool {
    now.since(known.since) >= dwell && known.tried.is_none_or(|tried| now.since(tried.at) > rest(tried))
}

pub(super) fn is_asked(now: Time, known: &Known) -> bool {
    known.asked.is_some_and(|asked| now.since(asked) <= LOST)
}
