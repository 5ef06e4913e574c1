//! A typical Compose project, unchanged, on sites of 2 cores and 4 GB that have only the settings of `up` and `join`.

use anyhow::{Result, ensure};
use godwit_tests::application::known::{POSTGRESQL, REDIS};
use godwit_tests::application::{Application, Client, Recipe, Writer, at_work, import};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

const APPLY: [&str; 3] = ["apply", "-f", "/srv/board/compose.yaml"];

/// One image with nginx, PHP-FPM and cron.
static PHP: Recipe = Recipe {
    name: "php",
    user: "root",
    command: &["php"],
    memory: "0",
    prepare: |mesh, web| mesh.until("nginx answers", LONG, |_| reaches_the_pinned_service(web)),
    connect: |web| web.client(&["php", "/srv/client.php", web.address()]),
    write: |number| post("ana", number),
    loading: None,
};

#[test]
fn a_project_is_drained_under_load_without_a_failed_request_or_a_lost_write() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--cpus", "2", "--memory", "4g"], &[(); 3].map(|()| Settings::default()))?;
    let home = mesh.node(1);
    install(home)?;
    home.say(&APPLY).map_err(|why| mesh.explained(why))?;

    let web = Application::find(&mesh, mesh.node(3), &PHP, "board-web")?;
    let published = web.client(&["php", "/srv/client.php", &format!("{}:8080", home.site().address())]);
    let (ana, rui) = (web.write()?, Writer::start(Client::start(published)?, |number| post("rui", number)));
    at_work(&mesh, &[&ana, &rui])?;
    home.say(&["drain", "--no-wait"])?;
    mesh.until("only the pinned service is left", LONG * 3, |_| is_drained(home))?;
    at_work(&mesh, &[&ana, &rui])?;

    for (author, writer) in [("ana", ana), ("rui", rui)] {
        eprintln!("{author}: {} requests, the slowest in {} ms", writer.acknowledged(), writer.longest().as_millis());
        let mut written = writer.finish().map_err(|why| mesh.explained(why))?;
        let served = written.client.ask(&format!("/{author}.txt"))?;
        ensure!(served.split(' ').eq((1..=written.last).map(|number| number.to_string())), "nginx serves {served}");
    }
    reaches_the_pinned_service(&web)?;
    let mut client = web.connect()?;
    let before = client.ask("/ticks.txt")?;
    mesh.until("the cron job has run at its new site", LONG, |_| {
        let ticks = client.ask("/ticks.txt")?;
        ensure!(ticks != before && !ticks.starts_with("failed"), "{ticks}");
        Ok(())
    })?;
    let changes: Vec<Value> = home.ask(&APPLY)?;
    ensure!(changes.iter().all(|change| change["action"] == "unchanged"), "{changes:?}");
    one_command_protects_all_but_the_pinned_service(&mesh)
}

fn one_command_protects_all_but_the_pinned_service(mesh: &Mesh) -> Result<()> {
    let home = mesh.node(1);
    let said = format!("{:#?}", home.say(&["update", "board", "--on-site-loss", "resume"]));
    ensure!(said.contains("1 has failed") && said.contains("board-monitor: "), "{said}");
    for service in ["web", "app", "cron", "db", "cache"] {
        mesh.standby(home, &format!("board-{service}"))?;
    }
    Ok(())
}

/// Gives a site the project's directory and images, and the host directory of the pinned service.
fn install(node: &Node) -> Result<()> {
    [&PHP, &POSTGRESQL, &REDIS].into_iter().try_for_each(|recipe| import(node, recipe))?;
    let mut pack = std::process::Command::new("tar");
    pack.args(["--create", "--owner=0", "--group=0", "--mode=go=rX", "--directory"]);
    let archive = run(pack.arg(artifacts::root().join("tests/applications/php/srv")).arg("board"))?;
    node.put("/tmp/board.tar", archive.as_bytes())?;
    node.site()
        .shell("mkdir -p /srv/machine && echo s1 >/srv/machine/name.txt && tar -xf /tmp/board.tar -C /srv")
        .map(drop)
}

fn post(author: &str, number: u64) -> String {
    format!("/post.php?author={author}&number={number}")
}

fn reaches_the_pinned_service(web: &Application) -> Result<()> {
    let answer = web.connect()?.ask("/machine/name.txt")?;
    ensure!(answer == "s1", "{answer}");
    Ok(())
}

fn is_drained(node: &Node) -> Result<()> {
    let all: Vec<Value> = node.ask(&["ps"])?;
    let is_placed = |one: &Value| {
        one["state"] == "running" && one["offer"].is_null() && one["local"] == (one["name"] == "board-monitor")
    };
    ensure!(all.len() == 6 && all.iter().all(is_placed), "{}", node.show(&["ps"])?);
    Ok(())
}
