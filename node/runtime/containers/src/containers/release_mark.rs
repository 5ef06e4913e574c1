//! The mark on disk that an arriving container may have run here.
//!
//! After a power cut an engine may list a container as never started although it has run, and has acknowledged writes. The journal
//! cannot tell either: its entry may precede the last changes of the files. So the mark is set between their sync and the release.
//! Its twin in the run directory tells whether the machine has rebooted since.
//!
//! Invariant: a container without the mark has not run here. One with the mark has all of its files on this disk.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use godwit_os::file::WriteOptions;
use godwit_protocol::ContainerId;

use super::Containers;
use crate::ErrorKind;

const UNSET: &[u8] = b"0";
const SET: &[u8] = b"1";

pub(super) struct ReleaseMark {
    on_disk: PathBuf,
    until_reboot: PathBuf,
}

impl Containers {
    pub(super) fn release_mark(&self, container: ContainerId) -> ReleaseMark {
        let below = |root: &Path| root.join("released").join(container.to_string());
        ReleaseMark { on_disk: below(&self.config.state), until_reboot: below(&self.config.run) }
    }
}

impl ReleaseMark {
    /// Makes the unset mark ahead of the freeze. Setting it then changes no metadata, and waits for no journal of the file system.
    pub fn create(&self) -> Result<(), ErrorKind> {
        let created =
            self.make_directories().and_then(|()| godwit_os::file::write(&self.on_disk, UNSET, WriteOptions::DURABLE));
        created.map_err(ErrorKind::io("write", &self.on_disk))
    }

    pub fn exists(&self) -> bool {
        self.on_disk.exists()
    }

    pub fn set(&self) -> Result<(), ErrorKind> {
        if !self.exists() {
            // The container was prepared before an upgrade.
            self.create()?;
        }
        let twin = self.make_directories().and_then(|()| fs::write(&self.until_reboot, SET));
        twin.map_err(ErrorKind::io("write", &self.until_reboot)).and_then(|()| self.set_on_disk())
    }

    /// Leaves the mark as a reboot after the release does, which records that the container's memory is lost.
    pub fn set_for_earlier_boot(&self) -> Result<(), ErrorKind> {
        drop(fs::remove_file(&self.until_reboot));
        self.set_on_disk()
    }

    fn set_on_disk(&self) -> Result<(), ErrorKind> {
        let file = File::options().write(true).create(true).truncate(false).open(&self.on_disk);
        let set = file.and_then(|mut file| file.write_all(SET).and_then(|()| file.sync_data()));
        set.map_err(ErrorKind::io("write", &self.on_disk))
    }

    /// Whether the machine has rebooted since the container was released, so that its memory is lost.
    pub fn is_of_earlier_boot(&self) -> bool {
        !self.until_reboot.exists() && fs::read(&self.on_disk).is_ok_and(|content| content == SET)
    }

    pub fn remove(&self) {
        if fs::remove_file(&self.on_disk).is_ok() {
            // After a power cut the mark would pass for that of the container's successor in the engine.
            drop(self.on_disk.parent().map(|directory| File::open(directory)?.sync_all()));
        }
        drop(fs::remove_file(&self.until_reboot));
    }

    fn make_directories(&self) -> io::Result<()> {
        [&self.on_disk, &self.until_reboot]
            .into_iter()
            .filter_map(|file| file.parent())
            .try_for_each(fs::create_dir_all)
    }
}
