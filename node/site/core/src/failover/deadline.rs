//! Converts the end of a lease from the mesh's time to the system clock, by which the kernel closes a fence.

use godwit_ledger::failover::Now;
use godwit_oci::fence::Deadline;
use godwit_options::clock;
use godwit_protocol::Time;

pub(super) fn for_kernel(until: Now) -> Deadline {
    let system = Now { wall: clock::system(), uptime: Time(godwit_os::uptime_ms()) };
    convert(until, clock::offset_ms(), system)
}

/// `offset_ms` is the mesh's time minus the system clock. The mesh's time may have gone back since the lease was requested, so the
/// rest of the lease by the uptime bounds the result.
fn convert(until: Now, offset_ms: i64, system: Now) -> Deadline {
    let converted = until.wall.0.saturating_add_signed(offset_ms.saturating_neg());
    let latest = system.wall.after(until.uptime.since(system.uptime));
    Deadline { wall_ms: converted.min(latest.0), uptime_ms: until.uptime.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_closes_with_its_lease_whatever_the_system_clock_shows() {
        let until = Now { wall: Time(1_006_000), uptime: Time(56_000) };
        let wall =
            |offset_ms, system| convert(until, offset_ms, Now { wall: Time(system), uptime: Time(50_000) }).wall_ms;
        assert_eq!(
            [wall(0, 1_000_000), wall(600_000, 400_000), wall(-600_000, 1_600_000)],
            [1_006_000, 406_000, 1_606_000]
        );
        assert_eq!(wall(-600_000, 1_000_000), 1_006_000, "the lease was requested before the time was corrected");
    }
}
