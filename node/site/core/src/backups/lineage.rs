//! Records whose data a backup holds: its lineages, its project and its fleet's slot, in the manifest and in the snapshot's tags.

use std::path::Path;

use godwit_api::view::BackupView;
use godwit_copy::lineage;
use godwit_ledger::state::State;
use godwit_protocol::ContainerId;
use godwit_protocol::attributes::Tag;
use godwit_protocol::container::Kind;
use godwit_protocol::fleet::Slot;
use serde::{Deserialize, Serialize};

use super::catalog::escaped;
use super::manifest::{Manifest, Member, VOLUMES};
use crate::context::SiteContext;

/// The container from which a restored one descends. Its id is the lineage of the files outside named volumes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct FirstContainer(pub ContainerId);

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by nobody: it sets the lineage of that container's backups, by which a restore tells namesakes apart.
impl Tag for FirstContainer {
    const TAG: u16 = 170;
    const CRITICAL: bool = false;
}

/// The facts about a backup's container that are not in its deployment.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Provenance {
    pub first: FirstContainer,
    pub place: Option<FleetPlace>,
    /// Whether an operator had stopped the container, which suspends a job's schedule.
    pub is_stopped: bool,
}

/// A slot of a fleet. The fleet is given by name, since its id changes when it is defined again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FleetPlace {
    pub fleet: String,
    pub slot: Slot,
}

impl Provenance {
    pub fn of(context: &SiteContext, state: &State, container: &ContainerId) -> Self {
        let place = state.fleet_of(container).and_then(|fleet| {
            Some(FleetPlace { fleet: fleet.name.to_string(), slot: fleet.members.get(container)?.slot.clone() })
        });
        let first = state.container_attributes(container).get().unwrap_or(FirstContainer(*container));
        Self { first, place, is_stopped: context.is_stopped(container) }
    }
}

impl FleetPlace {
    /// The name of the slot's member.
    pub fn member(&self) -> String {
        self.slot.name(&self.fleet)
    }

    /// The slot as a list of backups shows it.
    pub fn label(&self) -> String {
        match &self.slot {
            Slot::Replica(number) => number.to_string(),
            Slot::Site(site) => escaped(site.as_str()),
            Slot::Client(client) => client.to_string(),
        }
    }
}

impl Manifest {
    /// The names and lineages of a backup whose files are in a directory.
    pub fn describe(&self, files: &Path) -> BackupView {
        let (volumes, first) = (self.data_volumes(), self.containers.first());
        let place = first.and_then(|one| one.provenance.as_ref()?.place.as_ref());
        let own_lineage = |one: &Member| {
            let ends_with_it = volumes.is_empty() || one.trees().any(|(_, name, _)| name.is_none());
            let has_data = ends_with_it && one.deploy.kind == Kind::Stateful && place.is_none();
            let FirstContainer(id) = one.provenance.as_ref().filter(|_| has_data)?.first;
            Some((escaped(one.name()), format!("{:.16}", id.to_string())))
        };
        BackupView {
            containers: self.containers.iter().map(|one| escaped(one.name())).collect(),
            tenant: self.tenant().map(|name| escaped(name.as_str())),
            project: first.and_then(|one| one.deploy.project.as_ref()).map(|name| escaped(name.as_str())),
            fleet: place.map(|its| escaped(&its.fleet)),
            slot: place.map(FleetPlace::label),
            container_lineages: self.containers.iter().filter_map(own_lineage).collect(),
            volumes: volumes
                .iter()
                .map(|(name, tree)| (name.clone(), lineage::of(&files.join(VOLUMES).join(tree))))
                .collect(),
            ..BackupView::default()
        }
    }
}

/// The tags for a backup's project, slot and lineages. No volume's name has a comma or a colon.
pub(super) fn tags(view: &BackupView) -> Vec<String> {
    let names = [("project", &view.project), ("fleet", &view.fleet), ("slot", &view.slot)];
    let names = names.into_iter().filter_map(|(key, name)| Some(format!("{key}={}", name.as_ref()?)));
    let volumes =
        view.volumes.iter().map(|(name, its)| format!("volume={name}:{}", its.as_deref().unwrap_or_default()));
    let containers = view.container_lineages.iter().map(|(name, its)| format!("lineage={name}:{its}"));
    names.chain(volumes).chain(containers).collect()
}

/// Reads [`tags`] back. `values` gives the values of one key.
pub(super) fn from_tags(values: impl Fn(&'static str) -> Vec<String>) -> BackupView {
    let pair = |value: String| value.split_once(':').map(|(name, lineage)| (name.to_owned(), lineage.to_owned()));
    let volumes = values("volume").into_iter().filter_map(pair);
    BackupView {
        project: values("project").pop(),
        fleet: values("fleet").pop(),
        slot: values("slot").pop(),
        volumes: volumes.map(|(name, lineage)| (name, Some(lineage).filter(|it| !it.is_empty()))).collect(),
        container_lineages: values("lineage").into_iter().filter_map(pair).collect(),
        ..BackupView::default()
    }
}
