//! Substitutes `${NAME}` and its forms with a default or an error, and reads `.env` files as Compose does.

use std::collections::BTreeMap;

use super::budget::{DEPTH_MAX, VALUE_BYTES};
use super::keys::{Findings, boolean};

/// The most bytes of a value. Variables that repeat each other grow exponentially.
const VALUE_MAX: usize = 1 << 20;

/// Values by name.
pub(super) type Definitions = BTreeMap<String, String>;

/// A project's variables.
#[derive(Clone, Debug, Default)]
pub struct Variables(pub Definitions);

impl Variables {
    pub fn of_process() -> Self {
        let all = std::env::vars_os();
        Self(all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))).collect())
    }

    /// A variable that is set and not empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value == "1" || boolean(value) == Ok(true))
    }

    pub fn list<T: for<'a> From<&'a str>>(&self, name: &str, separator: &str) -> Vec<T> {
        self.get(name).unwrap_or_default().split(separator).filter(|item| !item.is_empty()).map(T::from).collect()
    }

    pub fn substitute(&self, text: &str, findings: &Findings) -> Result<String, String> {
        Scopes(&[&self.0]).substitute(text, findings)
    }
}

/// Adds the variables of a file to the defined ones. A value may use the known variables, and after them those defined before.
pub(super) fn read_env_file(
    text: &str,
    known: &[&Definitions],
    defined: &mut Definitions,
    findings: &Findings,
) -> Result<(), String> {
    findings.budget.spend(text.len())?;
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let line = || text[..text.len() - rest.len()].matches('\n').count() + 1;
        let read = Scopes(&[known, &[&*defined]].concat()).definition(rest, findings);
        let (name, value, after) = read.map_err(|reason| format!("line {}: {reason}", line()))?;
        if let Some(value) = value {
            findings.budget.spend(VALUE_BYTES + value.len())?;
            defined.insert(name.to_owned(), value);
        }
        rest = after.trim_start();
    }
    Ok(())
}

/// The names in an `.env` file that bear on a Compose file. Any other may be a line of a secret that lacks its quotes.
pub fn used_variables(env: &str, compose: &str) -> Vec<String> {
    let mut defined = Definitions::new();
    // Reading the project reports the errors.
    drop(read_env_file(env.trim_start_matches('\u{feff}'), &[], &mut defined, &Findings::default()));
    defined.into_keys().filter(|name| name.starts_with("COMPOSE_") || compose.contains(name.as_str())).collect()
}

fn name_length(text: &str) -> usize {
    let length = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len());
    if text.starts_with(|c: char| c.is_ascii_digit()) { 0 } else { length }
}

/// The first scope that has a variable gives its value.
struct Scopes<'a>(&'a [&'a Definitions]);

impl Scopes<'_> {
    fn get(&self, name: &str) -> Option<&String> {
        self.0.iter().find_map(|scope| scope.get(name))
    }

    fn substitute(&self, mut text: &str, findings: &Findings) -> Result<String, String> {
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
            findings.budget.spend(value.len())?;
            result += &value;
            text = &after[length..];
            if result.len() > VALUE_MAX {
                return Err("a value is larger than the limit of 1 MiB".to_owned());
            }
        }
        Ok(result + text)
    }

    /// The value of the text between the braces.
    fn expand(&self, expression: &str, findings: &Findings) -> Result<String, String> {
        let (name, rest) = expression.split_at(name_length(expression));
        let operation = rest.strip_prefix(':').unwrap_or(rest);
        let value = self.get(name).filter(|value| operation == rest || !value.is_empty());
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

    /// The name and value at the beginning of an `.env` file's text, and the text after them.
    fn definition<'a>(&self, text: &'a str, findings: &Findings) -> Result<(&'a str, Option<String>, &'a str), String> {
        let (line, after) = text.split_once('\n').unwrap_or((text, ""));
        if line.starts_with('#') {
            return Ok(("", None, after));
        }
        let separator = line.find(['=', ':']);
        let name = &line[..separator.unwrap_or(line.len())];
        let name = name.strip_prefix("export ").unwrap_or(name).trim();
        if name.is_empty() || !name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) {
            return Err("expected KEY=VALUE".to_owned());
        }
        match separator {
            Some(at) => self.value(&text[at + 1..], findings).map(|(value, after)| (name, Some(value), after)),
            None => Ok((name, self.get(name).cloned(), after)),
        }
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
