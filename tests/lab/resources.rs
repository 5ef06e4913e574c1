//! Limits, reservations and measured use, at a Docker site and a runc site with the settings of `up` and `join`.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{self, IMAGE, Workload};
use godwit_tests::{Mesh, Node};
use serde_json::Value;

#[test]
fn containers_without_limits_are_drained_by_their_use_and_the_daemon_outlives_their_hunger() -> Result<()> {
    let settings = [Settings::default(), Settings::default().with("engine", "runc")];
    let mesh = Mesh::joined_in_lab(&["--memory", "2g"], &settings)?;
    workload::load_image(mesh.node(1).site())?;
    a_kill_for_memory_is_explained(&mesh)?;
    a_tenant_gets_the_ceiling(mesh.node(1))?;
    a_reservation_counts_in_place_of_the_limit(&mesh)?;
    eight_containers_are_drained_to_one_site(&mesh)
}

#[test]
fn a_target_that_fills_up_during_the_pre_copy_declines_and_its_daemon_lives() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--memory", "1g", "--rate", "50mbit"], &[Settings::usual(), Settings::usual()])?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    mesh.nodes.iter().try_for_each(|node| workload::load_image(node.site()).map(drop))?;
    deploy(source, "big", &[], 450)?;
    let big = Workload::at(target.site(), &source.container("big")?.address)?;
    let before = mesh.until("the workload answers", LONG, |_| big.remember())?;
    let offer = mesh.offer(source, "big", None)?;
    mesh.until("the target has created the container", LONG, |_| target.site().shell("docker ps -aq | grep ."))?;
    target.site().lab().injects_faults();
    target.site().shell("mkdir /ballast; mount -t tmpfs none /ballast; fallocate -l 650M /ballast/file")?;
    mesh.ended(source, &offer.offer)?;
    let timeline = source.show(&["timeline", &offer.offer])?;
    ensure!(timeline.contains("too little free memory"), "{timeline}");
    target.is_alive()?;
    big.check(&before)?;
    mesh.one_copy("big").map(drop)
}

#[test]
fn a_site_that_has_just_started_bids_while_it_waits_for_its_engine() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual(), Settings::usual()])?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    workload::load_image(source.site())?;
    deploy(source, "small", &[], 4)?;
    target.kill()?;
    target.site().shell("kill -STOP $(cat /run/docker.pid)")?;
    target.start()?;
    mesh.until("the site is back", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    let offer = mesh.offer(source, "small", Some("s2"))?.offer;
    mesh.until("the bidding ends", LONG, |_| {
        let offer = source.offer(&offer)?;
        ensure!(offer.is_over() || offer.winner_name.is_some(), "{offer:?}");
        Ok(())
    })?;
    target.site().shell("kill -CONT $(cat /run/docker.pid)")?;
    ensure!(mesh.ended(source, &offer)?.state == "done", "{}", source.show(&["timeline", &offer])?);
    Ok(())
}

#[test]
fn a_container_that_nearly_fills_a_small_limit_moves_and_keeps_its_limits() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual(), Settings::usual().with("engine", "runc")])?;
    let first = mesh.node(1);
    workload::load_image(first.site())?;
    deploy(first, "small", &["--memory", "20m", "--cpus", "0.1", "--mode", "stop-and-copy"], 14)?;
    let small = Workload::at(first.site(), &first.container("small")?.address)?;
    let before = mesh.until("the workload answers", LONG, |_| small.remember())?;
    for (from, to) in [("s1", "s2"), ("s2", "s1")] {
        mesh.moves_and_settles("small", from, to)?;
        small.check(&before)?;
        let limits = mesh.named(to)?.site().shell(LIMITS)?;
        let values: Vec<_> = limits.lines().filter_map(|line| line.split(' ').next()).collect();
        ensure!(values == ["10000", "20971520"], "at {to}: {limits}");
    }
    Ok(())
}

/// Prints the CPU quota and the memory limit of the workload, with either version of cgroups.
const LIMITS: &str = r#"while IFS=: read -r _ controller path; do
    (cd "/sys/fs/cgroup/$controller$path" && cat cpu.max cpu.cfs_quota_us memory.max memory.limit_in_bytes) 2>/dev/null || true
    done <"/proc/$(pgrep -ox workload)/cgroup" | sort"#;

fn a_kill_for_memory_is_explained(mesh: &Mesh) -> Result<()> {
    let admin = mesh.node(1);
    for node in &mesh.nodes {
        for (limit, reason) in [("32m", "with a limit of 32 MiB"), ("0", "lack of memory at its site")] {
            deploy(admin, "hungry", &["--site", &node.name, "--memory", limit], 3000)?;
            mesh.until("the kill is explained", LONG, |_| {
                let found = view(admin, "hungry")?;
                ensure!(found["ending"]["summary"].as_str().is_some_and(|why| why.contains(reason)), "{found}");
                Ok(())
            })?;
            node.is_alive()?;
            admin.say(&["rm", "--force", "hungry"])?;
        }
    }
    Ok(())
}

fn a_tenant_gets_the_ceiling(admin: &Node) -> Result<()> {
    admin.say(&["tenant", "add", "acme", "--memory", "1.5g"])?;
    deploy(admin, "guest", &["--tenant", "acme"], 2)?;
    let found = view(admin, "guest")?;
    ensure!(found["cpu_m"] == 1000 && found["memory_bytes"] == 1 << 30, "{found}");
    let refusal = deploy(admin, "second", &["--tenant", "acme"], 2).err().context("the quota does not count it")?;
    ensure!(format!("{refusal:#}").contains("quota"), "{refusal:#}");
    Ok(())
}

fn a_reservation_counts_in_place_of_the_limit(mesh: &Mesh) -> Result<()> {
    let admin = mesh.node(1);
    deploy(admin, "large", &["--memory", "8g"], 2)?;
    let refusal = admin.say(&["migrate", "large", "--wait"]).err().context("8 GiB fit a site of 2")?;
    ensure!(format!("{refusal:#}").contains("--memory-reservation"), "{refusal:#}");
    admin.say(&["rm", "--force", "large"])?;
    let options = ["--memory", "8g", "--memory-reservation", "32m", "--cpus", "2", "--cpu-reservation", "0.05"];
    deploy(admin, "modest", &options, 2)
}

fn eight_containers_are_drained_to_one_site(mesh: &Mesh) -> Result<()> {
    let (source, target) = (mesh.node(1), mesh.node(2));
    (1..=5).try_for_each(|number| deploy(source, &format!("idle{number}"), &[], 2))?;
    deploy(source, "big", &[], 400)?;
    let big = Workload::at(target.site(), &source.container("big")?.address)?;
    let before = mesh.until("the workload answers", LONG, |_| big.remember())?;
    source.say(&["drain", "--wait", "--timeout", "4m"]).map_err(|why| mesh.explained(why))?;
    big.check(&before)?;
    let scores = target.site().shell("for pid in $(pgrep -x workload); do cat /proc/$pid/oom_score_adj; done")?;
    ensure!(scores.lines().count() == 8 && scores.matches("1000").count() == 6, "the OOM scores are {scores}");
    Ok(())
}

fn deploy(node: &Node, name: &str, options: &[&str], memory_mb: u64) -> Result<()> {
    node.say(&[&["deploy", "--name", name], options, &[IMAGE, "--", "--memory-mb", &memory_mb.to_string()]].concat())
        .map(drop)
}

fn view(node: &Node, name: &str) -> Result<Value> {
    node.ask::<Vec<Value>>(&["ps"])?.into_iter().find(|one| one["name"] == name).context("it is not listed")
}
