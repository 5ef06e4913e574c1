//! Reads positions from the RMC and GGA sentences of NMEA 0183, from any talker.
//!
//! ```text
//! $GPRMC,hhmmss.ss,STATUS,ddmm.mm,N,dddmm.mm,E,SPEED,COURSE,ddmmyy,VARIATION,E,MODE*CHECKSUM
//! $GPGGA,hhmmss.ss,ddmm.mm,N,dddmm.mm,E,QUALITY,SATELLITES,...*CHECKSUM
//! ```

use std::io::Read;

use godwit_protocol::Millis;
use godwit_protocol::vehicle::Position;

use super::clock::{self, DAY_MS, STEP_BACK_MAX_MS, UNIX_MS_MIN};
use super::text::{Lines, is_blank};
use super::{Emit, Entry, Fault, Format, deliver};
use crate::error::quoted;
use crate::{Error, Sample, value};

/// Without a date, a time of day that is earlier by more than this belongs to the next day.
const SAME_DAY_MS: i64 = 3_600_000;

/// Whether a line begins with a sentence, or has one with a valid checksum after a logger's prefix.
pub fn has_sentence(line: &str) -> bool {
    let is_address = |text: &str| {
        (4..=8).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit())
    };
    line.split_once('$').is_some_and(|(prefix, sentence)| {
        let (body, given) = split_checksum(sentence);
        body.split_once(',').is_some_and(|(address, _)| is_address(address))
            && (prefix.trim().is_empty() || given == Some(checksum(body)))
    })
}

/// Whether a line is the end of a sentence, as the first line from a serial port is.
pub fn is_tail(line: &str) -> bool {
    line.rsplit_once('*').is_some_and(|(_, end)| end.len() == 2 && u8::from_str_radix(end, 16).is_ok())
}

pub fn read(mut lines: Lines<impl Read>, emit: Emit<'_>) -> Result<(), Error> {
    let mut receiver = Receiver::default();
    loop {
        let outcomes = match lines.next_line() {
            Ok(None) => return receiver.finish(),
            Ok(Some(line)) => receiver.line(&line, lines.number),
            Err(Error::Line { reason, .. }) => vec![Err(reason)],
            Err(error) => return Err(error),
        };
        for outcome in outcomes {
            if !deliver(outcome.map_err(Fault::Line), lines.number, emit)? {
                return Ok(());
            }
        }
    }
}

/// A valid position with its time in UTC.
struct Fix {
    of_day_ms: i64,
    /// Only RMC has a date.
    day: Option<i64>,
    position: Position,
}

/// The state of one receiver's output.
#[derive(Default)]
struct Receiver {
    /// The last fix, with its day if any earlier sentence had a date.
    last: Option<Fix>,
    after_ms: u64,
    /// A sentence had a checksum, so one that lacks it is cut short.
    has_checksums: bool,
    has_void_fixes: bool,
    has_malformed_fixes: bool,
}

impl Receiver {
    /// The outcome of each sentence of a line. There are several if a line ending was lost.
    fn line(&mut self, line: &str, number: u64) -> Vec<Result<Option<Entry>, String>> {
        let entry = |(after, position)| {
            let sample = Sample { position: Some(position), ..Sample::default() };
            Entry { format: Format::Nmea, line: number, after: Some(after), sample }
        };
        // gpsd puts JSON before the sentences, and a ship's AIS messages come between them.
        if is_blank(line) || line.starts_with(['{', '!']) {
            Vec::new()
        } else if line.contains('$') {
            line.split('$').skip(1).map(|text| Ok(self.sentence(text)?.map(entry))).collect()
        } else {
            vec![Err(format!("{} is not an NMEA sentence, which begins with `$`", quoted(line)))]
        }
    }

    fn sentence(&mut self, text: &str) -> Result<Option<(Millis, Position)>, String> {
        // A maker's own sentences, such as Garmin's PGRMC, begin with P.
        if text.starts_with('P') {
            return Ok(None);
        }
        let (body, given) = split_checksum(text);
        let is_fix = matches!(body.get(2..6), Some("RMC," | "GGA,"));
        let parsed = match given {
            Some(given) if given != checksum(body) => {
                Err(format!("its checksum is {given:02X} instead of {:02X}: the sentence is damaged", checksum(body)))
            }
            None if self.has_checksums || text.contains('*') => {
                Err("it has no checksum: the sentence is cut short".to_owned())
            }
            _ if is_fix => fix(body),
            _ => Ok(None),
        };
        self.has_checksums |= given.is_some();
        self.has_malformed_fixes |= is_fix && parsed.is_err();
        let Some(fix) = parsed? else {
            self.has_void_fixes |= is_fix;
            return Ok(None);
        };
        let position = fix.position;
        Ok(self.advance(fix)?.map(|after| (after, position)))
    }

    /// The time of a fix since the first. None if another sentence has given this fix or a later one.
    fn advance(&mut self, mut fix: Fix) -> Result<Option<Millis>, String> {
        let Some(last) = &self.last else {
            self.last = Some(fix);
            return Ok(Some(Millis(0)));
        };
        let within_day_ms = fix.of_day_ms - last.of_day_ms;
        let days = match fix.day.zip(last.day) {
            Some((day, last_day)) => day - last_day,
            None => -(within_day_ms + SAME_DAY_MS).div_euclid(DAY_MS),
        };
        let step_ms = days * DAY_MS + within_day_ms;
        if (-STEP_BACK_MAX_MS..0).contains(&step_ms) {
            return Ok(None);
        }
        fix.day = fix.day.or(last.day.map(|day| day + days));
        self.last = Some(fix);
        // Later fixes count from this one, so that a receiver that corrects its clock is not silent afterwards.
        let step_ms = u64::try_from(step_ms).ok().filter(|step_ms| *step_ms < UNIX_MS_MIN);
        let step_ms = step_ms.ok_or("its time jumps back, or ahead by years; later fixes follow without a pause")?;
        self.after_ms += step_ms;
        Ok((step_ms > 0).then_some(Millis(self.after_ms)))
    }

    fn finish(&self) -> Result<(), Error> {
        let reason = match self {
            Self { last: Some(_), .. } => return Ok(()),
            Self { has_void_fixes: true, .. } => "all its fixes are void: record once the receiver has a position",
            Self { has_malformed_fixes: true, .. } => return Ok(()),
            _ => "it has no RMC or GGA sentence: switch one of them on in the receiver",
        };
        Err(Error::Trace(reason.to_owned()))
    }
}

/// Splits the text after a `$` into the sentence's body and its checksum. Some loggers append fields after that.
fn split_checksum(text: &str) -> (&str, Option<u8>) {
    match text.split_once('*') {
        Some((body, end)) => (body, end.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok())),
        None => (text.trim_end(), None),
    }
}

fn checksum(body: &str) -> u8 {
    body.bytes().fold(0, |sum, byte| sum ^ byte)
}

/// Parses RMC or GGA. None for a void fix.
fn fix(body: &str) -> Result<Option<Fix>, String> {
    let fields: Vec<&str> = body.split(',').map(str::trim).collect();
    let is_rmc = fields[0].ends_with("RMC");
    let (time, [lat, north, lon, east], date) = match fields[1..] {
        [_, "V" | "", ..] | [_, _, _, _, _, _, _, _, _, _, _, "N", ..] if is_rmc => return Ok(None),
        [time, _, lat, north, lon, east, _, _, date, ..] if is_rmc => (time, [lat, north, lon, east], date),
        [_, _, _, _, _, "0" | "", ..] if !is_rmc => return Ok(None),
        [time, lat, north, lon, east, _, ..] if !is_rmc => (time, [lat, north, lon, east], ""),
        _ => return Err("it has too few fields: the sentence is cut short".to_owned()),
    };
    let position = value::position(degrees(lat, north, ["N", "S"])?, degrees(lon, east, ["E", "W"])?)?;
    let of_day_ms = of_day_ms(time).ok_or_else(|| format!("{} is not a time such as 123005.00", quoted(time)))?;
    let dated = || day(date).ok_or_else(|| format!("{} is not a date such as 170524", quoted(date)));
    Ok(Some(Fix { of_day_ms, day: (!date.is_empty()).then(dated).transpose()?, position }))
}

/// Parses degrees and minutes, `dddmm.mm`, with the letter of a hemisphere.
fn degrees(text: &str, hemisphere: &str, [positive, negative]: [&str; 2]) -> Result<f64, String> {
    let number = value::number(text).filter(|number| *number >= 0.0 && number % 100.0 <= 60.0);
    match number.map(|number| (number / 100.0).trunc() + number % 100.0 / 60.0) {
        Some(degrees) if hemisphere == positive => Ok(degrees),
        Some(degrees) if hemisphere == negative => Ok(-degrees),
        _ => Err(format!(
            "{} is not a coordinate in degrees and minutes, such as 4108.976,{positive}",
            quoted(&format!("{text},{hemisphere}"))
        )),
    }
}

/// The number in the two digits at an offset.
fn two_digits(text: &str, at: usize) -> Option<i64> {
    text.get(at..at + 2)?.parse::<u8>().ok().map(i64::from)
}

/// Parses `hhmmss[.ss]`. A leap second is the 60th.
fn of_day_ms(time: &str) -> Option<i64> {
    let (hours, minutes) = (two_digits(time, 0)?, two_digits(time, 2)?);
    let is_valid = hours < 24 && minutes < 60 && two_digits(time, 4)? <= 60;
    let seconds = value::number(&time[4..]).filter(|seconds| is_valid && *seconds < 61.0)?;
    Some((hours * 60 + minutes) * 60_000 + value::rounded(seconds * 1000.0))
}

/// Parses `ddmmyy`. GPS time begins in 1980.
fn day(date: &str) -> Option<i64> {
    let year = two_digits(date, 4).filter(|_| date.len() == 6)?;
    clock::day_number(year + if year < 80 { 2000 } else { 1900 }, two_digits(date, 2)?, two_digits(date, 0)?)
}
