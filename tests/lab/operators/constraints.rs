//! Constraints hold through a drain, a protection and a takeover.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, workload};
use serde_json::{Value, json};

pub fn refuses(node: &Node, arguments: &[&str], cause: &str) -> Result<()> {
    let refusal = format!("{:#}", node.show(arguments).err().with_context(|| format!("{arguments:?} has succeeded"))?);
    ensure!(refusal.contains(cause), "{refusal}");
    Ok(())
}

/// The periods that `godwit custody` finds in a site's data directory.
fn custody(node: &Node, name: &str) -> Result<Vec<Value>> {
    let report = run(node.godwit()?.args(["custody", "--json", "--genesis", &node.genesis(), name, &node.data()]))?;
    Ok(serde_json::from_value(serde_json::from_str::<Value>(&report)?["containers"][0]["periods"].take())?)
}

pub fn a_constrained_container_never_reaches_the_other_operator(mesh: &Mesh) -> Result<()> {
    let (home, foreign) = (mesh.node(1), mesh.node(4));
    home.say(&["member", "promote", "--auto", "--yes"])?;
    mesh.until("all four sites validate", LONG, |mesh| {
        ensure!(mesh.agree(&mesh.nodes)?.validators == 4, "there are fewer validators");
        Ok(())
    })?;
    let (_, workload) =
        mesh.deploy(home, home, &Load::new("secret", 16).with("--operators", "own").with("--tenant", "acme"))?;
    mesh.deploy(home, home, &Load::new("free", 8))?;
    mesh.deploy(home, home, &Load::new("fixed", 8).with("--operators", "any"))?;
    home.say(&["update", "fixed", "--pin"])?;
    workload.acknowledge(7)?;
    let before = workload.remember()?;
    refuses(home, &["migrate", "secret", "--prefer", "s4"], "may not move to s4")?;

    // Only the other operator's site bids, and it wins the container that may run at its hosts.
    for number in [2, 3] {
        mesh.node(number).say(&["drain", "--no-wait"])?;
    }
    home.say(&["drain", "--no-wait"])?;
    let failed = mesh.until("one container has moved, and the other's offer has failed", LONG, |_| {
        ensure!(home.container("free")?.owner_name == "s4");
        let (offers, id) = (home.ask::<Vec<Value>>(&["offers"])?, home.line("secret")?["container"].take());
        offers.into_iter().find(|offer| offer["container"] == id && offer["state"] == "ended").context("none has")
    })?;
    let explained = home.show(&["explain", failed["offer"].as_str().context("no id")?])?;
    ensure!(explained.lines().any(|line| line.contains("s4") && line.contains("--operators")), "{explained}");

    mesh.node(2).say(&["drain", "--off"])?;
    refuses(home, &["drain"], "fixed (--pin)")?;
    ensure!(home.container("secret")?.owner_name == "s2");
    let fixed = home.line("fixed")?["container"].take();
    ensure!(home.ask::<Vec<Value>>(&["offers"])?.iter().all(|offer| offer["container"] != fixed), "a futile offer");
    home.say(&["stop", "fixed"])?;
    refuses(home, &["drain"], "still at the site: fixed;")?;

    mesh.node(3).say(&["drain", "--off"])?;
    home.say(&["update", "secret", "--on-site-loss", "resume"])?;
    let standby = mesh.fresh_standby(home, "secret")?;
    mesh.node(2).power_off()?;
    mesh.taken_over(&standby, "secret")?;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    workload.check(&before)?;
    // The other operator's site was the only one that could have been the next standby.
    home.say(&["drain", "--off"])?;
    ensure!(mesh.fresh_standby(home, "secret")?.name == "s1");

    let operator = home.ask::<Value>(&["status"])?["operator"].take();
    foreign.stop()?;
    let periods = custody(foreign, "secret")?;
    ensure!(periods.iter().all(|one| one["operator"] == operator && one["site_name"] != "s4"), "{periods:?}");
    for (site, role) in [("s1", "owner"), ("s2", "winner"), ("s2", "owner"), ("s3", "standby"), ("s3", "owner")] {
        ensure!(
            periods.iter().any(|one| one["site_name"] == site && one["role"] == role),
            "{site}, {role}: {periods:?}"
        );
    }
    ensure!(custody(foreign, "free")?.iter().any(|one| one["site_name"] == "s4" && one["operator"] != operator));
    Ok(())
}

#[test]
fn apply_keeps_constraints_and_deletes_nothing_that_another_operator_would_not_deploy() -> Result<()> {
    let mesh = super::two_operators()?;
    let (home, apply) = (mesh.node(1), ["apply", "-f", "/tmp/compose.yaml"]);
    workload::load_image(home.site())?;
    let write = |version: &str, own: Value| {
        let service = json!({
            "image": workload::IMAGE, "container_name": "app", "command": ["--memory-mb", "8"], "mem_limit": "64m",
            "cpus": 0.1, "environment": { "VERSION": version }, "x-godwit": own,
        });
        home.put("/tmp/compose.yaml", json!({ "services": { "app": service } }).to_string().as_bytes())
    };
    write("1", json!({})).and_then(|()| home.say(&apply))?;
    home.say(&["update", "app", "--sites", "s1,s4"])?;
    write("2", json!({})).and_then(|()| home.say(&apply))?;
    ensure!(
        home.line("app")?["confinement"]["summary"].as_str().is_some_and(|summary| summary.contains("--sites s1,s4"))
    );
    let running = home.container("app")?.container;
    write("2", json!({ "sites": ["s4"] }))?;
    for action in ["constrained", "unchanged"] {
        ensure!(home.ask::<Value>(&apply)?[0]["action"] == action && home.container("app")?.container == running);
    }
    mesh.moves_and_settles("app", "s1", "s4")?;
    write("3", json!({ "site": "s4" }))?;
    refuses(home, &[&apply[..], &["--force-recreate"]].concat(), "another operator's site")?;
    ensure!(home.ask::<Value>(&apply)?[0]["action"] == "revised" && home.container("app")?.container == running);
    mesh.one_copy("app").map(drop)
}
