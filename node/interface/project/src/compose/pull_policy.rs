//! Reads a service's `pull_policy`.

use godwit_protocol::Millis;

const EXPECTED: &str = "expected always, never, missing, build, daily, weekly, or an interval such as every_12h";

/// The units of an interval, in seconds.
const UNITS: [(char, u64); 5] = [('w', 604_800), ('d', 86_400), ('h', 3600), ('m', 60), ('s', 1)];

/// When `apply` pulls an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PullPolicy {
    #[default]
    Missing,
    Never,
    /// Also if its last pull is at least this old.
    After(Millis),
}

impl PullPolicy {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let interval = match text {
            // Compose gives `refresh` no interval.
            "" | "missing" | "if_not_present" | "refresh" => return Ok(Self::Missing),
            "never" | "build" => return Ok(Self::Never),
            "always" => "0s",
            "daily" => "1d",
            "weekly" => "1w",
            _ => text.strip_prefix("every_").filter(|interval| !interval.is_empty()).ok_or(EXPECTED)?,
        };
        let total_ms = interval.split_inclusive(|c: char| !c.is_ascii_digit()).try_fold(0_u64, |total, part| {
            let (count, seconds) =
                UNITS.iter().find_map(|&(unit, seconds)| Some((part.strip_suffix(unit)?, seconds)))?;
            total.checked_add(count.parse::<u64>().ok()?.checked_mul(seconds * 1000)?)
        });
        total_ms.map(|ms| Self::After(Millis(ms))).ok_or(EXPECTED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_add_up_and_a_misspelt_policy_is_refused() {
        for (text, hours) in [("always", 0), ("daily", 24), ("weekly", 168), ("every_1d2h60m", 27)] {
            assert_eq!(PullPolicy::parse(text), Ok(PullPolicy::After(Millis(hours * 3_600_000))));
        }
        for text in ["nevr", "every_", "every_5", "every_h", "every_1é", "every_99999999999999999w"] {
            assert!(PullPolicy::parse(text).is_err(), "{text}");
        }
    }
}
