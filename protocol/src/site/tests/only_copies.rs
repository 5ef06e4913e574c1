//! Moves to ephemeral sites and to sites without commands, through real sites and the real award. Site 1 has the caveats.

use super::mesh::{Mesh, edge};
use super::*;
use crate::constraints::Constraints;
use crate::fleet::{FleetSlot, Slot};
use crate::id::FleetId;
use crate::site::Caveats;

const EPHEMERAL: Caveats = Caveats { is_ephemeral: true, lacks_commands: false };
const UNTRUSTED: Caveats = Caveats { is_ephemeral: false, lacks_commands: true };

/// Site 0 has a container. Only the sites in `aware` know of the caveats; the others bid in spite of them.
fn mesh(caveats: Caveats, attributes: Attributes, loads: &[u32], aware: &[usize]) -> Mesh {
    let mut mesh = Mesh::new(&[], &loads.iter().map(|load| edge(*load)).collect::<Vec<_>>());
    aware.iter().for_each(|at| mesh.sites[*at].set_caveats([(site(1), caveats)].into(), Default::default()));
    mesh.deploy_as(0, Kind::Stateful, attributes);
    mesh.run(6);
    mesh
}

fn slot(slot: Slot) -> Attributes {
    Attributes::default().with(&FleetSlot { fleet: FleetId([1; 16]), slot, revision: 1 })
}

fn drained(mut mesh: Mesh) -> Vec<usize> {
    mesh.input(0, Input::Operator(OperatorCommand::Drain(true)));
    mesh.run(6).targets()
}

#[test]
fn a_drain_takes_an_only_copy_to_such_a_site_only_if_the_constraints_name_it() {
    let listed = Attributes::default().with(&Constraints { sites: List::first([site(1)]), ..Constraints::default() });
    for caveats in [EPHEMERAL, UNTRUSTED] {
        let moves = |attributes, loads: &[u32]| drained(mesh(caveats, attributes, loads, &[0, 1])).len();
        assert_eq!(moves(Attributes::default(), &[0, 0]), 0);
        assert_eq!(moves(slot(Slot::Client(ClientId([1; 32]))), &[0, 0]), 0);
        assert_eq!(moves(listed.clone(), &[0, 0]), 1);
        assert_eq!(drained(mesh(caveats, Attributes::default(), &[0, 0, 30], &[0, 1, 2])), [2]);
    }
}

#[test]
fn a_replica_goes_there_only_if_its_owner_knows_that_it_has_no_volume() {
    for caveats in [EPHEMERAL, UNTRUSTED] {
        // The bidder declines: the source's refusal of a winner would panic.
        let mut mesh = mesh(caveats, slot(Slot::Replica(1)), &[0, 0], &[0, 1]);
        assert!(mesh.migrate(1, None).run(6).targets().is_empty());
        mesh.sites[0].set_replicas_without_volumes([register(1).container].into());
        assert_eq!(mesh.migrate(1, None).run(6).targets(), [1]);
    }
}

#[test]
fn a_protected_container_goes_to_an_ephemeral_site_only_while_it_has_a_lasting_standby() {
    let (mut mesh, container) = (mesh(EPHEMERAL, Attributes::default(), &[0, 0], &[0, 1]), register(1).container);
    mesh.sites.iter_mut().for_each(|its| its.recover_protections([container].into()));
    assert!(mesh.sites[0].may_be_standby(&container, &site(1)));
    assert!(mesh.migrate(1, None).run(6).targets().is_empty());
    mesh.sites.iter_mut().for_each(|its| its.set_caveats([(site(1), EPHEMERAL)].into(), [container].into()));
    assert_eq!(mesh.migrate(1, None).run(6).targets(), [1]);
}

#[test]
#[should_panic(expected = "unfit target: the site is ephemeral")]
fn the_source_refuses_a_winner_that_does_not_know_the_rule() {
    // This mesh panics with the text of an `Abort`.
    drained(mesh(EPHEMERAL, Attributes::default(), &[0, 0], &[0]));
}

#[test]
fn a_command_moves_an_only_copy_there_if_it_names_the_site() {
    let mut mesh = mesh(EPHEMERAL, Attributes::default(), &[0, 0], &[0, 1]);
    assert!(mesh.migrate(1, None).run(6).targets().is_empty());
    assert_eq!(mesh.migrate(1, Some(1)).run(6).targets(), [1]);
}
