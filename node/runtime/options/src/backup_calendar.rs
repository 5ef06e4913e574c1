//! When a schedule's next backup is due, and which of its backups expire.
//!
//! Invariant: reads no clock and no store.

use std::collections::BTreeSet;

use godwit_protocol::attributes::Tag;
use godwit_protocol::{Millis, Time};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::BackupSchedule;
use crate::schedule::zone_named;

pub(crate) const HOUR_MS: u64 = 3_600_000;
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;

/// The longest interval with a time of day. It bounds the search for the next time.
const DAYS_MAX: u64 = 366;

/// The longest wait for the first backup, in which a new container can set itself up.
const FIRST: Millis = Millis(60_000);

/// The time of day of a container's backups, and the older backups that stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BackupCalendar {
    /// The time of day, and then a time zone unless that is UTC. Days, weeks and months are those of this zone.
    #[schema(example = "02:30 Europe/Berlin")]
    pub at: Option<String>,
    /// The number of days whose last backup stays. Only days with a backup count.
    pub keep_daily: u16,
    /// The number of weeks, from Monday to Sunday, whose last backup stays.
    pub keep_weekly: u16,
    /// The number of months whose last backup stays.
    pub keep_monthly: u16,
}

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by the container's site, as for `BackupSchedule`. It expires only the backups of that container's schedule.
impl Tag for BackupCalendar {
    const TAG: u16 = 175;
    const CRITICAL: bool = false;
}

impl BackupCalendar {
    #[must_use]
    pub fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn check(&self, Millis(every): Millis) -> Result<(), String> {
        let fits = every.is_multiple_of(HOUR_MS) && DAY_MS.is_multiple_of(every)
            || every.is_multiple_of(DAY_MS) && every / DAY_MS <= DAYS_MAX;
        if self.time_of_day()?.is_none() || fits {
            return Ok(());
        }
        Err(format!(
            "backups at a time of day need an interval of 1, 2, 3, 4, 6, 8 or 12 hours, or of 1 to {DAYS_MAX} whole days: \
             change the interval, or set the time to `off`"
        ))
    }

    fn time_of_day(&self) -> Result<Option<TimeOfDay>, String> {
        self.at.as_deref().map(TimeOfDay::parse).transpose()
    }
}

struct TimeOfDay {
    hour: i8,
    minute: i8,
    zone: TimeZone,
}

impl TimeOfDay {
    fn parse(text: &str) -> Result<Self, String> {
        let (time, zone) = text.split_once(' ').unwrap_or((text, "UTC"));
        let (hour, minute) = time.split_once(':').unwrap_or_default();
        let is_plain = time.len() <= 5 && minute.len() == 2 && !time.contains(['+', '-']);
        let (true, Ok(hour @ 0..24), Ok(minute @ 0..60)) = (is_plain, hour.parse::<i8>(), minute.parse::<i8>()) else {
            return Err("the time of a backup is from 00:00 to 23:59, with a time zone unless that is UTC, such as \
                        `02:30 Europe/Berlin`"
                .to_owned());
        };
        let zone =
            zone_named(zone).ok_or_else(|| format!("`{zone:.64}` is no time zone, such as Europe/Berlin or UTC"))?;
        Ok(Self { hour, minute, zone })
    }

    /// The time of the backup that follows one at `last`. A time that summer time skips or repeats comes once.
    fn next_after(&self, last: Time, every: Millis) -> Option<Time> {
        let step = i8::try_from((every.0 / HOUR_MS).clamp(1, 24)).ok()?;
        let days = usize::try_from((every.0 / DAY_MS).clamp(1, DAYS_MAX)).ok()?;
        let hours = (0..24).filter(|hour: &i8| (hour - self.hour) % step == 0);
        std::iter::successors(date_of(last, &self.zone), |date| date.tomorrow().ok())
            .flat_map(|date| hours.clone().map(move |hour| date.at(hour, self.minute, 0, 0)))
            .filter_map(|civil| self.zone.to_timestamp(civil).ok()?.as_millisecond().try_into().ok().map(Time))
            .filter(|time| *time > last)
            .nth(days - 1)
    }
}

fn date_of(time: Time, zone: &TimeZone) -> Option<Date> {
    Some(zone.to_datetime(Timestamp::from_millisecond(time.0.try_into().ok()?).ok()?).date())
}

impl BackupSchedule {
    /// The time of the next backup, after the `last` one, at a site that has known the schedule since `since`.
    #[must_use]
    pub fn next_due(&self, last: Option<Time>, since: Time, now: Time) -> Time {
        match last {
            None => since.after(self.every_ms.min(FIRST)),
            // A time far ahead came from a wrong clock.
            Some(last) if last.since(now) >= self.every_ms => now,
            Some(last) => {
                let at = self.calendar.time_of_day().ok().flatten();
                at.and_then(|at| at.next_after(last, self.every_ms)).unwrap_or(last.after(self.every_ms))
            }
        }
    }

    /// The indexes of the backups that no rule keeps. `taken` has their times, the newest first. The first one always stays.
    #[must_use]
    pub fn expired(&self, taken: &[Time]) -> Vec<usize> {
        let BackupCalendar { keep_daily, keep_weekly, keep_monthly, .. } = self.calendar;
        let zone = self.calendar.time_of_day().ok().flatten().map_or(TimeZone::UTC, |at| at.zone);
        let dates: Vec<_> = taken.iter().map(|time| date_of(*time, &zone)).collect();
        let mut kept = last_of_each(&dates, keep_daily, |date| date);
        kept.extend(last_of_each(&dates, keep_weekly, |date| {
            (date.iso_week_date().year(), date.iso_week_date().week())
        }));
        kept.extend(last_of_each(&dates, keep_monthly, Date::first_of_month));
        (usize::from(self.keep.max(1))..taken.len()).filter(|index| !kept.contains(index)).collect()
    }
}

/// The index of the newest backup in each of the newest `count` periods that have one.
fn last_of_each<P: Ord>(dates: &[Option<Date>], count: u16, period: impl Fn(Date) -> P) -> BTreeSet<usize> {
    let mut seen = BTreeSet::new();
    (0..dates.len()).filter(|at| dates[*at].is_some_and(|date| seen.insert(period(date)))).take(count.into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A time of 2027, in UTC.
    fn time(text: &str) -> Time {
        Time(format!("2027-{text}Z").parse::<Timestamp>().unwrap().as_millisecond().cast_unsigned())
    }

    fn schedule(
        hours: u64,
        at: Option<&str>,
        [keep, keep_daily, keep_weekly, keep_monthly]: [u16; 4],
    ) -> BackupSchedule {
        let calendar = BackupCalendar { at: at.map(str::to_owned), keep_daily, keep_weekly, keep_monthly };
        BackupSchedule { every_ms: Millis(hours * HOUR_MS), keep, calendar, ..BackupSchedule::default() }
    }

    #[test]
    fn a_backup_is_due_by_the_last_one_and_the_time_of_day() {
        let (berlin, since, now) = (Some("02:30 Europe/Berlin"), time("11-20T12:00"), time("11-21T12:00"));
        for (hours, at, last, expected) in [
            (24, berlin, None, "11-20T12:01"),
            (1, None, Some("01-05T10:17"), "01-05T11:17"),
            (24, Some("2:30"), Some("01-05T17:00"), "01-06T02:30"),
            (24, berlin, Some("01-05T01:30"), "01-06T01:30"),
            (6, Some("20:30"), Some("01-05T03:00"), "01-05T08:30"),
            // Summer time skips and repeats 02:30.
            (24, berlin, Some("03-27T01:31"), "03-28T01:30"),
            (24, berlin, Some("10-31T00:31"), "11-01T01:30"),
            (7 * 24, berlin, Some("10-27T00:31"), "11-03T01:30"),
            // The last backup's site had a wrong clock.
            (24, berlin, Some("12-24T00:00"), "11-21T12:00"),
        ] {
            assert_eq!(schedule(hours, at, [1; 4]).next_due(last.map(time), since, now), time(expected), "{last:?}");
        }
    }

    #[test]
    fn months_of_backups_thin_out_to_the_last_of_each_day_week_and_month() {
        let (schedule, mut taken) = (schedule(6, None, [2, 3, 3, 3]), Vec::new());
        for next in (time("01-01T00:00").0..=time("05-13T12:00").0).step_by(21_600_000) {
            taken.insert(0, Time(next));
            for index in schedule.expired(&taken).into_iter().rev() {
                taken.remove(index);
            }
        }
        let evenings = ["05-12", "05-11", "05-09", "05-02", "04-30", "03-31"].map(|day| time(&format!("{day}T18:00")));
        assert_eq!(taken[..2], ["05-13T12:00", "05-13T06:00"].map(time));
        assert_eq!(taken[2..], evenings);
    }

    #[test]
    fn days_are_those_of_the_zone_and_count_only_with_a_backup() {
        let taken = ["06-01T12:00", "01-05T23:30", "01-05T22:30", "01-04T12:00"].map(time);
        assert_eq!(schedule(1, None, [1, 3, 0, 0]).expired(&taken), [2]);
        assert_eq!(schedule(1, Some("0:30 Europe/Berlin"), [1, 3, 0, 0]).expired(&taken), [3]);
        assert_eq!(schedule(1, None, [0; 4]).expired(&taken), [1, 2, 3]);
        assert!(schedule(1, None, [7, 0, 0, 0]).expired(&taken).is_empty());
    }

    #[test]
    fn a_wrong_time_is_refused_by_its_cause() {
        let malformed = ["24:00", "2:60", "2:3", "-0:30", "02:30:00", "noon", ""].map(|at| (24, at, "00:00 to 23:59"));
        let misfits = [5, 36, 367 * 24].map(|hours| (hours, "02:30", "whole days"));
        for (hours, at, cause) in malformed.into_iter().chain(misfits).chain([(24, "02:30 Mars", "no time zone")]) {
            let error = schedule(hours, Some(at), [1; 4]).check().unwrap_err();
            assert!(error.contains(cause), "{at}: {error}");
        }
    }
}
