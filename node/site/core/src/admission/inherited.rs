//! The containers that the mesh had when this site was upgraded from a release with laxer defaults.
//!
//! They arrive here with the capabilities and privileges that they had then, so an upgrade costs none of them a target or its standby.
//!
//! Invariant: the list is made once, at the first start of this release. A site that has never run before inherits nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use godwit_config::Config;
use godwit_config::storage::json;
use godwit_config::storage::layout::{BEGUN, INHERITED};
use godwit_containers::admission::{FormerGrants, Grants, Privileges};
use godwit_ledger::state::State;
use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::device::{DeviceNeeds, GPU};
use godwit_protocol::{ContainerId, SiteId};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::AdmittedAs;

/// The content of [`INHERITED`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    /// Each container with its added capabilities and its privileges.
    containers: BTreeMap<ContainerId, Grants>,
    /// Those among them that had a GPU.
    with_gpu: BTreeSet<ContainerId>,
    /// What the site's settings left to the former defaults at that time.
    former: FormerGrants,
    /// This site's own containers that any operator could win, until they have constraints.
    unconstrained: Vec<ContainerId>,
}

/// The inherited containers, and the grants that hold for them.
#[derive(Clone, Debug, Default)]
pub struct Inherited {
    stored: Arc<Stored>,
    pub(super) former: FormerGrants,
}

impl Inherited {
    /// Reads the list, or makes it. Must precede the writing of [`BEGUN`], which shows that the site has run before.
    pub fn open(config: &Config, state: &State, me: SiteId) -> io::Result<Self> {
        let path = config.data_dir.join(INHERITED);
        let stored = match json::read(&path) {
            Ok(Some(stored)) => stored,
            Ok(None) => {
                let has_run = config.data_dir.join(BEGUN).exists();
                let stored = if has_run { Stored::of(config, state, me) } else { Stored::default() };
                match json::write(&path, &stored) {
                    // A site with a full disk must start, so that its user can make room. A new one would then pass for upgraded.
                    Err(error) if has_run => warn!(%error, "cannot write {INHERITED}: the next start tries again"),
                    written => written?,
                }
                stored
            }
            // A new list would have the containers that were deployed since.
            Err(error) => {
                warn!(%error, "cannot read {INHERITED}: containers from before the upgrade need the settings' grants");
                Stored::default()
            }
        };
        let former = stored.former.within(config.former_grants);
        Ok(Self { stored: Arc::new(stored), former })
    }

    pub fn has(&self, container: &ContainerId) -> bool {
        self.stored.containers.contains_key(container)
    }

    /// The containers that had yet to be constrained when the site started.
    pub fn unconstrained(&self) -> Vec<ContainerId> {
        self.stored.unconstrained.clone()
    }

    /// Stores the containers that are still to be constrained, so that a later start leaves the others as their users set them.
    pub fn store_unconstrained(&self, data: &Path, unconstrained: Vec<ContainerId>) -> io::Result<()> {
        json::write(&data.join(INHERITED), &Stored { unconstrained, ..Stored::clone(&self.stored) })
    }

    pub(super) fn grants_for(&self, container: &ContainerId) -> FormerGrants {
        let gpu = self.stored.with_gpu.contains(container);
        let used = |had: &Grants| self.former.within(FormerGrants { deployer: *had, gpu, ..self.former });
        self.stored.containers.get(container).map(used).unwrap_or_default()
    }
}

impl Stored {
    fn of(config: &Config, state: &State, me: SiteId) -> Self {
        let mut stored = Self { former: config.former_grants, ..Self::default() };
        for (id, known) in state.containers() {
            let attributes = state.container_attributes(id);
            let capabilities = attributes.get::<AddedCapabilities>().unwrap_or_default().0;
            let privileges = attributes.get().map_or(Privileges::RELEASED, |its: AdmittedAs| its.privileges);
            stored.containers.insert(*id, Grants { capabilities, privileges });
            if DeviceNeeds::of(attributes, known.register.profile.gpu)
                .kinds
                .iter()
                .any(|(kind, _)| kind.as_str() == GPU)
            {
                stored.with_gpu.insert(*id);
            }
            // A fleet's members have their fleet's constraints.
            if config.was_open_to_all
                && state.home(id).is_some_and(|home| home.site == me)
                && state.fleet_of(id).is_none()
            {
                stored.unconstrained.push(*id);
            }
        }
        stored
    }
}
