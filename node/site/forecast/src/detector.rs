//! Detects failures from gossip: peers that fall silent, engines that stop answering, and the observer's own isolation.
//!
//! A peer's silence is its failure only while the observer hears a majority of the sites that were up. If the observer loses
//! that majority, the failure is its own. With exactly half, as in a mesh of two, it logs nothing.
//!
//! Invariant: time in which the observer was stopped, suspended or cut off counts against no peer.

use std::collections::BTreeMap;

use godwit_protocol::{Millis, SiteId, Time};

use crate::log::{Failure, Kind, Log};

/// The planned stops of one site that are believed in an hour. A site could otherwise excuse every crash in advance.
const NOTICES_MAX: u32 = 10;
const HOUR: Millis = Millis(3_600_000);

/// A site's condition by its own announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// It can run containers.
    Working,
    /// Its container engine is missing or does not answer.
    EngineAbsent,
    /// It is about to stop as planned.
    Stopping,
    /// It owns no container, and sleeps or is drained.
    Idle,
}

/// The failure detector of one site.
#[derive(Debug)]
pub struct Detector {
    me: SiteId,
    stale: Millis,
    sites: BTreeMap<SiteId, Watched>,
    ticked: Time,
    /// The start of the observer's last blind interval, and its end once it is over.
    blind: (Time, Option<Time>),
}

/// A site that was heard since the observer started.
#[derive(Debug)]
struct Watched {
    heard: Time,
    condition: Condition,
    /// When the condition last changed.
    since: Time,
    /// Whether its engine was seen working. A site without any engine is not failing.
    has_engine: bool,
    /// Whether the present absence of its engine is in the log.
    is_engine_logged: bool,
    /// Whether its silence was logged or excused.
    is_gone: bool,
    /// The start of an hour, and the notices of a stop in it.
    notices: (Time, u32),
}

impl Detector {
    /// A detector for a site that was last alive at `stopped`. Peers gossip more often than every `stale`.
    #[must_use]
    pub const fn new(me: SiteId, stale: Millis, stopped: Time, now: Time) -> Self {
        Self { me, stale, sites: BTreeMap::new(), ticked: now, blind: (stopped, Some(now)) }
    }

    /// The silence after which a peer has failed. A cut link has by then made all other peers stale too.
    fn limit(&self) -> Millis {
        self.stale.plus(self.stale)
    }

    /// Notes gossip of a site, which may be the observer, with its condition if the gossip has one.
    /// Returns whether the log has changed.
    pub fn heard(&mut self, log: &mut Log, now: Time, site: SiteId, condition: Option<Condition>) -> bool {
        // A site that is back as soon as the observer is may have been back all the time.
        let is_prompt = self.blind.1.is_none_or(|end| now.since(end) <= self.limit());
        let back = if is_prompt { self.blind.0 } else { now };
        let watched = self.sites.entry(site).or_insert_with(|| Watched::new(now));
        watched.heard = now;
        let mut has_changed = std::mem::take(&mut watched.is_gone) && log.end(&site, Kind::Silent, back);
        let Some(condition) = condition else { return has_changed };
        if condition == Condition::Working && (!watched.has_engine || watched.is_engine_logged) {
            (watched.has_engine, watched.is_engine_logged) = (true, false);
            has_changed |= log.end(&site, Kind::Engine, now);
        }
        watched.change(now, condition);
        has_changed
    }

    /// Judges the silences. Call it a few times in `stale`. Returns whether the log has changed.
    pub fn tick(&mut self, log: &mut Log, now: Time) -> bool {
        let before = std::mem::replace(&mut self.ticked, now);
        if now.since(before) > self.stale {
            self.blind = (self.blind.1.map_or(self.blind.0, |_| before), Some(now));
        }
        self.judge_majority(log, now) | self.judge_peers(log, now) | self.judge_engines(log, now)
    }

    /// Stops watching the sites that are no members.
    pub fn retain(&mut self, is_member: impl Fn(&SiteId) -> bool) {
        self.sites.retain(|site, _| is_member(site));
    }

    fn judge_majority(&mut self, log: &mut Log, now: Time) -> bool {
        let (stale, limit) = (self.stale, self.limit());
        let is_expected = |(site, watched): &(&SiteId, &Watched)| {
            **site != self.me && !watched.is_gone && (now.since(watched.heard) <= stale || !watched.is_excused(stale))
        };
        let heard: Vec<Time> = self.sites.iter().filter(is_expected).map(|(_, watched)| watched.heard).collect();
        let (sites, silent) = (heard.len() + 1, heard.iter().filter(|at| now.since(**at) > stale));
        if 2 * silent.clone().count() < sites {
            self.blind.1.get_or_insert(now);
            // The log may have the failure from before a restart.
            return self.blind.1.is_some_and(|end| now.since(end) <= limit) && log.end(&self.me, Kind::Isolated, now);
        }
        let last = silent.max().copied().unwrap_or(now);
        // After a suspend all peers are stale, and have yet to get the time to be heard.
        if self.blind.1.is_some_and(|end| now.since(end) <= stale) {
            return false;
        }
        if self.blind.1.is_some() {
            self.blind = (last.max(self.blind.1.unwrap_or(last)), None);
        }
        let lost = heard.iter().filter(|at| now.since(self.blind.0.max(**at)) > limit).count();
        2 * lost > sites && log.record(Failure { site: self.me, kind: Kind::Isolated, start: self.blind.0, end: None })
    }

    fn judge_peers(&mut self, log: &mut Log, now: Time) -> bool {
        let Some(watching) = self.blind.1 else { return false };
        let (mut has_changed, limit) = (false, self.limit());
        for (site, watched) in self.sites.iter_mut().filter(|(site, watched)| **site != self.me && !watched.is_gone) {
            let start = watched.heard.max(watching);
            if now.since(start) > limit {
                watched.is_gone = true;
                has_changed |= !watched.is_excused(self.stale)
                    && log.record(Failure { site: *site, kind: Kind::Silent, start, end: None });
            }
        }
        has_changed
    }

    fn judge_engines(&mut self, log: &mut Log, now: Time) -> bool {
        let mut has_changed = false;
        for (site, watched) in &mut self.sites {
            // One missed answer of an engine is no failure.
            let has_lasted = watched.heard.min(now).since(watched.since).0 >= self.stale.0 / 3;
            if watched.condition == Condition::EngineAbsent
                && watched.has_engine
                && has_lasted
                && !watched.is_engine_logged
            {
                watched.is_engine_logged = true;
                has_changed |= log.record(Failure { site: *site, kind: Kind::Engine, start: watched.since, end: None });
            }
        }
        has_changed
    }
}

impl Watched {
    /// Gone, so that its first gossip ends a failure that was logged before the observer's restart.
    const fn new(now: Time) -> Self {
        Self {
            heard: now,
            condition: Condition::Working,
            since: now,
            has_engine: false,
            is_engine_logged: false,
            is_gone: true,
            notices: (now, 0),
        }
    }

    fn change(&mut self, now: Time, condition: Condition) {
        if condition == self.condition {
            return;
        }
        (self.condition, self.since) = (condition, now);
        if condition == Condition::Stopping {
            let (hour, count) = self.notices;
            self.notices = if now.since(hour) > HOUR { (now, 1) } else { (hour, count.saturating_add(1)) };
        }
    }

    /// Whether a silence is planned. A notice is void if the site goes on gossiping after it.
    fn is_excused(&self, stale: Millis) -> bool {
        match self.condition {
            Condition::Idle => true,
            Condition::Stopping => self.heard.since(self.since) <= stale && self.notices.1 <= NOTICES_MAX,
            Condition::Working | Condition::EngineAbsent => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Condition::{EngineAbsent, Idle, Stopping, Working};
    use super::*;

    const STALE: Millis = Millis(15_000);

    /// The observer is site 0. Site `n` gossips every 5 s, at the seconds whose remainder is `n`.
    struct Mesh {
        detector: Detector,
        log: Log,
        second: u64,
    }

    impl Mesh {
        fn of(peers: &[u8]) -> Self {
            let detector = Detector::new(SiteId([0; 32]), STALE, Time(0), Time(0));
            let mut mesh = Self { detector, log: Log::new(Time(0)), second: 0 };
            mesh.hears(100, peers);
            mesh
        }

        fn hears(&mut self, seconds: u64, peers: &[u8]) -> &mut Self {
            self.is_told(seconds, &peers.iter().chain(&[0]).map(|site| (*site, Working)).collect::<Vec<_>>())
        }

        fn is_told(&mut self, seconds: u64, sites: &[(u8, Condition)]) -> &mut Self {
            for _ in 0..seconds {
                let (now, before, mut has_changed) = (Time(self.second * 1000), self.log.clone(), false);
                for (site, condition) in sites.iter().filter(|(site, _)| u64::from(*site) % 5 == self.second % 5) {
                    has_changed |= self.detector.heard(&mut self.log, now, SiteId([*site; 32]), Some(*condition));
                }
                has_changed |= self.detector.tick(&mut self.log, now);
                assert_eq!(has_changed, self.log != before);
                self.second += 1;
            }
            self
        }

        /// Site, kind, and start and end in seconds.
        fn logged(&self) -> Vec<(u8, Kind, u64, Option<u64>)> {
            let row = |it: &Failure| (it.site.0[0], it.kind, it.start.0 / 1000, it.end.map(|end| end.0 / 1000));
            self.log.failures().iter().map(row).collect()
        }
    }

    #[test]
    fn a_peer_that_falls_silent_has_failed_from_its_last_gossip_to_its_next() {
        let mut mesh = Mesh::of(&[1, 2]);
        assert_eq!(mesh.hears(20, &[1]).hears(80, &[1, 2]).logged(), []);
        assert_eq!(mesh.hears(100, &[1]).logged(), [(2, Kind::Silent, 197, None)]);
        assert_eq!(mesh.hears(100, &[1, 2]).logged(), [(2, Kind::Silent, 197, Some(302))]);
    }

    #[test]
    fn an_observer_that_is_cut_off_logs_its_own_failure_and_blames_no_peer() {
        for on_its_side in [&[][..], &[4]] {
            let mut mesh = Mesh::of(&[1, 2, 3, 4]);
            let logged = mesh.hears(300, on_its_side).hears(100, &[1, 2, 3, 4]).logged();
            assert!(matches!(logged[..], [(0, Kind::Isolated, 96..=99, Some(401..=402))]), "{logged:?}");
        }
    }

    #[test]
    fn half_of_a_mesh_blames_nobody() {
        assert_eq!(Mesh::of(&[1]).hears(300, &[]).hears(100, &[1]).logged(), []);
        assert_eq!(Mesh::of(&[1, 2, 3]).hears(300, &[1]).hears(100, &[1, 2, 3]).logged(), []);
    }

    #[test]
    fn a_peer_that_stays_silent_after_the_observers_isolation_has_failed_from_then_on() {
        let logged = Mesh::of(&[1, 2, 3]).hears(300, &[]).hears(100, &[1, 2]).logged();
        assert_eq!(logged[1..], [(3, Kind::Silent, 402, None)]);
    }

    #[test]
    fn the_observers_suspend_is_nobodys_failure() {
        let mut mesh = Mesh::of(&[1, 2, 3]);
        mesh.second += 3_600;
        assert_eq!(mesh.hears(10, &[]).hears(100, &[1, 2, 3]).logged(), []);
    }

    #[test]
    fn a_peers_failure_does_not_grow_by_the_observers_own_stop() {
        let mut mesh = Mesh::of(&[1, 2, 3, 4]);
        mesh.hears(100, &[1, 2]);
        mesh.second = 5_000;
        mesh.detector = Detector::new(SiteId([0; 32]), STALE, Time(200_000), Time(5_000_000));
        let logged = mesh.hears(100, &[1, 2, 3]).hears(100, &[1, 2, 3, 4]).logged();
        assert_eq!(logged, [(3, Kind::Silent, 98, Some(200)), (4, Kind::Silent, 99, Some(5_104))]);
    }

    #[test]
    fn planned_stops_and_sleep_are_no_failures_of_anybody() {
        let mut mesh = Mesh::of(&[1, 2, 3]);
        mesh.is_told(5, &[(1, Stopping), (2, Stopping), (3, Idle)]);
        assert_eq!(mesh.hears(300, &[]).hears(100, &[1, 2, 3]).logged(), []);
    }

    #[test]
    fn a_site_cannot_excuse_its_crashes_in_advance() {
        let mut always = Mesh::of(&[1, 2]);
        always.is_told(60, &[(1, Working), (2, Stopping)]);
        let mut often = Mesh::of(&[1, 2]);
        for _ in 0..=NOTICES_MAX {
            often.hears(5, &[1, 2]).is_told(5, &[(1, Working), (2, Stopping)]);
        }
        for mut mesh in [always, often] {
            assert!(matches!(mesh.hears(60, &[1]).logged()[..], [(2, Kind::Silent, _, None)]));
        }
    }

    #[test]
    fn an_engine_has_failed_only_if_it_worked_before_and_stays_away() {
        let mut mesh = Mesh::of(&[1]);
        mesh.is_told(5, &[(0, Working), (1, EngineAbsent)]).hears(5, &[1]);
        mesh.is_told(90, &[(0, EngineAbsent), (1, EngineAbsent), (2, EngineAbsent)]);
        let logged = mesh.is_told(10, &[(0, Working), (1, EngineAbsent), (2, EngineAbsent)]).logged();
        assert_eq!(logged, [(0, Kind::Engine, 110, Some(200)), (1, Kind::Engine, 111, None)]);
    }
}
