//! Makes sleepers: of containers that run here, and of those that arrive asleep.

use std::path::PathBuf;
use std::time::Duration;

use godwit_checkpoint::pages;
use godwit_protocol::capacity::Platform;
use godwit_protocol::container::Kind;
use godwit_protocol::sleep::Phase;
use godwit_protocol::{Bytes, ContainerId};

use super::book::{Sleep, SleepingMember};
use super::checkpoint::{Processes, empty, fingerprint};
use super::reach;
use crate::blocking::{QUICK, on_thread};
use crate::containers::Containers;
use crate::containers::group::all;
use crate::containers::needs::NeedsBook;
use crate::containers::source::FreezeRecord;
use crate::containers::target::KILLED;
use crate::disk::{free_bytes, sync};
use crate::migration::dump;
use crate::migration::slept::SleepStart;
use crate::monitor::platform::own_terms;
use crate::traits::MemberPaths;
use crate::tree_move::copy;
use crate::{ErrorKind, State};

/// The room that a checkpoint leaves on its disk, for the ledger and for the record that voids it.
const SPARE: u64 = 256 << 20;

/// The interval at which the engine is asked whether it has noticed an exit.
const POLL: Duration = Duration::from_millis(10);

impl Containers {
    pub(super) async fn fall_asleep(
        &self,
        members: Vec<ContainerId>,
        platform: Platform,
        ends_at_boot: bool,
    ) -> Result<(), ErrorKind> {
        match members.iter().find_map(|member| self.sleepers.phase(member)) {
            Some(Phase::Asleep) => return Ok(()),
            Some(_) => return Err(ErrorKind::StillRunning),
            None => {}
        }
        // A shutdown has ended the leases. The fences stay closed, so no client reaches these members.
        for member in &members {
            if ends_at_boot && !self.fences.lacks_room(*member) {
                self.unpause(*member).await?;
            }
        }
        let members = all(members.iter().map(|member| self.member_to_sleep(*member))).await?;
        let mut sleep = Sleep { nonce: rand::random(), phase: Phase::Falling, ends_at_boot, members };
        self.check_room(&sleep).await?;
        if let Err(cause) = self.write_checkpoint(&mut sleep, platform).await {
            return match self.stay_awake(&sleep).await {
                Ok(()) => Err(cause),
                Err(lost) => Err(ErrorKind::StateLost { reason: format!("{cause}; resuming it failed too: {lost}") }),
            };
        }
        reach(&self.config.run, "committed");
        // Until its processes have ended it counts as frozen.
        let settled = self.settle_asleep(&sleep).await;
        self.sleepers.publish(&sleep);
        settled
    }

    async fn member_to_sleep(&self, container: ContainerId) -> Result<SleepingMember, ErrorKind> {
        let found = self.expect(container).await?;
        let deploy = found.spec()?.deploy;
        self.check_engine_sleeps()?;
        if let Some(reason) = deploy.options.sleep_obstacle(deploy.kind == Kind::Stateless) {
            return Err(ErrorKind::Unsupported(format!("{} cannot sleep, because {reason}", deploy.name)));
        }
        let memory = match found.state {
            _ if self.is_frozen(container) => return Err(ErrorKind::Frozen),
            _ if self.fences.is_paused(container) => return Err(ErrorKind::NoLease),
            State::Running => Some(self.engine.memory_of(&found.id).await?),
            State::Ended { .. } => None,
            State::Prepared | State::Absent => return Err(ErrorKind::NotRunning),
        };
        // Only our OCI runtime can wake it.
        self.engine.can_reenter(&found).await?;
        self.await_all_pages(container).await?;
        self.stop_precopy(container).await?;
        self.forget_move(container)?;
        let needs = if memory.is_some() { Some(NeedsBook(&self.config).for_checkpoint(container).await) } else { None };
        Ok(SleepingMember { container, address: deploy.address, memory, files: 0, needs })
    }

    pub(in crate::containers) fn check_engine_sleeps(&self) -> Result<(), ErrorKind> {
        match self.engine.has_pods() {
            true => Err(ErrorKind::Unsupported("containers do not sleep at a Kubernetes node".into())),
            false => Ok(()),
        }
    }

    async fn check_room(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        let memory = sleep.members.iter().filter_map(|member| member.memory).reduce(Bytes::plus);
        let (needed, path) = (memory.ok_or(ErrorKind::NotRunning)?.0 + SPARE, &self.config.state);
        self.with_room(|| async {
            let free = free_bytes(path)?;
            if free < needed { Err(ErrorKind::DiskFull { path: path.clone(), needed, free }) } else { Ok(()) }
        })
        .await
    }

    /// The checkpoint directory of a container's freeze or restore, on the tmpfs.
    pub(super) fn dump_dir(&self, container: ContainerId) -> PathBuf {
        self.work_dir(container).root().join("sleep")
    }

    /// Freezes the members, syncs their checkpoints and files, and stores the phase [`Phase::Asleep`].
    async fn write_checkpoint(&self, sleep: &mut Sleep, platform: Platform) -> Result<(), ErrorKind> {
        let mut terms = own_terms(&self.config.criu).await;
        terms.has_gpu_state = false;
        let paths = |container| MemberPaths { container, dir: self.dump_dir(container), socket: PathBuf::new() };
        let paths: Vec<_> = sleep.members.iter().map(|member| paths(member.container)).collect();
        let begin = || self.sleepers.enter(sleep).map(|()| reach(&self.config.run, "falling"));
        let mut frozen = self.freeze_for_sleep(&paths, terms, begin).await?;
        let since = SleepStart::now();
        reach(&self.config.run, "frozen");

        let mut written = vec![self.config.state.clone()];
        for member in &mut sleep.members {
            let (container, trees) = (member.container, self.trees_of(member.container).await?);
            let (checkpoint, dump) = (self.sleepers.checkpoint(container), self.dump_dir(container));
            let (shm, platform) = (self.carried_shm(container)?, platform.clone());
            let processes = frozen.remove(&container).map(|(init, stdio)| {
                let (needs, ends_at_boot) = (member.needs.clone(), sleep.ends_at_boot);
                (
                    init.pid,
                    Processes {
                        stdio,
                        platform,
                        needs,
                        terms,
                        memory: Bytes(0),
                        ends_at_boot,
                        since: Some(since.clone()),
                    },
                )
            });
            written.extend(trees.iter().cloned());
            (member.memory, member.files) = on_thread(move || {
                checkpoint.begin()?;
                shm.map_or(Ok(()), |shm| copy(&shm, &checkpoint.shm()))?;
                let memory = processes.map(|(pid, processes)| checkpoint.write(pid, &dump, processes)).transpose()?;
                Ok((memory, fingerprint(&trees)?))
            })
            .await?;
        }
        on_thread(move || sync(&written)).await?;
        reach(&self.config.run, "written");
        sleep.phase = Phase::Asleep;
        self.sleepers.store(sleep)
    }

    /// The writable layer of a container, and the volumes that it carries.
    pub(super) async fn trees_of(&self, container: ContainerId) -> Result<Vec<PathBuf>, ErrorKind> {
        let found = self.carried(container, self.expect(container).await?)?;
        let layer = self.engine.find_layer(&found).await?;
        Ok(found.volumes.into_iter().map(|(_, path)| path).chain([layer]).collect())
    }

    /// Resumes members that may be frozen, and deletes their incomplete checkpoint.
    pub(super) async fn stay_awake(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        if sleep.phase == Phase::Asleep {
            // Its write has failed, and may have reached the disk all the same.
            self.sleepers.remove(sleep).await?;
        }
        let thaw = async |member| match self.thaw_from(member).await {
            Ok(_) | Err(ErrorKind::AlreadyRan { .. } | ErrorKind::Absent) => Ok(()),
            Err(ErrorKind::StateLost { reason }) => {
                self.sleepers.note_loss_of(member, &reason);
                Ok(())
            }
            Err(cause) => Err(cause),
        };
        all(sleep.running().into_iter().map(thaw)).await?;
        self.end_sleep(sleep).await?;
        sleep.running().into_iter().for_each(|member| self.hooks.wake(member));
        Ok(())
    }

    /// Brings members with a valid checkpoint to rest: without processes, and with their packets held. Idempotent.
    pub(super) async fn settle_asleep(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        self.route_members(sleep).await?;
        let deploys =
            all(sleep.members.iter().map(async |one| Ok(self.expect(one.container).await?.spec()?.deploy))).await?;
        for deploy in &deploys {
            self.keep_neighbours(deploy).await;
        }
        self.end_processes(sleep).await?;
        reach(&self.config.run, "killed");
        for deploy in &deploys {
            self.keep_image(deploy.container);
        }
        Ok(())
    }

    /// Ends what an interrupted step has left of a sleeper: frozen processes, or restored ones that have not run.
    pub(super) async fn end_processes(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        let left: Vec<_> = sleep.running().into_iter().filter(|id| self.work_dir(*id).root().exists()).collect();
        if left.is_empty() || sleep.phase == Phase::Waking {
            return Ok(());
        }
        all(left.iter().map(|member| self.end_member(*member))).await?;
        for member in &sleep.members {
            // Closed connections would stay in a shared namespace, and clash with the restored ones.
            self.close_shared_network(member.container).await?;
            self.routes.drop_outgoing(member.address).await;
            self.carried_shm(member.container)?.map_or(Ok(()), |shm| empty(&shm))?;
        }
        if self.restore_note(sleep).exists() {
            // CRIU may have left files of its own.
            self.sleepers.enter(&self.with_present_files(sleep.clone()).await?)?;
        }
        left.into_iter().for_each(|member| self.target_work_dir(member).clear());
        Ok(())
    }

    pub(super) async fn end_member(&self, container: ContainerId) -> Result<(), ErrorKind> {
        // An engine may forget that a container has run when a later start is cancelled.
        self.set_stopped_flag(container, KILLED)?;
        self.end_starts(container).await?;
        let work_dir = self.work_dir(container);
        let Some(record) = FreezeRecord::read(&work_dir)? else {
            // The guard outlives a start that has ended while the site was down.
            return Ok(tokio::task::spawn_blocking(move || pages::dismiss(&work_dir.guard())).await?);
        };
        on_thread(move || dump::kill(&work_dir, record.init)).await?;
        let noticed = async {
            while self.find(container).await?.is_some_and(|found| found.state == State::Running) {
                tokio::time::sleep(POLL).await;
            }
            Ok(())
        };
        tokio::time::timeout(godwit_os::deadline::scaled(QUICK), noticed).await.unwrap_or(Err(ErrorKind::StillRunning))
    }

    pub(super) async fn with_present_files(&self, mut sleep: Sleep) -> Result<Sleep, ErrorKind> {
        for member in &mut sleep.members {
            let trees = self.trees_of(member.container).await?;
            member.files = on_thread(move || fingerprint(&trees)).await?;
        }
        Ok(sleep)
    }

    /// Refuses a sleeper whose files are not those of its checkpoint.
    pub(in crate::containers) async fn check_files_unchanged(&self, sleep: &Sleep) -> Result<(), ErrorKind> {
        if self.with_present_files(sleep.clone()).await? == *sleep {
            return Ok(());
        }
        Err(ErrorKind::StateLost {
            reason: "its files were changed while it slept, by something other than Godwit".into(),
        })
    }

    /// Records members as sleepers if they have arrived with their checkpoints. Precedes their release as stopped containers.
    pub(in crate::containers) async fn adopt_sleep(&self, containers: &[ContainerId]) -> Result<(), ErrorKind> {
        if !self.arrives_asleep(containers[0])? {
            return Ok(());
        }
        let members = all(containers.iter().map(async |&container| {
            let address = self.expect(container).await?.spec()?.deploy.address;
            let (memory, needs) =
                self.sleepers.checkpoint(container).processes()?.map(|its| (its.memory, its.needs)).unzip();
            Ok(SleepingMember { container, address, memory, files: 0, needs: needs.flatten() })
        }));
        let processes = |container: &ContainerId| self.sleepers.checkpoint(*container).processes().ok()?;
        let ends_at_boot = containers.iter().filter_map(processes).any(|its| its.ends_at_boot);
        let sleep = Sleep { nonce: rand::random(), phase: Phase::Asleep, ends_at_boot, members: members.await? };
        let sleep = self.with_present_files(sleep).await?;
        self.sleepers.enter(&sleep)?;
        self.settle_asleep(&sleep).await
    }
}
