//! Feeds systemd's watchdog, by the datagrams of `sd_notify(3)`, so that systemd restarts a process whose event loop hangs.
//!
//! The process sets the watchdog's limit itself, and the unit only allows that by `NotifyAccess=main`. So the limit follows
//! `deadline_scale`, and systemd does not kill an older release, which feeds no watchdog.
//!
//! Invariant: no child inherits systemd's variables. runc would mount the socket into a container, and wait for its message.

use std::ffi::{OsStr, OsString};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use std::{env, fs, io};

use godwit_os::deadline::scaled;

const SOCKET: &str = "NOTIFY_SOCKET";
/// The unit's `WatchdogSec=`, if it has one.
const LIMIT: &str = "WATCHDOG_USEC";
const VARIABLES: [&str; 3] = [SOCKET, LIMIT, "WATCHDOG_PID"];

/// The longest pause of the event loop. A sync on a worn card takes seconds.
const LOOP_LIMIT: Duration = Duration::from_secs(60);

/// The longest start or stop. A start replays logs, and a stop may write containers' memory to the disk.
const TRANSITION_LIMIT: Duration = Duration::from_secs(30 * 60);

static TAKEN: OnceLock<Vec<(&str, OsString)>> = OnceLock::new();

/// Moves systemd's variables out of the environment. In a process that has a second thread it does nothing, and there is no watchdog.
#[allow(unsafe_code)]
pub fn take_variables() {
    if env::var_os(SOCKET).is_none() || !fs::read_dir("/proc/self/task").is_ok_and(|threads| threads.count() == 1) {
        return;
    }
    TAKEN.get_or_init(|| VARIABLES.into_iter().filter_map(|name| Some((name, env::var_os(name)?))).collect());
    for name in VARIABLES {
        // SAFETY: the process has no other thread that could read the environment.
        unsafe { env::remove_var(name) };
    }
}

/// The variables that a re-execution of this process must get back.
pub fn variables() -> impl Iterator<Item = (&'static str, &'static OsStr)> {
    TAKEN.get().into_iter().flatten().map(|(name, value)| (*name, value.as_os_str()))
}

fn variable(name: &str) -> Option<&'static OsStr> {
    variables().find_map(|(its, value)| (its == name).then_some(value))
}

/// Whether this is the main process of a unit that allows no watchdog. `INVOCATION_ID` cannot tell, because children inherit it.
#[must_use]
pub fn is_missing() -> bool {
    variable(SOCKET).is_none() && env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid.parse() == Ok(std::process::id()))
}

/// Gives the process the time to start or to stop.
pub fn allow_transition() {
    set_limit(scaled(TRANSITION_LIMIT));
}

/// Stops the watchdog, for a process without an event loop.
pub fn disarm() {
    set_limit(Duration::ZERO);
}

/// The watchdog of a running event loop. Dropping it allows the time to stop.
pub struct Watchdog {
    limit: Duration,
    fed: Instant,
}

impl Watchdog {
    /// Sets the event loop's limit.
    pub fn arm() -> Self {
        let configured = variable(LIMIT).and_then(|micros| micros.to_str()?.parse().ok()).map(Duration::from_micros);
        let limit = configured.unwrap_or(scaled(LOOP_LIMIT));
        set_limit(limit);
        Self { limit, fed: Instant::now() }
    }

    /// To be called in each turn of the loop. It sends a datagram four times within the limit.
    pub fn feed(&mut self) {
        if self.fed.elapsed() >= self.limit / 4 {
            set_limit(self.limit);
            self.fed = Instant::now();
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        allow_transition();
    }
}

/// Restarts systemd's timer. Each datagram repeats the limit, in case an earlier one was lost.
fn set_limit(limit: Duration) {
    if let Some(socket) = variable(SOCKET)
        && let Err(error) = send(socket, &format!("{LIMIT}={}\nWATCHDOG=1\n", limit.as_micros()))
    {
        tracing::warn!(%error, "cannot feed systemd's watchdog");
    }
}

fn send(to: &OsStr, message: &str) -> io::Result<()> {
    let address = match to.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(to)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(message.as_bytes(), &address).map(drop)
}
