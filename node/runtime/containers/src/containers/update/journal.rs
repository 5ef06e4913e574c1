//! The journal of a container's update or restart: `updates/ID/journal.json` in the state directory.
//!
//! Invariant: it exists from before the engine is touched until one revision is left.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use godwit_protocol::{ContainerId, Hash, ImageId};
use serde::{Deserialize, Serialize};

use crate::disk::{list_dir, read_json, unless_absent, write_json_synced};
use crate::engine::{Container, UPDATES};
use crate::{ErrorKind, Spec};

const FILE: &str = "journal.json";

/// The site's intention for a container.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct UpdateIntent {
    /// The revision on trial; none for a restart.
    pub revision: Option<u32>,
    /// Whether the process is replaced.
    pub restarts: bool,
    /// Whether the old revision is started if the update is undone.
    pub revives: bool,
    /// The name scope that keeps the volumes which a revision no longer has.
    pub scope: Hash,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpdatePhase {
    /// The engine may have any mixture of the two revisions.
    Begun,
    /// The new revision is on disk, and stays: it has passed its trial, or may have migrated the data in its volumes.
    Passed,
    /// The engine has the old revision alone.
    Undone,
}

#[derive(Serialize, Deserialize)]
pub struct UpdateEntry {
    pub intent: UpdateIntent,
    pub phase: UpdatePhase,
    pub(super) old: Container,
    /// The noted path of a member's writable layer.
    pub(super) layer: Option<String>,
    /// The old and new directory of each volume that may have moved. Present while the new container has the log and volumes.
    pub(super) moves: Option<Vec<(PathBuf, PathBuf)>>,
}

impl UpdateEntry {
    /// The specification of the container that is set aside, once its successor has passed.
    pub fn replaced(&self) -> Option<Spec> {
        self.old.spec().ok().filter(|_| self.intent.restarts && self.phase == UpdatePhase::Passed)
    }

    /// Whether a revision with this image may migrate data: the image is another one, and the container writes volumes.
    pub fn may_migrate(&self, image: ImageId) -> bool {
        let mount_points = self.old.volumes.iter().map(|(at, _)| at.as_str());
        self.old.spec().is_ok_and(|old| old.image.id != image && old.deploy.options.writes_volumes(mount_points))
    }

    /// Whether this is the specification from before the update.
    pub fn had(&self, spec: &Spec) -> bool {
        self.old.spec().is_ok_and(|old| old == *spec)
    }
}

/// One container's journal. Its calls block.
pub struct UpdateJournal(PathBuf);

impl UpdateJournal {
    pub fn of(state: &Path, container: ContainerId) -> Self {
        Self(state.join(UPDATES).join(container.to_string()))
    }

    /// The containers that have one.
    pub fn all(state: &Path) -> Vec<ContainerId> {
        let paths = list_dir(&state.join(UPDATES)).unwrap_or_default();
        paths.iter().filter_map(|path| path.file_name()?.to_str()?.parse().ok()).collect()
    }

    pub fn exists(&self) -> bool {
        self.0.join(FILE).exists()
    }

    pub fn read(&self) -> Result<Option<UpdateEntry>, ErrorKind> {
        read_json(&self.0.join(FILE))
    }

    /// The place of the old revision's configuration files.
    pub(in crate::containers) fn files(&self) -> PathBuf {
        self.0.join("files")
    }

    pub(super) fn begin(&self, entry: &UpdateEntry) -> Result<(), ErrorKind> {
        self.close()?;
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
            self.0.ancestors().skip(1).take(2).try_for_each(|parent| File::open(parent)?.sync_all())
        };
        create().map_err(ErrorKind::io("create", &self.0))?;
        self.write(entry)
    }

    pub(super) fn write(&self, entry: &UpdateEntry) -> Result<(), ErrorKind> {
        write_json_synced(&self.0.join(FILE), entry)
    }

    pub(super) fn close(&self) -> Result<(), ErrorKind> {
        let forgotten = fs::remove_file(self.0.join(FILE)).and_then(|()| File::open(&self.0)?.sync_all());
        unless_absent(forgotten)
            .and_then(|()| unless_absent(godwit_os::disk::remove_tree(&self.0)))
            .map_err(ErrorKind::io("remove", &self.0))
    }
}
