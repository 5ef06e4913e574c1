//! The released commands, flags, settings, routes and metrics still exist. Additions pass unless they are required.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};
use clap::CommandFactory;
use godwit_tests::artifacts;
use serde_json::Value;

use crate::{LAST, describe, ensure_kept};

/// A new mesh begins at the newest rules. A container has only the limits that it names, the protection of its kept volumes, and a
/// mode in which it needs only one site.
const CHANGED_FLAG_DEFAULTS: [&str; 5] = [
    "godwit deploy --mode default ",
    "godwit genesis create --rules default ",
    "godwit deploy --cpus default ",
    "godwit deploy --memory default ",
    "godwit deploy --on-site-loss default ",
];

/// The settings whose released default was unsafe, or lacked IPv6. The changelog has the step for each, and files that name them
/// still open.
const CHANGED_SETTINGS: &str =
    "access_whole_state cpu_threshold default_limits deployer_capabilities deployer_privileges
    force_tunnel guest_devices guest_disk_mb guest_pids_limit guest_pod_fields guest_privileges guest_service_images image_min_free_mb
    keep_client_volumes_days ledger_limit_mb ledger_names ledger_reserve_mb listen memory_threshold other_operators
    prefix_guest_labels registration retain return_after_drain set_aside_keep_s shutdown_drain_s sleep_on_shutdown
    strict_compose tunnel_between_operators verify_checkpoints";

#[test]
fn every_released_command_and_flag_exists() -> Result<()> {
    let (mut released, today) = (LAST.lines("commands.txt")?, describe::commands(&godwit::cli::Cli::command(), ""));
    for line in today.difference(&released).filter(|line| line.ends_with(" required")) {
        let command: Vec<&str> = line.split(' ').take_while(|word| !word.starts_with(['-', '#'])).collect();
        ensure!(!released.contains(&command.join(" ")), "a released command has a new requirement: {line}");
    }
    released.retain(|line| {
        !line.ends_with(" required") && !CHANGED_FLAG_DEFAULTS.iter().any(|flag| line.starts_with(flag))
    });
    ensure_kept("commands", &released, &today)
}

#[test]
fn every_released_flag_of_the_client_exists() -> Result<()> {
    let today = describe::client_commands(&artifacts::godwit()?.with_file_name("godwit-client"))?;
    ensure_kept("godwit-client", &LAST.lines("client-commands.txt")?, &today)
}

#[test]
fn every_released_setting_is_accepted_in_the_file_and_read_from_its_variable() -> Result<()> {
    let config = || -> Result<Command> {
        let mut command = Command::new(artifacts::godwit()?);
        command.arg("--config").arg(LAST.path("settings.toml")).arg("config");
        Ok(command)
    };
    // The default address needs a default route, which the machine may lack.
    artifacts::run(config()?.args(["--address", "127.0.0.1"]))?;
    let refused = artifacts::output(config()?.args(["--address", "127.0.0.1"]).env("GODWIT_GOSSIP_MS", "5"))?;
    ensure!(!refused.status.success(), "an invalid GODWIT_GOSSIP_MS is ignored");
    Ok(())
}

#[test]
fn every_released_setting_keeps_its_default() -> Result<()> {
    let example = artifacts::run(Command::new(artifacts::godwit()?).args(["config", "--example"]))?;
    let today = example.lines().filter_map(|line| line.strip_prefix("# ")).map(str::to_owned).collect();
    let mut released = LAST.lines("settings.toml")?;
    released.retain(|line| !CHANGED_SETTINGS.split_whitespace().any(|key| line.split(' ').next() == Some(key)));
    ensure_kept("settings", &released, &today)
}

/// Checks today's OpenAPI document against the released one.
pub fn check_openapi(today: &str) -> Result<()> {
    let (released, today) = (routes(&LAST.json("openapi.json")?), routes(&serde_json::from_str(today)?));
    let is_demand = |line: &str| line.ends_with(" required") && !line.contains(" response ");
    for line in today.difference(&released).filter(|line| is_demand(line)) {
        // A required field of a new route, or inside a new optional object, does not affect old clients.
        let parent = line.rsplit_once('.').map_or("", |(parent, _)| parent);
        ensure!(!released.contains(parent), "a released route has a new requirement: {line}");
    }
    ensure_kept("API", &released.into_iter().filter(|line| !is_demand(line)).collect(), &today)
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The elements of an array, or the value itself.
fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        one => std::slice::from_ref(one),
    }
}

/// A line for each route, parameter and field. References are resolved, because a schema's name is a Rust name.
fn routes(document: &Value) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            let route = format!("{method} {path}");
            for parameter in items(&operation["parameters"]) {
                let at = format!("{route}.{}", parameter["name"].as_str().unwrap_or_default());
                lines.extend((parameter["required"] == true).then(|| format!("{at} required")));
                add_schema(document, &parameter["schema"], &at, &mut lines);
            }
            let responses = entries(&operation["responses"]).map(|(code, body)| (format!("response {code}"), body));
            for (name, body) in responses.chain([("request".to_owned(), &operation["requestBody"])]) {
                for (media, content) in entries(&body["content"]) {
                    add_schema(document, &content["schema"], &format!("{route} {name} {media} $"), &mut lines);
                }
            }
            lines.insert(route);
        }
    }
    lines
}

fn add_schema(document: &Value, schema: &Value, at: &str, lines: &mut BTreeSet<String>) {
    if let Some(target) = schema["$ref"].as_str().and_then(|name| document.pointer(name.trim_start_matches('#'))) {
        return add_schema(document, target, at, lines);
    }
    lines.insert(at.to_owned());
    lines.extend(items(&schema["type"]).iter().map(|kind| format!("{at} type {kind}")));
    lines.extend(items(&schema["enum"]).iter().map(|value| format!("{at} value {value}")));
    lines.extend(items(&schema["required"]).iter().filter_map(Value::as_str).map(|key| format!("{at}.{key} required")));
    for (key, property) in entries(&schema["properties"]) {
        add_schema(document, property, &format!("{at}.{key}"), lines);
    }
    for (key, suffix) in [("items", "[]"), ("oneOf", ""), ("anyOf", ""), ("allOf", "")] {
        items(&schema[key]).iter().for_each(|inner| add_schema(document, inner, &format!("{at}{suffix}"), lines));
    }
}

/// Checks the names, types and labels of the metrics that today's sites export against the released ones.
pub fn check_metrics(exported: &str) -> Result<()> {
    let text = describe::network_metrics()? + exported;
    let types = text.lines().filter(|line| line.starts_with("# TYPE "));
    let series = text.lines().filter_map(|line| Some(line.rsplit_once(' ')?.0));
    ensure_kept("metrics", &LAST.lines("metrics.txt")?, &types.chain(series).map(str::to_owned).collect())
}
