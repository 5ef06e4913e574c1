//! The counts of one run, the metrics that are derived from them, and their confidence intervals.

use serde::Serialize;

/// The sums of one run. A user sends requests at a constant rate, so its seconds stand for them.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Tally {
    pub(super) seconds: f64,
    pub(super) user_seconds: f64,
    pub(super) late_seconds: f64,
    pub(super) lost_seconds: f64,
    pub(super) local_seconds: f64,
    pub(super) interruptions: f64,
    pub(super) moves: f64,
    pub(super) ping_pongs: f64,
    pub(super) bytes: f64,
    pub(super) site_seconds: f64,
    pub(super) red_seconds: f64,
    pub(super) joules: f64,
    pub(super) overcommitments: f64,
}

/// One column of the comparison.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Its key in JSON.
    pub key: &'static str,
    /// Its heading, with the unit.
    pub title: &'static str,
    pub(super) decimals: usize,
    pub(super) more_is_better: bool,
    pub(super) of: fn(&Tally) -> f64,
}

const fn metric(key: &'static str, title: &'static str, decimals: usize, of: fn(&Tally) -> f64) -> Metric {
    Metric { key, title, decimals, more_is_better: false, of }
}

/// All metrics. The first two judge the default policy.
pub const METRICS: [Metric; 10] = [
    metric("late_percent", "late, %", 2, |it| 100.0 * it.late_seconds / it.user_seconds.max(1.0)),
    Metric {
        more_is_better: true,
        ..metric("local_percent", "served locally, %", 1, |it| 100.0 * it.local_seconds / it.user_seconds.max(1.0))
    },
    metric("lost_percent", "lost, %", 2, |it| 100.0 * it.lost_seconds / it.user_seconds.max(1.0)),
    metric("interruptions_per_hour", "interruptions per user and hour", 1, |it| {
        3_600.0 * it.interruptions / it.user_seconds.max(1.0)
    }),
    metric("moves", "moves", 0, |it| it.moves),
    metric("gigabytes", "GB sent", 0, |it| it.bytes / 1e9),
    metric("red_percent", "time red, %", 1, |it| 100.0 * it.red_seconds / it.site_seconds.max(1.0)),
    metric("ping_pongs", "ping-pongs", 0, |it| it.ping_pongs),
    metric("kilowatts", "power, kW", 2, |it| it.joules / it.seconds / 1e3),
    metric("overcommitments", "overcommitments", 0, |it| it.overcommitments),
];

/// Student's t for 95 %, from one degree of freedom on.
const T_95: [f64; 10] = [12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228];

/// A mean over seeds, with half the width of its 95 % confidence interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Interval {
    /// The mean.
    pub mean: f64,
    /// 0 for a single seed.
    pub margin: f64,
}

impl Interval {
    pub(super) fn of(values: &[f64]) -> Self {
        let (count, freedom) = (values.len() as f64, values.len().saturating_sub(1));
        let mean = values.iter().sum::<f64>() / count;
        if freedom == 0 {
            return Self { mean, margin: 0.0 };
        }
        let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / freedom as f64;
        // Beyond the table, this approximation is within 1 %.
        let t = T_95.get(freedom - 1).copied().unwrap_or(1.96 + 2.6 / freedom as f64);
        Self { mean, margin: t * (variance / count).sqrt() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_is_the_textbooks() {
        let Interval { mean, margin } = Interval::of(&[1.0, 2.0, 3.0, 4.0, 5.0]);
        assert!((mean - 3.0).abs() < 1e-9 && (margin - 1.963).abs() < 1e-3, "{mean} {margin}");
    }
}
