//! Makes offers ahead of time for containers whose clients move, and decides when a waiting offer freezes or ends.
//!
//! Invariant: a container goes only to a site that serves more of its clients than its present site does.
//! Invariant: a waiting offer yields to operators, drains and overloads.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use super::market::is_asked;
use super::requested::Destination;
use super::tracks::Whereabouts;
use super::{Known, Site};
use crate::bounded::Text;
use crate::effect::Effect;
use crate::event::{EndReason, Event};
use crate::handoff::{Input, Source};
use crate::id::{ClientId, ContainerId, OfferId, SiteId};
use crate::policy::mobility::{DISPLACED, LONGEST_WAIT, Mobility, TURNED};
use crate::record::bid::Reason;
use crate::record::offer::OfferReason;
use crate::units::{Millis, Time};

/// A waiting offer ends when no prediction has confirmed it for this long; sooner if another site is predicted.
const UNCONFIRMED: Millis = Millis(5_000);
const CONTRADICTED: Millis = Millis(1_500);

/// The winner keeps its `Ready` fresh from this long before the predicted arrival.
const NEAR: Millis = Millis(1_500);

/// [`Site::make_way`] pauses offers ahead of time for this long. Stopping a container takes up to 10 s.
const MAKE_WAY: Millis = Millis(15_000);

/// The backoff after a failed offer to a site doubles between these bounds. Offers to other sites are not delayed.
const FIRST_BACKOFF: Millis = Millis(1_000);
const LONGEST_BACKOFF: Millis = Millis(120_000);

/// The state of following clients for one local container.
#[derive(Clone, Debug, Default)]
pub(super) struct Following {
    /// The end of a pause during which no offer is made ahead of time, and an open one is withdrawn.
    paused: Time,
    /// The last offer was made ahead of time.
    pub(super) asked_ahead: bool,
    /// When the waiting offer was first seen, and when a prediction or the client's arrival last confirmed it.
    waiting: Option<(Time, Time)>,
    backoff: BTreeMap<SiteId, Backoff>,
    /// An operator's migration that is queued until the waiting offer has ended.
    pub(super) migration: Option<Destination>,
    /// The reason with which this site has withdrawn the open offer, if that is no failure of the predicted site.
    withdrawal: Option<Reason>,
}

#[derive(Clone, Copy, Debug)]
struct Backoff {
    since: Time,
    span: Millis,
    /// The site declined or failed. Otherwise the prediction was wrong, which does not delay following an attachment.
    failed: bool,
}

impl Site {
    /// Sets how this site's containers follow their clients.
    #[must_use]
    pub fn with_mobility(mut self, mobility: Mobility) -> Self {
        self.mobility = mobility;
        self
    }

    /// Whether a local container has an offer ahead of time, pending or open, that [`Site::make_way`] ends.
    #[must_use]
    pub fn is_offered_ahead(&self, now: Time, container: &ContainerId) -> bool {
        let is_pending = self.following.get(container).is_some_and(|following| following.asked_ahead)
            && self.containers.get(container).is_some_and(|known| is_asked(now, known));
        is_pending || self.sources.values().any(|source| source.container() == *container && source.is_ahead())
    }

    /// Withdraws a local container's offer ahead of time and pauses new ones, so that something else can be done with it.
    pub fn make_way(&mut self, now: Time, container: &ContainerId) -> Vec<Effect> {
        if !self.owns(container) {
            return vec![];
        }
        let following = self.following.entry(*container).or_default();
        following.paused = following.paused.max(now.after(MAKE_WAY));
        self.steer(now, container)
    }

    /// Whether a local container has an open offer whose client has not arrived.
    pub(super) fn awaits_client(&self, container: &ContainerId) -> bool {
        self.sources.values().any(|source| source.container() == *container && source.awaits_client())
    }

    fn predicts(&self) -> bool {
        self.mobility == Mobility::Predictive
    }

    /// Whether a client's report of a weak signal may move a container.
    pub(super) fn may_react(&self, now: Time, container: &ContainerId, client: &ClientId) -> bool {
        if !self.predicts() {
            return self.mobility != Mobility::Off;
        }
        let all = self.whereabouts(now, container);
        let Some(site) = self.majority(container, all.iter().map(|one| one.serving)) else { return false };
        // An attached client's container goes to its serving site. The signals choose only if that site cannot take it.
        let is_refused =
            !self.may_get_unasked(container)(&site) || self.backoff(container, &site).is_some_and(|last| last.failed);
        all.iter().any(|one| one.client == *client && one.serving == site && (!one.is_attached || is_refused))
    }

    /// Calls [`Site::steer`] for each container with a waiting offer, and each local or incoming one with a tracked client.
    pub(super) fn steer_all(&mut self, now: Time) -> Vec<Effect> {
        self.prune_tracks(now);
        let coming = self.offers.values().filter(|open| open.body.approached() == Some(self.config.me));
        let is_tracked = |known: &Known| known.register.clients.iter().any(|client| self.tracks.contains_key(client));
        let concerned =
            self.owned.iter().copied().chain(coming.flat_map(|open| self.group_members(&open.body.container)));
        let tracked = concerned.filter(|id| self.containers.get(id).is_some_and(is_tracked)).map(|id| self.leader(&id));
        let waiting = self.sources.values().filter(|source| source.is_ahead()).map(Source::container);
        let containers: BTreeSet<ContainerId> = tracked.chain(waiting).collect();
        containers.iter().flat_map(|container| self.steer(now, container)).collect()
    }

    pub(super) fn steer_for(&mut self, now: Time, client: &ClientId) -> Vec<Effect> {
        let containers: Vec<ContainerId> = self.containers_of(client).collect();
        containers.iter().flat_map(|container| self.steer(now, container)).collect()
    }

    /// Acts on the whereabouts of a container's clients, as its owner or as its predicted site.
    pub(super) fn steer(&mut self, now: Time, container: &ContainerId) -> Vec<Effect> {
        let Some(known) = self.containers.get(container) else { return vec![] };
        let (me, owner) = (self.config.me, known.owner);
        let Some(offer) = known.open else {
            return if owner == me { self.offer_next(now, container).into_iter().collect() } else { vec![] };
        };
        match self.offers.get(&offer).and_then(|open| open.body.approached()) {
            Some(site) if self.sources.get(&offer).is_some_and(Source::is_ahead) => {
                let input = self.review(now, container, &offer, site);
                self.handoff(now, offer, input)
            }
            Some(site) if site == me && owner != me => {
                let all = self.whereabouts(now, container);
                if all.iter().any(|one| one.serving == me) {
                    self.handoff(now, offer, Input::Arrived(true))
                } else if all.iter().filter_map(|one| one.next).any(|next| next.site == me && next.eta <= NEAR) {
                    self.handoff(now, offer, Input::Near)
                } else {
                    vec![]
                }
            }
            _ => vec![],
        }
    }

    /// Offers a local container for an operator's queued migration, or to the site that its clients have attached to or approach.
    fn offer_next(&mut self, now: Time, container: &ContainerId) -> Option<Effect> {
        if !self.may_offer(now, container) {
            return None;
        }
        if let Some(destination) = self.following.get_mut(container).and_then(|following| following.migration.take()) {
            return self.offer_for_operator(now, *container, destination);
        }
        let sleeps = self.sleeps(container);
        if !self.predicts() || self.draining || self.is_paused(now, container) || !(sleeps || self.runs(container)) {
            return None;
        }
        let all = self.whereabouts(now, container);
        let (site, has_attached) = match self.majority(container, all.iter().map(|one| one.serving)) {
            Some(_) => {
                let settled = |one: &Whereabouts| {
                    if one.is_settled || sleeps && one.is_attached { one.serving } else { self.config.me }
                };
                (self.majority(container, all.iter().map(settled))?, true)
            }
            // A sleeper could not wake while its offer waits.
            None if sleeps => return None,
            None => (self.majority(container, all.iter().map(|one| self.destination(one)))?, false),
        };
        let waits = |last: Backoff| now.since(last.since) < last.span && (last.failed || !has_attached);
        if !self.may_get_unasked(container)(&site) || self.backoff(container, &site).is_some_and(waits) {
            return None;
        }
        let mut movers = all.iter().filter(|one| one.serving == site || self.destination(one) == site);
        let why = OfferReason::Approaching { report: movers.find_map(|one| self.evidence(now, &one.client))?, site };
        self.offer(now, *container, why)
    }

    /// Decides whether a waiting offer may freeze, waits on, or ends.
    fn review(&mut self, now: Time, container: &ContainerId, offer: &OfferId, site: SiteId) -> Input {
        let all = self.whereabouts(now, container);
        let serving = self.majority(container, all.iter().map(|one| one.serving));
        let heading = |one: &Whereabouts| if one.serving == site { site } else { self.destination(one) };
        let expected = self.majority(container, all.iter().map(heading));
        let (arrived, is_paused) = (serving == Some(site), self.is_paused(now, container));
        let (opened, confirmed) = self.following.entry(*container).or_default().waiting.get_or_insert((now, now));
        if arrived || expected == Some(site) {
            *confirmed = now;
        }
        let timeout = if expected.is_some() { CONTRADICTED } else { UNCONFIRMED };
        let has_lapsed = now.since(*confirmed) > timeout || now.since(*opened) > LONGEST_WAIT;
        let (why, is_failure) = if is_paused || (self.draining && !arrived) {
            (DISPLACED, false)
        } else if self.sources.get(offer).and_then(Source::winner).is_some_and(|winner| winner != site) {
            ("the predicted site did not win", true)
        } else if !arrived && (has_lapsed || serving.is_some()) {
            (TURNED, false)
        } else {
            return Input::Arrived(arrived);
        };
        let reason = Reason::Failed(Text::clipped(why));
        if !is_failure {
            self.following.entry(*container).or_default().withdrawal.get_or_insert_with(|| reason.clone());
        }
        Input::Withdraw(reason)
    }

    /// Updates the [`Following`] state from a ledger event. Runs before the event changes containers and offers.
    pub(super) fn note_following(&mut self, now: Time, event: &Event) {
        let open = event.offer().and_then(|offer| self.offers.get(&offer));
        match (event, open) {
            (Event::Retired { container, .. }, _) => drop(self.following.remove(container)),
            (Event::Received { container, owner, .. }, Some(open)) if *owner == self.config.me => {
                // A container that was sent away from its clients must not return at once.
                let follows = open.body.why.follows_client();
                let paused = if follows { Time(0) } else { now.after(self.config.limits.dwell) };
                self.following.insert(*container, Following { paused, ..Following::default() });
            }
            (Event::Closed { .. }, Some(open)) if open.source == self.config.me => {
                self.following.remove(&open.body.container);
            }
            (Event::Ended { .. } | Event::Returned { .. }, Some(open)) if open.source == self.config.me => {
                let Some(site) = open.body.approached() else { return };
                let own = self.following.get(&open.body.container).and_then(|its| its.withdrawal.as_ref());
                let withdrawn =
                    matches!(event, Event::Ended { reason: EndReason::Aborted(reason), .. } if Some(reason) == own);
                self.back_off(now, open.body.container, site, !withdrawn);
            }
            _ => {}
        }
    }

    /// Starts or doubles the backoff after a failed offer to a site.
    pub(super) fn back_off(&mut self, now: Time, container: ContainerId, site: SiteId, failed: bool) {
        let following = self.following.entry(container).or_default();
        (following.waiting, following.withdrawal) = (None, None);
        following.backoff.retain(|_, last| now.since(last.since) < last.span.plus(LONGEST_BACKOFF));
        let span = following.backoff.get(&site).map_or(FIRST_BACKOFF, |last| last.span.plus(last.span));
        following.backoff.insert(site, Backoff { since: now, span: span.min(LONGEST_BACKOFF), failed });
    }

    fn backoff(&self, container: &ContainerId, site: &SiteId) -> Option<Backoff> {
        self.following.get(container)?.backoff.get(site).copied()
    }

    /// The time of the last offer to a site, if that has failed lately.
    pub(super) fn last_failure(&self, now: Time, container: &ContainerId, site: &SiteId) -> Option<Time> {
        let last = self.backoff(container, site).filter(|last| last.failed)?;
        Some(last.since).filter(|since| now.since(*since) < LONGEST_BACKOFF)
    }

    pub(super) fn end_pause(&mut self, container: &ContainerId) {
        self.following.entry(*container).and_modify(|following| following.paused = Time(0));
    }

    fn is_paused(&self, now: Time, container: &ContainerId) -> bool {
        self.following.get(container).is_some_and(|following| now < following.paused)
    }

    /// The site that will serve a client next. A client that another site serves is expected to stay there.
    fn destination(&self, one: &Whereabouts) -> SiteId {
        one.next.filter(|_| one.serving == self.config.me).map_or(one.serving, |next| next.site)
    }

    /// The site that the most clients are at or heading for, if it has more of them than this site. A tie goes to the
    /// predicted site of the open offer.
    fn majority(&self, container: &ContainerId, votes: impl Iterator<Item = SiteId>) -> Option<SiteId> {
        let mut counts: BTreeMap<SiteId, usize> = BTreeMap::new();
        votes.for_each(|site| *counts.entry(site).or_default() += 1);
        let here = counts.remove(&self.config.me).unwrap_or(0);
        let open = self.containers.get(container).and_then(|known| self.offers.get(&known.open?));
        let approached = open.and_then(|open| open.body.approached());
        let (site, count) = counts.into_iter().max_by_key(|(site, count)| (*count, Some(*site) == approached))?;
        (count > here).then_some(site)
    }
}
