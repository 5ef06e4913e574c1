//! A pull's staging directory, `NAME.part`, which is renamed to `NAME` once it is complete and synced.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use godwit_protocol::Hash;
use godwit_protocol::handoff::manifest::{CHUNK, Manifest};
use libp2p::bytes::Bytes;

use super::dir::{Dir, allocate};
use super::wire::ChunkIndex;

/// Files kept open for writing: a checkpoint has a few large files, and opening is cheap.
const OPEN_MAX: usize = 64;

/// The disk space in bytes that a pull leaves free for other writers, capped at a twentieth of the disk.
const RESERVE: u64 = 64 << 20;

/// A failure in the staging directory.
#[derive(Debug, thiserror::Error)]
pub enum StageError {
    /// The disk is full, or a quota is exceeded.
    #[error("no space left for {path}")]
    DiskFull {
        /// The path that could not be written.
        path: PathBuf,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
    /// Any other file system error.
    #[error("{what} {path}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The path of the failed operation.
        path: PathBuf,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
    /// A chunk does not match its hash or length in the manifest.
    #[error("the chunk does not match its hash")]
    Corrupt,
}

fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StageError {
    let path = path.to_owned();
    move |source| match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StageError::DiskFull { path, source },
        _ => StageError::Io { what, path, source },
    }
}

/// A distinct chunk, which is transferred once and written wherever it occurs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The hash of the chunk's content.
    pub hash: Hash,
    /// The chunk's positions in the manifest, all of the same length.
    pub places: Vec<ChunkIndex>,
}

/// The open staging directory of a pull.
#[derive(Debug)]
pub struct Stage {
    into: PathBuf,
    path: PathBuf,
    dir: Dir,
    manifest: Manifest,
    open: parking_lot::Mutex<HashMap<u32, std::sync::Arc<File>>>,
}

impl Stage {
    /// Creates or reopens the staging directory for `into`, removes files that the manifest does not list, reserves space, and
    /// returns the missing pieces. An existing chunk counts only if its hash matches.
    ///
    /// # Errors
    /// [`StageError`] if the disk lacks space or a file operation fails.
    pub fn prepare(into: &Path, manifest: Manifest) -> Result<(Self, Vec<Piece>), StageError> {
        let path = stage_of(into);
        if into.exists() {
            // A completed directory may have changed since, so stage it again and verify it like a partial one.
            if path.exists() {
                godwit_os::disk::remove_tree(&path).map_err(failed("remove", &path))?;
            }
            std::fs::rename(into, &path).map_err(failed("rename", into))?;
        }
        std::fs::create_dir_all(&path).map_err(failed("create", &path))?;
        let known: HashSet<&str> = manifest.files.iter().map(|file| file.path.as_str()).collect();
        remove_unknown(&path, "", &known)?;
        let dir = Dir::open(&path).map_err(failed("open", &path))?;
        let stage = Self { into: into.to_owned(), path, dir, manifest, open: parking_lot::Mutex::default() };
        stage.check_room()?;
        let missing = stage.missing()?;
        Ok((stage, missing))
    }

    /// Removes the staging directory for `into`, if there is one.
    ///
    /// # Errors
    /// If the directory cannot be removed.
    pub fn abandon(into: &Path) -> Result<(), StageError> {
        let path = stage_of(into);
        match godwit_os::disk::remove_tree(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", &path)(error)),
            _ => Ok(()),
        }
    }

    /// The manifest of the staged files.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Checks the free space before allocating: a failing `fallocate` may take all that is left, which starves other writers.
    fn check_room(&self) -> Result<(), StageError> {
        let held = |path: &str| std::fs::metadata(self.path.join(path)).map_or(0, |meta| meta.len());
        let lacking = self.manifest.files.iter().map(|file| file.size.0.saturating_sub(held(file.path.as_str())));
        let needed = lacking.fold(0, u64::saturating_add);
        let disk = nix::sys::statvfs::statvfs(&self.path);
        let disk = disk.map_err(|errno| failed("measure", &self.path)(errno.into()))?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        let reserve = RESERVE.min(bytes(disk.blocks()) / 20);
        if needed > 0 && needed.saturating_add(reserve) > bytes(disk.blocks_available()) {
            return Err(failed("reserve space for", &self.path)(io::ErrorKind::StorageFull.into()));
        }
        Ok(())
    }

    fn missing(&self) -> Result<Vec<Piece>, StageError> {
        let zeros = vec![0; CHUNK as usize];
        let mut buffer = vec![0; CHUNK as usize];
        let (mut pieces, mut known) = (Vec::<Piece>::new(), HashMap::<Hash, usize>::new());
        for (index, entry) in (0_u32..).zip(self.manifest.files.iter()) {
            let path = self.path.join(entry.path.as_str());
            let (file, existed) = self.dir.write(entry.path.as_str()).map_err(failed("create", &path))?;
            let held = if existed { file.metadata().map_err(failed("read", &path))?.len() } else { 0 };
            if held != entry.size.0 {
                allocate(&file, entry.size.0).map_err(failed("reserve space for", &path))?;
            }
            for (chunk, hash) in (0_u32..).zip(entry.chunks.iter()) {
                let place = ChunkIndex { file: index, chunk };
                let (offset, length) = self.extent(place);
                // Newly allocated space holds zeros, so it need not be read.
                let bytes = if offset >= held {
                    &zeros[..length]
                } else {
                    file.read_exact_at(&mut buffer[..length], offset).map_err(failed("read", &path))?;
                    &buffer[..length]
                };
                if Hash::of(bytes) == *hash {
                    continue;
                }
                let piece = *known.entry(*hash).or_insert_with(|| {
                    pieces.push(Piece { hash: *hash, places: Vec::new() });
                    pieces.len() - 1
                });
                pieces[piece].places.push(place);
            }
        }
        Ok(pieces)
    }

    /// A chunk's offset in its file, and its length.
    #[must_use]
    pub fn extent(&self, place: ChunkIndex) -> (u64, usize) {
        let size = self.manifest.files[place.file as usize].size.0;
        let offset = u64::from(place.chunk) * u64::from(CHUNK);
        (offset, usize::try_from((size - offset).min(u64::from(CHUNK))).expect("a chunk's size"))
    }

    /// Verifies a piece and writes it at all of its positions.
    ///
    /// # Errors
    /// [`StageError::Corrupt`] if the bytes do not match the manifest, or the error of a failed write.
    pub fn write(&self, piece: &Piece, bytes: &Bytes) -> Result<(), StageError> {
        if Hash::of(bytes) != piece.hash {
            return Err(StageError::Corrupt);
        }
        for place in &piece.places {
            let (offset, length) = self.extent(*place);
            let path = self.path.join(self.manifest.files[place.file as usize].path.as_str());
            // A manifest that gives one hash two lengths cannot be satisfied.
            if bytes.len() != length {
                return Err(StageError::Corrupt);
            }
            let file = self.file(place.file).map_err(failed("open", &path))?;
            file.write_all_at(bytes, offset).map_err(failed("write", &path))?;
        }
        Ok(())
    }

    fn file(&self, index: u32) -> io::Result<std::sync::Arc<File>> {
        let mut open = self.open.lock();
        if let Some(file) = open.get(&index) {
            return Ok(file.clone());
        }
        if open.len() >= OPEN_MAX {
            open.clear(); // running writes keep their files open through their own `Arc`
        }
        let (file, _) = self.dir.write(self.manifest.files[index as usize].path.as_str())?;
        let file = std::sync::Arc::new(file);
        open.insert(index, file.clone());
        Ok(file)
    }

    /// Syncs all files and directories, then renames the staging directory to its final name.
    ///
    /// # Errors
    /// If a sync or the rename fails.
    pub fn finish(&self) -> Result<(), StageError> {
        let mut dirs = HashSet::from([self.path.clone()]);
        for entry in self.manifest.files.iter() {
            let path = self.path.join(entry.path.as_str());
            let file = self.dir.read(entry.path.as_str()).map_err(failed("open", &path))?;
            file.sync_all().map_err(failed("sync", &path))?;
            dirs.extend(path.ancestors().skip(1).take_while(|at| *at != self.path).map(Path::to_owned));
        }
        for dir in &dirs {
            sync_dir(dir)?;
        }
        std::fs::rename(&self.path, &self.into).map_err(failed("rename", &self.path))?;
        self.into.parent().map_or(Ok(()), sync_dir)
    }
}

fn stage_of(into: &Path) -> PathBuf {
    let mut name = into.file_name().unwrap_or_default().to_owned();
    name.push(".part");
    into.with_file_name(name)
}

fn sync_dir(path: &Path) -> Result<(), StageError> {
    // A relative name without a parent is in the current directory.
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    Dir::open(path).and_then(|dir| dir.sync()).map_err(failed("sync", path))
}

/// Removes leftovers of another manifest, so that the final directory holds only files that the root hash covers.
fn remove_unknown(dir: &Path, prefix: &str, known: &HashSet<&str>) -> Result<(), StageError> {
    for entry in std::fs::read_dir(dir).map_err(failed("read", dir))? {
        let entry = entry.map_err(failed("read", dir))?;
        let path = entry.path();
        let name = entry.file_name();
        let name = match name.to_str() {
            Some(name) if prefix.is_empty() => name.to_owned(),
            Some(name) => format!("{prefix}/{name}"),
            None => String::new(), // no manifest lists a name that is not UTF-8
        };
        let kind = entry.file_type().map_err(failed("read", &path))?;
        let leads_to_known = || known.iter().any(|path| path.strip_prefix(&name).is_some_and(|p| p.starts_with('/')));
        if kind.is_dir() && leads_to_known() {
            remove_unknown(&path, &name, known)?;
        } else if kind.is_dir() {
            godwit_os::disk::remove_tree(&path).map_err(failed("remove", &path))?;
        } else if !kind.is_file() || !known.contains(name.as_str()) {
            std::fs::remove_file(&path).map_err(failed("remove", &path))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use godwit_protocol::bounded::{List, Text};
    use godwit_protocol::handoff::manifest::File as Entry;

    use super::*;

    fn manifest(files: &[(&str, &[u8])]) -> Manifest {
        let files = files.iter().map(|(path, bytes)| Entry {
            path: Text::new(path).unwrap(),
            size: godwit_protocol::Bytes(bytes.len() as u64),
            chunks: List::new(bytes.chunks(CHUNK as usize).map(Hash::of).collect()).unwrap(),
        });
        Manifest { files: List::new(files.collect()).unwrap() }
    }

    #[test]
    fn equal_chunks_travel_once_and_zeros_never() {
        let dir = tempfile::tempdir().unwrap();
        let zeros = vec![0; CHUNK as usize + 9];
        let sevens = vec![7; CHUNK as usize * 2];
        let wanted = manifest(&[("zeros", &zeros), ("a/sevens", &sevens), ("b", &sevens[..CHUNK as usize])]);
        let (stage, missing) = Stage::prepare(&dir.path().join("it"), wanted).unwrap();
        assert_eq!(missing.len(), 1);
        assert_eq!(missing[0].places.len(), 3);
        stage.write(&missing[0], &Bytes::from(vec![7; CHUNK as usize])).unwrap();
        stage.finish().unwrap();
        assert_eq!(std::fs::read(dir.path().join("it/zeros")).unwrap(), zeros);
        assert_eq!(std::fs::read(dir.path().join("it/a/sevens")).unwrap(), sevens);
        assert!(!dir.path().join("it.part").exists());
    }

    #[test]
    fn a_stage_keeps_only_what_its_manifest_names_and_verifies_the_rest() {
        let dir = tempfile::tempdir().unwrap();
        let into = dir.path().join("it");
        let part = dir.path().join("it.part");
        std::fs::create_dir_all(part.join("old/deep")).unwrap();
        std::fs::create_dir_all(part.join("kept")).unwrap();
        std::fs::write(part.join("old/deep/file"), b"x").unwrap();
        std::fs::write(part.join("kept/right"), b"right").unwrap();
        std::fs::write(part.join("kept/wrong"), b"WRONG").unwrap();
        std::fs::write(part.join("stray"), b"x").unwrap();
        std::os::unix::fs::symlink("/etc/passwd", part.join("kept/link")).unwrap();
        let wanted = manifest(&[("kept/right", b"right"), ("kept/wrong", b"wrong"), ("kept/link", b"link")]);
        let (stage, missing) = Stage::prepare(&into, wanted).unwrap();
        let hashes: Vec<_> = missing.iter().map(|piece| piece.hash).collect();
        assert_eq!(hashes, [Hash::of(b"wrong"), Hash::of(b"link")]);
        assert!(!part.join("old").exists() && !part.join("stray").exists());
        assert!(matches!(stage.write(&missing[0], &Bytes::from_static(b"WRONG")), Err(StageError::Corrupt)));
        stage.write(&missing[0], &Bytes::from_static(b"wrong")).unwrap();
        stage.write(&missing[1], &Bytes::from_static(b"link")).unwrap();
        stage.finish().unwrap();
        assert_eq!(std::fs::read(into.join("kept/link")).unwrap(), b"link");
        assert_ne!(std::fs::read("/etc/passwd").unwrap(), b"link");

        let again = manifest(&[("kept/right", b"right"), ("kept/wrong", b"wrong")]);
        let (stage, missing) = Stage::prepare(&into, again).unwrap();
        assert!(missing.is_empty());
        stage.finish().unwrap();
        assert!(!into.join("kept/link").exists());
    }

    #[test]
    fn a_full_disk_has_its_own_name() {
        for (errno, full) in [(nix::libc::ENOSPC, true), (nix::libc::EDQUOT, true), (nix::libc::EACCES, false)] {
            let error = failed("write", Path::new("x"))(io::Error::from_raw_os_error(errno));
            assert_eq!(matches!(error, StageError::DiskFull { .. }), full, "{error}");
        }
    }
}
