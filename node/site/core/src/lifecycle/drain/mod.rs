//! Begins and ends the drain of this site, and reports what still depends on the site.
//!
//! | begun by | deadline | containers that stay | ends |
//! | --- | --- | --- | --- |
//! | `godwit drain` | none | run on | by `--off` |
//! | `godwit drain --deadline` | until the next boot | sleep or stop before the deadline | by `--off` |
//! | a shutdown, or `godwit reboot` | yes | sleep or stop after the event loop has ended | with the next boot |

mod deadline;
mod shutdown;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::Path;

use godwit_api::acting;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{DependentConnections, DrainDeadline, DrainReport};
use godwit_config::storage::layout::DRAINED;
use godwit_dataplane::{dependent, lan};
use godwit_ledger::state::Auction;
use godwit_options::clock::now;
use godwit_protocol::site::{DrainSchedule, Input, OperatorCommand};
use godwit_protocol::{ContainerId, Millis, SiteId};
use tracing::info;

pub use self::shutdown::end_containers;
use crate::context::SiteContext;
use crate::drain_book::{Cause, Fallback, Plan};
use crate::lifecycle::Lifecycle;
use crate::loop_core::LoopCore;
use crate::problem::{stopping, unsaved};

/// The deadlines that a command may set, in milliseconds.
const DEADLINES: RangeInclusive<u64> = 1_000..=86_400_000;

impl Lifecycle {
    /// Begins or ends the drain, and returns the containers that still depend on this site.
    pub async fn drain(&self, on: bool) -> Result<Vec<ContainerId>, ApiProblem> {
        self.change_drain(move |core| {
            remember(&core.context.config.data_dir, on).map_err(unsaved)?;
            if on { Ok(()) } else { adopt(core, None) }
        })
        .await
    }

    /// As [`Self::drain`], with a deadline.
    pub async fn drain_by(&self, deadline: DrainDeadline) -> Result<Vec<ContainerId>, ApiProblem> {
        if !DEADLINES.contains(&deadline.within_ms) {
            return Err(ApiProblem::new(Kind::Invalid, "a drain's deadline must be from 1 s to 1 day"));
        }
        let schedule = DrainSchedule::new(now(), Millis(deadline.within_ms));
        let fallback = Some(if deadline.comes_back { Fallback::Sleep } else { Fallback::Stop });
        self.begin_drain(Plan { schedule, fallback, cause: Cause::Command }).await
    }

    /// Begins a drain that ends with the next boot. The containers that cannot move run on.
    pub async fn drain_until_boot(&self, within: Millis) -> Result<(), ApiProblem> {
        let schedule = DrainSchedule::new(now(), within);
        self.begin_drain(Plan { schedule, fallback: None, cause: Cause::Reboot }).await.map(drop)
    }

    /// Ends the drain of [`Self::drain_until_boot`]. A drain by command goes on.
    pub async fn cancel_drain_until_boot(&self) -> Result<(), ApiProblem> {
        let cancel = |core: &mut LoopCore| {
            let other = core.context.drain.plan().filter(|plan| plan.cause != Cause::Reboot);
            adopt(core, other)
        };
        self.change_drain(cancel).await.map(drop)
    }

    pub async fn drain_report(&self) -> Result<DrainReport, ApiProblem> {
        let (book, on) = (&self.context.drain, is_drained(&self.context));
        let deadline_in_ms = book.plan().map(|plan| plan.schedule.deadline.since(now()).0);
        let mut report = DrainReport { on, deadline_in_ms, ..book.report.lock().clone() };
        if on {
            report.connections = dependent_connections(&self.context).await?;
            report.held = self.event_loop.core(|core| core.budget_waits()).await?;
        }
        if on && deadline_in_ms.is_none() {
            report.finished = self.event_loop.core(|core| still_needed_by(core).is_empty()).await?;
        }
        Ok(report)
    }

    async fn begin_drain(&self, plan: Plan) -> Result<Vec<ContainerId>, ApiProblem> {
        self.change_drain(move |core| {
            crate::gate::check(core.ledger.committed())?;
            if plan.cause == Cause::Command {
                remember(&core.context.config.data_dir, true).map_err(unsaved)?;
            }
            let plan = core.context.drain.plan().map_or(plan, |earlier| earlier.merged(plan));
            adopt(core, Some(plan))
        })
        .await
    }

    /// Changes the drain's marker or its plan on the event loop, and has the site follow them.
    async fn change_drain(
        &self,
        change: impl FnOnce(&mut LoopCore) -> Result<(), ApiProblem> + Send + 'static,
    ) -> Result<Vec<ContainerId>, ApiProblem> {
        let begin = move |core: &mut LoopCore| {
            change(core)?;
            let on = is_drained(&core.context);
            // The drain takes effect even if the site may have missed blocks, but then it cannot list its containers.
            let left = if on { core.check_awake().map(|()| still_needed_by(core)) } else { Ok(Vec::new()) };
            Ok::<_, ApiProblem>((core.enqueue_operator(OperatorCommand::Drain(on)), left))
        };
        let (published, left) = self.event_loop.core(begin).await??;
        published.await.map_err(|_| stopping())?;
        left
    }
}

/// Continues the drain of the previous process, once the site's state machine has recovered.
pub fn resume(core: &mut LoopCore) {
    if is_drained(&core.context) {
        info!("this site is still being drained; `godwit drain --off` ends it");
        follow_plan(core);
        core.hold_back_replicas();
        core.enqueue_site_input(Input::Operator(OperatorCommand::Drain(true)));
    }
}

/// Counts the connections of other sites' containers that pass through this site.
pub fn dependent_connections(
    context: &SiteContext,
) -> impl Future<Output = Result<Vec<DependentConnections>, ApiProblem>> + use<> {
    let (state, range, me) = (context.ledger.borrow().clone(), context.range, context.me);
    async move {
        if state.containers().all(|(_, known)| known.owner == me) {
            return Ok(Vec::new());
        }
        let counts = dependent::connections(range).await.map_err(|error| ApiProblem::failed(&error))?;
        let views = counts.into_iter().filter_map(|(address, count)| {
            let container = state.container_at(&address)?;
            let known = state.container(&container).filter(|known| known.owner != me)?;
            Some(DependentConnections { container, name: known.register.name.to_string(), count })
        });
        let mut all: Vec<_> = views.collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }
}

/// Whether this site still runs a container that can leave.
pub fn has_movable(core: &LoopCore) -> bool {
    let state = core.ledger.state();
    state
        .containers_of(&core.context.me)
        .any(|(id, known)| known.open.is_some() || core.runs_a_member(id) && !state.must_stay(id))
}

fn is_drained(context: &SiteContext) -> bool {
    context.drain.plan().is_some() || context.config.data_dir.join(DRAINED).exists()
}

/// Stores a plan or its end, and passes that to the site's state machine.
fn adopt(core: &mut LoopCore, plan: Option<Plan>) -> Result<(), ApiProblem> {
    if plan != core.context.drain.plan() {
        core.context.drain.set_plan(plan).map_err(unsaved)?;
        follow_plan(core);
    }
    Ok(())
}

fn follow_plan(core: &mut LoopCore) {
    let plan = core.context.drain.plan();
    core.site.schedule_drain(plan.map(|plan| plan.schedule), plan.is_some_and(|plan| plan.comes_back()));
}

/// The containers of [`still_at`], and those whose LAN addresses this site still forwards.
fn still_needed_by(core: &LoopCore) -> Vec<ContainerId> {
    let state = core.ledger.state();
    let forwarded = lan::forwarded().into_iter().filter_map(|address| state.container_at(&address));
    let all: BTreeSet<ContainerId> = still_at(&core.context.me, state).into_iter().chain(forwarded).collect();
    all.into_iter().collect()
}

/// Stores whether the site is drained, for its next start, and who began that, for its offers.
fn remember(data_dir: &Path, on: bool) -> std::io::Result<()> {
    let mark = data_dir.join(DRAINED);
    let create = || {
        let file = File::options().create(true).append(true).open(&mark)?;
        if file.metadata()?.len() == 0 {
            // A full disk must not prevent the drain.
            drop(serde_json::to_writer(&file, &acting::current()).map(|()| file.sync_all()));
        }
        Ok(())
    };
    match if on { create() } else { std::fs::remove_file(&mark) } {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    File::open(data_dir)?.sync_all()
}

/// The containers that keep a site from being empty: those that it owns, those that still need its pages for post-copy,
/// and those that it has won or bid for.
fn still_at(site: &SiteId, ledger: &godwit_ledger::state::State) -> Vec<ContainerId> {
    let owned = ledger.containers_of(site).map(|(id, _)| *id);
    let may_win = |auction: &Auction| auction.award.is_none() && auction.bids.iter().any(|(bidder, _)| bidder == site);
    let moving = ledger.offers().filter(|(_, auction)| auction.is_party(site) || may_win(auction));
    let left: BTreeSet<ContainerId> =
        owned.chain(moving.flat_map(|(_, auction)| ledger.group_members(&auction.body.container))).collect();
    left.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, bid, container, done, register, site};
    use godwit_protocol::Message;

    use super::*;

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
}
