//! The volumes that no container uses: lists, deletes, replaces and moves them, and keeps the ledger's entries true to the disk.
//!
//! A command changes one side, the ledger or the disk, and [`upkeep`] makes the other follow. So a command that is interrupted, or
//! given while the site is cut off, needs no recovery of its own.

mod caller;
mod drain;
pub mod expiry;
mod list;
pub mod predecessors;
mod transfer;
mod upkeep;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use godwit_api::acting;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::VolumeScope;
use godwit_containers::traits::LifecycleOps;
use godwit_containers::tree_move::move_tree;
use godwit_ledger::refusal::VolumeObstacle;
use godwit_ledger::state::{KeptVolume, State};
use godwit_protocol::SiteId;
use godwit_protocol::actor::Actor;
use godwit_protocol::operator::TenantName;
use godwit_protocol::record::volume::VolumeStep;
use godwit_protocol::volume::{VolumeId, is_kept_name};

use super::context::SiteContext;
use super::lifecycle::Lifecycle;
use super::lifecycle::adoption::{check_at_rest, missing_files, place_arrival};
use super::lifecycle::held_volumes::VolumeLock;
use super::lifecycle::left_volumes::LeftVolumes;
use super::loop_core::LoopHandle;
use super::problem::{engine, unsaved};
use super::remote::Remote;
use super::volume_names;

/// The handle of the kept volumes.
pub struct Volumes {
    context: Arc<SiteContext>,
    event_loop: LoopHandle,
    remote: Arc<Remote>,
    lifecycle: Lifecycle,
    /// Held during a round of the upkeep.
    round: tokio::sync::Mutex<()>,
    outgoing: transfer::Outgoing,
    drain: drain::DrainState,
    /// Who has deleted each volume that the ledger still has, by its scope and name.
    removers: parking_lot::Mutex<BTreeMap<(godwit_protocol::Hash, String), Actor>>,
}

pub fn not_kept(name: &str) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("the site keeps no volume `{name}`"))
        .remedy("`godwit volume list` lists the volumes")
}

impl Volumes {
    pub fn start(
        context: Arc<SiteContext>,
        event_loop: LoopHandle,
        remote: Arc<Remote>,
        lifecycle: Lifecycle,
    ) -> Arc<Self> {
        let (outgoing, (round, drain, removers)) = (transfer::Outgoing::serve(&context.net), Default::default());
        let this = Arc::new(Self { context, event_loop, remote, lifecycle, round, outgoing, drain, removers });
        Arc::clone(&this).keep_up();
        Arc::clone(&this).keep_draining();
        this
    }

    fn state(&self) -> State {
        self.context.ledger.borrow().clone()
    }

    /// The volumes of one of this operator's tenants.
    pub fn scope(&self, tenant: Option<TenantName>) -> VolumeScope {
        VolumeScope { scope: State::name_scope(Some(&self.context.home(tenant.clone()))), tenant }
    }

    /// Takes the right to change a volume that this site keeps or is to keep. Fails if a container or a move has it.
    pub async fn lock(&self, of: &VolumeScope, name: &str) -> Result<VolumeLock, ApiProblem> {
        if !is_kept_name(name) {
            return Err(ApiProblem::new(
                Kind::Invalid,
                "a volume's name has at most 63 letters, digits, `_`, `.` and `-`",
            ));
        }
        let lock = self.lifecycle.lock_volumes(of.scope, &[name.to_owned()]).await?;
        self.context.carry_kept_volumes(of.tenant.as_ref())?;
        let (state, id) = (self.state(), VolumeId::new(of.scope, name));
        if let Some(user) = state.volume_users(&id).next().filter(|_| !self.context.volume_store().has(&id)) {
            return Err(self.in_use(&state, name, user));
        }
        if let Some(kept) = state.kept_volume(&id, &self.context.me) {
            check_at_rest(&self.context, kept)?;
            place_arrival(&self.context, kept)?;
        }
        Ok(lock)
    }

    fn in_use(&self, state: &State, name: &str, user: godwit_protocol::ContainerId) -> ApiProblem {
        volume_names::refused(state, &self.context.me, name, VolumeObstacle::UsedBy(user))
            .remedy("remove that container first, which keeps its volumes")
    }

    /// Refuses to make a volume here whose data is elsewhere, or missing.
    pub fn check_new(&self, of: &VolumeScope, name: &str) -> Result<(), ApiProblem> {
        let (state, home, me) = (self.state(), self.context.home(of.tenant.clone()), &self.context.me);
        state.check_volume(me, Some(&home), None, name).map_err(|why| volume_names::refused(&state, me, name, why))?;
        let is_deleted = |kept: &&KeptVolume| self.context.volume_store().has_tombstone(&kept.entry.id);
        if self.context.entries_here(&state, Some(&home), name).iter().all(is_deleted) {
            Ok(())
        } else {
            Err(missing_files(name))
        }
    }

    /// Deletes a volume that this site keeps.
    pub async fn remove(&self, of: &VolumeScope, name: &str) -> Result<(), ApiProblem> {
        let _lock = self.lock(of, name).await?;
        // A disk that is too full for a tombstone has room after the deletion.
        let marked = self.set_tombstones(of, name);
        self.context.runtime.remove_volume(of.scope, name.to_owned()).await.map_err(engine)?;
        if self.state().kept_volume(&VolumeId::new(of.scope, name), &self.context.me).is_some() {
            self.removers.lock().extend(acting::current().map(|actor| ((of.scope, name.to_owned()), actor)));
        }
        marked.or_else(|_| self.set_tombstones(of, name))
    }

    fn set_tombstones(&self, of: &VolumeScope, name: &str) -> Result<(), ApiProblem> {
        let former = self.context.replaced_scopes(of.tenant.as_ref()).into_iter().filter(|(_, to)| *to == of.scope);
        let mut scopes = former.map(|(from, _)| from).chain([of.scope]).filter(|_| self.state().records_volumes());
        scopes
            .try_for_each(|scope| self.context.volume_store().set_tombstone(&VolumeId::new(scope, name)))
            .map_err(unsaved)
    }

    /// Frees the name of a volume at a site, which need not answer. That site sets the files aside.
    pub async fn give_up(
        self: Arc<Self>,
        tenant: Option<TenantName>,
        site: SiteId,
        name: String,
    ) -> Result<(), ApiProblem> {
        LeftVolumes::at(&self.context.config.data_dir, self.scope(tenant.clone()).scope, site).forget(&name);
        self.give_up_where(tenant, &name, |keeper| keeper == site).await?;
        self.settle().await;
        Ok(())
    }

    async fn give_up_where(
        &self,
        tenant: Option<TenantName>,
        name: &str,
        is_meant: impl Fn(SiteId) -> bool,
    ) -> Result<(), ApiProblem> {
        let state = self.state();
        for kept in state.volumes_kept_in(&state.volume_scopes(Some(&self.context.home(tenant.clone()))), Some(name)) {
            if kept.is_live() && is_meant(kept.entry.site) {
                self.event_loop.append(kept.step(VolumeStep::GiveUp(tenant.clone()))).await?;
            }
        }
        Ok(())
    }

    /// Makes a whole tree this site's volume, and gives up those of its name elsewhere. Returns the name under which this site keeps
    /// its former one.
    pub async fn install(
        self: &Arc<Self>,
        tenant: Option<TenantName>,
        name: &str,
        tree: &Path,
    ) -> Result<Option<String>, ApiProblem> {
        let of = &self.scope(tenant);
        let lock = self.lock(of, name).await?;
        let (state, store, id) = (self.state(), self.context.volume_store(), VolumeId::new(of.scope, name));
        if let Some(user) = state.volume_users(&id).next() {
            return Err(self.in_use(&state, name, user));
        }
        let former = store.make_room(&id).map_err(unsaved)?;
        move_tree(tree, &store.directory(&id)).await.map_err(|error| ApiProblem::failed(&error))?;
        drop(lock);
        // The new volume is declared first, so that its name is never free.
        self.settle().await;
        self.give_up_where(of.tenant.clone(), name, |keeper| keeper != self.context.me).await.map(|()| former)
    }
}
