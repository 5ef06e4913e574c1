//! Turns the times of a trace into milliseconds since its first entry.

use godwit_protocol::Millis;

use super::Fault;
use crate::error::quoted;
use crate::value;

pub const BACKWARDS: &str = "its time is earlier than the previous line's";

const EXPECTED: &str = "expected a number, 12:30:05 or 2024-05-17 12:30:05";

/// Milliseconds from here on count from the Unix epoch: this is 1973, and no trace lasts three years.
pub const UNIX_MS_MIN: u64 = 100_000_000_000;

/// Phones that log by the wall clock step back by a second now and then.
pub const STEP_BACK_MAX_MS: i64 = 2000;

pub const DAY_MS: i64 = 86_400_000;

/// The times of one trace.
#[derive(Default)]
pub struct Clock {
    /// The length of a numeric time's unit. If the trace does not name it, its first step decides.
    unit_ms: Option<f64>,
    first_number: Option<f64>,
    first_stamp_ms: Option<i64>,
    last_ms: i64,
}

impl Clock {
    pub fn new(unit_ms: Option<f64>) -> Self {
        Self { unit_ms, ..Self::default() }
    }

    /// The time of the next row, which is a number or a date and time.
    pub fn advance(&mut self, text: &str) -> Result<Millis, Fault> {
        let is_number = || value::number(value::strip_unit(value::strip_unit(text, "ms"), "s")).is_some();
        if stamp(text).is_none() && !is_number() {
            return Err(Fault::Line(format!("{} is not a time: {EXPECTED}", quoted(text))));
        }
        self.since_first(text).map_err(Fault::Trace)
    }

    fn since_first(&mut self, text: &str) -> Result<Millis, String> {
        let mut ms = match stamp(text).filter(|_| self.first_number.is_none()) {
            Some((day, of_day_ms)) => self.since_first_stamp(day, of_day_ms),
            None if self.first_stamp_ms.is_none() => self.since_first_number(text)?,
            None => return Err(not_a_time(text)),
        };
        if self.first_stamp_ms.is_some() && self.last_ms - ms <= STEP_BACK_MAX_MS {
            ms = ms.max(self.last_ms);
        }
        let after = u64::try_from(ms).ok().filter(|_| ms >= self.last_ms);
        let after = after.ok_or_else(|| format!("{BACKWARDS}: sort the rows by time"))?;
        if after >= UNIX_MS_MIN {
            return Err(format!("{} is years after the first time", quoted(text)));
        }
        self.last_ms = ms;
        Ok(Millis(after))
    }

    fn since_first_stamp(&mut self, day: Option<i64>, of_day_ms: i64) -> i64 {
        let stamp_ms = day.unwrap_or(0) * DAY_MS + of_day_ms;
        let ms = stamp_ms - *self.first_stamp_ms.get_or_insert(stamp_ms);
        // Without a date, the day is the one that puts the time nearest to the previous one.
        if day.is_some() { ms } else { ms + (self.last_ms - ms + DAY_MS / 2).div_euclid(DAY_MS) * DAY_MS }
    }

    fn since_first_number(&mut self, text: &str) -> Result<i64, String> {
        let written = [("ms", 1.0), ("s", 1000.0)].into_iter().find(|(unit, _)| value::strip_unit(text, unit) != text);
        let digits = written.map_or(text, |(unit, _)| value::strip_unit(text, unit));
        let number = value::number(digits).ok_or_else(|| not_a_time(text))?;
        let step = number - *self.first_number.get_or_insert(number);
        let unit_ms = match written.map(|(_, unit_ms)| unit_ms).or(self.unit_ms) {
            Some(unit_ms) => unit_ms,
            None if step == 0.0 => return Ok(0),
            None if (1e12..1e13).contains(&number) => 1.0,
            None if (1e9..1e10).contains(&number) => 1000.0,
            None if (0.0..0.01).contains(&step) => {
                return Err(format!(
                    "{} seems to be a spreadsheet's day number: format the column as a time",
                    quoted(text)
                ));
            }
            // No radio measures a hundred times a second, or once in a hundred seconds.
            None if step <= 10.0 && !is_grouped(digits) => 1000.0,
            None if (100.0..=600_000.0).contains(&step) => 1.0,
            None => {
                return Err(format!("the unit of {} is unclear: call the column `time_s` or `time_ms`", quoted(text)));
            }
        };
        if unit_ms < 1000.0 && is_grouped(digits) {
            return Err(grouped(text));
        }
        if written.is_some() && self.unit_ms.is_some_and(|before| before != unit_ms) {
            return Err(format!("{} has another unit than its column", quoted(text)));
        }
        self.unit_ms = Some(unit_ms);
        Ok(value::rounded(step * unit_ms))
    }
}

/// The milliseconds at the start of a plain line.
pub fn milliseconds(text: &str) -> Result<u64, String> {
    let digits = value::strip_unit(text, "ms");
    if is_grouped(digits) {
        return Err(grouped(text));
    }
    let ms = value::number(digits).filter(|ms| (0.0..1e13).contains(ms));
    ms.and_then(|ms| u64::try_from(value::rounded(ms)).ok())
        .ok_or_else(|| format!("it begins with {}, which is neither milliseconds nor SITE=DBM", quoted(text)))
}

/// Whether a number such as `1,500` may have a thousands separator.
fn is_grouped(text: &str) -> bool {
    text.split_once(['.', ',']).is_some_and(|(high, low)| high.len() <= 3 && !high.starts_with('0') && low.len() == 3)
}

fn grouped(text: &str) -> String {
    format!("{} is ambiguous: write milliseconds without a thousands separator or decimals", quoted(text))
}

fn not_a_time(text: &str) -> String {
    format!("{} is not a time like the first row's: {EXPECTED}", quoted(text))
}

/// Whether a text is a time of day, with or without a date.
pub fn is_stamp(text: &str) -> bool {
    stamp(text).is_some()
}

/// Whether a text is a time with a date that begins with its year.
pub fn is_dated(text: &str) -> bool {
    matches!(stamp(text), Some((Some(_), _)))
}

/// Parses `[DATE] HH:MM:SS[.FFF] [AM|PM] [ZONE]` into a day and the milliseconds since midnight in UTC. Only a date that
/// begins with its year gives a day, because others may begin with the day or the month.
fn stamp(text: &str) -> Option<(Option<i64>, i64)> {
    // G-NetTrack writes `2019.12.16_11.49.59`.
    let text = match text.split_once('_') {
        Some((date, time)) => format!("{date} {}", time.replacen('.', ":", 2)),
        None if text.contains(':') => text.to_ascii_uppercase(),
        None => return None,
    };
    let (date, time) = text.split_at(text[..text.find(':')?].rfind([' ', 'T']).map_or(0, |at| at + 1));
    let (time, suffix) =
        time.split_at(time.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c)).unwrap_or(time.len()));
    let [hours, minutes, seconds] = time.split(':').collect::<Vec<_>>()[..] else { return None };
    let (hours, minutes) = (i64::from(hours.parse::<u8>().ok()?), i64::from(minutes.parse::<u8>().ok()?));
    let seconds = value::number(seconds).filter(|seconds| *seconds < 61.0 && minutes < 60 && hours < 24)?;
    let (hours, zone_minutes) = match suffix.trim() {
        "" | "Z" | "UTC" => (hours, 0),
        "AM" => (hours % 12, 0),
        "PM" => (hours % 12 + 12, 0),
        zone => {
            let offset = i64::from(zone.replace(':', "").parse::<i16>().ok()?);
            (hours, if zone.len() <= 3 { offset * 60 } else { offset / 100 * 60 + offset % 100 })
        }
    };
    Some((day(date), (hours * 60 + minutes - zone_minutes) * 60_000 + value::rounded(seconds * 1000.0)))
}

fn day(date: &str) -> Option<i64> {
    let parts =
        date.trim_end_matches([' ', 'T']).split(['-', '.', '/']).map(|part| part.parse::<u16>().ok().map(i64::from));
    let [year, month, day] = parts.collect::<Option<Vec<_>>>()?[..] else { return None };
    day_number(year, month, day)
}

/// The number of a day in the Gregorian calendar, with years that begin in March.
pub fn day_number(year: i64, month: i64, day: i64) -> Option<i64> {
    let (1000..=9999, 1..=12, 1..=31) = (year, month, day) else { return None };
    let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
    Some(year * 365 + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day)
}
