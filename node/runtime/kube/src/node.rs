//! This site's node: whether it is cordoned, and what its other Pods have requested.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Node, Pod, PodSpec};
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::Api;
use kube::api::ListParams;

use crate::cluster::{Cluster, Error, answer};
use crate::quantity::{thousandths, units};
use crate::scheduling::is_drained;
use crate::{CONTAINER_LABEL, RUNTIME};

pub(crate) const GPU: &str = "nvidia.com/gpu";

/// Amounts of the resources that bids count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// In thousandths of a core.
    pub cpu_m: u64,
    /// Memory.
    pub memory_bytes: u64,
    /// Of `nvidia.com/gpu`.
    pub gpus: u64,
}

impl Resources {
    pub(crate) fn of(quantities: &BTreeMap<String, Quantity>) -> Self {
        let read =
            |name: &str, parse: fn(&str) -> Option<u64>| quantities.get(name).and_then(|it| parse(&it.0)).unwrap_or(0);
        Self { cpu_m: read("cpu", thousandths), memory_bytes: read("memory", units), gpus: read(GPU, units) }
    }

    fn join(self, other: Self, by: fn(u64, u64) -> u64) -> Self {
        Self {
            cpu_m: by(self.cpu_m, other.cpu_m),
            memory_bytes: by(self.memory_bytes, other.memory_bytes),
            gpus: by(self.gpus, other.gpus),
        }
    }

    fn plus(self, other: Self) -> Self {
        self.join(other, u64::saturating_add)
    }

    /// As the scheduler counts a Pod: sidecars add to its containers, and other init containers run before them.
    pub(crate) fn requested_by(spec: &PodSpec) -> Self {
        let requests = |one: &Container| {
            one.resources.as_ref().and_then(|it| it.requests.as_ref()).map(Self::of).unwrap_or_default()
        };
        let (sidecars, inits): (Vec<_>, Vec<_>) =
            spec.init_containers.iter().flatten().partition(|one| one.restart_policy.is_some());
        let running = spec.containers.iter().chain(sidecars).map(requests).fold(Self::default(), Self::plus);
        let most = inits.into_iter().map(requests).fold(running, |most, init| most.join(init, u64::max));
        let shared = spec.resources.as_ref().and_then(|it| it.requests.as_ref()).map(Self::of).unwrap_or_default();
        most.join(shared, u64::max).plus(spec.overhead.as_ref().map(Self::of).unwrap_or_default())
    }
}

/// What the cluster says of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeState {
    /// Whether `kubectl cordon` or `kubectl drain` has marked it, or an autoscaler is about to remove it.
    pub is_cordoned: bool,
    /// Whether its kubelet reports that it can run Pods.
    pub is_ready: bool,
    /// What it has for Pods.
    pub allocatable: Resources,
}

impl Cluster {
    pub(crate) fn nodes(&self) -> Api<Node> {
        Api::all(self.client.clone())
    }

    /// This node's state.
    ///
    /// # Errors
    /// [`Error::Api`] if the cluster has no such node.
    pub async fn node_state(&self) -> Result<NodeState, Error> {
        let node = answer(self.nodes().get(&self.node)).await?;
        let (is_cordoned, status) = (is_drained(&node), node.status.unwrap_or_default());
        Ok(NodeState {
            is_cordoned,
            is_ready: status.conditions.iter().flatten().any(|it| it.type_ == "Ready" && it.status == "True"),
            allocatable: status.allocatable.as_ref().map(Resources::of).unwrap_or_default(),
        })
    }

    /// A node's architecture, such as `amd64`.
    ///
    /// # Errors
    /// [`Error::Api`] if the cluster has no such node.
    pub async fn architecture_of(&self, node: &str) -> Result<String, Error> {
        let status = answer(self.nodes().get(node)).await?.status.unwrap_or_default();
        Ok(status.node_info.unwrap_or_default().architecture)
    }

    /// The sum of the requests of this node's Pods that are not Godwit's.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn requested_by_others(&self) -> Result<Resources, Error> {
        let active = format!("spec.nodeName={},status.phase!=Succeeded,status.phase!=Failed", self.node);
        // From the API server's cache.
        let params = ListParams::default().fields(&active).labels(&format!("!{CONTAINER_LABEL}")).match_any();
        let pods = answer(Api::<Pod>::all(self.client.clone()).list(&params)).await?;
        Ok(pods
            .iter()
            .filter_map(|pod| pod.spec.as_ref())
            .map(Resources::requested_by)
            .fold(Resources::default(), Resources::plus))
    }

    /// Checks that the chart's RuntimeClass and resource exist.
    ///
    /// # Errors
    /// [`Error::Api`] if one does not.
    pub async fn check_chart(&self) -> Result<(), Error> {
        answer(Api::<RuntimeClass>::all(self.client.clone()).get(RUNTIME)).await?;
        self.mobile_pods().await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_counts_with_its_sidecars_and_its_largest_init_container() {
        let asks = |cpu: &str, memory: &str| json!({ "requests": { "cpu": cpu, "memory": memory, GPU: "1" } });
        let pod = json!({ "spec": {
            "containers": [{ "name": "main", "resources": asks("200m", "10Mi") }, { "name": "modest" }],
            "initContainers": [
                { "name": "sidecar", "restartPolicy": "Always", "resources": asks("100m", "1Mi") },
                { "name": "setup", "resources": asks("250m", "64Mi") },
            ],
        }});
        let requested = Resources::requested_by(&serde_json::from_value(pod["spec"].clone()).unwrap());
        assert_eq!(requested, Resources { cpu_m: 300, memory_bytes: 64 << 20, gpus: 2 });
        let shared = json!({ "containers": [{ "name": "main" }], "resources": { "requests": { "cpu": "2" } } });
        assert_eq!(Resources::requested_by(&serde_json::from_value(shared).unwrap()).cpu_m, 2000);
    }
}
