//! Streams a container's log until Docker says that it has ended.

use bollard::errors::Error::{DockerContainerWaitError, DockerResponseServerError};
use bollard::query_parameters::WaitContainerOptions;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};

use super::DockerRuntime;
use crate::engine::Container;
use crate::logs::read;
use crate::{ErrorKind, LogLine, Logs};

impl DockerRuntime {
    /// With `is_timed`, each line begins with its time and a space.
    pub(super) fn log_stream(
        &self,
        found: &Container,
        logs: Logs,
        is_timed: bool,
    ) -> BoxStream<'static, Result<LogLine, ErrorKind>> {
        // One request, which begins with the first poll, and which Docker answers when the container does not run.
        let mut end = self.docker.wait_container(&found.id, None::<WaitContainerOptions>).boxed();
        let runs = move || match end.next().now_or_never() {
            None => Ok(true),
            Some(None | Some(Ok(_))) => Ok(false),
            // An exit code other than 0, or a removed container.
            Some(Some(Err(DockerContainerWaitError { .. } | DockerResponseServerError { status_code: 404, .. }))) => {
                Ok(false)
            }
            Some(Some(Err(error))) => Err(error.into()),
        };
        read::stream(found.log.clone(), logs, is_timed, runs)
    }
}
