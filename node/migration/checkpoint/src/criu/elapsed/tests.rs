use super::*;
use crate::criu::protobuf::{held, push, push_number};

const SPAN: Duration = Duration::from_secs(10);
const EINTR: usize = (libc::EINTR as usize).wrapping_neg();

/// A message with these numbers, inside the fields of `path`.
fn message(path: &[usize], fields: &[(usize, usize)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    match path {
        [] => fields.iter().try_for_each(|(field, value)| push_number(&mut bytes, *field, *value)),
        [outer, inner @ ..] => push(&mut bytes, *outer, &message(inner, fields)),
    }
    .unwrap();
    bytes
}

#[test]
fn a_clock_advances_but_neither_beyond_the_kernels_limit_nor_back() {
    let seconds = |dumped, span| number(&held(&advanced(&message(&[2], &[(1, dumped), (2, 0)]), span)?, 2)?, 1);
    assert_eq!(seconds(5, SPAN), Some(15));
    assert_eq!(seconds(5, Duration::MAX), Some(3_153_600_000));
    assert_eq!(seconds(4_000_000_000, SPAN), Some(4_000_000_000));
}

#[test]
fn a_call_that_has_returned_its_own_number_is_not_taken_for_a_repeated_one() {
    let write = |ax, ip| Call::of(&message(&[2, 2], &[(11, ax), (12, 102), (16, 1), (17, ip)]), Layout::X86);
    let found = [write(1, 102), write(1, 100), write(EINTR, 102)].map(|call| Some(call?.is_repeated));
    assert_eq!(found, [None, Some(true), Some(false)]);
}

#[test]
fn a_thread_on_arm64_is_in_a_call_only_if_its_code_says_so() {
    let fields: Vec<_> = (0..31).map(|value| (1, value)).chain([(3, 100)]).collect();
    let core = message(&[8, 3], &fields);
    assert!(Call::of(&core, Layout::Arm).is_none() && registers::marked(&core, |_| false).is_none());
    let core = registers::marked(&core, |at| at == 100).unwrap();
    let call = Call::of(&core, Layout::Arm).unwrap();
    assert_eq!((call.number, call.arguments, call.is_repeated), (8, [0, 1, 2, 3, 4], true));
    let ended = Call::of(&call.returning(&core, -libc::EINTR).unwrap(), Layout::Arm).unwrap();
    assert_eq!((ended.number, ended.arguments, ended.is_repeated), (8, [EINTR as u64, 1, 2, 3, 4], false));
}

#[test]
fn only_a_remaining_time_is_written_and_only_a_relative_timeout_ends() {
    let (short, long) = (1_u64 << 40, 2_u64 << 40);
    let memory = std::collections::BTreeMap::from([(short, 4), (short + 8, 0), (long, 30), (long + 8, 0)]);
    for (number, arguments, result, left) in [
        (libc::SYS_nanosleep, [long, long, 0, 0, 0], None, Some(20)),
        (libc::SYS_nanosleep, [long, short, 0, 0, 0], Some(0), Some(0)),
        (libc::SYS_nanosleep, [long, 0, 0, 0, 0], None, None),
        (libc::SYS_restart_syscall, [0, 0, short, long, 0], Some(-libc::EINTR), Some(20)),
        (libc::SYS_restart_syscall, [short, 0, 0, short, 0], None, None),
        (libc::SYS_clock_nanosleep, [1, 1, short, 0, 0], None, None),
        (libc::SYS_clock_nanosleep, [2, 0, short, 0, 0], None, None),
        (libc::SYS_futex, [long, 128, 0, short, 0], Some(-libc::ETIMEDOUT), None),
        (libc::SYS_futex, [long, 137, 0, short, 0], None, None),
        (libc::SYS_epoll_pwait, [3, long, 1, u64::from(u32::MAX), 0], None, None),
    ] {
        let call = Call { number, arguments, is_repeated: true, return_address: 0, layout: Layout::NATIVE };
        let found = calls::after(&call, SPAN, |at| memory.get(&at).copied()).unwrap_or_default();
        assert_eq!((found.0, found.1.map(|it| it.new[0])), (result, left), "{number} {arguments:?}");
    }
}
