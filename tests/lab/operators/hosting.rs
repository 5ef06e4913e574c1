//! A second operator joins a mesh with default settings, and gets only what the first has agreed to.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::view::Container;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, inspect};
use serde_json::Value;

use super::constraints::refuses;
use super::resolver::{NONE, Resolvers};

const HOST: usize = 1;
const GUEST: usize = 2;

fn say(node: &Node, line: &str) -> Result<String> {
    node.say(&line.split(' ').collect::<Vec<_>>())
}

/// Offers a container of the guest, and expects that the host declines for this cause.
fn is_declined(mesh: &Mesh, container: &Container, cause: &str) -> Result<()> {
    let offer = mesh.migrate(mesh.node(GUEST), &container.container, None)?;
    let has_cause = offer.declines.iter().any(|decline| decline.reason.to_string().contains(cause));
    ensure!(offer.state == "ended" && has_cause, "not declined for `{cause}`: {offer:?}");
    Ok(())
}

#[test]
fn a_second_operator_gets_only_what_the_first_has_agreed_to() -> Result<()> {
    let (lab, settings) = (Lab::up(2, &[])?, Settings::default());
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(HOST)), &settings)?;
    mesh.join(Node::in_lab(&lab.site(GUEST)), &["--independent"], &settings)?;
    let (lab, host, guest) = (Resolvers::install(&mesh)?, mesh.node(HOST), mesh.node(GUEST));
    let ours = lab.deploy(HOST, "musl", "--name db")?;

    // It wins nothing, although the guest agrees to everything.
    say(guest, "hosting allow s1 --containers 9 --cpus 9 --memory 9g --with-memory")?;
    refuses(host, &["migrate", "db", "--prefer", "s2"], "may not move to s2")?;
    lab.deploy(HOST, "musl", "--name named --sites s1")?;
    say(host, "update named --sites any")?;
    refuses(host, &["migrate", "named", "--prefer", "s2"], "may not move to s2")?;

    // It runs nothing: not by a move, a command or a fleet.
    say(guest, "hosting use s1")?;
    let mut first = lab.deploy(GUEST, "musl", "--name first --network-alias vault")?;
    let second = lab.deploy(GUEST, "musl", "--name second")?;
    is_declined(&mesh, &first, "`godwit hosting allow`")?;
    ensure!(lab.deploy(GUEST, "musl", "--name sent --site s1").is_err(), "the host has obeyed");
    fleet_is_blocked(&mesh, "`godwit hosting allow`")?;
    lab.expect(&first, &[("name db", NONE), ("name second", &second.address)])?;

    say(host, "hosting allow s2 --containers 1 --cpus 1 --memory 1g")?;
    is_declined(&mesh, &first, "takes no memory")?;
    let checked = guest.show(&["check", "first"])?;
    ensure!(checked.contains("takes only files"), "{checked}");
    say(host, "hosting allow s2 --containers 1 --cpus 1 --memory 1g --with-memory")?;
    lab.move_to(&mut first, "s1")?;
    is_declined(&mesh, &second, "no room for more containers")?;
    fleet_is_blocked(&mesh, "no room for more containers")?;
    let listed: Value = host.ask(&["hosting", "list"])?;
    ensure!(listed["partners"][0]["used"]["containers"] == 1, "{listed}");

    // At the host it still has only its own operator's names and peers, which it reaches through the tunnel.
    let [to_ours, to_second] = [&ours, &second].map(|to| format!("connect {} 1000", to.address));
    lab.expect(
        &first,
        &[("name db", NONE), (&to_ours, NONE), ("name second", &second.address), (&to_second, "connected")],
    )?;
    lab.expect(&ours, &[("name first", NONE), ("name vault", NONE)])?;

    // The end of the guest's side changes its containers' constraints. That side also decides whether memory comes back.
    say(guest, "hosting end s1")?;
    say(guest, "hosting use s1 --with-memory")?;
    refuses(guest, &["migrate", "second", "--prefer", "s1"], "may not move to s1")?;
    lab.move_to(&mut first, "s2")?;
    an_upgrade_constrains_open_containers_and_health_names_the_agreements(&lab, first)?;
    let failures = lab.failures();
    ensure!(failures.is_empty(), "{failures}");
    Ok(())
}

/// Earlier releases left containers without constraints, and at other operators' sites without an agreement.
fn an_upgrade_constrains_open_containers_and_health_names_the_agreements(
    lab: &Resolvers,
    mut abroad: Container,
) -> Result<()> {
    let (mesh, host, guest) = (lab.mesh, lab.mesh.node(HOST), lab.mesh.node(GUEST));
    say(host, "update db --operators any")?;
    say(guest, "update first --operators any")?;
    lab.move_to(&mut abroad, "s1")?;
    say(host, "hosting end s2")?;
    say(guest, "hosting end s1")?;
    for node in [host, guest] {
        // A site that has run and lacks this file takes its start for the first after an upgrade.
        node.stop()?;
        node.site().shell("rm -f /var/lib/godwit/inherited.json")?;
        node.start()?;
    }
    mesh.until("both containers have constraints", LONG, |mesh| {
        mesh.agree(&mesh.nodes)?;
        for line in [host.line("db")?, guest.line("first")?] {
            ensure!(line["confinement"]["summary"].to_string().contains("--operators"), "{line}");
        }
        Ok(())
    })?;
    refuses(host, &["migrate", "db", "--prefer", "s2"], "may not move to s2")?;
    for node in [host, guest] {
        let health: Value = serde_json::from_str(&node.site().shell("godwit health --json || true")?)?;
        let mut remedies = health["notes"].as_array().into_iter().flatten().filter_map(|note| note["remedy"].as_str());
        let agreement = remedies.find_map(|remedy| remedy.split_once("godwit hosting "));
        say(node, &format!("hosting {}", agreement.with_context(|| format!("{health}"))?.1))?;
    }
    mesh.until("the sites have heard each other", LONG, |_| {
        ensure!(host.sites()?.iter().all(|site| site.capacity.is_some()), "s1 has not");
        Ok(())
    })?;
    lab.move_to(&mut abroad, "s2")
}

#[test]
fn a_standby_takes_over_only_within_the_budget() -> Result<()> {
    let (lab, settings) = (Lab::up(4, &[])?, Settings::default());
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(HOST)), &settings)?;
    mesh.join(Node::in_lab(&lab.site(GUEST)), &["--independent"], &settings)?;
    for site in [3, 4] {
        mesh.join(Node::in_lab(&lab.site(site)), &[], &settings)?;
    }
    let (lab, host, guest) = (Resolvers::install(&mesh)?, mesh.node(HOST), mesh.node(GUEST));
    mesh.until("the host's three sites validate", LONG, |mesh| {
        ensure!(mesh.agree(&mesh.nodes)?.validators >= 3, "there are fewer validators");
        Ok(())
    })?;
    let allow =
        |memory| say(host, &format!("hosting allow s2 --containers 2 --cpus 1 --memory {memory} --with-memory"));
    allow("48m")?;
    for name in ["small", "grown"] {
        lab.deploy(GUEST, "musl", &format!("--name {name} --sites s1,s2 --on-site-loss resume"))?;
        mesh.fresh_standby(guest, name)?;
    }
    say(guest, "update grown --memory 64m")?;
    mesh.until("the guest learns that its standby is not ready", LONG, |_| {
        let line = guest.line("grown")?.to_string();
        line.contains("no room for more memory").then_some(()).context(line)
    })?;
    mesh.fresh_standby(guest, "small")?;

    guest.power_off()?;
    mesh.taken_over(host, "small")?;
    mesh.until("the other takeover has failed", LONG, |_| {
        let line = host.line("grown")?;
        ensure!(line["local"] == true && line.to_string().contains("no room for more memory"), "{line}");
        Ok(())
    })?;
    ensure!(inspect::containers(host.site(), "running")?.len() == 1, "the host runs more than the budget allows");
    allow("80m")?;
    mesh.taken_over(host, "grown").map(drop)
}

/// Defines a fleet of the guest with a member at the host, expects that the host refuses it for this cause, and removes it.
fn fleet_is_blocked(mesh: &Mesh, cause: &str) -> Result<()> {
    let (host, guest) = (mesh.node(HOST), mesh.node(GUEST));
    let running = inspect::containers(host.site(), "running")?;
    let deploy = "deploy --name all --every-site --sites s1 --cpus 0.1 --memory 16m godwit-resolver:latest /musl serve";
    ensure!(say(guest, deploy).is_err(), "the fleet is ready");
    mesh.until("the host has blocked the fleet", LONG, |_| {
        let shown = guest.show(&["fleets", "all"])?;
        shown.contains(cause).then_some(()).context(shown)
    })?;
    ensure!(inspect::containers(host.site(), "running")? == running, "the host has started a member");
    say(guest, "rm --force all").map(drop)
}
