//! Schedules the pieces of a pull: which are still to be requested, and which are in flight.
//!
//! Invariant: knows nothing of connections, disks or clocks; a piece requested from one site can always be requested
//! from another.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

/// The time after which an unanswered piece is also requested from an idle site. A chunk takes a second at 2 Mbit/s.
const OVERDUE: Duration = Duration::from_secs(2);

/// The request state of each piece of a pull, by its index in the plan.
#[derive(Debug)]
pub struct PendingPieces {
    /// The queue of pieces that are not requested from any site.
    todo: VecDeque<usize>,
    /// The pieces in flight, each with the time of its latest request.
    awaited: HashMap<usize, Instant>,
    here: Vec<bool>,
    missing: usize,
}

impl PendingPieces {
    /// Starts with all pieces missing.
    #[must_use]
    pub fn new(pieces: usize) -> Self {
        Self { todo: (0..pieces).collect(), awaited: HashMap::new(), here: vec![false; pieces], missing: pieces }
    }

    /// Whether all pieces have arrived.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.missing == 0
    }

    /// Picks the next piece to request from a site, among those that it `serves`: a queued one, or else the most overdue.
    pub fn next(&mut self, now: Instant, serves: impl Fn(usize) -> bool) -> Option<usize> {
        while self.todo.front().is_some_and(|piece| self.here[*piece]) {
            self.todo.pop_front(); // another site delivered the piece meanwhile
        }
        let first = self.todo.iter().position(|piece| !self.here[*piece] && serves(*piece));
        let piece = first.and_then(|at| self.todo.remove(at)).or_else(|| {
            let overdue = self.awaited.iter().filter(|(piece, since)| now - **since > OVERDUE && serves(**piece));
            overdue.min_by_key(|(_, since)| **since).map(|(piece, _)| *piece)
        })?;
        self.awaited.insert(piece, now);
        Some(piece)
    }

    /// Requeues a piece in flight, after its session ended or its bytes were corrupt.
    pub fn give_back(&mut self, piece: usize) {
        if self.awaited.remove(&piece).is_some() {
            self.todo.push_front(piece);
        }
    }

    /// Marks a piece as received. Returns `false` for a duplicate.
    pub fn arrived(&mut self, piece: usize) -> bool {
        self.awaited.remove(&piece);
        let first = !std::mem::replace(&mut self.here[piece], true);
        self.missing -= usize::from(first);
        first
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const PIECES: usize = 12;
    /// The maximum number of requests in flight to one site.
    const WINDOW: usize = 3;

    /// A site's reaction to one outstanding request.
    #[derive(Clone, Copy, Debug)]
    enum Does {
        Sends,
        /// The site refuses, or sends corrupt bytes.
        Refuses,
        Dies,
        Nothing,
    }

    fn does() -> impl Strategy<Value = Does> {
        prop_oneof![4 => Just(Does::Sends), 1 => Just(Does::Refuses), 1 => Just(Does::Dies), 4 => Just(Does::Nothing)]
    }

    proptest! {
        /// Site 0 is the source, which has every piece and eventually answers. The helpers have some pieces, and may fail at
        /// will.
        #[test]
        fn everything_comes_once_whatever_the_helpers_do(
            has in proptest::collection::vec(proptest::collection::btree_set(0..PIECES, 0..PIECES), 2),
            steps in proptest::collection::vec((0_usize..3, does(), 0_u64..1500), 0..200),
        ) {
            let start = Instant::now();
            let (mut left, mut now, mut came) = (PendingPieces::new(PIECES), start, 0);
            let mut owed = vec![BTreeSet::new(); 3];
            let mut dead = [false; 3];
            let serves = |site: usize, piece: usize| site == 0 || has[site - 1].contains(&piece);
            let source_answers = (0..PIECES * 9).map(|_| (0, Does::Sends, 1000));
            for (site, does, later) in steps.into_iter().chain(source_answers) {
                now += Duration::from_millis(later);
                while !dead[site] && owed[site].len() < WINDOW {
                    let own = owed[site].clone();
                    let Some(piece) = left.next(now, |piece| serves(site, piece) && !own.contains(&piece)) else { break };
                    prop_assert!(serves(site, piece) && owed[site].insert(piece));
                }
                let Some(piece) = owed[site].first().copied() else { continue };
                match does {
                    Does::Sends => {
                        owed[site].remove(&piece);
                        came += usize::from(left.arrived(piece));
                    }
                    Does::Refuses => {
                        owed[site].remove(&piece);
                        left.give_back(piece);
                    }
                    Does::Dies => {
                        dead[site] = site != 0; // the source comes back
                        std::mem::take(&mut owed[site]).into_iter().for_each(|piece| left.give_back(piece));
                    }
                    Does::Nothing => {}
                }
                prop_assert_eq!(left.is_complete(), came == PIECES);
            }
            prop_assert!(left.is_complete());
        }
    }

    #[test]
    fn what_is_overdue_is_asked_of_who_has_nothing_else_to_do() {
        let (mut left, start) = (PendingPieces::new(2), Instant::now());
        assert_eq!(left.next(start, |piece| piece == 1), Some(1));
        assert_eq!(left.next(start, |_| true), Some(0));
        assert_eq!(left.next(start + OVERDUE, |piece| piece == 1), None);
        let later = start + OVERDUE * 2;
        assert_eq!(left.next(later, |piece| piece == 1), Some(1));
        assert_eq!(left.next(later, |piece| piece == 1), None);
        assert!(left.arrived(1));
        assert!(!left.arrived(1), "the slow one sends it after all");
    }
}
