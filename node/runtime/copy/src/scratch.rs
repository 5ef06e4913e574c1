//! Names the trees that are being written or deleted, and finds those that a crash has left.
//!
//! Invariant: such a name ends with `~`, and no volume's name does.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The beginning of each name. Earlier releases have used it for imports, and clear such trees too.
const PREFIX: &str = ".import-";

/// The same for the trees of this process.
static OWN_PREFIX: LazyLock<String> = LazyLock::new(|| format!("{PREFIX}{:016x}-", rand::random::<u64>()));

/// A new name in the directory of a path.
pub fn beside(path: &Path) -> PathBuf {
    path.with_file_name(format!("{}{:016x}~", *OWN_PREFIX, rand::random::<u64>()))
}

pub fn is_scratch(name: &str) -> bool {
    name.ends_with('~')
}

/// Deletes the trees that earlier processes have left in a directory. One that stays is tried again by the next call.
pub fn sweep(directory: &Path) {
    let is_abandoned = |name: &str| name.starts_with(PREFIX) && is_scratch(name) && !name.starts_with(&*OWN_PREFIX);
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(is_abandoned) {
            drop(godwit_os::disk::remove_tree(entry.path()));
        }
    }
}
