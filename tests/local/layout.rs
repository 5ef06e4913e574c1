//! The imports of `node/src` point one way, and no source file is too long to read in one sitting.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::tracked;

/// Modules from the top down. A module imports only from the rows below its own.
type Layers = &'static [&'static [&'static str]];

const NODE: Layers = &[
    &["cli"],
    &["daemon"],
    &["config"],
    &["api", "chunks", "runtime", "storage"],
    &["monitor", "options"],
    &["clock", "error", "volume"],
];

const RUNTIME: Layers = &[
    &["lazy", "teardown"],
    &["containers"],
    &["traits"],
    &["doctor"],
    &["engine"],
    &["config"],
    &["migration"],
    &["exec", "image", "logs", "network"],
    &["blocking", "disk", "oci_runtime", "systemd", "types"],
    &["error"],
    &["spec"],
];

/// The crate roots, and the released paths, which re-export from every layer.
const UNLAYERED: [&str; 4] = ["lib", "main", "bin", "compat"];

/// Lines of a file, without its tests.
const LINES_MAX: usize = 600;

/// Source texts by their paths.
type Files = BTreeMap<String, String>;

#[test]
fn imports_point_one_way() {
    let files = product_files("node/src/");
    assert!(files.len() > 100, "only {} files were found", files.len());
    let found = violations(&files);
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn no_file_is_too_long() {
    let files = product_files("");
    assert!(files.len() > 300, "only {} files were found", files.len());
    let lengths = files.iter().map(|(path, text)| (path, length(text)));
    let long: Vec<_> = lengths.filter(|(_, lines)| *lines > LINES_MAX).collect();
    assert!(long.is_empty(), "more than {LINES_MAX} lines without tests: {long:#?}");
}

#[test]
fn an_import_in_the_wrong_direction_is_found_however_it_is_written() {
    let check = |path: &str, text: &str| {
        let facade = "pub use doctor::Check; pub use error::{Error, ErrorKind};";
        violations(&[("runtime/mod.rs", facade), (path, text)].map(|(path, text)| (path.into(), text.into())).into())
    };
    assert_eq!(check("runtime/disk.rs", "use crate::api::View;"), ["runtime/disk.rs: runtime must not import api"]);
    for (path, wrong) in [
        ("daemon/mod.rs", "use crate::{api, cli::{self, Cli as Args}};"),
        ("daemon/mod.rs", "use super::cli::*;"),
        ("storage/key.rs", "fn f<'a>(_: &'a str) { let _ = ('\"', crate::daemon::run()); }"),
        ("storage/key.rs", "mod inner { use super::super::super::cli; }"),
        ("storage/key.rs", "#[cfg(test)]\nmod tests;\nuse crate::cli;"),
        ("storage/key.rs", "use crate::journal;"),
        ("storage/key.rs", "use crate::compat::root::run;"),
        ("runtime/engine/runc/mod.rs", "use super::super::containers::Containers;"),
        ("runtime/engine/mod.rs", "use super::{Check, ErrorKind};"),
        ("runtime/logs/mod.rs", "use crate::runtime::network::Range;"),
        ("runtime/logs/mod.rs", "use crate::runtime::{self, ErrorKind};"),
        ("runtime/new.rs", ""),
        ("new/mod.rs", ""),
    ] {
        assert_eq!(check(path, wrong).len(), 1, "{path}: {wrong}");
    }
    for (path, right) in [
        ("cli/mod.rs", "use crate::{daemon, runtime::{self, lazy::LazyRuntime}};"),
        (
            "runtime/engine/mod.rs",
            "use super::{ErrorKind, disk}; pub(in crate::runtime) fn f() {} pub(super) struct S;",
        ),
        ("runtime/disk.rs", "/// [`crate::cli`]\nconst S: [&str; 2] = [\"\\\" crate::cli\", r#\"\" crate::cli\"#];"),
        ("runtime/disk.rs", "#[cfg(test)]\nmod tests { fn f() {} use crate::cli; }"),
        ("runtime/disk.rs", "mod inner { use super::read; } pub use crate::compat::disk::*;"),
        ("compat.rs", "pub use crate::cli::CliError;"),
    ] {
        assert_eq!(check(path, right), [""; 0], "{right}");
    }
}

#[test]
fn comments_count_as_lines_and_tests_do_not() {
    assert_eq!(length("//! é\n\n#[cfg(test)]\nmod tests {\n    const S: &str = \"}\";\n}\nfn after() {}\n"), 3);
}

/// The tracked Rust files by their paths after `prefix`, except those that hold only tests.
fn product_files(prefix: &str) -> Files {
    let sources = tracked::paths().into_iter().filter(|path| path.ends_with(".rs"));
    let mut files: Files =
        sources.filter_map(|path| Some((path.strip_prefix(prefix)?.to_owned(), tracked::read(&path)))).collect();
    let test_modules: Vec<_> = files.iter().flat_map(|(path, text)| test_modules(path, text)).collect();
    files.retain(|path, _| {
        let is_integration_test = path.contains("/tests/") || path.starts_with("tests/") && !path.contains("/src/");
        !is_integration_test && !test_modules.iter().any(|module| module_of(path).starts_with(module))
    });
    files
}

/// The modules that a file declares with `#[cfg(test)] mod name;`.
fn test_modules(path: &str, text: &str) -> Vec<Vec<String>> {
    let (tokens, mut parent) = (tokenize(text), module_of(path));
    parent.pop_if(|name| name == "lib" || name == "main");
    let declared = |item: Range<usize>| match &tokens[item] {
        [.., Token { text: "mod", .. }, name, Token { text: ";", .. }] => Some(name.text.to_owned()),
        _ => None,
    };
    test_items(&tokens).into_iter().filter_map(declared).map(|name| [&parent[..], &[name]].concat()).collect()
}

fn module_of(path: &str) -> Vec<String> {
    path.trim_end_matches(".rs").trim_end_matches("/mod").split('/').map(str::to_owned).collect()
}

/// The lines of a file that are outside its `#[cfg(test)]` items.
fn length(text: &str) -> usize {
    let tokens = tokenize(text);
    let lines = |item: Range<usize>| text[tokens[item.start].at..=tokens[item.end - 1].at].lines().count();
    text.lines().count() - test_items(&tokens).into_iter().map(lines).sum::<usize>()
}

/// Every import against the layers, and every module without a layer.
fn violations(files: &Files) -> Vec<String> {
    // `runtime::Check` is an import from `runtime::doctor`.
    let facade = references(&["runtime".to_owned()], &files["runtime/mod.rs"]);
    let origins: BTreeMap<_, _> = facade.iter().filter_map(|path| Some((path.last()?, path.get(1)?))).collect();
    let mut found = Vec::new();
    for (file, text) in files {
        let module = module_of(file);
        if UNLAYERED.contains(&module[0].as_str()) {
            continue;
        }
        // The module itself comes first: it needs a layer even if it imports nothing.
        for path in [module.clone()].into_iter().chain(references(&module, text)) {
            let checked = match (&module[..], &path[..]) {
                ([a, from, ..], [b, rest @ ..]) if a == "runtime" && b == "runtime" => {
                    let to = rest.first().map_or("runtime itself", |name| origins.get(name).unwrap_or(&name).as_str());
                    check(RUNTIME, from, to)
                }
                _ => check(NODE, &module[0], path.first().map_or("the crate root", String::as_str)),
            };
            found.extend(checked.err().map(|problem| format!("{file}: {problem}")));
        }
    }
    found.sort();
    found.dedup();
    found
}

fn check(layers: Layers, from: &str, to: &str) -> Result<(), String> {
    let layer = |name| layers.iter().position(|row| row.contains(&name)).ok_or(format!("{name} has no layer"));
    if layer(from)? < layer(to)? || from == to { Ok(()) } else { Err(format!("{from} must not import {to}")) }
}

/// The paths that the code of a module names outside its tests, from the crate root. Re-exports of `compat` are left out.
fn references(module: &[String], text: &str) -> Vec<Vec<String>> {
    let tokens = tokenize(text);
    let tests = test_items(&tokens);
    let product = tokens.iter().enumerate().filter(|(index, _)| !tests.iter().any(|item| item.contains(index)));
    let words: Vec<&str> = product.map(|(_, token)| token.text).collect();
    // One entry for each open brace: the name of the inline module that it opens, if any.
    let (mut scopes, mut found, mut rest) = (Vec::new(), Vec::new(), &words[..]);
    while !rest.is_empty() {
        let is_reexport = rest.starts_with(&["pub", "use"]);
        match rest {
            ["pub", "use", "crate", "::", "compat", ..] => rest = &rest[5..],
            ["pub", "(", ..] => rest = &rest[rest.iter().position(|word| *word == ")").unwrap()..],
            ["mod", name, "{", after @ ..] => {
                scopes.push(Some((*name).to_owned()));
                rest = after;
            }
            ["pub", "use", ..] | ["crate" | "super" | "self", "::", ..] => {
                let here: Vec<String> = module.iter().chain(scopes.iter().flatten()).cloned().collect();
                rest = &rest[if is_reexport { 2 } else { 0 }..];
                // A re-export may begin with a child module's name. One from another crate stays inside this module.
                found.extend(expand(here, &mut rest));
            }
            [word, after @ ..] => {
                match *word {
                    "{" => scopes.push(None),
                    "}" => drop(scopes.pop()),
                    _ => {}
                }
                rest = after;
            }
            [] => {}
        }
    }
    found
}

/// Consumes a path or a `use` tree, and returns the paths of its leaves, resolved from `path`.
fn expand(mut path: Vec<String>, rest: &mut &[&str]) -> Vec<Vec<String>> {
    loop {
        match *rest.split_off_first().unwrap() {
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" => {}
            "{" => {
                let mut leaves = Vec::new();
                loop {
                    match rest[0] {
                        "}" => break,
                        "," => *rest = &rest[1..],
                        "as" => *rest = &rest[2..],
                        _ => leaves.extend(expand(path.clone(), rest)),
                    }
                }
                *rest = &rest[1..];
                return leaves;
            }
            name => path.push(name.to_owned()),
        }
        match rest {
            ["::", next, ..] if *next != "<" => *rest = &rest[1..],
            _ => return vec![path],
        }
    }
}

/// The tokens of each item that has the attribute `#[cfg(test)]`.
fn test_items(tokens: &[Token<'_>]) -> Vec<Range<usize>> {
    const ATTRIBUTE: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];
    let (mut items, mut start) = (Vec::new(), 0);
    while start < tokens.len() {
        if !tokens[start..].iter().take(ATTRIBUTE.len()).map(|token| token.text).eq(ATTRIBUTE) {
            start += 1;
            continue;
        }
        let mut depth = 0;
        let is_last = |token: &Token<'_>| {
            depth +=
                i32::from(matches!(token.text, "{" | "(" | "[")) - i32::from(matches!(token.text, "}" | ")" | "]"));
            depth <= 0 && matches!(token.text, "}" | ";")
        };
        let end = start + tokens[start..].iter().position(is_last).unwrap() + 1;
        items.push(start..end);
        start = end;
    }
    items
}

/// A word, `::`, or one other character of the code.
struct Token<'a> {
    text: &'a str,
    /// Its offset in bytes.
    at: usize,
}

/// The tokens of Rust code, without comments and literals of strings and characters.
fn tokenize(text: &str) -> Vec<Token<'_>> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let (mut tokens, mut at) = (Vec::new(), 0);
    while let Some(first) = text[at..].chars().next() {
        let rest = &text[at..];
        if let Some(skipped) = comment_or_literal(rest) {
            at += skipped;
            continue;
        }
        let length = match first {
            _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
            _ if rest.starts_with("::") => 2,
            _ => first.len_utf8(),
        };
        if !first.is_whitespace() {
            tokens.push(Token { text: &rest[..length], at });
        }
        at += length;
    }
    tokens
}

/// The length of the comment or literal with which `text` begins.
fn comment_or_literal(text: &str) -> Option<usize> {
    let through = |from: usize, end: &str| Some(text[from..].find(end).map_or(text.len(), |at| from + at + end.len()));
    if let Some(raw) = ["r", "br", "cr"].iter().find_map(|prefix| text.strip_prefix(prefix)) {
        let content = raw.trim_start_matches('#').strip_prefix('"')?;
        return through(text.len() - content.len(), &format!("\"{}", "#".repeat(raw.len() - content.len() - 1)));
    }
    let mut chars = text.chars();
    match (chars.next()?, chars.next()?) {
        ('/', '/') => through(2, "\n"),
        ('/', '*') => through(2, "*/"),
        ('\'', '\\') => through(3, "'"),
        // Otherwise it is a lifetime.
        ('\'', only) if chars.next() == Some('\'') => Some(only.len_utf8() + 2),
        ('"', _) => {
            let mut is_escaped = false;
            let is_end = |byte| {
                let is_end = !is_escaped && byte == b'"';
                is_escaped = !is_escaped && byte == b'\\';
                is_end
            };
            Some(text.bytes().skip(1).position(is_end)? + 2)
        }
        _ => None,
    }
}
