//! *Client mobility*: a container follows its client when the serving site's signal is weak and another's is better.

use super::Limits;
use crate::id::SiteId;
use crate::report::Report;
use crate::units::{Dbm, Millis, Time};

/// A report older than this moves nothing.
pub const FRESH: Millis = Millis(10_000);

/// The longest time for which an offer ahead of time waits for its client.
pub const LONGEST_WAIT: Millis = Millis(60_000);

/// The reason in the `Abort` of a waiting offer whose client went elsewhere or did not come.
pub const TURNED: &str = "the client did not come to the predicted site";

/// The reason in the `Abort` of a waiting offer that yields to an operator, a drain or an overload.
pub const DISPLACED: &str = "an operator, a drain or an overload takes precedence";

/// How a site's containers follow their clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mobility {
    /// Only after a report of a weak signal.
    #[default]
    Reactive,
    /// Also ahead of time, and to the site that a client attaches to.
    Predictive,
    /// Not at all.
    Off,
}

/// What a site that the client does not hear counts as.
const UNHEARD: Dbm = Dbm(-200);

/// Whether the client hears one site better than another by the margin, as it does any if it no longer hears the other.
#[must_use]
pub fn gains(report: &Report, from: &SiteId, to: &SiteId, limits: &Limits) -> bool {
    let heard = |site| report.signal(site).unwrap_or(UNHEARD);
    heard(to) >= heard(from).plus(limits.margin)
}

/// Whether the client is better served elsewhere: its signal here is below the limit, and better by the margin there.
#[must_use]
pub fn leaves(now: Time, me: &SiteId, report: &Report, limits: &Limits, is_member: impl Fn(&SiteId) -> bool) -> bool {
    let here = report.signal(me).unwrap_or(UNHEARD);
    let mut others = report.signals.iter().map(|signal| &signal.site).filter(|site| *site != me && is_member(site));
    // A client's clock may be ahead of this one.
    let is_fresh = now.since(report.at).max(report.at.since(now)) <= FRESH;
    is_fresh && here < limits.signal && others.any(|site| gains(report, me, site, limits))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bounded::List;
    use crate::report::Signal;

    const HERE: SiteId = SiteId([1; 32]);
    const THERE: SiteId = SiteId([2; 32]);
    const STRANGER: SiteId = SiteId([9; 32]);

    #[test]
    fn a_container_follows_only_a_weak_fresh_and_clearly_worse_signal_to_a_member() {
        type Case = (&'static str, u64, &'static [(SiteId, i16)], bool);
        let cases: [Case; 7] = [
            ("weak here, strong there", 0, &[(HERE, -100), (THERE, -70)], true),
            ("not heard here", 0, &[(THERE, -70)], true),
            ("strong here", 0, &[(HERE, -80), (THERE, -50)], false),
            ("not better by the margin", 0, &[(HERE, -100), (THERE, -95)], false),
            ("better by just the margin", 0, &[(HERE, -100), (THERE, -94)], true),
            ("only a stranger is better", 0, &[(HERE, -100), (STRANGER, -50)], false),
            ("stale", 10_001, &[(HERE, -100), (THERE, -70)], false),
        ];
        for (what, age, signals, expected) in cases {
            let signals = List::first(signals.iter().map(|&(site, dbm)| Signal { site, dbm: Dbm(dbm) }));
            let report = Report { sequence: 1, at: Time(1_000), signals };
            let leaves = leaves(Time(1_000 + age), &HERE, &report, &Limits::default(), |site| *site == THERE);
            assert_eq!(leaves, expected, "{what}");
        }
    }

    #[test]
    fn a_report_from_far_ahead_moves_nothing() {
        let signals = List::first([(HERE, -100), (THERE, -70)].map(|(site, dbm)| Signal { site, dbm: Dbm(dbm) }));
        let report = Report { sequence: 1, at: Time(20_000), signals };
        let leaves = |now| leaves(Time(now), &HERE, &report, &Limits::default(), |site| *site == THERE);
        assert!(leaves(10_000) && !leaves(9_999));
    }
}
