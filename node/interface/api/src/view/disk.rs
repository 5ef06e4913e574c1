//! What takes a site's disk, and the data that the site has set aside.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A site's disk use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiskView {
    /// The site's name.
    pub site_name: String,
    /// The file system of its data directory.
    pub data: Option<DiskSpace>,
    /// The fullest file system of its engine, which may be the same. Absent while the engine does not answer.
    pub engine: Option<DiskSpace>,
    /// The sum of the parts.
    pub used_bytes: u64,
    /// The bytes of each part, such as `ledger`, `containers`, `images`, `standby` and `set_aside`.
    pub parts: BTreeMap<String, u64>,
    /// A remark on what could not be measured.
    pub note: Option<String>,
}

/// The room on a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiskSpace {
    /// Its size.
    pub size_bytes: u64,
    /// Its free space.
    pub free_bytes: u64,
}

/// The set-aside data at a site that the caller may reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SetAsideList {
    /// The site's name.
    pub site_name: String,
    /// The running time after which a site of 0.4.0 collects an item. Later releases collect none.
    pub keep_ms: Option<u64>,
    /// The items, oldest first.
    pub items: Vec<SetAsideItem>,
    /// Those among the site's last 256 removals and collections, oldest first.
    pub removed: Vec<RemovedSetAside>,
}

/// Files that a site no longer uses, and that may be the only copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SetAsideItem {
    /// Its name at the site.
    pub id: String,
    /// The reason for which it was set aside.
    pub kind: SetAsideKind,
    /// The tenant of its container, if that is known.
    pub tenant: Option<String>,
    /// Its disk space.
    pub size_bytes: u64,
    /// The time at which it was set aside, in ms since 1970.
    pub set_aside_ms: u64,
    /// The running time until a site of 0.4.0 collects it. Later releases collect nothing.
    pub collected_in_ms: Option<u64>,
    /// The first 32 names at its top.
    pub contents: Vec<String>,
}

/// The reason for which data was set aside.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SetAsideKind {
    /// The last files of a container that continues from another copy, or whose site was given up.
    #[default]
    Evicted,
    /// The files of containers that a restore has replaced.
    Replaced,
    /// A damaged ledger, or another file of the site that it could not use.
    Damaged,
}

impl SetAsideKind {
    /// The word with which the ids of such items begin.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Evicted => "evicted",
            Self::Replaced => "replaced",
            Self::Damaged => "damaged",
        }
    }
}

/// The record of set-aside data that is gone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RemovedSetAside {
    /// The item's name.
    pub id: String,
    /// Its disk space.
    pub size_bytes: u64,
    /// The time at which it was set aside, in ms since 1970.
    pub set_aside_ms: u64,
    /// The time of its removal, in ms since 1970.
    pub removed_ms: u64,
    /// The user who has removed it. Absent if the site has collected it.
    pub user: Option<String>,
}
