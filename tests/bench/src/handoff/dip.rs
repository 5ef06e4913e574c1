//! Computes the drop in a service's throughput just before and after its downtime.

use godwit_tests::view::{Answers, Gap};

/// A window's length: shorter than what a person notices, long enough for dozens of answers.
const WINDOW_MS: u64 = 100;

/// What was lost in the worst window, in per cent of the median window before the move.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Dip {
    /// From the offer to the freeze.
    pub before: f64,
    /// From the resumption on.
    pub after: f64,
}

/// `None` when too little was seen to compare. Moments by the clock that the answers were counted by; windows begin at every
/// bucket, and none overlaps the standstill.
pub fn dip(answers: &Answers, offered_ns: u64, standstill: Gap) -> Option<Dip> {
    let seen = Windows::of(answers)?;
    let mut calm: Vec<u32> = seen.within(answers.start_ns, offered_ns).collect();
    calm.sort_unstable();
    let usual = f64::from(*calm.get(calm.len() / 2)?);
    let lost = |worst: u32| (usual > 0.0).then(|| (1.0 - f64::from(worst) / usual).max(0.0) * 100.0);
    let before = seen.within(offered_ns, standstill.start_ns).min().and_then(lost);
    let after = seen.within(standstill.end_ns, u64::MAX).min().and_then(lost);
    Some(Dip { before: before?, after: after? })
}

struct Windows<'a> {
    start_ns: u64,
    bucket_ns: u64,
    buckets: usize,
    answered: &'a [u32],
}

impl<'a> Windows<'a> {
    fn of(answers: &'a Answers) -> Option<Self> {
        let buckets = usize::try_from(WINDOW_MS.checked_div(answers.bucket_ms)?).ok().filter(|buckets| *buckets > 0)?;
        // The last bucket may have been cut short.
        let answered = answers.answered.split_last()?.1;
        Some(Self { start_ns: answers.start_ns, bucket_ns: answers.bucket_ms * 1_000_000, buckets, answered })
    }

    /// Answers in each window between two moments.
    fn within(&self, from_ns: u64, to_ns: u64) -> impl Iterator<Item = u32> {
        let first = from_ns.saturating_sub(self.start_ns).div_ceil(self.bucket_ns);
        let last = to_ns.saturating_sub(self.start_ns) / self.bucket_ns;
        let index = |bucket: u64| usize::try_from(bucket).unwrap_or(usize::MAX).min(self.answered.len());
        let span = self.answered.get(index(first)..index(last)).unwrap_or_default();
        span.windows(self.buckets).map(|window| window.iter().sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const START_MS: u64 = 5_000;

    /// Five answers each 10 ms for three seconds, but for what `change` does.
    fn answers(change: impl FnOnce(&mut [u32])) -> Answers {
        let mut answered = vec![5; 300];
        change(&mut answered);
        let (start_ns, bucket_ms) = (START_MS * MS, 10);
        Answers { start_ns, bucket_ms, answered, max_stall_ms: 0.0, connections: 1, failed: 0, first_failure: None }
    }

    /// Offered after a second, frozen from 2 s to 2.1 s.
    fn of(answers: &Answers) -> Option<Dip> {
        let standstill = Gap { start_ns: (START_MS + 2000) * MS, end_ns: (START_MS + 2100) * MS };
        dip(answers, (START_MS + 1000) * MS, standstill)
    }

    #[test]
    fn the_standstill_itself_is_no_dip() {
        let dip = of(&answers(|answered| answered[200..210].fill(0))).unwrap();
        assert_eq!(dip, Dip { before: 0.0, after: 0.0 });
    }

    #[test]
    fn the_worst_window_counts_on_each_side_of_it() {
        let dip = of(&answers(|answered| {
            answered[150..155].fill(0); // half a window
            answered[200..211].fill(0);
            answered[230..238].fill(0);
        }));
        assert_eq!(dip, Some(Dip { before: 50.0, after: 80.0 }));
    }

    #[test]
    fn a_slow_moment_before_the_offer_is_not_the_moves() {
        assert_eq!(of(&answers(|answered| answered[40..60].fill(0))), Some(Dip { before: 0.0, after: 0.0 }));
    }

    #[test]
    fn more_than_usual_is_no_dip() {
        let dip = of(&answers(|answered| answered[100..].fill(9))).unwrap();
        assert_eq!(dip, Dip { before: 0.0, after: 0.0 });
    }

    #[test]
    fn what_was_not_seen_is_not_compared() {
        assert_eq!(of(&answers(|answered| answered.fill(0))), None);
        let mut short = answers(|_| {});
        short.answered.truncate(215);
        assert_eq!(of(&short), None);
        short.answered.clear();
        assert_eq!(of(&short), None);
        let gap = Gap { start_ns: 0, end_ns: u64::MAX };
        assert_eq!(dip(&answers(|_| {}), 0, gap), None);
    }
}
