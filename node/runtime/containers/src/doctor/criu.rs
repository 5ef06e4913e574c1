//! Checks of CRIU on this kernel, and the migration modes that follow from them.

use std::path::Path;

use godwit_checkpoint::dirty::Method;
use godwit_checkpoint::pages::page_size;
use godwit_os::deadline::program::output_of;
use godwit_protocol::Bytes;
use godwit_protocol::container::Mode;
use godwit_protocol::machine::SocketKinds;
use godwit_protocol::site::{page_scan, standstill};

use super::host::own_status;
use super::{Check, DEADLINE};
use crate::monitor::diag::{BUILD_MODULES, missing_diag};
use crate::monitor::platform::{MIN_CRIU, criu_version, fills_memory, own_terms, running_kernel};

/// The memory of a container whose downtime is told.
const TYPICAL: Bytes = Bytes(256 << 20);

const MEMORY: &str = "CRIU: memory";
const DIAG: &str = "socket diag";

/// Where users get CRIU.
const INSTALL: &str = "install Godwit's package, which brings CRIU 4.2, or build that with deploy/criu/build.sh \
    and put it in the PATH or name it in the setting `criu`; stateless containers migrate without it";

pub(super) async fn checks(criu: &Path) -> Vec<Check> {
    let mut checks = program(criu).await;
    checks.extend([unfiltered().needed_to_move(), pages(page_size())]);
    checks
}

async fn program(criu: &Path) -> Vec<Check> {
    let Some(version) = criu_version(criu).await else {
        return vec![Check::new("CRIU", false, format!("cannot run {}", criu.display()), INSTALL).needed_to_move()];
    };
    let found = format!("{}.{}.{}", version / 10_000, version / 100 % 100, version % 100);
    let check = output_of(criu, &["check"], DEADLINE).await;
    let kernel = match &check {
        Ok(_) => "works on this kernel",
        Err(why) => why.lines().next_back().unwrap_or("fails"),
    };
    let has_patches = own_terms(criu).await.has_machine_patches();
    vec![
        Check::new("CRIU", version >= MIN_CRIU, found, INSTALL).needed_to_move(),
        Check::new(
            "CRIU: kernel",
            check.is_ok(),
            kernel,
            &format!("`{} check --all` says which kernel feature is missing", criu.display()),
        )
        .needed_to_move(),
        memory(fills_memory(criu).await.is_ok(), has_patches).needed_to_move(),
        diag(missing_diag(), has_patches),
    ]
}

/// Godwit's CRIU restores without userfaultfd too.
fn memory(fills_late: bool, has_patches: bool) -> Check {
    let found = if fills_late { "post-copy works" } else { "the kernel has no userfaultfd" };
    if has_patches {
        let remedy =
            "containers arrive by pre-copy, with a longer downtime; a kernel with CONFIG_USERFAULTFD shortens it";
        return Check::advice(MEMORY, fills_late, found, remedy);
    }
    Check::new(MEMORY, fills_late, found, "install Godwit's CRIU, or boot a kernel with CONFIG_USERFAULTFD")
}

/// Godwit's CRIU needs only the modules of the sockets that a container has. Any other fails each dump.
fn diag(missing: SocketKinds, has_patches: bool) -> Check {
    let (is_whole, modules) = (missing == SocketKinds::default(), missing.modules().join(", "));
    let found = if is_whole { "the kernel has the modules".to_owned() } else { format!("the kernel lacks {modules}") };
    if has_patches {
        let remedy = format!("a container with such a socket cannot leave with its memory: {BUILD_MODULES}");
        return Check::advice(DIAG, is_whole, found, &remedy);
    }
    Check::new(DIAG, is_whole, found, &format!("install Godwit's CRIU, or {BUILD_MODULES}"))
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
    let modes: &[Mode] = if checks.iter().filter(|check| check.is_needed_to_move).all(|check| check.ok) {
        let fills_late = checks.iter().all(|check| check.name != MEMORY || check.remedy.is_empty());
        &[Mode::Hybrid, Mode::PostCopy, Mode::PreCopy, Mode::StopAndCopy, Mode::Restart]
            [if fills_late { 0 } else { 2 }..]
    } else {
        &[Mode::Restart]
    };
    let mut found = format!("{} of downtime with {} MB", downtimes(modes, running_kernel()), TYPICAL.0 >> 20);
    let tracking = Method::choose();
    if let (Method::Hashes, Some((_, why))) = (tracking.method, tracking.refused.first()) {
        found.push_str(&format!("; only the mode pre-copy sends memory ahead: {why}"));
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
    fn what_godwits_criu_does_without_is_a_warning_and_fails_with_another() {
        let missing = SocketKinds::UNIX.union(SocketKinds::NETLINK);
        for has_patches in [true, false] {
            for check in [memory(false, has_patches), diag(missing, has_patches)] {
                assert_eq!((check.ok, check.remedy.is_empty()), (has_patches, false), "{check:?}");
            }
        }
        assert_eq!(diag(missing, true).found, "the kernel lacks unix_diag, netlink_diag");
    }

    #[test]
    fn a_kernel_without_pagemap_scan_is_told_its_longer_downtime() {
        assert_eq!(downtimes(&[Mode::Hybrid], (6, 12)), "hybrid 80 ms");
        assert_eq!(downtimes(&[Mode::Hybrid], (6, 1)), "hybrid 117 ms");
    }
}
