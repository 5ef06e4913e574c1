//! The directory from which restic reads a backup. Its volumes and images are kept for the group's next backup, which then
//! copies and reads only the files that have changed.
//!
//! Invariant: a copy is kept only after a backup that has succeeded, and only for as long as its group is at this site.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::ApiProblem;
use godwit_config::storage::layout::BACKUP_COPY;
use godwit_containers::disk::free_bytes;
use godwit_layer::Mirror;
use godwit_os::disk::{DiskUsage, each_file, measure_tree, remove_tree};
use godwit_protocol::ContainerId;
use tokio::sync::watch;

use super::manifest::{IMAGES, MANIFEST, STATE, VOLUMES};
use super::{Backups, Scratch, blocking, local};
use crate::context::SiteContext;
use crate::keeper::{Next, changes};

/// All kept copies take at most this share of their disk's free space, so that they go long before it is full.
const FREE_SHARE: u64 = 4;

/// The most names in all kept copies. Each takes about 1 KB of memory.
const NAMES_MAX: u64 = 200_000;

/// A copy serves a daily schedule.
const KEPT_FOR: Duration = Duration::from_hours(26);

/// The interval at which these bounds are checked while a copy is kept.
const CHECK: Duration = Duration::from_secs(2);

/// A backup's files on this site's disk. Dropping it removes them.
pub struct LocalCopy {
    /// A thread that writes there holds a clone.
    pub(super) scratch: Arc<Scratch>,
    /// The group's leader; none for a volume without a container.
    leader: Option<ContainerId>,
    /// By their directories in `volumes/`.
    pub(super) mirrors: BTreeMap<String, Mirror>,
    /// The short id of the last snapshot of these files, by its store and its paths.
    pub(super) snapshots: BTreeMap<(String, String), String>,
    /// Taken when a backup has written its last file.
    stamp: Option<Stamp>,
}

/// What a copy's volumes and images held at one time.
#[derive(Clone, Copy)]
struct Stamp {
    /// Of the number of names, and of each file's name, size and time.
    hash: u64,
    /// Of the volumes and of the images.
    sizes: [DiskUsage; 2],
}

pub(super) struct KeptCopy {
    copy: LocalCopy,
    size: DiskUsage,
    volume_bytes: u64,
    since: Instant,
}

/// By their groups' leaders.
pub(super) type KeptCopies = watch::Sender<BTreeMap<ContainerId, KeptCopy>>;

impl LocalCopy {
    pub fn new(context: &SiteContext, leader: Option<ContainerId>) -> Result<Self, ApiProblem> {
        let scratch = Arc::new(Scratch::named(context, BACKUP_COPY)?);
        let copy = Self { scratch, leader, mirrors: BTreeMap::new(), snapshots: BTreeMap::new(), stamp: None };
        [VOLUMES, IMAGES]
            .iter()
            .try_for_each(|part| std::fs::create_dir_all(copy.files().join(part)))
            .map_err(local)?;
        Ok(copy)
    }

    /// The root of the [backup's files](super::manifest).
    pub fn files(&self) -> PathBuf {
        self.scratch.0.join("files")
    }

    /// The checkpoint, which has all but the volumes.
    pub(super) fn pack(&self) -> PathBuf {
        self.scratch.0.join("checkpoint")
    }

    /// Removes the entries of one of the backup's directories that are not wanted any more. Blocks.
    pub(super) fn retain(&self, part: &str, is_wanted: impl Fn(&str) -> bool) -> std::io::Result<()> {
        for entry in std::fs::read_dir(self.files().join(part))? {
            let entry = entry?;
            if !entry.file_name().to_str().is_some_and(&is_wanted) {
                remove_tree(entry.path())?;
            }
        }
        Ok(())
    }

    /// Walks the volumes and the images. Blocks.
    fn survey(&self) -> std::io::Result<Stamp> {
        let trees = [VOLUMES, IMAGES].map(|part| self.files().join(part));
        let (sizes, mut hasher) = (trees.each_ref().map(|tree| measure_tree(tree)), DefaultHasher::new());
        for (tree, usage) in trees.iter().zip(sizes) {
            usage.files.hash(&mut hasher);
            each_file(tree, |name, size, modified| (name, size, modified).hash(&mut hasher))?;
        }
        Ok(Stamp { hash: hasher.finish(), sizes })
    }

    /// Stamps the files once, so that the next backup notices if someone else has deleted or changed any. Blocks.
    pub(super) fn seal(&mut self) {
        self.stamp = self.stamp.or_else(|| self.survey().ok());
    }

    /// Returns the copy if it is as it was sealed. Blocks.
    fn unseal(mut self) -> Option<Self> {
        (self.stamp.take()?.hash == self.survey().ok()?.hash).then_some(self)
    }

    /// Removes what each backup writes anew, which has the secrets and the memory. Blocks.
    fn strip(&self) -> std::io::Result<()> {
        let trees = [self.pack(), self.files().join(STATE)];
        trees.iter().filter(|tree| tree.exists()).try_for_each(remove_tree)?;
        let manifest = self.files().join(MANIFEST);
        if manifest.exists() {
            std::fs::remove_file(manifest)?;
        }
        Ok(())
    }
}

impl Backups {
    /// Takes the group's kept copy if it is whole, or makes an empty one.
    pub(super) async fn take_copy(&self, leader: ContainerId) -> Result<LocalCopy, ApiProblem> {
        let mut kept = None;
        self.copies.send_modify(|copies| kept = copies.remove(&leader));
        let whole = blocking(move || Ok(kept.and_then(|kept| kept.copy.unseal()))).await?;
        whole.map_or_else(|| LocalCopy::new(&self.context, Some(leader)), Ok)
    }

    /// The bytes of the volumes in the group's kept copy.
    pub(super) fn kept_volume_bytes(&self, leader: &ContainerId) -> u64 {
        self.copies.borrow().get(leader).map_or(0, |kept| kept.volume_bytes)
    }

    /// Keeps a copy for its group's next backup.
    pub(super) async fn keep_copy(&self, mut copy: LocalCopy) {
        let Some(leader) = copy.leader else { return };
        let stripped = blocking(move || {
            copy.seal();
            copy.strip().map_err(local)?;
            Ok(copy)
        });
        if let Ok(copy) = stripped.await
            && let Some(Stamp { sizes: [volumes, images], .. }) = copy.stamp
        {
            let kept = KeptCopy { copy, size: volumes + images, volume_bytes: volumes.bytes, since: Instant::now() };
            self.copies.send_modify(|copies| drop(copies.insert(leader, kept)));
            self.evict_copies();
        }
    }

    pub(super) fn keep_copies_bounded(self: Arc<Self>) {
        let keeper = self.context.keepers.define("backup-copies", "delete the local copies of backups");
        keeper.also_during_rebuild().woken_by(changes(&self.copies.subscribe())).spawn(self, |this| {
            this.evict_copies();
            Box::pin(async { Ok(Next::poll_if(!this.copies.borrow().is_empty(), CHECK)) })
        });
    }

    /// Drops the copies that are of no use or do not fit. The newest ones stay.
    fn evict_copies(&self) {
        let state = self.context.ledger.borrow().clone();
        let mut room = free_bytes(&self.context.config.data_dir).unwrap_or(0) / FREE_SHARE;
        let mut names = NAMES_MAX;
        self.copies.send_if_modified(|copies| {
            let mut newest_first = Vec::from_iter(std::mem::take(copies));
            newest_first.sort_by_key(|(_, kept)| kept.since.elapsed());
            for (leader, kept) in newest_first {
                let is_here = state.container(&leader).is_some_and(|known| known.owner == self.context.me);
                if is_here && kept.since.elapsed() < KEPT_FOR && kept.size.bytes <= room && kept.size.files <= names {
                    (room, names) = (room - kept.size.bytes, names - kept.size.files);
                    copies.insert(leader, kept);
                }
            }
            false
        });
    }
}
