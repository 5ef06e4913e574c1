//! Remembers the volumes that this operator's removed containers and revisions have left at other sites, for when those do not answer.
//!
//! The notes count until a site has declared its volumes in the ledger. They are not complete: a site that catches up may miss a removal.

use std::fs;
use std::path::{Path, PathBuf};

use godwit_config::storage::layout::LEFT_VOLUMES;
use godwit_ledger::state::State;
use godwit_options::is_volume_name;
use godwit_protocol::{Event, Hash, SiteId};
use tracing::warn;

use crate::context::SiteContext;

/// A directory with an empty file for each volume of one scope at one site.
pub struct LeftVolumes(PathBuf);

impl LeftVolumes {
    pub fn at(data: &Path, scope: Hash, site: SiteId) -> Self {
        Self(data.join(LEFT_VOLUMES).join(format!("{scope}-{site}")))
    }

    pub fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    }

    pub fn forget(&self, name: &str) {
        if is_volume_name(name) {
            drop(fs::remove_file(self.0.join(name)));
        }
    }

    fn remember(&self, name: &str) {
        if is_volume_name(name)
            && let Err(error) = fs::create_dir_all(&self.0).and_then(|()| fs::write(self.0.join(name), ""))
        {
            warn!(volume = name, %error, "cannot note the site that keeps a volume");
        }
    }
}

/// Follows an event of the block between two states. A new container adopts the volumes that its site keeps.
pub fn follow(context: &SiteContext, before: &State, after: &State, event: &Event) {
    let (state, owner, container, is_left) = match event {
        Event::Registered { owner, register } => (after, *owner, register.container, false),
        Event::Retired { owner, container } => (before, *owner, *container, true),
        Event::RevisionStatus { container, .. } => match before.container(container) {
            Some(known) => (before, known.owner, *container, true),
            None => return,
        },
        _ => return,
    };
    let (names, home) = (Vec::from_iter(state.volumes_of(&container).cloned()), state.home(&container));
    if names.is_empty()
        || after.has_volumes_of(&owner)
        || owner == context.me
        || !home.as_ref().is_some_and(|home| context.admission().is_own(home))
    {
        return;
    }
    let scope = State::name_scope(home.as_ref());
    let left = LeftVolumes::at(&context.config.data_dir, scope, owner);
    // The other members of a group may use a volume on, and take it elsewhere.
    let used: Vec<_> = after.volumes_in_use(scope).map(|(name, _)| name).collect();
    for name in names {
        if !is_left || used.contains(&name) {
            left.forget(&name);
        } else {
            left.remember(&name);
        }
    }
}
