//! The stores and the results of backups, as the sites that command for one operator share them outside the ledger.
//!
//! Invariant: merging is commutative and idempotent, so all sites end with the same book, in whatever order they hear each other.

use std::collections::BTreeMap;

use godwit_protocol::{ContainerId, SiteId, Time};
use serde::{Deserialize, Serialize};

use crate::view::BackupStore;

/// The most stores and records in one message, which then stays below the limit of an operation.
const STORES_SENT: usize = 4;
const RECORDS_SENT: usize = 80;

/// An operator's stores with their secrets, and the results of its containers' backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupBook {
    /// Each store with the time of its last change. A removed one stays as `None`, or a returning site would bring it back.
    pub stores: BTreeMap<String, (Time, Option<BackupStore>)>,
    pub records: BTreeMap<ContainerId, BackupRecord>,
    /// The last check of each store.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub checks: BTreeMap<String, StoreCheck>,
    /// The backups that restores are reading, by their ids, each with the time of its last use.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pins: BTreeMap<String, Time>,
    /// Whether each store was added with `--same-disk`, and the time of that change of the store. A store of 0.4.0 has no entry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    same_disk: BTreeMap<String, (Time, bool)>,
    /// The stores that this site has seen on another disk, each with the time of its last change. No other site hears of this.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    mounted: BTreeMap<String, Time>,
}

/// The verdict of a `restic check`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoreCheck {
    /// The time by which the later verdict wins. It differs from `checked` only after a wrong clock.
    pub changed: Time,
    pub checked: Time,
    pub site: SiteId,
    pub failure: Option<String>,
}

/// The results of one container's backups. A stored one may have only the first four fields, and then loses a merge.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackupRecord {
    /// The time of this record, by which the later one wins.
    pub changed: Time,
    /// The instants of the last backup, and of the last one that its schedule took.
    pub last: Option<Time>,
    pub scheduled: Option<Time>,
    /// The error and the remedy of the last attempt.
    pub failure: Option<(String, Option<String>)>,
    /// The store and the id of the backup that has the state of `scheduled`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest: Option<(String, String)>,
    /// The conflict for which the schedule waits, and its remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<(String, Option<String>)>,
    /// The reason why the schedule's expired backups stay, and its remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unpruned: Option<(String, Option<String>)>,
}

fn newer<K: Ord + Clone, V: Ord + Clone>(own: &BTreeMap<K, V>, than: &BTreeMap<K, V>, most: usize) -> BTreeMap<K, V> {
    let newer = own.iter().filter(|(key, value)| than.get(*key) < Some(*value));
    newer.take(most).map(|(key, value)| (key.clone(), value.clone())).collect()
}

impl BackupBook {
    pub fn merge(&mut self, other: &Self) {
        self.stores.extend(newer(&other.stores, &self.stores, usize::MAX));
        self.records.extend(newer(&other.records, &self.records, usize::MAX));
        self.checks.extend(newer(&other.checks, &self.checks, usize::MAX));
        self.pins.extend(newer(&other.pins, &self.pins, usize::MAX));
        self.same_disk.extend(newer(&other.same_disk, &self.same_disk, usize::MAX));
    }

    /// The next message for a site that has `known`; none if it lacks nothing.
    pub fn news_for(&self, known: &Self) -> Option<Self> {
        let stores = newer(&self.stores, &known.stores, STORES_SENT);
        let records = newer(&self.records, &known.records, RECORDS_SENT);
        // The addressee drops the check of a store that it does not know yet.
        let checks = newer(&self.checks, &known.checks, if stores.is_empty() { STORES_SENT } else { 0 });
        let pins = newer(&self.pins, &known.pins, RECORDS_SENT);
        let same_disk = newer(&self.same_disk, &known.same_disk, RECORDS_SENT);
        Some(Self { stores, records, checks, pins, same_disk, ..Self::default() })
            .filter(|news| *news != Self::default())
    }

    /// The message with one store.
    #[must_use]
    pub fn news_of_store(&self, name: &str) -> Self {
        let mut news = Self::default();
        news.stores.extend(self.stores.get(name).map(|entry| (name.to_owned(), entry.clone())));
        news.same_disk.extend(self.same_disk.get(name).map(|entry| (name.to_owned(), *entry)));
        news
    }

    /// The removals of stores that `news` still has; none if there are none.
    #[must_use]
    pub fn removals_of(&self, news: &Self) -> Option<Self> {
        let mut stores = newer(&self.stores, &news.stores, usize::MAX);
        stores.retain(|name, (_, store)| store.is_none() && news.stores.contains_key(name));
        (!stores.is_empty()).then(|| Self { stores, ..Self::default() })
    }

    /// Adds, replaces or removes a store. The change wins over the present entry, whatever the clock says.
    pub fn set_store(&mut self, name: &str, store: Option<BackupStore>, now: Time) {
        let entry = self.stores.entry(name.to_owned()).or_default();
        *entry = (now.max(Time(entry.0.0.saturating_add(1))), store);
    }

    /// Records whether the last change of a store has asked for `--same-disk`.
    pub fn set_same_disk(&mut self, name: &str, same_disk: bool) {
        self.same_disk.extend(self.stores.get(name).map(|(changed, _)| (name.to_owned(), (*changed, same_disk))));
    }

    /// Records that this site has seen a store on another disk than its own. `changed` is the time of the store's last change.
    pub fn set_mounted(&mut self, name: &str, changed: Time) {
        self.mounted.insert(name.to_owned(), changed);
    }

    /// Whether a store may be on this machine's own disk; none if 0.4.0 has added it, and this site has never seen it elsewhere.
    #[must_use]
    pub fn allows_own_disk(&self, name: &str) -> Option<bool> {
        let (changed, _) = self.stores.get(name)?;
        if self.mounted.get(name) == Some(changed) {
            return Some(false);
        }
        self.same_disk.get(name).filter(|(at, _)| at == changed).map(|(_, same_disk)| *same_disk)
    }

    /// Enters a verdict that wins over the present one, and that counts as later than the store's last change.
    pub fn set_check(&mut self, store: &str, site: SiteId, failure: Option<String>, now: Time) {
        let before = self.checks.get(store).map(|its| its.changed).max(self.stores.get(store).map(|its| its.0));
        let changed = now.max(Time(before.unwrap_or_default().0.saturating_add(1)));
        self.checks.insert(store.to_owned(), StoreCheck { changed, checked: now, site, failure });
    }

    /// A container's record, for a change that wins over the present one.
    pub fn change_record(&mut self, container: ContainerId, now: Time) -> &mut BackupRecord {
        let record = self.records.entry(container).or_default();
        record.changed = now.max(Time(record.changed.0.saturating_add(1)));
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_that_an_older_site_has_passed_on_does_not_replace_the_whole_one() {
        let (mut whole, container) = (BackupBook::default(), ContainerId([1; 16]));
        whole.change_record(container, Time(5)).newest = Some(("vault".to_owned(), "4f1c09ab".to_owned()));
        let older = format!(r#"{{"stores":{{}},"records":{{"{container}":{{"changed":5}}}}}}"#);
        whole.merge(&serde_json::from_str(&older).unwrap());
        assert!(whole.records[&container].newest.is_some());
    }

    #[test]
    fn a_store_that_a_site_has_seen_mounted_must_stay_so_there_until_it_is_added_again() {
        let (mut here, mut there) = (BackupBook::default(), BackupBook::default());
        here.set_store("vault", Some(BackupStore::default()), Time(1));
        assert_eq!(here.allows_own_disk("vault"), None);
        here.set_mounted("vault", Time(1));
        there.merge(&here.news_for(&there).unwrap());
        assert_eq!([&here, &there].map(|book| book.allows_own_disk("vault")), [Some(false), None]);
        for same_disk in [true, false] {
            there.set_store("vault", Some(BackupStore::default()), Time(1));
            there.set_same_disk("vault", same_disk);
            here.merge(&there.news_for(&here).unwrap());
            assert_eq!(here.allows_own_disk("vault"), Some(same_disk));
        }
    }

    #[test]
    fn a_returning_site_does_not_bring_a_removed_store_back_although_the_clock_was_set_back() {
        let mut away = BackupBook::default();
        away.set_store("vault", Some(BackupStore::default()), Time(9));
        let mut present = away.clone();
        present.set_store("vault", None, Time(3));
        present.merge(&away);
        away.merge(&present.news_for(&away).unwrap());
        assert_eq!((&away, &present.stores["vault"].1, present.news_for(&away)), (&present, &None, None));
    }
}
