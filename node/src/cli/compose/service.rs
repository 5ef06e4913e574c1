//! Reads one service of a Compose file into a deployment.

use std::collections::BTreeMap;

use clap::ValueEnum;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::Kind;
use godwit_protocol::{Bytes, ClientId, MilliCpu, Millis};
use serde_json::Value;

use super::keys::Keys;
use super::mounts::Declared;
use super::placement;
use crate::api::view::{Deploy, Port};
use crate::cli::commands::deploy::{MoveMode, plain, set_process, texts};
use crate::cli::input;
use crate::cli::run_options::{self, Gpus, NO_DEVICES, NO_PRIVILEGES, ONE_NETWORK, local_path};
use crate::options::{HealthCheck, RunOptions, Ulimit, is_name};

/// The limits of a service that names none. Sites admit containers by their limits, so each needs some.
const DEFAULT_LIMITS: (MilliCpu, Bytes) = (MilliCpu(500), Bytes(512 << 20));

const IGNORED: [(&str, &str); 9] = [
    ("build", "Godwit runs `image`; build and load that first"),
    ("expose", "all ports are open within the tenant"),
    ("links", "services find each other by name"),
    ("logging", "the log travels with the container"),
    ("platform", "the site pulls the image for its own"),
    ("pull_policy", "an image is pulled if it is absent"),
    ("stdin_open", "a container has no input; use `godwit exec`"),
    ("stop_grace_period", "a container gets 10 s to stop"),
    ("tty", "a container has no terminal; use `godwit exec`"),
];

const REFUSED: [(&str, &str); 6] = [
    ("devices", NO_DEVICES),
    ("ipc", "a container has its own namespaces, which move with it"),
    ("network_mode", ONE_NETWORK),
    ("pid", "a container has its own namespaces, which move with it"),
    ("privileged", NO_PRIVILEGES),
    ("volumes_from", "a volume moves with one container"),
];

/// The state of a service that another waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// It was deployed.
    Started,
    /// Its health check passes.
    Healthy,
    /// It has exited with code 0.
    Completed,
}

/// A service.
#[derive(Debug)]
pub struct Service {
    /// Its key in the file.
    pub name: String,
    /// Its deployment.
    pub deploy: Deploy,
    /// The CPU limit that the file gives.
    pub cpus: Option<MilliCpu>,
    /// The memory limit that the file gives.
    pub memory: Option<Bytes>,
    /// Whether it asks for all GPUs of its first site.
    pub wants_all_gpus: bool,
    /// The containers that it waits for. Until the project is arranged, these are services.
    pub depends_on: Vec<(String, Condition)>,
    /// The services among those that may be absent.
    pub(super) optional: Vec<String>,
    /// Its Compose profiles.
    pub(super) profiles: Vec<String>,
}

impl Service {
    /// The name of its container.
    pub fn container_name(&self) -> String {
        self.deploy.name.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    pub(super) fn read(name: String, mut keys: Keys<'_>, declared: &Declared<'_>) -> Self {
        let image = keys.parse("image", |image| plain(image, "it"));
        if image.as_ref().is_none_or(|image: &Text<255>| image.as_str().is_empty()) {
            keys.fail("image", "it is missing; Godwit does not build images");
        }
        IGNORED.iter().for_each(|(key, why)| keys.ignore(key, why));
        REFUSED.iter().for_each(|(key, why)| keys.refuse(key, why));
        let deploy = Deploy::new(image.unwrap_or_default(), DEFAULT_LIMITS.0, DEFAULT_LIMITS.1, Millis(100));
        let (depends_on, optional, profiles) = (Vec::new(), Vec::new(), keys.texts("profiles"));
        let mut service =
            Self { name, deploy, cpus: None, memory: None, wants_all_gpus: false, depends_on, optional, profiles };
        service.read_names(&mut keys, &declared.project);
        service.read_own_settings(keys.child("x-godwit"));
        service.read_limits(&mut keys);
        service.read_dependencies(&mut keys);

        let deploy = &mut service.deploy;
        deploy.options =
            RunOptions { volume_prefix: deploy.name.as_ref().map(ToString::to_string), ..options(&mut keys) };
        let anonymous = declared.mounts(&mut keys, &mut deploy.options);
        deploy.volumes = keys.ok("volumes", texts(&anonymous, "the list")).unwrap_or_default();
        let ports: Vec<Port> =
            keys.items("ports").into_iter().filter_map(|item| keys.ok("ports", ports(&keys, item))).flatten().collect();
        deploy.ports = keys.ok("ports", List::new(ports)).unwrap_or_default();
        let (command, env) = (words(&mut keys, "command").unwrap_or_default(), environment(&mut keys, declared));
        keys.ok("", set_process(deploy, command, env));
        keys.ok("", deploy.options.check(anonymous.iter().map(String::as_str)));
        service
    }

    fn read_names(&mut self, keys: &mut Keys<'_>, project: &str) {
        let container = keys.text("container_name").unwrap_or_else(|| format!("{project}-{}", self.name));
        let mut aliases = vec![self.name.clone()];
        for (_, mut network) in keys.children("networks") {
            keys.note(
                "networks",
                "only the aliases count, because all containers of a tenant share the mesh's network",
            );
            aliases.extend(network.texts("aliases"));
        }
        if let Some(name) = aliases.iter().chain([&container]).find(|name| !is_name(name)) {
            keys.fail("", format!("`{name}` is no name: at most 63 letters, digits, `_`, `.` and `-`"));
        }
        (self.deploy.name, self.deploy.project) = (Some(Text::clipped(&container)), Some(Text::clipped(project)));
        self.deploy.aliases = keys.ok("networks", texts(&aliases, "the list of aliases")).unwrap_or_default();
        self.deploy.hostname = keys.parse("hostname", |name| {
            let is_label = is_name(name) && !name.contains(['_', '.']) && !name.ends_with('-');
            is_label.then(|| name.to_owned()).ok_or("expected letters, digits and `-`")
        });
    }

    fn read_own_settings(&mut self, mut own: Keys<'_>) {
        let deploy = &mut self.deploy;
        deploy.site = own.text("site");
        deploy.shared_network = own.flag("shared_network") == Some(true);
        deploy.constraints = placement::own_constraints(&mut own);
        deploy.profile = own.parse("profile", |name| plain(name, "it"));
        deploy.mode = own
            .parse("mode", |mode| {
                MoveMode::from_str(mode, false).map_err(|_| "expected hybrid, pre-copy, post-copy or stop-and-copy")
            })
            .map(Into::into);
        if own.flag("stateless") == Some(true) {
            deploy.kind = Kind::Stateless;
            if deploy.mode.is_some() {
                own.fail("mode", "a stateless service is restarted, and has no mode");
            }
        }
        let action = |text: &str| ValueEnum::from_str(text, false).map_err(|_| "expected wait, restart or resume");
        deploy.on_site_loss = own.parse("on_site_loss", action).unwrap_or_default();
        deploy.checkpoint_every_ms = own.parse("checkpoint_every", input::duration);
        deploy.max_delay_ms = own.parse("max_delay", input::duration).unwrap_or(deploy.max_delay_ms);
        deploy.max_downtime_ms = own.parse("max_downtime", input::duration).unwrap_or_default();
        deploy.max_dependency_ms = own.parse("max_dependency", input::duration).unwrap_or_default();
        let clients =
            own.texts("clients").iter().filter_map(|key| own.ok("clients", key.parse::<ClientId>())).collect();
        deploy.clients = own.ok("clients", List::new(clients)).unwrap_or_default();
    }

    fn read_limits(&mut self, keys: &mut Keys<'_>) {
        let mut deployment = keys.child("deploy");
        for (keys, key) in [(&mut deployment, "replicas"), (&mut *keys, "scale")] {
            keys.parse(key, |count| (count == "1").then_some(()).ok_or("a service has one container"));
        }
        deployment.refuse("restart_policy", "use the service's `restart`");
        self.deploy.constraints.require.extend(placement::required_labels(deployment.child("placement")));
        let mut resources = deployment.child("resources");
        let (mut limits, mut reserved) = (resources.child("limits"), resources.child("reservations"));
        self.cpus = limits.parse("cpus", input::cpus).or(keys.parse("cpus", input::cpus));
        self.memory = limits.parse("memory", input::bytes).or(keys.parse("mem_limit", input::bytes));
        ["cpus", "memory"].iter().for_each(|key| reserved.ignore(key, "a site reserves the limit"));
        keys.ignore("mem_reservation", "a site reserves the limit");
        let mut gpus = keys.parse("gpus", run_options::gpus);
        for device in reserved.items("devices") {
            let mut device = reserved.nested("devices", device);
            device.take("driver");
            if !device.texts("capabilities").iter().any(|capability| capability == "gpu") {
                device.fail("capabilities", NO_DEVICES);
            }
            gpus = Some(device.parse("count", run_options::gpus).unwrap_or(Gpus::All));
        }
        self.wants_all_gpus = gpus == Some(Gpus::All);
        self.deploy.gpu = if let Some(Gpus::Count(count)) = gpus { count } else { 0 };
        (self.deploy.cpu_m, self.deploy.memory_bytes) =
            (self.cpus.unwrap_or(DEFAULT_LIMITS.0), self.memory.unwrap_or(DEFAULT_LIMITS.1));
        if self.deploy.profile.is_none() && (self.cpus.is_none() || self.memory.is_none()) {
            keys.findings
                .note("a service without `cpus` gets 0.5 cores, and one without `mem_limit` 512 MiB".to_owned());
        }
    }

    fn read_dependencies(&mut self, keys: &mut Keys<'_>) {
        for (name, mut dependency) in keys.children("depends_on") {
            dependency.ignore("restart", "a service is recreated only for its own changes");
            self.optional.extend((dependency.flag("required") == Some(false)).then(|| name.clone()));
            let condition = dependency.parse("condition", |condition| match condition {
                "service_started" => Ok(Condition::Started),
                "service_healthy" => Ok(Condition::Healthy),
                "service_completed_successfully" => Ok(Condition::Completed),
                _ => Err("expected service_started, service_healthy or service_completed_successfully"),
            });
            self.depends_on.push((name, condition.unwrap_or(Condition::Started)));
        }
    }
}

fn options(keys: &mut Keys<'_>) -> RunOptions {
    let security = keys.texts("security_opt");
    let mut limits = keys.child("ulimits");
    let names = limits.names();
    let limit = |name: String| {
        let value = limits.take(&name)?;
        let both = if value.is_string() { serde_json::json!({ "soft": value, "hard": value }) } else { value };
        let mut both = limits.nested(&name, both);
        let [soft, hard] = ["soft", "hard"].map(|key| both.parse(key, str::parse::<i64>));
        both.ok("", soft.zip(hard).ok_or("expected a number, or `soft` and `hard`"))
            .map(|(soft, hard)| (name, Ulimit { soft, hard }))
    };
    RunOptions {
        ulimits: names.into_iter().filter_map(limit).collect(),
        user: keys.text("user"),
        workdir: keys.text("working_dir"),
        entrypoint: words(keys, "entrypoint"),
        labels: keys.pairs("labels").into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect(),
        cap_add: keys.texts("cap_add"),
        cap_drop: keys.texts("cap_drop"),
        no_new_privileges: security
            .iter()
            .fold(None, |earlier, one| keys.ok("security_opt", run_options::security_option(one)).or(earlier))
            == Some(true),
        shm_size_bytes: keys.parse("shm_size", input::bytes).map(|size| size.0),
        read_only: keys.flag("read_only").unwrap_or(false),
        init: keys.flag("init").unwrap_or(false),
        stop_signal: keys.text("stop_signal").map(|signal| signal.to_uppercase()),
        restart: keys
            .parse("restart", |policy| if policy == "false" { "no" } else { policy }.parse())
            .unwrap_or_default(),
        health: health_check(keys.child("healthcheck")),
        // The service's mounts fill these in.
        tmpfs: Default::default(),
        files: Vec::new(),
        named_volumes: Default::default(),
        volume_prefix: None,
        pod: None,
    }
}

/// A list, or a text that is split as a shell would.
fn words(keys: &mut Keys<'_>, key: &str) -> Option<Vec<String>> {
    let words = match keys.take(key)? {
        // To shlex a `#` begins a comment, and to Compose it does not.
        Value::String(line) => shlex::split(&line.replace('#', "\0"))
            .map(|words| words.iter().map(|word| word.replace('\0', "#")).collect())
            .ok_or("a quote is not closed"),
        list => serde_json::from_value(list).map_err(|_| "expected a text, or a list of texts"),
    };
    keys.ok(key, words)
}

fn health_check(mut keys: Keys<'_>) -> Option<HealthCheck> {
    let test = match keys.take("test") {
        Some(Value::String(script)) => Some(vec!["CMD-SHELL".to_owned(), script]),
        list => list.map(|list| serde_json::from_value(list).unwrap_or_default()),
    };
    let command = test.and_then(|test| {
        keys.ok(
            "test",
            HealthCheck::command_of(&test).ok_or("expected a text, or a list that begins with CMD, CMD-SHELL or NONE"),
        )
    });
    let command = if keys.flag("disable") == Some(true) { Some(Vec::new()) } else { command };
    keys.ignore("start_interval", "a check runs each second until it has passed");
    let times = ["interval", "timeout", "start_period"].map(|key| keys.parse(key, input::duration));
    run_options::health_check(command, times, keys.parse("retries", str::parse::<u32>))
}

/// The variables of the `env_file`s, and above them those of `environment`.
fn environment(keys: &mut Keys<'_>, declared: &Declared<'_>) -> Vec<String> {
    let mut variables = BTreeMap::new();
    for item in keys.items("env_file") {
        let mut file =
            keys.nested("env_file", if item.is_string() { serde_json::json!({ "path": item }) } else { item });
        let path = local_path(&file.text("path").unwrap_or_default(), declared.base);
        if file.flag("required") != Some(false) || path.exists() {
            let text = input::read_edited(&path).map_err(|error| crate::error::chain(&error));
            let read = |text: String| {
                declared
                    .variables
                    .read_env_file(&text, keys.findings)
                    .map_err(|reason| format!("{}, {reason}", path.display()))
            };
            variables.extend(file.ok("", text.and_then(read)).into_iter().flatten());
        }
    }
    for (name, value) in keys.pairs("environment") {
        variables.extend(value.or_else(|| declared.variables.0.get(&name).cloned()).map(|value| (name, value)));
    }
    variables.into_iter().map(|(name, value)| format!("{name}={value}")).collect()
}

/// The ports of one item, which may be a range.
fn ports(service: &Keys<'_>, item: Value) -> Result<Vec<Port>, String> {
    let short = match item {
        Value::String(short) => short,
        long => {
            let mut long = service.nested("ports", long);
            ["app_protocol", "mode", "name"]
                .iter()
                .for_each(|key| long.ignore(key, "a port is published at its container's site"));
            let parts: Vec<String> =
                ["host_ip", "published", "target"].iter().filter_map(|key| long.text(key)).collect();
            format!("{}/{}", parts.join(":"), long.text("protocol").unwrap_or_else(|| "tcp".to_owned()))
        }
    };
    let text = short.strip_prefix("0.0.0.0:").unwrap_or(&short);
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let range = |text: &str| {
        text.split_once('-').and_then(|(first, last)| Some(first.parse::<u16>().ok()?..=last.parse().ok()?))
    };
    let (host, container) = numbers.split_once(':').unwrap_or((numbers, numbers));
    let each = match range(host)
        .zip(range(container))
        .filter(|(host, container)| !host.is_empty() && host.len() == container.len())
    {
        Some((host, container)) => {
            host.zip(container).map(|(host, container)| format!("{host}:{container}/{protocol}")).collect()
        }
        None => vec![text.to_owned()],
    };
    each.iter().map(|port| input::port(port).map_err(|reason| format!("`{short}`: {reason}"))).collect()
}
