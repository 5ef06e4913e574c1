//! Measures what the gate costs, and how long a takeover takes. `docs/performance/failover.md` has the figures.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use godwit_tests::application::known::{NGINX, POSTGRESQL, REDIS};
use godwit_tests::application::{Application, Recipe, import};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

const PROGRAMS: &str = "/usr/lib/postgresql/17/bin";

const REPLICA: &str = "data=/var/lib/postgresql/17/main; rm -rf $data/*; $0/pg_basebackup -h $1 -D $data -R -c fast &&
    exec $0/postgres -D $data -c config_file=/etc/postgresql/17/main/postgresql.conf";

static CACHE: Recipe = Recipe { command: &["redis-server", "--protected-mode", "no", "--save", ""], ..REDIS };

/// The median of three runs of a tool, whose report has its rate after these words.
fn rate(application: &Application, tool: &[&str], words: &str) -> Result<f64> {
    let once = |_| {
        let report = run(&mut application.client(tool))?;
        let number = report.split_once(words).and_then(|(_, rest)| rest.split_whitespace().next());
        Ok(number.with_context(|| report.clone())?.parse()?)
    };
    let mut rates = (0..3).map(once).collect::<Result<Vec<f64>>>()?;
    rates.sort_by(f64::total_cmp);
    Ok(rates[1])
}

fn protect<'a>(mesh: &'a Mesh, name: &str) -> Result<&'a Node> {
    mesh.node(1).say(&["update", name, "--on-site-loss", "resume"])?;
    mesh.standby(mesh.node(1), name)
}

#[test]
#[ignore = "a measurement, to be run by hand with --release and --nocapture"]
fn measure_commits() -> Result<()> {
    let mesh = Mesh::in_lab(4, &["--rate", "1gbit"], &Settings::for_bench())?;
    let owner = mesh.node(1);
    let database =
        Application::deploy_with(&mesh, owner, owner, &POSTGRESQL, &["--volume", "data:/var/lib/postgresql"])?;
    owner.say(&["update", "postgresql", "--cpus", "2"])?;
    let (pgbench, at) = (format!("{PROGRAMS}/pgbench"), ["-h", database.address(), "-U", "postgres", "postgres"]);
    mesh.until("pgbench has its tables", LONG, |_| run(database.client(&[&pgbench, "-i", "-s", "10", "-q"]).args(at)))?;
    let row = |name: &str| {
        let tps =
            |clients| rate(&database, &[&[&pgbench, "-n", "-T", "10", "-c", clients][..], &at].concat(), "tps = ");
        println!("| {name} | {:.0} | {:.2} ms |", tps("8")?, 1e3 / tps("1")?);
        anyhow::Ok(())
    };
    println!("| | transactions a second of 8 clients | a transaction of 1 client |");
    row("unprotected")?;
    let standby = protect(&mesh, "postgresql")?;
    row("protected")?;
    println!("{}", owner.show(&["ps"])?);
    ensure!(owner.line("postgresql")?["protection"]["in_step"] == true, "it was not protected");
    owner.say(&["update", "postgresql", "--on-site-loss", "wait"])?;
    import(standby, &POSTGRESQL)?;
    standby.say(&[
        "deploy",
        "postgresql",
        "--name",
        "replica",
        "--",
        "sh",
        "-c",
        REPLICA,
        PROGRAMS,
        database.address(),
    ])?;
    let mut client = database.connect()?;
    client.ask("ALTER SYSTEM SET synchronous_standby_names = '*'; SELECT pg_reload_conf();")?;
    mesh.until("the replica is synchronous", LONG, |_| {
        ensure!(client.ask("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync';")? == "1", "it is not");
        Ok(())
    })?;
    row("PostgreSQL's synchronous replication")
}

#[test]
#[ignore = "a measurement, to be run by hand with --release and --nocapture"]
fn measure_a_server_that_syncs_nothing() -> Result<()> {
    let mesh = Mesh::in_lab(4, &["--rate", "1gbit"], &Settings::for_bench())?;
    let [nginx, redis] = [&NGINX, &CACHE].map(|recipe| Application::deploy(&mesh, mesh.node(1), mesh.node(1), recipe));
    let (nginx, redis) = (nginx?, redis?);
    let url = format!("http://{}:80/", nginx.address());
    let wrk = ["wrk", "-t", "1", "-c", "16", "-d", "10s", &url];
    let benchmark = ["redis-benchmark", "-h", redis.address(), "-t", "set", "-c", "16", "-n", "500000"];
    for (name, application, tool, words) in
        [("nginx", &nginx, &wrk[..], "Requests/sec:"), ("redis", &redis, &benchmark[..], "throughput summary:")]
    {
        let unprotected = rate(application, tool, words)?;
        protect(&mesh, name)?;
        println!(
            "{name}: {unprotected:.0} requests a second unprotected, {:.0} protected",
            rate(application, tool, words)?
        );
        mesh.node(1).say(&["rm", "--force", name])?;
    }
    Ok(())
}

/// Run it beside other tests, whose load it is about. `GODWIT_MINUTES` sets how long it watches.
#[test]
#[ignore = "a measurement, to be run by hand with --release and --nocapture"]
fn measure_leases() -> Result<()> {
    let minutes = std::env::var("GODWIT_MINUTES").map_or(Ok(60), |minutes| minutes.parse())?;
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let owner = mesh.node(1);
    let (container, workload) =
        mesh.deploy(owner, owner, &Load::new("counter", 16).with("--on-site-loss", "resume"))?;
    let (standby, began) = (mesh.standby(owner, "counter")?, Instant::now());
    let (mut longest, mut leases) = (Duration::ZERO, Vec::new());
    let rest = "echo $(($(grep -o '[0-9]*}' /run/godwit/fences/*[0-9a-f][0-9a-f] | tr -d }) - $(cut -d. -f1 /proc/uptime) * 1000))";
    while began.elapsed() < Duration::from_mins(minutes) {
        let mut most = 0;
        for _ in 0..20 {
            let asked = Instant::now();
            workload.count()?;
            longest = longest.max(asked.elapsed());
            thread::sleep(Duration::from_millis(450));
            most = most.max(owner.site().shell(rest)?.trim().parse::<i64>()? / 1000);
        }
        leases.push(most);
    }
    ensure!(owner.container("counter")?.epoch == container.epoch, "it was taken over");
    println!("{minutes} min without a takeover; the longest answer took {longest:.1?}; seconds of lease: {leases:?}");
    let workload = godwit_tests::Workload::at(mesh.bystander(&[owner, standby]).site(), &container.address)?;
    let cut = Instant::now();
    owner.power_off()?;
    let ask = format!("until curl -sf -m 0.1 http://{}:8080/; do :; done", container.address);
    mesh.bystander(&[owner, standby]).site().shell(&ask)?;
    println!("from the loss of power to the first answer: {:.1?}", cut.elapsed());
    workload.count().map(drop)
}
