//! Starts a site's containers after a reboot, once each and with fresh processes, because a site may be unattended.
//! Containers that had ended or were stopped stay down, and the others keep their [order](super::boot_order). Those that are to resume
//! are passed on: to their standbys, or to this site if it has newer files.
//!
//! Invariant: a container that may run elsewhere is never started. Either a quorum has confirmed the ledger and the container
//! has no open handoff, or only this site can be running it ([`godwit_ledger::alone`]). A later handoff waits for the start, as it waits for any operator command.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::future::{FutureExt, join_all};
use godwit_config::storage::layout::{BEGUN, ENGINE, HANDOFFS, RESTARTED};
use godwit_config::storage::markers::Markers;
use godwit_containers::containers::UpdateJournal;
use godwit_containers::traits::LifecycleOps;
use godwit_containers::{ErrorKind, State};
use godwit_ledger::alone::LISTEN;
use godwit_ledger::failover::{may_pass_on, yields_after_reboot};
use godwit_options::RunOptions;
use godwit_protocol::ContainerId;
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::boot_order::Dependency;
use super::{Lifecycle, LifecycleHost};
use crate::activity::{Activity, Claim, Decision, Hindrance, Request};
use crate::loop_core::LoopCore;

/// The retry interval while a container's ownership is uncertain or the engine is not up.
const AGAIN: Duration = Duration::from_secs(2);

/// The additional delay after a failure that may be transient, such as a full disk or a port in use.
const AFTER_FAILURE: Duration = Duration::from_secs(7);

/// Detects a reboot, by the loss of the handoff directory in the tmpfs `run`, and records it in `data`. Must be called
/// before that directory is recreated. The boot id is of no use, because the lab's sites share a kernel.
pub fn notice(data: &Path, run: &Path) -> io::Result<()> {
    if run.join(HANDOFFS).exists() || !data.join(BEGUN).exists() {
        return Ok(());
    }
    File::create(data.join(RESTARTED))?.sync_all()?;
    File::open(data)?.sync_all()
}

/// The exit codes of the containers that had ended by themselves before the reboot.
type Finished = BTreeMap<ContainerId, i64>;

/// The task that restarts the containers that a reboot has stopped.
struct Revival<F> {
    restarted: PathBuf,
    ended: Markers,
    /// Tries to start one container, and answers whether no further attempt is needed.
    revive: F,
}

impl<F: Fn(ContainerId, oneshot::Sender<bool>)> Revival<F> {
    async fn run(self, site: Lifecycle, protected: Vec<ContainerId>, updated: Vec<ContainerId>, finished: Finished) {
        if self.restarted.exists() {
            let ended = [ended(&site, protected, finished).await, updated].concat();
            while let Err(error) = self.note(&ended) {
                warn!(%error, "cannot record the containers to start after the reboot: trying again");
                tokio::time::sleep(AFTER_FAILURE).await;
            }
        }
        self.settle_all().await;
    }

    /// Marks the containers that the reboot stopped, and removes the reboot marker, so that a later daemon process does
    /// not attribute other exits to the reboot.
    fn note(&self, ended: &[ContainerId]) -> io::Result<()> {
        ended.iter().try_for_each(|container| self.ended.set(container))?;
        fs::remove_file(&self.restarted)
    }

    async fn settle_all(self) {
        join_all(self.ended.all().into_iter().map(|container| self.settle(container))).await;
    }

    /// Retries until the container has started, or is known not to need a start at this site.
    async fn settle(&self, container: ContainerId) {
        loop {
            let (tell, told) = oneshot::channel();
            (self.revive)(container, tell);
            // A dropped sender means that the site is stopping. The marker stays for the next daemon process.
            if told.await.unwrap_or_default() {
                return self.ended.clear(&container);
            }
            tokio::time::sleep(AGAIN).await;
        }
    }
}

/// The containers that the reboot has ended, those that their restart policy was about to start, and those of `protected` that the
/// engine has lost. Waits for the engine, which may start later.
async fn ended(site: &Lifecycle, mut protected: Vec<ContainerId>, finished: Finished) -> Vec<ContainerId> {
    loop {
        if let Ok(found) = site.context.runtime.list().await {
            protected.retain(|id| found.iter().all(|found| found.spec.deploy.container != *id));
            let ended = found.into_iter().filter(|found| {
                let (State::Ended { code }, deploy) = (found.state, &found.spec.deploy) else { return false };
                let was_in_a_run =
                    || code != 0 && site.job_logs().get(deploy.container).is_some_and(|log| log.is_open());
                let stays_down =
                    finished.get(&deploy.container).is_some_and(|code| !deploy.options.restart.applies(*code, 0));
                // A Pod begins again with its init containers, and a job's log says whether its run was over.
                let has_own_rule = deploy.options.pod.is_some() || deploy.options.host.schedule.is_some();
                // A member of a sleeping group had exited before the reboot.
                site.context.sleepers().of(&deploy.container).is_none()
                    && (has_own_rule || !stays_down)
                    && (deploy.options.host.schedule.is_none() || was_in_a_run())
                    && !(code == 0 && deploy.options.labels.contains_key(RunOptions::ONE_SHOT))
            });
            return ended.map(|found| found.spec.deploy.container).chain(protected).collect();
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// The containers that ran before an interrupted update. The engine may list neither of their revisions as exited.
fn stopped_by_updates(engine: &Path) -> Vec<ContainerId> {
    let ran =
        |id: &ContainerId| matches!(UpdateJournal::of(engine, *id).read(), Ok(Some(entry)) if entry.intent.revives);
    UpdateJournal::all(engine).into_iter().filter(ran).collect()
}

impl Lifecycle {
    /// Spawns the task that restarts containers after a reboot, if the setting `revive` is on.
    pub(super) fn revive_all(&self, core: &LoopCore, finished: Finished) {
        let revival = self.revival();
        if core.context.config.revive {
            let protected = core.ledger.state().all_protected().map(|(id, ..)| id).filter(|id| core.owns(id));
            let protected = protected.flat_map(|id| core.ledger.state().group_members(&id));
            tokio::spawn(revival.run(
                self.clone(),
                protected.collect(),
                stopped_by_updates(&core.context.config.data_dir.join(ENGINE)),
                finished,
            ));
        } else if core.context.drain.plan().is_some() {
            // The markers are of the drain's fallback, since a boot ends its plan.
            tokio::spawn(revival.settle_all());
        } else {
            let Revival { restarted, ended, .. } = revival;
            // Clear the markers, or enabling `revive` later would start the containers of an old reboot.
            ended.all().iter().for_each(|container| ended.clear(container));
            if restarted.exists() {
                tokio::spawn(self.clone().rewind_pods().map(move |()| fs::remove_file(restarted)));
            }
        }
    }

    /// Spawns the task that starts a container which a drain has marked as ended, once the drain allows that.
    pub fn revive_when_allowed(&self, container: ContainerId) {
        let revival = self.revival();
        tokio::spawn(async move { revival.settle(container).await });
    }

    fn revival(&self) -> Revival<impl Fn(ContainerId, oneshot::Sender<bool>) + Send + Sync + use<>> {
        let site = self.clone();
        let revive = move |container: ContainerId, tell: oneshot::Sender<bool>| {
            let site = site.clone();
            tokio::spawn(async move {
                let dependencies = site.dependencies_of(&[container]).await;
                site.event_loop.tell(move |host, core| host.revive(core, container, &dependencies, tell));
            });
        };
        Revival { restarted: self.context.config.data_dir.join(RESTARTED), ended: self.context.ended(), revive }
    }

    /// Starts a container that a reboot stopped, or passes it on.
    fn start_after_reboot(&self, core: &mut LoopCore, claim: Claim, tell: oneshot::Sender<bool>) {
        let container = claim.container;
        let leader = core.ledger.state().leader(&container);
        // A group stays once one of its members runs here again.
        if yields_after_reboot(core.ledger.state(), &leader) && !core.runs_a_member(&container) {
            return self.protector.pass_on_after_reboot(core, container, tell);
        }
        let (starting, name) = (self.starting(core, claim), core.history.container(&container));
        let (passes_on, event_loop) = (may_pass_on(core.ledger.state(), &leader), self.event_loop.clone());
        let (ended, protector) = (core.context.ended(), self.protector.clone());
        core.queue_for(container, async move {
            // An operator's start came first in the queue.
            if !ended.has(&container) {
                let _ = tell.send(true);
                return;
            }
            let is_settled = match starting.await {
                Ok(()) => {
                    info!(%container, %name, "started a container after the reboot");
                    true
                }
                // The container runs already: an operator started it, or an earlier attempt did without an answer.
                Err(error) if matches!(error.cause, ErrorKind::StillRunning) => true,
                Err(error) if error.cause.is_unclear() || matches!(error.cause, ErrorKind::NoLease) => false,
                Err(error) => {
                    warn!(%container, %name, %error, "cannot start a container after the reboot");
                    let is_absent = matches!(error.cause, ErrorKind::Absent);
                    if passes_on && (is_absent || !protector.retries_start(container)) {
                        let pass_on = move |host: &mut LifecycleHost, core: &mut LoopCore| {
                            host.handle.protector.pass_on_after_reboot(core, container, tell);
                        };
                        return drop(event_loop.ask(pass_on).await);
                    }
                    if !is_absent {
                        // Sleep outside the container's task queue, so as not to delay an operator's command.
                        return drop(tokio::spawn(tokio::time::sleep(AFTER_FAILURE).map(|()| tell.send(false))));
                    }
                    true
                }
            };
            let _ = tell.send(is_settled);
        });
    }
}

impl LifecycleHost {
    /// Starts a container that a reboot stopped, if it should run here and has its turn. Sends `true` on `tell` if no retry is needed.
    fn revive(
        &mut self,
        core: &mut LoopCore,
        container: ContainerId,
        dependencies: &[Dependency],
        tell: oneshot::Sender<bool>,
    ) {
        let claimed = claim_for_revival(core, container).and_then(|claim| {
            let awaited = claim.as_ref().and_then(|_| self.boot_order.awaited(core, container, dependencies));
            awaited.map_or(Ok(claim), Err)
        });
        core.alone.set_waiting(container, claimed.as_ref().err().cloned());
        match claimed {
            Ok(Some(claim)) => self.handle.start_after_reboot(core, claim, tell),
            unclaimed => tell.send(unclaimed.is_ok()).unwrap_or_default(),
        }
    }
}

/// Claims a container that a reboot stopped, if it should run here. The error names the thing that it waits for.
fn claim_for_revival(core: &LoopCore, container: ContainerId) -> Result<Option<Claim>, String> {
    // An operator has started the container already, so any exit since then is not due to the reboot.
    if !core.context.ended().has(&container) {
        return Ok(None);
    }
    match core.try_claim(&Request::Revive.of(container)) {
        Err(Hindrance { activity: Activity::Stopped, .. }) if core.doubt(&container).is_none() => Ok(None),
        _ if !is_certainly_ours(core, &container)? => Ok(None),
        Err(Hindrance { decision: Decision::Refuse, .. }) => Ok(None),
        claimed => claimed.map(Some).map_err(|hindrance| hindrance.activity.words().awaited.to_owned()),
    }
}

/// Whether a container is this site's, if that is certain. The error names the thing that it waits for.
pub(crate) fn is_certainly_ours(core: &LoopCore, container: &ContainerId) -> Result<bool, String> {
    match core.is_named(container) {
        Some(is_named) => Ok(is_named && core.owns(container)),
        None => check_alone(core, container).map(|()| true),
    }
}

/// Fails unless this site may start a container although no quorum has confirmed its ledger. Marks it as started alone.
fn check_alone(core: &LoopCore, container: &ContainerId) -> Result<(), String> {
    let awaited = match core.doubt(container) {
        Some(doubt) => format!("the ledger, because {doubt}"),
        None if !core.context.config.revive_alone => "the ledger, because the setting `revive_alone` is off".to_owned(),
        None if !core.contact.listening_left(Instant::now()).is_zero() => {
            format!("the other sites, for at most {} s", LISTEN.0 / 1000)
        }
        // A member's claim to more blocks counts only while they come.
        None if core.ledger.replica().is_behind() && !core.contact.is_quiet(Instant::now()) => {
            "the later blocks that another site has".to_owned()
        }
        None => {
            let marked = core.context.started_alone().set(container);
            return marked.map_err(|error| format!("room for a marker on the data directory's disk: {error}"));
        }
    };
    Err(awaited)
}

#[cfg(test)]
mod tests {
    use godwit_config::storage::layout::ENDED;

    use super::*;

    #[test]
    fn a_restart_of_the_machine_is_noticed_but_neither_a_first_start_nor_a_restart_of_godwit() {
        let root = tempfile::tempdir().unwrap();
        let [data, run] = ["data", "run"].map(|name| root.path().join(name));
        fs::create_dir(&data).unwrap();
        let is_noticed = || {
            notice(&data, &run).unwrap();
            fs::create_dir_all(run.join(HANDOFFS)).unwrap();
            fs::write(data.join(BEGUN), "1").unwrap();
            data.join(RESTARTED).exists()
        };
        assert!(!is_noticed(), "a first start");
        assert!(!is_noticed(), "a restart of godwit");
        godwit_os::disk::remove_tree(&run).unwrap();
        assert!(is_noticed());
        assert!(is_noticed(), "forgotten by a restart of godwit before the engine has answered");
    }

    #[tokio::test]
    async fn what_ended_with_the_machine_is_started_again_once_and_what_ends_later_is_not() {
        let root = tempfile::tempdir().unwrap();
        let [restarted, ended] = [RESTARTED, ENDED].map(|name| root.path().join(name));
        let (requests, mut requested) = tokio::sync::mpsc::unbounded_channel();
        let revive = move |container, tell: oneshot::Sender<bool>| requests.send((container, tell)).unwrap();
        let revival = Revival { restarted, ended: Markers(ended), revive };
        File::create(&revival.restarted).unwrap();
        let with_the_machine = [1, 2].map(|n| ContainerId([n; 16]));
        revival.note(&with_the_machine).unwrap();
        assert!(!revival.restarted.exists(), "the next life would ask the engine what has ended by then");

        let marks = revival.ended.clone();
        let site = async {
            let mut started = Vec::new();
            while let Some((container, tell)) = requested.recv().await {
                started.push(container);
                tell.send(true).unwrap();
            }
            started
        };
        let (started, ()) = tokio::join!(site, revival.settle_all());
        assert_eq!(started, with_the_machine);
        assert!(marks.all().is_empty(), "the next life would start them once more");
    }
}
