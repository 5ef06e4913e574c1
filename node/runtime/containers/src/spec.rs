//! A container's specification: everything that it is created from, at its first site and at every later one.

pub use godwit_dataplane::{Port, Protocol};
pub use godwit_options::volume::is_volume;
use godwit_options::{HostNamespace, RunOptions};
use godwit_protocol::container::{Image, Kind};
use godwit_protocol::{Address, Bytes, ContainerId, Hash, MilliCpu};
use serde::{Deserialize, Serialize};

/// The init process of a container with the option `init`. No image has a file below `/dev`.
pub(super) const INIT: &str = "/dev/init";

/// Larger than any command line and environment that Linux would start (2 MiB with quotes) need be.
pub(super) const MAX_FILE: u64 = 4 * 1024 * 1024;

/// A container has few ports, and each takes a rule in the firewall of every site it visits.
const MAX_PORTS: usize = 64;

/// The least memory that engines accept as a limit.
const MIN_MEMORY: u64 = 6 * 1024 * 1024;

/// On a full site the kernel kills the processes of containers without a memory limit first, as Kubernetes has it do.
const UNLIMITED_OOM_SCORE: i32 = 1000;

/// What an operator asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deploy {
    /// In the mesh.
    pub container: ContainerId,
    /// For people: up to 63 letters, digits, `_`, `.` and `-`, of which the first is a letter or digit.
    pub name: String,
    /// The image's name, as in `docker run`.
    pub image: String,
    /// Arguments, or the command if the image has no entry point; the image's own if empty.
    pub command: Vec<String>,
    /// `NAME=value` each.
    pub env: Vec<String>,
    /// Published on whichever site it runs.
    pub ports: Vec<Port>,
    /// Directories that are volumes, beside those that the image declares.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// The most processor time it may take; 0 for no limit.
    pub cpu: MilliCpu,
    /// The most memory it may take; 0 for no limit.
    pub memory: Bytes,
    /// GPUs it is given.
    pub gpu: u16,
    /// Its own address, the same on every site.
    pub address: Address,
    /// Its host name; its name if absent.
    pub hostname: Option<String>,
    /// Whether its state moves with it.
    pub kind: Kind,
    /// Its further options.
    #[serde(default, skip_serializing_if = "RunOptions::is_default")]
    pub options: RunOptions,
    /// The tenant's scope in which its volumes outlive it; none if they do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_scope: Option<Hash>,
}

/// Everything a container is created from: what was asked for, and the image that was found for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Spec {
    /// What was asked for.
    pub deploy: Deploy,
    /// Its image by content: names change their meaning.
    pub image: Image,
}

/// Why no container is created from a specification.
#[derive(Debug, thiserror::Error)]
pub enum BadSpec {
    /// The name is not one that engines accept.
    #[error("name `{0}`: 1 to 63 letters, digits, `_`, `.` and `-`, of which the first is a letter or digit")]
    Name(String),
    /// The host name is not one.
    #[error("host name `{0}`: 1 to 63 letters, digits, `_`, `.` and `-`, neither first nor last a `-`")]
    Hostname(String),
    /// Not an assignment.
    #[error("environment entry {0}: not NAME=value without NUL") /* its content may be a secret */]
    Env(usize),
    /// Commands cannot hold NUL.
    #[error("argument {0} contains a NUL")]
    Argument(usize),
    /// Too many ports, port zero or one port twice.
    #[error("ports: at most {MAX_PORTS}, none of them 0, and no host port twice")]
    Ports,
    /// Not a directory in the container.
    #[error("volume `{0}`: not an absolute path below /, without `.`, `..` and `//`")]
    Volume(String),
    /// No engine accepts the memory limit.
    #[error("the memory limit must be at least {} MiB, and below 8 EiB", MIN_MEMORY >> 20)]
    Limits,
    /// An option is wrong.
    #[error("{0}")]
    Options(String),
    /// The file of the directory is about something else.
    #[error("it describes container {found}, not {expected}")]
    WrongContainer {
        /// Whose handoff it is.
        expected: ContainerId,
        /// Whose specification was found.
        found: ContainerId,
    },
    /// Too long to be written or read.
    #[error("longer than {MAX_FILE} bytes")]
    TooLong,
    /// Not JSON, or not of this version.
    #[error("not a specification: {0}")]
    Json(#[from] serde_json::Error),
}

impl Deploy {
    /// The ports that are published at the site that runs it, and not at entry sites.
    pub fn local_ports(&self) -> Vec<Port> {
        self.ports.iter().copied().filter(|port| !self.options.network.is_entry(&port.key())).collect()
    }

    /// The host name in the container.
    #[must_use]
    pub fn hostname(&self) -> String {
        let fallback = || self.name.replace(['_', '.'], "-").trim_matches('-').to_owned();
        self.hostname.clone().unwrap_or_else(fallback)
    }

    /// Whether its host name is its site's.
    pub(crate) fn has_hosts_name(&self) -> bool {
        let host = &self.options.host;
        host.shares(HostNamespace::Uts) || host.shares(HostNamespace::Network) && self.hostname.is_none()
    }

    /// The identity of its group at a site, for the names of files and volumes.
    pub fn group_key(&self) -> Option<String> {
        let (group, scope) = (self.options.group.as_ref()?, self.volume_scope.unwrap_or(Hash::ZERO));
        Some(format!("{:.32}", Hash::of_parts("godwit/group", &[&scope.0, group.name.as_bytes()]).to_string()))
    }

    /// Whether it provides or joins a network namespace of its group. The site makes that, and not the engine.
    pub(crate) fn shares_network(&self) -> bool {
        self.options.group.as_ref().is_some_and(|group| group.provides_network || group.network.is_some())
    }

    /// The name of the IPC namespace that it shares within its group: that of its provider.
    pub(crate) fn shared_ipc(&self) -> Option<&String> {
        let group = self.options.group.as_ref()?;
        group.ipc.as_ref().or(group.provides_ipc.then_some(&self.name))
    }

    /// The name of the volume at a mount point, if it has one.
    pub fn volume_named_at(&self, at: &str) -> Option<&String> {
        self.options.named_volumes.iter().find(|(_, path)| *path == at).map(|(name, _)| name)
    }

    /// The name by which the members of its group share the volume at a mount point. No named volume begins with `_`.
    pub(crate) fn shared_name_at(&self, at: &str) -> Option<String> {
        self.volume_named_at(at).cloned().or_else(|| Some(format!("_empty.{}", self.options.empty_dir_at(at)?)))
    }

    /// The paths of all volumes, except those that the image declares.
    pub fn volume_paths(&self) -> impl Iterator<Item = &String> {
        self.volumes.iter().chain(self.options.named_volumes.values())
    }

    /// The program and its arguments, in an image with this `ENTRYPOINT` and `CMD`; empty if there is no program.
    #[must_use]
    pub fn arguments(&self, entrypoint: &[String], command: &[String]) -> Vec<String> {
        let (entrypoint, command) =
            self.options.entrypoint.as_ref().map_or((entrypoint, command), |given| (given, &[]));
        let all = [entrypoint, if self.command.is_empty() { command } else { &self.command }].concat();
        if self.options.init && !all.is_empty() { [vec![INIT.to_owned(), "--".to_owned()], all].concat() } else { all }
    }

    /// The most memory that it can have here: its limit, or else all of the site's.
    pub(crate) fn memory_bound(&self) -> Bytes {
        if self.memory.0 == 0 { crate::monitor::site_memory() } else { self.memory }
    }

    /// The `oom_score_adj` of its processes, unless that is the usual one.
    pub(crate) fn oom_score(&self) -> Option<i32> {
        (self.memory.0 == 0).then_some(UNLIMITED_OOM_SCORE)
    }

    pub fn check_memory(limit: Bytes) -> Result<(), BadSpec> {
        if (1..MIN_MEMORY).contains(&limit.0) || i64::try_from(limit.0).is_err() {
            Err(BadSpec::Limits)
        } else {
            Ok(())
        }
    }

    /// Whether an engine can be asked for it.
    ///
    /// # Errors
    /// [`BadSpec`] names the first field that is wrong.
    pub fn check(&self) -> Result<(), BadSpec> {
        let word = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
        if !(1..=63).contains(&self.name.len())
            || !self.name.chars().all(word)
            || !self.name.starts_with(|c: char| c.is_ascii_alphanumeric())
        {
            return Err(BadSpec::Name(self.name.chars().take(80).collect()));
        }
        let hostname = self.hostname();
        if !(1..=63).contains(&hostname.len())
            || !hostname.chars().all(word)
            || hostname.starts_with('-')
            || hostname.ends_with('-')
        {
            return Err(BadSpec::Hostname(hostname.chars().take(80).collect()));
        }
        let assignment = |entry: &str| entry.find('=').is_some_and(|at| at > 0) && !entry.contains('\0');
        if let Some(at) = self.env.iter().position(|entry| !assignment(entry)) {
            return Err(BadSpec::Env(at));
        }
        if let Some(at) = self.command.iter().position(|argument| argument.contains('\0')) {
            return Err(BadSpec::Argument(at));
        }
        let on_site: std::collections::HashSet<_> = self.ports.iter().map(|port| (port.site, port.protocol)).collect();
        if self.ports.len() > MAX_PORTS
            || on_site.len() != self.ports.len()
            || self.ports.iter().any(|port| port.site == 0 || port.container == 0)
        {
            return Err(BadSpec::Ports);
        }
        if let Some(volume) = self.volumes.iter().find(|volume| !is_volume(volume)) {
            return Err(BadSpec::Volume(volume.chars().take(80).collect()));
        }
        Self::check_memory(self.memory)?;
        self.options.host.check_devices(self.gpu).map_err(BadSpec::Options)?;
        self.options.check_ports(&self.ports.iter().map(Port::key).collect::<Vec<_>>()).map_err(BadSpec::Options)?;
        self.options.check(self.volumes.iter().map(String::as_str)).map_err(BadSpec::Options)
    }
}

impl Spec {
    /// As JSON.
    ///
    /// # Errors
    /// [`BadSpec::TooLong`].
    pub fn to_json(&self) -> Result<String, BadSpec> {
        let json = serde_json::to_string(self)?;
        if json.len() as u64 > MAX_FILE { Err(BadSpec::TooLong) } else { Ok(json) }
    }

    /// From JSON, checked.
    ///
    /// # Errors
    /// [`BadSpec`] says what is wrong.
    pub fn from_json(json: &str) -> Result<Self, BadSpec> {
        let spec: Self = serde_json::from_str(json)?;
        spec.deploy.check()?;
        Ok(spec)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use godwit_protocol::ImageId;
    use godwit_protocol::bounded::Text;

    use super::*;

    pub fn spec() -> Spec {
        let deploy = Deploy {
            container: ContainerId([7; 16]),
            name: "counter_1".into(),
            image: "counter:latest".into(),
            command: vec!["--port".into(), "80".into()],
            env: vec!["KEY=a=b".into()],
            ports: vec![Port { site: 8080, container: 80, protocol: Protocol::Tcp }],
            volumes: vec!["/var/lib/counter".into()],
            cpu: MilliCpu(500),
            memory: Bytes(64 << 20),
            gpu: 0,
            address: Address([10, 50, 0, 10].into()),
            hostname: None,
            kind: Kind::Stateful,
            options: RunOptions::default(),
            volume_scope: None,
        };
        Spec { image: Image { id: ImageId([3; 32]), reference: Text::clipped(&deploy.image) }, deploy }
    }

    #[test]
    fn what_no_engine_would_run_is_refused_by_name() {
        let refused = |change: fn(&mut Deploy)| {
            let mut spec = spec();
            change(&mut spec.deploy);
            Spec::from_json(&serde_json::to_string(&spec).unwrap()).unwrap_err()
        };
        assert!(matches!(refused(|d| d.name = "../x".into()), BadSpec::Name(_)));
        assert!(matches!(refused(|d| d.name.clear()), BadSpec::Name(_)));
        assert!(matches!(refused(|d| d.hostname = Some("-x".into())), BadSpec::Hostname(_)));
        assert!(matches!(refused(|d| d.env.push("=x".into())), BadSpec::Env(1)));
        assert!(matches!(refused(|d| d.command.push("\0".into())), BadSpec::Argument(2)));
        assert!(matches!(refused(|d| d.ports.push(d.ports[0])), BadSpec::Ports));
        for at in ["", "/", "data", "/data/", "/a//b", "/a/../b", "/./a", "/a\0"] {
            assert!(!is_volume(at), "{at:?}");
        }
        assert!(matches!(refused(|d| d.volumes.push("../etc".into())), BadSpec::Volume(_)));
        assert!(matches!(refused(|d| d.memory = Bytes(1)), BadSpec::Limits));
        assert!(matches!(Spec::from_json("{}"), Err(BadSpec::Json(_))));
    }

    #[test]
    fn the_host_name_comes_from_the_name() {
        assert_eq!(spec().deploy.hostname(), "counter-1");
    }

    #[test]
    fn a_secret_in_the_environment_is_not_in_the_error() {
        let mut spec = spec();
        spec.deploy.env = vec!["hunter2".into()];
        assert!(!spec.deploy.check().unwrap_err().to_string().contains("hunter2"));
    }
}
