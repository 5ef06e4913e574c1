//! Both ends of a manual migration between two containers of one engine:
//!
//! ```sh
//! move target HANDOFF           # listens for the runtime, restores what `source` dumps into HANDOFF
//! move source PID BUNDLE HANDOFF
//! move cancel HANDOFF           # listens, and cancels the restore
//! ```

use std::fs;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use godwit_checkpoint::criu::{Criu, Dump};
use godwit_oci::external::left_out;
use godwit_oci::link::{Link, RuntimeStatus, SiteCommand};
use godwit_oci::{NAMESPACES, SOCKET};
use godwit_os::file::WriteOptions;
use oci_spec::runtime::Spec;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["target", handoff] => target(Path::new(handoff)),
        ["source", pid, bundle, handoff] => source(pid.parse()?, Path::new(bundle), Path::new(handoff)),
        ["cancel", handoff] => cancel(Path::new(handoff)),
        _ => bail!("move target HANDOFF | move source PID BUNDLE HANDOFF | move cancel HANDOFF"),
    }
}

fn dirs(handoff: &Path) -> Result<(PathBuf, PathBuf)> {
    let (images, work) = (handoff.join("images"), handoff.join("work"));
    fs::create_dir_all(&images)?;
    fs::create_dir_all(&work)?;
    Ok((images, work))
}

fn cancel(handoff: &Path) -> Result<()> {
    let mut runtime = answer(handoff)?;
    println!("{:?}", runtime.hear::<RuntimeStatus>(None)?);
    runtime.say(&SiteCommand::Cancel)?;
    println!("{:?}", runtime.hear::<RuntimeStatus>(None)?);
    Ok(())
}

fn answer(handoff: &Path) -> Result<Link> {
    let path = handoff.join(SOCKET);
    Ok(Link::new(UnixListener::bind(&path)?.accept()?.0, &path))
}

fn target(handoff: &Path) -> Result<()> {
    let (images, work) = dirs(handoff)?;
    let mut runtime = answer(handoff)?;
    println!("{:?}", runtime.hear::<RuntimeStatus>(None)?);
    let stdio = handoff.join("stdio");
    while !stdio.exists() {
        std::thread::sleep(Duration::from_millis(10));
    }
    runtime.say(&SiteCommand::Expect { stdio: serde_json::from_slice(&fs::read(stdio)?)?, work, lazy: false })?;
    println!("{:?}", runtime.hear::<RuntimeStatus>(None)?);
    fs::write(handoff.join("ready"), "")?;
    while !handoff.join("frozen").exists() {
        std::thread::sleep(Duration::from_millis(1));
    }
    let began = Instant::now();
    runtime.say(&SiteCommand::Restore { images })?;
    let said = runtime.hear::<RuntimeStatus>(None)?;
    println!("{said:?} after {:?}", began.elapsed());
    ensure!(matches!(said, RuntimeStatus::Held { .. }), "not held");
    runtime.say(&SiteCommand::Release)?;
    println!("{:?} after {:?}", runtime.hear::<RuntimeStatus>(None)?, began.elapsed());
    Ok(())
}

fn source(pid: u32, bundle: &Path, handoff: &Path) -> Result<()> {
    let (images, work) = dirs(handoff)?;
    let spec = Spec::load(bundle.join("config.json"))?;
    let fd = |n: u32| fs::read_link(format!("/proc/{pid}/fd/{n}")).map(|path| path.display().to_string());
    godwit_os::file::write(
        &handoff.join("stdio"),
        serde_json::to_vec(&[fd(0)?, fd(1)?, fd(2)?])?,
        WriteOptions::ATOMIC,
    )?;
    while !handoff.join("ready").exists() {
        std::thread::sleep(Duration::from_millis(1));
    }
    let (external, skipped) = left_out(pid, &spec)?;
    let dump = Dump { pid, images, work, lazy: false, external, skipped, ghost_limit: 1 << 20 };
    // CRIU also joins the IPC namespace: this example assumes a container without System V objects.
    let worker = Criu::at("criu").in_namespaces(NAMESPACES.map(|name| format!("/proc/{pid}/ns/{name}"))).dumper()?;
    let began = Instant::now();
    let held = worker.dump(&dump, began + Duration::from_secs(10)).context("dump")?;
    println!("held after {:?}", began.elapsed());
    held.commit(Instant::now() + Duration::from_secs(10))?;
    println!("ended after {:?}", began.elapsed());
    fs::write(handoff.join("frozen"), "")?;
    Ok(())
}
