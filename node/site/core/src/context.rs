//! The identity, settings and handles that all parts of a running site share, on any thread.

mod declaration;
mod guest_images;

use std::collections::BTreeMap;
use std::sync::Arc;

use ed25519_dalek::SigningKey;
use godwit_api::error::ApiProblem;
use godwit_api::request::Notice;
use godwit_api::resolve::{Candidate, one};
use godwit_config::Config;
use godwit_config::storage::json;
use godwit_config::storage::layout::{DRAINED, ENDED, ENGINE, RESTARTED, STARTED_ALONE, STOPPED, UNSETTLED};
use godwit_config::storage::markers::Markers;
use godwit_config::storage::operator::Credentials;
use godwit_containers::Range;
use godwit_containers::admission::Gate;
use godwit_containers::containers::merge_kept_volumes;
use godwit_containers::lazy::LazyRuntime;
use godwit_ledger::state::{KeptVolume, State};
use godwit_net::Endpoint;
use godwit_protocol::actor::Actor;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::hosting::Hosting;
use godwit_protocol::operator::{Home, Mandate, Realm, TenantName};
use godwit_protocol::record::trust::KeyReplacement;
use godwit_protocol::sleep::Phase;
use godwit_protocol::volume::VolumeId;
use godwit_protocol::{ContainerId, Hash, OperatorId, Signed, SiteId, Time, Verified};
pub use guest_images::{GuestImages, OwedProof};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::admission::{Admission, Inherited};
use super::disk::DiskKeeper;
use super::gossip::send_direct;
use super::mesh_clock::MeshClock;
use super::metrics::Metrics;
use super::volume_store::VolumeStore;
use crate::activity::{Activity, Claim, Claims, Hindrance, Request};
use crate::keeper::Keepers;

/// The site's shared identity, settings and handles. Reading them never waits for the event loop.
pub struct SiteContext {
    pub me: SiteId,
    pub key: SigningKey,
    pub operator: Credentials,
    pub config: Config,
    /// The address range of the mesh's containers.
    pub range: Range,
    /// The time at which this process started.
    pub started: Time,
    pub net: Endpoint,
    pub mesh_clock: MeshClock,
    /// The ledger's state after the last committed block, with this site's pending changes.
    pub ledger: watch::Receiver<State>,
    pub runtime: Arc<LazyRuntime>,
    pub gate: Gate,
    pub inherited: Inherited,
    pub guest_images: Arc<GuestImages>,
    /// The repairs and the patches of CRIU that this site has.
    pub terms: godwit_checkpoint::inventory::Terms,
    /// Changes whenever a member connects or disconnects.
    pub connections: watch::Sender<()>,
    /// The ids of the LANs that this site is on, and whether the other sites there have declared them too.
    pub lans: watch::Sender<(Vec<godwit_protocol::lan::LanId>, bool)>,
    pub notices: broadcast::Sender<Notice>,
    pub metrics: Metrics,
    pub keepers: Keepers,
    pub disk: Arc<DiskKeeper>,
    pub retention: Arc<godwit_space::retention::Retention>,
    pub drain: super::drain_book::DrainBook,
    pub claims: Claims,
    pub balancing: Arc<godwit_daemon_routing::balancing::Balancing>,
    /// Cancelled when the site stops.
    pub stopping: CancellationToken,
    /// The last failure of each container to sleep or wake by itself, with its remedy.
    pub sleep_troubles: Mutex<BTreeMap<ContainerId, (String, Option<String>)>>,
    /// The work that keeps each container awake beyond its `--sleep-after`.
    pub awake_because: Mutex<BTreeMap<ContainerId, String>>,
    /// For each local group, the mean time for which its latest replies have waited for a synced write to reach the standby.
    pub commit_waits: Mutex<BTreeMap<ContainerId, std::time::Duration>>,
    /// The stand-ins that run with too much access or with old values, by uid and reason. Only the cluster's keeper knows them.
    pub outdated_pods: Mutex<BTreeMap<(String, &'static str), godwit_api::view::Problem>>,
    pub waiting_revisions: super::waiting_revisions::WaitingRevisions,
}

impl SiteContext {
    pub fn sleepers(&self) -> &godwit_containers::containers::Sleepers {
        &self.runtime.sleepers
    }

    /// Whether the ledger or this site's files show an activity of a container. The claims show further ones.
    pub fn shows(&self, state: &State, id: &ContainerId, activity: Activity) -> bool {
        let open = || state.container(id).and_then(|known| known.open);
        let arrives = || open().and_then(|offer| state.offer(&offer)?.receiver()) == Some(self.me);
        match activity {
            Activity::Elsewhere => state.container(id).is_none_or(|known| known.owner != self.me),
            Activity::Handoff => open().is_some() && !arrives(),
            Activity::Arrival => arrives(),
            Activity::Update | Activity::Trial => state.trial(id).is_some(),
            Activity::FleetTurn => state.fleet_of(id).is_some_and(|its| its.turns.contains_key(&its.members[id].slot)),
            Activity::FallingAsleep => self.sleepers().phase(id) == Some(Phase::Falling),
            Activity::Asleep => self.sleepers().is_asleep(id),
            Activity::Waking => self.sleepers().phase(id) == Some(Phase::Waking),
            Activity::Deadline => self.drain.plan().is_some_and(|plan| plan.due_fallback().is_some()),
            Activity::Stopped => self.is_stopped(id),
            Activity::Reboot => self.has_rebooted() && !self.stopped().has(id),
            Activity::Revival => self.ended().has(id) && !self.stopped().has(id),
            // Only the event loop knows these.
            Activity::Ban
            | Activity::Startup
            | Activity::EarlyOffer
            | Activity::Frozen
            | Activity::Takeover
            | Activity::HandoffEnd
            | Activity::PendingChange => false,
            // These are always claims.
            Activity::Restore
            | Activity::StartFirst
            | Activity::Registration
            | Activity::Exec
            | Activity::FileCopy
            | Activity::FileWrite
            | Activity::Command
            | Activity::Paused
            | Activity::Upkeep => false,
        }
    }

    /// Whether a request would go, as far as that is known outside the event loop.
    pub fn allows(&self, container: &ContainerId, request: Request) -> bool {
        let state = self.ledger.borrow().clone();
        self.allows_at(&state, container, request)
    }

    pub fn allows_at(&self, state: &State, container: &ContainerId, request: Request) -> bool {
        let facts = |id: &ContainerId, activity| self.shows(state, id, activity);
        self.claims.check(&request.of(*container), &state.group_members(container), &facts).is_ok()
    }

    /// Claims a container after the event loop has ended.
    pub fn claim_at_exit(&self, container: ContainerId, request: Request) -> Result<Claim, Hindrance> {
        let state = self.ledger.borrow().clone();
        let facts = |id: &ContainerId, activity| self.shows(&state, id, activity);
        self.claims.grant(&request.of(container), &state.group_members(&container), &facts)
    }

    /// Whether a user, or the lack of disk space, keeps a container stopped.
    pub fn is_stopped(&self, container: &ContainerId) -> bool {
        self.stopped().has(container) || self.disk.has_stopped(container)
    }

    /// A member's name, or the beginning of its id.
    pub fn name_of(&self, site: &SiteId) -> String {
        self.ledger.borrow().member(site).map_or_else(|| site.short(), |member| member.name.to_string())
    }

    /// The operator's mandate for this site, as other sites verify it.
    pub fn mandate(&self) -> Option<Signed<Mandate>> {
        self.operator.mandate.clone().map(Verified::into_signed)
    }

    /// The operator who signed this site's mandate.
    pub fn own_operator(&self) -> Option<OperatorId> {
        self.operator.mandate.as_ref().map(|mandate| mandate.author)
    }

    /// This site as the home of a tenant's container or profile.
    pub fn home(&self, tenant: Option<TenantName>) -> Home {
        Home { site: self.me, mandate: self.mandate(), tenant }
    }

    /// Whether a home is of this site's operator, also while only one of the two sites has accepted a new operator key.
    pub fn has_operator_of(&self, home: &Home) -> bool {
        let (Some(own), Realm::Operator(its)) = (self.own_operator(), home.realm()) else {
            return home.site == self.me;
        };
        let state = self.ledger.borrow();
        let is_behind =
            || state.operator_of(&home.site) == Some(its) && self.operator.former_keys(own).any(|key| key == its);
        let is_ahead = || {
            let declared = state.declaration(&home.site).filter(|_| state.is_replaced(own));
            declared.is_some_and(|declared| KeyReplacement::follow(&declared.replaced, own) == its)
        };
        home.site == self.me || its == own || is_behind() || is_ahead()
    }

    /// Whether a member is of this site's operator. This site knows its own mandate before the ledger does.
    pub fn shares_operator_with(&self, state: &State, site: &SiteId) -> bool {
        match self.own_operator().filter(|_| state.records_operators()) {
            Some(own) => *site == self.me || state.operator_of(site) == Some(own),
            None => state.are_of_one_operator(&self.me, site),
        }
    }

    /// Moves the volumes that are kept for a tenant under replaced operator keys to their successors' scopes.
    pub fn carry_kept_volumes(&self, tenant: Option<&TenantName>) -> Result<(), ApiProblem> {
        let engine = self.config.data_dir.join(ENGINE);
        let merged =
            self.replaced_scopes(tenant).into_iter().try_for_each(|(from, to)| merge_kept_volumes(&engine, from, to));
        merged.map_err(|error| ApiProblem::failed(&error))
    }

    /// A tenant's scope under each replaced operator key, with the one under its successor. A site that has joined after a
    /// replacement knows of it from the ledger.
    pub fn replaced_scopes(&self, tenant: Option<&TenantName>) -> BTreeMap<Hash, Hash> {
        let (state, replaced) = (self.ledger.borrow().clone(), &self.operator.replaced);
        let scope = |key| State::operator_scope(key, tenant);
        let own = self.own_operator().filter(|key| !state.is_replaced(*key)).into_iter();
        let recorded =
            own.flat_map(|own| state.operator_scopes(own, tenant).into_iter().map(move |from| (from, scope(own))));
        let accepted = replaced.iter().map(|one| (scope(one.old), scope(KeyReplacement::follow(replaced, one.old))));
        recorded.chain(accepted).filter(|(from, to)| from != to).collect()
    }

    /// The scope in which this site keeps a home's volumes.
    pub fn kept_scope(&self, home: Option<&Home>) -> Hash {
        let scope = State::name_scope(home);
        self.replaced_scopes(home.and_then(|home| home.tenant.as_ref())).remove(&scope).unwrap_or(scope)
    }

    /// This site's entries in the ledger for a home's volume.
    pub fn entries_here<'a>(&self, state: &'a State, home: Option<&Home>, name: &str) -> Vec<&'a KeptVolume> {
        let scopes = state.volume_scopes(home).into_iter();
        scopes.filter_map(|scope| state.kept_volume(&VolumeId::new(scope, name), &self.me)).collect()
    }

    pub fn volume_store(&self) -> VolumeStore {
        VolumeStore(self.config.data_dir.join(ENGINE))
    }

    /// This site's admission, by the last committed block.
    pub fn admission(&self) -> Admission {
        let state = self.ledger.borrow().clone();
        self.admission_at(&state)
    }

    pub fn admission_at(&self, state: &State) -> Admission {
        let (sources, hosting, gate) = (self.config.restore_from.clone(), self.hosting(state), self.gate.clone());
        let (operator, inherited) = (self.own_operator(), self.inherited.clone());
        Admission { me: self.me, operator, sources, hosting, gate, inherited, state: state.clone() }
    }

    /// This site's policy towards other operators. In a ledger that records no operators, no site counts as another's.
    pub fn hosting(&self, state: &State) -> Hosting {
        let (config, mut hosting) = (&self.config, Hosting::default());
        hosting.has_operators = state.has_operators();
        let own = self.own_operator().filter(|_| state.records_operators());
        hosting.operator = hosting.operator_of(self.me, own);
        hosting.is_by_agreement = state.records_operators();
        hosting.obeyed.clone_from(&config.operators);
        hosting.partners = own.map(|own| state.partners(own).to_vec()).unwrap_or_default();
        hosting.verification = config.verification;
        hosting.can_verify = self.terms.has_machine_patches();
        hosting.ceiling = config.admission.guest_ceiling;
        hosting
    }

    pub fn send(&self, to: SiteId, message: DirectMessage) {
        send_direct(&self.net, to, message);
    }

    /// Logs a problem, and sends it with its remedy to the API's event stream.
    pub fn alert(&self, problem: String, remedy: String) {
        warn!("{problem}");
        drop(self.notices.send(Notice::Alert { problem, remedy: Some(remedy) }));
    }

    /// Who has begun this site's drain.
    pub fn drainer(&self) -> Option<Actor> {
        json::read(&self.config.data_dir.join(DRAINED)).ok().flatten()
    }

    /// Whether a reboot was detected, and the containers that it stopped are not marked yet.
    pub fn has_rebooted(&self) -> bool {
        self.config.data_dir.join(RESTARTED).exists()
    }

    /// Markers of the containers that an operator has stopped, which stay stopped after a reboot.
    pub fn stopped(&self) -> Markers {
        Markers(self.config.data_dir.join(STOPPED))
    }

    /// Markers of the containers that a reboot has stopped, and that are still to be restarted.
    pub fn ended(&self) -> Markers {
        Markers(self.config.data_dir.join(ENDED))
    }

    /// Markers of the containers that were started without a quorum, until one has confirmed that they are this site's.
    pub fn started_alone(&self) -> Markers {
        Markers(self.config.data_dir.join(STARTED_ALONE))
    }

    /// Markers of the containers whose deployment or removal is unfinished.
    pub fn unsettled(&self) -> Markers {
        Markers(self.config.data_dir.join(UNSETTLED))
    }

    pub fn site_named(&self, name: &str) -> Result<SiteId, ApiProblem> {
        let state = self.ledger.borrow();
        let sites: Vec<_> =
            state.members().map(|member| Candidate { id: member.site, name: member.name.to_string() }).collect();
        one("site", name, &sites)
    }

    pub fn progress(&self, subject: &str, task: String, done: u64, total: u64) {
        drop(self.notices.send(Notice::Progress { subject: subject.to_owned(), task, done, total }));
    }
}
