//! The `MobilePod` resource, with its status and its Events. `deploy/helm/godwit` has its schema.

use k8s_openapi::api::core::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
use k8s_openapi::jiff::Timestamp;
use kube::Api;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams, PostParams,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Error, answer, typed, unless};
use crate::guest_labels::{PREFIX, PREFIXED};
use crate::{CONTAINER_LABEL, GUEST_LABEL};

pub(crate) const API_VERSION: &str = "godwit.io/v1alpha1";
pub(crate) const KIND: &str = "MobilePod";

/// Keeps an object until its container is removed.
pub(crate) const FINALIZER: &str = "godwit.io/container";

/// A Pod template that moves between the sites of a mesh.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct MobilePod {
    pub(crate) metadata: ObjectMeta,
    /// What its author asks for.
    pub spec: MobilePodSpec,
    /// What the ledger says.
    #[serde(default)]
    pub status: MobilePodStatus,
    /// The fields of `spec` that concern other operators.
    #[serde(skip)]
    pub sharing: SharingSpec,
    /// `spec.hooks`.
    #[serde(skip)]
    pub hooks: HooksSpec,
}

/// The commands that run around each checkpoint of a Pod's memory. Each is a line for the shell, or a JSON list.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HooksSpec {
    /// Runs before the freeze.
    pub before_move: Option<String>,
    /// Runs wherever the Pod goes on.
    pub after_move: Option<String>,
    /// The container in which they run; the first if absent.
    pub container: Option<String>,
    /// The time after which a hook is killed.
    pub timeout_seconds: Option<u32>,
}

/// The constraints and the network in the `spec` of a [`MobilePod`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SharingSpec {
    /// The sites that may have it, in the form of a site's API.
    pub constraints: serde_json::Map<String, Value>,
    /// Whether it joins the network that all operators share.
    pub shared_network: bool,
}

/// The `spec` of a [`MobilePod`].
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MobilePodSpec {
    /// A Pod template.
    pub template: Value,
    /// The node at which it first runs.
    pub node: Option<String>,
    /// The name of a profile of the mesh.
    pub profile: Option<String>,
    /// Its migration mode.
    pub mode: Option<String>,
    /// The vehicles that it follows, by name or id.
    pub clients: Vec<String>,
    /// `wait`, `restart`, `resume` or `rewind`.
    pub on_site_loss: Option<String>,
    /// The time between two checkpoints.
    pub checkpoint_every_seconds: Option<u64>,
    /// Its downtime limit.
    pub max_downtime_ms: Option<u64>,
    /// A site. Each change asks for a move to it.
    pub move_to: Option<String>,
}

/// The `status` of a [`MobilePod`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MobilePodStatus {
    /// The node whose site has deployed it, and writes this status.
    pub keeper: Option<String>,
    /// The digest of the template that was deployed.
    pub template_digest: Option<String>,
    /// The last `metadata.generation` that was carried out.
    pub observed_generation: Option<i64>,
    /// The last `spec.moveTo` that was carried out.
    pub move_to: Option<String>,
    /// The container's id in the mesh.
    pub container: Option<String>,
    /// Its address.
    pub address: Option<String>,
    /// The cluster in which it runs.
    pub cluster: Option<String>,
    /// The node at which it runs.
    pub node: Option<String>,
    /// That node's site.
    pub site: Option<String>,
    /// Its state.
    pub state: Option<String>,
    /// How often it has changed its site.
    pub moves: Option<u64>,
    /// The downtime of its last move.
    pub last_downtime: Option<String>,
    /// What is wrong.
    pub message: Option<String>,
}

/// One Event of a [`MobilePod`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// Tells it from the object's other Events: an Event is made once for each key.
    pub key: String,
    /// A word in camel case.
    pub reason: String,
    /// What happened.
    pub message: String,
    /// When, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Whether something failed.
    pub is_warning: bool,
}

impl MobilePod {
    /// Its namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    /// Its id in the cluster.
    #[must_use]
    pub fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    /// Its `metadata.generation`.
    #[must_use]
    pub const fn generation(&self) -> Option<i64> {
        self.metadata.generation
    }

    /// The time since its creation. A clock that is behind the API server's gives the difference too.
    #[must_use]
    pub fn age(&self) -> std::time::Duration {
        let created = self.metadata.creation_timestamp.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0);
        Timestamp::now().duration_since(created).unsigned_abs()
    }

    /// Whether somebody has deleted it.
    #[must_use]
    pub const fn is_deleted(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    /// For the object of another cluster's container: the container's id, and the node that keeps the status.
    /// These are labels, which anyone can set. They count for nothing on an object that a node has claimed.
    #[must_use]
    pub fn guest(&self) -> Option<(&str, &str)> {
        let labels = self.metadata.labels.as_ref().filter(|_| self.status.keeper.is_none())?;
        Some((labels.get(CONTAINER_LABEL)?, labels.get(GUEST_LABEL)?))
    }

    /// Whether it is a guest whose Pods get [prefixed labels](crate::Template::prefix_labels).
    #[must_use]
    pub fn prefixes_labels(&self) -> bool {
        self.guest().is_some() && self.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(PREFIXED))
    }

    /// The digest of a template's JSON.
    #[must_use]
    pub fn digest(template: &str) -> String {
        blake3::hash(template.as_bytes()).to_hex().to_string()
    }

    pub(crate) fn as_owner(&self) -> OwnerReference {
        let (api_version, kind, name, uid) = (API_VERSION.into(), KIND.into(), self.name().into(), self.uid().into());
        OwnerReference { api_version, kind, name, uid, controller: Some(true), block_owner_deletion: None }
    }

    fn read(object: &DynamicObject) -> Result<Self, Error> {
        let read = serde_json::to_value(object).and_then(|json| {
            let hooks = Option::deserialize(&json["spec"]["hooks"])?.unwrap_or_default();
            Ok(Self { hooks, sharing: SharingSpec::deserialize(&json["spec"])?, ..Self::deserialize(&json)? })
        });
        read.map_err(|error| Error::Refused(format!("a MobilePod does not fit this version of Godwit: {error}")))
    }
}

/// Adds or removes Godwit's finalizer, unless the object has changed since it was read.
pub(crate) fn finalizer_patch(metadata: &ObjectMeta, is_wanted: bool) -> Patch<Value> {
    let others = metadata.finalizers.iter().flatten().map(String::as_str).filter(|it| *it != FINALIZER);
    let finalizers: Vec<&str> = others.chain(is_wanted.then_some(FINALIZER)).collect();
    Patch::Merge(json!({ "metadata": { "resourceVersion": metadata.resource_version, "finalizers": finalizers } }))
}

impl Cluster {
    pub(crate) fn mobile_pods_in(&self, namespace: Option<&str>) -> Api<DynamicObject> {
        let resource = ApiResource::from_gvk(&GroupVersionKind::gvk("godwit.io", "v1alpha1", KIND));
        match namespace {
            Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, &resource),
            None => Api::all_with(self.client.clone(), &resource),
        }
    }

    /// The objects of all namespaces.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn mobile_pods(&self) -> Result<Vec<MobilePod>, Error> {
        let all = answer(self.mobile_pods_in(None).list(&ListParams::default())).await?;
        Ok(all.iter().filter_map(|object| MobilePod::read(object).ok()).collect())
    }

    /// One object, if it exists.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn mobile_pod(&self, namespace: &str, name: &str) -> Result<Option<MobilePod>, Error> {
        answer(self.mobile_pods_in(Some(namespace)).get_opt(name)).await?.as_ref().map(MobilePod::read).transpose()
    }

    /// Makes this node the keeper of a new object.
    ///
    /// # Errors
    /// [`Error::Api`] with the code 409 if another node was faster.
    pub async fn claim(&self, object: &mut MobilePod) -> Result<(), Error> {
        if !object.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER) {
            self.set_finalizer(object, true).await?;
        }
        let status = json!({ "keeper": self.node, "state": "Pending" });
        let patch = json!({ "metadata": { "resourceVersion": object.metadata.resource_version }, "status": status });
        self.patch_status(object, patch).await
    }

    /// Writes the status, unless the object has it.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn set_status(&self, object: &mut MobilePod, status: MobilePodStatus) -> Result<(), Error> {
        if object.status == status {
            return Ok(());
        }
        let mut patch = json!({ "metadata": { "uid": object.uid() }, "status": status });
        // Another node may take an object that has no container yet.
        if object.status.container.is_none() {
            patch["metadata"]["resourceVersion"] = json!(object.metadata.resource_version);
        }
        self.patch_status(object, patch).await
    }

    async fn patch_status(&self, object: &mut MobilePod, patch: Value) -> Result<(), Error> {
        let api = self.mobile_pods_in(Some(object.namespace()));
        *object = MobilePod::read(
            &answer(api.patch_status(object.name(), &PatchParams::default(), &Patch::Merge(patch))).await?,
        )?;
        Ok(())
    }

    async fn set_finalizer(&self, object: &mut MobilePod, is_wanted: bool) -> Result<(), Error> {
        let (api, patch) =
            (self.mobile_pods_in(Some(object.namespace())), finalizer_patch(&object.metadata, is_wanted));
        *object = MobilePod::read(&answer(api.patch(object.name(), &PatchParams::default(), &patch)).await?)?;
        Ok(())
    }

    /// Deletes an object whose container is gone or has left, unless the object has changed since it was read.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn release(&self, object: &mut MobilePod) -> Result<(), Error> {
        let was_deleted = object.is_deleted();
        self.set_finalizer(object, false).await?;
        if was_deleted {
            return Ok(());
        }
        let preconditions =
            kube::api::Preconditions { resource_version: object.metadata.resource_version.clone(), uid: None };
        let params = DeleteParams::default().preconditions(preconditions);
        unless(404, self.mobile_pods_in(Some(object.namespace())).delete(object.name(), &params)).await
    }

    /// Creates the object of another cluster's container, or makes this node its keeper.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn host_guest(
        &self,
        namespace: &str,
        name: &str,
        container: &str,
        template: &str,
    ) -> Result<MobilePod, Error> {
        let template: Value = serde_json::from_str(template).map_err(|error| Error::Refused(error.to_string()))?;
        let labels = json!({ CONTAINER_LABEL: container, GUEST_LABEL: self.node });
        let mut object = json!({
            "apiVersion": API_VERSION, "kind": KIND,
            "metadata": { "name": name, "labels": labels, "finalizers": [FINALIZER] }, "spec": { "template": template },
        });
        if self.mobile_pod(namespace, name).await?.is_none_or(|present| present.prefixes_labels()) {
            object["metadata"]["annotations"] = json!({ PREFIXED: PREFIX });
        }
        let (api, params) = (self.mobile_pods_in(Some(namespace)), PatchParams::apply("godwit").force());
        MobilePod::read(&answer(api.patch(name, &params, &Patch::Apply(object))).await?)
    }

    /// Records an Event of an object, or of its stand-in if it has one.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn record(&self, object: &MobilePod, step: &Step) -> Result<(), Error> {
        let involved = match object.stand_in_name().zip(object.stand_in()) {
            Some((name, uid)) => ["v1", "Pod", object.namespace(), name, uid],
            None => [API_VERSION, KIND, object.namespace(), object.name(), object.uid()],
        };
        self.post_event(involved, step).await
    }

    pub(crate) async fn post_event(&self, involved: [&str; 5], step: &Step) -> Result<(), Error> {
        let [api_version, kind, namespace, name, uid] = involved;
        let at = Time(Timestamp::from_millisecond(step.at_ms.cast_signed()).unwrap_or_default());
        let key = blake3::hash(format!("{uid} {}", step.key).as_bytes()).to_hex();
        let event = json!({
            "metadata": { "name": format!("{}.{:x}{key:.8}", crate::template::short_name(name), step.at_ms) },
            "involvedObject": { "apiVersion": api_version, "kind": kind, "namespace": namespace, "name": name, "uid": uid },
            "reason": step.reason, "message": step.message, "type": if step.is_warning { "Warning" } else { "Normal" },
            "firstTimestamp": at, "lastTimestamp": at, "count": 1, "source": { "component": "godwit", "host": self.node },
        });
        let event: Event = typed(event)?;
        unless(409, Api::namespaced(self.client.clone(), namespace).create(&PostParams::default(), &event)).await
    }
}
