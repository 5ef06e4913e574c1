//! One short run for each way of lying. `seeds.rs` has the long runs, which the default suite leaves out.

use godwit_protocol::Millis;
use godwit_sim::byzantine::Behaviour;
use godwit_sim::campaign::run;
use godwit_sim::marks::Mark;
use godwit_sim::{Faults, Plan};

/// The mark that shows that honest sites have met the lie, if it leaves one.
fn trace_of(behaviour: Behaviour) -> Option<Mark> {
    match behaviour {
        Behaviour::BadProposer => Some(Mark::BadProposal),
        Behaviour::EquivocatingVoter => Some(Mark::Equivocation),
        Behaviour::Flooder => Some(Mark::MempoolFull),
        Behaviour::Replayer => Some(Mark::Forgery),
        _ => None,
    }
}

#[test]
fn honest_sites_keep_their_promises_beside_a_lying_validator_and_a_lying_member() {
    for (seed, &behaviour) in (0..).zip(Behaviour::ALL) {
        let liars = vec![(0, behaviour), (4, behaviour)];
        let plan = Plan { liars, active: Millis(60_000), ..Plan::new(seed, Faults::NONE) };
        let summary = run(&plan);
        assert_eq!(summary.violations, Vec::<String>::new(), "replay: godwit-sim {plan}");
        assert!(summary.received > 0, "no container has moved: godwit-sim {plan}");
        if let Some(mark) = trace_of(behaviour) {
            assert!(summary.marks.count(mark) > 0, "{} was never reached: godwit-sim {plan}", mark.name());
        }
    }
}
