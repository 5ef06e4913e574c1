//! Each setting has one default, however its site was set up.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::{Mesh, Node, artifacts};
use serde_json::Value;

/// The settings of paths, addresses, discovery and the inviting operator, which differ from machine to machine.
const PARTICULAR: &str =
    "address api_listen api_socket data_dir docker genesis key listen mdns network operators peers run_dir";

/// The settings that a site's file sets, other than those.
fn policies_set(node: &Node) -> Result<BTreeSet<String>> {
    let text = std::fs::read_to_string(node.config())?;
    let keys = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| Some(line.split_once(" = ")?.0));
    Ok(keys.filter(|key| PARTICULAR.split(' ').all(|known| known != *key)).map(str::to_owned).collect())
}

#[test]
fn init_up_and_join_give_the_same_settings_and_a_removed_value_changes_nothing() -> Result<()> {
    let (dir, settings) = (artifacts::scratch("settings")?, Settings::default());
    let node = |name: &str| Node::here(name, &dir.join(name));
    let mut joined = Mesh::up(node("up")?, &settings)?;
    joined.join(node("join")?, &[], &settings)?;
    let unsafe_values =
        settings.with("other_operators", "all").with("default_limits", "fixed").with("strict_compose", false);
    let founded = Mesh::found(vec![node("init")?], &unsafe_values)?;

    for node in joined.nodes.iter().chain(&founded.nodes) {
        let set = policies_set(node)?;
        ensure!(set.is_empty(), "`{}` has written {set:?}", node.name);
        let [status, hosting]: [Value; 2] = [node.ask(&["status"])?, node.ask(&["hosting", "list"])?];
        ensure!(status["default_limits"]["none"] == true && hosting["is_by_agreement"] == true, "{status} {hosting}");
    }
    ensure!(founded.node(1).logged("is ignored, so remove it")? == 3, "{}", founded.explain());
    Ok(())
}
