//! Starts and stops the site's daemon: as a systemd service where possible, and else as a detached process.

use std::fs::{self, File};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use godwit_config::storage::layout::{DETACHED_LOG, DETACHED_PID};
use godwit_config::{Config, DEFAULT_FILE};
use godwit_os::deadline::program::output_of;
use godwit_os::deadline::scaled;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::Pid;

use super::POLL;

const UNITS: [(&str, &str); 4] = [
    ("godwit.service", include_str!("../../../../../deploy/godwit.service")),
    ("godwit-forwarding.service", include_str!("../../../../../deploy/godwit-forwarding.service")),
    ("godwit-reboot.service", include_str!("../../../../../deploy/godwit-reboot.service")),
    ("godwit-reboot.timer", include_str!("../../../../../deploy/godwit-reboot.timer")),
];

/// The program's path in [`UNITS`].
const UNIT_PROGRAM: &str = "/usr/local/bin/godwit";

const SYSTEMCTL_WAIT: Duration = Duration::from_secs(660);
const STOP_WAIT: Duration = Duration::from_secs(30);

/// The lines of the site's log that a failure shows.
const LOG_LINES: usize = 8;

pub(super) fn is_running(config: &Config) -> bool {
    UnixStream::connect(&config.api.socket).is_ok()
}

/// The unit runs the default configuration only.
fn uses_systemd(file: &Path) -> bool {
    file == Path::new(DEFAULT_FILE) && Path::new("/run/systemd/system").exists()
}

async fn systemctl(arguments: &[&str]) -> Result<String, CliError> {
    output_of(Path::new("systemctl"), arguments, SYSTEMCTL_WAIT).await.map_err(|reason| CliError::Input {
        what: format!("systemctl {}", arguments.join(" ")),
        reason,
        remedy: "run as root; `journalctl -u godwit` shows the site's log".to_owned(),
    })
}

pub(super) async fn start(file: &Path, config: &Config, out: Out) -> Result<(), CliError> {
    let program = std::env::current_exe().map_err(CliError::file("find the path of", "godwit"))?;
    let (log, pid) = (config.data_dir.join(DETACHED_LOG), config.data_dir.join(DETACHED_PID));
    if uses_systemd(file) {
        drop(fs::remove_file(pid));
        for (name, text) in UNITS {
            if systemctl(&["cat", name]).await.is_err() {
                let path = Path::new("/etc/systemd/system").join(name);
                let text = text.replace(UNIT_PROGRAM, &program.to_string_lossy());
                fs::write(&path, text).map_err(CliError::file("install", &path))?;
            }
        }
        systemctl(&["daemon-reload"]).await?;
        systemctl(&["enable", "--now", "godwit.service"]).await?;
        out.remark("started the service godwit; `journalctl -u godwit` shows its log");
        return Ok(());
    }
    let mut directory = fs::DirBuilder::new();
    std::os::unix::fs::DirBuilderExt::mode(directory.recursive(true), 0o700);
    directory.create(&config.data_dir).map_err(CliError::file("create", &config.data_dir))?;
    let open = || File::options().create(true).append(true).open(&log).map_err(CliError::file("open", &log));
    let mut command = Command::new(&program);
    command.arg("--config").arg(file).arg("run").current_dir("/").process_group(0);
    let child = command.stdin(Stdio::null()).stdout(open()?).stderr(open()?).spawn();
    fs::write(&pid, child.map_err(CliError::file("start", &program))?.id().to_string())
        .map_err(CliError::file("write", &pid))?;
    out.remark(&format!(
        "started the site without a service, so run `godwit up` again after a reboot; its log is {}",
        log.display()
    ));
    Ok(())
}

fn detached(config: &Config) -> Option<i32> {
    fs::read_to_string(config.data_dir.join(DETACHED_PID)).ok()?.trim().parse().ok()
}

fn is_alive(pid: i32) -> bool {
    procfs::process::Process::new(pid).and_then(|process| process.stat()).is_ok_and(|stat| stat.state != 'Z')
}

/// Whether a site that was just started has exited.
pub(super) async fn has_failed(config: &Config) -> bool {
    match detached(config) {
        Some(pid) => !is_alive(pid),
        None => systemctl(&["is-active", "godwit.service"]).await.is_err(),
    }
}

/// The error of a site that did not start, with the end of its log.
pub(super) async fn failure(reason: &str, config: &Config) -> CliError {
    let log = match detached(config) {
        Some(_) => fs::read_to_string(config.data_dir.join(DETACHED_LOG)).ok(),
        None => output_of(Path::new("journalctl"), &["-u", "godwit", "-n", "50", "-o", "cat"], STOP_WAIT).await.ok(),
    };
    let lines: Vec<&str> = log.iter().flat_map(|log| log.lines()).collect();
    CliError::Input {
        what: "start the site".to_owned(),
        reason: format!("{reason}. Its log ends with:\n{}", lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")),
        remedy: "remove the cause, then run `godwit up`".to_owned(),
    }
}

/// Stops the site, and disables its service.
pub(super) async fn stop(file: &Path, config: &Config) -> Result<(), CliError> {
    if uses_systemd(file) && systemctl(&["cat", "godwit.service"]).await.is_ok() {
        systemctl(&["disable", "--now", "godwit.service"]).await?;
    }
    // The socket names the very process. A pid file may be older than a reboot.
    let Ok(socket) = UnixStream::connect(&config.api.socket) else { return Ok(()) };
    let failed = |error: nix::Error| CliError::Io { what: "stop the site".to_owned(), source: error.into() };
    let pid = getsockopt(&socket, sockopt::PeerCredentials).map_err(failed)?.pid();
    drop(socket);
    // 0 stands for a process in another PID namespace.
    if pid <= 0 {
        return Err(failed(nix::Error::ESRCH));
    }
    kill(Pid::from_raw(pid), Signal::SIGTERM).map_err(failed)?;
    let stopped = async {
        while is_alive(pid) {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(scaled(STOP_WAIT), stopped).await.map_err(|_| failed(nix::Error::ETIMEDOUT))
}
