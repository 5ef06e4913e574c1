//! Stores of backups, the backups in them, and restores.

use std::collections::BTreeMap;

use godwit_options::BackupSchedule;
use godwit_protocol::{Address, ContainerId, Millis, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A restic repository, with the secrets that open it.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupStore {
    /// The name by which commands and schedules refer to it.
    pub name: String,
    /// An absolute path, `sftp:USER@HOST:PATH`, `sftp://USER@HOST:PORT/PATH` or `s3:URL/BUCKET`.
    pub location: String,
    /// The repository's password.
    pub password: String,
    /// For S3: `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`, and optionally `AWS_SESSION_TOKEN` and `AWS_DEFAULT_REGION`.
    #[serde(default)]
    pub credentials: BTreeMap<String, String>,
    /// For S3: the server's certificate authority, as PEM; the system's if absent.
    pub certificate: Option<String>,
    /// For SFTP: a private key without a passphrase; that of each site's root if absent.
    pub ssh_key: Option<String>,
    /// For SFTP: the host's lines of `known_hosts`; the key that it shows at first if absent.
    pub known_hosts: Option<String>,
    /// For a directory: accept one on the machine's own disk, whose backups are lost with that disk.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub same_disk: bool,
}

impl BackupStore {
    /// The keys of `credentials`, of which the first two are required.
    pub const CREDENTIALS: [&str; 4] =
        ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION"];
}

impl std::fmt::Debug for BackupStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupStore").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A store of backups.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BackupStoreView {
    /// Its name.
    pub name: String,
    /// Its location; only for an admin.
    pub location: Option<String>,
    /// Remarks on its addition, such as the sites that cannot use it yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// A request for a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CreateBackup {
    /// The store's name; that of the container's schedule, or the only one, if absent.
    pub store: Option<String>,
    /// Whether to save the memory too.
    pub memory: bool,
}

/// A backup of a container, or of all members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupView {
    /// The short id of its restic snapshot.
    pub backup: String,
    /// Its store's name.
    pub store: String,
    /// The names of its containers; none in a backup of one volume.
    pub containers: Vec<String>,
    /// Their tenant.
    pub tenant: Option<String>,
    /// The name of the site that took it.
    pub site_name: String,
    /// The instant of its state, in ms since 1970.
    #[schema(value_type = u64)]
    pub taken_ms: Time,
    /// The size of all its files.
    pub size_bytes: u64,
    /// Whether it holds the memory.
    pub memory: bool,
    /// Whether a schedule took it, and will delete it.
    pub scheduled: bool,
    /// Whether it is from another mesh.
    pub other_mesh: bool,
    /// The project of its containers. A backup of 0.3.0 does not show one.
    pub project: Option<String>,
    /// The fleet of which its container was a member.
    pub fleet: Option<String>,
    /// That member's slot: its site's name, its client's id, or its number.
    pub slot: Option<String>,
    /// Each volume that outlives its container, with its lineage: an id that is new whenever the volume is created empty. A volume
    /// that 0.3.0 has created has none.
    #[serde(default)]
    pub volumes: BTreeMap<String, Option<String>>,
    /// The lineage of each container whose data is not all in such volumes.
    #[serde(default)]
    pub container_lineages: BTreeMap<String, String>,
}

impl BackupView {
    /// Whether both backups are states of the same data.
    #[must_use]
    pub fn has_lineage_of(&self, other: &Self) -> bool {
        self.shares_volumes_with(other) && agree(&self.container_lineages, &other.container_lineages)
    }

    /// Whether both backups are states of the same volumes. Some may have been added, dropped or renamed in between.
    #[must_use]
    pub fn shares_volumes_with(&self, other: &Self) -> bool {
        // A backup of 0.3.0 lists no volumes, and those in it have no lineage.
        let [own, others] = [self, other]
            .map(|view| Vec::from_iter(view.volumes.values().chain(view.volumes.is_empty().then_some(&None))));
        agree(&self.volumes, &other.volumes) && own.iter().any(|lineage| others.contains(lineage))
    }
}

/// Whether no name has different lineages in the two maps.
fn agree<T: PartialEq>(one: &BTreeMap<String, T>, other: &BTreeMap<String, T>) -> bool {
    one.iter().all(|(name, lineage)| other.get(name).is_none_or(|its| its == lineage))
}

/// The backups in one store or in all.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BackupList {
    /// The backups, the oldest first.
    pub backups: Vec<BackupView>,
    /// The errors of the stores that could not be read.
    pub failed: Vec<String>,
}

/// A backup that was just taken.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CreatedBackup {
    /// The backup.
    pub backup: BackupView,
    /// The bytes that the store lacked, before compression.
    pub added_bytes: u64,
    /// The time for which the containers were frozen.
    #[schema(value_type = u64)]
    pub frozen_ms: Millis,
    /// Remarks on what it does not hold.
    pub notes: Vec<String>,
}

/// A request to restore a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RestoreBackup {
    /// A backup's id, or a container's name for its newest backup.
    pub backup: String,
    /// The store's name; all stores if absent.
    pub store: Option<String>,
    /// The tenant of the container that `backup` names; the caller's if absent.
    pub tenant: Option<String>,
    /// Restore a separate copy with this name, with volumes of its own, and without ports, aliases and schedule.
    pub name: Option<String>,
    /// Replace the containers that have the backup's names. Their files are kept aside.
    pub replace: bool,
    /// The site, by name or id prefix; that of the replaced containers, or else this one, if absent.
    pub site: Option<String>,
    /// Start from the files, without the saved memory.
    pub files_only: bool,
    /// Use the site's default constraints, in place of those in the backup.
    pub default_constraints: bool,
    /// Restore only this volume, as `name` if that is given. If `backup` is empty, the newest backup with the volume is taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// The site or client whose member of the fleet gets the volumes, in place of the member that was backed up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slot: Option<String>,
    /// Only verify the backup: restore an isolated copy, wait at most this long until it is healthy, and remove it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub verify_ms: Option<Millis>,
}

/// A request to restore all services of a project, or all members of a fleet.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RestoreProject {
    /// The name of a project, or else of a fleet.
    pub name: String,
    /// A backup's id. Later backups are ignored.
    pub until: Option<String>,
    /// The store's name; all stores if absent.
    pub store: Option<String>,
    /// The tenant; the caller's if absent.
    pub tenant: Option<String>,
    /// Replace the present containers and volumes. Their files are kept aside.
    pub replace: bool,
    /// The site for the containers that replace none; the one with their former site's name, or else this one, if absent.
    pub site: Option<String>,
    /// Start from the files, without the saved memory.
    pub files_only: bool,
    /// Use the site's default constraints, in place of those in the backups.
    pub default_constraints: bool,
}

/// The result of the restore of a project or a fleet.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RestoredProject {
    /// The backups that were restored, in that order.
    pub restored: Vec<RestoredBackup>,
    /// The fleets that were defined again.
    pub fleets: Vec<String>,
    /// For each service or member that was not restored, and each fleet that is not ready: its name, the error and the remedy.
    pub failed: Vec<String>,
    /// Remarks for the user.
    pub notes: Vec<String>,
}

/// The result of a restore.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoredBackup {
    /// The backup.
    pub backup: BackupView,
    /// The name of the site that has the containers.
    pub site_name: String,
    /// The new containers, or those that use the restored volumes.
    pub containers: Vec<RestoredContainer>,
    /// The named volumes that were installed.
    #[serde(default)]
    pub volumes: Vec<String>,
    /// Whether they have resumed with their memory.
    pub resumed: bool,
    /// Each volume that was replaced, with the name under which the site keeps it.
    pub kept_aside: BTreeMap<String, String>,
    /// The parts of the backup that were asked for and are not restored, such as the memory. `notes` has these lines too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<String>,
    /// Remarks for the user.
    pub notes: Vec<String>,
}

/// A container that a restore has created.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoredContainer {
    /// Its id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// Its name.
    pub name: String,
    /// Its address.
    #[schema(value_type = String)]
    pub address: Address,
    /// Whether the restore has started or resumed it.
    #[serde(default)]
    pub started: bool,
}

/// The state of a container's backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupStatus {
    /// Its own schedule.
    pub schedule: Option<BackupSchedule>,
    /// The instant of its last backup, in ms since 1970.
    #[schema(value_type = Option<u64>)]
    pub last_ms: Option<Time>,
    /// The reason why the last attempt has failed, or why none is made.
    pub problem: Option<String>,
    /// What to do about that.
    pub remedy: Option<String>,
}

/// The last backup of one of a site's containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupAge {
    /// The container's name.
    pub name: String,
    /// The backup's age.
    #[schema(value_type = u64)]
    pub age_ms: Millis,
}
