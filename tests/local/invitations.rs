//! Several machines join with one invitation, and ephemeral sites are removed after a silence.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::setup::{command, invite};
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

use crate::joining::{joined, node};

fn join(node: &Node, token: &str) -> Result<String> {
    run(&mut command(node, &["join", token], &Settings::usual())?)
}

fn refused(result: Result<String>, cause: &str) -> Result<()> {
    let refusal = format!("{:#}", result.err().with_context(|| format!("it is not refused with `{cause}`"))?);
    ensure!(refusal.contains(cause), "{refusal}");
    Ok(())
}

fn names(at: &Node) -> Result<BTreeSet<String>> {
    Ok(at.sites()?.into_iter().map(|site| site.name).collect())
}

/// Lets so many machines with one host name join at once. Returns the failures.
fn join_at_once(dir: &Path, token: &str, machines: usize) -> Vec<anyhow::Error> {
    std::thread::scope(|scope| {
        let boot =
            |number: usize| scope.spawn(move || join(&Node::here("clone", &dir.join(number.to_string()))?, token));
        let joining: Vec<_> = (0..machines).map(boot).collect();
        joining.into_iter().filter_map(|thread| thread.join().expect("no panic").err()).collect()
    })
}

#[test]
fn one_invitation_admits_exactly_its_number_of_machines_until_it_is_revoked() -> Result<()> {
    let dir = artifacts::scratch("uses")?;
    let mesh = joined(&dir, 1)?;
    let inviter = mesh.node(1);
    refused(invite(inviter, &["--uses", "0"]), "1 to 1000 uses")?;
    refused(invite(inviter, &["--expires", "90d"]), "at most seven days")?;

    let mut failures = join_at_once(&dir, &invite(inviter, &["--uses", "11", "--expires", "90d"])?, 12);
    ensure!(failures.len() == 1, "{failures:#?}");
    refused(Err(failures.remove(0)), "was used already")?;
    ensure!(names(inviter)?.len() == 12, "{:?}", names(inviter)?);

    mesh.until("only the inviter gives commands", LONG, |_| {
        let sites: Vec<Value> = inviter.ask(&["sites"])?;
        ensure!(sites.iter().filter(|site| site["gives_commands"] == true).count() == 1, "{sites:?}");
        Ok(())
    })?;

    let token = invite(inviter, &["--uses", "3"])?;
    join(&node(&dir, "early")?, &token)?;
    inviter.stop()?;
    inviter.start()?;
    let listed: Value = mesh.until("the inviter is back", LONG, |_| inviter.ask(&["invite", "--list"]))?;
    ensure!(listed[0]["state"] == "open" && listed[1]["state"] == "used", "{listed}");
    inviter.say(&["invite", "--revoke", listed[0]["invitation"].as_str().context("no id")?])?;
    refused(join(&node(&dir, "late")?, &token), "was revoked")?;
    join(&node(&dir, "early")?, &token).context("a member repeats its join")?;
    let table = inviter.show(&["invite", "--list"])?;
    ensure!(["revoked", " 1/3 ", " 11/11 ", " and 10 more "].iter().all(|text| table.contains(text)), "{table}");
    Ok(())
}

#[test]
fn an_ephemeral_site_gets_no_vote_is_removed_after_a_silence_and_can_join_again() -> Result<()> {
    let dir = artifacts::scratch("ephemeral")?;
    let mut mesh = joined(&dir, 3)?;
    let (founder, spot) = (mesh.node(1).clone(), node(&dir, "spot")?);
    let is_removed = |mesh: &Mesh, name: &str| {
        mesh.until(&format!("{name} is removed"), LONG, |mesh| {
            ensure!(!names(mesh.node(2))?.contains(name), "it is a member");
            Ok(())
        })
    };
    mesh.has_validators(3)?;
    refused(invite(&founder, &["--ephemeral", "--role", "observer"]), "cannot be ephemeral")?;
    let token = invite(&founder, &["--ephemeral", "--uses", "3", "--commands"])?;
    join(&node(&dir, "permanent")?, &invite(&founder, &[])?)?;
    join(&node(&dir, "unstarted")?, &token)?;
    join(&spot, &token)?;
    mesh.add(spot.clone())?;
    founder.say(&["mesh", "set", "ephemeral_silence_ms=5000"])?;
    is_removed(&mesh, "unstarted")?;
    refused(founder.say(&["member", "promote", "spot"]), "is ephemeral")?;
    ensure!(founder.status()?.validators == 3, "the ephemeral site has got the free seat");

    // The removal needs neither the inviter nor the operator key.
    founder.stop()?;
    spot.stop()?;
    is_removed(&mesh, "spot")?;
    ensure!(names(mesh.node(2))?.contains("permanent"), "a site that is not ephemeral was removed");

    founder.start()?;
    spot.start()?;
    mesh.until("the site says what to do", LONG, |_| spot.complains("run `godwit join` here again"))?;
    mesh.until("the founder has caught up", LONG, |mesh| mesh.agree(&mesh.nodes[..3]))?;
    founder.say(&["mesh", "set", "ephemeral_silence_ms=600000"])?;
    // The site has no engine.
    let joined = run(spot.godwit()?.args(["--config", &spot.config(), "join", "--no-fix", "--name", "spot", &token]));
    refused(joined, "the site runs, but these checks fail")?;
    mesh.has_validators(3)
}
