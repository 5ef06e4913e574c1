//! The specification of a fleet's revision, and its file `fleets/DIGEST` in the data directory.
//!
//! Invariant: the digest is that of the JSON text, which sites store and pass on unchanged.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use godwit_api::error::ApiProblem;
use godwit_api::view::Deploy;
use godwit_config::storage::layout::FLEETS;
use godwit_daemon_core::problem::{stopping, unsaved};
use godwit_ledger::state::State;
use godwit_os::file::WriteOptions;
use godwit_protocol::bounded::Text;
use godwit_protocol::fleet::Slot;
use godwit_protocol::{FleetId, Hash, ImageId, Millis};
use serde::{Deserialize, Serialize};

/// The age below which a file may belong to a record that is still on its way.
const UNDER_WAY: Duration = Duration::from_secs(120);

/// The subdirectory with this site's image for each fleet's image of another architecture. A fleet's author chooses its image ids
/// freely, so they share no names with specifications or with other fleets.
const VARIANTS: &str = "variants";

/// A revision's specification, with its secrets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct FleetSpec {
    /// Keeps the readers of the ledger from testing guesses against the digest.
    pub salt: Hash,
    /// The fleet for which it was written. Release 0.3.0 left this out.
    pub fleet: Option<FleetId>,
    /// The deployment under the fleet's name, without constraints.
    pub deploy: Deploy,
    /// The architecture of the image that the ledger names. Sites of any other pull the reference.
    pub architecture: String,
    /// The time for which a member may be unhealthy in its trial.
    pub timeout_ms: Option<Millis>,
    /// Whether its author has asked for the failure action `rollback`. The fleet's terms do not tell that from the default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub roll_back: bool,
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

/// The fleet whose specification a text is. Anyone's fleet can name the digest of another's, so a text that names no fleet counts
/// for the first that had its digest.
pub(super) fn owner(state: &State, text: &str) -> Option<FleetId> {
    serde_json::from_str::<FleetSpec>(text).ok()?.fleet.or_else(|| {
        let digest = Hash::of(text.as_bytes());
        let all = state.fleets().flat_map(|fleet| fleet.revisions.iter().map(move |its| (fleet.id, its)));
        all.filter(|(_, its)| its.release.digest == digest).min_by_key(|(_, its)| its.at).map(|(id, _)| id)
    })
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
        put(self.0, Hash::of(text.as_bytes()).to_string(), text).await
    }

    /// The image that this site runs in place of a fleet's image of another architecture. Release 0.3.0 noted it under the image's id
    /// alone, which counts only for a fleet of this site's own operator.
    pub async fn variant(&self, fleet: FleetId, of: ImageId, is_own: bool) -> Option<ImageId> {
        let text = match tokio::fs::read_to_string(self.0.join(VARIANTS).join(variant_name(fleet, of))).await {
            Err(_) if is_own => tokio::fs::read_to_string(self.0.join(Hash(of.0).to_string())).await,
            read => read,
        };
        text.ok()?.parse().ok()
    }

    pub async fn set_variant(self, fleet: FleetId, of: ImageId, own: ImageId) -> Result<(), ApiProblem> {
        put(self.0.join(VARIANTS), variant_name(fleet, of), own.to_string()).await
    }

    /// Deletes the files that are not new, and belong to none of these revisions: each a fleet, a digest and an image.
    pub fn prune(&self, revisions: &[(FleetId, Hash, ImageId)]) {
        let variants = revisions.iter().map(|(fleet, _, image)| variant_name(*fleet, *image));
        prune(&self.0.join(VARIANTS), &variants.collect());
        let digests = revisions.iter().flat_map(|(_, digest, image)| [*digest, Hash(image.0)]);
        prune(&self.0, &digests.map(|digest| digest.to_string()).collect());
    }
}

fn variant_name(fleet: FleetId, image: ImageId) -> String {
    format!("{fleet}-{}", Hash(image.0))
}

async fn put(dir: PathBuf, name: String, text: String) -> Result<(), ApiProblem> {
    let write = move || {
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        godwit_os::file::write(&dir.join(name), text, WriteOptions::DURABLE.mode(0o600).concurrent())
    };
    tokio::task::spawn_blocking(write).await.map_err(|_| stopping())?.map_err(unsaved)
}

/// Deletes a directory's files and empty directories that are neither new nor needed.
fn prune(dir: &Path, needed: &BTreeSet<String>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let age = entry.metadata().and_then(|found| found.modified()).ok().and_then(|at| at.elapsed().ok());
        let is_needed = entry.file_name().to_str().is_some_and(|name| needed.contains(name));
        if age.is_some_and(|age| age > UNDER_WAY) && !is_needed {
            drop(fs::remove_file(entry.path()).or_else(|_| fs::remove_dir(entry.path())));
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::Mesh;
    use godwit_protocol::{Bytes, MilliCpu};

    use super::*;

    const OURS: FleetId = FleetId([1; 16]);
    const THEIRS: FleetId = FleetId([2; 16]);
    const NATIVE: ImageId = ImageId([3; 32]);

    #[tokio::test]
    async fn a_fleets_variant_replaces_neither_another_fleets_nor_a_specification() {
        let data = tempfile::tempdir().unwrap();
        let (store, digest) = (|| SpecStore::in_data_dir(data.path()), Hash::of(b"{}"));
        let image = ImageId(digest.0);
        store().write("{}".to_owned()).await.unwrap();
        store().set_variant(THEIRS, image, NATIVE).await.unwrap();
        assert_eq!(store().variant(THEIRS, image, false).await, Some(NATIVE));
        assert_eq!(store().variant(OURS, image, true).await, None);
        assert_eq!(store().read(&digest).await.as_deref(), Some("{}"));
    }

    #[tokio::test]
    async fn a_variant_of_the_last_release_counts_only_for_own_fleets_and_stays_while_it_is_needed() {
        let (data, image) = (tempfile::tempdir().unwrap(), ImageId([4; 32]));
        let store = || SpecStore::in_data_dir(data.path());
        let (released, variants) = (store().0.join(Hash(image.0).to_string()), store().0.join(VARIANTS));
        store().set_variant(THEIRS, image, NATIVE).await.unwrap();
        fs::write(&released, NATIVE.to_string()).unwrap();
        for path in [released, variants.join(variant_name(THEIRS, image))] {
            fs::File::open(path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        }
        store().prune(&[(OURS, Hash::ZERO, image)]);
        assert_eq!(store().variant(OURS, image, true).await, Some(NATIVE));
        assert_eq!(store().variant(THEIRS, image, false).await, None);
        fs::File::open(variants).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        store().prune(&[]);
        assert_eq!(fs::read_dir(store().0).unwrap().count(), 0);
    }

    #[test]
    fn a_specification_belongs_to_the_fleet_that_it_names_and_one_of_the_last_release_is_still_read() {
        let deploy = Deploy::new(Text::clipped("image"), MilliCpu(0), Bytes(0), Millis(100));
        let mut spec = serde_json::json!({ "salt": Hash::ZERO, "deploy": deploy, "architecture": "x86_64" });
        assert_eq!(serde_json::from_str::<FleetSpec>(&spec.to_string()).unwrap().fleet, None);
        spec["fleet"] = serde_json::json!(OURS);
        assert_eq!(owner(&Mesh::new().state, &spec.to_string()), Some(OURS));
    }
}
