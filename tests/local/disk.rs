//! Set-aside data is listed, fetched and removed from any site of its operator, and collected only by its setting. `godwit df`
//! and the metrics show it, and the log of a site without systemd is rotated.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, Node};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

const EVICTED: &str = "evicted-db.0123456789ab.1";

/// Leaves what a takeover, a restore and a damaged file leave, with dates that are decades old.
fn set_aside(data: &Path) -> Result<()> {
    for (item, file) in [
        ("engine/evicted/db.0123456789ab.1", "1-volume-data/rows"),
        ("replaced/2", "ab/layer/f"),
        ("aside/3", "api.pem"),
    ] {
        let path = data.join(item).join(file);
        fs::create_dir_all(path.parent().context("no parent")?)?;
        fs::write(path, vec![7; 1 << 20])?;
        File::open(data.join(item))?.set_modified(UNIX_EPOCH)?;
    }
    Ok(())
}

fn is_refused(answer: Result<String>, reason: &str) -> Result<()> {
    let said = format!("{:#}", answer.err().with_context(|| format!("it was not refused with `{reason}`"))?);
    ensure!(said.contains(reason), "{said}");
    Ok(())
}

fn a_fetch_that_fails_leaves_nothing(at: &Node, huge: &Path) -> Result<()> {
    let fetch = || -> Result<Command> {
        let mut command = at.godwit()?;
        command.args(["--api", &at.socket(), "aside", "fetch", "replaced-2"]);
        Ok(command)
    };
    let said = fetch()?.stdout(File::create("/dev/full")?).output()?.stderr;
    ensure!(String::from_utf8(said)?.contains("name a file on another disk"));

    File::create(huge)?.set_len(1 << 36)?;
    let to = tempfile::tempdir()?;
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        let mut fetching = fetch()?.arg("-o").arg(to.path().join("huge.tgz")).spawn()?;
        let begun = until("the archive has begun", LONG, || {
            ensure!(fs::read_dir(&to)?.next().context("no file")??.metadata()?.len() > 0, "it is empty");
            Ok(())
        });
        kill(Pid::from_raw(fetching.id().try_into()?), signal)?;
        ensure!(!fetching.wait()?.success() && fs::read_dir(&to)?.count() == 0, "{signal} has left a file");
        begun?;
    }
    Ok(fs::remove_file(huge)?)
}

fn items(at: &Node) -> Result<Vec<Value>> {
    at.ask::<Value>(&["aside", "list", "--site", "n2"])?["items"].as_array().cloned().context("no items")
}

#[test]
fn set_aside_data_is_fetched_and_removed_from_any_site_and_never_expires() -> Result<()> {
    let mesh = crate::operators::mesh("set-aside", &[&["--no-vote"], &["--independent", "--no-vote"]])?;
    let [admin, keeper, stranger] = [1, 2, 3].map(|number| mesh.node(number));
    let data = Path::new(&keeper.data()).to_owned();
    set_aside(&data)?;
    keeper.complains("godwit aside list")?;
    let listed = items(admin)?;
    ensure!(listed.len() == 3 && listed.iter().all(|item| item["collected_in_ms"].is_null()));
    ensure!(admin.show(&["aside", "list", "--site", "n2"])?.contains(EVICTED));

    let usage: Value = admin.ask(&["df", "--site", "n2"])?;
    let mb = |part: &str| usage["parts"][part].as_u64().map(|bytes| bytes >> 20);
    ensure!(mb("set_aside") == Some(3) && mb("reserve") == Some(8) && usage["parts"]["ledger"] != 0, "{usage}");
    ensure!(usage["data"]["free_bytes"].as_u64() > Some(0) && keeper.show(&["df"])?.contains("set aside"), "{usage}");
    let metrics = keeper.get("/metrics")?;
    ensure!(metrics.contains("godwit_disk_used_bytes{part=\"set_aside\"} 31"), "{metrics}");
    ensure!(metrics.contains("godwit_disk_free_bytes{disk=\"data\"}"), "{metrics}");

    let archive = admin.path("fetched.tar");
    let fetch = |at: &Node, what: &[&str]| {
        at.say(&[&["aside", "fetch", "--site", "n2", "--force", "-o", archive.as_str()], what].concat())
    };
    fetch(admin, &[EVICTED, "1-volume-data"])?;
    ensure!(run(admin.command("tar").args(["-xOf", &archive, "rows"]))?.len() == 1 << 20);
    is_refused(fetch(admin, &[EVICTED, "../../../../ledger"]), "No such file")?;
    is_refused(fetch(admin, &["damaged-3"]), "passwords or keys")?;
    fetch(keeper, &["damaged-3"])?;
    is_refused(fetch(admin, &[EVICTED, "1-volume-data/rows"]), "name its directory")?;
    a_fetch_that_fails_leaves_nothing(keeper, &data.join("replaced/2/huge"))?;

    ensure!(items(stranger)?.is_empty(), "another operator sees the site's data");
    is_refused(fetch(stranger, &[EVICTED]), "no set-aside data")?;
    is_refused(stranger.say(&["aside", "rm", "--site", "n2", EVICTED]), "no set-aside data")?;
    is_refused(stranger.say(&["df", "--site", "n2"]), "own operators")?;

    is_refused(admin.say(&["aside", "rm", "--site", "n2", "absent", "replaced-2"]), "`absent`")?;
    ensure!(!data.join("replaced/2").exists());
    // The settings file of a site of 0.4.0 has this setting.
    keeper.stop()?;
    keeper.run_with(vec!["--set".to_owned(), "set_aside_keep_s=1".to_owned()]);
    keeper.start()?;
    let kept = mesh.until("the site answers", LONG, |_| items(admin))?;
    ensure!(kept.len() == 2 && kept.iter().all(|item| item["collected_in_ms"].is_null()), "{kept:?}");
    let record: Vec<Value> = admin.ask(&["aside", "log", "--site", "n2"])?;
    ensure!(record.len() == 1 && record[0]["user"].is_string() && record[0]["id"] == "replaced-2", "{record:?}");
    rotates_its_log(&mesh, keeper, &data)
}

/// Runs a site as `godwit up` does without systemd, with a full log.
fn rotates_its_log(mesh: &Mesh, node: &Node, data: &Path) -> Result<()> {
    node.stop()?;
    let (log, full) = (data.join("godwit.log"), 9 << 20);
    let file = File::options().create(true).append(true).open(&log)?;
    file.set_len(full)?;
    let mut command = node.godwit()?;
    command.args(["--config", &node.config(), "run"]);
    let mut site = command.stdout(file.try_clone()?).stderr(file).spawn()?;
    let rotated = until("the site logs to a new file", LONG, || {
        ensure!(
            fs::metadata(data.join("godwit.log.1"))?.len() == full && (1..full).contains(&fs::metadata(&log)?.len())
        );
        Ok(())
    });
    site.kill()?;
    site.wait()?;
    rotated.map_err(|why| mesh.explained(why))
}
