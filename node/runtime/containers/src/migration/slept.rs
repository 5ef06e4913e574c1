//! Measures how long a checkpoint has slept, for the clocks of its processes.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::criu::elapsed::{Elapsed, await_quiet};
use godwit_checkpoint::pages::Store;
use godwit_options::clock::{boot_id, now, system, uptime_ms};
use serde::{Deserialize, Serialize};

use super::restore::PendingRestore;
use crate::ErrorKind;

/// A sleep that seems longer has met a wall clock that was never set.
const PLAUSIBLE_MS: u64 = 10 * 365 * 24 * 3_600_000;

/// The instant at which processes fell asleep.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepStart {
    /// The mesh's time, or without `boot` the system clock's.
    time_ms: u64,
    /// The kernel's boot id, and its uptime in milliseconds.
    boot: Option<(String, u64)>,
}

impl SleepStart {
    pub(crate) fn now() -> Self {
        Self { time_ms: now().0, boot: Some((boot_id(), uptime_ms().cast_unsigned())) }
    }

    /// For a checkpoint of a release that recorded no start, by the modification time of one of its files.
    pub(crate) fn of_file(modified: SystemTime) -> Option<Self> {
        Some(Self { time_ms: modified.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()?, boot: None })
    }

    /// The time since then. `has_rebooted` says that the sleep began before this machine's boot.
    pub(crate) fn elapsed(&self, has_rebooted: bool) -> Duration {
        let end = if self.boot.is_some() { Self::now() } else { Self { time_ms: system().0, boot: None } };
        Duration::from_millis(self.millis_until(&end, has_rebooted))
    }

    fn millis_until(&self, end: &Self, has_rebooted: bool) -> u64 {
        let by_wall_clock = end.time_ms.checked_sub(self.time_ms).filter(|ms| *ms < PLAUSIBLE_MS).unwrap_or(0);
        match (&self.boot, &end.boot) {
            (Some((boot, from)), Some((same, to))) if boot == same && !boot.is_empty() => to.saturating_sub(*from),
            (_, Some((_, uptime))) if has_rebooted => by_wall_clock.max(*uptime),
            _ => by_wall_clock,
        }
    }
}

impl PendingRestore {
    /// [Restores](Self::restore) and calls `repair`. The clocks and timers advance by `slept`, for which the images must be a copy.
    pub(crate) fn restore_after(
        &self,
        (images, source, pages): (&Path, &Path, Box<dyn Store>),
        slept: Option<Duration>,
        repair: impl FnOnce() -> Result<(), ErrorKind>,
    ) -> Result<(), ErrorKind> {
        let elapsed = slept.map(|span| Elapsed::in_images(images, &*pages, span)).transpose();
        let elapsed = elapsed.map_err(ErrorKind::io("advance the clocks in", images))?;
        self.restore(images, source, pages)?;
        repair()?;
        let Some(elapsed) = elapsed else { return Ok(()) };
        let tree = Tree::of(self.process().ok_or(ErrorKind::NotRunning)?)?;
        elapsed.in_tasks(&tree).map_err(ErrorKind::io("advance the timers of", images))
    }
}

/// Lets a released sleeper handle its due timers. Its packets are still held, so that it answers none by its old time.
pub(crate) async fn await_due_timers(init: u32) {
    drop(tokio::task::spawn_blocking(move || await_quiet(init)).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wall_clock_counts_only_between_two_boots_and_only_if_it_is_plausible() {
        let at = |time_ms, boot: &str, uptime| SleepStart { time_ms, boot: Some((boot.to_owned(), uptime)) };
        for (end, has_rebooted, slept) in [
            (at(0, "first", 70), false, 20),
            (at(9_000, "first", 70), false, 20),
            (at(9_000, "second", 70), true, 8_000),
            (at(0, "second", 70), true, 70),
            (at(0, "elsewhere", 70), false, 0),
            (at(2 * PLAUSIBLE_MS, "second", 70), true, 70),
        ] {
            assert_eq!(at(1_000, "first", 50).millis_until(&end, has_rebooted), slept, "{end:?}");
        }
    }
}
