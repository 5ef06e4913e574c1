//! Checks that a standby could start a container now: it holds the image, has reserved the published ports, and has room for the
//! files. A group's room is reserved under its leader.
//!
//! A recovery writes the files a second time, so their room is counted beside the store's. The pack keeps them as deduplicated
//! pieces at unaligned offsets, which no file system can share with whole files, and it must stay intact until the container runs.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use godwit_api::view::Problem;
use godwit_config::storage::layout::STANDBY;
use godwit_config::storage::markers::Markers;
use godwit_containers::containers::port_book::{BookedPort, PortConflict, PortOps, Reason};
use godwit_containers::disk::free_bytes;
use godwit_containers::migration::footprint::Footprint;
use godwit_containers::migration::saved::Unpacked;
use godwit_containers::traits::ImageOps;
use godwit_containers::traits::ProtectionOps;
use godwit_containers::{ErrorKind, Port, Spec};
use godwit_ledger::state::State;
use godwit_pack::{Head, Store};
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::bounded::List;
use godwit_protocol::container::Image;
use godwit_protocol::{Bytes, ContainerId, ImageId};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tracing::warn;

use super::Protector;
use super::held_image::HeldImage;
use crate::admission::Way;
use crate::snapshot::Snapshot;

/// Retry interval for publishing ports that were in use, and for checking a store that is not ready.
const AGAIN: Duration = Duration::from_secs(2);

/// Bytes of disk that must stay free after a recovery: a store refuses checkpoints on a fuller disk.
const MARGIN: u64 = 256 << 20;

pub(super) const LACKS_MEMBER: &str = "its checkpoint lacks a member of its group";

/// Maximum number of published ports of a container.
const PORTS_MAX: usize = 64;

/// The attribute in which an owner tells bidders what a container's standby needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StandbyNeeds {
    ports: List<Port, PORTS_MAX>,
    image: Bytes,
    /// Size of the writable layer and the volumes.
    files: Bytes,
    memory: Bytes,
}

// Asserted by the container's owner, when it seeks a standby.
// Checked by each bidder, against its free ports and disk. It reserves no more memory than the container's limit.
impl Tag for StandbyNeeds {
    const TAG: u16 = 34;
    const CRITICAL: bool = false;
}

/// The checkpoint footprint with which to retry a store's failed readiness check. The lock serializes that store's checks.
pub(super) type FailedCheck = Arc<tokio::sync::Mutex<Option<Result<Option<Footprint>, String>>>>;

/// State that the readiness checks of all stores share.
#[derive(Default)]
pub(super) struct Readiness {
    /// Bytes of the engine's disk reserved for each container's recovery. They add up, since all may be taken over at once.
    room: Mutex<BTreeMap<ContainerId, u64>>,
    /// Held while an image is exported, so that a second container with the same image links to that export.
    exporting: tokio::sync::Mutex<()>,
}

impl Readiness {
    fn room(&self) -> MutexGuard<'_, BTreeMap<ContainerId, u64>> {
        self.room.lock()
    }
}

/// The needs that a container's last standby auction has named.
fn needs_in(state: &State, container: &ContainerId) -> StandbyNeeds {
    state.succession(container).and_then(|its| its.standby_needs.get()).unwrap_or_default()
}

fn cause(error: godwit_containers::Error) -> String {
    error.cause.to_string()
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> std::io::Result<T> + Send + 'static) -> Result<T, String> {
    spawn_blocking(work).await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// Disk space needed to unpack a container. An absent image counts twice, as archive and as loaded layers. A present
/// one counts once: if it is pruned and must be loaded again, the prune has freed the other half.
fn layout_bytes(files: u64, image: u64, has_image: bool) -> u64 {
    files.saturating_add(image.saturating_mul(if has_image { 1 } else { 2 }))
}

/// Checks that each directory has the given bytes free. The needs of directories on one file system are summed.
fn check_room(wanted: &[(&Path, u64)]) -> Result<(), String> {
    let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
    wanted.iter().try_for_each(|(path, _)| {
        let together = wanted.iter().filter(|(other, _)| device(other) == device(path));
        let needed = together.fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes));
        let free = free_bytes(path).map_err(|cause| cause.to_string())?;
        if free < needed {
            let (needed, free) = (needed.div_ceil(1 << 20), free >> 20);
            return Err(format!("it needs {needed} MiB in {}, and {free} MiB are free", path.display()));
        }
        Ok(())
    })
}

impl Protector {
    pub(super) fn held_image(&self, leader: ContainerId, image: ImageId) -> HeldImage {
        HeldImage { store: self.path(STANDBY, leader), image }
    }

    fn is_owner(&self, container: &ContainerId) -> bool {
        self.context.ledger.borrow().container(container).is_some_and(|known| known.owner == self.context.me)
    }

    /// The attributes of a standby auction for a local container; none if the engine does not answer.
    pub(super) async fn needs_of(&self, container: ContainerId) -> Attributes {
        match try_join_all(self.members(&container).into_iter().map(|member| self.context.runtime.measure(member)))
            .await
        {
            Ok(found) => {
                let images: BTreeMap<_, _> = found.iter().map(|one| (one.spec.image.id, one.image)).collect();
                Attributes::default().with(&StandbyNeeds {
                    ports: List::first(found.iter().flat_map(|one| one.spec.deploy.local_ports())),
                    image: images.into_values().fold(Bytes(0), Bytes::plus),
                    files: found.iter().map(|one| one.layer).fold(Bytes(0), Bytes::plus),
                    memory: found.iter().map(|one| one.memory).fold(Bytes(0), Bytes::plus),
                })
            }
            Err(error) => {
                warn!(%container, %error, "cannot measure a container for its standby");
                Attributes::default()
            }
        }
    }

    /// Checks that this site has the ports and disk space to bid as a container's standby, without reserving them.
    pub(super) async fn vet(&self, container: ContainerId, needs: &Attributes) -> Result<(), String> {
        let StandbyNeeds { ports, image, files, memory } = needs.get().unwrap_or_default();
        self.note_memory(container, 0);
        let (mut has_image, mut is_held) = (true, true);
        for member in self.members(&container) {
            self.context.admission().check(&Way::Standby(member), &member).map_err(|why| why.to_string())?;
            let id = self.context.ledger.borrow().container(&member).map(|known| known.register.image.id);
            let id = id.ok_or("the ledger does not have the container")?;
            has_image &= self.context.runtime.image_present(id).await.map_err(cause)?;
            is_held &= self.held_image(container, id).is_at_site();
        }
        let members = self.members(&container);
        let is_taken = |port: &&Port| match self.context.runtime.port_conflict(container, **port, &[]) {
            Some(PortConflict::Container { holder, .. }) => !members.contains(&holder),
            conflict => conflict.is_some(),
        };
        if let Some(port) = ports.iter().find(is_taken) {
            return Err(ErrorKind::PortTaken(port.site).to_string());
        }
        let to_hold = if is_held { 0 } else { image.0 };
        let store = files.0.saturating_add(memory.0).saturating_add(to_hold);
        self.check_disks(container, layout_bytes(files.0, image.0, has_image), store).await
    }

    /// Has the site count the memory of a container's checkpoint, or that of its last auction if that is more.
    fn note_memory(&self, container: ContainerId, saved_bytes: u64) {
        self.event_loop.tell(move |_, core| {
            let needs = needs_in(core.ledger.state(), &container);
            core.site.note_standby_memory(container, needs.memory.max(Bytes(saved_bytes)));
        });
    }

    /// Checks for `layout` free bytes on the engine's disks beyond other containers' reservations, and `store` in the
    /// data directory.
    async fn check_disks(&self, container: ContainerId, layout: u64, store: u64) -> Result<(), String> {
        if let Some(guest) = self.context.disk.guest_of(&container) {
            guest.admit(store).await.map_err(|refusal| refusal.error)?;
        }
        let engine: Vec<PathBuf> = self.context.runtime.storage().await.map_err(cause)?;
        let promised = self.readiness.room().clone();
        let others = promised.iter().filter(|(other, _)| **other != container && !self.is_owner(other));
        let needed = others.fold(layout.saturating_add(MARGIN), |sum, (_, bytes)| sum.saturating_add(*bytes));
        self.context.disk.collect_if_it_suffices(needed.saturating_add(store)).await;
        engine.iter().try_for_each(|disk| {
            check_room(&[(disk.as_path(), needed), (self.context.config.data_dir.as_path(), store)])
        })
    }

    /// Copies an image into a container's store, from another store or from the engine. The caller holds the store's lock.
    pub(super) async fn hold_image(&self, held: &HeldImage) -> Result<(), String> {
        if held.is_held() {
            return Ok(());
        }
        let hold = async {
            let (_turn, stages, commits) = (self.readiness.exporting.lock().await, held.clone(), held.clone());
            let stage = move || stages.stage().and_then(|staged| Ok((stages.link_into(staged.path())?, staged)));
            let (is_linked, staged) = blocking(stage).await?;
            if !is_linked {
                self.context.runtime.save_image(held.image, staged.path().to_owned()).await.map_err(cause)?;
            }
            blocking(move || commits.commit(staged)).await
        };
        hold.await.map_err(|why: String| format!("cannot keep its image: {why}"))
    }

    /// Returns whether a store's container could start here, and reports that to the event loop. Reserves its ports and
    /// disk space where possible. The caller holds the store's lock.
    pub(super) async fn check_store(
        &self,
        container: ContainerId,
        images: &[HeldImage],
        footprint: Result<Option<Footprint>, String>,
    ) -> bool {
        let unready = match footprint {
            _ if self.is_owner(&container) => None,
            Ok(footprint) => self.secure(container, images, footprint).await.err(),
            Err(why) => Some(why),
        };
        let is_ready = unready.is_none();
        self.event_loop.tell(move |failover, _| failover.note_unready(container, unready));
        is_ready
    }

    /// Keeps the members' images, and reserves their ports and disk space. A store without a checkpoint needs only the images, and room for one.
    /// `images` are those of the present session, if there is one.
    async fn secure(
        &self,
        container: ContainerId,
        images: &[HeldImage],
        footprint: Option<Footprint>,
    ) -> Result<(), String> {
        self.note_memory(container, footprint.as_ref().map_or(0, |its| its.memory_bytes));
        if self.context.ledger.borrow().keeps_writes(&container) {
            // A takeover then need not wait for them either.
            self.counts().await?;
        }
        let Some(Footprint { mut specs, files_bytes, images_bytes, .. }) = footprint else {
            for held in images {
                self.hold_image(held).await?;
            }
            // The images may have taken more room than the bid has made.
            let StandbyNeeds { files, memory, .. } = needs_in(&self.context.ledger.borrow(), &container);
            self.context.disk.collect_if_it_suffices(files.plus(memory).0.saturating_add(MARGIN)).await;
            return Ok(());
        };
        let owner = self.context.ledger.borrow().container(&container).map(|known| known.owner);
        if let Some(owner) = owner.filter(|_| images_bytes > 0) {
            self.context.admission().check_memory_source(&owner, false)?;
        }
        let (members, mut images) = (self.members(&container), images.to_vec());
        specs.retain(|spec| members.contains(&spec.deploy.container));
        if !specs.iter().map(|spec| &spec.deploy.container).eq(&members) {
            return Err(LACKS_MEMBER.to_owned());
        }
        if images.is_empty() {
            images.extend(specs.iter().map(|spec| self.held_image(container, spec.image.id)));
        }
        for Spec { deploy, .. } in &specs {
            drop(
                self.context
                    .admission()
                    .admit(&Way::Standby(deploy.container), deploy, None)
                    .map_err(|why| why.to_string())?,
            );
        }
        let mut reserved = Ok(());
        for Spec { deploy, .. } in specs {
            reserved = reserved.and(self.context.runtime.reserve_ports(deploy).await.map_err(cause));
        }
        let (mut layout, mut counted) = (files_bytes, BTreeSet::new());
        for held in &images {
            self.hold_image(held).await?;
            if counted.insert(held.image) {
                let has_image = self.context.runtime.image_present(held.image).await.map_err(cause)?;
                layout = layout_bytes(layout, held.bytes(), has_image);
            }
        }
        let room = self.check_disks(container, layout, 0).await;
        self.readiness.room().insert(container, if room.is_ok() { layout } else { 0 });
        reserved.and(room).and_then(|()| check_room(&[(self.context.config.run_dir.as_path(), images_bytes)]))
    }

    /// Releases the port and disk reservations of a removed store.
    pub(super) async fn release_store(&self, container: ContainerId) {
        self.readiness.room().remove(&container);
        self.event_loop.tell(move |failover, _| failover.note_unready(container, None));
        // The error is ignored: without an engine nothing was reserved.
        for member in self.members(&container) {
            drop(self.context.runtime.release_standby(member).await);
        }
    }

    /// Ensures that a takeover has its image, and tells the runtime to load the stored image and skip ports that are in use.
    pub(super) async fn make_ready(&self, leader: ContainerId, checkpoint: &Unpacked) -> Result<(), String> {
        let held = self.held_image(leader, checkpoint.spec.image.id);
        if !held.is_held() {
            self.obtain_exactly(&checkpoint.spec.image).await?;
        }
        self.context.runtime.expect_takeover(checkpoint.spec.deploy.container, held.directory()).await.map_err(cause)
    }

    /// Pulls an image that the engine lacks. Dumped processes map its files and the ledger names it, so its id must match.
    pub(super) async fn obtain_exactly(&self, image: &Image) -> Result<(), String> {
        let images = &self.context.runtime;
        if !images.image_present(image.id).await.map_err(cause)?
            && images.obtain_image(image.reference.to_string()).await.map_err(cause)? != image.id
        {
            return Err(format!("its image is gone, and {} is another one now", image.reference));
        }
        Ok(())
    }

    /// Spawns the readiness checks of the stores found at startup.
    pub(super) fn watch_readiness(self: &Arc<Self>) {
        for container in Markers(self.context.config.data_dir.join(STANDBY)).all() {
            tokio::spawn(Arc::clone(self).recheck(container));
        }
    }

    /// Retries a failed readiness check during a session, because the next checkpoint may be hours away.
    pub(super) async fn repeat_failed_check(
        &self,
        container: ContainerId,
        images: &[HeldImage],
        failed: &FailedCheck,
    ) -> Infallible {
        loop {
            tokio::time::sleep(AGAIN).await;
            let mut failed = failed.lock().await;
            if let Some(footprint) = failed.clone()
                && self.check_store(container, images, footprint).await
            {
                *failed = None;
            }
        }
    }

    /// Repeats the readiness check of an idle store until it passes, the store is removed, or a session or a takeover
    /// locks the store.
    pub(super) async fn recheck(self: Arc<Self>, container: ContainerId) {
        let directory = self.path(STANDBY, container);
        let (_turn, interrupted) = self.stores.take(container).await;
        let open = move || Head::read(&directory)?.map(|_| Store::open(&directory)).transpose();
        let read = move || Ok(open()?.map(|store| Footprint::read(&store).map_err(|cause| cause.to_string())));
        let Some(footprint) = blocking(read).await.unwrap_or_else(|why| Some(Err(why))) else { return };
        let check = async {
            while !self.check_store(container, &[], footprint.clone()).await {
                tokio::time::sleep(AGAIN).await;
            }
        };
        interrupted.run_until_cancelled(check).await;
    }
}

impl Snapshot {
    /// The problems of local containers that run without some of their published ports.
    pub fn judge_ports(&self, booked: &[BookedPort]) -> Vec<Problem> {
        let is_ours = |id: &ContainerId| self.state.container(id).is_some_and(|known| known.owner == self.me);
        let problem = |BookedPort { holder, port, conflict, .. }: &BookedPort| {
            let why = match conflict.as_ref()? {
                PortConflict::Container { holder, .. } => format!("{} has it", self.history.container(holder)),
                PortConflict::HostProgram => "a program of the host has it".to_owned(),
                PortConflict::Godwit => "Godwit needs it".to_owned(),
                PortConflict::Failed(why) => why.clone(),
            };
            Some(Problem {
                problem: format!("port {} of {} is not published: {why}", port.key(), self.history.container(holder)),
                remedy: Some("free the port, and godwit publishes it; the container answers at its address".to_owned()),
            })
        };
        booked.iter().filter(|line| line.reason == Reason::Here && is_ours(&line.holder)).filter_map(problem).collect()
    }
}

#[cfg(test)]
mod tests {
    use godwit_containers::Protocol;

    use super::*;

    #[test]
    fn directories_on_one_file_system_share_its_room() {
        let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let most = free_bytes(one.path()).unwrap() / 4 * 3;
        check_room(&[(one.path(), most), (other.path(), 0)]).unwrap();
        let refused = check_room(&[(one.path(), most), (other.path(), most)]).unwrap_err();
        assert!(refused.contains("MiB are free"), "{refused}");
        check_room(&[(one.path(), u64::MAX), (other.path(), u64::MAX)]).unwrap_err();
    }

    #[test]
    fn the_largest_needs_fit_an_attribute() {
        let port = Port { site: u16::MAX, container: u16::MAX, protocol: Protocol::Udp };
        let (ports, most) = (List::first([port; PORTS_MAX]), Bytes(u64::MAX));
        let needs = StandbyNeeds { ports, image: most, files: most, memory: most };
        assert_eq!(Attributes::default().with(&needs).get(), Some(needs));
    }
}
