//! The log of who did what. An entry is written before its request runs, and completed with the response.

use rocksdb::Direction;
use tracing::{info, warn};

use super::store::{Batch, Row, Store};
use super::{Users, lock};
use crate::api::error::ApiProblem;
use crate::api::view::ActionView;

/// The newest entries that are kept: some 10 MB.
const KEPT: u64 = 50_000;

/// Refusals of unauthenticated callers share an entry for this many ms, so that they cannot push other entries out.
const SHARED_MS: u64 = 60_000;

impl Row for ActionView {
    const TABLE: &'static str = "action";
}

/// The end of the log.
pub(super) struct Tail {
    last: u64,
    /// The latest refusal of an unauthenticated caller.
    refusal: Option<ActionView>,
}

fn key(sequence: u64) -> String {
    format!("{sequence:020}")
}

impl Tail {
    pub fn of(store: &Store) -> Result<Self, ApiProblem> {
        let last = store.scan::<ActionView>(&key(u64::MAX), Direction::Reverse).next().transpose()?;
        Ok(Self { last: last.map_or(0, |(_, action)| action.sequence), refusal: None })
    }
}

impl Users {
    /// Appends an entry, and gives it its number.
    pub(in crate::api) fn begin_action(&self, action: &mut ActionView) {
        let mut tail = lock(&self.0.actions);
        tail.last += 1;
        action.sequence = tail.last;
        self.write_action(action);
    }

    /// Completes an entry, or appends it if it has no number.
    pub(in crate::api) fn end_action(&self, mut action: ActionView) {
        let ActionView { user, from, method, path, detail, status, .. } = &action;
        info!(user, from, method, path, detail, status, "action");
        let mut tail = lock(&self.0.actions);
        let is_refusal = action.user.is_none() && action.status.is_some_and(|status| status >= 400);
        let shared =
            tail.refusal.as_mut().filter(|last| is_refusal && action.time_ms.since(last.time_ms).0 < SHARED_MS);
        if let Some(last) = shared {
            last.times = last.times.saturating_add(1);
            return self.write_action(last);
        }
        if action.sequence == 0 {
            tail.last += 1;
            action.sequence = tail.last;
        }
        self.write_action(&action);
        if is_refusal {
            tail.refusal = Some(action);
        }
    }

    fn write_action(&self, action: &ActionView) {
        let batch = Batch::default().delete::<ActionView>(&key(action.sequence.saturating_sub(KEPT)));
        if let Err(error) = self.0.store.write_unsynced(batch.put(&key(action.sequence), action)) {
            warn!(%error, "cannot write the log of actions");
        }
    }

    /// The entries before a number, newest first.
    pub(in crate::api) fn actions(&self, before: Option<u64>, most: usize) -> Result<Vec<ActionView>, ApiProblem> {
        let from = key(before.map_or(u64::MAX, |before| before.saturating_sub(1)));
        self.0.store.scan(&from, Direction::Reverse).take(most).map(|row| row.map(|(_, action)| action)).collect()
    }
}
