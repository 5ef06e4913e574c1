//! With the default settings only published ports are reachable, all traffic between sites is encrypted, and the rules return after a
//! flush.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::vehicle::open_in;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{IMAGE, load_image};
use godwit_tests::{Lab, Mesh, Node, Workload};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, setsockopt, socket, sockopt};
use nix::sys::time::TimeVal;

/// The address of the lab's client, whose own requests are in clear.
const CLIENT: [u8; 4] = [10, 99, 0, 254];

/// A word of each of the workload's answers.
const WORD: &[u8] = b"\"instance\"";

/// The time within which the manual promises that the rules return.
const HEALING: Duration = Duration::from_secs(10);

const MISSING: &str = "a firewall rule or route of Godwit's is missing";

#[test]
fn only_published_ports_answer_nothing_is_in_clear_and_a_flush_heals() -> Result<()> {
    let lab = Lab::up(2, &[])?;
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)).without_routed_networks(), &Settings::default())?;
    mesh.join(Node::in_lab(&lab.site(2)).without_routed_networks(), &[], &Settings::default().with("engine", "runc"))?;
    load_image(&lab.site(1))?;
    let deploy = format!(
        "deploy {IMAGE} --name guest --cpus 0.2 --memory 40m --publish 8080:8080 -- --memory-mb 8 --shared-mb 2"
    );
    mesh.node(1).say(&deploy.split(' ').collect::<Vec<_>>())?;
    let container = mesh.until("the container is in the ledger", LONG, |mesh| mesh.node(1).container("guest"))?;
    mesh.until("the port answers", LONG, |_| Workload::published_at(&lab.site(1))?.count())?;
    is_closed(&mesh, &container.address)?;

    let six = container.address_v6.as_ref().context("no IPv6 address")?;
    let (own, pattern) = ("2001:db8::1", hex(WORD));
    let from_host = format!(
        "curl -sf -m 20 http://{}:8080/; ip addr replace {own}/128 dev lo; ping -c 1 -W 5 -I {own} -p {pattern} {six}",
        container.address
    );
    let [to_client, between_sites] = capture(&lab, || {
        mesh.moves_and_settles("guest", "s1", "s2")?;
        answers_everywhere(&mesh)?;
        mesh.until("the first site's host reaches the container", LONG, |_| lab.site(1).shell(&from_host)).map(drop)
    })?;
    ensure!(to_client > 0, "the capture has missed the client's answers");
    ensure!(between_sites == 0, "{between_sites} frames between the sites had the container's bytes");

    for flush in
        ["nft flush ruleset", "iptables -F; iptables -t nat -F; iptables -P FORWARD DROP; ip rule del priority 102"]
    {
        heals(&mesh, flush)?;
    }
    is_closed(&mesh, &container.address)?;

    let (node, broken) = (mesh.node(2), "/usr/local/sbin/nft");
    node.site().shell(&format!("nft=$(command -v nft); ln -s /bin/false {broken}; $nft flush ruleset"))?;
    mesh.until("health fails", LONG, |_| node.complains(MISSING))?;
    node.site().shell(&format!("rm {broken}"))?;
    answers_everywhere(&mesh)?;
    mesh.until("health passes", LONG, |_| node.complains(MISSING).err().context("a rule is missing").map(drop))
}

fn hex(bytes: &[u8]) -> String {
    String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")))
}

fn answers_everywhere(mesh: &Mesh) -> Result<()> {
    for node in &mesh.nodes {
        let workload = Workload::published_at(node.site())?;
        mesh.until(&format!("the port answers at {}", node.name), LONG, |_| {
            workload.answers_within(Duration::from_secs(2))
        })?;
    }
    Ok(())
}

/// Checks that a machine with a route to the container's own address gets no answer through any site.
fn is_closed(mesh: &Mesh, address: &str) -> Result<()> {
    for node in &mesh.nodes {
        let answered = Workload::at(node.site(), address)?.answers_within(Duration::from_secs(1));
        ensure!(answered.is_err(), "the container's own address answers through {}", node.name);
    }
    Ok(())
}

/// Runs a command at each site in turn. Its port must answer again in time, and it must get all of its tables and rules back.
fn heals(mesh: &Mesh, flush: &str) -> Result<()> {
    let list = "{ nft list tables | grep godwit; iptables -S INPUT | grep godwit0; ip rule; } | sort";
    for node in &mesh.nodes {
        let (before, workload) = (node.site().shell(list)?, Workload::published_at(node.site())?);
        node.site().shell(flush)?;
        let flushed = Instant::now();
        mesh.until("its port answers", LONG, |_| workload.answers_within(Duration::from_secs(1)))?;
        let took = flushed.elapsed();
        ensure!(took <= HEALING, "the port of {} answers {took:?} after `{flush}`", node.name);
        mesh.until(&format!("{} has its rules after `{flush}`", node.name), LONG, |_| {
            let after = node.site().shell(list)?;
            ensure!(after == before, "it had:\n{before}\nIt has:\n{after}");
            Ok(())
        })?;
        answers_everywhere(mesh)?;
    }
    Ok(())
}

/// Counts the frames on the lab's network that have [`WORD`] while `act` runs: those from or to the client, and all others.
fn capture(lab: &Lab, act: impl FnOnce() -> Result<()>) -> Result<[usize; 2]> {
    let open = || -> std::io::Result<OwnedFd> {
        let frames = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll)?;
        setsockopt(&frames, sockopt::RcvBufForce, &(64 << 20))?;
        setsockopt(&frames, sockopt::ReceiveTimeout, &TimeVal::new(0, 100_000))?;
        Ok(frames)
    };
    let frames = open_in(&Path::new("/run/netns").join(format!("godwit-{}", lab.name())), open)?;
    let is_done = AtomicBool::new(false);
    let count = || {
        let (mut counts, mut buffer) = ([0; 2], vec![0; 1 << 16]);
        loop {
            // Once `act` has ended, the frames that wait are the last ones.
            let flags = if is_done.load(Ordering::Relaxed) { MsgFlags::MSG_DONTWAIT } else { MsgFlags::empty() };
            match recv(frames.as_raw_fd(), &mut buffer, flags) {
                Ok(length) if buffer[..length].windows(WORD.len()).any(|bytes| bytes == WORD) => {
                    let is_clients = buffer[12..14] == [8, 0] && buffer[26..34].chunks(4).any(|end| end == CLIENT);
                    counts[usize::from(!is_clients)] += 1;
                }
                Err(_) if !flags.is_empty() => return counts,
                _ => {}
            }
        }
    };
    std::thread::scope(|scope| {
        let counting = scope.spawn(count);
        let acted = act();
        is_done.store(true, Ordering::Relaxed);
        acted.and(counting.join().ok().context("the capture has panicked"))
    })
}
