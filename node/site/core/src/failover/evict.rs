//! Removes container copies and checkpoint stores that the ledger has made obsolete, and sets aside files that may be
//! the last copy.

use std::io;
use std::sync::Arc;

use godwit_config::storage::layout::{ENGINE, STANDBY};
use godwit_containers::containers::{UpdateOps, evicted_volume, set_aside_checkpoint, stage_volumes};
use godwit_containers::traits::ProtectionOps;
use godwit_containers::traits::{LifecycleOps, MigrationOps, StateOps};
use godwit_containers::tree_move::move_tree;
use godwit_containers::{Deploy, Error, ErrorKind, State as EngineState};
use godwit_ledger::failover::Input;
use godwit_ledger::state::{KeptVolume, State};
use godwit_protocol::ContainerId;
use godwit_protocol::volume::VolumeId;
use godwit_space::Owner;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::{FailoverHost, Protector, standby};
use crate::loop_core::LoopCore;
use crate::volume_names;

impl FailoverHost {
    pub(super) fn evict(&self, core: &mut LoopCore, container: ContainerId) {
        let protector = Arc::clone(&self.protector);
        core.queue_for(container, async move {
            let evicted = protector.evict(container).await;
            let is_gone =
                evicted.inspect_err(|error| warn!(%container, %error, "cannot end a container's old copy")).is_ok();
            protector.event_loop.tell(move |_, core| {
                core.routes.not_coming(container);
                core.enqueue_failover(Input::Evicted(container, is_gone));
            });
        });
    }
}

impl Protector {
    pub(super) async fn evict(&self, container: ContainerId) -> Result<(), Error> {
        let _slot = self.end_session(self.members(&container)[0]).await;
        // First any member whose deployment the takeover has cut short: its removal would delete the shared volumes.
        for other in self.context.unsettled().all() {
            if self.members(&other) != self.members(&container)
                && let Some(group) = self.group_key(container).await
                && self.group_key(other).await == Some(group)
            {
                self.evict_one(other).await?;
            }
        }
        self.evict_one(container).await
    }

    /// Kills a container that the ledger does not have here, and returns the directory in which its files are set aside.
    pub async fn set_aside(&self, container: ContainerId) -> Result<Option<std::path::PathBuf>, Error> {
        let _writing = self.context.disk.set_aside.writing();
        let spec = self.context.runtime.stored_spec(container).await;
        let evicted = self.context.runtime.evict(container).await?;
        if let (Ok(spec), Some(directory)) = (spec, &evicted) {
            self.keep_evicted_volumes(&spec.deploy, directory).await;
        }
        if let Some(directory) = &evicted {
            self.mark_owner(container, directory.clone()).await;
        }
        Ok(evicted)
    }

    /// Lets the users of a container reach its files in a directory of `evicted/`.
    async fn mark_owner(&self, container: ContainerId, directory: std::path::PathBuf) {
        let owner = self.context.ledger.borrow().home(&container).map(|home| Owner { container, home });
        drop(spawn_blocking(move || owner.map(|owner| owner.mark(&directory))).await);
    }

    /// Keeps those volumes of an evicted container that the ledger still puts here, as after an abandoned site's return.
    async fn keep_evicted_volumes(&self, deploy: &Deploy, evicted: &std::path::Path) {
        let (state, store) = (self.context.ledger.borrow().clone(), self.context.volume_store());
        let Some(scope) = deploy.volume_scope else { return };
        for (name, at) in &deploy.options.named_volumes {
            let id = VolumeId::new(scope, name);
            if state.kept_volume(&id, &self.context.me).is_some_and(KeptVolume::is_live)
                && let Some(tree) = evicted_volume(evicted, at).filter(|_| !store.has(&id))
                && store.make_room(&id).is_ok()
                && let Err(cause) = move_tree(&tree, &store.directory(&id)).await
            {
                warn!(volume = name, %cause, "cannot keep an evicted container's volume");
            }
        }
    }

    async fn group_key(&self, container: ContainerId) -> Option<String> {
        self.context.runtime.inspect(container).await.ok()?.deploy.group_key()
    }

    async fn evict_one(&self, container: ContainerId) -> Result<(), Error> {
        if let Some(kept) = self.set_aside(container).await? {
            self.event_loop.tell(move |_, core| {
                let problem = format!("{} continues from another copy", core.history.container(&container));
                core.context
                    .alert(problem, format!("its last files here are in {}: see `godwit aside list`", kept.display()));
            });
        }
        Ok(())
    }

    /// Prepares the removal of a container that a takeover has yet to bring up: its volumes may be only in its checkpoint. No attempt
    /// begins, and the store stays, until the result is dropped.
    pub(crate) async fn secure_volumes(&self, container: ContainerId) -> Result<impl Send + use<>, Error> {
        let leader = self.members(&container)[0];
        let (turn, store) = (self.stores.seize(leader).await, self.path(STANDBY, leader));
        let names = {
            let ledger = self.context.ledger.borrow();
            ledger.container(&container).map(|_| volume_names::of(ledger.container_attributes(&container)))
        };
        let (runtime, state) = (&self.context.runtime, self.context.config.data_dir.join(ENGINE));
        let has_run = !matches!(runtime.state(container).await?, EngineState::Absent | EngineState::Prepared);
        let Some(names) = names.filter(|_| !has_run && store.exists()) else { return Ok(turn) };
        // An interrupted attempt may have written its volumes in part.
        runtime.discard(container, true).await?;
        let members = self.members(&container);
        let staged = spawn_blocking(move || stage_volumes(&store, &state, container, &members)).await;
        match staged.map_err(ErrorKind::from).and_then(|staged| staged) {
            Ok(()) => {}
            Err(cause) if names.is_empty() => warn!(%container, %cause, "cannot read a removed container's checkpoint"),
            Err(ErrorKind::Pack(cause)) if cause.kind() == io::ErrorKind::InvalidData => self.context.alert(
                format!("a container is removed without its volumes {}: {cause}", names.join(", ")),
                "its former site sets its last files aside when it returns".to_owned(),
            ),
            Err(cause) => return Err(Error { operation: "keep the volumes of", container: Some(container), cause }),
        }
        Ok(turn)
    }

    /// Removes a checkpoint store. If the container's site was abandoned, the store has the last copy of its files:
    /// those are set aside.
    pub(super) async fn retire_store(self: Arc<Self>, container: ContainerId) {
        let (store, state) = (self.path(STANDBY, container), self.context.config.data_dir.join(ENGINE));
        let is_abandoned = |ledger: &State| {
            standby::statement(&store).is_some_and(|last| match ledger.container(&container) {
                Some(known) => ledger.was_abandoned(&container) && last.body.epoch < known.epoch,
                // Removing a member also deletes its leftover copies from the ledger, so a removed owner counts as abandoned.
                None => ledger.has_leftover(last.author, container) || ledger.member(&last.author).is_none(),
            })
        };
        let is_last = is_abandoned(&self.context.ledger.borrow());
        if is_last {
            let _turn = (self.stores.seize(container).await, self.context.disk.set_aside.writing());
            match spawn_blocking(move || set_aside_checkpoint(&store, &state)).await {
                Ok(Ok(kept)) => {
                    self.mark_owner(container, kept.clone()).await;
                    self.event_loop.tell(move |_, core| {
                        let problem = format!("the site of {} was given up", core.history.container(&container));
                        core.context.alert(problem, format!("its files, as last copied, are in {}", kept.display()));
                    });
                }
                failed => return warn!(%container, ?failed, "cannot set a checkpoint's files aside: its store stays"),
            }
        }
        self.remove_store(container).await;
    }
}
