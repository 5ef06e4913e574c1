//! Turns a Compose file into a tree whose scalars are texts, with anchors, merge keys and variables resolved, and merges such trees.

use serde_json::{Map, Value};
use serde_norway::Value as Yaml;

use super::keys::Findings;
use super::variables::Variables;

/// The keys whose lists of `KEY=VALUE` stand for a mapping.
const MAPPINGS: [&str; 2] = ["environment", "labels"];

/// The keys whose lists an override replaces. It extends all others.
const REPLACED: [&str; 3] = ["command", "entrypoint", "test"];

pub(super) fn parse(text: &str, variables: &Variables, findings: &Findings) -> Result<Value, String> {
    let yaml: Yaml = serde_norway::from_str(text).map_err(|error| format!("it is not valid YAML: {error}"))?;
    match convert(yaml, "", variables, findings)? {
        tree @ Value::Object(_) => Ok(tree),
        _ => Err("it is no Compose file: expected a mapping with the key `services`".to_owned()),
    }
}

fn convert(yaml: Yaml, key: &str, variables: &Variables, findings: &Findings) -> Result<Value, String> {
    Ok(match yaml {
        Yaml::Null => Value::Null,
        Yaml::Bool(value) => value.to_string().into(),
        Yaml::Number(value) => value.to_string().into(),
        Yaml::String(text) => variables.substitute(&text, findings)?.into(),
        Yaml::Tagged(tagged) => return Err(format!("`{key}`: the tag {} is not supported", tagged.tag)),
        Yaml::Sequence(items) => {
            let items =
                items.into_iter().map(|item| convert(item, "", variables, findings)).collect::<Result<Vec<_>, _>>()?;
            let entry = |item: &Value| {
                Some(
                    item.as_str()?.split_once('=').map_or((item.as_str()?.to_owned(), Value::Null), |(key, value)| {
                        (key.to_owned(), value.into())
                    }),
                )
            };
            let entries =
                MAPPINGS.contains(&key).then(|| items.iter().map(entry).collect::<Option<Map<_, _>>>()).flatten();
            entries.map_or(Value::Array(items), Value::Object)
        }
        Yaml::Mapping(entries) => {
            let (mut own, mut inherited) = (Map::new(), Vec::new());
            for (key, value) in entries {
                let key = match key {
                    Yaml::String(key) => key,
                    other => serde_norway::to_string(&other).unwrap_or_default().trim().to_owned(),
                };
                match convert(value, &key, variables, findings)? {
                    Value::Array(several) if key == "<<" => inherited.extend(several),
                    one if key == "<<" => inherited.push(one),
                    value => drop(own.insert(key, value)),
                }
            }
            for mapping in inherited {
                let Value::Object(mapping) = mapping else {
                    return Err("`<<` takes a mapping, or a list of them".to_owned());
                };
                for (key, value) in mapping {
                    own.entry(key).or_insert(value);
                }
            }
            Value::Object(own)
        }
    })
}

/// Applies an overriding file.
pub(super) fn merge(base: Value, overriding: Value) -> Value {
    match (base, overriding) {
        (Value::Object(mut base), Value::Object(overriding)) => {
            for (key, value) in overriding {
                let before = base.remove(&key).filter(|_| !REPLACED.contains(&key.as_str()));
                base.insert(key, merge(before.unwrap_or_default(), value));
            }
            Value::Object(base)
        }
        (Value::Array(mut base), Value::Array(overriding)) => {
            base.retain(|item| !overriding.contains(item));
            Value::Array([base, overriding].concat())
        }
        (_, overriding) => overriding,
    }
}
