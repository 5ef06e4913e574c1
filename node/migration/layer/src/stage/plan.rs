//! Compares the staged tree with the wanted one: which names to remove, create or change in place. Pure.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use crate::path::LayerPath;
use crate::tree::{Content, Entry, Kind, Tree};

/// What must be done to the names of a tree.
#[derive(Default)]
pub struct Plan {
    pub gone: BTreeSet<LayerPath>,
    pub new: BTreeMap<LayerPath, Arc<Entry>>,
    /// The entries that are changed in place.
    pub changed: BTreeMap<LayerPath, Arc<Entry>>,
}

impl Plan {
    pub fn from(had: &Tree, target: &Tree) -> Self {
        let mut plan = Self::default();
        let mut changed = Vec::new();
        // Content that is left, and content that is needed.
        let (mut left, mut needed) = (HashSet::new(), HashSet::new());
        for (old, new) in target.differences(had) {
            let is_same = old.and_then(|old| old.kind.content()) == new.and_then(|new| new.kind.content());
            if !is_same {
                left.extend(old.and_then(|old| whole_file(old)));
                needed.extend(new.and_then(|new| whole_file(new)));
            }
            match (old, new) {
                (Some(old), Some(new)) if can_become(&old.kind, &new.kind) => changed.push((old, new)),
                _ => plan.replace(old, new),
            }
        }
        for (old, new) in changed {
            // A file that took another's place, or left its own to a new one, was renamed: no byte of it need be copied.
            let is_same = old.kind.content() == new.kind.content();
            let was_renamed = whole_file(old).is_some_and(|old| needed.contains(old))
                || whole_file(new).is_some_and(|new| left.contains(new));
            if was_renamed && !is_same {
                plan.replace(Some(old), Some(new));
            } else {
                plan.changed.insert(new.path.clone(), new.clone());
            }
        }
        // A link to what is recreated is recreated, too.
        let has_gone = !plan.gone.is_empty();
        for (path, first) in has_gone.then(|| had.links()).into_iter().flatten() {
            if plan.gone.contains(first) && plan.gone.insert(path.clone()) {
                plan.new.extend(target.at(path).map(|new| (new.path.clone(), new.clone())));
            }
        }
        plan
    }

    /// What a file that is changed in place held before.
    pub fn old_content<'a>(&self, had: &'a Tree, path: &LayerPath) -> Option<&'a Content> {
        had.at(path).filter(|_| self.changed.contains_key(path))?.kind.content()
    }

    fn replace(&mut self, old: Option<&Arc<Entry>>, new: Option<&Arc<Entry>>) {
        self.gone.extend(old.map(|old| old.path.clone()));
        self.new.extend(new.map(|new| (new.path.clone(), new.clone())));
    }
}

/// The content of a file, if there is any.
fn whole_file(entry: &Entry) -> Option<&Content> {
    entry.kind.content().filter(|content| !content.chunks.is_empty())
}

/// Whether one can be made of the other in place.
fn can_become(old: &Kind, new: &Kind) -> bool {
    match (old, new) {
        (Kind::File(_), Kind::File(_)) | (Kind::Directory { .. }, Kind::Directory { .. }) => true,
        _ => old == new,
    }
}
