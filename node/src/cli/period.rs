//! The flags `--since` and `--until`.

use clap::Args;
use godwit_options::clock::now;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_protocol::Time;
use jiff::Timestamp;
use jiff::civil::DateTime;

const DAY_MS: u64 = 86_400_000;

/// A period, with both of its ends.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Period {
    /// From this time on: 2026-10-01, 2026-10-01T14:30 in UTC, one with an offset, or an age such as 24h
    #[arg(long, value_name = "TIME", value_parser = instant)]
    pub since: Option<Time>,
    /// Up to this time; a date includes its whole day
    #[arg(long, value_name = "TIME", value_parser = last_instant)]
    pub until: Option<Time>,
}

impl Period {
    pub fn check(self) -> Result<(), CliError> {
        if self.since.zip(self.until).is_none_or(|(since, until)| since <= until) {
            return Ok(());
        }
        let (what, reason) = ("the period".to_owned(), "`--since` is after `--until`".to_owned());
        Err(CliError::Input { what, reason, remedy: "swap them".to_owned() })
    }

    pub fn contains(self, time: Time) -> bool {
        self.overlaps(time, Some(time))
    }

    /// Whether it meets another period, which may last.
    pub fn overlaps(self, from: Time, to: Option<Time>) -> bool {
        self.until.is_none_or(|until| from <= until) && self.since.zip(to).is_none_or(|(since, to)| since <= to)
    }
}

fn instant(text: &str) -> Result<Time, String> {
    let text = text.trim().trim_end_matches(" UTC");
    if let Ok(age) = input::duration(text) {
        return Ok(Time(now().0.saturating_sub(age.0)));
    }
    let in_utc = || format!("{}Z", text.parse::<DateTime>().ok()?).parse().ok();
    let ms = text.parse::<Timestamp>().ok().or_else(in_utc).and_then(|at| u64::try_from(at.as_millisecond()).ok());
    ms.map(Time)
        .ok_or_else(|| "expected 2026-10-01, 2026-10-01T14:30, 2026-10-01T14:30+02:00 or an age such as 24h".to_owned())
}

fn last_instant(text: &str) -> Result<Time, String> {
    let is_date = text.trim() != "0" && text.trim().bytes().all(|byte| byte.is_ascii_digit() || byte == b'-');
    instant(text).map(|time| if is_date { Time(time.0 + DAY_MS - 1) } else { time })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them_and_as_godwit_prints_them() {
        for text in ["1970-01-02", "1970-01-02T00:00", "1970-01-02 00:00:00.000 UTC", "1970-01-02T02:00+02:00"] {
            assert_eq!(instant(text), Ok(Time(DAY_MS)), "{text}");
        }
        assert_eq!(last_instant("1970-01-02"), Ok(Time(2 * DAY_MS - 1)));
        assert_eq!(last_instant("1970-01-02T00:00Z"), Ok(Time(DAY_MS)));
        assert!(instant("1d").unwrap().0 <= now().0 - DAY_MS);
        assert!(["", "yesterday", "2026-02-30", "1/2/2026"].into_iter().all(|text| instant(text).is_err()));
    }
}
