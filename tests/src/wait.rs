//! Polls for a condition. Tests never sleep for a fixed time to let something happen.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// For what takes a healthy mesh seconds on a busy machine. It bounds a hang; it asserts no speed.
pub const LONG: Duration = Duration::from_secs(120);

/// As [`LONG`], for writing or moving gigabytes, or hundreds of thousands of files.
pub const BULK: Duration = Duration::from_mins(25);

/// A wait that is worth a line in the test's output.
const NOTABLE: Duration = Duration::from_secs(1);

/// The bounds of the pause between two polls. It lasts twice as long as the last poll, which leaves the processors to the sites.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// Asks `poll` until it has an answer.
///
/// # Errors
/// When there is none after `limit`: with the last reason that `poll` gave for it.
pub fn until<T>(what: &str, limit: Duration, mut poll: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    let mut last = String::new();
    loop {
        let asked = Instant::now();
        match poll() {
            Ok(answer) => {
                if start.elapsed() > NOTABLE {
                    eprintln!("waited {:.1} s for: {what}; last: {last}", start.elapsed().as_secs_f64());
                }
                return Ok(answer);
            }
            Err(why) if start.elapsed() > limit => bail!("waited {} s for: {what}; last: {why:#}", limit.as_secs()),
            Err(why) => {
                last = format!("{why:#}");
                thread::sleep((asked.elapsed() * 2).clamp(PAUSE_MIN, PAUSE_MAX));
            }
        }
    }
}
