//! Detects the host properties that a restore depends on: architecture, CPU features, kernel and CRIU.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use godwit_checkpoint::criu::{Criu, MIN_VERSION};
use godwit_checkpoint::inventory::Terms;
use godwit_checkpoint::pages::page_size;
use godwit_os::deadline::program::output_of;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::capacity::Platform;
use godwit_protocol::version::RestoreHost;

/// Loading a program from a slow disk takes a moment; longer than this and it hangs.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);

/// This machine. `criu` is the program; where it is absent or could restore nothing, the version is 0: the site takes
/// stateless containers.
pub async fn platform(criu: &Path) -> Platform {
    let uname = nix::sys::utsname::uname().ok();
    let text_of = |value: Option<&std::ffi::OsStr>| value.and_then(|text| text.to_str()).unwrap_or_default().to_owned();
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let flags = cpu_features(&info).into_iter().map(|flag| Text::clipped(&flag));
    Platform {
        architecture: Text::clipped(&text_of(uname.as_ref().map(|uname| uname.machine()))),
        cpu_features: List::first(flags.collect::<BTreeSet<_>>()),
        kernel: running_kernel(),
        criu: usable_criu(criu)
            .await
            .inspect_err(|why| tracing::info!(%why, "stateful containers cannot move to or from this site"))
            .unwrap_or(0),
    }
}

/// The properties of this host that a checkpoint depends on.
#[must_use]
pub fn restore_host(platform: &Platform) -> RestoreHost {
    let cgroup = if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() { 2 } else { 1 };
    RestoreHost { cgroup, page_size: u32::try_from(page_size()).unwrap_or(u32::MAX), criu: platform.criu }
}

/// The least version of CRIU, as [`criu_version`] counts.
pub(crate) const MIN_CRIU: u32 = MIN_VERSION.major * 10_000 + MIN_VERSION.minor * 100 + MIN_VERSION.sublevel;

/// The version of CRIU, or why it cannot move containers on this machine.
async fn usable_criu(criu: &Path) -> Result<u32, String> {
    let version = criu_version(criu).await.ok_or_else(|| format!("cannot run {}", criu.display()))?;
    if version < MIN_CRIU {
        return Err(format!("{} is older than {MIN_VERSION}", criu.display()));
    }
    output_of(criu, &["check"], DEADLINE).await?;
    match fills_memory(criu).await {
        Err(why) if !own_terms(criu).await.has_machine_patches() => Err(why),
        _ => Ok(version),
    }
}

/// A variable by which a test has a debug build announce another machine.
pub(super) fn pretended(variable: &str) -> Option<String> {
    std::env::var(variable).ok().filter(|_| cfg!(debug_assertions))
}

/// Major and minor version of the running kernel.
pub(crate) fn running_kernel() -> (u16, u16) {
    let real = || Some(nix::sys::utsname::uname().ok()?.release().to_string_lossy().into_owned());
    pretended("TEST_KERNEL").or_else(real).map_or((0, 0), |release| kernel(&release))
}

/// Checks that a container can resume before its pages are here. `criu check` alone does not ask for that, and only Godwit's CRIU
/// restores without it.
///
/// # Errors
/// What is missing.
pub async fn fills_memory(criu: &Path) -> Result<(), String> {
    output_of(criu, &["check", "--feature", "uffd-noncoop"], DEADLINE).await.map(drop)
}

/// The flags that all processors have, sorted: `flags` on x86, `Features` on ARM.
fn cpu_features(info: &str) -> Vec<String> {
    let lists = info.lines().filter_map(|line| line.split_once(':')).filter(|(key, _)| {
        let key = key.trim();
        key == "flags" || key == "Features"
    });
    let mut common: Option<BTreeSet<&str>> = None;
    for (_, flags) in lists {
        let flags = flags.split_whitespace().collect();
        common = Some(match common {
            None => flags,
            Some(before) => before.intersection(&flags).copied().collect(),
        });
    }
    common.into_iter().flatten().map(str::to_owned).collect()
}

/// Major and minor of a kernel release like `6.18.44-generic`; zeros for what is none.
fn kernel(release: &str) -> (u16, u16) {
    let mut parts = release.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().unwrap_or(0));
    (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
}

/// The version that the program says of itself, as major * 10,000 + minor * 100 + patch.
pub async fn criu_version(criu: &Path) -> Option<u32> {
    parse_criu(&output_of(criu, &["--version"], DEADLINE).await.ok()?)
}

/// The terms of a site with this CRIU. `deploy/criu/build.sh` puts the level of its patches into CRIU's git id.
pub async fn own_terms(criu: &Path) -> Terms {
    let version = output_of(criu, &["--version"], DEADLINE).await.unwrap_or_default();
    let level = version.lines().find_map(|line| line.strip_prefix("GitID: godwit-")?.parse().ok());
    Terms::new(Terms::NEWEST.repairs, level.unwrap_or(0)).common(Terms::NEWEST)
}

/// Where the program looks for its plugins.
pub(super) async fn plugins(criu: &Path) -> Option<PathBuf> {
    match Criu::at(criu).own_plugins().or_else(|| std::env::var_os("CRIU_LIBS_DIR").map(PathBuf::from)) {
        Some(dir) => Some(dir),
        None => parse_plugins(&output_of(criu, &["--help"], DEADLINE).await.ok()?),
    }
}

fn parse_plugins(help: &str) -> Option<PathBuf> {
    let (_, rest) = help.split_once("plugin directory (by default ")?;
    rest.split_once(')').map(|(dir, _)| dir.into())
}

fn parse_criu(output: &str) -> Option<u32> {
    let version = output.lines().find_map(|line| line.strip_prefix("Version:"))?.trim();
    let mut parts = version.split(['.', '-']).map(|part| part.parse::<u32>().ok().filter(|&n| n < 100));
    let (major, minor) = (parts.next()??, parts.next()??);
    Some(major * 10_000 + minor * 100 + parts.next().flatten().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_flags_are_those_that_all_processors_have() {
        let info = "processor: 0\nflags\t\t: fpu sse avx2\nbugs\t: x\nprocessor: 1\nflags\t\t: sse fpu\n";
        assert_eq!(cpu_features(info), ["fpu", "sse"]);
        assert_eq!(cpu_features("Features\t: fp asimd"), ["asimd", "fp"]);
        assert!(cpu_features("").is_empty());
    }

    #[test]
    fn versions_are_read_from_what_programs_say() {
        assert_eq!(kernel("6.18.44-generic"), (6, 18));
        assert_eq!(kernel("7.0"), (7, 0));
        assert_eq!(kernel("strange"), (0, 0));
        assert_eq!(parse_criu("Version: 4.2.1\nGitID: v4.2.1\n"), Some(40_201));
        assert_eq!(parse_criu("Version: 4.2\n"), Some(40_200));
        assert_eq!(parse_criu("Version: 4.2-rc1\n"), Some(40_200));
        assert_eq!(parse_criu("command not found"), None);
        let help = "  -L|--libdir           path to a plugin directory (by default /usr/lib/criu/)\n  --timeout NUM";
        assert_eq!(parse_plugins(help), Some("/usr/lib/criu/".into()));
        assert_eq!(parse_plugins(""), None);
    }

    #[tokio::test]
    async fn a_machine_without_criu_says_zero() {
        let platform = platform(Path::new("/nonexistent/criu")).await;
        assert_eq!(platform.criu, 0);
        assert!(!platform.architecture.as_str().is_empty() && platform.kernel.0 > 2, "{platform:?}");
    }

    #[tokio::test]
    async fn a_criu_that_is_too_old_or_fails_on_this_kernel_counts_as_none() {
        let dir = tempfile::tempdir().unwrap();
        let criu = dir.path().join("criu");
        let (kernel, userfaultfd, own) = ("check", "check --feature uffd-noncoop", "4.2.1; echo GitID: godwit-4");
        for (version, fails, announced) in [
            ("4.2.1", "", 40_201),
            ("3.17.1", "", 0),
            ("4.1.1", "", 0),
            (own, kernel, 0),
            ("4.2.1", userfaultfd, 0),
            (own, userfaultfd, 40_201),
        ] {
            fs::write(&criu, format!("#!/bin/sh\necho Version: {version}\n[ \"$*\" != '{fails}' ]\n")).unwrap();
            fs::set_permissions(&criu, Permissions::from_mode(0o755)).unwrap();
            assert_eq!(platform(&criu).await.criu, announced, "{version} failing `{fails}`");
        }
    }
}
