//! Checks that messages for users are not formatted with `Debug`.

use crate::tracked;

/// Whether a path is a source file of the product.
fn is_product(path: &str) -> bool {
    let Some(module) = path.strip_suffix(".rs") else { return false };
    ["protocol/", "ledger/", "node/"].iter().any(|top| path.starts_with(top))
        && !module.split('/').any(|name| ["tests", "testing", "examples", "harness", "fake"].contains(&name))
}

#[test]
fn no_message_shows_rusts_debug_form() {
    let files: Vec<_> = tracked::paths().into_iter().filter(|path| is_product(path)).collect();
    assert!(files.len() > 200, "only {} files were found", files.len());
    let mut offending = Vec::new();
    for file in files {
        let text = tracked::read(&file);
        let product = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        // In lower case, the name of a variant without fields is a word.
        let is_debug = |line: &&str| line.contains("?}") && !line.contains(".to_lowercase()");
        offending.extend(product.filter(is_debug).map(|line| format!("{file}: {}", line.trim())));
    }
    assert_eq!(offending, Vec::<String>::new());
}
