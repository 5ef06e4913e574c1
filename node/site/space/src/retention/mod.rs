//! Which blocks a site keeps, where an archive's old blocks are, and which archives the mesh has.
//!
//! An archive is a site with the duty to keep every block, on its disk or in a backup store. The duty does not end with a seat.
//!
//! Invariant: an archive deletes a block only after it has read it back from a store, or has set it aside.
//! Invariant: the limit and a short disk cost another site only the blocks that an archive has, unless nobody wants the history.

mod plan;
mod report;
pub mod segment;
mod stored;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use godwit_config::storage::archive::{self, ArchiveBook, GivenUp};
use godwit_config::storage::layout::LEDGER;
use godwit_config::storage::rebuild::create_aside;
use godwit_config::{Config, LedgerLimit};
use godwit_ledger::block::Height;
use godwit_ledger::store::{Pruner, StoreError};
use godwit_options::clock::now;
use godwit_protocol::{Millis, SiteId};
use parking_lot::{Mutex, MutexGuard};
use plan::Room;
use tracing::{info, warn};

/// The free space that pruning needs for RocksDB's buffers and one rewritten table. A write that fails would stop the ledger.
const WORKING_ROOM: u64 = 12 << 20;

/// Blocks beyond `retain` go once they are one in so many, because each pruning rewrites the index of records.
const BATCH_SHARE: u64 = 8;

/// The blocks that are deleted in one turn, for which the event loop may have to wait.
const TURN_BLOCKS: u64 = 256;

/// Another archive that lags by at most so many blocks can replace this one. Its reported height is some seconds old.
const LAG_MAX: u64 = 1024;

/// The ages at which [`ArchiveBook::matched`] is written again, and at which it ends.
const MATCH_RENEWED: Millis = Millis(6 * 3_600_000);
const MATCH_KEPT: Millis = Millis(24 * 3_600_000);

/// The waits of an archive for blocks that no connected site has: if each other archive has said that it lacks them, and otherwise.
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
    /// Admits one pruning at a time. The event loop never takes it.
    pruning: Mutex<()>,
    /// Held while a few blocks are deleted, while the duty begins, and while a snapshot replaces all blocks.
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
    /// The first block on the disk of each other archive that has refused a request.
    bases: BTreeMap<SiteId, Height>,
    /// The store for blocks.
    chosen: Option<String>,
    /// The site is known to have no backup store.
    lacks_store: bool,
    /// The chosen store is a directory on the ledger's disk, so moving blocks there frees nothing.
    is_store_on_own_disk: bool,
    /// This site has read its blocks below this height back from the chosen store.
    stored_below: u64,
    /// The blocks below this height should leave the disk.
    wanted_below: u64,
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
            pruning: Mutex::new(()),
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
        let (mut archived, mut served): (Option<u64>, Option<Height>) = (None, None);
        for (site, heard) in members {
            if let Heard::Archive(height) = heard {
                others.insert(site);
                known.up.insert(site);
                archived = archived.max(Some(height.unwrap_or_else(|| self.pruner.tip().unwrap_or_default()).0));
                // A follower serves no blocks.
                served = served.max(height);
            }
        }
        known.archived = archived.unwrap_or(if others.is_empty() { 0 } else { known.archived });
        let (now, before) = (now(), known.book.matched);
        let within = |age: Millis| before.filter(|at| now.0.abs_diff(at.0) < age.0);
        let is_level = |height: &Height| self.pruner.tip().is_ok_and(|tip| tip.0.saturating_sub(height.0) <= LAG_MAX);
        let matched = if known.has_duty && !others.is_empty() {
            within(MATCH_RENEWED).or_else(|| served.filter(is_level).map(|_| now)).or_else(|| within(MATCH_KEPT))
        } else {
            None
        };
        if others != known.book.others || matched != before {
            (known.book.others, known.book.matched) = (others, matched);
            if let Err(error) = known.book.write(&self.data) {
                warn!(%error, "cannot store the mesh's archives");
            }
        }
    }

    /// Learns from a site's answer that its disk has no block below `base`.
    pub fn hear_base(&self, site: SiteId, base: Height) {
        let mut known = self.known.lock();
        if known.book.others.contains(&site) {
            known.bases.insert(site, base);
        }
    }

    /// For how long this site at `height` waits for blocks that no connected site has, before it takes a snapshot. None is for ever.
    /// A site that `rebuilds_unasked` starts no container meanwhile, and has no operator to end the wait.
    pub fn patience(&self, height: Height, rebuilds_unasked: bool) -> Option<Duration> {
        let known = self.known.lock();
        let lacks_them = |site: &SiteId| known.bases.get(site).is_some_and(|base| *base > height.next());
        let wait = if known.book.others.iter().all(lacks_them) { WAIT } else { WAIT_FOR_ABSENT };
        (self.retain.is_some() || rebuilds_unasked).then_some(wait)
    }

    /// Runs `adopt`, which replaces all blocks with the snapshot of a height. An archive first names what it skips, and sets its
    /// blocks aside. If it cannot, `adopt` does not run.
    pub fn skip_to<T>(&self, height: Height, adopt: impl FnOnce() -> T) -> Result<T, Error> {
        let _turn = self.turn.lock();
        if self.has_duty() {
            let mut why = "no connected site had the blocks that it had missed".to_owned();
            let copy = self.set_aside()?;
            if let Some(copy) = &copy {
                why += &format!("; it keeps its earlier blocks in {}", copy.display());
            }
            // After a failure the ledger keeps its blocks, and the next try makes a copy of its own.
            self.give_up(height.0, why).inspect_err(|_| drop(copy.as_deref().map(godwit_os::disk::remove_tree)))?;
        }
        Ok(adopt())
    }

    fn set_aside(&self) -> Result<Option<PathBuf>, Error> {
        let first = self.pruner.base().0.max(self.known.lock().first_unstored());
        if self.pruner.tip()?.0 < first {
            return Ok(None);
        }
        let aside = create_aside(&self.data, now())?;
        self.pruner.copy_to(&aside.join(LEDGER)).inspect_err(|_| drop(godwit_os::disk::remove_tree(&aside)))?;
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
        Ok(Room { size: self.size(), free: godwit_os::disk::free_space(&self.data)?.bytes, limit })
    }

    /// Deletes the blocks that `retain`, the limit or a short disk call for, and frees their space. Blocks the thread, and does not
    /// need the event loop.
    pub fn prune(&self) -> Result<(), Error> {
        let _only = self.pruning.lock();
        self.prune_in(self.room()?)
    }

    fn prune_in(&self, room: Room) -> Result<(), Error> {
        let (base, tip, needed) = (self.pruner.base().0, self.pruner.tip()?.0, self.pruner.first_needed()?.0);
        let going = room.blocks_in(room.excess().max(room.shortage()), (tip + 1).saturating_sub(base));
        let (has_duty, end) = {
            let mut known = self.known.lock();
            known.wanted_below = (base + going).min(needed);
            if self.pruner.base().0 <= known.first_unstored()
                && (known.book.given_up.is_some() || known.book.removed_store.is_some())
            {
                (known.book.given_up, known.book.removed_store) = (None, None);
                known.book.write(&self.data)?;
            }
            let end = if known.has_duty {
                known.wanted_below.min(known.stored_below)
            } else {
                let is_unwanted = !self.expects_archive && known.book.others.is_empty();
                let spare_below = if is_unwanted { u64::MAX } else { known.archived.saturating_add(1) };
                known.wanted_below.min(spare_below).max(self.beyond_retained(&known, base, tip, needed))
            };
            (known.has_duty, end)
        };
        if end > base && room.free >= WORKING_ROOM {
            self.pruner.flush()?;
            self.delete(base, end, has_duty)?;
            self.pruner.compact(room.free / 2)?;
            info!(base = self.pruner.base().0, bytes = self.size(), "pruned the ledger");
        }
        Ok(())
    }

    /// Deletes the blocks from `base` on and below `end` in turns, unless the duty has begun since the decision.
    fn delete(&self, mut base: u64, end: u64, had_duty: bool) -> Result<(), StoreError> {
        while base < end {
            let turn = self.turn.lock();
            if self.has_duty() != had_duty {
                break;
            }
            base = end.min(base + TURN_BLOCKS);
            self.pruner.delete_below(Height(base))?;
            MutexGuard::unlock_fair(turn);
        }
        Ok(())
    }

    /// The height below which `retain` keeps nothing. A site with a limit in bytes also keeps what no archive has yet, and so does
    /// one with "auto", whose copy may be the only one.
    fn beyond_retained(&self, known: &Known, base: u64, tip: u64, needed: u64) -> u64 {
        let retain = self.retain.unwrap_or(u64::MAX);
        let mut end = (tip.saturating_sub(retain) + 1).min(needed);
        let may_be_last = self.is_auto && self.expects_archive;
        if may_be_last || self.limit != LedgerLimit::None && !known.book.others.is_empty() {
            end = end.min(known.archived.saturating_add(1));
        }
        if end > base.saturating_add(retain / BATCH_SHARE) { end } else { base }
    }
}
