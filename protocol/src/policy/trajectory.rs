//! Predicts a client's next site from the trend of its signals, and from its course among the sites' positions.
//!
//! Signals are filtered by least-squares lines. A slope counts only if it stands out from the noise around its line, so a
//! client that does not move has no next site, however close to a cell's edge it is.

use alloc::collections::VecDeque;
use core::cmp::Reverse;

use crate::id::SiteId;
use crate::report::Report;
use crate::units::{Dbm, Millis, Time};
use crate::vehicle::{Fix, Position};

/// The short window follows turns; the long one finds slow trends in noise.
const SHORT: Millis = Millis(4_000);
const LONG: Millis = Millis(8_000);

/// Closer samples are dropped, which bounds a window's length.
const SPACING: Millis = Millis(100);

/// A line needs this many samples over this time.
const FEWEST: i128 = 4;
const LEAST_SPAN: Millis = Millis(1_500);

/// The least slope of a trend, in thousandths of a dB per second. One rounding step in the short window stays below it.
const LEAST_SLOPE: i128 = 500;

/// A trend's slope is at least five times its standard error: `t² >= 25 + 1000 / f²` with `f` degrees of freedom. The second
/// term covers the wide tails of Student's distribution for few samples.
const T_SQUARED: i128 = 25;
const FEW_SAMPLES: i128 = 1_000;

/// Predictions reach this far. Signals rise faster near a site, so a line overestimates the time.
const SIGNAL_HORIZON: Millis = Millis(20_000);
const COURSE_HORIZON: Millis = Millis(10_000);

/// A course needs about 8 m within the short window, more than a receiver's jitter. In 10^-7 degrees of latitude.
const LEAST_WAY: i128 = 720;

/// A client's next site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prediction {
    /// The site.
    pub site: SiteId,
    /// The time from the last sample until that site serves the client better.
    pub eta: Millis,
}

/// A client's recent reports and fixes, oldest first. All times are by the client's clock.
#[derive(Clone, Debug, Default)]
pub struct Trajectory {
    reports: VecDeque<Report>,
    fixes: VecDeque<Fix>,
}

/// A least-squares line, in thousandths of a dB.
#[derive(Clone, Copy, Debug)]
struct Line {
    /// At the last report.
    level: i128,
    /// Per second.
    slope: i128,
    is_trend: bool,
}

impl Trajectory {
    /// Adds a report.
    pub fn observe(&mut self, report: &Report) {
        push(&mut self.reports, report.clone(), LONG, |report| report.at);
    }

    /// The position of the last fix.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.fixes.back().map(|fix| fix.position)
    }

    /// Adds a fix.
    pub fn locate(&mut self, fix: Fix) {
        push(&mut self.fixes, fix, SHORT, |fix| fix.at);
    }

    /// Whether the filtered signal of `to` exceeds that of `from` by the margin. None if there are too few reports.
    #[must_use]
    pub fn gains(&self, from: &SiteId, to: &SiteId, margin: Dbm) -> Option<bool> {
        self.line(SHORT, |report| lead(report, from, to)).map(|line| line.level >= i128::from(margin.0) * 1_000)
    }

    /// The site whose signal will first overtake that of `from`.
    #[must_use]
    pub fn next_by_signals(&self, from: &SiteId, is_member: impl Fn(&SiteId) -> bool) -> Option<Prediction> {
        let heard = self.reports.back()?.signals.iter().filter(|heard| heard.site != *from && is_member(&heard.site));
        let etas = heard.filter_map(|heard| Some((self.eta(from, &heard.site)?, Reverse(heard.dbm), heard.site)));
        etas.min().filter(|(eta, ..)| *eta <= SIGNAL_HORIZON).map(|(eta, _, site)| Prediction { site, eta })
    }

    /// The site that will first be nearer than `from`, if the client keeps its course and speed.
    #[must_use]
    pub fn next_by_course(
        &self,
        from: Position,
        sites: impl Iterator<Item = (SiteId, Position)>,
    ) -> Option<Prediction> {
        let (first, last) = (self.fixes.front()?, self.fixes.back()?);
        let (behind, took) = (offset(last.position, first.position), i128::from(last.at.since(first.at).0));
        if dot(behind, behind) < LEAST_WAY * LEAST_WAY {
            return None;
        }
        let here = offset(last.position, from);
        let etas = sites.filter_map(|(site, position)| {
            // The course crosses the perpendicular bisector of the two sites.
            let there = offset(last.position, position);
            let closing = 2 * (dot(behind, here) - dot(behind, there));
            let distance = dot(there, there);
            (closing > 0).then(|| (millis((distance - dot(here, here)) * took / closing), distance, site))
        });
        etas.min().filter(|(eta, ..)| *eta <= COURSE_HORIZON).map(|(eta, _, site)| Prediction { site, eta })
    }

    fn eta(&self, from: &SiteId, to: &SiteId) -> Option<Millis> {
        let own = self.trend(|report| report.signal(to).map(|dbm| i64::from(dbm.0))).filter(|own| own.slope > 0)?;
        let Some(lead) = self.trend(|report| lead(report, from, to)) else {
            return (own.is_trend && self.reports.back()?.signal(from).is_none()).then_some(Millis(0));
        };
        // While both signals rise their lines do not cross, but they will meet about halfway between their levels.
        let halfway = own.is_trend.then_some(2 * own.slope);
        let closing = (lead.is_trend && lead.slope > 0).then_some(lead.slope);
        halfway.max(closing).map(|slope| millis(-lead.level * 1_000 / slope))
    }

    /// The line of the short window, with the long window's slope if only that is a trend.
    fn trend(&self, value: impl Fn(&Report) -> Option<i64>) -> Option<Line> {
        let (short, long) = (self.line(SHORT, &value), self.line(LONG, &value));
        match (short, long) {
            (Some(short), Some(long)) if !short.is_trend && long.is_trend => Some(Line { level: short.level, ..long }),
            _ => short.or(long),
        }
    }

    fn line(&self, window: Millis, value: impl Fn(&Report) -> Option<i64>) -> Option<Line> {
        let last = self.reports.back()?.at;
        let (mut span, mut sums) = (Millis(0), [0_i64; 6]);
        for report in self.reports.iter().rev().take_while(|report| last.since(report.at) <= window) {
            let Some(y) = value(report) else { continue };
            span = last.since(report.at);
            let t = -i64::try_from(span.0).ok()?;
            for (sum, term) in sums.iter_mut().zip([1, t, y, t * t, t * y, y * y]) {
                *sum += term;
            }
        }
        let [n, t, y, tt, ty, yy] = sums.map(i128::from);
        if n < FEWEST || span < LEAST_SPAN {
            return None;
        }
        // Samples have different times, so `tt` is positive.
        let (tt, ty, yy) = (n * tt - t * t, n * ty - t * y, n * yy - y * y);
        let slope = ty * 1_000_000 / tt;
        let stands_out = (n - 2) * ty * ty >= (T_SQUARED + FEW_SAMPLES / (n - 2).pow(2)) * (tt * yy - ty * ty);
        Some(Line {
            level: (y * 1_000 - slope * t / 1_000) / n,
            slope,
            is_trend: stands_out && slope.abs() >= LEAST_SLOPE,
        })
    }
}

/// Appends a sample and drops those outside the window. A clock that went back starts a new window.
fn push<T>(samples: &mut VecDeque<T>, sample: T, window: Millis, time: impl Fn(&T) -> Time) {
    let at = time(&sample);
    match samples.back().map(&time) {
        Some(last) if at < last => samples.clear(),
        Some(last) if at.since(last) < SPACING => return,
        _ => {}
    }
    samples.retain(|old| at.since(time(old)) <= window);
    samples.push_back(sample);
}

/// By how many dB `to` is stronger than `from`.
fn lead(report: &Report, from: &SiteId, to: &SiteId) -> Option<i64> {
    Some(i64::from(report.signal(to)?.0) - i64::from(report.signal(from)?.0))
}

fn millis(ms: i128) -> Millis {
    Millis(u64::try_from(ms.max(0)).unwrap_or(u64::MAX))
}

/// East and north of `origin` on its tangent plane, in 10^-7 degrees of latitude.
fn offset(origin: Position, to: Position) -> [i128; 2] {
    const HALF_TURN: i128 = 1_800_000_000;
    let east = (i128::from(to.lon_e7) - i128::from(origin.lon_e7) + HALF_TURN).rem_euclid(2 * HALF_TURN) - HALF_TURN;
    // Bhaskara's approximation of the cosine, in tenths of a degree; its error is below 0.002.
    let square = i128::from(origin.lat_e7 / 1_000_000).pow(2);
    [east * (3_240_000 - 4 * square) / (3_240_000 + square), i128::from(to.lat_e7) - i128::from(origin.lat_e7)]
}

const fn dot(a: [i128; 2], b: [i128; 2]) -> i128 {
    a[0] * b[0] + a[1] * b[1]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounded::List;
    use crate::report::Signal;

    fn site(n: u8) -> SiteId {
        SiteId([n; 32])
    }

    fn report(ms: u64, signals: [i16; 4]) -> Report {
        let signals = (0..).zip(signals).map(|(n, dbm)| Signal { site: site(n), dbm: Dbm(dbm) });
        Report { sequence: ms, at: Time(ms), signals: List::first(signals) }
    }

    /// Uniform from `-most` to `most`.
    fn noise(state: &mut u64, most: u8) -> i16 {
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        i16::try_from((*state >> 33) % (2 * u64::from(most) + 1)).unwrap() - i16::from(most)
    }

    /// Path loss with exponent 3 of site `n`, 20 m beside a road on which a site comes every 12 s and 150 m.
    fn path_loss(ms: u64, n: u8) -> i16 {
        let metres = u128::from((ms / 80).abs_diff(150 * u64::from(n)));
        let square = metres * metres + 400;
        // 15 log10(x) is 4.5 log2(x).
        -20 - i16::try_from((square.pow(6).ilog2() * 3) / 4).unwrap()
    }

    #[test]
    fn the_next_cell_is_predicted_seconds_ahead_from_signals_alone() {
        for (interval, most, ahead) in [(250, 0, 7_000), (1_000, 0, 6_000), (250, 2, 4_000)] {
            let (mut trajectory, mut state) = (Trajectory::default(), 1);
            // Site 1 serves from 6 s to 18 s.
            let first = (0..18_000).step_by(interval).find_map(|ms| {
                trajectory.observe(&report(ms, [0, 1, 2, 3].map(|n| path_loss(ms, n) + noise(&mut state, most))));
                Some((ms, trajectory.next_by_signals(&site(1), |_| ms >= 6_000)?.site))
            });
            let (ms, next) = first.expect("a prediction");
            assert_eq!(next, site(2), "every {interval} ms with noise {most}");
            assert!(ms + ahead <= 18_000, "at {ms}, every {interval} ms with noise {most}");
        }
    }

    #[test]
    fn noise_at_an_edge_predicts_nothing() {
        let (mut trajectory, mut state) = (Trajectory::default(), 7);
        for ms in (0..120_000).step_by(250) {
            trajectory.observe(&report(ms, [-80, -80, -95, -110].map(|dbm| dbm + noise(&mut state, 4))));
            assert_eq!(trajectory.next_by_signals(&site(0), |_| true), None, "at {ms}");
        }
    }

    #[test]
    fn a_course_names_the_site_ahead_and_the_time_to_its_edge() {
        let at = |north: i32, east: i32| Position { lat_e7: 600_000_000 + north * 90, lon_e7: east * 180 };
        let sites = [(site(1), at(0, 150)), (site(2), at(150, 0)), (site(3), at(0, -150)), (site(4), at(0, 300))];
        let next = |from: Position, to: Position| {
            let mut trajectory = Trajectory::default();
            trajectory.locate(Fix { sequence: 1, at: Time(0), position: from });
            trajectory.locate(Fix { sequence: 2, at: Time(2_000), position: to });
            trajectory.next_by_course(at(0, 0), sites.into_iter()).map(|next| (next.site, (next.eta.0 + 50) / 100))
        };
        assert_eq!(next(at(0, -25), at(0, 0)), Some((site(1), 60)));
        assert_eq!(next(at(0, 0), at(25, 0)), Some((site(2), 40)));
        assert_eq!(next(at(0, 70), at(0, 73)), None, "jitter at the edge");
        assert_eq!(next(at(0, -70), at(0, -60)), None, "beyond the horizon");
    }

    #[test]
    fn a_flood_of_extreme_samples_is_bounded_and_does_not_overflow() {
        let mut trajectory = Trajectory::default();
        for ms in (u64::MAX - 20_000..u64::MAX).step_by(7) {
            let (dbm, degrees) = if ms % 2 == 0 { (i16::MAX, i32::MAX) } else { (i16::MIN, i32::MIN) };
            let position = Position { lat_e7: degrees, lon_e7: degrees };
            trajectory.observe(&report(ms, [dbm, !dbm, dbm, 0]));
            trajectory.locate(Fix { sequence: ms, at: Time(ms), position });
            assert_eq!(trajectory.next_by_signals(&site(0), |_| true), None);
            assert_eq!(trajectory.next_by_course(position, [(site(1), position)].into_iter()), None);
        }
        assert!(trajectory.reports.len() <= 81 && trajectory.fixes.len() <= 41);
        trajectory.observe(&report(0, [0; 4]));
        assert_eq!(trajectory.reports.len(), 1, "its clock went back");
    }
}
