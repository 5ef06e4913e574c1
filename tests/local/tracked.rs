//! The files that git tracks. Tests that scan the tree read only these, so that build output and scratch files change no result.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use godwit_tests::artifacts;

/// The paths of the tracked files from the repository's root, except those that are deleted in the work tree.
pub fn paths() -> BTreeSet<String> {
    let root = artifacts::root();
    let listed = artifacts::run(Command::new("git").args(["ls-files", "-z"]).current_dir(&root)).unwrap();
    listed.split_terminator('\0').filter(|path| root.join(path).exists()).map(str::to_owned).collect()
}

/// The text of a file in the work tree.
pub fn read(path: &str) -> String {
    fs::read_to_string(artifacts::root().join(path)).unwrap_or_else(|error| panic!("read {path}: {error}"))
}
