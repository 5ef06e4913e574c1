//! Merges trees in the long form, by the specification's chapter "Merge and override".

use std::collections::BTreeMap;

use serde_json::Value;

use super::{items, text};

/// Applies an overriding value to the one at a path.
pub fn merge(base: &mut Value, overriding: Value, path: &[&str]) {
    let is_replaced = match path {
        ["services", _, "logging"] => base.get("driver").zip(overriding.get("driver")).is_some_and(|(a, b)| a != b),
        ["services", _, rest @ ..] => matches!(
            rest,
            ["command" | "entrypoint"]
                | ["healthcheck", "test"]
                | ["environment" | "labels" | "annotations" | "sysctls" | "ulimits", _]
                | ["build", "args" | "labels", _]
        ),
        _ => false,
    };
    match (base, overriding) {
        (base, overriding) if is_replaced => *base = overriding,
        (_, Value::Null) => {}
        (Value::Object(base), Value::Object(overriding)) => {
            for (key, value) in overriding {
                merge(base.entry(&key).or_insert(Value::Null), value, &[path, &[key.as_str()]].concat());
            }
        }
        (Value::Array(base), Value::Array(overriding)) => base.extend(overriding),
        (base, overriding) => *base = overriding,
    }
}

/// Lets each item of a service's lists replace an earlier one that defines the same thing.
pub fn remove_redefined(value: &mut Value, key: &str) {
    match value {
        _ if ["command", "entrypoint", "test"].contains(&key) && value.is_array() => {}
        Value::Object(entries) => entries.iter_mut().for_each(|(key, value)| remove_redefined(value, key)),
        Value::Array(_) => {
            let (mut positions, mut kept) = (BTreeMap::new(), Vec::new());
            for item in items(value.take()) {
                let position = *positions.entry(identity(&item, key)).or_insert(kept.len());
                match kept.get_mut(position) {
                    Some(earlier) => *earlier = item,
                    None => kept.push(item),
                }
            }
            *value = kept.into();
        }
        _ => {}
    }
}

fn identity(item: &Value, list: &str) -> String {
    match (list, item["target"].as_str()) {
        ("ports", Some(target)) => {
            let address = item["host_ip"].as_str().unwrap_or("0.0.0.0");
            format!("{address} {} {target} {}", item["published"], item["protocol"])
        }
        ("volumes" | "devices" | "secrets" | "configs", Some(target)) => target.to_owned(),
        ("configs", None) => format!("/{}", text(&item["source"])),
        ("env_file", _) => item["path"].to_string(),
        ("tmpfs", _) => text(item).split('=').next().unwrap_or_default().to_owned(),
        _ => item.to_string(),
    }
}
