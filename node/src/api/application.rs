//! The requests about a container's specification, protection and backups, and about named volumes.

use std::fs::File;
use std::sync::Mutex;

use axum::body::Body;
use godwit_protocol::operator::TenantName;
use godwit_protocol::{ContainerId, Millis, SiteId};
use tokio::sync::mpsc;

use super::operation::{ImageAction, ImageSites};
use super::request::Reply;
pub use super::revision::{RevisionDraft, RevisionRequest};
use super::view::{
    CheckView, ContainerView, Deploy, ExecInput, ExecOutput, FileAction, LogItem, OnSiteLoss, SpecView,
    StoredImageList, VolumeList,
};

/// A backup that a site has received and checked.
#[derive(Debug)]
pub struct StagedBackup {
    /// The container to create from it.
    pub deploy: Deploy,
    /// Its store, which is removed with this value.
    pub directory: tempfile::TempDir,
}

/// The container or volume whose files are copied.
#[derive(Debug)]
#[non_exhaustive]
pub enum CopyTarget {
    /// A container.
    Container(ContainerId),
    /// A named volume.
    Volume {
        /// Its name.
        name: String,
        /// Its tenant.
        tenant: Option<TenantName>,
        /// The site that keeps it while no container uses it; this one if absent.
        site: Option<SiteId>,
    },
}

/// One such request.
#[derive(Debug)]
pub enum ApplicationRequest {
    /// Whether a container can move now, and whether its inventory is wanted too.
    Check(ContainerId, bool, Reply<CheckView>),
    /// How a container is run.
    Inspect(ContainerId, Reply<SpecView>),
    /// Whether a deployment's site admits it, and has its image or can pull it. An empty image is not looked for.
    Vet(Box<Deploy>, Reply<()>),
    /// Change what happens to a container when its site is lost, or the time between its checkpoints.
    Protect(ContainerId, Option<OnSiteLoss>, Option<Millis>, Reply<()>),
    /// Take a backup of a local container, of its files only if that is set.
    BackUp(ContainerId, bool, Reply<File>),
    /// Receive a backup.
    StageBackup(Mutex<Body>, Reply<StagedBackup>),
    /// Create a container from a backup, from its files only if that is set.
    Restore(Box<StagedBackup>, bool, Reply<ContainerView>),
    /// The named volumes of a tenant.
    Volumes(Option<TenantName>, Reply<VolumeList>),
    /// Delete a tenant's volume that a site keeps.
    RemoveVolume(Option<TenantName>, SiteId, String, Reply<()>),
    /// Copy files, with the streams of an exec session.
    Copy(CopyTarget, FileAction, mpsc::Receiver<ExecInput>, Reply<mpsc::Receiver<ExecOutput>>),
    /// The site at which a deployment would start.
    FirstSite(Box<Deploy>, Reply<SiteId>),
    /// The log of a Pod's container, with each line's time and a space before it: so many last lines, followed if that is set.
    TimedLogs(ContainerId, Option<u32>, bool, Reply<mpsc::Receiver<LogItem>>),
    /// List or remove the images of sites.
    Images(ImageSites, ImageAction, Reply<StoredImageList>),
    /// A request about a container's revisions.
    Revision(ContainerId, RevisionRequest),
}
