//! Hosts the choice of neighbours in a large mesh: connections, news for neighbours, and summaries for everybody.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

use godwit_daemon_core::gossip;
use godwit_daemon_core::loop_core::Fatal;
use godwit_ledger::neighbourhood::{Effect, Neighbourhood};
use godwit_options::clock::now;
use godwit_protocol::bounded::List;
use godwit_protocol::capacity::Capacity;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::neighbourhood::{News, Summary};
use godwit_protocol::site::{self, Observation};
use godwit_protocol::version::{Announcement, BoundedHistory};
use godwit_protocol::{Hash, Signed, SiteId, Verified};
use tokio::task::JoinSet;
use tracing::debug;

use super::Host;

/// The most news of one site that are verified, on the event loop.
const NEWS_PER_SECOND: u32 = 32;

/// The state machine, and the news that a new neighbour gets first.
pub(crate) struct Neighbours {
    pub(super) machine: Neighbourhood,
    last: News,
    /// The sequence number of each site's newest summary.
    summarised: HashMap<SiteId, u64>,
    /// The fetches of summaries. One that fails returns its site.
    fetches: JoinSet<Option<SiteId>>,
    /// The beginning of the present second, and each site's news in it.
    paced: (Instant, HashMap<SiteId, u32>),
}

impl Neighbours {
    pub fn new(me: SiteId) -> Self {
        Self {
            machine: Neighbourhood::new(me, rand::random()),
            last: News::default(),
            summarised: HashMap::new(),
            fetches: JoinSet::new(),
            paced: (Instant::now(), HashMap::new()),
        }
    }

    fn admits_news(&mut self, from: SiteId) -> bool {
        if self.paced.0.elapsed() >= Duration::from_secs(1) {
            self.paced = (Instant::now(), HashMap::new());
        }
        let count = self.paced.1.entry(from).or_default();
        *count += 1;
        *count <= NEWS_PER_SECOND
    }
}

impl Host {
    /// Brings the choice of neighbours up to date.
    pub(super) fn tend_neighbours(&mut self) {
        while let Some(ended) = self.neighbours.fetches.try_join_next() {
            ended.into_iter().flatten().for_each(|site| self.neighbours.machine.fetch_failed(site));
        }
        for effect in self.neighbours.machine.step(now(), self.core.ledger.replica(), &mut self.core.site) {
            self.perform_for_neighbours(effect);
        }
    }

    /// Tells the site state machine when the host's part of a summary has changed.
    pub(super) fn note_summary_facts(&mut self) {
        if self.core.ledger.state().neighbourhood_bound().is_some() {
            let digest = self.core.states.digest(&self.context.net.reach().hidden_behind());
            let addresses = self.context.net.present_addresses();
            let digest = BuildHasherDefault::<DefaultHasher>::default().hash_one((digest, addresses));
            self.core.enqueue_site_input(site::Input::Observed(Observation::SummaryFacts(digest)));
        }
    }

    fn perform_for_neighbours(&mut self, effect: Effect) {
        match effect {
            Effect::Keep(sites) => self.core.ledger.keep(&self.context.net, sites),
            Effect::Watch(sites) => self.subscriptions.watch(sites),
            Effect::Greet(site) => self.send_news(site, self.neighbours.last.clone()),
            Effect::FetchSummaries(site) => {
                let net = self.context.net.clone();
                self.neighbours.fetches.spawn(async move {
                    let error = net.fetch_summaries(site).await.err()?;
                    debug!(from = %site.short(), %error, "cannot fetch the summaries");
                    Some(site)
                });
            }
        }
    }

    fn send_news(&self, to: SiteId, mut news: News) {
        news.wants_news = self.neighbours.machine.is_neighbour(&to);
        self.context.send(to, DirectMessage::News(Box::new(news)));
    }

    /// Adds what only the host knows.
    fn completed(&self, capacity: Capacity) -> Capacity {
        let relays = List::first(self.context.net.reach().hidden_behind());
        Capacity { height: self.core.ledger.state().height(), relays, ..capacity }
    }

    fn sign_announcement(&self, mut announcement: Announcement) -> Result<Verified<Announcement>, Fatal> {
        if !self.core.ledger.is_archive() {
            announcement.attributes = announcement.attributes.with(&BoundedHistory);
        }
        if let Some(addresses) = self.context.net.present_addresses()
            && let Ok(attributes) = announcement.attributes.clone().try_with(&addresses)
        {
            announcement.attributes = attributes;
        }
        Ok(Signed::sign(&self.context.net.mesh(), &self.context.key, announcement)?)
    }

    /// Sends this site's capacity to its neighbours, or gossips it in a small mesh.
    pub(super) fn spread_capacity(&mut self, capacity: Capacity) -> Result<(), Fatal> {
        let capacity = Signed::sign(&self.context.net.mesh(), &self.context.key, self.completed(capacity))?;
        let news = News { capacity: Some(capacity.clone().into_signed()), ..News::default() };
        self.neighbours.last.capacity.clone_from(&news.capacity);
        match self.neighbours.machine.audience(now()) {
            Some(audience) => audience.into_iter().for_each(|site| self.send_news(site, news.clone())),
            None => gossip::publish(&self.context.net, move |net| async move { net.publish_capacity(&capacity).await }),
        }
        Ok(())
    }

    /// As [`Self::spread_capacity`], for an announcement.
    pub(super) fn spread_announcement(&mut self, announcement: Announcement) -> Result<(), Fatal> {
        let announcement = self.sign_announcement(announcement)?;
        self.access.gateway.announce(announcement.clone());
        let news = News { announcement: Some(announcement.clone().into_signed()), ..News::default() };
        self.neighbours.last.announcement.clone_from(&news.announcement);
        match self.neighbours.machine.audience(now()) {
            Some(audience) => audience.into_iter().for_each(|site| self.send_news(site, news.clone())),
            None => {
                gossip::publish(
                    &self.context.net,
                    move |net| async move { net.publish_announcement(&announcement).await },
                )
            }
        }
        Ok(())
    }

    pub(super) fn spread_summary(&self, announcement: Announcement, mut summary: Summary) -> Result<(), Fatal> {
        let report = self.core.states.summarised();
        (summary.capacity, summary.report) = (self.completed(summary.capacity), Hash::of(&report));
        let announcement = Announcement { attributes: announcement.attributes.with(&summary), ..announcement };
        let announcement = self.sign_announcement(announcement)?;
        gossip::publish(&self.context.net, move |net| async move { net.publish_summary(announcement, report).await });
        Ok(())
    }

    pub(super) fn receive_news(&mut self, from: SiteId, news: News) {
        if !self.neighbours.admits_news(from) {
            return self.context.net.metrics().refuse(godwit_net::Refusal::Flood);
        }
        let mesh = self.context.net.mesh();
        let capacity = news.capacity.map(|signed| signed.verify(&mesh).ok().filter(|its| its.author == from));
        let announcement = news.announcement.map(|signed| signed.verify(&mesh).ok().filter(|its| its.author == from));
        if matches!(capacity, Some(None)) || matches!(announcement, Some(None)) {
            return self.context.net.metrics().refuse(godwit_net::Refusal::Forged);
        }
        capacity.flatten().into_iter().for_each(|capacity| self.receive_capacity(capacity));
        announcement.flatten().into_iter().for_each(|announcement| self.receive_announcement(announcement));
        if news.wants_news
            && let Some(effect) = self.neighbours.machine.asked(now(), self.core.ledger.state(), from)
        {
            self.perform_for_neighbours(effect);
        }
    }

    pub(super) fn receive_summary(&mut self, announcement: Verified<Announcement>, report: &[u8]) {
        let Some(summary) = announcement.body.attributes.get::<Summary>() else { return };
        let site = announcement.author;
        // A fetched summary may be older than what this site knows.
        if self.core.site.last_heard(&site).is_none_or(|known| known.sequence < summary.capacity.sequence) {
            self.follow_capacity(site, &summary.capacity);
        }
        let newest = self.neighbours.summarised.entry(site).or_default();
        *newest = announcement.body.sequence.max(*newest);
        if *newest == announcement.body.sequence && !self.subscriptions.is_following(&site) {
            self.core.states.set_summarised(site, summary.capacity.at, report);
        }
        self.receive_announcement(announcement);
    }
}
