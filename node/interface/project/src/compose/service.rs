//! Reads one service of a Compose file into a deployment.

use std::collections::BTreeMap;

use clap::ValueEnum;
use godwit_api::lasting::{NO_BACKUP, NO_PROTECTION};
use godwit_api::view::{Deploy, MAX_PORTS, OnSiteLoss, Port};
use godwit_options::{BaselineChoice, HealthCheck, OnDrain, RunOptions, Ulimit, is_name};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::Kind;
use godwit_protocol::{Bytes, MilliCpu, Millis};

use super::build::ImageBuild;
use super::keys::Keys;
use super::mounts::Declared;
use super::{PullPolicy, groups, host, networks, placement, ports, resources, unsupported};
use crate::deployment::backup::{ScheduleArgs, interval};
use crate::deployment::mode::MoveMode;
use crate::deployment::mounts::ProjectPaths;
use crate::deployment::process::set_process;
use crate::deployment::run_options;
use crate::deployment::text::{plain, texts};
use crate::terminal::input;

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

/// A service, or one of its replicas.
#[derive(Clone, Debug)]
pub struct Service {
    /// Its key in the file.
    pub name: String,
    /// Its deployment.
    pub deploy: Deploy,
    /// The CPU limit that the file gives.
    pub cpus: Option<MilliCpu>,
    /// The memory limit that the file gives.
    pub memory: Option<Bytes>,
    /// Its clients, by id or enrolled name. Only a site can resolve them, so the deployment has none.
    pub clients: List<String, 16>,
    /// Whether it asks for all GPUs of its first site.
    pub wants_all_gpus: bool,
    /// The containers that it waits for. Until the project is arranged, these are services.
    pub depends_on: Vec<(String, Condition)>,
    /// The services without which it starts if they fail.
    pub optional_dependencies: Vec<String>,
    /// The services with which it restarts.
    pub restarts_with: Vec<String>,
    /// The paths of the project that it binds.
    pub paths: ProjectPaths,
    /// How its image is built.
    pub build: Option<ImageBuild>,
    /// When its image is pulled.
    pub pull_policy: PullPolicy,
    /// The platform of the image to pull, such as `linux/amd64`.
    pub platform: Option<String>,
    /// Its ports in the earlier form of the digest, where one without a host part has its own number there; none if that cannot work.
    pub fixed_ports: Option<List<Port, MAX_PORTS>>,
    /// Its aliases as the file has them: with repetitions, and without its host name.
    pub written_aliases: Vec<String>,
    /// Its rule and its rollout policies.
    pub fleet: godwit_api::view::FleetOptions,
    /// The tests of its sites' names and architectures, which only a site can resolve.
    pub(crate) site_tests: Vec<placement::SiteTest>,
    /// All of its aliases, of which its deployment has the first four.
    pub(super) aliases: Vec<String>,
    /// The networks that it names.
    pub(super) networks: networks::Written,
    /// Its links, as `SERVICE[:ALIAS]`.
    pub(super) links: Vec<String>,
    /// The number of its containers.
    pub(super) replicas: usize,
    /// Its key, with the number of a further replica.
    pub(super) replica_name: String,
}

impl Service {
    /// The name of its container.
    pub fn container_name(&self) -> String {
        self.deploy.name.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    pub(super) fn read(name: String, build: Option<ImageBuild>, mut keys: Keys<'_>, declared: &Declared<'_>) -> Self {
        let built = build.as_ref().map(|_| format!("{}-{}", declared.project, name.to_lowercase()));
        let image = keys.text("image").filter(|image| !image.is_empty()).or(built);
        let image = keys.ok("image", image.ok_or("it is missing, and so is `build`"));
        let image = image.and_then(|image| keys.ok("image", plain(&image, "it")));
        keys.take("profiles");
        if keys
            .texts("external_links")
            .iter()
            .any(|link| link.split_once(':').is_some_and(|(name, alias)| name != alias))
        {
            keys.fail("external_links", "a container of another project resolves only by its name");
        }
        let deploy = Deploy::new(image.unwrap_or_default(), MilliCpu(0), Bytes(0), Millis(100));
        let (depends_on, links) = (Vec::new(), keys.texts("links"));
        let mut service = Self {
            replica_name: name.clone(),
            name,
            deploy,
            cpus: None,
            memory: None,
            clients: List::default(),
            wants_all_gpus: false,
            depends_on,
            paths: ProjectPaths::default(),
            build,
            pull_policy: keys.parse("pull_policy", PullPolicy::parse).unwrap_or_default(),
            platform: keys.text("platform").filter(|platform| !platform.is_empty()),
            optional_dependencies: Vec::new(),
            fixed_ports: None,
            written_aliases: Vec::new(),
            site_tests: Vec::new(),
            aliases: Vec::new(),
            networks: networks::Written::default(),
            links,
            replicas: 1,
            fleet: Default::default(),
            restarts_with: Vec::new(),
        };
        service.deploy.options = options(&mut keys);
        service.read_names(&mut keys, &declared.project);
        service.deploy.options.volume_prefix = Some(service.container_name());
        let mut own = keys.child("x-godwit");
        let has_docker_api = own.flag("docker_api");
        let may_copy = own.flag("copy_paths").unwrap_or(declared.copies_paths);
        service.read_own_settings(own);
        service.read_deployment(&mut keys);
        service.read_dependencies(&mut keys);

        let deploy = &mut service.deploy;
        let (anonymous, paths) =
            declared.mounts(&mut keys, &mut deploy.options, deploy.constraints.pin == Some(true), has_docker_api);
        service.paths = paths;
        service.paths.may_copy = may_copy;
        service.paths.named_site.clone_from(&deploy.site);
        deploy.volumes = keys.ok("volumes", texts(&anonymous, "the list")).unwrap_or_default();
        let (command, env) = (words(&mut keys, "command").unwrap_or_default(), environment(&mut keys));
        keys.ok("", set_process(deploy, command, env));
        ports::read(&mut service, &mut keys);
        groups::read(&mut service, &mut keys);
        host::read(&mut service, &mut keys);
        super::devices::read_runtime(&mut service, &mut keys);
        unsupported::report(&service, &mut keys);
        service
    }

    fn read_names(&mut self, keys: &mut Keys<'_>, project: &str) {
        let container = keys.text("container_name").unwrap_or_else(|| shortened(format!("{project}-{}", self.name)));
        let aliases = [vec![self.name.clone()], networks::read(self, keys)].concat();
        if !is_name(&container) {
            keys.fail("", format!("`{container}` is no name: at most 63 letters, digits, `_`, `.` and `-`"));
        }
        (self.deploy.name, self.deploy.project) = (Some(Text::clipped(&container)), Some(Text::clipped(project)));
        keys.ok("", aliases.iter().try_for_each(|alias| self.add_alias(alias)));
        self.written_aliases = aliases;
        self.deploy.hostname = keys.text("hostname").filter(|name| !name.is_empty()).and_then(|name| {
            let is_valid = is_name(&name) && !name.ends_with('-');
            keys.ok("hostname", is_valid.then_some(name).ok_or("expected at most 63 letters, digits, `_`, `.` and `-`"))
        });
    }

    fn read_own_settings(&mut self, mut own: Keys<'_>) {
        let deploy = &mut self.deploy;
        deploy.site = own.text("site");
        deploy.shared_network = own.flag("shared_network") == Some(true);
        deploy.options.network.entry_sites = crate::deployment::ports::entry_sites(own.texts("publish_at"));
        deploy.options.network.lan_address = own.parse("lan_address", str::parse);
        deploy.constraints = placement::own_constraints(&mut own);
        deploy.profile = own.parse("profile", |name| plain(name, "it"));
        deploy.mode = own
            .parse("mode", |mode| {
                MoveMode::from_str(mode, false).map_err(|_| "expected hybrid, pre-copy, post-copy or stop-and-copy")
            })
            .map(Into::into);
        deploy.options.labels.extend(own.parse("on_drain", OnDrain::parse).and_then(OnDrain::label));
        super::devices::read_own(&mut deploy.options.host, &mut own);
        if own.flag("stateless") == Some(true) {
            deploy.kind = Kind::Stateless;
            if deploy.mode.is_some() {
                own.fail("mode", "a stateless service is restarted, and has no mode");
            }
        }
        let action =
            |text: &str| ValueEnum::from_str(text, false).map_err(|_| "expected wait, restart, resume or rewind");
        let on_site_loss: Option<OnSiteLoss> = own.parse("on_site_loss", action);
        deploy.on_site_loss = on_site_loss.unwrap_or_default();
        deploy.checkpoint_every_ms = own.parse("checkpoint_every", input::duration);
        deploy.max_delay_ms = own.parse("max_delay", input::duration).unwrap_or(deploy.max_delay_ms);
        deploy.max_downtime_ms = own.parse("max_downtime", input::duration).unwrap_or_default();
        deploy.max_dependency_ms = own.parse("max_dependency", input::duration).unwrap_or_default();
        deploy.options.host.schedule = own.parse("schedule", str::parse);
        deploy.options.host.run_timeout_ms = own.parse("run_timeout", input::run_timeout);
        deploy.options.host.sleep_after_ms = own.parse("sleep_after", input::sleep_after);
        deploy.options.host.baseline = own.parse("baseline", BaselineChoice::parse);
        let backup = ScheduleArgs {
            backup_every: own.parse("backup_every", interval),
            backup_keep: own.parse("backup_keep", str::parse),
            backup_at: own.text("backup_at"),
            backup_keep_daily: own.parse("backup_keep_daily", str::parse),
            backup_keep_weekly: own.parse("backup_keep_weekly", str::parse),
            backup_keep_monthly: own.parse("backup_keep_monthly", str::parse),
            backup_store: own.text("backup_store"),
            backup_memory: own.flag("backup_memory"),
        };
        deploy.options.host.backup = backup.schedule().filter(|schedule| own.ok("", schedule.check()).is_some());
        for (label, is_off) in [(NO_PROTECTION, on_site_loss == Some(OnSiteLoss::Wait)), (NO_BACKUP, backup.is_off())] {
            deploy.options.labels.extend(is_off.then(|| (label.to_owned(), String::new())));
        }
        self.fleet.replace_after_ms = own.parse("replace_after", input::duration);
        let clients = own.texts("clients");
        self.clients = own.ok("clients", List::new(clients)).unwrap_or_default();
    }

    fn read_deployment(&mut self, keys: &mut Keys<'_>) {
        let mut deployment = keys.child("deploy");
        for (keys, key) in [(&mut deployment, "replicas"), (&mut *keys, "scale")] {
            self.replicas = keys.parse(key, str::parse::<u16>).map_or(self.replicas, usize::from);
        }
        let mut placement = deployment.child("placement");
        super::fleet::read(self, &mut deployment, &mut placement);
        for key in ["endpoint_mode", "labels"] {
            deployment.ignore(key, "it is for Swarm");
        }
        if let Some(policy) = deployment.take("restart_policy") {
            let mut policy = deployment.nested("restart_policy", policy);
            ["delay", "window"].iter().for_each(|key| policy.ignore(key, "it is for Swarm"));
            let restart = match (policy.text("condition").as_deref(), policy.text("max_attempts")) {
                (None | Some("any"), _) => "always".to_owned(),
                (Some("none"), _) => "no".to_owned(),
                (Some("on-failure"), Some(attempts)) => format!("on-failure:{attempts}"),
                (Some(other), _) => other.to_owned(),
            };
            self.deploy.options.restart = policy.ok("", restart.parse()).unwrap_or_default();
        }
        let (labels, site_tests) = placement::swarms_constraints(placement);
        self.deploy.constraints.require.extend(labels);
        self.site_tests = site_tests;
        resources::read(self, keys, deployment.child("resources"));
    }

    fn read_dependencies(&mut self, keys: &mut Keys<'_>) {
        for (name, mut dependency) in keys.children("depends_on") {
            self.restarts_with.extend((dependency.flag("restart") == Some(true)).then(|| name.clone()));
            self.optional_dependencies.extend((dependency.flag("required") == Some(false)).then(|| name.clone()));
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

/// A name of at most 63 bytes. A hash replaces the end of a longer one.
pub(super) fn shortened(name: String) -> String {
    if name.len() <= 63 { name } else { format!("{name:.54}-{:.8}", blake3::hash(name.as_bytes()).to_hex().as_str()) }
}

pub(super) fn ulimits(keys: &mut Keys<'_>) -> BTreeMap<String, Ulimit> {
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
    names.into_iter().filter_map(limit).collect()
}

fn options(keys: &mut Keys<'_>) -> RunOptions {
    RunOptions {
        ulimits: ulimits(keys),
        user: keys.text("user").filter(|user| !user.is_empty()),
        workdir: keys.text("working_dir"),
        entrypoint: words(keys, "entrypoint"),
        labels: keys.pairs("labels").into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect(),
        cap_add: keys.texts("cap_add"),
        cap_drop: keys.texts("cap_drop"),
        shm_size_bytes: keys.parse("shm_size", input::bytes).map(|size| size.0),
        read_only: keys.flag("read_only").unwrap_or(false),
        init: keys.flag("init").unwrap_or(false),
        stop_signal: keys.text("stop_signal").map(|signal| signal.to_uppercase()),
        stop_timeout_s: stop_timeout_s(keys),
        restart: keys
            .parse("restart", |policy| if policy == "false" { "no" } else { policy }.parse())
            .unwrap_or_default(),
        health: health_check(keys.child("healthcheck")),
        ..RunOptions::default()
    }
}

fn words(keys: &mut Keys<'_>, key: &str) -> Option<Vec<String>> {
    let words = serde_json::from_value(keys.take(key)?);
    keys.ok(key, words.map_err(|_| "expected a text, or a list of texts"))
}

fn health_check(mut keys: Keys<'_>) -> Option<HealthCheck> {
    let test = words(&mut keys, "test");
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

/// The variables that have a value.
fn environment(keys: &mut Keys<'_>) -> Vec<String> {
    keys.pairs("environment").into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?))).collect()
}

fn stop_timeout_s(keys: &mut Keys<'_>) -> Option<u16> {
    let (wanted, most) = (keys.parse("stop_grace_period", input::duration)?, RunOptions::STOP_TIMEOUT_MAX_S);
    let seconds = u16::try_from(wanted.0.div_ceil(1000)).unwrap_or(u16::MAX);
    if seconds > most {
        keys.loss("stop_grace_period", &format!("a container gets at most {most} s to stop"));
    }
    Some(seconds.min(most))
}
