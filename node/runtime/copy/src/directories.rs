//! Packs a directory for a container's specification, and unpacks it at a site.
//!
//! Invariant: an archive has its entries in order and without times, so that a fresh checkout of a project makes no revision.
//! Files get the time of their unpacking, because caches take a file of the same time and size for unchanged.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use godwit_options::RunOptions;
use godwit_options::clock::now;
use godwit_options::volume::CONTENT;
use tar::{Builder, EntryType, Header};

use super::archive::{append_symlink, attributes, below_top, each_entry};
use super::tree::{FileAttributes, FileTree, naming};

/// The most that all directories of a container take on a disk. Their archives come from other operators too.
const UNPACKED_MAX: u64 = 16 << 20;

/// The least charge of an entry.
const BLOCK: u64 = 4096;

const MOUNT_POINT: FileAttributes = FileAttributes::roots(0o755);

/// The bytes that a container's directories have taken so far.
#[derive(Default)]
pub struct Unpacked(u64);

impl Unpacked {
    fn charge(&mut self, size: u64) -> io::Result<()> {
        self.0 = self.0.saturating_add(size.max(BLOCK));
        if self.0 > UNPACKED_MAX {
            return Err(io::Error::other(format!("the directories take more than {} MiB", UNPACKED_MAX >> 20)));
        }
        Ok(())
    }
}

/// The content of a `ConfigDirectory` for a directory of this machine.
pub fn pack(source: &Path, omitted: &[PathBuf], total: &mut Unpacked) -> io::Result<String> {
    source.read_dir()?;
    let mut entries = BTreeMap::new();
    let skipped = FileTree::local(source, None)?.walk(
        Path::new(""),
        omitted,
        |_| false,
        |path, entry| {
            let (mut header, mut content) = (Header::new_gnu(), Vec::new());
            header.set_metadata(&entry.metadata);
            total.charge(header.size()?)?;
            if entry.metadata.is_file() {
                entry.open(false)?.take(entry.metadata.len()).read_to_end(&mut content)?;
            }
            header.set_size(content.len() as u64);
            header.set_mtime(0);
            let link = entry.metadata.is_symlink().then(|| entry.link()).transpose()?;
            entries.insert(Path::new(CONTENT).iter().chain(path).collect::<PathBuf>(), (header, content, link));
            Ok(())
        },
    )?;
    if let Some(path) = skipped.first() {
        return Err(naming(path)(unsupported()));
    }
    let mut builder = Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, (mut header, content, link)) in entries {
        match link {
            Some(target) => append_symlink(&mut builder, &mut header, &name, &target)?,
            None => builder.append_data(&mut header, name, &content[..])?,
        }
    }
    Ok(BASE64.encode(&builder.into_inner()?.finish()?))
}

fn unsupported() -> io::Error {
    io::Error::other("it is no directory, regular file or symbolic link")
}

/// Unpacks a container's directories, each at the source of its bind. `volumes` are the paths of its volumes without a name.
pub fn unpack_all(options: &RunOptions, volumes: &[String], binds: &[(PathBuf, String)]) -> io::Result<()> {
    let mut total = Unpacked::default();
    for (directory, (place, _)) in options.host.directories.iter().zip(binds) {
        let tree = unpack(&directory.content, place, &mut total).map_err(naming(Path::new(&directory.path)))?;
        for (path, is_file) in mounts(options, volumes) {
            // runc cannot make a mount point in a read-only mount, and reports one that is still missing.
            drop(Path::new(path).strip_prefix(&directory.path).map(|below| make_mount_point(&tree, below, is_file)));
        }
        tree.sync()?;
    }
    Ok(())
}

fn unpack(content: &str, place: &Path, total: &mut Unpacked) -> io::Result<FileTree<'static>> {
    let (tree, archive) = (FileTree::local(place, None)?, BASE64.decode(content.as_bytes()).map_err(io::Error::other)?);
    each_entry(&mut GzDecoder::new(&archive[..]), |entry, _| {
        let given = attributes(entry)?;
        let (path, size) = (below_top(&entry.path()?), entry.size());
        let kept = FileAttributes { mode: given.mode & 0o777, modified: now().0 / 1000, ..given };
        total.charge(size)?;
        match entry.header().entry_type() {
            EntryType::Directory => tree.put_directory(&path, kept, None).map(drop),
            // The engine would bind the target of a link on the host.
            _ if path.as_os_str().is_empty() => Err(io::ErrorKind::NotADirectory.into()),
            EntryType::Symlink => tree.put_link(&path, &entry.link_name()?.unwrap_or_default(), kept),
            EntryType::Regular => tree.put_file(&path, (entry, size), kept, None, || Ok(())),
            _ => Err(unsupported()),
        }
    })?;
    tree.put_directory(Path::new(""), MOUNT_POINT, None)?;
    Ok(tree)
}

/// The path of each of a container's mounts, with whether it is a file.
fn mounts<'a>(options: &'a RunOptions, volumes: &'a [String]) -> impl Iterator<Item = (&'a String, bool)> {
    let directories = options.mounted_volumes().map(|(path, _)| path).chain(options.tmpfs.keys()).chain(volumes);
    let directories = directories.chain(options.host.directories.iter().map(|one| &one.path));
    let is_file = |source: &str| Path::new(source).metadata().is_ok_and(|found| !found.is_dir());
    (options.files.iter().map(|file| &file.path).chain(&options.host.docker_api).map(|path| (path, true)))
        .chain(options.host.binds.iter().map(move |bind| (&bind.target, is_file(&bind.source))))
        .chain(directories.map(|path| (path, false)))
}

fn make_mount_point(tree: &FileTree<'_>, path: &Path, is_file: bool) -> io::Result<()> {
    let mut made = PathBuf::new();
    for part in path {
        made.push(part);
        match tree.find(&made)? {
            Some(_) => {}
            None if is_file && made == path => {
                tree.put_file(path, (&mut io::empty(), 0), MOUNT_POINT, None, || Ok(()))?
            }
            None => drop(tree.put_directory(&made, MOUNT_POINT, None)?),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_copy_packs_as_its_original_whatever_its_times() {
        let top = tempfile::tempdir().unwrap();
        let [original, copy] = ["original", "copy"].map(|name| top.path().join(name));
        fs::create_dir_all(original.join("empty")).unwrap();
        fs::write(original.join("page"), "one").unwrap();
        fs::File::open(original.join("page")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        std::os::unix::fs::symlink("page", original.join("link")).unwrap();
        let packed = pack(&original, &[], &mut Unpacked::default()).unwrap();
        unpack(&packed, &copy, &mut Unpacked::default()).unwrap();
        assert_eq!(fs::read(copy.join("link")).unwrap(), b"one");
        assert_eq!(pack(&copy, &[], &mut Unpacked::default()).unwrap(), packed);
        assert!(unpack(&packed, &copy, &mut Unpacked(UNPACKED_MAX - BLOCK)).is_err());
    }

    #[test]
    fn an_archive_whose_top_is_a_link_is_refused() {
        let (top, mut header) = (tempfile::tempdir().unwrap(), Header::new_gnu());
        header.set_metadata(&top.path().metadata().unwrap());
        header.set_entry_type(EntryType::Symlink);
        let mut builder = Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        builder.append_link(&mut header, CONTENT, top.path()).unwrap();
        let packed = BASE64.encode(&builder.into_inner().unwrap().finish().unwrap());
        let refused = unpack(&packed, &top.path().join("copy"), &mut Unpacked::default()).err();
        assert_eq!(refused.map(|error| error.kind()), Some(io::ErrorKind::NotADirectory));
    }
}
