//! Generates `docs/reference` and the example configuration from the code, and tests that the files are current.
//!
//! Compiled only for tests. With `GODWIT_BLESS=1` the tests rewrite the files instead of comparing them.

mod api;
mod attributes;
mod commands;
mod metrics;
mod parameters;
mod settings;

use std::fs;
use std::path::Path;

/// The command that rewrites all generated files.
const BLESS: &str =
    "GODWIT_BLESS=1 cargo nextest run --workspace --features godwit-sim/planted --lib -E 'test(/^reference::/)'";

/// The repository's root directory.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// A Markdown page, built block by block.
struct Page(String);

impl Page {
    /// Starts a page that is generated from the code at `source`.
    fn new(title: &str, source: &str) -> Self {
        Self(format!("<!-- Generated from {source}; do not edit. To update: {BLESS} -->\n\n# {title}\n"))
    }

    /// Appends a heading, paragraph or list.
    fn block(&mut self, text: &str) {
        if !text.is_empty() {
            self.0.push_str(&format!("\n{text}\n"));
        }
    }

    fn code(&mut self, language: &str, text: &str) {
        self.block(&format!("```{language}\n{text}\n```"));
    }

    /// Appends a table, unless it has no rows.
    fn table<const N: usize>(&mut self, headings: [&str; N], rows: impl IntoIterator<Item = [String; N]>) {
        let line =
            |cells: [String; N]| format!("| {} |", cells.map(|cell| one_line(&cell).replace('|', "\\|")).join(" | "));
        let rows: Vec<_> = rows.into_iter().map(line).collect();
        if !rows.is_empty() {
            self.block(&format!("{}\n{}|\n{}", line(headings.map(str::to_owned)), "| --- ".repeat(N), rows.join("\n")));
        }
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// A link to a heading of the same page, with the anchor that GitHub derives from it.
fn link(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    format!("[{heading}](#{})", kept.collect::<String>().to_lowercase().replace(' ', "-"))
}

/// Fails unless the file, named from the repository's root, holds `expected`.
fn assert_current(file: &str, expected: &str) {
    let path = Path::new(ROOT).join(file);
    if std::env::var("GODWIT_BLESS").is_ok_and(|value| value == "1") {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, expected).unwrap();
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    let line = found.lines().zip(expected.lines()).take_while(|(found, expected)| found == expected).count() + 1;
    assert!(found == expected, "{file} differs from the code at line {line}. Rewrite it with:\n{BLESS}");
}

#[test]
fn the_command_reference_is_current() {
    assert_current("docs/reference/commands.md", &commands::page().0);
}

#[test]
fn the_settings_reference_is_current() {
    assert_current("docs/reference/settings.md", &settings::page().0);
}

#[test]
fn the_parameters_reference_is_current() {
    assert_current("docs/reference/parameters.md", &parameters::page().0);
}

#[test]
fn the_attributes_reference_is_current() {
    assert_current("docs/reference/attributes.md", &attributes::page().0);
}

#[test]
fn the_api_reference_is_current() {
    assert_current("docs/reference/api.md", &api::page().0);
}

/// The dashboard's types are generated from this file.
#[test]
fn the_openapi_document_is_current() {
    let document = godwit_api::routes::document().to_pretty_json().unwrap();
    assert_current("docs/reference/openapi.json", &format!("{document}\n"));
}

#[test]
fn the_metrics_reference_is_current() {
    assert_current("docs/reference/metrics.md", &metrics::page().0);
}

#[test]
fn the_example_configuration_is_current() {
    assert_current("deploy/config/godwit.toml", &godwit_config::example(&[]));
}
