//! `godwit upgrade` and `godwit mesh` on a mesh of local processes.

use anyhow::{Result, ensure};
use godwit_protocol::version::NEWEST_RULES;
use godwit_tests::genesis::{self, Settings};
use godwit_tests::upgrade::{amend, parameter, refusal};
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, artifacts};
use serde_json::Value;

const GATE: &str = "the mesh follows rules 1, under which this release only keeps its containers running";

#[test]
fn an_old_mesh_refuses_changes_until_it_is_upgraded_by_force_past_an_absent_validator() -> Result<()> {
    let dir = artifacts::scratch("upgrade")?;
    let nodes = (1..=4).map(|n| Node::here(&format!("n{n}"), &dir.join(n.to_string()))).collect::<Result<_>>()?;
    let mesh = Mesh { nodes };
    genesis::found_at(&mesh.nodes, 1, &Settings::usual())?;
    let (present, absent, first) = (&mesh.nodes[..3], mesh.node(4), mesh.node(1));
    present.iter().try_for_each(Node::start)?;
    mesh.until("only the absent site is named", LONG, |_| {
        let said = refusal(first, &["upgrade"])?;
        ensure!(said.contains("n4 is not connected") && !said.contains("n2") && !said.contains("n3"), "{said}");
        Ok(())
    })?;
    let proposal = r#"{"epoch": 0, "change": {"upgrade": {"rules": 3}}}"#;
    let by_api = first.post("/v1/mesh/approvals", proposal).expect_err("n4 is not ready");
    ensure!(by_api.to_string().contains("n4 is not connected"), "{by_api}");
    let client = "7".repeat(64);
    for command in [
        "mesh set max_open_offers=8",
        "deploy --name web busybox",
        &format!("client enroll {client} --name car-7"),
        "drain --no-wait",
        "invite --ephemeral",
    ] {
        let said = refusal(first, &command.split(' ').collect::<Vec<_>>())?;
        ensure!(said.contains(GATE) && said.contains("`godwit upgrade`"), "{command}: {said}");
    }
    ["ps", "sites", "client list", "invite"]
        .iter()
        .try_for_each(|command| first.say(&command.split(' ').collect::<Vec<_>>()).map(drop))?;
    let health = || -> Result<String> {
        let output = artifacts::output(first.godwit()?.args(["--api", &first.socket(), "health"]))?;
        Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    ensure!(health()?.contains(GATE), "{}", health()?);

    amend(&mesh, present, &["upgrade", "--force"], &["upgrade", "--force"])?;
    ensure!(first.show(&["upgrade"])?.contains(&format!("follows rules {NEWEST_RULES}")));
    ensure!(!health()?.contains(GATE), "{}", health()?);
    first.say(&["client", "enroll", &client, "--name", "car-7"])?;
    for (setting, cause) in
        [("max_open_offers=0", "from 1 to 256"), ("max_open_offer=8", "no parameter"), ("x", "KEY=VALUE")]
    {
        let said = refusal(first, &["mesh", "set", setting])?;
        ensure!(said.contains(cause), "{said}");
    }
    amend(&mesh, present, &["mesh", "set", "max_open_offers=8"], &["mesh", "approve"])?;

    absent.start()?;
    first.stop()?;
    first.start()?;
    mesh.until("the absent site catches up", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    ensure!(parameter(absent, "max_open_offers")? == "8" && parameter(first, "max_open_offers")? == "8");
    amend(&mesh, &mesh.nodes, &["mesh", "unset", "max_open_offers"], &["mesh", "approve"])?;
    ensure!(parameter(absent, "max_open_offers")? == "64");

    let audit: Value = first.ask(&["audit", "--live", "--genesis", &first.genesis()])?;
    ensure!(audit["records"]["upgrade"] == 1 && audit["records"]["parameters"] == 2, "{audit}");
    mesh.until("every site shows the versions and the missing engine of all", LONG, |_| {
        let sites = first.show(&["sites"])?;
        let is_complete = |line: &&str| line.contains("no-engine") && line.contains(env!("CARGO_PKG_VERSION"));
        ensure!(sites.lines().filter(is_complete).count() == 4, "{sites}");
        Ok(())
    })
}
