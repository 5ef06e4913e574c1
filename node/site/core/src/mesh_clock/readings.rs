//! Keeps the readings of other sites' clocks, and decides whom to ask and which time to use. All values are in ms.
//!
//! A clock is kept as its *base*: its time minus this machine's uptime. That stays constant until the clock steps or drifts.
//!
//! Invariant: knows nothing of sockets, disks or clocks.

use std::collections::BTreeMap;

use godwit_ledger::mesh_time::agreed_offset;
use godwit_protocol::{Millis, SiteId};

/// The interval between two readings of one validator. Clocks that differ by 100 ppm drift 60 ms apart in it.
const PERIOD: i64 = 600_000;

/// A reading outlasts one that is missed.
const LIFETIME: i64 = PERIOD * 5 / 2;

/// The delay after a first failure. It doubles with each further one, up to [`PERIOD`].
const RETRY: i64 = 2_000;

/// The shortest interval between two questions to one validator.
const SPACING: i64 = 1_000;

/// An answer with a longer round trip is discarded, unless the clock bound is longer still. A satellite link stays below it.
const ROUND_TRIP_MAX: i64 = 1_000;

/// The least difference that counts, however small the clock bound is.
const TOLERANCE_MIN: i64 = 20;

/// This machine's clocks at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub uptime: i64,
    pub system: i64,
    /// The base of the mesh's time; `None` while the system clock is used.
    pub base: Option<i64>,
}

impl Moment {
    const fn system_base(self) -> i64 {
        self.system - self.uptime
    }

    fn mesh_base(self) -> i64 {
        self.base.unwrap_or(self.system_base())
    }
}

/// Another site's system clock.
#[derive(Clone, Copy, Debug)]
struct Reading {
    base: i64,
    /// The most by which `base` can be wrong.
    error: i64,
    /// The uptime at which it was read.
    at: i64,
}

impl Reading {
    const fn differs(&self, base: i64, tolerance: i64) -> bool {
        (self.base - base).abs() > tolerance + self.error
    }
}

/// Another validator. `asked` and `due` are uptimes.
#[derive(Debug, Default)]
struct Validator {
    reading: Option<Reading>,
    asked: i64,
    due: i64,
    failures: u32,
}

/// The clocks that differ. A positive value means that the clock is ahead.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// This site's system clock against the mesh's time, if the site does not use it.
    pub own: Option<i64>,
    /// Validators against this site's system clock, while no majority agrees.
    pub disputed: Vec<(SiteId, i64)>,
    /// Sites that have asked this validator, against the mesh's time.
    pub askers: Vec<(SiteId, i64)>,
}

pub(super) struct Readings {
    me: SiteId,
    bound: i64,
    is_validator: bool,
    others: BTreeMap<SiteId, Validator>,
    /// Only members can ask, so the ledger bounds their number.
    askers: BTreeMap<SiteId, Reading>,
    /// The system clock's base at the last call of [`Self::advance`].
    system_base: i64,
}

impl Readings {
    pub fn new(me: SiteId, bound: Millis, now: Moment) -> Self {
        let (others, askers) = Default::default();
        Self { me, bound: bound.0.cast_signed(), is_validator: false, others, askers, system_base: now.system_base() }
    }

    /// The difference up to which the system clock is used. Two sites that are off by this much are well within the bound.
    fn tolerance(&self) -> i64 {
        (self.bound / 4).max(TOLERANCE_MIN)
    }

    fn readings(&self) -> impl Iterator<Item = (SiteId, Reading)> {
        self.others.iter().filter_map(|(site, other)| Some((*site, other.reading?)))
    }

    /// Follows the validator set, and drops old readings. Returns whether the system clock has stepped.
    pub fn advance(&mut self, validators: &[SiteId], now: Moment) -> bool {
        let (me, is_old) = (self.me, |reading: &mut Reading| now.uptime - reading.at > LIFETIME);
        self.is_validator = validators.contains(&me);
        self.askers.retain(|_, reading| !is_old(reading));
        self.others.retain(|site, _| validators.contains(site));
        let before = std::mem::replace(&mut self.system_base, now.system_base());
        let has_stepped = (now.system_base() - before).abs() > self.tolerance();
        for site in validators.iter().filter(|site| **site != me) {
            let other = self.others.entry(*site).or_default();
            other.reading.take_if(is_old);
            if has_stepped {
                // The same time service may have stepped the validators' clocks too.
                *other = Validator::default();
            }
        }
        has_stepped
    }

    /// Returns the validators to ask now, and schedules each again as if it will not answer.
    ///
    /// A large mesh has validators that are reachable and not connected. One is dialled for a first reading, and the others only
    /// while some reading differs from this site's time.
    pub fn take_due(
        &mut self,
        now: Moment,
        is_connected: impl Fn(&SiteId) -> bool,
        is_reachable: impl Fn(&SiteId) -> bool,
    ) -> Vec<SiteId> {
        let has_doubt = self.readings().any(|(_, reading)| reading.differs(now.mesh_base(), self.tolerance()));
        let is_unaided = self.readings().next().is_none() && !self.others.keys().any(&is_connected);
        let first = is_unaided.then(|| usize::from(self.me.0[0]) % self.others.len().max(1));
        let mut due = Vec::new();
        for (seat, (site, other)) in self.others.iter_mut().enumerate() {
            let may_dial = (has_doubt || first == Some(seat)) && is_reachable(site);
            if other.due <= now.uptime && (may_dial || is_connected(site)) {
                other.asked = now.uptime;
                other.due = now.uptime + (RETRY << other.failures.min(16)).min(PERIOD);
                other.failures = other.failures.saturating_add(1);
                due.push(*site);
            }
        }
        due
    }

    /// Makes a validator due. Returns whether the site is one.
    pub fn hurry(&mut self, site: &SiteId) -> bool {
        let Some(other) = self.others.get_mut(site) else { return false };
        (other.due, other.failures) = (other.due.min(other.asked + SPACING), 0);
        true
    }

    /// Asks a validator again only after a whole period.
    pub fn postpone(&mut self, site: &SiteId, uptime: i64) {
        if let Some(other) = self.others.get_mut(site) {
            (other.due, other.failures) = (uptime + PERIOD, 0);
        }
    }

    /// Takes a validator's answer, which has arrived at the uptime `at`.
    pub fn answered(&mut self, site: &SiteId, time: i64, round_trip: i64, at: i64) {
        if round_trip <= ROUND_TRIP_MAX.max(self.bound)
            && let Some(other) = self.others.get_mut(site)
        {
            let error = round_trip / 2;
            other.reading = Some(Reading { base: time + error - at, error, at });
            self.postpone(site, at);
        }
    }

    /// Takes the clock in a site's question. Its delay is unknown, so it never counts for the time.
    pub fn asked_by(&mut self, site: SiteId, time: i64, now: Moment) {
        let base = time - now.uptime;
        self.askers.insert(site, Reading { base, error: ROUND_TRIP_MAX, at: now.uptime });
        let known = self.others.get(&site).and_then(|other| other.reading);
        if known.is_some_and(|known| known.differs(base, self.bound)) {
            self.hurry(&site);
        }
    }

    /// The time on which a majority of the validators agrees.
    fn agreed(&self, now: Moment) -> Option<Reading> {
        let offsets = self.readings().map(|(_, reading)| reading.base - now.system_base());
        let offsets: Vec<i64> = offsets.chain(self.is_validator.then_some(0)).collect();
        let validators = self.others.len() + usize::from(self.is_validator);
        let base = now.system_base() + agreed_offset(validators, Millis(self.bound.unsigned_abs()), &offsets)?;
        let group = self.readings().filter(|(_, reading)| (reading.base - base).abs() <= self.bound);
        Some(Reading { base, error: group.map(|(_, reading)| reading.error).max().unwrap_or(0), at: now.uptime })
    }

    /// Whether a majority of the validators agrees with the time that this site uses.
    pub fn is_confirmed(&self, now: Moment) -> bool {
        self.agreed(now).is_some_and(|agreed| !agreed.differs(now.mesh_base(), self.tolerance()))
    }

    /// The base that the mesh's time should have; `None` for the system clock.
    pub fn base(&self, now: Moment) -> Option<i64> {
        let agreed = self.agreed(now).unwrap_or(Reading { base: now.mesh_base(), error: 0, at: now.uptime });
        let (tolerance, half) = (self.tolerance(), self.tolerance() / 2);
        match now.base {
            None => agreed.differs(now.system_base(), tolerance).then_some(agreed.base),
            // The way back needs a smaller difference, whatever the error is, so that the time does not flap.
            Some(_) if (agreed.base - now.system_base()).abs() <= half + agreed.error.min(half) => None,
            Some(base) => Some(if agreed.differs(base, half) { agreed.base } else { base }),
        }
    }

    pub fn differences(&self, now: Moment) -> Differences {
        let against = |base: i64| {
            move |(site, reading): (SiteId, Reading)| {
                reading.differs(base, self.bound).then_some((site, reading.base - base))
            }
        };
        let mut found = Differences { own: now.base.map(|base| now.system_base() - base), ..Differences::default() };
        if self.agreed(now).is_none() {
            found.disputed = self.readings().filter_map(against(now.system_base())).collect();
        }
        if self.is_validator {
            let is_named = |site: &SiteId| found.disputed.iter().any(|(named, _)| named == site);
            let askers = self.askers.iter().map(|(site, reading)| (*site, *reading));
            found.askers = askers.filter(|(site, _)| !is_named(site)).filter_map(against(now.mesh_base())).collect();
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::site;

    use super::*;

    /// The base of a clock that is right.
    const RIGHT: i64 = 1_800_000_000_000;
    const TEN_MINUTES: i64 = 600_000;

    /// Site 0, with these validators and a system clock that is `ahead`.
    struct Case {
        readings: Readings,
        validators: Vec<SiteId>,
        now: Moment,
    }

    impl Case {
        fn new(validators: &[u8], ahead: i64) -> Self {
            let now = Moment { uptime: 5_000, system: RIGHT + 5_000 + ahead, base: None };
            let validators = validators.iter().map(|number| site(*number)).collect();
            let mut case = Self { readings: Readings::new(site(0), Millis(500), now), validators, now };
            case.pass(0, 0);
            case
        }

        /// Lets time pass and steps the system clock. Returns by how much the site's time is then wrong, if it is not that clock.
        fn pass(&mut self, span: i64, step: i64) -> Option<i64> {
            self.now.uptime += span;
            self.now.system += span + step;
            assert_eq!(self.readings.advance(&self.validators, self.now), step != 0);
            self.now.base = self.readings.base(self.now);
            self.now.base.map(|base| base - RIGHT)
        }

        fn answer(&mut self, from: u8, ahead: i64, round_trip: i64) -> Option<i64> {
            let time = RIGHT + self.now.uptime + ahead - round_trip / 2;
            self.readings.answered(&site(from), time, round_trip, self.now.uptime);
            self.pass(0, 0)
        }

        fn asked_by(&mut self, from: u8, ahead: i64) {
            self.readings.asked_by(site(from), RIGHT + self.now.uptime + ahead, self.now);
        }

        fn due(&mut self, are_connected: bool) -> usize {
            self.readings.take_due(self.now, |_| are_connected, |_| true).len()
        }
    }

    #[test]
    fn a_member_takes_the_time_of_a_majority_and_keeps_it_through_steps_and_silence() {
        let mut case = Case::new(&[1, 2, 3], -TEN_MINUTES);
        assert_eq!([case.answer(1, 0, 10), case.answer(2, 0, 10)], [None, Some(0)]);
        assert_eq!(case.readings.differences(case.now).own, Some(-TEN_MINUTES));
        assert_eq!([case.pass(1_000, 2 * TEN_MINUTES), case.pass(2 * LIFETIME, 0)], [Some(0); 2]);
        assert_eq!(case.pass(1_000, -TEN_MINUTES), None, "the system clock is right again");
    }

    #[test]
    fn the_system_clock_is_left_at_a_larger_difference_than_it_is_taken_back() {
        let mut case = Case::new(&[1], 0);
        let times = [100, 200, 180, 100, 50].map(|ahead| case.answer(1, ahead, 0));
        assert_eq!(times, [None, Some(200), Some(200), Some(100), None]);
    }

    #[test]
    fn a_round_trip_is_allowed_for_and_a_long_one_is_discarded() {
        let mut case = Case::new(&[1], 0);
        assert_eq!([case.answer(1, 400, 600), case.answer(1, TEN_MINUTES, 1_200)], [None; 2]);
        assert_eq!(case.answer(1, 500, 600), Some(500));
    }

    #[test]
    fn a_validator_follows_other_validators_and_only_names_members() {
        let mut sole = Case::new(&[0], 0);
        sole.asked_by(1, TEN_MINUTES);
        sole.asked_by(2, -300);
        assert_eq!([sole.answer(1, TEN_MINUTES, 0), sole.answer(2, TEN_MINUTES, 0)], [None; 2]);
        assert_eq!(sole.readings.differences(sole.now).askers, [(site(1), TEN_MINUTES)]);

        let mut wrong = Case::new(&[0, 1, 2], TEN_MINUTES);
        assert_eq!(wrong.answer(1, 0, 0), None);
        assert_eq!(wrong.readings.differences(wrong.now).disputed, [(site(1), -TEN_MINUTES)]);
        assert_eq!(wrong.answer(2, 0, 0), Some(0));
        let expected = Differences { own: Some(TEN_MINUTES), ..Differences::default() };
        assert_eq!(wrong.readings.differences(wrong.now), expected);
    }

    #[test]
    fn a_validator_is_asked_seldom_unless_either_clock_has_stepped() {
        let mut case = Case::new(&[1], 0);
        assert_eq!([case.due(true), case.due(true)], [1, 0]);
        case.answer(1, 0, 0);
        case.pass(PERIOD - 1, 0);
        case.asked_by(1, -100);
        assert_eq!(case.due(true), 0);
        case.asked_by(1, TEN_MINUTES);
        assert_eq!(case.due(true), 1);
        case.answer(1, 0, 0);
        case.pass(1_000, 3_000);
        assert_eq!(case.due(true), 1);
    }

    #[test]
    fn a_member_of_a_large_mesh_dials_all_validators_only_if_a_clock_differs() {
        for (ahead, dialled) in [(0, 0), (TEN_MINUTES, 3)] {
            let mut case = Case::new(&[1, 2, 3, 4], ahead);
            let first = case.readings.take_due(case.now, |_| false, |_| true);
            let [first] = first[..] else { panic!("{first:?}") };
            case.readings.answered(&first, RIGHT + case.now.uptime, 0, case.now.uptime);
            assert_eq!(case.due(false), dialled);
        }
    }
}
