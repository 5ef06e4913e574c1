//! Keeps track of an archive's blocks in a backup store. The daemon runs restic.

use std::io;
use std::path::Path;

use godwit_config::storage::archive::ArchiveBook;
use godwit_ledger::block::Height;

use crate::retention::segment::{self, SEGMENT_BYTES, Segment, Segments};
use crate::retention::{Error, Retention};

impl Retention {
    /// Chooses among the site's stores the one for blocks: the one in use, or else the one named `ledger`, or else the first.
    pub fn choose_store<'a>(&self, names: &[&'a str]) -> io::Result<Option<&'a str>> {
        let mut known = self.known.lock();
        known.lacks_store = names.is_empty();
        let stored = known.book.stored.as_ref().map(|(name, _)| name.clone());
        let named = |wanted: &str| names.iter().copied().find(|name| *name == wanted);
        let used = [&stored, &known.book.removed_store].into_iter().flatten().find_map(|name| named(name));
        let chosen = used.or_else(|| named("ledger")).or(names.first().copied());
        if chosen != known.chosen.as_deref() {
            (known.chosen, known.stored_below) = (chosen.map(str::to_owned), 0);
        }
        if stored.is_some() && chosen != stored.as_deref() {
            (known.book.stored, known.book.removed_store) = (None, stored);
            known.book.write(&self.data)?;
        }
        Ok(chosen)
    }

    /// Notes that this process reaches no store, as that of a follower.
    pub fn lack_store(&self) {
        self.known.lock().lacks_store = true;
    }

    /// Notes whether the chosen store is a directory on the ledger's disk.
    pub fn note_store_on_own_disk(&self, is_on_it: bool) {
        self.known.lock().is_store_on_own_disk = is_on_it;
    }

    /// Whether blocks wait for a store.
    pub fn wants_store(&self) -> bool {
        let known = self.known.lock();
        known.has_duty && known.wanted_below > known.stored_below.max(self.pruner.base().0)
    }

    /// Learns what the chosen store lists.
    pub fn note_stored(&self, store: &str, segments: &Segments) -> io::Result<()> {
        let mut known = self.known.lock();
        if known.chosen.as_deref() != Some(store) {
            return Ok(());
        }
        let stored = Some((store.to_owned(), segments.first_missing(1) - 1)).filter(|(_, last)| *last > 0);
        if stored != known.book.stored {
            let book = ArchiveBook { stored, ..known.book.clone() };
            book.write(&self.data)?;
            known.book = book;
        }
        known.stored_below = known.stored_below.min(segments.first_missing(self.pruner.base().0));
        Ok(())
    }

    /// The first block on the disk that has not been read back from the store.
    pub fn first_unread(&self) -> u64 {
        self.known.lock().stored_below.max(self.pruner.base().0)
    }

    /// Checks the restored segment that has [`Self::first_unread`]. Its blocks may then leave the disk. Blocks the thread.
    pub fn read_back(&self, store: &str, segment: &Segment, directory: &Path) -> io::Result<()> {
        segment::check(directory, self.first_unread(), segment.last)?;
        let mut known = self.known.lock();
        if known.chosen.as_deref() == Some(store) {
            known.stored_below = segment.last.saturating_add(1);
        }
        Ok(())
    }

    /// Writes the oldest blocks that the store lacks into a directory, and returns the first and last height. Blocks the thread.
    pub fn write_segment(&self, directory: &Path) -> Result<(u64, u64), Error> {
        let store = self.pruner.reader().ok_or_else(|| io::Error::other("the site is stopping"))?;
        let first = self.first_unread();
        let end = self.pruner.first_needed()?.0.max(first + 1);
        // restic needs as much again for its temporary files.
        let bytes = (self.room()?.free / 4).clamp(1, SEGMENT_BYTES);
        Ok((first, segment::write(&store, first, end, bytes, directory)?))
    }

    /// The store whose removal would cost this site the mesh's first blocks.
    pub fn needed_store(&self) -> Option<String> {
        self.store_of(Height(1))
    }

    /// The store that has a block which is no longer on the disk.
    pub fn store_of(&self, height: Height) -> Option<String> {
        let (store, last) = self.known.lock().book.stored.clone()?;
        (height < self.pruner.base() && height.0 <= last).then_some(store)
    }
}
