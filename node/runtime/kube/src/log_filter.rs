//! Applies `--since`, `--since-time` and `--timestamps` of `kubectl logs` to lines that begin with their times.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;

/// The options of one request, and its position in the log.
#[derive(Debug)]
pub struct LogFilter {
    since: Timestamp,
    shows_times: bool,
    /// The later parts of a very long line have no time, and count with this one.
    last: Timestamp,
}

impl LogFilter {
    /// Reads the parameters `sinceSeconds` and `sinceTime`.
    ///
    /// # Errors
    /// With the name of a malformed one.
    pub fn new(seconds: Option<&str>, time: Option<&str>, shows_times: bool) -> Result<Self, String> {
        let since = match (seconds, time) {
            (_, Some(time)) => time.parse().map_err(|error| format!("sinceTime: {error}"))?,
            (Some(seconds), None) => {
                let span = Duration::from_secs(seconds.parse().map_err(|error| format!("sinceSeconds: {error}"))?);
                Timestamp::now().checked_sub(span).unwrap_or(Timestamp::MIN)
            }
            (None, None) => Timestamp::MIN,
        };
        Ok(Self { since, shows_times, last: Timestamp::MIN })
    }

    /// The text to show for the next line; none if it is too old.
    pub fn apply<'a>(&mut self, line: &'a str) -> Option<&'a str> {
        let timed = line.split_once(' ').and_then(|(time, text)| Some((time.parse().ok()?, text)));
        let (time, text) = timed.unwrap_or((self.last, line));
        self.last = time;
        (time >= self.since).then_some(if self.shows_times { line } else { text })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_lines_are_left_out_with_their_later_parts() {
        let lines = ["2020-01-01T01:00:00.5+01:00 old", "its rest", "2020-01-01T00:00:01Z new", "its rest"];
        let shown = |mut filter: LogFilter| lines.iter().filter_map(|line| filter.apply(line)).collect::<Vec<_>>();
        assert_eq!(shown(LogFilter::new(None, Some("2020-01-01T00:00:01Z"), false).unwrap()), ["new", "its rest"]);
        assert_eq!(shown(LogFilter::new(Some("9999999999999"), None, true).unwrap()), lines);
        assert!(shown(LogFilter::new(Some("60"), None, true).unwrap()).is_empty());
    }
}
