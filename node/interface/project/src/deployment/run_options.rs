//! The options that `godwit deploy` shares with `docker run`, and the parsers that Compose files use too.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::Args;
use data_encoding::BASE64;
use godwit_options::{ConfigFile, FILES_MAX, HealthCheck, Restart, RunOptions, Ulimit};
use godwit_protocol::{Bytes, Millis};

use super::host_options::HostArgs;
use crate::terminal::error::CliError;
use crate::terminal::input;

/// The arguments.
#[derive(Args, Debug)]
#[command(next_help_heading = "As for `docker run`")]
pub struct RunArgs {
    /// Restart it when it exits: no, always, unless-stopped or on-failure[:TIMES]
    #[arg(long, default_value = "no", value_name = "POLICY")]
    restart: Restart,
    /// Run as USER[:GROUP], by name or number
    #[arg(long, short)]
    user: Option<String>,
    /// The working directory
    #[arg(long, short, value_name = "PATH")]
    workdir: Option<String>,
    /// The program to run, in place of the image's ENTRYPOINT and CMD
    #[arg(long, value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    /// Set a label; repeatable
    #[arg(long = "label", short, value_name = "KEY[=VALUE]")]
    labels: Vec<String>,
    /// Add a capability; repeatable. A site grants a guest only its `guest_capabilities`
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    cap_add: Vec<String>,
    /// Drop a capability, or ALL; repeatable
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    cap_drop: Vec<String>,
    /// Set a resource limit; repeatable
    #[arg(long = "ulimit", value_name = "NAME=SOFT[:HARD]", value_parser = ulimit)]
    ulimits: Vec<(String, Ulimit)>,
    /// Mount a file system in memory, whose content moves too; repeatable
    #[arg(long, value_name = "PATH[:OPTIONS]")]
    tmpfs: Vec<String>,
    /// The size of /dev/shm [default: 64m]
    #[arg(long, value_name = "SIZE", value_parser = input::bytes)]
    shm_size: Option<Bytes>,
    /// Mount the root file system read-only
    #[arg(long)]
    read_only: bool,
    /// Run an init process that forwards signals and reaps zombies
    #[arg(long)]
    init: bool,
    /// The signal that asks it to stop [default: the image's, or SIGTERM]
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<String>,
    /// The time from that signal until it is killed [default: 10]
    #[arg(long, value_name = "SECONDS")]
    stop_timeout: Option<u16>,
    /// Give it a file of this machine as /run/secrets/NAME; repeatable
    #[arg(long = "secret", value_name = "NAME=FILE", value_parser = input::secret)]
    secrets: Vec<(String, String)>,
    /// A shell command that succeeds while it is healthy [default: the image's]
    #[arg(long, value_name = "COMMAND")]
    health_cmd: Option<String>,
    /// The time between two health checks [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = input::duration)]
    health_interval: Option<Millis>,
    /// The time after which a health check has failed [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = input::duration)]
    health_timeout: Option<Millis>,
    /// The time after a start in which failed checks do not count [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = input::duration)]
    health_start_period: Option<Millis>,
    /// The failed checks in a row that make it unhealthy [default: 3]
    #[arg(long, value_name = "N")]
    health_retries: Option<u32>,
    /// Turn the image's health check off
    #[arg(long, conflicts_with = "health_cmd")]
    no_healthcheck: bool,
    /// Has no effect: a container always runs in the background
    #[arg(long, short)]
    detach: bool,
    #[command(flatten)]
    pub host: HostArgs,
}

impl RunArgs {
    /// The options, without the mounts of `--volume`.
    pub fn options(self) -> Result<RunOptions, CliError> {
        let command = self.health_cmd.and_then(|script| HealthCheck::command_of(&["CMD-SHELL".to_owned(), script]));
        let times = [self.health_interval, self.health_timeout, self.health_start_period];
        self.host.added_to(RunOptions {
            user: self.user,
            workdir: self.workdir,
            entrypoint: self
                .entrypoint
                .map(|program| Vec::from_iter(Some(program).filter(|program| !program.is_empty()))),
            labels: self.labels.iter().map(|label| split(label, '=')).collect(),
            cap_add: self.cap_add,
            cap_drop: self.cap_drop,
            ulimits: self.ulimits.into_iter().collect(),
            tmpfs: self.tmpfs.iter().map(|mount| split(mount, ':')).collect(),
            shm_size_bytes: self.shm_size.map(|size| size.0),
            read_only: self.read_only,
            init: self.init,
            stop_signal: self.stop_signal.map(|signal| signal.to_uppercase()),
            stop_timeout_s: self.stop_timeout,
            restart: self.restart,
            health: health_check(command.or(self.no_healthcheck.then(Vec::new)), times, self.health_retries),
            files: self.secrets.iter().map(secret).collect::<Result<_, _>>()?,
            named_volumes: BTreeMap::new(),
            volume_prefix: None,
            volume_mounts: Vec::new(),
            pod: None,
            pod_member: None,
            // `added_to` fills these in.
            group: None,
            no_new_privileges: false,
            host: Default::default(),
            network: Default::default(),
            sysctls: BTreeMap::new(),
            group_add: Vec::new(),
        })
    }
}

/// The file of a `--secret NAME=FILE`.
pub fn secret((name, file): &(String, String)) -> Result<ConfigFile, CliError> {
    read_file(Path::new(file), format!("/run/secrets/{name}")).map(as_secret).map_err(|reason| CliError::Input {
        what: format!("--secret {name}"),
        reason,
        remedy: "name a readable file".into(),
    })
}

/// A health check from the parts that are given: interval, timeout and start period. Zero means the default.
pub fn health_check(
    command: Option<Vec<String>>,
    times: [Option<Millis>; 3],
    retries: Option<u32>,
) -> Option<HealthCheck> {
    let (usual, [interval, timeout, start_period]) =
        (HealthCheck::default(), times.map(|time| time.filter(|time| time.0 > 0)));
    let check = HealthCheck {
        command,
        interval_ms: interval.unwrap_or(usual.interval_ms),
        timeout_ms: timeout.unwrap_or(usual.timeout_ms),
        start_period_ms: start_period.unwrap_or(usual.start_period_ms),
        retries: retries.filter(|retries| *retries > 0).unwrap_or(usual.retries),
    };
    (check != usual).then_some(check)
}

/// The parts before and after a separator; the second is empty without one.
pub fn split(text: &str, separator: char) -> (String, String) {
    let (first, second) = text.split_once(separator).unwrap_or((text, ""));
    (first.to_owned(), second.to_owned())
}

fn ulimit(text: &str) -> Result<(String, Ulimit), String> {
    let limit = text.split_once('=').and_then(|(name, values)| {
        let (soft, hard) = values.split_once(':').unwrap_or((values, values));
        Some((name.to_owned(), Ulimit { soft: soft.parse().ok()?, hard: hard.parse().ok()? }))
    });
    limit.ok_or_else(|| "expected NAME=SOFT[:HARD], such as nofile=1024:4096".to_owned())
}

/// The number of GPUs in `--gpus`; none for `all`.
pub fn gpus(text: &str) -> Result<Gpus, String> {
    match text.trim_matches('"').trim_start_matches("count=") {
        "all" | "-1" | "device=all" => Ok(Gpus::All),
        ids if ids.len() > 7 && ids.rfind('=') == Some(6) && ids.starts_with("device=") => {
            Ok(Gpus::Count(ids.split(',').count().try_into().unwrap_or(u16::MAX)))
        }
        count => count
            .parse()
            .map(Gpus::Count)
            .map_err(|_| "expected all, a number or device=IDS; each site chooses the devices itself".to_owned()),
    }
}

/// The GPUs that a container asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gpus {
    /// So many.
    Count(u16),
    /// As many as its first site has.
    All,
}

/// A path of this machine, which may begin with `~/`.
pub fn local_path(path: &str, base: &Path) -> PathBuf {
    path.strip_prefix("~/").and_then(|rest| Some(std::env::home_dir()?.join(rest))).unwrap_or_else(|| base.join(path))
}

/// A file of this machine with its owner and mode, as a bind mount would show it.
pub fn read_file(source: &Path, path: String) -> Result<ConfigFile, String> {
    let failed = |error: std::io::Error| format!("cannot read {}: {error}", source.display());
    let found = source.metadata().map_err(failed)?;
    if !found.is_file() {
        return Err(format!("{} is no regular file, and would stay on its host", source.display()));
    }
    let mut content = Vec::new();
    if File::open(source).and_then(|file| file.take(FILES_MAX as u64 + 1).read_to_end(&mut content)).map_err(failed)?
        > FILES_MAX
    {
        return Err(format!("{} is larger than {} KiB: put it into the image", source.display(), FILES_MAX >> 10));
    }
    Ok(ConfigFile {
        path,
        content: BASE64.encode(&content),
        mode: found.mode() & 0o777,
        uid: found.uid(),
        gid: found.gid(),
    })
}

/// A secret that not every user can read keeps its mode and owner. Any other is root's, and read-only.
pub fn as_secret(file: ConfigFile) -> ConfigFile {
    if file.mode & 0o004 == 0 { file } else { ConfigFile { mode: 0o444, uid: 0, gid: 0, ..file } }
}

/// The variables in a file of `--env-file`. As with Docker, quotes are part of the value.
pub fn env_file(path: &Path) -> Result<Vec<String>, CliError> {
    let mut variables = Vec::new();
    for (number, line) in (1..).zip(input::read_edited(path)?.lines().map(str::trim_start)) {
        let name = line.split('=').next().unwrap_or_default();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if name.is_empty() || name.contains(char::is_whitespace) {
            let (what, reason) =
                (format!("{}, line {number}", path.display()), "the name is empty or has a space".to_owned());
            return Err(CliError::Input { what, reason, remedy: "write KEY=VALUE".to_owned() });
        }
        variables.extend(input::variable(line).ok());
    }
    Ok(variables)
}
