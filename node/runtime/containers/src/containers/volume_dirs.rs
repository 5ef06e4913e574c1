//! Moves one volume between its directory in the engine and the one in which it is kept. All calls block.
//!
//! Invariant: `keep` may follow a crash at any step of either move, and then leaves the whole volume under its name.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use godwit_copy::{lineage, scratch};
use godwit_options::clock::now;

use crate::ErrorKind;
use crate::tree_move::{delete_blocking, move_blocking, rename_synced, sync_name};

/// A volume that outlives its container.
#[derive(Clone)]
pub(super) struct VolumeDirs {
    pub own: PathBuf,
    pub kept: PathBuf,
    /// A named volume is kept even if it is empty.
    pub is_named: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Absent,
    Empty,
    Filled,
}

fn content(directory: &Path) -> Result<Content, ErrorKind> {
    match fs::read_dir(directory).map(|mut entries| entries.next()) {
        Ok(Some(_)) => Ok(Content::Filled),
        Ok(None) => Ok(Content::Empty),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Content::Absent),
        Err(error) => Err(ErrorKind::io("list", directory)(error)),
    }
}

impl VolumeDirs {
    /// Deletes the engine's new directory if the kept volume is to replace it. As in Docker, an empty volume gets the image's
    /// files, owner and mode.
    pub fn make_way(&self) -> Result<(), ErrorKind> {
        let is_plain = |own: fs::Metadata| (own.uid(), own.gid(), own.mode() & 0o7777) == (0, 0, 0o755);
        match (content(&self.kept)?, content(&self.own)?) {
            (Content::Filled, _) => delete_blocking(&self.own),
            (Content::Empty, Content::Empty) if self.own.metadata().is_ok_and(is_plain) => delete_blocking(&self.own),
            _ => Ok(()),
        }
    }

    /// Gives the kept volume, if there is one, to a container that has not started. Follows [`Self::make_way`].
    pub fn adopt(&self) -> Result<(), ErrorKind> {
        match (content(&self.kept)?, content(&self.own)?) {
            (Content::Absent, _) => {
                lineage::begin(&self.own);
                Ok(())
            }
            (_, Content::Absent) => move_blocking(&self.kept, &self.own),
            _ => {
                lineage::carry(&self.kept, &self.own);
                crate::disk::sync(std::slice::from_ref(&self.own))?;
                let removed = fs::remove_dir(&self.kept).and_then(|()| sync_name(&self.kept));
                removed.map_err(ErrorKind::io("remove", &self.kept))
            }
        }
    }

    /// Moves the volume out of the engine, and leaves an empty directory there. Idempotent.
    pub fn keep(&self) -> Result<(), ErrorKind> {
        self.own.parent().into_iter().for_each(scratch::sweep);
        match (content(&self.own)?, content(&self.kept)?) {
            (Content::Filled, Content::Filled) => self.rename_namesake()?,
            (Content::Filled, _) => {}
            (Content::Empty, Content::Absent) if self.is_named => {}
            _ => return Ok(()),
        }
        if let Some(scope) = self.kept.parent().filter(|scope| !scope.exists()) {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(scope);
            let synced = created.and_then(|()| scope.ancestors().take(2).try_for_each(sync_name));
            synced.map_err(ErrorKind::io("create", scope))?;
        }
        move_blocking(&self.own, &self.kept)?;
        fs::create_dir(&self.own).map_err(ErrorKind::io("create", &self.own))
    }

    /// An older volume of the same name gets the present time as a suffix.
    fn rename_namesake(&self) -> Result<(), ErrorKind> {
        let renamed = format!("{}.{}", self.kept.display(), now().0);
        tracing::warn!(%renamed, "a kept volume is renamed, because a removed container leaves another of its name");
        rename_synced(&self.kept, renamed.as_ref()).map_err(ErrorKind::io("make room for", &self.kept))
    }
}

#[cfg(test)]
mod tests {
    use super::Content::{Absent, Empty, Filled};
    use super::*;

    /// A filled directory has one entry, which says where it has begun.
    fn dirs(root: &Path, own: Content, kept: Content) -> VolumeDirs {
        let dirs = VolumeDirs { own: root.join("own"), kept: root.join("volumes/scope/data"), is_named: true };
        for (path, content, entry) in [(&dirs.own, own, "own"), (&dirs.kept, kept, "kept")] {
            match content {
                Absent => {}
                Empty => fs::create_dir_all(path).unwrap(),
                Filled => fs::create_dir_all(path.join(entry)).unwrap(),
            }
        }
        dirs
    }

    fn entries(directory: &Path) -> Option<String> {
        Some(fs::read_dir(directory).ok()?.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect())
    }

    #[test]
    fn keeping_twice_displaces_no_data_and_invents_no_volume() {
        for (own, kept, expected, volumes) in [
            (Filled, Absent, Some("own"), 1),
            (Filled, Empty, Some("own"), 1),
            (Filled, Filled, Some("own"), 2),
            (Empty, Absent, Some(""), 1),
            (Empty, Filled, Some("kept"), 1),
            (Absent, Filled, Some("kept"), 1),
            (Absent, Absent, None, 0),
        ] {
            let root = tempfile::tempdir().unwrap();
            let dirs = dirs(root.path(), own, kept);
            dirs.keep().and_then(|()| dirs.keep()).unwrap();
            assert_eq!(entries(&dirs.kept).as_deref(), expected, "{own:?} {kept:?}");
            assert_eq!(fs::read_dir(dirs.kept.with_file_name("")).map_or(0, Iterator::count), volumes);
        }
    }

    #[test]
    fn the_image_fills_only_an_empty_volume() {
        for (own, kept, expected) in [(Filled, Filled, "kept"), (Filled, Empty, "own"), (Empty, Empty, "")] {
            let root = tempfile::tempdir().unwrap();
            let dirs = dirs(root.path(), own, kept);
            dirs.make_way().and_then(|()| dirs.adopt()).unwrap();
            assert_eq!((entries(&dirs.own).as_deref(), dirs.kept.exists()), (Some(expected), false));
        }
    }
}
