//! The second half of a round: hashes the chunks of files that may have changed.

use std::collections::HashSet;
use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

use godwit_os::write_back::{start_write_back, write_back};
use godwit_protocol::Hash;
use rustix::fs::{Statx, StatxAttributes};

use super::index::{Fingerprint, Found, Id, Reading, What};
use super::layout::Layout;
use super::tracking::Outcome;
use super::{LARGE, Moment, Round};
use crate::LayerError;
use crate::files::{self, Node};
use crate::tree::{Attributes, CELL, Content, Entry, Kind, UNKNOWN};

/// Chunks that one thread reads at a time: large files are shared out in pieces of 4 MiB.
const SLICE: usize = 16;

/// A file with all but the hashes of its `unread` chunks.
pub struct Prepared<'a> {
    pub found: &'a Found,
    fingerprint: Fingerprint,
    attributes: Attributes,
    content: Content,
    layout: Option<Layout>,
    /// The index of each among the file's chunks, and its cell.
    unread: Vec<(usize, u64)>,
    counts: bool,
}

impl Prepared<'_> {
    /// The bytes that are read of it.
    pub fn cost(&self) -> u64 {
        self.unread.iter().flat_map(|(_, cell)| self.content.parts(*cell)).map(|part| part.length).sum()
    }

    const fn is_whole(&self) -> bool {
        self.unread.len() == self.content.chunks.len()
    }

    pub(super) fn outcome(&self, round: &Round<'_>) -> Outcome {
        Outcome { is_whole: self.is_whole(), is_busy: !round.is_quiet(&self.fingerprint) }
    }

    pub fn into_reading(self) -> (Id, Reading) {
        let Self { found, fingerprint, attributes, content, layout, counts, .. } = self;
        let entry = Arc::new(Entry { path: found.path.clone(), kind: Kind::File(content), attributes });
        (found.id, Reading { fingerprint, counts, entry, layout })
    }
}

impl Round<'_> {
    /// Reads each unread file once, large ones by several threads; what went meanwhile is left out.
    pub(super) fn read<'a>(&self, found: &'a [Found]) -> Result<Vec<Prepared<'a>>, LayerError> {
        let mut seen = HashSet::new();
        let unread: Vec<_> =
            found.iter().filter(|one| matches!(one.what, What::Unread) && seen.insert(one.id)).collect();
        if self.moment == Moment::Running {
            // All of them first, so that the disk has a queue to work on.
            self.each(&unread, |_, one| {
                files::open_regular(&self.scanner.root, &one.path).map(|file| start_write_back(&file)).ok()
            });
        }
        let prepared = self.each(&unread, |_, one| self.prepare(one));
        let mut prepared = prepared.into_iter().collect::<Result<Vec<_>, _>>()?;
        let slices: Vec<(usize, Range<usize>)> = prepared
            .iter()
            .enumerate()
            .filter_map(|(at, file)| file.as_ref().map(|file| (at, file.unread.len())))
            .flat_map(|(at, cells)| {
                (0..cells.max(1)).step_by(SLICE).map(move |from| (at, from..cells.min(from + SLICE)))
            })
            .collect();
        let hashed = self.each(&slices, |buffer, (at, range)| {
            self.hash(prepared[*at].as_ref().expect("only what was prepared is sliced"), range.clone(), buffer)
        });
        for ((at, range), hashed) in slices.into_iter().zip(hashed) {
            let Some(file) = &mut prepared[at] else { continue };
            match hashed? {
                Some((hashes, is_steady)) => {
                    file.unread[range].iter().zip(hashes).for_each(|((at, _), hash)| file.content.chunks[*at] = hash);
                    file.counts &= is_steady;
                }
                None => prepared[at] = None,
            }
        }
        Ok(prepared.into_iter().flatten().collect())
    }

    /// Opens a file that was found, unless its name is gone or stands for another by now.
    fn open(&self, found: &Found) -> Result<Option<File>, LayerError> {
        self.unless_gone("open", &found.path, found.id.open(&self.scanner.root, &found.path))
    }

    /// The order of the calls is what [`Scanner`](super::Scanner) promises.
    fn prepare<'a>(&self, found: &'a Found) -> Result<Option<Prepared<'a>>, LayerError> {
        let (Found { path, id, .. }, limits) = (found, &self.scanner.limits);
        let Some(file) = self.open(found)? else { return Ok(None) };
        if self.moment == Moment::Running {
            write_back(&file).map_err(self.io("write back", path))?;
        }
        let meta = files::stat_fd(&file).map_err(self.io("read", path))?;
        let size = meta.stx_size;
        if size > limits.content {
            return Err(LayerError::TooLarge { path: self.full(path), limit: limits.content });
        }
        let extents = files::extents(&file, size, limits.extents).map_err(self.io("find the holes of", path))?;
        let extents = extents.ok_or_else(|| LayerError::malformed(path, "the files exceed the limit on holes"))?;
        let Some((attributes, _)) = self.attributes(path, Node::Open(&file), &meta)? else { return Ok(None) };
        let layout = self.has_ranges(&meta).then(|| Layout::of(&file).ok()).flatten();
        let mut content = Content { size, extents, chunks: Vec::new() };
        let (cells, chunks) = self.known_chunks(*id, &content, layout.as_ref());
        content.chunks = chunks;
        let unread: Vec<_> = cells.into_iter().enumerate().filter(|(at, _)| content.chunks[*at] == UNKNOWN).collect();
        let fingerprint = Fingerprint::of(&meta);
        let mut prepared = Prepared { found, fingerprint, attributes, content, layout, unread, counts: false };
        match (self.moment, prepared.is_whole()) {
            (Moment::Stopped, false) => prepared.unread.iter().for_each(|(_, cell)| files::prefetch(&file, *cell)),
            (Moment::Running, true) => {
                prepared.counts = self.scanner.told == Some(id.device) && self.is_quiet(&fingerprint)
            }
            // A reading that rests on events does not count once events are lost.
            _ => {}
        }
        Ok(Some(prepared))
    }

    /// Whether the ranges of a file's changes are tracked. Persistent memory is written past the page cache.
    fn has_ranges(&self, meta: &Statx) -> bool {
        self.scanner.tracking.is_some() && meta.stx_size >= LARGE && !meta.stx_attributes.contains(StatxAttributes::DAX)
    }

    /// Each cell of a file with its hash, which is [`UNKNOWN`] unless tracking shows the chunk to be unchanged.
    fn known_chunks(&self, id: Id, content: &Content, layout: Option<&Layout>) -> (Vec<u64>, Vec<Hash>) {
        let tracking = self.scanner.tracking.as_ref().filter(|tracking| tracking.covers(id));
        let known = tracking.and_then(|_| self.scanner.index.inodes.get(&id)).map(|inode| &inode.reading);
        let moved = known.and_then(|known| Some(layout?.moved_since(known.layout.as_ref()?)));
        let old = known.filter(|_| moved.is_some()).and_then(|known| known.entry.kind.content());
        let written = tracking.and_then(|it| it.written(id));
        let has_changed =
            |cell| moved.as_ref().is_some_and(|it| it.touches(cell)) || written.is_some_and(|it| it.contains(cell));
        content.cells_in(old).map(|(cell, hash)| (cell, hash.filter(|_| !has_changed(cell)).unwrap_or(UNKNOWN))).unzip()
    }

    /// Some of a file's hashes, and whether it stayed as it was.
    fn hash(
        &self,
        file: &Prepared<'_>,
        range: Range<usize>,
        buffer: &mut Vec<u8>,
    ) -> Result<Option<(Vec<Hash>, bool)>, LayerError> {
        let (Some(opened), path) = (self.open(file.found)?, &file.found.path) else { return Ok(None) };
        buffer.resize(CELL, 0);
        let mut hashes = Vec::with_capacity(range.len());
        // The changes of a freeze stay cached, because they are read again to be sent.
        let keeps = self.moment == Moment::Stopped && !file.is_whole();
        let read = if keeps { files::read_cell } else { files::read_cell_uncached };
        for &(_, cell) in &file.unread[range] {
            let bytes = read(&opened, &file.content, cell, buffer).map_err(|error| self.io("read", path)(error))?;
            let hash = files::hash(bytes);
            if let Some(records) = &self.scanner.records {
                let known =
                    self.scanner.index.inodes.get(&file.found.id).and_then(|it| it.reading.entry.kind.content());
                records.lock().add_chunk(known.and_then(|old| old.hash(cell)), hash, bytes);
            }
            hashes.push(hash);
        }
        let is_steady = Fingerprint::of(&files::stat_fd(&opened).map_err(self.io("read", path))?) == file.fingerprint;
        if !is_steady && self.moment == Moment::Stopped {
            return Err(LayerError::Changed(self.full(path)));
        }
        Ok(Some((hashes, is_steady)))
    }
}
