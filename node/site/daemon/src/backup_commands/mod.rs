//! The commands about backups that take several steps: a backup at its container's or volume's site, a restore, and a verification.
//!
//! [`godwit_daemon_core::backups`] has the stores and their format.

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

use godwit_daemon_core::backups::Backups;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::failover::Protector;
use godwit_daemon_core::lifecycle::Lifecycle;
use godwit_daemon_core::loop_core::LoopHandle;
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::volumes::Volumes;

use crate::deployments::Deployments;
use crate::fleets::Fleets;
use crate::reads::Reads;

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
