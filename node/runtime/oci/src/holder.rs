//! The holder: the init process of `runc create`, which keeps a container's namespaces, cgroups and mounts until the
//! restore.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::Tree;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::arguments::CreateArgs;
use crate::external::{ContainerView, Unseen};
use crate::quota::Lifted;

/// The longest wait for a killed holder, which exits within milliseconds.
const EXITING: Duration = Duration::from_secs(2);

/// A failure of `runc create`.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// runc cannot be started, or its pid file cannot be read.
    #[error("{0}")]
    Io(&'static str, #[source] io::Error),
    /// runc exited with an error, and wrote the reason to the engine's log.
    #[error("runc create: {0}")]
    Refused(std::process::ExitStatus),
    /// runc's pid file holds no valid pid.
    #[error("runc wrote no process id to {0}")]
    NoPid(PathBuf),
}

/// A container that runc has created and not started, deleted again unless it is handed over.
#[derive(Debug)]
pub struct Holder {
    args: CreateArgs,
    /// The host pid of the holder process.
    pub pid: i32,
    handed_over: bool,
    /// The container's limits that are lifted for the restore.
    cpu: Option<Lifted>,
    memory: Vec<Lifted>,
}

impl Holder {
    /// Has runc create the container, with this process's standard streams.
    ///
    /// # Errors
    /// [`Error`] if runc fails or reports no pid.
    pub fn create(args: &CreateArgs) -> Result<Self, Error> {
        // Use a separate pid file: the engine's must name the process whose exit the engine waits for.
        let pid_file = args.bundle.join("godwit-holder.pid");
        let status = Command::new("runc")
            .args(&args.globals)
            .arg("create")
            .args(["--bundle".as_ref(), args.bundle.as_os_str(), "--pid-file".as_ref(), pid_file.as_os_str()])
            .arg(&args.id)
            .status()
            .map_err(|error| Error::Io("start runc", error))?;
        if !status.success() {
            return Err(Error::Refused(status));
        }
        let text = fs::read_to_string(&pid_file).map_err(|error| Error::Io("read runc's process id", error))?;
        let mut holder = Self::known(args, 0);
        holder.pid = text.trim().parse().ok().filter(|pid| *pid > 0).ok_or(Error::NoPid(pid_file))?;
        Ok(holder)
    }

    /// Takes ownership of a holder that another process of this runtime has [entrusted](Self::entrust) to this one.
    #[must_use]
    pub fn known(args: &CreateArgs, pid: i32) -> Self {
        Self { args: args.clone(), pid, handed_over: false, cpu: None, memory: Vec::new() }
    }

    /// Lifts the container's limits on CPU time and memory, until [`Self::hand_over`].
    pub(crate) fn lift_limits(&mut self) -> Result<(), Unseen> {
        let container = ContainerView::by(self.pid)?;
        (self.cpu, self.memory) = (Lifted::of(&container), Lifted::of_memory(&container));
        Ok(())
    }

    /// Leaves the holder to another process of this runtime, without deleting the container.
    pub fn entrust(mut self) {
        self.handed_over = true;
    }

    /// Kills the holder process but keeps the container, once the restored init process has replaced the holder.
    pub fn hand_over(&mut self) {
        self.handed_over = true;
        let holder = Tree::of(self.pid.unsigned_abs());
        // The holder may already have exited.
        let _ = kill(Pid::from_raw(self.pid), Signal::SIGKILL);
        // The lower limit would have the kernel kill a restored process for the holder's memory.
        let _ = holder.and_then(|holder| holder.wait(Instant::now() + EXITING));
        (self.cpu, self.memory) = (None, Vec::new());
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        if self.handed_over {
            return;
        }
        let delete = Command::new("runc")
            .args(&self.args.globals)
            .args(["delete", "--force", &self.args.id])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        // Ignore a failure: the engine cleans up when it removes the container.
        drop(delete);
    }
}
