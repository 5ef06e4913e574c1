//! Decides when pre-copy has converged. Pure: no clock, no process.
//!
//! A round is worth its traffic if the next one will be smaller. That fails if the dirty rate is near the link's rate,
//! or if the last round did not shrink, whatever the rate: a process that rewrites one working set has a low dirty rate
//! over a long round, yet dirties all of it again in a short one.

/// The limits that end pre-copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Pre-copy ends once the dirty pages can be sent within this many milliseconds.
    pub budget_ms: u64,
    /// The maximum number of rounds, including the initial full copy. At least one round is made.
    pub rounds: u32,
    /// The minimum by which a round must be smaller than the previous one, in thousandths.
    pub gain_per_mille: u32,
}

impl Default for Limits {
    /// A budget of 5 ms, a fraction of the freeze's fixed cost, and 8 rounds, after which a dirty set that shrinks by 30 % per
    /// round is below a tenth of its first size.
    fn default() -> Self {
        Self { budget_ms: 5, rounds: 8, gain_per_mille: 300 }
    }
}

/// The measurements of one pre-copy round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The size of the dirty pages, in bytes.
    pub written: u64,
    /// Microseconds since the previous round; ignored in the first round.
    pub elapsed_us: u64,
    /// The link's throughput, in bytes per second.
    pub link: u64,
}

/// The decision after a round: continue pre-copy, or the reason to end it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// Send the dirty pages, then run another round.
    Again,
    /// End pre-copy: the dirty pages can be sent within the budget.
    Fits,
    /// End pre-copy: the dirty rate is near or above the link's throughput.
    TooFast,
    /// End pre-copy: this round was hardly smaller than the previous one.
    NoGain,
    /// End pre-copy: the maximum number of rounds is reached.
    Enough,
}

/// The rounds of one pre-copy.
#[derive(Clone, Debug)]
pub struct Rounds {
    limits: Limits,
    made: u32,
    before: Option<u64>,
}

impl Rounds {
    /// Starts a pre-copy with these limits.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self { limits, made: 0, before: None }
    }

    /// Records a round, and decides whether pre-copy continues.
    pub fn next(&mut self, sample: Sample) -> Verdict {
        let Limits { budget_ms, rounds, gain_per_mille } = self.limits;
        let kept = u128::from(1000_u32.saturating_sub(gain_per_mille));
        let written = u128::from(sample.written);
        let link = u128::from(sample.link);
        self.made = self.made.saturating_add(1);
        let before = self.before.replace(sample.written).map(u128::from);

        if written * 1000 <= link * u128::from(budget_ms) {
            return Verdict::Fits;
        }
        if self.made >= rounds {
            return Verdict::Enough;
        }
        // The bytes that the link can send in the elapsed time, less the required gain, scaled by 10^9 (per
        // mille and microseconds).
        let carried = (link * kept).saturating_mul(u128::from(sample.elapsed_us));
        match before {
            Some(_) if written * 1_000_000 * 1000 >= carried => Verdict::TooFast,
            Some(before) if written * 1000 > before * kept => Verdict::NoGain,
            _ => Verdict::Again,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MB: u64 = 1_000_000;
    const GIGABIT: u64 = 119 * MB;

    /// Simulates the pre-copy of a process that dirties `rate` bytes per second of a working set. Returns the
    /// rounds' sizes and the final verdict.
    fn pre_copy(memory: u64, working_set: u64, rate: u64, link: u64) -> (Vec<u64>, Verdict) {
        let mut rounds = Rounds::new(Limits::default());
        let mut sizes = Vec::new();
        let mut sample = Sample { written: memory, elapsed_us: 0, link };
        loop {
            sizes.push(sample.written);
            match rounds.next(sample) {
                Verdict::Again => {}
                verdict => return (sizes, verdict),
            }
            let elapsed_us = sample.written * 1_000_000 / link;
            sample = Sample { written: (rate * elapsed_us / 1_000_000).min(working_set), elapsed_us, link };
        }
    }

    #[test]
    fn pre_copy_ends_where_another_round_gains_nothing() {
        for (memory, working_set, rate, rounds, verdict) in [
            // An idle process: no page is dirty after the first copy.
            (256 * MB, 0, 0, 2, Verdict::Fits),
            // One dirty page per millisecond: rounds of 256 MB, 8.8 MB and 0.3 MB.
            (256 * MB, 256 * MB, 4 * MB, 3, Verdict::Fits),
            // A dirty rate of half the link's throughput: each round is half the previous one.
            (256 * MB, 256 * MB, GIGABIT / 2, 8, Verdict::Enough),
            // A dirty rate equal to the link's throughput: no second copy is sent.
            (256 * MB, 256 * MB, GIGABIT, 2, Verdict::TooFast),
            // A small working set written over and over: the rate looks small in the long first round only.
            (256 * MB, 25 * MB, 1000 * MB, 3, Verdict::TooFast),
            (1000 * MB, 40 * MB, 60 * MB, 8, Verdict::Enough),
            // A process so small that its first round fits the budget.
            (MB / 2, 0, 0, 1, Verdict::Fits),
        ] {
            let (sizes, reason) = pre_copy(memory, working_set, rate, GIGABIT);
            assert_eq!((sizes.len(), reason), (rounds, verdict), "{memory} {working_set} {rate}: {sizes:?}");
        }
    }

    #[test]
    fn a_round_that_is_not_smaller_ends_pre_copy_even_if_the_rate_looks_low() {
        let mut rounds = Rounds::new(Limits::default());
        let slow = |written| Sample { written, elapsed_us: 60_000_000, link: GIGABIT };
        assert_eq!(rounds.next(slow(100 * MB)), Verdict::Again);
        assert_eq!(rounds.next(slow(60 * MB)), Verdict::Again);
        assert_eq!(rounds.next(slow(50 * MB)), Verdict::NoGain);
    }

    #[test]
    fn no_measurement_is_too_large() {
        let mut rounds = Rounds::new(Limits { gain_per_mille: 0, ..Limits::default() });
        let largest = Sample { written: u64::MAX, elapsed_us: u64::MAX, link: u64::MAX / 6 };
        assert_eq!((rounds.next(largest), rounds.next(largest)), (Verdict::Again, Verdict::Again));
    }

    proptest! {
        #[test]
        fn pre_copy_ends_and_says_fits_exactly_when_it_does(
            samples in proptest::collection::vec((any::<u64>(), any::<u64>(), any::<u64>()), 1..40),
            budget_ms in 0..1_000_000_u64, most in 0..30_u32, gain_per_mille in 0..2000_u32,
        ) {
            let mut rounds = Rounds::new(Limits { budget_ms, rounds: most, gain_per_mille });
            for (made, (written, elapsed_us, link)) in samples.into_iter().enumerate() {
                let verdict = rounds.next(Sample { written, elapsed_us, link });
                let fits = u128::from(written) * 1000 <= u128::from(link) * u128::from(budget_ms);
                prop_assert_eq!(verdict == Verdict::Fits, fits);
                if verdict != Verdict::Again {
                    return Ok(());
                }
                prop_assert!(made + 1 < most as usize, "no more rounds than allowed");
            }
        }

        #[test]
        fn what_is_sent_is_bounded_by_the_gain(memory in MB..10_000 * MB, set in 0..10_000 * MB, rate in 0..1000 * MB) {
            let (sizes, _) = pre_copy(memory, set, rate, GIGABIT);
            // All rounds but the last are sent while the process runs, each at most 70 % of the one before.
            let sent: u64 = sizes[..sizes.len() - 1].iter().sum();
            prop_assert!(sent <= memory * 10 / 3 + 1);
        }

        #[test]
        fn a_faster_link_fits_no_less(written in any::<u64>(), link in 0..u64::MAX / 2, more in 0..u64::MAX / 2) {
            let verdict = |link| Rounds::new(Limits::default()).next(Sample { written, elapsed_us: 1, link });
            prop_assert!(verdict(link) != Verdict::Fits || verdict(link + more) == Verdict::Fits);
        }
    }
}
