//! Saves a stopped container's files, and creates a stopped container from them.
//!
//! An engine knows such a container as one that has never run, as it knows the target of a handoff. A file `stopped/ID` in the
//! state directory tells the two apart, and holds the exit code.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use godwit_file::WriteOptions;
use godwit_protocol::ContainerId;
use godwit_protocol::container::Kind;

use super::Containers;
use super::save::{assemble, describe};
use crate::clock::now;
use crate::runtime::blocking::on_thread;
use crate::runtime::engine::{Container, Engine};
use crate::runtime::migration::saved::{Saved, SavedInfo, Saver, Unpacked};
use crate::runtime::{ErrorKind, State};

impl<E: Engine> Containers<E> {
    pub(super) fn stopped_flag(&self, container: ContainerId) -> PathBuf {
        self.config.state.join("stopped").join(container.to_string())
    }

    /// A container as the engine has it, but as one that has exited if it was created so.
    pub(super) fn with_stopped_flag(&self, container: ContainerId, found: Container) -> Container {
        let flag = (found.state == State::Prepared).then(|| fs::read_to_string(self.stopped_flag(container)).ok());
        match flag.flatten().and_then(|code| code.parse().ok()) {
            Some(code) => Container { state: State::Ended { code }, ..found },
            None => found,
        }
    }

    pub(super) fn clear_stopped_flag(&self, container: ContainerId) {
        let _ = fs::remove_file(self.stopped_flag(container));
    }

    pub(super) async fn save_stopped_into(
        &self,
        container: ContainerId,
        saver: Saver,
        dir: PathBuf,
    ) -> Result<Saved, ErrorKind> {
        let (found, config) = (self.expect(container).await?, self.config.clone());
        let State::Ended { code } = found.state else { return Err(ErrorKind::StillRunning) };
        let save = move |dir: &PathBuf| {
            let (spec, saver) = (found.spec()?, &mut *saver.lock());
            saver.sender.begin().map_err(ErrorKind::Pack)?;
            let volumes = found.volumes.iter().map(|(at, _)| at.clone()).collect();
            describe(&config, &spec, &SavedInfo { volumes, stdio: None, exit_code: Some(code) }, dir)?;
            let taken = now();
            if spec.deploy.kind == Kind::Stateful {
                saver.read_stopped(found.trees())?;
            }
            Ok(Saved { root: assemble(saver, dir, None).map_err(ErrorKind::Pack)?, taken, frozen: Default::default() })
        };
        on_thread(move || {
            let saved = save(&dir);
            let _ = godwit_disk::remove_tree(&dir);
            saved
        })
        .await
    }

    pub(super) async fn create_stopped(&self, checkpoint: Arc<Unpacked>) -> Result<(), ErrorKind> {
        let (spec, container) = (&checkpoint.spec, checkpoint.spec.deploy.container);
        spec.deploy.check()?;
        self.discard_prepared(container, true).await?;
        self.create(spec, Some(checkpoint.dir.path().to_owned())).await?;
        self.lay_out_unstarted(&checkpoint).await?;
        self.work_dir(container).clear();
        self.takeovers().remove(&container);
        self.set_stopped_flag(container, checkpoint.info.exit_code.unwrap_or(0))
    }

    pub(super) fn set_stopped_flag(&self, container: ContainerId, code: i64) -> Result<(), ErrorKind> {
        let flag = self.stopped_flag(container);
        let written = flag.parent().map_or(Ok(()), fs::create_dir_all);
        let written = written.and_then(|()| godwit_file::write(&flag, code.to_string(), WriteOptions::DURABLE));
        written.map_err(ErrorKind::io("write", &flag))
    }
}
