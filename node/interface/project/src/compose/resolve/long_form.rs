//! Rewrites a document's short forms into the long ones, and makes its paths absolute.
//!
//! A value of an unexpected shape stays as it is, and the reader of its key reports it.

use std::path::Path;

use serde_json::{Value, json};

use super::{absolute, entries_at, items, set_default, short_syntax, text};
use crate::compose::keys::Findings;

pub fn rewrite(tree: &mut Value, directory: &Path, findings: &Findings) -> Result<(), String> {
    for (name, service) in entries_at(tree, "services") {
        for (key, value) in service.as_object_mut().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
            *value = service_key(key, value.take(), directory, findings)
                .map_err(|reason| format!("services.{name}.{key}: {reason}"))?;
        }
    }
    for section in ["volumes", "networks", "configs", "secrets"] {
        for (_, resource) in entries_at(tree, section) {
            make_absolute(resource, "file", directory);
            if let Some(name) = resource.pointer("/external/name").cloned() {
                resource["name"] = name;
                resource["external"] = "true".into();
            }
            if let Some(labels) = resource.get_mut("labels") {
                *labels = assignments(labels.take());
            }
            if resource["driver"] == "local" && resource["driver_opts"]["o"] == "bind" {
                make_absolute(&mut resource["driver_opts"], "device", directory);
            }
        }
    }
    Ok(())
}

fn service_key(key: &str, mut value: Value, directory: &Path, findings: &Findings) -> Result<Value, String> {
    let each = |value: Value, long: &dyn Fn(Value) -> Value| items(value).into_iter().map(long).collect::<Value>();
    Ok(match key {
        "environment" | "labels" | "annotations" | "sysctls" => assignments(value),
        "dns" | "dns_opt" | "dns_search" | "tmpfs" | "links" | "profiles" | "volumes_from" => {
            items(value).into_iter().filter(|item| item != "").collect()
        }
        "extra_hosts" => hosts(value),
        "depends_on" => names(value, &json!({ "condition": "service_started", "required": "true" })),
        "networks" => names(value, &Value::Null),
        "build" => build(value, directory),
        "extends" => with_path(wrapped(value, "service"), "file", directory),
        "env_file" | "label_file" => each(value, &|file| with_path(wrapped(file, "path"), "path", directory)),
        "configs" => each(value, &|config| wrapped(config, "source")),
        "secrets" => each(value, &secret),
        "devices" => each(value, &|device| device.as_str().and_then(short_syntax::device).unwrap_or(device)),
        "volumes" => {
            items(value).into_iter().map(|item| volume(item, directory, findings)).collect::<Result<_, _>>()?
        }
        "ports" => ports(value, findings)?,
        "healthcheck" if value["test"].is_string() => {
            value["test"] = json!(["CMD-SHELL", value["test"]]);
            value
        }
        "deploy" if value["labels"].is_array() => {
            value["labels"] = assignments(value["labels"].take());
            value
        }
        _ => value,
    })
}

/// A text as a mapping with one key.
pub fn wrapped(value: Value, key: &str) -> Value {
    if value.is_string() { json!({ key: value }) } else { value }
}

fn make_absolute(mapping: &mut Value, key: &str, directory: &Path) {
    if let Some(Value::String(path)) = mapping.get_mut(key) {
        *path = absolute(path, directory).display().to_string();
    }
}

fn with_path(mut mapping: Value, key: &str, directory: &Path) -> Value {
    make_absolute(&mut mapping, key, directory);
    mapping
}

/// A list of texts as a mapping.
fn mapping(list: Value, entry: impl Fn(&str) -> (&str, Value)) -> Value {
    let entries = list.as_array().and_then(|items| items.iter().map(|item| item.as_str().map(&entry)).collect());
    entries.unwrap_or(list)
}

fn assignments(list: Value) -> Value {
    mapping(list, |item| item.split_once('=').map_or((item, Value::Null), |(key, value)| (key, value.into())))
}

fn names(list: Value, each: &Value) -> Value {
    mapping(list, |name| (name, each.clone()))
}

/// A list of `NAME=ADDRESS`.
fn hosts(value: Value) -> Value {
    let host = |(name, address): (&str, &str)| Value::from(format!("{name}={}", address.trim_matches(['[', ']'])));
    let Value::Object(hosts) = value else {
        let line = |item: Value| text(&item).split_once('=').or(text(&item).split_once(':')).map(host).unwrap_or(item);
        return items(value).into_iter().map(line).collect();
    };
    hosts.into_iter().flat_map(|(name, all)| items(all).into_iter().map(move |one| host((&name, text(&one))))).collect()
}

fn build(value: Value, directory: &Path) -> Value {
    let mut build = wrapped(value, "context");
    let resolve = |context: &mut Value| {
        let is_remote = |path: &&str| {
            path.contains("://") || ["git@", "github.com/", "service:"].iter().any(|prefix| path.starts_with(prefix))
        };
        if let Some(path) = context.as_str().filter(|path| !is_remote(path)) {
            *context = absolute(path, directory).display().to_string().into();
        }
    };
    for (key, value) in build.as_object_mut().into_iter().flatten() {
        match key.as_str() {
            "args" | "labels" | "additional_contexts" | "ssh" => *value = assignments(value.take()),
            "extra_hosts" => *value = hosts(value.take()),
            "secrets" => *value = items(value.take()).into_iter().map(|secret| wrapped(secret, "source")).collect(),
            "context" => resolve(value),
            _ => {}
        }
    }
    entries_at(&mut build, "additional_contexts").for_each(|(_, context)| resolve(context));
    build
}

fn secret(item: Value) -> Value {
    let mut secret = wrapped(item, "source");
    let target = format!("/run/secrets/{}", text(&secret["source"]));
    set_default(&mut secret, "target", &target);
    secret
}

fn volume(item: Value, directory: &Path, findings: &Findings) -> Result<Value, String> {
    let mut volume = match item {
        Value::String(short) => {
            short_syntax::volume(&short, findings).map_err(|reason| format!("`{short}`: {reason}"))?
        }
        long => long,
    };
    if volume["type"] == "bind" {
        if volume["source"] == "" {
            return Err("the `source` of a bind is empty; is a variable not set?".to_owned());
        }
        make_absolute(&mut volume, "source", directory);
    }
    if text(&volume["target"]).starts_with('/') {
        make_absolute(&mut volume, "target", directory);
    }
    Ok(volume)
}

fn ports(list: Value, findings: &Findings) -> Result<Value, String> {
    let mut ports = Vec::new();
    for item in items(list) {
        match item {
            Value::String(short) => ports.extend(
                short_syntax::ports(&short, &findings.budget).map_err(|reason| format!("`{short}`: {reason}"))?,
            ),
            long => ports.push(long),
        }
    }
    for port in &mut ports {
        set_default(port, "protocol", "tcp");
        set_default(port, "mode", "ingress");
        port.as_object_mut().into_iter().for_each(|port| port.retain(|_, value| value != ""));
    }
    Ok(ports.into())
}
