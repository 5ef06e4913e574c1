//! Fills a path volume by a three-way comparison: the host's files now, the host's files at the last fill, and the volume's.
//!
//! ```text
//! compare: Manifest ───────────────────────────────────► FillPlan
//! fill:    Manifest, FillPlan.needed, their contents ──► FillPlan
//! ```
//!
//! Each message is a line of JSON. The manifest is stored last, and a file that already equals the host's is no conflict, so the
//! next fill completes one that was interrupted.
//!
//! Invariant: an entry is replaced or removed only if its content is that of the last fill. Where a container can write,
//! nothing but an empty directory is removed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::FileType;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use godwit_options::volume::CONTENT;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::archive::Whole;
use super::tree::{Budget, FileAttributes, FileRoot, FileTree, TreeEntry, naming};
use super::xattrs::Xattrs;

/// The manifest of the last fill, beside the content.
const APPLIED: &str = "applied.json";

/// The most hidden files that a plan names.
const FEW: usize = 8;

/// A path, in JSON with one character for each byte, because it need not be UTF-8.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RawPath(pub PathBuf);

impl From<RawPath> for String {
    fn from(path: RawPath) -> Self {
        path.0.as_os_str().as_bytes().iter().copied().map(char::from).collect()
    }
}

impl TryFrom<String> for RawPath {
    type Error = std::char::TryFromCharError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self(OsString::from_vec(text.chars().map(u8::try_from).collect::<Result<_, _>>()?).into()))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum FileContent {
    Directory,
    /// Its size and its hash.
    File(u64, String),
    Link(RawPath),
    Fifo,
    /// A socket or device in the volume.
    Special,
}

/// The state of a path of the host. It has no entries if the path does not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    entries: BTreeMap<RawPath, (FileContent, FileAttributes)>,
    /// The extended attributes of the entries that have any. An entry gets them when its content is written.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    xattrs: BTreeMap<RawPath, Xattrs>,
    /// The paths in it over which other volumes are mounted.
    nested: Vec<RawPath>,
    /// Whether no container can write the volume, which then follows every deletion within the path.
    pub is_read_only: bool,
}

/// The outcome of a comparison.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FillPlan {
    /// Whether the manifest is that of the last fill.
    pub is_current: bool,
    /// The files whose content the volume lacks.
    pub needed: Vec<RawPath>,
    /// The entries to write, and to remove.
    pub written: Vec<RawPath>,
    pub removed: Vec<RawPath>,
    /// The entries that stay although the host has them no more.
    pub spared: Vec<RawPath>,
    /// The entries that both sides have changed.
    pub conflicts: Vec<RawPath>,
    /// The container's files that a new nested volume would hide.
    pub hidden: Vec<RawPath>,
}

impl FillPlan {
    /// Whether it writes or removes an entry.
    pub const fn changes(&self) -> bool {
        !self.written.is_empty() || !self.removed.is_empty()
    }
}

/// Changes with every write to a file.
type Version = Option<(u64, u64, i64, i64)>;

/// A plan with its steps, each with the version of the entry that was compared.
#[derive(Default)]
struct FillSteps {
    plan: FillPlan,
    removals: Vec<(RawPath, Version)>,
    /// Without content, only the attributes change.
    writes: BTreeMap<RawPath, (Option<FileContent>, FileAttributes, Version)>,
}

fn version(entry: Option<&TreeEntry>) -> Version {
    let file = entry.map(|entry| &entry.metadata).filter(|its| !its.is_dir());
    file.map(|its| (its.ino(), its.len(), its.ctime(), its.ctime_nsec()))
}

fn content_of(tree: &FileTree<'_>, entry: &TreeEntry) -> io::Result<FileContent> {
    Ok(match &entry.metadata {
        its if its.is_dir() => FileContent::Directory,
        its if its.is_symlink() => FileContent::Link(RawPath(entry.link()?)),
        its if its.is_file() => FileContent::File(its.len(), tree.hash(entry)?.to_string()),
        its if its.file_type().is_fifo() => FileContent::Fifo,
        _ => FileContent::Special,
    })
}

pub fn write_line(value: &impl Serialize, output: &mut dyn Write) -> io::Result<()> {
    serde_json::to_writer(&mut *output, value)?;
    output.write_all(b"\n")
}

pub fn read_line<T: DeserializeOwned>(input: &mut dyn BufRead, bytes_max: u64) -> io::Result<T> {
    let mut line = Vec::new();
    if input.take(bytes_max).read_until(b'\n', &mut line)? as u64 == bytes_max {
        let most = bytes_max >> 20;
        return Err(io::Error::other(format!("the list of its files is larger than {most} MiB; use a named volume")));
    }
    Ok(serde_json::from_slice(&line)?)
}

impl Manifest {
    /// The manifest whose comparison reports as hidden the files that only the volume has.
    pub fn hiding_all() -> Self {
        Self { nested: vec![RawPath::default()], ..Self::default() }
    }

    /// Reads a path of this machine without the `nested` paths in it. Also returns the first few entries that cannot be copied.
    pub fn scan(source: &Path, nested: &[PathBuf]) -> io::Result<(Self, Vec<PathBuf>)> {
        let mut manifest = Self { nested: nested.iter().cloned().map(RawPath).collect(), ..Self::default() };
        if !source.try_exists()? {
            return Ok((manifest, Vec::new()));
        }
        let tree = FileTree::local(source, None)?;
        // A FIFO that is bound by itself has its other end on the host.
        let has_directory = tree.find(Path::new(""))?.is_some_and(|top| top.metadata.is_dir());
        let takes: fn(&FileType) -> bool = if has_directory { FileType::is_fifo } else { |_| false };
        let skipped = tree.walk(Path::new(""), nested, takes, |path, entry| {
            manifest.entries.insert(RawPath(path.to_owned()), (content_of(&tree, entry)?, entry.attributes()));
            let xattrs = entry.xattrs()?;
            xattrs.check()?;
            manifest.xattrs.extend((!xattrs.is_empty()).then(|| (RawPath(path.to_owned()), xattrs)));
            Ok(())
        })?;
        Ok((manifest, skipped))
    }

    /// An entry that a site of 0.4.0 cannot make: one with extended attributes, or a FIFO.
    pub fn beyond_old_sites(&self) -> Option<&RawPath> {
        let mut fifos = self.entries.iter().filter(|(_, (content, _))| *content == FileContent::Fifo);
        self.xattrs.keys().next().or_else(|| fifos.next().map(|(path, _)| path))
    }

    /// Writes the input of [`fill`]. The site names the needed files, and gets only those of the manifest.
    pub fn send(&self, source: &Path, needed: &[RawPath], output: &mut dyn Write) -> io::Result<()> {
        write_line(self, output)?;
        write_line(&needed, output)?;
        for path in needed {
            let mut send = || match (self.content(path), FileTree::local(source, None)?.find(&path.0)?) {
                (Some(FileContent::File(size, _)), Some(entry)) => {
                    io::copy(&mut Whole(&mut entry.open(false)?.take(*size)), output)
                }
                _ => Err(changed()),
            };
            send().map_err(naming(&path.0))?;
        }
        Ok(())
    }

    fn content(&self, path: &RawPath) -> Option<&FileContent> {
        self.entries.get(path).map(|(content, _)| content)
    }
}

fn changed() -> io::Error {
    io::Error::other("it changed during the copy; run the command again")
}

/// The plan for a volume that does not exist yet.
pub fn first_plan(host: &Manifest) -> FillPlan {
    let files = host.entries.iter().filter(|(_, (content, _))| matches!(content, FileContent::File(..)));
    let needed = files.map(|(path, _)| path.clone()).collect();
    FillPlan { needed, written: vec![RawPath::default()], ..FillPlan::default() }
}

/// Reads a manifest of at most so many bytes, and changes nothing.
pub fn compare(volume: &FileRoot, input: &mut dyn BufRead, bytes_max: u64, budget: Budget<'_>) -> io::Result<FillPlan> {
    Ok(FillSteps::of(volume, &mut read_line(input, bytes_max)?, bytes_max, budget)?.plan)
}

/// Changes nothing if the returned plan has conflicts or hidden files.
pub fn fill(volume: &FileRoot, input: &mut dyn BufRead, bytes_max: u64, budget: Budget<'_>) -> io::Result<FillPlan> {
    volume.directory.try_lock().map_err(|_| io::Error::other("another command is filling the volume"))?;
    let (mut host, sent): (Manifest, Vec<RawPath>) = (read_line(input, bytes_max)?, read_line(input, bytes_max)?);
    let steps = FillSteps::of(volume, &mut host, bytes_max, budget)?;
    if !steps.plan.conflicts.is_empty() || !steps.plan.hidden.is_empty() {
        return Ok(steps.plan);
    }
    if sent != steps.plan.needed {
        return Err(changed());
    }
    steps.carry_out(&volume.entry(CONTENT, budget)?.locked(), &host, input)?;
    let (record, json) = (volume.entry(APPLIED, budget)?.locked(), serde_json::to_vec(&host)?);
    let attributes =
        FileAttributes { modified: godwit_options::clock::system().0 / 1000, ..FileAttributes::roots(0o600) };
    record.put_file(Path::new(""), (&mut &json[..], json.len() as u64), attributes, None, || record.sync())?;
    volume.directory.sync_all().map(|()| steps.plan)
}

impl FillSteps {
    /// Also completes the host's manifest to the one that is stored.
    fn of(volume: &FileRoot, host: &mut Manifest, bytes_max: u64, budget: Budget<'_>) -> io::Result<Self> {
        let (tree, top, mut steps) = (volume.entry(CONTENT, budget)?, RawPath::default(), Self::default());
        let last: Manifest = match volume.entry(APPLIED, budget)?.find(&top.0)? {
            Some(record) => read_line(&mut BufReader::new(record.open(false)?), bytes_max)?,
            None => Manifest::default(),
        };
        if host.nested.len() > godwit_options::VOLUMES_MAX {
            return Err(io::Error::other("too many other bound paths lie in it"));
        }
        let may_spare = !host.is_read_only || host.entries.is_empty();
        if host.entries.is_empty() && !host.nested.contains(&top) {
            let empty = (FileContent::Directory, FileAttributes::roots(0o755));
            let entry = last.entries.get(&top).cloned().unwrap_or(empty);
            if entry.0 != FileContent::Directory {
                return Err(io::Error::other("the file is gone from the host; `godwit cp` fetches it"));
            }
            host.entries.insert(top, entry);
        }
        for nested in &host.nested {
            let covered = last.entries.iter().filter(|(path, _)| path.0.starts_with(&nested.0));
            host.entries.extend(covered.map(|(path, entry)| (path.clone(), entry.clone())));
            if !last.nested.contains(nested) {
                steps.find_hidden(&tree, nested, &last)?;
            }
        }
        let mut gone: Vec<_> = last.entries.keys().filter(|path| !host.entries.contains_key(path)).collect();
        if may_spare {
            steps.plan.spared = gone.drain(..).cloned().collect();
        }
        for path in host.entries.keys().chain(gone) {
            steps.add(&tree, path, host, &last).map_err(naming(&path.0))?;
        }
        steps.removals.sort();
        (steps.plan.is_current, steps.plan.written) = (*host == last, steps.writes.keys().cloned().collect());
        Ok(steps)
    }

    fn find_hidden(&mut self, tree: &FileTree<'_>, nested: &RawPath, last: &Manifest) -> io::Result<()> {
        let visit = |path: &Path, entry: &TreeEntry| {
            // An empty file may be a mere mount point.
            let counts = entry.metadata.len() > 0 || nested.0.as_os_str().is_empty();
            let (path, has_data) = (RawPath(path.to_owned()), !entry.metadata.is_dir() && counts);
            if has_data && self.plan.hidden.len() < FEW && last.content(&path) != Some(&content_of(tree, entry)?) {
                self.plan.hidden.push(path);
            }
            Ok(())
        };
        tree.walk(&nested.0, &[], |_| false, visit).map(drop)
    }

    fn add(&mut self, tree: &FileTree<'_>, path: &RawPath, host: &Manifest, last: &Manifest) -> io::Result<()> {
        let (new, old) = (host.entries.get(path), last.entries.get(path));
        if new == old {
            return Ok(());
        }
        let (found, wanted) = (tree.find(&path.0)?, host.content(path));
        let (present, mut seen) = (found.as_ref().map(TreeEntry::attributes), version(found.as_ref()));
        let attributes = new.map(|(_, new)| merged(*new, old.map(|(_, old)| *old), present));
        let content = match &found {
            _ if wanted == last.content(path) => wanted.cloned(),
            Some(entry) => Some(content_of(tree, entry)?),
            None => None,
        };
        if content.as_ref() == wanted {
            let differs =
                |new: &FileAttributes| present.is_some_and(|its| (its.mode, its.owner) != (new.mode, new.owner));
            self.writes.extend(attributes.filter(differs).map(|new| (path.clone(), (None, new, seen))));
            return Ok(());
        }
        let changes_kind = last.content(path).map(std::mem::discriminant) != wanted.map(std::mem::discriminant);
        let is_free = match found {
            Some(_) => {
                content.as_ref() == last.content(path)
                    && (!changes_kind || host.is_read_only || is_empty_directory(tree, path)?)
            }
            // A container that has deleted or replaced a directory has changed all paths in it.
            None => changes_kind && self.has_directory_for(tree, path)?,
        };
        if !is_free {
            self.plan.conflicts.push(path.clone());
            return Ok(());
        }
        if found.is_some() && changes_kind {
            self.removals.push((path.clone(), seen.take()));
        }
        self.plan.removed.extend(wanted.is_none().then(|| path.clone()));
        self.plan.needed.extend(matches!(wanted, Some(FileContent::File(..))).then(|| path.clone()));
        self.writes.extend(attributes.map(|new| (path.clone(), (wanted.cloned(), new, seen))));
        Ok(())
    }

    fn has_directory_for(&self, tree: &FileTree<'_>, path: &RawPath) -> io::Result<bool> {
        let Some(above) = path.0.parent() else { return Ok(true) };
        let is_planned =
            matches!(self.writes.get(&RawPath(above.to_owned())), Some((Some(FileContent::Directory), ..)));
        Ok(is_planned || tree.find(above)?.is_some_and(|entry| entry.metadata.is_dir()))
    }

    fn carry_out(&self, tree: &FileTree<'_>, host: &Manifest, contents: &mut dyn Read) -> io::Result<()> {
        let expect = |path: &Path, seen: &Version| {
            if version(tree.find(path)?.as_ref()) == *seen { Ok(()) } else { Err(changed()) }
        };
        for (RawPath(path), seen) in self.removals.iter().rev() {
            expect(path, seen).and_then(|()| tree.remove(path)).map_err(naming(path))?;
        }
        // Where the host has no ACL at all, an entry inherits one that a container has set.
        let none = (!host.xattrs.is_empty()).then(Xattrs::default);
        for (key @ RawPath(path), (content, attributes, seen)) in &self.writes {
            let xattrs = host.xattrs.get(key).or(none.as_ref());
            match content {
                None => tree.find(path)?.map_or(Ok(()), |entry| entry.set_attributes(*attributes, None)),
                Some(FileContent::Directory) => tree.put_directory(path, *attributes, xattrs).map(drop),
                Some(FileContent::Link(to)) => {
                    expect(path, seen).and_then(|()| tree.put_link(path, &to.0, *attributes))
                }
                Some(FileContent::File(size, hash)) => {
                    let hasher = RefCell::default();
                    tree.put_file(path, (&mut Hashing(&mut *contents, &hasher), *size), *attributes, xattrs, || {
                        if hasher.borrow().finalize().to_string() == *hash {
                            expect(path, seen)
                        } else {
                            Err(changed())
                        }
                    })
                }
                Some(FileContent::Fifo) => expect(path, seen).and_then(|()| tree.put_fifo(path, *attributes, xattrs)),
                Some(FileContent::Special) => Err(io::Error::other("devices and sockets are not copied")),
            }
            .map_err(naming(path))?;
        }
        let mut made = self.writes.iter().filter(|(_, (content, ..))| *content == Some(FileContent::Directory));
        made.try_for_each(|(path, (_, attributes, _))| tree.date_directory(&path.0, *attributes))
    }
}

fn is_empty_directory(tree: &FileTree<'_>, path: &RawPath) -> io::Result<bool> {
    let mut is_empty = true;
    let skipped = tree.walk(
        &path.0,
        &[],
        |_| false,
        |at, entry| {
            is_empty &= at == path.0 && entry.metadata.is_dir();
            Ok(())
        },
    )?;
    Ok(is_empty && skipped.is_empty())
}

/// The host's attributes, but a mode or an owner that the container has set stays.
fn merged(host: FileAttributes, last: Option<FileAttributes>, present: Option<FileAttributes>) -> FileAttributes {
    let Some(present) = present else { return host };
    FileAttributes {
        mode: if last.is_some_and(|last| last.mode == present.mode) { host.mode } else { present.mode },
        owner: if last.is_some_and(|last| last.owner == present.owner) { host.owner } else { present.owner },
        ..host
    }
}

/// Hashes what is read through it.
struct Hashing<'a>(&'a mut dyn Read, &'a RefCell<blake3::Hasher>);

impl Read for Hashing<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.borrow_mut().update(&buffer[..length]);
        Ok(length)
    }
}
