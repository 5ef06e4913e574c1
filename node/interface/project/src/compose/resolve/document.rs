//! Expands one YAML document into a tree whose scalars are texts, with aliases, merge keys and variables resolved.

use serde_json::Value;

use super::Mapping;
use super::yaml::{Content, Node, Tag};
use crate::compose::keys::Findings;
use crate::compose::variables::Variables;

/// An expanded document.
pub struct Document {
    pub tree: Value,
    /// The paths of the keys that have `!reset` or `!override`.
    cleared: Vec<Vec<String>>,
}

impl Document {
    pub fn expand(root: &Node, variables: &Variables, findings: &Findings) -> Result<Self, String> {
        findings.budget.spend(root.bytes)?;
        let mut expansion = Expansion { variables, findings, path: Vec::new(), cleared: Vec::new() };
        match expansion.value(root) {
            Ok(tree @ Value::Object(_)) => Ok(Self { tree, cleared: expansion.cleared }),
            Ok(_) => Err("it is no Compose file: expected a mapping with the key `services`".to_owned()),
            Err(reason) => Err(format!("{}: {reason}", expansion.path.join("."))),
        }
    }

    /// Removes the keys that this document resets or overrides from an earlier value at a path.
    pub fn clear(&self, earlier: &mut Value, at: &[&str]) {
        for path in self.cleared.iter().filter(|path| path.iter().take(at.len()).eq(at)) {
            let Some((key, parents)) = path[at.len()..].split_last() else { continue };
            if let Some(Value::Object(parent)) = parents.iter().try_fold(&mut *earlier, |value, key| value.get_mut(key))
            {
                parent.remove(key);
            }
        }
    }
}

struct Expansion<'a> {
    variables: &'a Variables,
    findings: &'a Findings,
    /// The keys above the present node. After an error it names the place.
    path: Vec<&'a str>,
    cleared: Vec<Vec<String>>,
}

impl<'a> Expansion<'a> {
    fn value(&mut self, node: &'a Node) -> Result<Value, String> {
        match &node.content {
            _ if node.is_null() => Ok(Value::Null),
            Content::Plain(text) => self.scalar(text, typed(text)).map(Value::from),
            Content::Quoted(text) => self.scalar(text, None).map(Value::from),
            Content::Sequence(items) => {
                items.iter().filter(|item| item.tag != Some(Tag::Reset)).map(|item| self.value(item)).collect()
            }
            Content::Mapping(_) => {
                let mut mapping = Mapping::new();
                self.add_entries(node, &mut mapping).map(|()| mapping.into())
            }
        }
    }

    /// Adds the keys that the mapping lacks: first a node's own, then those that it inherits by `<<`.
    fn add_entries(&mut self, node: &'a Node, mapping: &mut Mapping) -> Result<(), String> {
        let entries = match &node.content {
            Content::Mapping(entries) => entries,
            Content::Sequence(items) => return items.iter().try_for_each(|item| self.add_entries(item, mapping)),
            _ => return Err("`<<` takes a mapping, or a list of them".to_owned()),
        };
        for (key, value) in entries.iter().filter(|(key, _)| key != "<<") {
            self.path.push(key);
            if value.tag.is_some() {
                self.findings.budget.spend(self.path.iter().map(|key| key.len()).sum())?;
                self.cleared.push(self.path.iter().map(ToString::to_string).collect());
            }
            if value.tag != Some(Tag::Reset) && !mapping.contains_key(key) {
                mapping.insert(key.clone(), self.value(value)?);
            }
            self.path.pop();
        }
        node.get("<<").map_or(Ok(()), |inherited| self.add_entries(inherited, mapping))
    }

    fn scalar(&self, text: &str, typed: Option<String>) -> Result<String, String> {
        let is_mode = matches!(self.path[..], ["services", _, .., "configs" | "secrets" | "tmpfs", "mode"]);
        let Some(typed) = typed else {
            let text = self.variables.substitute(text, self.findings)?;
            let is_octal = is_mode && !text.is_empty();
            return Ok(if is_octal { format!("0{}", text.trim_start_matches(['0', 'o'])) } else { text });
        };
        let is_text = matches!(
            self.path[..],
            ["services", _, "environment" | "labels" | "command" | "entrypoint" | "hostname", ..] | [.., "test"]
        );
        if typed != text && is_text && has_telling_spelling(text) {
            self.findings
                .note(format!("{}: Compose would respell this number; it stays as written", self.path.join(".")));
            return Ok(text.to_owned());
        }
        if typed != text && matches!(self.path[..], ["services", _, "environment", _]) {
            let path = self.path.join(".");
            self.findings.note(format!("{path}: YAML reads a number or boolean here, and respells it; quotes keep it"));
        }
        Ok(match typed.parse::<u32>() {
            // People write `mode: 1777`, which makes no sense as a decimal number.
            Ok(0o2000..) if is_mode && typed == text => format!("0{text}"),
            Ok(mode) if is_mode => format!("0{mode:o}"),
            _ => typed,
        })
    }
}

/// Whether a number is more likely a umask, a PIN or a version: `022`, `1_2` or `8.0`.
fn has_telling_spelling(text: &str) -> bool {
    let digits = text.trim_start_matches(['-', '+']);
    digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit())
        || text.contains('_')
        || text.ends_with(".0")
}

/// Compose's spelling of a plain scalar that is a boolean or a number.
fn typed(text: &str) -> Option<String> {
    if ["True", "TRUE", "False", "FALSE"].contains(&text) {
        return Some(text.to_lowercase());
    }
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    if !unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    let (sign, digits) = (if text.starts_with('-') { "-" } else { "" }, unsigned.replace('_', "").to_lowercase());
    let integer = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)].into_iter().find_map(|(prefix, radix)| {
        u64::from_str_radix(digits.strip_prefix(prefix).filter(|rest| !rest.starts_with('+'))?, radix).ok()
    });
    if let Some(integer) = integer {
        return Some(format!("{sign}{integer}"));
    }
    let number = digits.parse::<f64>().ok().filter(|number| number.is_finite())?;
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e')?;
    Some(match exponent.parse::<i32>().ok()? {
        -4..6 => format!("{sign}{number}"),
        exponent => format!("{sign}{mantissa}e{exponent:+03}"),
    })
}
