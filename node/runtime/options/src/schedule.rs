//! A job's schedule: a cron expression and its time zone. Also the time limit of its runs.

use std::str::FromStr;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use godwit_protocol::Time;
use godwit_protocol::attributes::Tag;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Restart, RunOptions};

/// The most bytes of a schedule. It is an attribute in the ledger.
const TEXT_MAX: usize = 200;

/// The times at which a job's site starts it: a cron expression, and then a time zone unless that is UTC.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = "30 2 * * * Europe/Berlin")]
pub struct JobSchedule(String);

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by nobody: it only starts that container, at a site that has admitted it.
impl Tag for JobSchedule {
    const TAG: u16 = 92;
    const CRITICAL: bool = false;
}

/// The milliseconds after which a job's site stops a run, which then counts as failed; 0 for no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RunTimeout(pub u64);

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by nobody: it only stops that job's runs.
impl Tag for RunTimeout {
    const TAG: u16 = 180;
    const CRITICAL: bool = false;
}

impl FromStr for JobSchedule {
    type Err = String;

    /// Also takes the zone in front, as `CRON_TZ=ZONE` or `TZ=ZONE`.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut words: Vec<&str> = text.split_whitespace().collect();
        if let Some(("CRON_TZ" | "TZ", zone)) = words.first().and_then(|first| first.split_once('=')) {
            words[0] = zone;
            words.rotate_left(1);
        }
        let schedule = Self(words.join(" "));
        schedule.check().map(|()| schedule)
    }
}

impl JobSchedule {
    /// The schedule as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The first of its times after `time`; none if the schedule is invalid.
    pub fn next_after(&self, time: Time) -> Option<Time> {
        let (cron, zone) = self.parts().ok()?;
        let from = ZonedDateTime::new(Timestamp::from_second((time.0 / 1000).try_into().ok()?).ok()?, zone);
        cron.find_next_occurrence(&from, false).ok()?.timestamp().as_millisecond().try_into().ok().map(Time)
    }

    fn check(&self) -> Result<(), String> {
        self.parts()?;
        self.next_after(Time(0)).map(drop).ok_or_else(|| format!("the schedule `{}` names no day of any year", self.0))
    }

    fn parts(&self) -> Result<(Cron, TimeZone), String> {
        if self.0.len() > TEXT_MAX || !self.0.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
            return Err(format!("a schedule has at most {TEXT_MAX} characters, all of them printable ASCII"));
        }
        // Without this rule, `30 2,14 * * *` would skip a run in spring and repeat one in autumn.
        let parser = CronParser::builder().year(Year::Disallowed).fixed_time_rule(FixedTimeRule::NoWildcard);
        let parser = parser.sloppy_ranges(true).build();
        let (front, last) = self.0.rsplit_once(' ').unwrap_or_default();
        let (expression, zone) = zone_named(last).map_or((&self.0[..], TimeZone::UTC), |zone| (front, zone));
        match parser.parse(expression) {
            Ok(cron) => Ok((cron, zone)),
            Err(_) if expression != front && last.starts_with(char::is_alphabetic) && parser.parse(front).is_ok() => {
                Err(format!("`{last}` is no time zone, such as Europe/Berlin or UTC"))
            }
            Err(error) => Err(format!(
                "a schedule has minute, hour, day, month, weekday and a time zone, such as `30 2 * * * Europe/Berlin`: {error}"
            )),
        }
    }
}

/// A zone by the host's database, which gets updates, or else by the one in this program.
pub(crate) fn zone_named(name: &str) -> Option<TimeZone> {
    // Every site must know it. A host may have names of its own, such as `localtime`.
    let bundled = TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown())?;
    Some(TimeZone::get(name).unwrap_or(bundled))
}

impl RunOptions {
    /// The label of a project's service for whose completion another one waits. A reboot does not repeat it once it has completed.
    pub const ONE_SHOT: &str = "godwit.compose.one-shot";

    pub(super) fn check_schedule(&self) -> Result<(), String> {
        match &self.host.schedule {
            None if self.host.run_timeout_ms.is_some() => {
                Err("only a job takes a time limit for its runs: give it a schedule".to_owned())
            }
            None => Ok(()),
            Some(_) if self.pod.is_some() => Err("a Pod takes no schedule".to_owned()),
            Some(_) if self.restart != Restart::No => {
                Err("a job with a schedule takes no restart policy: leave it out, or set it to `no`".to_owned())
            }
            Some(schedule) => schedule.check(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next three times in UTC, without the year.
    fn times(schedule: &str, after: &str) -> Vec<String> {
        let schedule: JobSchedule = schedule.parse().unwrap();
        let after = Time(after.parse::<Timestamp>().unwrap().as_millisecond().cast_unsigned());
        let all = std::iter::successors(Some(after), |time| schedule.next_after(Time(time.0 + 400))).skip(1).take(3);
        all.map(|time| Timestamp::from_millisecond(time.0.cast_signed()).unwrap().to_string()[5..16].to_owned())
            .collect()
    }

    #[test]
    fn a_time_that_summer_time_skips_or_repeats_comes_once() {
        let (spring, autumn) = ("2027-03-27T00:00Z", "2027-10-30T00:00Z");
        assert_eq!(times("30 2 * * * Europe/Berlin", spring), ["03-27T01:30", "03-28T01:00", "03-29T00:30"]);
        assert_eq!(times("CRON_TZ=Europe/Berlin 30 2 * * *", autumn), ["10-30T00:30", "10-31T00:30", "11-01T01:30"]);
        assert_eq!(times("30 2,14 * * SUN Europe/Berlin", autumn), ["10-31T00:30", "10-31T13:30", "11-07T01:30"]);
        // A run that was made up in the second pass through the hour.
        assert_eq!(times("30 2 * * * Europe/Berlin", "2027-10-31T01:10Z")[0], "11-01T01:30");
    }

    #[test]
    fn an_hourly_job_keeps_its_interval_and_the_default_zone_is_utc() {
        assert_eq!(
            times("0 * * * * Europe/Berlin", "2027-10-30T23:30Z"),
            ["10-31T00:00", "10-31T01:00", "10-31T02:00"]
        );
        assert_eq!(times("@daily", "2027-03-27T12:00Z"), ["03-28T00:00", "03-29T00:00", "03-30T00:00"]);
        assert_eq!(times(" 0\t3 * * mon-fri\r\n", "2027-01-01T00:00Z"), ["01-01T03:00", "01-04T03:00", "01-05T03:00"]);
    }

    #[test]
    fn a_step_may_begin_at_a_number() {
        assert_eq!(times("5/20 * * * *", "2027-01-01T00:10Z"), ["01-01T00:25", "01-01T00:45", "01-01T01:05"]);
    }

    #[test]
    fn a_day_or_a_weekday_suffices_unless_a_plus_asks_for_both() {
        assert_eq!(times("0 3 */2 * MON", "2027-01-02T00:00Z"), ["01-03T03:00", "01-04T03:00", "01-05T03:00"]);
        assert_eq!(times("0 3 */2 * +MON", "2027-01-02T00:00Z"), ["01-11T03:00", "01-25T03:00", "02-01T03:00"]);
    }

    #[test]
    fn a_wrong_schedule_is_refused_by_its_cause() {
        let long = "1,".repeat(100) + "1 * * * *";
        for (text, cause) in [
            ("0 3 * * * Europe/Berln", "no time zone"),
            ("TZ=Mars 0 3 * * *", "no time zone"),
            ("0 3 * * * localtime", "no time zone"),
            ("0 3 30 2 *", "no day"),
            ("0 25 * * * UTC", "such as"),
            ("0 3 * *", "such as"),
            ("", "such as"),
            ("0 3 * * 1–5", "ASCII"),
            (&long, "at most"),
        ] {
            let error = text.parse::<JobSchedule>().unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
