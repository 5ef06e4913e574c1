//! Notes the containers that Docker's prunes could still harm, or that a backup of its volumes would miss, for `godwit health`.
//!
//! Each note is a file with the cause, in the site's run directory, so that it can be written while the data's disk is full.

use std::fs;
use std::path::{Path, PathBuf};

use godwit_protocol::ContainerId;

use crate::ErrorKind;
use crate::disk::list_dir;

/// The part of a container that is at risk.
#[derive(Clone, Copy, Debug)]
pub enum Exposure {
    /// Its layer, a volume or its record could not be sheltered.
    Files,
    /// Its image could not be copied, and may be in no registry.
    Image,
    /// A volume has no mirror in Docker's `volumes` directory.
    Mirror,
}

impl Exposure {
    fn dir(self, run: &Path) -> PathBuf {
        run.join("exposed").join(match self {
            Self::Files => "files",
            Self::Image => "image",
            Self::Mirror => "mirror",
        })
    }

    /// The containers with such a part, each with the cause.
    pub fn all(self, run: &Path) -> Vec<(ContainerId, String)> {
        let read = |note: PathBuf| Some((note.file_name()?.to_str()?.parse().ok()?, fs::read_to_string(&note).ok()?));
        list_dir(&self.dir(run)).unwrap_or_default().into_iter().filter_map(read).collect()
    }

    /// Writes a container's note, or deletes it if there is no cause.
    pub(super) fn note(self, run: &Path, container: ContainerId, cause: Option<&ErrorKind>) {
        let note = self.dir(run).join(container.to_string());
        drop(match cause {
            Some(cause) => fs::create_dir_all(self.dir(run)).and_then(|()| fs::write(note, cause.to_string())),
            None => fs::remove_file(note),
        });
    }
}
