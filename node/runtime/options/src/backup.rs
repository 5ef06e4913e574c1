//! A container's schedule of backups.

use std::fmt;

use godwit_protocol::Millis;
use godwit_protocol::attributes::{Attributes, Tag};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use super::backup_calendar::{BackupCalendar, DAY_MS, HOUR_MS};
use super::is_name;

/// The shortest interval. Opening a store alone takes restic a second.
const EVERY_MIN: Millis = Millis(10_000);

/// The backups that a container's site takes by itself, each of the container's whole group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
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
    /// The time of day, and the daily, weekly and monthly backups that stay too. The ledger has this as an attribute of its own.
    #[serde(
        skip_serializing_if = "BackupCalendar::is_unset",
        serialize_with = "to_json",
        deserialize_with = "from_json"
    )]
    pub calendar: BackupCalendar,
}

/// Leaves the calendar out of a schedule's binary form, which is released.
fn to_json<S: Serializer>(calendar: &BackupCalendar, serializer: S) -> Result<S::Ok, S::Error> {
    if serializer.is_human_readable() { calendar.serialize(serializer) } else { serializer.serialize_unit() }
}

fn from_json<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BackupCalendar, D::Error> {
    if deserializer.is_human_readable() {
        BackupCalendar::deserialize(deserializer)
    } else {
        Ok(BackupCalendar::default())
    }
}

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by the container's site, which follows it only for its own operator's containers and for those without a home.
impl Tag for BackupSchedule {
    const TAG: u16 = 67;
    const CRITICAL: bool = false;
}

impl Default for BackupSchedule {
    fn default() -> Self {
        Self { store: String::new(), every_ms: Millis(0), keep: 7, memory: false, calendar: BackupCalendar::default() }
    }
}

impl fmt::Display for BackupSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (every, units) = (self.every_ms.0, [(DAY_MS, "d"), (HOUR_MS, "h"), (60_000, "m"), (1000, "s")]);
        let (size, unit) = units.into_iter().find(|(size, _)| every.is_multiple_of(*size)).unwrap_or((1, "ms"));
        write!(f, "every {}{unit}", every / size)?;
        self.calendar.at.iter().try_for_each(|at| write!(f, " at {at}"))?;
        if self.store.is_empty() { Ok(()) } else { write!(f, " to {}", self.store) }
    }
}

impl BackupSchedule {
    /// The schedule in a container's attributes, with its calendar.
    #[must_use]
    pub fn of(attributes: &Attributes) -> Option<Self> {
        Some(Self { calendar: attributes.get().unwrap_or_default(), ..attributes.get::<Self>()? })
    }

    /// Makes a schedule daily that has a time of day and no interval.
    pub fn complete(&mut self) {
        if self.every_ms.0 == 0 && self.calendar.at.is_some() {
            self.every_ms = Millis(DAY_MS);
        }
    }

    pub fn check(&self) -> Result<(), String> {
        if self.every_ms < EVERY_MIN {
            Err("a schedule of backups needs an interval of at least 10 s, such as `--backup-every 6h`".to_owned())
        } else if self.keep == 0 {
            Err("a schedule must keep at least 1 backup".to_owned())
        } else if !self.store.is_empty() && !is_name(&self.store) {
            Err("a schedule needs the name of a store, as `godwit backup store list` shows it".to_owned())
        } else {
            self.calendar.check(self.every_ms)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_calendar_changes_neither_the_released_attribute_nor_the_json_of_other_schedules() {
        let released = json!({ "store": "vault", "every_ms": DAY_MS, "keep": 7, "memory": true });
        let plain: BackupSchedule = serde_json::from_value(released.clone()).unwrap();
        assert_eq!(json!(plain), released);
        let mut timed = plain.clone();
        timed.calendar.at = Some("02:30".to_owned());
        assert_eq!(serde_json::from_value::<BackupSchedule>(json!(timed)).unwrap(), timed);
        let attributes = Attributes::default().with(&timed);
        assert_eq!(attributes, Attributes::default().with(&plain));
        assert_eq!(BackupSchedule::of(&attributes.with(&timed.calendar)), Some(timed));
    }
}
