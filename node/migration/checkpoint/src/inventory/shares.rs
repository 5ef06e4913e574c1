//! Spreads the work on thousands of descriptors over the processors. A socket takes some 80 system calls within the downtime.

use std::iter;
use std::num::NonZero;
use std::thread;

/// The fewest items that are worth a thread.
const SHARE_MIN: usize = 128;

/// Calls `work` with each item, and returns the results in order. This thread takes the first share of the items with `state`, and
/// each other thread has a new state.
pub(super) fn map<T: Sync, S: Default, R: Send>(
    items: &[T],
    state: &mut S,
    work: impl Fn(&mut S, &T) -> R + Sync,
) -> Vec<R> {
    let run = |state: &mut S, share: &[T]| -> Vec<R> { share.iter().map(|item| work(state, item)).collect() };
    if items.len() < 2 * SHARE_MIN {
        return run(state, items);
    }
    let threads = thread::available_parallelism().map_or(1, NonZero::get).min(items.len() / SHARE_MIN);
    let (first, rest) = items.split_at(items.len().div_ceil(threads));
    thread::scope(|scope| {
        let others: Vec<_> =
            rest.chunks(first.len()).map(|share| scope.spawn(|| run(&mut S::default(), share))).collect();
        let joined =
            others.into_iter().map(|other| other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        iter::once(run(state, first)).chain(joined).flatten().collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_item_has_its_result_in_order() {
        for count in [0, 1, 2 * SHARE_MIN - 1, 2 * SHARE_MIN, 10_001] {
            let items = Vec::from_iter(0..count);
            assert_eq!(map(&items, &mut (), |(), item| *item), items);
        }
    }
}
