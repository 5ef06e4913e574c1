//! Runs the dashboard's Playwright tests in Chromium against three real sites and a vehicle.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_protocol::Signed;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::operator::Home;
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::vehicle::Vehicle;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, workload};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;

use godwit_tests::registrar;

const SCRIPT: &str = "<script>alert(1)</script>";

/// Loads `tools:0` and `tools:1`: images with the site's shell.
pub const IMAGES: &str = r#"
set -- /bin/sh /bin/sleep /bin/seq
{ printf '%s\n' "$@"; ldd "$@" | grep -o '/[^ ]*\.so[^ ]*'; } | sort -u | tar -cf /tmp/root.tar --dereference -T -
for name in tools:0 tools:1; do
  docker import /tmp/root.tar $name
  docker save $name >/tmp/tools.tar
  docker rmi $name
  godwit load /tmp/tools.tar
done"#;

/// Drives the vehicle into the cell of `s2`, where its container follows it.
fn drive(mesh: &Mesh, car: &Vehicle) -> Result<()> {
    mesh.node(1).say(&["deploy", "--name", "tracker", "--client", &car.id, "tools:1", "--", "sleep", "1d"])?;
    car.start_client()?;
    car.cross(1, Duration::from_secs(1), &[])?;
    car.sees("s2", "tracker", "s2")
}

/// Admits a member that registers a container named [`SCRIPT`]. A site that runs `godwit` refuses that name.
fn register_script(mesh: &Mesh) -> Result<()> {
    let (site, guest) = (mesh.node(1), Node::here("guest", &artifacts::scratch("dashboard")?)?);
    let init = ["--config", &guest.config(), "init", "--name", "guest", "--role", "member", "--address", "127.0.0.1"];
    site.say(&["member", "admit", run(guest.godwit()?.args(init))?.trim()])?;
    let (key, id) = (registrar::key_of(&guest)?, registrar::mesh_id(site)?);
    let mut record = registrar::registration(&key, id, 0, SCRIPT)?.into_signed().body;
    let home = Home { site: key.verifying_key().into(), mandate: None, tenant: None };
    record.message = record.message.with_attributes(Attributes::default().with(&home));
    let (members, record) = (registrar::members(site)?, Signed::sign(&id, &key, record)?);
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
    let settings = ["44.5052,11.3441", "44.4941,11.3568", "44.4843,11.3302"]
        .map(|at| Settings::usual().with("position", at).with("registration", "approval"));
    let mesh = Mesh::joined_in_lab(&["--cpus", "1", "--memory", "2g"], &settings)?;
    let site = mesh.node(1);
    crate::accelerators::plug(mesh.node(2).site(), "jetson")?;
    // Chromium aborts its requests when its machine gets an interface, as a site does for each container and for the first vehicle.
    let car = Vehicle::enroll(&mesh, "car")?;
    site.site().lab().adjust(settings.len() + 1, &[])?;
    let desktop = site.site().lab().site(settings.len() + 1);
    site.put("/tmp/delays.csv", b"workload,cpu_percent,delay_s\nhd,10,1.2\nhd,25,0.46\nhd,50,0.3\nhd,100,0.2\n")?;
    site.say(&["profile", "measure", "detect:3", "--from", "/tmp/delays.csv", "--save", "detect"])?;
    site.site().shell(
        "echo secret >/tmp/password; godwit backup store add disk /srv/disk --same-disk --password-file /tmp/password",
    )?;
    let invitation: Value = site.ask(&["user", "invite", "--role", "admin"])?;

    let playwright = |selection: &str, results: &str| {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", desktop.init()?));
        command.args(["node_modules/.bin/playwright", "test", selection, "@empty"]);
        command.current_dir(artifacts::root().join("node/interface/dashboard"));
        command.env("GODWIT_INVITATION", invitation["link"].as_str().context("no link")?);
        command.env("GODWIT_IMAGE", workload::build()?.0).env("GODWIT_RESULTS", artifacts::target()?.join(results));
        let passed = command.status().context("start Playwright")?.success();
        ensure!(
            passed,
            "the browser tests have failed; `npm ci` in node/interface/dashboard installs them\n{}",
            mesh.explain()
        );
        Ok(())
    };
    beside(|| site.site().shell(IMAGES), || playwright("--grep", "e2e/dashboard-empty"))?;
    register_script(&mesh)?;
    beside(|| drive(&mesh, &car), || playwright("--grep-invert", "e2e/dashboard"))
}

/// Runs `work` while the browser tests run.
fn beside<T>(work: impl FnOnce() -> Result<T>, tests: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    std::thread::scope(|scope| {
        let tests = scope.spawn(tests);
        work()?;
        tests.join().ok().context("the tests' thread has panicked")?
    })
}
