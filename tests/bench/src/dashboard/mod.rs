//! Measures the dashboard's first page in a large mesh, and an idle site that serves the dashboard.

mod fixture;

use std::io::Read;
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use godwit_protocol::Hash;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, Node, artifacts};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::idle;
use crate::ledger::founding;
use crate::report::{Figures, Session};

const USER: &str = "bench";

/// The dashboard's address in each site of the lab.
const LAB_ADDRESS: &str = "127.0.0.1:4180";

/// The routes whose time is measured.
const ROUTES: [&str; 7] = [
    "/v1/overview",
    "/v1/overview?containers=false",
    "/v1/overview/containers?text=cache",
    "/v1/containers",
    "/v1/sites",
    "/v1/records",
    "/v1/records?text=nowhere",
];

/// The options of `tests/bench.sh dashboard`.
#[derive(Args, Debug)]
pub struct DashboardArgs {
    /// Measure only this part
    #[arg(long, value_name = "PART")]
    only: Option<Part>,
    /// Load the page and each route so many times
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
    /// Watch the idle sites for 10 s instead of 60
    #[arg(long)]
    quick: bool,
    /// Measure nothing: serve the large mesh on loopback until Enter is pressed
    #[arg(long, conflicts_with = "only")]
    serve: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Page,
    Idle,
}

/// One load of the first page, as `node/interface/dashboard/bench/first-page.js` prints it.
#[derive(Deserialize)]
struct Visit {
    usable_ms: f64,
}

pub fn run(args: &DashboardArgs) -> Result<()> {
    println!("{}", Session::here().line());
    if args.only != Some(Part::Idle) {
        large_mesh(args)?;
    }
    if args.only != Some(Part::Page) && !args.serve {
        idle_sites(args.quick)?;
    }
    Ok(())
}

fn large_mesh(args: &DashboardArgs) -> Result<()> {
    eprintln!("bench: generating a ledger of {} sites and {} containers", fixture::SITES, fixture::CONTAINERS);
    let dir = artifacts::scratch("dashboard")?;
    let (node, address) = (Node::here("site-199", &dir)?, TcpListener::bind("127.0.0.1:0")?.local_addr()?);
    let genesis = fixture::found(&node, &Settings::default().with("api_listen", address))?;
    node.start()?;
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.spawn(async { fixture::gossip(genesis).await.inspect_err(|error| eprintln!("bench: gossip: {error:#}")) });
    until("most sites to be heard", LONG, || {
        let overview: Value = serde_json::from_str(&node.get("/v1/overview?containers=false")?)?;
        let heard =
            overview["sites"].as_array().context("no sites")?.iter().filter(|site| site["position"].is_object());
        ensure!(heard.count() > 190 && overview["totals"]["containers"] == fixture::CONTAINERS, "{}", node.tail());
        Ok(())
    })?;
    let (url, password) = (format!("http://{address}"), add_user(&node)?);
    if args.serve {
        println!("{url}  user {USER}, password {password}\nPress Enter to end it.");
        std::io::stdin().read_line(&mut String::new())?;
    } else {
        println!("\n| what | median, ms | maximum, ms | bytes |\n| --- | --- | --- | --- |");
        let page = first_page(&url, &password, args.runs)?;
        println!("| the first page is usable | {:.0} | {:.0} | |", page.p50, page.p99);
        ROUTES.into_iter().try_for_each(|route| time_route(&node, route, args.runs))?;
        println!("\nThat site afterwards: {:.1} MB resident.", founding::resident_mb(std::slice::from_ref(&node))?);
    }
    node.stop()?;
    Ok(godwit_os::disk::remove_tree(dir)?)
}

/// Adds an admin. Returns its password.
fn add_user(node: &Node) -> Result<String> {
    let mut seed = [0; 32];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut seed)?;
    let password = Hash(seed).to_string()[..20].to_owned();
    node.post("/v1/users", &json!({ "name": USER, "role": "admin", "password": password }).to_string())?;
    Ok(password)
}

fn first_page(url: &str, password: &str, runs: u16) -> Result<Figures> {
    let mut browser = Command::new("node");
    browser.current_dir(artifacts::root().join("node/interface/dashboard")).arg("bench/first-page.js");
    let visits = artifacts::run(browser.args([url, USER, &runs.to_string()]).env("GODWIT_BENCH_PASSWORD", password))?;
    let times = visits.lines().map(|line| Ok(serde_json::from_str::<Visit>(line)?.usable_ms));
    Ok(Figures::of(times.collect::<Result<_>>()?))
}

fn time_route(node: &Node, route: &str, runs: u16) -> Result<()> {
    let (mut times, mut bytes) = (Vec::new(), 0);
    for _ in 0..runs {
        let start = Instant::now();
        bytes = node.get(route)?.len();
        times.push(start.elapsed().as_secs_f64() * 1e3);
    }
    let times = Figures::of(times);
    println!("| `GET {route}` | {:.0} | {:.0} | {bytes} |", times.p50, times.p99);
    Ok(())
}

/// Four sites with Docker. At each a user has signed in and loaded the dashboard.
fn idle_sites(quick: bool) -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::for_bench().with("api_listen", LAB_ADDRESS))?;
    let session = r#"-b /tmp/jar -c /tmp/jar -H "$(grep -s ^x-godwit-session /tmp/headers | tr -d '\r')""#;
    let curl = format!("curl -fsS --compressed -o /dev/null {session} http://{LAB_ADDRESS}");
    for node in &mesh.nodes {
        let login = json!({ "name": USER, "password": add_user(node)? });
        let headers = "-H 'x-godwit-csrf: 1' -H 'content-type: application/json'";
        let assets = format!("curl -fsS --compressed http://{LAB_ADDRESS}/ | grep -o '/assets/[^\"]*'");
        node.site().shell(&format!(
            "set -e; {curl}/v1/auth/login {headers} -D /tmp/headers -d '{login}'; {curl}/v1/overview; for asset in $({assets}); do {curl}$asset; done"
        ))?;
    }
    println!("\n| an idle site | resident, MB | CPU, % of a core |\n| --- | --- | --- |");
    let row = |what: &str| {
        let idle = idle::measure(&mesh, quick)?;
        println!("| {what} | {:.1} | {:.2} |", idle.rss_mb, idle.total_percent());
        anyhow::Ok(())
    };
    row("with users and the dashboard")?;
    let watch = format!("exec {curl}/v1/overview/events");
    let mut watcher = mesh.node(1).command("sh").args(["-c", &watch]).stdin(Stdio::null()).spawn()?;
    let watched = row("while a dashboard is open");
    ensure!(watcher.try_wait()?.is_none(), "the stream of events has ended");
    watcher.kill()?;
    watcher.wait()?;
    watched
}
