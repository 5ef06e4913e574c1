//! Compares this site's entries in the ledger with its directories, and makes each follow the other.
//!
//! Invariant: it deletes a volume only after another site's receipt for this site's own yield.
//! Invariant: an entry whose files are missing ends only by a tombstone, so a loss is never taken for a deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use godwit_api::acting;
use godwit_api::error::ApiProblem;
use godwit_containers::disk::remove_tree;
use godwit_containers::tree_move::delete_tree;
use godwit_ledger::state::{KeptVolume, State, VolumeStatus};
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::List;
use godwit_protocol::record::volume::{MAX_DECLARED, VolumeChange, VolumeStep};
use godwit_protocol::volume::{VolumeId, is_read_only_copy};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::Volumes;
use crate::activity::Request;
use crate::keeper::{Next, Retry, changes};
use crate::lifecycle::adoption::{place_arrival, report_aside};
use crate::loop_core::LoopCore;
use crate::problem::unsaved;

/// The least time between two looks at the ledger.
const PACE: Duration = Duration::from_millis(200);

/// The pause after a round that has left work undone, and the one while nothing changes.
const AGAIN: Duration = Duration::from_secs(1);
const IDLE: Duration = Duration::from_secs(15);

/// The pause after a round that has failed.
const RETRY: Retry = Retry::up_to(Duration::from_secs(4));

/// The longest wait of a command for the ledger to show its effect on the volumes.
const SETTLE_WAIT: Duration = Duration::from_secs(5);

/// The next step for one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Chore {
    /// Give a received volume its name.
    Place,
    /// End a move that no task carries out.
    Abort,
    Delete,
    SetAside,
    Forget,
    Declare,
    ClearTombstone,
}

impl Volumes {
    pub(super) fn keep_up(self: Arc<Self>) {
        let (this, mut seen) = (Arc::clone(&self), self.state());
        let own_changes = changes(&self.context.ledger).then(|()| sleep(PACE)).filter(move |()| {
            let (before, me) = (std::mem::replace(&mut seen, this.state()), &this.context.me);
            let is_same = seen.volumes_kept_at(me).eq(before.volumes_kept_at(me));
            // The upgrade that makes the ledger record volumes has the site declare those that it keeps.
            std::future::ready(!is_same || seen.records_volumes() != before.records_volumes())
        });
        let keeper = self.context.keepers.define("volumes", "match this site's volumes with the ledger");
        keeper.woken_by(own_changes).retrying(RETRY).spawn(self, |this| {
            Box::pin(async move {
                if !this.state().records_volumes() {
                    return Ok(Next::Idle);
                }
                Ok(Next::After(if this.run_round().await? { IDLE } else { AGAIN }))
            })
        });
    }

    /// Runs a round now, and waits a short time for it.
    pub async fn settle(self: &Arc<Self>) {
        let this = Arc::clone(self);
        drop(timeout(scaled(SETTLE_WAIT), tokio::spawn(async move { this.run_round().await })).await);
    }

    /// Returns whether nothing is left to do. The records of pending changes go first.
    async fn run_round(&self) -> Result<bool, ApiProblem> {
        let may_append = |core: &mut LoopCore| {
            let state = core.ledger.state();
            let is_connected = core.check_awake().is_ok() && !core.is_cut_off();
            state.records_volumes()
                && state.is_eligible(&core.context.me)
                && is_connected
                && core.ledger.provisional().changes().is_empty()
        };
        if !self.event_loop.core(may_append).await? {
            return Ok(false);
        }
        let _turn = self.round.lock().await;
        self.follow_operator_key().await?;
        self.discard_arrivals().await;
        let (state, store, mut is_done) = (self.state(), self.context.volume_store(), Ok(true));
        let entries = state.volumes_kept_at(&self.context.me).map(|kept| kept.entry.id.clone());
        let all = entries.chain(store.all()).chain(store.tombstones());
        let all: BTreeMap<_, _> = all.map(|id| ((id.scope, id.name.to_string()), id)).collect();
        for id in all.values() {
            if self.chore(&state, id).is_some_and(|chore| chore != Chore::Declare) {
                is_done = self.tend(id).await.and_then(|is_tended| Ok(is_done? && is_tended));
            }
        }
        let is_declared = self.declare().await?;
        Ok(is_done? && is_declared)
    }

    fn chore(&self, state: &State, id: &VolumeId) -> Option<Chore> {
        let (me, store) = (self.context.me, self.context.volume_store());
        let (kept, users) = (state.kept_volume(id, &me), Vec::from_iter(state.volume_users(id)));
        let (has_tombstone, is_copy) = (store.has_tombstone(id), is_read_only_copy(id.name.as_str()));
        if kept.and_then(|kept| kept.came_from.as_ref()).is_some_and(|from| store.arrival(from).exists()) {
            return Some(Chore::Place);
        }
        // Its files may be between the engine and the store.
        if users.iter().any(|user| state.container(user).is_some_and(|known| known.owner == me)) {
            let may_tend = |user| self.context.allows_at(state, user, Request::TendVolume);
            return (has_tombstone && users.iter().all(may_tend)).then_some(Chore::ClearTombstone);
        }
        match (kept.map(|kept| kept.status), store.has(id)) {
            (Some(VolumeStatus::Yielded(_)), _) => Some(Chore::Abort),
            (Some(VolumeStatus::Moved), true) => Some(Chore::Delete),
            (Some(VolumeStatus::GivenUp), true) => Some(Chore::SetAside),
            (Some(VolumeStatus::Moved | VolumeStatus::GivenUp), false) => Some(Chore::Forget),
            (_, true) if !users.is_empty() && !is_copy => Some(Chore::SetAside),
            (Some(_), false) => (has_tombstone || is_copy).then_some(Chore::Forget),
            _ if has_tombstone => Some(Chore::ClearTombstone),
            (None | Some(VolumeStatus::Lost), true) if users.is_empty() => Some(Chore::Declare),
            _ => None,
        }
    }

    /// Does the chores of one name but its declaration. Returns false if a command has the volume.
    async fn tend(&self, id: &VolumeId) -> Result<bool, ApiProblem> {
        let (name, store) = (id.name.to_string(), self.context.volume_store());
        let Some(_lock) = self.lifecycle.try_lock_volumes(id.scope, std::slice::from_ref(&name)) else {
            return Ok(false);
        };
        loop {
            // Read first, so that the removals which this state shows are finished when the disk is looked at.
            let state = self.event_loop.core(|core| core.ledger.state().clone()).await?;
            self.lifecycle.free_volumes(std::slice::from_ref(&name)).await?;
            let (chore, kept) = (self.chore(&state, id), state.kept_volume(id, &self.context.me));
            if chore != self.chore(&self.state(), id) {
                return Ok(false);
            }
            match (chore, kept) {
                (Some(Chore::Place), Some(kept)) => place_arrival(&self.context, kept)?,
                (Some(Chore::Abort), Some(kept)) => drop(self.event_loop.append(kept.step(VolumeStep::Abort)).await?),
                (Some(Chore::Forget), Some(kept)) => {
                    let remover = self.removers.lock().get(&(id.scope, name.clone())).cloned();
                    acting::scope(remover, self.event_loop.append(kept.step(VolumeStep::Forget))).await?;
                    self.removers.lock().remove(&(id.scope, name.clone()));
                }
                (Some(Chore::Delete), _) => {
                    delete_tree(&store.directory(id)).await.map_err(|error| ApiProblem::failed(&error))?
                }
                (Some(Chore::SetAside), _) => {
                    report_aside(
                        &self.context,
                        &name,
                        store.set_tombstone(id).and_then(|()| store.set_aside(id)).map_err(unsaved)?,
                    );
                }
                (Some(Chore::ClearTombstone), _) => {
                    store.clear_tombstone(id);
                    return Ok(true);
                }
                _ => return Ok(true),
            }
        }
    }

    /// Declares the directories that the ledger lacks. Returns false if a command has one of them.
    async fn declare(&self) -> Result<bool, ApiProblem> {
        let is_first = !self.state().has_volumes_of(&self.context.me);
        if is_first {
            self.lifecycle.finish_removals().await?;
        }
        let (mut new, state) = (self.context.volume_store().all(), self.state());
        new.retain(|id| self.chore(&state, id) == Some(Chore::Declare));
        let is_locked = |id: &mut VolumeId| self.lifecycle.try_lock_volumes(id.scope, &[id.name.to_string()]).is_none();
        let is_complete = new.extract_if(.., is_locked).count() == 0 && new.len() <= MAX_DECLARED;
        if !new.is_empty() || is_first && is_complete {
            self.event_loop.append(VolumeChange::Declare { volumes: List::first(new), is_complete }.into()).await?;
        }
        Ok(is_complete)
    }

    /// Moves the directories and the entries of a replaced operator key to its successor.
    async fn follow_operator_key(&self) -> Result<(), ApiProblem> {
        let (state, me) = (self.state(), &self.context.me);
        let tenants: BTreeSet<_> = state.volumes_kept_at(me).map(KeptVolume::tenant).chain([None]).collect();
        for tenant in tenants {
            self.context.carry_kept_volumes(tenant)?;
            for (from, to) in self.context.replaced_scopes(tenant) {
                if state.volumes_kept_at(me).any(|kept| kept.entry.id.scope == from) {
                    self.event_loop.append(VolumeChange::Rescope { from, to }.into()).await?;
                }
            }
        }
        Ok(())
    }

    /// Deletes the files of the moves to this site that have ended without its receipt.
    async fn discard_arrivals(&self) {
        let (store, me) = (self.context.volume_store(), self.context.me);
        // The state is read second, so it has the yield of each arrival.
        let (arrivals, state) = (store.arrivals(), self.state());
        for (source, path) in arrivals {
            let open = state.volumes_kept_at(&source).filter(|kept| kept.status == VolumeStatus::Yielded(me));
            let received = state.volumes_kept_at(&me).filter_map(|kept| kept.came_from.as_ref());
            let is_needed = open.map(|kept| &kept.entry).chain(received).any(|entry| store.arrival(entry) == path);
            if !is_needed && let Err(error) = remove_tree(path).await {
                debug!(%error, "cannot delete the files of an aborted move");
            }
        }
    }
}
