//! Integration with systemd: detects a service and a shutdown, reboots the machine, and installs the drop-in for the runc engine.

pub mod watchdog;

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use godwit_os::deadline::program::output_of;
use godwit_os::deadline::program::within;
use godwit_os::deadline::scaled;
use tokio::process::Command;

use super::ErrorKind;

/// The drop-in that lifts the unit's restrictions for the runc engine, whose containers would inherit them.
const RUNC_DROP_IN: &str = "/etc/systemd/system/godwit.service.d/runc.conf";

/// systemd answers at once, also while the machine shuts down.
const DEADLINE: Duration = Duration::from_secs(5);

/// `systemctl reboot` asks logind first, and may wait 25 s for each answer.
const REBOOT_DEADLINE: Duration = Duration::from_secs(90);

/// Whether systemd started this process as a service.
pub(crate) fn runs_this_process() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
}

/// Whether systemd stops this service because the machine shuts down or reboots.
pub async fn is_shutting_down() -> bool {
    systemctl(&["is-system-running"]).await.trim() == "stopping"
}

/// Whether systemd stops this service without starting it again, as for `systemctl stop` or a shutdown.
pub async fn is_stopping_for_good() -> bool {
    has_stop_job(&systemctl(&["list-jobs", "--no-legend", "godwit.service"]).await) || is_shutting_down().await
}

/// Checks that this process is the machine's `godwit.service`. Any other, such as a test's, must not reboot the machine, and
/// would not come back.
pub async fn check_can_reboot() -> Result<(), String> {
    let main = systemctl(&["show", "--property=MainPID", "--value", "godwit.service"]).await;
    if main.trim() != std::process::id().to_string() {
        return Err("it does not run as systemd's godwit.service: use `godwit drain`, and reboot it by hand".to_owned());
    }
    if matches!(systemctl(&["is-enabled", "godwit.service"]).await.trim(), "disabled" | "masked" | "enabled-runtime") {
        return Err("it would not start after the boot: run `systemctl enable godwit` there".to_owned());
    }
    Ok(())
}

/// Begins the machine's reboot.
pub async fn reboot() -> Result<(), String> {
    check_can_reboot().await?;
    let Err(why) = output_of(Path::new("systemctl"), &["reboot"], REBOOT_DEADLINE).await else { return Ok(()) };
    if is_shutting_down().await { Ok(()) } else { Err(format!("`systemctl reboot` has failed: {why}")) }
}

/// The columns of `systemctl list-jobs` are the job's number, its unit, its type and its state.
fn has_stop_job(jobs: &str) -> bool {
    jobs.lines().any(|job| job.split_whitespace().nth(2) == Some("stop"))
}

/// The output of a query, whatever its exit code; empty unless systemd runs this process.
async fn systemctl(arguments: &[&str]) -> String {
    if !runs_this_process() {
        return String::new();
    }
    let output = within(scaled(DEADLINE), Command::new("systemctl").args(arguments)).output().await;
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

/// Installs the drop-in for the runc engine; false if the machine has no systemd, or has the file already.
pub async fn install_runc_drop_in() -> Result<bool, ErrorKind> {
    let file = Path::new(RUNC_DROP_IN);
    if !Path::new("/run/systemd/system").exists() || file.exists() {
        return Ok(false);
    }
    let write = || -> io::Result<()> {
        fs::create_dir_all(file.parent().unwrap_or(file))?;
        fs::write(file, include_str!("../../../../deploy/godwit-runc.conf"))
    };
    write().map_err(ErrorKind::io("write", file))?;
    let reloaded = output_of(Path::new("systemctl"), &["daemon-reload"], DEADLINE).await;
    reloaded.map(|_| true).map_err(|reason| ErrorKind::Program { program: "systemctl", reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_is_no_stop() {
        assert!(has_stop_job("812 godwit.service stop running\n"));
        assert!(!has_stop_job("812 godwit.service restart running\n") && !has_stop_job(""));
    }
}
