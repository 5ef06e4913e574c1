//! Writes the example of a configuration file from the table of settings.

use std::fmt::Write;

use super::keys::KEYS;

/// A configuration file with every setting, commented out at its default, but for those that are given.
#[must_use]
pub fn example(given: &[(&str, String)]) -> String {
    let mut text = String::from(
        "# Godwit's configuration. Every setting is listed, commented out at its default.\n\
         # An environment variable (GODWIT_GOSSIP_MS=5000) or a flag (--set gossip_ms=5000) overrides this file.\n",
    );
    for key in KEYS {
        let comment = wrapped(key.help);
        let line = match given.iter().find(|(name, _)| *name == key.name) {
            Some((name, value)) => format!("{name} = {value}"),
            None => format!("# {} = {}", key.name, key.default),
        };
        // Writing to a string does not fail.
        let _ = write!(text, "\n{comment}{line}\n");
    }
    text
}

fn wrapped(help: &str) -> String {
    let mut lines = String::new();
    let mut line = String::from("#");
    for word in help.split_whitespace() {
        if line.len() + word.len() > 100 {
            lines.push_str(&line);
            lines.push('\n');
            line = String::from("#");
        }
        line.push(' ');
        line.push_str(word);
    }
    lines + &line + "\n"
}
