//! Finds the tmpfs mounts that leave by file sync, and receives those of a container that arrives.

use std::path::PathBuf;
use std::sync::Arc;

use godwit_oci::external::ContainerView;
use godwit_oci::synced::SyncedTmpfs;
use godwit_options::error::chain;
use godwit_protocol::ContainerId;
use oci_spec::runtime::Spec as Bundle;

use super::Containers;
use super::pending_start::PendingStart;
use crate::blocking::on_thread;
use crate::engine::Container;
use crate::migration::file_sync::Settling;
use crate::migration::file_sync::tmpfs::IncomingTmpfs;
use crate::{ErrorKind, State};

impl Containers {
    /// None if the container has ended, or was not described to a target, which then expects them in CRIU's images.
    pub(super) async fn synced_tmpfs(
        &self,
        container: ContainerId,
        found: &Container,
    ) -> Result<Vec<SyncedTmpfs>, ErrorKind> {
        if !self.agreed().contains_key(&container) || matches!(found.state, State::Ended { .. }) {
            return Ok(Vec::new());
        }
        let (engine, found) = (self.engine.clone(), found.clone());
        on_thread(move || {
            let bundle = Bundle::load(engine.bundle(&found)?).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;
            let view = ContainerView::by(found.pid.ok_or(ErrorKind::NotRunning)?.cast_signed());
            Ok(SyncedTmpfs::all(&view.map_err(|error| ErrorKind::Unsupported(chain(&error)))?, &bundle))
        })
        .await
    }

    /// Receives the mounts that are announced in `dir` until little changes at the source, and keeps them in sync afterwards.
    pub(super) async fn receive_tmpfs(
        &self,
        container: ContainerId,
        pending: Arc<PendingStart>,
        dir: PathBuf,
        source: PathBuf,
    ) -> Result<(), ErrorKind> {
        let (work_dir, warm) = (self.work_dir(container), self.warm.files(container));
        on_thread(move || {
            let mut incoming = pending.tmpfs();
            *incoming = None;
            let Some(holder) = pending.restore.holder() else { return Ok(()) };
            let opened = incoming.insert(IncomingTmpfs::open(work_dir.root(), holder)?);
            let settling = opened.follow(&dir, &source, warm.as_ref())?;
            // From here on a discard ends it.
            drop(incoming);
            settling.into_iter().try_for_each(Settling::wait)
        })
        .await
    }
}
