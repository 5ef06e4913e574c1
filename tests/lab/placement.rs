//! Placement with real containers: `eco`, the cloud and back, and a move between architectures.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Lab;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{self, IMAGE};
use godwit_tests::{Mesh, Node};
use serde_json::Value;

/// With limits, each site measures its own load.
const LIMITED: [&str; 4] = ["--cpus", "0.8", "--memory", "3g"];

/// Waits until a container has arrived at a site by an offer with this reason. Returns the offer's id.
fn arrives(mesh: &Mesh, why: &str, site: &str) -> Result<String> {
    mesh.until(&format!("a container has moved to {site} for the reason {why}"), LONG, |mesh| {
        let mut offers = mesh.node(2).offers()?.into_iter();
        let found = offers.find(|it| it.why == why && it.state == "done" && it.winner_name.as_deref() == Some(site));
        let show = |list| mesh.node(2).show(&[list]).unwrap_or_default();
        Ok(found.with_context(|| show("offers") + &show("sites"))?.offer)
    })
}

#[test]
fn under_eco_a_light_site_empties_itself_sleeps_and_is_woken_by_an_offer() -> Result<()> {
    let hooks = Settings::for_tests().with("sleep_hook", "/tmp/sleep").with("wake_hook", "/tmp/wake");
    let mesh = Mesh::joined_in_lab(&LIMITED, &[Settings::for_tests(), hooks])?;
    let (validator, light) = (mesh.node(1), mesh.node(2));
    light.site().shell(r#"for hook in sleep wake; do printf '#!/bin/sh\necho %s >>/tmp/power\n' $hook >/tmp/$hook; chmod +x /tmp/$hook; done"#)?;
    let (_, workload) = mesh.deploy(light, validator, &Load::new("cam", 8))?;
    let memory = workload.remember()?;

    validator.say(&["mesh", "set", "policy=eco", "eco.idle_ms=3000", "eco.light_percent=40"])?;
    arrives(&mesh, "consolidate", "s1")?;
    mesh.until("the empty site sleeps, and says so", LONG, |_| {
        ensure!(light.site().shell("cat /tmp/power")? == "sleep\n" && validator.show(&["sites"])?.contains("asleep"));
        Ok(())
    })?;

    validator.say(&["drain", "--no-wait"])?;
    arrives(&mesh, "drain", "s2")?;
    ensure!(
        light.site().shell("cat /tmp/power")? == "sleep\nwake\n" && !validator.show(&["sites"])?.contains("asleep")
    );
    workload.check(&memory)
}

#[test]
fn a_container_goes_to_the_cloud_while_the_edge_is_full_and_comes_back() -> Result<()> {
    let edge = Settings::for_tests().with("memory_threshold", 250);
    let mesh = Mesh::joined_in_lab(&LIMITED, &[edge, Settings::for_tests().with("class", "cloud")])?;
    let site = mesh.node(1);
    let (_, workload) = mesh.deploy(site, site, &Load::new("cam", 8))?;
    let memory = workload.remember()?;

    site.site().shell("mkdir /full; mount -t tmpfs full /full; fallocate -l 800M /full/ballast")?;
    let offer = arrives(&mesh, "overload", "s2")?;
    site.site().shell("umount /full")?;
    let explained: Value = site.ask(&["explain", &offer])?;
    let winner = &explained["sites"][0];
    ensure!(
        winner["verdict"] == "won" && winner["terms"][0]["part"] == "cloud" && winner["terms"][0]["text"] == "yes",
        "{explained}"
    );

    arrives(&mesh, "return", "s1")?;
    mesh.until("the round trip to the cloud is measured", LONG, |_| {
        let sites: Vec<Value> = site.ask(&["sites"])?;
        ensure!(
            sites
                .iter()
                .any(|it| it["placement"]["class"] == "cloud" && it["placement"]["round_trip_us"].as_u64() > Some(0))
        );
        Ok(())
    })?;
    mesh.until("the container answers with its memory", LONG, |_| workload.check(&memory))
}

#[test]
fn a_stateless_container_crosses_architectures_with_each_ones_image() -> Result<()> {
    let (lab, settings) = (Lab::up(2, &[])?, Settings::for_tests());
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings)?;
    let mut other = Node::in_lab(&lab.site(2));
    // The site then reports the 32-bit variant of this machine.
    other.wrapper = vec!["linux32".to_owned()];
    mesh.join(other, &[], &settings)?;
    workload::load_image(&lab.site(2))?;
    lab.site(2).shell(&format!("docker commit --change 'ENV VARIANT=other' $(docker create {IMAGE}) {IMAGE}"))?;
    mesh.until("both sites have gossiped", LONG, |mesh| {
        ensure!(mesh.node(1).sites()?.iter().all(|site| site.capacity.as_ref().is_some_and(|has| has.accepting)));
        Ok(())
    })?;
    let stateless = Load { options: vec!["--stateless".to_owned()], ..Load::new("web", 8) };
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(1), &stateless)?;
    let is_variant = |site| {
        Ok::<_, anyhow::Error>(lab.site(site).shell("docker inspect $(docker ps -q)")?.contains("VARIANT=other"))
    };

    mesh.moves("web", "s1", "s2")?;
    ensure!(is_variant(2)?, "the first architecture's image runs at the second");
    mesh.moves("web", "s2", "s1")?;
    ensure!(!is_variant(1)?, "the second architecture's image runs at the first");
    mesh.until("it answers", LONG, |_| workload.count())?;

    mesh.deploy(mesh.node(1), mesh.node(1), &Load::new("db", 8))?;
    let stateful = mesh.migrate(mesh.node(1), "db", None)?;
    ensure!(stateful.state == "ended" && stateful.declines[0].reason == "architecture", "{stateful:?}");
    Ok(())
}
