//! Sites whose machines and networks differ. All sites of a lab share one processor and one kernel, so a debug build pretends to
//! have others here. `tests/vm.sh` has real ones.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::output;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::profiler::Profiler;
use godwit_tests::vehicle::Vehicle;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::Value;

use crate::stock::doctor;

/// Restarts a site's daemon with these variables.
fn change_machine(mesh: &mut Mesh, name: &str, variables: &[&str]) -> Result<()> {
    let node = mesh.nodes.iter_mut().find(|node| node.name == name).context("no such site")?;
    node.stop()?;
    *node = node.clone().with_variables(variables);
    node.start()
}

/// Waits until `godwit check` gives these verdicts for the sites, in the order of their names, and returns the causes.
fn verdicts(mesh: &Mesh, name: &str, expected: &[&str]) -> Result<String> {
    mesh.until("the verdicts of `check`", LONG, |mesh| {
        let check: Value = mesh.node(1).ask(&["check", name])?;
        let sites = check["sites"].as_array().context("no sites")?;
        ensure!(sites.iter().map(|site| &site["verdict"]).eq(expected), "{check}");
        Ok(sites.iter().filter_map(|site| site["cause"].as_str()).collect())
    })
}

/// The standard error of a command.
fn remarks(node: &Node, arguments: &[&str]) -> Result<String> {
    Ok(String::from_utf8_lossy(&output(node.godwit()?.args(["--api", &node.socket()]).args(arguments))?.stderr).into())
}

const OLD: [&str; 2] = ["TEST_KERNEL=6.1", "TEST_CPU_WITHOUT=popcnt"];

/// s2 has a newer kernel than s1, and no userfaultfd. s3 has a richer processor.
#[test]
fn a_container_moves_between_unlike_machines() -> Result<()> {
    let lab = Lab::up(3, &[])?;
    lab.site(2).refuse_userfaultfd()?;
    let nodes =
        (1..).zip([&OLD[..], &OLD[1..], &OLD[..1]]).map(|(n, it)| Node::in_lab(&lab.site(n)).with_variables(it));
    let mesh = Mesh::found(nodes.collect(), &Settings::usual())?;
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(3), &Load { dirty_mb_s: 2, ..Load::new("guest", 16) })?;
    let causes = verdicts(&mesh, "guest", &["here", "live-and-back", "live-one-way"])?;
    ensure!(causes == "no way back: s1 lacks the instruction set popcnt", "{causes}");
    mesh.until("s3 has heard of the other machines too", LONG, |mesh| {
        let matrix = mesh.node(3).show(&["sites", "--moves"])?;
        ensure!(matrix.contains("s1 runs Linux 6.1") && matrix.contains("s2: no userfaultfd"), "{matrix}");
        Ok(())
    })?;
    let memory = doctor(mesh.node(2), "CRIU: memory")?;
    ensure!(memory["verdict"] == "warn", "{memory}");

    let (probe, before) = (workload.probe()?, workload.remember()?);
    mesh.moves_and_settles("guest", "s1", "s2")?;
    workload.check(&before)?;
    // The record of needs outlasts the daemon.
    mesh.node(2).stop()?;
    mesh.node(2).start()?;
    verdicts(&mesh, "guest", &["live-and-back", "here", "live-one-way"])?;
    mesh.moves_and_settles("guest", "s2", "s1")?;

    let said = remarks(mesh.node(1), &["migrate", "guest", "--to", "s3", "--wait"])?;
    ensure!(said.contains("a move of guest to s3 is one-way"), "{said}");
    verdicts(&mesh, "guest", &["restart-only", "restart-only", "here"])?;
    let said = remarks(mesh.node(3), &["migrate", "guest", "--to", "s1", "--wait"])?;
    ensure!(said.contains("popcnt") && said.contains("--restart"), "{said}");
    workload.check(&before)?;
    probe.finish()?.is_whole()
}

#[test]
fn sites_without_userfaultfd_exchange_wake_and_take_over_a_container() -> Result<()> {
    let mesh = Mesh::without_userfaultfd(4, &[1, 2, 3, 4], &[], &Settings::usual())?;
    let (_, workload) = mesh.deploy(
        mesh.node(1),
        mesh.node(4),
        &Load { dirty_mb_s: 2, ..Load::new("guest", 32).with("--mode", "hybrid") },
    )?;
    let before = workload.remember()?;
    mesh.moves_and_settles("guest", "s1", "s2")?;
    mesh.node(2).say(&["sleep", "guest"])?;
    mesh.sleeps_at(mesh.node(2), "guest")?;
    workload.check(&before)?;
    mesh.node(1).say(&["update", "guest", "--on-site-loss", "resume", "--sites", "s2,s3"])?;
    let standby = mesh.fresh_standby(mesh.node(1), "guest")?;
    mesh.node(2).power_off()?;
    mesh.taken_over(&standby, "guest")?;
    mesh.until("it answers", LONG, |_| workload.count())?;
    workload.check(&before)
}

/// s2 gets a newer kernel, and s3 a richer processor.
#[test]
fn an_upgraded_site_collects_no_vehicles_container_and_an_unfit_standby_is_replaced() -> Result<()> {
    let lab = Lab::up(4, &[])?;
    let nodes = (1..=4).map(|number| Node::in_lab(&lab.site(number)).with_variables(&OLD));
    let mut mesh = Mesh::found(nodes.collect(), &Settings::for_tests())?;
    let car = Vehicle::enroll(&mesh, "car")?;
    let service = Profiler::deploy(&mesh, "profiler", &["--client", &car.id])?;
    change_machine(&mut mesh, "s2", &OLD[1..])?;
    change_machine(&mut mesh, "s3", &OLD[..1])?;
    verdicts(&mesh, "profiler", &["here", "live-and-back", "live-one-way", "live-and-back"])?;
    car.start_client()?;
    car.sees("s1", "profiler", "s1")?;
    let mut driver = service.drive(&car, "ada")?;
    for (direction, owner) in [(1, "s2"), (1, "s2"), (1, "s4"), (-1, "s4"), (-1, "s2"), (-1, "s1")] {
        let handover = car.cross(direction, std::time::Duration::from_secs(4), &[])?;
        car.sees(&handover.site, "profiler", owner).map_err(|why| car.explained(&mesh, why))?;
        driver.goes_on()?;
    }
    let offers = mesh.node(1).offers()?;
    ensure!(offers.iter().all(|offer| offer.winner_name.as_deref() != Some("s3")), "{offers:?}");

    mesh.deploy(mesh.node(1), mesh.node(1), &Load::new("guest", 8).with("--on-site-loss", "resume"))?;
    let first = mesh.standby(mesh.node(1), "guest")?.name.clone();
    mesh.node(1).say(&["update", "guest", "--sites", &format!("s1,{first}")])?;
    change_machine(&mut mesh, &first, &["TEST_KERNEL=5.15"])?;
    mesh.until("it is not called protected", LONG, |mesh| {
        let protection = mesh.node(1).line("guest")?["protection"].take();
        let names_kernel = protection["problem"].as_str().is_some_and(|problem| problem.contains("runs Linux 5.15"));
        ensure!(protection["protected"] == false && names_kernel, "{protection}");
        Ok(())
    })?;
    mesh.node(1).say(&["update", "guest", "--sites", "any"])?;
    ensure!(mesh.standby(mesh.node(1), "guest")?.name != first, "the unfit standby counts");
    Ok(())
}
