//! Compares what tracking has kept with the disk: slowly in use, and all of it in tests.

use std::ops::Bound;
use std::time::{Duration, Instant};

use godwit_protocol::Hash;

use super::Scanner;
use super::index::{Fingerprint, Id};
use super::layout::Layout;
use super::tracking::Tracking;
use crate::files;
use crate::path::LayerPath;
use crate::tree::{CELL, Content, Entry, Tree};

/// One name or chunk is compared for so much time that passes: 4 GB or 100,000 files take about an hour, and 0.3 % of a core.
const PER_NAME: Duration = Duration::from_millis(5);
const PER_CHUNK: Duration = Duration::from_millis(200);

/// No round makes up for more time than this.
const BUDGET_MAX: Duration = Duration::from_secs(5);

/// By then any call that made a change has ended, and its event was taken.
const GRACE: Duration = Duration::from_secs(5);

/// A name, or a chunk of it.
type Place = (LayerPath, Option<u64>);

#[derive(Clone)]
pub struct Scrub {
    last: Instant,
    /// What was compared last.
    cursor: Place,
    /// A difference that an event may yet explain, with what the index had and since when.
    doubt: Option<(Place, Recorded, Instant)>,
}

#[derive(Clone, PartialEq)]
enum Recorded {
    Name(Id, Fingerprint),
    Chunk(Id, Hash),
}

impl Scrub {
    pub fn new() -> Self {
        Self { last: Instant::now(), cursor: (LayerPath::ROOT, None), doubt: None }
    }

    /// Goes on after a scan's events were taken. Returns a name whose change has had no event.
    pub fn step(&mut self, scanner: &Scanner, tracking: &Tracking) -> Option<LayerPath> {
        if let Some((place, recorded, since)) = self.doubt.take()
            && differs(scanner, tracking, &place).is_some_and(|again| again == recorded)
        {
            if since.elapsed() >= GRACE {
                return Some(place.0);
            }
            self.doubt = Some((place, recorded, since));
            return None;
        }
        let now = Instant::now();
        self.last = self.last.max(now.checked_sub(BUDGET_MAX).unwrap_or(now));
        while self.last < now && self.doubt.is_none() {
            self.cursor = next(scanner, &self.cursor);
            self.last += if self.cursor.1.is_some() { cost_of_chunk(scanner, &self.cursor) } else { PER_NAME };
            self.doubt = differs(scanner, tracking, &self.cursor).map(|recorded| (self.cursor.clone(), recorded, now));
        }
        None
    }
}

fn content<'a>(scanner: &'a Scanner, path: &LayerPath) -> Option<&'a Content> {
    scanner.index.tree.at(path)?.kind.content()
}

fn cost_of_chunk(scanner: &Scanner, (path, cell): &Place) -> Duration {
    let length = content(scanner, path).zip(*cell).map_or(0, |(content, cell)| content.cell_length(cell));
    PER_NAME + PER_CHUNK.mul_f64(length as f64 / CELL as f64)
}

fn next(scanner: &Scanner, (path, cell): &Place) -> Place {
    if let Some(next) = content(scanner, path).and_then(|content| content.cells().find(|its| Some(*its) > *cell)) {
        return (path.clone(), Some(next));
    }
    let mut after = scanner.index.names.range::<LayerPath, _>((Bound::Excluded(path), Bound::Unbounded));
    (after.next().map_or(LayerPath::ROOT, |(path, _)| path.clone()), None)
}

/// What the index has of a place, if the disk has something else and no event says so.
fn differs(scanner: &Scanner, tracking: &Tracking, (path, cell): &Place) -> Option<Recorded> {
    let id = *scanner.index.names.get(path).filter(|id| tracking.covers(**id))?;
    let reading = &scanner.index.inodes.get(&id)?.reading;
    let (known, written) = (reading.fingerprint, tracking.written(id));
    let Some(cell) = *cell else {
        let meta =
            files::open_beneath(&scanner.root, path.as_path(), rustix::fs::OFlags::PATH).and_then(files::stat_fd);
        // A directory's time shows the names that came and went. A file's time also moves at a write that fails.
        let is_same = |now: Fingerprint| {
            (now.mode, now.size) == (known.mode, known.size) && (!id.is_dir || now.mtime == known.mtime)
        };
        let has_changed = meta.is_ok_and(|meta| Id::of(&meta) == id && !is_same(Fingerprint::of(&meta)));
        return (has_changed && written.is_none() && tracking.is_exact()).then_some(Recorded::Name(id, known));
    };
    let content = content(scanner, path).filter(|_| written.is_none_or(|written| !written.contains(cell)))?;
    let file = id.open(&scanner.root, path).ok()?;
    let (hash, mut buffer) = (content.hash(cell)?, vec![0; CELL]);
    if files::hash(files::read_cell_uncached(&file, content, cell, &mut buffer).ok()?) == hash {
        return None;
    }
    // The next scan finds these changes without an event for the chunk.
    let is_explained = match &reading.layout {
        Some(layout) => Layout::of(&file).ok()?.moved_since(layout).touches(cell),
        None => written.is_some() || !tracking.is_exact(),
    };
    (!is_explained && files::stat_fd(&file).ok()?.stx_size >= content.size).then_some(Recorded::Chunk(id, hash))
}

/// The first name in which a tracked tree differs from a full scan.
pub fn first_difference(tracked: &Tree, full: &Tree) -> Option<LayerPath> {
    full.differences(tracked).into_iter().find_map(|pair| match pair {
        (Some(tracked), Some(full)) if reads_the_same(tracked, full) => None,
        (tracked, full) => tracked.or(full).map(|entry| entry.path.clone()),
    })
}

/// Preallocated space counts as data while the page cache has its zeros, and as a hole otherwise.
fn reads_the_same(a: &Entry, b: &Entry) -> bool {
    let (Some(ours), Some(theirs)) = (a.kind.content(), b.kind.content()) else { return false };
    let hash = |file: &Content, cell| file.hash(cell).unwrap_or_else(|| files::hash(&vec![0; file.cell_length(cell)]));
    let has_same_bytes = || ours.cells().chain(theirs.cells()).all(|cell| hash(ours, cell) == hash(theirs, cell));
    (&a.attributes, ours.size) == (&b.attributes, theirs.size) && has_same_bytes()
}
