//! Divides the queries or connections in progress among the askers.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::AT_ONCE;

/// An asker gets a turn only while this many times its own are free.
const HEADROOM: usize = 4;

/// The asker of each turn that is taken.
#[derive(Clone, Default)]
pub(crate) struct Turns(Arc<Mutex<Vec<IpAddr>>>);

/// A turn, until it is dropped.
pub(crate) struct Turn(Turns, IpAddr);

impl Turns {
    pub fn take(&self, asker: IpAddr) -> Option<Turn> {
        let mut taken = self.0.lock();
        let own = taken.iter().filter(|holder| **holder == asker).count();
        (own * HEADROOM < AT_ONCE - taken.len()).then(|| {
            taken.push(asker);
            Turn(self.clone(), asker)
        })
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Self(Turns(taken), asker) = self;
        let mut taken = taken.lock();
        if let Some(index) = taken.iter().position(|holder| holder == asker) {
            taken.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_askers_leave_turns_to_the_others() {
        let turns = Turns::default();
        let fill = |n| std::iter::from_fn(|| turns.take([192, 0, 2, n].into())).collect::<Vec<_>>();
        let held: Vec<_> = (0..20).map(fill).collect();
        assert!(!fill(99).is_empty());
        drop(held);
        assert_eq!(fill(0).len(), AT_ONCE.div_ceil(HEADROOM + 1));
    }
}
