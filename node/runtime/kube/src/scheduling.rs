//! The taints of real nodes, and the tolerations and priority class of a Pod. A worker is created with `nodeName`, so no
//! scheduler compares them.
//!
//! Invariant: Kubernetes evicts neither a stand-in nor a worker for a taint. Both tolerate every `NoExecute` taint for decades,
//! and a toleration with `tolerationSeconds` counts for nothing here.

use godwit_options::Scheduling;
use k8s_openapi::api::core::v1::{Node, Pod, PodSpec, Taint, Toleration};
use serde::Deserialize;

use crate::cluster::{Cluster, Error, answer};
use crate::virtual_node::MARK;
use crate::{CONTAINER_LABEL, MobilePod, PodPlan, StandIn, Template};

/// The annotation with the chart's value `ignoredTaints`.
const IGNORED: &str = "godwit.io/ignored-taints";

const DISK_PRESSURE: &str = "node.kubernetes.io/disk-pressure";

/// Under these a kubelet rejects a new Pod whatever it tolerates.
const INTOLERABLE: [&str; 2] = [DISK_PRESSURE, "node.kubernetes.io/pid-pressure"];

/// These repeat a node's readiness and its cordon, which the site follows by themselves.
const MIRRORED: [&str; 3] =
    ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable", "node.kubernetes.io/unschedulable"];

/// Autoscalers set these in place of a cordon, before they remove a node.
const DRAINING: [&str; 3] = ["karpenter.sh/disrupted", "karpenter.sh/disruption", "ToBeDeletedByClusterAutoscaler"];

/// The taints of a real node.
#[derive(Clone, Debug, Default)]
pub struct Taints {
    node: String,
    all: Vec<Taint>,
}

fn every_eviction(toleration_seconds: Option<i64>) -> Toleration {
    let (operator, effect) = (Some("Exists".into()), Some("NoExecute".into()));
    Toleration { operator, effect, toleration_seconds, ..Toleration::default() }
}

/// The tolerations of a worker Pod. Its site moves it off a tainted node, and the ledger decides whether a site is lost.
pub(crate) fn worker_tolerations(spec: &PodSpec) -> Vec<Toleration> {
    let mut all = scheduling_in(spec).tolerations;
    all.push(every_eviction(Some(i32::MAX.into())));
    all
}

/// Whether a node is cordoned, or about to be removed.
pub(crate) fn is_drained(node: &Node) -> bool {
    node.metadata.deletion_timestamp.is_some()
        || node.spec.as_ref().is_some_and(|spec| {
            spec.unschedulable == Some(true) || spec.taints.iter().flatten().any(|it| DRAINING.contains(&&*it.key))
        })
}

fn scheduling_in(spec: &PodSpec) -> Scheduling {
    let mut tolerations = spec.tolerations.clone().unwrap_or_default();
    if let Some(at) = tolerations.iter().position(|it| it.key.as_deref() == Some(MARK)) {
        tolerations.remove(at);
        // A Pod that an earlier chart has admitted has this one next.
        if tolerations.get(at) == Some(&every_eviction(None)) {
            tolerations.remove(at);
        }
    }
    tolerations.retain(|it| it.toleration_seconds.is_none());
    Scheduling { tolerations, priority_class: spec.priority_class_name.clone().filter(|name| !name.is_empty()) }
}

fn tolerates(pod: &Scheduling, taint: &Taint) -> bool {
    let covers = |field: Option<&str>, value: &str| field.is_none_or(|its| its.is_empty() || its == value);
    let matches = |it: &Toleration| {
        let has_value = match it.operator.as_deref().unwrap_or_default() {
            "Exists" => true,
            "" | "Equal" => it.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default(),
            _ => false,
        };
        has_value && covers(it.key.as_deref(), &taint.key) && covers(it.effect.as_deref(), &taint.effect)
    };
    !INTOLERABLE.contains(&&*taint.key) && pod.tolerations.iter().any(matches)
}

impl Template {
    /// Its tolerations and priority class.
    #[must_use]
    pub fn scheduling(&self) -> Scheduling {
        scheduling_in(&self.spec)
    }
}

impl MobilePod {
    /// The tolerations and priority class of its stand-in, if that is among `pods`, or else of its template.
    #[must_use]
    pub fn scheduling<'a>(&self, pods: impl IntoIterator<Item = &'a StandIn>) -> Scheduling {
        let of_stand_in = pods.into_iter().find(|pod| pod.owns(self)).and_then(|pod| pod.pod.spec.clone());
        let spec = of_stand_in.or_else(|| PodSpec::deserialize(&self.spec.template["spec"]).ok());
        scheduling_in(&spec.unwrap_or_default())
    }
}

impl Taints {
    /// Whether the node has none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether its kubelet evicts Pods for lack of disk space.
    #[must_use]
    pub fn has_disk_pressure(&self) -> bool {
        self.all.iter().any(|taint| taint.key == DISK_PRESSURE)
    }

    /// The reason for which a Pod may not come to the node.
    #[must_use]
    pub fn refusal(&self, pod: &Scheduling) -> Option<String> {
        self.untolerated(pod, |taint| taint.effect != "PreferNoSchedule")
    }

    /// Whether a Pod tolerates all of them, those that are only a preference too.
    #[must_use]
    pub fn suit(&self, pod: &Scheduling) -> bool {
        self.all.iter().all(|taint| tolerates(pod, taint))
    }

    /// The reason for which a Pod must leave the node. A kubelet does not count a worker's files, and would evict others for them.
    fn eviction(&self, pod: &Scheduling) -> Option<String> {
        self.untolerated(pod, |taint| taint.effect == "NoExecute" || taint.key == DISK_PRESSURE)
    }

    fn untolerated(&self, pod: &Scheduling, counts: fn(&Taint) -> bool) -> Option<String> {
        let Taint { key, value, effect, .. } = self.all.iter().find(|taint| counts(taint) && !tolerates(pod, taint))?;
        let value = value.as_ref().map(|value| format!("={value}")).unwrap_or_default();
        let consequence = if INTOLERABLE.contains(&key.as_str()) {
            "under which its kubelet takes no Pod"
        } else {
            "for which the Pod needs a toleration"
        };
        Some(format!("the node {} has the taint {key}{value}:{effect}, {consequence}", self.node))
    }
}

impl Cluster {
    /// A node's taints, without those that the chart tells the sites to ignore.
    ///
    /// # Errors
    /// [`Error::Api`] if the cluster has no such node.
    pub async fn taints_of(&self, node: &str) -> Result<Taints, Error> {
        let mut all = answer(self.nodes().get(node)).await?.spec.and_then(|spec| spec.taints).unwrap_or_default();
        all.retain(|taint| !MIRRORED.contains(&&*taint.key));
        if !all.is_empty() {
            let ignored = self.chart_value(IGNORED).await?.unwrap_or_default();
            all.retain(|taint| ignored.split(',').all(|key| key != taint.key));
        }
        Ok(Taints { node: node.to_owned(), all })
    }

    /// Whether the chart is recent enough to keep a stand-in's tolerations, and to refuse one with `nodeName`.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn has_current_chart(&self) -> Result<bool, Error> {
        Ok(self.chart_value(IGNORED).await?.is_some())
    }

    /// The tolerations and priority class of an object that was applied in this cluster.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn scheduling_of(&self, object: &MobilePod) -> Result<Scheduling, Error> {
        let Some(name) = object.stand_in_name() else { return Ok(object.scheduling(None)) };
        Ok(object.scheduling(&self.stand_in(object.namespace(), name).await?))
    }

    /// Gives a worker its stand-in's tolerations, and its priority class if this cluster has that. A Pod outlives its class.
    pub async fn apply_scheduling(&self, plan: &mut PodPlan, scheduling: Scheduling) {
        let spec = &mut plan.template.spec;
        (spec.tolerations, spec.priority_class_name) = (Some(scheduling.tolerations), scheduling.priority_class);
        if spec.priority_class_name.is_some()
            && self.post_pod(plan, None, true).await.is_err_and(|why| why.to_string().contains("no PriorityClass"))
        {
            plan.template.spec.priority_class_name = None;
        }
    }

    /// The ids of the running containers that must leave this node for its taints, each with the reason.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn evicted_by(&self, taints: &Taints) -> Result<Vec<(String, String)>, Error> {
        if taints.eviction(&Scheduling::default()).is_none() {
            return Ok(Vec::new());
        }
        let evicted = |Pod { metadata, spec, status }| {
            status?.phase.filter(|phase| phase == "Running")?;
            Some((metadata.labels?.remove(CONTAINER_LABEL)?, taints.eviction(&scheduling_in(&spec?))?))
        };
        Ok(self.workers().await?.into_iter().filter_map(evicted).collect())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cluster::typed;

    /// Whether a Pod may come, and whether it may stay.
    fn judged(key: &str, effect: &str, tolerations: &Value) -> (bool, bool) {
        let all = typed(json!([{ "key": key, "value": "db", "effect": effect }])).unwrap();
        let mut spec: PodSpec = typed(json!({ "containers": [], "tolerations": tolerations })).unwrap();
        let (taints, pod) = (Taints { node: "n".into(), all }, scheduling_in(&spec));
        spec.tolerations = Some(worker_tolerations(&spec));
        assert_eq!(scheduling_in(&spec), pod, "a worker tolerates what its Pod does");
        (taints.refusal(&pod).is_none(), taints.eviction(&pod).is_none())
    }

    #[test]
    fn only_its_authors_lasting_tolerations_admit_a_pod() {
        let (mark, evictions) = (json!({ "key": MARK, "operator": "Exists" }), json!(every_eviction(None)));
        for (tolerations, is_admitted) in [
            (json!([{ "operator": "Exists" }]), true),
            (json!([{ "key": "team", "value": "db" }]), true),
            (json!([{ "key": "team", "value": "web" }]), false),
            (json!([{ "key": "other", "operator": "Exists" }]), false),
            (json!([{ "key": "team", "operator": "Exists", "effect": "NoSchedule" }]), false),
            (json!([every_eviction(Some(60))]), false),
            (json!([evictions, mark]), true),
            (json!([mark, evictions]), false),
        ] {
            assert_eq!(judged("team", "NoExecute", &tolerations), (is_admitted, is_admitted), "{tolerations}");
        }
    }

    #[test]
    fn a_guest_keeps_no_critical_class() {
        let keeps = |name: &str| {
            let pod = Scheduling { priority_class: Some(name.into()), ..Scheduling::default() };
            pod.limited_to(|_| true).priority_class.is_some()
        };
        assert_eq!(["high", "system-node-critical"].map(keeps), [true, false]);
    }

    #[test]
    fn each_effect_binds_as_in_kubernetes_and_nothing_tolerates_a_full_disk() {
        assert_eq!(judged("team", "PreferNoSchedule", &json!([])), (true, true));
        assert_eq!(judged("team", "NoSchedule", &json!([])), (false, true));
        assert_eq!(judged(DISK_PRESSURE, "NoSchedule", &json!([{ "operator": "Exists" }])), (false, false));
    }
}
