//! A container's lifecycle at its owner, outside handoffs: deployment, start, stop, supervision and removal.

pub mod admission;
pub mod adoption;
pub mod autostart;
mod boot_order;
mod claiming;
pub mod clashes;
mod deploy;
pub mod drain;
mod ending_book;
mod endings;
pub mod group;
pub(crate) mod health_check;
pub mod held_volumes;
pub mod jobs;
mod launch;
pub mod left_volumes;
mod migrate;
mod observe;
mod operate;
pub mod pod;
mod reconcile;
pub mod resources;
mod resume_restored;
mod retired;
pub mod sleep;
pub mod supervisor;
pub mod updates;
mod variants;

use std::sync::Arc;

pub use deploy::{Origin, first_attributes};
use endings::Endings;
use godwit_config::storage::layout::{ENGINE, REMOVALS};
use godwit_config::storage::markers::Markers;
use godwit_containers::containers::sweep_kept_volumes;
pub use migrate::{Destination, Loss};
use observe::Observations;
use reconcile::Unsettled;
use supervisor::Supervisor;

use super::context::SiteContext;
use super::failover::{ProtectionReport, Protector, StaysStopped};
use super::loop_core::{LoopCore, LoopHandle};
use super::remote::Remote;
use crate::activity::{Activity, Holder};

/// The lifecycle's part of the event loop's state.
pub struct LifecycleHost {
    pub handle: Lifecycle,
    pub observed: Observations,
    pub endings: Endings,
    pub supervisor: Supervisor,
    boot_order: boot_order::BootOrder,
    pub updates: updates::Updates,
    /// The containers that are being stopped because the ledger has refused their pending changes.
    stopping: std::collections::BTreeSet<godwit_protocol::ContainerId>,
    /// The failover's part of this site's report, as of the last [`Self::report`].
    protection: ProtectionReport,
}

/// The lifecycle's handle, by which commands and other features act on local containers.
#[derive(Clone)]
pub struct Lifecycle {
    pub context: Arc<SiteContext>,
    pub event_loop: LoopHandle<LifecycleHost>,
    pub protector: Arc<Protector>,
    remote: Arc<Remote>,
    volume_locks: held_volumes::VolumeLocks,
    failures: reconcile::LastFailures,
    pub reserved: sleep::Reserved,
    /// The task for which this handle makes its requests.
    pub holder: Option<Holder>,
}

impl LifecycleHost {
    pub fn new(handle: Lifecycle) -> Self {
        let (observed, supervisor, boot_order, updates, stopping, protection) = Default::default();
        Self {
            endings: Endings::open(&handle.context),
            handle,
            observed,
            supervisor,
            boot_order,
            updates,
            stopping,
            protection,
        }
    }

    /// Reconciles interrupted deployments and removals, and restarts containers after a reboot. Deployments and
    /// removals are refused until the site has recovered, so every marker is from an earlier process.
    pub fn wake(&mut self, core: &LoopCore) {
        self.resume_updates(core);
        self.handle.unsettled().begin();
        let (handle, engine) = (self.handle.clone(), core.context.config.data_dir.join(ENGINE));
        tokio::task::spawn_blocking(move || sweep_kept_volumes(&engine));
        tokio::spawn(async move { handle.finish_removals().await });
        let Lifecycle { protector, remote, .. } = self.handle.clone();
        Arc::clone(&protector).keep_owed();
        protector.follow_revisions(remote, updates::attributes::covers);
        self.handle.clone().forget_retired();
        self.handle.revive_all(core, self.endings.finished(core));
    }
}

impl Lifecycle {
    pub fn new(
        context: Arc<SiteContext>,
        event_loop: LoopHandle<LifecycleHost>,
        protector: Arc<Protector>,
        remote: Arc<Remote>,
    ) -> Self {
        let (volume_locks, failures, reserved) = Default::default();
        Self { context, event_loop, protector, remote, volume_locks, failures, reserved, holder: None }
    }

    fn unsettled(&self) -> Unsettled {
        let (runtime, event_loop) = (self.context.runtime.clone(), self.event_loop.clone());
        Unsettled {
            marks: self.context.unsettled(),
            removals: Markers(self.context.config.data_dir.join(REMOVALS)),
            failures: Arc::clone(&self.failures),
            claims: self.context.claims.clone(),
            runtime,
            event_loop,
        }
    }
}

/// Tells the failover whether an operator or the restart policy keeps an exited container stopped.
pub fn stays_stopped(event_loop: LoopHandle<LifecycleHost>) -> StaysStopped {
    Box::new(move |container, code| {
        let event_loop = event_loop.clone();
        let stays = move |host: &mut LifecycleHost, core: &mut LoopCore| {
            let is_revived =
                [Activity::Reboot, Activity::Revival, Activity::Update].iter().any(|it| core.has(&container, *it));
            core.has(&container, Activity::Stopped) || !is_revived && host.supervisor.gives_up(&container, code)
        };
        Box::pin(async move { event_loop.ask(stays).await == Ok(true) })
    })
}
