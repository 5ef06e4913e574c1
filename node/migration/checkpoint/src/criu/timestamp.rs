//! The jump of a connection's TCP timestamp clock across a dump. `preload.rs` applies it to CRIU's images, and `tcp.rs` to tasks
//! that go on at the source; both compile this file, so it uses nothing but `core`.

/// `TCPI_OPT_USEC_TS` in `tcpi_options`: the clock counts microseconds. Kernels before 6.7 have no such clocks.
const MICROSECONDS: u8 = 64;

const HOUR_MS: u32 = 3_600_000;

/// The start of `struct tcp_info`, up to `tcpi_options`.
pub type TcpInfo = [u8; 6];

/// A value of `TCP_TIMESTAMP` an hour later; `None` for a clock that counts microseconds, which does not jump.
///
/// From Linux 6.7 on, the value's lowest bit selects microseconds. Older kernels return odd milliseconds too, so the bit says
/// nothing about the unit, and the result must be even or a newer target would switch the connection to microseconds.
pub const fn an_hour_later(clock: u32, [.., options]: TcpInfo) -> Option<u32> {
    if options & MICROSECONDS == 0 { Some(clock.wrapping_add(HOUR_MS + 1) & !1) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn odd_milliseconds_of_an_old_kernel_jump_too_and_become_even() {
        let timestamps = [1, 0, 0, 0, 0, 7];
        assert_eq!(an_hour_later(10, timestamps), Some(3_600_010));
        assert_eq!(an_hour_later(11, timestamps), Some(3_600_012));
        assert_eq!(an_hour_later(u32::MAX, timestamps), Some(3_600_000));
        assert_eq!(an_hour_later(11, [1, 0, 0, 0, 0, 7 | MICROSECONDS]), None);
    }
}
