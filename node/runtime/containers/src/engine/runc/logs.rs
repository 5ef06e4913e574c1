//! Streams a container's log while conmon's files say that it runs.

use futures::stream::BoxStream;

use super::Runc;
use crate::engine::Container;
use crate::logs::read;
use crate::{ErrorKind, LogLine, Logs, State};

impl Runc {
    /// With `is_timed`, each line begins with its time and a space.
    pub(in crate::engine) fn log_stream(
        &self,
        found: &Container,
        logs: Logs,
        is_timed: bool,
    ) -> BoxStream<'static, Result<LogLine, ErrorKind>> {
        let (engine, id) = (self.clone(), found.id.clone());
        let runs = move || Ok(engine.look(&id).is_ok_and(|found| found.state == State::Running));
        read::stream(found.log.clone(), logs, is_timed, runs)
    }
}
