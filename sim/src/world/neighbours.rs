//! Hosts the sites' neighbourhoods, as a node does: kept connections, dials on demand, news and summaries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use godwit_ledger::block::Height;
use godwit_ledger::neighbourhood::{Effect, Neighbourhood};
use godwit_ledger::replica;
use godwit_protocol::capacity::Capacity;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::neighbourhood::{News, Summary, draw};
use godwit_protocol::version::Announcement;
use godwit_protocol::{Millis, Signed, SiteId, Time, Verified, site};

use super::network::RECORD;
use super::{Happening, World};
use crate::check::Violation;
use crate::host::{Host, Process};
use crate::marks::Mark;

/// For how long a connection outlives its last use.
const LINGER: Millis = Millis(38_000);

/// For how long a connection outlives its place among the kept ones.
const SPARE: Millis = Millis(8_000);

/// What a process knows of its neighbourhood.
pub(super) struct Near {
    pub machine: Neighbourhood,
    /// None while it connects to all.
    kept: Option<BTreeSet<SiteId>>,
    /// Until when it needs other connections.
    used: BTreeMap<SiteId, Time>,
    last: News,
    /// Each site's last summary.
    summaries: BTreeMap<SiteId, Arc<Verified<Announcement>>>,
}

impl Near {
    pub fn new(host: &Host, seed: u64) -> Self {
        let machine = Neighbourhood::new(host.id, draw(seed ^ u64::from(host.life) << 48, &host.id));
        Self { machine, kept: None, used: BTreeMap::new(), last: News::default(), summaries: BTreeMap::new() }
    }

    fn needs(&self, site: &SiteId, now: Time) -> bool {
        self.kept.as_ref().is_none_or(|kept| kept.contains(site))
            || self.used.get(site).is_some_and(|until| now < *until)
    }

    fn use_until(&mut self, site: SiteId, until: Time) {
        let known = self.used.entry(site).or_insert(until);
        *known = until.max(*known);
    }
}

impl World {
    /// Whether one of two sites needs a connection to the other.
    pub(super) fn is_needed(&self, one: usize, other: usize) -> bool {
        [(one, other), (other, one)].iter().any(|(at, to)| self.near[*at].needs(&self.hosts[*to].id, self.now))
    }

    pub(super) fn keep_briefly(&mut self, at: usize, site: SiteId) {
        if self.near[at].kept.is_some() {
            self.near[at].use_until(site, self.now.after(LINGER));
        }
    }

    /// The time until a site can send to another, which it dials on demand in a large mesh. None if it cannot.
    pub(super) fn reach(&mut self, from: usize, to: usize) -> Option<Millis> {
        if self.links.believes(from, to) {
            return Some(Millis(0));
        }
        self.near[from].kept.as_ref()?;
        self.keep_briefly(from, self.hosts[to].id);
        (self.hosts[to].is_up() && self.links.carries(from, to)).then(|| {
            self.mark(Mark::DialledOnDemand);
            self.dial(from, to)
        })
    }

    /// Returns the time that the handshake takes.
    fn dial(&mut self, from: usize, to: usize) -> Millis {
        let after = self.dice.span(5..100);
        self.put(after, Happening::Notice(from, to));
        self.put(after, Happening::Notice(to, from));
        after
    }

    pub(super) fn close_spare_connections(&mut self, at: usize) {
        if self.near[at].kept.is_none() {
            return;
        }
        self.near[at].used.retain(|_, until| self.now < *until);
        for other in 0..self.hosts.len() {
            if self.links.believes(at, other) && !self.is_needed(at, other) {
                self.put(Millis(0), Happening::Notice(at, other));
                self.put(Millis(0), Happening::Notice(other, at));
            }
        }
    }

    pub(super) fn tend_neighbours(&mut self, at: usize) {
        let clock = self.hosts[at].clock(self.now);
        let Some(Process { replica, brain, .. }) = &mut self.hosts[at].process else { return };
        for effect in self.near[at].machine.step(clock, replica, brain) {
            self.perform_for_neighbours(at, effect);
        }
    }

    fn perform_for_neighbours(&mut self, at: usize, effect: Effect) {
        match effect {
            Effect::Keep(sites) => self.keep(at, sites),
            Effect::Watch(_) => {}
            Effect::Greet(site) => self.send_news(at, site, self.near[at].last.clone()),
            Effect::FetchSummaries(site) => {
                let Some(from) = self.place(&site).filter(|from| !self.hosts[*from].isolates()) else { return };
                if !self.hosts[from].is_up() || !self.links.carries(from, at) {
                    return self.near[at].machine.fetch_failed(site);
                }
                let me = self.hosts[at].id;
                let summaries: Vec<_> =
                    self.near[from].summaries.values().filter(|its| its.author != me).cloned().collect();
                for summary in summaries {
                    self.deliver(from, at, RECORD, |_| Happening::Summarised(at, Arc::clone(&summary)));
                }
            }
        }
    }

    fn keep(&mut self, at: usize, sites: Option<BTreeSet<SiteId>>) {
        let before = std::mem::replace(&mut self.near[at].kept, sites);
        let Some(kept) = self.near[at].kept.clone() else {
            return before.into_iter().for_each(|_| self.notice_all(at));
        };
        let before = before.unwrap_or_default();
        before.difference(&kept).for_each(|site| self.near[at].use_until(*site, self.now.after(SPARE)));
        for site in kept.difference(&before) {
            if let Some(other) = self.place(site).filter(|other| *other != at && !self.links.believes(at, *other)) {
                self.dial(at, other);
            }
        }
    }

    fn send_news(&mut self, at: usize, to: SiteId, mut news: News) {
        news.wants_news = self.near[at].machine.is_neighbour(&to);
        self.send(at, to, DirectMessage::News(Box::new(news)));
    }

    fn completed(&self, at: usize, capacity: Capacity) -> Capacity {
        let host = &self.hosts[at];
        Capacity { height: if host.isolates() { Height(0) } else { host.disk.height }, ..capacity }
    }

    /// Sends news to a site's audience. False in a small mesh, which has none.
    fn tell_audience(&mut self, at: usize, news: &News) -> bool {
        let audience = self.near[at].machine.audience(self.hosts[at].clock(self.now));
        audience.iter().flatten().for_each(|site| self.send_news(at, *site, news.clone()));
        audience.is_some()
    }

    pub(super) fn spread_capacity(&mut self, at: usize, capacity: Capacity) {
        let signed =
            Arc::new(Signed::sign(&self.mesh, &self.hosts[at].key, self.completed(at, capacity)).expect("small"));
        let news = News { capacity: Some((*signed).clone().into_signed()), ..News::default() };
        self.near[at].last.capacity.clone_from(&news.capacity);
        if !self.tell_audience(at, &news) {
            self.gossip(at, |to| Happening::Hear(to, Arc::clone(&signed)));
        }
    }

    pub(super) fn spread_announcement(&mut self, at: usize, announcement: Announcement) {
        let signed = Arc::new(Signed::sign(&self.mesh, &self.hosts[at].key, announcement).expect("small"));
        let news = News { announcement: Some((*signed).clone().into_signed()), ..News::default() };
        self.near[at].last.announcement.clone_from(&news.announcement);
        if !self.tell_audience(at, &news) {
            self.gossip(at, |to| Happening::Announced(to, Arc::clone(&signed)));
        }
    }

    pub(super) fn spread_summary(&mut self, at: usize, announcement: Announcement, mut summary: Summary) {
        if !summary.silent.is_empty() && !self.hosts[at].lies {
            self.mark(Mark::SilenceReported);
        }
        summary.capacity = self.completed(at, summary.capacity);
        let announcement = Announcement { attributes: announcement.attributes.with(&summary), ..announcement };
        let signed = Arc::new(Signed::sign(&self.mesh, &self.hosts[at].key, announcement).expect("small"));
        self.near[at].summaries.insert(signed.author, Arc::clone(&signed));
        self.gossip(at, |to| Happening::Summarised(to, Arc::clone(&signed)));
    }

    pub(super) fn hear_capacity(&mut self, at: usize, capacity: Verified<Capacity>) -> Result<(), Violation> {
        let (site, height) = (capacity.author, capacity.body.height);
        self.step_site(at, site::Input::Capacity(capacity))?;
        self.replica(at, replica::Input::Reach { site, height })
    }

    pub(super) fn hear_news(&mut self, from: usize, at: usize, news: News) -> Result<(), Violation> {
        let forged = |bad| Violation(format!("the news of site {from}: {bad}"));
        if let Some(capacity) = news.capacity {
            self.hear_capacity(at, capacity.verify(&self.mesh).map_err(forged)?)?;
        }
        if let Some(announcement) = news.announcement {
            self.step_site(at, site::Input::Announcement(announcement.verify(&self.mesh).map_err(forged)?))?;
        }
        let (clock, asker) = (self.hosts[at].clock(self.now), self.hosts[from].id);
        if let Some(process) = self.hosts[at].process.as_ref().filter(|_| news.wants_news)
            && let Some(effect) = self.near[at].machine.asked(clock, process.replica.state(), asker)
        {
            self.perform_for_neighbours(at, effect);
        }
        Ok(())
    }

    pub(super) fn hear_summary(
        &mut self,
        at: usize,
        announcement: &Arc<Verified<Announcement>>,
    ) -> Result<(), Violation> {
        let (site, Some(process)) = (announcement.author, &self.hosts[at].process) else { return Ok(()) };
        let Some(Summary { capacity, .. }) = announcement.body.attributes.get() else { return Ok(()) };
        let is_news = process.brain.last_heard(&site).is_none_or(|known| known.sequence < capacity.sequence);
        let known = self.near[at].summaries.entry(site).or_insert_with(|| Arc::clone(announcement));
        if known.body.sequence < announcement.body.sequence {
            *known = Arc::clone(announcement);
        }
        if is_news {
            self.replica(at, replica::Input::Reach { site, height: capacity.height })?;
        }
        self.step_site(at, site::Input::Announcement((**announcement).clone()))
    }

    /// Checks that in the end the honest sites of a large mesh know that each other is up, whatever their neighbours say.
    pub(super) fn check_heard(&self) -> Result<(), Violation> {
        let state = self.witness.state();
        if self.plan.neighbours().is_some_and(|count| state.member_count() as u64 > count + 1)
            && state.neighbourhood_bound().is_none()
        {
            return Err(Violation("the mesh never bounded its neighbourhoods".to_owned()));
        }
        let is_honest = |(_, host): &(usize, &Host)| host.is_sound() && state.is_eligible(&host.id);
        let honest = self.hosts.iter().enumerate().filter(is_honest).filter(|_| state.neighbourhood_bound().is_some());
        for (at, host) in honest.clone() {
            let hears = |site| host.process.as_ref().is_some_and(|its| its.brain.is_heard(host.clock(self.now), site));
            if let Some((other, _)) = honest.clone().find(|(other, its)| *other != at && !hears(&its.id)) {
                return Err(Violation(format!("site {at} takes site {other} for down")));
            }
        }
        Ok(())
    }
}
