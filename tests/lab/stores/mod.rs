//! `godwit backup`: backups in restic's format, in a directory, over SFTP and in S3.

mod faults;
mod fleets;
mod kinds;
mod lasting;
mod postgresql;
mod projects;
mod restoring;
mod schedules;
mod shared_store;
mod shares;
mod verify;
mod volume_data;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::store::{PASSWORD, add_sftp_store, add_store, import_busybox, serve_sftp};
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

/// The end of a deployment that does nothing, and stops at once.
const IDLE: &str = "--stop-timeout 0 busybox sleep 100000";

/// Runs a command line without quotes, and returns its JSON.
fn godwit(node: &Node, line: &str) -> Result<Value> {
    node.ask(&line.split_whitespace().collect::<Vec<_>>())
}

fn inside(node: &Node, container: &str, script: &str) -> Result<String> {
    Ok(node.show(&["exec", container, "--", "sh", "-ec", script])?.trim().to_owned())
}

fn refused<T>(result: Result<T>, cause: &str) -> Result<()> {
    let refusal = format!("{:#}", result.err().with_context(|| format!("it is not refused with `{cause}`"))?);
    ensure!(refusal.contains(cause) && !refusal.contains(PASSWORD), "`{cause}` is not in: {refusal}");
    eprintln!("refused: {refusal}");
    Ok(())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The backups that `godwit backup list` prints with these arguments.
fn backups(node: &Node, arguments: &str) -> Result<Vec<Value>> {
    godwit(node, &format!("backup list {arguments}"))?["backups"].as_array().cloned().context("no list")
}

/// The state of a container's backups, as a site shows it.
fn status(node: &Node, container: &str) -> Result<Value> {
    Ok(serde_json::from_str::<Value>(&node.get(&format!("/v1/containers/{container}"))?)?["backup"].take())
}

/// Waits until a site knows of a backup whose instant is after this call.
fn await_backup(mesh: &Mesh, node: &Node, container: &str) -> Result<()> {
    let now = u64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_millis())?;
    mesh.until("the schedule takes a backup", 2 * LONG, |_| {
        let status = status(node, container)?;
        ensure!(status["last_ms"].as_u64() > Some(now), "{status}");
        Ok(())
    })
}

/// Gives a site this machine's restic, which on Debian 12 is the oldest that works.
pub fn use_hosts_restic(node: &Node) -> Result<()> {
    node.site().put(
        &std::fs::read("/usr/bin/restic").context("read restic; tests/setup.sh installs it")?,
        "/usr/bin/restic",
    )?;
    node.site().shell("chmod 755 /usr/bin/restic").map(drop)
}

/// Runs restic itself on a directory.
pub fn restic(node: &Node, repository: &str, arguments: &str) -> Result<String> {
    node.site().shell(&format!("RESTIC_PASSWORD={PASSWORD} restic --no-cache -r {repository} {arguments}"))
}

#[test]
fn a_service_is_backed_up_from_another_site_and_restored_in_place() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default()])?;
    let (admin, owner) = (mesh.node(1), mesh.node(2));
    import_busybox(owner)?;
    serve_sftp(admin)?;
    add_sftp_store(admin, admin)?;
    let address = godwit(owner, &format!("deploy --name db -v data:/data -v /unnamed {IDLE}"))?["address"].take();
    let write = |word: &str| inside(owner, "db", &format!("echo {word} | tee /data/f /unnamed/f /f"));
    write("good")?;
    inside(owner, "db", "head -c 20000000 /dev/urandom >/data/large; chown 7:8 /data; chmod 750 /data")?;
    let first = godwit(admin, "backup create db --store nas")?;
    write("bad")?;
    let second = godwit(admin, "backup create db")?;
    ensure!(
        first["added_bytes"].as_u64() > Some(20_000_000) && second["added_bytes"].as_u64() < Some(200_000),
        "{first} {second}"
    );
    let id = text(&first["backup"]["backup"]);
    ensure!(restic(admin, "/srv/nas", &format!("dump {id} /volumes/data/f"))?.trim() == "good");

    ensure!(godwit(admin, "backup verify db --site s2 --timeout 1s")?["site_name"] == "s2");
    refused(godwit(admin, "backup restore db"), "--replace")?;
    let restored = godwit(admin, &format!("backup restore {id} --replace")).map_err(|why| mesh.explained(why))?;
    ensure!(restored["site_name"] == "s2" && restored["containers"][0]["address"] == address, "{restored}");
    let found = inside(admin, "db", "cat /data/f /unnamed/f /f; stat -c %u:%g:%a /data")?;
    ensure!(found == "good\ngood\ngood\n7:8:750", "{found}");
    ensure!(godwit(admin, "update db --backup-every 10s")?["restarts"] == false);
    godwit(owner, &format!("deploy --name aside -v {}:/data {IDLE}", text(&restored["kept_aside"]["data"])))?;
    ensure!(inside(owner, "aside", "cat /data/f")? == "bad");
    ensure!(owner.site().shell(&format!("cat {}/replaced/*/*/*/f", owner.data()))?.trim() == "bad\nbad");

    await_backup(&mesh, admin, "db")?;
    ensure!(admin.show(&["ps"])?.contains(" s old"));
    mesh.until("the owner shows the backup's age", LONG, |_| owner.complains("age_ms"))?;
    ensure!(owner.get("/metrics")?.contains("godwit_backup_age_ms{"));
    godwit(admin, "update db --backup-every off")?;
    shares::scenario(owner, admin)
}

#[test]
fn a_restored_service_stays_its_projects_and_its_former_volume_outlasts_down() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default()])?;
    let node = mesh.node(1);
    let says = |script: &str, expected: &str| crate::alone::says(node, script, expected).map(drop);
    import_busybox(node)?;
    add_store(node, "disk /srv/disk")?;
    refused(add_store(mesh.node(2), "disk /srv/disk"), "for a new repository")?;
    let service = "{ image: busybox, command: [sleep, '100000'], stop_signal: SIGKILL, volumes: [/unnamed] }";
    node.put("/tmp/compose.yaml", format!("name: shop\nservices: {{ db: {service} }}").as_bytes())?;
    says("godwit apply; godwit exec shop-db touch /unnamed/f; godwit backup create shop-db", "")?;
    says("! godwit backup restore shop-db --name shop-db --replace", "is a service of the project")?;
    says("godwit backup restore shop-db --replace", "keeps the replaced volume")?;
    says("godwit update shop-db --backup-every 1h; godwit apply", "unchanged")?;
    says("godwit down; godwit volume list", "CONTAINER shop-db.")?;

    let service = service.replace("/unnamed", "'./conf:/conf:ro'");
    node.put("/tmp/compose.yaml", format!("name: cafe\nservices: {{ web: {service} }}").as_bytes())?;
    says("mkdir conf; touch conf/f; godwit apply; godwit backup create cafe-web", "")?;
    says("godwit backup restore cafe-web --replace; godwit apply; godwit down --volumes", "")?;
    says("godwit volume list", "cafe.web+conf.")
}
