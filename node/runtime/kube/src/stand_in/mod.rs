//! Stand-ins: the Pods of the RuntimeClass `godwit-mobile`. Each stays on the virtual Node, and owns the `MobilePod` that runs it.

mod annotations;
mod status;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Api;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions, WatchParams};
use serde_json::{Value, json};
use tokio::sync::Notify;

use crate::cluster::{Cluster, Error, answer, notify, typed, unless};
use crate::mobile_pod::{API_VERSION, FINALIZER, KIND, finalizer_patch};
use crate::template::short_name;
use crate::{MOBILE_RUNTIME, MobilePod, PodTemplate, Step, VIRTUAL_NODE};
pub use status::StandInStatus;

/// The annotation of a stand-in's `MobilePod` with the digest of the settings that were last copied to it.
const SETTINGS: &str = "godwit.io/stand-in";

/// The annotation of a stand-in's `MobilePod` with the uid of the stand-in's controller.
const CONTROLLER: &str = "godwit.io/controller";

/// A Pod that is on the virtual Node, or waits for it.
#[derive(Clone, Debug)]
pub struct StandIn {
    pub(crate) pod: Pod,
}

fn is_mobile(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.runtime_class_name.as_deref() == Some(MOBILE_RUNTIME))
}

/// Whether a Pod has the affinity by which a DaemonSet ties it to the virtual Node.
fn names_virtual_node(pod: &Pod) -> bool {
    let affinity = json!(pod.spec.as_ref().map(|spec| &spec.affinity));
    let terms = &affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"];
    terms[0]["matchFields"][0] == json!({ "key": "metadata.name", "operator": "In", "values": [VIRTUAL_NODE] })
}

fn only(uid: &str) -> DeleteParams {
    DeleteParams::default().preconditions(Preconditions { uid: Some(uid.to_owned()), resource_version: None })
}

impl StandIn {
    /// Its namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.pod.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.pod.metadata.name.as_deref().unwrap_or_default()
    }

    /// Its id in the cluster.
    #[must_use]
    pub fn uid(&self) -> &str {
        self.pod.metadata.uid.as_deref().unwrap_or_default()
    }

    /// Its labels.
    #[must_use]
    pub fn labels(&self) -> BTreeMap<String, String> {
        self.pod.metadata.labels.clone().unwrap_or_default()
    }

    /// Whether it has the RuntimeClass. The Pod of a DaemonSet that tolerates every taint waits for the virtual Node without it.
    #[must_use]
    pub fn is_mobile(&self) -> bool {
        is_mobile(&self.pod)
    }

    /// Whether somebody has deleted it.
    #[must_use]
    pub const fn is_deleted(&self) -> bool {
        self.pod.metadata.deletion_timestamp.is_some()
    }

    /// The grace period of its deletion, in seconds.
    #[must_use]
    pub fn grace_s(&self) -> Option<u32> {
        self.pod.metadata.deletion_grace_period_seconds?.try_into().ok()
    }

    /// Whether its phase is `Succeeded` or `Failed`.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        matches!(self.pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"))
    }

    /// Whether the ledger has ever had a container of it.
    #[must_use]
    pub fn was_deployed(&self) -> bool {
        self.pod.status.as_ref().is_some_and(|status| status.pod_ip.is_some())
    }

    /// Whether it has Godwit's finalizer.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER)
    }

    /// Whether an object has the place of its `MobilePod`. It may be that of a predecessor with the same name.
    #[must_use]
    pub fn is_named_like(&self, object: &MobilePod) -> bool {
        object.namespace() == self.namespace() && object.name() == short_name(self.name())
    }

    /// Whether an object is its `MobilePod`.
    #[must_use]
    pub fn owns(&self, object: &MobilePod) -> bool {
        object.stand_in() == Some(self.uid()) && self.is_mobile() && self.is_named_like(object)
    }

    /// Whether an object's template has this Pod's present `spec`.
    #[must_use]
    pub fn has_spec_of(&self, object: &MobilePod) -> bool {
        PodTemplate::of_stand_in(&self.pod)["spec"] == object.spec.template["spec"]
    }

    fn condition(&self, kind: &str) -> Option<&PodCondition> {
        self.pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
    }

    fn settings(&self) -> Result<Value, Error> {
        annotations::settings(&self.pod.metadata.annotations.clone().unwrap_or_default()).map_err(Error::Refused)
    }
}

impl MobilePod {
    fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(key).map(String::as_str)
    }

    fn owning_pod(&self) -> Option<&OwnerReference> {
        self.annotation(SETTINGS)?;
        self.metadata.owner_references.as_ref()?.iter().find(|owner| owner.kind == "Pod")
    }

    /// The uid of the stand-in that it names as its owner. [`StandIn::owns`] checks that claim.
    #[must_use]
    pub fn stand_in(&self) -> Option<&str> {
        self.owning_pod().map(|owner| owner.uid.as_str())
    }

    /// The name of that stand-in.
    #[must_use]
    pub fn stand_in_name(&self) -> Option<&str> {
        self.owning_pod().map(|owner| owner.name.as_str())
    }

    /// Whether it names a stand-in as its owner.
    #[must_use]
    pub fn has_stand_in(&self) -> bool {
        self.owning_pod().is_some()
    }

    /// The uid of its stand-in's ReplicaSet, StatefulSet or Job.
    #[must_use]
    pub fn controller(&self) -> Option<&str> {
        self.annotation(CONTROLLER)
    }

    /// The node at which it must first run.
    #[must_use]
    pub fn named_node(&self) -> Option<&str> {
        self.spec.node.as_deref().filter(|node| *node != VIRTUAL_NODE || !self.has_stand_in())
    }
}

impl Cluster {
    fn stand_ins_in(&self, namespace: &str) -> Api<Pod> {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Reads the API server's cache. A stale Pod is harmless, because each write names its version or uid.
    async fn pods_on(&self, node: &str) -> Result<Vec<StandIn>, Error> {
        let params = ListParams::default().fields(&format!("spec.nodeName={node}")).match_any();
        let pods = answer(Api::<Pod>::all(self.client.clone()).list(&params)).await?;
        Ok(pods.into_iter().map(|pod| StandIn { pod }).collect())
    }

    /// All Pods on the virtual Node.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn stand_ins(&self) -> Result<Vec<StandIn>, Error> {
        self.pods_on(VIRTUAL_NODE).await
    }

    /// One stand-in, if it exists.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn stand_in(&self, namespace: &str, name: &str) -> Result<Option<StandIn>, Error> {
        Ok(answer(self.stand_ins_in(namespace).get_opt(name)).await?.filter(is_mobile).map(|pod| StandIn { pod }))
    }

    /// The Pods that wait for the virtual Node, and that the scheduler has given up: stand-ins, and those of DaemonSets.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn unschedulable_stand_ins(&self) -> Result<Vec<StandIn>, Error> {
        let mut pods = self.pods_on("").await?;
        pods.retain(|pod| {
            let reason = pod.condition("PodScheduled").and_then(|condition| condition.reason.as_deref());
            (pod.is_mobile() || names_virtual_node(&pod.pod)) && !pod.is_deleted() && reason == Some("Unschedulable")
        });
        Ok(pods)
    }

    /// Notifies whenever a stand-in changes. Never returns.
    pub async fn watch_stand_ins(&self, changed: &Notify) {
        let on = |node: &str| WatchParams::default().fields(&format!("spec.nodeName={node}"));
        let pods = Api::<Pod>::all(self.client.clone());
        tokio::join!(
            notify(pods.clone(), on(VIRTUAL_NODE), changed, |_| true),
            notify(pods, on(""), changed, is_mobile)
        );
    }

    /// Puts a stand-in on the virtual Node.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn bind_stand_in(&self, pod: &StandIn) -> Result<(), Error> {
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding",
            "metadata": { "name": pod.name(), "uid": pod.uid() }, "target": { "kind": "Node", "name": VIRTUAL_NODE },
        });
        let (api, params) = (self.stand_ins_in(pod.namespace()), PostParams::default());
        unless::<Value>(409, api.create_subresource("binding", pod.name(), &params, &binding)).await
    }

    async fn hold(&self, pod: &mut StandIn, is_wanted: bool) -> Result<(), Error> {
        if pod.is_held() != is_wanted {
            let (api, patch) = (self.stand_ins_in(pod.namespace()), finalizer_patch(&pod.pod.metadata, is_wanted));
            pod.pod = answer(api.patch(pod.name(), &PatchParams::default(), &patch)).await?;
        }
        Ok(())
    }

    /// Gives a stand-in the finalizer, and then its `MobilePod`. Returns the template's notes.
    ///
    /// # Errors
    /// [`Error::Refused`] with each field or annotation that cannot move.
    pub async fn adopt_stand_in(&self, pod: &mut StandIn) -> Result<Vec<String>, Error> {
        let (template, mut spec) = (PodTemplate::of_stand_in(&pod.pod), pod.settings()?);
        let notes = PodTemplate::parse(&template.to_string()).map_err(Error::Refused)?.notes();
        self.hold(pod, true).await?;
        let mut annotations = json!({ SETTINGS: MobilePod::digest(&spec.to_string()) });
        if let Some(owner) = pod.pod.metadata.owner_references.iter().flatten().find(|it| it.controller == Some(true)) {
            annotations[CONTROLLER] = owner.uid.as_str().into();
        }
        spec["template"] = template;
        let owner =
            json!({ "apiVersion": "v1", "kind": "Pod", "name": pod.name(), "uid": pod.uid(), "controller": true });
        let metadata =
            json!({ "name": short_name(pod.name()), "annotations": annotations, "ownerReferences": [owner] });
        let object = typed(json!({ "apiVersion": API_VERSION, "kind": KIND, "metadata": metadata, "spec": spec }))?;
        let api = self.mobile_pods_in(Some(pod.namespace()));
        // An outdated resource, which Helm does not upgrade, drops constraints without an error.
        if spec["constraints"].as_object().is_some_and(|all| !all.values().all(Value::is_null)) {
            let tried = answer(api.create(&PostParams { dry_run: true, ..PostParams::default() }, &object)).await?;
            if tried.data["spec"]["constraints"].is_null() {
                return Err(Error::Refused(
                    "the MobilePod resource is outdated: apply the chart's crds/mobilepods.yaml".to_owned(),
                ));
            }
        }
        unless(409, api.create(&PostParams::default(), &object)).await?;
        Ok(notes)
    }

    /// Copies a stand-in's annotations to its `MobilePod`, if they have changed.
    ///
    /// # Errors
    /// [`Error::Refused`] for a malformed annotation.
    pub async fn copy_settings(&self, pod: &StandIn, object: &MobilePod) -> Result<(), Error> {
        let spec = pod.settings()?;
        let digest = MobilePod::digest(&spec.to_string());
        if object.annotation(SETTINGS) == Some(digest.as_str()) {
            return Ok(());
        }
        let patch = json!({ "metadata": { "uid": object.uid(), "annotations": { SETTINGS: digest } }, "spec": spec });
        let api = self.mobile_pods_in(Some(object.namespace()));
        answer(api.patch(object.name(), &PatchParams::default(), &Patch::Merge(patch))).await.map(drop)
    }

    /// Deletes a `MobilePod`, whose keeper then removes its containers.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn delete_mobile_pod(&self, object: &MobilePod) -> Result<(), Error> {
        unless(404, self.mobile_pods_in(Some(object.namespace())).delete(object.name(), &only(object.uid()))).await
    }

    /// Completes the deletion of a Pod that has no containers, as a kubelet does.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn release_stand_in(&self, pod: &mut StandIn) -> Result<(), Error> {
        self.hold(pod, false).await?;
        if pod.grace_s() == Some(0) {
            return Ok(());
        }
        unless(404, self.stand_ins_in(pod.namespace()).delete(pod.name(), &only(pod.uid()).grace_period(0))).await
    }

    /// Records an Event of a stand-in.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn record_for_stand_in(&self, pod: &StandIn, step: &Step) -> Result<(), Error> {
        self.post_event(["v1", "Pod", pod.namespace(), pod.name(), pod.uid()], step).await
    }
}
