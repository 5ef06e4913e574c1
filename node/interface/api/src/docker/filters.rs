//! The parameter `filters` of a list of containers, and of a stream of events.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::Parameters;
use super::catalog::Entry;
use crate::error::{ApiProblem, Kind};

pub(super) const OF_LIST: [&str; 7] = ["ancestor", "health", "id", "label", "name", "network", "status"];
pub(super) const OF_EVENTS: [&str; 6] = ["container", "event", "image", "label", "scope", "type"];

/// The values of each filter. All labels must match, and one value of each other filter.
pub(super) struct Filters(BTreeMap<String, Vec<String>>);

/// Docker's clients send either form.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    List(Vec<String>),
    Set(BTreeMap<String, bool>),
}

impl Filters {
    pub fn read(query: &Parameters, known: &[&str]) -> Result<Self, ApiProblem> {
        let given: Option<BTreeMap<String, Values>> = serde_json::from_str(query.get("filters").unwrap_or("null"))
            .map_err(|_| ApiProblem::new(Kind::Invalid, "`filters` is no JSON object with a list for each filter"))?;
        let filter = |(name, values): (String, Values)| match values {
            _ if !known.contains(&name.as_str()) => {
                Err(ApiProblem::new(Kind::Invalid, format!("invalid filter '{name}'"))
                    .remedy(format!("use {}", known.join(", "))))
            }
            Values::List(values) => Ok((name, values)),
            Values::Set(values) => Ok((name, values.into_keys().collect())),
        };
        given.into_iter().flatten().map(filter).collect::<Result<_, _>>().map(Self)
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub fn admit(&self, entry: &Entry) -> bool {
        let (id, labels) = (entry.view.container.to_string(), entry.labels());
        let has_label = |test: &String| match test.split_once('=') {
            Some((key, value)) => labels.get(key).is_some_and(|its| its == value),
            None => labels.contains_key(test),
        };
        let is_image =
            |name: &str| entry.view.image.strip_prefix(name).is_some_and(|tag| tag.is_empty() || tag.starts_with(':'));
        self.0.get("label").into_iter().flatten().all(has_label)
            && self.any("id", |start| id.starts_with(start))
            && self.any("name", |pattern| matches_name(pattern, &entry.name))
            && self.any("container", |name| entry.name == name || id.starts_with(name))
            && self.any("status", |state| entry.state() == state)
            && self.any("health", |health| entry.health().unwrap_or("none") == health)
            && self.any("network", |network| entry.details.networks.iter().any(|its| its == network))
            && self.any("ancestor", is_image)
            && self.any("image", is_image)
    }

    pub fn admit_event(&self, entry: &Entry, action: &str) -> bool {
        self.admit(entry)
            && self.any("type", |kind| kind == "container")
            && self.any("scope", |scope| scope == "local")
            && self.any("event", |event| action == event || action.split(':').next() == Some(event))
    }

    fn any(&self, name: &str, matches: impl Fn(&str) -> bool) -> bool {
        self.0.get(name).is_none_or(|values| values.is_empty() || values.iter().any(|value| matches(value)))
    }
}

/// Docker takes a regular expression. Only its anchors count here.
fn matches_name(pattern: &str, name: &str) -> bool {
    let text = pattern.trim_start_matches(['^', '/']).trim_end_matches('$');
    match (pattern.starts_with(['^', '/']), pattern.ends_with('$')) {
        (true, true) => name == text,
        (true, false) => name.starts_with(text),
        (false, true) => name.ends_with(text),
        (false, false) => name.contains(text),
    }
}
