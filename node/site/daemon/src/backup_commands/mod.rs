//! The commands about backups that take several steps: a backup at its container's or volume's site, a restore, and a verification.
//!
//! [`crate::backups`] has the stores and their format.

mod caller;
mod project;
mod restore;
mod restore_checks;
mod restore_plan;
mod verify;
mod volume_backup;
mod volume_plan;
mod volume_restore;

use std::sync::Arc;

use crate::backups::Backups;
use crate::context::SiteContext;
use crate::deployments::Deployments;
use crate::failover::Protector;
use crate::fleets::Fleets;
use crate::lifecycle::Lifecycle;
use crate::loop_core::LoopHandle;
use crate::reads::Reads;
use crate::remote::Remote;
use crate::volumes::Volumes;

/// The handle of the commands about backups.
pub(super) struct BackupCommands {
    pub context: Arc<SiteContext>,
    pub event_loop: LoopHandle,
    pub remote: Arc<Remote>,
    pub lifecycle: Lifecycle,
    pub protector: Arc<Protector>,
    pub backups: Arc<Backups>,
    pub volumes: Arc<Volumes>,
    pub reads: Reads,
    pub gateway: godwit_access::gateway::Gateway,
    pub deployments: Arc<Deployments>,
    pub fleets: Arc<Fleets>,
}
