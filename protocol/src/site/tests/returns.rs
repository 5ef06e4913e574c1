//! The offers that return drained containers to their first site.

use super::machines::{owner, traits};
use super::*;
use crate::returns::{DueReturn, Returning};

/// A site whose container 1 is to return to site 2.
fn hosting() -> Bench {
    let mut bench = owner((6, 12), traits(&[]), false);
    let due = DueReturn { container: id(1), epoch: Epoch(1), site: site(2), owners_ahead: 0, is_blocked: false };
    bench.site.set_due_returns(vec![due]);
    bench
}

/// Hears site 2 with these instruction sets each second, for at most a minute. Returns the first offer, and its second.
fn next_offer(bench: &mut Bench, flags: &[&str]) -> Option<(u64, Message)> {
    (0..60).find_map(|second| {
        bench.later(1_000).hears_machine(2, (6, 12), Some(traits(flags)));
        let Effect::Append(offer) = bench.on(Input::Tick).pop()? else { return None };
        Some((second, offer))
    })
}

#[test]
fn a_return_waits_anew_after_a_silence_and_backs_off_without_delaying_a_drain() {
    let mut bench = hosting();
    bench.hears_machine(2, (6, 12), Some(traits(&[])));
    assert_eq!([bench.on(Input::Tick), bench.later(20_000).on(Input::Tick)], [vec![], vec![]]);
    for expected in [10, 3, 7, 15] {
        let (second, offer) = next_offer(&mut bench, &[]).unwrap();
        assert_eq!((second, offer.attributes().has::<Returning>()), (expected, true));
        bench.on(Input::Refused(offer));
    }
    assert!(matches!(bench.on(Input::Operator(OperatorCommand::Drain(true)))[..], [Effect::Append(_)]));
}

#[test]
fn a_return_takes_no_one_way_target() {
    assert_eq!(next_offer(&mut hosting(), &["aes"]), None);
}
