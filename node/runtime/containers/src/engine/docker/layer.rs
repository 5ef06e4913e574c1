//! Finds the writable layer of a container that does not run, in containerd's store.
//!
//! Only the overlay's mount options name that directory. Docker mounts the overlay for as long as it exports the container.

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use futures::TryStreamExt;

use super::DockerRuntime;
use crate::ErrorKind;
use crate::engine::Container;

/// The export of a container that fits into the socket's buffer may end before its mount is seen.
const TRIES: u32 = 50;

/// The interval at which the mounts are read.
const LOOK: Duration = Duration::from_millis(2);

impl DockerRuntime {
    pub(super) async fn locate_layer(&self, found: &Container) -> Result<PathBuf, ErrorKind> {
        match found.upper() {
            Some(upper) => Ok(upper),
            None => self.find_unmounted_layer(found).await,
        }
    }

    /// Returns once the overlay is unmounted again, so that the caller may write to the layer.
    async fn find_unmounted_layer(&self, found: &Container) -> Result<PathBuf, ErrorKind> {
        found.merged()?;
        for _ in 0..TRIES {
            let Some(upper) = self.layer_during_export(found).await? else { continue };
            while found.upper().is_some() {
                tokio::time::sleep(LOOK).await;
            }
            return Ok(upper);
        }
        Err(ErrorKind::Unsupported("Docker does not show the container's writable layer: run `godwit doctor`".into()))
    }

    async fn layer_during_export(&self, found: &Container) -> Result<Option<PathBuf>, ErrorKind> {
        let mut export = pin!(self.docker.export_container(&found.id));
        loop {
            let has_begun = tokio::time::timeout(LOOK, export.try_next()).await.ok().transpose()?.is_some();
            let upper = found.upper();
            if has_begun || upper.is_some() {
                return Ok(upper);
            }
        }
    }
}
