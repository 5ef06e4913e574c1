//! Stores each Pod member's progress beside its configuration files. It travels with `spec.json`, in a handoff and in a checkpoint.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use godwit_options::Role;
use godwit_protocol::{ContainerId, Time};
use parking_lot::Mutex;

use super::{MemberRun, PodProgress, PodRun, RunStage, lifecycle_of};
use crate::blocking::on_thread;
use crate::config::Config;
use crate::disk::{read_at_most, read_json, write_json, write_json_synced};
use crate::{Deploy, ErrorKind};

const FILE: &str = "pod-run.json";

/// The most bytes of a file from another site. Only the warning varies in length.
const FILE_MAX: u64 = 16 << 10;

/// Held from the reading of a file until it is replaced.
static CHANGING: Mutex<()> = Mutex::new(());

/// The progress of this site's Pod members.
#[derive(Clone, Copy)]
pub struct PodRuns<'a>(pub(crate) &'a Config);

impl PodRuns<'_> {
    fn file(self, container: ContainerId) -> PathBuf {
        self.0.files_dir(container).join(FILE)
    }

    /// None for a container that is no Pod's member.
    pub fn get(self, container: ContainerId) -> Option<MemberRun> {
        read_json(&self.file(container)).ok().flatten()
    }

    pub fn progress(self, members: &[ContainerId]) -> PodProgress {
        PodProgress(members.iter().filter_map(|id| self.get(*id)).collect())
    }

    /// Changes a member's progress durably; a no-op for any other container.
    pub async fn update(
        self,
        container: ContainerId,
        change: impl FnOnce(&mut PodRun) + Send + 'static,
    ) -> Result<(), ErrorKind> {
        let file = self.file(container);
        on_thread(move || {
            let _turn = CHANGING.lock();
            let Some(mut member) = read_json::<MemberRun>(&file)? else { return Ok(()) };
            let before = member.run.clone();
            change(&mut member.run);
            if member.run == before { Ok(()) } else { write_json_synced(&file, &member) }
        })
        .await
    }

    /// Has a Pod of which nothing runs begin again with its first init container. A main container that is done stays so.
    pub async fn rewind(self, members: &[ContainerId]) -> Result<(), ErrorKind> {
        if self.progress(members).is_over() {
            return Ok(());
        }
        for &container in members {
            if self.get(container).is_some_and(|one| one.role != Role::Main || one.run.stage != RunStage::Done) {
                self.update(container, |run| run.enter(RunStage::Waiting)).await?;
            }
        }
        Ok(())
    }

    /// Checks a new member's probes and hooks, and writes its file. `spec_dir` has the progress of one that arrives.
    pub(in crate::containers) fn create(self, deploy: &Deploy, spec_dir: Option<&Path>) -> Result<(), ErrorKind> {
        let Some(member) = &deploy.options.pod_member else { return Ok(()) };
        lifecycle_of(&deploy.options)?;
        let receive = |file: PathBuf| {
            let run = read_at_most(&file, FILE_MAX).and_then(|json| Ok(serde_json::from_slice::<PodRun>(&json)?));
            run.map_err(ErrorKind::io("read", &file))
        };
        let run = spec_dir.map(|dir| dir.join(FILE)).filter(|file| file.exists()).map(receive).transpose()?;
        let stored = MemberRun {
            name: member.container.clone(),
            role: member.role(),
            position: member.containers.iter().position(|one| one.name == member.container).unwrap_or_default(),
            count: member.containers.len(),
            // The end of a back-off was by another site's clock.
            run: PodRun { due: Time(0), ..run.unwrap_or_default() },
        };
        let directory = self.0.files_dir(deploy.container);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)
            .map_err(ErrorKind::io("create", &directory))?;
        write_json_synced(&self.file(deploy.container), &stored)
    }

    /// Adds a member's progress to the directory that travels.
    pub(in crate::containers) fn send(self, container: ContainerId, spec_dir: &Path) -> Result<(), ErrorKind> {
        read_json::<MemberRun>(&self.file(container))?.map_or(Ok(()), |one| write_json(&spec_dir.join(FILE), &one.run))
    }
}
