//! The objects of Docker's API, with the fields that a mesh can fill.

use std::collections::{BTreeMap, BTreeSet};

use godwit_options::port_key;
use godwit_protocol::Time;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::catalog::Entry;
use super::{API_VERSION, API_VERSION_MIN};
use crate::view::{PortView, SiteView, StatusView, Transport};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Go's zero time, by which Docker says "never".
const NEVER: &str = "0001-01-01T00:00:00Z";

pub(super) fn version() -> Value {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let details =
        json!({ "ApiVersion": API_VERSION, "MinAPIVersion": API_VERSION_MIN, "Os": "linux", "Arch": architecture });
    let mut version = details.clone();
    version["Version"] = VERSION.into();
    version["Platform"] = json!({ "Name": "Godwit" });
    version["Components"] = json!([{ "Name": "Engine", "Version": VERSION, "Details": details }]);
    version
}

/// The mesh as one machine, with the processors and memory of the operator's sites.
pub(super) fn info(status: &StatusView, sites: &[SiteView], entries: &[Entry]) -> Value {
    let capacities = || sites.iter().filter(|site| !site.foreign).filter_map(|site| site.capacity.as_ref());
    let running = entries.iter().filter(|entry| entry.is_running()).count();
    json!({
        "ID": status.mesh,
        "Name": status.mesh_name,
        "ServerVersion": VERSION,
        "OperatingSystem": "Godwit",
        "OSType": "linux",
        "Architecture": std::env::consts::ARCH,
        "NCPU": capacities().map(|its| its.cpu_m.total).sum::<u64>().div_ceil(1000),
        "MemTotal": capacities().map(|its| its.memory_bytes.total).sum::<u64>(),
        "Containers": entries.len(),
        "ContainersRunning": running,
        "ContainersPaused": 0,
        "ContainersStopped": entries.len() - running,
        "LoggingDriver": "json-file",
        "Swarm": { "LocalNodeState": "inactive" },
    })
}

/// A container in the list.
pub(super) fn listed(entry: &Entry) -> Value {
    let Entry { view, details, .. } = entry;
    let status = match (entry.status.exit_code, entry.health()) {
        (Some(code), _) => format!("Exited ({code})"),
        (None, Some("starting")) => "Up (health: starting)".to_owned(),
        (None, Some(health)) => format!("Up ({health})"),
        (None, None) => "Up".to_owned(),
    };
    let mut listed = Vec::new();
    for (key, bindings) in ports(entry) {
        let (port, protocol) = key.split_once('/').unwrap_or((&key, "tcp"));
        let port = port.parse::<u16>().unwrap_or_default();
        listed.extend(bindings.is_empty().then(|| json!({ "PrivatePort": port, "Type": protocol })));
        let binding =
            |(address, host)| json!({ "IP": address, "PublicPort": host, "PrivatePort": port, "Type": protocol });
        listed.extend(bindings.into_iter().map(binding));
    }
    json!({
        "Id": view.container,
        "Names": [format!("/{}", entry.name)],
        "Image": view.image,
        "ImageID": format!("sha256:{}", view.image_id),
        "Command": command(entry).join(" "),
        "Created": details.created.0 / 1000,
        "Ports": listed,
        "Labels": entry.labels(),
        "State": entry.state(),
        "Status": status,
        "HostConfig": { "NetworkMode": network_mode(entry) },
        "NetworkSettings": { "Networks": endpoints(entry) },
        "Mounts": mounts(entry),
    })
}

/// A container by itself.
pub(super) fn inspected(entry: &Entry) -> Value {
    let (Entry { view, details, .. }, words) = (entry, command(entry));
    let bindings = |(key, bindings): (String, Vec<(String, u16)>)| {
        let binding = |(address, host): &(String, u16)| json!({ "HostIp": address, "HostPort": host.to_string() });
        (key, json!((!bindings.is_empty()).then(|| Vec::from_iter(bindings.iter().map(binding)))))
    };
    let (ports, created) = (Map::from_iter(ports(entry).into_iter().map(bindings)), rfc_3339(details.created));
    let mut state = json!({
        "Status": entry.state(),
        "Running": entry.is_running(),
        "Paused": false,
        "Restarting": false,
        "OOMKilled": false,
        "Dead": false,
        "ExitCode": entry.status.exit_code.unwrap_or(0),
        "StartedAt": created,
        "FinishedAt": NEVER,
    });
    if let Some(health) = entry.health() {
        state["Health"] = json!({ "Status": health, "FailingStreak": 0, "Log": [] });
    }
    let config = json!({
        "Hostname": details.hostname,
        "Image": view.image,
        "Cmd": details.command,
        "Entrypoint": details.entrypoint,
        "Env": [],
        "Tty": false,
        "Labels": entry.labels(),
        "ExposedPorts": Map::from_iter(ports.keys().map(|key| (key.clone(), json!({})))),
    });
    let host_config = json!({
        "NetworkMode": network_mode(entry),
        "Memory": view.memory_bytes,
        "NanoCpus": u64::from(view.cpu_m.0) * 1_000_000,
        "LogConfig": { "Type": "json-file", "Config": {} },
    });
    json!({
        "Id": view.container,
        "Name": format!("/{}", entry.name),
        "Created": created,
        "Path": words.first().map_or("", String::as_str),
        "Args": words.get(1..).unwrap_or_default(),
        "Image": format!("sha256:{}", view.image_id),
        "Platform": "linux",
        "RestartCount": view.restarts,
        "State": state,
        "Config": config,
        "HostConfig": host_config,
        "NetworkSettings": { "Ports": ports, "Networks": endpoints(entry) },
        "Mounts": mounts(entry),
    })
}

/// The networks that these containers are on.
pub(super) fn networks(entries: &[Entry]) -> Value {
    network_names(entries).into_iter().map(described_network).collect()
}

/// The one of those networks with this name or id.
pub(super) fn network(entries: &[Entry], wanted: &str) -> Option<Value> {
    network_names(entries).into_iter().find(|name| *name == wanted || network_id(name) == wanted).map(described_network)
}

fn network_names(entries: &[Entry]) -> BTreeSet<&str> {
    entries.iter().flat_map(|entry| &entry.details.networks).map(String::as_str).collect()
}

fn described_network(name: &str) -> Value {
    json!({ "Name": name, "Id": network_id(name), "Scope": "local", "Driver": "godwit", "Labels": {}, "Created": NEVER })
}

fn rfc_3339(time: Time) -> String {
    Timestamp::from_millisecond(time.0.cast_signed()).unwrap_or_default().to_string()
}

/// The words that the deployment gives. Those of the image are not known.
fn command(Entry { details, .. }: &Entry) -> Vec<String> {
    details.entrypoint.iter().flatten().chain(&details.command).cloned().collect()
}

/// The addresses and host ports of each port in the container. One that is only exposed has none.
fn ports(Entry { view, details, .. }: &Entry) -> BTreeMap<String, Vec<(String, u16)>> {
    let mut ports = BTreeMap::from_iter(details.exposed.iter().map(|key| (key.clone(), Vec::new())));
    for PortView { host, container, protocol, addresses, .. } in &view.ports {
        let addresses =
            addresses.iter().map(ToString::to_string).chain(addresses.is_empty().then(|| "0.0.0.0".to_owned()));
        let bindings = ports.entry(port_key(*container, *protocol == Transport::Udp)).or_default();
        bindings.extend(addresses.map(|address| (address, *host)));
    }
    ports
}

fn network_mode(entry: &Entry) -> &str {
    entry.details.networks.first().map_or("none", String::as_str)
}

fn network_id(name: &str) -> String {
    blake3::hash(name.as_bytes()).to_string()
}

/// A container has its one address on each of its networks.
fn endpoints(Entry { view, details, status, .. }: &Entry) -> Map<String, Value> {
    let endpoint = |name: &String| {
        let has_address = status.exit_code.is_none() && name != "host" && name != "none";
        let address = if has_address { view.address.to_string() } else { String::new() };
        (name.clone(), json!({ "NetworkID": network_id(name), "IPAddress": address }))
    };
    details.networks.iter().map(endpoint).collect()
}

fn mounts(entry: &Entry) -> Value {
    let mount = |(path, name)| json!({ "Type": "volume", "Name": name, "Destination": path });
    entry.details.volumes.iter().map(mount).collect()
}
