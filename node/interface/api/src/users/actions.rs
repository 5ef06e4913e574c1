//! The log of who did what. An entry is written before its request runs, and completed with the response.
//!
//! Invariant: only the `records` of a linked entry change.

use std::collections::BTreeMap;
use std::time::Duration;

use godwit_protocol::actor::Actor;
use godwit_protocol::{Hash, RecordId, Time};
use rocksdb::Direction;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::Users;
use super::chain::{Chain, UNLINKED_MAX};
use super::store::{Batch, Row, Store};
use crate::error::ApiProblem;
use crate::evidence::confirms;
use crate::view::ActionView;

/// The site's own log gets one refusal in this many ms.
const TRACED_MS: u64 = 1_000;

/// Refusals of unauthenticated callers share an entry for this many ms, so that they cannot push other entries out.
const SHARED_MS: u64 = 60_000;

/// A user's polls of one path get one entry in this many ms. An open page would otherwise fill the class of reads in a day.
const POLLED_MS: u64 = 600_000;

/// The polled paths that are remembered, of all users. Each poll of a further one is logged.
const POLLED_MAX: usize = 1_024;

/// The records that one entry lists. `godwit audit` finds all.
const RECORDS_MAX: usize = 256;

/// A request waits this long for its entry to reach the disk. A failing disk must not prevent a drain.
const SYNC_WAIT: Duration = Duration::from_secs(1);

impl Row for ActionView {
    const TABLE: &'static str = "action";
}

/// Entries of one class never displace those of another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Class {
    Change,
    Read,
    Refusal,
}

impl Class {
    /// An unauthenticated caller who leaves before the response counts as refused.
    pub fn of(action: &ActionView) -> Self {
        match (&action.user, action.status, action.method.as_str()) {
            (Some(_), Some(400..500), _) | (None, None | Some(400..), _) => Self::Refusal,
            (.., "GET" | "HEAD") => Self::Read,
            _ => Self::Change,
        }
    }

    /// The entries that are kept, of some 300 bytes each.
    pub const fn room(self) -> u64 {
        match self {
            Self::Change | Self::Read => 50_000,
            Self::Refusal => 10_000,
        }
    }
}

/// The end of the log.
pub(super) struct Tail {
    last: u64,
    /// The latest refusal of an unauthenticated caller, until it is linked.
    refusal: Option<ActionView>,
    /// When the site's own log last got a refusal.
    traced: Option<Time>,
    /// The time of the last entry for each user and hash of a polled path.
    polled: BTreeMap<(String, Hash), Time>,
    pub chain: Chain,
}

pub(super) fn key(number: u64) -> String {
    format!("{number:020}")
}

impl Tail {
    pub fn of(store: &Store, seed: Hash) -> Result<Self, ApiProblem> {
        let stored = store.numbers::<ActionView>()?;
        let last = stored.last().copied().unwrap_or(0);
        Ok(Self {
            last,
            refusal: None,
            traced: None,
            polled: BTreeMap::new(),
            chain: Chain::open(store, seed, stored)?,
        })
    }

    pub fn link(&mut self, store: &Store) -> Result<(), ApiProblem> {
        self.refusal = None;
        self.chain.extend(store)
    }

    fn trace(&mut self, action: &ActionView) {
        if Class::of(action) == Class::Refusal {
            if self.traced.is_some_and(|at| at.0.abs_diff(action.time_ms.0) < TRACED_MS) {
                return;
            }
            self.traced = Some(action.time_ms);
        }
        let ActionView { user, from, method, path, detail, status, .. } = action;
        info!(user, from, method, path, detail, status, "action");
    }
}

fn report(written: Result<(), ApiProblem>) {
    if let Err(error) = written {
        warn!(%error, "cannot write the log of actions");
    }
}

impl Users {
    /// Whether a poll needs an entry, because the user has no recent one for that path. Notes it if so.
    pub(crate) fn is_first_poll(&self, user: &str, path: &str, now: Time) -> bool {
        let (mut tail, key) = (self.0.actions.lock(), (user.to_owned(), Hash::of(path.as_bytes())));
        tail.polled.retain(|_, at| at.0.abs_diff(now.0) < POLLED_MS);
        let is_first = !tail.polled.contains_key(&key);
        if is_first && tail.polled.len() < POLLED_MAX {
            tail.polled.insert(key, now);
        }
        is_first
    }

    /// Appends an entry, and gives it its number.
    pub(crate) fn begin_action(&self, action: &mut ActionView) {
        let mut tail = self.0.actions.lock();
        tail.last += 1;
        action.sequence = tail.last;
        self.write_action(action);
    }

    /// Makes the entries so far survive a power cut.
    pub(crate) async fn sync_actions(self) {
        drop(tokio::time::timeout(SYNC_WAIT, tokio::task::spawn_blocking(move || report(self.0.store.sync()))).await);
    }

    /// Completes an entry, or appends it if it has no number.
    pub(crate) fn end_action(&self, mut action: ActionView) {
        let mut tail = self.0.actions.lock();
        tail.trace(&action);
        let is_shared = action.user.is_none() && Class::of(&action) == Class::Refusal;
        let shared = tail.refusal.as_mut().filter(|last| is_shared && action.time_ms.since(last.time_ms).0 < SHARED_MS);
        if let Some(last) = shared {
            last.times = last.times.saturating_add(1);
            return self.write_action(last);
        }
        if action.sequence == 0 {
            tail.last += 1;
            action.sequence = tail.last;
        } else if let Some(begun) = self.action(action.sequence) {
            action.records = begun.records;
        }
        self.write_action(&action);
        tail.chain.unlinked.push(action.sequence);
        if is_shared {
            tail.refusal = Some(action);
        }
        if tail.chain.unlinked.len() >= UNLINKED_MAX {
            report(tail.link(&self.0.store));
        }
        self.0.logged.notify_one();
    }

    /// Adds a committed record to the entry that its actor names.
    pub fn note_record(&self, actor: &Actor, record: RecordId) {
        let _tail = self.0.actions.lock();
        if let Some(mut action) = actor.entry.and_then(|entry| self.action(entry.sequence))
            && confirms(&action, actor)
            && action.records.len() < RECORDS_MAX
            && !action.records.contains(&record)
        {
            action.records.push(record);
            self.write_action(&action);
        }
    }

    fn action(&self, sequence: u64) -> Option<ActionView> {
        self.0.store.get(&key(sequence)).ok().flatten()
    }

    fn write_action(&self, action: &ActionView) {
        report(self.0.store.write_unsynced(Batch::default().put(&key(action.sequence), action)));
    }

    /// The entries before a number, newest first.
    pub(crate) fn actions(&self, before: Option<u64>, most: usize) -> Result<Vec<ActionView>, ApiProblem> {
        let from = key(before.map_or(u64::MAX, |before| before.saturating_sub(1)));
        self.0.store.scan(&from, Direction::Reverse).take(most).map(|row| row.map(|(_, action)| action)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::Registration;

    fn log(users: &Users, user: &str, method: &str, status: u16) {
        let (user, method, status) = (Some(user.to_owned()), method.to_owned(), Some(status));
        users.end_action(ActionView { user, method, status, ..ActionView::default() });
    }

    #[test]
    fn a_flood_displaces_only_its_users_entries_of_its_class_also_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let open = || Users::open(directory.path(), Registration::Approval).unwrap();
        let users = open();
        for (user, method, status) in [
            ("ana", "POST", 200),
            ("ana", "POST", 403),
            ("eve", "POST", 200),
            ("eve", "GET", 200),
            ("eve", "POST", 403),
        ] {
            log(&users, user, method, status);
        }
        drop(users);
        let (users, room) = (open(), Class::Refusal.room());
        (0..2 * room).for_each(|_| log(&users, "eve", "POST", 403));
        let head = users.log_head().unwrap().head;
        let kept: Vec<_> = users.actions(None, usize::MAX).unwrap().iter().rev().map(|one| one.sequence).collect();
        assert_eq!((&kept[..4], kept.len() as u64 + head.dropped), (&[1, 2, 3, 4][..], 2 * room + 5));
        assert!((room - UNLINKED_MAX as u64..=room + 3).contains(&(kept.len() as u64)) && head.links < 50);
        drop(users);
        assert_eq!(open().log_head().unwrap().head, head);
    }
}
