//! Receives a container's pre-copied memory at the target, from before the container is created until its restore.
//!
//! Invariant: the pages, which lie in the daemon's memory, neither pass the container's limit at this site nor fill the site.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use godwit_checkpoint::pages::Connection;
use godwit_checkpoint::precopy::{Limits, Receiver, WarmPages};
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use godwit_protocol::container::Kind;

use super::Containers;
use crate::blocking::on_thread;
use crate::migration::warm::WarmStore;
use crate::monitor::has_spare_memory;
use crate::{Deploy, ErrorKind, Spec};

/// The longest pre-copy: 16 GB at 1 Gbit/s several times, or 2 GB at 20 Mbit/s.
const PRECOPY: Duration = Duration::from_secs(900);

/// How long the restore waits for the last pre-copied pages. They arrive during the dump, unless a packet is lost. Without them all
/// pages are sent again, so only a broken stream should outlast this.
const LAST_PAGES: Duration = Duration::from_secs(3);

impl Containers {
    /// Starts to receive the memory of the container that `dir` specifies, in place of an earlier stream.
    pub(super) async fn begin_memory(
        &self,
        container: ContainerId,
        dir: PathBuf,
        source: PathBuf,
    ) -> Result<(), ErrorKind> {
        self.end_early_memory(container).await?;
        let (deploy, warm) = (self.as_admitted(Spec::read(&dir, container)?.deploy), self.warm.clone());
        if deploy.kind == Kind::Stateful {
            let receiver = on_thread(move || connect(&deploy, &source, &warm)).await?;
            self.early_precopies().insert(container, receiver);
        }
        Ok(())
    }

    /// Receives pre-copied memory until the source says that more rounds would gain nothing, and goes on receiving until the
    /// restore. Offers the source the warm pages.
    pub(super) async fn receive_memory(&self, container: ContainerId, source: PathBuf) -> Result<(), ErrorKind> {
        // A stateless container does not wait.
        let Some(pending) = self.pending_start(container).await? else { return Ok(()) };
        let deploy = self.as_admitted(self.expect(container).await?.spec()?.deploy);
        let (early, warm) = (self.early_precopies().remove(&container), self.warm.clone());
        on_thread(move || {
            let receiver = early.map_or_else(|| connect(&deploy, &source, &warm), Ok)?;
            let settled = receiver.wait(scaled(PRECOPY));
            if receiver.lacks_room() {
                return Err(ErrorKind::io("keep the pages from", &source)(std::io::ErrorKind::OutOfMemory.into()));
            }
            if matches!(settled, Ok(true)) {
                *pending.precopy() = Some(receiver);
            } else {
                keep_warm(&warm, container, receiver);
            }
            settled?;
            Ok(())
        })
        .await
    }

    /// A deployment with the limits that this site gives to a guest.
    fn as_admitted(&self, deploy: Deploy) -> Deploy {
        let admitted = self.gate.as_ref().and_then(|gate| gate.proof_of(&deploy).ok());
        admitted.map(|it| deploy.within(it.limits())).unwrap_or(deploy)
    }

    /// Ends the stream of a container that was never prepared, and keeps its pages for a later attempt.
    pub(super) async fn end_early_memory(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let Some(receiver) = self.early_precopies().remove(&container) else { return Ok(()) };
        let warm = self.warm.clone();
        on_thread(move || {
            keep_warm(&warm, container, receiver);
            Ok(())
        })
        .await
    }
}

/// Opens the stream, and offers the source the pages that `warm` has of the container.
fn connect(deploy: &Deploy, source: &Path, warm: &WarmStore) -> Result<Receiver, ErrorKind> {
    let container = deploy.container;
    let stream = UnixStream::connect(source).map_err(ErrorKind::io("connect to", source))?;
    let connection = Connection::unix(stream).map_err(ErrorKind::io("share", source))?;
    let pages = warm.take_pages(container);
    tracing::debug!(%container, bytes = pages.as_ref().map_or(0, WarmPages::bytes), "warm.offered");
    let limits = Limits { bytes: deploy.memory_bound().0, patience: scaled(LAST_PAGES) };
    Ok(Receiver::start_guarded(connection, limits, pages, has_spare_memory)?)
}

fn keep_warm(warm: &WarmStore, container: ContainerId, receiver: Receiver) {
    if let Some(pages) = receiver.into_warm() {
        warm.keep_pages(now(), container, pages);
    }
}
