//! `godwit upgrade` and `godwit mesh` on a mesh of local processes.

use anyhow::{Result, ensure};
use godwit_protocol::version::NEWEST_RULES;
use godwit_tests::genesis::{self, Settings};
use godwit_tests::upgrade::{amend, parameter, refusal};
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, artifacts};
use serde_json::Value;

#[test]
fn a_mesh_of_rules_1_is_upgraded_by_force_past_an_absent_validator_and_then_takes_parameters() -> Result<()> {
    let dir = artifacts::scratch("upgrade")?;
    let nodes = (1..=4).map(|n| Node::here(&format!("n{n}"), &dir.join(n.to_string()))).collect::<Result<_>>()?;
    let mesh = Mesh { nodes };
    genesis::found_with(&mesh.nodes, &[], &["--rules", "1"], &Settings::usual())?;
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
    let early = refusal(first, &["mesh", "set", "max_open_offers=8"])?;
    ensure!(early.contains("godwit upgrade"), "{early}");

    amend(&mesh, present, &["upgrade", "--force"], &["upgrade", "--force"])?;
    ensure!(first.show(&["upgrade"])?.contains(&format!("follows rules {NEWEST_RULES}")));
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
