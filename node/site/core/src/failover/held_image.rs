//! Keeps each image of a container or group in `standby/ID/image-IMAGE`, where no prune of the engine reaches it.
//!
//! The directory has the [format of an image transfer](godwit_containers::image). Checkpoint stores share its files as
//! hard links, so a layer takes disk space once, and is freed with the last store that has it.
//!
//! Invariant: the directory is renamed into place only when it is complete and synced.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use godwit_config::storage::layout::HELD_IMAGE;
use godwit_protocol::ImageId;
use tempfile::TempDir;

/// Name prefix of a staging directory.
const STAGING: &str = "staging-";

/// A container image that one checkpoint store keeps. Its methods do blocking IO.
#[derive(Clone, Debug)]
pub(super) struct HeldImage {
    pub store: PathBuf,
    pub image: ImageId,
}

fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

fn images_in(store: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(store).filter(|entry| entry.file_name().to_string_lossy().starts_with(HELD_IMAGE)).map(|entry| entry.path())
}

/// Removes a store's images of former members and revisions. One that stays is removed with the store.
pub(super) fn keep_only(store: &Path, images: &[HeldImage]) {
    for former in images_in(store).filter(|path| images.iter().all(|held| held.directory() != *path)) {
        let _ = godwit_os::disk::remove_tree(former);
    }
}

impl HeldImage {
    pub fn directory(&self) -> PathBuf {
        self.store.join(format!("{HELD_IMAGE}-{}", self.image))
    }

    fn is_in(&self, directory: &Path) -> bool {
        directory.join(self.image.to_string()).exists()
    }

    pub fn is_held(&self) -> bool {
        self.is_in(&self.directory())
    }

    /// The image directories of all stores.
    fn all(&self) -> Vec<PathBuf> {
        self.store.parent().into_iter().flat_map(entries).flat_map(|store| images_in(&store.path())).collect()
    }

    /// Whether this store or another has the image.
    pub fn is_at_site(&self) -> bool {
        self.all().iter().any(|directory| self.is_in(directory))
    }

    pub fn bytes(&self) -> u64 {
        entries(&self.directory()).filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
    }

    /// Makes an empty directory for [`Self::commit`], and removes those that a crash has left.
    pub fn stage(&self) -> io::Result<TempDir> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.store)?;
        for left in entries(&self.store).filter(|entry| entry.file_name().to_string_lossy().starts_with(STAGING)) {
            let _ = godwit_os::disk::remove_tree(left.path());
        }
        tempfile::Builder::new().prefix(STAGING).tempdir_in(&self.store)
    }

    /// Hard-links the image from another store into a staging directory. Returns false if no store has it.
    pub fn link_into(&self, staged: &Path) -> io::Result<bool> {
        let Some(other) = self.all().into_iter().find(|directory| self.is_in(directory)) else { return Ok(false) };
        entries(&other).try_for_each(|file| fs::hard_link(file.path(), staged.join(file.file_name())))?;
        // Check that all layers were linked: the other store may be removed concurrently.
        let layers = godwit_containers::image::layers(self.image, staged).map_err(io::Error::other)?;
        if layers.iter().all(|layer| staged.join(layer.to_string()).exists()) {
            Ok(true)
        } else {
            Err(io::Error::other("a layer of it was removed meanwhile"))
        }
    }

    /// Syncs a staging directory and renames it into place. Files that other stores also have are replaced by hard links.
    pub fn commit(&self, staged: TempDir) -> io::Result<()> {
        let (others, link) = (self.all(), staged.path().join("link"));
        for file in entries(staged.path()).collect::<Vec<_>>() {
            if others.iter().any(|other| fs::hard_link(other.join(file.file_name()), &link).is_ok()) {
                fs::remove_file(file.path()).and_then(|()| fs::rename(&link, file.path()))?;
            }
            File::open(file.path())?.sync_all()?;
        }
        File::open(staged.path())?.sync_all()?;
        match godwit_os::disk::remove_tree(self.directory()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => fs::rename(staged.path(), self.directory())?,
        }
        File::open(&self.store)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use sha2::{Digest, Sha256};

    use super::*;

    /// Stores a one-layer image as if the engine had exported it. All images made here have the same layer.
    fn export(store: PathBuf, author: &str) -> HeldImage {
        let configuration = format!(r#"{{"author":"{author}","rootfs":{{"diff_ids":["sha256:{}"]}}}}"#, layer());
        let held = HeldImage { store, image: ImageId(Sha256::digest(&configuration).into()) };
        let staged = held.stage().unwrap();
        assert!(!held.link_into(staged.path()).unwrap());
        fs::write(staged.path().join(held.image.to_string()), configuration).unwrap();
        fs::write(staged.path().join(layer()), "files").unwrap();
        assert!(!held.is_at_site());
        held.commit(staged).unwrap();
        held
    }

    fn layer() -> String {
        "ab".repeat(32)
    }

    #[test]
    fn stores_share_images_and_layers_and_each_outlives_the_others() {
        let standby = tempfile::tempdir().unwrap();
        let [first, related] = ["first", "related"].map(|name| export(standby.path().join(name), name));
        let second = HeldImage { store: standby.path().join("second"), image: first.image };
        assert!(second.is_at_site() && !second.is_held());
        let staged = second.stage().unwrap();
        assert!(second.link_into(staged.path()).unwrap());
        second.commit(staged).unwrap();
        let links = || fs::metadata(second.directory().join(layer())).unwrap().nlink();
        assert_eq!((links(), second.bytes()), (3, first.bytes()));
        [first, related].iter().for_each(|held| godwit_os::disk::remove_tree(&held.store).unwrap());
        assert!(second.is_held() && links() == 1);
        assert_eq!(entries(&second.store).count(), 1);
        let revised = export(second.store.clone(), "revised");
        assert!(second.is_held() && revised.is_held());
        keep_only(&second.store, std::slice::from_ref(&revised));
        assert!(!second.is_held() && revised.is_held());
    }
}
