//! The options by which a container reaches its host. Each needs a privilege, and pins the container to its site.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::MOUNTS_MAX;
use crate::volume::is_volume;

/// The propagation modes of a bind.
pub const PROPAGATIONS: [&str; 6] = ["private", "rprivate", "shared", "rshared", "slave", "rslave"];

/// The path at which Docker's clients look for its socket.
pub const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// A container's access to its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HostAccess {
    /// Directories, files and sockets of the host.
    pub binds: Vec<HostBind>,
    /// Devices of the host.
    pub devices: Vec<HostDevice>,
    /// Further rules of its device cgroup, such as `c 189:* rw`.
    pub device_rules: Vec<String>,
    /// Whether it has all capabilities and devices, and no confinement.
    pub privileged: bool,
    /// The namespaces that it shares with the host.
    pub namespaces: BTreeSet<HostNamespace>,
    /// The protections that are turned off.
    pub unconfined: BTreeSet<SecurityLayer>,
    /// The backups that its site takes. They need no privilege, and do not pin it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<super::BackupSchedule>,
    /// The read-only directories that travel with it. They need no privilege, and do not pin it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<super::ConfigDirectory>,
    /// The number of its CDI devices of each kind other than `nvidia.com/gpu`; 0 for all that a site has. They do not pin it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub device_kinds: BTreeMap<String, u16>,
    /// Its reservation of each GPU and CDI device; the whole device if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_share: Option<super::DeviceShare>,
    /// The commands that its site runs in it around each checkpoint of its memory.
    #[serde(skip_serializing_if = "super::MoveHooks::is_unset")]
    pub hooks: super::MoveHooks,
    /// Whether it is restarted at another site when it has to move and cannot keep its memory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_restart: bool,
    /// Makes it a job, which its site starts at these times and not when it is deployed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<super::JobSchedule>,
    /// The time limit of each run of a job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_timeout_ms: Option<super::RunTimeout>,
    /// The time without a packet for it after which it sleeps, with its group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep_after_ms: Option<super::SleepAfter>,
    /// The processor and the kernel that it is shown; if absent, that of another member of its group, or its site's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub baseline: Option<super::BaselineChoice>,
    /// The path in the container of a socket with the mesh's read-only Docker API. It does not pin it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub docker_api: Option<String>,
}

/// All fields of a [`HostAccess`]. Another crate destructures this without `..`, so that it must handle each new option.
pub struct HostFields<'a> {
    pub binds: &'a Vec<HostBind>,
    pub devices: &'a Vec<HostDevice>,
    pub device_rules: &'a Vec<String>,
    pub privileged: &'a bool,
    pub namespaces: &'a BTreeSet<HostNamespace>,
    pub unconfined: &'a BTreeSet<SecurityLayer>,
    pub backup: &'a Option<super::BackupSchedule>,
    pub directories: &'a Vec<super::ConfigDirectory>,
    pub device_kinds: &'a BTreeMap<String, u16>,
    pub device_share: &'a Option<super::DeviceShare>,
    pub hooks: &'a super::MoveHooks,
    pub may_restart: &'a bool,
    pub schedule: &'a Option<super::JobSchedule>,
    pub run_timeout_ms: &'a Option<super::RunTimeout>,
    pub sleep_after_ms: &'a Option<super::SleepAfter>,
    pub baseline: &'a Option<super::BaselineChoice>,
    pub docker_api: &'a Option<String>,
}

/// A bind mount of a path of the container's site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HostBind {
    /// The absolute path on the host.
    pub source: String,
    /// The path in the container.
    pub target: String,
    /// Whether the mount is read-only.
    #[serde(default)]
    pub read_only: bool,
    /// The propagation mode, such as `rslave`.
    #[serde(default)]
    pub propagation: Option<String>,
    /// Whether a missing source is created as a directory.
    #[serde(default)]
    pub create: bool,
}

/// A device of the container's site, or a directory of devices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HostDevice {
    /// The absolute path on the host.
    pub source: String,
    /// The path in the container.
    pub target: String,
    /// Some of `r`, `w` and `m`: read, write and `mknod`.
    pub permissions: String,
}

/// A kind of namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HostNamespace {
    /// Interfaces and ports.
    Network,
    /// Processes.
    Pid,
    /// System V objects, message queues and `/dev/shm`.
    Ipc,
    /// The host name.
    Uts,
    /// The cgroup tree.
    Cgroup,
}

/// A protection that engines apply by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SecurityLayer {
    /// The filter of system calls.
    Seccomp,
    /// The AppArmor profile.
    AppArmor,
    /// The SELinux label.
    Label,
    /// The masked and read-only paths in `/proc` and `/sys`.
    SystemPaths,
}

/// A rule of the device cgroup. An absent number matches all.
pub struct DeviceRule<'a> {
    pub kind: &'a str,
    pub major: Option<u32>,
    pub minor: Option<u32>,
    pub access: &'a str,
}

impl HostBind {
    /// A bind as `docker run -v` makes it.
    #[must_use]
    pub const fn new(source: String, target: String, read_only: bool) -> Self {
        Self { source, target, read_only, propagation: None, create: true }
    }

    /// Whether a missing source is created. A directory in a socket's place would keep its server from starting.
    pub fn creates_source(&self) -> bool {
        self.create && Path::new(&self.source).extension().is_none_or(|extension| extension != "sock")
    }
}

impl HostDevice {
    /// A device with Docker's defaults: the same path, and all permissions.
    #[must_use]
    pub fn new(source: String, target: Option<String>, permissions: Option<String>) -> Self {
        let target = target.as_ref().unwrap_or(&source).trim_end_matches('/').to_owned();
        Self { source, target, permissions: permissions.unwrap_or_else(|| "rwm".to_owned()) }
    }
}

impl HostNamespace {
    /// Its type in an OCI configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Network => "network",
            Self::Pid => "pid",
            Self::Ipc => "ipc",
            Self::Uts => "uts",
            Self::Cgroup => "cgroup",
        }
    }
}

impl SecurityLayer {
    pub const ALL: [Self; 4] = [Self::Seccomp, Self::AppArmor, Self::Label, Self::SystemPaths];

    /// The `--security-opt` that turns it off.
    pub const fn option(self) -> &'static str {
        match self {
            Self::Seccomp => "seccomp=unconfined",
            Self::AppArmor => "apparmor=unconfined",
            Self::Label => "label=disable",
            Self::SystemPaths => "systempaths=unconfined",
        }
    }
}

impl<'a> DeviceRule<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let [kind @ ("a" | "b" | "c"), numbers, access] = text.split(' ').collect::<Vec<_>>()[..] else { return None };
        let number = |text: &str| if text == "*" { Some(None) } else { text.parse().ok().map(Some) };
        let (major, minor) = numbers.split_once(':').filter(|_| is_access(access))?;
        Some(Self { kind, major: number(major)?, minor: number(minor)?, access })
    }
}

fn is_access(text: &str) -> bool {
    (1..=3).contains(&text.len()) && text.chars().all(|letter| "rwm".contains(letter))
}

impl HostAccess {
    #[must_use]
    pub fn fields(&self) -> HostFields<'_> {
        let Self {
            binds,
            devices,
            device_rules,
            privileged,
            namespaces,
            unconfined,
            backup,
            directories,
            device_kinds,
            device_share,
            hooks,
            may_restart,
            schedule,
            run_timeout_ms,
            sleep_after_ms,
            baseline,
            docker_api,
        } = self;
        HostFields {
            binds,
            devices,
            device_rules,
            privileged,
            namespaces,
            unconfined,
            backup,
            directories,
            device_kinds,
            device_share,
            hooks,
            may_restart,
            schedule,
            run_timeout_ms,
            sleep_after_ms,
            baseline,
            docker_api,
        }
    }

    /// Whether the container has no access to its host.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn shares(&self, namespace: HostNamespace) -> bool {
        self.namespaces.contains(&namespace)
    }

    pub fn binds_at(&self, target: &str) -> bool {
        self.binds.iter().any(|bind| bind.target == target)
    }

    /// A noun phrase for each access, such as "the device /dev/ttyUSB0".
    pub fn reasons(&self) -> Vec<String> {
        let Self {
            binds,
            devices,
            device_rules,
            privileged,
            namespaces,
            unconfined,
            backup: _,
            directories: _,
            device_kinds: _,
            device_share: _,
            hooks: _,
            may_restart: _,
            schedule: _,
            run_timeout_ms: _,
            sleep_after_ms: _,
            baseline: _,
            docker_api: _,
        } = self;
        (binds.iter().map(|bind| format!("the host path {}", bind.source)))
            .chain(devices.iter().map(|device| format!("the device {}", device.source)))
            .chain(device_rules.iter().map(|rule| format!("the devices `{rule}`")))
            .chain(privileged.then(|| "`privileged`".to_owned()))
            .chain(namespaces.iter().map(|kind| format!("the host's {} namespace", kind.name())))
            .chain(unconfined.iter().map(|layer| format!("`{}`", layer.option())))
            .collect()
    }

    /// Checks the access of a container whose other mounts have the paths `taken`.
    pub(super) fn check<'a>(&'a self, mut taken: Vec<&'a str>) -> Result<(), String> {
        if self.binds.len().max(self.devices.len()).max(self.device_rules.len()) > MOUNTS_MAX {
            return Err(format!("a container has at most {MOUNTS_MAX} host paths, devices and device rules each"));
        }
        // Docker takes a bind as one text, in which `:` begins the options.
        let is_plain = |path: &str| path.starts_with('/') && !path.contains(|c: char| c == ':' || c.is_control());
        let binds = self.binds.iter().map(|bind| (&bind.source, &bind.target));
        for (source, target) in binds.chain(self.devices.iter().map(|device| (&device.source, &device.target))) {
            if !is_plain(source) || !is_plain(target) || !is_volume(target) {
                return Err(format!("`{source}:{target}`: expected absolute paths on the host and in the container"));
            }
        }
        for bind in &self.binds {
            if taken.contains(&bind.target.as_str()) {
                return Err(format!("two mounts have the path {}", bind.target));
            }
            taken.push(&bind.target);
            if let Some(mode) = bind.propagation.as_deref().filter(|mode| !PROPAGATIONS.contains(mode)) {
                return Err(format!("`{mode}` is no propagation mode; these are: {}", PROPAGATIONS.join(", ")));
            }
        }
        if let Some(device) = self.devices.iter().find(|device| !is_access(&device.permissions)) {
            return Err(format!("the permissions of {}: expected some of r, w and m", device.source));
        }
        match self.device_rules.iter().find(|rule| DeviceRule::parse(rule).is_none()) {
            Some(rule) => Err(format!("`{rule}` is no device rule, such as `c 189:* rw`")),
            None => Ok(()),
        }
    }
}
