//! Decides which warm copies a site keeps.
//!
//! A *warm copy* is the memory pages and file contents of a container at a site that does not own it. It lies in the site's
//! memory and never runs. Warm copies get only the room that containers leave: a site reports its use [without
//! them](discount), so they cause neither a decline nor an overload, and [`evict`] drops them when that room shrinks.

use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::capacity::Share;
use crate::id::ContainerId;
use crate::units::{Bytes, Millis, PerMille, Time};

/// The operator's limits for warm copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WarmLimits {
    /// The share of the site's memory that all warm copies may take; 0 keeps none.
    pub budget: PerMille,
    /// How long a warm copy is kept.
    pub ttl: Millis,
}

impl Default for WarmLimits {
    /// Half of the default memory threshold, and the time of a drive around a few blocks.
    fn default() -> Self {
        Self { budget: PerMille(250), ttl: Millis(300_000) }
    }
}

impl WarmLimits {
    /// The budget of a site with this much memory.
    #[must_use]
    pub fn budget_of(&self, total: Bytes) -> Bytes {
        part(total, self.budget)
    }
}

/// Why a site has a warm copy. Lower variants are evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// The container is retired, or this site owns it.
    Obsolete,
    /// The container may come here again.
    Spare,
    /// This site has bid for the container. The bid's reservation covers the copy's memory.
    Awaited,
}

impl Purpose {
    /// The purpose of a copy, by whether the ledger has its container at another site, and whether this site has bid for it.
    #[must_use]
    pub const fn of(is_elsewhere: bool, has_bid: bool) -> Self {
        match (is_elsewhere, has_bid) {
            (false, _) => Self::Obsolete,
            (true, false) => Self::Spare,
            (true, true) => Self::Awaited,
        }
    }
}

/// The facts about one warm copy that eviction depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WarmCopy {
    /// Its container.
    pub container: ContainerId,
    /// The memory that it takes.
    pub bytes: Bytes,
    /// When it was made.
    pub kept: Time,
    /// Why the site has it.
    pub purpose: Purpose,
}

/// The site's measured memory without its warm copies: the figure for gossip, bids and the overload policy.
#[must_use]
pub const fn discount(measured: Share<Bytes>, warm: Bytes) -> Share<Bytes> {
    Share { used: measured.used.minus(warm), ..measured }
}

/// The containers whose warm copies must go. `memory` is [discounted](discount), and includes reservations.
///
/// The others are unexpired and fit the budget. The spare ones among them also fit between the site's use and its memory
/// `threshold`. Copies with a higher purpose are served first, then newer ones.
#[must_use]
pub fn evict(
    now: Time,
    mut copies: Vec<WarmCopy>,
    memory: &Share<Bytes>,
    threshold: PerMille,
    limits: &WarmLimits,
) -> Vec<ContainerId> {
    copies.sort_by_key(|copy| (Reverse(copy.purpose), Reverse(copy.kept), copy.container));
    let mut budget = limits.budget_of(memory.total);
    let mut room = part(memory.total, threshold).minus(memory.used).minus(memory.reserved);
    let mut evicted = Vec::new();
    for copy in copies {
        let unreserved = if copy.purpose == Purpose::Awaited { Bytes(0) } else { copy.bytes };
        let is_useful = copy.purpose != Purpose::Obsolete && now.since(copy.kept) < limits.ttl;
        if is_useful && copy.bytes <= budget && unreserved <= room {
            (budget, room) = (budget.minus(copy.bytes), room.minus(unreserved));
        } else {
            evicted.push(copy.container);
        }
    }
    evicted
}

fn part(whole: Bytes, share: PerMille) -> Bytes {
    Bytes(u64::try_from(u128::from(whole.0) * u128::from(share.0) / 1000).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Purpose::{Awaited, Obsolete, Spare};
    use super::*;

    const NOW: Time = Time(1_000_000);
    const THRESHOLD: PerMille = PerMille(500);
    const LIMITS: WarmLimits = WarmLimits { budget: PerMille(250), ttl: Millis(100) };

    /// Copies as size, age and purpose; each one's container is its index.
    fn copies(copies: &[(u64, u64, Purpose)]) -> Vec<WarmCopy> {
        let copy = |(&(bytes, age, purpose), index): (&(u64, u64, Purpose), u8)| WarmCopy {
            container: ContainerId([index; 16]),
            bytes: Bytes(bytes),
            kept: Time(NOW.0 - age),
            purpose,
        };
        copies.iter().zip(0..u8::MAX).map(copy).collect()
    }

    /// The evicted indices, at a site with 1,000 bytes.
    fn evicted(used: u64, reserved: u64, kept: &[(u64, u64, Purpose)]) -> Vec<u8> {
        let memory = Share { total: Bytes(1000), used: Bytes(used), reserved: Bytes(reserved) };
        evict(NOW, copies(kept), &memory, THRESHOLD, &LIMITS).iter().map(|container| container.0[0]).collect()
    }

    #[test]
    fn the_oldest_copy_goes_when_the_budget_is_exceeded() {
        assert_eq!(evicted(0, 0, &[(100, 1, Spare), (100, 3, Spare), (100, 2, Spare)]), [1]);
        assert_eq!(evicted(0, 0, &[(251, 1, Spare), (250, 2, Spare)]), [0], "an oversized copy displaces nothing");
    }

    #[test]
    fn expired_and_obsolete_copies_go() {
        assert_eq!(evicted(0, 0, &[(1, 99, Spare), (1, 100, Awaited), (1, 0, Obsolete)]), [1, 2]);
    }

    #[test]
    fn use_and_reservations_displace_spare_copies() {
        let two = [(100, 1, Spare), (100, 2, Spare)];
        assert!(evicted(300, 0, &two).is_empty());
        assert_eq!(evicted(301, 0, &two), [1]);
        assert_eq!(evicted(300, 101, &two), [0, 1]);
    }

    #[test]
    fn the_reservation_for_a_container_does_not_displace_its_own_copy() {
        assert_eq!(evicted(300, 200, &[(200, 9, Awaited), (50, 1, Spare)]), [1]);
    }

    #[test]
    fn a_budget_of_zero_keeps_nothing() {
        let memory = Share { total: Bytes(1000), ..Share::default() };
        let none = WarmLimits { budget: PerMille(0), ..LIMITS };
        assert_eq!(evict(NOW, copies(&[(1, 0, Awaited)]), &memory, THRESHOLD, &none).len(), 1);
    }

    #[test]
    fn warm_copies_do_not_count_against_a_container() {
        let measured = Share { total: Bytes(1000), used: Bytes(450), reserved: Bytes(0) };
        assert!(measured.load_with(Bytes(200)) > THRESHOLD);
        assert!(discount(measured, Bytes(200)).load_with(Bytes(200)) <= THRESHOLD);
    }

    proptest! {
        #[test]
        fn the_kept_copies_fit_the_budget_and_the_threshold(
            all in prop::collection::vec((0..300_u64, 0..150_u64, prop::sample::select(&[Obsolete, Spare, Awaited][..])), 0..12),
            used in 0..700_u64,
            reserved in 0..300_u64,
        ) {
            let gone = evicted(used, reserved, &all);
            let kept = || all.iter().zip(0..u8::MAX).filter(|(_, index)| !gone.contains(index)).map(|(copy, _)| copy);
            prop_assert!(kept().map(|copy| copy.0).sum::<u64>() <= 250);
            let spare: u64 = kept().filter(|copy| copy.2 == Spare).map(|copy| copy.0).sum();
            prop_assert!(spare == 0 || used + reserved + spare <= 500);
        }
    }
}
