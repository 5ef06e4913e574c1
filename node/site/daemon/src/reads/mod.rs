//! Answers the API's reads without the event loop, from the [`Snapshot`] that the loop has published last.
//!
//! Invariant: the loop publishes before it acknowledges a write or sends a notice, so a later read sees that change.
//! Invariant: no read waits for the loop, and the loop waits for no read.

mod endings;
mod failures;
mod handle;
mod health;
mod ledger;
mod overview;
mod search;
mod standing;
#[cfg(test)]
mod tests;
mod usage;
mod vehicles;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};

pub(super) use failures::Fault;
use godwit_api::error::ApiProblem;
use godwit_api::pending::Pending;
use godwit_api::view::{ContainerState, ContainerView, EndingView, StatusView};
use godwit_containers::migration::warm::WarmStore;
use godwit_daemon_core::backups::Backups;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::problem::stopping;
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::snapshot::{Publisher, Snapshot, Snapshots};
use godwit_daemon_core::states::States;
use godwit_daemon_routing::names::NameService;
use godwit_ledger::store::Archive;
use godwit_options::clock::now;
use godwit_protocol::ContainerId;
use godwit_protocol::operator::Realm;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use usage::UsageLog;
pub(super) use vehicles::Reception;

use super::membership::Governance;

/// Limits on concurrent reads from memory and from the block store. They are separate so that a long search never
/// delays `status`.
const FROM_MEMORY_MAX: usize = 4;
const FROM_STORE_MAX: usize = 2;

/// Maximum number of open overview streams.
const WATCHERS_MAX: usize = godwit_api::shares::DASHBOARDS.size;

/// The handles from which reads are answered. Clones share them.
#[derive(Clone)]
pub(super) struct Reads {
    pub snapshots: Snapshots,
    pub usage: UsageLog,
    /// The reader of blocks that are in a backup store.
    pub backups: Arc<OnceLock<Weak<Backups>>>,
    /// The block store. The reference is weak, so that the store closes when the site stops.
    archive: Weak<Archive>,
    parts: Arc<Parts>,
    from_memory: Arc<Semaphore>,
    from_store: Arc<Semaphore>,
    watchers: Arc<Semaphore>,
}

/// Thread-safe handles that reads use besides the snapshot.
pub(super) struct Parts {
    pub context: Arc<SiteContext>,
    /// The dashboard's address.
    pub url: Option<String>,
    pub remote: Arc<Remote>,
    pub governance: Arc<Governance>,
    pub warm: WarmStore,
    pub states: States,
    pub gateway: godwit_access::gateway::Gateway,
    pub names: NameService,
    pub lan_names: super::entry::lan_names::LanNames,
}

impl Reads {
    /// Creates the handles, and spawns a task that records resource usage until the publisher is dropped.
    pub fn start(publisher: &Publisher, parts: Parts) -> Self {
        let reads = Self {
            snapshots: publisher.subscribe(),
            usage: UsageLog::default(),
            backups: Arc::default(),
            archive: Arc::downgrade(&publisher.archive),
            parts: Arc::new(parts),
            from_memory: Arc::new(Semaphore::new(FROM_MEMORY_MAX)),
            from_store: Arc::new(Semaphore::new(FROM_STORE_MAX)),
            watchers: Arc::new(Semaphore::new(WATCHERS_MAX)),
        };
        tokio::spawn(reads.usage.clone().record(reads.snapshots.0.clone()));
        let (tables, notices) = (reads.parts.states.subscribe(), reads.parts.context.notices.clone());
        tokio::spawn(endings::announce(reads.snapshots.clone(), tables, notices));
        reads
    }

    /// The view of a container that was just deployed, whose owner may not have reported it yet.
    pub async fn deployed(&self, container: &ContainerId) -> Result<Option<ContainerView>, ApiProblem> {
        let (snapshot, states) = (self.snapshots.latest().await?, self.parts.states.table());
        let view = snapshot.state.container(container).map(|known| snapshot.container(container, known, &states));
        Ok(view.map(|view| {
            let state = if view.schedule.is_some() { ContainerState::Stopped } else { ContainerState::Running };
            ContainerView { state, exit_code: None, ending: None, ..view }
        }))
    }

    /// The view of a fleet, which the ledger need not have yet.
    pub async fn fleet(&self, fleet: &godwit_ledger::fleet::Fleet) -> Result<godwit_api::view::FleetView, ApiProblem> {
        Ok(self.snapshots.latest().await?.fleet(fleet, &self.parts.states.table()))
    }

    pub async fn ending(&self, container: &ContainerId) -> Result<Option<EndingView>, ApiProblem> {
        let (snapshot, states) = (self.snapshots.latest().await?, self.parts.states.table());
        Ok(snapshot.state.container(container).and_then(|known| snapshot.ending(container, known, &states)))
    }

    /// Answers with a view that is built from memory.
    fn view<T: Send + 'static>(
        &self,
        build: impl FnOnce(&Snapshot, &Parts) -> Result<T, ApiProblem> + Send + 'static,
    ) -> Pending<T> {
        let reads = self.clone();
        Pending::spawn(async move { reads.run(&reads.from_memory, build).await? })
    }

    /// Answers with a view that is built from the block store.
    fn stored<T: Send + 'static>(
        &self,
        build: impl FnOnce(ledger::Stored<'_>) -> Result<T, ApiProblem> + Send + 'static,
    ) -> Pending<T> {
        let (reads, archive) = (self.clone(), self.archive.clone());
        let build = move |snapshot: &Snapshot, _: &Parts| {
            let archive = archive.upgrade().ok_or_else(stopping)?;
            build(ledger::Stored { snapshot, archive: &archive })
        };
        Pending::spawn(async move { reads.run(&reads.from_store, build).await? })
    }

    /// Acquires a permit from `turns`, then runs `build` with the newest snapshot on the blocking pool.
    async fn run<T: Send + 'static>(
        &self,
        turns: &Arc<Semaphore>,
        build: impl FnOnce(&Snapshot, &Parts) -> T + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let turn = Arc::clone(turns).acquire_owned().await;
        let (snapshot, parts) = (self.snapshots.latest().await?, Arc::clone(&self.parts));
        let built = spawn_blocking(move || {
            let _turn = turn;
            build(&snapshot, &parts)
        });
        built.await.map_err(|error| ApiProblem::failed(&error))
    }
}

impl Parts {
    fn status(&self, snapshot: &Snapshot) -> StatusView {
        let (state, me) = (&snapshot.state, snapshot.me);
        let (member, reach, warm) = (state.member(&me), self.context.net.reach(), self.warm.usage());
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let archives = self.context.retention.others().into_iter().chain(snapshot.is_archive.then_some(me));
        StatusView {
            site: me,
            name: member.map(|member| member.name.to_string()).unwrap_or_default(),
            role: member.map(|member| member.role),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            newest_rules: Some(godwit_protocol::version::NEWEST_RULES),
            uptime_ms: now().since(self.context.started),
            mesh: state.mesh(),
            mesh_name: state.founding().name.to_string(),
            default_limits: self.context.config.default_limits(),
            rules: state.rules(),
            height: state.height().0,
            tip: state.tip(),
            state_root: state.root(),
            block_time: state.time(),
            members: count(state.member_count()),
            validators: count(state.validators().len()),
            peers: count(state.members().filter(|member| self.context.net.is_connected(&member.site)).count()),
            containers: count(state.container_count_of(&me)),
            open_offers: count(state.offer_count()),
            warm_copies: count(warm.copies),
            warm_bytes: warm.bytes.0,
            warm_budget_bytes: warm.budget.0,
            draining: snapshot.draining,
            abstains: snapshot.abstains,
            base: snapshot.base.0,
            archives: archives.map(|site| snapshot.history.site(&site)).collect::<BTreeSet<_>>().into_iter().collect(),
            address: self.context.config.net.address,
            operator: if let Realm::Operator(operator) = snapshot.realm { Some(operator) } else { None },
            dashboard: self.url.clone(),
            listening: self.context.net.listening().borrow().iter().map(ToString::to_string).collect(),
            reachable: reach.directly,
            neighbours: snapshot.observed.neighbours.as_deref().map(|sites| {
                let names: BTreeSet<_> = sites.iter().map(|site| snapshot.history.site(site)).collect();
                names.into_iter().collect()
            }),
            relays: reach.hidden_behind().iter().map(|relay| snapshot.history.site(relay)).collect(),
        }
    }
}
