//! Reads and writes the archive of a tmpfs, which CRIU hands to the host's `tar`.
//!
//! CRIU writes the POSIX format, in which extended headers hold long names, exact times, xattrs and the size of a sparse file.

use std::collections::BTreeMap;
use std::io::{self, Read};

use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{EntryType, Header};

use crate::refusal::{Refusal, Rule};

/// The most entries of an archive.
const ENTRIES_MAX: usize = 1 << 18;

pub(crate) const XATTR: &str = "SCHILY.xattr.";
const PATH: &str = "path";
const LINK: &str = "linkpath";
const SPARSE_PATH: &str = "GNU.sparse.name";

/// The content of a tmpfs.
#[derive(Clone, Default)]
pub(crate) struct Archive {
    pub members: Vec<Member>,
}

/// A file in an archive.
#[derive(Clone)]
pub(crate) struct Member {
    pub kind: EntryType,
    /// Begins with `./`.
    pub path: Vec<u8>,
    /// The target of a symbolic or hard link.
    pub link: Vec<u8>,
    pub mode: u32,
    /// The user, the group, and the time of the last change in seconds.
    pub numbers: [u64; 3],
    /// The extended headers, without those for the two paths.
    pub extended: BTreeMap<String, Vec<u8>>,
    pub data: Vec<u8>,
}

impl Archive {
    pub fn read(bytes: &[u8]) -> Result<Self, Refusal> {
        let members =
            read_members(bytes).map_err(|_| Rule::Archives.broken("is no POSIX archive, or has too many files"));
        members.map(|members| Self { members })
    }

    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::none()));
        for Member { kind, path, link, mode, numbers: [uid, gid, changed], extended, data } in &self.members {
            let is_sparse = extended.contains_key("GNU.sparse.major");
            let paths = [(PATH, path, true), (SPARSE_PATH, path, is_sparse), (LINK, link, !link.is_empty())];
            let paths = paths.into_iter().filter(|(.., is_given)| *is_given).map(|(key, value, _)| (key, value));
            let all = extended.iter().map(|(key, value)| (key.as_str(), value)).chain(paths);
            archive.append_pax_extensions(all.map(|(key, value)| (key, value.as_slice())))?;
            let mut header = Header::new_ustar();
            header.set_path("named-in-the-extended-header")?;
            header.set_entry_type(*kind);
            header.set_mode(*mode);
            header.set_uid(*uid);
            header.set_gid(*gid);
            header.set_mtime(*changed);
            header.set_size(data.len() as u64);
            header.set_cksum();
            archive.append(&header, data.as_slice())?;
        }
        archive.into_inner()?.finish()
    }
}

fn read_members(bytes: &[u8]) -> io::Result<Vec<Member>> {
    let (mut members, mut extended) = (Vec::new(), BTreeMap::new());
    // Raw, because the library takes a line break in an xattr's value for the end of its header.
    for entry in tar::Archive::new(bytes).entries()?.raw(true) {
        let (mut entry, mut data) = (entry?, Vec::new());
        entry.read_to_end(&mut data)?;
        let header = entry.header();
        if data.len() as u64 != header.entry_size()? || members.len() == ENTRIES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        if header.entry_type() == EntryType::XHeader {
            extended = read_extended(&data).ok_or(io::ErrorKind::InvalidData)?;
            continue;
        }
        let [sparse_path, path, link] = [SPARSE_PATH, PATH, LINK].map(|key| extended.remove(key));
        members.push(Member {
            kind: header.entry_type(),
            path: sparse_path.or(path).unwrap_or_else(|| header.path_bytes().into_owned()),
            link: link.or_else(|| Some(header.link_name_bytes()?.into_owned())).unwrap_or_default(),
            mode: header.mode()?,
            numbers: [header.uid()?, header.gid()?, header.mtime()?],
            extended: std::mem::take(&mut extended),
            data,
        });
    }
    Ok(members)
}

/// Each extended header is `LENGTH KEY=VALUE` and a line break, where the length counts all of that.
fn read_extended(mut rest: &[u8]) -> Option<BTreeMap<String, Vec<u8>>> {
    let mut all = BTreeMap::new();
    while !rest.is_empty() {
        let space = rest.iter().position(|byte| *byte == b' ')?;
        let length: usize = str::from_utf8(&rest[..space]).ok()?.parse().ok()?;
        let line = rest.split_off(..length)?.get(space + 1..)?.strip_suffix(b"\n")?;
        let (key, value) = line.split_at(line.iter().position(|byte| *byte == b'=')?);
        all.insert(str::from_utf8(key).ok()?.to_owned(), value[1..].to_vec());
    }
    Some(all)
}
