//! Performs this site's duty in a round of reboots: observes the machine, drains it, reboots it, and appends each step.
//!
//! The ledger has the stage, so a daemon that restarts goes on from there.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use godwit_api::error::ApiProblem;
use godwit_api::view::{DrainOutcome, DrainReport};
use godwit_config::storage::json;
use godwit_config::storage::layout::{BOOT, PROBLEMS_BEFORE_REBOOT, REBOOT_DRAIN};
use godwit_containers::systemd;
use godwit_daemon_core::keeper::{Next, Outcome, changes};
use godwit_daemon_core::lifecycle::jobs::is_job;
use godwit_daemon_core::loop_core::LoopCore;
use godwit_daemon_core::problem::unsaved;
use godwit_ledger::fleet::Condition;
use godwit_ledger::reboot::{Action, Machine, Stage, duty};
use godwit_options::clock::now;
use godwit_protocol::record::reboot::{RebootChange, RebootStep};
use godwit_protocol::{ContainerId, Hash, Millis, SiteId, Time};
use tracing::info;

use super::Reboots;
use crate::reads::Fault;

/// The interval at which the round's current site observes its machine.
const POLL: Duration = Duration::from_millis(500);

/// The least time between the site's last record and one that only says what it waits for.
const WAIT_REPORTS: Duration = Duration::from_secs(10);

/// The time for which a site's services must run after its reboot, since one that cannot work there often crashes after its start.
const PROBATION: Millis = Millis(20_000);

/// The time for which drained containers must run at their new sites, which may have rebooted into a bad kernel before.
const ARRIVAL_PROBATION: Millis = Millis(10_000);

/// The files by which the packages of Debian and of SUSE ask for a reboot.
const REBOOT_FLAGS: [&str; 2] = ["/run/reboot-required", "/run/reboot-needed"];

struct RebootKeeper {
    reboots: Arc<Reboots>,
    last_record: Instant,
    /// Whether this process has begun or resumed the drain of the present turn.
    is_draining: bool,
    /// The result of `systemctl reboot` in the present turn.
    ordered: Option<Result<(), String>>,
    /// The time since which all containers have been started after the reboot.
    started: Option<Time>,
    /// The time at which the drain of the present turn had finished.
    drained: Option<Time>,
}

/// The machine at one moment. A fact that the present stage does not need is absent.
struct Observed {
    boot: Hash,
    obstacle: Option<String>,
    validators_up: BTreeSet<SiteId>,
    conditions: BTreeMap<ContainerId, Condition>,
    moving_live: BTreeSet<ContainerId>,
    drain: Option<DrainReport>,
    /// Whether the drained containers have yet to show that they run elsewhere.
    is_on_probation: bool,
    problem: Option<String>,
}

impl Reboots {
    pub fn keep_reboots(self: Arc<Self>) {
        let keeper = self.context.keepers.define("reboot", "take this site's turn to reboot");
        let keeper = keeper.woken_by(changes(&self.context.ledger)).paced(POLL);
        let state = RebootKeeper {
            reboots: self,
            last_record: Instant::now(),
            is_draining: false,
            ordered: None,
            started: None,
            drained: None,
        };
        keeper.spawn(state, |this| Box::pin(this.run()));
    }
}

impl RebootKeeper {
    async fn run(&mut self) -> Outcome {
        let (me, state) = (self.reboots.context.me, self.reboots.context.ledger.borrow().clone());
        let Some(mine) = state.reboot_round(&me).and_then(|round| round.current()).filter(|its| its.site == me) else {
            return self.end_drain().await.map(|()| Next::Idle);
        };
        if self.reboots.event_loop.core(|core| core.check_awake()).await?.is_err() {
            return Ok(Next::After(POLL));
        }
        let observed = self.observe(mine.stage, mine.timeout).await?;
        let duty = duty(&state, me, now(), &observed);
        match duty.action {
            Some(Action::Append(RebootChange::Step(_, RebootStep::Wait(_))))
                if self.last_record.elapsed() < WAIT_REPORTS => {}
            Some(Action::Append(change)) => {
                if matches!(change, RebootChange::Step(_, RebootStep::Take(_))) {
                    let file = self.reboots.context.config.data_dir.join(PROBLEMS_BEFORE_REBOOT);
                    let faults = self.reboots.reads.faults(PROBATION).await?;
                    json::write(&file, &faults.iter().map(identity).collect::<Vec<_>>()).map_err(unsaved)?;
                }
                self.reboots.event_loop.append(change.into()).await?;
                self.last_record = Instant::now();
            }
            Some(Action::Reboot) if self.ordered.is_none() => {
                info!("rebooting the machine");
                self.ordered = Some(systemd::reboot().await);
            }
            Some(Action::Reboot) | None => {}
        }
        match duty.drains {
            // The other half of the stage is for replicas that start elsewhere, and for the record.
            true => self.keep_draining(Millis(mine.timeout.0 / 2)).await?,
            false => self.end_drain().await?,
        }
        Ok(Next::After(POLL))
    }

    async fn keep_draining(&mut self, within: Millis) -> Result<(), ApiProblem> {
        if !self.is_draining {
            fs::File::create(self.reboots.context.config.run_dir.join(REBOOT_DRAIN)).map_err(unsaved)?;
            self.reboots.lifecycle.drain_until_boot(within).await?;
            self.is_draining = true;
        }
        Ok(())
    }

    /// Ends the drain of a turn that has ended without a reboot.
    async fn end_drain(&mut self) -> Result<(), ApiProblem> {
        (self.is_draining, self.ordered, self.drained) = (false, None, None);
        let marker = self.reboots.context.config.run_dir.join(REBOOT_DRAIN);
        if marker.exists() && !systemd::is_shutting_down().await {
            self.reboots.lifecycle.cancel_drain_until_boot().await?;
            fs::remove_file(marker).map_err(unsaved)?;
        }
        Ok(())
    }

    async fn observe(&mut self, stage: Stage, timeout: Millis) -> Result<Observed, ApiProblem> {
        let reboots = Arc::clone(&self.reboots);
        let Reboots { context, event_loop, lifecycle, .. } = &*reboots;
        let boot = boot_id(&context.config.run_dir).map_err(unsaved)?;
        let is_back = matches!(stage, Stage::Draining(before) | Stage::Rebooting(before) if before != boot);
        let drain = if self.is_draining { Some(lifecycle.drain_report().await?) } else { None };
        let is_undrained = self.ordered.is_none() && drain.as_ref().is_some_and(|report| !report.on);
        let finished = drain.iter().filter(|report| report.finished && matches!(stage, Stage::Draining(_)));
        let moved: Vec<ContainerId> = finished
            .flat_map(|report| &report.outcomes)
            .filter(|one| matches!(one.outcome, DrainOutcome::Moved | DrainOutcome::Restarted))
            .map(|one| one.container)
            .collect();
        let probation = ARRIVAL_PROBATION.min(Millis(timeout.0 / 4));
        let is_on_probation = !moved.is_empty() && now().since(*self.drained.get_or_insert_with(now)) < probation;
        let obstacle = match stage {
            Stage::Waiting => systemd::check_can_reboot().await.err(),
            _ if is_undrained => Some("`godwit drain --off` has ended its drain".to_owned()),
            _ if !moved.is_empty() => {
                let is_moved = |fault: &Fault| fault.container.is_some_and(|id| moved.contains(&id));
                self.new_faults()
                    .await?
                    .into_iter()
                    .find(is_moved)
                    .map(|fault| format!("after its drain, {}", fault.text))
            }
            _ => self.ordered.clone().and_then(Result::err),
        };
        let problem = if is_back { self.problem().await? } else { None };
        let (validators_up, conditions, moving_live) =
            event_loop.core(|core| (validators_up(core), conditions(core), moving_live(core))).await?;
        Ok(Observed { boot, obstacle, validators_up, conditions, moving_live, drain, is_on_probation, problem })
    }

    /// The faults that the site did not have before its turn.
    async fn new_faults(&self) -> Result<Vec<Fault>, ApiProblem> {
        let file = self.reboots.context.config.data_dir.join(PROBLEMS_BEFORE_REBOOT);
        let before: Vec<String> = json::read(&file).ok().flatten().unwrap_or_default();
        let mut faults = self.reboots.reads.faults(PROBATION).await?;
        faults.retain(|fault| !before.iter().any(|old| is_same_problem(old, &identity(fault))));
        Ok(faults)
    }

    /// The first new fault after the reboot, or else what the site's containers still have to show.
    async fn problem(&mut self) -> Result<Option<String>, ApiProblem> {
        let context = &self.reboots.context;
        if let Some(first) = self.new_faults().await?.into_iter().next() {
            return Ok(Some(first.text));
        }
        if context.has_rebooted() || !context.ended().all().is_empty() {
            return Ok(Some("not all of its containers have started: see `godwit ps`".to_owned()));
        }
        let state = context.ledger.borrow().clone();
        let has_services =
            state.containers_of(&context.me).any(|(id, _)| !context.is_stopped(id) && !is_job(&state, id));
        let is_early = has_services && now().since(*self.started.get_or_insert_with(now)) < PROBATION;
        Ok(is_early.then(|| format!("its containers have run for less than {} s", PROBATION.0 / 1000)))
    }
}

/// The text by which a fault is known again after the reboot.
fn identity(fault: &Fault) -> String {
    fault.container.map_or_else(|| fault.text.clone(), |id| id.to_string())
}

/// Identifies this boot by the time at which it was first asked for. Sites in containers share the kernel's boot id.
fn boot_id(run_dir: &Path) -> io::Result<Hash> {
    let file = run_dir.join(BOOT);
    if !file.try_exists()? {
        json::write(&file, &now())?;
    }
    Ok(Hash::of(&fs::read(file)?))
}

/// Compares two problems without their numbers, which are mostly ages.
fn is_same_problem(one: &str, other: &str) -> bool {
    let is_word = |word: &&str| word.parse::<f64>().is_err();
    one.split(' ').filter(is_word).eq(other.split(' ').filter(is_word))
}

fn validators_up(core: &LoopCore) -> BTreeSet<SiteId> {
    let is_up = |site: &SiteId| core.contact.hears(site, Instant::now()) && core.context.net.is_reachable(site);
    core.ledger.state().validators().iter().copied().filter(is_up).collect()
}

fn conditions(core: &LoopCore) -> BTreeMap<ContainerId, Condition> {
    let members = core.ledger.state().fleets().flat_map(|fleet| fleet.members.keys());
    members.map(|id| (*id, core.member_condition(id))).collect()
}

fn moving_live(core: &LoopCore) -> BTreeSet<ContainerId> {
    let state = core.ledger.state();
    let owned = state.containers_of(&core.context.me).map(|(id, _)| *id);
    owned.filter(|id| !core.site.leaves_as_files(&state.leader(id))).collect()
}

impl Machine for Observed {
    fn boot(&self) -> Hash {
        self.boot
    }

    fn needs_reboot(&self) -> bool {
        REBOOT_FLAGS.iter().any(|flag| Path::new(flag).exists())
    }

    fn obstacle(&self) -> Option<String> {
        self.obstacle.clone()
    }

    fn hears(&self, site: &SiteId) -> bool {
        self.validators_up.contains(site)
    }

    fn condition(&self, member: &ContainerId) -> Condition {
        self.conditions.get(member).copied().unwrap_or(Condition::Unknown)
    }

    fn moves_live(&self, container: &ContainerId) -> bool {
        self.moving_live.contains(container)
    }

    fn is_drained(&self) -> bool {
        // A drain also finishes at its deadline, when a container may still need this site's pages.
        self.drain
            .as_ref()
            .filter(|_| !self.is_on_probation)
            .is_some_and(|its| its.finished && its.outcomes.iter().all(|one| one.outcome != DrainOutcome::Pending))
    }

    fn losses(&self) -> Option<String> {
        let report = self.drain.as_ref()?;
        let containers = report.outcomes.iter().filter(|one| one.outcome != DrainOutcome::Moved);
        let connections =
            report.connections.iter().map(|its| format!("{} lost {} of its connections", its.name, its.count));
        let all: Vec<_> = containers.map(ToString::to_string).chain(connections).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    fn problem(&self) -> Option<String> {
        self.problem.clone()
    }
}
