//! Forecasts each site's outlook from a log: by a moving average at first, and by support vector regression with history.

use std::collections::BTreeMap;

use godwit_protocol::availability::{MILLION, Outlook};
use godwit_protocol::{Millis, SiteId, Time};

use crate::history::History;
use crate::log::Log;
use crate::svr::TrainingSet;

/// The usual period.
pub const DAY: Millis = Millis(86_400_000);

/// The periods of history that count.
const KEPT: u32 = 365;

/// The history that the regression needs: periods since the first failure, and outages of all sites.
const MIN_PERIODS: f64 = 60.0;
const MIN_OUTAGES: usize = 30;

/// The way in which a forecast was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// The failure rate of the last 30 periods.
    MovingAverage,
    /// Support vector regression.
    Svr,
}

impl Method {
    /// Its name in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::MovingAverage => "moving-average",
            Self::Svr => "svr",
        }
    }
}

/// The forecast for one site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forecast {
    /// Its failure rate and its share of downtime.
    pub outlook: Outlook,
    /// How the rate was predicted.
    pub method: Method,
}

/// Makes forecasts, and keeps its training data for a period. The same calls give the same results.
#[derive(Debug)]
pub struct Forecaster {
    period: Millis,
    training: Option<(Time, TrainingSet)>,
}

impl Forecaster {
    /// A forecaster whose windows are multiples of this period: [`DAY`], unless a simulation compresses time.
    #[must_use]
    pub fn new(period: Millis) -> Self {
        Self { period: period.max(Millis(1)), training: None }
    }

    /// The age after which an ended failure has no effect on a forecast.
    #[must_use]
    pub fn memory(&self) -> Millis {
        Millis(self.period.0.saturating_mul(KEPT.into()))
    }

    /// The forecasts of the sites that have failed. Every other site has the default outlook.
    pub fn forecast(&mut self, log: &Log, now: Time) -> BTreeMap<SiteId, Forecast> {
        let by_site = History::of_all(log, now, self.period, KEPT.into());
        let histories: Vec<&History> = by_site.values().collect();
        self.train(&histories, now);
        let predicted = self.training.as_ref().and_then(|(_, training)| training.predict(&histories));
        let method = if predicted.is_some() { Method::Svr } else { Method::MovingAverage };
        let rates = predicted.unwrap_or_else(|| histories.iter().map(|history| history.moving_average(0.0)).collect());
        let forecast = |((site, history), rate): ((&SiteId, &History), f64)| {
            (*site, Forecast { outlook: self.outlook(history, rate), method })
        };
        by_site.iter().zip(rates).map(forecast).collect()
    }

    fn train(&mut self, histories: &[&History], now: Time) {
        let outages: usize = histories.iter().map(|history| history.count(f64::MIN, 0.0)).sum();
        if outages < MIN_OUTAGES || histories.iter().all(|history| history.first() > -MIN_PERIODS) {
            self.training = None;
        } else if self.training.as_ref().is_none_or(|(at, _)| now < *at || now.since(*at) >= self.period) {
            self.training = TrainingSet::of(histories).map(|training| (now, training));
        }
    }

    fn outlook(&self, history: &History, rate: f64) -> Outlook {
        let down = (rate * history.mean_outage()).max(history.lasting()).min(1.0);
        let failures = rate * 1000.0 * DAY.0 as f64 / self.period.0 as f64;
        Outlook { failures: fixed(failures), down_ppm: fixed(down * f64::from(MILLION)) }
    }
}

/// Rounds to three digits, so that an announcement does not change with every forecast.
#[allow(clippy::cast_possible_truncation)] // the cast saturates
fn fixed(value: f64) -> u32 {
    let step = 10f64.powf((value.max(1.0).log10().floor() - 2.0).max(0.0));
    ((value / step).round() * step) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::{Failure, Kind};

    const HOUR: u64 = DAY.0 / 24;

    fn site(number: u8) -> SiteId {
        SiteId([number; 32])
    }

    fn fail(log: &mut Log, number: u8, hour: u64, hours: Option<u64>) {
        let (start, end) = (Time(hour * HOUR), hours.map(|hours| Time((hour + hours) * HOUR)));
        log.record(Failure { site: site(number), kind: Kind::Silent, start, end });
    }

    fn forecast(log: &Log, day: u64) -> BTreeMap<SiteId, Forecast> {
        Forecaster::new(DAY).forecast(log, Time(day * DAY.0))
    }

    #[test]
    fn a_short_history_gives_the_moving_average() {
        let mut log = Log::new(Time(0));
        assert!(forecast(&log, 10).is_empty());
        // Two outages of 6 hours in 10 days. The third failure lies within the second.
        for (hour, hours) in [(24, 6), (100, 6), (102, 1)] {
            fail(&mut log, 1, hour, Some(hours));
        }
        let outlook = Outlook { failures: 200, down_ppm: 50_000 };
        assert_eq!(forecast(&log, 10), [(site(1), Forecast { outlook, method: Method::MovingAverage })].into());
        assert_eq!(forecast(&log, 40)[&site(1)].outlook, Outlook::default());
        assert!(forecast(&log, 400).is_empty());
    }

    #[test]
    fn a_site_that_stays_down_ends_without_availability() {
        let mut log = Log::new(Time(0));
        fail(&mut log, 1, 30 * 24, None);
        let down = [33, 70, 500].map(|day| forecast(&log, day)[&site(1)].outlook.down_ppm);
        assert_eq!(down, [100_000, MILLION, MILLION]);
    }

    /// Site `n` fails for an hour every `n` days.
    fn regular(days: u64) -> Log {
        let mut log = Log::new(Time(0));
        for number in [1, 2, 5, 20, 50] {
            for day in (0..days).step_by(number.into()) {
                fail(&mut log, number, day * 24 + 3, Some(1));
            }
        }
        log
    }

    #[test]
    fn a_long_history_gives_the_regression_which_finds_each_sites_rate() {
        let forecasts = forecast(&regular(300), 300);
        assert_eq!(forecasts, forecast(&regular(300), 300));
        for (number, expected) in [(1, 1000), (2, 500), (5, 200), (20, 50), (50, 20)] {
            let Forecast { outlook, method } = forecasts[&site(number)];
            assert_eq!(method, Method::Svr);
            assert!(outlook.failures.abs_diff(expected) <= 25 + expected / 10, "site {number}: {outlook:?}");
        }
    }

    #[test]
    fn the_regression_learns_that_failures_come_in_bursts_which_the_moving_average_cannot() {
        // Each site fails twice a day for 20 days, and then not for 80.
        let mut log = Log::new(Time(0));
        for number in 0..10 {
            for day in (0..360).filter(|day| (day + 10 * u64::from(number) + 5) % 100 < 20) {
                fail(&mut log, number, day * 24, Some(1));
                fail(&mut log, number, day * 24 + 12, Some(1));
            }
        }
        // Site 4 began 5 days ago, and site 6 ended 5 days ago with four times as many failures in the window.
        let forecasts = forecast(&log, 360);
        assert!(forecasts[&site(4)].outlook.failures > 2 * forecasts[&site(6)].outlook.failures, "{forecasts:?}");
    }

    #[test]
    fn a_site_that_fails_more_than_any_in_the_training_data_is_forecast_worst() {
        let (mut log, mut forecaster) = (regular(300), Forecaster::new(DAY));
        forecaster.forecast(&log, Time(300 * DAY.0));
        for minute in 0..200 {
            let start = Time(300 * DAY.0 + minute * 120_000);
            log.record(Failure { site: site(50), kind: Kind::Crash, start, end: Some(start) });
        }
        let forecasts = forecaster.forecast(&log, Time(300 * DAY.0 + 12 * HOUR));
        assert!(forecasts[&site(50)].outlook.failures > 5_000, "{forecasts:?}");
    }
}
