//! Judges the state of a container's backups from its schedule and its record. Every site that has the book judges alike.

use godwit_api::operation::BackupRecord;
use godwit_options::BackupSchedule;
use godwit_protocol::{Millis, Time};

use crate::metrics::backups::BackupTrouble;

/// The bounds of the time from a first backup's due time until its lack is reported. The lower one also follows a site's start.
const FIRST_SLACK: (Millis, Millis) = (Millis(60_000), Millis(300_000));

/// A later backup is overdue after a further interval of at most the first time, and then the second.
const SLACK: (Millis, Millis) = (Millis(6 * 3_600_000), Millis(600_000));

/// The time for which a failure is shown that no schedule will repair.
const FAILURE_SHOWN: Millis = Millis(86_400_000);

/// A problem and its remedy.
pub(super) type Noted = (String, Option<String>);

/// The record without what concerns an earlier store of the schedule.
pub(super) fn for_store(record: BackupRecord, store: &str) -> BackupRecord {
    if record.newest.as_ref().is_none_or(|(its, _)| its == store) {
        return record;
    }
    let last = record.last.filter(|_| record.last != record.scheduled);
    BackupRecord { last, scheduled: None, newest: None, unpruned: None, ..record }
}

/// The gravest trouble. A schedule comes with the time since which this site has known it.
pub(super) fn trouble(
    schedule: Option<(&BackupSchedule, Time)>,
    record: &BackupRecord,
    now: Time,
) -> Option<(BackupTrouble, Noted)> {
    if let Some(failure) = &record.failure {
        let is_shown = schedule.is_some() || now.since(record.changed) < FAILURE_SHOWN;
        return is_shown.then(|| (BackupTrouble::Failed, failure.clone()));
    }
    let (schedule, since) = schedule?;
    let (every, late) = (schedule.every_ms, now.since(schedule.next_due(record.scheduled, since, now)));
    let (kind, what, slack) = match record.scheduled {
        None => (
            BackupTrouble::NeverMade,
            "its schedule has never made a backup",
            every.clamp(FIRST_SLACK.0, FIRST_SLACK.1),
        ),
        Some(_) => (BackupTrouble::Overdue, "its scheduled backup is overdue", every.min(SLACK.0).plus(SLACK.1)),
    };
    if late > slack && now.since(since) > FIRST_SLACK.0 {
        let (why, remedy) = record.delay.clone().map(|(why, remedy)| (format!(": {why}"), remedy)).unwrap_or_default();
        let remedy = remedy.unwrap_or_else(|| "`godwit backup create` shows what holds it up".to_owned());
        return Some((kind, (format!("{what}{why}"), Some(remedy))));
    }
    let (why, remedy) = record.unpruned.clone()?;
    Some((BackupTrouble::NotPruned, (format!("its old backups cannot be deleted: {why}"), remedy)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daily_schedule_is_reported_within_minutes_without_a_first_backup_and_within_hours_later() {
        let daily = BackupSchedule { every_ms: Millis(86_400_000), ..BackupSchedule::default() };
        let newest = Some(("vault".to_owned(), String::new()));
        let taken = BackupRecord { scheduled: Some(Time(0)), newest, ..BackupRecord::default() };
        for (store, minutes, expected) in [
            ("other", 5, None),
            ("other", 7, Some(BackupTrouble::NeverMade)),
            ("vault", 30 * 60, None),
            ("vault", 31 * 60, Some(BackupTrouble::Overdue)),
        ] {
            let found = trouble(Some((&daily, Time(0))), &for_store(taken.clone(), store), Time(minutes * 60_000));
            assert_eq!(found.map(|(kind, _)| kind), expected, "{store} {minutes}");
        }
    }
}
