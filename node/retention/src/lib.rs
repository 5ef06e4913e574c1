//! Which blocks a site keeps, where an archive's old blocks are, and which archives the mesh has.
//!
//! An archive is a site with the duty to keep every block, on its disk or in a backup store. The duty does not end with a seat.
//!
//! Invariant: an archive deletes a block only after a store has it, or after its book names the block as given up.
//!
//! This crate is internal, and may change in any release.
#![allow(missing_docs)] // Many items are public only for the daemon.

mod plan;
mod report;
pub mod segment;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use godwit_config::storage::archive::{self, ArchiveBook, GivenUp};
use godwit_config::storage::layout::LEDGER;
use godwit_config::storage::rebuild::ASIDE;
use godwit_config::{Config, LedgerLimit};
use godwit_ledger::block::Height;
use godwit_ledger::store::{Pruner, StoreError};
use godwit_options::clock::now;
use godwit_protocol::SiteId;
use parking_lot::Mutex;
use plan::Room;
use segment::{SEGMENT_BYTES, Segments};
use tracing::{info, warn};

/// The free space that pruning needs for RocksDB's buffers and one rewritten table. A write that fails would stop the ledger.
const WORKING_ROOM: u64 = 12 << 20;

/// Blocks beyond `retain` go once they are one in so many, because each pruning rewrites the index of records.
const BATCH_SHARE: u64 = 8;

/// The waits of an archive for blocks that no connected site has: while all other archives are up, and while one is off.
const WAIT: Duration = Duration::from_secs(10);
const WAIT_FOR_ABSENT: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("prune the ledger")]
    Store(#[from] StoreError),
    #[error("measure the ledger's disk, or write the files of its archive")]
    Io(#[from] io::Error),
}

/// What a site has heard of another member lately.
#[derive(Clone, Copy, Debug)]
pub enum Heard {
    Nothing,
    NoArchive,
    /// An archive with its height. A follower reports none.
    Archive(Option<Height>),
}

/// The handle that bounds a site's ledger. Any thread may use it.
pub struct Retention {
    data: PathBuf,
    /// The setting `retain` as a number, and whether it is "auto".
    retain: Option<u64>,
    is_auto: bool,
    limit: LedgerLimit,
    expects_archive: bool,
    /// Whether the site has run with a book before, and so knows whether it is an archive.
    knows_its_duty: bool,
    pruner: Pruner,
    /// Held while blocks are deleted, and while the duty begins.
    turn: Mutex<()>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    has_duty: bool,
    book: ArchiveBook,
    /// The other archives that are up, and the greatest height that one has reported.
    up: BTreeSet<SiteId>,
    archived: u64,
    /// The site is known to have no backup store.
    lacks_store: bool,
    /// A store has this site's blocks below this height.
    stored_below: u64,
    /// The blocks below this height should leave the disk.
    wanted_below: u64,
    /// The ledger's size when its disk became short.
    short_from: Option<u64>,
}

impl Known {
    /// The first block of the mesh that is not known to be in a store.
    fn first_unstored(&self) -> u64 {
        self.book.stored.as_ref().map_or(1, |(_, last)| last + 1)
    }
}

impl Retention {
    /// Reads the site's duty and book. The setting "all" begins the duty, and a number ends it.
    pub fn open(config: &Config, pruner: Pruner) -> Self {
        let (data, is_auto) = (config.data_dir.clone(), config.validators_retain_all);
        let has_duty = config.retain.is_none() || is_auto && archive::is_marked(&data);
        let read = ArchiveBook::read(&data);
        let (knows_its_duty, is_read) = (!matches!(read, Ok(None)), matches!(read, Ok(Some(_))));
        let book = read.inspect_err(|error| warn!(%error, "cannot read the book of archives: learning them anew"));
        let book = book.ok().flatten().unwrap_or_default();
        if let Err(error) =
            archive::mark(&data, has_duty).and_then(|()| if is_read { Ok(()) } else { book.write(&data) })
        {
            warn!(%error, "cannot record whether this site is an archive");
        }
        Self {
            data,
            retain: config.retain,
            is_auto,
            limit: config.ledger_limit,
            expects_archive: config.expect_archive,
            knows_its_duty,
            pruner,
            turn: Mutex::new(()),
            known: Mutex::new(Known { has_duty, book, ..Known::default() }),
        }
    }

    /// Whether the site has the duty of an archive, even if it lacks blocks.
    pub fn has_duty(&self) -> bool {
        self.known.lock().has_duty
    }

    /// Whether the site is an archive that has every block, on its disk or in a store.
    pub fn is_whole(&self) -> bool {
        let known = self.known.lock();
        known.has_duty && self.pruner.base().0 <= known.first_unstored()
    }

    /// Makes a validator that has all blocks an archive, and returns whether it has become one. A seat that a site only
    /// passes while it rebuilds its ledger does not count.
    pub fn take_seat(&self, is_rebuilding: bool) -> bool {
        let is_due = || self.is_auto && !self.has_duty() && self.pruner.base() == Height(1);
        if !is_due() || is_rebuilding && self.knows_its_duty {
            return false;
        }
        let _turn = self.turn.lock();
        if !is_due() {
            return false;
        }
        info!("this validator has all blocks: it is an archive from now on, also without its seat");
        if let Err(error) = archive::mark(&self.data, true) {
            warn!(%error, "cannot record that this site is an archive");
        }
        self.known.lock().has_duty = true;
        true
    }

    /// The other archives, also those that are off.
    pub fn others(&self) -> BTreeSet<SiteId> {
        self.known.lock().book.others.clone()
    }

    /// Learns from the announcements of the other members. If `is_complete`, a site that is not among them has left the mesh.
    pub fn hear(&self, members: impl Iterator<Item = (SiteId, Heard)>, is_complete: bool) {
        let (members, mut known) = (members.collect::<BTreeMap<_, _>>(), self.known.lock());
        let mut others = known.book.others.clone();
        others.retain(|site| members.get(site).map_or(!is_complete, |heard| !matches!(heard, Heard::NoArchive)));
        known.up.clear();
        let mut archived: Option<u64> = None;
        for (site, heard) in members {
            if let Heard::Archive(height) = heard {
                others.insert(site);
                known.up.insert(site);
                archived = archived.max(Some(height.unwrap_or_else(|| self.pruner.tip().unwrap_or_default()).0));
            }
        }
        known.archived = archived.unwrap_or(known.archived);
        if others != known.book.others {
            known.book.others = others;
            if let Err(error) = known.book.write(&self.data) {
                warn!(%error, "cannot store the mesh's archives");
            }
        }
    }

    /// For how long this site waits for blocks that no connected site has, before it takes a snapshot. None is for ever.
    pub fn patience(&self) -> Option<Duration> {
        let known = self.known.lock();
        self.retain.map(|_| if known.book.others.is_subset(&known.up) { WAIT } else { WAIT_FOR_ABSENT })
    }

    /// Runs `adopt`, which replaces all blocks with the snapshot of a height. An archive first names what it skips, and sets its
    /// blocks aside.
    pub fn skip_to<T>(&self, height: Height, adopt: impl FnOnce() -> T) -> T {
        let _turn = self.turn.lock();
        if self.has_duty() {
            let mut why = "no connected site had the blocks that it had missed".to_owned();
            match self.set_aside() {
                Ok(Some(copy)) => why += &format!("; it moved its earlier blocks to {}", copy.display()),
                Ok(None) => {}
                Err(error) => warn!(?error, "cannot set this archive's blocks aside"),
            }
            if let Err(error) = self.give_up(height.0, why) {
                warn!(%error, "cannot record the blocks that this archive gives up");
            }
        }
        adopt()
    }

    fn set_aside(&self) -> Result<Option<PathBuf>, Error> {
        let first = self.pruner.base().0.max(self.known.lock().first_unstored());
        if self.pruner.tip()?.0 < first {
            return Ok(None);
        }
        let aside = self.data.join(ASIDE).join(now().0.to_string());
        fs::create_dir_all(&aside)?;
        self.pruner.copy_to(&aside.join(LEDGER))?;
        Ok(Some(aside))
    }

    /// Records that the blocks up to `last` go, as far as no store has them.
    fn give_up(&self, last: u64, why: String) -> io::Result<()> {
        let mut known = self.known.lock();
        let first = known.first_unstored();
        if first > last {
            return Ok(());
        }
        warn!("this archive gives up the blocks {first} to {last}: {why}");
        known.book.given_up = Some(GivenUp { first, last, at: now(), why });
        known.book.write(&self.data)
    }

    /// The bytes of the ledger's store. It lists one directory.
    pub fn size(&self) -> u64 {
        let files = fs::read_dir(self.data.join(LEDGER)).into_iter().flatten().flatten();
        files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
    }

    fn room(&self) -> io::Result<Room> {
        let limit = match self.limit {
            LedgerLimit::None => None,
            LedgerLimit::Bytes(bytes) => Some(bytes),
            LedgerLimit::Auto => {
                let disk = nix::sys::statvfs::statvfs(&self.data)?;
                Some(disk.blocks().saturating_mul(disk.fragment_size()) / if self.has_duty() { 2 } else { 4 })
            }
        };
        Ok(Room { size: self.size(), free: godwit_disk::free_space(&self.data)?.bytes, limit })
    }

    /// Deletes the blocks that `retain`, the limit or a short disk call for, and frees their space. Blocks the thread, and does not
    /// need the event loop.
    pub fn prune(&self) -> Result<(), Error> {
        let _turn = self.turn.lock();
        let (room, base, tip) = (self.room()?, self.pruner.base().0, self.pruner.tip()?.0);
        let needed = self.pruner.first_needed()?.0;
        let below = |room: Room, bytes| (base + room.blocks_in(bytes, (tip + 1).saturating_sub(base))).min(needed);
        let wanted = below(room, room.excess());
        let (has_duty, stored, has_store, short_from) = {
            let mut known = self.known.lock();
            known.short_from =
                room.is_short().then(|| known.short_from.map_or(room.size, |before| before.min(room.size)));
            known.wanted_below = wanted;
            if base <= known.first_unstored() && known.book.given_up.take().is_some() {
                known.book.write(&self.data)?;
            }
            (known.has_duty, known.stored_below, !known.lacks_store, known.short_from)
        };
        if needed <= base || room.free < WORKING_ROOM {
            return Ok(());
        }
        let mut end = if has_duty { wanted.min(stored) } else { wanted.max(self.beyond_retained(base, tip, needed)) };
        if has_duty && end <= base && room.sacrifice(has_store, short_from).is_some() {
            // RocksDB's write-ahead log must not cost history.
            self.pruner.flush()?;
            let room = self.room()?;
            if let Some((bytes, why)) = room.sacrifice(has_store, short_from) {
                end = below(room, bytes);
                self.give_up(end - 1, why.to_owned())?;
            }
        }
        if end > base {
            self.pruner.flush()?;
            self.pruner.delete_below(Height(end))?;
            self.pruner.compact(room.free / 2)?;
            info!(base = end, bytes = self.size(), "pruned the ledger");
        }
        Ok(())
    }

    /// The height below which `retain` keeps nothing. Within its limit in bytes, a site also keeps what no archive has yet.
    fn beyond_retained(&self, base: u64, tip: u64, needed: u64) -> u64 {
        let (retain, known) = (self.retain.unwrap_or(u64::MAX), self.known.lock());
        let mut end = (tip.saturating_sub(retain) + 1).min(needed);
        if self.limit != LedgerLimit::None && !known.book.others.is_empty() {
            end = end.min(known.archived.saturating_add(1));
        }
        if end > base.saturating_add(retain / BATCH_SHARE) { end } else { base }
    }
}

/// An archive's blocks in a backup store. The daemon runs restic.
impl Retention {
    /// Chooses among the site's stores the one for blocks: the one in use, or else the one named `ledger`, or else the first.
    pub fn choose_store<'a>(&self, names: &[&'a str]) -> io::Result<Option<&'a str>> {
        let mut known = self.known.lock();
        known.lacks_store = names.is_empty();
        let used = known.book.stored.as_ref().map(|(name, _)| name.clone());
        let named = |wanted: &str| names.iter().copied().find(|name| *name == wanted);
        let chosen = used.as_deref().and_then(named).or_else(|| named("ledger")).or(names.first().copied());
        if chosen.is_none() || used.is_some() && chosen != used.as_deref() {
            known.stored_below = 0;
            if known.book.stored.take().is_some() {
                known.book.write(&self.data)?;
            }
        }
        Ok(chosen)
    }

    /// Notes that this process reaches no store, as that of a follower.
    pub fn lack_store(&self) {
        self.known.lock().lacks_store = true;
    }

    /// Whether blocks wait for a store.
    pub fn wants_store(&self) -> bool {
        let known = self.known.lock();
        known.has_duty && known.wanted_below > known.stored_below.max(self.pruner.base().0)
    }

    /// Learns what a store has.
    pub fn note_stored(&self, store: &str, segments: &Segments) -> io::Result<()> {
        let mut known = self.known.lock();
        let stored = Some((store.to_owned(), segments.first_missing(1) - 1)).filter(|(_, last)| *last > 0);
        if stored != known.book.stored {
            let book = ArchiveBook { stored, ..known.book.clone() };
            book.write(&self.data)?;
            known.book = book;
        }
        known.stored_below = segments.first_missing(self.pruner.base().0);
        Ok(())
    }

    /// Writes the oldest blocks that the store lacks into a directory, and returns the first and last height. Blocks the thread.
    pub fn write_segment(&self, directory: &Path) -> Result<(u64, u64), Error> {
        let store = self.pruner.reader().ok_or_else(|| io::Error::other("the site is stopping"))?;
        let first = self.known.lock().stored_below.max(self.pruner.base().0);
        let end = self.pruner.first_needed()?.0.max(first + 1);
        // restic needs as much again for its temporary files.
        let bytes = (self.room()?.free / 4).clamp(1, SEGMENT_BYTES);
        Ok((first, segment::write(&store, first, end, bytes, directory)?))
    }

    /// The store that has a block which is no longer on the disk.
    pub fn store_of(&self, height: Height) -> Option<String> {
        let (store, last) = self.known.lock().book.stored.clone()?;
        (height < self.pruner.base() && height.0 <= last).then_some(store)
    }
}
