//! The log of who did what. An entry is written before its request runs, and completed with the response.
//!
//! Invariant: an entry displaces only one of its own class, and that of the user who has the most.

use std::collections::{BTreeMap, VecDeque};

use godwit_protocol::Time;
use rocksdb::Direction;
use tracing::{info, warn};

use super::Users;
use super::store::{Batch, Row, Store};
use crate::api::error::ApiProblem;
use crate::api::view::ActionView;

/// The entries that are kept of changes, and of reads: some 10 MB each.
const KEPT: usize = 50_000;
const REFUSALS_KEPT: usize = 10_000;

/// The site's own log gets one refusal in this many ms.
const TRACED_MS: u64 = 1_000;

/// Refusals of unauthenticated callers share an entry for this many ms, so that they cannot push other entries out.
const SHARED_MS: u64 = 60_000;

impl Row for ActionView {
    const TABLE: &'static str = "action";
}

/// The end of the log, and the index by which entries are displaced.
#[derive(Default)]
pub(super) struct Tail {
    last: u64,
    /// The latest refusal of an unauthenticated caller.
    refusal: Option<ActionView>,
    /// When the site's own log last got a refusal.
    traced: Option<Time>,
    changes: Retained,
    reads: Retained,
    refusals: Retained,
}

/// The numbers of the completed entries of one class, by user and oldest first.
#[derive(Default)]
struct Retained {
    count: usize,
    by_user: BTreeMap<Option<String>, VecDeque<u64>>,
}

impl Retained {
    fn add(&mut self, action: &ActionView) {
        self.count += 1;
        self.by_user.entry(action.user.clone()).or_default().push_back(action.sequence);
    }

    /// Gives up one entry if there are more than `kept`.
    fn displace(&mut self, kept: usize) -> Option<u64> {
        if self.count <= kept {
            return None;
        }
        self.count -= 1;
        self.by_user.values_mut().max_by_key(|own| own.len())?.pop_front()
    }
}

/// An unauthenticated caller who leaves before the response counts as refused.
fn is_refusal(action: &ActionView) -> bool {
    match action.user {
        Some(_) => matches!(action.status, Some(400..500)),
        None => action.status.is_none_or(|status| status >= 400),
    }
}

fn key(sequence: u64) -> String {
    format!("{sequence:020}")
}

impl Tail {
    pub fn of(store: &Store) -> Result<Self, ApiProblem> {
        let mut tail = Self::default();
        for row in store.scan::<ActionView>("", Direction::Forward) {
            let (_, action) = row?;
            tail.last = action.sequence;
            tail.class_of(&action).0.add(&action);
        }
        Ok(tail)
    }

    /// An entry's class, and the number of entries that it keeps.
    fn class_of(&mut self, action: &ActionView) -> (&mut Retained, usize) {
        match action.method.as_str() {
            _ if is_refusal(action) => (&mut self.refusals, REFUSALS_KEPT),
            "GET" | "HEAD" => (&mut self.reads, KEPT),
            _ => (&mut self.changes, KEPT),
        }
    }

    fn trace(&mut self, action: &ActionView) {
        if is_refusal(action) {
            if self.traced.is_some_and(|at| at.0.abs_diff(action.time_ms.0) < TRACED_MS) {
                return;
            }
            self.traced = Some(action.time_ms);
        }
        let ActionView { user, from, method, path, detail, status, .. } = action;
        info!(user, from, method, path, detail, status, "action");
    }
}

impl Users {
    /// Appends an entry, and gives it its number.
    pub(in crate::api) fn begin_action(&self, action: &mut ActionView) {
        let mut tail = self.0.actions.lock();
        tail.last += 1;
        action.sequence = tail.last;
        self.write_action(action, None);
    }

    /// Completes an entry, or appends it if it has no number.
    pub(in crate::api) fn end_action(&self, mut action: ActionView) {
        let mut tail = self.0.actions.lock();
        tail.trace(&action);
        let is_shared = action.user.is_none() && is_refusal(&action);
        let shared = tail.refusal.as_mut().filter(|last| is_shared && action.time_ms.since(last.time_ms).0 < SHARED_MS);
        if let Some(last) = shared {
            last.times = last.times.saturating_add(1);
            return self.write_action(last, None);
        }
        if action.sequence == 0 {
            tail.last += 1;
            action.sequence = tail.last;
        }
        let (class, kept) = tail.class_of(&action);
        class.add(&action);
        self.write_action(&action, class.displace(kept));
        if is_shared {
            tail.refusal = Some(action);
        }
    }

    fn write_action(&self, action: &ActionView, displaced: Option<u64>) {
        let batch = Batch::default().put(&key(action.sequence), action);
        let batch = displaced.into_iter().fold(batch, |batch, number| batch.delete::<ActionView>(&key(number)));
        if let Err(error) = self.0.store.write_unsynced(batch) {
            warn!(%error, "cannot write the log of actions");
        }
    }

    /// The entries before a number, newest first.
    pub(in crate::api) fn actions(&self, before: Option<u64>, most: usize) -> Result<Vec<ActionView>, ApiProblem> {
        let from = key(before.map_or(u64::MAX, |before| before.saturating_sub(1)));
        self.0.store.scan(&from, Direction::Reverse).take(most).map(|row| row.map(|(_, action)| action)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::view::Registration;

    fn log(users: &Users, user: &str, method: &str, status: u16) {
        users.end_action(ActionView {
            sequence: 0,
            time_ms: Time(1),
            user: Some(user.to_owned()),
            from: "socket".to_owned(),
            method: method.to_owned(),
            path: "/".to_owned(),
            detail: None,
            status: Some(status),
            times: 1,
        });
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
        let users = open();
        (0..KEPT).for_each(|_| log(&users, "eve", "POST", 403));
        let kept: Vec<_> = users.actions(None, usize::MAX).unwrap().iter().rev().map(|one| one.sequence).collect();
        assert_eq!((&kept[..4], kept.len()), (&[1, 2, 3, 4][..], REFUSALS_KEPT + 3));
    }
}
