//! Checks today's code against data made by the releases. See `README.md` in this directory.

/// Makes a test of each function for each release: `v1::NAME`, `v2::NAME` and so on.
macro_rules! for_each_release {
    ($($check:ident)*) => {
        for_each_release!(@ v1 V1 $($check)*);
        for_each_release!(@ v2 V2 $($check)*);
        for_each_release!(@ v3 V3 $($check)*);
        for_each_release!(@ v4 V4 $($check)*);
        for_each_release!(@ v5 V5 $($check)*);
    };
    (@ $module:ident $release:ident $($check:ident)*) => {
        mod $module {
            $(#[test]
            fn $check() -> anyhow::Result<()> {
                super::$check(crate::$release)
            })*
        }
    };
}

mod describe;
mod golden;
mod interface;
mod lab;
mod running;
mod sample;
mod scenarios;
mod stored;
mod types;
mod vehicle;

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts;
use serde_json::Value;
use tempfile::TempDir;

use crate::sample::ensure_same;

/// The directory with a release's data.
#[derive(Clone, Copy, PartialEq)]
struct Release(&'static str);

/// Commit 539b261.
const V1: Release = Release("v1");
/// Commit bf16ee0.
const V2: Release = Release("v2");
/// Commit 78b6a515.
const V3: Release = Release("v3");
/// Commit 5fa9fb9b.
const V4: Release = Release("v4");
/// Commit 6dc1ea47.
const V5: Release = Release("v5");
/// The release whose lists of commands, settings, routes and metrics are kept. They include those of the earlier ones.
const LAST: Release = V5;

impl Release {
    fn path(self, name: &str) -> PathBuf {
        artifacts::root().join("tests/released").join(self.0).join(name)
    }

    fn bytes(self, name: &str) -> Result<Vec<u8>> {
        fs::read(self.path(name)).with_context(|| format!("read {}/{name}", self.0))
    }

    fn text(self, name: &str) -> Result<String> {
        Ok(String::from_utf8(self.bytes(name)?)?)
    }

    fn json(self, name: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.bytes(name)?)?)
    }

    fn lines(self, name: &str) -> Result<BTreeSet<String>> {
        Ok(self.text(name)?.lines().map(str::to_owned).collect())
    }

    /// A temporary copy of a released directory: opening a ledger writes to it.
    fn copy(self, name: &str) -> Result<TempDir> {
        let directory = tempfile::tempdir()?;
        copy_tree(&self.path(name), directory.path()).with_context(|| format!("copy {}/{name}", self.0))?;
        Ok(directory)
    }
}

fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), &target)?;
            // Git does not keep the mode that a key file needs.
            fs::set_permissions(&target, Permissions::from_mode(0o600))?;
        }
    }
    Ok(())
}

/// Fails with the released lines that are missing today. New lines pass.
fn ensure_kept(what: &str, released: &BTreeSet<String>, today: &BTreeSet<String>) -> Result<()> {
    ensure!(!released.is_empty(), "{what}: the released list is empty");
    let lost: Vec<&str> = released.difference(today).map(String::as_str).collect();
    ensure!(lost.is_empty(), "{what}: lost or changed since the release:\n{}", lost.join("\n"));
    Ok(())
}
