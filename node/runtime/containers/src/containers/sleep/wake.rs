//! Wakes a sleeper: restores it into its exited container, voids its checkpoint, lets it run, and then reads its pages.
//!
//! Invariant: a failure to wake deletes no valid checkpoint.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_checkpoint::page_file::PageFile;
use godwit_checkpoint::pages::Server;
use godwit_options::error::chain;
use godwit_protocol::ContainerId;
use godwit_protocol::capacity::Platform;
use godwit_protocol::sleep::Phase;

use super::book::{Sleep, Stuck};
use super::checkpoint::Processes;
use super::reach;
use crate::blocking::on_thread;
use crate::containers::Containers;
use crate::containers::checkpoint_dir::IMAGES;
use crate::containers::group::all;
use crate::containers::images::lacking_room;
use crate::containers::pending_start::PendingStart;
use crate::containers::restore::{Origin, Restore};
use crate::migration::restore::Completion;
use crate::migration::saved::PageServer;
use crate::migration::slept::await_due_timers;
use crate::{Deploy, ErrorKind, State};

/// How often a restore is tried before the sleeper counts as [`Stuck`]. CRIU may miss its deadline on a busy machine.
const ATTEMPTS: u32 = 3;

/// The interval at which the file of pages is asked whether it has met a damaged one.
const DAMAGE_POLL: Duration = Duration::from_millis(200);

/// The interval at which a released member's runtime is looked for.
const HANDOVER_POLL: Duration = Duration::from_millis(2);

/// A member whose checkpoint is open, and whose pages are served.
struct Waking {
    deploy: Deploy,
    processes: Processes,
    pages: PageFile,
    socket: PathBuf,
    _server: PageServer,
}

/// The reason why a sleeper does not resume.
pub(super) enum Failure {
    /// The engine or the site cannot run it now, so it sleeps on.
    Passing(ErrorKind),
    /// Its checkpoint cannot be resumed here.
    Lasting(ErrorKind),
    /// Its engine has started or removed it, so no site can resume its checkpoint.
    Void(ErrorKind),
}

impl Failure {
    /// Judges a failure to read or restore the checkpoint.
    pub(super) fn of(cause: ErrorKind) -> Self {
        match cause {
            ErrorKind::Absent => Self::Void(cause),
            _ if may_pass(&cause) => Self::Passing(cause),
            _ => Self::Lasting(cause),
        }
    }
}

/// Whether a failure is the host's or the engine's, and so says nothing about the checkpoint.
fn may_pass(cause: &ErrorKind) -> bool {
    use ErrorKind::{Engine, Io, Log, Network, NoLease, Program, Route, Worker};
    use nix::errno::Errno::{self, EAGAIN, EMFILE, ENFILE, EROFS};
    let lacks = |code| [EAGAIN, EMFILE, ENFILE, EROFS].contains(&Errno::from_raw(code));
    match cause {
        Engine(_) | Log(_) | Network(_) | NoLease | Program { .. } | Route { .. } | Worker(_) => true,
        Io { source, .. } if source.raw_os_error().is_some_and(lacks) => true,
        _ => cause.is_unclear() || cause.is_out_of_memory() || lacking_room(cause).is_some(),
    }
}

impl From<ErrorKind> for Failure {
    fn from(cause: ErrorKind) -> Self {
        Self::Passing(cause)
    }
}

impl Containers {
    pub(super) async fn wake_group(&self, container: ContainerId, platform: Platform) -> Result<(), ErrorKind> {
        let mut attempt = if self.sleepers.stuck(&container).is_some() { ATTEMPTS } else { 1 };
        while let Some(sleep) = self.sleepers.of(&container) {
            if sleep.phase == Phase::Falling {
                return self.stay_awake(&sleep).await;
            } else if self.is_frozen(container) {
                return Err(ErrorKind::Frozen);
            }
            let Err(failure) = self.resume_sleeper(&sleep, &platform).await else {
                return self.end_sleep(&sleep).await;
            };
            let sleep = self.sleepers.of(&container).unwrap_or(sleep);
            let is_valid = sleep.phase == Phase::Asleep;
            match failure {
                Failure::Passing(cause) if is_valid => return self.settle_asleep(&sleep).await.and(Err(cause)),
                Failure::Passing(cause) => return Err(cause),
                Failure::Lasting(cause) | Failure::Void(cause)
                    if attempt < ATTEMPTS && !matches!(cause, ErrorKind::StateLost { .. } | ErrorKind::PagesLost) =>
                {
                    tracing::info!(%container, %cause, attempt, "cannot restore a sleeper: trying again");
                    attempt += 1;
                }
                Failure::Lasting(cause) if is_valid => {
                    let may_move = !matches!(cause, ErrorKind::StateLost { .. });
                    let refusal = self.sleepers.note_stuck(&sleep, Stuck { reason: reason_of(cause), may_move });
                    return self.settle_asleep(&sleep).await.and(Err(refusal));
                }
                Failure::Lasting(cause) | Failure::Void(cause) => {
                    return self.start_without_memory(&sleep, cause).await;
                }
            }
        }
        Ok(())
    }

    /// Continues from any step of an earlier call.
    async fn resume_sleeper(&self, sleep: &Sleep, platform: &Platform) -> Result<(), Failure> {
        let began = Instant::now();
        let starts = if sleep.phase == Phase::Asleep { Some(self.enter_members(sleep, platform).await?) } else { None };
        let sleep = self.sleepers.of(&sleep.leader()).ok_or(ErrorKind::Absent)?;
        let members =
            all(sleep.running().into_iter().map(|member| self.open_checkpoint(member))).await.map_err(Failure::of)?;
        if let Some(starts) = starts {
            let entered = began.elapsed();
            reach(&self.config.run, "entered");
            self.restore_sleeper(&sleep, &members, &starts).await.map_err(Failure::of)?;
            tracing::debug!(?entered, restored = ?began.elapsed(), "sleep.restored");
            reach(&self.config.run, "restored");
            self.sleepers.enter(&Sleep { phase: Phase::Waking, ..(*sleep).clone() })?;
            reach(&self.config.run, "voided");
        }
        all(members.iter().map(|member| self.release_sleeper(member))).await.map_err(Failure::of)?;
        reach(&self.config.run, "released");
        self.route_members(&sleep).await?;
        let ran = began.elapsed();
        all(members.iter().map(|member| self.read_pages(member))).await.map_err(Failure::of)?;
        tracing::debug!(?ran, filled = ?began.elapsed(), "sleep.woken");
        reach(&self.config.run, "filled");
        Ok(())
    }

    async fn open_checkpoint(&self, container: ContainerId) -> Result<Waking, ErrorKind> {
        let (deploy, checkpoint) = (self.expect(container).await?.spec()?.deploy, self.sleepers.checkpoint(container));
        let (deploy, processes, pages) = on_thread(move || {
            let processes = checkpoint.expect_processes()?;
            checkpoint.pages(&deploy).map(|pages| (deploy, processes, pages))
        })
        .await?;
        self.work_dir(container).make()?;
        let socket = self.work_dir(container).root().join("saved.sock");
        let _ = std::fs::remove_file(&socket);
        let _server = PageServer::listen(&socket, Server::of_file(pages.clone()))?;
        Ok(Waking { deploy, processes, pages, socket, _server })
    }

    /// Exists from the check of a sleeper's files until its restore has ended.
    pub(super) fn restore_note(&self, sleep: &Sleep) -> PathBuf {
        self.work_dir(sleep.running().first().copied().unwrap_or(sleep.leader())).root().join("checked")
    }

    /// Reads all pages of a checkpoint that has been through a shutdown, a reboot or a failed waking. Once the members run it is
    /// void, and a damaged page costs them their memory. Other wakings must not take as long as the memory is large.
    async fn verify_pages(&self, sleep: &Sleep, members: &[Waking]) -> Result<(), ErrorKind> {
        if sleep.ends_at_boot || self.sleepers.has_rebooted(sleep) || self.sleepers.stuck(&sleep.leader()).is_some() {
            let files = members.iter().map(|member| member.pages.clone());
            all(files.map(|pages| on_thread(move || pages.verify().map_err(|_| damaged())))).await?;
        }
        Ok(())
    }

    /// Restores all members through every step that can fail, and holds them before their first instruction.
    async fn restore_sleeper(
        &self,
        sleep: &Sleep,
        members: &[Waking],
        starts: &[Arc<PendingStart>],
    ) -> Result<(), ErrorKind> {
        let (note, deploys) = (self.restore_note(sleep), Vec::from_iter(members.iter().map(|one| &one.deploy)));
        self.check_files_unchanged(sleep).await?;
        self.verify_pages(sleep, members).await?;
        std::fs::write(&note, "").map_err(ErrorKind::io("write", &note))?;
        for member in &sleep.members {
            let (checkpoint, shm) = (self.sleepers.checkpoint(member.container), self.carried_shm(member.container)?);
            on_thread(move || shm.map_or(Ok(()), |shm| checkpoint.restore_shm(&shm))).await?;
        }
        let since = members.iter().find_map(|member| member.processes.since.as_ref());
        let slept = since.map(|since| since.elapsed(self.sleepers.has_rebooted(sleep)));
        let restores = Vec::from_iter(members.iter().zip(starts).map(|(member, start)| Restore {
            deploy: member.deploy.clone(),
            start: Arc::clone(start),
            dir: self.dump_dir(member.deploy.container),
            socket: member.socket.clone(),
            slept,
            origin: Origin::Sleep(self.sleepers.checkpoint(member.deploy.container), member.pages.clone()),
        }));
        let restored = self.restore_processes(restores, async { Ok(()) }).await;
        restored
            .map_err(|cause| if members.iter().any(|member| member.pages.is_damaged()) { damaged() } else { cause })?;
        self.finish_restores(&deploys).await
    }

    /// Lets a restored member run, unless it has run already.
    async fn release_sleeper(&self, member: &Waking) -> Result<(), ErrorKind> {
        let container = member.deploy.container;
        let (start, found) = (self.pending_start(container).await?, self.expect(container).await?);
        if found.state != State::Running && !self.work_dir(container).ran().exists() {
            let start =
                start.ok_or_else(|| ErrorKind::StateLost { reason: "its restored processes are gone".into() })?;
            // After a restart this only has its pages served again. Without a guard it lacks none.
            let (held, socket, pages) = (Arc::clone(&start), member.socket.clone(), Box::new(member.pages.clone()));
            let images = self.dump_dir(container).join(IMAGES);
            if !held.restore.is_served() && self.work_dir(container).guard().exists() {
                on_thread(move || held.restore.restore(&images, &socket, pages)).await?;
            }
            // Its files were synced when it fell asleep.
            *start.syncing() = Some(Default::default());
            self.release_processes(container, &found, &start).await?;
            if let Some(init) = start.restore.process() {
                await_due_timers(init).await;
            }
        }
        self.record_running(container);
        Ok(())
    }

    /// Waits until a running member has all its pages.
    async fn read_pages(&self, member: &Waking) -> Result<(), ErrorKind> {
        let container = member.deploy.container;
        // The runtime has yet to hand the processes to the engine, and no start call waits for that.
        while self.pending_starts.get(container).is_some_and(|start| start.restore.has_runtime()) {
            tokio::time::sleep(HANDOVER_POLL).await;
        }
        let found = self.expect(container).await?;
        self.engine.adopt(&found.id).await;
        self.mark_running(&found.spec()?).await?;
        let damage = async {
            while !member.pages.is_damaged() {
                tokio::time::sleep(DAMAGE_POLL).await;
            }
        };
        tokio::select! {
            filled = self.complete_postcopy(container, self.dump_dir(container), member.socket.clone(), Completion::InPlace) => {
                filled.map(drop).map_err(|cause| if member.pages.is_damaged() { damaged() } else { cause })
            }
            () = damage => Err(damaged()),
        }
    }

    /// Reports the loss of a void checkpoint's memory, and starts from their files the members that do not run whole.
    async fn start_without_memory(&self, sleep: &Sleep, cause: ErrorKind) -> Result<(), ErrorKind> {
        self.sleepers.note_loss(sleep, &reason_of(cause));
        self.end_processes(sleep).await?;
        self.sleepers.enter(&Sleep { phase: Phase::Waking, ..sleep.clone() })?;
        let started = all(sleep.running().into_iter().map(|member| self.start_anew(member))).await;
        if started.as_ref().is_err_and(may_pass) {
            return started.map(drop);
        }
        self.end_sleep(sleep).await.and(started.map(drop))
    }

    async fn start_anew(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let work_dir = self.target_work_dir(container);
        if work_dir.guard().exists() {
            // It lacks pages, so it could not even handle its stop signal.
            let found = self.expect(container).await?;
            found.pid.and_then(|pid| godwit_checkpoint::criu::Tree::of(pid).ok()).inspect(|tree| tree.kill());
        }
        self.end_starts(container).await?;
        if work_dir.guard().exists() || work_dir.lost().exists() || work_dir.ran().exists() {
            drop(self.engine.stop(&self.expect(container).await?.with_short_stop()?).await);
        }
        on_thread(move || {
            godwit_checkpoint::pages::dismiss(&work_dir.guard());
            work_dir.clear();
            Ok(())
        })
        .await?;
        match self.restart(container).await {
            Err(ErrorKind::StillRunning) => Ok(()),
            started => started,
        }
    }
}

fn reason_of(cause: ErrorKind) -> String {
    match cause {
        ErrorKind::StateLost { reason } | ErrorKind::Unsupported(reason) => reason,
        other => chain(&other),
    }
}

fn damaged() -> ErrorKind {
    ErrorKind::StateLost { reason: "a page of its checkpoint is damaged on the disk".into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_the_host_costs_no_checkpoint() {
        let io = |errno: nix::errno::Errno| ErrorKind::io("read", "pages".as_ref())(errno.into());
        assert!([io(nix::errno::Errno::EMFILE), ErrorKind::Network(String::new())].iter().all(may_pass));
        assert!(![io(nix::errno::Errno::ENOENT), damaged()].iter().any(may_pass));
    }
}
