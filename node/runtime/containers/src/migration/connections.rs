//! Moves a container's [`Connections`] through its checkpoint directory.
//!
//! A helper process reads them at the source. It takes connections apart for a moment, and finishes if the site's process dies.
//! Its standard input holds a lock until then, for which a thaw waits.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::inventory::{ConnectionSurvey, Connections, Obstacle};
use godwit_os::deadline::scaled;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::helpers;
use super::work_dir::WorkDir;
use crate::ErrorKind;
use crate::disk::read_at_most;

const FILE: &str = "connections";

/// The helper takes milliseconds, or up to two seconds if it waits for a retransmission.
const TAKING: Duration = Duration::from_secs(30);

/// Writes the connections of a frozen container to its checkpoint directory, and returns the losses.
pub(crate) async fn take(pid: u32, work_dir: &WorkDir, dir: &Path) -> Result<Vec<Obstacle>, ErrorKind> {
    let reported = async {
        let mut command = tokio::process::Command::from(helpers::take_connections(pid, dir));
        let lock = File::open(work_dir.work())?;
        lock.try_lock()?;
        let mut helper = command.process_group(0).stdin(lock).stdout(Stdio::piped()).spawn()?;
        drop(command);
        let (mut output, mut line) = (BufReader::new(helper.stdout.take().expect("it is piped")), String::new());
        // Its exit would add milliseconds to the downtime.
        tokio::spawn(async move { helper.wait().await });
        match tokio::time::timeout(scaled(TAKING), output.read_line(&mut line)).await?? {
            0 => Err(io::Error::other("the helper process failed")),
            _ => Ok(serde_json::from_str(&line)?),
        }
    };
    reported.await.map_err(ErrorKind::io("write the container's connections to", dir))
}

/// Waits for a helper that still reads the container's connections, as after a restart of the site's process. Blocks.
pub(crate) fn await_helper(work_dir: &WorkDir) {
    let (Ok(lock), until) = (File::open(work_dir.work()), Instant::now() + scaled(TAKING)) else { return };
    while lock.try_lock_shared().is_err() {
        if Instant::now() > until {
            return tracing::error!("resuming a container while its unaccepted and closed connections are being read");
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// The helper process of `take`.
pub fn run_helper(pid: u32, dir: &Path) -> Result<(), ErrorKind> {
    let ((connections, losses), path) = (ConnectionSurvey::of(&Tree::of(pid)?)?.take(), dir.join(FILE));
    let written = std::fs::write(&path, connections.to_bytes());
    written
        .and_then(|()| writeln!(io::stdout(), "{}", serde_json::to_string(&losses)?))
        .map_err(ErrorKind::io("write", &path))
}

/// Rebuilds the connections of a checkpoint directory, if it has any, in the restored container. Blocks.
pub(crate) fn rebuild(pid: u32, dir: &Path) -> Result<(), ErrorKind> {
    let path = dir.join(FILE);
    let encoded = match read_at_most(&path, Connections::BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(ErrorKind::io("read", &path))?,
    };
    Connections::apply(&encoded, &Tree::of(pid)?).map_err(ErrorKind::Repair)
}
