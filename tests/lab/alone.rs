//! A site works while it is cut off, and a mesh outlives its first site. All settings are the defaults.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::vehicle::Vehicle;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, inspect, setup};
use serde_json::Value;

use crate::applying::MAKE_IMAGE;

const PROJECT: &str = "
name: shop
x-base: &base { image: shell, user: root, entrypoint: [sleep, infinity], stop_signal: SIGKILL, mem_limit: 32m }
services:
  db: { <<: *base, volumes: [data:/data], environment: { VERSION: '${VERSION:-1}' } }
  old: { <<: *base, profiles: [old] }
  new: { <<: *base, profiles: [new] }
volumes: { data: }
";

/// Runs a script at a site. Its output must contain the text.
pub fn says(node: &Node, script: &str, expected: &str) -> Result<String> {
    let said = node.site().shell(&format!("set +e; cd /tmp; (set -e; {script}) 2>&1; echo status $?"));
    let said = said?.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(said.contains(expected) && said.ends_with("status 0"), "`{script}` printed {said}");
    Ok(said)
}

pub fn deploy(name: &str, options: &str) -> String {
    format!(
        "godwit deploy --name {name} --memory 32m --stop-signal SIGKILL {options} --entrypoint sleep shell -- infinity"
    )
}

#[test]
fn a_cut_off_site_changes_its_project_boots_alone_and_later_agrees_with_the_mesh() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default()])?;
    cut_off_and_back(&mesh).map_err(|why| mesh.explained(why))
}

fn cut_off_and_back(mesh: &Mesh) -> Result<()> {
    let (first, shop, lab) = (mesh.node(1), mesh.node(2), mesh.node(1).site().lab());
    for node in &mesh.nodes {
        says(node, MAKE_IMAGE, "sha256")?;
    }
    shop.put("/var/lib/compose.yaml", PROJECT.as_bytes())?;
    let apply = |profile: &str, version: u8| {
        format!("VERSION={version} godwit apply -f /var/lib/compose.yaml --profile {profile}")
    };
    says(shop, &apply("old", 1), "shop-db created s2")?;
    says(shop, "godwit exec shop-db -- sh -c 'echo kept >/data/x'", "")?;
    let db = shop.container("shop-db")?;
    let (network, last) = db.address.rsplit_once('.').context("no address")?;
    let address = format!("{network}.{}", if last == "77" { 78 } else { 77 });

    // The first change waits until the site has noticed the cut.
    lab.cut_off(shop.site())?;
    says(shop, "godwit rm --force shop-old", "")?;
    says(shop, &apply("new", 2), "shop-db revised s2")?;
    says(shop, &apply("new", 3), "shop-db revised s2")?;
    says(shop, "godwit rollback shop-db", "")?;
    says(shop, &deploy("till", &format!("--ip {address} --volume cash:/cash")), "")?;
    says(shop, "godwit exec till -- sh -c 'echo 42 >/cash/x; echo 43 >/x'; godwit ps", "pending")?;
    says(shop, "! godwit migrate till", "a move needs the ledger, and this site hears no quorum")?;
    says(shop, &format!("! {}", deploy("pinned", "--pin")), "a container with constraints needs the ledger")?;
    says(first, &deploy("till", &format!("--ip {address} --volume cash:/cash")), "")?;
    let till = shop.container("till")?.container;

    shop.power_off()?;
    shop.power_on()?;
    mesh.until("`ps` says what the project waits for", LONG, |_| says(shop, "godwit ps", "waits for the other sites"))?;
    mesh.until("the project runs", LONG, |_| {
        says(shop, "godwit exec shop-db -- sh -c 'echo $VERSION; cat /data/x'", "2 kept")?;
        ensure!(inspect::containers(shop.site(), "running")?.len() == 3, "not all run");
        Ok(())
    })?;
    eprintln!("the project ran {} ms after the daemon's start", shop.ask::<Value>(&["status"])?["uptime_ms"]);

    lab.heal()?;
    let listed = |node: &Node| -> Result<Vec<Value>> {
        let all: Vec<Value> = node.ask(&["ps"])?;
        ensure!(all.iter().all(|it| it["pending_since_ms"].is_null() && it["state"] == "running"), "{all:?}");
        let keys = ["container", "name", "address", "owner", "revision"];
        Ok(all.iter().map(|it| keys.map(|key| it[key].clone()).into_iter().collect()).collect())
    };
    mesh.until("all sites list the same containers", LONG, |mesh| {
        let (here, there) = (listed(shop)?, listed(first)?);
        ensure!(here == there && here.len() == 4, "{here:?} against {there:?}");
        mesh.agree(&mesh.nodes)
    })?;
    let renamed = first.container(&till)?;
    ensure!(renamed.name.starts_with("till-") && renamed.address != address, "{renamed:?}");
    ensure!(first.container("shop-db")?.container == db.container && first.container("till")?.local);
    shop.complains(&format!("its container is called {}", renamed.name))?;
    shop.complains(&format!("restarted with {}", renamed.address))?;
    says(first, &format!("godwit exec {till} cat /cash/x /x"), "42 43")?;
    says(first, &format!("godwit exec {till} cat /proc/net/fib_trie"), &renamed.address)?;
    shop.complains("the volume name `cash` was taken")?;
    says(first, "godwit volume list", &format!("cash s1 till cash-{} s2 {}", &till[..8], renamed.name))?;
    says(first, "godwit log", "while cut off")?;
    says(first, "godwit audit --live", "audit: OK")?;
    says(first, "godwit migrate shop-db --wait; godwit exec shop-db cat /data/x", "kept").map(drop)
}

#[test]
fn the_second_of_two_sites_recovers_and_the_first_is_shut_out_when_it_returns() -> Result<()> {
    let (lab, settings) = (Lab::up(3, &[])?, Settings::default());
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings)?;
    mesh.join(Node::in_lab(&lab.site(2)), &[], &settings)?;
    let (first, second) = (mesh.node(1).clone(), mesh.node(2).clone());
    let car = Vehicle::enroll(&mesh, "car")?;
    mesh.deploy(&first, &first, &Load::new("db", 8))?;
    let (cam, workload) = mesh.deploy(&second, &second, &Load::new("cam", 8))?;
    second.say(&["update", "cam", "--client", "car"])?;
    let memory = workload.remember()?;
    car.start_client()?;
    car.hand_over("s2", &[])?;
    car.sees("s2", "cam", "s2")?;

    first.power_off()?;
    mesh.nodes.remove(0);
    let planned = "godwit recover --lost s1 --dry-run";
    mesh.until("the first site counts as silent", LONG, |_| says(&second, planned, "kept cam at lost sites db"))?;
    let recovered: Value = second.ask(&["recover", "--lost", "s1"]).map_err(|why| mesh.explained(why))?;
    let hash = recovered["block"].as_str().context("no hash")?;
    // The operator key was lost with the first site, and a site without a mandate gets none of the operator's containers.
    second.say(&["operator", "replace"])?;
    let third = Node::in_lab(&lab.site(3));
    run(&mut setup::command(&third, &["join", &setup::invite(&second, &[])?], &settings)?)?;
    mesh.add(third)?;
    mesh.until("the new site bids", LONG, |_| says(&second, "godwit migrate cam --to s3 --wait", ""))?;
    mesh.until("the workload answers with its memory", LONG, |_| workload.check(&memory))?;
    ensure!(mesh.node(2).container("cam")?.container == cam.container);

    says(&second, "! godwit audit --live", &format!("is a recovery, which no quorum vouches for; its hash is {hash}"))?;
    says(mesh.node(2), &format!("godwit audit --live --accept-recovery {hash}"), "was accepted without a quorum")?;
    mesh.until("the vehicle names the recovery", LONG, |_| {
        ensure!(car.status()?["recovery"]["block"] == hash, "{}", car.status()?);
        Ok(())
    })?;
    car.accept_recovery(hash)?;
    car.sees("s2", "cam", "s3").map_err(|why| car.explained(&mesh, why))?;

    // It is a sole validator by its own ledger, so it starts its container, and stops it only by its root's word.
    first.power_on()?;
    let runs = |count: usize| -> Result<()> {
        ensure!(inspect::containers(first.site(), "running")?.len() == count, "another number of containers runs");
        Ok(())
    };
    mesh.until("the first site says why it is alone", LONG, |_| {
        first.complains("this site is shut out").and_then(|()| runs(1))
    })?;
    ensure!(mesh.agree(&mesh.nodes)?.peers == 1, "the first site is a peer");
    first.say(&["recover", "--accept", hash])?;
    mesh.until("it has stopped its container", LONG, |_| runs(0))?;
    workload.check(&memory)
}
