//! Post-copy at the target: waits until a restored container has all its pages, and pauses it while its source is unreachable.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use godwit_oci::external::ContainerView;
use godwit_protocol::{Bytes, ContainerId, Hash};

use super::Containers;
use super::checkpoint_dir::IMAGES;
use super::pending_start::PendingStart;
use crate::blocking::on_thread;
use crate::engine::{Container, Engine};
use crate::migration::restore::{Completion, PendingRestore, SourceEvent};
use crate::{ErrorKind, Filled, State, disk};

/// An engine that does not answer is asked again this often.
const AGAIN: Duration = Duration::from_secs(1);

/// How long a checkpoint waits for a container's last pages, of which a site places 1 GB a second.
const PLACING: Duration = Duration::from_secs(15);

/// How long an engine may take to notice that a container's first process has exited.
const NOTICING: Duration = Duration::from_secs(5);

impl Containers {
    /// Waits until the container has all its pages, and its files are on disk.
    pub(super) async fn complete_postcopy(
        &self,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
        completion: Completion,
    ) -> Result<Filled, ErrorKind> {
        if self.target_work_dir(container).exited().exists() {
            return self.settle_exited(container).await.map(|()| Filled::default());
        }
        let Some(found) = self.find(container).await? else {
            // Somebody has removed it, as `docker rm --force` does. It needs no page any more, unless it was for one that will
            // never come.
            let filled = self.fetch_pages(container, dir, pages, None, |_| ()).await?;
            self.pending_starts.remove(container);
            self.target_work_dir(container).clear();
            return Ok(Filled { has_lost_memory: true, ..filled });
        };
        if self.moves_as_files(&found.spec()?.deploy) {
            return self.files_received(container, found.state);
        }
        if found.state == State::Prepared {
            return self.complete(container, completion).await;
        }
        let (work_dir, cgroups) = (self.target_work_dir(container), cgroups_of(&found));
        let (engine, handle, known) = (self.engine.clone(), tokio::runtime::Handle::current(), found.clone());
        let disturbed = work_dir.disturbed();
        let silent = move |news: SourceEvent| {
            if news == SourceEvent::SourceSilent {
                let _ = fs::write(&disturbed, "");
            }
            handle.block_on(pause_or_unpause(&*engine, &known, news));
        };
        let filled = self.fetch_pages(container, dir, pages, found.pid, silent).await;
        if found.pid.is_some_and(|first| ran_out_of_memory(first, &cgroups)) {
            // Its source has what it lacked, and keeps it, however often this is asked.
            let lost = work_dir.lost();
            fs::write(&lost, "").map_err(ErrorKind::io("write", &lost))?;
            return Err(ErrorKind::PagesLost);
        }
        let filled = match filled {
            Ok(filled) => filled,
            Err(cause) => match self.engine.inspect(&found.id).await?.state {
                State::Running => return Err(cause),
                // Its source keeps what it has of it.
                _ if work_dir.lost().exists() => return Err(ErrorKind::PagesLost),
                // By itself: it needs no page any more.
                state => {
                    tracing::warn!(%container, ?state, %cause, "the container exited before post-copy completed");
                    Filled::default()
                }
            },
        };
        let is_alive = found.pid.map_or(found.state == State::Running, |first| !has_exited(first));
        // Its source deletes its copy next, and the log with it.
        let dirs = found.folders();
        on_thread(move || disk::sync(&dirs)).await?;
        let pending = self.pending_starts.remove(container);
        if let Some(pending) = pending {
            self.await_engine(container, &pending).await;
        }
        self.engine.settle(&found.id).await?;
        let code = if is_alive { None } else { self.await_exit_code(&found).await? };
        let has_lost_memory = code.is_some_and(|code| code != 0 || work_dir.disturbed().exists());
        work_dir.clear();
        Ok(Filled { has_lost_memory, ..filled })
    }

    /// The exit code of a container whose first process is gone; none if its engine still lists it as running after a while.
    pub(super) async fn await_exit_code(&self, found: &Container) -> Result<Option<i64>, ErrorKind> {
        let until = tokio::time::Instant::now() + NOTICING;
        loop {
            match self.engine.inspect(&found.id).await?.state {
                State::Ended { code } => return Ok(Some(code)),
                State::Running if tokio::time::Instant::now() < until => tokio::time::sleep(AGAIN / 20).await,
                _ => return Ok(None),
            }
        }
    }

    /// Gives a container, whose first process is `first`, the pages that it lacks; `news` is told of its source.
    async fn fetch_pages(
        &self,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
        first: Option<u32>,
        news: impl FnMut(SourceEvent) + Send + 'static,
    ) -> Result<Filled, ErrorKind> {
        let (known, work_dir) = (self.pending_starts.get(container), self.target_work_dir(container));
        on_thread(move || {
            let pending = match known {
                Some(pending) => pending,
                None => PendingStart::new(PendingRestore::released(work_dir)?),
            };
            let filled = pending.restore.fill(&dir.join(IMAGES), &pages, first, news)?;
            let bytes = filled.wire_bytes + pending.precopy_bytes.load(Ordering::Relaxed);
            Ok(Filled { bytes: Bytes(bytes), late_root: Hash(filled.late_root), has_lost_memory: false })
        })
        .await
    }

    /// Waits a moment for the pages that a running container lacks. A dump would take them for zeros.
    pub(super) async fn await_all_pages(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let guard = self.target_work_dir(container).guard();
        let placed = async {
            while guard.exists() {
                tokio::time::sleep(AGAIN / 50).await;
            }
        };
        tokio::time::timeout(PLACING, placed).await.map_err(|_| ErrorKind::Frozen)
    }

    /// What is held here is given all that it lacks. What travels for it is counted when it runs.
    async fn complete(&self, container: ContainerId, completion: Completion) -> Result<Filled, ErrorKind> {
        let pending = self.pending_start(container).await?.ok_or(ErrorKind::NotRunning)?;
        on_thread(move || pending.restore.complete_to(completion)).await?;
        Ok(Filled::default())
    }
}

/// Pauses the container through the engine while its source is unreachable, and unpauses it afterwards.
async fn pause_or_unpause(engine: &dyn Engine, found: &Container, news: SourceEvent) {
    let id = found.id.as_str();
    while let Err(cause) = engine.pause(id, news == SourceEvent::SourceSilent).await {
        tracing::warn!(container = id, ?news, %cause, "cannot pause or unpause the container during post-copy");
        if news == SourceEvent::SourceSilent {
            return;
        }
        // Nobody else has it go on. An engine that says that it does has answered.
        if !cause.is_unclear() {
            return thaw(&cgroups_of(found));
        }
        tokio::time::sleep(AGAIN).await;
    }
    tracing::warn!(container = id, ?news, "paused or unpaused the container during post-copy");
}

/// Who waits for a page inside a system call cannot be frozen. An engine that has given up on that takes the container
/// for one that runs, and runc may have left its cgroup to be frozen.
pub(super) fn thaw(cgroups: &[PathBuf]) {
    for cgroup in cgroups {
        // By the version of cgroups: there is one of them at most.
        let _ = fs::write(cgroup.join("cgroup.freeze"), "0");
        let _ = fs::write(cgroup.join("freezer.state"), "THAWED");
    }
}

/// Whether the cgroup freezer has stopped a container's first process, in either version of cgroups.
pub(super) fn is_frozen_by_cgroup(found: &Container) -> bool {
    let has_line =
        |file: PathBuf, line: &str| fs::read_to_string(file).is_ok_and(|text| text.lines().any(|its| its == line));
    cgroups_of(found).iter().any(|cgroup| {
        has_line(cgroup.join("cgroup.events"), "frozen 1") || has_line(cgroup.join("freezer.state"), "FROZEN")
    })
}

/// Of a container that runs.
pub(super) fn cgroups_of(found: &Container) -> Vec<PathBuf> {
    let seen = found.pid.and_then(|first| ContainerView::by(first.cast_signed()).ok());
    seen.map_or_else(Vec::new, |seen| seen.cgroups())
}

/// Whether a container's first process has ended, and the kernel has killed in its cgroups for want of memory. They say
/// so until the engine clears them away.
fn ran_out_of_memory(first: u32, cgroups: &[PathBuf]) -> bool {
    // By the version of cgroups.
    let files = cgroups.iter().flat_map(|cgroup| ["memory.events", "memory.oom_control"].map(|file| cgroup.join(file)));
    let has_killed = |events: String| events.lines().any(|line| line.starts_with("oom_kill ") && line != "oom_kill 0");
    has_exited(first) && files.filter_map(|file| fs::read_to_string(file).ok()).any(has_killed)
}

/// Whether a process has exited, or is exiting: it then has no executable.
fn has_exited(pid: u32) -> bool {
    fs::read_link(format!("/proc/{pid}/exe")).is_err()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::process::Command;

    use super::*;
    use crate::containers::testing::containers;
    use crate::spec::tests::spec;

    /// As root.
    #[tokio::test]
    async fn a_container_that_its_engine_has_frozen_without_knowing_it_goes_on() {
        let ours = ContainerView::by(std::process::id().cast_signed()).unwrap().cgroups();
        // Of version 2 there is one.
        let ours = ours.iter().find(|cgroup| cgroup.starts_with("/sys/fs/cgroup/freezer")).unwrap_or(&ours[0]);
        let cgroup = ours.join(format!("godwit-test-{}", std::process::id()));
        fs::create_dir(&cgroup).unwrap();
        let mut first = Command::new("sleep").arg("60").spawn().unwrap();
        fs::write(cgroup.join("cgroup.procs"), first.id().to_string()).unwrap();
        let freezers = [("cgroup.freeze", "1"), ("freezer.state", "FROZEN")].map(|(file, to)| (cgroup.join(file), to));
        let (freezer, frozen) = freezers.iter().find(|(file, _)| file.exists()).unwrap();
        fs::write(freezer, frozen).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut engine = containers(dir.path(), State::Running).idle().clone();
        engine.found.pid = Some(first.id());
        pause_or_unpause(&engine, &engine.found, SourceEvent::SourceBack).await;
        let state = fs::read_to_string(freezer).unwrap();
        // Else it could not be ended.
        thaw(std::slice::from_ref(&cgroup));
        first.kill().unwrap();
        first.wait().unwrap();
        fs::remove_dir(&cgroup).unwrap();
        assert!(["0", "THAWED"].contains(&state.trim()), "{state}");
    }

    #[test]
    fn a_container_that_was_killed_for_want_of_memory_has_not_ended_by_itself() {
        let dir = tempfile::tempdir().unwrap();
        let cgroups = [dir.path().to_owned()];
        let events = [("memory.events", "oom 1\noom_kill"), ("memory.oom_control", "oom_kill_disable 0\noom_kill")];
        for (file, events) in events {
            let say = |kills: u32| fs::write(dir.path().join(file), format!("{events} {kills}\n")).unwrap();
            let mut first = Command::new("sleep").arg("60").spawn().unwrap();
            say(1);
            assert!(!ran_out_of_memory(first.id(), &cgroups), "another was killed, and it goes on");
            first.kill().unwrap();
            first.wait().unwrap();
            assert!(ran_out_of_memory(first.id(), &cgroups), "{file}");
            say(0);
            assert!(!ran_out_of_memory(first.id(), &cgroups), "somebody has ended it");
        }
    }

    #[tokio::test]
    async fn a_container_that_was_removed_lacks_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut containers = containers(dir.path(), State::Running);
        containers.idle_mut().is_gone = true;
        let filled = containers
            .complete_postcopy(spec().deploy.container, PathBuf::new(), PathBuf::new(), Completion::InPlace)
            .await;
        assert!(filled.is_ok(), "{filled:?}");
    }

    #[tokio::test]
    async fn a_container_that_lost_pages_is_not_whole_after_a_restart_of_the_machine_but_once_it_is_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Ended { code: 137 });
        let container = spec().deploy.container;
        let work_dir = containers.target_work_dir(container);
        work_dir.make().unwrap();
        File::create(work_dir.lost()).unwrap();
        godwit_os::disk::remove_tree(work_dir.root()).unwrap();
        let fill = || containers.complete_postcopy(container, PathBuf::new(), PathBuf::new(), Completion::InPlace);
        assert!(matches!(fill().await, Err(ErrorKind::PagesLost)));
        containers.stop_found(container).await.unwrap();
        assert!(!matches!(fill().await, Err(ErrorKind::PagesLost)));
    }
}
