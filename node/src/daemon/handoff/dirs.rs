//! The paths of each handoff's directories and sockets.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use godwit_protocol::OfferId;
use tracing::warn;

use super::streams::Which;

/// Endings of sockets that lead to a source.
const LATE: &str = "late";
const AHEAD: &str = "ahead";
const FILES: &str = "files";

/// Where handoffs have their folders.
#[derive(Clone, Debug)]
pub struct HandoffDirs {
    /// On disk.
    pub disk: PathBuf,
    /// In memory, with a short path: there are sockets in it.
    pub memory: PathBuf,
}

impl HandoffDirs {
    /// An offer's whole name is too long for a socket.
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

    /// Sockets that an earlier life has left lead nowhere.
    pub fn clear_sockets(&self) {
        for entry in fs::read_dir(&self.memory).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.extension().is_some_and(|ending| [LATE, AHEAD, FILES].iter().any(|one| ending == *one)) {
                // If it stays, it is replaced when it is needed.
                let _ = fs::remove_file(path);
            }
        }
    }

    /// Removes what an earlier life has left of all handoffs but these: nobody would come back to it.
    pub fn clear_folders(&self, open: &BTreeSet<OfferId>) {
        for entry in [&self.disk, &self.memory].into_iter().flat_map(fs::read_dir).flatten().flatten() {
            let offer: Option<OfferId> = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if offer.is_some_and(|offer| !open.contains(&offer))
                && let Err(error) = fs::remove_dir_all(entry.path())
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
    fn of_an_earlier_life_only_the_folders_of_open_handoffs_stay() {
        let root = tempfile::tempdir().unwrap();
        let dirs = HandoffDirs { disk: root.path().join("disk"), memory: root.path().join("memory") };
        dirs.clear_folders(&BTreeSet::new());
        let (open, over) = (OfferId([1; 32]), OfferId([2; 32]));
        for folder in [&dirs.disk, &dirs.memory] {
            for name in [open.to_string(), over.to_string(), "other".to_owned()] {
                fs::create_dir_all(folder.join(name).join("image")).unwrap();
            }
        }
        dirs.clear_folders(&BTreeSet::from([open]));
        for folder in [&dirs.disk, &dirs.memory] {
            assert!(folder.join(open.to_string()).join("image").exists() && folder.join("other").exists());
            assert!(!folder.join(over.to_string()).exists());
        }
    }
}
