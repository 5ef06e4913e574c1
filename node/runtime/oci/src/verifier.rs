//! Describes a container to the verifier of checkpoints. The target describes its holder, and the source the container itself.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use godwit_verify::{Fresh, FreshMount};
use nix::mount::MsFlags;
use oci_spec::runtime::Spec;
use procfs::process::MountInfo;

use crate::external::{ContainerView, Pair, key};

/// Describes a running container as a target would that is configured like this site.
///
/// # Errors
/// If the process has exited.
pub fn describe_running(pid: u32, spec: &Spec, capabilities: u64) -> io::Result<Fresh> {
    let seen = ContainerView::by(pid.cast_signed()).map_err(io::Error::other)?;
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    let inside = |(key, _): Pair| {
        let files = format!("{}{}", root.display(), seen.resolve(destination(&key)));
        (key, files)
    };
    let external: Vec<_> = seen.prepared(spec, Path::new("")).into_iter().map(inside).collect();
    describe(&seen, spec, capabilities, &root, &external)
}

/// Describes the holder of a restore. `root` and the paths of `external` are what CRIU will bind.
pub(crate) fn describe_holder(seen: &ContainerView, spec: &Spec, root: &Path, external: &[Pair]) -> io::Result<Fresh> {
    let status = procfs::process::Process::new(seen.pid).and_then(|holder| holder.status());
    describe(seen, spec, status.map_err(io::Error::other)?.capbnd.unwrap_or(0), root, external)
}

fn describe(seen: &ContainerView, spec: &Spec, capabilities: u64, root: &Path, external: &[Pair]) -> io::Result<Fresh> {
    let mut fresh = Fresh::default();
    if let Some(user) = spec.process().as_ref().map(|process| process.user()) {
        fresh.user = user.uid();
        fresh.groups = [user.gid()].into_iter().chain(user.additional_gids().iter().flatten().copied()).collect();
    }
    fresh.capabilities = capabilities;
    fresh.limits = hard_limits(seen.pid.cast_unsigned())?;
    fresh.oom_score_adj = number_in(format!("/proc/{}/oom_score_adj", seen.pid))?;
    fresh.lacks_login_id = number_in(format!("/proc/{}/loginuid", seen.pid)).is_ok_and(|id: u32| id == u32::MAX);
    fresh.lowest_address = number_in("/proc/sys/vm/mmap_min_addr")?;
    fresh.page_size = rustix::param::page_size() as u64;
    let external: BTreeMap<_, _> = external.iter().map(|pair| (seen.resolve(destination(&pair.0)), pair)).collect();
    for mount in &seen.mounts {
        let point = unescaped(mount.mount_point.as_os_str().as_bytes());
        let pair = str::from_utf8(&point).ok().and_then(|point| external.get(point));
        fresh.mounts.push(FreshMount {
            root: unescaped(mount.root.as_bytes()),
            file_system: mount.fs_type.clone(),
            flags: restrictions(mount),
            key: pair.map(|(key, _)| key.clone()),
            files: if point == b"/" { Some(root.to_owned()) } else { pair.map(|(_, path)| path.into()) },
            point,
        });
    }
    Ok(fresh)
}

/// The destination in the bundle from which a [`key`] was made.
fn destination(of: &str) -> &Path {
    Path::new(of.strip_prefix(&key(Path::new(""))).unwrap_or(of))
}

/// Those of `MS_RDONLY`, `MS_NOSUID`, `MS_NODEV` and `MS_NOEXEC` that a mount has.
pub(crate) fn restrictions(mount: &MountInfo) -> u32 {
    let all = [
        ("ro", MsFlags::MS_RDONLY),
        ("nosuid", MsFlags::MS_NOSUID),
        ("nodev", MsFlags::MS_NODEV),
        ("noexec", MsFlags::MS_NOEXEC),
    ];
    let set = all.into_iter().filter(|(name, _)| mount.mount_options.contains_key(*name)).map(|(_, flag)| flag);
    u32::try_from(set.collect::<MsFlags>().bits()).unwrap_or(u32::MAX)
}

/// A process's hard resource limits, by their numbers. prlimit(2) would need `CAP_SYS_RESOURCE` for another user's process.
pub(crate) fn hard_limits(pid: u32) -> io::Result<Vec<u64>> {
    /// The columns of the hard limit in `/proc/PID/limits`.
    const HARD: std::ops::Range<usize> = 47..67;
    let limit = |line: &str| match line.get(HARD)?.trim() {
        "unlimited" => Some(u64::MAX),
        number => number.parse().ok(),
    };
    let limits: Option<_> = fs::read_to_string(format!("/proc/{pid}/limits"))?.lines().skip(1).map(limit).collect();
    limits.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

pub(crate) fn number_in<T: std::str::FromStr>(file: impl AsRef<Path>) -> io::Result<T> {
    fs::read_to_string(file)?.trim().parse().map_err(|_| io::ErrorKind::InvalidData.into())
}

/// Undoes the octal escapes of `mountinfo`, such as `\040` for a space.
fn unescaped(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while let Some((&byte, rest)) = text.split_first() {
        let digits = rest.get(..3).filter(|_| byte == b'\\').and_then(|digits| str::from_utf8(digits).ok());
        let escaped = digits.and_then(|digits| u8::from_str_radix(digits, 8).ok());
        plain.push(escaped.unwrap_or(byte));
        text = if escaped.is_some() { &rest[3..] } else { rest };
    }
    plain
}

#[cfg(test)]
mod tests {
    use rustix::process::{Resource, getrlimit};

    use super::*;

    #[test]
    fn the_kernels_texts_are_read_as_it_means_them() {
        assert_eq!(unescaped(br"/my\040files/a\134040\"), br"/my files/a\040\");
        let limits = hard_limits(std::process::id()).unwrap();
        for resource in [Resource::Cpu, Resource::Nofile, Resource::Memlock, Resource::Rttime] {
            assert_eq!(limits[resource as usize], getrlimit(resource).maximum.unwrap_or(u64::MAX));
        }
    }
}
