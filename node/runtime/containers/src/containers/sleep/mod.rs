//! Puts containers and groups to sleep as checkpoints on this site's disk, and wakes them, by the phases of `godwit_protocol::sleep`.
//!
//! A sleeper has exited for its engine, unless it is `ready`. For the rest of the site it runs, as a frozen container does, so that no restart policy,
//! boot or failover treats it as ended.
//!
//! Invariant: nothing starts a sleeper or writes its files through this runtime, unless it has voided the checkpoint.

mod book;
mod checkpoint;
mod fall;
mod network;
mod ready;
mod wake;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use godwit_checkpoint::inventory::Obstacle;
use godwit_protocol::capacity::Platform;
use godwit_protocol::sleep::{Continuation, Phase};
use godwit_protocol::{Address, ContainerId};

pub use self::book::{Sleep, Sleepers, Stuck};
pub(super) use self::checkpoint::SleepCheckpoint;
use super::Containers;
use crate::blocking::{QUICK, TRANSFER, within};
use crate::{Answer, ErrorKind, State};

/// The sleepers that a starting site takes over side by side. It waits for the engine to cancel the start of each ready one.
const CONTINUED_AT_ONCE: usize = 8;

/// Sleep and waking. Calls for one group must not overlap.
pub trait SleepOps: Send + Sync {
    /// Puts a container, or all members of a group, to sleep. After an error they run on.
    fn sleep(&self, members: Vec<ContainerId>, platform: Platform, ends_at_boot: bool) -> Answer<'_, ()>;

    /// Wakes a container with its group, and returns once they have all their pages. If they cannot be resumed they sleep on, and
    /// [`Sleepers::stuck`] says why. Only if their checkpoint is void are they started from their files, and [`Sleepers::losses`] says
    /// why. A no-op if they are awake.
    fn wake(&self, container: ContainerId, platform: Platform) -> Answer<'_, ()>;

    /// Has the engine start a sleeper and its group up to their restore, so that they wake sooner. A no-op if they are awake.
    fn make_ready(&self, container: ContainerId, platform: Platform) -> Answer<'_, ()>;

    /// Undoes [`Self::make_ready`].
    fn make_unready(&self, container: ContainerId) -> Answer<'_, ()>;

    /// The leaders of the sleepers that were made ready, each with whether it still is.
    fn ready_sleepers(&self) -> Answer<'_, BTreeMap<ContainerId, bool>>;

    /// The addresses for which packets are held, as soon as there is a further one, or after `most`.
    fn awaited_addresses(&self, most: Duration) -> Answer<'_, BTreeSet<Address>>;

    /// A count that changes whenever a packet from outside arrives for a container; none unless it runs.
    fn received_packets(&self, container: ContainerId) -> Answer<'_, Option<u64>>;

    /// The CPU time of a container's own processes, without that of health checks and other execs; none unless it runs.
    fn own_cpu_time(&self, container: ContainerId) -> Answer<'_, Option<Duration>>;

    /// The clients that wait for a container's answer on a TCP connection.
    fn waiting_clients(&self, container: ContainerId) -> Answer<'_, Vec<SocketAddr>>;
}

impl SleepOps for Containers {
    fn sleep(&self, members: Vec<ContainerId>, platform: Platform, ends_at_boot: bool) -> Answer<'_, ()> {
        let leader = members.first().copied();
        Box::pin(within("checkpoint", leader, TRANSFER, self.fall_asleep(members, platform, ends_at_boot)))
    }

    fn wake(&self, container: ContainerId, platform: Platform) -> Answer<'_, ()> {
        Box::pin(async move {
            for member in self.sleepers.of(&container).map(|sleep| sleep.running()).unwrap_or_default() {
                self.engine.await_repair(member).await;
            }
            within("wake", Some(container), TRANSFER, self.wake_group(container, platform)).await
        })
    }

    fn make_ready(&self, container: ContainerId, platform: Platform) -> Answer<'_, ()> {
        Box::pin(within("prepare", Some(container), TRANSFER, self.ready_sleeper(container, platform)))
    }

    fn make_unready(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within("cancel the start of", Some(container), TRANSFER, self.unready_sleeper(container)))
    }

    fn ready_sleepers(&self) -> Answer<'_, BTreeMap<ContainerId, bool>> {
        Box::pin(std::future::ready(Ok(self.started_sleepers())))
    }

    fn awaited_addresses(&self, most: Duration) -> Answer<'_, BTreeSet<Address>> {
        Box::pin(async move { Ok(self.routes.awaited(most).await) })
    }

    fn received_packets(&self, container: ContainerId) -> Answer<'_, Option<u64>> {
        let count = async move { Ok(self.expect(container).await?.pid.and_then(network::received_packets)) };
        Box::pin(within("measure", Some(container), QUICK, count))
    }

    fn own_cpu_time(&self, container: ContainerId) -> Answer<'_, Option<Duration>> {
        self.measure_work(container, |pid| Ok(Some(super::work::cpu_time(pid))))
    }

    fn waiting_clients(&self, container: ContainerId) -> Answer<'_, Vec<SocketAddr>> {
        self.measure_work(container, super::work::waiting_clients)
    }
}

impl Containers {
    /// Takes over the sleepers. A site also continues with each where its previous process has ended.
    pub(crate) async fn with_sleepers(self, sleepers: &Sleepers) -> Self {
        let this = Self { sleepers: sleepers.clone(), ..self };
        if this.gate.is_some() {
            for batch in sleepers.all().chunks(CONTINUED_AT_ONCE) {
                let continued =
                    batch.iter().map(|its| within("find", Some(its.leader()), QUICK, this.continue_sleep(its)));
                for error in join_all(continued).await.into_iter().filter_map(Result::err) {
                    tracing::warn!(%error, "cannot take a sleeper over from the previous process: `godwit wake` tries again");
                }
            }
            this.end_orphaned_starts().await;
            sleepers.sweep(|container| this.is_in_move_of_files(container)).await;
        }
        this
    }

    async fn continue_sleep(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        match sleep.phase.continuation(self.sleepers.has_rebooted(sleep)) {
            Continuation::Thaw => self.stay_awake(sleep).await,
            // Its handoff decides where its packets go.
            Continuation::StayAsleep if self.is_frozen(sleep.leader()) => Ok(()),
            Continuation::StayAsleep => self.settle_asleep(sleep).await,
            // That takes as long as its pages do, so the site asks for it in the container's queue of tasks.
            Continuation::Release => Ok(()),
            Continuation::Forget => {
                let when = if sleep.phase == Phase::Waking { "woke" } else { "fell asleep" };
                self.sleepers.note_loss(sleep, &format!("the machine stopped while it {when}"));
                self.end_sleep(sleep).await
            }
        }
    }

    /// Deletes a checkpoint, and stops holding packets for it.
    async fn end_sleep(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        self.sleepers.remove(sleep).await?;
        self.route_members(sleep).await
    }

    /// Voids the checkpoint of a container that is stopped or removed, and with it that of its group.
    pub(super) async fn forfeit_sleep(&self, container: ContainerId) -> Result<(), ErrorKind> {
        if let Some(sleep) = self.sleepers.of(&container) {
            self.end_processes(&sleep).await?;
            self.sleepers.remove(&sleep).await?;
            self.release_held(&sleep).await?;
        }
        self.sleepers.clear(container).await;
        Ok(())
    }

    /// A container's state for the rest of the site. `slept` is from before the engine was asked, since it may have woken meanwhile.
    pub(super) fn shown_state(&self, container: ContainerId, slept: bool, state: State) -> State {
        let sleeps = slept || self.sleepers.has_processes(&container);
        if sleeps && matches!(state, State::Ended { .. }) { State::Running } else { state }
    }

    /// Refuses to touch the files of a container whose checkpoint may still be resumed.
    pub(super) fn check_not_asleep(&self, container: ContainerId) -> Result<(), ErrorKind> {
        match self.sleepers.phase(&container) {
            Some(Phase::Falling | Phase::Asleep) => {
                Err(Obstacle::of_container("sleeps", "`godwit wake` it first").into())
            }
            Some(Phase::Waking) | None => Ok(()),
        }
    }
}

/// Kills this process in a test's build, if the file `die-at` in the run directory names this step.
fn reach(run: &std::path::Path, step: &str) {
    let file = run.join("die-at");
    if cfg!(debug_assertions) && std::fs::read_to_string(&file).is_ok_and(|named| named.trim() == step) {
        let _ = std::fs::remove_file(file);
        let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL);
    }
}
