//! The first half of a round: finds names, and describes all but the content of files.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::fs::{FileType, RawDir, Statx, StatxAttributes};
use rustix::io::Errno;

use super::index::{Fingerprint, Found, Id, Reading, What};
use super::{Moment, Round};
use crate::files::{self, Node, is};
use crate::path::LayerPath;
use crate::tree::{Attributes, Device, Entry, Kind};
use crate::{Form, LayerError, is_overlays};

/// Room for a few hundred names.
const NAMES: usize = 32 * 1024;

/// The names that a round has looked at.
#[derive(Default)]
pub struct Listing {
    /// Of these names and below them, all that exists is in `found`.
    pub scopes: Vec<LayerPath>,
    /// In order.
    pub found: Vec<Found>,
}

impl Round<'_> {
    /// Looks at these names, and at all below those that are marked or are other directories than before.
    pub(super) fn list(&self, suspects: BTreeMap<LayerPath, bool>) -> Result<Listing, LayerError> {
        let (mut scopes, mut found, mut dirs) = (HashSet::new(), Vec::new(), Vec::new());
        for (path, is_deep) in suspects {
            let mut ancestors = std::iter::successors(Some(path.clone()), |it| (!it.is_root()).then(|| it.parent()));
            if ancestors.any(|ancestor| scopes.contains(&ancestor)) {
                continue;
            }
            let one = self.look_up(&path)?;
            let dir = one.as_ref().map(|one| &one.id).filter(|id| id.is_dir);
            if is_deep || dir.is_none() || dir != self.scanner.index.names.get(&path) {
                dirs.extend(dir.map(|_| path.clone()));
                scopes.insert(path);
            }
            found.extend(one);
        }
        // The directories of one depth are listed together.
        while !dirs.is_empty() {
            // However many names there are, no more than the limit are held.
            let room = AtomicUsize::new(self.scanner.limits.entries.saturating_sub(found.len()));
            let lists = self.each(&dirs, |buffer, dir| self.list_directory(dir, buffer, &room));
            dirs.clear();
            for list in lists {
                let list = list?;
                dirs.extend(list.iter().filter(|one| one.id.is_dir).map(|one| one.path.clone()));
                found.extend(list);
            }
        }
        found.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        Ok(Listing { scopes: scopes.into_iter().collect(), found })
    }

    /// Looks at one name, which may be gone.
    fn look_up(&self, path: &LayerPath) -> Result<Option<Found>, LayerError> {
        let name = if path.is_root() { OsStr::new(".") } else { path.name() };
        let dir = files::open_dir(&self.scanner.root, &path.parent());
        let Some(dir) = self.unless_gone("list", path, dir)? else { return Ok(None) };
        match files::stat_at(&dir, name) {
            Err(Errno::NOENT) if !path.is_root() => Ok(None),
            meta => {
                self.unless_gone("read", path, meta)?.map_or(Ok(None), |it| self.look(&dir, name, path.clone(), &it))
            }
        }
    }

    /// Looks at the names in a directory, in the directory's own order, which is that of the disk.
    fn list_directory(
        &self,
        path: &LayerPath,
        buffer: &mut Vec<u8>,
        room: &AtomicUsize,
    ) -> Result<Vec<Found>, LayerError> {
        let mut found = Vec::new();
        let dir = files::open_dir(&self.scanner.root, path);
        let Some(dir) = self.unless_gone("list", path, dir)? else { return Ok(found) };
        buffer.reserve(NAMES);
        let mut names = RawDir::new(&dir, buffer.spare_capacity_mut());
        while let Some(name) = names.next() {
            let Some(name) = self.unless_gone("list", path, name)? else { break };
            let name = name.file_name().to_bytes();
            if matches!(name, b"." | b"..") {
                continue;
            }
            let child = path.join(name).map_err(|_| LayerError::malformed(path, "path too long"))?;
            let meta = files::stat_at(&dir, OsStr::from_bytes(name));
            let Some(meta) = self.unless_gone("read", &child, meta)? else { continue };
            found.extend(self.look(&dir, OsStr::from_bytes(name), child, &meta)?);
            let took = room.try_update(Ordering::Relaxed, Ordering::Relaxed, |room| room.checked_sub(1));
            took.map_err(|_| LayerError::TooMany(self.scanner.limits.entries))?;
        }
        Ok(found)
    }

    /// What a name is, but for the content of files that are not known; nothing for a socket.
    fn look(&self, dir: &OwnedFd, name: &OsStr, path: LayerPath, meta: &Statx) -> Result<Option<Found>, LayerError> {
        let id = Id::of(meta);
        let is_mount = !path.is_root() && meta.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
        if is_mount || meta.stx_attributes.contains(StatxAttributes::DAX) {
            self.has_untracked.store(true, Ordering::Relaxed);
        }
        let is_whiteout = is(meta, FileType::CharacterDevice) && (meta.stx_rdev_major, meta.stx_rdev_minor) == (0, 0);
        let known = self.scanner.index.inodes.get(&id).filter(|known| self.is_unchanged(id, &known.reading, meta));
        let what = if is(meta, FileType::Socket) {
            tracing::debug!(path = ?path, "layer.socket_skipped");
            None
        } else if self.scanner.form == Form::Overlay && is_whiteout {
            Some(What::Whiteout)
        } else if let Some(known) = known {
            Some(if known.names.binary_search(&path).is_ok() { What::Same } else { What::Known })
        } else if is(meta, FileType::RegularFile) {
            Some(What::Unread)
        } else {
            self.describe(dir, name, &path, meta)?.map(|reading| What::Described(Box::new(reading)))
        };
        Ok(what.map(|what| Found { path, id, size: meta.stx_size, what }))
    }

    fn is_unchanged(&self, id: Id, known: &Reading, meta: &Statx) -> bool {
        let tracking = self.scanner.tracking.as_ref();
        let is_trusted = known.counts || tracking.is_some_and(|it| it.is_exact() && it.covers(id));
        is_trusted && known.fingerprint == Fingerprint::of(meta) && tracking.is_none_or(|it| !it.suspects_inode(id))
    }

    fn describe(
        &self,
        dir: &OwnedFd,
        name: &OsStr,
        path: &LayerPath,
        meta: &Statx,
    ) -> Result<Option<Reading>, LayerError> {
        let device = Device { major: meta.stx_rdev_major, minor: meta.stx_rdev_minor };
        let mut kind = match FileType::from_raw_mode(meta.stx_mode.into()) {
            FileType::Symlink => {
                // What became something else meanwhile is as good as gone.
                let target = rustix::fs::readlinkat(dir, name, Vec::new());
                let target = target.map_err(|error| if error == Errno::INVAL { Errno::NOENT } else { error });
                let Some(target) = self.unless_gone("read", path, target)? else { return Ok(None) };
                Kind::Symlink(target.into_bytes())
            }
            FileType::Fifo => Kind::Fifo,
            FileType::CharacterDevice => Kind::Char(device),
            FileType::BlockDevice => Kind::Block(device),
            _ => Kind::Directory { opaque: false },
        };
        let by_proc = files::by_proc(dir, name);
        let Some((attributes, opaque)) = self.attributes(path, Node::Name(&by_proc), meta)? else { return Ok(None) };
        if let Kind::Directory { opaque: is_opaque } = &mut kind {
            *is_opaque = opaque;
        }
        let again = self.unless_gone("read", path, files::stat_at(dir, name))?;
        let fingerprint = Fingerprint::of(meta);
        let is_same =
            again.is_some_and(|again| (Id::of(&again), Fingerprint::of(&again)) == (Id::of(meta), fingerprint));
        if !is_same && self.moment == Moment::Stopped {
            return Err(LayerError::Changed(self.full(path)));
        }
        let counts = is_same && self.is_quiet(&fingerprint);
        let entry = Arc::new(Entry { path: path.clone(), kind, attributes });
        Ok(Some(Reading { fingerprint, counts, entry, layout: None }))
    }

    /// A file's attributes, and whether an overlay marks it as opaque.
    pub(super) fn attributes(
        &self,
        path: &LayerPath,
        node: Node<'_>,
        meta: &Statx,
    ) -> Result<Option<(Attributes, bool)>, LayerError> {
        let (mut opaque, mut xattrs) = (false, Vec::new());
        let Some(names) = self.unless_gone("list the attributes of", path, node.xattr_names())? else {
            return Ok(None);
        };
        for name in names {
            let read = |name| self.unless_gone("read an attribute of", path, node.xattr(name)).map(Option::flatten);
            if self.scanner.form == Form::Overlay && is_overlays(&name) {
                match name.as_slice() {
                    b"trusted.overlay.opaque" => opaque = read(name)?.is_some_and(|xattr| xattr.value == b"y"),
                    b"trusted.overlay.redirect" => return Err(self.refers(path, "redirect_dir")),
                    b"trusted.overlay.metacopy" => return Err(self.refers(path, "metacopy")),
                    _ => {}
                }
                continue;
            }
            if !(self.scanner.is_tmpfs && name == b"security.selinux") {
                xattrs.extend(read(name)?);
            }
        }
        let attributes = Attributes {
            mode: meta.stx_mode & 0o7777,
            uid: meta.stx_uid,
            gid: meta.stx_gid,
            mtime: meta.stx_mtime.tv_sec,
            mtime_ns: meta.stx_mtime.tv_nsec,
            xattrs,
        };
        Ok(Some((attributes, opaque)))
    }

    fn refers(&self, path: &LayerPath, attribute: &'static str) -> LayerError {
        LayerError::Refers { path: self.full(path), attribute }
    }
}
