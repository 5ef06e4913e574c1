//! A mesh keeps its own validators, and recovers when it has lost their quorum.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

/// Sites that have joined in order. The mesh seats the first four that vote.
fn joined(dir: &Path, options: &[&[&str]]) -> Result<Mesh> {
    let node = |number: usize| Node::here(&format!("n{number}"), &dir.join(format!("n{number}")));
    let (mut mesh, mut willing) = (Mesh::up(node(1)?, &Settings::usual())?, 1);
    for (number, options) in (2..).zip(options) {
        mesh.join(node(number)?, options, &Settings::usual())?;
        willing += usize::from(options.is_empty());
        mesh.has_validators(if willing < 3 { 1 } else { willing.min(4) })?;
    }
    Ok(mesh)
}

fn are_validators(mesh: &Mesh, expected: &[&str]) -> Result<()> {
    mesh.until(&format!("{expected:?} validate"), LONG, |mesh| {
        let sites: Vec<Value> = mesh.node(1).ask(&["sites"])?;
        let mut names: Vec<_> =
            sites.iter().filter(|it| it["role"] == "validator").filter_map(|it| it["name"].as_str()).collect();
        names.sort_unstable();
        ensure!(names == expected, "{names:?} do");
        mesh.agree(&mesh.nodes).map(drop)
    })
}

/// Waits until a site refuses a command for this cause. It takes others for lost only after some silence.
fn refuses(mesh: &Mesh, node: &Node, command: &[&str], cause: &str) -> Result<String> {
    mesh.until(&format!("{command:?} is refused with `{cause}`"), LONG, |_| {
        let refusal = format!("{:#}", node.show(command).err().context("it succeeds")?);
        ensure!(refusal.contains(cause), "{refusal}");
        Ok(refusal)
    })
}

/// Commits a block, by a parameter that the validators' admins approve.
fn commits(mesh: &Mesh, value: &str) -> Result<()> {
    let proposal: Value = mesh.node(1).ask(&["mesh", "set", "--print", &format!("max_open_offers={value}")])?;
    let mut proposal = proposal.to_string();
    for validator in &mesh.nodes[1..] {
        if !proposal.contains("\"record\"") {
            validator.put(&validator.path("proposal.json"), proposal.as_bytes())?;
            proposal = validator.say(&["mesh", "approve", &validator.path("proposal.json")])?;
        }
    }
    ensure!(proposal.contains("\"record\""), "{proposal}");
    mesh.until("all agree", LONG, |mesh| mesh.agree(&mesh.nodes).map(drop))
}

#[test]
fn two_of_five_sites_are_destroyed_one_after_the_other_and_their_seats_pass_on() -> Result<()> {
    let mut mesh = joined(&artifacts::scratch("seats")?, &[&[], &[], &[], &[]])?;
    ensure!(mesh.node(1).show(&["member", "promote", "--auto"])?.contains("enough validators"));
    mesh.node(1).say(&["mesh", "set", "validator_silence_ms=10000"])?;
    mesh.nodes.remove(0).kill()?;
    are_validators(&mesh, &["n2", "n3", "n4", "n5"])?;
    mesh.nodes.remove(0).kill()?;
    are_validators(&mesh, &["n3", "n4", "n5"])?;
    mesh.nodes.remove(0).kill()?;
    commits(&mesh, "7")
}

#[test]
fn a_validator_that_leaves_hands_its_seat_on_and_a_site_without_a_vote_gets_none() -> Result<()> {
    let mut mesh = joined(&artifacts::scratch("seats-leave")?, &[&[], &[], &["--no-vote"]])?;
    mesh.until("each validator knows the others as archives", LONG, |mesh| {
        for node in &mesh.nodes[..3] {
            ensure!(node.ask::<Value>(&["status"])?["archives"].as_array().map(Vec::len) == Some(3));
        }
        Ok(())
    })?;
    let founder = mesh.nodes.remove(0);
    let leave = ["--config", &founder.config(), "leave", "--key-copied"];
    run(founder.godwit()?.args(leave)).map_err(|why| mesh.explained(why))?;
    mesh.has_validators(1)?;
    let is_validator = |node: &Node| node.ask::<Value>(&["status"]).is_ok_and(|status| status["role"] == "validator");
    let index = mesh.nodes.iter().position(is_validator).context("no site validates")?;
    let leaving = mesh.nodes.remove(index);
    run(leaving.godwit()?.args(["--config", &leaving.config(), "leave"])).map_err(|why| mesh.explained(why))?;
    are_validators(&mesh, &[&mesh.node(1).name])?;
    let last = mesh.node(1);
    let refusal = run(last.godwit()?.args(["--config", &last.config(), "leave"])).err().context("it has left")?;
    ensure!(format!("{refusal:#}").contains("only validator"), "{refusal:#}");
    Ok(())
}

#[test]
fn two_surviving_validators_recover_once_both_roots_accept_and_a_member_follows_later() -> Result<()> {
    let mut mesh = joined(&artifacts::scratch("recover")?, &[&[], &[], &[], &[]])?;
    refuses(&mesh, mesh.node(3), &["recover", "--lost", "n1"], "n1 is still heard")?;
    let member = mesh.nodes.remove(4);
    member.stop()?;
    mesh.nodes.drain(..2).try_for_each(|lost| lost.kill())?;
    let (first, second) = (mesh.node(1).clone(), mesh.node(2).clone());
    refuses(&mesh, &first, &["recover"], "these validators are silent")?;
    refuses(&mesh, &first, &["client", "enroll", &"7".repeat(64), "--name", "car"], "hears no quorum")?;
    let recover = ["recover", "--lost", "n1,n2"];
    refuses(&mesh, &first, &recover, "n4 has not accepted")?;
    let planned: Value = first.ask(&[&recover[..], &["--dry-run"]].concat())?;
    ensure!(
        planned["must_accept"][0] == "n4" && planned["silent"][0] == "n5" && planned["block"].is_null(),
        "{planned}"
    );

    second.say(&["recover", "--accept", planned["plan"].as_str().context("no plan")?])?;
    let done: Value = first.ask(&recover).map_err(|why| mesh.explained(why))?;
    are_validators(&mesh, &["n3", "n4"])?;
    commits(&mesh, "7")?;

    let hash = done["block"].as_str().context("no hash")?;
    member.start()?;
    mesh.until("the member names the recovery", LONG, |_| {
        member.complains(&format!("godwit recover --accept {hash}"))
    })?;
    member.say(&["recover", "--accept", hash])?;
    mesh.nodes.push(member);
    mesh.until("the member follows", LONG, |mesh| mesh.agree(&mesh.nodes).map(drop))
}

#[test]
fn a_sole_validator_with_an_empty_data_directory_abstains_until_it_recovers() -> Result<()> {
    let mesh = joined(&artifacts::scratch("recover-sole")?, &[&[]])?;
    let sole = mesh.node(1);
    sole.say(&["mesh", "set", "policy=eco"])?;
    let before = mesh.until("all have the change and its attribution", LONG, |mesh| {
        ensure!(sole.show(&["log"])?.split_once("policy=eco").is_some_and(|(_, later)| later.contains("attribution")));
        mesh.agree(&mesh.nodes)
    })?;
    sole.stop()?;
    godwit_os::disk::remove_tree(Path::new(&sole.data()))?;
    sole.start()?;
    mesh.until("it has fetched its ledger, and does not vote", LONG, |mesh| {
        ensure!(mesh.agree(&mesh.nodes)?.height == before.height, "it has another ledger");
        sole.complains("godwit recover")
    })?;
    ensure!(sole.ask::<Value>(&["recover"])?["signed_by_operator"] == true);
    sole.say(&["mesh", "set", "policy=balance"])?;
    mesh.until("the member follows by the operator's signature", LONG, |mesh| {
        ensure!(mesh.agree(&mesh.nodes)?.height > before.height + 1 && !sole.abstains()?, "no block has followed");
        Ok(())
    })
}
