//! Checks today's code against data made by the first release, commit 539b261. See `README.md` in this directory.

// The tests use the released paths on purpose.
#![allow(deprecated)]

mod describe;
mod golden;
mod interface;
#[rustfmt::skip]
mod paths;
mod running;
mod stored;

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts;
use serde_json::Value;
use tempfile::TempDir;

fn path(name: &str) -> PathBuf {
    artifacts::root().join("tests/released/v1").join(name)
}

fn bytes(name: &str) -> Result<Vec<u8>> {
    fs::read(path(name)).with_context(|| format!("read the released {name}"))
}

fn text(name: &str) -> Result<String> {
    Ok(String::from_utf8(bytes(name)?)?)
}

fn json(name: &str) -> Result<Value> {
    Ok(serde_json::from_slice(&bytes(name)?)?)
}

fn lines(name: &str) -> Result<BTreeSet<String>> {
    Ok(text(name)?.lines().map(str::to_owned).collect())
}

/// A temporary copy of a released directory: opening a ledger writes to it.
fn copy(name: &str) -> Result<TempDir> {
    let directory = tempfile::tempdir()?;
    copy_tree(&path(name), directory.path()).with_context(|| format!("copy the released {name}"))?;
    Ok(directory)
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

/// Fails unless `today` has every released value in its place. New fields of objects pass.
fn ensure_same(at: &str, released: &Value, today: &Value) -> Result<()> {
    match (released, today) {
        (Value::Object(released), Value::Object(today)) => released.iter().try_for_each(|(key, value)| {
            let at = format!("{at}.{key}");
            ensure_same(&at, value, today.get(key).with_context(|| format!("{at} is missing"))?)
        }),
        (Value::Array(released), Value::Array(today)) if released.len() == today.len() => (0..today.len())
            .try_for_each(|index| ensure_same(&format!("{at}[{index}]"), &released[index], &today[index])),
        _ => {
            ensure!(released == today, "{at} was {released} in the release and is {today} now");
            Ok(())
        }
    }
}
