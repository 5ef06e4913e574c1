//! Today's `godwit run` starts on the released site's files and continues its ledger.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Node, artifacts};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};

use crate::{LAST, Release, describe, ensure_kept, ensure_same, interface};

for_each_release! {
    the_site_starts_commits_and_keeps_its_json_fields
}

fn the_site_starts_commits_and_keeps_its_json_fields(release: Release) -> Result<()> {
    isolate_network()?;
    let (directory, released) = (release.copy("site")?, release.json("site.json")?["state"].take());
    let directory = directory.path();
    let address = format!("/ip4/127.0.0.1/tcp/{}", TcpListener::bind("127.0.0.1:0")?.local_addr()?.port());

    // One of two validators cannot decide the block in its write-ahead log, so it stays at the released height.
    let site = start(release, directory, directory, "site.key", &["--listen", &address])?;
    until("the site to answer", LONG, || site.status()).with_context(|| site.tail())?;
    check_state(&site, &released)?;

    // The other validator starts with an empty disk and fetches the released blocks.
    let listen = ["--listen", "/ip4/127.0.0.1/tcp/0", "--peer", &address];
    let peer = start(release, directory, &directory.join("peer"), "peer.key", &listen)?;
    let logs = || format!("{}{}", site.tail(), peer.tail());
    until("the drain marker to take effect", LONG, || {
        ensure!(site.status()?.draining, "the site is not draining");
        Ok(())
    })
    .with_context(logs)?;
    commit_proposal(&site, &peer, directory, &released).with_context(logs)?;
    if release == LAST {
        check_routes_and_metrics(&site, &peer)?;
    }
    check_output(&release.text("output.txt")?, &site, directory)?;
    peer.stop()?;
    site.stop()
}

fn check_routes_and_metrics(site: &Node, peer: &Node) -> Result<()> {
    interface::check_openapi(&site.get("/v1/openapi.json")?)?;
    // Submitting the proposal again fills the metric of refused records. With `force` no missed announcement refuses it earlier.
    let proposal = LAST.json("site/proposal.json")?;
    let stale = json!({ "proposal": proposal["proposal"], "approvals": proposal["approvals"], "force": true });
    let refusal = site.post("/v1/members", &stale.to_string()).err().context("a stale proposal is accepted")?;
    interface::check_metrics(&(site.get("/metrics")? + &peer.get("/metrics")?)).context(refusal)
}

/// Moves this thread and its children to a new network namespace: as root, a site routes the containers in its ledger.
fn isolate_network() -> Result<()> {
    if nix::unistd::geteuid().is_root() {
        unshare(CloneFlags::CLONE_NEWNET).context("create a network namespace")?;
        artifacts::run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    }
    Ok(())
}

/// Starts a site in `home` with the released configuration. Only its paths and addresses are overridden.
fn start(release: Release, released: &Path, home: &Path, key: &str, arguments: &[&str]) -> Result<Node> {
    let node = Node::here(key, home)?;
    node.put(&node.config(), &release.bytes("site/godwit.toml")?)?;
    let settings = [
        format!("key={}", released.join(key).display()),
        format!("genesis={}", released.join("genesis.toml").display()),
        format!("data_dir={}", node.path("data")),
        format!("run_dir={}", node.path("run")),
        format!("api_socket={}", node.socket()),
        format!("docker=unix://{}", node.path("no-engine.sock")),
        "mdns=false".to_owned(),
        "gossip_ms=200".to_owned(),
    ];
    node.run_with(settings.into_iter().flat_map(|setting| ["--set".to_owned(), setting]).collect());
    node.run_with(arguments.iter().map(ToString::to_string).collect());
    node.start()?;
    Ok(node)
}

fn check_state(site: &Node, state: &Value) -> Result<()> {
    let status =
        json!({ "mesh": state["mesh"], "height": state["height"], "tip": state["tip"], "state_root": state["root"] });
    ensure_same("status", &status, &site.ask(&["status"])?)?;

    let container =
        |pair: &Value| json!({ "container": pair[0], "owner": pair[1]["owner"], "epoch": pair[1]["epoch"] });
    let containers = state["containers"].as_array().context("containers")?.iter().map(container).collect();
    ensure_same("ps", &containers, &sorted(site.ask(&["ps"])?, "container"))?;

    let member = |member: &Value| json!({ "site": member["site"], "name": member["name"], "role": member["role"] });
    let members = state["members"].as_array().context("members")?.iter().map(member).collect();
    ensure_same("sites", &members, &sorted(site.ask(&["sites"])?, "site"))
}

fn sorted(mut rows: Vec<Value>, key: &str) -> Value {
    rows.sort_by_key(|row| row[key].to_string());
    rows.into()
}

/// Submits a change of membership that the released program proposed and both validators approved.
fn commit_proposal(site: &Node, peer: &Node, directory: &Path, state: &Value) -> Result<()> {
    let (proposal, members) = (directory.join("proposal.json"), state["members"].as_array().context("members")?.len());
    until("both sites to commit the proposal", LONG, || {
        if json!(site.status()?.members) == members {
            site.say(&["member", "submit", &proposal.display().to_string()])?;
        }
        let (ours, theirs) = (site.ask::<Value>(&["status"])?, peer.ask::<Value>(&["status"])?);
        ensure!(ours["members"] == members + 1 && ours["tip"] == theirs["tip"], "{ours} and {theirs}");
        Ok(())
    })
}

/// Values of fields that are documented as null where set-aside data never expires, which is so at every site.
const NULL: [&str; 2] = ["aside list\t$.items[].collected_in_ms number", "aside list\t$.keep_ms number"];

/// Runs each command of an `output.txt` and looks for the fields that the release printed.
pub fn check_output(text: &str, site: &Node, directory: &Path) -> Result<()> {
    let mut commands = BTreeMap::<_, BTreeSet<_>>::new();
    for (command, field) in text.lines().filter(|line| !NULL.contains(line)).filter_map(|line| line.split_once('\t')) {
        commands.entry(command).or_default().insert(field.to_owned());
    }
    ensure!(!commands.is_empty(), "output.txt is empty");
    for (arguments, released) in commands {
        // Some fields appear only after the first gossip. `health` fails without an engine, and prints its report.
        until("the released fields", LONG / 4, || {
            let mut command = site.godwit()?;
            command.current_dir(directory).args(["--config", &site.config(), "--api", &site.socket(), "--json"]);
            let output = artifacts::output(command.args(arguments.split(' ')))?;
            let today = describe::fields(&String::from_utf8(output.stdout)?)?;
            ensure_kept(arguments, &released, &today).context(String::from_utf8(output.stderr)?)
        })?;
    }
    Ok(())
}
