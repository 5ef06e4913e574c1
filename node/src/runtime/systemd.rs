//! Integration with systemd: detects a service and a shutdown, and installs the drop-in for the runc engine.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use godwit_deadline::scaled;
use tokio::process::Command;

use super::ErrorKind;
use crate::monitor::platform::said;

/// The drop-in that lifts the unit's restrictions for the runc engine, whose containers would inherit them.
const RUNC_DROP_IN: &str = "/etc/systemd/system/godwit.service.d/runc.conf";

/// systemd answers at once, also while the machine shuts down.
const DEADLINE: Duration = Duration::from_secs(5);

/// Whether systemd started this process as a service.
pub(crate) fn runs_this_process() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
}

/// Whether systemd stops this service because the machine shuts down or reboots.
pub(crate) async fn is_shutting_down() -> bool {
    if !runs_this_process() {
        return false;
    }
    // Its exit code is 1 for every state but `running`.
    let state = Command::new("systemctl").arg("is-system-running").kill_on_drop(true).output();
    let state = tokio::time::timeout(scaled(DEADLINE), state).await;
    matches!(state, Ok(Ok(output)) if output.stdout.trim_ascii() == b"stopping")
}

/// Installs the drop-in for the runc engine; false if the machine has no systemd, or has the file already.
pub(crate) async fn install_runc_drop_in() -> Result<bool, ErrorKind> {
    let file = Path::new(RUNC_DROP_IN);
    if !Path::new("/run/systemd/system").exists() || file.exists() {
        return Ok(false);
    }
    let write = || -> io::Result<()> {
        fs::create_dir_all(file.parent().unwrap_or(file))?;
        fs::write(file, include_str!("../../../deploy/godwit-runc.conf"))
    };
    write().map_err(ErrorKind::io("write", file))?;
    let reloaded = said(Path::new("systemctl"), &["daemon-reload"], DEADLINE).await;
    reloaded.map(|_| true).map_err(|reason| ErrorKind::Program { program: "systemctl", reason })
}
