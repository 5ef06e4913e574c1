//! `godwit rebalance`, replicas that stay apart in a drain, and the return of drained containers. All sites have default settings.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::workload::load_image;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

use crate::applying::says;

const WORKLOAD: &str = "godwit-workload:latest -- --memory-mb 8 --dirty-mb-per-s 0";

fn list(node: &Node, path: &str) -> Result<Vec<Value>> {
    Ok(serde_json::from_str(&node.get(path)?)?)
}

/// Each container's site, once all run and none moves.
fn placement(mesh: &Mesh, node: &Node) -> Result<BTreeMap<String, String>> {
    mesh.until("all containers run", LONG, |_| {
        let all = list(node, "/v1/containers")?;
        ensure!(all.iter().all(|one| one["state"] == "running"), "{all:?}");
        let text = |value: &Value| value.as_str().map(str::to_owned).context("a name is missing");
        all.iter().map(|one| Ok((text(&one["name"])?, text(&one["owner_name"])?))).collect()
    })
}

#[test]
fn sites_are_evened_out_and_get_their_containers_back_after_two_drains() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::default(); 3])?;
    let (first, says) = (mesh.node(1), |script: &str, expected: &str| says(&mesh, script, expected));
    load_image(first.site())?;
    first.site().shell(&format!("godwit deploy --name one {WORKLOAD}; godwit deploy --name two {WORKLOAD}"))?;
    let sites_in_use = || placement(&mesh, first).map(|all| BTreeSet::from_iter(all.into_values()).len());
    mesh.until("both containers are measured", LONG, |_| says("godwit rebalance --dry-run", "would move"))?;
    ensure!(sites_in_use()? == 1, "a dry run has moved a container");
    println!("{}", first.say(&["rebalance"])?);
    ensure!(sites_in_use()? == 2, "no container has moved");
    says("godwit rebalance", "no live move")?;

    says(&format!("godwit deploy --name web --replicas 2 {WORKLOAD}"), "2 of 2 ready")?;
    let before = placement(&mesh, first)?;
    let drained = mesh.named(&before["web"])?;
    drained.say(&["drain", "--wait"])?;
    let between = placement(&mesh, drained)?;
    ensure!(between["web"] != between["web-2"], "the replicas share a site: {between:?}");
    let second = mesh.named(&between["web"])?;
    second.say(&["drain", "--wait"])?;
    let health = second.get("/v1/health")?;
    ensure!(health.contains(&format!("all replicas of web are at {}", before["web-2"])), "{health}");
    says("godwit ps 2>&1", &format!("web was drained from {}", drained.name))?;

    [drained, second].iter().try_for_each(|node| node.say(&["drain", "--off"]).map(drop))?;
    mesh.until("all containers have returned", LONG, |_| {
        let all = list(first, "/v1/containers")?;
        ensure!(all.iter().all(|one| one["returns_to"].is_null()), "{all:?}");
        Ok(())
    })?;
    println!("{}", first.say(&["offers"])?);
    ensure!(placement(&mesh, first)? == before, "not all are at their first sites: {before:?}");
    let offers = list(first, "/v1/offers")?;
    ensure!(offers[0]["why"] == "return" && offers.iter().all(|one| one["carries_memory"] == true), "{offers:?}");
    Ok(())
}
