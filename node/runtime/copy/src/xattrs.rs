//! Reads and sets the extended attributes of a file or directory, ACLs included, and carries them in tar's pax records.
//!
//! Invariant: only attributes that a container's root could set itself are set, since an archive may come from a guest.
//! Invariant: a `trusted.` attribute is read and carried, so that the copy which cannot set it is refused.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tar::{Builder, EntryType, Header};

use super::tree::FileAttributes;

const CAPABILITIES: &str = "security.capability";
const ACCESS_ACL: &str = "system.posix_acl_access";
const DEFAULT_ACL: &str = "system.posix_acl_default";

/// The prefix of an attribute's pax record in the archives of GNU tar, bsdtar and Docker.
const RECORD: &str = "SCHILY.xattr.";

/// The prefix of the records in which `tar --acls` writes ACLs as text, with names in place of ids.
const TEXT_ACL: &str = "SCHILY.acl.";

const BLOCK: usize = 512;

/// The extended attributes of one entry, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Xattrs(BTreeMap<String, Vec<u8>>);

fn is_copied(name: &str) -> bool {
    name.starts_with("user.") || [CAPABILITIES, ACCESS_ACL, DEFAULT_ACL].contains(&name)
}

/// Whether an attribute is the file's own. The others describe its host or its file system, as a label of SELinux, a volume's
/// lineage and XFS's second name for an ACL do.
fn is_carried(name: &str) -> bool {
    let is_hosts = name.starts_with("trusted.godwit.") || name.starts_with("trusted.SGI_");
    is_copied(name) || name.starts_with("trusted.") && !is_hosts
}

fn names(path: &Path) -> io::Result<Vec<String>> {
    match xattr::list_deref(path) {
        Ok(names) => Ok(names.map(|name| name.to_string_lossy().into_owned()).collect()),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTSUP) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn uncopyable(name: &str) -> io::Error {
    let advice = "remove it with `setfattr -x`, or from an archive with `tar --xattrs-exclude`";
    io::Error::new(io::ErrorKind::Unsupported, format!("the attribute {name} cannot be copied ({advice})"))
}

impl Xattrs {
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let mut found = BTreeMap::new();
        for name in names(path)?.into_iter().filter(|name| is_carried(name)) {
            // A name that is not UTF-8 has been changed, and so has no value.
            let value = xattr::get_deref(path, &name)?.ok_or_else(|| uncopyable(&name))?;
            found.insert(name, value);
        }
        Ok(Self(found))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fails if one of them cannot be set.
    pub(super) fn check(&self) -> io::Result<()> {
        self.0.keys().find(|name| !is_copied(name)).map_or(Ok(()), |name| Err(uncopyable(name)))
    }

    /// Gives an entry exactly these attributes, so that it inherits no ACL from its directory. Capabilities need root, as owners do.
    pub(super) fn set_on(&self, path: &Path) -> io::Result<()> {
        self.check()?;
        for name in names(path)?.iter().filter(|name| is_copied(name) && !self.0.contains_key(*name)) {
            xattr::remove_deref(path, name)?;
        }
        let may_set = |name: &str| name != CAPABILITIES || rustix::process::geteuid().is_root();
        // The ACLs sort before `user.`, and must follow it: they may take the permission to write.
        for (name, value) in self.0.iter().rev().filter(|(name, _)| may_set(name)) {
            xattr::set_deref(path, name, value)
                .map_err(|error| io::Error::new(error.kind(), format!("cannot set the attribute {name}: {error}")))?;
        }
        Ok(())
    }

    /// Writes the records that precede an entry, if it has attributes, or its time has a fraction of a second.
    pub(super) fn append_to(&self, builder: &mut Builder<impl Write>, its: FileAttributes) -> io::Result<()> {
        let mut records = Vec::new();
        // The time comes first, where no binary value hides it from the crate `tar`.
        if its.modified_ns > 0 {
            push_record(&mut records, "mtime", format!("{}.{:09}", its.modified, its.modified_ns).as_bytes());
        }
        for (name, value) in &self.0 {
            push_record(&mut records, &format!("{RECORD}{}", name.replace('%', "%25").replace('=', "%3D")), value);
        }
        if records.is_empty() {
            return Ok(());
        }
        // `append_pax_extensions` gives the header no name, which the `tar` of busybox takes for the archive's end.
        let mut header = Header::new_ustar();
        header.set_entry_type(EntryType::XHeader);
        header.set_size(records.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        builder.append_data(&mut header, "PaxHeader", &records[..])
    }

    /// Finds the attributes in an entry's headers, with any padding before them. The crate `tar` ends a record at its first
    /// newline, which a binary value may contain.
    pub(super) fn of_headers(headers: &[u8]) -> io::Result<Self> {
        let (mut rest, mut found) = (&headers[headers.len() % BLOCK..], Self::default());
        while let Some((block, data)) = rest.split_at_checked(BLOCK) {
            let header = Header::from_byte_slice(block);
            let kind = header.entry_type();
            if !(kind.is_pax_local_extensions() || kind.is_gnu_longname() || kind.is_gnu_longlink()) {
                break;
            }
            let size = usize::try_from(header.entry_size()?).map_err(io::Error::other)?;
            let Some(records) = data.get(..size) else { break };
            if kind.is_pax_local_extensions() {
                found = Self::of_records(records)?;
            }
            rest = data.get(size.next_multiple_of(BLOCK)..).unwrap_or_default();
        }
        Ok(found)
    }

    fn of_records(mut records: &[u8]) -> io::Result<Self> {
        let (mut found, mut has_text_acl) = (BTreeMap::new(), false);
        while records.first().is_some_and(|byte| *byte != 0) {
            let (key, value) =
                next_record(&mut records).ok_or_else(|| io::Error::other("a pax record is malformed"))?;
            has_text_acl |= key.starts_with(TEXT_ACL) && !value.is_empty();
            let name = key.strip_prefix(RECORD).map(|name| name.replace("%3D", "=").replace("%25", "%"));
            found.extend(name.filter(|name| is_carried(name)).map(|name| (name, value.to_vec())));
        }
        if has_text_acl && !found.contains_key(ACCESS_ACL) && !found.contains_key(DEFAULT_ACL) {
            return Err(io::Error::other("an ACL in text form is not read; use `tar --xattrs` without `--acls`"));
        }
        Ok(Self(found))
    }
}

fn push_record(records: &mut Vec<u8>, key: &str, value: &[u8]) {
    let (rest, digits) = (key.len() + value.len() + " =\n".len(), |number: usize| number.to_string().len());
    records.extend(format!("{} {key}=", rest + digits(rest + digits(rest))).bytes());
    records.extend(value);
    records.push(b'\n');
}

/// Takes one `LENGTH KEY=VALUE\n`, whose length counts the whole record.
fn next_record<'a>(records: &mut &'a [u8]) -> Option<(String, &'a [u8])> {
    let space = records.iter().position(|byte| *byte == b' ')?;
    let (record, rest) = records.split_at_checked(str::from_utf8(&records[..space]).ok()?.parse().ok()?)?;
    let pair = record.get(space + 1..)?.strip_suffix(b"\n")?;
    let equals = pair.iter().position(|byte| *byte == b'=')?;
    *records = rest;
    Some((String::from_utf8_lossy(&pair[..equals]).into_owned(), &pair[equals + 1..]))
}
