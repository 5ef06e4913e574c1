//! Executes operations at this site, and runs the caller's side of commands that stream or take several steps.
//!
//! ```text
//! route ─► Operation ─► remote ─► authority (for another site) ─► execute ─► a feature's handle ─► event loop, engine
//! ```
//!
//! Each command runs in a task of its own, which ends when its caller disconnects.

mod action_log;
mod authority;
mod client_tokens;
mod clients;
mod copy;
mod docker_projects;
mod docker_volumes;
mod exec;
mod execute;
mod hosting;
mod images;
mod inherited;
mod inspect;
mod lines;
mod logs;
mod moving;
mod provider;
mod rates;
#[cfg(test)]
mod released_wire;
mod set_aside;
mod trust;

use std::sync::Arc;

pub(super) use exec::ExecSessions;
use godwit_daemon_core::backups::Backups;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::failover::Protector;
use godwit_daemon_core::lifecycle::Lifecycle;
use godwit_daemon_core::loop_core::LoopHandle;
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::volumes::Volumes;

use super::backup_commands::BackupCommands;
use super::deployments::Deployments;
use super::fleets::Fleets;
use super::reads::Reads;
use super::reboot::Reboots;
use super::revisions::Revisions;
use super::services::Services;

/// The handles to which commands are dispatched, and the state of the commands that have no feature of their own.
pub(super) struct Commands {
    pub context: Arc<SiteContext>,
    pub event_loop: LoopHandle<ExecSessions>,
    pub remote: Arc<Remote>,
    pub lifecycle: Lifecycle,
    pub protector: Arc<Protector>,
    pub backups: Arc<Backups>,
    pub services: Arc<Services>,
    pub volumes: Arc<Volumes>,
    pub reads: Reads,
    /// Held while an identity provider is put in force.
    pub adopting: tokio::sync::Mutex<()>,
    pub users: godwit_api::users::Users,
    pub rates: parking_lot::Mutex<rates::Rates>,
    /// The earliest time for the next head of the log of actions. Held while one is appended.
    pub next_head: tokio::sync::Mutex<tokio::time::Instant>,
    /// Held while the file of enrolment tokens changes.
    pub tokens: Arc<parking_lot::Mutex<()>>,
    pub gateway: godwit_access::gateway::Gateway,
    pub deployments: Arc<Deployments>,
    pub revisions: Arc<Revisions>,
    pub fleets: Arc<Fleets>,
    pub backup_commands: Arc<BackupCommands>,
    pub reboots: Arc<Reboots>,
    /// Serialises changes of clients and of constraints. Their records replace a container's whole list, so concurrent
    /// updates would undo each other.
    pub binding: tokio::sync::Mutex<()>,
}
