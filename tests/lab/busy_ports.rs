//! Clients that open up to 3,200 connections a second through a site's port, while its container moves. A slow machine reaches
//! fewer; the tests print how many. Such clients soon use their ports again.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Site;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{Workload, load_image};

const MOVES: usize = 30;
/// Each client opens a connection every so many ms, one after the other.
const CLIENTS: (usize, u64) = (64, 20);

#[test]
fn no_connection_through_a_published_port_fails_in_thirty_moves() -> Result<()> {
    moves_under_load(Load::new("busy", 8).with("--publish", "8080:8080"))
}

#[test]
fn no_connection_through_an_entry_port_fails_in_thirty_moves() -> Result<()> {
    moves_under_load(Load::new("busy", 8).with("--publish", "8080:8080").with("--publish-at", "all"))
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
fn moves_under_load(load: Load) -> Result<()> {
    let mesh = Mesh::in_lab(3, &[], &Settings::default())?;
    mesh.nodes.iter().try_for_each(|node| load_image(node.site()))?;
    mesh.deploy(mesh.node(1), mesh.node(1), &Load { cpu_m: 0, ..load })?;
    let port = Workload::published_at(mesh.node(1).site())?;
    mesh.until("the port answers", LONG, |_| port.count())?;
    // Otherwise all of the clients' ports are in TIME-WAIT after 15 s, and their rate falls to a quarter.
    run(mesh.node(1).site().lab().backbone("sysctl").arg("net.ipv4.tcp_tw_reuse=1"))?;
    let clients = (0..CLIENTS.0).map(|_| port.ask_on(true, CLIENTS.1)).collect::<Result<Vec<_>>>()?;
    let began = std::time::Instant::now();
    let way = ["s1", "s2", "s1", "s2", "s3"];
    for step in 0..MOVES {
        mesh.moves_and_settles("busy", way[step % way.len()], way[(step + 1) % way.len()])?;
    }
    let answers = clients.into_iter().map(|client| client.finish()).collect::<Result<Vec<_>>>()?;
    let (connections, failed) = answers.iter().fold((0, 0), |sum, one| (sum.0 + one.connections, sum.1 + one.failed));
    let stall = answers.iter().map(|one| one.max_stall_ms).fold(0.0, f64::max);
    println!("{connections} connections in {:.0?}, the longest stall {stall} ms", began.elapsed());
    // A lost SYN or SYN-ACK costs its client a second. So does a downtime of that length.
    let repeated = run(mesh.node(1).site().lab().backbone("nstat").args(["-asz", "TcpExtTCPSynRetrans"]))?;
    println!("{}", repeated.lines().last().unwrap_or_default());
    let mut rates = Vec::new();
    for one in &answers {
        // The clients begin within a second, and count in steps of 10 ms.
        rates.resize(rates.len().max(one.answered.len().div_ceil(100)), 0);
        rates
            .iter_mut()
            .zip(one.answered.chunks(100))
            .for_each(|(rate, counts)| counts.iter().for_each(|count| *rate += count));
    }
    println!("in each second: {rates:?}");
    let failures: Vec<_> = answers.iter().filter_map(|one| one.first_failure.as_ref()).collect();
    ensure!(failed == 0, "{failed} of {connections} connections have failed: {failures:#?}");
    Ok(())
}
