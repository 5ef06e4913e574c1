//! Measures the tunnel against Debian sid's wireguard-go between the same two sites.
//!
//! The client is the second site's host. The tunnel leads to a container at the first site, and wireguard-go to that site's host.

use std::thread;

use anyhow::{Context, Result, anyhow, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Site;
use godwit_tests::mesh::Load;
use serde_json::Value;

/// The first site's address on wireguard-go's device.
const WIREGUARD: &str = "192.0.2.1";

/// Defines `crossed MB`, which waits until the site's link has carried so much since the script began.
const CROSSED: &str = r#"bytes() { set -- $(grep -w eth0 /proc/net/dev | tr : ' '); echo $(($2 + ${10})); }
    start=$(bytes)
    crossed() { for try in $(seq 1200); do [ $(($(bytes) - start)) -lt $(($1 << 20)) ] || return 0; sleep 0.05; done; return 1; }"#;

#[test]
#[ignore = "a measurement, to be run by hand with --release and --nocapture"]
fn measure_the_tunnel() -> Result<()> {
    // With a warm copy, the move back would send almost nothing.
    let mesh = Mesh::in_lab(2, &[], &Settings::usual().with("warm_budget", 0))?;
    let (server, client) = (mesh.node(1).site(), mesh.node(2).site());
    server.lab().add(&["iperf3", "wireguard-tools", "wireguard-go/sid"])?;
    join_by_wireguard([server, client])?;
    let (container, _) = mesh.deploy(mesh.node(1), mesh.node(1), &Load::new("measured", 16))?;
    let targets = [container.address.as_str(), WIREGUARD];
    server.shell(
        "iperf3 --server --daemon
        nsenter --net --target $(pgrep -xo workload) iperf3 --server --daemon
        sleep 1",
    )?;

    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..3 {
        for (rates, to) in rates.iter_mut().zip(targets) {
            let report: Value = serde_json::from_str(&client.shell(&format!("iperf3 --client {to} --time 4 --json"))?)?;
            rates.push(report["end"]["sum_received"]["bits_per_second"].as_f64().context("no rate")? / 1e9);
        }
    }
    println!("| median | tunnel | wireguard-go | ratio |\n| --- | --- | --- | --- |");
    print_row("one TCP connection, Gbit/s", rates)?;
    print_row("round trip, ms", round_trips(client, targets, ":", "sleep 5")?)?;

    mesh.deploy(mesh.node(2), mesh.node(2), &Load { cpu_m: 1000, ..Load::new("ballast", 512) })?;
    let beside_move = |from, to| {
        thread::scope(|scope| {
            let pings = scope.spawn(|| round_trips(client, targets, &format!("{CROSSED}\ncrossed 16"), "crossed 380"));
            mesh.moves_and_settles("ballast", from, to)?;
            pings.join().map_err(|_| anyhow!("the pings panicked"))?
        })
    };
    print_row("round trip beside a move, ms", beside_move("s2", "s1")?)?;
    server.lab().adjust(2, &["--rate", "1gbit"])?;
    print_row("the same at 1 Gbit/s, ms", beside_move("s1", "s2")?)
}

fn join_by_wireguard(sites: [&Site; 2]) -> Result<()> {
    let key = |site: &Site| site.shell("umask 077; wg genkey | tee /run/wireguard.key | wg pubkey");
    let keys = [key(sites[0])?, key(sites[1])?];
    for (own, other) in [(0, 1), (1, 0)] {
        let (key, endpoint, number) = (keys[other].trim(), sites[other].address(), own + 1);
        sites[own].shell(&format!(
            "setsid wireguard-go wg0 </dev/null >/dev/null 2>&1
            wg set wg0 private-key /run/wireguard.key listen-port 51820 peer {key} endpoint {endpoint}:51820 allowed-ips 0.0.0.0/0
            ip address add 192.0.2.{number}/24 dev wg0
            ip link set wg0 up"
        ))?;
    }
    Ok(())
}

/// Pings both targets at once, from the end of the script `before` to the end of `during`. Returns their round trips in ms.
fn round_trips(client: &Site, targets: [&str; 2], before: &str, during: &str) -> Result<[Vec<f64>; 2]> {
    let [first, second] = targets;
    // The intervals differ, so that neither ping always finds a processor that the other has woken.
    let said = client.shell(&format!(
        "{before}
        ping -n -w 90 -i 0.011 {first} & first=$!
        ping -n -w 90 -i 0.013 {second} & second=$!
        {during}
        kill $first $second"
    ))?;
    Ok(targets.map(|target| {
        let answers = said.lines().filter(|line| line.contains(&format!("from {target}:")));
        answers.filter_map(|line| line.split_once("time=")?.1.strip_suffix(" ms")?.parse().ok()).collect()
    }))
}

fn print_row(what: &str, samples: [Vec<f64>; 2]) -> Result<()> {
    ensure!(samples.iter().all(|samples| !samples.is_empty()), "{what}: nothing was measured");
    let [tunnel, wireguard] = samples.map(|mut samples| {
        samples.sort_by(f64::total_cmp);
        samples[samples.len() / 2]
    });
    println!("| {what} | {tunnel:.3} | {wireguard:.3} | {:.2} |", tunnel / wireguard);
    Ok(())
}
