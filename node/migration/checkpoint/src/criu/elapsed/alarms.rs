//! Shortens the timers that send a signal: `ITIMER_REAL` and POSIX timers. Those that count CPU time stay as they are.
//!
//! The signal of a due timer is pending when its thread resumes, so the handler runs before the thread repeats its call. A `pause`
//! would then wait for ever. Such a call therefore returns `EINTR`, as if the signal had met it in the kernel.

use std::time::Duration;

use super::calls::{is_ended_by_handler, passes_in_sleep};
use super::registers::Call;
use super::{TimeFields, Unit};
use crate::criu::protobuf::{held, map, number, repeated, replace};
use crate::criu::timers::{
    ITIMER_TIMES, NOTIFY, POSIX, POSIX_TIMES, REAL, SIGNAL, TASK_CORE, THREAD_CORE, TIMERS, bit,
};

/// Fields of `core.proto`, `sa.proto` and `timer.proto`.
const LEADER_BLOCKS: usize = 5;
const THREAD_BLOCKS: usize = 6;
const ACTIONS: usize = 15;
const HANDLER: usize = 1;
const FLAGS: usize = 2;
const CLOCK: usize = 2;
const NOTIFIED_THREAD: usize = 11;

/// The remaining time of a due timer. Zero would disarm it.
const AT_ONCE: Duration = Duration::from_micros(1);

/// The signal of a due timer, for which its process has a handler.
pub(super) struct Alarm {
    signal: usize,
    thread: usize,
    has_sa_restart: bool,
}

impl Alarm {
    fn of(task: &[u8], signal: usize, thread: usize) -> Option<Self> {
        let listed = (1..=64).filter(|it| ![libc::SIGKILL as usize, libc::SIGSTOP as usize].contains(it));
        let (_, action) = listed.zip(repeated(task, ACTIONS)).find(|(its, _)| *its == signal)?;
        let has_sa_restart = number(action, FLAGS)? & libc::SA_RESTART as usize != 0;
        (number(action, HANDLER)? > libc::SIG_IGN).then_some(Self { signal, thread, has_sa_restart })
    }

    /// Whether the signal ends the call of a thread with this core image.
    pub fn interrupts(&self, thread: usize, core: &[u8], call: &Call) -> bool {
        let mask = |part, field| number(&held(core, part)?, field);
        let blocked = mask(TASK_CORE, LEADER_BLOCKS).or_else(|| mask(THREAD_CORE, THREAD_BLOCKS));
        thread == self.thread
            && blocked.is_some_and(|mask| mask as u64 & bit(self.signal) == 0)
            && is_ended_by_handler(call, self.has_sa_restart)
    }
}

/// The core image of a process with its timers shortened, and the signals that are due.
pub(super) fn shortened(core: &[u8], pid: usize, span: Duration) -> Option<(Vec<u8>, Vec<Alarm>)> {
    let (task, mut alarms) = (held(core, TASK_CORE)?, Vec::new());
    let mut shorten = |timer: &[u8], [interval, _, value, _]: [usize; 4], unit, signal, thread| {
        // CRIU arms a periodic timer that shows no remaining time with its interval.
        let times = [TimeFields(value, unit).read(timer)?, TimeFields(interval, unit).read(timer)?];
        let Some(remaining) = times.into_iter().find(|time| !time.is_zero()) else { return Some(timer.to_vec()) };
        if remaining <= span {
            alarms.extend(Alarm::of(&task, signal, thread));
        }
        TimeFields(value, unit).write(timer, remaining.saturating_sub(span).max(AT_ONCE))
    };
    let timers = held(&task, TIMERS)?;
    let timers = map(&timers, REAL, |timer| shorten(timer, ITIMER_TIMES, Unit::Micros, libc::SIGALRM as usize, pid))?;
    let timers = map(&timers, POSIX, |timer| {
        if !passes_in_sleep(number(timer, CLOCK)? as u64) {
            return Some(timer.to_vec());
        }
        let signal = if number(timer, NOTIFY)? == libc::SIGEV_NONE as usize { 0 } else { number(timer, SIGNAL)? };
        shorten(timer, POSIX_TIMES, Unit::Nanos, signal, number(timer, NOTIFIED_THREAD).unwrap_or(pid))
    })?;
    Some((replace(core, TASK_CORE, |task| replace(task, TIMERS, |_| Some(timers.clone())))?, alarms))
}
