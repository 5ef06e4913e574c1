//! Clients that open up to 3,200 connections a second through a site's port, while its container moves. A slow machine reaches
//! fewer; the tests print how many.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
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
