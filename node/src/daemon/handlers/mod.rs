//! Answers what the API asks. What takes long is done in a task of its own, which comes back to the loop by an [`Order`].

mod health;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use godwit_deadline::scaled;
use godwit_ledger::block::{Committed, Height};
use godwit_ledger::record::record_id;
use godwit_ledger::state::{Auction, Container, Phase};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::capacity::{Capacity, Share};
use godwit_protocol::container::{Kind as ContainerKind, Mode, Profile};
use godwit_protocol::record::abort::ReclaimApproval;
use godwit_protocol::record::membership::{Proposal, Role};
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::site::{self, Wish};
use godwit_protocol::{
    Address, Bytes, ContainerId, Message, MilliCpu, OfferId, RecordId, Signable, Signed, SiteId, Verified,
};
use tokio::sync::{mpsc, oneshot};
use tracing::warn;

use super::host::{Fatal, Fate, Host, Order, now};
use super::lifecycle::address;
use super::lifecycle::reconcile::Unsettled;
use super::{DRAINED, history};
use crate::api::error::{Fault, Kind};
use crate::api::request::{Ask, LOG_LINES_MAX, Reply};
use crate::api::view::{
    BlockView, CapacityView, ContainerState, ContainerView, Deploy, ImageView, LoadImage, LogItem, LogLine,
    MembersView, RecordView, ShareView, SiteView, StatusView, Stream, Transport, UsageView,
};
use crate::runtime::{self, Cause, LogStream, Runtime, State};

/// What answering needs besides the host's own state.
pub struct Desk {
    pub(in crate::daemon) runtime: Arc<dyn Runtime>,
    pub(in crate::daemon) orders: mpsc::UnboundedSender<Order>,
    pub(in crate::daemon) config: Arc<crate::config::Config>,
    /// Of the mesh's containers.
    pub(in crate::daemon) range: runtime::Range,
}

/// Blocks in one answer.
const BLOCKS_MAX: u16 = 256;

/// Whoever asks waits for ten seconds. An engine that hangs is not worth them: the ledger knows most of the answer.
const ENGINE_WAIT: Duration = Duration::from_secs(7);

pub(in crate::daemon) const UNAWARE_REMEDY: &str =
    "wait a moment; if this stays, look at the other sites and the network between them";

/// The default name of a container is the last part of its image's reference.
fn default_name(image: &str) -> Text<63> {
    let base = image.rsplit('/').next().unwrap_or(image);
    Text::clipped(base.split(['@', ':']).next().unwrap_or(base))
}

impl Host {
    pub(in crate::daemon) fn asked(&mut self, ask: Ask) -> Result<(), Fatal> {
        match ask {
            Ask::Status(reply) => reply.send(Ok(self.status())),
            Ask::Health(reply) => self.health(reply),
            Ask::Sites(reply) => reply.send(Ok(self.sites())),
            Ask::Members(reply) => reply.send(Ok(self.members())),
            Ask::Approve(proposal, reply) => reply.send(self.approve(*proposal)),
            Ask::ApproveReclaim(consent, reply) => reply.send(self.approve_reclaim(consent)),
            Ask::Submit(message, reply) => self.submit(*message, reply)?,
            Ask::Containers(reply) => self.containers(reply),
            Ask::LoadImage(load, reply) => self.load_image(*load, reply),
            Ask::Deploy(deploy, reply) => self.deploy(*deploy, reply),
            Ask::Start(container, reply) => self.start(container, reply),
            Ask::Stop(container, reply) => self.halt(container, reply),
            Ask::Remove { container, force, reply } => self.remove(container, force, reply),
            Ask::Logs { container, tail, follow, reply } => self.logs(container, tail, follow, reply),
            Ask::Migrate { container, prefer, reply } => self.migrate(container, prefer, reply)?,
            Ask::Drain { on, reply } => self.drained(on, reply)?,
            Ask::Offers(reply) => reply.send(Ok(self.history.offers())),
            Ask::Timeline(offer, reply) => reply.send(self.timeline(&offer)),
            Ask::Log { from, most, reply } => reply.send(self.log(from, most)),
            Ask::Raw { from, most, reply } => reply.send(self.ledger.raw(from, most).map_err(|e| Fault::failed(&e))),
            Ask::Find(beginning, reply) => reply.send(self.ledger.find(&beginning).map_err(|e| Fault::failed(&e))),
            Ask::Prove(record, reply) => reply.send(self.prove(&record)),
        }
        Ok(())
    }

    fn status(&self) -> StatusView {
        let reach = self.net.reach();
        let state = self.ledger.state();
        let me = state.member(&self.me);
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        StatusView {
            site: self.me,
            name: me.map(|member| member.name.to_string()).unwrap_or_default(),
            role: me.map(|member| member.role),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            uptime_ms: now().since(self.started),
            mesh: state.mesh(),
            mesh_name: state.founding().name.to_string(),
            height: state.height().0,
            tip: state.tip(),
            state_root: state.root(),
            block_time: state.time(),
            members: count(state.members().count()),
            validators: count(state.validators().len()),
            peers: count(state.members().filter(|member| self.net.is_connected(&member.site)).count()),
            containers: count(state.containers().filter(|(_, known)| known.owner == self.me).count()),
            open_offers: count(state.offers().count()),
            draining: self.site.is_draining(),
            abstains: self.ledger.abstains(),
            base: self.ledger.base().0,
            address: self.asks.config.net.address,
            listening: self.net.listening().borrow().iter().map(ToString::to_string).collect(),
            reachable: reach.directly,
            relays: reach.hidden_behind().iter().map(|relay| self.history.site(relay)).collect(),
        }
    }

    fn sites(&self) -> Vec<SiteView> {
        let now = now();
        let heard: BTreeMap<SiteId, &Capacity> = self.site.heard(now).map(|(site, has)| (*site, has)).collect();
        let own = self.site.capacity(now);
        let state = self.ledger.state();
        let owned = |site: &SiteId| {
            u32::try_from(state.containers().filter(|(_, known)| known.owner == *site).count()).unwrap_or(u32::MAX)
        };
        state
            .members()
            .map(|member| {
                let local = member.site == self.me;
                let capacity = if local { own.as_ref() } else { heard.get(&member.site).copied() };
                SiteView {
                    site: member.site,
                    name: member.name.to_string(),
                    role: member.role,
                    local,
                    connected: local || self.net.is_connected(&member.site),
                    relay: self.net.relay_of(&member.site).map(|relay| self.history.site(&relay)),
                    containers: owned(&member.site),
                    route: self.routes.to(&member.site).filter(|_| !local),
                    height: if local { Some(state.height().0) } else { capacity.map(|has| has.height.0) },
                    capacity: capacity.map(|has| CapacityView {
                        age_ms: now.since(has.at),
                        stale: false,
                        address: has.address,
                        network: has.network.to_string(),
                        cpu_m: share(&has.cpu, |cpu: MilliCpu| cpu.0.into()),
                        memory_bytes: share(&has.memory, |memory: Bytes| memory.0),
                        gpu: share(&has.gpu, u64::from),
                        accepting: has.accepting,
                    }),
                }
            })
            .collect()
    }

    fn members(&self) -> MembersView {
        let state = self.ledger.state();
        let needed = state.validators().len() * 2 / 3 + 1;
        MembersView {
            epoch: state.membership_epoch(),
            approvals_needed: u32::try_from(needed).unwrap_or(u32::MAX),
            members: state.members().cloned().collect(),
            suspended: state.members().map(|member| member.site).filter(|site| state.is_suspended(site)).collect(),
        }
    }

    fn approve(&self, proposal: Proposal) -> Result<Signed<Proposal>, Fault> {
        let state = self.ledger.state();
        if proposal.epoch != state.membership_epoch() {
            let epoch = state.membership_epoch();
            return Err(Fault::new(Kind::Conflict, format!("the membership is at epoch {epoch}"))
                .remedy("make the proposal for that epoch"));
        }
        state
            .check_change(&proposal.change)
            .map_err(|refusal| Fault::new(Kind::Conflict, format!("the ledger would refuse it: {refusal}")))?;
        self.sign_as_validator(proposal)
    }

    fn approve_reclaim(&self, consent: ReclaimApproval) -> Result<Signed<ReclaimApproval>, Fault> {
        let state = self.ledger.state();
        let taken = state.offer(&consent.offer).filter(|auction| auction.phase == Phase::Received);
        let epoch = taken.and_then(|auction| state.container(&auction.body.container)).map(|known| known.epoch);
        if epoch != Some(consent.epoch) {
            return Err(Fault::new(
                Kind::Conflict,
                "this offer leaves no container with a site that has yet to say that it runs",
            )
            .remedy("`godwit offers` shows where it stands"));
        }
        self.sign_as_validator(consent)
    }

    fn sign_as_validator<T: Signable<Author = SiteId>>(&self, word: T) -> Result<Signed<T>, Fault> {
        let state = self.ledger.state();
        if !state.validators().contains(&self.me) {
            return Err(Fault::new(Kind::Conflict, "this site is not a validator: its approval counts for nothing"));
        }
        Signed::sign(&state.mesh(), &self.key, word).map(Verified::into_signed).map_err(|error| Fault::failed(&error))
    }

    fn submit(&mut self, message: Message, reply: Reply<RecordId>) -> Result<(), Fatal> {
        let id = self.append(message)?;
        let (fate, told) = oneshot::channel();
        self.waiting.insert(id, fate);
        tokio::spawn(async move { reply.send(settled(told.await).map(|()| id)) });
        Ok(())
    }

    /// One container as people see it.
    fn container(&self, id: &ContainerId, known: &Container, seen: Seen) -> ContainerView {
        let local = known.owner == self.me;
        let register = &known.register;
        let is_frozen = self.site.is_frozen(id);
        let state = if is_frozen { ContainerState::Frozen } else { seen.state(known.open.is_some()) };
        ContainerView {
            container: *id,
            name: register.name.to_string(),
            image: register.image.reference.to_string(),
            image_id: register.image.id,
            owner: known.owner,
            owner_name: self.history.site(&known.owner),
            local,
            epoch: known.epoch,
            state,
            address: register.address,
            address_v6: Some(self.asks.range.six(register.address.0)),
            kind: register.profile.kind,
            mode: register.profile.mode,
            cpu_m: register.profile.cpu,
            memory_bytes: register.profile.memory,
            gpu: register.profile.gpu,
            max_delay_ms: register.profile.max_delay_ms,
            max_downtime_ms: register.profile.max_downtime_ms,
            max_dependency_ms: register.profile.max_dependency_ms,
            usage: self
                .load
                .containers
                .get(id)
                .filter(|_| local)
                .map(|used| UsageView { cpu_m: used.cpu, memory_bytes: used.memory }),
            clients: register.clients.to_vec(),
            offer: known.open,
        }
    }

    /// Asks the engine, then the loop again: the ledger may have moved on meanwhile.
    fn containers(&self, reply: Reply<Vec<ContainerView>>) {
        let (states, orders) = (self.states(), self.asks.orders.clone());
        tokio::spawn(async move { drop(orders.send(Order::List(states.await, reply))) });
    }

    /// What has become of the containers here by their engine; nothing if it does not answer. Absent are those that it
    /// lacks though they were at rest here before it was asked: what comes meanwhile is not.
    pub(in crate::daemon) fn states(&self) -> impl Future<Output = BTreeMap<ContainerId, State>> + use<> {
        let runtime = Arc::clone(&self.asks.runtime);
        let is_at_rest = |id: &ContainerId| self.is_aware().and_then(|()| self.is_ours_and_at_rest(id)).is_ok();
        let at_rest = self.ledger.state().containers().map(|(id, _)| *id).filter(is_at_rest);
        let mut states: BTreeMap<ContainerId, State> = at_rest.map(|id| (id, State::Absent)).collect();
        async move {
            let Some(Ok(found)) = in_time(async move { runtime.list().await }).await else { return BTreeMap::new() };
            states.extend(found.into_iter().map(|found| (found.spec.deploy.container, found.state)));
            states
        }
    }

    pub(in crate::daemon) fn list(&self, states: &BTreeMap<ContainerId, State>) -> Vec<ContainerView> {
        let heard: BTreeSet<&SiteId> = self.site.heard(now()).map(|(site, _)| site).collect();
        let seen = |id: &ContainerId, owner: &SiteId| {
            if *owner == self.me {
                Seen::Here(states.get(id).copied())
            } else if heard.contains(owner) {
                Seen::Elsewhere
            } else {
                Seen::Nowhere
            }
        };
        let containers = self.ledger.state().containers();
        containers.map(|(id, known)| self.container(id, known, seen(id, &known.owner))).collect()
    }

    fn load_image(&self, load: LoadImage, reply: Reply<ImageView>) {
        let runtime = Arc::clone(&self.asks.runtime);
        tokio::spawn(async move {
            let loaded = runtime.add_image(load.archive, load.name.map(|name| name.to_string())).await;
            reply.send(loaded.map(|(image, names)| ImageView { image, names }).map_err(engine));
        });
    }

    fn deploy(&self, deploy: Deploy, mut reply: Reply<ContainerView>) {
        if let Err(fault) = self.is_aware() {
            return reply.send(Err(fault));
        }
        let state = self.ledger.state();
        if state.member(&self.me).is_none_or(|member| member.role == Role::Observer) {
            return reply.send(Err(Fault::new(Kind::Conflict, "this site is an observer: it runs no containers")));
        }
        if self.site.is_draining() {
            let fault = Fault::new(Kind::Conflict, "this site is being drained");
            return reply.send(Err(fault.remedy("`godwit drain --off`, or deploy at another site")));
        }
        let container = ContainerId(rand::random());
        let taken: BTreeSet<Address> = state.containers().map(|(_, known)| known.register.address).collect();
        let Some(address) = address::free(state.founding(), &taken, &container) else {
            let fault = Fault::new(Kind::Conflict, "all addresses of the mesh's range are taken");
            return reply.send(Err(fault.remedy("remove containers that are no longer needed")));
        };
        let name = deploy.name.clone().unwrap_or_else(|| default_name(deploy.image.as_str()));
        let (runtime, orders) = (Arc::clone(&self.asks.runtime), self.asks.orders.clone());
        let unsettled = self.unsettled();
        tokio::spawn(async move {
            let brought = bring_up(runtime.as_ref(), &orders, container, name, address, deploy, &mut reply);
            let brought = unsettled.carry_out(container, brought).await;
            match brought {
                Ok(()) => drop(orders.send(Order::Show(container, reply))),
                Err(fault) => reply.send(Err(fault)),
            }
        });
    }

    pub(in crate::daemon) fn show(&self, container: &ContainerId) -> Result<ContainerView, Fault> {
        let known = self.ledger.state().container(container);
        let seen = Seen::Here(Some(State::Running));
        known.map(|known| self.container(container, known, seen)).ok_or_else(|| unknown(container))
    }

    fn start(&mut self, container: ContainerId, reply: Reply<()>) {
        if let Err(fault) = self.is_aware().and_then(|()| self.is_ours_and_at_rest(&container)) {
            return reply.send(Err(fault));
        }
        self.stopped().clear(&container);
        self.ended().clear(&container);
        let runtime = Arc::clone(&self.asks.runtime);
        self.tasks.start_other(container, async move { reply.send(runtime.start(container).await.map_err(engine)) });
    }

    /// In its turn: a handoff that began meanwhile would have it run on elsewhere. One that was taken over is stopped
    /// at once: its turn would come when it has all of its memory, which may be never. Its handoff ends with that, and
    /// its source forgets it. So one that has ended for want of memory is left alone while it can go on there.
    fn halt(&mut self, container: ContainerId, reply: Reply<()>) {
        let state = self.ledger.state();
        let open = state.container(&container).and_then(|known| state.offer(&known.open?));
        let source = open.filter(|auction| auction.receiver() == Some(self.me)).map(|auction| auction.source);
        let arrives = source.is_some();
        if !arrives && let Err(fault) = self.is_ours_and_at_rest(&container) {
            return reply.send(Err(fault));
        }
        let has_source = source.is_some_and(|source| !self.is_away(&source));
        if let Err(error) = self.stopped().set(&container) {
            warn!(%container, %error, "a restart of the machine will start it again");
        }
        let (runtime, marks) = (Arc::clone(&self.asks.runtime), self.stopped());
        let stop = async move {
            if has_source && matches!(runtime.state(container).await, Ok(State::Ended { .. })) {
                let fault = Fault::new(Kind::Conflict, "it has ended, and its source has it as it was when it left");
                return reply.send(Err(fault.remedy("`godwit health` says how to have it run there again")));
            }
            let stopped = runtime.stop(container).await;
            if stopped.as_ref().is_err_and(|error| !error.cause.is_unclear()) {
                // It runs on, and is to do so after a restart of the machine, too.
                marks.clear(&container);
            }
            reply.send(stopped.map_err(engine));
        };
        if arrives {
            tokio::spawn(stop);
        } else {
            self.tasks.start_other(container, stop);
        }
    }

    fn remove(&self, container: ContainerId, force: bool, reply: Reply<()>) {
        if let Err(fault) = self.is_aware().and_then(|()| self.is_ours_and_at_rest(&container)) {
            return reply.send(Err(fault));
        }
        let (runtime, orders) = (Arc::clone(&self.asks.runtime), self.asks.orders.clone());
        let unsettled = self.unsettled();
        tokio::spawn(async move {
            reply.send(take_down(runtime.as_ref(), &orders, unsettled, container, force).await);
        });
    }

    fn logs(&self, container: ContainerId, tail: Option<u32>, follow: bool, reply: Reply<mpsc::Receiver<LogItem>>) {
        if !self.owns(&container) {
            return reply.send(Err(self.elsewhere(&container)));
        }
        let runtime = Arc::clone(&self.asks.runtime);
        tokio::spawn(async move {
            let output = match runtime.logs(container, runtime::Logs { follow, tail }).await {
                Ok(output) => output,
                Err(error) => return reply.send(Err(engine(error))),
            };
            let (lines, receiver) = mpsc::channel(LOG_LINES_MAX);
            reply.send(Ok(receiver));
            pass_on(output, lines).await;
        });
    }

    fn migrate(&mut self, container: ContainerId, prefer: Option<SiteId>, reply: Reply<OfferId>) -> Result<(), Fatal> {
        if let Err(fault) = self.is_aware().and_then(|()| self.is_ours_and_at_rest(&container)) {
            reply.send(Err(fault));
            return Ok(());
        }
        if !self.ledger.state().is_eligible(&self.me) {
            reply.send(Err(Fault::new(Kind::Conflict, "this site may offer nothing: see its role in `godwit status`")));
            return Ok(());
        }
        if !self.site.is_movable(&container) {
            let why = if self.site.has_criu() {
                "what it keeps in its GPUs cannot be taken from them on this machine"
            } else {
                "this site cannot checkpoint a stateful container: its CRIU is missing, too old, or fails on this kernel"
            };
            let remedy = "`godwit doctor` says what is missing; restart godwit once that is fixed";
            reply.send(Err(Fault::new(Kind::Conflict, why).remedy(remedy)));
            return Ok(());
        }
        let effects = self.site.step(now(), site::Input::Operator(Wish::Migrate { container, prefer }));
        match self.obey(effects)?.first() {
            Some(offer) => {
                let offer = *offer;
                let (fate, told) = oneshot::channel();
                self.waiting.insert(RecordId(offer.0), fate);
                tokio::spawn(async move { reply.send(settled(told.await).map(|()| offer)) });
            }
            None => {
                let fault = Fault::new(Kind::Conflict, "an offer for it is about to be committed already");
                reply.send(Err(fault.remedy("watch it with `godwit offers`")));
            }
        }
        Ok(())
    }

    fn drained(&mut self, on: bool, reply: Reply<Vec<ContainerId>>) -> Result<(), Fatal> {
        if let Err(error) = self.remember_drain(on) {
            reply.send(Err(Fault::failed(&error).remedy("free or mend the disk of the data folder, and ask again")));
            return Ok(());
        }
        let effects = self.site.step(now(), site::Input::Operator(Wish::Drain(on)));
        self.obey(effects)?;
        // The wish holds, but a site that may have missed what was decided does not know what it has.
        let left = if on { self.is_aware().map(|()| still_at(&self.me, self.ledger.state())) } else { Ok(Vec::new()) };
        reply.send(left);
        Ok(())
    }

    fn remember_drain(&self, on: bool) -> std::io::Result<()> {
        let folder = &self.asks.config.data_dir;
        let mark = folder.join(DRAINED);
        match if on { File::create(mark).map(drop) } else { std::fs::remove_file(mark) } {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        File::open(folder)?.sync_all()
    }

    fn timeline(&self, offer: &OfferId) -> Result<crate::api::view::TimelineView, Fault> {
        self.history.timeline(offer).ok_or_else(|| {
            Fault::new(Kind::NotFound, format!("offer {offer} is not among those remembered"))
                .remedy("`godwit offers` lists them; older ones are in `godwit log`")
        })
    }

    fn log(&self, from: Height, most: u16) -> Result<Vec<BlockView>, Fault> {
        let blocks = self.ledger.blocks(from, most.min(BLOCKS_MAX)).map_err(|error| Fault::failed(&error))?;
        Ok(blocks.into_iter().map(|committed| self.block(&committed)).collect())
    }

    fn prove(&self, record: &RecordId) -> Result<Vec<u8>, Fault> {
        let bundle = self.ledger.prove(record).map_err(|error| Fault::failed(&error))?;
        let bundle = bundle.ok_or_else(|| {
            Fault::new(Kind::NotFound, format!("record {record} is not in the ledger"))
                .remedy("`godwit log` lists them")
        })?;
        bundle.to_bytes().map_err(|error| Fault::failed(&error))
    }

    fn block(&self, committed: &Committed) -> BlockView {
        let header = &committed.block.header;
        let records = committed
            .block
            .records
            .iter()
            .filter_map(|record| {
                let message = &record.body.message;
                Some(RecordView {
                    record: record_id(&header.mesh, record).ok()?,
                    author: record.author,
                    author_name: self.history.site(&record.author),
                    kind: message.name().to_owned(),
                    summary: history::summary(message, &self.history),
                    message: message.clone(),
                })
            })
            .collect();
        BlockView {
            height: header.height.0,
            time: header.time,
            hash: header.hash(),
            parent: header.parent,
            state_root: header.state,
            proposer: header.proposer,
            proposer_name: self.history.site(&header.proposer),
            round: committed.certificate.round,
            signers: u32::try_from(committed.certificate.signatures.len()).unwrap_or(u32::MAX),
            records,
        }
    }

    pub(in crate::daemon) fn is_ours_and_at_rest(&self, container: &ContainerId) -> Result<(), Fault> {
        if !self.owns(container) {
            return Err(self.elsewhere(container));
        }
        match self.ledger.state().container(container).and_then(|known| known.open) {
            Some(offer) => Err(Fault::new(Kind::Conflict, format!("it is on its way: offer {}", offer.short()))
                .remedy(format!("wait for it: `godwit timeline {}`, or see `godwit health`", offer.short()))),
            None if self.site.is_frozen(container) => {
                Err(Fault::new(Kind::Conflict, "it is frozen: a handoff of it has just come to nothing")
                    .remedy("ask again when it runs: `godwit ps`"))
            }
            None => Ok(()),
        }
    }

    /// Whether this site knows what was decided: whose a container is, and what is frozen.
    fn is_aware(&self) -> Result<(), Fault> {
        if self.site.is_awake() {
            return Ok(());
        }
        Err(Fault::new(Kind::Unavailable, super::replica::UNAWARE).remedy(UNAWARE_REMEDY))
    }

    fn elsewhere(&self, container: &ContainerId) -> Fault {
        match self.ledger.state().container(container) {
            Some(known) => {
                let owner = self.history.site(&known.owner);
                Fault::new(Kind::Conflict, format!("the container is at {owner}")).remedy("ask that site")
            }
            None => unknown(container),
        }
    }
}

/// What is known of a container beside the ledger.
#[derive(Clone, Copy, Debug)]
enum Seen {
    /// It is here; by the engine, if that answers.
    Here(Option<State>),
    /// At a site that is heard.
    Elsewhere,
    /// At one that is not.
    Nowhere,
}

impl Seen {
    /// Where it stands, if it does not stand still here in a handoff.
    fn state(self, is_offered: bool) -> ContainerState {
        match self {
            Self::Here(Some(State::Ended { .. })) => ContainerState::Stopped,
            Self::Here(Some(State::Absent | State::Prepared)) if !is_offered => ContainerState::Failed,
            Self::Nowhere => ContainerState::Unknown,
            _ if is_offered => ContainerState::Moving,
            Self::Here(None) => ContainerState::Unknown,
            _ => ContainerState::Running,
        }
    }
}

/// What the engine answers, unless it takes too long. It is not broken off then: it may be connecting, for all who ask.
pub(in crate::daemon) async fn in_time<T: Send + 'static>(
    question: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    tokio::time::timeout(scaled(ENGINE_WAIT), tokio::spawn(question)).await.ok()?.ok()
}

/// Passes on what a container writes, until its reader has gone: it may write nothing for days.
///
/// Engines keep a line in parts if it is long, or was begun at another site.
async fn pass_on(mut output: LogStream, lines: mpsc::Sender<LogItem>) {
    /// Bytes after which a line is passed on though it has not ended.
    const LINE_MAX: usize = 64 << 10;
    let send = async |stream, bytes: Vec<u8>| {
        let line = String::from_utf8_lossy(&bytes).trim_end_matches(['\n', '\r']).to_owned();
        // That its reader has gone is seen below.
        let _ = lines.send(LogItem::Line(LogLine { stream, line })).await;
    };
    let mut begun = [Stream::Stdout, Stream::Stderr].map(|stream| (stream, Vec::new()));
    let failure = loop {
        let part = tokio::select! {
            () = lines.closed() => return,
            part = output.next() => part,
        };
        let part = match part {
            Some(Ok(part)) => part,
            Some(Err(error)) => break Some(error),
            None => break None,
        };
        let (stream, line) = &mut begun[usize::from(part.stderr)];
        line.extend(part.bytes);
        if line.ends_with(b"\n") || line.len() >= LINE_MAX {
            send(*stream, std::mem::take(line)).await;
        }
    };
    for (stream, line) in begun {
        if !line.is_empty() {
            send(stream, line).await;
        }
    }
    if let Some(error) = failure {
        let _ = lines.send(LogItem::Cut(engine(error))).await;
    }
}

/// Containers that a site owns, those that have left it and still lack memory, which is there alone, and those that
/// come to it, or may: it has bid.
fn still_at(site: &SiteId, ledger: &godwit_ledger::state::State) -> Vec<ContainerId> {
    let owned = ledger.containers().filter(|(_, known)| known.owner == *site).map(|(id, _)| *id);
    let may_win = |auction: &Auction| auction.award.is_none() && auction.bids.iter().any(|(bidder, _)| bidder == site);
    let moving = ledger.offers().filter(|(_, auction)| auction.is_party(site) || may_win(auction));
    let left: BTreeSet<ContainerId> = owned.chain(moving.map(|(_, auction)| auction.body.container)).collect();
    left.into_iter().collect()
}

fn share<T: Copy>(share: &Share<T>, number: impl Fn(T) -> u64) -> ShareView {
    ShareView { total: number(share.total), used: number(share.used), reserved: number(share.reserved) }
}

fn unknown(container: &ContainerId) -> Fault {
    Fault::new(Kind::NotFound, format!("the mesh knows no container {container}")).remedy("`godwit ps` lists them")
}

fn engine(error: runtime::Error) -> Fault {
    let mut fault = Fault::failed(&error);
    if matches!(error.cause, Cause::StillRunning | Cause::NotRunning | Cause::Frozen) {
        fault.kind = Kind::Conflict;
    }
    let remedy = match error.cause {
        Cause::NotRunning => Some("it may be on its way here: ask again in a moment, or see `godwit health`"),
        ref cause => cause.remedy(),
    };
    match remedy {
        Some(remedy) => fault.remedy(remedy),
        None => fault,
    }
}

fn settled(fate: Result<Fate, oneshot::error::RecvError>) -> Result<(), Fault> {
    match fate {
        Ok(Fate::Committed) => Ok(()),
        Ok(Fate::Refused(why)) => Err(Fault::new(Kind::Conflict, format!("the ledger refuses it: {why}"))),
        Ok(Fate::Expired) => Err(Fault::new(Kind::Unavailable, "the ledger did not commit it in time")
            .remedy("more than two thirds of the validators must be up and connected: `godwit sites`")),
        Err(_) => Err(Fault::new(Kind::Unavailable, "the site is stopping")),
    }
}

/// Says something in the ledger and waits for what becomes of it.
async fn append(orders: &mpsc::UnboundedSender<Order>, message: Message) -> Result<(), Fault> {
    let (fate, told) = oneshot::channel();
    drop(orders.send(Order::Append(Box::new(message), fate)));
    settled(told.await)
}

/// Creates and starts the container, then registers it; undone if the mesh refuses it, or nobody waits for it any more.
async fn bring_up(
    runtime: &dyn Runtime,
    orders: &mpsc::UnboundedSender<Order>,
    container: ContainerId,
    name: Text<63>,
    address: Address,
    deploy: Deploy,
    reply: &mut Reply<ContainerView>,
) -> Result<(), Fault> {
    let stateful = deploy.kind == ContainerKind::Stateful;
    let wanted = runtime::Deploy {
        container,
        name: name.to_string(),
        image: deploy.image.to_string(),
        command: deploy.command.iter().map(ToString::to_string).collect(),
        env: deploy.env.iter().map(ToString::to_string).collect(),
        ports: deploy
            .ports
            .iter()
            .map(|port| runtime::Port {
                site: port.host,
                container: port.container,
                protocol: match port.protocol {
                    Transport::Tcp => runtime::Protocol::Tcp,
                    Transport::Udp => runtime::Protocol::Udp,
                },
            })
            .collect(),
        volumes: deploy.volumes.iter().map(ToString::to_string).collect(),
        cpu: deploy.cpu_m,
        memory: deploy.memory_bytes,
        gpu: deploy.gpu,
        address,
        hostname: None,
        kind: deploy.kind,
    };
    let deployed = tokio::select! {
        biased;
        () = reply.abandoned() => None,
        deployed = runtime.deploy(wanted) => Some(deployed),
    };
    let Some(deployed) = deployed else {
        // At once: whoever asks again wants its ports.
        runtime.remove(container).await.map_err(engine)?;
        return Err(Fault::new(Kind::Unavailable, "whoever asked for it has gone"));
    };
    let deployed = deployed.map_err(engine)?;
    let register = Register {
        container,
        name,
        image: deployed.image,
        profile: Profile {
            cpu: deploy.cpu_m,
            memory: deploy.memory_bytes,
            gpu: deploy.gpu,
            kind: deploy.kind,
            mode: deploy.mode.unwrap_or(if stateful { Mode::default() } else { Mode::Restart }),
            max_delay_ms: deploy.max_delay_ms,
            max_downtime_ms: deploy.max_downtime_ms,
            max_dependency_ms: deploy.max_dependency_ms,
        },
        address,
        clients: List::first(deploy.clients.iter().copied()),
    };
    let registered = append(orders, Message::Register(register)).await;
    if registered.as_ref().is_err_and(|fault| fault.kind == Kind::Conflict) {
        // Refused for good: it must not run on unknown to the mesh. If the ledger has not answered, it may still take it.
        runtime.remove(container).await.map_err(engine)?;
    }
    registered
}

async fn take_down(
    runtime: &dyn Runtime,
    orders: &mpsc::UnboundedSender<Order>,
    unsettled: Unsettled,
    container: ContainerId,
    force: bool,
) -> Result<(), Fault> {
    let state = runtime.state(container).await.map_err(engine)?;
    if state == State::Running && !force {
        return Err(Fault::new(Kind::Conflict, "it runs").remedy("`godwit stop` it first, or `godwit rm --force`"));
    }
    let taken = async {
        // First out of the mesh: a container that nobody may offer any more can be removed in peace.
        append(orders, Message::Retire(Retire { container })).await?;
        runtime.remove(container).await.map_err(|error| {
            engine(error).remedy("it has left the mesh; this site removes what is left of it as soon as it can")
        })
    };
    unsettled.carry_out(container, taken).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use godwit_ledger::testing::{Mesh, bid, container, done, register, site};

    #[test]
    fn a_site_is_not_empty_while_anything_of_a_container_is_there_alone() {
        let mut mesh = Mesh::new();
        let offer = mesh.received(1);
        mesh.say(0, Message::Register(register(2)));
        let left = |mesh: &Mesh| still_at(&site(0), &mesh.state);
        assert_eq!(left(&mesh), [container(1), container(2)], "one has left without all of its memory");
        mesh.say(1, done(offer));
        assert_eq!(left(&mesh), [container(2)]);
    }

    #[test]
    fn a_site_is_not_empty_while_a_container_may_come_to_it() {
        let mut mesh = Mesh::new();
        let offer = mesh.offered(1);
        let coming = |mesh: &Mesh| [1, 2].map(|n| still_at(&site(n), &mesh.state).len());
        assert_eq!(coming(&mesh), [0, 0]);
        for by in [1, 2] {
            mesh.say(by, bid(offer, 100 * u16::from(by)));
        }
        assert_eq!(coming(&mesh), [1, 1], "both have bid");
        mesh.say(3, bid(offer, 300));
        assert_eq!(coming(&mesh), [1, 0], "one of them has won");
    }

    #[test]
    fn whoever_stops_a_container_that_does_not_run_yet_is_told_to_ask_again() {
        let fault = engine(runtime::Error { operation: "stop", container: None, cause: Cause::NotRunning });
        assert_eq!(fault.kind, Kind::Conflict);
        assert!(fault.remedy.is_some_and(|remedy| remedy.contains("ask again")));
    }

    #[test]
    fn a_container_is_named_after_its_image() {
        for (image, name) in [
            ("redis", "redis"),
            ("docker.io/library/redis:7", "redis"),
            ("registry.example:5000/team/app@sha256:00", "app"),
        ] {
            assert_eq!(default_name(image).as_str(), name);
        }
    }

    #[test]
    fn a_container_does_not_count_as_running_if_its_engine_lacks_it_or_its_site_is_silent() {
        for (seen, at_rest, offered) in [
            (Seen::Here(Some(State::Running)), ContainerState::Running, ContainerState::Moving),
            (Seen::Here(Some(State::Ended { code: 0 })), ContainerState::Stopped, ContainerState::Stopped),
            (Seen::Here(Some(State::Absent)), ContainerState::Failed, ContainerState::Moving),
            (Seen::Here(None), ContainerState::Unknown, ContainerState::Moving),
            (Seen::Elsewhere, ContainerState::Running, ContainerState::Moving),
            (Seen::Nowhere, ContainerState::Unknown, ContainerState::Unknown),
        ] {
            assert_eq!((seen.state(false), seen.state(true)), (at_rest, offered), "{seen:?}");
        }
    }

    #[tokio::test]
    async fn a_log_that_its_engine_breaks_off_does_not_look_whole() {
        let begun = runtime::LogLine { stderr: false, bytes: b"half".to_vec() };
        let error = runtime::Error { operation: "read the logs of", container: None, cause: Cause::Absent };
        let (lines, mut reader) = mpsc::channel(2);
        pass_on(futures::stream::iter([Ok(begun), Err(error)]).boxed(), lines).await;
        assert_eq!(reader.recv().await, Some(LogItem::Line(LogLine { stream: Stream::Stdout, line: "half".into() })));
        assert!(matches!(reader.recv().await, Some(LogItem::Cut(_))));
    }

    #[tokio::test]
    async fn the_output_of_a_container_that_writes_nothing_is_let_go_with_its_reader() {
        let (lines, reader) = mpsc::channel(1);
        drop(reader);
        let passing = pass_on(futures::stream::pending().boxed(), lines);
        tokio::time::timeout(Duration::from_secs(10), passing).await.unwrap();
    }
}
