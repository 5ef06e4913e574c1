//! Remembers the volumes that this operator's removed containers have left at other sites, for when those do not answer.
//!
//! Non-goal: completeness. The ledger's state has no kept volumes, so a site that catches up may miss a removal.

use std::fs;
use std::path::{Path, PathBuf};

use godwit_ledger::state::State;
use godwit_protocol::{Event, Hash, SiteId};
use tracing::warn;

use crate::daemon::context::SiteContext;
use crate::daemon::volume_names;
use crate::options::is_volume_name;
use crate::storage::layout::LEFT_VOLUMES;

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
pub(in crate::daemon) fn follow(context: &SiteContext, before: &State, after: &State, event: &Event) {
    let (state, owner, container, is_left) = match event {
        Event::Registered { owner, register } => (after, *owner, register.container, false),
        Event::Retired { owner, container } => (before, *owner, *container, true),
        _ => return,
    };
    let (names, home) = (volume_names::of(state.container_attributes(&container)), state.home(&container));
    if names.is_empty() || owner == context.me || !home.as_ref().is_some_and(|home| context.admission().is_own(home)) {
        return;
    }
    let scope = State::name_scope(home.as_ref());
    let left = LeftVolumes::at(&context.config.data_dir, scope, owner);
    // The other members of a group may use a volume on, and take it elsewhere.
    let used: Vec<_> = super::admission::volumes_in_use(after, scope).map(|(name, _)| name).collect();
    for name in names {
        if !is_left {
            left.forget(&name);
        } else if !used.contains(&name) {
            left.remember(&name);
        }
    }
}
