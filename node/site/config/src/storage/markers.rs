//! A set of containers that survives a restart: a directory with one marker file for each.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use godwit_protocol::ContainerId;

/// The directory of the markers, which is created with the first one.
#[derive(Clone)]
pub struct Markers(pub PathBuf);

impl Markers {
    /// On disk when this returns.
    pub fn set(&self, container: &ContainerId) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        File::create(self.file(container))?.sync_all()?;
        File::open(&self.0)?.sync_all()
    }

    /// One that stays, on a disk that fails, is found again by the next life.
    pub fn clear(&self, container: &ContainerId) {
        if fs::remove_file(self.file(container)).is_ok() {
            let _ = File::open(&self.0).and_then(|dir| dir.sync_all());
        }
    }

    /// Writes a note into a marker that is set. It is not synced: it is about a running container, which a reboot ends.
    pub fn annotate(&self, container: &ContainerId, note: &str) -> io::Result<()> {
        fs::write(self.file(container), note)
    }

    /// The note in a marker that is set.
    pub fn note(&self, container: &ContainerId) -> Option<String> {
        fs::read_to_string(self.file(container)).ok()
    }

    /// The notes of all markers.
    pub fn notes(&self) -> Vec<String> {
        self.all().iter().filter_map(|container| self.note(container)).collect()
    }

    pub fn has(&self, container: &ContainerId) -> bool {
        self.file(container).exists()
    }

    pub fn all(&self) -> BTreeSet<ContainerId> {
        let names = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.file_name());
        names.filter_map(|name| name.to_str()?.parse().ok()).collect()
    }

    fn file(&self, container: &ContainerId) -> PathBuf {
        self.0.join(container.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_there_for_the_next_life_until_it_is_cleared() {
        let root = tempfile::tempdir().unwrap();
        let marks = || Markers(root.path().join("marks"));
        let [one, other] = [ContainerId([1; 16]), ContainerId([2; 16])];
        marks().clear(&one);
        assert!(marks().all().is_empty());
        for container in [one, one, other] {
            marks().set(&container).unwrap();
        }
        marks().clear(&one);
        assert!(!marks().has(&one) && marks().has(&other));
        assert_eq!(marks().all(), BTreeSet::from([other]));
    }
}
