//! Puts local containers to sleep and wakes them, in their queues of tasks. `keeper` does both without a command.
//!
//! Invariant: a sleeper wakes only while it is certainly this site's and has no open offer, as a container is started after a boot.

mod keeper;
mod ready;
mod shutdown;
mod work;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::join_all;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_containers::ErrorKind;
use godwit_options::SleepAfter;
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::site::{Input, Observation};
use godwit_protocol::sleep::Phase;
use godwit_protocol::{Bytes, ContainerId};
use parking_lot::Mutex;
use tracing::info;

pub(crate) use self::shutdown::sleep_until_boot;
use crate::activity::{Activity, Ask, Claim, Decision, Request, StartCause};
use crate::lifecycle::autostart::is_certainly_ours;
use crate::lifecycle::{Lifecycle, LifecycleHost};
use crate::loop_core::{Completion, LoopCore};
use crate::problem::{elsewhere, engine};

/// The longest time for which a waking waits for the end of a handoff, or for the ledger.
const WAIT: Duration = Duration::from_secs(20);
/// The longest wait for the commit of an offer that was made for lack of room.
const OFFERING: Duration = Duration::from_secs(3);
/// The time from the end of a waking until the site has measured its memory.
const MEASURING: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

/// The memory of the groups that wake, by their leaders, until the site's measurements have it.
pub(crate) type Reserved = Arc<Mutex<BTreeMap<ContainerId, std::sync::Weak<Bytes>>>>;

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
pub fn check_options(deploy: &Deploy) -> Result<(), ApiProblem> {
    let Some(after) = deploy.options.host.sleep_after_ms else { return Ok(()) };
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

impl Lifecycle {
    /// Puts a container to sleep with its group; a no-op if it sleeps.
    pub async fn sleep(&self, container: ContainerId) -> Result<(), ApiProblem> {
        self.claim_then(container, Request::Sleep, |host, core, claim| host.begin_sleep(core, claim, false))
            .await?
            .wait()
            .await
    }

    /// Wakes a container with its group. A site without room offers it, and then fails with the name of its new site.
    pub async fn wake(&self, container: ContainerId) -> Result<(), ApiProblem> {
        self.wake_by(container, Search::Allowed).await
    }

    /// Wakes a container with its group at this site, for a command that needs its processes or changes its files.
    pub async fn wake_here(&self, container: ContainerId) -> Result<(), ApiProblem> {
        self.wake_by(container, Search::None).await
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
    /// With `ends_at_boot` the group wakes without a packet, as soon as nothing hinders that.
    pub fn begin_sleep(
        &self,
        core: &mut LoopCore,
        claim: Claim,
        ends_at_boot: bool,
    ) -> Result<Completion<()>, ApiProblem> {
        let (state, this) = (core.ledger.state(), self.handle.clone());
        let (leader, members) = (state.leader(&claim.container), state.group_members(&claim.container));
        let used = members.iter().filter_map(|id| core.load.containers.get(id)).map(|used| used.memory.0).sum();
        let (guest, platform) =
            (core.context.disk.guest_at(state.home(&leader).as_ref()), core.site.platform().clone());
        let inspections = join_all(members.iter().map(|id| this.inspection(core, *id)));
        Ok(core.in_turn(claim.clone(), async move {
            let slept = async {
                if let Some(guest) = &guest {
                    guest.admit(used).await?;
                }
                // The checkpoints for its standby track the same pages.
                let _copies = this.protector.pause_copies(leader).await;
                claim.sleep(members, platform, ends_at_boot).await.map_err(|error| match error.cause {
                    ErrorKind::NotRunning => {
                        ApiProblem::new(Kind::Conflict, "the container is stopped, and takes no memory")
                    }
                    _ => engine(error),
                })
            };
            let slept = slept.await;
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
        let claim = if phase == Some(Phase::Waking) {
            core.context.claims.impose(container, Activity::Command, None)
        } else {
            // A sleeper that arrives has its record only at the end of its handoff.
            let request = if phase == Some(Phase::Asleep) { Request::Wake } else { Request::Thaw };
            let claim = match claim_for_waking(core, &request.of(container))? {
                Ok(claim) => claim,
                Err(problem) => return Ok(Attempt::Blocked(problem)),
            };
            if let Some(attempt) = find_room(core, leader, search, this.reserved_beside(leader))? {
                return Ok(attempt);
            }
            claim
        };
        let (members, platform) = (core.ledger.state().group_members(&container), core.site.platform().clone());
        members.iter().for_each(|id| core.enqueue_site_input(Input::Observed(Observation::Asleep(*id, None))));
        let wake = || {
            let (claim, platform) = (claim.clone(), platform.clone());
            async move { claim.wake(platform).await }
        };
        let inspections = join_all(members.iter().map(|id| this.inspection(core, *id)));
        let (from_disk, in_memory) = (this.launch(core, StartCause::Wake, members, wake()), wake());
        let reserved = this.reserve(leader);
        Ok(Attempt::Begun(core.in_turn(claim, async move {
            // A sleep may have come first in the queue. Processes that still exist need no gate.
            let woken = if this.context.sleepers().is_asleep(&container) {
                info!(%container, "waking a container");
                from_disk.await
            } else {
                let woken = in_memory.await;
                inspections.await;
                woken
            };
            tokio::spawn(tokio::time::sleep(MEASURING).map(move |()| drop(reserved)));
            woken.map_err(engine)
        })))
    }
}

/// Claims a sleeper. The inner error passes by itself, and the outer one is final.
fn claim_for_waking(core: &LoopCore, ask: &Ask) -> Result<Result<Claim, ApiProblem>, ApiProblem> {
    let state = core.ledger.state();
    let claim = match core.try_claim(ask) {
        Ok(claim) if ask.request == Request::Thaw => return Ok(Ok(claim)),
        Ok(claim) => claim,
        Err(hindrance) if hindrance.decision == Decision::Wait => return Ok(Err(hindrance.problem(state))),
        Err(hindrance) => return Err(hindrance.problem(state)),
    };
    Ok(match is_certainly_ours(core, &state.leader(&ask.container)) {
        Ok(true) => Ok(claim),
        Ok(false) => Err(elsewhere(state, &ask.container)),
        Err(awaited) => {
            Err(ApiProblem::new(Kind::Unavailable, format!("the container sleeps on, and waits for {awaited}")))
        }
    })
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
pub fn observation(core: &LoopCore, container: ContainerId) -> Input {
    let sleep = core.context.sleepers().of(&container).filter(|sleep| sleep.phase == Phase::Asleep);
    let epoch = core.ledger.state().container(&container).filter(|_| core.owns(&container)).map(|known| known.epoch);
    let memory = sleep.map(|sleep| sleep.memory_of(&container).unwrap_or(Bytes(0)));
    Input::Observed(Observation::Asleep(container, epoch.zip(memory)))
}
