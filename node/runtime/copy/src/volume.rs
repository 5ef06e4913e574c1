//! Converts between a user's tar archive of a volume and the archive that sites exchange, and makes a volume from that.
//!
//! Invariant: a converted archive gets its end marker only if its source was whole, and a volume gets its name only after that.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io::{self, Read, Write};
use std::mem::ManuallyDrop;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Component, Path, PathBuf};

use flate2::read::MultiGzDecoder;
use godwit_options::is_path_volume;
use godwit_options::volume::CONTENT;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tar::{Builder, Entry, EntryType, Header};

use super::archive::{self, each_entry};
use super::tree::{Budget, DEPTH_MAX, FileAttributes, FileRoot, FileTree, naming};
use super::xattrs::Xattrs;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The attributes of a directory that has no entry of its own.
const IMPLIED: FileAttributes = FileAttributes::roots(0o755);

/// Turns a site's archive into one whose names are relative to the volume's top.
pub fn to_user(input: &mut dyn Read, output: &mut dyn Write) -> io::Result<()> {
    convert(input, output, (1, "."), &|_| ())
}

/// Turns a user's archive, which may be compressed with gzip, into a site's. Devices go to `skipped`.
pub fn from_user(input: &mut dyn Read, output: &mut dyn Write, skipped: &dyn Fn(&Path)) -> io::Result<()> {
    let mut magic = [0; 2];
    let converted = input.read_exact(&mut magic).and_then(|()| {
        let mut input = magic.chain(input);
        match magic {
            GZIP_MAGIC => convert(&mut MultiGzDecoder::new(input), output, (0, CONTENT), skipped),
            _ => convert(&mut input, output, (0, CONTENT), skipped),
        }
    });
    converted.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::other("the archive ends early"),
        kind => io::Error::new(kind, error.to_string().replace(char::is_control, "?")),
    })
}

/// Replaces the first `depth` components of each name with `top`.
fn convert(
    input: &mut dyn Read,
    output: &mut dyn Write,
    (depth, top): (usize, &str),
    skipped: &dyn Fn(&Path),
) -> io::Result<()> {
    let renamed = |name: &Path| {
        if name.components().any(|part| part == Component::ParentDir) {
            return Err(naming(name)(io::Error::other("the path leads out of the volume")));
        }
        let parts = name.components().filter(|part| matches!(part, Component::Normal(_))).skip(depth);
        Ok(Path::new(top).components().chain(parts).collect::<PathBuf>())
    };
    // A builder that is dropped ends its archive, which would then pass as complete.
    let mut builder = ManuallyDrop::new(Builder::new(output));
    each_entry(input, |entry, xattrs| {
        let written = entry.path()?.into_owned();
        match entry.header().entry_type() {
            EntryType::XGlobalHeader => {}
            EntryType::Char | EntryType::Block => skipped(&written),
            _ => {
                let (mut header, name) = (plain_header(entry).map_err(naming(&written))?, renamed(&written)?);
                let link = entry.link_name()?.unwrap_or_default().into_owned();
                xattrs.append_to(&mut *builder, archive::attributes(entry)?)?;
                match header.entry_type() {
                    EntryType::Directory => builder.append_data(&mut header, name, io::empty())?,
                    _ if name == Path::new(top) => {
                        return Err(io::Error::other(
                            "it is a single file: name its directory, or copy it from a volume with `godwit cp --volume`",
                        ));
                    }
                    EntryType::Symlink => archive::append_symlink(&mut *builder, &mut header, &name, &link)?,
                    EntryType::Link => builder.append_link(&mut header, name, renamed(&link)?)?,
                    _ => {
                        let mut content = entry.take(header.size()?);
                        builder.append_data(&mut header, name, &mut content)?;
                        if content.limit() > 0 {
                            return Err(io::ErrorKind::UnexpectedEof.into());
                        }
                    }
                }
            }
        }
        Ok(())
    })?;
    // Reading to the end also checks the sum of a gzip stream.
    for byte in io::BufReader::new(input).bytes() {
        if byte? != 0 {
            return Err(io::Error::other("data follows the end of the archive"));
        }
    }
    builder.finish()
}

/// The header of an entry without its names, in one format.
fn plain_header(entry: &mut Entry<'_, impl Read>) -> io::Result<Header> {
    let mut extensions = entry.pax_extensions()?.into_iter().flatten().flatten();
    if extensions.any(|one| one.key_bytes().starts_with(b"GNU.sparse.")) {
        return Err(io::Error::other("a sparse file in the pax format is not read; use `tar --format=gnu`"));
    }
    let (old, mut header) = (entry.header(), Header::new_gnu());
    let kind = match old.entry_type() {
        EntryType::Regular if entry.path_bytes().ends_with(b"/") => EntryType::Directory,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => EntryType::Regular,
        kind @ (EntryType::Directory | EntryType::Symlink | EntryType::Link | EntryType::Fifo) => kind,
        _ => return Err(io::Error::other("it is no directory, regular file, link or FIFO")),
    };
    header.set_entry_type(kind);
    header.set_size(if kind.is_file() { entry.size() } else { 0 });
    header.set_mode(old.mode()? & 0o7777);
    header.set_uid(old.uid()?);
    header.set_gid(old.gid()?);
    header.set_mtime(old.mtime()?);
    Ok(header)
}

/// The name under which a volume that is replaced now is kept.
pub fn aside_name(name: &str) -> String {
    format!("{name:.110}.{}", godwit_options::clock::now().0)
}

/// The directory in which an import is unpacked, beside the kept volumes. Dropping it deletes what is left in it.
pub struct StagedVolume {
    directory: PathBuf,
    name: String,
}

impl StagedVolume {
    /// Begins the volume that is to be kept at a path.
    pub fn create(kept: &Path) -> io::Result<Self> {
        let directory = super::scratch::beside(kept);
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        Ok(Self { directory, name: kept.file_name().unwrap_or_default().to_string_lossy().into_owned() })
    }

    /// Unpacks a site's archive, and gives the volume its name. If it `replaces` another, that one becomes `NAME.TIME`.
    pub fn import(&self, input: &mut dyn Read, replaces: bool, budget: Budget<'_>) -> io::Result<()> {
        let tree = FileRoot::open(&self.directory, false)?.entry(CONTENT, budget)?;
        tree.put_directory(Path::new(""), IMPLIED, None)?;
        let mut directories = BTreeMap::new();
        each_entry(input, |entry, xattrs| {
            let path = archive::below_top(&entry.path()?);
            put(entry, &tree, &path, xattrs).map_err(naming(&path))?;
            if entry.header().entry_type().is_dir() {
                directories.insert(path, archive::attributes(entry)?);
            }
            Ok(())
        })?;
        directories.iter().try_for_each(|(path, attributes)| tree.date_directory(path, *attributes))?;
        tree.sync()?;
        let rename = |from: &Path, to: &Path| renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE);
        let kept = self.directory.with_file_name(&self.name);
        let new = if is_path_volume(&self.name) { self.directory.clone() } else { self.directory.join(CONTENT) };
        super::lineage::begin(&new);
        if replaces && kept.exists() {
            // The name has a whole volume at every instant.
            let aside = kept.with_file_name(aside_name(&self.name));
            rename(&new, &aside)?;
            renameat_with(CWD, &aside, CWD, &kept, RenameFlags::EXCHANGE)?;
        } else {
            rename(&new, &kept)?;
        }
        File::open(kept.join(".."))?.sync_all()
    }
}

impl Drop for StagedVolume {
    fn drop(&mut self) {
        drop(godwit_os::disk::remove_tree(&self.directory));
    }
}

/// Unlike a copy, an archive may have hard links and FIFOs, and may list a directory after its content or not at all.
fn put(entry: &mut Entry<'_, impl Read>, tree: &FileTree<'_>, path: &Path, xattrs: &Xattrs) -> io::Result<()> {
    if path.components().count() > DEPTH_MAX {
        return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
    }
    let mut above = PathBuf::new();
    for part in path.parent().into_iter().flatten() {
        above.push(part);
        tree.put_directory(&above, IMPLIED, None)?;
    }
    match (entry.header().entry_type(), tree.find(path)?.filter(|found| found.metadata.is_dir())) {
        (EntryType::Directory, Some(found)) => found.set_attributes(archive::attributes(entry)?, Some(xattrs)),
        (EntryType::Fifo, _) => tree.put_fifo(path, archive::attributes(entry)?, Some(xattrs)),
        (EntryType::Link, _) => tree.put_hard_link(path, &archive::below_top(&entry.link_name()?.unwrap_or_default())),
        _ => archive::put(entry, tree, path, Some(xattrs)).map(drop),
    }
}
