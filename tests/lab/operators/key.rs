//! Containers, their constraints and their volumes outlast the replacement of their operator's key.

use anyhow::{Context, Result, ensure};
use godwit_tests::Node;
use godwit_tests::artifacts::run;
use godwit_tests::mesh::Load;
use serde_json::Value;

use super::constraints::refuses;

fn as_root(node: &Node, line: &str) -> Result<String> {
    run(node.godwit()?.args(["--config", &node.config()]).args(line.split(' ').skip(1)))
}

#[test]
fn containers_constraints_and_volumes_pass_to_a_new_key() -> Result<()> {
    let mesh = super::two_operators()?;
    let [first, second, third] = [1, 2, 3].map(|number| mesh.node(number));
    for node in [first, second] {
        godwit_tests::workload::load_image(node.site())?;
    }
    let load = Load::new("db", 8).with("--operators", "own").with("--volume", "data:/data");
    let (placed, workload) = mesh.deploy(first, first, &load.clone().with("--require", "region=north"))?;
    ensure!(placed.owner_name == "s2");
    first.say(&["update", "db", "--require", "any"])?;
    workload.acknowledge(3)?;
    let before = workload.remember()?;

    // s3 stands for a site that a thief of the old key has.
    let replaced: Value = serde_json::from_str(&as_root(second, "godwit operator replace --json")?)?;
    let line = replaced["sites"].as_array().into_iter().flatten().find(|site| site["name"] == "s1");
    as_root(first, line.and_then(|site| site["command"].as_str()).context("no command for s1")?)?;
    mesh.until("the sites are connected again", godwit_tests::wait::LONG, |mesh| mesh.agree(&mesh.nodes))?;
    refuses(second, &["migrate", "db", "--prefer", "s3"], "may not move to s3")?;
    refuses(third, &["stop", "db"], "operator")?;
    mesh.moves_and_settles("db", "s2", "s1")?;
    workload.check(&before)?;

    let in_volume = |script: &str| {
        let path = "$(docker inspect -f '{{range .Mounts}}{{if eq .Destination \"/data\"}}{{.Source}}{{end}}{{end}}' $(docker ps -q))";
        run(first.command("sh").args(["-c", &format!("volume={path} && cd \"${{volume:?}}\" && {script}")]))
    };
    in_volume("echo kept > note")?;
    first.say(&["rm", "--force", "db"])?;
    ensure!(mesh.deploy(second, first, &load)?.0.owner_name == "s1", "the deployment has not followed its volume");
    ensure!(in_volume("cat note")?.trim() == "kept");
    Ok(())
}
