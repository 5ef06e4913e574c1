//! Paths of the built programs and of a run's logs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::{Context, Result, bail};

/// The root of the source tree.
#[must_use]
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace").to_owned()
}

/// The directory that cargo builds into: a test runs from `TARGET/PROFILE/build/PACKAGE/HASH/out`.
///
/// # Errors
/// When the running program was moved elsewhere.
pub fn target() -> Result<PathBuf> {
    Ok(profile()?.parent().context("no folder above the profile's")?.to_owned())
}

/// The `godwit` binary of the same profile, unless `GODWIT_BIN` names another, as it does for the lab.
///
/// # Errors
/// When it was not built.
pub fn godwit() -> Result<PathBuf> {
    let binary = match std::env::var_os("GODWIT_BIN") {
        Some(named) => named.into(),
        None => profile()?.join("godwit"),
    };
    if !binary.exists() {
        bail!("{} is missing: cargo build --workspace", binary.display());
    }
    Ok(binary)
}

fn profile() -> Result<PathBuf> {
    let me = std::env::current_exe().context("own path")?;
    let directory = me.parent().context("own directory")?;
    let depth = if directory.ends_with("out") { 4 } else { usize::from(directory.ends_with("examples")) };
    let profile = directory.ancestors().nth(depth).context("the test does not run from cargo's target folder")?;
    Ok(profile.to_owned())
}

/// A directory for this run's logs, kept when the test fails.
///
/// # Errors
/// When it cannot be made.
pub fn scratch(name: &str) -> Result<PathBuf> {
    let dir = target()?.join("e2e").join(format!("{name}-{}", std::process::id()));
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    Ok(dir)
}

/// Runs a command to its end.
///
/// # Errors
/// When it cannot be started or fails: then with what it wrote.
pub fn run(command: &mut Command) -> Result<String> {
    let output = output(command)?;
    if !output.status.success() {
        bail!(
            "{command:?}: {}\n{}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a command to its end, whatever that is.
///
/// # Errors
/// When it cannot be started.
pub fn output(command: &mut Command) -> Result<Output> {
    command.output().with_context(|| format!("start {command:?}"))
}

/// Docker Compose: the program that `GODWIT_COMPOSE` names, or the one that `tests/run.sh` installs.
///
/// # Errors
/// If it is missing.
pub fn compose() -> Result<PathBuf> {
    let installed = target()?.join("compose/bin/docker-compose");
    let compose = std::env::var_os("GODWIT_COMPOSE").map_or(installed, PathBuf::from);
    anyhow::ensure!(compose.exists(), "{} is missing: run tests/run.sh, or set GODWIT_COMPOSE", compose.display());
    Ok(compose)
}
