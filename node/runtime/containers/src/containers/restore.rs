//! The one sequence that restores a container or a group: in a move, at a waking, and from a saved checkpoint.
//!
//! | phase | for all members side by side | after a failure |
//! | --- | --- | --- |
//! | [`Containers::restore_processes`] | holds their shared loopback, loads the checkpoints, runs CRIU, rebuilds connections | no start is left |
//! | [`Containers::finish_restores`] | opens the loopback, and takes CRIU's last steps, while all can still go back | CRIU's failure leaves no start |
//! | [`Containers::release_processes`] | lets one member run | its start is cancelled, unless it may run |
//!
//! The caller begins the starts, and makes sure before the release that no other copy runs. A lone container may skip the second
//! phase, whose steps the release then takes.
//!
//! Invariant: the files of all members are in place before the first is restored.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryFutureExt;
use godwit_checkpoint::page_file::PageFile;
use godwit_checkpoint::pages::Store;
use godwit_checkpoint::saved::SavedMemory;
use godwit_protocol::ContainerId;
use tokio::sync::oneshot;

use super::Containers;
use super::checkpoint_dir::{self, IMAGES};
use super::group::{all, blame, by_network};
use super::needs::NeedsBook;
use super::pending_start::PendingStart;
use super::sleep::SleepCheckpoint;
use super::target::Arrival;
use crate::admission::SiteLimits;
use crate::blocking::{on_thread, side_by_side};
use crate::engine::Container;
use crate::logs::transfer::Replay;
use crate::migration::file_sync::Incoming;
use crate::{Deploy, ErrorKind};

/// A container whose start waits for its checkpoint.
pub(super) struct Restore {
    pub deploy: Deploy,
    pub start: Arc<PendingStart>,
    /// The checkpoint directory.
    pub dir: PathBuf,
    /// The socket at which its missing pages are served.
    pub socket: PathBuf,
    /// The time by which its clocks and timers advance.
    pub slept: Option<Duration>,
    pub origin: Origin,
}

/// Where a checkpoint comes from.
pub(super) enum Origin {
    /// A container that is frozen at its source. It keeps its connections, and its flows to the outside.
    Move(Box<Arrival>),
    /// A sleeper. It keeps its connections, but not its flows to the outside, whose translations may have expired.
    Sleep(SleepCheckpoint, PageFile),
    /// A takeover or a backup, with the directory of its images. It gets all its pages before it runs, and its connections are stale.
    Saved(PathBuf, SavedMemory),
}

/// The directory of a checkpoint's images, the pages that are at this site, and the import of the log.
type Loaded = (PathBuf, Box<dyn Store>, Option<Replay>);

impl Restore {
    fn load(&self, files: Option<Incoming>) -> Result<Loaded, ErrorKind> {
        let images = self.dir.join(IMAGES);
        match &self.origin {
            Origin::Move(arrival) => arrival.load(files).map(|(log, pages)| (images, pages, log)),
            Origin::Sleep(checkpoint, pages) => {
                checkpoint.unpack(&self.deploy, &self.dir)?;
                Ok((images, Box::new(pages.clone()), None))
            }
            Origin::Saved(images, memory) => Ok((images.clone(), Box::new(memory.clone()), None)),
        }
    }

    /// Restores the processes, and holds them before their first instruction.
    fn run_criu(&self, (images, pages, log): Loaded, limits: &SiteLimits) -> Result<Option<Replay>, ErrorKind> {
        let restore = &self.start.restore;
        if let Origin::Move(arrival) = &self.origin {
            arrival.check_mounts()?;
        }
        restore.restore_after((&images, &self.socket, pages), self.slept, || {
            restore.confine(limits)?;
            restore.repair(|| checkpoint_dir::read_carried(&self.dir))
        })?;
        if matches!(self.origin, Origin::Saved(..)) {
            restore.complete()?;
        }
        Ok(log)
    }

    fn rebuild_connections(&self) -> Result<(), ErrorKind> {
        match &self.origin {
            Origin::Move(arrival) => arrival.adopt_flows(self.deploy.address)?,
            Origin::Sleep(..) => {}
            Origin::Saved(..) => return Ok(()),
        }
        self.start.restore.rebuild_connections(&self.dir)
    }
}

/// The blocking steps of a restore. A lone container takes them all on the calling thread. CRIU begins once `gate` has opened.
fn restore_side_by_side(
    members: Vec<((Restore, SiteLimits), Option<Incoming>)>,
    gate: oneshot::Receiver<()>,
) -> Result<(), ErrorKind> {
    let began = Instant::now();
    let loaded = side_by_side(members, |((one, limits), files)| one.load(files).map(|loaded| (one, limits, loaded)))?;
    gate.blocking_recv().map_err(|_| ErrorKind::NotRunning)?;
    let kept = began.elapsed();
    let restored = side_by_side(loaded, |(one, limits, loaded)| match one.run_criu(loaded, &limits) {
        Ok(log) => Ok((one, log)),
        Err(cause) => Err(blame(&one.deploy, cause)),
    })?;
    let (restored, logs): (Vec<_>, Vec<_>) = restored.into_iter().unzip();
    let networks = by_network(restored.into_iter().map(|one| (one.deploy.address, one)));
    side_by_side(networks.collect(), |network| network.iter().try_for_each(Restore::rebuild_connections))?;
    // Last, so that the engine writes the logs while CRIU restores.
    side_by_side(logs.into_iter().flatten().collect(), Replay::written)?;
    tracing::debug!(?kept, restored = ?began.elapsed(), "containers.restored");
    Ok(())
}

impl Containers {
    /// Restores all members up to their first instruction, or none. `other_files` runs beside their loading, and ends before
    /// CRIU begins. Members that are restored already only have their pages served again.
    pub(super) async fn restore_processes(
        &self,
        members: Vec<Restore>,
        other_files: impl Future<Output = Result<(), ErrorKind>>,
    ) -> Result<(), ErrorKind> {
        let containers: Vec<_> = members.iter().map(|one| one.deploy.container).collect();
        let restored = async {
            let limits = containers.iter().map(|id| self.config.site_limits(*id)).collect::<Result<Vec<_>, _>>()?;
            let files: Vec<_> = members.iter().map(|one| self.take_incoming(one)).collect();
            let shares_and_waits = |one: &&Restore| one.deploy.shares_network() && one.start.restore.holder().is_some();
            let sharing: Vec<_> = members.iter().filter(shares_and_waits).map(|one| one.deploy.clone()).collect();
            let members: Vec<_> = members.into_iter().zip(limits).zip(files).collect();
            let (open, gate) = oneshot::channel();
            let opening = async move {
                let sharing: Vec<_> = sharing.iter().collect();
                let (held, written) = tokio::join!(self.hold_loopback(&sharing, true), other_files);
                held.and(written).map(|()| open.send(()))
            };
            let (restored, opened) = tokio::join!(on_thread(move || restore_side_by_side(members, gate)), opening);
            opened.and(restored)
        };
        self.cancel_on_failure(&containers, restored).await
    }

    fn take_incoming(&self, member: &Restore) -> Option<Incoming> {
        let Origin::Move(_) = member.origin else { return None };
        self.incoming().remove(&member.deploy.container)
    }

    /// The start of a container that is restored, and waits for its release.
    pub(super) fn held_start(&self, container: ContainerId) -> Option<Arc<PendingStart>> {
        let start = self.pending_starts.get(container)?;
        (start.restore.is_ready_or_held() && start.restore.holder().is_none()).then_some(start)
    }

    /// Takes the restored members through every further step that can fail, including the check of their confinement.
    pub(super) async fn finish_restores(&self, members: &[&Deploy]) -> Result<(), ErrorKind> {
        self.hold_loopback(members, false).await?;
        let containers: Vec<_> = members.iter().map(|deploy| deploy.container).collect();
        let finished = all(members.iter().filter_map(|deploy| {
            let start = self.held_start(deploy.container)?;
            Some(on_thread(move || start.restore.finish()).map_err(move |cause| blame(deploy, cause)))
        }));
        self.cancel_on_failure(&containers, finished).await.map(drop)
    }

    /// Lets the restored processes run. Cancels the start only if they certainly do not.
    pub(super) async fn release_processes(
        &self,
        container: ContainerId,
        found: &Container,
        start: &Arc<PendingStart>,
    ) -> Result<(), ErrorKind> {
        let released = async {
            self.check_driver(container)?;
            self.owe_after_move(&found.spec()?.deploy)?;
            if let Some(Err(cause)) = start.restore.process().map(|pid| NeedsBook(&self.config).adopt(container, pid)) {
                tracing::warn!(%container, %cause, "cannot keep the container's record of needs: it needs all of this machine");
            }
            self.before_member_runs(container);
            let (start, found) = (Arc::clone(start), found.clone());
            match on_thread(move || start.release(&found)).await {
                Err(unclear @ ErrorKind::Deadline(_)) => Ok(Some(unclear)),
                certain => certain.map(|()| None),
            }
        };
        let Some(unclear) = self.cancel_on_failure(&[container], released).await? else { return Ok(()) };
        // They may run. The next call finds out, as after a restart of godwit.
        self.pending_starts.remove(container);
        Err(unclear)
    }
}
