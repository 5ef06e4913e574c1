//! Substitutes `${NAME}` and its forms with a default or an error, and reads `.env` files as Compose does.

use std::collections::BTreeMap;

use super::keys::Findings;

/// The most bytes of a value, and the deepest nesting of defaults. Variables that repeat each other grow exponentially.
const VALUE_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 32;

/// Variables by name.
#[derive(Clone, Debug, Default)]
pub(super) struct Variables(pub BTreeMap<String, String>);

fn name_length(text: &str) -> usize {
    let length = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    if text.starts_with(|c: char| c.is_ascii_digit()) { 0 } else { length }
}

impl Variables {
    pub fn substitute(&self, mut text: &str, findings: &Findings) -> Result<String, String> {
        let mut result = String::new();
        while let Some((before, after)) = text.split_once('$') {
            result += before;
            let (value, length) = match after.chars().next() {
                Some('$') => ("$".to_owned(), 1),
                Some('{') => {
                    let end = closing_brace(after)
                        .ok_or("a `${` is not closed, or is nested too deeply; write `$$` for a dollar sign")?;
                    (self.expand(&after[1..end], findings)?, end + 1)
                }
                _ if name_length(after) == 0 => ("$".to_owned(), 0),
                _ => (self.expand(&after[..name_length(after)], findings)?, name_length(after)),
            };
            result += &value;
            text = &after[length..];
            if result.len() > VALUE_MAX {
                return Err("a value is larger than 1 MiB".to_owned());
            }
        }
        Ok(result + text)
    }

    /// The value of the text between the braces.
    fn expand(&self, expression: &str, findings: &Findings) -> Result<String, String> {
        let (name, rest) = expression.split_at(name_length(expression));
        let operation = rest.strip_prefix(':').unwrap_or(rest);
        let value = self.0.get(name).filter(|value| operation == rest || !value.is_empty());
        let word = || self.substitute(&operation[1..], findings);
        match (operation.chars().next(), value) {
            _ if name.is_empty() || rest == ":" => {
                Err(format!("`${{{expression}}}` is no variable; write `$$` for a dollar sign"))
            }
            (None | Some('-' | '?'), Some(value)) => Ok(value.clone()),
            (None, None) => {
                findings.note(format!("the variable {name} is not set, and counts as empty"));
                Ok(String::new())
            }
            (Some('-'), None) | (Some('+'), Some(_)) => word(),
            (Some('+'), None) => Ok(String::new()),
            (Some('?'), None) => Err(format!("the variable {name} is required: {}", word()?)),
            _ => Err(format!(
                "`${{{expression}}}`: expected `-`, `?` or `+` after the name; write `$$` for a dollar sign"
            )),
        }
    }

    /// The variables that a file defines. A value may use these variables, and those of the lines before.
    pub fn read_env_file(&self, text: &str, findings: &Findings) -> Result<BTreeMap<String, String>, String> {
        let (mut known, mut defined, mut rest) = (self.clone(), BTreeMap::new(), text.trim_start());
        while !rest.is_empty() {
            let at_line = |rest: &str, reason: &str| {
                format!("line {}: {reason}", text[..text.len() - rest.len()].matches('\n').count() + 1)
            };
            let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
            let (name, has_value) = line.split_once(['=', ':']).map_or((line, false), |(name, _)| (name, true));
            let (start, name) = (name.len() + 1, name.strip_prefix("export ").unwrap_or(name).trim());
            if line.starts_with('#') {
                rest = after.trim_start();
                continue;
            }
            if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
                return Err(at_line(rest, "expected KEY=VALUE"));
            }
            let (value, after) = match has_value {
                true => known
                    .value(&rest[start..], findings)
                    .map(|(value, after)| (Some(value), after))
                    .map_err(|reason| at_line(rest, &reason))?,
                false => (self.0.get(name).cloned(), after),
            };
            if let Some(value) = value {
                known.0.insert(name.to_owned(), self.0.get(name).unwrap_or(&value).clone());
                defined.insert(name.to_owned(), value);
            }
            rest = after.trim_start();
        }
        Ok(defined)
    }

    /// The value at the beginning of a text, and the text after it.
    fn value<'a>(&self, text: &'a str, findings: &Findings) -> Result<(String, &'a str), String> {
        let quoted = text.trim_start_matches([' ', '\t']);
        let Some(quote @ ('"' | '\'')) = quoted.chars().next() else {
            let (line, after) = text.split_once('\n').unwrap_or((text, ""));
            let end = [" #", "\t#"].iter().filter_map(|comment| line.find(comment)).min().unwrap_or(line.len());
            return Ok((self.substitute(line[..end].trim(), findings)?, after));
        };
        let (mut value, mut characters) = (String::new(), quoted[1..].chars());
        loop {
            match characters.next().ok_or("the quote is not closed")? {
                end if end == quote => break,
                '\\' => match (quote, characters.next().ok_or("the quote is not closed")?) {
                    (_, escaped) if escaped == quote => value.push(quote),
                    ('"', 'n') => value.push('\n'),
                    ('"', 'r') => value.push('\r'),
                    ('"', 't') => value.push('\t'),
                    ('"', '\\') => value.push('\\'),
                    ('"', '$') => value += "$$",
                    (_, other) => value.extend(['\\', other]),
                },
                other => value.push(other),
            }
        }
        Ok((if quote == '"' { self.substitute(&value, findings)? } else { value }, characters.as_str()))
    }
}

/// The position of the brace that closes the one at the beginning.
fn closing_brace(text: &str) -> Option<usize> {
    let mut depth = 0;
    for (position, character) in text.char_indices() {
        match character {
            '{' if depth == DEPTH_MAX => return None,
            '{' => depth += 1,
            '}' if depth == 1 => return Some(position),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}
