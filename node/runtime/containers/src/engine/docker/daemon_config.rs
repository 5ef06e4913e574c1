//! Edits Docker's `daemon.json` to register our OCI runtime and enable `live-restore`, and makes Docker reload it.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use godwit_os::file::{PendingFile, WriteOptions};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::{RUNTIME, Unfit};
use crate::ErrorKind;
pub use crate::oci_runtime::INSTALL;
pub use crate::oci_runtime::{PROGRAM, program};

/// Docker's configuration, where its packages look for it.
pub const DAEMON_FILE: &str = "/etc/docker/daemon.json";

/// Where a running daemon says which process it is.
const PID_FILES: [&str; 2] = ["/run/docker.pid", "/var/run/docker.pid"];

/// The setting by which containers outlive the daemon.
const LIVE_RESTORE: &str = "live-restore";

/// The settings that hold addresses.
const ADDRESSES: [&str; 3] = ["dns", "host-gateway-ip", "host-gateway-ips"];

/// What was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registered {
    /// All of it was there.
    Already,
    /// The daemon has read the change.
    Reloaded,
    /// No daemon runs that could read it now.
    AtRestart,
    /// The daemon runs, and was not told: a reload would spoil its name servers until it restarts.
    NeedsRestart,
}

/// What the running daemon has said of itself. The default stands for none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Running {
    pub unfit: Option<Unfit>,
    /// Whether it ends its containers with itself, and could be told not to.
    pub lacks_live_restore: bool,
    pub knows_runtime: bool,
    /// Whether a reload empties the addresses in its settings, as that of Docker 29.0 to 29.2 does.
    pub reload_loses_addresses: bool,
}

impl Running {
    /// Whether a reload would give new containers "invalid IP" as a name server or as `host-gateway`.
    fn is_hurt_by_reload(self, settings: &Value) -> bool {
        let arguments = || fs::read(format!("/proc/{}/cmdline", pid()?)).ok();
        self.reload_loses_addresses && has_addresses(settings, &arguments().unwrap_or_default())
    }
}

/// Whether the daemon has one of [`ADDRESSES`] in its file, or among its arguments, which NUL separates.
fn has_addresses(settings: &Value, arguments: &[u8]) -> bool {
    let arguments = String::from_utf8_lossy(arguments);
    let is_flag = |key: &str| arguments.split(['\0', '=']).any(|argument| argument.strip_prefix("--") == Some(key));
    ADDRESSES.into_iter().any(|key| settings.get(key).is_some() || is_flag(key))
}

/// Writes into Docker's configuration what moving containers takes, keeps all else that is there, and tells the daemon.
/// Containers are to outlive the daemon, unless something else is said there.
///
/// # Errors
/// [`ErrorKind::Io`]; [`ErrorKind::Unsupported`] if the file is not what Docker reads. It is unchanged then.
pub fn register(daemon: &Path, program: &Path, running: Running) -> Result<Registered, ErrorKind> {
    let before = read(daemon)?;
    let after = with(&before, program, running.lacks_live_restore).ok_or_else(|| {
        ErrorKind::Unsupported(format!("{} is not a JSON object whose `runtimes` is an object", daemon.display()))
    })?;
    let needs_restart = running.is_hurt_by_reload(&before);
    if after == before {
        return Ok(if needs_restart && !running.knows_runtime {
            Registered::NeedsRestart
        } else {
            Registered::Already
        });
    }
    write(daemon, &after).map_err(ErrorKind::io("write", daemon))?;
    if after.get(LIVE_RESTORE) != before.get(LIVE_RESTORE) {
        File::create(marker(daemon)).map_err(ErrorKind::io("create", &marker(daemon)))?;
    }
    if needs_restart {
        return Ok(Registered::NeedsRestart);
    }
    Ok(if reload() { Registered::Reloaded } else { Registered::AtRestart })
}

/// Takes out of Docker's configuration what [`register`] put there, and tells the daemon if that does it no harm. A file that is then
/// empty is removed.
///
/// # Errors
/// As [`register`].
pub fn unregister(daemon: &Path, running: Running) -> Result<(), ErrorKind> {
    let before = read(daemon)?;
    let after = without(&before, fs::remove_file(marker(daemon)).is_ok());
    if after == before {
        return Ok(());
    }
    let changed = if after == json!({}) { fs::remove_file(daemon) } else { write(daemon, &after) };
    changed.map_err(ErrorKind::io("write", daemon))?;
    if !running.is_hurt_by_reload(&before) {
        reload();
    }
    Ok(())
}

/// Exists if Godwit switched `live-restore` on, and not the operator. The file itself can hold no comment.
fn marker(daemon: &Path) -> PathBuf {
    daemon.with_file_name("godwit-added-live-restore")
}

fn read(daemon: &Path) -> Result<Value, ErrorKind> {
    match fs::read(daemon) {
        Ok(text) => serde_json::from_slice(&text).map_err(|error| {
            ErrorKind::Unsupported(format!("{} is not valid: {error}; correct it first", daemon.display()))
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(json!({})),
        Err(error) => Err(ErrorKind::io("read", daemon)(error)),
    }
}

/// The same configuration, without our runtime.
fn without(before: &Value, added_live_restore: bool) -> Value {
    let mut after = before.clone();
    let Some(map) = after.as_object_mut() else { return after };
    if added_live_restore {
        map.remove(LIVE_RESTORE);
    }
    if let Some(runtimes) = map.get_mut("runtimes").and_then(Value::as_object_mut)
        && runtimes.remove(RUNTIME).is_some()
        && runtimes.is_empty()
    {
        map.remove("runtimes");
    }
    after
}

/// The same configuration, with our runtime.
fn with(before: &Value, program: &Path, live_restore: bool) -> Option<Value> {
    let mut after = before.clone();
    let map = after.as_object_mut()?;
    if live_restore {
        map.entry(LIVE_RESTORE).or_insert(json!(true));
    }
    let runtimes = map.entry("runtimes").or_insert_with(|| json!({})).as_object_mut()?;
    runtimes.insert(RUNTIME.into(), json!({ "path": program }));
    Some(after)
}

fn write(daemon: &Path, content: &Value) -> std::io::Result<()> {
    if let Some(directory) = daemon.parent() {
        fs::create_dir_all(directory)?;
    }
    let pending = PendingFile::create(daemon, WriteOptions::DURABLE)?;
    if let Ok(known) = fs::metadata(daemon) {
        pending.file().set_permissions(known.permissions())?;
    }
    writeln!(pending.file(), "{}", serde_json::to_string_pretty(content)?)?;
    pending.commit()?;
    Ok(())
}

/// Whether there is a daemon, which reads its configuration again.
fn reload() -> bool {
    pid().is_some_and(|pid| kill(Pid::from_raw(pid), Signal::SIGHUP).is_ok())
}

fn pid() -> Option<i32> {
    PID_FILES.iter().find_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: &str = "/opt/godwit-runtime";

    #[test]
    fn what_an_operator_has_configured_stays() {
        let before = json!({
            "data-root": "/srv/docker",
            "runtimes": { "kata": { "path": "/usr/bin/kata" }, "godwit": { "path": "/old" } },
        });
        let after = with(&before, Path::new(OURS), false).unwrap();
        let expected = json!({
            "data-root": "/srv/docker",
            "runtimes": { "kata": { "path": "/usr/bin/kata" }, "godwit": { "path": OURS } },
        });
        assert_eq!(after, expected);
        assert_eq!(with(&after, Path::new(OURS), false), Some(after.clone()), "once is enough");
    }

    #[test]
    fn containers_are_to_outlive_the_engine_unless_an_operator_has_said_otherwise() {
        let said = |before: Value| with(&before, Path::new(OURS), true).unwrap()["live-restore"].clone();
        assert_eq!(said(json!({})), json!(true));
        assert_eq!(said(json!({ "live-restore": false })), json!(false));
    }

    #[test]
    fn a_file_that_docker_would_not_read_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let daemon = directory.path().join("daemon.json");
        for text in ["{", "[]", r#"{"runtimes": 7}"#] {
            fs::write(&daemon, text).unwrap();
            assert!(matches!(register(&daemon, Path::new(OURS), Running::default()), Err(ErrorKind::Unsupported(_))));
            assert_eq!(fs::read_to_string(&daemon).unwrap(), text);
        }
    }

    #[test]
    fn a_docker_whose_reload_would_lose_its_name_servers_is_to_be_restarted_until_it_knows_the_runtime() {
        let directory = tempfile::tempdir().unwrap();
        let daemon = directory.path().join("daemon.json");
        fs::write(&daemon, r#"{"dns": ["192.0.2.53"]}"#).unwrap();
        let outcomes = [false, false, true].map(|knows_runtime| {
            let running = Running { knows_runtime, reload_loses_addresses: true, ..Running::default() };
            register(&daemon, Path::new(OURS), running).unwrap()
        });
        assert_eq!(outcomes, [Registered::NeedsRestart, Registered::NeedsRestart, Registered::Already]);
        assert!(has_addresses(&json!({}), b"dockerd\0--dns=192.0.2.53\0"));
        assert!(!has_addresses(&json!({ "dns-search": [] }), b"dockerd\0--dns-opt\0ndots:1\0"));
    }

    #[test]
    fn what_was_added_can_be_taken_out_again() {
        let kata = json!({ "live-restore": true, "runtimes": { "kata": { "path": "/usr/bin/kata" } } });
        for (before, added_live_restore) in [(json!({}), true), (kata, false)] {
            assert_eq!(without(&with(&before, Path::new(OURS), true).unwrap(), added_live_restore), before);
        }
    }
}
