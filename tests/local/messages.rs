//! Checks that messages for users are not formatted with `Debug`.

use std::fs;
use std::path::{Path, PathBuf};

use godwit_tests::artifacts;

/// The product's source files below a directory.
fn sources(directory: &Path, found: &mut Vec<PathBuf>) {
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_stem().unwrap().to_str().unwrap();
        if ["tests", "testing", "examples", "harness", "fake"].contains(&name) {
            continue;
        }
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

#[test]
fn no_message_shows_rusts_debug_form() {
    let mut files = Vec::new();
    ["protocol", "ledger", "node"].iter().for_each(|name| sources(&artifacts::root().join(name), &mut files));
    assert!(files.len() > 200, "only {} files were found", files.len());
    let mut offending = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        let product = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        // In lower case, the name of a variant without fields is a word.
        let is_debug = |line: &&str| line.contains("?}") && !line.contains(".to_lowercase()");
        offending.extend(product.filter(is_debug).map(|line| format!("{}: {}", file.display(), line.trim())));
    }
    assert_eq!(offending, Vec::<String>::new());
}
