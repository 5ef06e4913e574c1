//! Shared devices, through real sites and the real award. The containers begin at the site 0.

use super::mesh::{Mesh, edge};
use super::*;
use crate::device::{Build, Device, DeviceNeeds, DeviceUser, GPU, Hooked, HostDevices, MoveWay, Portion};
use crate::handoff::files::MayRestart;
use crate::protection::Recovery;
use crate::units::PerMille;

fn gpu(driver: u64, load: Option<u16>) -> Device {
    let build = Build { driver, model: Text::clipped("Orin") };
    Device { kind: Text::clipped(GPU), build, load: load.map(PerMille), ..Device::default() }
}

fn portion(share: u16) -> Portion {
    Portion { share: PerMille(share), memory: Bytes(0) }
}

fn sharing(share: u16) -> Attributes {
    Attributes::default().with(&DeviceNeeds { portion: Some(portion(share)), ..DeviceNeeds::gpus(1) })
}

fn user(device: usize, used: u16) -> DeviceUser {
    DeviceUser { devices: vec![device], builds: vec![gpu(1, None).build], used: portion(used), ..DeviceUser::default() }
}

fn mesh_of(sites: &[&[Device]], containers: &[(Attributes, DeviceUser)]) -> Mesh {
    let mut mesh = Mesh::new(&[], &vec![edge(0); sites.len()]);
    mesh.gpus = (2, 1);
    containers.iter().for_each(|(attributes, _)| mesh.deploy_as(0, Kind::Stateful, attributes.clone()));
    for (at, devices) in sites.iter().enumerate() {
        let users = (1..).map(id).zip(containers.iter().map(|(_, user)| user.clone())).filter(|_| at == 0).collect();
        mesh.input(at, Input::Observed(Observation::Devices(HostDevices { devices: devices.to_vec(), users })));
    }
    mesh
}

#[test]
fn shares_fill_each_device_by_itself() {
    let two = [gpu(1, None), gpu(1, None)];
    let mut mesh = mesh_of(&[&two, &[], &two], &[600, 600, 600, 400].map(|share| (sharing(share), user(0, 0))));
    for container in 1..=4 {
        mesh.run(6).migrate(container, None);
    }
    assert_eq!(Vec::from_iter(mesh.run(6).running.values().copied()), [2, 2, 0, 2]);
}

#[test]
fn an_overloaded_device_sheds_its_user_to_a_device_that_has_time_for_it() {
    let users = [user(0, 100), user(1, 0), user(1, 500)].map(|user| (sharing(0), user));
    let mut mesh =
        mesh_of(&[&[gpu(1, Some(100)), gpu(1, Some(990))], &[], &[gpu(1, Some(600))], &[gpu(1, None)]], &users);
    // Later it returns home, to the device that has time.
    assert!((0..60).any(|_| !mesh.run(1).moves.is_empty()));
    assert_eq!(Vec::from_iter(mesh.running.values().copied()), [0, 0, 3]);
}

#[test]
fn the_best_way_that_the_container_and_both_sites_allow_is_chosen() {
    let (same, other) = (gpu(1, None), gpu(2, None));
    let able = Device { has_checkpoints: true, ..same.clone() };
    let larger = Device { build: Build { driver: 1, model: Text::clipped("Thor") }, ..able.clone() };
    let (plain, hooked, restarts) =
        (sharing(0), sharing(0).with(&Hooked { releases: true }), sharing(0).with(&MayRestart));
    for (target, attributes, holds, way) in [
        (&same, &plain, false, Some(MoveWay::Alive)),
        (&same, &restarts, false, Some(MoveWay::Alive)),
        (&able, &hooked, true, Some(MoveWay::Driver)),
        (&larger, &hooked, true, Some(MoveWay::Hooks)),
        (&same, &restarts, true, Some(MoveWay::Restart)),
        (&other, &restarts, false, Some(MoveWay::Restart)),
        (&same, &plain, true, None),
        (&other, &hooked, true, None),
    ] {
        let user = DeviceUser { holds, may_checkpoint: true, ..user(0, 0) };
        let mut mesh = mesh_of(&[&able, target].map(core::slice::from_ref), &[(attributes.clone(), user)]);
        assert_eq!(mesh.run(6).sites[0].way_of(&id(1)).ok(), way.map(Some), "{target:?} {attributes:?}");
        assert_eq!(mesh.migrate(1, None).run(6).moves.len(), usize::from(way.is_some()), "{way:?}");
    }
}

#[test]
fn a_preferred_site_with_another_driver_costs_no_memory() {
    let mut mesh =
        mesh_of(&[&[gpu(1, None)], &[gpu(2, None)], &[gpu(1, None)]], &[(sharing(0).with(&MayRestart), user(0, 0))]);
    assert_eq!(mesh.run(6).migrate(1, Some(1)).run(6).targets(), [2]);
}

#[test]
fn a_standby_needs_the_device_and_if_possible_its_driver() {
    for (holds, candidates) in [(false, 1), (true, 2)] {
        let user = DeviceUser { holds, ..user(0, 0) };
        let mut mesh = mesh_of(&[&[gpu(1, None)], &[], &[gpu(2, None)], &[gpu(1, None)]], &[(sharing(0), user)]);
        let mesh = mesh.run(6);
        assert_eq!(mesh.sites[0].standby_candidates(mesh.now, &id(1), Recovery::Resume).unwrap().1.len(), candidates);
    }
}
