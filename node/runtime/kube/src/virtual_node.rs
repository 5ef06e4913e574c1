//! The virtual Node and its Lease. The Lease is the Node's heartbeat, elects the site that keeps the Node, and has an annotation
//! with the heartbeat of each site of the cluster.
//!
//! Invariant: the Node has no room and no topology label, so the scheduler neither puts a Pod on it nor counts it in a spread. The
//! keeper binds the stand-ins.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Error, answer};
use crate::mobile_pod::{FINALIZER, finalizer_patch};
use crate::node::GPU;
use crate::template::short_name;
use crate::{MOBILE_RUNTIME, VIRTUAL_NODE};

/// The label that the RuntimeClass selects, and the taint that it tolerates.
pub(crate) const MARK: &str = "godwit.io/virtual-node";

/// A Node that outlives an upgrade may have this label, which makes it an empty domain in every spread over hosts.
const HOSTNAME: &str = "kubernetes.io/hostname";

/// The prefix of the Lease's annotations.
const HEARTBEAT: &str = "heartbeat.godwit.io/";

/// The virtual Node's Lease. Its times are other machines', so only their changes have a meaning.
#[derive(Clone, Debug, Default)]
pub struct KeeperLease {
    /// The node that holds it.
    pub holder: Option<String>,
    /// The time of its last renewal.
    pub renewed: String,
    /// The last heartbeat of each site, by its node's [`short_name`].
    pub heartbeats: BTreeMap<String, String>,
    version: Option<String>,
}

impl Cluster {
    fn leases(&self) -> Api<Lease> {
        Api::namespaced(self.client.clone(), "kube-node-lease")
    }

    /// An object named like the virtual Node, which is deleted with the chart's RuntimeClass. It is created by server-side apply,
    /// because RBAC cannot confine a POST to one name.
    async fn of_the_chart(&self, api_version: &str, kind: &str) -> Result<Value, Error> {
        let uid = answer(Api::<RuntimeClass>::all(self.client.clone()).get(MOBILE_RUNTIME)).await?.metadata.uid;
        let owner =
            json!({ "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "name": MOBILE_RUNTIME, "uid": uid });
        let metadata = json!({ "name": VIRTUAL_NODE, "ownerReferences": [owner] });
        Ok(json!({ "apiVersion": api_version, "kind": kind, "metadata": metadata }))
    }

    /// Writes this site's heartbeat, and returns the Lease.
    ///
    /// # Errors
    /// [`Error::Api`] with the code 403 under a chart that has no virtual Node.
    pub async fn heartbeat(&self) -> Result<KeeperLease, Error> {
        let (api, key) = (self.leases(), format!("{HEARTBEAT}{}", short_name(&self.node)));
        let beat = Patch::Merge(json!({ "metadata": { "annotations": { key: Timestamp::now().to_string() } } }));
        let Lease { metadata, spec } = match answer(api.patch(VIRTUAL_NODE, &PatchParams::default(), &beat)).await {
            Err(Error::Api { code: 404, .. }) => {
                let new = Patch::Apply(self.of_the_chart("coordination.k8s.io/v1", "Lease").await?);
                answer(api.patch(VIRTUAL_NODE, &PatchParams::apply("godwit"), &new)).await?
            }
            patched => patched?,
        };
        let (spec, annotations) = (spec.unwrap_or_default(), metadata.annotations.into_iter().flatten());
        Ok(KeeperLease {
            holder: spec.holder_identity,
            renewed: spec.renew_time.map(|time| time.0.to_string()).unwrap_or_default(),
            heartbeats: annotations.filter_map(|(key, at)| Some((key.strip_prefix(HEARTBEAT)?.into(), at))).collect(),
            version: metadata.resource_version,
        })
    }

    /// Takes or renews the Lease, drops the heartbeats of `silent` sites, and keeps the Node ready. Returns whether it is cordoned.
    ///
    /// A Node that is in use gets a finalizer: Kubernetes fails and deletes the Pods of a Node that is gone, and cloud controllers
    /// delete an unready Node that has no machine.
    ///
    /// # Errors
    /// [`Error::Api`] with the code 409 if the Lease has changed since it was read; [`Error::Refused`] if a real node has the name.
    pub async fn keep_virtual_node(
        &self,
        lease: &KeeperLease,
        term: Duration,
        silent: &[String],
        is_in_use: Option<bool>,
    ) -> Result<bool, Error> {
        let node = self.virtual_node().await?;
        let dropped: Value = silent.iter().map(|node| (format!("{HEARTBEAT}{node}"), Value::Null)).collect();
        let renewal = json!({
            "metadata": { "resourceVersion": lease.version, "annotations": dropped },
            "spec": { "holderIdentity": self.node, "leaseDurationSeconds": term.as_secs(), "renewTime": MicroTime(Timestamp::now()) },
        });
        answer(self.leases().patch(VIRTUAL_NODE, &PatchParams::default(), &Patch::Merge(renewal))).await?;
        let is_held = node.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER);
        if is_in_use == Some(!is_held) && (is_held || node.metadata.deletion_timestamp.is_none()) {
            let patch = finalizer_patch(&node.metadata, !is_held);
            answer(self.nodes().patch(VIRTUAL_NODE, &PatchParams::default(), &patch)).await?;
        }
        if node.labels().contains_key(HOSTNAME) {
            let patch = Patch::Merge(json!({ "metadata": { "labels": { HOSTNAME: null } } }));
            answer(self.nodes().patch(VIRTUAL_NODE, &PatchParams::default(), &patch)).await?;
        }
        self.report_ready(&node).await?;
        Ok(node.spec.and_then(|spec| spec.unschedulable) == Some(true))
    }

    /// Reads or creates the Node. It lacks the label `kubernetes.io/os`, by which most DaemonSets that tolerate every taint select.
    async fn virtual_node(&self) -> Result<Node, Error> {
        if let Some(node) = answer(self.nodes().get_opt(VIRTUAL_NODE)).await? {
            if node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(MARK)) {
                return Ok(node);
            }
            return Err(Error::Refused(format!(
                "the node {VIRTUAL_NODE} lacks the label {MARK}: rename it if it is a real one, and delete it otherwise"
            )));
        }
        let mut node = self.of_the_chart("v1", "Node").await?;
        node["metadata"]["labels"] = json!({
            MARK: "true",
            "node-role.kubernetes.io/virtual": "",
            "node.kubernetes.io/exclude-disruption": "true",
            "node.kubernetes.io/exclude-from-external-load-balancers": "true",
            "type": "virtual-kubelet",
        });
        node["spec"] = json!({ "taints": [{ "key": MARK, "effect": "NoSchedule" }] });
        answer(self.nodes().patch(VIRTUAL_NODE, &PatchParams::apply("godwit"), &Patch::Apply(node))).await
    }

    async fn report_ready(&self, node: &Node) -> Result<(), Error> {
        let (mut status, present) = (self.kubelet_status().await?, node.status.clone().unwrap_or_default());
        // kubeadm refuses an upgrade while a Node has no version, or an old one.
        let info = answer(self.nodes().get(&self.node)).await?.status.and_then(|own| own.node_info).unwrap_or_default();
        let message = format!("the site of the node {} keeps this Node", self.node);
        let ready = present.conditions.iter().flatten().find(|it| it.type_ == "Ready" && it.status == "True");
        if ready.is_some_and(|ready| ready.message.as_ref() == Some(&message))
            && json!(present.addresses.clone().unwrap_or_default()) == status["addresses"]
            && json!(present.allocatable)["pods"] == "0"
            && json!(present.daemon_endpoints) == status["daemonEndpoints"]
            && present.node_info.as_ref().is_some_and(|its| its.kubelet_version == info.kubelet_version)
        {
            return Ok(());
        }
        let now = Time(Timestamp::now());
        status["conditions"] = json!([{
            "type": "Ready", "status": "True", "reason": "KeeperReady", "message": message, "lastHeartbeatTime": now,
            "lastTransitionTime": ready.and_then(|ready| ready.last_transition_time.as_ref()).unwrap_or(&now),
        }]);
        // Room would draw the Pods that tolerate every taint, and autoscalers would count the cores.
        status["capacity"] = json!({ "cpu": "0", "memory": "0", "ephemeral-storage": "0", "pods": "0", GPU: null });
        status["allocatable"] = status["capacity"].clone();
        status["nodeInfo"] = json!({ "kubeletVersion": info.kubelet_version, "architecture": info.architecture });
        let patch = Patch::Merge(json!({ "status": status }));
        answer(self.nodes().patch_status(VIRTUAL_NODE, &PatchParams::default(), &patch)).await.map(drop)
    }

    /// Whether the cluster has a node of this name.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn has_node(&self, name: &str) -> Result<bool, Error> {
        Ok(answer(self.nodes().get_opt(name)).await?.is_some())
    }
}
