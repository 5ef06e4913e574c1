//! The options of `docker run` that travel with a container, and the rules that both the API and the runtime enforce for them.

mod address_range;
mod backup;
mod backup_calendar;
mod baseline;
pub mod clock;
pub mod dependencies;
mod devices;
mod directories;
pub mod engine;
pub mod error;
mod host;
mod named_networks;
mod network;
mod on_drain;
mod pod_claims;
pub mod pod_data;
mod pod_member;
mod pod_volumes;
mod refusal;
mod schedule;
mod sleep;
mod surroundings;
pub mod sysctl;
pub mod volume;
mod volumes;

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

pub use address_range::AddressRange;
pub use backup::BackupSchedule;
pub use backup_calendar::BackupCalendar;
pub use baseline::BaselineChoice;
use data_encoding::BASE64;
pub use devices::is_device_kind;
pub use devices::{DeviceShare, MoveHooks};
pub use directories::ConfigDirectory;
use godwit_protocol::Millis;
use godwit_protocol::application::AddedCapabilities;
pub use host::{DOCKER_SOCKET, DeviceRule, PROPAGATIONS};
pub use host::{HostAccess, HostBind, HostDevice, HostFields, HostNamespace, SecurityLayer};
pub use named_networks::NetworkAttachment;
pub use named_networks::{DEFAULT_NETWORK, project_network};
pub use network::{ALL_SITES, ENTRY_SITES_MAX, HOST_GATEWAY, PORT_HOME, port_key};
pub use network::{AnyPort, NetworkOptions};
pub use on_drain::OnDrain;
pub use pod_claims::{CLAIM_PREFIX, is_claim_volume};
pub use pod_member::{
    CONTAINERS_MAX, OpenPorts, PodContainer, PodMember, PortRange, Role, SENSITIVE, Scheduling, is_dns_label,
};
pub use pod_volumes::{PodMount, PodVolumes};
pub use refusal::Refusal;
pub use schedule::{JobSchedule, RunTimeout};
use serde::{Deserialize, Serialize};
pub use sleep::SleepAfter;
use utoipa::ToSchema;
pub use volumes::VolumeMount;
pub use volumes::{PATH_MARK, VOLUMES_MAX, is_path_volume, is_unnamed_of, is_volume_name};

use crate::volume::is_volume;

/// The most bytes of all of a container's configuration files and secrets.
pub const FILES_MAX: usize = 512 * 1024;

/// The label of a container whose image no site may ask a registry for.
pub const NEVER_PULL: &str = "godwit.compose.never-pull";

/// The most files, and the most tmpfs mounts.
const MOUNTS_MAX: usize = 64;

/// The capabilities by their numbers.
#[rustfmt::skip]
const CAPABILITIES: [&str; 41] = [
    "CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SETPCAP",
    "LINUX_IMMUTABLE", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_ADMIN", "NET_RAW", "IPC_LOCK", "IPC_OWNER",
    "SYS_MODULE", "SYS_RAWIO", "SYS_CHROOT", "SYS_PTRACE", "SYS_PACCT", "SYS_ADMIN", "SYS_BOOT", "SYS_NICE",
    "SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "MKNOD", "LEASE", "AUDIT_WRITE", "AUDIT_CONTROL", "SETFCAP",
    "MAC_OVERRIDE", "MAC_ADMIN", "SYSLOG", "WAKE_ALARM", "BLOCK_SUSPEND", "AUDIT_READ", "PERFMON", "BPF",
    "CHECKPOINT_RESTORE",
];

/// Docker's default set.
const DEFAULT_CAPABILITIES: u64 = 0xa804_25fb;

#[rustfmt::skip]
const ULIMITS: [&str; 15] = [
    "core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio", "rttime",
    "sigpending", "stack",
];

const TMPFS_OPTIONS: [&str; 11] =
    ["exec", "gid", "mode", "nodev", "noexec", "nosuid", "nr_inodes", "ro", "rw", "size", "uid"];

/// How a container is run, beyond its image, command, environment and limits. None of this is in the ledger, except the added
/// capabilities, the networks and the names of volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RunOptions {
    /// `USER[:GROUP]`, by name or number, in place of the image's.
    pub user: Option<String>,
    /// The working directory, in place of the image's.
    pub workdir: Option<String>,
    /// The program and its first arguments, in place of the image's `ENTRYPOINT` and `CMD`.
    pub entrypoint: Option<Vec<String>>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Capabilities to add to Docker's default set, such as `NET_ADMIN`.
    pub cap_add: Vec<String>,
    /// Capabilities to drop, or `ALL`.
    pub cap_drop: Vec<String>,
    /// Whether setuid programs gain no privileges.
    pub no_new_privileges: bool,
    /// Resource limits by name, such as `nofile`.
    pub ulimits: BTreeMap<String, Ulimit>,
    /// File systems in memory: each path with its mount options, such as `size=64m`.
    pub tmpfs: BTreeMap<String, String>,
    /// The size of `/dev/shm`; 64 MiB if absent.
    pub shm_size_bytes: Option<u64>,
    /// Whether the root file system is read-only.
    pub read_only: bool,
    /// Whether an init process forwards signals and reaps zombies.
    pub init: bool,
    /// The signal that asks it to stop, in place of the image's.
    pub stop_signal: Option<String>,
    /// The seconds from that signal until it is killed; 10 if absent, and at most 1800.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_timeout_s: Option<u16>,
    /// `no`, `always`, `unless-stopped` or `on-failure[:TIMES]`.
    #[schema(value_type = String, example = "unless-stopped")]
    pub restart: Restart,
    /// Its health check, in place of the image's.
    pub health: Option<HealthCheck>,
    /// Read-only configuration files and secrets.
    pub files: Vec<ConfigFile>,
    /// Volumes that outlive the container: each name with its path in the container.
    pub named_volumes: BTreeMap<String, String>,
    /// If set, the volumes without a name outlive it too, under names that begin with this.
    pub volume_prefix: Option<String>,
    /// Mounts of named volumes. A volume that is listed here is mounted only as listed, and the image fills it from its path in
    /// `named_volumes`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volume_mounts: Vec<VolumeMount>,
    /// The Pod in which it runs, if it was applied as a `MobilePod`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodOptions>,
    /// Its access to its host, which pins it.
    #[serde(skip_serializing_if = "HostAccess::is_empty")]
    pub host: HostAccess,
    /// Its addresses, and those of its ports and of other hosts.
    #[serde(skip_serializing_if = "NetworkOptions::is_empty")]
    pub network: NetworkOptions,
    /// Kernel parameters of its own namespaces, such as `net.core.somaxconn`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sysctls: BTreeMap<String, String>,
    /// Further groups of its user, by name or number.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub group_add: Vec<String>,
    /// The group with which it moves.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupOptions>,
    /// Its place in `pod`. It may be absent for a `MobilePod` with one container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod_member: Option<Box<PodMember>>,
}

/// A container's place in a group: containers that run at one site, move together, and share the volumes that they name alike.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GroupOptions {
    /// The group's name, which is unique within its tenant.
    pub name: String,
    /// The name of the member whose network namespace and address it shares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Whether other members may join its network namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub provides_network: bool,
    /// The name of the member whose IPC namespace and `/dev/shm` it shares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipc: Option<String>,
    /// Whether other members may join its IPC namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub provides_ipc: bool,
}

impl GroupOptions {
    /// The options of a member of the group `name`.
    #[must_use]
    pub const fn new(name: String, network: Option<String>) -> Self {
        Self { name, network, provides_network: false, ipc: None, provides_ipc: false }
    }

    pub const fn shares_ipc(&self) -> bool {
        self.provides_ipc || self.ipc.is_some()
    }
}

/// The `MobilePod` of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PodOptions {
    /// Its namespace in every cluster.
    pub namespace: String,
    /// Its name in every cluster.
    pub name: String,
    /// Its uid in the cluster in which it was applied.
    pub uid: String,
    /// Its Pod template, as JSON.
    pub template: String,
}

/// The soft and hard value of a resource limit; -1 means none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Ulimit {
    /// The value in force.
    pub soft: i64,
    /// The value up to which the container may raise it.
    pub hard: i64,
}

/// When a container that has exited is started again. One that `godwit stop` has stopped never is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Restart {
    /// Never.
    #[default]
    No,
    /// Whatever its exit code.
    Always,
    /// After an exit code other than 0, at most so many times if that is not 0.
    OnFailure(u32),
}

/// A command whose exit code says whether a container is healthy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HealthCheck {
    /// The program and its arguments; empty to turn the image's check off; the image's if absent.
    pub command: Option<Vec<String>>,
    /// The time between two checks.
    #[schema(value_type = u64)]
    pub interval_ms: Millis,
    /// A check that takes longer has failed.
    #[schema(value_type = u64)]
    pub timeout_ms: Millis,
    /// Failures do not count for this long after a start.
    #[schema(value_type = u64)]
    pub start_period_ms: Millis,
    /// The failures in a row that make it unhealthy.
    pub retries: u32,
}

/// A read-only file that travels with its container.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfigFile {
    /// Its path in the container.
    pub path: String,
    /// Its content, in Base64.
    pub content: String,
    /// Its permission bits.
    pub mode: u32,
    /// Its owner.
    #[serde(default)]
    pub uid: u32,
    /// Its group.
    #[serde(default)]
    pub gid: u32,
}

impl fmt::Debug for ConfigFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Default for HealthCheck {
    fn default() -> Self {
        Self {
            command: None,
            interval_ms: Millis(30_000),
            timeout_ms: Millis(30_000),
            start_period_ms: Millis(0),
            retries: 3,
        }
    }
}

impl HealthCheck {
    /// The command of a `test` in an image or a Compose file; empty for `NONE`.
    #[must_use]
    pub fn command_of(test: &[String]) -> Option<Vec<String>> {
        match (test.first()?.as_str(), &test[1..]) {
            ("NONE", _) => Some(Vec::new()),
            ("CMD", command @ [_, ..]) => Some(command.to_vec()),
            ("CMD-SHELL", script @ [_, ..]) => Some(vec!["/bin/sh".to_owned(), "-c".to_owned(), script.join(" ")]),
            _ => None,
        }
    }

    /// The check of an image's configuration, whose times are in nanoseconds and whose zeros mean the default.
    #[must_use]
    pub fn of_image(config: &serde_json::Value) -> Option<Self> {
        let (test, usual) = (Vec::<String>::deserialize(&config["Test"]).ok()?, Self::default());
        let number = |key: &str| config[key].as_u64().filter(|number| *number > 0);
        let time = |key: &str, usual: Millis| number(key).map_or(usual, |nanos| Millis((nanos / 1_000_000).max(100)));
        Some(Self {
            command: Some(Self::command_of(&test)?),
            interval_ms: time("Interval", usual.interval_ms),
            timeout_ms: time("Timeout", usual.timeout_ms),
            start_period_ms: time("StartPeriod", usual.start_period_ms),
            retries: number("Retries").and_then(|retries| retries.try_into().ok()).unwrap_or(usual.retries),
        })
    }
}

impl Restart {
    /// Whether a container that has exited with this code after so many restarts is started again.
    #[must_use]
    pub const fn applies(self, code: i64, restarts: u32) -> bool {
        match self {
            Self::No => false,
            Self::Always => true,
            Self::OnFailure(most) => code != 0 && (most == 0 || restarts < most),
        }
    }
}

impl FromStr for Restart {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let times = text.strip_prefix("on-failure:").and_then(|times| times.parse().ok());
        match text {
            "no" => Ok(Self::No),
            "always" | "unless-stopped" => Ok(Self::Always),
            "on-failure" => Ok(Self::OnFailure(0)),
            _ => times
                .map(Self::OnFailure)
                .ok_or_else(|| "expected no, always, unless-stopped or on-failure[:TIMES]".to_owned()),
        }
    }
}

impl TryFrom<String> for Restart {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Restart> for String {
    fn from(restart: Restart) -> Self {
        match restart {
            Restart::No => "no".to_owned(),
            Restart::Always => "unless-stopped".to_owned(),
            Restart::OnFailure(0) => "on-failure".to_owned(),
            Restart::OnFailure(times) => format!("on-failure:{times}"),
        }
    }
}

/// The bits of capabilities that are named as for `docker run`.
///
/// # Errors
/// Names the first that is unknown.
pub fn capability_bits(names: &[String]) -> Result<u64, String> {
    names.iter().try_fold(0, |bits, name| match name.to_uppercase().trim_start_matches("CAP_") {
        "ALL" => Ok((1 << CAPABILITIES.len()) - 1),
        bare => match CAPABILITIES.iter().position(|known| *known == bare) {
            Some(number) => Ok(bits | 1 << number),
            None => Err(format!("`{name}` is no capability; capabilities(7) lists them")),
        },
    })
}

/// The names of capabilities, without `CAP_`.
#[must_use]
pub fn capability_names(bits: u64) -> Vec<&'static str> {
    CAPABILITIES.into_iter().enumerate().filter(|(number, _)| bits & 1 << number != 0).map(|(_, name)| name).collect()
}

/// Whether a text can name a volume, a project or an alias.
#[must_use]
pub fn is_name(name: &str) -> bool {
    name.len() <= 63
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

impl RunOptions {
    /// The stop timeout of a container that sets none, as with Docker.
    pub const STOP_TIMEOUT_S: u16 = 10;

    /// The longest stop timeout: half of the time for which an engine's answer is awaited.
    pub const STOP_TIMEOUT_MAX_S: u16 = 1800;

    /// Whether no option is set.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// All capabilities of the container. One that is both added and dropped is added, unless `ALL` are added.
    #[must_use]
    pub fn capabilities(&self) -> u64 {
        let [added, dropped] = [&self.cap_add, &self.cap_drop].map(|names| capability_bits(names).unwrap_or(0));
        let adds_all = added.count_ones() as usize == CAPABILITIES.len();
        if adds_all { added & !dropped } else { DEFAULT_CAPABILITIES & !dropped | added }
    }

    /// Those beyond Docker's default set.
    #[must_use]
    pub fn added_capabilities(&self) -> AddedCapabilities {
        AddedCapabilities(self.capabilities() & !DEFAULT_CAPABILITIES)
    }

    /// Checks the options of a container that has these other volumes.
    ///
    /// # Errors
    /// Names the first option that is wrong, but no file's content.
    pub fn check<'a>(&'a self, volumes: impl Iterator<Item = &'a str>) -> Result<(), String> {
        let refuse = |is_wrong: bool, text: &dyn Fn() -> String| if is_wrong { Err(text()) } else { Ok(()) };
        capability_bits(&self.cap_add).and(capability_bits(&self.cap_drop))?;
        let health = self.health.iter().flat_map(|check| check.command.iter().flatten());
        let words =
            [&self.user, &self.workdir].into_iter().flatten().chain(self.entrypoint.iter().flatten()).chain(health);
        refuse(words.into_iter().any(|word| word.contains('\0')), &|| "an option contains a NUL".to_owned())?;
        refuse(self.workdir.as_ref().is_some_and(|path| !path.starts_with('/')), &|| {
            "the working directory must be an absolute path".to_owned()
        })?;
        let is_name = |name: &&String| {
            let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
            is_plain && name.len() <= 63 && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        };
        refuse(!self.pod.iter().flat_map(|pod| [&pod.namespace, &pod.name]).all(|name| is_name(&name)), &|| {
            "a MobilePod's name and namespace have 1 to 63 lower-case letters, digits, `-` and `.`".to_owned()
        })?;
        self.on_drain()?;
        refuse(self.pod.is_some() && self.host.baseline.is_some(), &|| "a Pod cannot have a baseline".to_owned())?;
        for key in self.labels.keys() {
            refuse(key.is_empty() || key.starts_with("io.godwit."), &|| {
                format!("the label `{key}` is empty or Godwit's own")
            })?;
        }
        for (name, Ulimit { soft, hard }) in &self.ulimits {
            refuse(!ULIMITS.contains(&name.as_str()), &|| {
                format!("`{name}` is no ulimit; these are: {}", ULIMITS.join(", "))
            })?;
            let is_ordered = soft.cast_unsigned() <= hard.cast_unsigned() && *soft >= -1 && *hard >= -1;
            refuse(!is_ordered, &|| format!("ulimit {name}: the soft value must not be above the hard one"))?;
        }
        refuse(self.stop_timeout_s > Some(Self::STOP_TIMEOUT_MAX_S), &|| {
            format!("the stop timeout is at most {} s", Self::STOP_TIMEOUT_MAX_S)
        })?;
        if let Some(signal) = &self.stop_signal {
            let bare = signal.trim_start_matches("SIG");
            let is_number = |text: &str, most: u8| text.parse::<u8>().is_ok_and(|number| (1..=most).contains(&number));
            let is_known = is_number(bare, 64)
                || bare.strip_prefix("RTMIN+").is_some_and(|above| is_number(above, 15))
                || format!("SIG{bare}").parse::<nix::sys::signal::Signal>().is_ok();
            refuse(!is_known, &|| format!("`{signal}` is no signal, such as SIGQUIT or 3"))?;
        }
        if let Some(check) = &self.health {
            let is_sane = check.interval_ms.0 >= 100 && check.timeout_ms.0 >= 100 && check.retries > 0;
            refuse(!is_sane, &|| {
                "a health check needs an interval and a timeout of at least 100 ms, and 1 retry".to_owned()
            })?;
        }
        refuse(self.shm_size_bytes.is_some_and(|size| size == 0 || size >> 62 != 0), &|| {
            "the size of /dev/shm is out of range".to_owned()
        })?;
        self.pod_member.iter().try_for_each(|member| member.check(self))?;
        self.host.backup.iter().try_for_each(BackupSchedule::check)?;
        self.check_schedule()?;
        self.check_surroundings()?;
        self.check_mounts(volumes)
    }

    fn check_mounts<'a>(&'a self, volumes: impl Iterator<Item = &'a str>) -> Result<(), String> {
        let counts = [
            (self.named_volumes.len(), VOLUMES_MAX, "named volumes, bound project paths and written paths in those"),
            (self.carried().count(), MOUNTS_MAX, "configs, secrets and read-only files"),
            (self.tmpfs.len(), MOUNTS_MAX, "tmpfs mounts"),
        ];
        if let Some((count, most, what)) = counts.into_iter().find(|(count, most, _)| count > most) {
            return Err(format!("the container has {count} {what}, and may have at most {most}"));
        }
        let wrong = self.named_volumes.keys().find(|name| !is_volume_name(name));
        if let Some(name) = wrong.or(self.volume_prefix.as_ref().filter(|name| !is_name(name))) {
            return Err(format!(
                "volume name `{name}`: 1 to 63 letters, digits, `_`, `.` and `-`, of which the first is a letter or digit"
            ));
        }
        let mut options =
            self.tmpfs.values().flat_map(|options| options.split(',')).filter(|option| !option.is_empty());
        if let Some(option) =
            options.find(|option| !TMPFS_OPTIONS.contains(&option.split('=').next().unwrap_or_default()))
        {
            return Err(format!("`{option}` is no option of a tmpfs; these are: {}", TMPFS_OPTIONS.join(", ")));
        }
        let mut taken: Vec<&str> = volumes.collect();
        self.check_volume_mounts(&taken)?;
        let named = self.mounted_volumes().map(|(path, _)| path);
        let bound = self.carried().map(|(path, _)| path).chain(&self.host.docker_api);
        for path in named.chain(self.tmpfs.keys()).chain(bound) {
            let is_kernels = ["/proc", "/sys", "/dev"].iter().any(|root| std::path::Path::new(path).starts_with(root));
            if !is_volume(path) || is_kernels || path.contains([':', ']', '\n']) {
                return Err(format!(
                    "`{path}`: expected an absolute path in the container, outside of /proc, /sys and /dev"
                ));
            }
            if taken.contains(&path.as_str()) {
                return Err(format!("two mounts have the path {path}"));
            }
            taken.push(path);
        }
        self.host.check(taken)?;
        let mut total = 0;
        for (path, content) in self.carried() {
            total +=
                BASE64.decode(content.as_bytes()).map_err(|_| format!("the content of {path} is not Base64"))?.len();
        }
        if let Some(file) = self.files.iter().find(|file| file.mode > 0o777) {
            return Err(format!("the mode of {} has more than permission bits", file.path));
        }
        if total > FILES_MAX {
            return Err(format!(
                "the files have {} KiB in all, and {} KiB can travel: put large ones into the image",
                total >> 10,
                FILES_MAX >> 10
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn options(json: Value) -> RunOptions {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn capabilities_are_added_and_dropped_as_by_docker() {
        let names = |json| capability_names(options(json).capabilities());
        assert_eq!(names(json!({})).len(), 14);
        assert_eq!(
            names(json!({ "cap_drop": ["ALL"], "cap_add": ["cap_chown", "NET_ADMIN"] })),
            ["CHOWN", "NET_ADMIN"]
        );
        assert_eq!(names(json!({ "cap_add": ["ALL"], "cap_drop": ["MKNOD"] })).len(), 40);
        assert_eq!(options(json!({ "cap_add": ["CHOWN", "NET_ADMIN"] })).added_capabilities().0, 1 << 12);
    }

    #[test]
    fn wrong_options_are_refused_by_name() {
        let file = |path: &str, bytes: usize, mode: u32| json!({ "files": [{ "path": path, "content": BASE64.encode(&vec![0; bytes]), "mode": mode }] });
        let cases = [
            (json!({ "cap_add": ["FLY"] }), "`FLY` is no capability"),
            (json!({ "workdir": "app" }), "absolute"),
            (json!({ "labels": { "io.godwit.spec": "" } }), "Godwit's own"),
            (json!({ "ulimits": { "nofile": { "soft": -1, "hard": 9 } } }), "soft value"),
            (json!({ "stop_signal": "SIGNOPE" }), "no signal"),
            (json!({ "stop_timeout_s": 1801 }), "at most 1800 s"),
            (json!({ "tmpfs": { "/run": "suid" } }), "`suid` is no option"),
            (json!({ "tmpfs": { "/data": "" } }), "two mounts"),
            (json!({ "named_volumes": { "../x": "/x" } }), "volume name"),
            (json!({ "health": { "interval_ms": 0 } }), "100 ms"),
            (file("/proc/sys/x", 1, 0o444), "outside of /proc"),
            (file("/x", 1, 0o4755), "permission bits"),
            (file("/x", FILES_MAX + 1, 0o444), "can travel"),
        ];
        for (json, expected) in cases {
            let refusal = options(json).check(["/data"].into_iter()).unwrap_err();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }
}
