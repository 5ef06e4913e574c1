//! Checks of the runc engine: its programs, overlayfs, the memory controller and AppArmor.

use std::fs;
use std::path::Path;

use godwit_os::deadline::program::output_of;

use super::host::{MEMORY_CONTROLLER, own_status};
use super::{Check, DEADLINE};
use crate::engine::runc::apparmor;
use crate::oci_runtime;

/// What the engine without a daemon is made of.
pub(super) async fn checks() -> Vec<Check> {
    let runtime = oci_runtime::program();
    let found = runtime.as_ref().map_or_else(|| "not installed".to_owned(), |path| path.display().to_string());
    let free = own_status("NoNewPrivs:").as_deref() == Some("0");
    let systems = fs::read_to_string("/proc/filesystems").unwrap_or_default();
    let overlay = systems.lines().any(|line| line.ends_with("\toverlay"));
    let skopeo = output_of(Path::new("skopeo"), &["--version"], DEADLINE).await;
    let pulls = skopeo.unwrap_or_else(|_| "only from archives: skopeo is not installed".to_owned());
    vec![
        program("runc", "install runc 1.1 or newer (apt-get install runc)").await,
        program("conmon", "install conmon 2.1 or newer (apt-get install conmon)").await,
        Check::new("godwit's runtime", runtime.is_some(), found, oci_runtime::INSTALL).needed_to_move(),
        Check::new(
            "new privileges",
            free,
            if free { "allowed" } else { "godwit runs with no_new_privs, which its containers would inherit" },
            "godwit doctor --fix installs a drop-in for its systemd unit; then restart godwit",
        ),
        Check::new("images", true, pulls, ""),
        Check::new(
            "overlayfs",
            overlay,
            if overlay { "works" } else { "not supported by the kernel" },
            "modprobe overlay",
        ),
        memory_controller(Path::new("/sys/fs/cgroup")),
        confinement().await,
    ]
}

/// Whether a program runs, and which version it says it is.
pub(super) async fn program(name: &str, remedy: &str) -> Check {
    let ran = output_of(Path::new(name), &["--version"], DEADLINE).await;
    let (Ok(text) | Err(text)) = &ran;
    Check::new(name, ran.is_ok(), text.lines().next().unwrap_or_default(), remedy)
}

/// Without the memory controller, containers get no limit and cannot be measured.
fn memory_controller(cgroups: &Path) -> Check {
    let unified = fs::read_to_string(cgroups.join("cgroup.controllers")).unwrap_or_default();
    let is_on = unified.split_whitespace().any(|name| name == "memory") || cgroups.join("memory/memory.stat").exists();
    Check::new("memory controller", is_on, if is_on { "on" } else { "off" }, MEMORY_CONTROLLER)
}

async fn confinement() -> Check {
    let name = "AppArmor";
    if !apparmor::is_enabled() {
        return Check::new(name, true, "not used on this machine", "");
    }
    let has_parser = output_of(Path::new(apparmor::PARSER), &["--version"], DEADLINE).await.is_ok();
    let found = if has_parser {
        format!("containers get the profile {}", apparmor::PROFILE)
    } else {
        "containers run unconfined".to_owned()
    };
    Check::advice(name, has_parser, found, "apt-get install apparmor, then restart godwit")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_with_the_memory_controller_switched_off_fails() {
        let cgroups = tempfile::tempdir().unwrap();
        for (controllers, passes) in [("cpuset cpu io pids", false), ("cpuset cpu io memory pids", true)] {
            fs::write(cgroups.path().join("cgroup.controllers"), controllers).unwrap();
            assert_eq!(memory_controller(cgroups.path()).ok, passes);
        }
    }
}
