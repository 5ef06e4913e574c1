//! The system calls that wait, and what a span of time or a signal does to each. A call with an absolute deadline needs only its clock.
//!
//! Invariant: a call's arguments and its requested time never change, because the program may use them again.

use std::time::Duration;

use super::registers::Call;
use super::{Remainder, Unit};

/// The relative timeout of an interrupted call.
enum Timeout {
    /// The kernel has written the remaining time to this address, where a repeated call reads it.
    InPlace(u64, Unit),
    /// The kernel has written the remaining time to this address, which the program reads after `EINTR`.
    Reported(u64),
    /// Only the whole timeout is known: a `timespec` at this address, or an `int` of milliseconds.
    Whole(u64),
    Millis(u64),
}

/// The result with which a call returns after `span`, unless that stays as dumped, and the change of its remaining time.
pub(super) fn after(
    call: &Call,
    span: Duration,
    word: impl Fn(u64) -> Option<u64>,
) -> Option<(Option<i32>, Option<Remainder>)> {
    let words = |address: u64| Some([word(address)?, word(address.checked_add(8)?)?]);
    let shorten = |address, unit: Unit| {
        let former = words(address)?;
        Some(Remainder { address, former, new: unit.split(unit.join(former)?.saturating_sub(span)) })
    };
    let (timeout, timed_out) = timeout_of(call)?;
    let whole = match timeout {
        Timeout::InPlace(address, unit) => return Some((None, shorten(address, unit))),
        Timeout::Reported(address) => {
            let remainder = shorten(address, Unit::Nanos)?;
            return Some((Some(if remainder.new == [0, 0] { timed_out } else { -libc::EINTR }), Some(remainder)));
        }
        Timeout::Whole(address) => Unit::Nanos.join(words(address)?)?,
        Timeout::Millis(millis) => Duration::from_millis(u64::try_from(int(millis)).ok()?),
    };
    // arm64 would repeat the wait for a futex from its start. After `EINTR` the program computes the rest by its clock.
    let unfinished = (call.number == libc::SYS_futex).then_some(-libc::EINTR);
    Some((if whole <= span { Some(timed_out) } else { unfinished }, None))
}

/// A call's relative timeout, and its result when that ends.
fn timeout_of(call: &Call) -> Option<(Timeout, i32)> {
    let [first, second, third, fourth, fifth] = call.arguments;
    let sleep = |request, remaining| match remaining {
        0 => Timeout::Whole(request),
        _ if remaining == request && call.is_repeated => Timeout::InPlace(request, Unit::Nanos),
        _ => Timeout::Reported(remaining),
    };
    let is_relative_sleep = passes_in_sleep(first) && int(second) == 0;
    let is_address = |value: u64| (1 << 32..1 << 56).contains(&value);
    Some(match call.number {
        libc::SYS_nanosleep => (sleep(first, second), 0),
        libc::SYS_clock_nanosleep if is_relative_sleep => (sleep(third, fourth), 0),
        // After an earlier freeze only the arguments tell the sleeps from `poll` and `futex`, whose second and third are small.
        libc::SYS_restart_syscall if is_address(first) && is_address(second) => (sleep(first, second), 0),
        libc::SYS_restart_syscall if is_relative_sleep && is_address(third) => (sleep(third, fourth), 0),
        libc::SYS_pselect6 => (Timeout::InPlace(fifth, Unit::Nanos), 0),
        libc::SYS_ppoll => (Timeout::InPlace(third, Unit::Nanos), 0),
        libc::SYS_epoll_pwait => (Timeout::Millis(fourth), 0),
        libc::SYS_epoll_pwait2 => (Timeout::Whole(fourth), 0),
        libc::SYS_io_getevents => (Timeout::Whole(fifth), 0),
        libc::SYS_futex if futex_command(call) == libc::FUTEX_WAIT => (Timeout::Whole(fourth), -libc::ETIMEDOUT),
        libc::SYS_rt_sigtimedwait => (Timeout::Whole(third), -libc::EAGAIN),
        libc::SYS_semtimedop => (Timeout::Whole(fourth), -libc::EAGAIN),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_select => (Timeout::InPlace(fifth, Unit::Micros), 0),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_poll => (Timeout::Millis(third), 0),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_epoll_wait => (Timeout::Millis(fourth), 0),
        _ => return None,
    })
}

/// Whether a signal handler ends a call with `EINTR`, by signal(7).
pub(super) fn is_ended_by_handler(call: &Call, has_sa_restart: bool) -> bool {
    match call.number {
        libc::SYS_nanosleep | libc::SYS_clock_nanosleep | libc::SYS_pselect6 | libc::SYS_ppoll => true,
        libc::SYS_rt_sigsuspend | libc::SYS_msgrcv | libc::SYS_msgsnd => true,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_pause | libc::SYS_select => true,
        _ if has_sa_restart => false,
        libc::SYS_read | libc::SYS_readv | libc::SYS_recvfrom | libc::SYS_recvmsg | libc::SYS_recvmmsg => true,
        libc::SYS_write | libc::SYS_writev | libc::SYS_sendto | libc::SYS_sendmsg | libc::SYS_connect => true,
        libc::SYS_accept | libc::SYS_accept4 | libc::SYS_wait4 | libc::SYS_waitid | libc::SYS_flock => true,
        libc::SYS_fcntl => [libc::F_SETLKW, libc::F_OFD_SETLKW].contains(&int(call.arguments[1])),
        libc::SYS_futex => [libc::FUTEX_WAIT, libc::FUTEX_WAIT_BITSET].contains(&futex_command(call)),
        _ => false,
    }
}

/// Whether a clock's id is that of a system-wide clock, and not of CPU time.
pub(super) fn passes_in_sleep(clock: u64) -> bool {
    matches!(
        i32::try_from(clock),
        Ok(libc::CLOCK_REALTIME | libc::CLOCK_MONOTONIC | libc::CLOCK_BOOTTIME..=libc::CLOCK_TAI)
    )
}

fn futex_command(call: &Call) -> i32 {
    int(call.arguments[1]) & !(libc::FUTEX_PRIVATE_FLAG | libc::FUTEX_CLOCK_REALTIME)
}

#[allow(clippy::cast_possible_truncation)] // The kernel ignores the upper half of an `int` argument too.
const fn int(argument: u64) -> i32 {
    argument as i32
}
