//! Named volumes.

use godwit_options::{BackupSchedule, is_unnamed_of};
use godwit_protocol::{Millis, SiteId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ConstraintsView, OnSiteLoss};

/// The named volumes of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VolumeList {
    /// The volumes, sorted by name.
    pub volumes: Vec<VolumeView>,
    /// The names of the sites that did not answer. They may keep further volumes, unless the list is `complete`.
    pub silent: Vec<String>,
    /// The volumes that are known to be kept at those sites, and those that are lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<VolumeView>,
    /// The ids of the sites that have not proved to be this site's operator's. Their volumes are only their own claims.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub foreign: Vec<SiteId>,
    /// Whether the ledger has the volumes of the silent sites.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub complete: bool,
    /// The removed containers that have left these volumes, the latest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub predecessors: Vec<Predecessor>,
}

/// A removed container, with the settings that the next container on its volumes gets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Predecessor {
    /// The container's name.
    pub container: String,
    /// The name of its fleet, if it was a member of one.
    pub fleet: Option<String>,
    /// Whether it was a member of a group, and so may have shared its volumes.
    #[serde(default)]
    pub in_group: bool,
    /// Its named volumes, without the copies of read-only paths.
    pub volumes: Vec<String>,
    /// The ledger's height at its removal.
    pub height: u64,
    /// Its protection.
    pub on_site_loss: OnSiteLoss,
    /// The time between two of its checkpoints.
    #[schema(value_type = Option<u64>)]
    pub checkpoint_every_ms: Option<Millis>,
    /// Its constraints.
    pub constraints: ConstraintsView,
    /// Its schedule of backups.
    pub backup: Option<BackupSchedule>,
}

impl Predecessor {
    /// Whether the container had this volume, with or without a name. A volume that was set aside does not count.
    pub fn has_left(&self, volume: &str) -> bool {
        self.volumes.iter().any(|own| own == volume) || is_kept_for(&self.container, volume)
    }
}

/// Whether a container with this prefix gets a kept volume in place of one that it has no name for.
pub fn is_kept_for(prefix: &str, volume: &str) -> bool {
    volume.rsplit_once('.').is_some_and(|(its, _)| its == prefix) && is_unnamed_of(prefix, volume)
}

impl VolumeList {
    /// The volumes of one name, at all sites.
    pub fn named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a VolumeView> {
        self.volumes.iter().chain(&self.unreachable).filter(move |one| one.name == name)
    }
}

/// A named volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct VolumeView {
    /// Its name.
    pub name: String,
    /// The id of the site that has it.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// That site's name.
    pub site_name: String,
    /// The name of the container that uses it; null if it is kept for the next one.
    pub container: Option<String>,
    /// Its state in the ledger, if no container uses it and its site has declared it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<VolumeState>,
}

impl VolumeView {
    /// The reason why an unreachable volume cannot be used, and the remedy.
    pub fn absence(&self) -> (String, String) {
        let Self { name, site_name, state, .. } = self;
        let give_up = format!("go on without its data: `godwit volume give-up {name}`");
        if *state == Some(VolumeState::Lost) {
            return (format!("it was lost with {site_name}"), format!("run `godwit backup restore`, or {give_up}"));
        }
        (format!("it was left at {site_name}, which does not answer"), format!("bring that site back, or {give_up}"))
    }
}

/// The state of a volume that no container uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeState {
    /// It waits for the next container that names it.
    Kept,
    /// Another site is pulling it.
    Moving,
    /// Another site keeps one of the same name, and no container gets either until one is chosen.
    Duplicate,
    /// Its site was abandoned, or has left the mesh.
    Lost,
}

/// A request to move a volume.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeMove {
    /// The name, id or unique id prefix of the site that is to keep it.
    pub to: String,
    /// The tenant; the caller's if absent.
    #[serde(default)]
    pub tenant: Option<String>,
}

/// A volume that keeps a site from being empty.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RemainingVolume {
    /// Its name.
    pub name: String,
    /// The reason why the drain has not moved it.
    pub problem: Option<String>,
    /// Whether waiting is futile.
    pub must_stay: bool,
}
