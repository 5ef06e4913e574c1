//! The arguments of requests for a restoration and for a copy of files.

use godwit_protocol::operator::TenantName;
use godwit_protocol::{ContainerId, SiteId};

pub use super::revision::RevisionDraft;
use super::view::Deploy;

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
