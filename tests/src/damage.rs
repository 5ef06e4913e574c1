//! Damages the files of a site's real data directory, and judges the outcome by the tables of `docs/damage.md`.
//!
//! A file that the page does not excuse must be reported by `godwit health`. So a new file fails until it is handled or listed.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use crate::artifacts::{self, run};
use crate::node::Node;

/// The page's sections on files whose damage needs no report, and on those whose damage needs an operator.
const UNREPORTED: &str = "## Files without a report";
const FATAL: &str = "## Files that need you";

fn shell(node: &Node, script: &str) -> Result<String> {
    run(node.command("sh").args(["-euc", &format!("cd {}; {script}", node.data())]))
}

/// One file of each kind that a site must outlive, by the kind: its path without numbers and ids.
///
/// # Errors
/// When the directory or the page cannot be read.
pub fn files(node: &Node) -> Result<BTreeMap<String, String>> {
    let (listed, fatal) = (shell(node, "find * -type f ! -path 'aside/*' | sort")?, patterns(FATAL)?);
    let outlived = listed.lines().filter(|file| !fatal.iter().any(|pattern| is_match(pattern, file)));
    Ok(outlived.map(|file| (kind(file), file.to_owned())).collect())
}

fn kind(file: &str) -> String {
    let is_number = |word: &&str| word.chars().all(|c| c.is_ascii_hexdigit());
    file.split(['/', '.', '-']).filter(|word| !is_number(word)).collect::<Vec<_>>().join(" ")
}

/// Overwrites a file's first MiB. A short file grows to 64 bytes.
///
/// # Errors
/// When it cannot be written.
pub fn overwrite(node: &Node, file: &str) -> Result<()> {
    let size = format!("size=$(stat -c %s {file}); size=$((size < 64 ? 64 : size > 1048576 ? 1048576 : size))");
    shell(node, &format!("{size}; yes rotten | head -c $size | dd of={file} conv=notrunc status=none")).map(drop)
}

/// Checks that the site's health names a damaged file or its store, unless the page says why it need not.
///
/// # Errors
/// When it does not.
pub fn is_reported(node: &Node, file: &str) -> Result<()> {
    if patterns(UNREPORTED)?.iter().any(|pattern| is_match(pattern, file)) {
        return Ok(());
    }
    let store = file.split('/').next().unwrap_or(file);
    let named = node.complains(&format!("`{file}`")).or_else(|_| node.complains(&format!("`{store}`")));
    named.with_context(|| format!("{file} is neither reported nor listed in docs/damage.md"))
}

/// Deletes all that a site has set aside, and so its reports.
///
/// # Errors
/// When that fails.
pub fn dismiss(node: &Node) -> Result<()> {
    shell(node, "rm -rf aside").map(drop)
}

/// Checks that a site knows that others can replace its ledger.
///
/// # Errors
/// When it does not yet.
pub fn is_replaceable(node: &Node) -> Result<()> {
    let book: serde_json::Value = serde_json::from_str(&shell(node, "test -e other-validators; cat archives.json")?)?;
    ensure!(!book["matched"].is_null(), "it has heard no other archive at its height");
    Ok(())
}

/// The paths in the first column of a section's table.
fn patterns(section: &str) -> Result<Vec<String>> {
    let page = std::fs::read_to_string(artifacts::root().join("docs/damage.md")).context("read docs/damage.md")?;
    let (_, rest) = page.split_once(section).with_context(|| format!("docs/damage.md lacks {section}"))?;
    let cells = rest.lines().take_while(|line| !line.starts_with("## ")).filter_map(|line| line.split('|').nth(1));
    Ok(cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect())
}

/// A pattern has at most one `*`, which stands for any text.
fn is_match(pattern: &str, file: &str) -> bool {
    pattern.split_once('*').map_or(pattern == file, |(start, end)| file.starts_with(start) && file.ends_with(end))
}
