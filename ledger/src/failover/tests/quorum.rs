//! Leases and takeovers with three validators, and around a recovery.

use godwit_protocol::record::amendment::MeshChange;

use super::*;
use crate::testing::seats::{OURS, TRIOS, protect};

#[test]
fn three_validators_protect_a_container_only_where_two_of_them_decide() {
    for (rules, operators, two_decide) in TRIOS {
        let mut mesh = Mesh::trio(rules, operators);
        mesh.say(0, Message::Register(register(1)));
        let record = mesh.sign(0, protect());
        assert_eq!(mesh.state.check(&record, mesh.now).is_ok(), two_decide, "rules {rules}, {operators:?}");
    }
}

#[test]
fn two_of_three_grant_a_lease_and_approve_a_takeover() {
    for (cuts, owner, has_lease) in [(&[(0, 2), (1, 2)][..], 0, true), (&[(0, 1), (0, 2), (0, 3)], 1, false)] {
        let mut bench = Bench::on(Mesh::trio(4, [OURS; 3]).with_protected());
        bench.cuts = cuts.iter().copied().collect();
        bench.run(20_000);
        assert_eq!((bench.owner(), bench.lease_left() > Millis(0)), (site(owner), has_lease), "{cuts:?}");
    }
}

#[test]
fn a_pledged_validator_grants_no_lease_and_approves_no_takeover() {
    for (pledged, has_lease) in [(&[2][..], true), (&[2, 3], false)] {
        let mut bench = Bench::on(protected_at(4));
        pledged.iter().for_each(|n: &usize| bench.machines[*n].0.set_pledged(true));
        bench.run(30_000);
        assert_eq!((bench.owner(), bench.lease_left() > Millis(0)), (site(0), has_lease), "{pledged:?}");
    }
}

#[test]
fn a_container_in_doubt_gets_no_lease_until_it_is_reclaimed() {
    let mut mesh = protected_at(4);
    mesh.recover(&[1, 2, 3], &[0]);
    let mut bench = Bench::on(mesh);
    assert_eq!(bench.fence, None);
    bench.mesh.agree(MeshChange::Reclaim { container: container(1) });
    bench.run(2_000);
    assert!(bench.lease_left() > Millis(0));
}

#[test]
fn the_leases_of_lost_validators_count_as_ended_only_after_the_longest() {
    let mut bench = Bench::on(protected_at(4));
    bench.mesh.recover(&[2, 3], &[0, 1]);
    for (ms, awaited) in [(godwit_protocol::protection::LEASE_MAX.0, 1), (15_000, 0)] {
        bench.run(ms);
        assert_eq!(bench.mesh.state.former_validators().len(), awaited);
    }
}
