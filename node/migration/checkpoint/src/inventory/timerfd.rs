//! Carries timerfds that are due at the freeze, and advances those of a sleeper.
//!
//! The kernel restarts a periodic timerfd only when it is read. Until then `fdinfo` shows no remaining time, and CRIU restores
//! it disarmed. timerfd_gettime(2) restarts it too, and keeps the expirations.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::time::ClockId;
use rustix::time::{Itimerspec, TimerfdTimerFlags, Timespec, timerfd_gettime, timerfd_settime};
use serde::{Deserialize, Serialize};

use super::descriptors::{Descriptor, field, open_in};
use crate::criu::Tree;

/// `_IOW('T', 0, u64)` of `linux/timerfd.h`.
const TFD_IOC_SET_TICKS: libc::Ioctl = 0x4008_5400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Timer {
    clock: i32,
    /// Time until the next expiration; zero if the timer is disarmed.
    remaining: Duration,
    interval: Duration,
    /// Expirations that were not read.
    ticks: u64,
}

impl Timer {
    pub fn of(descriptor: &Descriptor<'_>) -> io::Result<Self> {
        let Itimerspec { it_interval, it_value } = timerfd_gettime(descriptor.duplicate()?)?;
        let info = descriptor.info();
        let (interval, ticks) = (it_interval.try_into().unwrap_or_default(), field(&info, "ticks"));
        Ok(Self {
            clock: field(&info, "clockid").and_then(|clock| clock.parse().ok()).unwrap_or(0),
            remaining: it_value.try_into().unwrap_or_default(),
            interval,
            ticks: ticks.and_then(|ticks| ticks.parse().ok()).unwrap_or(0),
        })
    }

    /// Reads a timerfd. A periodic timer that looks disarmed is read again, because one that is due this instant looks the same.
    pub fn settled(descriptor: &Descriptor<'_>) -> io::Result<Self> {
        let timer = Self::of(descriptor)?;
        if !timer.remaining.is_zero() || timer.interval.is_zero() {
            return Ok(timer);
        }
        std::thread::sleep(Duration::from_micros(200));
        Self::of(descriptor)
    }

    pub fn describe(&self) -> BTreeMap<String, String> {
        let settings = [
            ("clock", self.clock.to_string()),
            ("interval", format!("{} ns", self.interval.as_nanos())),
            ("armed", (!self.remaining.is_zero()).to_string()),
            ("due", (self.ticks > 0).to_string()),
        ];
        settings.map(|(name, value)| (name.to_owned(), value)).into()
    }

    /// Applies the source's settings and unread expirations to a timerfd that CRIU restored disarmed.
    pub fn repair(&self, descriptor: &Descriptor<'_>) -> io::Result<()> {
        let restored = Self::of(descriptor)?;
        let flags = flags(&descriptor.info());
        let is_absolute = flags.contains(TimerfdTimerFlags::ABSTIME);
        // CRIU restarts an absolute timer that was due, but not in its phase.
        let is_out_of_phase = is_absolute && self.ticks > 0 && !self.interval.is_zero();
        if !restored.remaining.is_zero() && !is_out_of_phase {
            return Ok(());
        }
        let timer = descriptor.duplicate()?;
        // A one-shot timer that has expired here must not expire again.
        if !self.remaining.is_zero() && (restored.ticks == 0 || !self.interval.is_zero()) {
            Self { clock: restored.clock, ..*self }.set(&timer, flags)?;
        }
        set_ticks(&timer, self.ticks.max(restored.ticks))
    }

    /// Arms a timerfd with the remaining time, or disarms it if there is none.
    fn set(&self, timer: &OwnedFd, flags: TimerfdTimerFlags) -> io::Result<()> {
        let time = |span: Duration| Timespec::try_from(span).map_err(io::Error::other);
        let has_deadline = flags.contains(TimerfdTimerFlags::ABSTIME) && !self.remaining.is_zero();
        let start = if has_deadline { ClockId::from_raw(self.clock).now()?.into() } else { Duration::ZERO };
        let setting =
            Itimerspec { it_interval: time(self.interval)?, it_value: time(start.saturating_add(self.remaining))? };
        Ok(timerfd_settime(timer, flags, &setting).map(drop)?)
    }

    /// An armed timer after `span`. A periodic one keeps its phase, and counts each expiration.
    fn after(self, span: Duration) -> Self {
        let Some(overdue) = span.checked_sub(self.remaining) else {
            return Self { remaining: self.remaining - span, ..self };
        };
        let [overdue, interval] = [overdue, self.interval].map(|it| u64::try_from(it.as_nanos()).unwrap_or(u64::MAX));
        Self {
            remaining: Duration::from_nanos(overdue.checked_rem(interval).map_or(0, |phase| interval - phase)),
            ticks: self.ticks.saturating_add(overdue.checked_div(interval).unwrap_or(0)).saturating_add(1),
            ..self
        }
    }
}

/// Lets `span` pass for the timerfds of held tasks. All are read before the first is set, because descriptors may share a timer.
pub(crate) fn advance_all(tree: &Tree, span: Duration) -> io::Result<()> {
    let all = tree.processes().flat_map(|(pid, process)| open_in(pid, process)).filter(|one| one.is_timer());
    let all = all.map(|one| Ok((Timer::settled(&one)?, one))).collect::<io::Result<Vec<_>>>()?;
    for (timer, descriptor) in all.iter().filter(|(timer, _)| !timer.remaining.is_zero()) {
        let (later, file) = (timer.after(span), descriptor.duplicate()?);
        later.set(&file, flags(&descriptor.info()))?;
        set_ticks(&file, later.ticks)?;
    }
    Ok(())
}

/// The flags of the last `timerfd_settime`, from `fdinfo`.
pub(super) fn flags(info: &str) -> TimerfdTimerFlags {
    TimerfdTimerFlags::from_bits_truncate(field(info, "settime flags").and_then(|bits| bits.parse().ok()).unwrap_or(0))
}

fn set_ticks(timer: &OwnedFd, ticks: u64) -> io::Result<()> {
    if ticks > 0 {
        // SAFETY: `TFD_IOC_SET_TICKS` reads one `u64`, and `ticks` outlives the call.
        Errno::result(unsafe { libc::ioctl(timer.as_raw_fd(), TFD_IOC_SET_TICKS, &raw const ticks) })?;
    }
    Ok(())
}
