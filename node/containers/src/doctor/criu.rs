//! Checks of CRIU on this kernel, and the migration modes that follow from them.

use std::path::Path;

use godwit_checkpoint::dirty::Method;
use godwit_checkpoint::pages::page_size;
use godwit_protocol::Bytes;
use godwit_protocol::container::Mode;
use godwit_protocol::site::{page_scan, standstill};

use super::host::own_status;
use super::{Check, DEADLINE};
use crate::monitor::platform::{MIN_CRIU, criu_version, fills_memory, output_of, running_kernel};

/// The memory of a container whose downtime is told.
const TYPICAL: Bytes = Bytes(256 << 20);

/// Where users get CRIU.
const INSTALL: &str = "install Godwit's package, which brings CRIU 4.2, or build that with deploy/criu/build.sh \
    and put it in the PATH or name it in the setting `criu`; stateless containers migrate without it";

pub(super) async fn checks(criu: &Path) -> Vec<Check> {
    let mut checks = program(criu).await;
    checks.extend([unfiltered(), pages(page_size())]);
    checks
}

async fn program(criu: &Path) -> Vec<Check> {
    let Some(version) = criu_version(criu).await else {
        return vec![Check::new("CRIU", false, format!("cannot run {}", criu.display()), INSTALL)];
    };
    let found = format!("{}.{}.{}", version / 10_000, version / 100 % 100, version % 100);
    let check = output_of(criu, &["check"], DEADLINE).await;
    let kernel = match &check {
        Ok(_) => "works on this kernel",
        Err(why) => why.lines().next_back().unwrap_or("fails"),
    };
    let filled = fills_memory(criu).await;
    let memory = match &filled {
        Ok(()) => "post-copy works",
        Err(why) => why.lines().next_back().unwrap_or("fails"),
    };
    vec![
        Check::new("CRIU", version >= MIN_CRIU, found, INSTALL),
        Check::new(
            "CRIU: kernel",
            check.is_ok(),
            kernel,
            &format!("`{} check --all` says which kernel feature is missing", criu.display()),
        ),
        Check::new(
            "CRIU: memory",
            filled.is_ok(),
            memory,
            "boot a kernel with CONFIG_USERFAULTFD; without it only stateless containers can migrate to this site",
        ),
    ]
}

/// Who has a seccomp filter himself may neither suspend nor read those of others (ptrace(2)), and containers have one.
fn unfiltered() -> Check {
    // A kernel without filters says nothing of them.
    let free = own_status("Seccomp:").is_none_or(|mode| mode == "0");
    let found = if free {
        "godwit runs without a seccomp filter"
    } else {
        "godwit runs under a seccomp filter, so CRIU cannot dump containers"
    };
    let remedy =
        "remove the settings that install a filter from godwit's systemd unit; deploy/godwit.service lists them";
    Check::new("CRIU: seccomp", free, found, remedy)
}

/// How containers can move to and from this machine, and for how long one of [`TYPICAL`] is frozen then. What keeps some from
/// it has failed as a check of its own.
pub(super) fn moves(checks: &[Check]) -> Check {
    let needed = |check: &&Check| check.name.starts_with("CRIU") || check.name.ends_with("godwit's runtime");
    let modes: &[Mode] = if checks.iter().filter(needed).all(|check| check.ok) {
        &[Mode::Hybrid, Mode::PostCopy, Mode::PreCopy, Mode::StopAndCopy, Mode::Restart]
    } else {
        &[Mode::Restart]
    };
    let mut found = format!("{} of downtime with {} MB", downtimes(modes, running_kernel()), TYPICAL.0 >> 20);
    let tracking = Method::choose();
    if let (Method::Hashes, Some((_, why))) = (tracking.method, tracking.refused.first()) {
        found.push_str(&format!("; pre-copy is unavailable: {why}"));
    }
    Check::new("ways to move", true, found, "")
}

/// A checkpoint can be restored only by a kernel with the same page size.
fn pages(bytes: u64) -> Check {
    let remedy = "stateful containers move only to and from sites with the same page size; most kernels use 4 KiB";
    Check::advice("page size", bytes == 4096, format!("{} KiB", bytes >> 10), remedy)
}

/// The predicted downtime of a container of [`TYPICAL`] size that leaves a machine with this kernel.
fn downtimes(modes: &[Mode], kernel: (u16, u16)) -> String {
    let each = |mode: &Mode| format!("{mode} {}", standstill(*mode, TYPICAL).plus(page_scan(*mode, kernel, TYPICAL)));
    modes.iter().map(each).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_without_pagemap_scan_is_told_its_longer_downtime() {
        assert_eq!(downtimes(&[Mode::Hybrid], (6, 12)), "hybrid 80 ms");
        assert_eq!(downtimes(&[Mode::Hybrid], (6, 1)), "hybrid 117 ms");
    }
}
