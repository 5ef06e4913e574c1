//! Undoes Docker's prunes: creates again each container that Docker has removed, with its image.
//!
//! Until that has succeeded the container is listed from its [record](super::shelter), and cannot start.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use bollard::models::ContainerSummary;
use bollard::query_parameters::ListContainersOptionsBuilder;
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use parking_lot::Mutex;

use super::records::turn;
use super::shelter::Record;
use super::{DockerRuntime, LABEL_CONTAINER, LABEL_KEY, update};
use crate::blocking::TRANSFER;
use crate::engine::Container;
use crate::{ErrorKind, Spec, State};

/// How long a question about one container waits for its creation. Loading a large image takes longer, and a start waits for that.
const CREATING: Duration = Duration::from_secs(10);

/// The pause after a failure, before the site tries again unasked, or pulls again.
pub(super) const RETRY: Duration = Duration::from_secs(30);

/// The attempts to create a container again while a prune is still removing its image.
const ATTEMPTS: u32 = 3;

/// How long a container has been seen exited, or running after its arrival, before its image is copied. A handoff or a removal
/// ends sooner.
const SETTLING: Duration = Duration::from_secs(3);

/// The repairs that are under way or have failed.
#[derive(Default)]
pub(super) struct Repairs {
    /// Held while a container is created again, by its key.
    creating: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// The time and cause of the last failure, by key.
    failures: Mutex<HashMap<String, (Instant, String)>>,
    /// Since when each container has needed a copy of its image, by key.
    in_need: Mutex<HashMap<String, Instant>>,
    /// When each container last failed to be sheltered, by key.
    pub unsheltered: Mutex<HashMap<String, Instant>>,
    /// Held by the task that repairs unasked.
    unasked: Arc<tokio::sync::Mutex<()>>,
    /// Set once no container is on [Docker's network](super::old_network).
    pub has_left_old_network: AtomicBool,
}

/// The key of a container in Docker's list.
fn key_of(summary: &ContainerSummary) -> Option<&String> {
    summary.labels.as_ref()?.get(LABEL_KEY).filter(|key| !key.is_empty()).or(summary.id.as_ref())
}

impl DockerRuntime {
    /// The containers that are set aside, or else the others, including those that Docker has removed.
    pub(super) async fn list(
        &self,
        only: Option<ContainerId>,
        is_aside: bool,
    ) -> Result<Vec<(ContainerId, String)>, ErrorKind> {
        let wants_one = only.is_some() && !is_aside;
        if let Some(settled) = only.filter(|_| wants_one).and_then(|container| self.settled_record(container)) {
            return Ok(vec![(settled.container, settled.id)]);
        }
        let is_asked = |record: &Record| {
            !record.is_removed && record.is_aside == is_aside && only.is_none_or(|only| only == record.container)
        };
        // Before Docker's list, which lacks a container that is created meanwhile.
        let recorded = self.shelter.select(is_asked);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&self.filters(only)).build();
        let listed = self.docker.list_containers(Some(options)).await?;
        let keys: BTreeSet<&String> = listed.iter().filter_map(key_of).collect();
        let id = |summary: &ContainerSummary| {
            Some((summary.labels.as_ref()?.get(LABEL_CONTAINER)?.parse().ok()?, summary.id.clone()?))
        };
        let mut all: Vec<_> = listed.iter().filter(|one| update::is_aside(one) == is_aside).filter_map(id).collect();
        for Record { key, .. } in recorded.into_iter().filter(|record| !keys.contains(&record.key)) {
            if wants_one {
                self.await_creation(key.clone(), CREATING).await;
            }
            all.extend(self.shelter.get(&key).filter(is_asked).map(|record| (record.container, record.id)));
        }
        Ok(all)
    }

    /// A container's record, if that is certain to name Docker's container. It spares a list, for which Docker looks at all of them.
    fn settled_record(&self, container: ContainerId) -> Option<Record> {
        let [record] = self.shelter.select(|record| record.container == container).try_into().ok()?;
        let is_plain = record.is_checked && !record.is_removed && !record.is_aside;
        (is_plain && !self.is_in_update(container) && self.shelter.is_in_docker(&record.id)).then_some(record)
    }

    /// Creates a container again if Docker has removed it, and waits for as long as an image may take to load.
    pub(super) async fn await_creation_of(&self, container: ContainerId) {
        let is_its = |record: &Record| record.container == container && !record.is_removed && !record.is_aside;
        for record in self.shelter.select(is_its) {
            if !self.shelter.is_in_docker(&record.id) {
                self.await_creation(record.key, TRANSFER).await;
            }
        }
    }

    /// The creation goes on after the timeout.
    async fn await_creation(&self, key: String, timeout: Duration) {
        let engine = self.clone();
        let creation = tokio::spawn(async move { engine.bring_back(&key).await });
        drop(tokio::time::timeout(scaled(timeout), creation).await);
    }

    /// Refuses to start a container that Docker lacks, or whose links do not lead to its files yet.
    pub(super) fn check_linked(&self, found: &Container) -> Result<(), ErrorKind> {
        let is_its = |record: &Record| found.upper.is_some() && self.shelter.upper(&record.key) == found.upper;
        let container = found.spec()?.deploy.container;
        let records = self.shelter.select(|record| record.container == container);
        let Some(record) = records.iter().find(|record| record.has_id(&found.id) || is_its(record)) else {
            return Ok(());
        };
        if record.id == found.id && self.shelter.is_in_docker(&found.id) {
            return Ok(());
        }
        let reason = match self.repairs.failures.lock().get(&record.key) {
            Some((_, cause)) => format!("it has removed the container, which cannot be created again: {cause}"),
            None => "it has removed the container, which is being created again with its files; try again".to_owned(),
        };
        Err(ErrorKind::Program { program: "Docker", reason })
    }

    /// Begins the repairs, the mirrors of volumes and the copies of images that are due. Asks Docker nothing otherwise.
    pub(super) fn tend(&self) {
        let records = self.shelter.select(|_| true);
        self.mount_mirrors(&records);
        self.collect_image_copies_once();
        let needs_copy = |record: &&Record| match record.run.state {
            State::Ended { .. } => true,
            State::Running => !self.has_registry(record),
            State::Prepared | State::Absent => false,
        };
        let mut in_need = self.repairs.in_need.lock();
        let since = |record: &Record| in_need.get(&record.key).copied().unwrap_or_else(Instant::now);
        let kept = records.iter().filter(|record| !record.is_removed);
        let needy: Vec<(&Record, Instant)> = kept.filter(needs_copy).map(|record| (record, since(record))).collect();
        *in_need = needy.iter().map(|(record, since)| (record.key.clone(), *since)).collect();
        for (record, _) in needy.iter().filter(|(_, since)| since.elapsed() >= SETTLING) {
            self.copy_image_of(record);
        }

        let is_due = |record: &Record| {
            (record.is_removed || !record.is_aside)
                && !self.shelter.is_in_docker(&record.id)
                && !self.has_failed(&record.key)
        };
        let gone: Vec<Record> = records.iter().filter(|record| is_due(record)).cloned().collect();
        if !gone.is_empty()
            && let Ok(unasked) = Arc::clone(&self.repairs.unasked).try_lock_owned()
        {
            let engine = self.clone();
            tokio::spawn(async move {
                for record in gone {
                    if !record.is_removed {
                        engine.bring_back(&record.key).await;
                    } else if let Err(cause) = engine.finish_removal(record.clone()).await {
                        tracing::warn!(container = %record.container, %cause, "cannot delete a removed container's files");
                        engine.note_failure(&record.key, &cause);
                    }
                }
                drop(unasked);
            });
        }
    }

    fn has_failed(&self, key: &str) -> bool {
        self.repairs.failures.lock().get(key).is_some_and(|(at, _)| at.elapsed() < RETRY)
    }

    /// Returns whether the cause is new.
    fn note_failure(&self, key: &str, cause: &ErrorKind) -> bool {
        let earlier = self.repairs.failures.lock().insert(key.to_owned(), (Instant::now(), cause.to_string()));
        earlier.is_none_or(|(_, earlier)| earlier != cause.to_string())
    }

    /// Whether a container's layer and volumes exist without Docker's container.
    pub(super) fn has_files(&self, record: &Record) -> bool {
        let exists = |name: &String| self.shelter.volume(name).is_some() || self.shelter.dockers_volume(name).exists();
        self.shelter.upper(&record.key).is_some() && record.volumes.iter().all(|(_, name)| exists(name))
    }

    async fn bring_back(&self, key: &str) {
        let creating = Arc::clone(self.repairs.creating.lock().entry(key.to_owned()).or_default());
        let _alone = creating.lock().await;
        let mut created = self.create_again(key).await;
        for _ in 1..ATTEMPTS {
            if created.as_ref().is_err_and(ErrorKind::is_interference) {
                created = self.create_again(key).await;
            }
        }
        match created {
            Ok(()) => drop(self.repairs.failures.lock().remove(key)),
            Err(cause) if self.note_failure(key, &cause) => {
                tracing::warn!(engine_id = key, %cause, "cannot create a container again that Docker has removed");
            }
            Err(_) => {}
        }
    }

    async fn create_again(&self, key: &str) -> Result<(), ErrorKind> {
        let is_wanted = |record: &Record| !record.is_removed && !record.is_aside;
        let Some(record) = self.shelter.get(key).filter(is_wanted) else { return Ok(()) };
        match self.ask(&record.id).await {
            Err(ErrorKind::Absent) => {}
            present => return present.map(drop),
        }
        if self.shelter.forget_if_wiped(key) {
            return Ok(());
        }
        if !self.has_files(&record) {
            let why = "its files were on a mount of their own in Docker's data directory, and are gone: remove it with \
                       `godwit rm`, and restore a backup";
            return Err(ErrorKind::Unsupported(why.into()));
        }
        let spec = Spec::from_json(record.spec.as_deref().unwrap_or_default())?;
        self.restore_image(&record, &spec, !self.has_failed(key)).await?;
        let mut body = self.request(&spec).await?;
        body.labels.get_or_insert_default().insert(LABEL_KEY.to_owned(), record.key.clone());
        let binds = body.host_config.get_or_insert_default().binds.get_or_insert_default();
        for (at, name) in &record.volumes {
            binds.retain(|bind| *bind != format!("{name}:{at}"));
            binds.push(format!("{name}:{at}:z,nocopy"));
        }

        let turn = turn(record.container).await;
        if !self.shelter.get(key).is_some_and(|present| is_wanted(&present) && present.id == record.id) {
            return Ok(());
        }
        drop(std::fs::remove_file(self.endpoint_marker(&record.id)));
        let id = self.submit(&spec, body).await?;
        self.take_in(turn, record.container, &self.ask(&id).await?).await?;
        tracing::info!(container = %record.container, "created the container again in Docker, with its files");
        Ok(())
    }
}
