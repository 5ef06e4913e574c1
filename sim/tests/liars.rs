//! Short runs of each way of lying. `seeds.rs` has the long runs, which the default suite leaves out.

use godwit_protocol::Millis;
use godwit_sim::byzantine::Behaviour;
use godwit_sim::campaign::run;
use godwit_sim::marks::Mark;
use godwit_sim::{Faults, Plan};

/// Liars lie by chance, so seeds are run until one has met the lie. Each of them must keep every promise.
const SEEDS_MAX: u64 = 16;

/// The mark that shows that honest sites have met the lie, if it leaves one.
fn trace_of(behaviour: Behaviour) -> Option<Mark> {
    match behaviour {
        Behaviour::BadProposer => Some(Mark::BadProposal),
        Behaviour::EquivocatingVoter => Some(Mark::Equivocation),
        Behaviour::Flooder => Some(Mark::MempoolFull),
        Behaviour::Replayer => Some(Mark::Forgery),
        Behaviour::Trespasser => Some(Mark::ExcludedBid),
        _ => None,
    }
}

#[test]
fn honest_sites_keep_their_promises_beside_a_lying_validator_and_a_lying_member() {
    for &behaviour in Behaviour::ALL {
        let was_noticed = (0..SEEDS_MAX).any(|seed| {
            let liars = vec![(0, behaviour), (4, behaviour)];
            let plan = Plan { liars, active: Millis(60_000), ..Plan::new(seed, Faults::NONE) };
            let summary = run(&plan);
            assert_eq!(summary.violations, Vec::<String>::new(), "replay: godwit-sim {plan}");
            summary.received > 0 && trace_of(behaviour).is_none_or(|mark| summary.marks.count(mark) > 0)
        });
        assert!(was_noticed, "{}: no run has both moved a container and met the lie", behaviour.name());
    }
}
