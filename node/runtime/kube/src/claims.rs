//! Provisions a `PersistentVolume` for each claim of Godwit's storage classes, and keeps a [`VolumeRecord`] in its annotations.
//!
//! No kubelet mounts such a volume: its CSI driver is only a name.

use godwit_options::CLAIM_PREFIX;
use k8s_openapi::api::core::v1::{
    Event, ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions, WatchParams};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;
use tokio::sync::Notify;

use crate::MobilePod;
use crate::cluster::{Cluster, Error, answer, notify, typed, unless};
use crate::virtual_node::MARK;

const PROVISIONER: &str = "godwit.io/volumes";
const DRIVER: &str = "volumes.godwit.io";

/// The label of the volumes that Godwit has provisioned.
const LABEL: &str = "godwit.io/provisioned";

/// Kubernetes names the provisioner in this annotation of a claim, once it has found no existing volume for it.
const ASKED: &str = "volume.kubernetes.io/storage-provisioner";

const COPY: &str = "godwit.io/volume";
const SITE: &str = "godwit.io/site";
const HEIGHT: &str = "godwit.io/height";
const HOLDER: &str = "godwit.io/holder";

/// The value of [`COPY`] before the first use. A volume that has lost its annotations is thus not taken for a new one.
const NEW: &str = "new";

/// The whereabouts of a claim's data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeRecord {
    /// The named volume of the mesh that has the data; none before the first use.
    pub copy: Option<String>,
    /// The id or name of the site at which it was last seen.
    pub site: String,
    /// The ledger's height at that time.
    pub height: u64,
    /// The name and uid of the `MobilePod` that may use it.
    pub holder: Option<(String, String)>,
}

/// A `PersistentVolume` of Godwit's.
#[derive(Clone, Debug)]
pub struct ClaimVolume(PersistentVolume);

impl ClaimVolume {
    fn of(volume: PersistentVolume) -> Option<Self> {
        (volume.spec.as_ref()?.csi.as_ref()?.driver == DRIVER).then_some(Self(volume))
    }

    /// Its name in the cluster.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.metadata.name.as_deref().unwrap_or_default()
    }

    fn handle(&self) -> &str {
        self.0.spec.as_ref().and_then(|spec| spec.csi.as_ref()).map_or("", |csi| &csi.volume_handle)
    }

    /// The name for a copy of its data.
    #[must_use]
    pub fn copy_name(&self, number: u32) -> String {
        format!("{}.{number:08x}", self.handle())
    }

    /// Whether a named volume is a present or former copy of its data.
    #[must_use]
    pub fn has_copy(&self, name: &str) -> bool {
        name.split_once('.').is_some_and(|(handle, _)| handle == self.handle() && handle.starts_with(CLAIM_PREFIX))
    }

    /// The content of its annotations.
    #[must_use]
    pub fn record(&self) -> VolumeRecord {
        let read = |key: &str| self.0.annotations().get(key).cloned().unwrap_or_default();
        VolumeRecord {
            copy: Some(read(COPY)).filter(|copy| copy != NEW),
            site: read(SITE),
            height: read(HEIGHT).parse().unwrap_or(0),
            holder: read(HOLDER).split_once('/').map(|(name, uid)| (name.to_owned(), uid.to_owned())),
        }
    }

    /// Whether its claim is deleted, and its policy is to delete the data too.
    #[must_use]
    pub fn is_to_delete(&self) -> bool {
        let policy = self.0.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
        let phase = self.0.status.as_ref().and_then(|status| status.phase.as_deref());
        (policy, phase) == (Some("Delete"), Some("Released")) && self.claim_uid().is_some()
    }

    fn claim_uid(&self) -> Option<&str> {
        self.0.spec.as_ref()?.claim_ref.as_ref()?.uid.as_deref()
    }
}

/// The reason for which a claim gets no volume.
fn unsupported(spec: &PersistentVolumeClaimSpec) -> Option<&'static str> {
    if spec.access_modes.iter().flatten().any(|mode| mode.ends_with("Many")) {
        Some("accessModes: the volume moves with one Pod, so use ReadWriteOnce or ReadWriteOncePod")
    } else if spec.volume_mode.as_deref() == Some("Block") {
        Some("volumeMode: the volume is a directory, so use Filesystem")
    } else if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        Some("dataSource: the volume would start empty, so remove the field and fill it from a Pod")
    } else {
        spec.selector.as_ref().map(|_| "selector: a new volume has no labels to select, so remove the field")
    }
}

fn volume_for(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<PersistentVolume, Error> {
    let (spec, uid) = (claim.spec.clone().unwrap_or_default(), claim.uid().unwrap_or_default());
    if let Some(why) = unsupported(&spec) {
        return Err(Error::Refused(why.to_owned()));
    }
    // The scheduler then tells the author of an ordinary Pod that no node fits.
    let node = json!({ "key": MARK, "operator": "Exists" });
    typed(json!({
        "metadata": {
            "name": format!("pvc-{uid}"),
            "labels": { LABEL: "true" },
            "annotations": { "pv.kubernetes.io/provisioned-by": PROVISIONER, COPY: NEW },
        },
        "spec": {
            "accessModes": spec.access_modes,
            "capacity": spec.resources.and_then(|resources| resources.requests),
            "claimRef": claim.object_ref(&()),
            "csi": { "driver": DRIVER, "volumeHandle": format!("{CLAIM_PREFIX}{uid}") },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [node] }] } },
            "persistentVolumeReclaimPolicy": class.reclaim_policy,
            "storageClassName": class.metadata.name,
        },
    }))
}

fn bound_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref().filter(|name| !name.is_empty())
}

impl Cluster {
    fn persistent_volumes(&self) -> Api<PersistentVolume> {
        Api::all(self.client.clone())
    }

    /// Notifies whenever a claim or one of Godwit's volumes changes. Never returns.
    pub async fn watch_claims(&self, changed: &Notify) {
        tokio::join!(
            notify(Api::<PersistentVolumeClaim>::all(self.client.clone()), WatchParams::default(), changed, |_| true),
            notify(self.persistent_volumes(), WatchParams::default().labels(LABEL), changed, |_| true)
        );
    }

    /// Creates the volumes that claims wait for, or tells them in an Event why not. Several nodes may do so at once.
    ///
    /// # Errors
    /// The last [`Error`], after all claims were tried.
    pub async fn provision(&self) -> Result<(), Error> {
        let (claims, mut done) = (Api::<PersistentVolumeClaim>::all(self.client.clone()), Ok(()));
        for claim in answer(claims.list(&ListParams::default().match_any())).await? {
            if claim.annotations().get(ASKED).is_some_and(|asked| asked == PROVISIONER)
                && bound_name(&claim).is_none()
                && claim.metadata.deletion_timestamp.is_none()
                && let Err(cause) = self.provision_for(&claim).await
            {
                drop(self.warn_of_storage(claim.object_ref(&()), "ProvisioningFailed", &cause.to_string()).await);
                if !matches!(cause, Error::Refused(_)) {
                    done = Err(cause);
                }
            }
        }
        done
    }

    async fn provision_for(&self, claim: &PersistentVolumeClaim) -> Result<(), Error> {
        let Some(class) = self.own_class(claim).await? else { return Ok(()) };
        unless(409, self.persistent_volumes().create(&PostParams::default(), &volume_for(claim, &class)?)).await
    }

    /// A claim's class, if Godwit is its provisioner.
    async fn own_class(&self, claim: &PersistentVolumeClaim) -> Result<Option<StorageClass>, Error> {
        let name = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
        let Some(name) = name.filter(|name| !name.is_empty()) else { return Ok(None) };
        let class = answer(Api::<StorageClass>::all(self.client.clone()).get_opt(name)).await?;
        Ok(class.filter(|class| class.provisioner == PROVISIONER))
    }

    /// The volume that is bound to a claim.
    ///
    /// # Errors
    /// [`Error::Refused`] says why a Pod cannot use the claim now.
    pub async fn volume_of_claim(&self, namespace: &str, name: &str) -> Result<ClaimVolume, Error> {
        let refused = |why: &str| Error::Refused(why.to_owned());
        let foreign = || refused("it cannot move; create it with `storageClassName: godwit`");
        // The API server does not validate a Pod's `claimName`, which becomes a part of the URL.
        if !name.starts_with(char::is_alphanumeric) || name.contains(['/', '?', '#', '%']) {
            return Err(refused("that is no valid name"));
        }
        let claims = Api::<PersistentVolumeClaim>::namespaced(self.client.clone(), namespace);
        let claim = answer(claims.get_opt(name)).await?.ok_or_else(|| refused("it does not exist"))?;
        if claim.metadata.deletion_timestamp.is_some() {
            return Err(refused("it is being deleted"));
        }
        let Some(bound) = bound_name(&claim) else {
            self.own_class(&claim).await?.ok_or_else(foreign)?;
            return Err(refused(claim.spec.as_ref().and_then(unsupported).unwrap_or("it is not bound yet")));
        };
        let volume = answer(self.persistent_volumes().get_opt(bound)).await?;
        let volume = ClaimVolume::of(volume.ok_or_else(|| refused("its PersistentVolume is gone"))?);
        // A claim's author can name any volume.
        Some(volume.ok_or_else(foreign)?)
            .filter(|volume| volume.claim_uid() == claim.metadata.uid.as_deref())
            .ok_or_else(|| refused("the PersistentVolume that it names is not bound to it"))
    }

    /// All of Godwit's volumes.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn claim_volumes(&self) -> Result<Vec<ClaimVolume>, Error> {
        let all = answer(self.persistent_volumes().list(&ListParams::default().labels(LABEL))).await?;
        Ok(all.into_iter().filter_map(ClaimVolume::of).collect())
    }

    /// Reads a volume again.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn refresh_volume(&self, volume: &mut ClaimVolume) -> Result<(), Error> {
        volume.0 = answer(self.persistent_volumes().get(volume.name())).await?;
        Ok(())
    }

    /// Writes a volume's record.
    ///
    /// # Errors
    /// [`Error::Api`] with the code 409 if the volume has changed since it was read.
    pub async fn set_volume_record(&self, volume: &mut ClaimVolume, record: &VolumeRecord) -> Result<(), Error> {
        let annotations = json!({
            COPY: record.copy.as_deref().unwrap_or(NEW),
            SITE: record.site,
            HEIGHT: record.height.to_string(),
            HOLDER: record.holder.as_ref().map(|(name, uid)| format!("{name}/{uid}")),
        });
        let metadata = json!({ "resourceVersion": volume.0.metadata.resource_version, "annotations": annotations });
        let patch = Patch::Merge(json!({ "metadata": metadata }));
        volume.0 = answer(self.persistent_volumes().patch(volume.name(), &PatchParams::default(), &patch)).await?;
        Ok(())
    }

    /// Deletes the object of a volume, unless it has changed since it was read.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn delete_volume(&self, volume: &ClaimVolume) -> Result<(), Error> {
        let unchanged = Preconditions { resource_version: volume.0.resource_version(), uid: None };
        let params = DeleteParams::default().preconditions(unchanged);
        unless(404, self.persistent_volumes().delete(volume.name(), &params)).await
    }

    /// Says in an Event of a volume why its data is not deleted yet.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn report_undeleted(&self, volume: &ClaimVolume, why: &str) -> Result<(), Error> {
        self.warn_of_storage(volume.0.object_ref(&()), "VolumeFailedDelete", why).await
    }

    /// Whether an object's stand-in has succeeded or failed, and so never runs again.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn has_finished(&self, object: &MobilePod) -> Result<bool, Error> {
        let Some(name) = object.stand_in_name() else { return Ok(false) };
        let pod = answer(Api::<Pod>::namespaced(self.client.clone(), object.namespace()).get_opt(name)).await?;
        let pod = pod.filter(|pod| pod.metadata.uid.as_deref() == object.stand_in());
        Ok(matches!(pod.and_then(|pod| pod.status?.phase).as_deref(), Some("Succeeded" | "Failed")))
    }

    /// Records an Event once for each object and message.
    async fn warn_of_storage(&self, object: ObjectReference, reason: &str, message: &str) -> Result<(), Error> {
        let key = blake3::hash(format!("{} {message}", object.uid.as_deref().unwrap_or_default()).as_bytes()).to_hex();
        let now = Time(Timestamp::now());
        let event: Event = typed(json!({
            "metadata": { "name": format!("godwit.{key:.24}") },
            "involvedObject": object, "reason": reason, "message": message, "type": "Warning",
            "firstTimestamp": now, "lastTimestamp": now, "count": 1,
            "source": { "component": "godwit", "host": self.node },
        }))?;
        let events = Api::namespaced(self.client.clone(), object.namespace.as_deref().unwrap_or("default"));
        unless(409, events.create(&PostParams::default(), &event)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn provisioned(spec: &serde_json::Value) -> Result<ClaimVolume, Error> {
        let claim = typed(json!({ "metadata": { "name": "data", "uid": "u1" }, "spec": spec }))?;
        Ok(ClaimVolume::of(volume_for(&claim, &StorageClass::default())?).unwrap())
    }

    #[test]
    fn only_a_volume_that_says_so_is_new() {
        let mut volume = provisioned(&json!({ "accessModes": ["ReadWriteOnce"] })).unwrap();
        assert_eq!((volume.record().copy, volume.claim_uid()), (None, Some("u1")));
        assert!(volume.has_copy(&volume.copy_name(7)) && !volume.has_copy("pvc+u12.00000007"));
        volume.0.annotations_mut().clear();
        assert!(volume.record().copy.is_some());
    }

    #[test]
    fn a_volume_of_the_third_release_keeps_its_record() {
        let stored = include_str!("../../../../tests/released/v3/files/persistent-volume.json");
        let volume = ClaimVolume::of(serde_json::from_str(stored).unwrap()).unwrap();
        let holder = Some(("db".to_owned(), "u2".to_owned()));
        let record = VolumeRecord { copy: Some(volume.copy_name(7)), site: "porto".to_owned(), height: 41, holder };
        assert_eq!((volume.record(), volume.claim_uid()), (record, Some("u1")));
        assert!(volume.0.labels().contains_key(LABEL) && volume.has_copy("pvc+u1.00000007"));
    }

    #[test]
    fn a_claim_that_cannot_be_met_is_refused_by_the_name_of_its_field() {
        for (field, value) in [
            ("accessModes", json!(["ReadWriteMany"])),
            ("volumeMode", json!("Block")),
            ("dataSource", json!({ "kind": "PersistentVolumeClaim", "name": "old" })),
            ("selector", json!({})),
        ] {
            assert!(provisioned(&json!({ field: value })).unwrap_err().to_string().starts_with(field));
        }
    }
}
