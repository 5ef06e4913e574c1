//! Starts conmon, which monitors one container: it calls our OCI runtime to create or restore it, writes its log, and records its
//! exit code. Conmon outlives this process.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use godwit_checkpoint::supervisor::is_supervisor;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::logs::rotation;
use crate::{ErrorKind, oci_runtime};

/// The pipe on which it answers is its third descriptor: the first ones it closes.
const START: &str = r#"exec 3>&1 >/dev/null; exec "$@""#;

/// Longer than what runc says when something goes wrong.
const ANSWER_MAX: u64 = 64 << 10;

/// In the container's directory, by conmon and runc: its first process, once there is one that runs.
pub const PID: &str = "pid";
/// How it ended.
pub const EXIT: &str = "exit";
/// Exists if the kernel has killed one of its processes for lack of memory.
pub const OOM: &str = "oom";
/// What it has written.
pub const LOG: &str = "log";
/// Conmon itself.
const OWN_PID: &str = "conmon.pid";

#[derive(Deserialize)]
struct Answer {
    pid: i64,
    #[serde(default)]
    message: String,
}

/// A conmon that has been started.
pub struct Conmon {
    process: Child,
    own_pid: PathBuf,
}

impl Conmon {
    /// Starts one for the container of this directory, which holds its `config.json`; `records` is where runc keeps what it
    /// knows. The container is created, or, if it `waits`, restored when its images are here.
    ///
    /// # Errors
    /// [`ErrorKind::Program`] if one of the programs is not there.
    pub fn start(id: &str, directory: &Path, records: &Path, waits: bool) -> Result<Self, ErrorKind> {
        let missing = |program, reason: String| ErrorKind::Program { program, reason };
        let runtime =
            oci_runtime::program().ok_or_else(|| missing(oci_runtime::PROGRAM, "it is not installed".into()))?;
        if let Err(error) = rotation::begin(&directory.join(LOG)) {
            tracing::warn!(container = id, %error, "cannot rotate the container's log");
        }
        let mut command = Command::new("sh");
        command.args(["-c", START, "sh", "conmon", "--full-attach", "--cid", id, "--cuuid", id, "--runtime"]);
        command.arg(runtime).arg("--runtime-arg=--root").arg(format!("--runtime-arg={}", records.display()));
        command.arg("--bundle").arg(directory).arg("--persist-dir").arg(directory);
        command
            .arg("--container-pidfile")
            .arg(directory.join(PID))
            .arg("--conmon-pidfile")
            .arg(directory.join(OWN_PID));
        command
            .arg("--log-path")
            .arg(format!("k8s-file:{}", directory.join(LOG).display()))
            .args(["--log-size-max", &rotation::FILE_MAX.to_string()]);
        if waits {
            command.arg("--restore").arg(directory);
        }
        // Conmon also creates `OOM` in its working directory.
        command.current_dir(directory);
        command.env("_OCI_SYNCPIPE", "3").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let process = command.spawn().map_err(|error| missing("conmon", error.to_string()))?;
        Ok(Self { process, own_pid: directory.join(OWN_PID) })
    }

    /// Waits until the container is created or runs; its first process.
    ///
    /// # Errors
    /// [`ErrorKind::Runtime`] with runc's reason.
    pub async fn answer(mut self) -> Result<u32, ErrorKind> {
        let refused = |reason: String| ErrorKind::Runtime { reason };
        let mut line = String::new();
        if let Some(pipe) = self.process.stdout.take() {
            let read = BufReader::new(pipe.take(ANSWER_MAX)).read_line(&mut line).await;
            read.map_err(|error| refused(format!("conmon: {error}")))?;
        }
        // What was started ends at once; conmon itself lives on in another process.
        let _ = self.process.wait().await;
        match serde_json::from_str(&line) {
            Ok(Answer { pid, message }) => {
                let pid = u32::try_from(pid).map_err(|_| refused(message))?;
                if let Err(error) = leave_service(&self.own_pid) {
                    tracing::warn!(%error, "conmon stays in the cgroup of godwit's service");
                }
                Ok(pid)
            }
            Err(_) => {
                let mut stderr = String::new();
                if let Some(errors) = self.process.stderr.take() {
                    let _ = errors.take(ANSWER_MAX).read_to_string(&mut stderr).await;
                }
                Err(refused(format!("conmon failed to start the container: {}", stderr.trim())))
            }
        }
    }
}

/// The cgroups for conmon, in the hierarchies by which systemd tracks a service: that of version 2, alone or beside version
/// 1, and its own of version 1.
pub fn cgroups() -> impl Iterator<Item = PathBuf> {
    let roots = ["", "unified", "systemd"].map(|name| Path::new("/sys/fs/cgroup").join(name));
    roots.into_iter().filter(|root| root.join("cgroup.procs").exists()).map(|root| root.join("godwit/conmon"))
}

/// Moves conmon, and a baseline's supervisor among its children, out of the cgroup of godwit's systemd service. They outlive godwit,
/// and systemd would report them as left-over processes at each restart.
fn leave_service(own_pid: &Path) -> std::io::Result<()> {
    if !crate::systemd::runs_this_process() {
        return Ok(());
    }
    let pid = std::fs::read_to_string(own_pid)?.trim().to_owned();
    let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let supervisors = children.split_whitespace().filter(|child| child.parse().is_ok_and(is_supervisor));
    let pids = Vec::from_iter(supervisors.chain([pid.as_str()]));
    cgroups().try_for_each(|cgroup| {
        std::fs::create_dir_all(&cgroup)?;
        pids.iter().try_for_each(|pid| std::fs::write(cgroup.join("cgroup.procs"), pid))
    })
}

/// Whether the directory's conmon runs. After a reboot another process may have its number, even another conmon.
pub fn runs(directory: &Path) -> bool {
    let Ok(pid) = std::fs::read_to_string(directory.join(OWN_PID)) else { return false };
    let line = std::fs::read(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default();
    line.split(|byte| *byte == 0).any(|argument| Some(OsStr::from_bytes(argument)) == directory.file_name())
}

/// Until the directory's conmon has ended, as it does when its container has; not longer than `most`.
pub async fn ended(directory: &Path, most: Duration) -> bool {
    let ended = async {
        while runs(directory) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(most, ended).await.is_ok()
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_process_that_was_given_the_number_of_a_conmon_is_not_taken_for_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut conmon = std::process::Command::new("sh");
        conmon.args(["-c", "echo; read go", "conmon", "--cid", "ours"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut conmon = conmon.spawn().unwrap();
        // A process that has only just begun has no arguments yet.
        conmon.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let [ours, others] = ["ours", "others"].map(|id| {
            let directory = dir.path().join(id);
            std::fs::create_dir(&directory).unwrap();
            std::fs::write(directory.join(OWN_PID), conmon.id().to_string()).unwrap();
            directory
        });
        assert!(runs(&ours) && !runs(&others));
        conmon.wait().unwrap();
        assert!(!runs(&ours));
    }
}
