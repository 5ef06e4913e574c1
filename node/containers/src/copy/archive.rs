//! Packs a tree into a tar stream, and unpacks one. The first component of each name stands for the tree's top.

use std::cell::Cell;
use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::mem::ManuallyDrop;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use godwit_oci::remount::CONTENT;
use tar::{Archive, Builder, EntryType, Header};

use super::tree::{FileAttributes, FileTree, naming};

/// The most bytes of an entry's headers, which `tar` holds in memory.
const HEADERS_MAX: u64 = 64 << 10;

/// The end marker of an archive.
pub const END: [u8; 1024] = [0; 1024];

/// Returns the first few entries that are left out: devices, sockets, FIFOs, and the kernel's files.
pub fn pack(tree: &FileTree<'_>, output: &mut dyn Write) -> io::Result<Vec<PathBuf>> {
    pack_entries(tree, output, false).and_then(|skipped| output.write_all(&END).map(|()| skipped))
}

/// As [`pack`], without the end marker. Only an import reads hard links.
pub fn pack_entries(tree: &FileTree<'_>, output: &mut dyn Write, keeps_hard_links: bool) -> io::Result<Vec<PathBuf>> {
    let (top, mut first_names) = (Path::new(""), HashMap::new());
    tree.find(top)?.ok_or(rustix::io::Errno::NOENT)?;
    // A builder that is dropped ends its archive, which would then pass as complete.
    let mut builder = ManuallyDrop::new(Builder::new(output));
    let skipped = tree.walk(top, &[], |path, entry| {
        let name: PathBuf = Path::new(CONTENT).iter().chain(path).collect();
        let mut header = Header::new_gnu();
        header.set_metadata(&entry.metadata);
        if entry.metadata.is_symlink() {
            return append_symlink(&mut *builder, &mut header, &name, &entry.link()?);
        }
        if entry.metadata.is_dir() {
            return builder.append_data(&mut header, name, io::empty());
        }
        if keeps_hard_links && entry.metadata.nlink() > 1 {
            let first = first_names.entry((entry.metadata.dev(), entry.metadata.ino())).or_insert_with(|| name.clone());
            if *first != name {
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                return builder.append_link(&mut header, name, first);
            }
        }
        let mut content = entry.open(false)?.take(entry.metadata.len());
        builder.append_data(&mut header, name, Whole(&mut content))
    })?;
    if skipped.iter().any(|path| path == top) {
        return Err(io::Error::other("devices, sockets, FIFOs and the files of /proc and /sys are not copied"));
    }
    Ok(skipped)
}

/// `append_link` alone would drop `.` and repeated slashes from a target that fits into the header.
pub(super) fn append_symlink(
    builder: &mut Builder<impl Write>,
    header: &mut Header,
    name: &Path,
    target: &Path,
) -> io::Result<()> {
    match header.set_link_name_literal(target.as_os_str().as_encoded_bytes()) {
        Ok(()) => builder.append_data(header, name, io::empty()),
        Err(_) => builder.append_link(header, name, target),
    }
}

/// Fails if a file ends before its announced size.
pub(super) struct Whole<'a, R>(pub &'a mut io::Take<R>);

impl<R: Read> Read for Whole<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if self.0.limit() > 0 && !buffer.is_empty() => Err(io::Error::other("it shrank while it was read")),
            length => Ok(length),
        }
    }
}

/// Fails once more bytes are read than the cell allows.
pub(super) struct Rationed<'a>(&'a mut dyn Read, &'a Cell<u64>);

impl Read for Rationed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        let left = self.1.get().checked_sub(length as u64);
        self.1.set(left.ok_or_else(|| io::Error::other("a header of the archive is too long"))?);
        Ok(length)
    }
}

/// Visits the entries of an archive, and fails unless it has its end marker.
pub(super) fn each_entry(
    input: &mut dyn Read,
    mut visit: impl FnMut(&mut tar::Entry<'_, Rationed<'_>>) -> io::Result<()>,
) -> io::Result<()> {
    let ration = Cell::new(HEADERS_MAX);
    let mut archive = Archive::new(Rationed(input, &ration));
    for entry in archive.entries()? {
        let mut entry = entry?;
        ration.set(entry.size());
        visit(&mut entry)?;
        ration.set(HEADERS_MAX);
    }
    // The second block of the end marker. `tar` takes the end of its input for the end of the archive.
    archive.into_inner().read_exact(&mut [0; 512])
}

pub(super) fn below_top(name: &Path) -> PathBuf {
    name.components().skip(1).collect()
}

pub(super) fn attributes(header: &Header) -> io::Result<FileAttributes> {
    let id = |id: u64| u32::try_from(id).map_err(io::Error::other);
    let owner = (id(header.uid()?)?, id(header.gid()?)?);
    Ok(FileAttributes { mode: header.mode()?, owner, modified: header.mtime()? })
}

/// Without `keeps_owners` an entry gets the owner of the one that it replaces, or else of its directory, and no setuid bit.
pub fn unpack(input: &mut dyn Read, tree: &FileTree<'_>, keeps_owners: bool) -> io::Result<()> {
    let mut closed = Vec::new();
    each_entry(input, |entry| {
        let path = below_top(&entry.path()?);
        let due = put(entry, tree, &path, keeps_owners).map_err(naming(&path))?;
        closed.extend(due.map(|attributes| (path, attributes)));
        Ok(())
    })?;
    for (path, attributes) in closed.into_iter().rev() {
        tree.find(&path)?.map_or(Ok(()), |directory| directory.set_attributes(attributes))?;
    }
    Ok(())
}

/// Returns the attributes of a directory that this user could not fill if it had them already.
pub(super) fn put(
    entry: &mut tar::Entry<'_, impl Read>,
    tree: &FileTree<'_>,
    path: &Path,
    keeps_owners: bool,
) -> io::Result<Option<FileAttributes>> {
    let (header, size, mode) = (entry.header(), entry.size(), entry.header().mode()?);
    let attributes = match keeps_owners {
        true => attributes(header)?,
        false => FileAttributes { mode: mode & 0o1777, owner: tree.owner_at(path)?, modified: header.mtime()? },
    };
    match header.entry_type() {
        EntryType::Directory if mode & 0o700 != 0o700 && !rustix::process::geteuid().is_root() => {
            return Ok(tree.put_directory(path, FileAttributes { mode: 0o700, ..attributes })?.then_some(attributes));
        }
        EntryType::Directory => drop(tree.put_directory(path, attributes)?),
        _ if tree.must_be_directory && path.as_os_str().is_empty() => return Err(rustix::io::Errno::NOTDIR.into()),
        EntryType::Symlink => tree.put_link(path, &entry.link_name()?.unwrap_or_default(), attributes)?,
        EntryType::Regular => tree.put_file(path, (entry, size), attributes, |_| Ok(()))?,
        _ => return Err(io::Error::other("only directories, regular files and symbolic links are copied")),
    }
    Ok(None)
}
