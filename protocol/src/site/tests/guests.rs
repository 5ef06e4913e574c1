//! Agreements on hosting, through real sites and the real award. Site 0 is the guest's, and site 1 the host's.

use super::mesh::{Mesh, edge};
use super::*;
use crate::constraints::SiteIdentity;
use crate::hosting::{Agreement, Budget, DefinedBy, Hosting, Unwelcome, Verification};
use crate::id::OperatorId;
use crate::operator::{Home, Mandate};

const GUEST: u8 = 20;
const HOST: u8 = 21;
const AMPLE: Budget = Budget { containers: 9, cpu: MilliCpu(9_000), memory: Bytes(GIB), gpus: 0 };

fn operator(n: u8) -> OperatorId {
    key(n).verifying_key().into()
}

fn of_guest() -> Attributes {
    let mandate = Signed::sign(&MESH, &key(GUEST), Mandate { site: site(0), commands: true }).unwrap().into_signed();
    Attributes::default().with(&Home { site: site(0), mandate: Some(mandate), tenant: None })
}

/// The guest has three containers of a kind, each with one core and 1 MiB.
fn mesh_with(budget: Option<Budget>, with_memory: bool, kind: Kind) -> Mesh {
    let mut mesh = Mesh::new(&[], &[edge(0); 2]);
    let identity = |of| SiteIdentity { operator: Some(operator(of)), labels: List::default() };
    mesh.sites[1].recover_identities([(site(0), identity(GUEST)), (site(1), identity(HOST))].into());
    let partners = vec![Agreement { operator: operator(GUEST), budget, may_run_ours: false, with_memory }];
    let hosting = Hosting { operator: Some(operator(HOST)), is_by_agreement: true, partners, ..Hosting::default() };
    mesh.sites[1].set_hosting(hosting);
    (0..3).for_each(|_| mesh.deploy_as(0, kind, of_guest()));
    mesh
}

fn moved(mut mesh: Mesh) -> usize {
    for container in 1..=3 {
        mesh.run(6).migrate(container, None);
    }
    mesh.run(6).moves.len()
}

#[test]
fn a_host_bids_only_within_each_part_of_the_budget() {
    for (budget, expected) in [
        (None, 0),
        (Some(AMPLE), 3),
        (Some(Budget { containers: 2, ..AMPLE }), 2),
        (Some(Budget { cpu: MilliCpu(1_999), ..AMPLE }), 1),
        (Some(Budget { memory: Bytes(2 << 20), ..AMPLE }), 2),
    ] {
        assert_eq!(moved(mesh_with(budget, true, Kind::Stateful)), expected, "{budget:?}");
    }
}

#[test]
fn offers_at_the_same_time_share_one_budget() {
    let mut mesh = mesh_with(Some(Budget { containers: 1, ..AMPLE }), true, Kind::Stateful);
    mesh.run(6);
    for container in 1..=3 {
        mesh.input(0, Input::Operator(OperatorCommand::Migrate { container: id(container), prefer: None }));
    }
    assert_eq!(mesh.run(6).moves.len(), 1);
}

#[test]
fn a_site_without_a_mandate_takes_and_trusts_only_itself() {
    let mut hosting = Hosting {
        is_by_agreement: true,
        has_operators: true,
        verification: Verification::Others,
        ..Hosting::default()
    };
    hosting.operator = hosting.operator_of(site(1), None);
    let of = |n| Attributes::default().with(&Home { site: site(n), mandate: None, tenant: None });
    for mandate in [Some(operator(GUEST)), None] {
        assert!(hosting.verifies(hosting.operator_of(site(0), mandate)));
        let mut mesh = Mesh::new(&[], &[edge(0); 2]);
        mesh.sites[1].set_hosting(hosting.clone());
        (0..3).for_each(|_| mesh.deploy_as(0, Kind::Stateless, if mandate.is_some() { of_guest() } else { of(0) }));
        assert!(mesh.sites[1].begin_start(id(7), &of(1), &register(7).profile).is_ok());
        assert_eq!(moved(mesh), 0, "{mandate:?}");
    }
}

#[test]
fn takeovers_and_then_standbys_get_the_room_that_the_budget_has() {
    let of = |containers| Some(Budget { containers, ..AMPLE });
    for (budget, expected) in [(of(3), &[][..]), (of(2), &[2]), (of(1), &[1, 2]), (None, &[1, 2, 3])] {
        let mut mesh = mesh_with(budget, true, Kind::Stateful);
        mesh.run(6);
        mesh.sites[1].keep_room_for([1, 2].map(id).into());
        let unwelcome = mesh.sites[1].unwelcome_standbys(&[id(3)].into());
        assert!(unwelcome.into_keys().eq(expected.iter().map(|n| id(*n))), "{budget:?}");
    }
}

#[test]
fn a_service_that_the_hosts_own_site_has_defined_under_a_former_key_needs_no_agreement() {
    let mut mesh = mesh_with(None, false, Kind::Stateful);
    mesh.sites[1].recover_identities(
        [(site(0), SiteIdentity { operator: Some(operator(HOST)), labels: List::default() })].into(),
    );
    let home = Attributes::default().with(&Home { site: site(1), mandate: None, tenant: None });
    for (definer, is_own) in [(0, true), (2, false)] {
        let attributes = home.clone().with(&DefinedBy { site: site(definer), operator: Some(operator(9)) });
        assert_eq!(mesh.sites[1].check_guest((&attributes, &register(7).profile), |_| false).is_ok(), is_own);
    }
}

#[test]
fn an_update_counts_with_the_larger_of_its_two_limits_while_it_lasts() {
    let mut mesh = mesh_with(Some(Budget { memory: Bytes(4 << 20), ..AMPLE }), true, Kind::Stateful);
    for container in 1..=3 {
        mesh.run(6).migrate(container, None);
    }
    mesh.run(6);
    let mut update = |n, memory| {
        mesh.sites[1].begin_start(id(n), &of_guest(), &Profile { memory: Bytes(memory), ..register(n).profile })
    };
    let updates = [update(1, 2 << 20).unwrap(), update(2, 1).unwrap()];
    assert_eq!(update(3, 3 << 19), Err(Unwelcome::Budget("memory")));
    drop(updates);
    assert!(update(3, 3 << 19).is_ok());
}

#[test]
fn an_agreement_for_files_lets_no_memory_come() {
    assert_eq!(moved(mesh_with(Some(AMPLE), false, Kind::Stateful)), 0);
    assert_eq!(moved(mesh_with(Some(AMPLE), false, Kind::Stateless)), 3);
}

#[test]
fn a_start_counts_against_the_budget_while_it_lasts() {
    let mut mesh = mesh_with(Some(Budget { containers: 1, ..AMPLE }), false, Kind::Stateful);
    let limits = Profile { memory: Bytes(1 << 20), ..register(7).profile };
    let first = mesh.sites[1].begin_start(id(7), &of_guest(), &limits).unwrap();
    assert_eq!(mesh.sites[1].begin_start(id(8), &of_guest(), &limits), Err(Unwelcome::Budget("containers")));
    drop(first);
    assert!(mesh.sites[1].begin_start(id(8), &of_guest(), &limits).is_ok());
}
