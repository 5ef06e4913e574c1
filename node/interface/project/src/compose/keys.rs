//! Takes the keys of a mapping one by one, and reports those that are left or have a wrong value.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;

use godwit_api::view::KeyLoss;
use serde_json::{Map, Value};

use super::budget::ExpansionBudget;

/// The notes, losses and errors of a project, each once, and its size.
#[derive(Debug, Default)]
pub struct Findings {
    notes: RefCell<BTreeSet<String>>,
    losses: RefCell<BTreeSet<KeyLoss>>,
    errors: RefCell<BTreeSet<String>>,
    pub budget: ExpansionBudget,
    /// Whether the project came through the API, and so may name no path of this machine.
    is_submitted: bool,
}

impl Findings {
    pub fn new(is_submitted: bool) -> Self {
        Self { is_submitted, ..Self::default() }
    }

    /// Must pass before a path that the project names is used in any way. `instead` is the alternative.
    pub fn allow_path(&self, instead: &str) -> Result<(), String> {
        if self.is_submitted {
            return Err(format!("a file that is sent to the site can name no path; {instead}, or run `godwit apply`"));
        }
        Ok(())
    }

    /// Findings under the same rules that nobody reads.
    pub fn unreported(&self) -> Self {
        Self::new(self.is_submitted)
    }

    pub fn note(&self, note: String) {
        self.notes.borrow_mut().insert(note.replace(char::is_control, "?"));
    }

    /// Reports a key that Compose honours and a mesh does not, so that isolation is weaker or something else runs.
    pub fn loss(&self, path: &str, lost: &str) {
        self.losses.borrow_mut().insert(KeyLoss::new(path, lost));
    }

    /// Reports a loss that few images notice. It gets a warning, and no refusal.
    pub fn unlikely_loss(&self, path: &str, lost: &str) {
        self.losses.borrow_mut().insert(KeyLoss { tolerated: true, ..KeyLoss::new(path, lost) });
    }

    pub fn take_losses(&self) -> Vec<KeyLoss> {
        Vec::from_iter(self.losses.take())
    }

    /// Drops the notes and losses of the entries of a top-level section that are not in use.
    pub fn keep_used(&self, section: &str, used: &[&str]) {
        let is_kept = |text: &str| {
            let Some(rest) = text.strip_prefix(section).and_then(|rest| rest.strip_prefix('.')) else { return true };
            used.iter()
                .filter_map(|name| rest.strip_prefix(name))
                .any(|end| end.is_empty() || end.starts_with(['.', ':']))
        };
        self.notes.borrow_mut().retain(|note| is_kept(note));
        self.losses.borrow_mut().retain(|loss| is_kept(&loss.key));
    }

    pub fn error(&self, path: &str, reason: &str) {
        self.errors.borrow_mut().insert(format!("{path}: {reason}"));
    }

    /// The notes, and the errors.
    pub fn finish(self) -> (Vec<String>, Vec<String>) {
        (Vec::from_iter(self.notes.take()), Vec::from_iter(self.errors.take()))
    }
}

pub(super) fn boolean(text: &str) -> Result<bool, &'static str> {
    match text.to_lowercase().as_str() {
        "true" | "yes" | "on" | "y" => Ok(true),
        "false" | "no" | "off" | "n" => Ok(false),
        _ => Err("expected true or false"),
    }
}

/// Whether Compose treats a value differently from an absent one.
fn is_set(value: &Value) -> bool {
    match value {
        Value::String(text) => !matches!(text.as_str(), "" | "0") && boolean(text) != Ok(false),
        Value::Array(items) => !items.is_empty(),
        Value::Object(entries) => !entries.is_empty(),
        other => !other.is_null(),
    }
}

/// A mapping. Dropping it reports the keys that were not taken, except extensions (`x-`).
pub(super) struct Keys<'a> {
    path: String,
    entries: Map<String, Value>,
    pub findings: &'a Findings,
}

impl Drop for Keys<'_> {
    fn drop(&mut self) {
        for key in self.entries.keys().filter(|key| !key.starts_with("x-") || *key == "x-godwit") {
            self.fail(key, "this key is not supported here");
        }
    }
}

impl<'a> Keys<'a> {
    pub fn new(path: String, value: Value, findings: &'a Findings) -> Self {
        let entries = match value {
            Value::Object(entries) => entries,
            Value::Null => Map::new(),
            _ => {
                findings.error(&path, "expected a mapping");
                Map::new()
            }
        };
        Self { path, entries, findings }
    }

    pub fn path_of(&self, key: &str) -> String {
        [self.path.as_str(), key].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(".")
    }

    pub fn fail(&self, key: &str, reason: impl Display) {
        self.findings.error(&self.path_of(key), &reason.to_string());
    }

    pub fn note(&self, key: &str, note: &str) {
        self.findings.note(format!("{}: {note}", self.path_of(key)));
    }

    /// Reports the [loss](Findings::loss) of a key that was taken. `lost` says what happens without it.
    pub fn loss(&self, key: &str, lost: &str) {
        self.findings.loss(&self.path_of(key), lost);
    }

    /// Takes a key, and reports its loss unless it is false, zero or empty.
    pub fn lose(&mut self, key: &str, lost: &str) {
        if self.take(key).is_some_and(|value| is_set(&value)) {
            self.loss(key, lost);
        }
    }

    /// The value, or else reports the error at the key.
    pub fn ok<T>(&self, key: &str, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|reason| self.fail(key, reason)).ok()
    }

    pub fn take(&mut self, key: &str) -> Option<Value> {
        self.entries.remove(key).filter(|value| !value.is_null())
    }

    /// The text at a key, which is not taken.
    pub fn peek(&self, key: &str) -> Option<&str> {
        self.entries.get(key)?.as_str()
    }

    /// Notes that a key has no effect.
    pub fn ignore(&mut self, key: &str, why: &str) {
        if self.take(key).is_some() {
            self.note(key, &format!("ignored, because {why}"));
        }
    }

    /// Refuses a key, unless it is false, zero or empty.
    pub fn refuse(&mut self, key: &str, why: &str) {
        if self.take(key).is_some_and(|value| is_set(&value)) {
            self.fail(key, why);
        }
    }

    pub fn text(&mut self, key: &str) -> Option<String> {
        let value = self.take(key)?;
        self.ok(key, value.as_str().map(str::to_owned).ok_or("expected a single value"))
    }

    pub fn parse<T, E: Display>(&mut self, key: &str, parse: impl FnOnce(&str) -> Result<T, E>) -> Option<T> {
        let text = self.text(key)?;
        self.ok(key, parse(&text))
    }

    pub fn flag(&mut self, key: &str) -> Option<bool> {
        self.parse(key, boolean)
    }

    /// The items of a list, or one value alone.
    pub fn items(&mut self, key: &str) -> Vec<Value> {
        match self.take(key) {
            Some(Value::Array(items)) => items,
            other => Vec::from_iter(other),
        }
    }

    pub fn texts(&mut self, key: &str) -> Vec<String> {
        let items = self.items(key);
        items
            .iter()
            .filter_map(|item| self.ok(key, item.as_str().map(str::to_owned).ok_or("expected a list of values")))
            .collect()
    }

    /// A mapping to values, of which some may be absent.
    pub fn pairs(&mut self, key: &str) -> Vec<(String, Option<String>)> {
        let mut mapping = self.child(key);
        mapping.names().into_iter().map(|name| (name.clone(), mapping.text(&name))).collect()
    }

    pub fn names(&self) -> Vec<String> {
        self.entries.keys().cloned().collect()
    }

    /// A mapping that stands at a key, or in its list.
    pub fn nested(&self, key: &str, value: Value) -> Self {
        Self::new(self.path_of(key), value, self.findings)
    }

    /// The mapping at a key; empty if it is absent.
    pub fn child(&mut self, key: &str) -> Self {
        let value = self.take(key).unwrap_or_default();
        self.nested(key, value)
    }

    /// The mappings in the mapping at a key, by name. A list of names stands for empty ones.
    pub fn children(&mut self, key: &str) -> Vec<(String, Self)> {
        if self.entries.get(key).is_some_and(Value::is_array) {
            return self.texts(key).into_iter().map(|name| (name, self.nested(key, Value::Null))).collect();
        }
        let mut all = self.child(key);
        let names = all.names().into_iter().filter(|name| !name.starts_with("x-"));
        names.map(|name| (name.clone(), all.child(&name))).collect()
    }
}
