//! Sites join by invitation, approve proposals through the mesh, and leave.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::setup::{command, invite};
use godwit_tests::upgrade::refusal;
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, Node};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

pub fn node(dir: &Path, name: &str) -> Result<Node> {
    Node::here(name, &dir.join(name))
}

pub fn joined(dir: &Path, sites: usize) -> Result<Mesh> {
    let mut mesh = Mesh::up(node(dir, "n1")?, &Settings::usual())?;
    for number in 2..=sites {
        mesh.join(node(dir, &format!("n{number}"))?, &[], &Settings::usual())?;
    }
    Ok(mesh)
}

/// Whether a problem with this text makes `godwit health` fail. The dashboard's list must have it too.
pub fn has_problem(node: &Node, text: &str) -> Result<bool> {
    let output = artifacts::output(node.godwit()?.args(["--config", &node.config(), "health", "--json"]))?;
    let health: Value = serde_json::from_slice(&output.stdout)?;
    let is_named = health["problems"].to_string().contains(text);
    let listed: Vec<Value> = serde_json::from_str(&node.get("/v1/problems")?)?;
    let is_listed = listed.iter().any(|one| one["severity"] == "error" && one["problem"].to_string().contains(text));
    Ok(is_named && is_listed && !output.status.success())
}

fn pending(mesh: &Mesh, at: &Node) -> Result<String> {
    mesh.until("a proposal is pending", LONG, |_| {
        Ok(at.ask::<Value>(&["member", "pending"])?[0]["proposal"].as_str().context("none is")?.to_owned())
    })
}

/// An offer names only sites that its source has heard, and only those say why they decline.
#[test]
fn a_site_that_has_joined_or_restarted_hears_the_others_before_their_next_interval() -> Result<()> {
    const INTERVAL: Duration = Duration::from_secs(10);
    let (dir, settings) =
        (artifacts::scratch("first-news")?, Settings::usual().with("gossip_ms", INTERVAL.as_millis()));
    let all_hear_each_other = |mesh: &Mesh| {
        mesh.until("all sites hear each other", INTERVAL / 2, |mesh| {
            mesh.nodes.iter().try_for_each(|node| {
                let sites: Vec<Value> = node.ask(&["sites"])?;
                let unheard = sites.iter().find(|site| site["capacity"].is_null() || site["announced"].is_null());
                unheard.map_or(Ok(()), |site| bail!("{} has {site}", node.name))
            })
        })
    };
    let mut mesh = Mesh::up(node(&dir, "n1")?, &settings)?;
    for name in ["n2", "n3"] {
        mesh.join(node(&dir, name)?, &[], &settings)?;
        all_hear_each_other(&mesh)?;
    }
    mesh.has_validators(3)?;
    for node in &mesh.nodes {
        node.kill()?;
        node.start()?;
        mesh.until("all sites see each other and agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        all_hear_each_other(&mesh)?;
    }
    Ok(())
}

#[test]
fn a_used_expired_revoked_or_altered_invitation_is_refused_by_name() -> Result<()> {
    let (dir, settings) = (artifacts::scratch("invitations")?, Settings::usual());
    let mesh = joined(&dir, 1)?;
    let join = |name: &str, token: &str| run(&mut command(&node(&dir, name)?, &["join", token], &settings)?);
    let refuses = |token: &str, cause: &str| {
        let refusal = format!("{:#}", join("late", token).err().context("it has joined")?);
        ensure!(refusal.contains(cause), "{refusal}");
        Ok(())
    };
    let used = invite(mesh.node(1), &[])?;
    join("first", &used)?;
    join("first", &format!("godwit join {}\r\n{}", &used[..60], &used[60..])).context("an interrupted join goes on")?;
    refuses(&used, "was used already")?;
    refuses(&invite(mesh.node(1), &["--expires", "1ms"])?, "has expired")?;

    let open: Value = mesh.node(1).ask(&["invite"])?;
    let (token, id) = (open["token"].as_str().context("no token")?, open["invitation"].as_str().context("no id")?);
    let other = if &token[80..81] == "A" { "B" } else { "A" };
    refuses(&format!("{}{other}{}", &token[..80], &token[81..]), "altered")?;
    refuses(&token[..token.len() - 4], "altered or incomplete")?;
    mesh.node(1).say(&["invite", "--revoke", id])?;
    refuses(token, "was revoked")?;

    mesh.node(1).stop()?;
    mesh.node(1).start()?;
    mesh.until("the inviter is back", LONG, |mesh| mesh.node(1).status())?;
    refuses(&used, "was used already")?;
    ensure!(mesh.node(1).status()?.members == 2);
    Ok(())
}

#[test]
fn one_operator_changes_the_mesh_with_one_command_and_sites_join_after_the_founder_has_left() -> Result<()> {
    let (dir, settings) = (artifacts::scratch("promotion")?, Settings::usual());
    let mut mesh = joined(&dir, 1)?;
    for number in 2..=5 {
        mesh.join(node(&dir, &format!("n{number}"))?, &["--no-vote"], &settings)?;
    }
    let founder = mesh.node(1).clone();
    ensure!(
        founder.show(&["health"]).unwrap_or_else(|ill| format!("{ill:#}")).contains("promote --auto")
            || founder.complains("promote --auto").is_ok()
    );
    let promoted = founder.show(&["member", "promote", "--auto"])?;
    ensure!(promoted.matches("must agree").count() == 1 && !promoted.contains("; then"), "{promoted}");
    mesh.until("four sites validate", LONG, |mesh| {
        ensure!(mesh.agree(&mesh.nodes)?.validators == 4, "fewer do");
        Ok(())
    })?;
    let proposals = founder.get("/v1/proposals")?;
    ensure!((2..=4).all(|count| proposals.contains(&format!("then {count} validate"))), "{proposals}");
    founder.say(&["mesh", "set", "policy=eco"])?;
    mesh.until("the policy is set", LONG, |mesh| {
        ensure!(
            mesh.node(5)
                .show(&["mesh", "show"])?
                .lines()
                .any(|line| line.starts_with("policy") && line.contains(" eco "))
        );
        Ok(())
    })?;

    let leave = ["--config", &founder.config(), "leave", "--key-copied"];
    run(founder.godwit()?.args(leave)).map_err(|why| mesh.explained(why))?;
    mesh.nodes.remove(0);
    ensure!(founder.status().is_err(), "the founder still runs");

    // Without the operator key, the admins of two of the three validators approve.
    let (late, token) = (node(&dir, "late")?, invite(mesh.node(1), &["--role", "observer"])?);
    let mut joining = command(&late, &["join", &token], &settings)?;
    let joining = std::thread::spawn(move || run(&mut joining));
    let is_validator = |node: &&Node| node.ask::<Value>(&["status"]).is_ok_and(|status| status["role"] == "validator");
    for validator in mesh.nodes.iter().filter(is_validator).take(2) {
        let proposal = pending(&mesh, validator)?;
        let has_invited = validator.name == mesh.node(1).name;
        ensure!(has_invited || has_problem(validator, "waits for this site")?, "`health` hides the proposal");
        validator.post(&format!("/v1/proposals/{proposal}/approve"), "")?;
        ensure!(!has_problem(validator, "waits for this site")?, "the site has decided");
    }
    joining.join().ok().context("a panic")??;
    mesh.add(late)?;
    ensure!(mesh.node(5).ask::<Value>(&["status"])?["role"] == "observer");
    Ok(())
}

/// Neither site has a vote or a container, and only the observer may come and go.
#[test]
fn health_fails_for_a_dead_member_and_only_notes_a_dead_observer() -> Result<()> {
    let (dir, settings) = (artifacts::scratch("dead-sites")?, Settings::usual());
    let mut mesh = joined(&dir, 1)?;
    mesh.join(node(&dir, "idle")?, &["--no-vote"], &settings)?;
    let late = node(&dir, "late")?;
    run(&mut command(&late, &["join", &invite(mesh.node(1), &["--role", "observer"])?], &settings)?)?;
    mesh.add(late)?;
    let watcher = mesh.node(1);
    mesh.node(3).kill()?;
    mesh.node(2).kill()?;
    until("health names the dead sites", LONG, || {
        ensure!(has_problem(watcher, "idle does not answer")?, "a dead member is no problem");
        watcher.complains("late does not answer")
    })?;
    ensure!(!has_problem(watcher, "late does not answer")?);
    watcher.get("/v1/live")?;
    watcher.say(&["drain", "--no-wait"])?;
    until("health names the drain", LONG, || watcher.complains("this site is draining")).map(drop)
}

#[test]
fn health_reports_a_validator_that_is_down_and_peers_log_its_crash_but_not_a_planned_stop() -> Result<()> {
    let dir = artifacts::scratch("margin")?;
    let nodes = (1..=5).map(|n| node(&dir, &format!("n{n}"))).collect::<Result<_>>()?;
    let mesh = Mesh::found(nodes, &Settings::usual())?;
    let failures = |at: &Node, name: &str| -> Result<Value> {
        let all: Vec<Value> = at.ask(&["availability"])?;
        Ok(all.into_iter().find(|site| site["name"] == name).context("it is not listed")?["failures"].take())
    };
    mesh.until("all have gossiped", LONG, |mesh| {
        ensure!(
            mesh.node(1).sites()?.iter().all(|site| site.capacity.is_some())
                && mesh.node(1).ask::<Value>(&["status"])?["uptime_ms"].as_u64() > Some(3_000)
        );
        Ok(())
    })?;
    mesh.node(5).stop()?;
    let rest = Mesh { nodes: mesh.nodes[..3].to_vec() };
    rest.until("health has noticed", LONG, |rest| rest.node(1).complains("no margin is left"))?;
    mesh.node(4).kill()?;
    rest.until("the crash is logged", LONG, |rest| {
        ensure!(failures(rest.node(1), "n4")?[0]["kind"] == "silent");
        Ok(())
    })?;
    ensure!(failures(rest.node(1), "n5")?[0].is_null(), "a planned stop is logged");
    mesh.node(4).start()?;
    rest.until("the site has logged its own crash", LONG, |_| {
        ensure!(failures(mesh.node(4), "n4")?.to_string().contains("crash"));
        Ok(())
    })
}

#[test]
fn an_interrupted_join_is_finished_and_never_becomes_another_mesh() -> Result<()> {
    let (dir, settings) = (artifacts::scratch("interrupted-join")?, Settings::usual());
    let mut mesh = joined(&dir, 1)?;
    mesh.join(node(&dir, "n2")?, &["--no-vote"], &settings)?;
    // The inviter has no operator key, so each admission waits for the founder's approval.
    let (founder, inviter) = (mesh.node(1), mesh.node(2));
    let join = |site: &Node| command(site, &["join", &invite(inviter, &[])?, "--no-vote"], &settings);
    let lists = |name: &str, is_member: bool| {
        mesh.until("the inviter has the change", LONG, |_| {
            ensure!(inviter.show(&["member", "list"])?.contains(name) == is_member, "it has not");
            Ok(())
        })
    };
    let up = |site: &Node| run(site.godwit()?.args(["--config", &site.config(), "up", "--no-fix", "--no-start"]));
    let admitted_in_its_absence = |name: &str| {
        let site = node(&dir, name)?;
        let mut joining = join(&site)?.stderr(Stdio::null()).spawn()?;
        let proposal = pending(&mesh, founder);
        joining.kill().and_then(|()| joining.wait())?;
        founder.say(&["member", "approve", &proposal?])?;
        lists(name, true)?;
        anyhow::Ok(site)
    };
    let has_joined = |site: &Node| {
        let id = |site: &Node| anyhow::Ok(site.ask::<Value>(&["genesis", "show", &site.genesis()])?["mesh"].take());
        ensure!(id(site)?.is_string() && id(site)? == id(founder)?, "{} is in another mesh", site.name);
        Ok(())
    };

    let site = admitted_in_its_absence("by-up")?;
    up(&site)?;
    has_joined(&site)?;
    let site = admitted_in_its_absence("by-join")?;
    run(&mut join(&site)?)?;
    has_joined(&site)?;

    // The key is a member's, and the machine has neither the genesis nor the invitation.
    std::fs::remove_file(site.genesis())?;
    let advice = |outcome: Result<String>| {
        let refusal = format!("{:#}", outcome.err().context("it has succeeded")?);
        let id = refusal.split_once("`godwit member remove ").and_then(|(_, rest)| rest.split_once('`'));
        anyhow::Ok(id.with_context(|| refusal.clone())?.0.to_owned())
    };
    let id = advice(run(&mut join(&site)?))?;
    ensure!(advice(up(&site))? == id && !Path::new(&site.genesis()).exists());
    founder.say(&["member", "remove", &id])?;
    lists(&site.name, false)?;
    std::thread::scope(|scope| {
        let finishing = scope.spawn(|| up(&site));
        founder.say(&["member", "approve", &pending(&mesh, founder)?])?;
        finishing.join().ok().context("a panic")?
    })?;
    has_joined(&site)
}

#[test]
fn a_proposal_that_is_not_committed_is_a_failure() -> Result<()> {
    let mesh = joined(&artifacts::scratch("pending")?, 2)?;
    let site = mesh.node(2);
    mesh.node(1).stop()?;
    let said = refusal(site, &["mesh", "set", "policy=eco", "--timeout", "1s"])?;
    ensure!(said.contains("it has 0 of 1 approvals"), "{said}");
    ensure!(site.ask::<Value>(&["mesh", "set", "max_open_offers=8", "--no-wait"])?["state"] == "pending");
    Ok(())
}

#[test]
fn join_does_not_warn_that_the_site_is_no_founder() -> Result<()> {
    let dir = artifacts::scratch("no-founder")?;
    let mesh = joined(&dir, 1)?;
    let (second, token) = (node(&dir, "n2")?, invite(mesh.node(1), &[])?);
    let output = artifacts::output(&mut command(&second, &["join", &token], &Settings::usual())?)?;
    let remarks = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && !remarks.contains("among the founders"), "{remarks}");
    Ok(())
}

#[test]
fn an_interrupted_leave_withdraws_its_proposal_and_ends_only_its_own_drain() -> Result<()> {
    let mesh = joined(&artifacts::scratch("interrupted-leave")?, 2)?;
    let (site, rest) = (mesh.node(2), Mesh { nodes: mesh.nodes[1..].to_vec() });
    mesh.until("the site has caught up", LONG, |_| site.say(&["drain", "--wait"]))?;
    // Without the only validator, the removal stays pending.
    mesh.node(1).stop()?;
    for (signal, was_draining) in [(Signal::SIGTERM, true), (Signal::SIGINT, false)] {
        let leave = site.godwit()?.args(["--config", &site.config(), "leave"]).stderr(Stdio::piped()).spawn()?;
        let proposed = pending(&rest, site);
        kill(Pid::from_raw(leave.id().try_into()?), signal)?;
        let output = leave.wait_with_output()?;
        let remarks = String::from_utf8_lossy(&output.stderr);
        proposed.with_context(|| remarks.to_string())?;
        ensure!(output.status.code() == Some(1) && remarks.contains("has not left: interrupted"), "{remarks}");
        ensure!(site.status()?.draining == was_draining, "after {signal}: {remarks}");
        ensure!(site.ask::<Vec<Value>>(&["member", "pending"])?.is_empty(), "the removal is still proposed");
        site.say(&["drain", "--off"])?;
    }
    Ok(())
}

#[test]
fn a_site_does_not_leave_with_the_operator_key_the_last_archive_or_set_aside_data() -> Result<()> {
    let mesh = joined(&artifacts::scratch("last-copies")?, 2)?;
    let founder = mesh.node(1);
    mesh.until("the founder is the only archive", LONG, |_| {
        ensure!(founder.ask::<Value>(&["status"])?["archives"].as_array().map(Vec::len) == Some(1));
        Ok(())
    })?;
    let item = Path::new(&founder.data()).join("replaced/2/ab/layer");
    std::fs::create_dir_all(&item)?;
    std::fs::write(item.join("rows"), "the only copy")?;
    let refusal = |flags: &[&str]| -> Result<String> {
        let left = run(founder.godwit()?.args(["--config", &founder.config(), "leave"]).args(flags));
        Ok(format!("{:#}", left.err().context("it has left")?))
    };
    let all = refusal(&[])?;
    ensure!(["the operator key", "the last archive", "set-aside data"].iter().all(|it| all.contains(it)), "{all}");
    let rest = refusal(&["--key-copied"])?;
    ensure!(!rest.contains("the operator key") && rest.contains("the last archive"), "{rest}");
    ensure!(!founder.status()?.draining && founder.status()?.members == 2);
    Ok(())
}

#[test]
fn a_site_that_has_left_is_told_so_until_it_joins_again() -> Result<()> {
    let mesh = joined(&artifacts::scratch("left")?, 2)?;
    let (founder, site, alone) = (mesh.node(1), mesh.node(2), Mesh { nodes: mesh.nodes[1..].to_vec() });
    let up = || run(site.godwit()?.args(["--config", &site.config(), "up", "--no-fix", "--no-start"]));
    mesh.until("the site has caught up", LONG, |_| site.say(&["drain", "--wait"]))?;
    run(site.godwit()?.args(["--config", &site.config(), "leave"])).map_err(|why| mesh.explained(why))?;
    // Collects the process that `leave` has ended.
    site.stop()?;
    let refusal = format!("{:#}", up().err().context("`up` has succeeded")?);
    ensure!(["has left the mesh", "godwit join", "new mesh"].iter().all(|text| refusal.contains(text)), "{refusal}");
    site.start()?;
    alone.until("health has noticed", LONG, |_| site.complains("has left the mesh"))?;
    site.stop()?;

    run(&mut command(site, &["join", &invite(founder, &[])?], &Settings::usual())?)?;
    // Without the founder, the site's ledger still ends with its removal.
    founder.stop()?;
    up()?;
    site.start()?;
    alone.until("health says what the site lacks", LONG, |_| site.complains("is no member"))?;
    ensure!(site.complains("has left").is_err(), "it is told that it has left");
    founder.start()?;
    mesh.until("the site is a member again", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    ensure!(site.complains("is no member").is_err(), "it is told that it is no member");
    Ok(())
}

#[test]
fn only_a_terminal_without_wide_gets_narrow_tables() -> Result<()> {
    let mesh = joined(&artifacts::scratch("narrow-tables")?, 1)?;
    let on_terminal = |line: &str| {
        let mut script = Command::new("script");
        script.args(["-qec", &format!(r#""$PROGRAM" {line}"#), "/dev/null"]).env("SHELL", "/bin/sh");
        run(script.env("PROGRAM", artifacts::godwit()?).env("GODWIT_API", mesh.node(1).socket()))
    };
    for (list, column) in [("ps", "IPV6"), ("sites", "CGROUP")] {
        let narrow = on_terminal(list)?;
        ensure!(narrow.contains("STATE") && !narrow.contains(column), "{narrow}");
        ensure!(
            on_terminal(&format!("{list} --wide"))?.contains(column) && mesh.node(1).show(&[list])?.contains(column)
        );
    }
    Ok(())
}
