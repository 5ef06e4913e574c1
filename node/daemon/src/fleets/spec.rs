//! The specification of a fleet's revision, and its file `fleets/DIGEST` in the data directory.
//!
//! Invariant: the digest is that of the JSON text, which sites store and pass on unchanged.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use godwit_api::error::ApiProblem;
use godwit_api::view::Deploy;
use godwit_config::storage::layout::FLEETS;
use godwit_file::WriteOptions;
use godwit_protocol::bounded::Text;
use godwit_protocol::fleet::Slot;
use godwit_protocol::{Hash, ImageId, Millis};
use serde::{Deserialize, Serialize};

use crate::problem::{stopping, unsaved};

/// The age below which a file may belong to a record that is still on its way.
const UNDER_WAY: Duration = Duration::from_secs(120);

/// A revision's specification, with its secrets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct FleetSpec {
    /// Keeps the readers of the ledger from testing guesses against the digest.
    pub salt: Hash,
    /// The deployment under the fleet's name, without constraints.
    pub deploy: Deploy,
    /// The architecture of the image that the ledger names. Sites of any other pull the reference.
    pub architecture: String,
    /// The time for which a member may be unhealthy in its trial.
    pub timeout_ms: Option<Millis>,
}

impl FleetSpec {
    /// The deployment of a slot's member.
    pub fn member(&self, slot: &Slot) -> Deploy {
        let mut deploy = self.deploy.clone();
        deploy.name = deploy.name.map(|name| Text::clipped(&slot.name(name.as_str())));
        deploy.clients = godwit_protocol::bounded::List::first(slot.client());
        let options = &mut deploy.options;
        options.volume_prefix = options.volume_prefix.take().map(|prefix| slot.name(&prefix));
        options.named_volumes =
            std::mem::take(&mut options.named_volumes).into_iter().map(|(name, at)| (slot.name(&name), at)).collect();
        options.volume_mounts.iter_mut().for_each(|mount| mount.volume = slot.name(&mount.volume));
        deploy
    }
}

/// The reason why a fleet's members are updated stop-first whatever its policy says, to follow "it".
pub(super) fn start_first_obstacle(deploy: &Deploy) -> Option<&'static str> {
    let has_own_port = deploy.ports.iter().any(|port| !deploy.options.network.is_entry(&port.key()));
    deploy.start_first_obstacle().or(has_own_port.then_some("has a host port that only one container can have"))
}

/// The directory of the specifications.
pub(super) struct SpecStore(PathBuf);

impl SpecStore {
    pub fn in_data_dir(data: &Path) -> Self {
        Self(data.join(FLEETS))
    }

    /// The text with this digest. A damaged file counts as absent, and is fetched again.
    pub async fn read(&self, digest: &Hash) -> Option<String> {
        tokio::fs::read_to_string(self.0.join(digest.to_string()))
            .await
            .ok()
            .filter(|text| Hash::of(text.as_bytes()) == *digest)
    }

    pub async fn write(self, text: String) -> Result<(), ApiProblem> {
        self.put(Hash::of(text.as_bytes()), text).await
    }

    /// The image that this site runs in place of one of another architecture.
    pub async fn variant(&self, of: ImageId) -> Option<ImageId> {
        tokio::fs::read_to_string(self.0.join(Hash(of.0).to_string())).await.ok()?.parse().ok()
    }

    pub async fn set_variant(self, of: ImageId, own: ImageId) -> Result<(), ApiProblem> {
        self.put(Hash(of.0), own.to_string()).await
    }

    async fn put(self, name: Hash, text: String) -> Result<(), ApiProblem> {
        let write = move || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
            godwit_file::write(&self.0.join(name.to_string()), text, WriteOptions::DURABLE.mode(0o600).concurrent())
        };
        tokio::task::spawn_blocking(write).await.map_err(|_| stopping())?.map_err(unsaved)
    }

    /// Deletes the files that are not new, and whose digests are not needed.
    pub fn prune(&self, is_needed: impl Fn(&Hash) -> bool) {
        for entry in fs::read_dir(&self.0).into_iter().flatten().flatten() {
            let age = entry.metadata().and_then(|found| found.modified()).ok().and_then(|at| at.elapsed().ok());
            let digest = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if age.is_some_and(|age| age > UNDER_WAY) && digest.is_none_or(|digest| !is_needed(&digest)) {
                drop(fs::remove_file(entry.path()));
            }
        }
    }
}
