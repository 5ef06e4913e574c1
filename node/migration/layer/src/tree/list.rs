//! A tree's entries in the order of their paths, in pages that its copies share.
//!
//! Copying a tree, changing it and comparing it with an earlier copy all cost by the pages that differ. That keeps the names that
//! did not change out of a freeze.

use std::fmt;
use std::sync::{Arc, OnceLock};

use godwit_protocol::Hash;

use super::{Entry, Kind};
use crate::path::LayerPath;

/// The most entries of a page. A change copies one page, and a copy of a million entries has a few thousand pages.
const PAGE_MAX: usize = 256;

/// Everything of a layer, the root first, in the order of paths.
#[derive(Clone, Default)]
pub struct Tree {
    /// None is empty.
    pages: Vec<Arc<Page>>,
    derived: Arc<Derived>,
}

#[derive(Clone)]
struct Page {
    entries: Vec<Arc<Entry>>,
    totals: OnceLock<Totals>,
}

/// Values that are computed once for a tree and its unchanged copies.
#[derive(Default)]
struct Derived {
    root: OnceLock<Hash>,
    /// The index of each page's first entry.
    starts: OnceLock<Vec<usize>>,
}

/// Sums over entries.
#[derive(Clone, Copy, Default)]
pub struct Totals {
    /// Bytes of files, with their holes.
    pub content: u64,
    /// Bytes of files, without their holes.
    pub data: u64,
    pub extents: usize,
    pub chunks: usize,
    pub links: usize,
}

/// The entries that two trees have at one path: the old tree's, and the new tree's.
pub type Difference<'a> = (Option<&'a Arc<Entry>>, Option<&'a Arc<Entry>>);

impl Totals {
    fn of(entry: &Entry) -> Self {
        match &entry.kind {
            Kind::File(file) => {
                let (extents, chunks) = (file.extents.len(), file.chunks.len());
                Self { content: file.size, data: file.data(), extents, chunks, links: 0 }
            }
            kind => Self { links: usize::from(matches!(kind, Kind::Link(_))), ..Self::default() },
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            content: self.content.saturating_add(other.content),
            data: self.data.saturating_add(other.data),
            extents: self.extents + other.extents,
            chunks: self.chunks + other.chunks,
            links: self.links + other.links,
        }
    }
}

impl Page {
    fn of(entries: Vec<Arc<Entry>>) -> Arc<Self> {
        Arc::new(Self { entries, totals: OnceLock::new() })
    }

    fn totals(&self) -> Totals {
        *self.totals.get_or_init(|| self.entries.iter().fold(Totals::default(), |sum, it| sum.plus(Totals::of(it))))
    }
}

impl Tree {
    /// Its entries, the root first, in the order of paths.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.pages.iter().flat_map(|page| &page.entries).map(AsRef::as_ref)
    }

    pub(crate) fn len(&self) -> usize {
        self.pages.iter().map(|page| page.entries.len()).sum()
    }

    pub(crate) fn totals(&self) -> Totals {
        self.pages.iter().fold(Totals::default(), |sum, page| sum.plus(page.totals()))
    }

    /// The hard links among its entries, each with the path that it stands for.
    pub(crate) fn links(&self) -> impl Iterator<Item = (&LayerPath, &LayerPath)> {
        let entries = self.pages.iter().filter(|page| page.totals().links > 0).flat_map(|page| &page.entries);
        entries.filter_map(|entry| if let Kind::Link(first) = &entry.kind { Some((&entry.path, first)) } else { None })
    }

    /// The entries whose paths are not less than `from`.
    pub(crate) fn from(&self, from: &[u8]) -> impl Iterator<Item = &Arc<Entry>> + use<'_> {
        let (page, Ok(at) | Err(at)) = self.search(from);
        let first = self.pages.get(page).map_or(&[][..], |page| &page.entries[at..]);
        first.iter().chain(self.pages.iter().skip(page + 1).flat_map(|page| &page.entries))
    }

    /// The entry at a path.
    pub(crate) fn at(&self, path: &LayerPath) -> Option<&Arc<Entry>> {
        let (page, at) = self.search(path.bytes());
        at.ok().map(|at| &self.pages[page].entries[at])
    }

    pub(crate) fn at_mut(&mut self, path: &LayerPath) -> Option<&mut Entry> {
        let (page, at) = self.search(path.bytes());
        at.ok().map(|at| Arc::make_mut(&mut self.page_mut(page)[at]))
    }

    /// The index of a path among the entries.
    pub(crate) fn index_of(&self, path: &LayerPath) -> Option<usize> {
        let (page, at) = self.search(path.bytes());
        at.ok().map(|at| self.starts()[page] + at)
    }

    pub(crate) fn nth(&self, index: usize) -> Option<&Entry> {
        let page = self.starts().partition_point(|start| *start <= index).checked_sub(1)?;
        self.pages[page].entries.get(index - self.starts()[page]).map(AsRef::as_ref)
    }

    /// Adds an entry, or replaces the one at its path.
    pub(crate) fn insert(&mut self, entry: Arc<Entry>) {
        match self.search(entry.path.bytes()) {
            (page, Ok(at)) if self.pages[page].entries[at] == entry => {}
            (page, Ok(at)) => self.page_mut(page)[at] = entry,
            // Entries that come in order fill their pages.
            (page, Err(at)) if self.pages.is_empty() || (page + 1, at) == (self.pages.len(), PAGE_MAX) => {
                self.pages.push(Page::of(vec![entry]));
                self.derived = Arc::default();
            }
            (page, Err(at)) => {
                let entries = self.page_mut(page);
                entries.insert(at, entry);
                if entries.len() > PAGE_MAX {
                    let half = entries.split_off(PAGE_MAX / 2);
                    self.pages.insert(page + 1, Page::of(half));
                }
            }
        }
    }

    pub(crate) fn remove(&mut self, path: &LayerPath) {
        let (page, Ok(at)) = self.search(path.bytes()) else { return };
        self.page_mut(page).remove(at);
        if self.pages[page].entries.is_empty() {
            self.pages.remove(page);
        }
    }

    /// The entries in which this tree differs from `old`, in the order of paths.
    pub(crate) fn differences<'a>(&'a self, old: &'a Self) -> Vec<Difference<'a>> {
        let (mut old, mut new, mut found) = (Cursor(&old.pages, 0), Cursor(&self.pages, 0), Vec::new());
        loop {
            if let (Cursor([ours, rest @ ..], 0), Cursor([theirs, more @ ..], 0)) = (&old, &new)
                && Arc::ptr_eq(ours, theirs)
            {
                (old, new) = (Cursor(rest, 0), Cursor(more, 0));
                continue;
            }
            match (old.peek(), new.peek()) {
                (None, None) => return found,
                (Some(was), Some(is)) if Arc::ptr_eq(was, is) || was.path == is.path => {
                    let pair = (old.next(), new.next());
                    found.extend((was != is).then_some(pair));
                }
                (Some(was), is) if is.is_none_or(|is| was.path < is.path) => found.push((old.next(), None)),
                _ => found.push((None, new.next())),
            }
        }
    }

    pub(super) fn cached_root(&self) -> &OnceLock<Hash> {
        &self.derived.root
    }

    /// The page that has a path or would take it, and the path's place in that page.
    fn search(&self, path: &[u8]) -> (usize, Result<usize, usize>) {
        let page = self.pages.partition_point(|page| page.entries[0].path.bytes() <= path).saturating_sub(1);
        let within = |page: &Arc<Page>| page.entries.binary_search_by(|entry| entry.path.bytes().cmp(path));
        (page, self.pages.get(page).map_or(Err(0), within))
    }

    fn page_mut(&mut self, page: usize) -> &mut Vec<Arc<Entry>> {
        self.derived = Arc::default();
        let page = Arc::make_mut(&mut self.pages[page]);
        page.totals.take();
        &mut page.entries
    }

    fn starts(&self) -> &[usize] {
        self.derived.starts.get_or_init(|| {
            let lengths = self.pages.iter().map(|page| page.entries.len());
            lengths.scan(0, |start, length| Some(std::mem::replace(start, *start + length))).collect()
        })
    }
}

/// The pages that remain, and the position in the first.
struct Cursor<'a>(&'a [Arc<Page>], usize);

impl<'a> Cursor<'a> {
    fn peek(&self) -> Option<&'a Arc<Entry>> {
        self.0.first().map(|page| &page.entries[self.1])
    }

    fn next(&mut self) -> Option<&'a Arc<Entry>> {
        let entry = self.peek()?;
        self.1 += 1;
        if self.1 == self.0[0].entries.len() {
            *self = Self(&self.0[1..], 0);
        }
        Some(entry)
    }
}

impl FromIterator<Entry> for Tree {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        let mut tree = Self::default();
        entries.into_iter().for_each(|entry| tree.insert(Arc::new(entry)));
        tree
    }
}

impl PartialEq for Tree {
    fn eq(&self, other: &Self) -> bool {
        self.differences(other).is_empty()
    }
}

impl Eq for Tree {}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.entries()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::Attributes;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]
        #[test]
        fn a_tree_behaves_as_a_sorted_map(rounds in prop::collection::vec(prop::collection::vec((0..2000, 0u32..4), 0..1500), 1..5)) {
            let (mut tree, mut model) = (Tree::default(), BTreeMap::new());
            for round in rounds {
                let (old_tree, old_model) = (tree.clone(), model.clone());
                for (name, uid) in round {
                    let path = LayerPath::ROOT.join(format!("{name}").as_bytes()).unwrap();
                    let entry = Entry { path: path.clone(), kind: Kind::Fifo, attributes: Attributes { uid, ..Attributes::default() } };
                    if uid == 0 {
                        tree.remove(&path);
                        model.remove(&path);
                    } else {
                        tree.insert(Arc::new(entry.clone()));
                        model.insert(path, entry);
                    }
                }
                prop_assert!(tree.entries().eq(model.values()) && old_tree.entries().eq(old_model.values()));
                for (index, (path, entry)) in model.iter().enumerate() {
                    prop_assert_eq!((tree.index_of(path), tree.nth(index)), (Some(index), Some(entry)));
                }
                let mut paths: Vec<_> = model.keys().chain(old_model.keys()).filter(|path| model.get(*path) != old_model.get(*path)).collect();
                paths.sort();
                paths.dedup();
                let found = tree.differences(&old_tree);
                prop_assert!(found.iter().map(|(old, new)| &old.or(*new).unwrap().path).eq(paths));
            }
        }
    }
}
