//! Moves with default settings of containers that write their memory faster than the link, hold gigabytes, or have thousands of
//! clients. The tests print their timelines.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::cases::MOSQUITTO;
use godwit_tests::application::known::POSTGRESQL;
use godwit_tests::application::{Application, Recipe, at_work};
use godwit_tests::artifacts::run;
use godwit_tests::crowd::Crowd;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::BULK;

use crate::applications::{BALANCES, number_after};

const THERE_AND_BACK: [(&str, &str); 2] = [("s1", "s2"), ("s2", "s1")];

/// PostgreSQL that writes no WAL for the rows of a new table.
static DATABASE: Recipe = Recipe {
    command: &[
        "/usr/lib/postgresql/17/bin/postgres",
        "-D",
        "/var/lib/postgresql/17/main",
        "--config_file=/etc/postgresql/17/main/postgresql.conf",
        "--wal_level=minimal",
        "--max_wal_senders=0",
    ],
    ..POSTGRESQL
};

/// Rows cost the CPU more than bytes. These fill a page by four, and are too short for PostgreSQL to compress them.
const WIDEN_ACCOUNTS: &str = "ALTER TABLE pgbench_accounts ALTER filler TYPE char(1900); SELECT 1;";

/// The size of 100,000 such accounts, which are one unit of pgbench's scale, in MiB.
const SCALE_MB: u64 = 195;

static BROKER: Recipe = Recipe { memory: "256m", ..MOSQUITTO };

/// MQTT 3.1.1: CONNECT with a clean session, no client ID and a keep-alive of an hour, then SUBSCRIBE to `all`.
const SUBSCRIBE: &[u8] = b"\x10\x0c\0\x04MQTT\x04\x02\x0e\x10\0\0\x82\x08\0\x01\0\x03all\0";
/// CONNACK and SUBACK.
const SUBSCRIBED: &[u8] = b"\x20\x02\0\0\x90\x03\0\x01\0";
/// PUBLISH to `all`, without its payload of two bytes.
const PUBLISH: &[u8] = b"\x30\x07\0\x03all";
const PINGREQ: &[u8] = b"\xc0\0";
const PINGRESP: &[u8] = b"\xd0\0";

#[test]
fn a_container_that_writes_faster_than_the_link_is_slowed_down_only_until_its_freeze() -> Result<()> {
    let mesh = Mesh::in_lab(2, &["--rate", "200mbit"], &Settings::default())?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    let (_, workload) =
        mesh.deploy(source, target, &Load { dirty_mb_s: 100, cpu_m: 800, ..Load::new("writer", 48) })?;
    let before = workload.remember()?;
    let offer = mesh.moves("writer", "s1", "s2")?;
    eprintln!("{}", target.show(&["timeline", &offer.offer])?);
    ensure!(source.logged("limiting the container's CPU")? > 0, "it was not slowed down\n{}", mesh.explain());
    workload.check(&before)?;
    let quotas = target.site().shell(
        "cgroup=$(sed -n 's/^[0-9]*:\\(cpu[,:][a-z]*:*\\|:\\)//p' /proc/$(pgrep -xo workload)/cgroup | head -n 1)
        cat /sys/fs/cgroup$cgroup/cpu.max /sys/fs/cgroup/cpu*$cgroup/cpu.cfs_quota_us 2>/dev/null || true",
    )?;
    ensure!(quotas.starts_with("80000"), "its quota is {quotas}");
    Ok(())
}

/// `GODWIT_DATABASE_MB` gives another size. The disk needs room for two copies, and for 1 GB of WAL in each.
#[test]
fn postgresql_moves_there_and_back_with_gigabytes_under_pgbench() -> Result<()> {
    let size_mb = number_in("GODWIT_DATABASE_MB", 5 * 1024)?;
    let mesh = Mesh::in_lab(3, &[], &Settings::default())?;
    let database = Application::deploy(&mesh, mesh.node(1), mesh.node(3), &DATABASE)?;
    let tool = |name: &str, arguments: &[&str]| {
        let program = format!("/usr/lib/postgresql/17/bin/{name}");
        let server = [&program, "-h", database.address(), "-U", "postgres", "-d", "postgres"];
        run(&mut database.client(&[&server, arguments].concat()))
    };
    let mut session = database.connect()?;
    tool("pgbench", &["--initialize", "--init-steps=dt"])?;
    session.ask(WIDEN_ACCOUNTS)?;
    tool("pgbench", &["--initialize", "--init-steps=gp", "--scale", &size_mb.div_ceil(SCALE_MB).to_string()])?;
    let filled_mb: u64 = session.ask("CHECKPOINT; SELECT pg_database_size('postgres') >> 20;")?.parse()?;
    ensure!(filled_mb >= size_mb, "the database has only {filled_mb} MiB");

    let (writer, mut load) = (database.write()?, database.load()?.context("pgbench")?);
    for (from, to) in THERE_AND_BACK {
        at_work(&mesh, &[&writer])?;
        move_and_show(&mesh, DATABASE.name, from, to)?;
        load.goes_on()?;
    }
    at_work(&mesh, &[&writer])?;

    let (report, last) = (load.finish()?, writer.finish()?.last);
    eprintln!("PostgreSQL with {filled_mb} MiB: {last} inserts of ours\n{report}");
    ensure!(session.ask("SELECT count(*) FROM acknowledged;")? == last.to_string(), "acknowledged inserts were lost");
    let committed = number_after(&report, "number of transactions actually processed: ")?;
    let balances = session.ask(BALANCES)?;
    let sum = balances.split('|').next().unwrap_or_default();
    ensure!(balances == format!("{sum}|{sum}|{sum}|{sum}|{committed}"), "after {committed} transactions: {balances}");
    tool("pg_amcheck", &["--install-missing", "--heapallindexed"]).map(drop)
}

/// `GODWIT_CLIENTS` gives another number of clients.
#[test]
fn a_broker_moves_there_and_back_with_ten_thousand_clients() -> Result<()> {
    let count = number_in("GODWIT_CLIENTS", 10_000)?;
    let mesh = Mesh::in_lab(3, &[], &Settings::default())?;
    let (source, gateway) = (mesh.node(1), mesh.node(3));
    let broker = Application::deploy_with(&mesh, source, gateway, &BROKER, &["--ulimit", &Crowd::ulimit(count)])?;
    let mut crowd = Crowd::connect(gateway.site().lab(), (broker.address(), 1883), count, SUBSCRIBE, SUBSCRIBED)?;
    for (from, to) in THERE_AND_BACK {
        move_and_show(&mesh, BROKER.name, from, to)?;
        run(&mut broker.client(&["mosquitto_pub", "-h", broker.address(), "-t", "all", "-m", to]))?;
        crowd.ask(b"", &[PUBLISH, to.as_bytes()].concat()).with_context(|| format!("publish at {to}"))?;
        crowd.ask(PINGREQ, PINGRESP).with_context(|| format!("ping at {to}"))?;
    }
    Ok(())
}

/// Moves a container, prints the timeline, and waits until the source has deleted its copy.
fn move_and_show(mesh: &Mesh, name: &str, from: &str, to: &str) -> Result<()> {
    let source = mesh.named(from)?;
    let offer = mesh.ended_within(source, &mesh.offer(source, name, Some(to))?.offer, BULK)?;
    eprintln!("{}", mesh.named(to)?.show(&["timeline", &offer.offer])?);
    ensure!(offer.state == "done", "{name} did not leave {from}: {offer:?}\n{}", mesh.explain());
    let owner = mesh.one_copy(name)?.owner_name;
    ensure!(owner == to, "{name} is at {owner}");
    Ok(())
}

fn number_in(variable: &str, default: u64) -> Result<u64> {
    std::env::var(variable).map_or(Ok(default), |text| text.parse().with_context(|| format!("{variable}={text}")))
}
