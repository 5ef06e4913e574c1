//! Runs the program `restic`, 0.14 or newer, on one store, and explains its failures.
//!
//! restic waits for a silent server without end, and retries a refusing one for a quarter of an hour, so each run is watched.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::BackupStore;
use godwit_config::storage::layout::{BACKUP_CACHE, UPLOADS};
use godwit_containers::disk::free_bytes;
use godwit_os::deadline::scaled;
use godwit_os::file::WriteOptions;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, sethostname};
use parking_lot::Mutex;
use serde::Deserialize;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::oneshot;
use tokio::time::{interval, sleep, timeout};

use super::location::Location;
use super::locks::SeenLocks;
use super::own_disk::{is_on_own_disk, not_mounted};
use super::{Backups, Progress, local};
use crate::context::SiteContext;

/// A run has stalled if for this long it moves fewer bytes, and computes for fewer clock ticks, than the two below.
const STALL: Duration = Duration::from_secs(60);
const STALL_BYTES: u64 = 128 << 10;
const STALL_TICKS: u64 = 300;

/// The failures of one request after which a run ends. restic doubles its pauses, so they span about half a minute.
const RETRIES_MAX: u32 = 6;

/// The time in which an interrupted restic may remove its lock, and the pause before a locked store is tried again.
const GRACE: Duration = Duration::from_secs(3);

/// The waits for another site's lock: of work that is easily repeated, and of work that is not.
pub const SHORT_WAIT: Duration = Duration::from_secs(30);
pub const LONG_WAIT: Duration = Duration::from_secs(600);

/// The bytes of restic's messages that are kept.
const MESSAGES_MAX: usize = 64 << 10;

/// The variables of the daemon that restic gets.
const INHERITED: [&str; 7] = ["PATH", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"];

/// The words of the warning with which restic skips a damaged snapshot. Such lines count as output, since the run succeeds.
pub const UNREADABLE: &str = "load snapshot";

/// The room for the files that restic writes at a time.
const PACKS_BYTES: u64 = 32 << 20;

const KNOWN_HOSTS: &str = "known_hosts";
const SSH_CONFIG: &str = "ssh_config";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    NotInstalled,
    WrongPassword,
    Full,
    Locked,
    Exists,
    Refused,
    Unreachable,
    Absent,
    Other,
}

impl Cause {
    /// The words by which restic, ssh and servers name each cause. The first match counts.
    #[rustfmt::skip]
    const SIGNS: [(Self, &[&str]); 8] = [
        (Self::NotInstalled, &["failed to execute restic"]),
        (Self::WrongPassword, &["wrong password"]),
        // SFTP has no code for a full disk, and restic 0.14 passes the general one on.
        (Self::Full, &["no space left", "quota exceeded", "insufficient storage", "minimum free d",
            "write: sftp: \"failure\""]),
        (Self::Locked, &["already locked"]),
        (Self::Exists, &["already exists", "already initialized"]),
        (Self::Refused, &["permission denied", "access denied", "access key", "signature", "host key verification"]),
        (Self::Unreachable, &["no answer for", "connection refused", "connection reset", "connection lost", "timeout",
            "timed out", "no route", "unreachable", "no such host", "resolve hostname", "ssh command exited"]),
        (Self::Absent, &["is there a repository"]),
    ];

    fn of(messages: &str) -> Self {
        let text = messages.to_lowercase();
        let found = Self::SIGNS.into_iter().find(|(_, signs)| signs.iter().any(|sign| text.contains(sign)));
        found.map_or(Self::Other, |(cause, _)| cause)
    }

    /// The predicate of a sentence about the store, and the remedy.
    const fn wording(self) -> (&'static str, &'static str) {
        match self {
            Self::NotInstalled => ("needs the program restic", "install it at the site: apt-get install restic"),
            Self::WrongPassword => {
                ("has another password", "run `godwit backup store add` with the right `--password-file`")
            }
            Self::Full => ("is full", "give it more room, or delete backups with `godwit backup rm`"),
            Self::Locked => (
                "is locked by another restic",
                "try again later; a lock that stays unchanged for 30 minutes is removed",
            ),
            Self::Refused => ("refuses access", "run `godwit backup store add` with the right credentials or keys"),
            Self::Unreachable => ("cannot be reached", "check its server and the site's network, and try again"),
            Self::Absent => {
                ("has no repository at its location", "check the location; a directory must be mounted at each site")
            }
            Self::Exists | Self::Other => ("has failed", "check its free space, its server's log, and `restic check`"),
        }
    }
}

/// A run that has failed.
pub struct Failure {
    pub cause: Cause,
    /// Its standard output.
    pub output: String,
    /// Whether it ended because it could not take its lock.
    pub lacks_lock: bool,
    /// The line of restic's messages that the problem quotes.
    pub detail: String,
    problem: ApiProblem,
}

impl From<Failure> for ApiProblem {
    fn from(failure: Failure) -> Self {
        failure.problem
    }
}

/// A line of `restic backup --json` that reports progress.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    message_type: String,
    bytes_done: u64,
    total_bytes: u64,
}

/// The beginning of the name of each directory with a store's keys.
const FILES_PREFIX: &str = "restic-";

/// Removes the keys that an earlier daemon has left in the run directory, because it ended during a run of restic.
pub(super) fn remove_stale_keys(run_dir: &Path) {
    for entry in fs::read_dir(run_dir).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(FILES_PREFIX)
            && let Err(error) = godwit_os::disk::remove_tree(entry.path())
        {
            tracing::warn!(path = %entry.path().display(), %error, "cannot remove a store's keys");
        }
    }
}

/// restic, set up for one store.
pub struct Restic<'a> {
    context: &'a SiteContext,
    pub(super) store: &'a BackupStore,
    pub(super) locks: Arc<Mutex<SeenLocks>>,
    /// The keys and the settings of ssh, in the run directory.
    files: TempDir,
    options: Vec<String>,
    /// Whether a run fails while the store's directory is on the machine's own disk.
    pub(super) needs_mount: bool,
}

impl<'a> Restic<'a> {
    pub fn new(backups: &'a Backups, store: &'a BackupStore) -> Result<Self, ApiProblem> {
        let (context, locks) =
            (&*backups.context, Arc::clone(backups.locks.lock().entry(store.name.clone()).or_default()));
        let mut builder = tempfile::Builder::new();
        let files =
            builder.prefix(FILES_PREFIX).permissions(Permissions::from_mode(0o700)).tempdir_in(&context.config.run_dir);
        let (files, mut options) = (files.map_err(local)?, Vec::new());
        let put = |name: &str, content: &str| {
            let path = files.path().join(name);
            let written = godwit_os::file::write(&path, format!("{content}\n"), WriteOptions::DURABLE.mode(0o600));
            written.map(|()| path.display().to_string()).map_err(local)
        };
        if let Some(certificate) = &store.certificate {
            options.push(format!("--cacert={}", put("ca.pem", certificate)?));
        }
        if let Location::Sftp { user, host, port } = Location::of(store)? {
            let known = put(KNOWN_HOSTS, store.known_hosts.as_deref().unwrap_or_default())?;
            let checking = if store.known_hosts.is_some() { "yes" } else { "accept-new" };
            let mut settings = format!(
                "HostName {host}\nUser {user}\nPort {port}\nBatchMode yes\nConnectTimeout 20\nLogLevel ERROR\n\
                 GlobalKnownHostsFile /dev/null\nUserKnownHostsFile {known}\nStrictHostKeyChecking {checking}\n"
            );
            if let Some(key) = &store.ssh_key {
                settings += &format!("IdentitiesOnly yes\nIdentityFile {}", put("key", key)?);
            }
            options.push(format!("--option=sftp.command=ssh -F {} store -s sftp", put(SSH_CONFIG, &settings)?));
        }
        let needs_mount = backups.book.lock().allows_own_disk(&store.name) == Some(false);
        Ok(Self { context, store, locks, files, options, needs_mount })
    }

    /// The host name in this site's locks.
    pub(super) fn hostname(&self) -> String {
        format!("godwit-{}", self.context.me.short())
    }

    /// The settings with which ssh reaches an SFTP store as the host `store`.
    pub(super) fn ssh_config(&self) -> PathBuf {
        self.files.path().join(SSH_CONFIG)
    }

    /// The keys of an SFTP host that ssh knows by now.
    pub fn known_hosts(&self) -> Option<String> {
        fs::read_to_string(self.files.path().join(KNOWN_HOSTS)).ok().map(|keys| keys.trim().to_owned())
    }

    /// Runs a command without a lock, so that it works on a store that is full or read-only.
    pub async fn read(&self, arguments: &[&str]) -> Result<String, Failure> {
        self.run(&[&["--no-lock"], arguments].concat()).await
    }

    pub async fn run(&self, arguments: &[&str]) -> Result<String, Failure> {
        self.run_in(self.files.path(), arguments, &|_, _| ()).await
    }

    /// Runs a command that locks the store. It removes abandoned locks, and waits up to `wait` for the others.
    pub async fn locking(&self, arguments: &[&str], wait: Duration) -> Result<String, Failure> {
        self.locking_in(self.files.path(), arguments, wait, &|_, _| ()).await
    }

    pub async fn locking_in(
        &self,
        directory: &Path,
        arguments: &[&str],
        wait: Duration,
        progress: Progress<'_>,
    ) -> Result<String, Failure> {
        let began = Instant::now();
        loop {
            let failure = match self.run_in(directory, arguments, progress).await {
                Err(failure @ Failure { cause: Cause::Locked, .. }) => failure,
                ended => return ended,
            };
            Box::pin(self.sweep_locks()).await?;
            if began.elapsed() >= wait {
                return Err(failure);
            }
            sleep(GRACE.max(began.elapsed() / 4)).await;
        }
    }

    /// Fails if the store's share is not mounted. Its mount point may have a repository too, which would take the backups.
    async fn check_mounted(&self) -> Result<(), Failure> {
        let (true, Ok(Location::Directory(directory))) = (self.needs_mount, Location::of(self.store)) else {
            return Ok(());
        };
        let problem = match Box::pin(is_on_own_disk(self.context, directory)).await {
            Ok(false) => return Ok(()),
            Ok(true) => not_mounted(&self.store.name),
            Err(problem) => problem,
        };
        Err(Failure {
            cause: Cause::Unreachable,
            output: String::new(),
            lacks_lock: false,
            detail: problem.error.clone(),
            problem,
        })
    }

    async fn run_in(&self, directory: &Path, arguments: &[&str], progress: Progress<'_>) -> Result<String, Failure> {
        self.check_mounted().await?;
        let (mut output, mut messages) = (String::new(), String::new());
        let _cache = self.context.disk.backup_cache.read().await;
        let ended = async {
            let command = self.command(directory, arguments)?;
            let (mut child, _parent) = spawn(command, self.hostname()).await?;
            let pid = Pid::from_raw(child.id().ok_or(io::ErrorKind::NotFound)?.cast_signed());
            let watched = watch(&mut child, pid, &mut output, &mut messages, progress).await;
            for signal in [Signal::SIGINT, Signal::SIGKILL] {
                if child.try_wait()?.is_none() && killpg(pid, signal).is_ok() {
                    drop(timeout(GRACE, child.wait()).await);
                }
            }
            watched
        };
        let ended = ended.await;
        // restic creates the directories that it misses, so it can succeed although the share has gone meanwhile.
        self.check_mounted().await?;
        let Err(error) = ended else { return Ok(output) };
        let mut lacks_lock = ["unable to create lock", "Save(<lock/"].iter().any(|sign| messages.contains(sign));
        // restic 0.14 may crash on a full disk before it has named the cause.
        if let Ok(Location::Directory(path)) = Location::of(self.store)
            && messages.contains("panic:")
            && free_bytes(path).is_ok_and(|free| free < PACKS_BYTES)
        {
            (messages, lacks_lock) = ("no space left on its disk\n".to_owned(), true);
        }
        let (cause, problem, detail) = explain(self.store, &format!("{messages}{error}"));
        Err(Failure { cause, output, lacks_lock: lacks_lock || cause == Cause::Locked, detail, problem })
    }

    fn command(&self, directory: &Path, arguments: &[&str]) -> io::Result<Command> {
        let (data, mut command) = (std::path::absolute(&self.context.config.data_dir)?, Command::new("setpriv"));
        // A restic that outlived the daemon would save a directory that the next daemon is removing.
        command.args(["--pdeathsig", "KILL", "restic", "--cleanup-cache"]).args(&self.options).args(arguments);
        command.env_clear().envs(INHERITED.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.env("RESTIC_REPOSITORY", &self.store.location).env("RESTIC_PASSWORD", &self.store.password);
        command.env("RESTIC_CACHE_DIR", data.join(BACKUP_CACHE)).env("TMPDIR", data.join(UPLOADS));
        command.envs(&self.store.credentials).env("RESTIC_PROGRESS_FPS", "1").current_dir(directory);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0).kill_on_drop(true);
        Ok(command)
    }
}

/// Starts a command from a thread that lives until the returned sender is dropped.
///
/// A lock counts as abandoned if it has this host's name and an unknown process id. Two sites may have one host name, so
/// the thread gives the command a unique one.
async fn spawn(mut command: Command, hostname: String) -> io::Result<(Child, oneshot::Sender<()>)> {
    let ((started, child), (parent, ended)) = (oneshot::channel(), oneshot::channel());
    let tokio = tokio::runtime::Handle::current();
    std::thread::Builder::new().name("restic".to_owned()).spawn(move || {
        godwit_containers::blocking::lower_priority();
        // A site without the privilege keeps the machine's name.
        let _ = unshare(CloneFlags::CLONE_NEWUTS).and_then(|()| sethostname(hostname));
        drop(started.send(tokio.block_on(async { command.spawn() })));
        let _ = ended.blocking_recv();
    })?;
    let child: Child = child.await.map_err(io::Error::other)??;
    // The daemon is spared when memory runs out. restic must not inherit that, or containers would die for it.
    let _ = child.id().map(|pid| fs::write(format!("/proc/{pid}/oom_score_adj"), "1000"));
    Ok((child, parent))
}

/// The bytes that a process has read and written, and its clock ticks.
fn activity(pid: Pid) -> Option<(u64, u64)> {
    let process = procfs::process::Process::new(pid.as_raw()).ok()?;
    let (io, stat) = (process.io().ok()?, process.stat().ok()?);
    Some((io.rchar + io.wchar, stat.utime + stat.stime))
}

/// Collects a run's output until it ends. Fails early if it stalls, or retries in vain.
async fn watch(
    child: &mut Child,
    pid: Pid,
    output: &mut String,
    messages: &mut String,
    progress: Progress<'_>,
) -> io::Result<()> {
    let (out, err) = child.stdout.take().zip(child.stderr.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    let (mut out, mut err) = (BufReader::new(out).split(b'\n'), BufReader::new(err).split(b'\n'));
    let (mut has_out, mut has_err, mut retries) = (true, true, BTreeMap::<String, u32>::new());
    let (mut ticks, mut active, mut seen) = (interval(Duration::from_secs(1)), Instant::now(), (0, 0));
    loop {
        tokio::select! {
                    line = out.next_segment(), if has_out => {
                        let Some(line) = line? else { has_out = false; continue };
                        match serde_json::from_slice(&line).ok().filter(|it: &Status| it.message_type == "status") {
                            Some(status) => progress(status.bytes_done, status.total_bytes),
                            None => output.extend([&String::from_utf8_lossy(&line), "\n"]),
                        }
                    }
                    line = err.next_segment(), if has_err => {
                        let Some(line) = line? else { has_err = false; continue };
                        let line = String::from_utf8_lossy(&line);
                        if messages.len() > MESSAGES_MAX {
                            messages.clear();
                        }
                        messages.extend([&line, "\n"]);
        if line.contains(UNREADABLE) { output.insert_str(0, &format!("{line}\n")); }
                        if let Some((request, _)) = line.split_once(" returned error, retrying") {
                            let count = *retries.entry(request.to_owned()).and_modify(|count| *count += 1).or_insert(1);
                            if count >= RETRIES_MAX || Cause::of(&line) == Cause::Full {
                                return Err(io::Error::other("its retries have failed"));
                            }
                        }
                    }
                    status = child.wait(), if !has_out && !has_err => {
                        let status = status?;
                        return if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) };
                    }
                    _ = ticks.tick() => match activity(pid) {
                        Some((bytes, cpu)) if bytes < seen.0 + STALL_BYTES && cpu < seen.1 + STALL_TICKS => {
                            if active.elapsed() > scaled(STALL) {
                                return Err(io::Error::other(format!("no answer for {} s", scaled(STALL).as_secs())));
                            }
                        }
                        now => (seen, active) = (now.unwrap_or(seen), Instant::now()),
                    },
                }
    }
}

/// Names a failure's cause, and quotes the line that shows it, without the store's location and credentials.
fn explain(store: &BackupStore, messages: &str) -> (Cause, ApiProblem, String) {
    let path = store.location.split_once(':').map_or("", |(_, rest)| rest);
    let hidden = [store.location.as_str(), path].into_iter().chain(store.credentials.values().map(String::as_str));
    let messages = hidden.filter(|text| text.len() > 7).fold(messages.to_owned(), |all, text| all.replace(text, "…"));
    let cause = Cause::of(&messages);
    let is_telling = |line: &&str| match cause {
        Cause::Absent | Cause::Other => line.contains("Fatal"),
        _ => Cause::of(line) == cause,
    };
    let line = messages.lines().find(is_telling).or(messages.lines().next()).unwrap_or_default();
    // From 0.17 on, `--json` applies to errors too.
    let json: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let line = json["message"].as_str().and_then(|text| text.lines().next()).unwrap_or(line);
    let (detail, (what, remedy)) = (line.trim_start_matches("Fatal: ").replace(char::is_control, " "), cause.wording());
    let detail = format!("{detail:.300}");
    (
        cause,
        ApiProblem::new(Kind::Failed, format!("the store `{}` {what}: {detail}", store.name)).remedy(remedy),
        detail,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_its_cause_and_not_the_location() {
        let store = BackupStore { name: "disk".into(), location: "/mnt/timeout".into(), ..BackupStore::default() };
        let absent = "Fatal: stat /mnt/timeout/config: no such file\nIs there a repository at the following location?";
        let wrong = r#"{"message_type":"exit_error","code":12,"message":"Fatal: wrong password or no key found"}"#;
        for (messages, expected) in [
            (absent, "has no repository at its location: stat …/config: no such file"),
            (wrong, "has another password: wrong password or no key found"),
            ("no answer for 60 s", "cannot be reached: no answer for 60 s"),
        ] {
            assert_eq!(explain(&store, messages).1.error, format!("the store `disk` {expected}"));
        }
    }
}
