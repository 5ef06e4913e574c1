//! Chooses the sites to which a site of a large mesh stays connected, and those that get its news.
//!
//! | sites | why |
//! | --- | --- |
//! | the nearest, and the partners of the last handoffs | they are the likely targets |
//! | some at random | positions and round trips are claims, by which liars could surround a site |
//! | the other parties of its handoffs, its standbys, and the owners whose standby it is | it works with them |
//! | those that [its replica needs](crate::replica::Replica::needed_sites) | blocks, records and leases |
//!
//! The first three rows are its *neighbours*. It dials any other site on demand.
//!
//! Invariant: performs no IO.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::neighbourhood::draw;
use godwit_protocol::site::Site;
use godwit_protocol::{Millis, SiteId, Time};

use crate::replica::Replica;
use crate::state::State;

/// The interval at which the nearest sites are chosen anew. While too few are known it is a tenth.
const RECHOOSE: Millis = Millis(10_000);

/// That interval doubles up to this while each choice drops a site that is up. A former neighbour's connection stays for a while, so
/// the noisy round trips of a busy site would otherwise keep it connected to nearly all others.
const RECHOOSE_MAX: Millis = Millis(160_000);

/// For how long a random neighbour is kept, on average.
const REDRAW: Millis = Millis(600_000);

/// The time that a random neighbour gets to connect.
const CONNECT: Millis = Millis(5_000);

/// For how long a site gets this one's news after it has asked for them. It asks again with each of its own, every 10 s at most.
const ASKED: Millis = Millis(25_000);

/// The sites that may ask for news, as a multiple of the mesh's bound.
const ASKERS_PER_NEIGHBOUR: usize = 4;

/// The time that gossip needs to flow over a new connection.
const SETTLE: Millis = Millis(1_500);

/// The neighbours from which a site fetches everybody's summaries when it has been alone. One could withhold some.
const FETCHES: usize = 2;

/// A request to the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Stay connected to these sites, and dial others on demand. Without a set, connect to all members.
    Keep(Option<BTreeSet<SiteId>>),
    /// Follow the container states of these sites directly. Without a set, follow those of all connected members.
    Watch(Option<BTreeSet<SiteId>>),
    /// Send this site's last capacity and announcement to a site now.
    Greet(SiteId),
    /// Fetch the summaries that a site has of all others.
    FetchSummaries(SiteId),
}

/// The state machine.
#[derive(Debug)]
pub struct Neighbourhood {
    me: SiteId,
    /// Random, and secret.
    seed: u64,
    draws: u64,
    connected: BTreeSet<SiteId>,
    nearest: (BTreeSet<SiteId>, Time),
    /// The present interval between two choices of the nearest sites.
    rechoose: Millis,
    random: Vec<Drawn>,
    /// None in a small mesh.
    neighbours: Option<BTreeSet<SiteId>>,
    /// None before the first step.
    kept: Option<Option<BTreeSet<SiteId>>>,
    /// The neighbours that were greeted on their present connection.
    greeted: BTreeSet<SiteId>,
    /// The sites that have asked for news, and when.
    askers: BTreeMap<SiteId, Time>,
    /// The sites whose summaries were fetched since this site was alone.
    fetched: Vec<SiteId>,
    /// The sites from which a fetch has failed on their present connection.
    failed: BTreeSet<SiteId>,
    members_at_fetch: usize,
    /// When to repeat this site's summary, because it was alone.
    repeat_at: Option<Time>,
}

#[derive(Debug)]
struct Drawn {
    site: SiteId,
    until: Time,
    /// When it was drawn, or was last connected.
    seen: Time,
}

impl Neighbourhood {
    /// The state machine of a site that starts now. `seed` is random.
    #[must_use]
    pub fn new(me: SiteId, seed: u64) -> Self {
        let (connected, nearest, random, greeted, askers, fetched, failed) = Default::default();
        Self {
            me,
            seed,
            draws: 0,
            connected,
            nearest,
            rechoose: RECHOOSE,
            random,
            neighbours: None,
            kept: None,
            greeted,
            askers,
            fetched,
            failed,
            members_at_fetch: 0,
            repeat_at: None,
        }
    }

    /// Notes that a connection has begun or ended.
    pub fn set_connected(&mut self, site: SiteId, is_connected: bool) {
        if is_connected {
            self.connected.insert(site);
            return;
        }
        self.connected.remove(&site);
        self.greeted.remove(&site);
        self.askers.remove(&site);
        self.failed.remove(&site);
        if self.connected.is_empty() {
            self.fetched.clear();
        }
    }

    /// Has the summaries fetched from another neighbour, because those of a site did not arrive whole.
    pub fn fetch_failed(&mut self, site: SiteId) {
        self.fetched.retain(|other| *other != site);
        self.failed.extend(self.connected.get(&site));
    }

    /// Handles a site's wish for this one's news.
    pub fn asked(&mut self, now: Time, state: &State, site: SiteId) -> Option<Effect> {
        self.askers.retain(|_, at| now.since(*at) <= ASKED);
        let has_room = self.askers.len() < ASKERS_PER_NEIGHBOUR * state.neighbourhood_bound()?;
        let is_new = (has_room || self.askers.contains_key(&site)) && self.askers.insert(site, now).is_none();
        (is_new && !self.greeted.contains(&site)).then_some(Effect::Greet(site))
    }

    /// Whether this site has chosen a site as its neighbour.
    #[must_use]
    pub fn is_neighbour(&self, site: &SiteId) -> bool {
        self.neighbours.as_ref().is_some_and(|neighbours| neighbours.contains(site))
    }

    /// The connected sites that get this one's capacity and announcement. None in a small mesh, where they are gossiped to all.
    #[must_use]
    pub fn audience(&self, now: Time) -> Option<BTreeSet<SiteId>> {
        let askers = self.askers.iter().filter(|(_, at)| now.since(**at) <= ASKED).map(|(site, _)| site);
        Some(self.neighbours.as_ref()?.intersection(&self.connected).chain(askers).copied().collect())
    }

    /// Brings the choice up to date. The host calls it a few times a second.
    pub fn step(&mut self, now: Time, replica: &Replica, site: &mut Site) -> Vec<Effect> {
        let (state, mut effects) = (replica.state(), Vec::new());
        let neighbours = state.neighbourhood_bound().map(|bound| self.choose(now, state, site, bound));
        let kept = neighbours.as_ref().map(|neighbours| neighbours | &replica.needed_sites(now));
        if self.kept.as_ref() != Some(&kept) {
            effects.push(Effect::Keep(kept.clone()));
            self.kept = Some(kept);
        }
        if self.neighbours != neighbours {
            site.set_neighbours(now, neighbours.as_ref());
            effects.push(Effect::Watch(neighbours.clone()));
            self.neighbours = neighbours;
        }
        if site.is_awake() {
            self.meet(now, state.member_count(), site, &mut effects);
        }
        effects
    }

    /// Greets the neighbours that have connected, and catches up with the mesh after a time alone.
    fn meet(&mut self, now: Time, members: usize, site: &mut Site, effects: &mut Vec<Effect>) {
        let Some(neighbours) = &self.neighbours else { return self.greeted.clear() };
        self.greeted.retain(|site| neighbours.contains(site));
        for neighbour in neighbours.intersection(&self.connected).filter(|site| self.greeted.insert(**site)) {
            effects.push(Effect::Greet(*neighbour));
        }
        // A site that is catching up refuses the summaries of members that it has yet to learn of.
        if members > self.members_at_fetch + self.members_at_fetch / 8 {
            self.fetched.clear();
            self.members_at_fetch = members;
        }
        for neighbour in self.greeted.difference(&self.failed) {
            if self.fetched.len() < FETCHES && !self.fetched.contains(neighbour) {
                self.fetched.push(*neighbour);
                self.repeat_at = Some(now.after(SETTLE));
                effects.push(Effect::FetchSummaries(*neighbour));
            }
        }
        if self.repeat_at.take_if(|at| *at <= now).is_some() {
            site.repeat_summary();
        }
    }

    fn choose(&mut self, now: Time, state: &State, site: &Site, bound: usize) -> BTreeSet<SiteId> {
        // Other sites choose this one too, so it chooses half of the bound.
        let (near, random) = ((bound * 3 / 8).max(1), (bound / 8).max(1));
        self.choose_nearest(now, site, near);
        self.redraw(now, state, random);
        let me = &self.me;
        let parties = state.offers_of(me).flat_map(|(_, auction)| auction.winner().into_iter().chain([auction.source]));
        let colleagues = parties
            .chain(state.protected_of(me).flat_map(|(id, ..)| state.holders(&id)).map(|holder| holder.site))
            .chain(state.protected_by(me).map(|(_, container, _)| container.owner));
        let chosen = self.nearest.0.iter().copied().chain(self.random.iter().map(|drawn| drawn.site));
        chosen.chain(colleagues).filter(|site| site != me).collect()
    }

    fn choose_nearest(&mut self, now: Time, site: &Site, count: usize) {
        let (chosen, at) = &self.nearest;
        let up: Vec<SiteId> = chosen.iter().copied().filter(|other| site.is_heard(now, other)).collect();
        let pause = if chosen.len() < count {
            Millis(RECHOOSE.0 / 10)
        } else if up.len() < count {
            RECHOOSE
        } else {
            self.rechoose
        };
        if now.since(*at) >= pause || now < *at {
            self.nearest = (site.nearest(now, count), now);
            let is_stable = up.iter().all(|other| self.nearest.0.contains(other));
            let next = if is_stable { self.rechoose.0 / 2 } else { self.rechoose.0 * 2 };
            self.rechoose = Millis(next).clamp(RECHOOSE, RECHOOSE_MAX);
        }
    }

    /// Replaces the random neighbours whose time is over, or that do not connect.
    fn redraw(&mut self, now: Time, state: &State, count: usize) {
        self.random.iter_mut().filter(|drawn| self.connected.contains(&drawn.site)).for_each(|drawn| drawn.seen = now);
        self.random
            .retain(|drawn| now < drawn.until && now.since(drawn.seen) < CONNECT && state.is_eligible(&drawn.site));
        self.random.truncate(count);
        for _ in self.random.len()..count {
            self.draws += 1;
            let salt = self.seed.wrapping_add(self.draws);
            let is_free = |site: &SiteId| *site != self.me && self.random.iter().all(|drawn| drawn.site != *site);
            let others =
                state.members().map(|member| member.site).filter(|site| is_free(site) && state.is_eligible(site));
            let Some(site) = others.min_by_key(|site| draw(salt, site)) else { return };
            let until = now.after(Millis(REDRAW.0 / 2 + draw(salt, &self.me) % REDRAW.0));
            self.random.push(Drawn { site, until, seen: now });
        }
    }
}
