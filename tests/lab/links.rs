//! Moves over a slow link that loses packets: what a bid knows of it, what is sent, and what a cut costs.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::output;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::LOSSY_LINK;
use godwit_tests::mesh::Load;
use godwit_tests::view::Offer;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

const CUT: Duration = Duration::from_secs(20);

/// The source writes to pages faster than the link could carry them whole, and is cut off from all in the middle of the pre-copy.
#[test]
fn a_move_on_a_lossy_link_outlasts_a_cut_and_sends_its_memory_once() -> Result<()> {
    const MB: u64 = 24;
    let mesh = Mesh::in_lab(3, &LOSSY_LINK, &Settings::default())?;
    let [s1, s2, s3] = [1, 2, 3].map(|number| mesh.node(number));
    let (_, workload) = mesh.deploy(s1, s3, &Load { dirty_mb_s: 4, sparse: true, ..Load::new("radio", MB) })?;
    let before = workload.remember()?;
    mesh.until("the target has measured the link", LONG, |_| measured_link(s2, s1))?;
    // Until then it sends whole pages, as to an older release.
    mesh.until("the source has heard the target's versions", LONG, |_| {
        site_as_seen(s1, s2)?["announced"]["streams"]["precopy"].as_array().map(drop).context("not yet")
    })?;

    let sent_before = sent_bytes(s1)?;
    let offer = mesh.offer(s1, "radio", Some("s2"))?;
    await_progress(&mesh, s1, "radio", (MB << 20) / 2)?;
    cut(&mesh, || s1.site().lab().cut_off(s1.site()))?;
    ensure_moved(&mesh, s2, &offer)?;
    workload.check(&before).map_err(|why| mesh.explained(why))?;

    let sent = sent_bytes(s1)? - sent_before;
    ensure!(sent < (MB << 20) * 8 / 5, "the source has sent {sent} bytes for {MB} MB\n{}", mesh.explain());
    let offer: Value = serde_json::from_str(&s2.get(&format!("/v1/offers/{}", offer.offer))?)?;
    let bid = offer["bids"].as_array().into_iter().flatten().find(|bid| bid["name"] == "s2").context("no bid")?;
    let is_of_this_link = bid["link_bytes_per_s"].as_u64().is_some_and(|rate| rate < 4_000_000);
    ensure!(bid["link_measured"] == true && is_of_this_link, "{bid}");
    Ok(())
}

#[test]
fn protected_containers_keep_their_leases_beside_a_long_move() -> Result<()> {
    const MB: u64 = 200;
    let mesh = Mesh::in_lab(4, &LOSSY_LINK, &Settings::default())?;
    let [s1, s2, s4] = [1, 2, 4].map(|number| mesh.node(number));
    let mut probes = Vec::new();
    for (node, name) in [(s1, "guarded-1"), (s2, "guarded-2")] {
        let (_, workload) = mesh.deploy(node, s4, &Load::new(name, 2).with("--on-site-loss", "resume"))?;
        mesh.fresh_standby(node, name)?;
        probes.push(workload.probe()?);
    }
    let (_, workload) = mesh.deploy(s1, s4, &Load::new("large", MB))?;
    let (before, sent_before) = (workload.remember()?, sent_bytes(s1)?);

    let offer = mesh.offer(s1, "large", Some("s2"))?;
    await_progress(&mesh, s1, "large", (MB << 20) / 2)?;
    cut(&mesh, || s1.site().lab().cut(s1.site(), s2.site()))?;
    ensure_moved(&mesh, s2, &offer)?;
    workload.check(&before).map_err(|why| mesh.explained(why))?;

    let sent = sent_bytes(s1)? - sent_before;
    ensure!(sent < (MB << 20) * 13 / 10, "the source has sent {sent} bytes for {MB} MB");
    for (node, probe) in [s1, s2].into_iter().zip(probes) {
        let seen = probe.finish()?;
        seen.is_whole()?;
        println!("{}: the longest stall of its protected container's client was {} ms", node.name, seen.max_stall_ms);
        ensure!(node.logged("the lease has run out")? == 0, "{}", mesh.explain());
    }
    Ok(())
}

#[test]
fn a_command_at_a_cut_off_source_ends_the_move_that_waits_for_the_link() -> Result<()> {
    let settings = Settings::default().with("transfer_mbit", 8).with("ready_timeout_ms", 600_000);
    let mesh = Mesh::in_lab(3, &[], &settings)?;
    let s1 = mesh.node(1);
    mesh.deploy(s1, mesh.node(3), &Load::new("slow", 128))?;
    mesh.offer(s1, "slow", Some("s2"))?;
    await_progress(&mesh, s1, "slow", 4 << 20)?;
    s1.site().lab().cut_off(s1.site())?;
    mesh.until("the source knows that it is cut off", LONG, |_| {
        (s1.logged("this site is cut off")? > 0).then_some(()).context("not yet")
    })?;
    s1.say(&["restart", "slow"])?;
    s1.site().lab().heal()?;
    mesh.until("the offer has ended", LONG, |_| {
        ensure!(s1.offers()?.iter().all(|offer| offer.state == "ended"), "{:?}", s1.offers()?);
        Ok(())
    })?;
    ensure!(mesh.one_copy("slow")?.owner_name == "s1");
    Ok(())
}

#[test]
fn a_frozen_container_moves_under_either_sites_limit_and_shows_its_progress() -> Result<()> {
    // Without the limit, the source would give up after the receipt's timeout.
    let hasty = Settings::usual().with("slowest_link_mbit", 100_000).with("link_probes", false);
    let mesh = Mesh::joined_in_lab(&[], &[hasty.clone(), hasty.with("transfer_mbit", 4)])?;
    let (s1, s2) = (mesh.node(1), mesh.node(2));
    mesh.deploy(s1, s1, &Load::new("slow", 10).with("--mode", "stop-and-copy"))?;
    for (source, target, arguments) in [(s1, s2, &["migrate", "slow"][..]), (s2, s1, &["drain"])] {
        let mut command = source.godwit()?;
        command.args(["--api", &source.socket()]).args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
        let command = command.spawn()?;
        await_progress(&mesh, source, "slow", 3 << 20)?;
        let offer = source.offers()?.remove(0);
        let (json, text): (Value, _) =
            (source.ask(&["timeline", &offer.offer])?, source.show(&["timeline", &offer.offer])?);
        let rate = json["transfer"]["bytes_per_s"].as_u64().unwrap_or(0);
        ensure!((100_000..1_000_000).contains(&rate) && json["transfer"]["left_ms"].is_u64(), "{json}");
        let ended = command.wait_with_output()?;
        let remarks = String::from_utf8(ended.stderr)?;
        eprintln!("{text}{remarks}");
        let shows_progress = |text: &str| text.lines().any(|line| line.contains("sent ") && line.ends_with("s left"));
        ensure!(ended.status.success() && shows_progress(&text) && shows_progress(&remarks), "{text}{remarks}");
        ensure_moved(&mesh, target, &offer)?;
        let timeline = source.show(&["timeline", &offer.offer])?;
        ensure!(timeline.contains("at a guessed 4.0 Mbit/s"), "{timeline}");
        mesh.one_copy("slow")?;
    }
    Ok(())
}

#[test]
fn check_counts_a_writers_data_and_migrate_says_that_it_is_slowed_down() -> Result<()> {
    let mesh = Mesh::in_lab(2, &["--rate", "200mbit"], &Settings::default())?;
    let (s1, s2) = (mesh.node(1), mesh.node(2));
    let (_, workload) =
        mesh.deploy(s1, s2, &Load { dirty_mb_s: 100, cpu_m: 800, layer_mb: 2, ..Load::new("writer", 48) })?;
    let (_probes, is_counted) = ([workload.probe()?, workload.probe()?, workload.probe()?], AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            (1..).take_while(|_| !is_counted.load(Ordering::Relaxed)).try_for_each(|n| workload.acknowledge(n))
        });
        let counted = mesh.until("check counts files, writes and connections", LONG, |_| {
            let check: Value = s1.ask(&["check", "writer"])?;
            let least = [("files", 2), ("file_bytes", 2 << 20), ("changed_bytes_per_s", 4096), ("connections", 3)];
            ensure!(least.iter().all(|(name, least)| check["data"][name].as_u64() >= Some(*least)), "{check}");
            s1.show(&["check", "writer"])
        });
        is_counted.store(true, Ordering::Relaxed);
        counted.map(|text| eprintln!("{text}"))
    })?;
    let ended = output(s1.godwit()?.args(["--api", &s1.socket(), "migrate", "writer"]))?;
    let remarks = String::from_utf8(ended.stderr)?;
    eprintln!("{remarks}");
    ensure!(ended.status.success() && remarks.contains("writer is slowed down to"), "{remarks}\n{}", mesh.explain());
    Ok(())
}

fn site_as_seen(at: &Node, other: &Node) -> Result<Value> {
    let sites: Vec<Value> = serde_json::from_str(&at.get("/v1/sites")?)?;
    sites.into_iter().find(|site| site["name"] == other.name).context("no such site")
}

fn measured_link(at: &Node, from: &Node) -> Result<()> {
    let site = site_as_seen(at, from)?;
    ensure!(site["placement"]["link_bytes_per_s"].is_u64(), "{site}");
    Ok(())
}

/// Waits until a site reports that so many bytes of a container's move were sent.
fn await_progress(mesh: &Mesh, node: &Node, name: &str, bytes: u64) -> Result<()> {
    mesh.until("the move is under way", LONG, |_| {
        let transfer: Value = serde_json::from_str(&node.get(&format!("/v1/containers/{name}/transfer"))?)?;
        let (done, total) = (transfer["done_bytes"].as_u64(), transfer["total_bytes"].as_u64());
        ensure!(done >= Some(bytes) && total > done, "{transfer}");
        Ok(())
    })
}

fn cut(mesh: &Mesh, begin: impl FnOnce() -> Result<()>) -> Result<()> {
    begin()?;
    std::thread::sleep(CUT);
    mesh.node(1).site().lab().heal()
}

/// The offer has ended at this target, in its first attempt.
fn ensure_moved(mesh: &Mesh, target: &Node, offer: &Offer) -> Result<()> {
    let offer = mesh.ended(target, &offer.offer)?;
    ensure!(offer.state == "done" && offer.winner_name.as_ref() == Some(&target.name), "{offer:?}\n{}", mesh.explain());
    Ok(())
}

fn sent_bytes(node: &Node) -> Result<u64> {
    let line = node.site().shell("sed -n 's/^ *eth0://p' /proc/net/dev")?;
    Ok(line.split_whitespace().nth(8).context("no count of sent bytes")?.parse()?)
}
