//! The runtime's errors: the operation, the container, the cause, and a remedy.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use godwit_layer::{LayerError, SessionError};
use godwit_protocol::{Address, ContainerId, ImageId};

use super::spec::BadSpec;

/// An operation that failed. Its text includes the cause's; [`std::error::Error::source`] goes on from there.
#[derive(Debug)]
pub struct Error {
    /// Which operation, as a verb.
    pub operation: &'static str,
    /// On which container, if it was about one.
    pub container: Option<ContainerId>,
    /// Why.
    pub cause: ErrorKind,
}

/// Why an operation failed.
#[derive(Debug, thiserror::Error)]
pub enum ErrorKind {
    #[error("the container engine returned an error: {0}")]
    Engine(#[source] bollard::errors::Error),
    #[error("cannot reach the container engine at {}", .0.display())]
    Unreachable(PathBuf, #[source] bollard::errors::Error),
    #[error("timed out after {:.1} s; the outcome is unknown", .0.as_secs_f64())]
    Deadline(Duration),
    #[error("the engine has no such container")]
    Absent,
    #[error("the container is not running")]
    NotRunning,
    #[error("the container is running")]
    StillRunning,
    #[error("the container already ran here, and exited with code {code}")]
    AlreadyRan { code: i64 },
    #[error("the container was frozen for a handoff and may run elsewhere: starting it would create a second copy")]
    Frozen,
    #[error("the container already exists here, with a different specification")]
    Occupied,
    /// Not produced any more: see [`Self::Obstacle`].
    #[error("SQLite would not write to {} after a migration: the application must close it between writes", .0.display())]
    Database(PathBuf),
    #[error("{0}")]
    Obstacle(Box<godwit_checkpoint::inventory::Obstacle>),
    #[error("cannot {0}")]
    Repair(godwit_checkpoint::inventory::Error),
    #[error("CRIU failed: {reason}")]
    Criu { reason: String },
    #[error("the container was frozen, and its state was lost: {reason}")]
    StateLost { reason: String },
    #[error("the image {0} is not on this site")]
    ImageAbsent(String),
    #[error("cannot pull the image {reference}: {reason}")]
    Pull { reference: String, reason: String },
    #[error("the data does not match image {expected}: {why}")]
    WrongImage { expected: ImageId, why: String },
    #[error("{} is not an archive of one image: {why}", path.display())]
    Archive { path: PathBuf, why: String },
    #[error("invalid container specification: {0}")]
    Spec(#[from] BadSpec),
    #[error("the address {0} is already used on this engine")]
    AddressTaken(Address),
    #[error("port {0} is already used on this site")]
    PortTaken(u16),
    #[error("port {0} is already used on this site, by {1}")]
    PortHeld(u16, String),
    #[error("{needed} bytes are needed on {}, {free} are free", path.display())]
    DiskFull { path: PathBuf, needed: u64, free: u64 },
    #[error("file sync failed: {0}")]
    Layer(#[from] LayerError),
    #[error("file sync failed: {0}")]
    Session(#[from] SessionError),
    #[error("file sync failed: {0}")]
    Files(String),
    #[error("cannot import the container's earlier log into the engine: {0}")]
    Log(#[source] std::io::Error),
    #[error("{what} {}: {source}", path.display())]
    Io { what: &'static str, path: PathBuf, source: std::io::Error },
    #[error("the checkpoint in {} is incomplete", .0.display())]
    Incomplete(PathBuf),
    #[error("not supported: {0}")]
    Unsupported(String),
    #[error("cannot set the route to {address}: {reason}")]
    Route { address: Address, reason: String },
    #[error("cannot configure the container network: {0}")]
    Network(String),
    #[error("godwit's OCI runtime failed: {reason}")]
    Runtime { reason: String },
    #[error("{program}: {reason}")]
    Program { program: &'static str, reason: String },
    #[error("checkpoint failed: {0}")]
    Checkpoint(#[from] godwit_checkpoint::criu::Error),
    #[error("pre-copy failed: {0}")]
    Ahead(#[from] godwit_checkpoint::precopy::Error),
    #[error("page prefetch failed: {0}")]
    Along(#[from] godwit_checkpoint::pages::prefetch::PrefetchError),
    #[error("post-copy failed: {0}")]
    Pages(String, #[source] Option<godwit_checkpoint::pages::ServiceError>),
    #[error(
        "the container was killed because its missing pages could not be fetched: its work since the restore is lost"
    )]
    PagesLost,
    #[error("a worker task failed: {0}")]
    Worker(#[from] tokio::task::JoinError),
    #[error("{0}")]
    Pack(#[source] std::io::Error),
    #[error("the container is protected, and this site has no lease for it")]
    NoLease,
    #[error("its command does not start: {0}")]
    Command(String),
    /// The site lacks a device, room on it, or its driver.
    #[error("{0}")]
    Device(String),
}

impl ErrorKind {
    pub(super) fn io(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { what, path, source }
    }

    /// Whether the engine may have done what it was asked for all the same: it did not answer. Asked again, it tells.
    #[must_use]
    pub const fn is_unclear(&self) -> bool {
        match self {
            Self::Deadline(_) | Self::Unreachable(..) => true,
            Self::Engine(error) => !matches!(error, bollard::errors::Error::DockerResponseServerError { .. }),
            _ => false,
        }
    }

    /// Whether the engine has lost or refused something, as during a prune, so that another attempt may succeed.
    pub(crate) const fn is_interference(&self) -> bool {
        use ErrorKind::{Absent, Engine, ImageAbsent, WrongImage};
        matches!(self, Absent | ImageAbsent(_) | WrongImage { .. } | Engine(_)) && !self.is_unclear()
    }

    /// Whether the site lacked memory for the operation.
    pub fn is_out_of_memory(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == std::io::ErrorKind::OutOfMemory)
    }

    /// What an operator can do about it, where there is something.
    #[must_use]
    pub fn remedy(&self) -> Option<&'static str> {
        Some(match self {
            Self::Unreachable(..) => {
                "start the engine (systemctl start docker), or set its socket in the configuration"
            }
            Self::Criu { .. } => "godwit doctor checks CRIU; a container that CRIU cannot dump stays on its site",
            Self::ImageAbsent(_) => {
                "load the image on this site (godwit load), or, with Docker, name an image from a registry"
            }
            Self::Archive { .. } => {
                "create it with `docker save NAME` or `skopeo copy docker://NAME docker-archive:FILE`"
            }
            Self::Device(_) => {
                "`godwit sites` lists the devices of all sites, and `godwit doctor` says what a host lacks"
            }
            Self::Program { .. } => "godwit doctor checks what this engine needs",
            Self::Pull { .. } => {
                "check the reference and the site's access to the registry; if it requires a login, run `docker login` \
                 as root at that site, or load the image from an archive (godwit load)"
            }
            Self::Deadline(_) => "on a slow machine, raise the setting `deadline_scale`",
            Self::PortTaken(_) => {
                "free the port, or publish a different one; `ss -tulnp` names the program that has it"
            }
            Self::PortHeld(..) => {
                "publish a different port, or remove the container that has it; a stopped container keeps its ports, and \
                 `godwit ps` shows where each port answers"
            }
            Self::AddressTaken(_) | Self::Occupied => {
                "godwit ps lists this site's containers; remove the conflicting one"
            }
            Self::NoLease => "the site must reach more than two thirds of the validators: `godwit health`",
            Self::Frozen => "wait until its handoff has completed or was aborted",
            Self::StateLost { .. } => "its memory is lost; `godwit start NAME` restarts it",
            Self::DiskFull { .. } | Self::Log(_) => {
                "free space (godwit image prune; with Docker also docker builder prune), or use a larger disk for the \
                 engine and godwit"
            }
            Self::Network(_) => "godwit doctor checks the network; it needs root, iptables and ip_forward",
            Self::Route { .. } => "godwit doctor checks the network; godwit needs CAP_NET_ADMIN",
            _ => return None,
        })
    }
}

impl From<godwit_checkpoint::pages::ServiceError> for ErrorKind {
    fn from(error: godwit_checkpoint::pages::ServiceError) -> Self {
        Self::Pages(godwit_options::error::chain(&error), Some(error))
    }
}

impl From<godwit_checkpoint::inventory::Obstacle> for ErrorKind {
    fn from(obstacle: godwit_checkpoint::inventory::Obstacle) -> Self {
        Self::Obstacle(Box::new(obstacle))
    }
}

impl From<godwit_dataplane::Error> for ErrorKind {
    fn from(error: godwit_dataplane::Error) -> Self {
        use godwit_dataplane::Error;
        match error {
            Error::Network(reason) => Self::Network(reason),
            Error::Route { address, reason } => Self::Route { address, reason },
            Error::PortTaken(port) => Self::PortTaken(port),
            Error::Unsupported(what) => Self::Unsupported(what),
            Error::Program { program, reason } => Self::Program { program, reason },
            Error::Deadline(deadline) => Self::Deadline(deadline),
            Error::Io { what, path, source } => Self::Io { what, path, source },
            Error::Worker(error) => Self::Worker(error),
        }
    }
}

impl From<godwit_kube::Error> for ErrorKind {
    fn from(error: godwit_kube::Error) -> Self {
        Self::Program { program: "Kubernetes", reason: error.to_string() }
    }
}

impl From<bollard::errors::Error> for ErrorKind {
    fn from(error: bollard::errors::Error) -> Self {
        match error {
            bollard::errors::Error::DockerResponseServerError { status_code: 404, ref message }
                if message.starts_with("No such container") =>
            {
                Self::Absent
            }
            error => Self::Engine(error),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.container {
            Some(container) => write!(f, "{} container {}: {}", self.operation, container.short(), self.cause),
            None => write!(f, "{}: {}", self.operation, self.cause),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.cause.source()
    }
}
