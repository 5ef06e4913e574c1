//! Finds the items of set-aside data. Each entry of `engine/evicted/`, `replaced/` and `aside/` is one item, whoever has made it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use godwit_api::view::{Problem, SetAsideKind};
use godwit_config::storage::damage::REPORT;
use godwit_config::storage::json;
use godwit_config::storage::layout::{ENGINE, LEDGER, REPLACED, WAL};
use godwit_config::storage::rebuild::ASIDE;
use godwit_containers::containers::EVICTED;
use godwit_copy::scratch;
use godwit_protocol::ContainerId;
use godwit_protocol::operator::Home;
use serde::{Deserialize, Serialize};
use tracing::warn;

/// The file with the [`Owner`], at the top of an evicted item. A container's own files lie in subdirectories.
const OWNER: &str = "owner.json";

/// The container whose files an item has, with its home at that time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The container.
    pub container: ContainerId,
    /// Its home. Another operator may register the same id once the container is removed.
    pub home: Home,
}

impl Owner {
    /// Marks a directory in `evicted/`. Without the mark, only the site's admins reach it.
    pub fn mark(&self, directory: &Path) {
        if let Err(error) = json::write(&directory.join(OWNER), self) {
            warn!(%error, directory = %directory.display(), "cannot note the owner of set-aside data");
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub id: String,
    pub kind: SetAsideKind,
    pub path: PathBuf,
    /// The inode's change time. It tells a new item from an earlier one of the same name.
    pub changed: (i64, i64),
    pub modified_ms: u64,
}

impl Item {
    pub fn owner(&self) -> Option<Owner> {
        json::read(&self.path.join(OWNER)).ok().flatten().filter(|_| self.kind == SetAsideKind::Evicted)
    }

    /// The names at the item's top, in order.
    pub fn contents(&self) -> Vec<String> {
        let mut names: Vec<_> = entries(&self.path).map(|(name, _)| name).filter(|name| name != OWNER).collect();
        names.sort();
        names
    }

    /// Whether the item may have password hashes, tokens or keys of the site, which no route of the API gives out.
    pub fn may_have_secrets(&self) -> bool {
        let is_public = |name: &String| [LEDGER, WAL, REPORT].contains(&name.as_str());
        self.kind == SetAsideKind::Damaged && !(self.path.is_dir() && self.contents().iter().all(is_public))
    }
}

pub(crate) fn roots(data_dir: &Path) -> [(SetAsideKind, PathBuf); 3] {
    [
        (SetAsideKind::Evicted, data_dir.join(ENGINE).join(EVICTED)),
        (SetAsideKind::Replaced, data_dir.join(REPLACED)),
        (SetAsideKind::Damaged, data_dir.join(ASIDE)),
    ]
}

/// The names and paths in a directory; none if it is absent.
pub(crate) fn entries(directory: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()))
}

/// All items, oldest first.
pub(crate) fn scan(data_dir: &Path) -> Vec<Item> {
    let mut items = Vec::new();
    for (kind, root) in roots(data_dir) {
        for (name, path) in entries(&root).filter(|(name, _)| !scratch::is_scratch(name)) {
            let Some(found) = fs::symlink_metadata(&path).ok().filter(|found| !found.is_symlink()) else { continue };
            let modified = found.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            let modified_ms = modified.and_then(|since| since.as_millis().try_into().ok()).unwrap_or(0);
            let (id, changed) = (format!("{}-{name}", kind.name()), (found.ctime(), found.ctime_nsec()));
            items.push(Item { id, kind, path, changed, modified_ms });
        }
    }
    items.sort_by(|one, other| (one.modified_ms, &one.id).cmp(&(other.modified_ms, &other.id)));
    items
}

/// The note for `godwit health` while a site has set-aside data.
#[must_use]
pub fn health_note(data_dir: &Path) -> Option<Problem> {
    let items = scan(data_dir);
    let counts = roots(data_dir).into_iter().filter_map(|(kind, root)| {
        let count = items.iter().filter(|item| item.kind == kind).count();
        (count > 0).then(|| format!("{count} in {}", root.display()))
    });
    (!items.is_empty()).then(|| Problem {
        problem: format!("this site keeps set-aside data: {}", counts.collect::<Vec<_>>().join(", ")),
        remedy: Some("`godwit aside list` shows it; fetch what you need, and remove the rest".to_owned()),
    })
}
