//! The sites that an offer names in a large mesh.

use alloc::collections::BTreeSet;

use super::*;
use crate::version::RestoreHost;

/// The owner of container 7 in a mesh of 200, whose neighbours are sites 2 to 21. It knows site 1 by a summary.
fn owner(is_classic: bool) -> Bench {
    let bench = Bench::owning(200, &[7]);
    let mut bench = if is_classic { bench } else { bench.under(NEWEST_RULES) };
    bench.loaded(1, &[7]);
    bench.site.set_neighbours(bench.now, Some(&(2..=21).map(site).collect::<BTreeSet<_>>()));
    (1..=21).for_each(|n| bench.hears(n, 0));
    let far = bench.site.peers.get_mut(&site(1)).unwrap();
    (far.seen, far.summarised_until) = (None, bench.now.after(Millis(60_000)));
    bench
}

#[test]
fn an_offer_for_a_client_names_the_far_site_that_the_client_hears_and_few_that_must_decline() {
    for is_classic in [true, false] {
        // The sample of far sites changes with the time.
        for wait in 0..8 {
            let effects = owner(is_classic).later(wait).reports(1, -110, -60);
            let named = &offers(&effects)[0].named;
            assert_eq!((named.first(), named.len()), (Some(&site(1)), 3), "classic: {is_classic}");
        }
    }
}

#[test]
fn summaries_grow_rare_while_nothing_changes_and_none_comes_later_than_the_last_has_promised() {
    let mut bench = Bench::owning(40, &[7]);
    let host = RestoreHost { cgroup: 2, page_size: 4096, criu: 31_700 };
    bench.site = bench.site.with_capabilities(versions::capabilities(host, 1, 1));
    bench.loaded(1, &[7]);
    bench.site.set_neighbours(bench.now, Some(&BTreeSet::new()));
    let summaries = |bench: &mut Bench, seconds| {
        let mut all = Vec::new();
        for second in 0..seconds {
            for effect in bench.later(1_000).on(Input::Tick) {
                if let Effect::Summarise(_, summary) = effect {
                    all.push((second, summary.period.0 / 1_000));
                }
            }
        }
        all
    };
    let quiet = summaries(&mut bench, 400);
    assert_eq!(Vec::from_iter(quiet.iter().map(|(_, period)| *period)), [20, 40, 80, 120, 120, 120]);
    assert!(quiet.windows(2).all(|pair| pair[1].0 - pair[0].0 == pair[0].1), "{quiet:?}");

    bench.loaded(3_000, &[7]);
    assert_eq!(summaries(&mut bench, 10).first().map(|(_, period)| *period), Some(20));
}
