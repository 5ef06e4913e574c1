//! Rules upgrades and mesh parameters, by the commands that operators use.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::genesis::carry;
use crate::wait::LONG;
use crate::{Mesh, Node};

/// Runs `first` at the first node, and `next FILE` at the others until the record is appended and all nodes have it.
///
/// # Errors
/// When a site refuses, or all of them together are too few.
pub fn amend(mesh: &Mesh, nodes: &[Node], first: &[&str], next: &[&str]) -> Result<()> {
    let (proposer, others) = nodes.split_first().context("no nodes")?;
    let mut printed: Value = proposer.ask(&[first, &["--print"]].concat())?;
    for node in others {
        if printed["record"].is_null() {
            printed = node.ask(&[next, &[&carry(&printed.to_string(), node)?]].concat())?;
        }
    }
    ensure!(printed["record"].is_string(), "it was not appended: {printed}");
    mesh.until("all sites have the amendment", LONG, |mesh| mesh.agree(nodes)).map(drop)
}

/// The value of a mesh parameter at a site.
///
/// # Errors
/// When the site does not list it.
pub fn parameter(node: &Node, key: &str) -> Result<String> {
    let shown: Value = node.ask(&["mesh", "show"])?;
    let found = shown["parameters"].as_array().into_iter().flatten().find(|parameter| parameter["key"] == key);
    Ok(found.and_then(|parameter| parameter["value"].as_str()).with_context(|| format!("no {key} in {shown}"))?.into())
}

/// The error text of a command that must fail.
///
/// # Errors
/// When it succeeds.
pub fn refusal(node: &Node, arguments: &[&str]) -> Result<String> {
    let output = crate::artifacts::output(node.godwit()?.args(["--api", &node.socket()]).args(arguments))?;
    ensure!(!output.status.success(), "godwit {arguments:?} succeeds");
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}
