//! Finds the dumps and restores that have failed although the checks before the freeze, which are those of `godwit check`, had passed.

use std::fs;
use std::path::Path;

/// The words by which a site's warning reports such a failure. A dump that succeeds at its next try is no warning.
const FAILURES: [&str; 5] =
    ["the freeze failed", "restore container ", "CRIU failed", "CRIU could not", "cannot repair"];

/// Those warnings in a lab's logs, each with its file.
pub fn in_logs(logs: &Path) -> Vec<String> {
    let is_failure = |line: &&str| {
        (line.contains(" WARN ") || line.contains(" ERROR ")) && FAILURES.iter().any(|words| line.contains(words))
    };
    let mut found = Vec::new();
    let files = fs::read_dir(logs).into_iter().flatten().flatten().map(|entry| entry.path());
    for file in files.filter(|file| file.extension().is_some_and(|it| it == "log")) {
        let log = fs::read(&file).unwrap_or_default();
        found.extend(
            String::from_utf8_lossy(&log).lines().filter(is_failure).map(|line| format!("{}: {line}", file.display())),
        );
    }
    found
}
