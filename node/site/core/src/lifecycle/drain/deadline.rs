//! Follows a drain with a deadline: finds each container's outcome, and stops those that have not moved in time, or puts them to sleep.
//!
//! Invariant: such a stop is no operator's. The container starts again when the drain ends or the machine boots.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_api::error::ApiProblem;
use godwit_api::view::{DrainOutcome, DrainedContainer};
use godwit_options::clock::now;
use godwit_protocol::ContainerId;
use godwit_protocol::container::Kind;
use godwit_protocol::fleet::Rule;
use tracing::{info, warn};

use super::{adopt, still_needed_by};
use crate::activity::{Activity, Claim, Request};
use crate::context::SiteContext;
use crate::drain_book::{Cause, Fallback, Plan};
use crate::gossip::SETTLED;
use crate::keeper::{Next, Outcome, Tasks, notifications};
use crate::lifecycle::{Lifecycle, LifecycleHost};
use crate::loop_core::{Completion, LoopCore};
use crate::problem::{engine, unsaved};

/// The interval between two reviews of a drain under way, and of a finished one.
const REVIEW: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(1));

/// The pause after a fallback that has failed.
const RETRY: Duration = Duration::from_secs(2);

/// A container that still runs this long before the deadline is killed. It has at least as long after its stop signal.
const KILLING: Duration = Duration::from_secs(2);

/// The work that a review leaves to the keeper.
#[derive(Default)]
struct Review {
    has_news: bool,
    /// The leaders of the groups that need their fallback now.
    due: Vec<(ContainerId, Fallback)>,
}

impl Lifecycle {
    /// Starts the keeper of a drain's deadline.
    pub fn keep_drain_deadline(&self) {
        let keeper = self.context.keepers.define("drain-deadline", "meet the drain's deadline");
        let state = (self.clone(), keeper.tasks());
        keeper
            .woken_by(notifications(&self.context.drain.changed))
            .spawn(state, |(this, tasks)| Box::pin(this.follow_deadline(tasks)));
    }

    async fn follow_deadline(&self, tasks: &mut Tasks<ContainerId, ()>) -> Outcome {
        let book = &self.context.drain;
        tasks.take_finished();
        if book.plan().is_none() {
            return Ok(Next::Idle);
        }
        let review = self.event_loop.ask(|host, core| host.review_drain(core)).await??;
        for (leader, fallback) in review.due {
            tasks.start(leader, self.clone().fall_back(leader, fallback));
        }
        if review.has_news {
            book.store_report().await;
        }
        let is_finished = book.report.lock().finished;
        Ok(Next::After(if is_finished { REVIEW.1 } else { REVIEW.0 }))
    }

    async fn fall_back(self, leader: ContainerId, fallback: Fallback) {
        if fallback == Fallback::Sleep {
            let begun = self
                .claim_then(leader, Request::ShutdownSleep, |host, core, claim| host.begin_sleep(core, claim, true));
            let Err(problem) = async { begun.await?.wait().await }.await else { return };
            info!(container = %leader, %problem, "a container cannot sleep before the drain's deadline, and is stopped");
        }
        let begun = self.event_loop.ask(move |host, core| host.begin_stop_until_boot(core, leader));
        if let Err(problem) = async { begun.await??.wait().await }.await {
            warn!(container = %leader, %problem, "cannot stop a container before the drain's deadline");
            tokio::time::sleep(RETRY).await;
        }
    }
}

impl LifecycleHost {
    /// Updates the drain's report.
    fn review_drain(&self, core: &mut LoopCore) -> Result<Review, ApiProblem> {
        let Some(mut plan) = core.context.drain.plan().filter(|_| core.site.is_awake()) else {
            return Ok(Review::default());
        };
        let is_moving = still_needed_by(core).iter().any(|id| self.is_moving(core, &plan, id));
        if plan.cause == Cause::Shutdown && !is_moving && now() < plan.schedule.fallbacks {
            plan.schedule.fallbacks = now();
            adopt(core, Some(plan))?;
        }

        let (state, before) = (core.ledger.state(), core.context.drain.report.lock().outcomes.clone());
        let has_left = |one: &&DrainedContainer| one.site.is_some() && one.outcome != DrainOutcome::Pending;
        let earlier = |id: ContainerId| {
            before.iter().filter(has_left).find(|one| one.container == id && !core.owns(&id)).cloned()
        };
        let owned = state.containers_of(&core.context.me).map(|(id, _)| *id);
        let all: BTreeSet<ContainerId> = owned.chain(before.iter().map(|one| one.container)).collect();
        let mut outcomes: Vec<_> =
            all.into_iter().filter_map(|id| earlier(id).or_else(|| self.drained(core, &plan, id))).collect();
        outcomes.sort_by(|one, other| one.name.cmp(&other.name));

        let (pending, settled): (Vec<_>, Vec<_>) =
            outcomes.iter().partition(|one| one.outcome == DrainOutcome::Pending);
        settled.into_iter().filter(|one| !before.contains(one)).for_each(|one| info!("drain: {one}"));
        let is_due =
            |id: &ContainerId| self.is_up(core, id) && core.allows(id, Request::Access) && !is_protected(core, id);
        let due = pending.iter().map(|one| one.container).filter(is_due);
        let due = due.filter_map(|id| Some((state.leader(&id), plan.due_fallback()?))).collect();
        let is_done = !is_moving && (pending.is_empty() || plan.fallback.is_none());
        let finished = is_done || now() >= plan.schedule.deadline;

        let mut report = core.context.drain.report.lock();
        let has_news = report.finished != finished || before != outcomes;
        (report.finished, report.outcomes) = (finished, outcomes);
        Ok(Review { has_news, due })
    }

    /// A container's entry in the report; none if it was removed.
    fn drained(&self, core: &LoopCore, plan: &Plan, id: ContainerId) -> Option<DrainedContainer> {
        let (state, me) = (core.ledger.state(), core.context.me);
        let known = state.container(&id)?;
        let is_leaving = known.open.and_then(|offer| state.offer(&offer)).is_some_and(|auction| auction.source == me);
        let has_restarted =
            || known.register.profile.kind == Kind::Stateless || core.history.has_restarted(&state.leader(&id));
        let outcome = match known.owner == me {
            false if is_leaving => DrainOutcome::Pending,
            false if has_restarted() => DrainOutcome::Restarted,
            false => DrainOutcome::Moved,
            true if self.is_moving(core, plan, &id) => DrainOutcome::Pending,
            true if is_protected(core, &id) => DrainOutcome::Protected,
            true if self.is_up(core, &id) && plan.fallback.is_some() => DrainOutcome::Pending,
            true if core.has(&id, Activity::Asleep) => DrainOutcome::Asleep,
            true if core.has(&id, Activity::Revival) => DrainOutcome::Stopped,
            true => DrainOutcome::Stays,
        };
        let site = (known.owner != me).then(|| core.history.site(&known.owner));
        Some(DrainedContainer { container: id, name: known.register.name.to_string(), outcome, site })
    }

    /// Whether a container that needs this site arrives, leaves or may yet leave, or its fleet is about to stop it.
    fn is_moving(&self, core: &LoopCore, plan: &Plan, id: &ContainerId) -> bool {
        let is_under_way = !core.allows(id, Request::Access)
            || core.site.may_yet_leave(now(), id)
            || now() < plan.schedule.restarts && self.is_up(core, id) && is_about_to_rest(core, id);
        let is_patient = now() < plan.schedule.fallbacks
            && (plan.cause != Cause::Shutdown || is_listening(core) || self.awaits_measurement(core, id));
        is_under_way && (is_patient || !core.is_cut_off())
            || is_patient && self.is_up(core, id) && could_leave(core, id)
    }

    /// Whether a local container has started or arrived since the last measurement. The site offers it only after the next one.
    fn awaits_measurement(&self, core: &LoopCore, id: &ContainerId) -> bool {
        !core.load.engine_absent && !core.load.containers.contains_key(id) && self.observed.may_run(id)
    }

    /// Whether a local container may have processes.
    fn is_up(&self, core: &LoopCore, id: &ContainerId) -> bool {
        !self.observed.has_ended(id) && !core.has(id, Activity::Asleep)
    }

    /// Stops a group's members side by side, and marks them as a reboot would.
    fn begin_stop_until_boot(&self, core: &mut LoopCore, leader: ContainerId) -> Result<Completion<()>, ApiProblem> {
        let (turn, ended, mut stops) = (core.claim(leader, Request::Access)?, core.context.ended(), Vec::new());
        let members = core.ledger.state().group_members(&leader);
        // The drain may have ended since the review.
        for id in members.into_iter().filter(|id| self.is_up(core, id) && core.has(id, Activity::Deadline)) {
            let (claim, inspection) = (core.claim(id, Request::Access)?, self.handle.inspection(core, id));
            if !ended.has(&id) {
                ended.set(&id).map_err(unsaved)?;
                self.handle.revive_when_allowed(id);
            }
            let context = Arc::clone(&core.context);
            stops.push(async move {
                let stopped = stop_in_time(&context, &claim).await;
                inspection.await;
                stopped
            });
        }
        Ok(core.in_turn(turn, async move { join_all(stops).await.into_iter().collect() }))
    }
}

/// Stops a container, and cuts its stop timeout short if that would outlast the deadline.
async fn stop_in_time(context: &SiteContext, claim: &Claim) -> Result<(), ApiProblem> {
    let left_ms = context.drain.plan().map_or(0, |plan| plan.schedule.deadline.since(now()).0);
    let grace = Duration::from_millis(left_ms).saturating_sub(KILLING).max(KILLING);
    let mut stop = claim.stop();
    if let Ok(stopped) = tokio::time::timeout(grace, &mut stop).await {
        return stopped.map_err(engine);
    }
    let kill = async {
        if context.drain.plan().is_some() && claim.signal_member(true).await.is_ok() {
            warn!(container = %claim.container, "killed a container that had not stopped before the drain's deadline");
        }
    };
    futures::future::join(stop, kill).await.0.map_err(engine)
}

/// Whether this daemon has just started, and may not have heard yet which sites accept containers.
fn is_listening(core: &LoopCore) -> bool {
    let mut others = core.ledger.state().members().filter(|member| member.site != core.context.me);
    now().since(core.context.started) <= SETTLED && others.any(|member| !core.site.is_heard(now(), &member.site))
}

/// Whether a local container could move if the other sites were up and had room.
fn could_leave(core: &LoopCore, id: &ContainerId) -> bool {
    let (state, me) = (core.ledger.state(), core.context.me);
    let leader = state.leader(id);
    (core.site.is_movable(&leader) || core.site.leaves_as_files(&leader))
        && !state.must_stay(id)
        && state.members().any(|member| {
            member.site != me
                && state.is_eligible(&member.site)
                && core.site.named_only(&leader, &member.site).is_none()
        })
}

/// Whether another site has a checkpoint from which it would take a container over.
fn is_protected(core: &LoopCore, id: &ContainerId) -> bool {
    let state = core.ledger.state();
    state.protector(&state.leader(id)).is_some()
}

/// Whether a container is of a fleet of every site, which hands its clients to the other sites and stops it once all others have left.
fn is_about_to_rest(core: &LoopCore, id: &ContainerId) -> bool {
    core.ledger.state().fleet_of(id).is_some_and(|fleet| fleet.terms.rule == Rule::EverySite)
        && core.site.heard(now()).any(|(_, capacity)| capacity.accepting)
        && !super::has_movable(core)
}
