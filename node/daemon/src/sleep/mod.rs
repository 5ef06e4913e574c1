//! Puts local containers to sleep and wakes them, in their queues of tasks. `keeper` does both without a command.
//!
//! Invariant: a sleeper wakes only while it is certainly this site's and has no open offer, as a container is started after a boot.

mod keeper;
mod shutdown;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::join_all;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_containers::ErrorKind;
use godwit_containers::containers::SleepOps;
use godwit_deadline::scaled;
use godwit_options::SleepAfter;
use godwit_options::clock::now;
use godwit_protocol::site::{Input, Observation};
use godwit_protocol::sleep::Phase;
use godwit_protocol::version::SLEEP_RULES;
use godwit_protocol::{Bytes, ContainerId};
use parking_lot::Mutex;
use tracing::info;

pub(crate) use self::shutdown::sleep_until_boot;
use crate::lifecycle::autostart::is_certainly_ours;
use crate::lifecycle::{Lifecycle, LifecycleHost};
use crate::loop_core::{Completion, LoopCore};
use crate::problem::engine;

/// The longest time for which a waking waits for the end of a handoff, or for the ledger.
const WAIT: Duration = Duration::from_secs(20);
/// The longest wait for the commit of an offer that was made for lack of room.
const OFFERING: Duration = Duration::from_secs(3);
/// The time from the end of a waking until the site has measured its memory.
const MEASURING: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

/// The commands that need a group awake, by its leader. The keeper removes an entry some time after its last command.
pub(crate) type InUse = Arc<Mutex<BTreeMap<ContainerId, Arc<()>>>>;

/// The memory of the groups that wake, by their leaders, until the site's measurements have it.
pub(crate) type Reserved = Arc<Mutex<BTreeMap<ContainerId, std::sync::Weak<Bytes>>>>;

/// Keeps a container from falling asleep until it is dropped.
pub(crate) struct Awake {
    _use: Arc<()>,
}

/// The state of a sleeper's search for a site with room.
#[derive(Clone, Copy)]
enum Search {
    /// It wakes here, or not at all.
    None,
    Allowed,
    Since(Instant),
}

enum Attempt {
    Begun(Completion<()>),
    Offered,
    Blocked(ApiProblem),
}

/// Checks a deployment's `--sleep-after`.
pub(crate) fn check_options(core: &LoopCore, deploy: &Deploy) -> Result<(), ApiProblem> {
    let Some(after) = deploy.options.host.sleep_after_ms else { return Ok(()) };
    check_rules(core)?;
    let is_stateless = deploy.kind == godwit_protocol::container::Kind::Stateless;
    let job =
        deploy.options.host.schedule.as_ref().map(|_| "it is a job, which takes no memory between its runs".into());
    match deploy.options.sleep_obstacle(is_stateless).or(job) {
        _ if after == SleepAfter::NEVER => Ok(()),
        _ if after < SleepAfter::LEAST => {
            Err(ApiProblem::new(Kind::Invalid, "the time before a sleep is at least 1 s"))
        }
        Some(reason) => Err(ApiProblem::new(Kind::Invalid, format!("the container cannot sleep, because {reason}"))
            .remedy("leave `--sleep-after` out")),
        None => Ok(()),
    }
}

fn check_rules(core: &LoopCore) -> Result<(), ApiProblem> {
    if core.ledger.committed().rules() >= SLEEP_RULES {
        return Ok(());
    }
    Err(ApiProblem::new(Kind::Conflict, format!("sleep needs rules {SLEEP_RULES}"))
        .remedy("run `godwit upgrade` first"))
}

impl Lifecycle {
    /// Puts a container to sleep with its group; a no-op if it sleeps.
    pub async fn sleep(&self, container: ContainerId) -> Result<(), ApiProblem> {
        if !self.context.sleepers().is_asleep(&container) {
            self.after_withdrawal(container, |_, _| Ok(())).await?;
        }
        self.fall_asleep(container).await
    }

    async fn fall_asleep(&self, container: ContainerId) -> Result<(), ApiProblem> {
        self.event_loop.ask(move |host, core| host.begin_sleep(core, container)).await??.wait().await
    }

    /// Wakes a container with its group. A site without room offers it, and then fails with the name of its new site.
    pub async fn wake(&self, container: ContainerId) -> Result<(), ApiProblem> {
        self.wake_by(container, Search::Allowed).await
    }

    /// Wakes a container here if it sleeps, for a command that needs its processes or changes its files.
    pub async fn keep_awake(&self, container: ContainerId) -> Result<Awake, ApiProblem> {
        let (awake, sleepers) = (self.use_group(container), self.context.sleepers());
        if sleepers.of(&container).is_some() || self.is_falling(container) {
            self.wake_by(container, Search::None).await?;
        }
        Ok(awake)
    }

    /// As [`Self::keep_awake`], for a command that ends the container. If `may_forfeit`, it also ends one that cannot wake, which the
    /// runtime reports as a loss.
    pub(crate) async fn wake_to_end(&self, container: ContainerId, may_forfeit: bool) -> Result<Awake, ApiProblem> {
        let woken = self.keep_awake(container).await;
        woken.or_else(|problem| if may_forfeit { Ok(self.use_group(container)) } else { Err(problem) })
    }

    pub(crate) fn use_group(&self, container: ContainerId) -> Awake {
        let leader = self.context.ledger.borrow().leader(&container);
        Awake { _use: Arc::clone(self.in_use.lock().entry(leader).or_default()) }
    }

    fn is_in_use(&self, leader: ContainerId) -> bool {
        self.in_use.lock().get(&leader).is_some_and(|uses| Arc::strong_count(uses) > 1)
    }

    fn reserved_beside(&self, leader: ContainerId) -> Bytes {
        let mut reserved = self.reserved.lock();
        reserved.retain(|_, memory| memory.strong_count() > 0);
        Bytes(
            reserved.iter().filter(|(id, _)| **id != leader).filter_map(|(_, memory)| Some(memory.upgrade()?.0)).sum(),
        )
    }

    /// Reserves a sleeper's memory until the result is dropped.
    fn reserve(&self, leader: ContainerId) -> Option<Arc<Bytes>> {
        let sleep = self.context.sleepers().of(&leader)?;
        let memory = Arc::new(sleep.members.iter().filter_map(|member| member.memory).reduce(Bytes::plus)?);
        self.reserved.lock().insert(leader, Arc::downgrade(&memory));
        Some(memory)
    }

    fn is_falling(&self, container: ContainerId) -> bool {
        let leader = self.context.ledger.borrow().leader(&container);
        self.falling.lock().contains(&leader)
    }

    async fn wake_by(&self, container: ContainerId, mut search: Search) -> Result<(), ApiProblem> {
        let began = Instant::now();
        loop {
            match self.event_loop.ask(move |host, core| host.begin_waking(core, container, search)).await?? {
                Attempt::Begun(waking) => return waking.wait().await,
                Attempt::Offered => search = Search::Since(Instant::now()),
                Attempt::Blocked(problem) if began.elapsed() > scaled(WAIT) => return Err(problem),
                Attempt::Blocked(_) => tokio::time::sleep(POLL.max(began.elapsed() / 50)).await,
            }
        }
    }
}

impl LifecycleHost {
    fn begin_sleep(&self, core: &mut LoopCore, container: ContainerId) -> Result<Completion<()>, ApiProblem> {
        core.check_awake().and_then(|()| check_rules(core))?;
        let (state, this) = (core.ledger.state(), self.handle.clone());
        let (leader, members) = (state.leader(&container), state.group_members(&container));
        members
            .iter()
            .try_for_each(|id| core.is_ours_and_at_rest(id).and_then(|()| self.check_not_updating(core, id)))?;
        let used = members.iter().filter_map(|id| core.load.containers.get(id)).map(|used| used.memory.0).sum();
        let (guest, platform) =
            (core.context.disk.guest_at(state.home(&leader).as_ref()), core.site.platform().clone());
        let inspections = join_all(members.iter().map(|id| this.inspection(core, *id)));
        Ok(core.in_turn(leader, async move {
            this.falling.lock().insert(leader);
            let slept = async {
                if this.is_in_use(leader) {
                    return Err(ApiProblem::new(
                        Kind::Conflict,
                        "a command, such as `exec` or `cp`, is using the container",
                    )
                    .remedy("try again when that has ended"));
                }
                if let Some(guest) = &guest {
                    guest.admit(used).await?;
                }
                // The checkpoints for its standby track the same pages.
                let _copies = this.protector.pause_copies(leader).await;
                this.context.runtime.sleep(members, platform, false).await.map_err(|error| match error.cause {
                    ErrorKind::NotRunning => {
                        ApiProblem::new(Kind::Conflict, "the container is stopped, and takes no memory")
                    }
                    _ => engine(error),
                })
            };
            let slept = slept.await;
            this.falling.lock().remove(&leader);
            inspections.await;
            slept?;
            info!(container = %leader, "a container has fallen asleep");
            this.event_loop
                .tell(move |_, core| core.enqueue_failover(godwit_ledger::failover::Input::Outdated(leader)));
            Ok(())
        }))
    }

    fn begin_waking(&self, core: &mut LoopCore, container: ContainerId, search: Search) -> Result<Attempt, ApiProblem> {
        let (leader, this) = (core.ledger.state().leader(&container), self.handle.clone());
        let phase = core.context.sleepers().phase(&container);
        let is_valid = phase != Some(Phase::Waking);
        if is_valid {
            core.check_owned(&container)?;
            // A sleeper that arrives has its record only at the end of its handoff.
            if let Err(problem) = core.is_ours_and_at_rest(&leader).and_then(|()| check_certain(core, &leader, phase)) {
                return Ok(Attempt::Blocked(problem));
            }
            if let Some(attempt) = find_room(core, leader, search, this.reserved_beside(leader))? {
                return Ok(attempt);
            }
        }
        let (members, platform) = (core.ledger.state().group_members(&container), core.site.platform().clone());
        let (inspections, isolation) =
            (join_all(members.iter().map(|id| this.inspection(core, *id))), core.isolation_of(&container));
        members.iter().for_each(|id| core.enqueue_site_input(Input::Observed(Observation::Asleep(*id, None))));
        let (awake, reserved) = (this.use_group(container), this.reserve(leader));
        let waking = async move {
            // It ends within the turn, so that a `sleep` in the next one finds the group unused.
            let _awake = awake;
            if this.context.sleepers().is_asleep(&container) {
                if let Some(isolation) = isolation {
                    isolation.enforce().await?;
                }
                for member in members {
                    this.protector.lease_for_start(member).await?;
                }
                info!(%container, "waking a container");
            }
            this.context.runtime.wake(container, platform).await
        };
        Ok(Attempt::Begun(core.in_turn(leader, async move {
            let woken = waking.await;
            tokio::spawn(tokio::time::sleep(MEASURING).map(move |()| drop(reserved)));
            inspections.await;
            woken.map_err(engine)
        })))
    }
}

fn check_certain(core: &LoopCore, leader: &ContainerId, phase: Option<Phase>) -> Result<(), ApiProblem> {
    let awaited = match core.check_awake() {
        _ if phase != Some(Phase::Asleep) => return Ok(()),
        Err(problem) => return Err(problem),
        Ok(()) if core.context.changing.lock().contains(leader) => "the end of its removal".to_owned(),
        Ok(()) if core.site.is_busy(leader) => "the end of its handoff".to_owned(),
        Ok(()) => match is_certainly_ours(core, leader) {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(core.elsewhere(leader)),
            Err(awaited) => awaited,
        },
    };
    Err(ApiProblem::new(Kind::Unavailable, format!("the container sleeps on, and waits for {awaited}")))
}

/// Offers a sleeper that would take this site above its threshold. None once it is to wake here.
fn find_room(
    core: &mut LoopCore,
    leader: ContainerId,
    search: Search,
    reserved: Bytes,
) -> Result<Option<Attempt>, ApiProblem> {
    let ((has_room, fits), may_offer) =
        (core.site.room_to_wake(now(), &leader, reserved), core.site.may_offer(now(), &leader));
    let full = || {
        ApiProblem::new(Kind::Unavailable, "the site has too little free memory to wake the container")
            .remedy("`godwit migrate` it to a site with room, or stop another container")
    };
    match search {
        Search::Allowed if !has_room && may_offer && !core.is_cut_off() && core.site.heard(now()).next().is_some() => {
            core.enqueue_site_input(Input::Displace(leader));
            Ok(Some(Attempt::Offered))
        }
        Search::Since(at) if !may_offer && at.elapsed() < scaled(OFFERING) => Ok(Some(Attempt::Blocked(full()))),
        _ if fits => Ok(None),
        _ if reserved > Bytes(0) => Ok(Some(Attempt::Blocked(full()))),
        _ => Err(full()),
    }
}

/// Tells the site's state machine whether a local container sleeps.
pub(crate) fn observation(core: &LoopCore, container: ContainerId) -> Input {
    let sleep = core.context.sleepers().of(&container).filter(|sleep| sleep.phase == Phase::Asleep);
    let epoch = core.ledger.state().container(&container).filter(|_| core.owns(&container)).map(|known| known.epoch);
    let memory = sleep.map(|sleep| sleep.memory_of(&container).unwrap_or(Bytes(0)));
    Input::Observed(Observation::Asleep(container, epoch.zip(memory)))
}
