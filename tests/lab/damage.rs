//! Containers run again without a command after a site's files were damaged.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use godwit_tests::events::Moment;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, damage, setup};

#[test]
fn a_container_runs_after_a_power_cut_that_has_damaged_any_one_file() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let (node, site) = (mesh.node(2), mesh.node(2).site());
    let (_, workload) = mesh.deploy(node, node, &Load::new("survivor", 4))?;
    mesh.deploy(mesh.node(1), mesh.node(1), &Load::new("arrival", 4))?;
    mesh.migrate(mesh.node(1), "arrival", Some(&node.name))?;
    setup::invite(node, &[])?;
    let mut done = BTreeSet::new();
    loop {
        mesh.until("the site knows the other archives", LONG, |_| damage::is_replaceable(node))?;
        node.power_off()?;
        site.lab().power_on(site)?;
        damage::dismiss(node)?;
        // RocksDB renames its files at each start.
        let next = damage::files(node)?.into_iter().find(|(kind, _)| !done.contains(kind));
        let Some((kind, file)) = next else { return Ok(()) };
        println!("damaging {file}");
        done.insert(kind);
        damage::overwrite(node, &file)?;
        node.start()?;
        mesh.until(&format!("both containers run without {file}"), LONG, |mesh| {
            mesh.agree(&mesh.nodes)?;
            site.shell("test $(docker ps --quiet | wc -l) = 2")?;
            workload.count()
        })?;
        damage::is_reported(node, &file)?;
    }
}

#[test]
fn a_source_without_its_journal_keeps_a_yielded_container_frozen_until_the_ledger_decides() -> Result<()> {
    // All of its memory crosses a thin link before the `Receipt`, so the kills come first.
    let mesh = Mesh::in_lab(4, &["--rate", "200mbit"], &Settings::impatient().with("receipt_timeout_ms", 15_000))?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    let load = Load::new("yielded", 128).with("--mode", "stop-and-copy");
    let (_, workload) = mesh.deploy(source, mesh.node(4), &load)?;
    workload.acknowledge(1)?;
    let before = workload.remember()?;

    let events = mesh.events(source)?;
    let offer = mesh.offer(source, "yielded", Some(&target.name))?;
    events.until(Moment::Step("yield"), LONG).map_err(|why| mesh.explained(why))?;
    target.kill()?;
    source.kill()?;
    // Without a quorum the offer stays open.
    mesh.node(3).kill()?;
    damage::overwrite(source, "journal")?;
    source.start()?;
    mesh.until("the source reports the container", LONG, |_| source.complains("yielded stays as it is"))?;
    let flag = format!("test -n \"$(ls {}/engine/frozen)\"", source.data());
    source.site().shell(&flag).context("the container is not frozen")?;

    mesh.node(3).start()?;
    target.start()?;
    mesh.ended(source, &offer.offer)?;
    mesh.one_copy("yielded")?;
    workload.check(&before).map_err(|why| mesh.explained(why))
}
