//! Gives a container another specification in its engine, in a way that can be undone after a crash at any step.
//!
//! ```text
//! Begin ─► Install ─┬─► Pass ─┬─► Close
//!                   └─► Undo ─┘
//! ```
//!
//! `Install` changes limits in place. For anything else it sets the stopped container aside with its writable layer, creates the
//! new one, and passes it the volumes and the log. Unless the change is a recreation, the new one also gets a copy of the layer.
//! The site stops and starts the processes between these steps.
//!
//! Invariant: the engine lists at most one of the two containers, and one that is set aside never runs.

mod carry;
mod journal;

use std::fs;
use std::path::PathBuf;

use carry::{common_volumes, return_volumes, with_own_volumes};
use godwit_protocol::{ContainerId, ImageId};
use journal::UpdateEntry;
pub use journal::{UpdateIntent, UpdateJournal, UpdatePhase};
use tokio::sync::Mutex;
use tracing::info;

use super::kept_volumes::each_volume;
use super::volume_dirs::VolumeDirs;
use super::{Containers, config_files};
use crate::blocking::{QUICK, TRANSFER, on_thread, within};
use crate::disk::sync;
use crate::engine::Container;
use crate::logs::link_log;
use crate::tree_move::{copy, delete_tree, rename_synced};
use crate::{Answer, ErrorKind, Spec, State};

/// Held during a step, because an eviction or a removal may meet an update. The first byte of a container's id selects one.
static STEPPING: [Mutex<()>; 256] = [const { Mutex::const_new(()) }; 256];

/// A step of an update.
pub enum UpdateStep {
    /// Opens the journal.
    Begin(UpdateIntent),
    /// Gives the engine the new specification, which must be admitted. A new container is left stopped.
    Install { spec: Box<Spec>, keeps_layer: bool },
    /// Makes the new revision durable.
    Pass,
    /// Takes `Pass` back, so that the update can be undone.
    Reopen,
    /// Kills a new container, and brings back the old one, stopped. Idempotent.
    Undo,
    /// Removes the old container if the new one has passed, or else undoes the update, and closes the journal. Idempotent.
    Close,
}

/// The operations behind updates.
pub trait UpdateOps {
    fn update_step(&self, container: ContainerId, step: UpdateStep) -> Answer<'_, ()>;

    /// A container's specification as it was given, without its image's health check.
    fn stored_spec(&self, container: ContainerId) -> Answer<'_, Spec>;

    /// Pulls an image, even if this site has one of that name.
    fn pull_image(&self, reference: String) -> Answer<'_, ImageId>;

    /// See [`Engine::image_built`]. Fails if the image is absent.
    fn image_built(&self, image: ImageId) -> Answer<'_, Option<String>>;

    /// Gives an image a name, unless an image has that name already.
    fn name_image(&self, image: ImageId, name: String) -> Answer<'_, ()>;
}

impl UpdateOps for Containers {
    fn update_step(&self, container: ContainerId, step: UpdateStep) -> Answer<'_, ()> {
        Box::pin(within("update", Some(container), TRANSFER, self.take_step(container, step)))
    }

    fn stored_spec(&self, container: ContainerId) -> Answer<'_, Spec> {
        Box::pin(within("inspect", Some(container), QUICK, async move { self.expect(container).await?.spec() }))
    }

    fn pull_image(&self, reference: String) -> Answer<'_, ImageId> {
        let pull = async move { self.note_pull(&reference, || self.engine.pull_image(&reference)).await };
        Box::pin(within("pull an image", None, TRANSFER, pull))
    }

    fn image_built(&self, image: ImageId) -> Answer<'_, Option<String>> {
        Box::pin(within("look for an image", None, QUICK, self.engine.image_built(image)))
    }

    fn name_image(&self, image: ImageId, name: String) -> Answer<'_, ()> {
        Box::pin(within("name an image", None, TRANSFER, self.name_noted(image, name)))
    }
}

impl Containers {
    pub(super) fn update_journal(&self, container: ContainerId) -> UpdateJournal {
        UpdateJournal::of(&self.config.state, container)
    }

    /// Leaves one revision of a container that is about to be removed.
    pub(super) async fn close_update(&self, container: ContainerId) -> Result<(), ErrorKind> {
        if !self.update_journal(container).exists() {
            return Ok(());
        }
        self.update_step(container, UpdateStep::Close).await.map_err(|error| error.cause)
    }

    async fn take_step(&self, container: ContainerId, step: UpdateStep) -> Result<(), ErrorKind> {
        let (_turn, journal) = (STEPPING[usize::from(container.0[0])].lock().await, self.update_journal(container));
        match (step, journal.read()?) {
            (UpdateStep::Begin(intent), None) => journal.begin(&self.first_entry(container, intent).await?),
            (UpdateStep::Begin(_), Some(_)) => Err(ErrorKind::Unsupported("its last update has not ended".into())),
            (UpdateStep::Install { spec, keeps_layer }, Some(entry)) if entry.intent.restarts => {
                self.replace(entry, &spec, keeps_layer).await
            }
            (UpdateStep::Install { spec, .. }, Some(_)) => self.adjust(&spec).await,
            (UpdateStep::Pass, Some(entry)) => {
                self.sync_engine().await?;
                self.enter_phase(container, entry, UpdatePhase::Passed).await
            }
            (UpdateStep::Reopen, Some(entry)) => journal.write(&UpdateEntry { phase: UpdatePhase::Begun, ..entry }),
            (UpdateStep::Undo, Some(entry)) => self.undo(container, entry).await,
            (UpdateStep::Close, Some(entry)) if entry.phase == UpdatePhase::Passed => {
                self.remove_previous(container, &entry).await.and_then(|()| journal.close())
            }
            (UpdateStep::Close, Some(entry)) => self.undo(container, entry).await.and_then(|()| journal.close()),
            (UpdateStep::Undo | UpdateStep::Close, None) => journal.close(),
            (UpdateStep::Install { .. } | UpdateStep::Pass | UpdateStep::Reopen, None) => Err(ErrorKind::Absent),
        }
    }

    async fn first_entry(&self, container: ContainerId, intent: UpdateIntent) -> Result<UpdateEntry, ErrorKind> {
        let old = self.expect(container).await?;
        self.check_not_asleep(container)?;
        if self.is_frozen(container) || old.state == State::Prepared {
            return Err(ErrorKind::Frozen);
        }
        let layer = fs::read_to_string(self.layer_note(container)).ok();
        Ok(UpdateEntry { intent, phase: UpdatePhase::Begun, old, layer, moves: None })
    }

    async fn enter_phase(
        &self,
        container: ContainerId,
        entry: UpdateEntry,
        phase: UpdatePhase,
    ) -> Result<(), ErrorKind> {
        if entry.intent.restarts && entry.intent.revision.is_some() {
            let mut stores = self.engine.storage().unwrap_or_default();
            stores.push(self.config.state.clone());
            stores.retain(|store| store.exists());
            on_thread(move || sync(&stores)).await?;
        }
        self.update_journal(container).write(&UpdateEntry { phase, ..entry })
    }

    /// Changes the limits and the stored specification. The site's own limits stay those with which the container was created.
    async fn adjust(&self, spec: &Spec) -> Result<(), ErrorKind> {
        let _admitted = self.gate.as_ref().map(|gate| gate.proof_of(&spec.deploy)).transpose()?;
        self.reserve_devices(&spec.deploy, false).await?;
        self.rebook_ports(&spec.deploy, false).await?;
        self.engine.adjust(&self.expect(spec.deploy.container).await?, spec).await
    }

    async fn replace(&self, mut entry: UpdateEntry, spec: &Spec, keeps_layer: bool) -> Result<(), ErrorKind> {
        let container = spec.deploy.container;
        let (old, kept_files) = (self.expect(container).await?, self.update_journal(container).files());
        let State::Ended { code } = old.state else { return Err(ErrorKind::StillRunning) };
        let old_layer = if keeps_layer { self.stopped_layer(container).await? } else { None };
        // The files come first: their new place tells `undo` that the engine may have been changed.
        let files = self.config.files_dir(container);
        fs::create_dir_all(&files)
            .and_then(|()| fs::rename(&files, &kept_files))
            .map_err(ErrorKind::io("move", &files))?;
        self.engine.set_aside(&old, true).await?;
        info!(%container, "update: the old revision is set aside");
        let id = self.create(spec, old.spec()?.deploy.options.init.then_some(kept_files)).await?;
        info!(%container, "update: the new revision is created");
        let previous = self.engine.find_aside(container).await?.unwrap_or(old);
        self.inherit(container, &mut entry, &previous, &id).await?;
        // An engine may have moved the old layer with its container.
        if let Some(from) = previous.upper().or(old_layer).filter(|_| keeps_layer)
            && let Some(to) = self.stopped_layer(container).await?
        {
            on_thread(move || copy(&from, &to)).await?;
        }
        if !entry.intent.revives {
            self.note_member_layer(spec).await?;
        }
        self.set_stopped_flag(container, code)
    }

    /// The directory of the writable layer of a container that does not run.
    async fn stopped_layer(&self, container: ContainerId) -> Result<Option<PathBuf>, ErrorKind> {
        self.with_layer(container, |_| async move { self.expect(container).await.map(|found| found.upper()) }).await
    }

    /// Has our OCI runtime note the layer of a member that may move with its group before it has run.
    pub(super) async fn note_member_layer(&self, spec: &Spec) -> Result<(), ErrorKind> {
        let container = spec.deploy.container;
        let has_started = |is_mounted: bool| std::future::ready(Ok(is_mounted));
        if spec.deploy.options.group.is_some() && self.with_layer(container, has_started).await? {
            self.work_dir(container).clear();
        }
        Ok(())
    }

    /// Gives a container that was just created the log and volumes of its predecessor, and the kept volumes that only it names.
    async fn inherit(
        &self,
        container: ContainerId,
        entry: &mut UpdateEntry,
        previous: &Container,
        id: &str,
    ) -> Result<(), ErrorKind> {
        let new = self.engine.inspect(id).await?;
        let own = with_own_volumes(&new, previous, entry.intent.scope)?;
        let (mut moves, mut adopted) = (common_volumes(previous, &new)?, self.lasting(&own, &own.spec()?.deploy));
        moves.retain(|(from, to)| from != to && from.exists());
        // The site keeps volumes under the successor of the operator key that the specification names.
        for volume in adopted.iter_mut().filter(|volume| !volume.kept.exists()) {
            volume.kept = self.kept_dir(entry.intent.scope).join(volume.kept.file_name().unwrap_or_default());
        }
        adopted.extract_if(.., |volume| !volume.kept.exists()).for_each(|new| godwit_copy::lineage::begin(&new.own));
        for (_, replaced) in &moves {
            delete_tree(replaced).await?;
        }
        each_volume(container, adopted.clone(), VolumeDirs::make_way).await?;
        link_log(&previous.log, &new.log)?;
        entry.moves = Some(moves.clone());
        self.update_journal(container).write(entry)?;
        moves.iter().try_for_each(|(from, to)| rename_synced(from, to).map_err(ErrorKind::io("move", from)))?;
        each_volume(container, adopted.clone(), VolumeDirs::adopt).await?;
        if adopted.is_empty() { Ok(()) } else { self.enclose(container, id).await }
    }

    async fn undo(&self, container: ContainerId, mut entry: UpdateEntry) -> Result<(), ErrorKind> {
        match entry.intent {
            _ if entry.phase == UpdatePhase::Undone => return Ok(()),
            UpdateIntent { revision: None, .. } => {}
            UpdateIntent { restarts: true, .. } => {
                self.remove_trial(container, &mut entry).await?;
                self.restore_previous(container, &mut entry).await?;
            }
            UpdateIntent { restarts: false, .. } => {
                self.reserve_devices(&entry.old.spec()?.deploy, true).await?;
                self.rebook_ports(&entry.old.spec()?.deploy, true).await?;
                // An engine that has refused the change may refuse its undoing too.
                if let Some(found) = self.find(container).await?
                    && let Err(cause) = self.engine.adjust(&found, &entry.old.spec()?).await
                    && (cause.is_unclear() || !entry.had(&found.spec()?))
                {
                    return Err(cause);
                }
            }
        }
        self.enter_phase(container, entry, UpdatePhase::Undone).await
    }

    /// Takes the volumes and the log from the new container, and removes it. That precedes any write: it may have filled the disk.
    async fn remove_trial(&self, container: ContainerId, entry: &mut UpdateEntry) -> Result<(), ErrorKind> {
        let aside = self.engine.find_aside(container).await?;
        // After a prune the old container has another id, and the same layer.
        let is_old =
            |found: &Container| found.id == entry.old.id || found.upper.is_some() && found.upper == entry.old.upper;
        let trial = self.find(container).await?.filter(|found| aside.is_some() || !is_old(found));
        if let Some(trial) = &trial {
            self.kill(container, trial).await?;
        }
        // With runc the old container returns to the new one's directory, so the moves are forgotten before that.
        let moves = entry.moves.take();
        return_volumes(moves.as_deref().unwrap_or_default())?;
        if let Some(trial) = trial.map(|trial| Container { state: State::Prepared, ..trial }) {
            if moves.is_some() && trial.spec().is_ok() {
                link_log(&trial.log, &aside.as_ref().unwrap_or(&entry.old).log)?;
                self.keep_volumes(&with_own_volumes(&trial, &entry.old, entry.intent.scope)?).await?;
            }
            self.engine.remove(&trial.id).await?;
            // Without the old container nothing would keep the engine from removing the group's volumes.
            if aside.is_some() {
                self.clear_revision(container, &trial).await;
            }
            info!(%container, "update: the new revision is removed");
        }
        entry.phase = UpdatePhase::Begun;
        self.update_journal(container).write(entry)
    }

    async fn restore_previous(&self, container: ContainerId, entry: &mut UpdateEntry) -> Result<(), ErrorKind> {
        let (spec, kept_files) = (entry.old.spec()?, self.update_journal(container).files());
        if kept_files.exists() {
            drop(self.record_member(&spec.deploy).await?);
            let note = self.layer_note(container);
            entry.layer.iter().try_for_each(|layer| fs::write(&note, layer)).map_err(ErrorKind::io("write", &note))?;
            config_files::remove(&self.config, container)?;
            fs::rename(&kept_files, self.config.files_dir(container)).map_err(ErrorKind::io("move", &kept_files))?;
        }
        if let Some(previous) = self.engine.find_aside(container).await? {
            self.engine.set_aside(&previous, false).await?;
        } else if self.find(container).await?.is_none() {
            tracing::warn!(%container, "the old revision was pruned from the engine: it returns without its layer and log");
            let (id, previous) = (self.engine.create(&spec).await?, entry.old.clone());
            self.inherit(container, entry, &previous, &id).await?;
            self.enclose(container, &id).await?;
        }
        if self.expect(container).await?.state == State::Prepared {
            self.set_stopped_flag(container, if let State::Ended { code } = entry.old.state { code } else { 0 })?;
        }
        self.rebook_ports(&spec.deploy, true).await
    }

    /// Removes the container that was set aside, and keeps the volumes that only it has.
    async fn remove_previous(&self, container: ContainerId, entry: &UpdateEntry) -> Result<(), ErrorKind> {
        let Some(previous) = self.engine.find_aside(container).await? else { return Ok(()) };
        let without_volumes = || Container { volumes: Vec::new(), ..previous.clone() };
        let new = self.find(container).await?.unwrap_or_else(without_volumes);
        self.keep_volumes(&with_own_volumes(&previous, &new, entry.intent.scope)?).await?;
        self.engine.remove(&previous.id).await?;
        self.clear_revision(container, &previous).await;
        Ok(())
    }

    async fn clear_revision(&self, container: ContainerId, removed: &Container) {
        if let Err(cause) = self.engine.clear(removed).await {
            tracing::warn!(%container, %cause, "cannot clean up after a removed revision");
        }
    }
}
