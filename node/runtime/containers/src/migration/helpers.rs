//! Commands for the helper processes: the holder of a dump, the guard of missing pages and the relay, which outlive the site's
//! process, and the allocator of tmpfs pages. Each is a hidden subcommand of this program.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

pub use godwit_checkpoint::pages::guard;
use godwit_checkpoint::pages::guard_at;
use godwit_os::deadline::scaled;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A guard listens within milliseconds; on a machine that is busy with everything else, within seconds.
const STARTING: Duration = Duration::from_secs(10);

/// This program, also when its file was replaced by a newer one.
const SELF: &str = "/proc/self/exe";

/// Holds one dump: see [`godwit_checkpoint::criu::holder`].
pub const HOLD: &str = "hold-dump";

/// Guards one restore's missing pages: see [`godwit_checkpoint::pages::guard`].
pub const GUARD: &str = "guard-pages";

/// Allocates the pages of an arriving container's tmpfs files.
pub const ALLOCATE: &str = "allocate-pages";

/// A command that allocates pages, as requested on its standard input.
pub(super) fn allocate() -> Command {
    helper(ALLOCATE)
}

/// Reads a frozen container's connections that have no descriptor.
pub const TAKE_CONNECTIONS: &str = "take-connections";

/// A command that writes those connections to a checkpoint directory.
pub(super) fn take_connections(pid: u32, dir: &Path) -> Command {
    let mut command = helper(TAKE_CONNECTIONS);
    command.arg(pid.to_string()).arg(dir);
    command
}

/// A command that holds a dump, listening at `socket`.
#[must_use]
pub fn hold(socket: &Path) -> Command {
    let mut command = helper(HOLD);
    command.arg(socket);
    command
}

/// A command that guards pages, as the configuration says; its times count in whole seconds.
#[must_use]
pub fn guard(config: &guard::Config) -> Command {
    let mut command = helper(GUARD);
    command.arg(&config.control).arg(&config.lost);
    command.args([config.restore, config.patience].map(|time| time.as_secs().to_string()));
    if let Some(criu) = &config.criu {
        command.arg("--criu").arg(criu);
    }
    command
}

/// Starts a guard, and waits until it listens.
pub(super) fn start_guard(config: &guard::Config) -> io::Result<()> {
    let mut child = guard(config).spawn()?;
    let until = Instant::now() + scaled(STARTING);
    // The one before may not be quite dead.
    while guard_at(&config.control) != Some(child.id()) {
        if let Some(status) = child.try_wait()? {
            return Err(io::Error::other(format!("it exited: {status}")));
        }
        if Instant::now() > until {
            child.kill()?;
            child.wait()?;
            return Err(io::ErrorKind::TimedOut.into());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    let reap = move || drop(child.wait());
    std::thread::Builder::new().name("guard".into()).spawn(reap).map(drop)
}

/// Answers the site's ports over IPv6: see [`godwit_dataplane::relay`].
pub const RELAY: &str = "relay-ports";

/// Starts the relay, with its control socket as its standard input. It reports through that alone.
pub fn start_relay(control: UnixListener) -> io::Result<()> {
    let mut child = helper(RELAY).stdin(OwnedFd::from(control)).stderr(Stdio::null()).current_dir("/").spawn()?;
    std::thread::Builder::new().name("relay".into()).spawn(move || drop(child.wait())).map(drop)
}

/// The relay's process. Unlike the other helpers it heeds SIGTERM, so that it delays no shutdown.
pub fn run_relay() -> io::Result<()> {
    let _ = nix::unistd::setsid();
    let files = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
    let control = io::stdin().as_fd().try_clone_to_owned()?;
    // The socket must close when the relay stops listening, before this process has ended.
    nix::unistd::dup2_stdin(std::fs::File::open("/dev/null")?)?;
    godwit_dataplane::relay::run(control.into())
}

/// Names this process for `ps` and systemd's messages. The kernel names it `exe`, after `SELF`.
pub fn take_name(name: &CStr) {
    let _ = nix::sys::prctl::set_name(name);
}

/// Its errors go where the site's go; nothing else comes from it.
fn helper(name: &str) -> Command {
    let mut command = Command::new(SELF);
    command.env(godwit_os::deadline::VARIABLE, godwit_os::deadline::scale().to_string());
    command.arg(name).stdin(Stdio::null()).stdout(Stdio::null());
    command
}
