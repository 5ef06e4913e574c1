//! The checks of `godwit doctor`: what a host needs to migrate containers, with a remedy for each failure.

mod criu;
mod devices;
mod docker;
mod firewall;
mod host;
mod kubernetes;
mod runc;

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::docker::running_docker;
use super::config::EngineKind;

/// One thing that was looked at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// What.
    pub name: String,
    /// Whether it is right.
    pub ok: bool,
    /// What was found.
    pub found: String,
    /// What to do; empty if it is right, unless it could be better.
    pub remedy: String,
    /// Whether no container moves with its memory unless this check passes.
    #[serde(skip)]
    is_needed_to_move: bool,
}

/// The remedy for a full disk. Docker's own prunes would remove the images of earlier revisions, or stopped containers.
const PRUNE: &str = "free space: see godwit df; then godwit image prune, docker builder prune, or a larger disk";

/// A program or an engine that does not answer within this time does not answer.
const DEADLINE: Duration = Duration::from_secs(15);

impl Check {
    /// A check, with its remedy kept only if it is needed.
    pub fn new(name: &str, ok: bool, found: impl Into<String>, remedy: &str) -> Self {
        let remedy = if ok { "" } else { remedy };
        Self { name: name.into(), ok, found: found.into(), remedy: remedy.into(), is_needed_to_move: false }
    }

    /// Marks a check without which no container moves with its memory.
    fn needed_to_move(self) -> Self {
        Self { is_needed_to_move: true, ..self }
    }

    /// A check that never fails; unless `is_best`, it warns with this remedy.
    fn advice(name: &str, is_best: bool, found: impl Into<String>, remedy: &str) -> Self {
        Self { ok: true, ..Self::new(name, is_best, found, remedy) }
    }
}

/// The engine, CRIU, the kernel, permissions, and the disk that holds `state`.
pub async fn checks(kind: &EngineKind, criu: &Path, state: &Path) -> Vec<Check> {
    let (mut checks, full) = match kind {
        EngineKind::Docker(socket) => (docker::checks(socket).await, PRUNE),
        EngineKind::Runc => (runc::checks().await, "free space, or use a larger disk"),
        EngineKind::Kubernetes(settings) => (kubernetes::checks(settings).await, "free space, or use a larger disk"),
    };
    checks.extend(criu::checks(criu).await);
    checks.push(criu::moves(&checks));
    checks.extend(devices::checks(kind, criu).await);
    checks.extend(host::checks().await);
    checks.extend(firewall::checks().await);
    checks.push(host::disk("disk for godwit", state, full));
    checks
}

#[cfg(test)]
mod tests {
    use super::super::ErrorKind;
    use super::*;

    #[tokio::test]
    async fn a_machine_without_engine_and_criu_is_told_what_to_do() {
        let nowhere = Path::new("/nonexistent");
        let checks = checks(&EngineKind::Docker(nowhere.into()), nowhere, Path::new("/")).await;
        for name in ["engine", "CRIU"] {
            let check = checks.iter().find(|check| check.name == name).unwrap();
            assert!(!check.ok && !check.remedy.is_empty() && check.found.contains("/nonexistent"), "{check:?}");
        }
        let ways = checks.iter().find(|check| check.name == "ways to move").unwrap();
        assert!(ways.found.starts_with("restart "), "{ways:?}");
    }

    #[test]
    fn whoever_frees_space_as_he_is_told_keeps_the_containers_that_are_stopped() {
        let full = ErrorKind::DiskFull { path: "/".into(), needed: 1, free: 0 };
        for told in [PRUNE, full.remedy().unwrap()] {
            assert!(told.contains("godwit image prune") && !told.contains("docker system prune"), "{told}");
        }
    }

    #[test]
    fn what_is_right_needs_no_remedy() {
        assert_eq!(Check::new("x", true, "y", "do").remedy, "");
        assert_eq!(Check::new("x", false, "y", "do").remedy, "do");
    }
}
