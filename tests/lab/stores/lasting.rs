//! Protection, clients, constraints and schedules of backups outlast `apply`, `down`, recreations, rollbacks and restores.

use anyhow::{Result, ensure};
use godwit_tests::genesis::{Settings, found_with};
use godwit_tests::store::make_quick_repository;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::{Value, json};

use super::{IDLE, add_store, await_backup, backups, godwit, import_busybox, inside, refused, status};
use crate::alone::says;
use crate::shared::all_pass;

const BY_COMMAND: &str = "--on-site-loss restart --backup-every 6h";
const BY_FILE: &str = "x-godwit: { on_site_loss: restart, backup_every: 6h }";
const REPLICAS: &str = "deploy: { replicas: 2 }";

type Scenario = fn(&Mesh, &Node) -> Result<()>;

#[test]
fn no_setting_ends_unasked_or_without_a_note() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[(); 3].map(|()| Settings::default()))?;
    let node = mesh.node(1);
    import_busybox(node)?;
    make_quick_repository(node, "/srv/disk")?;
    add_store(node, "disk /srv/disk")?;
    let scenarios: [(&str, Scenario); 10] = [
        ("unchanged file", unchanged_file),
        ("recreation", recreation),
        ("down", down),
        ("removal", removal),
        ("rollback", rollback),
        ("fleet", fleet),
        ("fleet's rollback", fleets_rollback),
        ("to and from a fleet", conversion),
        ("restore", restore),
        ("apply after a restore", apply_after_restore),
    ];
    all_pass(scenarios.map(|(name, scenario)| {
        let outcome = scenario(&mesh, node).map_err(|why| why.context(name));
        outcome.and(says(node, "godwit down --volumes", "").map(drop))
    }))
}

/// Applies a project whose services have these further keys, and returns the output.
fn apply(node: &Node, services: &[(&str, &str)], flags: &str) -> Result<String> {
    let mut file = "name: shop\nvolumes: { data: {} }\nservices:\n".to_owned();
    for (name, keys) in services {
        file += &format!("  {name}: {{ image: busybox, command: sleep 100000, stop_signal: SIGKILL, {keys} }}\n");
    }
    node.put("/tmp/compose.yaml", file.as_bytes())?;
    says(node, &format!("godwit apply {flags}"), "")
}

fn get(node: &Node, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&node.get(&format!("/v1/containers/{path}"))?)?)
}

/// Waits until a container has both a protection and a schedule, or neither.
fn has_both(mesh: &Mesh, name: &str, expected: bool) -> Result<()> {
    mesh.until("the protection and the schedule are as expected", LONG / 8, |_| {
        let (view, spec) = (get(mesh.node(1), name)?, get(mesh.node(1), &format!("{name}/spec"))?);
        let found = [&view["protection"], &view["backup"]["schedule"], &spec["options"]["host"]["backup"]];
        let found = found.map(Value::is_object);
        ensure!(found == [expected; 3], "protection, schedule and specified schedule of {name}: {found:?}");
        Ok(())
    })
}

fn ends_both(output: &str, name: &str) -> Result<()> {
    let is_named = |part: &str| output.contains(&format!("the {part} of {name} ends"));
    ensure!(is_named("protection") && is_named("backup schedule"), "{output}");
    Ok(())
}

fn set_all(node: &Node, name: &str) -> Result<()> {
    godwit(node, &format!("update {name} {BY_COMMAND} --client {} --require zone!=b", "c7".repeat(32))).map(drop)
}

fn has_all(mesh: &Mesh, name: &str) -> Result<()> {
    has_both(mesh, name, true)?;
    let view = get(mesh.node(1), name)?;
    ensure!(
        view["clients"] == json!(["c7".repeat(32)]) && view["confinement"].to_string().contains("zone!=b"),
        "{view}"
    );
    Ok(())
}

fn unchanged_file(mesh: &Mesh, node: &Node) -> Result<()> {
    apply(node, &[("app", "")], "")?;
    set_all(node, "shop-app")?;
    let output = apply(node, &[("app", "")], "")?;
    has_all(mesh, "shop-app")?;
    ensure!(output.contains("unchanged"), "{output}");
    apply(node, &[("app", "mem_limit: 64m")], "")?;
    has_all(mesh, "shop-app")?;
    let off = "mem_limit: 64m, x-godwit: { on_site_loss: wait, backup_every: 'off' }";
    ends_both(&apply(node, &[("app", off)], "--json")?, "shop-app")?;
    has_both(mesh, "shop-app", false)
}

fn recreation(mesh: &Mesh, node: &Node) -> Result<()> {
    let services =
        [("db", "volumes: ['data:/data']"), ("dump", "volumes: ['data:/data'], x-godwit: { schedule: '@yearly' }")];
    apply(node, &services[..1], "")?;
    set_all(node, "shop-db")?;
    for flags in ["", "--force-recreate"] {
        ensure!(apply(node, &services, flags)?.contains("shop-db needs a new container"));
        has_all(mesh, "shop-db")?;
    }
    ends_both(&says(node, "godwit down", "")?, "shop-db")
}

fn down(mesh: &Mesh, node: &Node) -> Result<()> {
    let services = [("db", "volumes: ['data:/data'], x-godwit: { site: s2 }")];
    apply(node, &services, "")?;
    set_all(node, "shop-db")?;
    says(node, "godwit down; godwit volume move shop_data --to s1", "")?;
    let services = [("db", "volumes: ['data:/data']")];
    ensure!(apply(node, &services, "")?.contains("shop-db keeps its backup schedule, every 6h to disk"));
    ensure!(apply(node, &services, "")?.contains("unchanged"));
    has_both(mesh, "shop-db", true)?;
    ensure!(get(node, "shop-db")?["confinement"].to_string().contains("zone!=b"));
    says(node, "godwit down --volumes", "")?;
    apply(node, &services, "")?;
    has_both(mesh, "shop-db", false)
}

fn removal(mesh: &Mesh, node: &Node) -> Result<()> {
    godwit(node, &format!("deploy --name till -v sales:/data {BY_COMMAND} {IDLE}"))?;
    says(node, &format!("godwit rm --force till; godwit deploy --name cash -v sales:/data {IDLE}"), "removed till")?;
    has_both(mesh, "cash", true)?;
    let off = "--on-site-loss wait --backup-every off";
    says(node, &format!("godwit rm --force cash; godwit deploy --name cash -v sales:/data {off} {IDLE}"), "")?;
    has_both(mesh, "cash", false)?;
    says(node, "godwit rm --force cash", "").map(drop)
}

fn rollback(mesh: &Mesh, node: &Node) -> Result<()> {
    apply(node, &[("api", "mem_limit: 64m")], "")?;
    apply(node, &[("api", &format!("mem_limit: 96m, {BY_FILE}"))], "")?;
    says(node, "godwit rollback shop-api", "keeps its backup schedule, every 6h to disk")?;
    has_both(mesh, "shop-api", true)?;
    ensure!(get(node, "shop-api")?["memory_bytes"] == 64 << 20);
    ends_both(&apply(node, &[("api", "mem_limit: 64m")], "")?, "shop-api")?;
    has_both(mesh, "shop-api", false)
}

fn fleet(mesh: &Mesh, node: &Node) -> Result<()> {
    apply(node, &[("web", REPLICAS)], "")?;
    godwit(node, &format!("update shop-web {BY_COMMAND}"))?;
    let output = apply(node, &[("web", REPLICAS)], "")?;
    has_both(mesh, "shop-web-2", true)?;
    ensure!(output.contains("unchanged"), "{output}");
    apply(node, &[("web", &format!("{REPLICAS}, {BY_FILE}"))], "")?;
    ends_both(&apply(node, &[("web", REPLICAS)], "")?, "shop-web")?;
    has_both(mesh, "shop-web-2", false)?;
    says(
        node,
        "godwit update shop-web-2 --on-site-loss restart; godwit update shop-web --backup-every 1h",
        "protects the whole fleet",
    )?;
    has_both(mesh, "shop-web-2", true)
}

fn fleets_rollback(mesh: &Mesh, node: &Node) -> Result<()> {
    apply(node, &[("front", &format!("{REPLICAS}, mem_limit: 64m"))], "")?;
    godwit(node, &format!("update shop-front --memory 96m {BY_COMMAND}"))?;
    godwit(node, "rollback shop-front")?;
    has_both(mesh, "shop-front-2", true)?;
    ensure!(get(node, "shop-front-2")?["memory_bytes"] == 64 << 20);
    ensure!(godwit(node, "rollback shop-front --to 1")?["outcome"] == "unchanged");
    ends_both(&says(node, "godwit rm --force shop-front", "")?, "shop-front-2")
}

fn conversion(mesh: &Mesh, node: &Node) -> Result<()> {
    apply(node, &[("proxy", "")], "")?;
    godwit(node, &format!("update shop-proxy {BY_COMMAND}"))?;
    apply(node, &[("proxy", REPLICAS)], "--force-recreate")?;
    has_both(mesh, "shop-proxy-2", true)?;
    apply(node, &[("proxy", "")], "--force-recreate")?;
    has_both(mesh, "shop-proxy", true)
}

fn restore(mesh: &Mesh, node: &Node) -> Result<()> {
    apply(node, &[("wiki", "")], "")?;
    set_all(node, "shop-wiki")?;
    says(node, "godwit backup create shop-wiki; godwit down; godwit backup restore shop-wiki", "")?;
    has_all(mesh, "shop-wiki")?;
    says(node, "godwit apply", "unchanged")?;
    says(node, "godwit backup restore shop-wiki --replace; godwit backup restore shop-wiki --name copy", "")?;
    has_all(mesh, "shop-wiki")?;
    has_both(mesh, "copy", false)
}

fn apply_after_restore(mesh: &Mesh, node: &Node) -> Result<()> {
    apply(node, &[("mail", BY_FILE)], "")?;
    godwit(node, "update shop-mail --on-site-loss wait")?;
    says(node, "godwit backup create shop-mail; godwit down; godwit backup restore shop-mail", "")?;
    says(node, "godwit apply", "on_site_loss (no restart)")?;
    has_both(mesh, "shop-mail", true)
}

#[test]
fn a_schedule_takes_its_backup_at_a_time_of_day() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default()])?;
    let node = mesh.node(1);
    import_busybox(node)?;
    make_quick_repository(node, "/srv/disk")?;
    add_store(node, "disk /srv/disk")?;
    refused(godwit(node, &format!("deploy --backup-at 25:00 {IDLE}")), "00:00 to 23:59")?;
    apply(node, &[("db", "x-godwit: { backup_every: 10s, backup_keep: 99, backup_keep_weekly: 4 }")], "")?;
    await_backup(&mesh, node, "shop-db")?;
    refused(godwit(node, "update shop-db --backup-at 02:30"), "whole days")?;

    // Tokyo is nine hours ahead all year.
    let minute = (std::time::UNIX_EPOCH.elapsed()?.as_secs() + 20).div_ceil(60);
    let at = format!("{}:{:02} Asia/Tokyo", (minute / 60 + 9) % 24, minute % 60);
    node.say(&["update", "shop-db", "--backup-every", "1d", "--backup-at", &at])?;
    inside(node, "shop-db", "touch /changed")?;
    mesh.until("the backup of that time is taken", 2 * LONG, |_| {
        ensure!(backups(node, "shop-db")?.iter().any(|one| one["taken_ms"].as_u64() >= Some(minute * 60_000)));
        Ok(())
    })?;
    let calendar = status(node, "shop-db")?["schedule"]["calendar"].take();
    ensure!(calendar == json!({ "at": at, "keep_daily": 0, "keep_weekly": 4, "keep_monthly": 0 }), "{calendar}");
    let script =
        "godwit update shop-db --backup-every off; godwit update shop-db --backup-at 2:30; godwit rollback shop-db";
    says(node, script, "keeps its backup schedule, every 1d at 2:30 to disk").map(drop)
}

#[test]
fn a_small_mesh_without_an_operator_runs_a_protected_containers_backup() -> Result<()> {
    let (lab, settings) = (Lab::up(4, &[])?, Settings::default());
    let nodes = [1, 2, 3, 4].map(|number| Node::in_lab(&lab.site(number)));
    let (first, alone) = (&nodes[0], &nodes[3]);
    let mut large = Mesh::up(first.clone(), &settings)?;
    nodes[1..3].iter().try_for_each(|node| large.join(node.clone(), &[], &settings))?;
    large.has_validators(3)?;
    import_busybox(first)?;
    make_quick_repository(first, "/srv/disk")?;
    add_store(first, "disk /srv/disk")?;
    godwit(first, &format!("deploy --name db {BY_COMMAND} {IDLE}"))?;
    godwit(first, "backup create db")?;
    first.site().shell("cd /srv; echo right horse >key; godwit checkpoint db saved --passphrase-file key")?;

    // This mesh has no operator, and both backups are constrained to their own.
    found_with(&nodes[3..], &[], &[], &settings)?;
    let mut mesh = Mesh { nodes: Vec::new() };
    mesh.add(alone.clone())?;
    alone.put("/tmp/store", first.site().shell("tar -cC /srv disk key saved | base64")?.as_bytes())?;
    alone.site().shell("mkdir -p /srv; base64 -d /tmp/store | tar -xC /srv")?;
    add_store(alone, "copy /srv/disk")?;
    let restored = godwit(alone, "backup restore db")?;
    ensure!(restored["notes"].to_string().contains("no standby yet"), "{restored}");
    inside(alone, "db", "true")?;
    ensure!(get(alone, "db/spec")?["options"]["host"]["backup"]["store"] == "copy");
    godwit(alone, "restore /srv/saved --name twin --passphrase-file /srv/key").map(drop)
}
