//! Packs a tree into a tar stream, and unpacks one. The first component of each name stands for the tree's top.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::fs::FileType;
use std::io::{self, Read, Write};
use std::mem::ManuallyDrop;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use godwit_options::volume::CONTENT;
use tar::{Archive, Builder, EntryType, Header};

use super::tree::{FileAttributes, FileTree, TreeEntry, naming};
use super::xattrs::Xattrs;

/// The most bytes of an entry's headers, which `tar` holds in memory.
const HEADERS_MAX: u64 = 64 << 10;

/// The end marker of an archive.
pub const END: [u8; 1024] = [0; 1024];

/// The path by which a fetch reads all of a claim's volume, for [`Recipient::Import`].
pub const WHOLE_CLAIM: &str = "";

/// The reader of an archive, which decides what the archive may hold and lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recipient {
    /// Any copy. It reads no hard links and no FIFOs.
    Copy,
    /// An import that is to replace the original. It lacks only sockets, and anything else that it would lose is an error.
    Import,
}

fn is_no_socket(kind: &FileType) -> bool {
    !kind.is_socket()
}

/// The extended attributes of an entry that an import can make.
fn importable(entry: &TreeEntry) -> io::Result<Xattrs> {
    let (kind, xattrs) = (entry.metadata.file_type(), entry.xattrs()?);
    if kind.is_char_device() || kind.is_block_device() {
        return Err(io::Error::other("a device cannot be copied"));
    }
    xattrs.check().map(|()| xattrs)
}

/// Fails where packing the tree for an import would, and reads no content.
pub fn check_import(tree: &FileTree<'_>) -> io::Result<()> {
    tree.walk(Path::new(""), &[], is_no_socket, |_, entry| importable(entry).map(drop)).map(drop)
}

/// Returns the first few entries that are left out: devices, sockets, FIFOs, and the kernel's files.
pub fn pack(tree: &FileTree<'_>, output: &mut dyn Write) -> io::Result<Vec<PathBuf>> {
    pack_entries(tree, output, Recipient::Copy).and_then(|skipped| output.write_all(&END).map(|()| skipped))
}

/// As [`pack`], without the end marker.
pub fn pack_entries(tree: &FileTree<'_>, output: &mut dyn Write, recipient: Recipient) -> io::Result<Vec<PathBuf>> {
    let (top, mut first_names) = (Path::new(""), HashMap::new());
    tree.find(top)?.ok_or(rustix::io::Errno::NOENT)?;
    // A builder that is dropped ends its archive, which would then pass as complete.
    let mut builder = ManuallyDrop::new(Builder::new(output));
    let is_import = recipient == Recipient::Import;
    let takes: fn(&FileType) -> bool = if is_import { is_no_socket } else { |_| false };
    let skipped = tree.walk(top, &[], takes, |path, entry| {
        let name: PathBuf = Path::new(CONTENT).iter().chain(path).collect();
        let mut header = Header::new_gnu();
        header.set_metadata(&entry.metadata);
        if is_import && !entry.metadata.is_dir() && entry.metadata.nlink() > 1 {
            let first = first_names.entry((entry.metadata.dev(), entry.metadata.ino())).or_insert_with(|| name.clone());
            if *first != name {
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                return builder.append_link(&mut header, name, first);
            }
        }
        let xattrs = if is_import { importable(entry)? } else { entry.xattrs()? };
        xattrs.append_to(&mut *builder, entry.attributes())?;
        if entry.metadata.is_symlink() {
            return append_symlink(&mut *builder, &mut header, &name, &entry.link()?);
        }
        if !entry.metadata.is_file() {
            return builder.append_data(&mut header, name, io::empty());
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

/// Fails once more bytes are read than the first cell allows, and records them while the second has a buffer.
pub(super) struct Rationed<'a>(&'a mut dyn Read, &'a Cell<u64>, &'a RefCell<Option<Vec<u8>>>);

impl Read for Rationed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        let left = self.1.get().checked_sub(length as u64);
        self.1.set(left.ok_or_else(|| io::Error::other("a header of the archive is too long"))?);
        if let Some(recorded) = self.2.borrow_mut().as_mut() {
            recorded.extend_from_slice(&buffer[..length]);
        }
        Ok(length)
    }
}

/// Visits the entries of an archive with their extended attributes, and fails unless it has its end marker.
pub(super) fn each_entry(
    input: &mut dyn Read,
    mut visit: impl FnMut(&mut tar::Entry<'_, Rationed<'_>>, &Xattrs) -> io::Result<()>,
) -> io::Result<()> {
    let (ration, headers) = (Cell::new(HEADERS_MAX), RefCell::new(Some(Vec::new())));
    let mut archive = Archive::new(Rationed(input, &ration, &headers));
    for entry in archive.entries()? {
        let mut entry = entry?;
        ration.set(entry.size());
        let xattrs = Xattrs::of_headers(&headers.take().unwrap_or_default())?;
        visit(&mut entry, &xattrs)?;
        // Only padding may lie between an entry and the next one's headers.
        io::copy(&mut entry, &mut io::sink())?;
        ration.set(HEADERS_MAX);
        headers.replace(Some(Vec::new()));
    }
    // The second block of the end marker. `tar` takes the end of its input for the end of the archive.
    archive.into_inner().read_exact(&mut [0; 512])
}

pub(super) fn below_top(name: &Path) -> PathBuf {
    name.components().skip(1).collect()
}

pub(super) fn attributes(entry: &mut tar::Entry<'_, impl Read>) -> io::Result<FileAttributes> {
    let time = entry.pax_extensions()?.into_iter().flatten().flatten().find(|one| one.key_bytes() == b"mtime");
    let fraction = time.and_then(|time| Some(time.value().ok()?.split_once('.')?.1));
    let modified_ns = fraction.and_then(|digits| format!("{digits:0<9.9}").parse().ok()).unwrap_or(0);
    let (header, id) = (entry.header(), |id: u64| u32::try_from(id).map_err(io::Error::other));
    let owner = (id(header.uid()?)?, id(header.gid()?)?);
    Ok(FileAttributes { mode: header.mode()?, owner, modified: header.mtime()?, modified_ns })
}

/// Without `keeps_owners` an entry gets the owner of the one that it replaces, or else of its directory, and neither a setuid bit
/// nor extended attributes.
pub fn unpack(input: &mut dyn Read, tree: &FileTree<'_>, keeps_owners: bool) -> io::Result<()> {
    let mut closed = Vec::new();
    each_entry(input, |entry, xattrs| {
        let (path, xattrs) = (below_top(&entry.path()?), keeps_owners.then_some(xattrs));
        let due = put(entry, tree, &path, xattrs).map_err(naming(&path))?;
        closed.extend(due.map(|attributes| (path, attributes, xattrs.cloned())));
        Ok(())
    })?;
    for (path, attributes, xattrs) in closed.into_iter().rev() {
        tree.find(&path)?.map_or(Ok(()), |directory| directory.set_attributes(attributes, xattrs.as_ref()))?;
    }
    Ok(())
}

/// Returns the attributes of a directory that this user could not fill if it had them already. An entry keeps its owner
/// only together with its `xattrs`.
pub(super) fn put(
    entry: &mut tar::Entry<'_, impl Read>,
    tree: &FileTree<'_>,
    path: &Path,
    xattrs: Option<&Xattrs>,
) -> io::Result<Option<FileAttributes>> {
    let (given, size) = (attributes(entry)?, entry.size());
    let mode = given.mode;
    let attributes = match xattrs.is_some() {
        true => given,
        false => FileAttributes { mode: mode & 0o1777, owner: tree.owner_at(path)?, ..given },
    };
    match entry.header().entry_type() {
        EntryType::Directory if mode & 0o700 != 0o700 && !rustix::process::geteuid().is_root() => {
            return Ok(tree
                .put_directory(path, FileAttributes { mode: 0o700, ..attributes }, None)?
                .then_some(attributes));
        }
        EntryType::Directory => drop(tree.put_directory(path, attributes, xattrs)?),
        _ if tree.must_be_directory && path.as_os_str().is_empty() => return Err(rustix::io::Errno::NOTDIR.into()),
        EntryType::Symlink => tree.put_link(path, &entry.link_name()?.unwrap_or_default(), attributes)?,
        EntryType::Regular => tree.put_file(path, (entry, size), attributes, xattrs, || Ok(()))?,
        _ => return Err(io::Error::other("only directories, regular files and symbolic links are copied")),
    }
    Ok(None)
}
