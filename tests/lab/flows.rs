//! Every kind of flow from a container to the outside, answered and not. `tests/applications/cases/srv/flows.py` is both ends.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{Application, Client, Recipe, cases};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

static FLOWS: Recipe = Recipe {
    command: &["python3", "/srv/flows.py"],
    connect: |flows| flows.client(&["python3", "/srv/flows.py", flows.address()]),
    loading: None,
    ..cases::CLOCK
};

/// Longer than a lease, and than Linux keeps the translation of a silent ICMP flow or unanswered UDP flow.
const AGED: Duration = Duration::from_secs(32);

/// The address and port that the peer sees of each flow in a set.
type Senders = BTreeMap<String, String>;

struct Peer(Client);

impl Peer {
    fn ask(&mut self, line: &str) -> Result<Senders> {
        Ok(serde_json::from_str(&self.0.ask(line)?)?)
    }

    /// All flows must arrive from this site.
    fn sees_from(&mut self, line: &str, node: &Node) -> Result<Senders> {
        let senders = self.ask(line)?;
        ensure!(
            !senders.is_empty() && senders.values().all(|it| is_at(it, node)),
            "{line} at {}: {senders:#?}",
            node.name
        );
        Ok(senders)
    }

    /// All flows must arrive as before.
    fn sees(&mut self, line: &str, before: &Senders) -> Result<()> {
        let senders = self.ask(line)?;
        ensure!(senders == *before, "{line}: {senders:#?}, and not {before:#?}");
        Ok(())
    }
}

fn is_at(sender: &str, node: &Node) -> bool {
    sender.starts_with(&format!("{}:", node.site().address()))
}

#[test]
fn every_kind_of_flow_to_the_outside_outlives_moves_silence_and_sleep() -> Result<()> {
    let engines = ["docker", "docker", "runc"].map(|engine| Settings::usual().with("engine", engine));
    let mesh = Mesh::joined_in_lab(&[], &engines)?;
    // The peer decides which echo is answered.
    run(mesh.node(1).site().lab().backbone("sysctl").arg("net.ipv4.icmp_echo_ignore_all=1"))?;
    let mut peer = Peer(Application::deploy(&mesh, mesh.node(1), mesh.node(1), &FLOWS)?.connect()?);
    moves(&mesh, &mut peer).and_then(|()| sleep(mesh.node(3), &mut peer)).map_err(|why| mesh.explained(why))
}

#[test]
fn a_drain_names_the_flows_to_the_outside_that_still_depend_on_the_site() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual(), Settings::usual()])?;
    run(mesh.node(1).site().lab().backbone("sysctl").arg("net.ipv4.icmp_echo_ignore_all=1"))?;
    let mut peer = Peer(Application::deploy(&mesh, mesh.node(1), mesh.node(2), &FLOWS)?.connect()?);
    peer.ask("open first")?;
    let senders = peer.sees_from("stream first", mesh.node(1))?;
    let printed = mesh.node(1).show(&["drain", "--wait"])?;
    ensure!(printed.contains("end when it goes off: cases (") && printed.contains("--lan-address"), "{printed}");
    let count = senders.keys().filter(|flow| is_connection(flow)).count();
    mesh.one_copy("cases")?;
    mesh.until("health counts them", LONG, |mesh| mesh.node(1).complains(&format!("cases ({count})")))
}

fn is_connection(flow: &str) -> bool {
    flow.starts_with("tcp") || flow.starts_with("udp") && flow.ends_with("/answered")
}

/// Begins streams at two sites, and takes them past and back to their first sites. It ends at s3.
fn moves(mesh: &Mesh, peer: &mut Peer) -> Result<()> {
    let nft = |commands: &str| run(mesh.node(1).site().lab().backbone("nft").arg(commands));
    let go = |peer: &mut Peer, from, to, sets: &[(&str, &Senders)]| {
        mesh.moves_and_settles("cases", from, to)?;
        let seen = sets.iter().try_for_each(|(set, before)| peer.sees(&format!("stream {set}"), before));
        seen.with_context(|| format!("after the move from {from} to {to}"))
    };
    let begin = |peer: &mut Peer, set, site| {
        peer.ask(&format!("open {set}"))?;
        peer.sees_from(&format!("stream {set}"), mesh.node(site))
    };
    let (first, quiet) = (begin(peer, "first", 1)?, begin(peer, "quiet", 1)?);
    go(peer, "s1", "s2", &[("first", &first)])?;
    let second = begin(peer, "second", 2)?;
    let both = [("first", &first), ("second", &second)];
    go(peer, "s2", "s3", &both)?;

    peer.sees("stream quiet", &quiet)?;
    peer.sees("once quiet", &quiet)?;
    thread::sleep(AGED);
    for (flow, sender) in peer.ask("once quiet")? {
        ensure!(
            if is_connection(&flow) { sender == quiet[&flow] } else { is_at(&sender, mesh.node(3)) },
            "{flow} after a silence: {sender}"
        );
    }

    // These connections begin at s3, get their answer at s1, and return to s3.
    nft("table ip deaf { chain syn { type filter hook input priority 0; ip saddr 10.99.0.3 tcp dport 5004 drop; }; }")?;
    peer.ask("open late")?;
    go(peer, "s3", "s1", &both)?;
    nft("delete table ip deaf")?;
    let late = peer.sees_from("stream late", mesh.node(1))?;
    let all = [both[0], both[1], ("late", &late)];
    go(peer, "s1", "s2", &all)?;
    go(peer, "s2", "s3", &all)?;
    // An answer would wake the sleeper.
    all.iter().try_for_each(|(set, before)| peer.sees(&format!("once {set}"), before))
}

/// The translations expire while the container sleeps.
fn sleep(node: &Node, peer: &mut Peer) -> Result<()> {
    const TIMEOUT_S: u64 = 5;
    node.site().shell(&format!(
        "cd /proc/sys/net/netfilter; echo {TIMEOUT_S} | tee nf_conntrack_udp_timeout nf_conntrack_icmp_timeout"
    ))?;
    peer.ask("open sleepy")?;
    peer.sees_from("stream sleepy", node)?;
    peer.sees_from("once sleepy", node)?;
    node.say(&["sleep", "cases"])?;
    thread::sleep(Duration::from_secs(TIMEOUT_S));
    peer.sees_from("once sleepy", node).map(drop).context("after a sleep")
}
