//! Lists and removes set-aside data, and keeps the record of what was removed.
//!
//! Invariant: only a user removes an item, because any may be the last copy of something.
//! Invariant: an item loses its name before its first file goes, and never while it is read.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{RemovedSetAside, SetAsideItem, SetAsideList};
use godwit_config::storage::json;
use godwit_config::storage::layout::SET_ASIDE_BOOK;
use godwit_containers::tree_move::sync_name;
use godwit_copy::scratch;
use godwit_os::file::WriteOptions;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use crate::items::{Item, Owner, roots, scan};
use crate::usage::size_of;

/// The removals that the record keeps, about 500 bytes each.
const RECORD_MAX: usize = 256;

/// The names at an item's top that a list shows.
const CONTENTS_MAX: usize = 32;

/// Says whether a user may reach the items of this owner, or those without one.
pub type Visible<'a> = &'a dyn Fn(Option<&Owner>) -> bool;

/// A site's set-aside data.
pub struct SetAside {
    data_dir: PathBuf,
    book: Mutex<Book>,
    writers: Hold,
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
    #[serde(skip)]
    entries: BTreeMap<String, Entry>,
    removed: VecDeque<(RemovedSetAside, Option<Owner>)>,
    /// The book as it is on disk.
    #[serde(skip)]
    saved: Vec<u8>,
}

#[derive(Debug, Default)]
struct Entry {
    /// See [`Item::changed`].
    changed: (i64, i64),
    bytes: Option<u64>,
    readers: Hold,
}

impl SetAside {
    /// Reads the book of a data directory.
    #[must_use]
    pub fn open(data_dir: &Path) -> Self {
        let book = json::read(&data_dir.join(SET_ASIDE_BOOK)).unwrap_or_else(|error| {
            warn!(%error, "cannot read {SET_ASIDE_BOOK}: the record of removed set-aside data is lost");
            None
        });
        let mut book: Book = book.unwrap_or_default();
        book.saved = serde_json::to_vec(&book).unwrap_or_default();
        Self { data_dir: data_dir.to_owned(), book: Mutex::new(book), writers: Hold::default() }
    }

    /// To be held while the site sets something aside: no item is fetched or removed meanwhile. Does not block.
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
        SetAsideList { site_name, items, removed, ..Default::default() }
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
        if self.writers.is_held() {
            return Err(busy(id));
        }
        Ok((item.path, entry.readers.clone()))
    }

    /// Removes an item for a user.
    ///
    /// # Errors
    /// If the user sees no such item, if it is in use, and those of the file system.
    pub fn remove(&self, id: &str, visible: Visible<'_>, user: String) -> Result<RemovedSetAside, ApiProblem> {
        self.delete(&self.find(id, visible)?, user)
    }

    /// Finishes the removals that a crash has interrupted. Blocks.
    pub fn sweep(&self) {
        roots(&self.data_dir).iter().for_each(|(_, root)| scratch::sweep(root));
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
        let mut contents = item.contents();
        contents.truncate(CONTENTS_MAX);
        SetAsideItem {
            id: item.id.clone(),
            kind: item.kind,
            tenant: owner.and_then(|owner| owner.home.tenant.as_ref()).map(ToString::to_string),
            size_bytes: self.size(item),
            set_aside_ms: item.modified_ms,
            contents,
            ..Default::default()
        }
    }

    /// Removes an item, and records that.
    fn delete(&self, item: &Item, user: String) -> Result<RemovedSetAside, ApiProblem> {
        let failed = |error: io::Error| {
            ApiProblem::new(Kind::Failed, format!("cannot remove {}: {error}", item.path.display()))
                .remedy("check the disk of the site's data directory")
        };
        let (owner, nameless) = (item.owner(), scratch::beside(&item.path));
        let removal = RemovedSetAside {
            id: item.id.clone(),
            size_bytes: self.size(item),
            set_aside_ms: item.modified_ms,
            removed_ms: godwit_options::clock::now().0,
            user: Some(user),
        };
        {
            let mut book = self.book.lock();
            let entry = book.entries.get(&item.id).filter(|entry| entry.changed == item.changed);
            let entry = entry.ok_or_else(|| not_found(&item.id))?;
            if entry.readers.is_held() || self.writers.is_held() {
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
        let remove =
            |path: &Path| if path.is_dir() { godwit_os::disk::remove_tree(path) } else { fs::remove_file(path) };
        let removed = sync_name(&nameless).and_then(|()| remove(&nameless));
        // A full disk has room for the record only now.
        self.write(&mut self.book.lock());
        removed.map(|()| removal).map_err(failed)
    }

    /// Writes the book if it has changed. After a failure the next call tries again.
    fn write(&self, book: &mut Book) {
        let bytes = serde_json::to_vec(&*book).unwrap_or_default();
        if bytes != book.saved {
            match godwit_os::file::write(&self.data_dir.join(SET_ASIDE_BOOK), &bytes, WriteOptions::DURABLE) {
                Ok(()) => book.saved = bytes,
                Err(error) => warn!(%error, "cannot save {SET_ASIDE_BOOK}"),
            }
        }
    }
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
    use godwit_protocol::operator::Home;
    use godwit_protocol::{ContainerId, SiteId};

    use super::*;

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

    #[test]
    fn the_record_of_a_site_that_collected_items_opens() {
        let data = filled();
        let entry = r#""replaced-2":{"changed":[1,2],"age":{"secs":1209600,"nanos":0}}"#;
        let removed = serde_json::to_string(&[(RemovedSetAside::default(), None::<Owner>)]).unwrap();
        fs::write(data.path().join(SET_ASIDE_BOOK), format!(r#"{{"entries":{{{entry}}},"removed":{removed}}}"#))
            .unwrap();
        let list = SetAside::open(data.path()).list(String::new(), ALL);
        assert_eq!((list.items.len(), list.removed.len()), (4, 1));
    }

    #[test]
    fn an_item_stays_while_it_is_written_or_read() {
        let data = filled();
        let aside = SetAside::open(data.path());
        let remove = || aside.remove("replaced-2", ALL, "ana".to_owned()).map(drop).map_err(|problem| problem.kind);
        let writing = aside.writing();
        assert_eq!(remove(), Err(Kind::Conflict));
        drop(writing);
        let reading = aside.read("replaced-2", ALL, false).unwrap();
        assert_eq!(remove(), Err(Kind::Conflict));
        drop(reading);
        assert_eq!(remove(), Ok(()));
    }

    #[test]
    fn a_user_reaches_only_what_is_visible_and_only_root_reads_the_sites_secrets() {
        let data = filled();
        put(data.path(), "aside/4/users/CURRENT");
        let home = Home { site: SiteId([1; 32]), mandate: None, tenant: None };
        let owner = Owner { container: ContainerId([2; 16]), home };
        owner.mark(&data.path().join("engine/evicted/web.1"));
        owner.mark(&data.path().join("replaced/2"));
        let (aside, own) = (SetAside::open(data.path()), |its: Option<&Owner>| its == Some(&owner));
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
        let aside = SetAside::open(data.path());
        aside.book.lock().removed = vec![(RemovedSetAside::default(), None); RECORD_MAX].into();
        aside.remove("replaced-2", ALL, "ana".to_owned()).unwrap();
        let record = aside.list(String::new(), ALL).removed;
        assert!(record.len() == RECORD_MAX && record[RECORD_MAX - 1].id == "replaced-2");
        aside.sweep();
        assert_eq!(fs::read_dir(data.path().join("replaced")).unwrap().count(), 0);
    }
}
