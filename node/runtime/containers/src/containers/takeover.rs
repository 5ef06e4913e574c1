//! Recovers a container at its standby, in spite of a pruned image or a taken port, and measures what a standby needs.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

use godwit_protocol::container::Kind;
use godwit_protocol::{Address, Bytes, ContainerId};
use parking_lot::MutexGuard;

use super::Containers;
use crate::blocking::on_thread;
use crate::disk::tree_size;
use crate::engine::Container;
use crate::migration::saved::Unpacked;
use crate::{Description, ErrorKind, Spec, State};

/// Until the engine starts a container, a prune may remove it or its image.
const ATTEMPTS: u32 = 3;

impl Containers {
    pub(super) fn takeovers(&self) -> MutexGuard<'_, HashMap<ContainerId, PathBuf>> {
        self.takeovers.lock()
    }

    /// Loads the image of a container that is being taken over, unless the engine has it.
    pub(super) async fn load_held_image(&self, spec: &Spec) -> Result<(), ErrorKind> {
        let Some(directory) = self.takeovers().get(&spec.deploy.container).cloned() else { return Ok(()) };
        self.load_noted(spec.image.id, directory).await
    }

    /// Recovers a container. In a takeover it begins again if the engine has lost or refused something, before anything ran.
    pub(super) async fn recover_persistently(
        &self,
        checkpoint: Arc<Unpacked>,
        former: Address,
        with_memory: bool,
    ) -> Result<(), ErrorKind> {
        let container = checkpoint.spec.deploy.container;
        let mut attempts = if self.takeovers().contains_key(&container) { ATTEMPTS } else { 1 };
        loop {
            attempts -= 1;
            match self.recover_from(Arc::clone(&checkpoint), former, with_memory).await {
                Err(cause) if attempts > 0 && cause.is_interference() => {
                    tracing::info!(%container, %cause, "cannot create or start the container: trying again");
                }
                Err(cause) => return Err(cause),
                Ok(()) => break,
            }
        }
        self.end_takeover(&checkpoint);
        Ok(())
    }

    pub(super) fn end_takeover(&self, checkpoint: &Arc<Unpacked>) {
        for member in checkpoint.members() {
            self.takeovers().remove(&member.spec.deploy.container);
        }
    }

    /// The sizes of a container's image, files and memory. It need not run.
    pub(super) async fn measure_sizes(&self, found: &Container) -> Result<Description, ErrorKind> {
        let spec = found.spec()?;
        let image = Bytes(self.engine.image_size(spec.image.id).await?);
        let (mut memory, mut layer) = (Bytes(0), Bytes(0));
        if spec.deploy.kind == Kind::Stateful {
            if found.state == State::Running {
                memory = self.engine.memory_of(&found.id).await?;
            }
            let trees = found.folders();
            layer = on_thread(move || Ok(Bytes(trees.iter().map(|tree| tree_size(tree)).sum()))).await?;
        }
        Ok(Description { spec, memory, layer, image })
    }
}
