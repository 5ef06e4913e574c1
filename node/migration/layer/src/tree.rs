//! A layer's manifest: its entries, with content hashes in place of content.
//!
//! Content is hashed with BLAKE3 in chunks of a fixed size at fixed offsets. Containers change large files in place
//! (databases) or by appending (logs), where fixed chunking loses nothing. Content-defined chunking would find shifted
//! data at a third of the speed, and files with shifted data are small: a chunk or two.

mod list;

use std::collections::HashSet;

use godwit_protocol::Hash;
use serde::{Deserialize, Serialize};

pub use self::list::Tree;
use crate::bounded::at_most;
use crate::path::LayerPath;
use crate::{Form, LayerError, Limits, is_overlays};

/// The size of all chunks but a file's last: the one that other parts of a checkpoint have, so that hashing and framing cost
/// little and a lost chunk is cheap to fetch again.
pub const CHUNK: u64 = godwit_protocol::handoff::manifest::CHUNK as u64;
/// The same, of memory.
pub(crate) const CELL: usize = godwit_protocol::handoff::manifest::CHUNK as usize;

/// Linux's limits for one attribute.
const XATTR_NAME_MAX: usize = 255;
const XATTR_VALUE_MAX: usize = 65_536;
/// Attributes of one file. ext4 has room for a few dozen.
const XATTRS_MAX: usize = 1024;
/// Ranges of data of one file: 64 MiB in memory.
pub(crate) const EXTENTS_MAX: usize = 4 << 20;
/// Linux's limit for a link's target.
const TARGET_MAX: usize = 4095;
/// What fits the kernel's device numbers.
const MAJOR_MAX: u32 = 0xfff;
const MINOR_MAX: u32 = 0xf_ffff;

/// The entries and chunks of a tree that can be searched within a freeze: half a millisecond.
const SMALL_TREE: usize = 4096;

const MISSING_LINK: &str = "hard link to a missing entry";

/// A chunk whose content is not known: no content has this hash.
pub(crate) const UNKNOWN: Hash = Hash::ZERO;

/// Identifies a chunk in the round's tree, by its entry and its index in that file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ChunkIndex {
    pub entry: u32,
    pub chunk: u32,
}

impl ChunkIndex {
    /// Above all sizes there is no such place, and nobody can ask for it.
    pub(crate) fn new(entry: usize, cell: u64) -> Self {
        Self { entry: u32::try_from(entry).unwrap_or(u32::MAX), chunk: u32::try_from(cell).unwrap_or(u32::MAX) }
    }
}

/// One name in a layer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Where it lies.
    pub path: LayerPath,
    /// What it is.
    pub kind: Kind,
    /// Owner, mode, time and extended attributes: nothing for what has none of its own, see [`Kind::has_attributes`].
    pub attributes: Attributes,
}

/// What a name stands for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A directory.
    Directory {
        /// In an overlay: hides what layers below have under its name.
        opaque: bool,
    },
    /// A regular file.
    File(Content),
    /// A symbolic link to this target.
    Symlink(Vec<u8>),
    /// A FIFO.
    Fifo,
    /// A character device.
    Char(Device),
    /// A block device.
    Block(Device),
    /// In an overlay: the name is deleted.
    Whiteout,
    /// Another name of the entry at this path, which comes earlier.
    Link(LayerPath),
}

/// A device's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    pub major: u32,
    pub minor: u32,
}

/// What a file holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Content {
    /// Its length in bytes.
    pub size: u64,
    /// Where it has data, in order, apart from each other; the rest are holes.
    #[serde(deserialize_with = "at_most::<_, _, EXTENTS_MAX>")]
    pub extents: Vec<Extent>,
    /// BLAKE3 of each chunk, holes read as zeros; chunks that are all hole are left out.
    pub chunks: Vec<Hash>,
}

/// A range with data, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Extent {
    pub offset: u64,
    pub length: u64,
}

impl Extent {
    pub(crate) fn end(self) -> u64 {
        self.offset.saturating_add(self.length)
    }
}

/// What belongs to a file besides its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// Permissions and the set-id and sticky bits.
    pub mode: u16,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// When it was last modified: seconds since 1970 ...
    pub mtime: i64,
    /// ... and nanoseconds.
    pub mtime_ns: u32,
    /// Extended attributes, in the order of names. Not an overlay's own.
    #[serde(deserialize_with = "at_most::<_, _, XATTRS_MAX>")]
    pub xattrs: Vec<Xattr>,
}

/// An extended attribute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Xattr {
    pub name: Vec<u8>,
    pub value: Vec<u8>,
}

impl Kind {
    /// Whether owner, mode, times and extended attributes are its own. A link has those of what it stands for.
    #[must_use]
    pub fn has_attributes(&self) -> bool {
        !matches!(self, Self::Whiteout | Self::Link(_))
    }

    pub(crate) fn content(&self) -> Option<&Content> {
        if let Self::File(content) = self { Some(content) } else { None }
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self, Self::Directory { .. })
    }

    fn can_be_linked(&self) -> bool {
        self.has_attributes() && !self.is_directory()
    }
}

impl Content {
    /// The indices of the chunks that hold data, in the order of [`Content::chunks`].
    pub(crate) fn cells(&self) -> impl Iterator<Item = u64> + '_ {
        let mut next = 0;
        self.extents.iter().flat_map(move |extent| {
            let first = next.max(extent.offset / CHUNK);
            next = next.max(extent.end().div_ceil(CHUNK));
            first..next
        })
    }

    /// As [`Self::cells`], each with the hash of the chunk that `old` has in its place, if that has the same length and holes.
    pub(crate) fn cells_in<'a>(&'a self, old: Option<&'a Self>) -> impl Iterator<Item = (u64, Option<Hash>)> {
        let alike = old.map_or(0, |old| self.alike_until(old) / CHUNK);
        let mut olds = old.into_iter().flat_map(|old| old.cells().zip(&old.chunks)).peekable();
        let fits = move |old: &Self, cell| {
            cell < alike || (old.cell_length(cell) == self.cell_length(cell) && old.parts(cell).eq(self.parts(cell)))
        };
        self.cells().map(move |cell| {
            while olds.next_if(|(its, _)| *its < cell).is_some() {}
            let found = olds.next_if(|(its, _)| *its == cell && old.is_some_and(|old| fits(old, cell)));
            (cell, found.map(|(_, hash)| *hash))
        })
    }

    /// An offset below which both have the same holes.
    fn alike_until(&self, other: &Self) -> u64 {
        let mut end = 0;
        for (ours, theirs) in self.extents.iter().zip(&other.extents).take_while(|(a, b)| a.offset == b.offset) {
            end = ours.end().min(theirs.end());
            if ours != theirs {
                break;
            }
        }
        end
    }

    /// What the chunk with this index is; none where it is all hole.
    pub(crate) fn hash(&self, cell: u64) -> Option<Hash> {
        let (mut next, mut at) = (0, 0);
        for extent in &self.extents {
            let first = next.max(extent.offset / CHUNK);
            next = next.max(extent.end().div_ceil(CHUNK));
            if cell < first {
                return None;
            }
            if cell < next {
                return self.chunks.get(usize::try_from(at + cell - first).ok()?).copied();
            }
            at += next - first;
        }
        None
    }

    /// The bytes of its data.
    fn data(&self) -> u64 {
        self.extents.iter().map(|extent| extent.length).fold(0, u64::saturating_add)
    }

    /// The bytes of a chunk, holes counted.
    pub(crate) fn cell_length(&self, cell: u64) -> usize {
        let length = self.size.saturating_sub(cell * CHUNK).min(CHUNK);
        usize::try_from(length).expect("a chunk is smaller than the address space")
    }

    /// Where a chunk has data.
    pub(crate) fn parts(&self, cell: u64) -> impl Iterator<Item = Extent> + '_ {
        let (start, end) = (cell * CHUNK, (cell * CHUNK).saturating_add(CHUNK));
        let first = self.extents.partition_point(|extent| extent.end() <= start);
        self.extents[first..].iter().take_while(move |extent| extent.offset < end).map(move |extent| {
            let offset = extent.offset.max(start);
            Extent { offset, length: extent.end().min(end) - offset }
        })
    }

    fn check(&self) -> Result<(), &'static str> {
        let mut end = None;
        for extent in &self.extents {
            if extent.length == 0 || end.is_some_and(|end| extent.offset <= end) {
                return Err("overlapping or adjacent extents");
            }
            end = Some(extent.offset.checked_add(extent.length).ok_or("an extent's end overflows")?);
        }
        if self.extents.len() > EXTENTS_MAX {
            return Err("more holes than the limit");
        }
        if self.chunks.contains(&UNKNOWN) {
            return Err("a chunk without a hash");
        }
        if end.is_some_and(|end| end > self.size) {
            return Err("data beyond its end");
        }
        // Counted by arithmetic: a range of 2^60 bytes is one of a few bytes here.
        let mut next = 0;
        let cells = self.extents.iter().fold(0, |sum: u64, extent| {
            let first = next.max(extent.offset / CHUNK);
            next = next.max(extent.end().div_ceil(CHUNK));
            sum + (next - first)
        });
        if cells == self.chunks.len() as u64 { Ok(()) } else { Err("its chunks do not match its extents") }
    }
}

impl Attributes {
    fn check(&self, form: Form) -> Result<(), &'static str> {
        if self.mode > 0o7777 {
            return Err("invalid mode");
        }
        if self.mtime_ns >= 1_000_000_000 {
            return Err("invalid modification time");
        }
        let is_sound = |xattr: &Xattr| {
            !xattr.name.is_empty()
                && !xattr.name.contains(&0)
                && xattr.name.len() <= XATTR_NAME_MAX
                && xattr.value.len() <= XATTR_VALUE_MAX
        };
        let is_ordered = self.xattrs.windows(2).all(|pair| pair[0].name < pair[1].name);
        if !self.xattrs.iter().all(is_sound) || !is_ordered || self.xattrs.len() > XATTRS_MAX {
            return Err("invalid extended attribute");
        }
        if form == Form::Overlay && self.xattrs.iter().any(|xattr| is_overlays(&xattr.name)) {
            return Err("an extended attribute reserved for overlayfs");
        }
        Ok(())
    }
}

impl Entry {
    /// About the bytes it takes on the wire and in memory.
    pub(crate) fn weight(&self) -> usize {
        let xattrs: usize = self.attributes.xattrs.iter().map(|xattr| xattr.name.len() + xattr.value.len() + 48).sum();
        let kind = match &self.kind {
            Kind::File(content) => content.chunks.len() * 32 + content.extents.len() * 16,
            Kind::Symlink(target) => target.len(),
            Kind::Link(first) => first.weight(),
            _ => 0,
        };
        self.path.weight() + xattrs + kind
    }

    fn escapes(&self) -> LayerError {
        LayerError::Escapes(self.path.as_path().to_owned())
    }

    fn check(&self, form: Form) -> Result<(), &'static str> {
        self.attributes.check(form)?;
        if !self.kind.has_attributes() && self.attributes != Attributes::default() {
            return Err("attributes on a hard link or whiteout");
        }
        match &self.kind {
            Kind::Directory { opaque: true } | Kind::Whiteout if form == Form::Plain => {
                Err("a whiteout or opaque directory outside an overlay")
            }
            Kind::Symlink(target) if target.is_empty() || target.len() > TARGET_MAX || target.contains(&0) => {
                Err("invalid symbolic link target")
            }
            Kind::Char(Device { major: 0, minor: 0 }) if form == Form::Overlay => Err("invalid device number"),
            Kind::Char(device) | Kind::Block(device) if device.major > MAJOR_MAX || device.minor > MINOR_MAX => {
                Err("invalid device number")
            }
            Kind::File(content) => content.check(),
            _ => Ok(()),
        }
    }
}

impl Tree {
    /// The bytes of all files' data, holes not counted.
    #[must_use]
    pub fn data(&self) -> u64 {
        self.totals().data
    }

    /// Whether the last changes may leave out any chunk that it has. In a larger tree that search would lengthen the freeze.
    pub(crate) fn is_small(&self) -> bool {
        self.len() + self.totals().chunks <= SMALL_TREE
    }

    /// What the source signs: BLAKE3 of the canonical bytes, which are the number of entries and each entry in
    /// [bincode's standard form](https://docs.rs/bincode/2/bincode/config/fn.standard.html), behind a line that says what they are.
    #[must_use]
    pub fn root(&self) -> Hash {
        *self.cached_root().get_or_init(|| self.hash())
    }

    fn hash(&self) -> Hash {
        // The hash is fastest over many bytes at a time.
        const PIECE: usize = 64 * 1024;
        let mut hasher = blake3::Hasher::new();
        let mut bytes = Vec::with_capacity(2 * PIECE);
        bytes.extend_from_slice(b"godwit/layer/1\n");
        bytes.extend((self.len() as u64).to_le_bytes());
        for entry in self.entries() {
            bincode::serde::encode_into_std_write(entry, &mut bytes, bincode::config::standard())
                .expect("memory takes all that an entry is made of");
            if bytes.len() >= PIECE {
                hasher.update(&bytes);
                bytes.clear();
            }
        }
        Hash(*hasher.update(&bytes).finalize().as_bytes())
    }

    /// Whether it can be laid out below a directory without touching anything outside, within the limits. Only its differences
    /// from `checked` are looked at, which is empty or has passed this check.
    pub(crate) fn check(&self, checked: &Self, form: Form, limits: &Limits) -> Result<(), LayerError> {
        if self.len() > limits.entries {
            return Err(LayerError::TooMany(limits.entries));
        }
        let is_directory = |path: &LayerPath| self.at(path).is_some_and(|entry| entry.kind.is_directory());
        if !is_directory(&LayerPath::ROOT) {
            return Err(LayerError::malformed(&LayerPath::ROOT, "the root must be a directory"));
        }
        let (mut unlinked, mut parent) = (HashSet::new(), LayerPath::ROOT);
        for (old, new) in self.differences(checked) {
            if let Some(new) = new {
                self.check_entry(new, form)?;
                if !new.path.is_in(&parent) {
                    parent = Some(new.path.parent()).filter(is_directory).ok_or_else(|| new.escapes())?;
                }
            }
            let Some(old) = old else { continue };
            let becomes = |is: fn(&Kind) -> bool| new.is_some_and(|new| is(&new.kind));
            if old.kind.can_be_linked() && !becomes(Kind::can_be_linked) {
                unlinked.insert(&old.path);
            } else if old.kind.is_directory() && !becomes(Kind::is_directory) {
                let prefix = old.path.prefix();
                if let Some(orphan) = self.from(&prefix).next().filter(|it| it.path.bytes().starts_with(&prefix)) {
                    return Err(orphan.escapes());
                }
            }
        }
        if !unlinked.is_empty()
            && let Some((path, _)) = self.links().find(|(_, first)| unlinked.contains(first))
        {
            return Err(LayerError::malformed(path, MISSING_LINK));
        }
        self.check_totals(limits)
    }

    fn check_entry(&self, entry: &Entry, form: Form) -> Result<(), LayerError> {
        entry.check(form).map_err(|what| LayerError::malformed(&entry.path, what))?;
        match &entry.kind {
            Kind::Link(first) if *first >= entry.path || !self.at(first).is_some_and(|it| it.kind.can_be_linked()) => {
                Err(LayerError::malformed(&entry.path, MISSING_LINK))
            }
            _ => Ok(()),
        }
    }

    /// An error names the file with the largest share.
    fn check_totals(&self, limits: &Limits) -> Result<(), LayerError> {
        let (totals, largest) = (self.totals(), |share: fn(&Content) -> u64| {
            let entry = self.entries().max_by_key(|entry| entry.kind.content().map(share));
            entry.map_or(LayerPath::ROOT, |entry| entry.path.clone())
        });
        if totals.data > limits.data {
            Err(LayerError::NoRoom(limits.data))
        } else if totals.content > limits.content {
            Err(LayerError::TooLarge { path: largest(|file| file.size).as_path().to_owned(), limit: limits.content })
        } else if totals.extents > limits.extents {
            Err(LayerError::malformed(
                &largest(|file| file.extents.len() as u64),
                "the files exceed the limit on holes",
            ))
        } else {
            Ok(())
        }
    }

    /// The chunk at a place: its file, and its index in it.
    pub(crate) fn chunk(&self, place: ChunkIndex) -> Option<(&LayerPath, &Content, u64)> {
        let entry = self.nth(place.entry as usize)?;
        let content = entry.kind.content()?;
        let cell = u64::from(place.chunk);
        content.parts(cell).next().map(|_| (&entry.path, content, cell))
    }

    /// All chunks: their places, and what they are.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = (ChunkIndex, Hash)> {
        let files = self.entries().enumerate().filter_map(|(at, entry)| Some((at, entry.kind.content()?)));
        files.flat_map(|(at, content)| {
            content.cells().zip(&content.chunks).map(move |(cell, &hash)| (ChunkIndex::new(at, cell), hash))
        })
    }
}

impl LayerPath {
    /// About the bytes that an entry with this path takes, without what is special to it.
    pub(crate) fn weight(&self) -> usize {
        self.bytes().len() + 200
    }
}
