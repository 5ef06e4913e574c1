//! Prepares, restores and resumes a group at its target.
//!
//! A member that has exited is prepared like the others, and receives its files and its log. Its start is cancelled once they run.

use std::fs;
use std::time::Instant;

use futures::future::join_all;
use godwit_protocol::ContainerId;

use super::source::deploys;
use super::{Member, all, containers};
use crate::blocking::on_thread;
use crate::containers::release_mark::ReleaseMark;
use crate::containers::target::{KILLED, root_cause};
use crate::containers::{Containers, spec_dir};
use crate::logs::transfer::Replay;
use crate::traits::MemberPaths;
use crate::{ErrorKind, Spec, State};

impl Containers {
    pub(super) async fn prepare_group(&self, paths: &[MemberPaths]) -> Result<(), ErrorKind> {
        let specs = paths.iter().map(|one| Spec::read(&one.dir, one.container)).collect::<Result<Vec<_>, _>>()?;
        if let Some(first) = specs.first() {
            self.forget_absent_members(&first.deploy).await?;
        }
        self.check_whole(&specs.iter().map(|spec| &spec.deploy).collect::<Vec<_>>())?;
        // One after the other, because the engine fills an empty volume from the image.
        for (one, spec) in paths.iter().zip(&specs) {
            self.pending_start(one.container).await?;
            self.create_if_absent(spec, &one.dir).await?;
        }
        if self.adopt_plans(paths).await? {
            return all(paths.iter().map(|one| self.receive_trees(one.container, &one.socket))).await.map(drop);
        }
        let stdio = paths.iter().map(|one| spec_dir::read_stdio(&one.dir)).collect::<Result<Vec<_>, _>>()?;
        all(paths.iter().zip(&stdio).map(|(one, stdio)| self.locate_layer(one.container, stdio))).await?;
        all(paths.iter().map(|one| self.receive_files(one.container, one.socket.clone()))).await?;
        // The source cannot change a volume while any member mounts a part of it.
        let starts = all(paths.iter().zip(&stdio).map(|(one, stdio)| self.begin_start(one.container, stdio))).await?;
        all(paths
            .iter()
            .zip(starts)
            .map(|(one, start)| self.follow_source(one.container, start, one.dir.clone(), one.socket.clone())))
        .await
        .map(drop)
    }

    fn has_run(&self, member: &Member<'_>) -> bool {
        let container = member.paths.container;
        member.found.state != State::Prepared
            || self.work_dir(container).ran().exists()
            || self.stopped_flag(container).exists()
    }

    pub(super) async fn restore_group(&self, paths: &[MemberPaths]) -> Result<(), ErrorKind> {
        let members = all(paths.iter().map(|paths| self.member(paths))).await?;
        if members.iter().any(|member| self.has_run(member)) { Ok(()) } else { self.restore_members(&members).await }
    }

    /// Restores all members up to their first instruction, or none. Idempotent.
    async fn restore_members(&self, members: &[Member<'_>]) -> Result<(), ErrorKind> {
        all(members.iter().map(|member| self.hold_packets(member.spec.deploy.address))).await?;
        if members.iter().all(|member| member.as_files) {
            return all(members.iter().map(|one| self.complete_files(&one.found, &one.paths.dir))).await.map(drop);
        }
        let (exited, running): (Vec<_>, Vec<_>) = members.iter().partition(|member| member.exit_code.is_some());
        let starts: Vec<_> = running.iter().map(|member| member.paths.container).collect();
        let held: Vec<_> = starts.iter().copied().filter(|id| self.held_start(*id).is_some()).collect();
        if held.len() < starts.len() {
            // After an interrupted restore the files are written again, which no restored member may have open.
            self.cancel_starts(&held).await;
        }
        let restores = all(running.iter().map(|one| {
            self.restore_of_move(&one.found, &one.spec.deploy, one.paths.dir.clone(), one.paths.socket.clone())
        }));
        let completing = all(exited.iter().map(|member| self.complete_exited(member)));
        let completing = async { completing.await.map(drop) };
        let restored = async { self.restore_processes(restores.await?, completing).await };
        let restored = self.cancel_on_failure(&starts, restored).await;
        restored.map_err(|cause| root_cause(&self.work_dir(members[0].paths.container), cause))
    }

    /// Gives a member that has exited its last files, once.
    async fn complete_exited(&self, member: &Member<'_>) -> Result<(), ErrorKind> {
        let container = member.paths.container;
        let marker = self.work_dir(container).exited();
        if marker.exists() {
            return Ok(());
        }
        let arrival = self.arrival(&member.found, container, member.paths.dir.clone()).await?;
        let files = self.incoming().remove(&container);
        let mark = self.release_mark(container);
        on_thread(move || {
            mark.remove();
            arrival.apply_files_and_log(files)?.map_or(Ok(()), Replay::written)?;
            fs::write(&marker, "").map_err(ErrorKind::io("write", &marker))
        })
        .await
    }

    /// Lets all members run. Once one has, the group has: a member that then cannot be resumed counts as killed.
    pub(super) async fn resume_group(&self, paths: &[MemberPaths]) -> Result<(), ErrorKind> {
        let began = Instant::now();
        let unclear = |cause: ErrorKind| {
            tracing::warn!(%cause, "the group may run, and its resume is incomplete");
            ErrorKind::Deadline(began.elapsed())
        };
        let marks = Vec::from_iter(paths.iter().map(|one| self.release_mark(one.container)));
        if marks.iter().any(ReleaseMark::is_of_earlier_boot) {
            // The files of all members were on disk before the first mark, and the cut may have come before the last.
            marks
                .iter()
                .filter(|mark| mark.exists())
                .try_for_each(ReleaseMark::set_for_earlier_boot)
                .map_err(unclear)?;
        }
        let (mut members, mut has_run) = (Vec::new(), false);
        for (one, member) in paths.iter().zip(join_all(paths.iter().map(|paths| self.member(paths))).await) {
            match member {
                Ok(member) => members.push(member),
                Err(ErrorKind::Absent) => has_run |= self.work_dir(one.container).ran().exists(),
                Err(cause) => return Err(unclear(cause)),
            }
        }
        has_run |= members.iter().any(|member| self.has_run(member));
        if !has_run {
            if members.len() < paths.len() {
                return Err(ErrorKind::Absent);
            }
            self.restore_members(&members).await?;
            all(members.iter().map(|member| self.await_files(member))).await?;
            self.finish_restores(&deploys(&members)).await?;
            let restored = members.iter().filter(|member| !member.as_files && member.exit_code.is_none());
            let marked = all(restored.map(|member| self.mark_release(member.paths.container, &member.found)));
            self.cancel_on_failure(&containers(paths), marked).await?;
            if members.iter().all(|member| member.as_files) {
                self.pod_runs().rewind(&containers(paths)).await?;
                self.adopt_sleep(&containers(paths)).await?;
            }
        }
        let due: Vec<_> = members.iter().filter(|member| !self.has_run(member) && member.exit_code.is_none()).collect();
        let released = join_all(due.iter().map(|member| self.release_member(member))).await;
        let mut failed: Vec<_> =
            due.iter().zip(released).filter_map(|(member, released)| Some((*member, released.err()?))).collect();
        if let Some(index) = failed.iter().position(|(_, cause)| cause.is_unclear()) {
            return Err(failed.swap_remove(index).1);
        }
        if !has_run
            && failed.len() == due.len()
            && let Some((member, cause)) = failed.pop()
        {
            return Err(member.blame(cause));
        }
        self.open_group(&members, &failed).await.map_err(unclear)
    }

    async fn await_files(&self, member: &Member<'_>) -> Result<(), ErrorKind> {
        let (pending, found) = (self.pending_starts.get(member.paths.container), member.found.clone());
        on_thread(move || pending.map_or(Ok(()), |pending| pending.await_files(&found))).await
    }

    async fn release_member(&self, member: &Member<'_>) -> Result<(), ErrorKind> {
        let container = member.paths.container;
        if member.as_files {
            // With all its volumes, also those that another member has carried.
            return self.start_fenced(container, &self.expect(container).await?).await;
        }
        let pending = self.held_start(container).ok_or(ErrorKind::NotRunning)?;
        self.release_processes(container, &member.found, &pending).await?;
        self.record_running(container);
        Ok(())
    }

    /// Routes packets to a group that has run, and records the exit codes of the members that do not run.
    async fn open_group(&self, members: &[Member<'_>], failed: &[(&Member<'_>, ErrorKind)]) -> Result<(), ErrorKind> {
        let open = || all(members.iter().map(|member| self.let_packets_in(&member.spec)));
        open().await?;
        for (member, cause) in failed {
            let (container, name) = (member.paths.container, &member.spec.deploy.name);
            tracing::error!(%container, name, %cause, "a member has lost its memory: it cannot be resumed, and its group runs already");
            self.cancel_starts(&[container]).await;
            self.note_lost(container)?;
            self.set_stopped_flag(container, KILLED)?;
            // Its start may have had the packets of a shared address held again.
            open().await?;
        }
        for member in members {
            if let Some(code) = member.exit_code {
                self.set_stopped_flag(member.paths.container, code)?;
            }
        }
        join_all(
            members
                .iter()
                .filter(|member| member.exit_code.is_none())
                .map(|member| self.engine.adopt(&member.found.id)),
        )
        .await;
        Ok(())
    }

    /// Ends the start of a member that has exited, if its group has run.
    pub(in crate::containers) async fn settle_exited(&self, container: ContainerId) -> Result<(), ErrorKind> {
        if self.stopped_flag(container).exists() {
            self.end_starts(container).await?;
            self.engine.clear_cancelled_start(container).await?;
            self.target_work_dir(container).clear();
        }
        Ok(())
    }
}
