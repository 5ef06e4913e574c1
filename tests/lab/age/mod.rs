//! Ages a mesh of five sites with small disks, whose limits and times are scaled down. `tests/run.sh --full age` runs it.
//!
//! `GODWIT_AGE_BLOCKS` sets another number of blocks, and the ledger's limit with it.

mod readings;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::store::{add_sftp_store, import_busybox, make_quick_repository, serve_sftp};
use godwit_tests::vehicle::Vehicle;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, Workload};
use serde_json::{Value, json};

use crate::alone::says;
use readings::{Readings, check_no_growth};

/// Each round has a power cut, which causes a takeover and a change of seats.
const ROUNDS: u64 = 10;

/// The rounds after which all daemons restart. By the first, the log of actions is full at the site that gets the requests.
const RESTARTS: [u64; 2] = [5, ROUNDS];

/// The first round of the last third.
const LAST_THIRD: u64 = 8;

/// The protected container. Each takeover leaves its files behind.
const COUNTER: &str = "counter";

#[test]
fn an_aged_mesh_stops_growing_and_keeps_its_history() -> Result<()> {
    let blocks = std::env::var("GODWIT_AGE_BLOCKS").map_or(Ok(100_000), |count| count.parse::<u64>())?;
    let mut mesh = found(blocks)?;
    let car = Vehicle::enroll(&mesh, "car")?;
    car.start_client()?;
    car.kill_client();
    let absent = mesh.nodes.pop().context("no site")?;
    absent.power_off()?;
    deploy(&mesh, &car)?;

    let [mut second_third, mut last_third] = [(); 2].map(|()| Readings::default());
    for round in 1..=ROUNDS {
        commit_blocks(mesh.node(1), blocks * round / ROUNDS).map_err(|why| mesh.explained(why))?;
        update_and_back_up(&mesh, round)?;
        cut_the_owners_power(&mesh, round)?;
        remove_set_aside(&mesh, round)?;
        let readings = if round >= LAST_THIRD { &mut last_third } else { &mut second_third };
        // The first site runs without a restart through all these readings, so that a leak shows.
        if round > RESTARTS[0] {
            readings.read_disks_and_memory(&mesh)?;
        }
        if RESTARTS.contains(&round) {
            readings.read_starts(&mesh)?;
        }
        eprintln!("round {round} of {ROUNDS} has ended at block {}", mesh.node(1).status()?.height);
    }
    // The remaining steps run in any case, because another aged mesh takes an hour.
    let growth = check_no_growth(&second_third, &last_third);

    audit(mesh.node(1), blocks)?;
    absent.power_on()?;
    mesh.nodes.push(absent);
    mesh.until("the site that was off has caught up", 5 * LONG, |mesh| mesh.agree(&mesh.nodes))?;
    car.start_client()?;
    car.sees("s1", "db", "s1").map_err(|why| car.explained(&mesh, why)).and(growth)
}

/// Six sites, of which the first three are archives. The first serves the store from memory, and never loses power.
fn found(blocks: u64) -> Result<Mesh> {
    let archive = Settings::default()
        .with("ledger_limit_mb", (blocks / 6000).max(3))
        .with("warm_ttl_ms", 5000)
        .with("image_min_free_mb", 256)
        // Making blocks fills the processors.
        .with("overload_ms", 3_600_000);
    let pruning = archive.clone().with("retain", (blocks / 20).max(64));
    let settings = [&archive, &archive, &archive, &pruning, &pruning, &pruning].map(Settings::clone);
    let mesh = Mesh::joined_in_lab(&["--disk", "2G"], &settings)?;
    let first = mesh.node(1);
    first.say(&["mesh", "set", "validator_silence_ms=10000"])?;
    first.site().shell("mkdir -p /srv/nas; mount -t tmpfs store /srv/nas")?;
    make_quick_repository(first, "/srv/nas")?;
    serve_sftp(first).and_then(|()| add_sftp_store(first, first))?;
    Ok(mesh)
}

fn deploy(mesh: &Mesh, car: &Vehicle) -> Result<()> {
    let first = mesh.node(1);
    import_busybox(first)?;
    let options = format!("--backup-every 1m --backup-keep 2 --pin --client {} --stop-timeout 0", car.id);
    says(first, &format!("godwit deploy --name db -v rows:/data {options} busybox sleep 1000000"), "")?;
    let load = Load { layer_mb: 24, ..Load::new(COUNTER, 8) }.with("--on-site-loss", "resume");
    mesh.deploy(mesh.node(2), first, &load).map(drop)
}

/// Changes a client's label in one block after the other, up to a height.
fn commit_blocks(node: &Node, height: u64) -> Result<()> {
    for block in node.status()?.height..height {
        let labels = [format!("block={block}")];
        node.post("/v1/clients", &json!({ "client": "7".repeat(64), "name": "meter", "labels": labels }).to_string())?;
    }
    ensure!(node.status()?.height >= height, "a change has made no block");
    Ok(())
}

fn update_and_back_up(mesh: &Mesh, round: u64) -> Result<()> {
    let script = format!(
        "godwit exec db -- sh -c 'head -c 4000000 /dev/urandom >/data/rows'
        godwit update db -e ROUND={round}; godwit backup create db"
    );
    says(mesh.node(1), &script, "").map(drop).map_err(|why| mesh.explained(why))
}

fn is_validator(viewer: &Node, node: &Node) -> Result<bool> {
    let sites: Vec<Value> = viewer.ask(&["sites"])?;
    Ok(sites.iter().any(|site| site["name"] == node.name && site["role"] == "validator"))
}

/// Moves the counter to the next validator in turn, and cuts that site's power until its container and its seat have passed on.
fn cut_the_owners_power(mesh: &Mesh, round: u64) -> Result<()> {
    let first = mesh.node(1);
    let mut in_turn = mesh.nodes[1..].iter().cycle().skip(usize::try_from(round)?).take(4);
    let victim = in_turn.find(|node| is_validator(first, node).unwrap_or(false)).context("no validator")?;
    let container = first.container(COUNTER)?;
    if container.owner_name != victim.name {
        mesh.moves_and_settles(COUNTER, &container.owner_name, &victim.name)?;
    }
    let workload = Workload::at(first.site(), &container.address)?;
    workload.acknowledge(round)?;
    let before = workload.remember()?;
    let standby = mesh.fresh_standby(victim, COUNTER)?;
    victim.power_off()?;
    mesh.taken_over(&standby, COUNTER)?;
    mesh.until("the counter has its memory", LONG, |_| workload.check(&before))?;
    mesh.until("the seat has passed on", LONG, |_| {
        ensure!(!is_validator(first, victim)? && first.status()?.validators == 4, "{} has it", victim.name);
        Ok(())
    })?;
    victim.power_on()?;
    mesh.until("the site is back", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    mesh.standby(first, COUNTER).map(drop)
}

/// Removes the copy that each takeover has left, as an operator does.
fn remove_set_aside(mesh: &Mesh, takeovers: u64) -> Result<()> {
    mesh.until("the set-aside data is removed", 2 * LONG, |mesh| {
        let mut collected = Vec::new();
        for node in &mesh.nodes {
            let list: Value = node.ask(&["aside", "list"])?;
            for id in list["items"].as_array().into_iter().flatten().filter_map(|item| item["id"].as_str()) {
                node.say(&["aside", "rm", id])?;
            }
            collected.extend(node.ask::<Vec<Value>>(&["aside", "log"])?);
        }
        ensure!(collected.len() as u64 == takeovers, "the records are {collected:?}");
        Ok(())
    })
}

/// Verifies the whole history at an archive that has put its first blocks into the store.
fn audit(archive: &Node, blocks: u64) -> Result<()> {
    let base = archive.ask::<Value>(&["status"])?["base"].as_u64();
    ensure!(base > Some(blocks / 2), "the archive's disk has the blocks from {base:?} on");
    let audited: Value = archive.ask(&["audit", "--live", "--genesis", &archive.genesis()])?;
    ensure!(audited["verdict"] == "ok" && audited["height"].as_u64() >= Some(blocks), "{audited}");
    Ok(())
}
