//! *Insufficient resources*: when usage exceeds its limit for long enough, the site offers containers until it is
//! relieved.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::Limits;
use crate::capacity::Share;
use crate::id::ContainerId;
use crate::units::{Bytes, MilliCpu, Millis, PerMille, Time};

/// Tracks, with hysteresis, whether the site's CPU and memory usage exceed their limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauge {
    cpu: Level,
    memory: Level,
}

/// Whether use of one resource is over its limit, with hysteresis and a minimum duration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Level {
    /// Since when use has been over its limit; of one that is red, not yet relieved.
    over_since: Option<Time>,
    is_red: bool,
}

/// A container that the overload policy may offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Which.
    pub container: ContainerId,
    /// What leaves with it.
    pub cpu: MilliCpu,
    /// What leaves with it.
    pub memory: Bytes,
    /// What its users tolerate.
    pub max_delay: Millis,
    /// What would travel.
    pub size: Bytes,
}

impl Gauge {
    /// Takes a measurement; true when containers should leave.
    pub fn measure(&mut self, now: Time, cpu: &Share<MilliCpu>, memory: &Share<Bytes>, limits: &Limits) -> bool {
        self.cpu.measure(now, cpu.load_with(MilliCpu(0)), limits.cpu, limits);
        self.memory.measure(now, memory.load_with(Bytes(0)), limits.memory, limits);
        self.is_red()
    }

    /// Whether containers should leave, by the last measurement.
    #[must_use]
    pub const fn is_red(&self) -> bool {
        self.cpu.is_red || self.memory.is_red
    }

    /// Which containers leave: those that tolerate the longest delay first, of equals the one that is moved at the least
    /// cost, until use of what is short would be below its limit by the hysteresis.
    #[must_use]
    pub fn choose(
        &self,
        cpu: &Share<MilliCpu>,
        memory: &Share<Bytes>,
        mut candidates: Vec<Candidate>,
        limits: &Limits,
    ) -> Vec<ContainerId> {
        candidates.sort_by_key(|candidate| (Reverse(candidate.max_delay), candidate.size, candidate.container));
        // What is still short when so much is gone.
        let short = |gone: (MilliCpu, Bytes)| {
            let cpu = Share { used: cpu.used.minus(gone.0), ..*cpu }.load_with(MilliCpu(0));
            let memory = Share { used: memory.used.minus(gone.1), ..*memory }.load_with(Bytes(0));
            let cpu_short = self.cpu.is_red && cpu > limits.cpu.minus(limits.hysteresis);
            let memory_short = self.memory.is_red && memory > limits.memory.minus(limits.hysteresis);
            (cpu_short, memory_short)
        };
        let mut gone = (MilliCpu(0), Bytes(0));
        let mut leaving = Vec::new();
        for candidate in candidates {
            let (cpu_short, memory_short) = short(gone);
            let helps = (cpu_short && candidate.cpu.0 > 0) || (memory_short && candidate.memory.0 > 0);
            if helps {
                gone = (gone.0.plus(candidate.cpu), gone.1.plus(candidate.memory));
                leaving.push(candidate);
            }
        }
        // One that uses much may do alone what those before it were to do.
        leaving.retain(|candidate| {
            let without = (gone.0.minus(candidate.cpu), gone.1.minus(candidate.memory));
            let is_needed = short(without) != (false, false);
            if !is_needed {
                gone = without;
            }
            is_needed
        });
        leaving.into_iter().map(|candidate| candidate.container).collect()
    }
}

impl Level {
    fn measure(&mut self, now: Time, load: PerMille, limit: PerMille, limits: &Limits) {
        let (over, relieved) = (load > limit, load <= limit.minus(limits.hysteresis));
        match self.over_since {
            None if over => self.over_since = Some(now),
            // The hysteresis is for what is red: what is within its limit again before had a peak.
            Some(_) if relieved || !(over || self.is_red) => self.over_since = None,
            _ => {}
        }
        self.is_red = self.over_since.is_some_and(|since| now.since(since) >= limits.patience);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;
    use proptest::prelude::*;

    const LIMITS: fn() -> Limits = Limits::default;

    fn cpu(used: u32) -> Share<MilliCpu> {
        Share { total: MilliCpu(1000), used: MilliCpu(used), reserved: MilliCpu(0) }
    }

    fn memory(used: u64) -> Share<Bytes> {
        Share { total: Bytes(1000), used: Bytes(used), reserved: Bytes(0) }
    }

    fn candidate(id: u8, cpu: u32, memory: u64, max_delay: u64) -> Candidate {
        Candidate {
            container: ContainerId([id; 16]),
            cpu: MilliCpu(cpu),
            memory: Bytes(memory),
            max_delay: Millis(max_delay),
            size: Bytes(memory),
        }
    }

    #[test]
    fn a_short_peak_moves_nothing() {
        let mut gauge = Gauge::default();
        assert!(!gauge.measure(Time(0), &cpu(900), &memory(0), &LIMITS()));
        assert!(!gauge.measure(Time(1000), &cpu(400), &memory(0), &LIMITS()));
        assert!(!gauge.measure(Time(4000), &cpu(900), &memory(0), &LIMITS()));
        assert!(gauge.measure(Time(7000), &cpu(900), &memory(0), &LIMITS()));
    }

    #[test]
    fn a_short_peak_moves_nothing_however_little_is_free_otherwise() {
        let mut gauge = Gauge::default();
        gauge.measure(Time(0), &cpu(510), &memory(0), &LIMITS());
        gauge.measure(Time(2000), &cpu(510), &memory(0), &LIMITS());
        assert!((3..6).all(|s| !gauge.measure(Time(s * 1000), &cpu(480), &memory(0), &LIMITS())));
    }

    #[test]
    fn a_red_site_stays_red_until_it_is_relieved_by_the_hysteresis() {
        let mut gauge = Gauge::default();
        gauge.measure(Time(0), &cpu(0), &memory(600), &LIMITS());
        assert!(gauge.measure(Time(4000), &cpu(0), &memory(600), &LIMITS()));
        assert!(gauge.measure(Time(5000), &cpu(0), &memory(480), &LIMITS()));
        assert!(!gauge.measure(Time(6000), &cpu(0), &memory(450), &LIMITS()));
    }

    #[test]
    fn a_peak_of_one_resource_moves_nothing_for_another_that_stays_within_its_limit() {
        let mut gauge = Gauge::default();
        gauge.measure(Time(0), &cpu(600), &memory(470), &LIMITS());
        assert!(gauge.measure(Time(3000), &cpu(600), &memory(470), &LIMITS()));
        let all = vec![candidate(1, 0, 100, 500), candidate(2, 200, 10, 1)];
        assert_eq!(gauge.choose(&cpu(600), &memory(470), all, &LIMITS()), [ContainerId([2; 16])]);
        assert!(!gauge.measure(Time(4000), &cpu(100), &memory(470), &LIMITS()));
    }

    /// Of a site that is short of one or both.
    fn short(cpu: bool, memory: bool) -> Gauge {
        let level = |is_red| Level { over_since: None, is_red };
        Gauge { cpu: level(cpu), memory: level(memory) }
    }

    #[test]
    fn the_most_tolerant_leave_first_and_only_as_many_as_needed() {
        let all = vec![candidate(1, 0, 200, 10), candidate(2, 0, 100, 500), candidate(3, 0, 90, 500)];
        let leaving = short(false, true).choose(&cpu(100), &memory(600), all, &LIMITS());
        assert_eq!(leaving, [ContainerId([3; 16]), ContainerId([2; 16])]);
    }

    #[test]
    fn a_container_whose_leaving_does_not_help_stays() {
        let all = vec![candidate(1, 100, 0, 500), candidate(2, 0, 300, 1)];
        let leaving = short(false, true).choose(&cpu(100), &memory(600), all, &LIMITS());
        assert_eq!(leaving, [ContainerId([2; 16])]);
    }

    #[test]
    fn the_one_that_causes_an_overload_leaves_alone() {
        let idle = (1..=20).map(|id| candidate(id, 1, 5, 10));
        let all = idle.chain([candidate(21, 475, 150, 10)]).collect();
        assert_eq!(short(true, false).choose(&cpu(515), &memory(300), all, &LIMITS()), [ContainerId([21; 16])]);
    }

    proptest! {
        #[test]
        fn a_site_is_relieved_if_it_can_be_and_by_no_container_too_many(
            used in (451_u32..1000, 451_u64..1000),
            red in (any::<bool>(), any::<bool>()),
            sizes in prop::collection::vec((0_u32..300, 0_u64..300, 0_u64..3), 0..12),
        ) {
            let all: Vec<Candidate> =
                (0..).zip(&sizes).map(|(id, (cpu, memory, delay))| candidate(id, *cpu, *memory, *delay)).collect();
            let leaving = short(red.0, red.1).choose(&cpu(used.0), &memory(used.1), all.clone(), &LIMITS());
            let relieved = |stays: &dyn Fn(&ContainerId) -> bool| {
                let gone = all.iter().filter(|candidate| !stays(&candidate.container));
                let (cpu, memory) = gone.fold((0_u32, 0_u64), |sum, gone| (sum.0 + gone.cpu.0, sum.1 + gone.memory.0));
                (!red.0 || used.0.saturating_sub(cpu) <= 450) && (!red.1 || used.1.saturating_sub(memory) <= 450)
            };
            let is_relieved = relieved(&|id| !leaving.contains(id));
            prop_assert_eq!(is_relieved, relieved(&|_| false));
            for spare in leaving.iter().filter(|_| is_relieved) {
                prop_assert!(!relieved(&|id| id == spare || !leaving.contains(id)), "{:?} need not leave", spare);
            }
        }
    }
}
