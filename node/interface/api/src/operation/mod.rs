//! The operations on a container or a site. A route builds one, and the daemon executes it or forwards it to the site concerned.
//!
//! An operation travels between sites as JSON, so the names of its variants and fields are a released format. Those of
//! [`Scope::Local`] have no JSON form: the user's own site executes them.

mod backup_book;
pub mod cursor;
mod fleet;
mod images;
mod local;
pub mod revision;
mod set_aside;

pub use backup_book::BackupBook;
pub use backup_book::{BackupRecord, StoreCheck};
pub use cursor::Cursor;
pub use fleet::FleetQuestion;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::operator::TenantName;
use godwit_protocol::profile::ProfileName;
use godwit_protocol::record::volume::VolumeEntry;
use godwit_protocol::{ClientId, ContainerId, Hash, ImageId, Millis, ProfileId, SiteId};
pub use images::{ImageAction, ImageSites};
pub use local::Local;
pub use revision::RevisionOrder;
use serde::{Deserialize, Serialize};
pub use set_aside::SetAsideAction;

use super::application::StagedBackup;
use super::error::{ApiProblem, Kind};
use super::tenancy::Tenancy;
use super::view::{
    ConstraintsView, CreateBackup, Deploy, Exec, FileAction, OnSiteLoss, RestoreBackup, Revise, Rollback,
};

/// The site that executes an operation.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// The container's owner.
    Container(ContainerId),
    Site(SiteId),
    ThisSite,
}

/// The action that a command requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// Start the container.
    Start,
    /// Stop the container.
    Stop,
    /// Remove the container.
    Remove {
        /// Whether to remove a running container too.
        force: bool,
    },
    /// Offer the container. The answer is the offer's id.
    Migrate {
        /// The preferred target.
        prefer: Option<SiteId>,
        /// Whether it moves in spite of losses.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Change the container's clients.
    Bind {
        /// Clients to bind.
        add: List<ClientId, 16>,
        /// Clients to unbind.
        remove: List<ClientId, 16>,
    },
    /// Report the container's CPU and memory use.
    Stats,
    /// Send the container's log without following it.
    Logs {
        /// The number of lines to send from the end of the log; all if absent.
        tail: Option<u32>,
    },
    /// Send the container's log until the container exits or moves.
    Follow {
        /// The number of lines from the end of the log to begin with. Ignored if `after` is given.
        tail: Option<u32>,
        /// The site from which the follower last read, and its position in that log.
        after: Option<(SiteId, Cursor)>,
    },
    /// Run a command in the container.
    Exec(Box<Exec>),
    /// Deploy a container. The answer is its id.
    Deploy {
        /// The deployment request.
        deploy: Box<Deploy>,
        /// The sender's image of that name, if it has one, and the sender's architecture.
        image: Option<(ImageId, Text<32>)>,
    },
    /// Drain the site. The answer lists the containers that are left.
    Drain {
        /// Whether to begin or to end the drain.
        on: bool,
    },
    /// As [`Self::Drain`], with a deadline.
    DrainBy(super::view::DrainDeadline),
    /// Send the report of the site's drain.
    DrainReport,
    /// Send a container's resource use over the last hour.
    Usage(ContainerId),
    /// Find or pull an image. The answer is its id.
    Resolve(Text<255>),
    /// Serve a request for a service.
    Serve(Serve),
    /// Say whether the container can move now.
    Check {
        /// Whether to list the container's kernel state too.
        inventory: bool,
    },
    /// Send the container's specification.
    Inspect,
    /// List the names of the volumes that removed containers have left.
    Volumes(VolumeScope),
    /// List the removed containers whose settings wait with their volumes.
    Predecessors(VolumeScope),
    /// Delete a volume that a removed container has left.
    RemoveVolume(VolumeScope, String),
    /// Send a volume that no container uses to this site.
    MoveVolume(VolumeScope, String, SiteId),
    /// Note that a volume which the sender has yielded was left at this time by a client that is no longer enrolled.
    ExpireVolume(VolumeEntry, ClientId, godwit_protocol::Time),
    /// Pull a volume that the sender has yielded to the addressee.
    FetchVolume {
        /// The sender's entry in the ledger.
        entry: VolumeEntry,
        /// The tenant whose disk limit it counts for.
        tenant: Option<TenantName>,
        /// The size of its data.
        bytes: u64,
    },
    /// List the volumes of all tenants that the site keeps without a container.
    RemainingVolumes,
    /// Change the container's protection. An absent field stays as it is.
    Protect {
        /// The action to take when the container's site is lost.
        on_site_loss: Option<OnSiteLoss>,
        /// The time between two checkpoints.
        every: Option<Millis>,
    },
    /// Say whether the site would admit a deployment.
    Admit(Box<Deploy>),
    /// Send the newest rules that each vehicle supports, for those that the site has heard since its start.
    VehicleRules,
    /// Send the site's mandate, if it has one.
    Mandate,
    /// Copy files into or out of the container, or this named volume of it.
    Copy(Option<String>, FileAction),
    /// Copy files into or out of a volume that no container uses.
    CopyKept(VolumeScope, String, FileAction),
    /// List or remove the site's images, as a user of this tenant may.
    Images(Option<TenantName>, ImageAction),
    /// Measure what takes the site's disk.
    DiskUse,
    /// List, send or delete the site's set-aside data.
    SetAside(SetAsideAction),
    /// Send the serving site, position and signals of one of the container's clients.
    Vehicle(ClientId),
    /// Stop the container if it runs, and start it.
    Restart,
    /// Puts the container to sleep with its group.
    Sleep,
    /// Wakes the container with its group.
    Wake,
    /// Check or make the container's next revision.
    Revise(Box<RevisionOrder>),
    /// Roll back the update that is under way.
    CancelUpdate,
    /// Send the whole specification of a container's present revision, or of this one, to a site that may revise it.
    Specification(ContainerId, Option<u32>),
    /// Serve the image of an earlier revision to a container's owner.
    LendImage(ContainerId, ImageId),
    /// Send the time of the build of an image that a container or a fleet of the site runs.
    ImageBuilt(ImageId),
    /// Send the state of the container's Pod.
    PodReport,
    /// Begin to stop the container's Pod for good, and send its state.
    TerminatePod {
        /// The seconds until its containers are killed; the template's if absent.
        grace_s: Option<u32>,
    },
    /// As [`Self::Logs`] or [`Self::Follow`], with each line's time and a space before it.
    TimedLogs {
        /// Whether the log is followed.
        follow: bool,
        /// As in [`Self::Follow`].
        tail: Option<u32>,
        /// As in [`Self::Follow`].
        after: Option<(SiteId, Cursor)>,
    },
    /// Back the container's group up into a store.
    CreateBackup(CreateBackup),
    /// Restore a backup from a store, as a user of this tenant may.
    RestoreBackup(Option<TenantName>, Box<RestoreBackup>),
    /// Take over stores and results of backups, and then try to open the store with this name. The addressee checks that both
    /// sites command for one operator.
    ShareBackups(BackupBook, Option<String>),
    /// Offer the container to one site alone.
    MigrateTo {
        /// The only target.
        site: SiteId,
        /// Whether it moves in spite of losses.
        force: bool,
    },
    /// Describe the volume that the site's Docker has under this name.
    DockerVolume(String),
    /// Offer the container as files: it is stopped here, and started at its target.
    MigrateRestarting {
        /// The preferred target.
        prefer: Option<SiteId>,
        /// The only target.
        to: Option<SiteId>,
    },
    /// Report the progress of the container's move.
    Transfer,
    /// List a job's runs.
    Runs,
    /// Answer another site about fleets.
    Fleet(FleetQuestion),
    /// Back one volume up into the store with this name.
    BackUpVolume(VolumeScope, String, Option<String>),
    /// Apply a patch to the container's present revision, sign the result, and order it with [`Self::Revise`].
    #[serde(skip)]
    Update(Box<Revise>, Local<Tenancy>),
    /// As [`Self::Update`], with an earlier revision as the result.
    #[serde(skip)]
    RollBack(Rollback, Local<Tenancy>),
    /// Replace the given fields of the container's constraints. Its owner need not be reachable.
    #[serde(skip)]
    Constrain(Box<ConstraintsView>),
    /// Take a backup of the container. The answer is a file.
    #[serde(skip)]
    BackUp {
        /// Whether to save the files without the processes.
        files_only: bool,
    },
    /// Create a container from a backup. The answer is its view.
    #[serde(skip)]
    Restore {
        /// The backup.
        backup: Local<StagedBackup>,
        /// Whether to start from the files, without the saved processes.
        files_only: bool,
    },
}

/// The volumes of one tenant of the sender's realm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeScope {
    /// The tenant.
    pub tenant: Option<TenantName>,
    /// The tenant's name scope, which the addressee checks against the sender's mandate.
    pub scope: Hash,
}

/// The sites that may ask for an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The container's home, the home's operator, and the addressee's operators.
    Container,
    /// The addressee's operators.
    Site,
    /// Every member.
    Member,
    /// Only the executing site. The operation is never sent to another.
    Local,
}

impl Operation {
    /// The operation's name for the log, and the sites that may request it.
    #[must_use]
    pub const fn scope(&self) -> (&'static str, Scope) {
        match self {
            Self::Start => ("start", Scope::Container),
            Self::Stop | Self::TerminatePod { .. } => ("stop", Scope::Container),
            Self::PodReport => ("read a Pod's state", Scope::Container),
            Self::Remove { .. } => ("rm", Scope::Container),
            Self::Migrate { .. } | Self::MigrateTo { .. } | Self::MigrateRestarting { .. } => {
                ("migrate", Scope::Container)
            }
            Self::Bind { .. } | Self::Protect { .. } | Self::Revise(_) => ("update", Scope::Container),
            Self::Sleep => ("sleep", Scope::Container),
            Self::Wake => ("wake", Scope::Container),
            Self::Restart => ("restart", Scope::Container),
            Self::CancelUpdate => ("rollback", Scope::Container),
            Self::Specification(..) => ("read a revision", Scope::Member),
            Self::LendImage(..) => ("fetch a revision's image", Scope::Member),
            Self::ImageBuilt(_) => ("ask for an image's age", Scope::Member),
            Self::Vehicle(_) => ("vehicle", Scope::Container),
            Self::Stats => ("stats", Scope::Container),
            Self::Runs => ("list the runs of a job", Scope::Container),
            Self::Transfer => ("show the progress of a move", Scope::Container),
            Self::Logs { .. } | Self::Follow { .. } | Self::TimedLogs { .. } => ("logs", Scope::Container),
            Self::Exec(_) => ("exec", Scope::Container),
            Self::Deploy { .. } => ("deploy", Scope::Site),
            Self::Admit(_) => ("check a deployment", Scope::Site),
            Self::DockerVolume(_) => ("find a Docker volume", Scope::Site),
            Self::Fleet(_) => ("ask about a fleet", Scope::Member),
            Self::VehicleRules => ("ask for the vehicles' versions", Scope::Member),
            Self::Mandate => ("mandate", Scope::Member),
            Self::Drain { .. } | Self::DrainBy(_) => ("drain", Scope::Site),
            Self::DrainReport => ("read the report of a drain", Scope::Site),
            Self::Usage(_) => ("usage", Scope::Member),
            Self::Resolve(_) => ("pull", Scope::Site),
            Self::Images(_, ImageAction::List) => ("image list", Scope::Site),
            Self::Images(..) => ("image rm", Scope::Site),
            Self::DiskUse => ("df", Scope::Site),
            Self::SetAside(_) => ("aside", Scope::Member),
            Self::Serve(_) => ("serve", Scope::Member),
            Self::Check { .. } => ("check", Scope::Container),
            Self::Copy(..) => ("cp", Scope::Container),
            Self::CopyKept(.., action) => ("cp", if action.is_read() { Scope::Member } else { Scope::Site }),
            Self::Inspect => ("inspect", Scope::Container),
            Self::Volumes(_) | Self::Predecessors(_) => ("volume list", Scope::Member),
            Self::MoveVolume(..) | Self::ExpireVolume(..) | Self::FetchVolume { .. } => ("volume move", Scope::Member),
            Self::RemainingVolumes => ("volume list", Scope::Site),
            Self::RemoveVolume(..) => ("volume rm", Scope::Member),
            Self::Update(..) | Self::Constrain(_) => ("update", Scope::Local),
            Self::RollBack(..) => ("rollback", Scope::Local),
            Self::BackUp { .. } => ("checkpoint", Scope::Local),
            Self::Restore { .. } => ("restore", Scope::Local),
            Self::CreateBackup(_) => ("backup create", Scope::Container),
            Self::BackUpVolume(..) => ("backup create", Scope::Member),
            Self::RestoreBackup(..) => ("backup restore", Scope::Site),
            Self::ShareBackups(..) => ("share backup stores", Scope::Member),
        }
    }
}

/// A request for a service, which one site passes to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serve {
    /// The service's profile.
    pub profile: ProfileId,
    /// The workload's name; the profile's first workload if absent.
    pub workload: Option<ProfileName>,
    /// The request's deadline.
    pub deadline: Millis,
    /// The round trip between the two sites.
    pub round_trip: Millis,
    /// The costliest action that the addressee may take to serve the request.
    pub intent: Intent,
}

/// The costliest action that a site may take to serve a request. The site takes a cheaper one if that suffices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Intent {
    /// Use a running container.
    Reuse,
    /// Start a container.
    Start,
    /// Move this container away to make room, and start a new one.
    Displace(ContainerId),
}

/// The problem of an answer that has the wrong type for its operation.
pub fn unexpected() -> ApiProblem {
    ApiProblem::new(Kind::Failed, "the other site's answer does not fit the command")
        .remedy("compare the two sites' versions in `godwit sites`")
}
