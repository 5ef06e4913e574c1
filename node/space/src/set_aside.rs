//! Lists, removes and collects set-aside data, and keeps the record of what was removed.
//!
//! Invariant: an item is collected only after it has lain unchanged for the whole time of the setting. That time is counted on the
//! monotonic clock while the site runs, so no date and no lack of disk space shortens it. A lost count begins again.
//! Invariant: the passwords of backup stores are never collected, nor is a ledger before the site has its blocks again.
//! Invariant: an item loses its name before its first file goes, and never while it is read.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{RemovedSetAside, SetAsideItem, SetAsideKind, SetAsideList};
use godwit_config::storage::json;
use godwit_config::storage::layout::{BACKUP_BOOK, LEDGER, SET_ASIDE_BOOK};
use godwit_config::storage::rebuild::FORGOT;
use godwit_containers::copy::scratch;
use godwit_containers::tree_move::sync_name;
use godwit_file::WriteOptions;
use godwit_options::build;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::items::{Item, Owner, roots, scan};
use crate::usage::size_of;

/// The removals that the record keeps, about 500 bytes each.
const RECORD_MAX: usize = 256;

/// The names at an item's top that a list shows.
const CONTENTS_MAX: usize = 32;

/// The bounds of the time between two counts, each of which writes the book.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Says whether a user may reach the items of this owner, or those without one.
pub type Visible<'a> = &'a dyn Fn(Option<&Owner>) -> bool;

/// A site's set-aside data.
pub struct SetAside {
    data_dir: PathBuf,
    /// The time after which an item is collected; none is for ever.
    keep: Option<Duration>,
    opened: Instant,
    book: Mutex<Book>,
    writers: Hold,
    lacks_blocks: Box<dyn Fn() -> bool + Send + Sync>,
}

/// Keeps data from being removed until it is dropped.
#[derive(Clone, Debug, Default)]
pub struct Hold(Arc<()>);

impl Hold {
    fn is_held(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Book {
    entries: BTreeMap<String, Entry>,
    removed: VecDeque<(RemovedSetAside, Option<Owner>)>,
    /// The book as it is on disk.
    #[serde(skip)]
    saved: Vec<u8>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Entry {
    /// See [`Item::changed`].
    changed: (i64, i64),
    age: Duration,
    /// The moment up to which this process has counted the age.
    #[serde(skip)]
    counted: Option<Instant>,
    #[serde(skip)]
    bytes: Option<u64>,
    #[serde(skip)]
    readers: Hold,
}

impl SetAside {
    /// Reads the book of a data directory.
    #[must_use]
    pub fn open(data_dir: &Path, keep: Option<Duration>) -> Self {
        let book = json::read(&data_dir.join(SET_ASIDE_BOOK)).unwrap_or_else(|error| {
            warn!(%error, "cannot read {SET_ASIDE_BOOK}: the record is lost, and set-aside data ages from now on");
            None
        });
        let mut book: Book = book.unwrap_or_default();
        book.saved = serde_json::to_vec(&book).unwrap_or_default();
        let (data_dir, book) = (data_dir.to_owned(), Mutex::new(book));
        Self {
            data_dir,
            keep,
            opened: Instant::now(),
            book,
            writers: Hold::default(),
            lacks_blocks: Box::new(|| false),
        }
    }

    /// Keeps the set-aside ledgers while `lacks_blocks` says that this site is an archive without all blocks.
    #[must_use]
    pub fn keeping_ledgers_while(self, lacks_blocks: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { lacks_blocks: Box::new(lacks_blocks), ..self }
    }

    /// To be held while the site sets something aside: new items do not age meanwhile, and cannot be removed. Does not block.
    #[must_use]
    pub fn writing(&self) -> Hold {
        self.writers.clone()
    }

    /// The items and the past removals that a user may see.
    #[must_use]
    pub fn list(&self, site_name: String, visible: Visible<'_>) -> SetAsideList {
        let describe = |item: Item| {
            let owner = item.owner();
            visible(owner.as_ref()).then(|| self.describe(&item, owner.as_ref()))
        };
        let items: Vec<_> = self.survey().into_iter().filter_map(describe).collect();
        let record = self.book.lock().removed.clone();
        let shown = record.into_iter().filter(|(_, owner)| visible(owner.as_ref()));
        let removed: Vec<_> = shown.map(|(removal, _)| removal).collect();
        build!(SetAsideList { site_name, keep_ms: self.keep.map(millis), items, removed })
    }

    /// The directory of an item, which stays until the hold is dropped. `is_root` is for the root of the site's machine.
    ///
    /// # Errors
    /// If the user sees no such item, or may not read it.
    pub fn read(&self, id: &str, visible: Visible<'_>, is_root: bool) -> Result<(PathBuf, Hold), ApiProblem> {
        let item = self.find(id, visible)?;
        if item.may_have_secrets() && !is_root {
            return Err(ApiProblem::new(Kind::Forbidden, format!("`{id}` may have the site's passwords or keys"))
                .remedy("fetch it as root on that site's machine, without a login"));
        }
        let book = self.book.lock();
        let entry = book.entries.get(id).ok_or_else(|| not_found(id))?;
        if self.is_unfinished(entry) {
            return Err(busy(id));
        }
        Ok((item.path, entry.readers.clone()))
    }

    /// Removes an item for a user.
    ///
    /// # Errors
    /// If the user sees no such item, if it is in use, and those of the file system.
    pub fn remove(&self, id: &str, visible: Visible<'_>, user: String) -> Result<RemovedSetAside, ApiProblem> {
        self.delete(&self.find(id, visible)?, Some(user))
    }

    /// Counts the items' ages up to `now`, and removes those that are due. Returns the pause until the next call; none if the
    /// site collects nothing.
    ///
    /// # Errors
    /// The first failure to remove an item. The others have been tried.
    pub fn collect(&self, now: Instant) -> Result<Option<Duration>, ApiProblem> {
        roots(&self.data_dir).iter().for_each(|(_, root)| scratch::sweep(root));
        let Some(keep) = self.keep else { return Ok(None) };
        // A site that runs only for minutes at a time loses at most half of them.
        let (mut pause, mut due) = (now.saturating_duration_since(self.opened).min(keep / 4), Vec::new());
        for item in self.survey() {
            let is_kept = self.is_irreplaceable(&item);
            let mut book = self.book.lock();
            let Some(entry) = book.entries.get_mut(&item.id) else { continue };
            if is_kept || self.is_unfinished(entry) {
                entry.counted = None;
                continue;
            }
            let since = entry.counted.unwrap_or(now);
            entry.age = entry.age.saturating_add(now.saturating_duration_since(since));
            entry.counted = Some(now.max(since));
            if entry.age < keep {
                pause = pause.min(keep - entry.age);
            } else if !entry.readers.is_held() {
                due.push(item);
            }
        }
        let results: Vec<_> = due.iter().map(|item| self.delete(item, None)).collect();
        self.save();
        // A user may have removed an item meanwhile, or begun to read it.
        let failure = results.into_iter().filter_map(Result::err).find(|problem| problem.kind == Kind::Failed);
        failure.map_or(Ok(Some(pause.clamp(PAUSE_MIN, PAUSE_MAX))), Err)
    }

    /// The size of all items. Each is measured once.
    pub(crate) fn bytes(&self) -> u64 {
        self.survey().iter().map(|item| self.size(item)).sum()
    }

    /// Finds the items, and gives each an entry.
    fn survey(&self) -> Vec<Item> {
        let mut book = self.book.lock();
        let (items, mut known) = (scan(&self.data_dir), std::mem::take(&mut book.entries));
        for item in &items {
            let same = known.remove(&item.id).filter(|entry| entry.changed == item.changed);
            let entry = same.unwrap_or_else(|| Entry { changed: item.changed, ..Entry::default() });
            book.entries.insert(item.id.clone(), entry);
        }
        items
    }

    fn find(&self, id: &str, visible: Visible<'_>) -> Result<Item, ApiProblem> {
        let found = self.survey().into_iter().find(|item| item.id == id);
        found.filter(|item| visible(item.owner().as_ref())).ok_or_else(|| not_found(id))
    }

    /// Whether an item may have the only copy of a store's password, or of blocks. It does not age, and only a user removes it.
    fn is_irreplaceable(&self, item: &Item) -> bool {
        let has = |name: &str| item.kind == SetAsideKind::Damaged && item.path.join(name).exists();
        has(BACKUP_BOOK) || has(LEDGER) && (self.data_dir.join(FORGOT).exists() || (self.lacks_blocks)())
    }

    fn is_unfinished(&self, entry: &Entry) -> bool {
        entry.age.is_zero() && self.writers.is_held()
    }

    fn size(&self, item: &Item) -> u64 {
        let known = self.book.lock().entries.get(&item.id).and_then(|entry| entry.bytes);
        known.unwrap_or_else(|| {
            let (is_final, bytes) = (!self.writers.is_held(), size_of(&item.path));
            if let Some(entry) = self.book.lock().entries.get_mut(&item.id) {
                entry.bytes = is_final.then_some(bytes);
            }
            bytes
        })
    }

    fn describe(&self, item: &Item, owner: Option<&Owner>) -> SetAsideItem {
        let age = self.book.lock().entries.get(&item.id).map_or(Duration::ZERO, |entry| entry.age);
        let mut contents = item.contents();
        contents.truncate(CONTENTS_MAX);
        build!(SetAsideItem {
            id: item.id.clone(),
            kind: item.kind,
            tenant: owner.and_then(|owner| owner.home.tenant.as_ref()).map(ToString::to_string),
            size_bytes: self.size(item),
            set_aside_ms: item.modified_ms,
            collected_in_ms: self
                .keep
                .filter(|_| !self.is_irreplaceable(item))
                .map(|keep| millis(keep.saturating_sub(age))),
            contents,
        })
    }

    /// Removes an item, and records that. Without a user it is collected.
    fn delete(&self, item: &Item, user: Option<String>) -> Result<RemovedSetAside, ApiProblem> {
        let failed = |error: io::Error| {
            ApiProblem::new(Kind::Failed, format!("cannot remove {}: {error}", item.path.display()))
                .remedy("check the disk of the site's data directory")
        };
        let (owner, nameless) = (item.owner(), scratch::beside(&item.path));
        let removal = build!(RemovedSetAside {
            id: item.id.clone(),
            size_bytes: self.size(item),
            set_aside_ms: item.modified_ms,
            removed_ms: godwit_options::clock::now().0,
            user,
        });
        {
            let mut book = self.book.lock();
            let entry = book.entries.get(&item.id).filter(|entry| entry.changed == item.changed);
            let entry = entry.ok_or_else(|| not_found(&item.id))?;
            if entry.readers.is_held() || self.is_unfinished(entry) {
                return Err(busy(&item.id));
            }
            // The record comes first, because the next start finishes the removal of a renamed item.
            book.removed.push_back((removal.clone(), owner));
            self.write(&mut book);
            if let Err(error) = fs::rename(&item.path, &nameless) {
                book.removed.pop_back();
                self.write(&mut book);
                return Err(failed(error));
            }
            book.entries.remove(&item.id);
            while book.removed.len() > RECORD_MAX {
                book.removed.pop_front();
            }
        }
        info!(item = removal.id, bytes = removal.size_bytes, user = removal.user, "removing set-aside data");
        let remove = |path: &Path| if path.is_dir() { godwit_disk::remove_tree(path) } else { fs::remove_file(path) };
        let removed = sync_name(&nameless).and_then(|()| remove(&nameless));
        // A full disk has room for the record only now.
        self.save();
        removed.map(|()| removal).map_err(failed)
    }

    fn save(&self) {
        self.write(&mut self.book.lock());
    }

    /// Writes the book if it has changed. After a failure the next call tries again.
    fn write(&self, book: &mut Book) {
        let bytes = serde_json::to_vec(&*book).unwrap_or_default();
        if bytes != book.saved {
            match godwit_file::write(&self.data_dir.join(SET_ASIDE_BOOK), &bytes, WriteOptions::DURABLE) {
                Ok(()) => book.saved = bytes,
                Err(error) => warn!(%error, "cannot save {SET_ASIDE_BOOK}"),
            }
        }
    }
}

fn millis(span: Duration) -> u64 {
    span.as_millis().try_into().unwrap_or(u64::MAX)
}

fn not_found(id: &str) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("the site has no set-aside data `{}` for you", id.escape_debug()))
        .remedy("`godwit aside list` shows what there is and what was removed; `--site` names another site")
}

fn busy(id: &str) -> ApiProblem {
    ApiProblem::new(Kind::Conflict, format!("`{id}` is being fetched, or the site is setting data aside"))
        .remedy("run the command again when that has ended")
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use godwit_protocol::operator::Home;
    use godwit_protocol::{ContainerId, SiteId};

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);
    const ALL: Visible<'static> = &|_| true;

    fn put(data: &Path, file: &str) {
        fs::create_dir_all(data.join(file).parent().unwrap()).unwrap();
        fs::write(data.join(file), [7; 8192]).unwrap();
    }

    fn filled() -> tempfile::TempDir {
        let data = tempfile::tempdir().unwrap();
        for file in ["engine/evicted/web.1/0-layer/f", "replaced/2/ab/layer/f", "aside/3/wal", "aside/loose"] {
            put(data.path(), file);
        }
        data
    }

    /// The number of items that are left after a collection at this moment.
    fn left(aside: &SetAside, now: Instant) -> usize {
        aside.collect(now).unwrap();
        aside.list(String::new(), ALL).items.len()
    }

    #[test]
    fn without_the_setting_nothing_is_collected_or_written() {
        let (data, now) = (filled(), Instant::now());
        let aside = SetAside::open(data.path(), None);
        assert_eq!([left(&aside, now), left(&aside, now + DAY * 999)], [4, 4]);
        assert!(!data.path().join(SET_ASIDE_BOOK).exists());
    }

    #[test]
    fn only_the_time_for_which_the_site_has_run_counts_whatever_the_dates_say() {
        let (data, now) = (filled(), Instant::now());
        fs::File::open(data.path().join("replaced/2")).unwrap().set_modified(UNIX_EPOCH).unwrap();
        let aside = SetAside::open(data.path(), Some(DAY * 3));
        assert_eq!([left(&aside, now), left(&aside, now + DAY * 2)], [4, 4]);
        let (aside, now) = (SetAside::open(data.path(), Some(DAY * 3)), now + DAY * 100);
        assert_eq!([left(&aside, now), left(&aside, now + DAY - PAUSE_MIN), left(&aside, now + DAY)], [4, 4, 0]);
        assert!(roots(data.path()).iter().all(|(_, root)| fs::read_dir(root).unwrap().count() == 0));
        let record = SetAside::open(data.path(), None).list(String::new(), ALL).removed;
        assert!(record.len() == 4 && record.iter().all(|one| one.user.is_none() && one.size_bytes >= 8192));
    }

    #[test]
    fn a_damaged_book_or_a_changed_item_begins_the_count_again() {
        let (data, now) = (filled(), Instant::now());
        let aside = SetAside::open(data.path(), Some(DAY * 3));
        assert_eq!([left(&aside, now), left(&aside, now + DAY * 2)], [4, 4]);
        fs::write(data.path().join(SET_ASIDE_BOOK), "{\"entries\":7").unwrap();
        let aside = SetAside::open(data.path(), Some(DAY * 3));
        assert_eq!([left(&aside, now), left(&aside, now + DAY * 2)], [4, 4]);
        // Longer than a tick of the file system's clock.
        std::thread::sleep(Duration::from_millis(20));
        put(data.path(), "aside/3/more");
        assert_eq!([left(&aside, now + DAY * 3), left(&aside, now + DAY * 5), left(&aside, now + DAY * 6)], [1, 1, 0]);
    }

    #[test]
    fn passwords_are_never_collected_and_a_ledger_ages_only_while_the_site_has_its_blocks() {
        let (data, now) = (tempfile::tempdir().unwrap(), Instant::now());
        for file in ["aside/1/ledger/CURRENT", "aside/2/backups.json", "replaced/3/ledger/f"] {
            put(data.path(), file);
        }
        let open = |lacks: bool| SetAside::open(data.path(), Some(DAY)).keeping_ledgers_while(move || lacks);
        let aside = open(true);
        assert_eq!([left(&aside, now), left(&aside, now + DAY * 9)], [3, 2]);
        assert!(aside.list(String::new(), ALL).items.iter().all(|item| item.collected_in_ms.is_none()));
        put(data.path(), FORGOT);
        let aside = open(false);
        assert_eq!([left(&aside, now), left(&aside, now + DAY * 9)], [2, 2]);
        fs::remove_file(data.path().join(FORGOT)).unwrap();
        assert_eq!([left(&aside, now + DAY * 20), left(&aside, now + DAY * 21)], [2, 1]);
        aside.remove("damaged-2", ALL, "root".to_owned()).unwrap();
    }

    #[test]
    fn an_item_stays_while_it_is_written_or_read() {
        let (data, now) = (filled(), Instant::now());
        let aside = SetAside::open(data.path(), Some(DAY));
        let refusal = || aside.remove("replaced-2", ALL, "ana".to_owned()).unwrap_err().kind;
        let writing = aside.writing();
        assert_eq!(([left(&aside, now), left(&aside, now + DAY * 5)], refusal()), ([4, 4], Kind::Conflict));
        drop(writing);
        let reading = aside.read("replaced-2", ALL, false).unwrap();
        assert_eq!(([left(&aside, now + DAY * 9), left(&aside, now + DAY * 10)], refusal()), ([4, 1], Kind::Conflict));
        drop(reading);
        assert_eq!(left(&aside, now + DAY * 10), 0);
    }

    #[test]
    fn a_user_reaches_only_what_is_visible_and_only_root_reads_the_sites_secrets() {
        let data = filled();
        put(data.path(), "aside/4/users/CURRENT");
        let home = Home { site: SiteId([1; 32]), mandate: None, tenant: None };
        let owner = Owner { container: ContainerId([2; 16]), home };
        owner.mark(&data.path().join("engine/evicted/web.1"));
        owner.mark(&data.path().join("replaced/2"));
        let (aside, own) = (SetAside::open(data.path(), None), |its: Option<&Owner>| its == Some(&owner));
        let items = aside.list(String::new(), &own).items;
        assert!(items.len() == 1 && items[0].id == "evicted-web.1" && items[0].contents == ["0-layer"], "{items:?}");
        for id in ["replaced-2", "evicted-..", "evicted-web.1/0-layer", ""] {
            assert_eq!(aside.read(id, &own, false).unwrap_err().kind, Kind::NotFound);
            assert_eq!(aside.remove(id, &own, String::new()).unwrap_err().kind, Kind::NotFound);
        }
        let reads = |id, is_root| aside.read(id, ALL, is_root).is_ok();
        assert_eq!(["damaged-3", "damaged-4", "damaged-loose"].map(|id| reads(id, false)), [true, false, false]);
        assert!(reads("damaged-4", true));
        aside.remove("replaced-2", ALL, "root".to_owned()).unwrap();
        aside.remove("evicted-web.1", &own, "ana".to_owned()).unwrap();
        let record = aside.list(String::new(), &own).removed;
        assert!(record.len() == 1 && record[0].user.as_deref() == Some("ana"), "{record:?}");
    }

    #[test]
    fn the_record_keeps_the_newest_removals_and_an_interrupted_one_is_finished() {
        let data = filled();
        put(data.path(), "replaced/.import-0-0~/half");
        let aside = SetAside::open(data.path(), None);
        aside.book.lock().removed = vec![(RemovedSetAside::default(), None); RECORD_MAX].into();
        aside.remove("replaced-2", ALL, "ana".to_owned()).unwrap();
        let record = aside.list(String::new(), ALL).removed;
        assert!(record.len() == RECORD_MAX && record[RECORD_MAX - 1].id == "replaced-2");
        assert_eq!((left(&aside, Instant::now()), fs::read_dir(data.path().join("replaced")).unwrap().count()), (3, 0));
    }
}
