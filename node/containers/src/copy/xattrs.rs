//! Reads and sets the extended attributes of a file or directory, ACLs included, and carries them in tar's pax records.
//!
//! Invariant: only attributes that a container's root could set itself are set, since an archive may come from a guest.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tar::{Builder, Header};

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

/// Whether an attribute describes the file's host, as a label of SELinux or a volume's lineage does.
fn is_hosts(name: &str) -> bool {
    name.starts_with("security.") && name != CAPABILITIES || name.starts_with("trusted.godwit.")
}

fn names(path: &Path) -> io::Result<Vec<String>> {
    match xattr::list_deref(path) {
        Ok(names) => Ok(names.map(|name| name.to_string_lossy().into_owned()).collect()),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTSUP) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

impl Xattrs {
    /// Reads the attributes that are copied. Also returns the name of one that is not, and that is not the host's.
    pub(super) fn read(path: &Path) -> io::Result<(Self, Option<String>)> {
        let (mut copied, mut other) = (BTreeMap::new(), None);
        for name in names(path)?.into_iter().filter(|name| !is_hosts(name)) {
            // A name that is not UTF-8 has been changed, and so has no value.
            match is_copied(&name).then(|| xattr::get_deref(path, &name)).transpose()?.flatten() {
                Some(value) => drop(copied.insert(name, value)),
                None => other = Some(name),
            }
        }
        Ok((Self(copied), other))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Gives an entry exactly these attributes, so that it inherits no ACL from its directory. Capabilities need root, as owners do.
    pub(super) fn set_on(&self, path: &Path) -> io::Result<()> {
        for name in names(path)?.iter().filter(|name| is_copied(name) && !self.0.contains_key(*name)) {
            xattr::remove_deref(path, name)?;
        }
        let may_set = |name: &str| is_copied(name) && (name != CAPABILITIES || rustix::process::geteuid().is_root());
        // The ACLs sort before `user.`, and must follow it: they may take the permission to write.
        for (name, value) in self.0.iter().rev().filter(|(name, _)| may_set(name)) {
            xattr::set_deref(path, name, value)
                .map_err(|error| io::Error::new(error.kind(), format!("cannot set the attribute {name}: {error}")))?;
        }
        Ok(())
    }

    /// Writes the records that precede an entry, if it has attributes.
    pub(super) fn append_to(&self, builder: &mut Builder<impl Write>) -> io::Result<()> {
        let key = |name: &String| format!("{RECORD}{}", name.replace('%', "%25").replace('=', "%3D"));
        let keys = Vec::from_iter(self.0.keys().map(key));
        builder.append_pax_extensions(keys.iter().map(String::as_str).zip(self.0.values().map(Vec::as_slice)))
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
            found.extend(name.filter(|name| is_copied(name)).map(|name| (name, value.to_vec())));
        }
        if has_text_acl && !found.contains_key(ACCESS_ACL) && !found.contains_key(DEFAULT_ACL) {
            return Err(io::Error::other("an ACL in text form is not read; use `tar --xattrs` without `--acls`"));
        }
        Ok(Self(found))
    }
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
