//! Clients that open up to 3,200 connections a second through a site's port, while its container moves. A slow machine reaches
//! fewer; the tests print how many. Such clients soon use their ports again.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Site;
use godwit_tests::mesh::Load;
use godwit_tests::view::Answers;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{Workload, load_image};
use serde_json::Value;

const MOVES: usize = 30;
/// Each client opens a connection every so many ms, one after the other.
const CLIENTS: (usize, u64) = (64, 20);
/// The pause between the requests on the one connection that is kept.
const KEPT_EVERY_MS: u64 = 2;
/// Linux repeats a SYN after a second. A move in which most clients wait for less than this gives it no reason to.
const SHORT_STALL_MS: u64 = 700;

#[test]
fn no_connection_through_a_published_port_fails_in_thirty_moves() -> Result<()> {
    let mesh = Mesh::in_lab(3, &[], &Settings::default())?;
    moves_under_load(&mesh, Load::new("busy", 8).with("--publish", "8080:8080"))
}

#[test]
fn no_connection_through_an_entry_port_fails_in_thirty_moves_under_runc() -> Result<()> {
    let mesh = Mesh::in_lab(3, &["--no-engine"], &Settings::default().with("engine", "runc"))?;
    moves_under_load(&mesh, Load::new("busy", 8).with("--publish", "8080:8080").with("--publish-at", "all"))
}

/// Uses each of two ports towards one site, and later towards the other. When its input ends, it asks again on the later
/// connections, and sends a FIN first on two further ones.
const REUSING_CLIENT: &str = "
import http.client, socket, sys, time
def ask(connection, then):
    connection.request('GET', '/', headers={'Connection': then})
    assert connection.getresponse().read()
def dial(port, site):
    connection = http.client.HTTPConnection(site)
    connection.sock = socket.socket()
    connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    connection.sock.settimeout(60)
    connection.sock.bind(('', port))
    connection.sock.connect((site, 8080))
    return connection
for port, site in enumerate(sys.argv[1:], 20000): ask(dial(port, site), 'close')
time.sleep(4)  # A site keeps the conntrack entry of a closed connection for 2 s.
kept = [dial(port, site) for port, site in enumerate(sys.argv[:0:-1], 20000)]
half_closed = [dial(0, site) for site in sys.argv[1:]]
for connection in kept + half_closed: ask(connection, 'keep-alive')
print(flush=True)
sys.stdin.read()
for connection in kept: ask(connection, 'close')
for connection in half_closed:
    connection.sock.shutdown(socket.SHUT_WR)
    assert not connection.sock.recv(1)
";

#[test]
fn a_connection_survives_a_move_after_its_port_was_used_towards_another_site() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default()])?;
    let sites = [1, 2].map(|number| mesh.node(number).site());
    let load = Load::new("web", 4).with("--publish", "8080:8080").with("--publish-at", "all");
    mesh.deploy(mesh.node(1), mesh.node(1), &load)?;
    for site in sites {
        mesh.until("the port answers", LONG, |_| Workload::published_at(site)?.count())?;
    }
    let mut client = sites[0].lab().backbone("python3");
    client.args(["-c", REUSING_CLIENT]).args(sites.map(Site::address));
    let mut client = client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    BufReader::new(client.stdout.take().context("no output")?).read_line(&mut String::new())?;
    mesh.moves_and_settles("web", "s1", "s2")?;
    ensure!(client.wait()?.success(), "the client has failed");
    Ok(())
}

/// The clients dial the first site. The container leaves it, returns to it, and moves past it.
fn moves_under_load(mesh: &Mesh, load: Load) -> Result<()> {
    mesh.nodes.iter().try_for_each(|node| load_image(node.site()))?;
    mesh.deploy(mesh.node(1), mesh.node(1), &Load { cpu_m: 0, ..load })?;
    let (port, lab) = (Workload::published_at(mesh.node(1).site())?, mesh.node(1).site().lab());
    mesh.until("the port answers", LONG, |_| port.count())?;
    // Otherwise all of the clients' ports are in TIME-WAIT after 15 s, and their rate falls to a quarter.
    run(lab.backbone("sysctl").arg("net.ipv4.tcp_tw_reuse=1"))?;
    let kept = port.ask_on(false, KEPT_EVERY_MS)?;
    let clients = (0..CLIENTS.0).map(|_| port.ask_on(true, CLIENTS.1)).collect::<Result<Vec<_>>>()?;
    let repeated_syns = || -> Result<u64> {
        let counters = run(lab.backbone("nstat").args(["-asz", "TcpExtTCPSynRetrans"]))?;
        Ok(counters.split_whitespace().rev().nth(1).context("no counter")?.parse()?)
    };
    let (began, way, mut moves) = (Instant::now(), ["s1", "s2", "s1", "s2", "s3"], Vec::new());
    for step in 0..MOVES {
        let (from, to) = (way[step % way.len()], way[(step + 1) % way.len()]);
        let (began_ns, repeated) = (u64::try_from(UNIX_EPOCH.elapsed()?.as_nanos())?, repeated_syns()?);
        mesh.moves_and_settles("busy", from, to)?;
        let downtime_ms = mesh.until("the downtime is known", LONG, |mesh| {
            let handoffs: Value = serde_json::from_str(&mesh.named(from)?.get("/v1/handoffs")?)?;
            handoffs[0]["downtime_ms"].as_u64().context("the handoff is not done")
        })?;
        moves.push(Move { from, to, began_ns, downtime_ms, repeated_syns: repeated_syns()? - repeated });
    }
    let answers = clients.into_iter().map(|client| client.finish()).collect::<Result<Vec<_>>>()?;
    let kept = kept.finish()?;
    let (connections, failed) = answers.iter().fold((0, 0), |sum, one| (sum.0 + one.connections, sum.1 + one.failed));
    let stall = answers.iter().map(|one| one.max_stall_ms).fold(0.0, f64::max);
    println!("{connections} connections in {:.0?}, the longest stall {stall} ms", began.elapsed());
    let lossy = report_stalls(&moves, &answers);
    let failures: Vec<_> = answers.iter().filter_map(|one| one.first_failure.as_ref()).collect();
    ensure!(failed == 0, "{failed} of {connections} connections have failed: {failures:#?}");
    ensure!((kept.connections, kept.failed) == (1, 0), "the kept connection has failed: {:?}", kept.first_failure);
    ensure!(lossy.is_empty(), "a SYN or SYN-ACK was lost in the moves {lossy:?}");
    Ok(())
}

struct Move {
    from: &'static str,
    to: &'static str,
    /// Since the Unix epoch.
    began_ns: u64,
    downtime_ms: u64,
    repeated_syns: u64,
}

/// Prints how long the clients have waited in each move. Returns the moves that have cost a few of them the repetition of a SYN.
fn report_stalls(moves: &[Move], answers: &[Answers]) -> Vec<usize> {
    let mut lossy = Vec::new();
    for (step, &Move { from, to, began_ns, downtime_ms, repeated_syns }) in moves.iter().enumerate() {
        let until_ns = moves.get(step + 1).map_or(u64::MAX, |next| next.began_ns);
        let mut stalls = Vec::from_iter(answers.iter().map(|one| longest_stall_ms(one, began_ns..until_ns)));
        stalls.sort_unstable();
        let (median, longest) = (stalls[stalls.len() / 2], stalls[stalls.len() - 1]);
        println!(
            "move {step}, {from} to {to}: downtime {downtime_ms} ms, median stall {median} ms, longest {longest} ms, \
             {repeated_syns} SYNs repeated"
        );
        lossy.extend((repeated_syns > 0 && median < SHORT_STALL_MS).then_some(step));
    }
    lossy
}

/// The longest pause between two answers that begins at one of these times, beyond the client's own pause.
fn longest_stall_ms(client: &Answers, times_ns: std::ops::Range<u64>) -> u64 {
    let buckets = (0..).zip(&client.answered).filter(|(_, count)| **count > 0);
    let answered_ms = Vec::from_iter(buckets.map(|(bucket, _): (u64, _)| bucket * client.bucket_ms));
    let pauses = answered_ms.windows(2).filter(|pair| times_ns.contains(&(client.start_ns + pair[0] * 1_000_000)));
    pauses.map(|pair| pair[1] - pair[0]).max().unwrap_or(0).saturating_sub(CLIENTS.1)
}
