//! Meshes on loopback in which most sites do not vote, and not all pairs need to connect.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::genesis::{Settings, found_from, init_as};
use crate::view::Status;
use crate::{Mesh, Node};

/// Founds a mesh whose first sites are its validators, and does not start it. `guests` are member lines, and `options` go to
/// `godwit genesis create`. The other sites have the `retain` that `godwit join` writes, and so are no archives.
///
/// # Errors
/// When a site refuses.
pub fn found(dir: &Path, validators: usize, sites: usize, guests: &[String], options: &[&str]) -> Result<Mesh> {
    let nodes =
        (1..=sites).map(|n| Node::here(&format!("n{n}"), &dir.join(n.to_string()))).collect::<Result<Vec<_>>>()?;
    let init = |(at, node)| init_as(node, Some(if at < validators { "validator" } else { "member" }));
    let members = nodes.iter().enumerate().map(init).collect::<Result<Vec<_>>>()?;
    found_from(&nodes, &[&members, guests].concat(), options, &Settings::default())?;
    Ok(Mesh { nodes })
}

/// The first node's status, if all have the same state.
///
/// # Errors
/// If one has another.
pub fn agree(nodes: &[Node]) -> Result<Status> {
    let first = nodes.first().context("no nodes")?.status()?;
    for node in nodes {
        let status = node.status()?;
        ensure!(
            status.state_root == first.state_root,
            "{} is at {}, and {} at {}",
            node.name,
            status.height,
            first.name,
            first.height
        );
    }
    Ok(first)
}

/// The other sites that a node takes for up.
///
/// # Errors
/// If it does not answer.
pub fn heard_by(node: &Node) -> Result<Vec<String>> {
    let sites = node.sites()?.into_iter().filter(|site| !site.local);
    Ok(sites.filter(|site| site.capacity.as_ref().is_some_and(|its| !its.stale)).map(|site| site.name).collect())
}

/// Checks that each of these nodes takes the others for up, and no other site.
///
/// # Errors
/// If one does not.
pub fn hear_each_other(nodes: &[Node]) -> Result<()> {
    for node in nodes {
        let heard = heard_by(node)?;
        let is_right =
            heard.len() == nodes.len() - 1 && heard.iter().all(|name| nodes.iter().any(|its| its.name == *name));
        ensure!(is_right, "{} hears {heard:?}", node.name);
    }
    Ok(())
}

/// The sum of a counter or gauge over its labels.
///
/// # Errors
/// If the node does not answer.
pub fn metric(node: &Node, name: &str) -> Result<u64> {
    let metrics = node.get("/metrics")?;
    let lines = metrics.lines().filter_map(|line| line.strip_prefix(name)).filter(|rest| rest.starts_with([' ', '{']));
    Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum())
}
