//! The paths of each handoff's directories and sockets.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use godwit_protocol::OfferId;
use tracing::warn;

use super::streams::Which;

/// File extensions of the sockets that forward to a source: for post-copy, pre-copy and file sync.
const LATE: &str = "late";
const AHEAD: &str = "ahead";
const FILES: &str = "files";

/// The two parent directories of all handoffs' working directories.
#[derive(Clone, Debug)]
pub struct HandoffDirs {
    /// The parent directory on disk, for specifications and images.
    pub disk: PathBuf,
    /// The parent directory on a tmpfs, for checkpoints. Its path must be short, because it also holds Unix sockets.
    pub memory: PathBuf,
}

impl HandoffDirs {
    /// The path of a handoff's socket. The offer id is truncated to fit the length limit of a Unix socket path.
    pub fn socket(&self, offer: OfferId, which: Which) -> PathBuf {
        let mut name = offer.to_string();
        name.truncate(32);
        let ending = match which {
            Which::Ahead => AHEAD,
            Which::Late => LATE,
            Which::Files => FILES,
        };
        self.memory.join(format!("{name}.{ending}"))
    }

    /// Removes the stale sockets of a previous daemon process.
    pub fn clear_sockets(&self) {
        for entry in fs::read_dir(&self.memory).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.extension().is_some_and(|ending| [LATE, AHEAD, FILES].iter().any(|one| ending == *one)) {
                // A socket that cannot be removed here is replaced by `Bridge::open`.
                let _ = fs::remove_file(path);
            }
        }
    }

    /// Removes the directories of all handoffs that are not `open`. No task would clean up these leftovers after a restart.
    pub fn clear_directories(&self, open: &BTreeSet<OfferId>) {
        for entry in [&self.disk, &self.memory].into_iter().flat_map(fs::read_dir).flatten().flatten() {
            let offer: Option<OfferId> = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if offer.is_some_and(|offer| !open.contains(&offer))
                && let Err(error) = godwit_os::disk::remove_tree(entry.path())
            {
                warn!(folder = %entry.path().display(), %error, "cannot remove a handoff's directory");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directories_of_open_handoffs_survive_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let dirs = HandoffDirs { disk: root.path().join("disk"), memory: root.path().join("memory") };
        dirs.clear_directories(&BTreeSet::new());
        let (open, over) = (OfferId([1; 32]), OfferId([2; 32]));
        for dir in [&dirs.disk, &dirs.memory] {
            for name in [open.to_string(), over.to_string(), "other".to_owned()] {
                fs::create_dir_all(dir.join(name).join("image")).unwrap();
            }
        }
        dirs.clear_directories(&BTreeSet::from([open]));
        for dir in [&dirs.disk, &dirs.memory] {
            assert!(dir.join(open.to_string()).join("image").exists() && dir.join("other").exists());
            assert!(!dir.join(over.to_string()).exists());
        }
    }
}
