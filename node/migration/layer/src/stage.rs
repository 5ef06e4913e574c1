//! Updates a directory in place until it matches a given tree.
//!
//! While names are updated, removed files wait in a trash directory in the root. A renamed file is taken from there,
//! and a copied file is copied locally.
//!
//! A mounted overlay is changed through its mount, because the kernel caches the layers beneath it. There a removal
//! creates a whiteout, and a directory becomes opaque by removing the entries that it hides.
//!
//! Invariant: a file's recorded content matches the disk. A chunk is recorded as unknown before it is overwritten.

mod attributes;
mod finder;
mod missing;
mod plan;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::mem;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_os::write_back::{start_write_back, write_back};
use godwit_protocol::Hash;
use rustix::fs::{AtFlags, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use self::attributes::{set_attributes, times};
use self::finder::{ChunkFinder, Trash};
pub use self::missing::MissingChunk;
use self::missing::{ChunkLocation, MissingChunks};
pub use self::plan::Plan;
use crate::files;
use crate::pages::Pages;
use crate::path::LayerPath;
use crate::scan::scan;
use crate::tree::{CHUNK, Content, Entry, Extent, Kind, Tree, UNKNOWN};
use crate::{Allocate, Form, LayerError, Limits};

/// Freeing less is done in no time.
const LARGE: u64 = 4 << 20;
/// Files that are kept open at a time: a process has a thousand by default.
const LEFT_MAX: usize = 64;
/// So many bytes are written between two looks at the disk, which others fill, too: little beside what it keeps free.
const LOOK: u64 = 4 << 20;
/// For more names than this a whole file system is synced: each takes some microseconds, or a flush of the disk's cache.
const FEW: usize = 64;
/// What a file system takes for the shortest content.
const BLOCK: u64 = 4096;

pub struct Stage {
    /// Where it lies as what it is.
    place: PathBuf,
    /// Where it is worked on: the same, or where its overlay is mounted.
    shown: PathBuf,
    form: Form,
    limits: Limits,
    tree: OwnedFd,
    is_mounted: bool,
    pub allocator: Option<Arc<dyn Allocate>>,
    trash: Option<Trash>,
    /// Large files that left the tree, kept open: the disk's work of freeing them begins when this is emptied.
    left: Vec<OwnedFd>,
    /// What lies in the tree.
    have: Tree,
    /// What still needs its attributes, whatever is recorded.
    unset: BTreeSet<LayerPath>,
    /// Directories in which names came or went, and whose time moved by that.
    touched: BTreeSet<LayerPath>,
    /// Files whose content was written and may wait for its way to the disk.
    unwritten: BTreeSet<LayerPath>,
    /// What a loss of power may take back.
    unsynced: BTreeSet<LayerPath>,
    /// Of what was found here nobody knows whether the disk has it.
    is_unsure: bool,
    /// Bytes that may be written before the next look at the disk.
    room: u64,
    /// The directory and the file that were used last.
    dir: Option<(LayerPath, Arc<OwnedFd>)>,
    file: Option<(LayerPath, Arc<File>)>,
}

impl Stage {
    /// Of the tree in a directory, whatever it holds; nothing else writes there.
    pub fn open(place: &Path, form: Form, limits: Limits) -> Result<Self, LayerError> {
        let mut stage = Self {
            place: place.to_owned(),
            shown: place.to_owned(),
            form,
            limits,
            tree: open_root(place)?,
            is_mounted: false,
            allocator: None,
            trash: None,
            left: Vec::new(),
            have: Tree::default(),
            unset: BTreeSet::new(),
            touched: BTreeSet::new(),
            unwritten: BTreeSet::new(),
            unsynced: BTreeSet::new(),
            is_unsure: false,
            room: 0,
            dir: None,
            file: None,
        };
        stage.look_again()?;
        Ok(stage)
    }

    /// From here on it is worked on where its overlay is mounted.
    pub fn mount(&mut self, merged: &Path) -> Result<(), LayerError> {
        (self.dir, self.file) = (None, None);
        self.tree = open_root(merged)?;
        self.shown = merged.to_owned();
        self.is_mounted = true;
        Ok(())
    }

    /// Reads what lies in the tree; a trash that was left there is a directory like others.
    pub fn look_again(&mut self) -> Result<(), LayerError> {
        self.have = scan(&self.place, self.form, &self.limits)?;
        // The root is always there.
        self.is_unsure = self.have.len() > 1;
        self.unset.clear();
        self.touched.clear();
        (self.dir, self.file, self.trash) = (None, None, None);
        Ok(())
    }

    /// What lies in the tree, as recorded.
    pub fn has(&self) -> Tree {
        self.have.clone()
    }

    /// Lays out all names of `target`, which was checked, and all of its content that lies somewhere in the tree; says what does not.
    /// If `is_brief`, only a [small](Tree::is_small) tree is searched beyond the files that change.
    pub fn lay(&mut self, target: &Tree, is_brief: bool) -> Result<Vec<MissingChunk>, LayerError> {
        let had = self.have.clone();
        let plan = Plan::from(&had, target);
        let mut finder = ChunkFinder::new(&had, &plan, !is_brief || had.is_small());
        for path in plan.gone.iter().rev() {
            self.remove(path, &mut finder)?;
        }
        let mut lacks = MissingChunks::default();
        // New files first: what they have of a file that is about to change must be copied before.
        let (mut files, mut changed) = (Vec::new(), Vec::new());
        for entry in plan.new.values() {
            self.make(entry, target, &mut finder)?;
            files.extend(entry.kind.content().map(|content| (entry, content)));
        }
        for entry in plan.changed.values() {
            self.change(entry, target)?;
            changed.extend(entry.kind.content().map(|content| (entry, content)));
        }
        for (entry, content) in files.into_iter().chain(changed) {
            for (location, hash) in self.reshape(&entry.path, content)? {
                match self.copy(&mut finder, &location, hash)? {
                    true => {}
                    false => lacks.add(hash, location),
                }
            }
        }
        self.remove_trash()?;
        Ok(lacks.list)
    }

    /// Writes a chunk's bytes, and says whether it was what was lacked. If not, and `as_it_is`, the chunk is recorded as what it
    /// is: it may be what the next round wants.
    pub fn fill(&mut self, lack: &MissingChunk, bytes: &[u8], as_it_is: bool) -> Result<bool, LayerError> {
        let hash = files::hash(bytes);
        if hash == lack.hash {
            lack.locations.iter().try_for_each(|location| self.write(location, bytes, hash, Pages::ALL))?;
        } else if as_it_is {
            self.write(&lack.locations[0], bytes, hash, Pages::ALL)?;
        }
        Ok(hash == lack.hash)
    }

    /// Has the disk begin to read the chunks that may be [patched](Self::patch).
    pub fn prefetch(&mut self, lacks: &[MissingChunk]) {
        for ChunkLocation { path, cell, .. } in lacks.iter().map(|lack| &lack.locations[0]) {
            drop(self.file(path).map(|file| files::prefetch(&file, *cell)));
        }
    }

    /// Completes the chunk that lies at one of the locations with the data of some pages. Says whether that was what was lacked,
    /// and writes nothing otherwise.
    pub fn patch(
        &mut self,
        lack: &MissingChunk,
        (path, cell): (&LayerPath, u64),
        pages: Pages,
        data: &[u8],
    ) -> Result<bool, LayerError> {
        let file = self.file(path)?;
        let Some(content) = self.content(path) else { return Ok(false) };
        let mut bytes = vec![0; content.cell_length(cell)];
        files::read_cell(&file, content, cell, &mut bytes).map_err(self.io("read", path))?;
        if pages.scatter(content, cell, data, &mut bytes).is_none() || files::hash(&bytes) != lack.hash {
            return Ok(false);
        }
        for location in &lack.locations {
            let is_patched = (&location.path, location.cell) == (path, cell);
            self.write(location, &bytes, lack.hash, if is_patched { pages } else { Pages::ALL })?;
        }
        Ok(true)
    }

    /// Gives everything that changed its attributes, and says how many chunks are not those of `target`.
    pub fn settle(&mut self, target: &Tree) -> Result<u64, LayerError> {
        (self.dir, self.file) = (None, None);
        self.unsynced.extend(self.unset.iter().chain(&self.touched).cloned());
        for path in mem::take(&mut self.unset) {
            let Some(entry) = target.at(&path) else { continue };
            let dir = self.dir(&path)?;
            let is_root = path.is_root();
            let name = if is_root { OsStr::new(".") } else { path.name() };
            set_attributes(&dir, name, &entry.kind, &entry.attributes, self.form, self.is_mounted)
                .map_err(self.io("set the attributes of", &path))?;
        }
        // Names that came and went moved the time of their directory.
        for path in mem::take(&mut self.touched) {
            let Some(entry) = target.at(&path) else { continue };
            let dir = files::open_dir(&self.tree, &path).map_err(self.io("open", &path))?;
            rustix::fs::futimens(&dir, &times(&entry.attributes)).map_err(self.io("set the time of", &path))?;
        }
        // The record shares its pages with the target from here on, so that the next comparison is short.
        let (had, mut lacking) = (mem::replace(&mut self.have, target.clone()), 0);
        for (have, entry) in target.differences(&had) {
            let chunks = |entry: Option<&'_ Arc<Entry>>| Some(entry?.kind.content()?.chunks.clone());
            let pairs = chunks(have).into_iter().flatten().zip(chunks(entry).into_iter().flatten());
            lacking += pairs.filter(|(have, wanted)| have != wanted).count().max(1) as u64;
            match have {
                Some(have) => self.have.insert(have.clone()),
                None => entry.into_iter().for_each(|entry| self.have.remove(&entry.path)),
            }
        }
        Ok(lacking)
    }

    /// Brings what was written to the disk: names and attributes that are changed later must not wait for it in the file
    /// system's journal.
    pub fn write_back(&mut self) -> Result<(), LayerError> {
        let paths = mem::take(&mut self.unwritten);
        // Not where it is mounted: an overlay has no pages of its own to write.
        let tree = open_root(&self.place)?;
        let open = |path: &LayerPath| files::open_regular(&tree, path).ok();
        paths.iter().filter_map(open).for_each(|file| start_write_back(&file));
        for path in &paths {
            if let Some(file) = open(path) {
                write_back(&file).map_err(self.io("write back", path))?;
            }
        }
        Ok(())
    }

    /// Has the disk keep all that is here, whatever happens to the machine. Of few changes it waits for no other file.
    pub fn sync(&mut self) -> Result<(), LayerError> {
        let changed = mem::take(&mut self.unsynced);
        if mem::take(&mut self.is_unsure) || changed.len() > FEW {
            self.unwritten.clear();
            return rustix::fs::syncfs(&self.tree).map_err(LayerError::io("sync", &self.shown));
        }
        // All at once: what is left for each is a look at the file system's journal.
        self.write_back()?;
        for path in &changed {
            let opened = match files::open_regular(&self.tree, path) {
                Ok(file) => Ok(file.into()),
                Err(_) => files::open_dir(&self.tree, path),
            };
            match opened {
                Ok(opened) => rustix::fs::fsync(opened).map_err(self.io("sync", path))?,
                // Nothing more than a name, or gone since: its directory has that.
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                Err(error) => return Err(self.io("sync", path)(error)),
            }
        }
        Ok(())
    }

    /// Has the disk free what left the tree.
    pub fn let_go(&mut self) {
        self.left.clear();
    }

    fn trash(&mut self) -> Result<&mut Trash, LayerError> {
        let trash = match self.trash.take() {
            Some(trash) => trash,
            None => {
                // A name that nobody else has.
                let name = format!(".godwit-{:016x}", RandomState::new().hash_one(0));
                let make = || {
                    rustix::fs::mkdirat(&self.tree, &name, Mode::RWXU)?;
                    files::open_beneath(&self.tree, Path::new(&name), OFlags::RDONLY | OFlags::DIRECTORY)
                };
                let fd = make().map_err(LayerError::io("create a directory in", &self.shown))?;
                self.touched.insert(LayerPath::ROOT);
                Trash { name, fd, serial: 0 }
            }
        };
        Ok(self.trash.insert(trash))
    }

    /// No disk frees a file at once: large ones are kept for [`Self::let_go`].
    fn remove_trash(&mut self) -> Result<(), LayerError> {
        let Some(trash) = self.trash.take() else { return Ok(()) };
        let mut remove = || -> io::Result<()> {
            for name in names(&trash.fd)? {
                let is_large = files::stat_at(&trash.fd, &name)?.stx_size >= LARGE;
                if is_large && self.left.len() < LEFT_MAX && self.allocator.is_none() {
                    self.left.push(files::open_beneath(&trash.fd, Path::new(&name), OFlags::PATH)?);
                }
                rustix::fs::unlinkat(&trash.fd, &*name, AtFlags::empty())?;
            }
            Ok(rustix::fs::unlinkat(&self.tree, &trash.name, AtFlags::REMOVEDIR)?)
        };
        remove().map_err(LayerError::io("remove", &self.shown.join(&trash.name)))
    }

    fn remove(&mut self, path: &LayerPath, finder: &mut ChunkFinder<'_>) -> Result<(), LayerError> {
        let Some(entry) = self.have.at(path).cloned() else { return Ok(()) };
        let dir = self.dir(path)?;
        let unlink = |flags| rustix::fs::unlinkat(&*dir, path.name(), flags).map_err(io::Error::from);
        match &entry.kind {
            // What the layers below have shows in it, too.
            Kind::Directory { .. } if self.is_mounted => remove_all(&dir, path.name()),
            Kind::Directory { .. } => unlink(AtFlags::REMOVEDIR),
            Kind::File(_) => {
                let trash = self.trash()?;
                trash.serial += 1;
                let trashed = trash.serial.to_string();
                let moved = rustix::fs::renameat(&*dir, path.name(), &trash.fd, &trashed);
                moved.map(|()| finder.trashed(&entry, trashed)).map_err(Into::into)
            }
            // Nothing shows where something is deleted.
            Kind::Whiteout if self.is_mounted => Ok(()),
            _ => unlink(AtFlags::empty()),
        }
        .map_err(self.io("remove", path))?;
        self.have.remove(path);
        self.unset.remove(path);
        self.touched.remove(path);
        self.touched.insert(path.parent());
        if self.dir.as_ref().is_some_and(|(open, _)| open == path) {
            self.dir = None;
        }
        if self.file.as_ref().is_some_and(|(open, _)| open == path) {
            self.file = None;
        }
        Ok(())
    }

    /// Makes a name. A file is empty at first, or one from the trash that has the same content.
    fn make(&mut self, entry: &Arc<Entry>, target: &Tree, finder: &mut ChunkFinder<'_>) -> Result<(), LayerError> {
        let (path, dir) = (&entry.path, self.dir(&entry.path)?);
        let (dir, name) = (&*dir, path.name());
        let is_there = self.is_mounted && self.make_way(dir, entry, target)?;
        let node = |kind, device| rustix::fs::mknodat(dir, name, kind, Mode::RUSR | Mode::WUSR, device);
        let mut kind = entry.kind.clone();
        match &entry.kind {
            _ if is_there => Ok(()),
            Kind::Directory { .. } => rustix::fs::mkdirat(dir, name, Mode::RWXU),
            Kind::File(content) => match (finder.donor(content, path), &self.trash) {
                (Some(trashed), Some(trash)) => rustix::fs::renameat(&trash.fd, trashed, dir, name),
                _ => {
                    kind = Kind::File(Content::default());
                    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
                    rustix::fs::openat(dir, name, flags, Mode::RUSR | Mode::WUSR).map(drop)
                }
            },
            Kind::Symlink(target) => rustix::fs::symlinkat(OsStr::from_bytes(target), dir, name),
            Kind::Fifo => node(FileType::Fifo, 0),
            Kind::Char(device) => node(FileType::CharacterDevice, rustix::fs::makedev(device.major, device.minor)),
            Kind::Block(device) => node(FileType::BlockDevice, rustix::fs::makedev(device.major, device.minor)),
            Kind::Whiteout => rustix::fs::mknodat(dir, name, FileType::CharacterDevice, Mode::empty(), 0),
            Kind::Link(first) => rustix::fs::linkat(&self.tree, first.as_path(), dir, name, AtFlags::empty()),
        }
        .map_err(self.io("make", path))?;
        self.touched.insert(path.parent());
        if entry.kind.has_attributes() {
            self.unset.insert(path.clone());
        }
        let made = Entry { path: path.clone(), kind, attributes: entry.attributes.clone() };
        self.have.insert(Arc::new(made));
        Ok(())
    }

    /// Where an overlay is mounted, what the layers below have shows in an entry's place. Whether nothing is left to be made.
    fn make_way(&self, dir: &OwnedFd, entry: &Entry, target: &Tree) -> Result<bool, LayerError> {
        let (path, name) = (&entry.path, entry.path.name());
        let shows = match files::stat_at(dir, name) {
            Ok(meta) => meta,
            Err(Errno::NOENT) => return Ok(entry.kind == Kind::Whiteout),
            Err(error) => return Err(self.io("read", path)(error)),
        };
        match entry.kind {
            Kind::Directory { opaque } if files::is(&shows, FileType::Directory) => {
                if opaque {
                    self.hide(path, target)?;
                }
                Ok(true)
            }
            _ => {
                remove_all(dir, name).map_err(self.io("remove", path))?;
                Ok(entry.kind == Kind::Whiteout)
            }
        }
    }

    /// Removes whatever shows in a directory and is not of `target`.
    fn hide(&self, path: &LayerPath, target: &Tree) -> Result<(), LayerError> {
        let dir = files::open_dir(&self.tree, path).map_err(self.io("open", path))?;
        for name in names(&dir).map_err(self.io("list", path))? {
            let child = path.join(name.as_bytes()).map_err(|_| LayerError::malformed(path, "path too long"))?;
            match target.at(&child).map(|entry| &entry.kind) {
                None | Some(Kind::Whiteout) => remove_all(&dir, &name).map_err(self.io("remove", &child))?,
                Some(Kind::Directory { .. }) if files::open_dir(&self.tree, &child).is_ok() => {
                    self.hide(&child, target)?;
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Records everything of a changed entry but its content.
    fn change(&mut self, entry: &Arc<Entry>, target: &Tree) -> Result<(), LayerError> {
        let Some(have) = self.have.at(&entry.path) else { return Ok(()) };
        let kind = match &have.kind {
            Kind::File(content) => Kind::File(content.clone()),
            _ => entry.kind.clone(),
        };
        let hides = entry.kind == Kind::Directory { opaque: true } && have.kind != entry.kind;
        if self.is_mounted && hides {
            self.hide(&entry.path, target)?;
        }
        let entry = Entry { path: entry.path.clone(), kind, attributes: entry.attributes.clone() };
        self.unset.insert(entry.path.clone());
        self.have.insert(Arc::new(entry));
        Ok(())
    }

    /// Gives a file the length and holes that it should have, and says which chunks it lacks.
    fn reshape(&mut self, path: &LayerPath, wanted: &Content) -> Result<Vec<(ChunkLocation, Hash)>, LayerError> {
        let Some(old) = self.content(path).filter(|old| *old != wanted).cloned() else { return Ok(Vec::new()) };
        let (mut chunks, mut lacks) = (Vec::with_capacity(wanted.chunks.len()), Vec::new());
        for (at, ((cell, known), &hash)) in wanted.cells_in(Some(&old)).zip(&wanted.chunks).enumerate() {
            let is_there = known == Some(hash);
            chunks.push(if is_there { hash } else { UNKNOWN });
            if !is_there {
                lacks.push((ChunkLocation { path: path.clone(), cell, at }, hash));
            }
        }
        let file = self.file(path)?;
        self.set_content(path, Content { size: wanted.size, extents: wanted.extents.clone(), chunks });
        // Writing takes capabilities away, and moves the time.
        self.unset.insert(path.clone());
        self.unwritten.insert(path.clone());
        let shape = || -> Result<(), Errno> {
            if old.size != wanted.size {
                rustix::fs::ftruncate(&*file, wanted.size)?;
            }
            if !old.extents.is_empty() && old.extents != wanted.extents {
                let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                for hole in holes(wanted) {
                    rustix::fs::fallocate(&*file, punch, hole.offset, hole.length)?;
                }
            }
            Ok(())
        };
        shape().map_err(self.io("reshape", path))?;
        Ok(lacks)
    }

    /// Writes a chunk that lies somewhere in the tree, and says whether there was one.
    fn copy(&mut self, finder: &mut ChunkFinder<'_>, location: &ChunkLocation, hash: Hash) -> Result<bool, LayerError> {
        if !finder.read(hash, &self.tree, self.trash.as_ref()) {
            return Ok(false);
        }
        let bytes = mem::take(&mut finder.buffer);
        let length = self.content(&location.path).map_or(0, |content| content.cell_length(location.cell));
        let fits = bytes.len() == length;
        if fits {
            self.write(location, &bytes, hash, Pages::ALL)?;
        }
        finder.buffer = bytes;
        Ok(fits)
    }

    fn write(&mut self, location: &ChunkLocation, bytes: &[u8], hash: Hash, pages: Pages) -> Result<(), LayerError> {
        self.take_room((bytes.len() as u64).max(BLOCK))?;
        let file = self.file(&location.path)?;
        let Some(content) = self.content(&location.path) else { return Ok(()) };
        for span in pages.spans(content, location.cell) {
            let part = Extent { offset: location.cell * CHUNK + span.start as u64, length: span.len() as u64 };
            if let Some(allocator) = &self.allocator {
                allocator.allocate(&file, part).map_err(self.io("allocate", &location.path))?;
            }
            file.write_all_at(&bytes[span], part.offset).map_err(self.io("write", &location.path))?;
        }
        if let Some(Entry { kind: Kind::File(content), .. }) = self.have.at_mut(&location.path) {
            content.chunks[location.at] = hash;
        }
        Ok(())
    }

    /// What was free when the tree was opened others may have taken since.
    fn take_room(&mut self, bytes: u64) -> Result<(), LayerError> {
        if self.room < bytes {
            let disk = rustix::fs::fstatvfs(&self.tree).map_err(LayerError::io("measure", &self.shown))?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) < self.limits.reserve {
                return Err(LayerError::Full(self.limits.reserve));
            }
            self.room = LOOK;
        }
        self.room = self.room.saturating_sub(bytes);
        Ok(())
    }

    fn content(&self, path: &LayerPath) -> Option<&Content> {
        self.have.at(path)?.kind.content()
    }

    fn set_content(&mut self, path: &LayerPath, content: Content) {
        if let Some(have) = self.have.at_mut(path) {
            have.kind = Kind::File(content);
        }
    }

    /// The directory in which a name lies.
    fn dir(&mut self, path: &LayerPath) -> Result<Arc<OwnedFd>, LayerError> {
        match &self.dir {
            Some((open, fd)) if path.is_in(open) => Ok(fd.clone()),
            _ => {
                let parent = path.parent();
                let fd = Arc::new(files::open_dir(&self.tree, &parent).map_err(self.io("open", &parent))?);
                self.dir = Some((parent, fd.clone()));
                Ok(fd)
            }
        }
    }

    fn file(&mut self, path: &LayerPath) -> Result<Arc<File>, LayerError> {
        match &self.file {
            Some((open, file)) if open == path => Ok(file.clone()),
            _ => {
                let file = files::open_beneath(&self.tree, path.as_path(), OFlags::RDWR);
                let file = Arc::new(File::from(file.map_err(self.io("open", path))?));
                self.file = Some((path.clone(), file.clone()));
                Ok(file)
            }
        }
    }

    fn io<E: Into<io::Error>>(&self, what: &'static str, path: &LayerPath) -> impl FnOnce(E) -> LayerError + use<E> {
        LayerError::io(what, &self.shown.join(path.as_path()))
    }
}

fn holes(content: &Content) -> Vec<Extent> {
    let mut holes = Vec::with_capacity(content.extents.len() + 1);
    let mut at = 0;
    // The last one goes on beyond the end: else the block that holds the end would stay.
    let end = Extent { offset: content.size, length: 0 };
    for extent in content.extents.iter().chain([&end]) {
        if extent.offset > at {
            holes.push(Extent { offset: at, length: extent.offset - at });
        }
        at = extent.end();
    }
    if let Some(last) = holes.last_mut().filter(|last| last.end() == content.size) {
        last.length += CHUNK;
    }
    holes
}

fn open_root(path: &Path) -> Result<OwnedFd, LayerError> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).map_err(LayerError::io("open", path))
}

/// Follows no link.
fn remove_all(dir: &OwnedFd, name: &OsStr) -> io::Result<()> {
    match rustix::fs::unlinkat(dir, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => godwit_os::disk::remove_tree(files::by_proc(dir, name)),
        other => Ok(other?),
    }
}

fn names(dir: &OwnedFd) -> io::Result<Vec<std::ffi::OsString>> {
    std::fs::read_dir(files::by_proc(dir, OsStr::new(".")))?.map(|entry| Ok(entry?.file_name())).collect()
}
