//! The directories of the volumes that this site keeps without a container.
//!
//! | path in the runtime's state directory | content |
//! | --- | --- |
//! | `volumes/SCOPE/NAME` | a whole volume |
//! | `tombstones/SCOPE/NAME` | says that the volume may be absent on purpose, so that its entry in the ledger is to end |
//! | `arriving/SOURCE.TOKEN` | a volume that another site has yielded, until the ledger has this site's receipt |
//!
//! Invariant: a tombstone never causes a deletion.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use godwit_containers::containers::KEPT;
use godwit_containers::tree_move::{rename_synced, sync_name};
use godwit_copy::volume::aside_name;
use godwit_protocol::record::volume::VolumeEntry;
use godwit_protocol::volume::{VolumeId, is_kept_name};
use godwit_protocol::{Hash, SiteId, encode};

const TOMBSTONES: &str = "tombstones";
const ARRIVING: &str = "arriving";

/// The runtime's state directory.
pub struct VolumeStore(pub PathBuf);

/// Identifies one move, by the entry that was yielded.
pub fn token(yielded: &VolumeEntry) -> Hash {
    Hash::of(&encode(yielded).expect("an entry is small"))
}

fn names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok())
}

/// Creates a directory and its parent, durably.
pub fn create(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    directory.ancestors().take(2).try_for_each(sync_name)
}

impl VolumeStore {
    fn path(&self, kind: &str, id: &VolumeId) -> PathBuf {
        self.0.join(kind).join(id.scope.to_string()).join(id.name.as_str())
    }

    fn list(&self, kind: &str) -> Vec<VolumeId> {
        let scopes = names(&self.0.join(kind)).filter_map(|scope| scope.parse().ok());
        scopes.flat_map(|scope| self.list_in(kind, scope)).collect()
    }

    fn list_in(&self, kind: &str, scope: Hash) -> Vec<VolumeId> {
        let found = names(&self.0.join(kind).join(scope.to_string()));
        found.filter(|name| is_kept_name(name)).map(|name| VolumeId::new(scope, &name)).collect()
    }

    pub fn directory(&self, id: &VolumeId) -> PathBuf {
        self.path(KEPT, id)
    }

    pub fn has(&self, id: &VolumeId) -> bool {
        is_kept_name(id.name.as_str()) && self.directory(id).exists()
    }

    pub fn all(&self) -> Vec<VolumeId> {
        self.list(KEPT)
    }

    pub fn in_scope(&self, scope: Hash) -> Vec<VolumeId> {
        self.list_in(KEPT, scope)
    }

    /// Renames a volume to `NAME.TIME`, and returns that name. An empty one is removed.
    pub fn set_aside(&self, id: &VolumeId) -> io::Result<Option<String>> {
        let (directory, name) = (self.directory(id), aside_name(id.name.as_str()));
        if !self.has(id) || fs::remove_dir(&directory).is_ok() {
            return Ok(None);
        }
        rename_synced(&directory, &directory.with_file_name(&name)).map(|()| Some(name))
    }

    /// Makes room for a tree that is to become a volume. Returns the new name of the volume that was there.
    pub fn make_room(&self, id: &VolumeId) -> io::Result<Option<String>> {
        create(&self.directory(id).with_file_name("")).and_then(|()| self.set_aside(id))
    }

    pub fn tombstones(&self) -> Vec<VolumeId> {
        self.list(TOMBSTONES)
    }

    pub fn has_tombstone(&self, id: &VolumeId) -> bool {
        self.path(TOMBSTONES, id).exists()
    }

    /// On disk when this returns.
    pub fn set_tombstone(&self, id: &VolumeId) -> io::Result<()> {
        let path = self.path(TOMBSTONES, id);
        create(&path.with_file_name("")).and_then(|()| File::create(&path)).and_then(|_| sync_name(&path))
    }

    pub fn clear_tombstone(&self, id: &VolumeId) {
        drop(fs::remove_file(self.path(TOMBSTONES, id)));
    }

    pub fn arrival(&self, yielded: &VolumeEntry) -> PathBuf {
        self.0.join(ARRIVING).join(format!("{}.{}", yielded.site, token(yielded)))
    }

    /// The directories of all arrivals, each with its source.
    pub fn arrivals(&self) -> Vec<(SiteId, PathBuf)> {
        let directory = self.0.join(ARRIVING);
        names(&directory)
            .filter_map(|name| Some((name.split_once('.')?.0.parse().ok()?, directory.join(name))))
            .collect()
    }
}
