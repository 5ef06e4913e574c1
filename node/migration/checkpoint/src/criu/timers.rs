//! Re-arms one-shot signal timers that expired in the middle of a dump.
//!
//! CRIU 4.2 reads a task's pending signals before its timers (`dump_one_task` in `criu/cr-dump.c`). A timer that expires in
//! between is in the images neither as a signal nor as a timer. Its signal is then pending in the frozen task alone.

use std::fs;
use std::io;
use std::path::Path;

use super::protobuf::{MAGIC, damaged, held, map, number, record, repeated, replace, rewrite, value, with_number};
use super::tree::inner_pid;
use crate::dirty::target::status_line;

/// Fields of `core.proto`, `siginfo.proto` and `timer.proto`.
pub(super) const TASK_CORE: usize = 3;
pub(super) const THREAD_CORE: usize = 5;
pub(super) const TIMERS: usize = 7;
const SHARED_SIGNALS: usize = 10;
const PRIVATE_SIGNALS: usize = 9;
pub(super) const REAL: usize = 1;
pub(super) const POSIX: usize = 4;
pub(super) const SIGNAL: usize = 3;
pub(super) const NOTIFY: usize = 4;
/// A timer's field numbers: the seconds and the fraction of its interval, then those of its remaining time.
pub(super) const ITIMER_TIMES: [usize; 4] = [1, 2, 3, 4];
pub(super) const POSIX_TIMES: [usize; 4] = [7, 8, 9, 10];

/// Re-arms the timers whose signals were lost, in the core image of one frozen process. `image_pid` is its pid in the images.
pub(super) fn rearm(images: &Path, image_pid: u32, pid: u32) -> io::Result<()> {
    let lost = lost_signals(images, image_pid, pid)?;
    if lost == 0 {
        return Ok(());
    }
    let path = images.join(format!("core-{image_pid}.img"));
    let core = fs::read(&path)?;
    // A zombie has no timers.
    let Some(timers) = record(&core, MAGIC).and_then(|core| held(&held(core, TASK_CORE)?, TIMERS)) else {
        return Ok(());
    };
    let rearmed = rearmed(&timers, lost)?;
    rewrite(&path, |core| replace(core, TASK_CORE, |task| replace(task, TIMERS, |_| Some(rearmed.clone()))))
}

/// Bit mask of the signals that are pending in the process but missing from its images.
fn lost_signals(images: &Path, image_pid: u32, pid: u32) -> io::Result<u64> {
    let lost = |task: u32, line: &str, image: u32, (part, queue): (usize, usize)| {
        let status = fs::read(format!("/proc/{task}/status"))?;
        let pending = status_line(&status, line).and_then(|mask| u64::from_str_radix(&mask, 16).ok()).unwrap_or(0);
        if pending == 0 {
            return Ok(0);
        }
        let core = fs::read(images.join(format!("core-{image}.img")))?;
        let queue = record(&core, MAGIC).and_then(|core| held(&held(core, part)?, queue)).unwrap_or_default();
        let signal = |entry: &[u8]| Some(u32::from_ne_bytes(*value(entry, 1)?.first_chunk()?) as usize);
        let dumped = repeated(&queue, 1).into_iter().filter_map(signal).fold(0, |all, signal| all | bit(signal));
        Ok::<_, io::Error>(pending & !dumped)
    };
    let mut all = lost(pid, "ShdPnd:", image_pid, (TASK_CORE, SHARED_SIGNALS))?;
    // Only a POSIX timer can signal one thread.
    let timers = fs::read_to_string(format!("/proc/{pid}/timers")).unwrap_or_default();
    for thread in timers.lines().filter_map(|line| line.split_once("/tid.")?.1.parse().ok()) {
        if let Ok(image) = inner_pid(thread) {
            all |= lost(thread, "SigPnd:", image, (THREAD_CORE, PRIVATE_SIGNALS))?;
        }
    }
    Ok(all)
}

/// Rewrites the timers' message, so that the timer behind each lost signal expires right after the restore.
fn rearmed(timers: &[u8], lost: u64) -> io::Result<Vec<u8>> {
    let is_spent = |timer: &[u8], times: [usize; 4]| times.iter().all(|field| number(timer, *field) == Some(0));
    let signal_of = |timer: &[u8]| match number(timer, NOTIFY) {
        Some(notify) if notify != libc::SIGEV_NONE as usize => bit(number(timer, SIGNAL).unwrap_or(0)),
        _ => 0,
    };
    let (mut spent, mut running) = (0, 0);
    for timer in repeated(timers, POSIX) {
        let signal = signal_of(timer) & lost;
        if !is_spent(timer, POSIX_TIMES) {
            running |= signal;
        } else if spent & signal != 0 {
            return Err(io::Error::other("one of several timers with the same signal expired during the dump"));
        } else {
            spent |= signal;
        }
    }
    let posix = |timer: &[u8]| match signal_of(timer) & spent & !running {
        0 => Some(timer.to_vec()),
        _ => with_number(timer, POSIX_TIMES[3], 1),
    };
    let is_alarm_lost = bit(libc::SIGALRM as usize) & lost & !spent & !running != 0;
    let real = |timer: &[u8]| match is_alarm_lost && is_spent(timer, ITIMER_TIMES) {
        true => with_number(timer, ITIMER_TIMES[3], 1),
        false => Some(timer.to_vec()),
    };
    map(timers, POSIX, posix).and_then(|timers| replace(&timers, REAL, real)).ok_or_else(damaged)
}

pub(super) fn bit(signal: usize) -> u64 {
    if (1..=64).contains(&signal) { 1 << (signal - 1) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::super::protobuf::{push, push_number};
    use super::*;

    fn message(numbers: &[(usize, usize)]) -> Vec<u8> {
        let mut message = Vec::new();
        numbers.iter().for_each(|(field, value)| push_number(&mut message, *field, *value).unwrap());
        message
    }

    /// A disarmed `ITIMER_REAL`, and one-shot POSIX timers with their signals and remaining seconds.
    fn timers(posix: &[(usize, usize)]) -> Vec<u8> {
        let mut timers = Vec::new();
        push(&mut timers, REAL, &message(&ITIMER_TIMES.map(|field| (field, 0))));
        for (signal, seconds) in posix {
            let timer = message(&[(SIGNAL, *signal), (NOTIFY, 0), (7, 0), (8, 0), (9, *seconds), (10, 0)]);
            push(&mut timers, POSIX, &timer);
        }
        timers
    }

    fn fractions(timers: &[u8]) -> Vec<usize> {
        let posix = repeated(timers, POSIX).into_iter().map(|timer| number(timer, 10).unwrap());
        [number(&held(timers, REAL).unwrap(), 4).unwrap()].into_iter().chain(posix).collect()
    }

    #[test]
    fn the_timer_of_a_lost_signal_expires_at_once() {
        let all = timers(&[(34, 0), (35, 0), (36, 5)]);
        assert_eq!(fractions(&rearmed(&all, bit(14)).unwrap()), [1, 0, 0, 0]);
        assert_eq!(fractions(&rearmed(&all, bit(35) | bit(36)).unwrap()), [0, 0, 1, 0]);
        assert!(rearmed(&timers(&[(34, 0), (34, 0)]), bit(34)).is_err());
    }
}
