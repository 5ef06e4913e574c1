//! The flags of `godwit update` that make a new revision.

use std::path::PathBuf;

use clap::Args;
use godwit_api::view::{Deploy, Revise};
use godwit_options::{HealthCheck, MoveHooks, OnDrain, PORT_HOME, Restart};
use godwit_project::deployment::backup::ScheduleArgs;
use godwit_project::deployment::mode::MoveMode;
use godwit_project::deployment::ports::{self, PortMapping};
use godwit_project::deployment::{limits, run_options};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_protocol::bounded::Text;
use godwit_protocol::container::Mode;
use godwit_protocol::{Bytes, MilliCpu, Millis};
use serde_json::{Map, Value, json};

/// The flags. Each is in the group `change`, of which `godwit update` needs one.
#[derive(Args, Debug)]
#[command(next_help_heading = "With a restart")]
pub struct RevisionArgs {
    /// Run this image; one that this site has is sent along
    #[arg(long, group = "change")]
    image: Option<String>,
    /// Pull the image to this site first, even if it has one of that name
    #[arg(long, group = "change")]
    pull: bool,
    /// Set an environment variable; KEY alone takes the value from this environment
    #[arg(long = "env", short = 'e', value_name = "KEY=VALUE", value_parser = input::variable, group = "change")]
    env: Vec<String>,
    /// Set the variables of a file of KEY=VALUE lines; repeatable
    #[arg(long = "env-file", value_name = "FILE", group = "change")]
    env_files: Vec<PathBuf>,
    /// Remove an environment variable; repeatable
    #[arg(long, value_name = "KEY", group = "change")]
    remove_env: Vec<String>,
    /// Add or replace the file /run/secrets/NAME; repeatable
    #[arg(long = "secret", value_name = "NAME=FILE", value_parser = input::secret, group = "change")]
    secrets: Vec<(String, String)>,
    /// Publish a further port, or change one, as for `deploy`; repeatable
    #[arg(long = "publish", short = 'p', value_name = "PORT", value_parser = PortMapping::parse, group = "change")]
    ports: Vec<PortMapping>,
    /// Withdraw a host port, such as 8080 or 53/udp; repeatable
    #[arg(long, value_name = "PORT", group = "change")]
    remove_port: Vec<String>,
    /// The program to run, in place of the image's ENTRYPOINT and CMD
    #[arg(long, value_name = "PROGRAM", group = "change")]
    entrypoint: Option<String>,
    /// Return to the image's ENTRYPOINT and CMD
    #[arg(long, conflicts_with_all = ["entrypoint", "command"], group = "change")]
    reset_command: bool,
    /// Run as USER[:GROUP], by name or number
    #[arg(long, short, group = "change")]
    user: Option<String>,
    /// The working directory
    #[arg(long, short, value_name = "PATH", group = "change")]
    workdir: Option<String>,
    /// Set a label; repeatable
    #[arg(long = "label", short, value_name = "KEY[=VALUE]", group = "change")]
    labels: Vec<String>,
    /// Remove a label; repeatable
    #[arg(long, value_name = "KEY", group = "change")]
    remove_label: Vec<String>,
    /// The time from the stop signal until it is killed
    #[arg(long, value_name = "SECONDS", group = "change")]
    stop_timeout: Option<u16>,
    /// Show it this processor and kernel, so that its memory moves between unlike machines
    #[arg(long, value_enum, value_name = "NAME", group = "change")]
    baseline: Option<godwit_options::BaselineChoice>,
    /// A shell command that succeeds while it is healthy
    #[arg(long, value_name = "COMMAND", group = "change")]
    health_cmd: Option<String>,
    /// The time between two health checks
    #[arg(long, value_name = "TIME", value_parser = input::duration, group = "change")]
    health_interval: Option<Millis>,
    /// The time after which a health check has failed
    #[arg(long, value_name = "TIME", value_parser = input::duration, group = "change")]
    health_timeout: Option<Millis>,
    /// The time after a start in which failed checks do not count
    #[arg(long, value_name = "TIME", value_parser = input::duration, group = "change")]
    health_start_period: Option<Millis>,
    /// The failed checks in a row that make it unhealthy
    #[arg(long, value_name = "N", group = "change")]
    health_retries: Option<u32>,
    /// Turn its health check off
    #[arg(long, conflicts_with = "health_cmd", group = "change")]
    no_healthcheck: bool,
    /// Arguments that replace the image's CMD
    #[arg(last = true, value_name = "CMD", group = "change")]
    command: Option<Vec<String>>,
    #[command(flatten)]
    live: LiveArgs,
    #[command(flatten)]
    backup: ScheduleArgs,
}

#[derive(Args, Debug)]
#[command(next_help_heading = "Without a restart")]
struct LiveArgs {
    /// CPU limit in cores; 0 for none
    #[arg(long, value_name = "CORES", value_parser = limits::cpus, group = "change")]
    cpus: Option<MilliCpu>,
    /// Memory limit, such as 256m or 1.5g; 0 for none
    #[arg(long, short, value_name = "SIZE", value_parser = limits::memory, group = "change")]
    memory: Option<Bytes>,
    /// The cores that a site must have free to take it; 0 for its measured use
    #[arg(long, value_name = "CORES", value_parser = limits::cpus, group = "change")]
    cpu_reservation: Option<MilliCpu>,
    /// The memory that a site must have free to take it; 0 for its measured use
    #[arg(long, value_name = "SIZE", value_parser = limits::memory, group = "change")]
    memory_reservation: Option<Bytes>,
    /// Restart it when it exits: no, always, unless-stopped or on-failure[:TIMES]
    #[arg(long, value_name = "POLICY", group = "change")]
    restart: Option<Restart>,
    /// The part of each device's time that it reserves, such as 0.25
    #[arg(long, value_name = "PART", value_parser = godwit_project::deployment::devices::share, group = "change")]
    gpu_share: Option<u16>,
    /// The memory that it reserves on each device
    #[arg(long, value_name = "SIZE", value_parser = limits::memory, group = "change")]
    gpu_memory: Option<Bytes>,
    /// Publish its ports only at `all` of the operator's sites, or at these; `none` returns them to their home
    #[arg(long, value_name = "SITE,...", value_delimiter = ',', group = "change")]
    publish_at: Option<Vec<String>>,
    /// Keep its ports at this site wherever it runs, in place of the site that deployed it
    #[arg(long, value_name = "SITE", group = "change")]
    port_home: Option<String>,
    /// How its memory is migrated. A group and a protected container keep their mode
    #[arg(long, value_enum, value_name = "MODE", group = "change")]
    mode: Option<MoveMode>,
    /// How a drain may move it
    #[arg(long, value_enum, value_name = "HOW", group = "change")]
    on_drain: Option<OnDrain>,
    /// Whether it is restarted when it has to move and cannot keep its memory
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "change")]
    may_restart: Option<bool>,
    /// The times at which a job runs: a cron expression and a time zone
    #[arg(long, value_name = "CRON", group = "change")]
    schedule: Option<godwit_options::JobSchedule>,
    /// Stop a job's run after this long, such as 1h, or `never`
    #[arg(long, value_name = "DURATION", value_parser = godwit_project::terminal::input::run_timeout, group = "change")]
    run_timeout: Option<godwit_options::RunTimeout>,
    /// Sleep after this long without a packet for it, such as 10m, or `never`; a packet wakes it
    #[arg(long, value_name = "DURATION", value_parser = godwit_project::terminal::input::sleep_after, group = "change")]
    sleep_after: Option<godwit_options::SleepAfter>,
    /// The command that runs before each move or checkpoint of its memory; '' for none
    #[arg(long, value_name = "COMMAND", group = "change")]
    before_move: Option<String>,
    /// The command that runs wherever it goes on afterwards; '' for none
    #[arg(long, value_name = "COMMAND", group = "change")]
    after_move: Option<String>,
    /// Kill a hook after this time
    #[arg(long, value_name = "TIME", value_parser = input::duration, group = "change")]
    hook_timeout: Option<Millis>,
    /// Downtime limit for a migration; 0ms for none
    #[arg(long, value_name = "TIME", value_parser = input::span, group = "change")]
    max_downtime: Option<Millis>,
    /// The delay that its users tolerate
    #[arg(long, value_name = "TIME", value_parser = input::span, group = "change")]
    max_delay: Option<Millis>,
}

impl RevisionArgs {
    pub const fn port_home(&self) -> Option<&String> {
        self.live.port_home.as_ref()
    }

    /// The request; none if no flag is given.
    pub fn request(self) -> Result<Option<Revise>, CliError> {
        let mut published = Deploy::new(Text::default(), MilliCpu(0), Bytes(0), Millis(0));
        self.ports.iter().try_for_each(|port| port.add_to(&mut published)).map_err(|reason| CliError::Input {
            what: "--publish".to_owned(),
            reason,
            remedy: "`godwit deploy --help` shows the forms".to_owned(),
        })?;
        let from_files =
            self.env_files.iter().map(|file| run_options::env_file(file)).collect::<Result<Vec<_>, _>>()?;
        let with_protocol =
            |port: &String| if port.contains('/') { port.to_lowercase() } else { format!("{port}/tcp") };
        let request = Revise {
            patch: self.patch(&published),
            set_env: [from_files.concat(), self.env].concat(),
            unset_env: self.remove_env,
            add_ports: published.ports.to_vec(),
            remove_ports: self.remove_port.iter().map(with_protocol).collect(),
            set_files: self.secrets.iter().map(run_options::secret).collect::<Result<_, _>>()?,
            pull: self.pull,
            ..Revise::default()
        };
        Ok((request != Revise::default() || !self.env_files.is_empty()).then_some(request))
    }

    fn patch(&self, published: &Deploy) -> Option<Map<String, Value>> {
        let (live, network) = (&self.live, &published.options.network);
        let mode = live.mode.map(Mode::from);
        let check =
            self.health_cmd.clone().and_then(|script| HealthCheck::command_of(&["CMD-SHELL".to_owned(), script]));
        let mut patch = given(json!({
            "image": self.image,
            "multiline_command": self.command,
            "cpu_m": live.cpus,
            "memory_bytes": live.memory,
            "reservation": { "cpu_m": live.cpu_reservation, "memory_bytes": live.memory_reservation },
            "mode": mode,
            "max_dependency_ms": mode.filter(|mode| !mode.uses_postcopy()).map(|_| 0),
            "max_downtime_ms": live.max_downtime,
            "max_delay_ms": live.max_delay,
        }));
        let mut options = given(json!({
            "entrypoint": self.entrypoint.as_ref().map(|program| Vec::from_iter((!program.is_empty()).then_some(program))),
            "user": self.user,
            "workdir": self.workdir,
            "restart": live.restart,
            "stop_timeout_s": self.stop_timeout,
            "health": {
                "command": check.or(self.no_healthcheck.then(Vec::new)),
                "interval_ms": self.health_interval,
                "timeout_ms": self.health_timeout,
                "start_period_ms": self.health_start_period,
                "retries": self.health_retries,
            },
            "network": {
                "entry_sites": live.publish_at.clone().map(ports::entry_sites),
                "port_addresses": network.port_addresses,
                "any_ports": (!network.any_ports.is_empty()).then_some(&network.any_ports),
            },
        }));
        self.remove_label.iter().for_each(|key| options["labels"][key] = Value::Null);
        for (key, value) in self.labels.iter().map(|label| run_options::split(label, '=')) {
            options["labels"][key] = value.into();
        }
        if let Some(schedule) = self.backup.patch() {
            options["host"]["backup"] = schedule;
        }
        let words = |hook: &Option<String>| hook.as_deref().map(|text| json!(MoveHooks::words(text)));
        for (path, value) in [
            (&["hooks", "before_move"][..], words(&live.before_move)),
            (&["hooks", "after_move"], words(&live.after_move)),
            (&["hooks", "timeout_ms"], live.hook_timeout.map(|time| time.0.into())),
            (&["may_restart"], live.may_restart.map(Value::from)),
            (&["baseline"], self.baseline.map(|choice| json!(choice))),
            (&["schedule"], live.schedule.as_ref().map(|schedule| json!(schedule))),
            (&["run_timeout_ms"], live.run_timeout.map(|span| json!(span))),
            (&["sleep_after_ms"], live.sleep_after.map(|span| json!(span))),
            (&["device_share", "share_m"], live.gpu_share.map(Value::from)),
            (&["device_share", "memory_bytes"], live.gpu_memory.map(|size| size.0.into())),
        ] {
            let Some(value) = value else { continue };
            *path.iter().fold(&mut options["host"], |parent, key| &mut parent[key]) = value;
        }
        if let Some(how) = live.on_drain {
            options["labels"][OnDrain::LABEL] = how.label().map(|(_, value)| value).into();
        }
        if let Some(site) = &live.port_home {
            options["labels"][PORT_HOME] = site.as_str().into();
        }
        if self.reset_command {
            (patch["command"], options["entrypoint"]) = (Value::Null, Value::Null);
        }
        if !options.is_null() {
            patch["options"] = options;
        }
        patch.as_object().cloned()
    }
}

/// A value without the fields of absent flags, which a merge patch would remove; null if none is left.
fn given(value: Value) -> Value {
    let Value::Object(fields) = value else { return value };
    let fields: Map<_, _> =
        fields.into_iter().map(|(key, value)| (key, given(value))).filter(|(_, it)| !it.is_null()).collect();
    if fields.is_empty() { Value::Null } else { fields.into() }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::super::UpdateArgs;
    use super::*;

    fn request(line: &str) -> Option<Revise> {
        let matches = UpdateArgs::augment_args(Command::new("update")).try_get_matches_from(line.split(' ')).unwrap();
        UpdateArgs::from_arg_matches(&matches).unwrap().revision.request().unwrap()
    }

    #[test]
    fn the_patch_has_only_the_flags_that_are_given() {
        assert_eq!(request("update web --sites faro"), None);
        let request =
            request("update web -m 0 --health-retries 2 --remove-label a --remove-port 80 -- serve -v").unwrap();
        let options = json!({ "health": { "retries": 2 }, "labels": { "a": null } });
        assert_eq!(
            json!(request.patch),
            json!({ "memory_bytes": 0, "multiline_command": ["serve", "-v"], "options": options })
        );
        assert_eq!(request.remove_ports, ["80/tcp"]);
    }
}
