//! Unpacks an image layer for overlayfs: a whiteout becomes a character device 0:0, and an opaque directory gets an extended
//! attribute.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Component, Path, PathBuf};

use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use sha2::{Digest, Sha256};
use tar::{Entry, EntryType};

use crate::image::plain;

/// What a layer takes away, by the OCI image format.
const GONE: &str = ".wh.";
const HIDES: &str = ".wh..wh..opq";

/// More files than any image has; each takes an inode.
const ENTRIES_MAX: usize = 2_000_000;

/// Unpacks a layer into a directory that is empty, and writes the tar file itself, compressed, to `keep`; the SHA-256 of the
/// uncompressed tar file, which names the layer.
///
/// # Errors
/// If it is no layer, leaves its directory, or has `most` bytes or more: a few bytes can become any number.
pub fn unpack(packed: impl Read, into: &Path, keep: impl Write, most: u64) -> io::Result<[u8; 32]> {
    let mut keep = zstd::Encoder::new(keep, 1)?;
    let mut read = Tee { from: plain(packed)?.take(most), hash: Sha256::new(), copy: &mut keep };
    let unpacked = put_all(&mut read, into);
    // At the limit, the archive seems to end in the middle of an entry.
    if read.from.limit() == 0 {
        return Err(io::ErrorKind::StorageFull.into());
    }
    unpacked?;
    let digest = read.hash.finalize().into();
    keep.finish()?.flush()?;
    Ok(digest)
}

fn put_all(mut read: impl Read, into: &Path) -> io::Result<()> {
    let mut archive = tar::Archive::new(&mut read);
    archive.set_preserve_permissions(true);
    archive.set_preserve_ownerships(true);
    archive.set_unpack_xattrs(true);
    for (count, entry) in archive.entries()?.enumerate() {
        if count >= ENTRIES_MAX {
            return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} files")));
        }
        put(entry?, into)?;
    }
    // What follows the last entry belongs to it.
    io::copy(&mut read, &mut io::sink()).map(drop)
}

/// A reader that hashes and copies what it reads.
struct Tee<R, W> {
    from: R,
    hash: Sha256,
    copy: W,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(into)?;
        self.hash.update(&into[..count]);
        self.copy.write_all(&into[..count])?;
        Ok(count)
    }
}

fn put<R: Read>(mut entry: Entry<'_, R>, into: &Path) -> io::Result<()> {
    let path = entry.path()?.into_owned();
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let kind = entry.header().entry_type();
    if name == HIDES {
        return xattr::set(inside(into, path.parent())?, "trusted.overlay.opaque", b"y");
    }
    if let Some(gone) = name.strip_prefix(GONE) {
        return make(&inside(into, path.parent())?.join(gone), SFlag::S_IFCHR, 0, 0);
    }
    let special = match kind {
        EntryType::Char => SFlag::S_IFCHR,
        EntryType::Block => SFlag::S_IFBLK,
        EntryType::Fifo => SFlag::S_IFIFO,
        _ => {
            // False for what would leave the directory, as `..` does.
            return if entry.unpack_in(into)? { Ok(()) } else { Err(leaves(&path)) };
        }
    };
    let header = entry.header();
    let number = |part: Option<u32>| u64::from(part.unwrap_or(0));
    let device = makedev(number(header.device_major()?), number(header.device_minor()?));
    let at = inside(into, path.parent())?.join(name);
    make(&at, special, header.mode()?, device)?;
    let owner = |id: u64| u32::try_from(id).map_err(io::Error::other);
    std::os::unix::fs::chown(&at, Some(owner(header.uid()?)?), Some(owner(header.gid()?)?))
}

fn make(at: &Path, kind: SFlag, mode: u32, device: u64) -> io::Result<()> {
    Ok(mknod(at, kind, Mode::from_bits_truncate(mode), device)?)
}

/// A directory of the layer, made if it is not there. A link on the way could lead anywhere.
fn inside(root: &Path, directory: Option<&Path>) -> io::Result<PathBuf> {
    let mut at = root.to_owned();
    for part in directory.into_iter().flat_map(Path::components) {
        match part {
            Component::Normal(name) => at.push(name),
            Component::RootDir | Component::CurDir => continue,
            _ => return Err(leaves(&at)),
        }
        match fs::symlink_metadata(&at) {
            Ok(known) if known.is_dir() => {}
            Ok(_) => return Err(leaves(&at)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::create_dir(&at)?,
            Err(error) => return Err(error),
        }
    }
    Ok(at)
}

fn leaves(path: &Path) -> io::Error {
    io::Error::other(format!("{} points outside the layer", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileTypeExt, MetadataExt};

    use super::*;

    const MOST: u64 = 1 << 20;

    fn layer(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
        let mut archive = tar::Builder::new(Vec::new());
        for (kind, name, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o755);
            header.set_uid(7);
            header.set_gid(8);
            header.set_size(0);
            match kind {
                EntryType::Regular => {
                    header.set_size(content.len() as u64);
                    archive.append_data(&mut header, name, content.as_bytes()).unwrap();
                }
                EntryType::Symlink => archive.append_link(&mut header, name, content).unwrap(),
                _ => archive.append_data(&mut header, name, io::empty()).unwrap(),
            }
        }
        archive.into_inner().unwrap()
    }

    /// As root: a layer has devices, and files of others.
    #[test]
    fn a_layer_is_as_overlayfs_wants_it_and_is_kept_as_it_came() {
        let dir = tempfile::tempdir().unwrap();
        let packed = layer(&[
            (EntryType::Directory, "a", ""),
            (EntryType::Regular, "a/file", "content"),
            (EntryType::Regular, "a/.wh.old", ""),
            (EntryType::Regular, "b/.wh..wh..opq", ""),
        ]);
        let mut kept = Vec::new();
        let digest = unpack(packed.as_slice(), dir.path(), &mut kept, MOST).unwrap();
        assert_eq!(digest, <[u8; 32]>::from(Sha256::digest(&packed)));
        assert_eq!(zstd::decode_all(kept.as_slice()).unwrap(), packed);
        let file = fs::metadata(dir.path().join("a/file")).unwrap();
        assert_eq!((file.uid(), file.gid(), file.mode() & 0o7777), (7, 8, 0o755));
        let gone = fs::metadata(dir.path().join("a/old")).unwrap();
        assert!(gone.file_type().is_char_device() && gone.rdev() == 0);
        let hides = xattr::get(dir.path().join("b"), "trusted.overlay.opaque").unwrap();
        assert_eq!(hides.as_deref(), Some(&b"y"[..]));

        // Compressed, it is the same layer.
        let other = tempfile::tempdir().unwrap();
        assert_eq!(unpack(kept.as_slice(), other.path(), io::sink(), MOST).unwrap(), digest);
        assert!(unpack(kept.as_slice(), other.path(), io::sink(), packed.len() as u64).is_err(), "too much");
        let cut = unpack(kept.as_slice(), other.path(), io::sink(), 100).unwrap_err();
        assert_eq!(cut.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn a_layer_that_leaves_its_directory_is_refused() {
        let outside = tempfile::tempdir().unwrap();
        let away = outside.path().to_str().unwrap();
        let away_link = [(EntryType::Symlink, "link", away)];
        for last in ["link/.wh.passwd", "link/.wh..wh..opq", "link/file"] {
            let dir = tempfile::tempdir().unwrap();
            let packed = layer(&[&away_link[..], &[(EntryType::Regular, last, "")]].concat());
            assert!(unpack(packed.as_slice(), dir.path(), io::sink(), MOST).is_err(), "{last}");
        }
        assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
    }
}
