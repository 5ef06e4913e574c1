//! Sites show their operators, votes go to the operator's own sites first, and an operator key can be replaced.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

/// The site n1, and one more for each list of options for `join`.
pub fn mesh(name: &str, joins: &[&[&str]]) -> Result<Mesh> {
    let (dir, settings) = (artifacts::scratch(name)?, Settings::usual());
    let node = |number: usize| Node::here(&format!("n{number}"), &dir.join(format!("n{number}")));
    let mut mesh = Mesh::up(node(1)?, &settings)?;
    for (number, options) in (2..).zip(joins) {
        mesh.join(node(number)?, options, &settings)?;
    }
    for node in &mesh.nodes {
        mesh.until("the ledger shows each site's operator", LONG, |_| {
            ensure!(node.ask::<Vec<Value>>(&["sites"])?.iter().all(|site| site["operator"].is_string()));
            Ok(())
        })?;
    }
    Ok(mesh)
}

fn site(viewer: &Node, name: &str) -> Result<Value> {
    viewer.ask::<Vec<Value>>(&["sites"])?.into_iter().find(|site| site["name"] == name).context("no such site")
}

fn as_root(node: &Node, line: &str) -> Result<String> {
    run(node.godwit()?.args(["--config", &node.config()]).args(line.split_whitespace().skip(1)))
}

#[test]
fn the_operators_own_sites_get_the_votes() -> Result<()> {
    let mesh = mesh("operators-votes", &[&["--independent"], &[], &[], &[]])?;
    let first = mesh.node(1);
    first.say(&["member", "promote", "--auto"])?;
    let [foreign, own] = [site(first, "n2")?, site(first, "n5")?];
    ensure!(foreign["role"] == "member" && own["role"] == "validator", "another operator's site got a vote first");
    ensure!(own["operator"] == first.ask::<Value>(&["status"])?["operator"]);
    let key = foreign["operator"].as_str().filter(|key| own["operator"] != *key).context("no operator of its own")?;
    ensure!(first.show(&["sites"])?.contains(&key[..12]));
    Ok(())
}

#[test]
fn a_replaced_key_and_a_revoked_mandate_give_no_commands() -> Result<()> {
    let mesh = mesh("operators-key", &[&[], &[]])?;
    let [stolen, trusted, third] = [1, 2, 3].map(|number| mesh.node(number));
    let command = |from: &Node, to: &Node| from.say(&["drain", "--off", &to.name]);
    let obeys = |from, to| mesh.until("the command is taken", LONG, |_| command(from, to));
    let refuses = |from, to| {
        mesh.until("the command is refused", LONG, |_| {
            let refusal = format!("{:#}", command(from, to).err().context("it was taken")?);
            ensure!(refusal.contains("operator"), "{refusal}");
            Ok(())
        })
    };
    obeys(stolen, third)?;

    let replaced: Value = serde_json::from_str(&as_root(trusted, "godwit operator replace --json")?)?;
    let line = |name: &str| {
        let site = replaced["sites"].as_array().into_iter().flatten().find(|site| site["name"] == name);
        site.and_then(|site| site["command"].as_str()).context("no command")
    };
    refuses(stolen, trusted)?;
    refuses(trusted, third)?;
    ensure!(as_root(third, line("n1")?).is_err(), "another site's mandate was accepted");
    for _ in 0..2 {
        as_root(third, line("n3")?)?;
    }
    ensure!(site(third, "n3")?["operator"] == replaced["operator"]);
    refuses(stolen, third)?;
    obeys(trusted, third)?;
    obeys(third, trusted)?;

    as_root(trusted, "godwit operator revoke n3")?;
    ensure!(site(trusted, "n3")?["operator"].is_null());
    refuses(third, trusted)
}
