//! Users: their movement, their radio, their containers' deployment, and the fate of their requests.

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::{Image, Kind, Mode, Profile};
use godwit_protocol::record::register::Register;
use godwit_protocol::report::{Report, Signal};
use godwit_protocol::site::Input;
use godwit_protocol::vehicle::Attachment;
use godwit_protocol::{
    Address, Bytes, ClientId, ContainerId, Dbm, Event, ImageId, MilliCpu, Millis, OfferId, Time, Verified,
};

use super::city::{City, Point, numbered, site_id};
use super::dice::{Draw, uniform, whole};
use super::world::World;

/// The round trip between a user and its serving site.
const RADIO_MS: f64 = 5.0;

/// The sites in a report, the width of a signal's noise, and the lead by which a user changes its site.
const HEARD: usize = 4;
const NOISE_DB: f64 = 3.0;
const HYSTERESIS_DB: f64 = 3.0;

/// A container's CPU use changes at this interval.
const ACTIVITY_S: u32 = 60;

/// A user with its one container.
pub(super) struct User {
    track: usize,
    /// The waypoint that it has passed last.
    waypoint: usize,
    deadline_ms: u32,
    /// It is an enrolled client, which attaches and reports its signals.
    is_tracked: bool,
    pub is_deployed: bool,
    has_left: bool,
    serving: usize,
    attachment: Option<Attachment>,
    /// The sites that have its latest attachment.
    told: Vec<usize>,
    /// The container's site by the ledger, and the site at which it runs.
    pub owner: usize,
    pub host: usize,
    pub offer: Option<OfferId>,
    pub cores: f64,
    pub came_from: Option<(usize, Time)>,
    /// The ends of the steps that sites perform for it.
    pub busy: Vec<(usize, Time)>,
    frozen_since: Option<Time>,
    /// The time that it was frozen in this second.
    frozen: Millis,
    was_lost: bool,
    known_at: Vec<usize>,
}

impl User {
    /// The users that have a container with this seed.
    pub fn sample(city: &City, seed: u64) -> Vec<Self> {
        let users = &city.scenario.users;
        let draw = |purpose, track| uniform(seed, purpose, track, 0);
        let user = |track: usize| Self {
            track,
            waypoint: 0,
            deadline_ms: users.deadlines_ms
                [whole(draw(Draw::Deadline, track) * users.deadlines_ms.len() as f64) as usize],
            is_tracked: draw(Draw::Tracked, track) < users.tracked_share,
            is_deployed: false,
            has_left: false,
            serving: 0,
            attachment: None,
            told: Vec::new(),
            owner: 0,
            host: 0,
            offer: None,
            cores: 0.0,
            came_from: None,
            busy: Vec::new(),
            frozen_since: None,
            frozen: Millis(0),
            was_lost: false,
            known_at: Vec::new(),
        };
        (0..city.tracks.len()).filter(|track| draw(Draw::Sampled, *track) < users.share).map(user).collect()
    }

    /// None before and after its track.
    fn advance(&mut self, city: &City, second: f64) -> Option<Point> {
        let track = &city.tracks[self.track];
        while track.get(self.waypoint + 1).is_some_and(|next| next.second <= second) {
            self.waypoint += 1;
        }
        let (from, to) = (track[self.waypoint], track.get(self.waypoint + 1));
        self.has_left = to.is_none() && from.second <= second;
        let to = to.filter(|_| from.second <= second)?;
        let share = (second - from.second) / (to.second - from.second);
        Some(Point { x: from.at.x + (to.at.x - from.at.x) * share, y: from.at.y + (to.at.y - from.at.y) * share })
    }
}

impl World<'_> {
    pub fn move_users(&mut self, second: u32) {
        let city = self.city;
        for index in 0..self.users.len() {
            let user = &mut self.users[index];
            match user.advance(city, second.into()) {
                Some(at) => {
                    let step = u64::from(second) + index as u64;
                    user.cores = city.scenario.users.cpu
                        * (0.5 + 0.5 * uniform(self.seed, Draw::Activity, index, step / u64::from(ACTIVITY_S)));
                    if !user.is_deployed {
                        self.deploy(index, at);
                    }
                    // A user that only sends requests changes its site rarely enough to look every few seconds.
                    let every = if self.users[index].is_tracked { city.scenario.users.report_s } else { 5 };
                    if step.is_multiple_of(every.into()) || self.machines[self.users[index].serving].is_down {
                        self.listen(index, at, second);
                    }
                }
                None if user.is_deployed && user.offer.is_none() => self.retire(index),
                None => {}
            }
        }
    }

    fn register(&self, index: usize) -> Register {
        let (user, users) = (&self.users[index], &self.city.scenario.users);
        let profile = Profile {
            cpu: MilliCpu(whole((users.cpu * 1e3).ceil())),
            memory: Bytes(u64::from(users.memory_mb) << 20),
            gpu: 0,
            kind: Kind::Stateful,
            mode: Mode::Hybrid,
            max_delay_ms: Millis(user.deadline_ms.into()),
            max_downtime_ms: Millis(0),
            max_dependency_ms: Millis(0),
        };
        Register {
            container: ContainerId(numbered(index)),
            name: Text::default(),
            image: Image { id: ImageId([0; 32]), reference: Text::default() },
            profile,
            address: Address([10, 77, 0, 1].into()),
            clients: List::first(user.is_tracked.then_some(ClientId(numbered(index)))),
        }
    }

    /// Tells a site of a container and its present owner.
    pub fn introduce(&mut self, site: usize, index: usize) {
        let user = &mut self.users[index];
        if !user.known_at.contains(&site) {
            user.known_at.push(site);
        }
        let owner = site_id(user.owner);
        self.tell(site, Event::Registered { owner, register: self.register(index) });
    }

    /// Starts a user's container at the nearest site that is up, however busy it is.
    fn deploy(&mut self, index: usize, at: Point) {
        let distance = |site: &usize| at.squared_distance(self.city.places[*site].at);
        let up = (0..self.cloud()).filter(|site| !self.machines[*site].is_down);
        let site = up.min_by(|a, b| distance(a).total_cmp(&distance(b))).unwrap_or(0);
        let user = &mut self.users[index];
        (user.is_deployed, user.serving, user.owner, user.host) = (true, site, site, site);
        self.machines[site].running.insert(index);
        self.introduce(site, index);
    }

    fn retire(&mut self, index: usize) {
        let user = &mut self.users[index];
        user.is_deployed = false;
        self.machines[user.host].running.remove(&index);
        let retired = Event::Retired { owner: site_id(user.owner), container: ContainerId(numbered(index)) };
        std::mem::take(&mut user.known_at).into_iter().for_each(|site| self.tell(site, retired.clone()));
    }

    /// Measures the nearest sites' signals, attaches to a clearly better one, and reports.
    fn listen(&mut self, index: usize, at: Point, second: u32) {
        let (places, serving) = (&self.city.places, self.users[index].serving);
        let mut nearest = [(f64::MAX, usize::MAX); HEARD];
        for site in places[serving].neighbours.iter().chain([&serving]).filter(|site| !self.machines[**site].is_down) {
            let mut next = (at.squared_distance(places[*site].at), *site);
            for slot in &mut nearest {
                if next.0 < slot.0 {
                    std::mem::swap(slot, &mut next);
                }
            }
        }
        let strength = |(squared, site): &(f64, usize)| {
            let noise = uniform(self.seed, Draw::Shadow, index, u64::from(second) << 16 | *site as u64) - 0.5;
            (*site, -25.0 - 15.0 * squared.max(100.0).log10() + noise * NOISE_DB)
        };
        let signals: Vec<(usize, f64)> = nearest.iter().filter(|(_, site)| *site != usize::MAX).map(strength).collect();
        let Some((best, dbm)) = signals.iter().copied().max_by(|a, b| a.1.total_cmp(&b.1)) else { return };
        let user = &mut self.users[index];
        if signals.iter().all(|(site, own)| *site != serving || dbm >= own + HYSTERESIS_DB) {
            user.serving = best;
        }
        if user.is_tracked {
            let signal = |(site, dbm): &(usize, f64)| Signal {
                site: site_id(*site),
                dbm: Dbm(-i16::try_from(whole(-dbm)).unwrap_or(200)),
            };
            let report =
                Report { sequence: second.into(), at: self.now, signals: List::first(signals.iter().map(signal)) };
            self.report(index, &report);
        }
    }

    /// Sends a report to the container's owner and to the site that expects it, with the attachment if they lack it.
    fn report(&mut self, index: usize, report: &Report) {
        let (client, user) = (ClientId(numbered(index)), &mut self.users[index]);
        let site = site_id(user.serving);
        if user.attachment.is_none_or(|attachment| attachment.site != site) {
            user.attachment = Some(Attachment { sequence: report.sequence, at: report.at, site });
            user.told.clear();
        }
        let expecting = user.offer.and_then(|offer| self.ledger.auction(&offer)?.body.approached());
        let (owner, attachment) = (user.owner, user.attachment);
        for site in std::iter::once(owner)
            .chain(expecting.map(|site| super::city::index_of(&site.0)).filter(|site| *site != owner))
        {
            self.input(site, Input::Report(Verified::unsigned(client, report.clone())));
            if let Some(attachment) =
                attachment.filter(|_| !self.users[index].told.contains(&site) && !self.machines[site].is_down)
            {
                self.users[index].told.push(site);
                self.input(site, Input::Attached(Verified::unsigned(client, attachment)));
            }
        }
    }

    pub fn freeze(&mut self, index: usize) {
        if self.users[index].frozen_since.is_none() {
            self.users[index].frozen_since = Some(self.now);
            self.tally.interruptions += 1.0;
        }
    }

    pub fn thaw(&mut self, index: usize) {
        let user = &mut self.users[index];
        user.frozen = user.frozen.plus(user.frozen_since.take().map_or(Millis(0), |since| self.now.since(since)));
    }

    /// Adds the last second of each user to the tally.
    ///
    /// A site shares its processors among requests, so a response time is exponential with the mean `service / (1 - load)`.
    /// Requests to a frozen container are late, and those to a site that is down are lost.
    pub fn count_requests(&mut self) {
        for index in 0..self.users.len() {
            let User { serving, host, deadline_ms, is_deployed, has_left, .. } = self.users[index];
            if !is_deployed || has_left {
                continue;
            }
            let slack = (f64::from(deadline_ms) - RADIO_MS - self.round_trip_ms(serving, host)).max(0.0);
            let (machine, user) = (&self.machines[host], &mut self.users[index]);
            let still = user
                .frozen_since
                .as_mut()
                .map_or(Millis(0), |since| self.now.since(std::mem::replace(since, self.now)));
            let frozen = (std::mem::take(&mut user.frozen).plus(still).0 as f64 / 1e3).min(1.0);
            self.tally.user_seconds += 1.0;
            if machine.is_down {
                self.tally.lost_seconds += 1.0;
                self.tally.interruptions += f64::from(u8::from(!user.was_lost));
            } else {
                let slow = (-slack * (1.0 - machine.load.min(0.98)) / self.city.scenario.users.service_ms).exp();
                self.tally.late_seconds += frozen + (1.0 - frozen) * slow;
                self.tally.local_seconds += f64::from(u8::from(host == serving));
            }
            user.was_lost = machine.is_down;
        }
    }
}
