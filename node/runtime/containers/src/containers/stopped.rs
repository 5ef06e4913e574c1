//! Marks a container that was created from the files of one that had exited.
//!
//! An engine knows such a container as one that has never run, as it knows the target of a handoff. A file `stopped/ID` in the
//! state directory tells the two apart, and holds the exit code.

use std::fs;
use std::path::PathBuf;

use godwit_os::file::WriteOptions;
use godwit_protocol::ContainerId;

use super::Containers;
use crate::engine::Container;
use crate::{ErrorKind, State};

/// The exit code that engines give a container which ran when its machine lost its power.
const POWER_CUT: i64 = 255;

impl Containers {
    pub(super) fn stopped_flag(&self, container: ContainerId) -> PathBuf {
        self.config.state.join("stopped").join(container.to_string())
    }

    /// A container as the engine has it, but as one that has exited if it was created so, or has run before a power cut that the engine knows nothing of.
    pub(super) fn with_stopped_flag(&self, container: ContainerId, found: Container) -> Container {
        let flag = (found.state == State::Prepared).then(|| fs::read_to_string(self.stopped_flag(container)).ok());
        let has_run = found.state == State::Prepared && self.release_mark(container).is_of_earlier_boot();
        match flag.flatten().and_then(|code| code.parse().ok()).or(has_run.then_some(POWER_CUT)) {
            Some(code) => Container { state: State::Ended { code }, ..found },
            None => found,
        }
    }

    pub(super) fn clear_stopped_flag(&self, container: ContainerId) {
        let _ = fs::remove_file(self.stopped_flag(container));
    }

    pub(super) fn set_stopped_flag(&self, container: ContainerId, code: i64) -> Result<(), ErrorKind> {
        let flag = self.stopped_flag(container);
        let written = flag.parent().map_or(Ok(()), fs::create_dir_all);
        let written = written.and_then(|()| godwit_os::file::write(&flag, code.to_string(), WriteOptions::DURABLE));
        written.map_err(ErrorKind::io("write", &flag)).inspect(|()| self.keep_image(container))
    }

    /// Has the engine save the image of a container that has come to rest, unless an update is about to start it again.
    pub(super) fn keep_image(&self, container: ContainerId) {
        if !self.update_journal(container).exists() {
            self.engine.keep_image(container);
        }
    }
}
