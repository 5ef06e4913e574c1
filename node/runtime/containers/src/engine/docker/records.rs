//! Keeps the [shelter](super::shelter) in step with Docker: shelters each container when it is first inspected, and removes
//! it from both.
//!
//! Invariant: only [`DockerRuntime::remove_whole`] and [`DockerRuntime::delete_volume`] lead to the deletion of a sheltered tree.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use bollard::errors::Error::DockerResponseServerError;
use bollard::query_parameters::{
    InspectImageOptions, ListContainersOptionsBuilder, RemoveContainerOptions, RemoveVolumeOptions,
};
use godwit_dataplane::veth;
use godwit_protocol::ContainerId;
use tokio::sync::{Mutex, MutexGuard};

use super::inspect::Inspected;
use super::pruned::RETRY;
use super::shelter::{Record, Run, Shelter, volume_name};
use super::{DockerRuntime, Exposure, group, stored_spec};
use crate::blocking::on_thread;
use crate::engine::{Container, UPDATES};
use crate::logs::link_log;
use crate::{ErrorKind, Spec, State};

/// Held while a container's record or links change. The first byte of its id in the mesh selects one.
static TURNS: [Mutex<()>; 256] = [const { Mutex::const_new(()) }; 256];

/// The right to change a container's record.
pub(super) type Turn = MutexGuard<'static, ()>;

pub(super) async fn turn(container: ContainerId) -> Turn {
    TURNS[usize::from(container.0[0])].lock().await
}

impl DockerRuntime {
    /// Works on the shelter in a thread, which keeps the turn if the caller is cancelled.
    async fn in_shelter(
        &self,
        turn: Turn,
        work: impl FnOnce(&Shelter) -> Result<(), ErrorKind> + Send + 'static,
    ) -> Result<Turn, ErrorKind> {
        let shelter = Arc::clone(&self.shelter);
        on_thread(move || work(&shelter).map(|()| turn)).await
    }

    /// Brings a container's record up to date, and returns the container with the paths of its sheltered trees.
    pub(super) async fn reconcile(&self, seen: Inspected) -> Container {
        let Some(container) = seen.container else { return seen.found };
        if self.is_due(container, &seen) {
            let turn = turn(container).await;
            if self.is_due(container, &seen) {
                self.take_in_or_note(turn, container, &seen).await;
            }
        }
        let Some(record) = self.shelter.get(&seen.key) else { return seen.found };
        let found = self.with_sheltered_paths(&record, seen.found);
        if found.id != record.key && found.state == State::Prepared {
            // Docker knows nothing of the runs before it removed the container.
            let (state, started_at) = (record.run.at_rest(), record.run.started_at);
            return Container { state, started_at, spec: record.spec, ..found };
        }
        if record.run != Run::of(&found) {
            let (turn, noted) = (turn(container).await, found.clone());
            if let Err(cause) = self.in_shelter(turn, move |shelter| shelter.note_run(&record.key, &noted)).await {
                tracing::debug!(%container, %cause, "cannot note a container's state");
            }
        }
        found
    }

    /// Whether a container is to be sheltered now.
    fn is_due(&self, container: ContainerId, seen: &Inspected) -> bool {
        let record = self.shelter.get(&seen.key);
        if record.as_ref().is_some_and(|record| !record.has_id(&seen.found.id)) {
            return true;
        }
        let is_retried = self.repairs.unsheltered.lock().get(&seen.key).is_some_and(|at| at.elapsed() > RETRY);
        // The journal of an open update has the paths of the volumes, so they must not change.
        (is_retried || record.is_none_or(|record| !record.is_checked)) && !self.is_in_update(container)
    }

    pub(super) fn is_in_update(&self, container: ContainerId) -> bool {
        self.config.state.join(UPDATES).join(container.to_string()).exists()
    }

    /// As [`Self::take_in`]. A failure shows in `godwit health`, and a later inspection tries again.
    pub(super) async fn take_in_or_note(&self, turn: Turn, container: ContainerId, seen: &Inspected) {
        let failure = self.take_in(turn, container, seen).await.err();
        Exposure::Files.note(&self.config.run, container, failure.as_ref());
        let mut unsheltered = self.repairs.unsheltered.lock();
        let is_new = unsheltered.remove(&seen.key).is_none();
        if let Some(cause) = failure {
            unsheltered.insert(seen.key.clone(), Instant::now());
            if is_new {
                tracing::warn!(%container, %cause, "cannot keep a container out of reach of Docker's prunes");
            }
        }
    }

    fn with_sheltered_paths(&self, record: &Record, mut found: Container) -> Container {
        found.upper = self.shelter.upper(&record.key).or(found.upper);
        for (_, path) in &mut found.volumes {
            if let Some(sheltered) = volume_name(path).and_then(|name| self.shelter.volume(&name)) {
                *path = sheltered;
            }
        }
        found
    }

    /// A container that Docker lacks.
    pub(super) fn recorded(&self, record: Record) -> Container {
        let volume = |(at, name): &(String, String)| (at.clone(), self.shelter.dockers_volume(name));
        let found = Container {
            id: record.id.clone(),
            state: record.run.at_rest(),
            pid: None,
            started_at: record.run.started_at.clone(),
            upper: None,
            merged: None,
            volumes: record.volumes.iter().map(volume).collect(),
            log: self.shelter.log(&record.key),
            spec: record.spec.clone(),
            was_oom_killed: false,
        };
        self.with_sheltered_paths(&record, found)
    }

    /// Links a container's trees to the shelter, and writes its record. A tree that cannot be sheltered stays in Docker.
    pub(super) async fn take_in(&self, turn: Turn, container: ContainerId, seen: &Inspected) -> Result<(), ErrorKind> {
        let (found, key, earlier) = (seen.found.clone(), seen.key.clone(), self.shelter.get(&seen.key));
        // It may have been removed since it was inspected.
        if !self.shelter.is_in_docker(&found.id) {
            return Ok(());
        }
        let is_successor = earlier.as_ref().is_some_and(|record| record.id != found.id);
        let needs_layer = is_successor || earlier.is_none() || self.shelter.upper(&key).is_none();
        let upper = if needs_layer { Some(self.locate_layer(&found).await) } else { None };
        let names = found.volumes.iter().filter_map(|(at, path)| Some((at.clone(), volume_name(path)?)));
        let mut record = Record {
            container,
            key,
            id: found.id.clone(),
            former_id: None,
            is_aside: seen.is_aside,
            spec: found.spec.clone(),
            volumes: names.collect(),
            image: found.spec().ok().map(|spec| spec.image.id),
            image_names: Vec::new(),
            image_digests: Vec::new(),
            run: Run::of(&found),
            is_removed: false,
            is_checked: true,
        };
        match earlier {
            Some(old) if is_successor => {
                record = Record { id: record.id, former_id: Some(old.id.clone()), is_checked: true, ..old };
            }
            Some(old) => record = Record { is_aside: record.is_aside, spec: record.spec, is_checked: true, ..old },
            None => {
                let image =
                    self.docker.inspect_image(&seen.image, None::<InspectImageOptions>).await.unwrap_or_default();
                record.image_names = image.repo_tags.unwrap_or_default();
                record.image_digests = image.repo_digests.unwrap_or_default();
            }
        }
        let root = self.root.clone();
        let work = move |shelter: &Shelter| {
            let layer = upper.map_or(Ok(()), |upper| shelter.link_layer(&record.key, &upper?));
            let volumes = found.volumes.iter().filter_map(|(_, path)| Some((volume_name(path)?, path)));
            let linked = volumes.map(|(name, path)| shelter.link_volume(&name, path)).fold(layer, Result::and);
            if !is_successor {
                let (log, written) = (shelter.log(&record.key), shelter.write(record));
                drop(link_log(&found.log, &log));
                return written.and(linked);
            }
            // The record gets the new id last, because that lets the container start.
            linked?;
            stored_spec::replace(&root, &found.id, &Spec::from_json(record.spec.as_deref().unwrap_or_default())?)?;
            drop(link_log(&shelter.log(&record.key), &found.log));
            shelter.write(record)
        };
        self.in_shelter(turn, work).await.map(drop)
    }

    /// Mounts the missing mirrors of volumes, on a thread. A failure shows in `godwit health`.
    pub(super) fn mount_mirrors(&self, records: &[Record]) {
        let lacks_one = |record: &&Record| record.volumes.iter().any(|(_, name)| self.shelter.lacks_mirror(name));
        let due: Vec<Record> = records.iter().filter(|record| !record.is_removed).filter(lacks_one).cloned().collect();
        if due.is_empty() {
            return;
        }
        let (shelter, run) = (Arc::clone(&self.shelter), self.config.run.clone());
        tokio::task::spawn_blocking(move || {
            for record in due {
                let failure = record.volumes.iter().try_for_each(|(_, name)| shelter.mount_mirror(name)).err();
                Exposure::Mirror.note(&run, record.container, failure.as_ref());
            }
        });
    }

    /// Changes the record of a container, if it has one.
    pub(super) async fn amend(
        &self,
        id: &str,
        change: impl FnOnce(&mut Record) + Send + 'static,
    ) -> Result<(), ErrorKind> {
        let Some(Record { container, key, .. }) = self.shelter.find(id) else { return Ok(()) };
        let work = move |shelter: &Shelter| {
            let Some(mut record) = shelter.get(&key) else { return Ok(()) };
            change(&mut record);
            // A rollback must work on a full disk. The next process reads the change from Docker.
            if let Err(cause) = shelter.write(record) {
                tracing::warn!(%container, %cause, "cannot write a container's record");
            }
            Ok(())
        };
        self.in_shelter(turn(container).await, work).await.map(drop)
    }

    /// Removes a container with its layer, and with the volumes that are not its group's.
    pub(super) async fn remove_whole(&self, id: &str) -> Result<(), ErrorKind> {
        let Some(Record { container, key, .. }) = self.shelter.find(id) else {
            return self.remove_from_docker(id, true).await;
        };
        self.mark_removed(container, key.clone(), true).await?;
        let Some(record) = self.shelter.get(&key) else { return Ok(()) };
        // The two differ if the container was created again, and one of them is absent.
        for id in BTreeSet::from([id, record.id.as_str()]) {
            match self.remove_from_docker(id, false).await {
                Ok(()) | Err(ErrorKind::Absent) => {}
                Err(cause) if cause.is_unclear() => return Err(cause),
                Err(cause) => return self.mark_removed(container, key, false).await.and(Err(cause)),
            }
        }
        // The veth of one that is set aside is its successor's by now.
        if !record.is_aside
            && let Err(cause) = veth::unplug(container).await
        {
            tracing::warn!(%container, %cause, "cannot delete a removed container's veth");
        }
        self.finish_removal(record).await
    }

    async fn mark_removed(&self, container: ContainerId, key: String, is_removed: bool) -> Result<(), ErrorKind> {
        self.in_shelter(turn(container).await, move |shelter| shelter.set_removed(&key, is_removed)).await.map(drop)
    }

    async fn remove_from_docker(&self, id: &str, with_volumes: bool) -> Result<(), ErrorKind> {
        let options = RemoveContainerOptions { v: with_volumes, force: true, link: false };
        self.docker.remove_container(id, Some(options)).await?;
        drop(std::fs::remove_file(self.endpoint_marker(id)));
        Ok(())
    }

    /// Deletes the files of a container that is marked as removed, and that Docker lacks. Idempotent.
    pub(super) async fn finish_removal(&self, record: Record) -> Result<(), ErrorKind> {
        let turn = turn(record.container).await;
        if self.shelter.get(&record.key).is_none_or(|record| !record.is_removed) {
            return Ok(());
        }
        for (_, name) in record.volumes.iter().filter(|(_, name)| !group::is_shared(name)) {
            self.delete_volume(name).await?;
        }
        if self.shelter.select(|other| other.container == record.container && !other.is_removed).is_empty() {
            [Exposure::Files, Exposure::Image, Exposure::Mirror]
                .iter()
                .for_each(|part| part.note(&self.config.run, record.container, None));
        }
        self.in_shelter(turn, move |shelter| shelter.delete(&record.key)).await.map(drop)?;
        self.collect_image_copies().await;
        Ok(())
    }

    /// Deletes a volume, unless a container has it.
    pub(super) async fn delete_volume(&self, name: &str) -> Result<(), ErrorKind> {
        let has_it = |record: &Record| !record.is_removed && record.volumes.iter().any(|(_, its)| its == name);
        let filters = HashMap::from([("volume", vec![name])]);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        if !self.shelter.select(has_it).is_empty() || !self.docker.list_containers(Some(options)).await?.is_empty() {
            return Ok(());
        }
        // Docker removes a volume whose link leads nowhere.
        let (shelter, sheltered) = (Arc::clone(&self.shelter), name.to_owned());
        on_thread(move || shelter.delete_volume(&sheltered)).await?;
        match self.docker.remove_volume(name, None::<RemoveVolumeOptions>).await {
            Ok(()) | Err(DockerResponseServerError { status_code: 404 | 409, .. }) => {}
            Err(error) => tracing::warn!(name, %error, "cannot remove a volume"),
        }
        Ok(())
    }
}
