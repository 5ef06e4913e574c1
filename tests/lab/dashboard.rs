//! Runs the dashboard's Playwright tests in Chromium against three real sites.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, workload};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;

use crate::registrar;

const SCRIPT: &str = "<script>alert(1)</script>";

/// Admits a member that registers a container named [`SCRIPT`]. A site that runs `godwit` refuses that name.
fn register_script(mesh: &Mesh) -> Result<()> {
    let (site, guest) = (mesh.node(1), Node::here("guest", &artifacts::scratch("dashboard")?)?);
    let init = ["--config", &guest.config(), "init", "--name", "guest", "--role", "member", "--address", "127.0.0.1"];
    site.say(&["member", "admit", run(guest.godwit()?.args(init))?.trim()])?;
    let key = godwit::storage::key::read(Path::new(&guest.path("site.key")))?;
    let status: Value = site.ask(&["status"])?;
    let id = status["mesh"].as_str().context("no mesh id")?.parse()?;
    let (members, record) = (registrar::members(site)?, registrar::registration(&key, id, 0, SCRIPT)?);
    let send = || {
        setns(File::open(format!("/proc/{}/ns/net", site.site().init()?))?, CloneFlags::CLONE_NEWNET)?;
        let runtime = tokio::runtime::Runtime::new()?;
        let net = runtime.block_on(async { registrar::connect(&key, id, &members) })?;
        mesh.until("the registration is committed", LONG, |_| {
            let sent = runtime.block_on(net.publish_record(&record));
            site.container(SCRIPT).with_context(|| format!("sent: {sent:?}"))
        })
    };
    std::thread::scope(|scope| scope.spawn(send).join()).ok().context("the sender has panicked")?.map(drop)
}

#[test]
fn the_dashboard_works_in_a_browser() -> Result<()> {
    let settings =
        ["44.5052,11.3441", "44.4941,11.3568", "44.4843,11.3302"].map(|at| Settings::usual().with("position", at));
    let mesh = Mesh::joined_in_lab(&["--cpus", "1", "--memory", "2g"], &settings)?;
    let site = mesh.node(1);
    site.put("/tmp/delays.csv", b"workload,cpu_percent,delay_s\nhd,10,1.2\nhd,25,0.46\nhd,50,0.3\nhd,100,0.2\n")?;
    site.say(&["profile", "measure", "detect:3", "--from", "/tmp/delays.csv", "--save", "detect"])?;
    let invitation: Value = site.ask(&["user", "invite", "--role", "admin"])?;

    let playwright = |selection: &str, results: &str| {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", site.site().init()?));
        command.args(["node_modules/.bin/playwright", "test", selection, "@empty"]);
        command.current_dir(artifacts::root().join("node/dashboard"));
        command.env("GODWIT_INVITATION", invitation["link"].as_str().context("no link")?);
        command.env("GODWIT_IMAGE", workload::build()?.0).env("GODWIT_RESULTS", artifacts::target()?.join(results));
        let passed = command.status().context("start Playwright")?.success();
        ensure!(passed, "the browser tests have failed; `npm ci` in node/dashboard installs them\n{}", mesh.explain());
        Ok(())
    };
    playwright("--grep", "e2e/dashboard-empty")?;
    register_script(&mesh)?;
    playwright("--grep-invert", "e2e/dashboard")
}
