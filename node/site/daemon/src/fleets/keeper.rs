//! Runs this site's duties for all fleets: one task in each lane, and a growing pause after each setback.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_config::storage::layout::{FLEETS, FORMER_CLIENTS};
use godwit_containers::State;
use godwit_containers::containers::job::StopCause;
use godwit_containers::traits::StateOps;
use godwit_daemon_core::activity::Request;
use godwit_daemon_core::keeper::{Backoffs, Next, Outcome, Retry, Tasks, changes};
use godwit_daemon_core::lifecycle::{Destination, Loss};
use godwit_daemon_core::loop_core::LoopCore;
use godwit_daemon_core::snapshot::vacancies::{EmptySlots, SlotVolumes, waiting_clients};
use godwit_ledger::fleet::{Condition, Duty, Fleet, Lane, LocalView, duties};
use godwit_ledger::state::State as Ledger;
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::fleet::{MAX_REPLICAS, Rule, Slot};
use godwit_protocol::record::fleet::{FleetChange, SlotBid, Stage};
use godwit_protocol::{Bytes, ClientId, ContainerId, FleetId, Hash, MilliCpu, Millis, SiteId};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::filling::is_bound_vacancy;
use super::only_copies::named_only;
use super::turns::OwnTurn;
use super::{Fleets, Setback};

/// The shortest and the longest pause between two looks at the duties. A block ends the pause.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// The longest pause after setbacks, in seconds: if a try appends records, and if it does not.
const BACKOFF_MAX_S: (u64, u64) = (300, 15);

/// The setbacks in a row from which the ledger is told.
const REPORTED_FROM: u32 = 2;

/// The interval at which a site removes what fleets and start-first updates have left.
const TIDY_EVERY: Duration = Duration::from_secs(10);

/// The time for which a member that was started again stays out of service, as in a trial without a health check.
const STARTING: Duration = Duration::from_secs(5);

/// The keeper's memory of the lanes of all fleets.
struct Lanes {
    tasks: Tasks<(FleetId, Lane), (Duty, Result<(), Setback>)>,
    /// The setbacks of each lane since its fleet's last definition.
    backoffs: Backoffs<(FleetId, Lane)>,
    /// The version of each fleet's definition at the last run.
    versions: BTreeMap<FleetId, u32>,
    /// Whether the site was cut off at the last run, and the number of holds that had ended. A change ends all pauses.
    situation: (bool, u64),
}

impl Fleets {
    /// Starts the keeper of this site's duties, and the keeper that removes what fleets have left.
    pub fn keep_fleets(self: Arc<Self>) {
        self.keep_replica_volumes();
        let define = |name, purpose| {
            self.context
                .keepers
                .define(name, purpose)
                .not_while(&self.context.ledger, godwit_daemon_core::gate::is_shut)
                .woken_by(changes(&self.context.ledger))
        };
        let keeper = define("fleets", "derive this site's duties for fleets").paced(PAUSE.0);
        let lanes = Lanes {
            tasks: keeper.tasks(),
            backoffs: Backoffs::default(),
            versions: BTreeMap::new(),
            situation: (false, 0),
        };
        keeper.spawn((Arc::clone(&self), lanes), |(this, lanes)| Box::pin(this.run_duties(lanes)));
        let keeper = define("fleet-leftovers", "remove what fleets and start-first updates have left");
        keeper.paced(TIDY_EVERY).retrying(Retry::every(TIDY_EVERY)).spawn(self, |this| Box::pin(this.tidy_up()));
    }

    async fn run_duties(self: &Arc<Self>, Lanes { tasks, backoffs, versions, situation }: &mut Lanes) -> Outcome {
        let present = self.context.ledger.borrow().fleets().map(|fleet| (fleet.id, fleet.version)).collect();
        let before = std::mem::replace(versions, present);
        let served = self.gateway.served();
        let is_cut_off = self.event_loop.core(move |core| publish_vacancies(core, &served)).await?;
        let latest = (is_cut_off, self.memory.holds.lock().ended);
        let is_same = std::mem::replace(situation, latest) == latest;
        backoffs.retain(|(id, _)| is_same && versions.contains_key(id) && versions.get(id) == before.get(id));
        for (key, (duty, done)) in tasks.take_finished() {
            self.account(backoffs, key, &duty, done);
        }
        if versions.is_empty() {
            return Ok(Next::Idle);
        }
        let this = Arc::clone(self);
        for (key, duty) in self.event_loop.core(move |core| all_duties(core, &this)).await? {
            // Other sites wait for the end of a turn, and users for that of a member.
            let can_wait = matches!(
                duty,
                Duty::Record(FleetChange::Claim(..))
                    | Duty::Bid { .. }
                    | Duty::Prepare(_)
                    | Duty::Start(_)
                    | Duty::Move(_)
            );
            if !(can_wait && backoffs.is_paused(&key, Instant::now())) {
                tasks.start(key.clone(), Arc::clone(self).do_duty(key.0, duty.clone()).map(|done| (duty, done)));
            }
        }
        Ok(Next::After(PAUSE.1))
    }

    async fn do_duty(self: Arc<Self>, id: FleetId, duty: Duty) -> Result<(), Setback> {
        let done = Box::pin(self.try_duty(self.fleet(&id)?, duty)).await;
        if done.is_err() {
            sleep(PAUSE.1).await;
        }
        done
    }

    async fn try_duty(self: &Arc<Self>, fleet: Fleet, duty: Duty) -> Result<(), Setback> {
        let turn = |slot, revision| OwnTurn { site: Arc::clone(self), fleet: fleet.clone(), slot, revision };
        match duty {
            Duty::Record(FleetChange::Claim(slot, revision)) if is_bound_vacancy(&fleet, &slot) => {
                Box::pin(self.claim_vacancy(&fleet, slot, revision)).await?;
            }
            Duty::Record(change) => {
                let has_failed = fleet
                    .rollout
                    .cause
                    .iter()
                    .chain(fleet.rollout.failures.values())
                    .any(|its| its.site == self.context.me);
                // The budget's obstacle has no log, and that of an earlier rollout must not pass for one.
                if matches!(change, FleetChange::Obstacle(..)) && !has_failed {
                    self.memory.failures.lock().remove(&fleet.id);
                }
                self.event_loop.append(change.of(fleet.id)).await.map(drop)?;
            }
            Duty::Prepare(revision) => drop(self.prepare_fleet(&fleet, revision).await?),
            Duty::Bid { revision, is_open } => self.bid(&fleet, revision, is_open).await?,
            Duty::Fill(slot, revision) => {
                let turn = turn(slot, revision);
                turn.or_release(Box::pin(turn.fill())).await?;
            }
            Duty::Update(slot, revision, member) => {
                let turn = turn(slot, revision);
                turn.or_release(Box::pin(turn.update(member))).await?;
            }
            Duty::Judge(slot, revision, member) => {
                let turn = turn(slot, revision);
                turn.or_release(Box::pin(turn.judge(member))).await?;
            }
            Duty::Stop(member) => {
                self.deployments.withdraw(member).await;
                let cause = if fleet.terms.is_stopped { StopCause::Operator } else { StopCause::System };
                self.lifecycle.stop_for(member, cause).await?;
            }
            Duty::Start(member) => self.start_member(&fleet, member).await?,
            Duty::Remove(member) => {
                self.note_left_volumes(&fleet, member).await?;
                self.deployments.dismiss(member).await?;
            }
            Duty::Move(member) => {
                self.lifecycle.migrate(member, Destination::Best { prefer: None }, Loss::of_force(false)).await?;
            }
        }
        Ok(())
    }

    /// Sets a lane's pause after a duty, and tells the ledger of an obstacle that persists.
    fn account(
        &self,
        backoffs: &mut Backoffs<(FleetId, Lane)>,
        (id, lane): (FleetId, Lane),
        duty: &Duty,
        done: Result<(), Setback>,
    ) {
        let Ok(fleet) = self.fleet(&id) else { return };
        let (lane, revision, longest_s) = match (duty, &done) {
            // An offer may find no bidder.
            (Duty::Move(_), _) => (lane, fleet.rollout.target, BACKOFF_MAX_S.0),
            (Duty::Judge(..), Ok(())) => {
                return backoffs.retain(|(its, other)| *its != id || ![&lane, &Lane::Vacancy].contains(&other));
            }
            (Duty::Prepare(_) | Duty::Start(_), Ok(())) => return backoffs.reset(&(id, lane)),
            (_, Ok(())) => return,
            (Duty::Record(FleetChange::Claim(_, revision)), Err(Setback { obstacle: Some(_), .. })) => {
                (lane, *revision, BACKOFF_MAX_S.0)
            }
            (Duty::Record(_), Err(Setback { problem, .. })) => {
                return debug!(fleet = %fleet.name, %problem, "a fleet's record is refused");
            }
            (Duty::Fill(slot, revision), _) => (Lane::of_claim(slot), *revision, BACKOFF_MAX_S.0),
            (Duty::Update(_, revision, _) | Duty::Judge(_, revision, _), _) => (lane, *revision, BACKOFF_MAX_S.0),
            (Duty::Prepare(revision) | Duty::Bid { revision, .. }, _) => (lane, *revision, BACKOFF_MAX_S.1),
            _ => (lane, fleet.rollout.target, BACKOFF_MAX_S.1),
        };
        let setbacks = backoffs.fail((id, lane), Retry::up_to(Duration::from_secs(longest_s)), Instant::now());
        let Err(Setback { obstacle, problem }) = done else { return };
        if setbacks <= REPORTED_FROM {
            warn!(fleet = %fleet.name, ?duty, %problem, "cannot do this site's part for a fleet yet");
        }
        let is_wanted = [fleet.rollout.target, fleet.revision_to_fill()].contains(&revision);
        let Some(obstacle) = obstacle.filter(|_| is_wanted).map(Text::clipped) else { return };
        self.memory.failures.lock().insert(id, [problem.error].into_iter().chain(problem.remedy).collect());
        // Nothing repeats a judgement.
        let persists = setbacks >= REPORTED_FROM || matches!(duty, Duty::Judge(..));
        if persists && fleet.obstacles.get(&self.context.me) != Some(&obstacle) {
            self.event_loop.tell(move |_, core| match core.is_cut_off() {
                true => drop(core.alone.edit().obstacles.insert(id, obstacle.to_string())),
                false => drop(core.submit(FleetChange::Obstacle(revision, obstacle).of(id))),
            });
        }
    }

    async fn bid(&self, fleet: &Fleet, revision: u32, is_open: bool) -> Result<(), Setback> {
        let room =
            async { self.room_for(fleet, revision, &self.admit_fleet(fleet, revision).await?.0.deploy, true).await }
                .await;
        if room.is_ok() || is_open {
            let has = self.event_loop.capacity().await?;
            let (network, load) = (
                Hash::of(has.network.as_str().as_bytes()),
                has.cpu.load_with(MilliCpu(0)).max(has.memory.load_with(Bytes(0))),
            );
            let bid = SlotBid { room: room.as_ref().map_or(0, |room| *room), network, load };
            // Others may have filled the slots meanwhile.
            if self.event_loop.append(FleetChange::Bid(bid).of(fleet.id)).await.is_err() {
                sleep(PAUSE.1).await;
            }
        }
        room.map(drop)
    }

    /// The number of further members that fit, if any does. The operator's own may share the processors, and its members of a
    /// fleet of every site need no room, as in a deployment.
    pub(super) async fn room_for(
        &self,
        fleet: &Fleet,
        revision: u32,
        deploy: &Deploy,
        is_bid: bool,
    ) -> Result<u16, Setback> {
        self.check_only_copy(fleet, revision, deploy).await?;
        let (is_own, limits) = (self.context.has_operator_of(fleet.home()), &self.context.config.limits);
        let has = self.event_loop.capacity().await?;
        let (cpu, memory) = (
            deploy.reservation.cpu_m.unwrap_or(deploy.cpu_m),
            deploy.reservation.memory_bytes.unwrap_or(deploy.memory_bytes),
        );
        let fits = |count: &u16| {
            has.memory.load_with(Bytes(memory.0.saturating_mul((*count).into()))) <= limits.memory
                && (is_own || has.cpu.load_with(MilliCpu(cpu.0.saturating_mul((*count).into()))) <= limits.cpu)
                && deploy.gpu <= has.gpu.total
        };
        let needs_none = match fleet.terms.rule {
            Rule::Replicas(_) => !is_bid,
            Rule::EverySite => is_own,
            Rule::EachClient => false,
        };
        (1..=MAX_REPLICAS).take_while(fits).last().or(needs_none.then_some(1)).ok_or_else(|| {
            let problem = ApiProblem::new(
                Kind::Conflict,
                format!("a member needs {memory} of memory, {cpu} of CPU and {} GPUs", deploy.gpu),
            );
            Setback::of("the site has no room for it")(problem.remedy("lower its reservation, or see `godwit sites`"))
        })
    }

    async fn start_member(&self, fleet: &Fleet, member: ContainerId) -> Result<(), Setback> {
        if !self.context.allows(&member, Request::AutoStart)
            && !matches!(self.context.runtime.state(member).await, Ok(State::Running))
        {
            let is_behind = self.context.ledger.borrow().fleet_revision(&member) != Some(fleet.rollout.target);
            match self.lifecycle.start(member).await {
                Ok(()) => sleep(STARTING).await,
                // Only a member in service gets the revision that may mend it.
                Err(_) if is_behind => {}
                Err(problem) => return Err(Setback::of("the site cannot start the container")(problem)),
            }
        }
        Ok(self.event_loop.append(FleetChange::Stage(member, Stage::Serving).of(fleet.id)).await.map(drop)?)
    }

    /// Whether this site has anything that [`Self::tidy_up`] may have to remove, now or later.
    fn may_have_leftovers(&self, state: &Ledger) -> bool {
        let has_files = |name| {
            std::fs::read_dir(self.context.config.data_dir.join(name)).is_ok_and(|mut files| files.next().is_some())
        };
        state.fleets().next().is_some()
            || self.revisions.has_substitutes(state)
            || [FLEETS, FORMER_CLIENTS].into_iter().any(has_files)
            || !self.memory.failures.lock().is_empty()
    }

    async fn tidy_up(&self) -> Outcome {
        let (state, mut outcome) = (self.context.ledger.borrow().clone(), Ok(Next::After(TIDY_EVERY)));
        if !self.may_have_leftovers(&state) {
            return Ok(Next::Idle);
        }
        for stray in self.revisions.stray_substitutes(&state) {
            outcome = self.deployments.dismiss(stray).await.and(outcome);
        }
        let current = self.event_loop.core(|core| core.has_all_blocks().then(|| core.ledger.committed().clone()));
        let Some(state) = current.await? else { return outcome };
        self.expire_left_volumes(&state).await;
        let revisions: Vec<_> = state
            .fleets()
            .flat_map(|fleet| {
                fleet.revisions.iter().map(move |its| (fleet.id, its.release.digest, its.release.image.id))
            })
            .collect();
        self.spec_store().prune(&revisions);
        let needed: BTreeSet<_> = revisions.iter().map(|(_, digest, _)| *digest).collect();
        self.memory.prepared.lock().retain(|digest, _| needed.contains(digest));
        self.memory.fetching.lock().retain(|_, lock| Arc::strong_count(lock) > 1);
        self.memory.stopping.lock().retain(|id, _| state.fleet_of(id).is_some());
        self.memory.failures.lock().retain(|id, _| state.fleet(id).is_some());
        outcome
    }
}

/// Announces the empty slots of this site's clients, and drops the unrecorded obstacles that have passed. Returns whether the site
/// is cut off.
fn publish_vacancies(core: &mut LoopCore, served: &[ClientId]) -> bool {
    let (state, me, is_cut_off) = (core.ledger.state(), core.context.me, core.is_cut_off());
    core.empty_slots = EmptySlots::of(state, &me, served).iter().fold(Attributes::default(), Attributes::with);
    let stands =
        |id: &FleetId| is_cut_off && state.fleet(id).is_some_and(|its| its.members_at(state, &me).next().is_none());
    if !core.alone.standing.obstacles.keys().all(stands) {
        core.alone.edit().obstacles.retain(|id, _| stands(id));
    }
    is_cut_off
}

fn all_duties(core: &LoopCore, fleets: &Fleets) -> Vec<((FleetId, Lane), Duty)> {
    let state = core.ledger.state();
    if core.check_awake().is_err() || !state.is_eligible(&core.context.me) {
        return Vec::new();
    }
    state.fleets().flat_map(|fleet| Site { core, fleets, fleet }.duties()).collect()
}

/// This site, as the event loop knows it, in one fleet.
struct Site<'a> {
    core: &'a LoopCore,
    fleets: &'a Fleets,
    fleet: &'a Fleet,
}

impl Site<'_> {
    fn duties(&self) -> Vec<((FleetId, Lane), Duty)> {
        let Self { core, fleet, .. } = *self;
        let mut all = duties(core.ledger.state(), fleet, core.context.me, now(), self);
        // The ledger would refuse a record about a member whose registration it lacks.
        if core.is_cut_off() || core.alone.standing.pending.keys().any(|id| fleet.members.contains_key(id)) {
            all.retain(|(_, duty)| matches!(duty, Duty::Start(_) | Duty::Stop(_) | Duty::Remove(_)));
            all.extend(self.refill());
        }
        all.into_iter()
            .filter(|(_, duty)| !self.lacks_volumes(duty))
            .map(|(lane, duty)| ((fleet.id, lane), duty))
            .collect()
    }

    /// The claim by which a cut-off site fills its own slot. It has the lane of a turn that the cut may have interrupted.
    fn refill(&self) -> Option<(Lane, Duty)> {
        let (fleet, state, me) = (self.fleet, self.core.ledger.state(), &self.core.context.me);
        let is_wanted = fleet.terms.rule == Rule::EverySite && !fleet.is_removed && !fleet.terms.is_stopped;
        let slot = fleet.slot_of(state, me).filter(|slot| is_wanted && is_bound_vacancy(fleet, slot))?;
        (self.is_accepting() && fleet.allows(state, me))
            .then(|| (Lane::Slot(slot.clone()), Duty::Record(FleetChange::Claim(slot, fleet.revision_to_fill()))))
    }

    /// Whether a duty claims an empty slot whose volumes cannot be had now. The views show why, and no pause outlasts the cause.
    fn lacks_volumes(&self, duty: &Duty) -> bool {
        let Duty::Record(FleetChange::Claim(slot, _)) = duty else { return false };
        is_bound_vacancy(self.fleet, slot)
            && (self.fleets.is_slot_held(self.fleet.id, slot) || !self.can_gather(slot, &self.core.context.me))
    }

    fn volumes(&self, slot: &Slot) -> SlotVolumes<'_> {
        SlotVolumes::of(self.core.ledger.state(), self.fleet, slot, self.fleet.revision_to_fill())
    }

    fn can_gather(&self, slot: &Slot, site: &SiteId) -> bool {
        self.volumes(slot)
            .to_fetch(site, |keeper| *keeper == self.core.context.me || !self.core.is_away(keeper))
            .is_ok()
    }

    /// The clients of other sites whose members are created here, with their volumes, because those sites cannot do it.
    fn stranded_clients(&self) -> Vec<ClientId> {
        let (core, fleet, state) = (self.core, self.fleet, self.core.ledger.state());
        let is_stranded = |(client, site): &(ClientId, SiteId)| {
            let slot = Slot::Client(*client);
            self.volumes(&slot).kept().first().is_some_and(|kept| kept.entry.site == core.context.me)
                && !(fleet.allows(state, site)
                    && named_only(state, fleet, site).is_none()
                    && core.site.is_accepting(now(), site)
                    && self.can_gather(&slot, site))
        };
        let waiting = waiting_clients(state, fleet, |site| core.site.announced(now(), site)?.get());
        waiting.into_iter().filter(is_stranded).map(|(client, _)| client).collect()
    }
}

impl LocalView for Site<'_> {
    fn is_accepting(&self) -> bool {
        !self.is_draining() && !self.core.load.engine_absent && self.core.site.admission().check_pod(None).is_ok()
    }

    fn is_draining(&self) -> bool {
        self.core.site.is_draining()
    }

    fn has_movable(&self) -> bool {
        godwit_daemon_core::lifecycle::drain::has_movable(self.core)
    }

    fn is_prepared(&self, digest: &Hash) -> bool {
        self.fleets.memory.prepared.lock().contains_key(digest)
    }

    fn has_stopped(&self, container: &ContainerId) -> bool {
        !self.core.allows(container, Request::AutoStart)
    }

    fn is_asleep(&self, container: &ContainerId) -> bool {
        !self.core.allows(container, Request::FleetUpdate)
            || godwit_daemon_core::lifecycle::jobs::keeps_revision_for_run(self.core, *container)
    }

    fn condition(&self, member: &ContainerId) -> Condition {
        self.core.member_condition(member)
    }

    fn is_peer_accepting(&self, site: &SiteId) -> bool {
        self.core.site.is_accepting(now(), site)
    }

    fn stops_to_update(&self, fleet: &Fleet, member: &ContainerId) -> bool {
        self.fleets.memory.stopping.lock().get(member) == Some(&(fleet.version, fleet.rollout.target))
    }

    fn served_clients(&self) -> Vec<ClientId> {
        [self.fleets.gateway.served(), self.stranded_clients()].concat()
    }

    fn silence(&self, site: &SiteId) -> Millis {
        let span =
            if self.core.is_away(site) { self.core.contact.silence(site, Instant::now()) } else { Duration::ZERO };
        Millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
    }
}
