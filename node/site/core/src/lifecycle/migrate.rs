//! Offers a local container at an operator's request, after the checks that need no auction.

use std::time::Duration;

use futures::future::join_all;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ConstraintsView, OfferState};
use godwit_checkpoint::inventory::Obstacle;
use godwit_containers::containers::DeviceOps;
use godwit_containers::traits::LifecycleOps;
use godwit_protocol::cluster::PodHome;
use godwit_protocol::constraints::HostBound;
use godwit_protocol::record::offer::SECOND_WINDOW;
use godwit_protocol::site::{Input, Observation, OperatorCommand};
use godwit_protocol::{ContainerId, OfferId, SiteId};
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::Lifecycle;
use crate::activity::{Activity, Request};
use crate::loop_core::LoopCore;
use crate::problem::stopping;

/// An offer's longest wait for the measurements of its container. After it the last ones count.
const MEASURING: Duration = Duration::from_millis(500);

/// The interval at which an offer is checked for its first bid.
const BID_POLL: Duration = Duration::from_millis(10);

/// The sites to which an operator lets a container move.
#[derive(Clone, Copy, Debug)]
pub enum Destination {
    Best { prefer: Option<SiteId> },
    Only(SiteId),
}

impl Destination {
    const fn site(self) -> Option<SiteId> {
        match self {
            Self::Best { prefer } => prefer,
            Self::Only(site) => Some(site),
        }
    }

    const fn only(self) -> Option<SiteId> {
        if let Self::Only(site) = self { Some(site) } else { None }
    }
}

/// The loss that an operator accepts for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Nothing,
    /// `--force`: kernel state that CRIU changes, or that an older kernel lacks.
    KernelState,
    /// `--restart`: the processes with their memory.
    Memory,
}

impl Loss {
    pub const fn of_force(force: bool) -> Self {
        if force { Self::KernelState } else { Self::Nothing }
    }
}

impl Lifecycle {
    /// Offers a container with its group, and returns the committed offer. If that gets no bid and a site was late for it, a second
    /// offer follows, whose window is [`SECOND_WINDOW`].
    pub async fn migrate(
        &self,
        container: ContainerId,
        destination: Destination,
        loss: Loss,
    ) -> Result<OfferId, ApiProblem> {
        let offer = self.offer_once(container, destination, loss).await?;
        let end = Instant::now() + Duration::from_millis(SECOND_WINDOW.0);
        loop {
            match self.event_loop.core(move |core| core.history.unanswered(&offer, destination.only())).await? {
                Some(OfferState::Bidding) if Instant::now() < end => sleep(BID_POLL).await,
                Some(OfferState::Ended) => break,
                _ => return Ok(offer),
            }
        }
        info!(offer = %offer.short(), "a site was late for the bidding: offering the container again");
        self.offer_once(container, destination, loss).await
    }

    async fn offer_once(
        &self,
        container: ContainerId,
        destination: Destination,
        loss: Loss,
    ) -> Result<OfferId, ApiProblem> {
        let allowed = move |core: &mut LoopCore| {
            check_allowed_to_move(core, &core.ledger.state().leader(&container), destination.site())
                .and_then(|()| check_may_offer(core))
        };
        self.event_loop.core(allowed).await??;
        // The engine's answers count only once a handoff that is already decided has ended.
        self.claim(container, Request::Migrate).await?;
        if loss == Loss::Memory && self.context.sleepers().is_asleep(&container) {
            // A sleeper may save data at its stop signal.
            self.wake_here(container).await?;
        }
        let (is_stopped, obstacle) = self.inspect_for_move(container, MEASURING).await?;
        if let Some(Obstacle { object, remedy, .. }) = obstacle {
            return Err(ApiProblem::new(Kind::Conflict, format!("the container {object}")).remedy(remedy));
        }
        let offered = self.claim_then(container, Request::Migrate, move |_, core, _| {
            let container = core.ledger.state().leader(&container);
            match loss {
                Loss::Memory => check_may_restart(core, &container)?,
                _ if is_stopped => {}
                _ => check_can_dump(core, &container)?,
            }
            check_destination(core, destination)?;
            core.forced.remove(&container);
            core.forced.extend((loss == Loss::KernelState).then_some(container));
            core.site.force_migration(container, loss == Loss::KernelState);
            Ok(core.enqueue_operator(match destination {
                _ if loss == Loss::Memory => OperatorCommand::Restart {
                    container,
                    prefer: destination.site(),
                    is_only: matches!(destination, Destination::Only(_)),
                },
                Destination::Best { prefer } => OperatorCommand::Migrate { container, prefer },
                Destination::Only(target) => OperatorCommand::MigrateTo { container, target },
            }))
        });
        let offer = offered.await?.await.map_err(|_| stopping())?.ok_or_else(|| {
            ApiProblem::new(Kind::Conflict, "an offer for the container is already pending")
                .remedy("watch it with `godwit offers`")
        })?;
        offer.committed().await.map(OfferId::from)
    }

    /// Whether a container's whole group is stopped or asleep now, and the obstacle to its move if it is stopped. Waits at
    /// most for `measuring` until the group is measured.
    pub async fn inspect_for_move(
        &self,
        container: ContainerId,
        measuring: Duration,
    ) -> Result<(bool, Option<Obstacle>), ApiProblem> {
        let inspections = self.event_loop.ask(move |host, core| {
            let members = core.ledger.state().group_members(&container).into_iter();
            join_all(members.filter(|id| core.allows(id, Request::Access)).map(|id| host.handle.inspection(core, id)))
        });
        inspections.await?.await;
        self.measure_for_offer(container, measuring).await?;
        self.event_loop
            .ask(move |host, core| {
                if !core.allows(&container, Request::Access) {
                    return (false, None);
                }
                if core.has(&container, Activity::Asleep) {
                    return (true, None);
                }
                let is_stopped =
                    core.ledger.state().group_members(&container).iter().all(|id| host.observed.has_ended(id));
                (is_stopped, if is_stopped { stopped_obstacle(core, &container) } else { None })
            })
            .await
    }

    /// Tells the site which devices are held now, what its containers need of a machine and, if that is quick to find out,
    /// a group's files, kernel objects and connections.
    async fn measure_for_offer(&self, container: ContainerId, wait: Duration) -> Result<(), ApiProblem> {
        let (runtime, members) = (&self.context.runtime, self.context.ledger.borrow().group_members(&container));
        let measured = join_all(members.into_iter().map(|id| async move {
            let (files, counts) =
                tokio::join!(timeout(wait, runtime.file_footprint(id)), timeout(wait, runtime.census(id)));
            // A member that has exited has only files.
            let files = files.into_iter().flatten().map(move |files| Observation::Files(id, files));
            files.chain(counts.ok().and_then(Result::ok).unwrap_or_default()).collect::<Vec<_>>()
        }));
        let mut all = measured.await.concat();
        all.extend(runtime.host_devices().await.ok().map(Observation::Devices));
        all.push(Observation::Needs(runtime.process_needs().await));
        let inputs = all.into_iter().map(Input::Observed);
        self.event_loop.core(move |core| inputs.for_each(|input| core.enqueue_site_input(input))).await
    }
}

fn is_pod(core: &LoopCore, container: &ContainerId) -> bool {
    core.ledger.state().container_attributes(container).has::<PodHome>()
}

/// Whether a container that has exited may move so.
pub(super) fn may_move_stopped(core: &LoopCore, container: &ContainerId) -> bool {
    !is_pod(core, container) && core.allows(container, Request::MoveStopped)
}

fn stopped_obstacle(core: &LoopCore, container: &ContainerId) -> Option<Obstacle> {
    let state = core.ledger.state();
    let (object, remedy) = if is_pod(core, container) {
        ("is stopped, and a Pod moves only while it runs", "start it first")
    } else {
        let hindrance =
            state.group_members(container).iter().find_map(|id| core.hindrance(id, Request::MoveStopped))?;
        let words = hindrance.activity.words();
        (words.state, words.remedy)
    };
    Some(Obstacle::of_container(object, remedy))
}

fn check_may_restart(core: &LoopCore, container: &ContainerId) -> Result<(), ApiProblem> {
    if is_pod(core, container) {
        return Err(ApiProblem::new(Kind::Conflict, "a Pod cannot move with `--restart`")
            .remedy("give it the mode `restart`, or leave the flag out"));
    }
    Ok(())
}

fn check_destination(core: &LoopCore, destination: Destination) -> Result<(), ApiProblem> {
    let (state, Some(site)) = (core.ledger.state(), destination.site()) else { return Ok(()) };
    let name = core.history.site(&site);
    let (error, remedy) = match destination {
        _ if site == core.context.me => (format!("the container is at {name} already"), "name another site, or none"),
        Destination::Only(_) if !state.is_eligible(&site) => {
            (format!("{name} may not run containers"), "`godwit sites` shows each site's role")
        }
        _ => return Ok(()),
    };
    Err(ApiProblem::new(Kind::Conflict, error).remedy(remedy))
}

fn check_allowed_to_move(core: &LoopCore, id: &ContainerId, prefer: Option<SiteId>) -> Result<(), ApiProblem> {
    let state = core.ledger.state();
    let is_bound = |member: &ContainerId| state.container_attributes(member).has::<HostBound>();
    if let Some(name) = state.group_members(id).into_iter().find(is_bound).map(|id| core.history.container(&id)) {
        let with = if state.group(id).is_some() { " with its group" } else { "" };
        return Err(ApiProblem::new(Kind::Conflict, format!("{name} uses its host, and so stays pinned{with}"))
            .remedy(format!("deploy it again without that access, which `godwit inspect {name}` shows")));
    }
    let excluded = prefer.and_then(|site| Some((core.history.site(&site), state.exclusion(id, &site)?)));
    crate::lan::check_move(&core.context, state, id, prefer)?;
    let error = match (excluded, state.constraints(id).filter(|_| state.must_stay(id))) {
        _ if state.group(id).is_some() && state.must_stay(id) => {
            format!("the constraints of its group allow no other site: {}", core.history.group_constraints(state, id))
        }
        (Some((site, exclusion)), _) => format!("the container may not move to {site}: {exclusion}"),
        (None, Some(its)) => {
            format!(
                "the container's constraints allow no other site: {}",
                ConstraintsView::describe(&its, |site| core.history.site(site))
            )
        }
        (None, None) => return Ok(()),
    };
    Err(ApiProblem::new(Kind::Conflict, error).remedy("`godwit update --help` shows how to change the constraints; another operator's site also needs `godwit hosting`"))
}

fn check_may_offer(core: &LoopCore) -> Result<(), ApiProblem> {
    crate::gate::check(core.ledger.state())?;
    core.check_awake()?;
    core.check_ledger("a move")?;
    if !core.ledger.state().is_eligible(&core.context.me) {
        return Err(ApiProblem::new(
            Kind::Conflict,
            "this site may not offer containers: see its role in `godwit status`",
        ));
    }
    Ok(())
}

fn check_can_dump(core: &LoopCore, container: &ContainerId) -> Result<(), ApiProblem> {
    if core.site.is_movable(container) || core.site.leaves_as_files(container) {
        return Ok(());
    }
    if core.site.can_dump() {
        return Err(ApiProblem::new(
            Kind::Conflict,
            "the container holds a device whose state this site cannot checkpoint",
        )
        .remedy("`godwit check` says what would help; `--restart` moves the container without its memory"));
    }
    let why = "this site cannot checkpoint a stateful container: its CRIU is missing, too old, or fails on this kernel";
    Err(ApiProblem::new(Kind::Conflict, why)
        .remedy("`godwit doctor` says what is missing; restart godwit once that is fixed, or move it without its memory by `--restart`"))
}
