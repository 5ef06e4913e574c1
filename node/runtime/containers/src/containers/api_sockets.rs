//! Gives the containers that have the mesh's Docker API their sockets again, after a restart of the site.

use std::sync::Arc;
use std::time::Duration;

use godwit_protocol::ContainerId;
use tracing::warn;

use super::{Containers, UpdateJournal};
use crate::api_socket::{self, ApiSockets};
use crate::blocking::on_thread;
use crate::{Deploy, ErrorKind, State};

/// The pause before another look at a container that is arriving, or whose engine does not answer.
const AGAIN: Duration = Duration::from_secs(1);

impl Containers {
    /// Replaces the sockets' files before any container is started. A program other than the site leaves them alone.
    pub(crate) async fn with_api_sockets(self, sockets: &ApiSockets) -> Self {
        for container in sockets.stored().into_iter().filter(|_| self.gate.is_some()) {
            if matches!(self.find(container).await, Ok(None)) && !self.is_updated(container) {
                sockets.remove(container);
            } else if let Err(error) = sockets.listen(container) {
                warn!(%container, %error, "cannot serve a container's Docker API");
            }
        }
        Self { api_sockets: sockets.clone(), ..self }
    }

    pub(super) fn open_api_socket(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let (container, is_wanted) = (deploy.container, deploy.options.host.docker_api.is_some());
        let opened = if is_wanted { self.api_sockets.listen(container) } else { Ok(()) };
        opened.map_err(ErrorKind::io("listen on", &api_socket::path(&self.config.state, container)))
    }

    /// Removes the socket of a container that could not be created, unless its earlier revision may need that.
    pub(super) fn forget_api_socket(&self, container: ContainerId) {
        if !self.is_updated(container) {
            self.api_sockets.remove(container);
        }
    }

    fn is_updated(&self, container: ContainerId) -> bool {
        UpdateJournal::of(&self.config.state, container).exists()
    }

    /// Replaces the mounts of the sockets that an earlier process has created.
    pub(crate) async fn remount_api_sockets(self: Arc<Self>) {
        let mut left = if self.gate.is_some() { self.api_sockets.stored() } else { Vec::new() };
        while !left.is_empty() {
            for container in std::mem::take(&mut left) {
                if !self.remount_api_socket(container).await {
                    left.push(container);
                }
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// Returns false if it must be tried again.
    async fn remount_api_socket(&self, container: ContainerId) -> bool {
        let Ok(found) = self.find(container).await else { return false };
        let Some(found) = found else { return true };
        let target = found.spec().ok().and_then(|spec| spec.deploy.options.host.docker_api);
        let (pid, target) = match (found.state, found.pid.zip(target)) {
            _ if self.is_frozen(container) => return false,
            (State::Prepared, _) => return false,
            (State::Running, Some(mount)) => mount,
            // Its next start mounts the present socket.
            _ => return true,
        };
        let (_turn, sockets) = (self.sessions.turn(container).await, self.api_sockets.clone());
        // The process may have ended during the wait for the turn.
        if !matches!(self.find(container).await, Ok(Some(now)) if now.pid == Some(pid)) {
            return false;
        }
        if let Ok(Err(error)) = on_thread(move || Ok(sockets.remount(container, pid, &target))).await {
            warn!(%container, %error, "cannot renew a container's Docker API: `godwit restart` it");
        }
        true
    }
}
