//! Containers without a tenant reach only those of their own operator, unless both are on the shared network.

use anyhow::{Result, ensure};
use godwit_tests::view::Container;
use godwit_tests::wait::LONG;
use serde_json::Value;

use super::resolver::{NONE, Resolvers};

pub fn operators_are_apart_unless_both_containers_opt_in(lab: &Resolvers) -> Result<()> {
    let ours = lab.deploy(3, "musl", "--name web -p 8080:8080")?;
    let mut theirs = lab.deploy(4, "musl", "--name web")?;
    is_apart(lab, &theirs, &ours)?;

    let our_shared = lab.deploy(3, "musl", "--name gate --shared-network")?;
    let their_shared = lab.deploy(4, "musl", "--name gate --shared-network")?;
    for (from, to) in [(&ours, &our_shared), (&their_shared, &theirs), (&their_shared, &our_shared)] {
        reaches(lab, from, to)?;
    }
    is_apart(lab, &their_shared, &ours)?;
    let published = format!("connect {}", lab.mesh.node(3).site().address());
    lab.expect(&theirs, &[(&published, "connected")])?;

    // A container keeps its operator at another's site, on one bridge with that one's containers.
    lab.move_to(&mut theirs, "s3")?;
    reaches(lab, &theirs, &their_shared)?;
    is_apart(lab, &theirs, &ours)?;
    is_apart(lab, &our_shared, &theirs)?;
    lab.expect(&theirs, &[("name gate", &their_shared.address), (&published, "connected")])?;

    for (container, is_shared) in [(&ours, false), (&our_shared, true)] {
        let shown: Value = lab.mesh.node(3).ask(&["inspect", &container.container])?;
        ensure!(shown["shared_network"] == is_shared, "{shown}");
    }
    lab.expect_refusal("--tenant acme --shared-network", "cannot join the shared network");
    Ok(())
}

/// A request to connect to each address of a container, which gives up after this time.
fn connections(to: &Container, wait_ms: u32) -> impl Iterator<Item = String> {
    [&to.address].into_iter().chain(&to.address_v6).map(move |address| format!("connect {address} {wait_ms}"))
}

fn reaches(lab: &Resolvers, from: &Container, to: &Container) -> Result<()> {
    connections(to, 2000).try_for_each(|request| {
        lab.mesh.until("the routes and rules of both sites let a connection pass", LONG, |_| {
            ensure!(lab.ask(from, &[&request])? == ["connected"], "{} at {}: {request}", from.name, from.owner_name);
            Ok(())
        })
    })
}

fn is_apart(lab: &Resolvers, from: &Container, to: &Container) -> Result<()> {
    connections(to, 250).try_for_each(|request| lab.expect(from, &[(&request, NONE)]))
}
