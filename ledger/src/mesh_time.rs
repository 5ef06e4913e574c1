//! Derives the mesh's time from the validators' system clocks.
//!
//! Members and validators use the same rule. So a validator with a wrong clock follows the majority of the validators, and no
//! member influences a validator. The inputs are system clocks, never adopted times, so that no error feeds back.

use godwit_protocol::Millis;

/// The mesh's time minus this site's system clock, in ms: the median of the largest group of `offsets` that differ by at most
/// `bound`. `None` unless that group is more than half of all `validators`; the site then keeps the time that it has.
///
/// Each offset is one validator's system clock minus this site's, in ms, and 0 for this site if it is a validator. Validators that
/// have not answered are left out. Of equally large groups the narrowest counts, and then the earliest.
#[must_use]
pub fn agreed_offset(validators: usize, bound: Millis, offsets: &[i64]) -> Option<i64> {
    let mut sorted = offsets.to_vec();
    sorted.sort_unstable();
    let width = |group: &[i64]| group[0].abs_diff(group[group.len() - 1]);
    let narrowest =
        |size: usize| sorted.windows(size).filter(|group| width(group) <= bound.0).min_by_key(|group| width(group));
    let group = (validators / 2 + 1..=sorted.len()).rev().find_map(narrowest)?;
    // Rounds down, so that all sites get the same time whatever their own clocks show.
    let (low, high) = (group[(group.len() - 1) / 2], group[group.len() / 2]);
    Some(low.saturating_add_unsigned(low.abs_diff(high) / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000;

    fn agreed(validators: usize, offsets: &[i64]) -> Option<i64> {
        agreed_offset(validators, Millis(500), offsets)
    }

    #[test]
    fn the_median_of_a_majority_that_agrees_is_the_time() {
        assert_eq!(agreed(1, &[DAY]), Some(DAY));
        assert_eq!(agreed(3, &[40, -10, 0]), Some(0));
        assert_eq!(agreed(3, &[0, -DAY, -DAY + 100]), Some(-DAY + 50), "a wrong validator follows the others");
        assert_eq!(agreed(4, &[i64::MIN, 0, 10, 500]), Some(10));
        assert_eq!(agreed(3, &[-400, 0, 300]), Some(150), "the narrower of two groups");
    }

    #[test]
    fn half_of_the_validators_decide_nothing() {
        assert_eq!([agreed(0, &[]), agreed(1, &[]), agreed(3, &[DAY]), agreed(4, &[DAY, DAY])], [None; 4]);
        assert_eq!([agreed(2, &[0, 501]), agreed(4, &[0, 0, DAY, DAY]), agreed(2, &[i64::MIN, i64::MAX])], [None; 3]);
    }

    #[test]
    fn sites_get_the_same_time_whatever_their_own_clocks_show() {
        for own in [-DAY, -1, 0, 7, DAY] {
            let offsets = [-401, 0, 401].map(|clock| clock - own);
            assert_eq!(agreed(3, &offsets).map(|offset| own + offset), Some(-201));
        }
    }
}
