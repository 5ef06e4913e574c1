//! The flags and Compose keys of a container's schedule of backups.

use clap::Args;
use godwit_options::{BackupCalendar, BackupSchedule};
use godwit_protocol::Millis;
use serde_json::{Map, Value, json};

use crate::terminal::input;

/// The flags of `godwit deploy` and `godwit update`.
#[derive(Args, Debug, Default, PartialEq, Eq)]
pub struct ScheduleArgs {
    /// Back it up at this interval, such as 30m, 6h or 1d; `off` ends the schedule
    #[arg(long, value_name = "TIME", value_parser = interval, help_heading = "Backups")]
    pub backup_every: Option<Millis>,
    /// Back it up at this time of day, such as 02:30 (UTC) or '02:30 Europe/Berlin'; daily unless it has an interval. `off` removes the time
    #[arg(long, value_name = "HH:MM", help_heading = "Backups")]
    pub backup_at: Option<String>,
    /// The number of the newest scheduled backups that stay [default: 7]
    #[arg(long, value_name = "N", help_heading = "Backups")]
    pub backup_keep: Option<u16>,
    /// Also keep the last backup of each of this many days
    #[arg(long, value_name = "N", help_heading = "Backups")]
    pub backup_keep_daily: Option<u16>,
    /// Also keep the last backup of each of this many weeks
    #[arg(long, value_name = "N", help_heading = "Backups")]
    pub backup_keep_weekly: Option<u16>,
    /// Also keep the last backup of each of this many months
    #[arg(long, value_name = "N", help_heading = "Backups")]
    pub backup_keep_monthly: Option<u16>,
    /// The store of the scheduled backups [default: the only one]
    #[arg(long, value_name = "NAME", help_heading = "Backups")]
    pub backup_store: Option<String>,
    /// Whether the scheduled backups hold its memory too
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = "Backups")]
    pub backup_memory: Option<bool>,
}

/// A time that may be in days; 0 for `off`.
pub fn interval(text: &str) -> Result<Millis, String> {
    let parsed = match text.strip_suffix('d') {
        _ if text == "off" => Ok(Millis(0)),
        Some(days) => input::span(&format!("{days}h")).map(|hours| Millis(hours.0.saturating_mul(24))),
        None => input::duration(text),
    };
    parsed.map_err(|_| "expected a time such as 30m, 6h or 1d, or off".to_owned())
}

impl ScheduleArgs {
    fn time_of_day(&self) -> Option<String> {
        self.backup_at.clone().filter(|at| at != "off")
    }

    /// Whether the flags end the schedule.
    pub fn is_off(&self) -> bool {
        self.backup_every == Some(Millis(0))
    }

    /// The schedule of a new container.
    pub fn schedule(&self) -> Option<BackupSchedule> {
        (*self != Self::default() && !self.is_off()).then(|| {
            let calendar = BackupCalendar {
                at: self.time_of_day(),
                keep_daily: self.backup_keep_daily.unwrap_or_default(),
                keep_weekly: self.backup_keep_weekly.unwrap_or_default(),
                keep_monthly: self.backup_keep_monthly.unwrap_or_default(),
            };
            let mut schedule = BackupSchedule {
                store: self.backup_store.clone().unwrap_or_default(),
                every_ms: self.backup_every.unwrap_or_default(),
                keep: self.backup_keep.unwrap_or(BackupSchedule::default().keep),
                memory: self.backup_memory.unwrap_or_default(),
                calendar,
            };
            schedule.complete();
            schedule
        })
    }

    /// The merge patch of a present schedule; none if no flag is given.
    pub fn patch(&self) -> Option<Value> {
        let calendar = [
            ("at", self.backup_at.as_ref().map(|_| json!(self.time_of_day()))),
            ("keep_daily", self.backup_keep_daily.map(Value::from)),
            ("keep_weekly", self.backup_keep_weekly.map(Value::from)),
            ("keep_monthly", self.backup_keep_monthly.map(Value::from)),
        ];
        let calendar: Map<_, _> =
            calendar.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();
        let fields = [
            ("store", json!(self.backup_store)),
            ("every_ms", json!(self.backup_every)),
            ("keep", json!(self.backup_keep)),
            ("memory", json!(self.backup_memory)),
            ("calendar", json!((!calendar.is_empty()).then_some(calendar))),
        ];
        let given = fields.into_iter().filter(|(_, value)| !value.is_null());
        (*self != Self::default()).then(|| if self.is_off() { Value::Null } else { given.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patch_names_only_the_given_flags_and_off_removes_the_schedule() {
        let every = |text| ScheduleArgs { backup_every: interval(text).ok(), ..ScheduleArgs::default() };
        assert_eq!(every("1.5d").patch(), Some(json!({ "every_ms": 129_600_000 })));
        assert_eq!((every("off").patch(), every("off").schedule()), (Some(Value::Null), None));
        assert_eq!((every("d").patch(), every("daily").schedule()), (None, None));
    }

    #[test]
    fn a_time_of_day_makes_a_new_schedule_daily_and_leaves_a_present_interval() {
        let at = |text: &str| ScheduleArgs { backup_at: Some(text.to_owned()), ..ScheduleArgs::default() };
        assert_eq!(at("02:30").schedule().unwrap().to_string(), "every 1d at 02:30");
        assert_eq!(at("02:30").patch(), Some(json!({ "calendar": { "at": "02:30" } })));
        assert_eq!(at("off").patch(), Some(json!({ "calendar": { "at": null } })));
    }
}
