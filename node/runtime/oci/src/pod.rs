//! Runs a Kubernetes Pod's container as the site's ticket says, and refuses every container that the site has not asked for.
//!
//! ```text
//! /run/godwit-pods/POD_UID/ticket.json    by the site, once the API server has named the Pod
//!                          sysctls.json   by the sandbox's `create`
//!                          created        by `create`, which succeeds only once
//!                          started        the same file, renamed by `start`
//! ```
//!
//! `create` replaces containerd's root file system and volumes with the site's, which outlive the Pod. `start` returns at once,
//! because the kubelet gives it two minutes and a pre-copy may take longer. The site starts or restores the container afterwards.
//!
//! Invariant: nothing that a Pod's author writes can name a path of the host. A ticket is found by the Pod's uid alone.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use godwit_os::file::WriteOptions;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::ANNOTATION;
use crate::arguments::CreateArgs;
pub use crate::pod_process::ProcessChanges;

/// The directory of all tickets. It is in memory, so a reboot withdraws them.
pub const TICKETS: &str = "/run/godwit-pods";

/// The annotation with [`Ticket::pid_file`], which only this module sets.
pub(crate) const PID_ANNOTATION: &str = "org.godwit.pid-file";

const TICKET: &str = "ticket.json";
const SYSCTLS: &str = "sysctls.json";
const CREATED: &str = "created";
const STARTED: &str = "started";

/// How long to wait for a ticket: the kubelet may learn of a Pod before the site has the API server's answer.
const ISSUING: Duration = Duration::from_secs(3);

/// The site's permission for one Pod.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ticket {
    /// The name of the container in the Pod.
    pub container: String,
    /// The Pod's address in the mesh.
    pub address: Ipv4Addr,
    /// The length of the mesh's prefix.
    pub prefix: u8,
    /// The host path of the container's mounted root file system.
    pub root: PathBuf,
    /// The mounts that replace containerd's at the same destinations.
    pub mounts: Vec<oci_spec::runtime::Mount>,
    /// The handoff directory, which becomes the value of [`ANNOTATION`].
    pub handoff: PathBuf,
    /// The file that gets the pid of a restored container when it runs.
    pub pid_file: PathBuf,
}

/// The further changes that a ticket makes to its container.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TicketOptions {
    /// The most processes and threads of the container, for which a Pod has no field.
    pub pids_limit: Option<u32>,
    /// The entries of `process.rlimits` that replace containerd's of the same type.
    pub rlimits: Vec<Value>,
    /// The variables and arguments that the Pod does not show.
    pub process: ProcessChanges,
}

/// The content of `ticket.json`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Issued {
    #[serde(flatten)]
    pub ticket: Ticket,
    #[serde(flatten)]
    options: TicketOptions,
}

/// The container that containerd has made for a ticket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Created {
    /// runc's state directory for the container, named by containerd's id.
    pub record: PathBuf,
    /// The bundle directory, which holds `config.json`.
    pub bundle: PathBuf,
}

/// The kind of container that a `create` call is for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The container that a ticket names.
    Ours,
    /// A Pod's sandbox or debug container, which is left to runc.
    Other,
    /// A container that Kubernetes does not manage.
    NoPod,
}

fn directory(tickets: &Path, uid: &str) -> io::Result<PathBuf> {
    let is_uid = !uid.is_empty() && uid.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    is_uid.then(|| tickets.join(uid)).ok_or_else(|| io::Error::other("the Pod has no valid uid"))
}

impl Ticket {
    /// Writes the ticket atomically, which admits the Pod with this uid.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn issue(&self, tickets: &Path, uid: &str) -> io::Result<()> {
        self.issue_with(TicketOptions::default(), tickets, uid)
    }

    /// As [`Self::issue`], with options.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn issue_with(&self, options: TicketOptions, tickets: &Path, uid: &str) -> io::Result<()> {
        let (directory, issued) = (directory(tickets, uid)?, Issued { ticket: self.clone(), options });
        std::os::unix::fs::DirBuilderExt::mode(fs::DirBuilder::new().recursive(true), 0o700).create(&directory)?;
        godwit_os::file::write(&directory.join(TICKET), serde_json::to_vec(&issued)?, WriteOptions::ATOMIC)
    }

    /// Withdraws a Pod's ticket, if it has one.
    pub fn withdraw(tickets: &Path, uid: &str) {
        drop(directory(tickets, uid).and_then(godwit_os::disk::remove_tree));
    }
}

impl Issued {
    pub(crate) fn of(tickets: &Path, uid: &str) -> io::Result<Self> {
        let (path, until) = (directory(tickets, uid)?.join(TICKET), Instant::now() + ISSUING);
        while !path.exists() {
            if Instant::now() > until {
                return Err(io::Error::other("this node's site has not asked for the Pod: apply a MobilePod instead"));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(serde_json::from_slice(&fs::read(path)?)?)
    }

    fn apply(&self, config: &mut Value) {
        let Self { ticket, options } = self;
        config["root"]["path"] = json!(ticket.root);
        config["annotations"][ANNOTATION] = json!(ticket.handoff);
        config["annotations"][PID_ANNOTATION] = json!(ticket.pid_file);
        options.process.apply(config);
        if let Some(most) = options.pids_limit {
            config["linux"]["resources"]["pids"] = json!({ "limit": most });
        }
        if !options.rlimits.is_empty() {
            let mut rlimits = config["process"]["rlimits"].as_array().cloned().unwrap_or_default();
            rlimits.retain(|limit| options.rlimits.iter().all(|ours| ours["type"] != limit["type"]));
            config["process"]["rlimits"] = [rlimits, options.rlimits.clone()].concat().into();
        }
        // Give the container its own IPC namespace, so that its System V objects migrate with it.
        for namespace in config["linux"]["namespaces"].as_array_mut().into_iter().flatten() {
            if namespace["type"] == "ipc" {
                *namespace = json!({ "type": "ipc" });
            }
        }
        let destination = |mount: &Value| PathBuf::from(mount["destination"].as_str().unwrap_or_default());
        let mut mounts = config["mounts"].as_array().cloned().unwrap_or_default();
        mounts.retain(|mount| ticket.mounts.iter().all(|ours| *ours.destination() != destination(mount)));
        mounts.extend(ticket.mounts.iter().map(|mount| json!(mount)));
        mounts.sort_by_key(|mount| destination(mount).components().count());
        config["mounts"] = mounts.into();
    }
}

impl Created {
    /// The container of a Pod, once containerd has called `start` for it.
    #[must_use]
    pub fn started(tickets: &Path, uid: &str) -> Option<Self> {
        Self::read(&directory(tickets, uid).ok()?.join(STARTED))
    }

    /// The container of a Pod, started or not.
    #[must_use]
    pub fn of(tickets: &Path, uid: &str) -> Option<Self> {
        Self::read(&directory(tickets, uid).ok()?.join(CREATED)).or_else(|| Self::started(tickets, uid))
    }

    fn read(path: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }
}

/// Checks a `create` against the Pod's ticket, and rewrites the bundle of the ticket's container.
pub(crate) fn admit(tickets: &Path, args: &CreateArgs) -> io::Result<Subject> {
    // Edit the configuration as untyped JSON, which keeps the fields that `oci-spec` does not know.
    let path = args.bundle.join("config.json");
    let mut config: Value =
        fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default();
    let annotation =
        |name: &str| config["annotations"][format!("io.kubernetes.cri.{name}")].as_str().map(str::to_owned);
    let Some(kind) = annotation("container-type") else { return Ok(Subject::NoPod) };
    let uid = annotation("sandbox-uid").unwrap_or_default();
    let issued = Issued::of(tickets, &uid)?;
    let directory = directory(tickets, &uid)?;
    if kind == "sandbox" {
        fs::write(directory.join(SYSCTLS), config["linux"]["sysctl"].to_string())?;
    }
    if kind != "container" || annotation("container-name").as_ref() != Some(&issued.ticket.container) {
        return Ok(Subject::Other);
    }
    if directory.join(CREATED).exists() || directory.join(STARTED).exists() {
        return Err(io::Error::other("the container was created before, and only its site starts it again"));
    }
    let created = Created { record: args.root.join(&args.id), bundle: args.bundle.clone() };
    File::create_new(directory.join(CREATED))?.write_all(&serde_json::to_vec(&created)?)?;
    issued.apply(&mut config);
    crate::devices::omit_mounting_hooks(&mut config);
    config["linux"]["sysctl"] = sysctls(&directory).into();
    fs::write(path, config.to_string())?;
    crate::member::apply(&args.bundle, &issued.ticket.handoff)?;
    Ok(Subject::Ours)
}

/// The kernel parameters of the sandbox's namespaces, for the container's own IPC namespace and for its group's network.
fn sysctls(directory: &Path) -> serde_json::Map<String, Value> {
    let noted = fs::read(directory.join(SYSCTLS)).ok().and_then(|json| serde_json::from_slice(&json).ok());
    let mut all: serde_json::Map<String, Value> = noted.unwrap_or_default();
    if Path::new(crate::cni::MPTCP).exists() {
        all.insert("net.mptcp.enabled".into(), "0".into());
    }
    all
}

/// Marks a ticket's container as started; returns `false` for any other container. Fails if the ticket has been withdrawn.
pub(crate) fn start(tickets: &Path, record: &Path) -> io::Result<bool> {
    let mut directories = fs::read_dir(tickets).into_iter().flatten().flatten().map(|entry| entry.path());
    if let Some(directory) =
        directories.find(|it| Created::read(&it.join(CREATED)).is_some_and(|it| it.record == record))
    {
        return fs::rename(directory.join(CREATED), directory.join(STARTED)).map(|()| true);
    }
    // runc keeps a container's annotations as its labels.
    if fs::read_to_string(record.join("state.json")).is_ok_and(|state| state.contains(&format!("\"{PID_ANNOTATION}=")))
    {
        return Err(io::Error::other("the site has withdrawn the Pod"));
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UID: &str = "0a-1b";

    fn create(root: &Path, id: &str, kind: &str, uid: &str) -> (io::Result<Subject>, Value) {
        let bundle = root.join(id);
        let annotations = json!({
            "io.kubernetes.cri.container-type": kind, "io.kubernetes.cri.container-name": "main",
            "io.kubernetes.cri.sandbox-uid": uid, ANNOTATION: "/chosen/by/the/pod",
        });
        let mounts = json!([{ "destination": "/data/secret" }, { "destination": "/data", "source": "/kubelet" }]);
        let config = json!({ "root": { "path": "rootfs" }, "annotations": annotations, "mounts": mounts });
        fs::create_dir(&bundle).and_then(|()| fs::write(bundle.join("config.json"), config.to_string())).unwrap();
        let (globals, pid_file) = (Vec::new(), PathBuf::new());
        let args =
            CreateArgs { globals, root: root.into(), log: None, bundle: bundle.clone(), pid_file, id: id.into() };
        (
            admit(&root.join("tickets"), &args),
            serde_json::from_slice(&fs::read(bundle.join("config.json")).unwrap()).unwrap(),
        )
    }

    #[test]
    fn a_ticket_allows_one_container_once_and_decides_its_paths() {
        let dir = tempfile::tempdir().unwrap();
        let (root, tickets) = (dir.path(), dir.path().join("tickets"));
        let ticket = json!({
            "container": "main", "address": "10.77.0.5", "prefix": 16, "root": "/site/rootfs", "handoff": "/site/handoff",
            "pid_file": "/site/pid", "mounts": [{ "destination": "/data", "source": "/site/data" }],
            "pids_limit": 64, "rlimits": [{ "type": "RLIMIT_RTPRIO", "soft": 0, "hard": 0 }],
        });
        let Issued { ticket, options } = serde_json::from_value(ticket).unwrap();
        ticket.issue_with(options, &tickets, UID).unwrap();
        assert_eq!(create(root, "sandbox", "sandbox", UID).0.unwrap(), Subject::Other);
        assert!(!start(&tickets, &root.join("sandbox")).unwrap());

        let (subject, config) = create(root, "first", "container", UID);
        assert_eq!(subject.unwrap(), Subject::Ours);
        assert_eq!(
            (&config["root"]["path"], &config["annotations"][ANNOTATION]),
            (&json!("/site/rootfs"), &json!("/site/handoff"))
        );
        assert_eq!(
            config["mounts"],
            json!([{ "destination": "/data", "source": "/site/data" }, { "destination": "/data/secret" }])
        );
        assert_eq!(config["linux"]["resources"]["pids"]["limit"], 64);
        assert_eq!(config["process"]["rlimits"][0]["type"], "RLIMIT_RTPRIO");
        assert!(create(root, "second", "container", UID).0.is_err());
        assert!(start(&tickets, &root.join("first")).unwrap() && Created::started(&tickets, UID).is_some());
        assert!(create(root, "third", "container", UID).0.is_err());

        assert!(create(root, "outside", "container", "../tickets/0a-1b").0.is_err());
        assert!(create(root, "stranger", "sandbox", "2c").0.unwrap_err().to_string().contains("MobilePod"));
    }
}
