//! A container's schedule of backups.

use godwit_protocol::Millis;
use godwit_protocol::attributes::Tag;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::is_name;

/// The shortest interval. Opening a store alone takes restic a second.
const EVERY_MIN: Millis = Millis(10_000);

/// The backups that a container's site takes by itself, each of the container's whole group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct BackupSchedule {
    /// The store's name. If it is empty, the site fills in that of its only store.
    pub store: String,
    /// The time between two backups; at least 10 s.
    #[schema(value_type = u64)]
    pub every_ms: Millis,
    /// The number of the newest scheduled backups that stay.
    pub keep: u16,
    /// Whether they hold the memory too.
    pub memory: bool,
}

impl Tag for BackupSchedule {
    const TAG: u16 = 67;
    const CRITICAL: bool = false;
}

impl Default for BackupSchedule {
    fn default() -> Self {
        Self { store: String::new(), every_ms: Millis(0), keep: 7, memory: false }
    }
}

impl BackupSchedule {
    #[doc(hidden)]
    #[must_use]
    pub fn from_fields(store: String, every_ms: Millis, keep: u16, memory: bool) -> Self {
        Self { store, every_ms, keep, memory }
    }

    #[doc(hidden)]
    pub fn check(&self) -> Result<(), String> {
        if self.every_ms < EVERY_MIN {
            Err("a schedule of backups needs an interval of at least 10 s, such as `--backup-every 6h`".to_owned())
        } else if self.keep == 0 {
            Err("a schedule must keep at least 1 backup".to_owned())
        } else if !self.store.is_empty() && !is_name(&self.store) {
            Err("a schedule needs the name of a store, as `godwit backup store list` shows it".to_owned())
        } else {
            Ok(())
        }
    }
}
