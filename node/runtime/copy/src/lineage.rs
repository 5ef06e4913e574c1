//! A volume's lineage: a random id that tells its data from that of an earlier or later volume with the same name.
//!
//! The id is an extended attribute of the volume's root directory, which containers cannot see. So every move, checkpoint, rename
//! and backup carries it. A volume that 0.3.0 has created has none, and never gets one.

use std::path::Path;

use godwit_os::disk::LINEAGE;

const DIGITS: usize = 16;

/// The lineage of the volume in a directory. Another site may have written the attribute, so a malformed one counts as none.
pub fn of(volume: &Path) -> Option<String> {
    let value = String::from_utf8(xattr::get(volume, LINEAGE).ok()??).ok()?;
    (value.len() == DIGITS && value.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(value)
}

/// Gives a volume that was just created its lineage. Idempotent.
pub fn begin(volume: &Path) {
    if of(volume).is_none() {
        set(volume, &format!("{:0DIGITS$x}", rand::random::<u64>()));
    }
}

/// Copies a volume's lineage to the directory that replaces its own.
pub fn carry(from: &Path, to: &Path) {
    if let Some(lineage) = of(from) {
        set(to, &lineage);
    }
}

/// A file system without such attributes must not keep a container from running.
fn set(volume: &Path, lineage: &str) {
    if let Err(error) = xattr::set(volume, LINEAGE, lineage.as_bytes()) {
        tracing::warn!(volume = %volume.display(), %error, "cannot store a volume's lineage: restore its backups by id");
    }
}
