//! Refuses a Pod whose NetworkPolicies cannot travel with it, unless the chart accepts that they are not enforced.
//!
//! A policy stays in its cluster, and most CNIs apply it only to their own interfaces. k3s applies it by a Pod's address, so there
//! it can cut a worker Pod off from the mesh.

use std::collections::BTreeMap;

use godwit_options::OpenPorts;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::ListParams;
use kube::core::{Selector, SelectorExt};
use kube::{Api, ResourceExt};

use crate::cluster::{Cluster, Error, answer};
use crate::open_ports::{of_type, open_ports_of};
use crate::{CONTAINER_LABEL, PodPlan, PodTemplate, StandIn};

/// The annotation with the chart's value `acceptUnenforcedNetworkPolicies`.
const ACCEPTED: &str = "godwit.io/accept-unenforced-network-policies";

type Labels = BTreeMap<String, String>;

/// An absent selector selects every Pod. So does one that cannot be read.
fn selects(policy: &NetworkPolicy, labels: &Labels) -> bool {
    let selector = policy.spec.clone().unwrap_or_default().pod_selector.unwrap_or_default();
    Selector::try_from(selector).ok().is_none_or(|selector| selector.matches(labels))
}

/// Whether these policies together admit no connection to a Pod that they select.
fn deny_all_ingress(policies: &[NetworkPolicy]) -> bool {
    let specs = of_type(policies, "Ingress");
    !specs.is_empty() && specs.iter().all(|spec| spec.ingress.as_ref().is_none_or(Vec::is_empty))
}

impl Cluster {
    /// The ports that a stand-in's policies leave open; none if all are.
    ///
    /// # Errors
    /// [`Error::Refused`] names the policy.
    pub async fn open_ports(&self, pod: &StandIn) -> Result<Option<OpenPorts>, Error> {
        let policies = self.policies_selecting(pod.namespace(), &pod.labels()).await?;
        let template = PodTemplate::parse(&PodTemplate::of_stand_in(&pod.pod).to_string()).map_err(Error::Refused)?;
        match open_ports_of(&policies, &template) {
            Ok(open) => Ok(open),
            Err(why) => {
                let problem =
                    format!("cannot be enforced for a Pod that moves, because {why}: exclude the Pod from it");
                self.refuse_policies(pod.namespace(), &policies, &problem).await.map(|()| None)
            }
        }
    }

    /// Refuses a worker Pod that a policy selects. That of a container whose stored specification is of no Pod's member is refused
    /// only where nothing could reach it, so that it moves where it could at its start.
    ///
    /// # Errors
    /// [`Error::Refused`] names the policy.
    pub async fn check_worker_policies(&self, plan: &PodPlan, is_member: bool) -> Result<(), Error> {
        let (namespace, labels) = (&plan.name.namespace, plan.pod(&self.node, None).metadata.labels);
        let policies = match self.policies_selecting(namespace, &labels.unwrap_or_default()).await {
            // Earlier charts do not let a site list policies.
            Err(Error::Api { code: 403, .. }) => return Ok(()),
            listed => listed?,
        };
        let harm = if deny_all_ingress(&policies) && self.has_k3s_policies().await? {
            "would make k3s reject the mesh's packets"
        } else if is_member {
            "cannot be enforced for a Pod that moves"
        } else {
            return Ok(());
        };
        let problem = format!("{harm}: add {{key: {CONTAINER_LABEL}, operator: DoesNotExist}} to its podSelector");
        self.refuse_policies(namespace, &policies, &problem).await
    }

    async fn policies_selecting(&self, namespace: &str, labels: &Labels) -> Result<Vec<NetworkPolicy>, Error> {
        let api = Api::<NetworkPolicy>::namespaced(self.client.clone(), namespace);
        Ok(answer(api.list(&ListParams::default())).await?.into_iter().filter(|it| selects(it, labels)).collect())
    }

    async fn refuse_policies(&self, namespace: &str, policies: &[NetworkPolicy], problem: &str) -> Result<(), Error> {
        if policies.is_empty() || self.chart_value(ACCEPTED).await?.as_deref() == Some("true") {
            return Ok(());
        }
        let names: Vec<_> = policies.iter().map(ResourceExt::name_any).collect();
        Err(Error::Refused(format!(
            "the NetworkPolicy {namespace}/{} selects this Pod, and {problem}, or set acceptUnenforcedNetworkPolicies=true in \
             Godwit's chart",
            names.join(" with ")
        )))
    }

    /// Whether this node runs k3s' own controller of policies.
    async fn has_k3s_policies(&self) -> Result<bool, Error> {
        let node = answer(self.nodes().get(&self.node)).await?;
        let is_off =
            node.annotations().get("k3s.io/node-args").is_some_and(|all| all.contains("--disable-network-policy"));
        Ok(!is_off && node.status.and_then(|it| it.node_info).is_some_and(|info| info.kubelet_version.contains("k3s")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn policy(spec: Value) -> NetworkPolicy {
        serde_json::from_value(json!({ "spec": spec })).unwrap()
    }

    #[test]
    fn a_policy_selects_by_labels_and_expressions_and_an_empty_one_selects_all() {
        let labels = Labels::from([("app".to_owned(), "db".to_owned())]);
        for (selector, is_selected) in [
            (json!({}), true),
            (json!({ "matchLabels": { "app": "db" } }), true),
            (json!({ "matchLabels": { "app": "web" } }), false),
            (json!({ "matchExpressions": [{ "key": "tier", "operator": "NotIn", "values": ["edge"] }] }), true),
            (json!({ "matchExpressions": [{ "key": "app", "operator": "DoesNotExist" }] }), false),
        ] {
            assert_eq!(selects(&policy(json!({ "podSelector": selector })), &labels), is_selected, "{selector}");
        }
    }

    #[test]
    fn ingress_is_denied_only_if_no_policy_for_it_has_a_rule() {
        let denial = || policy(json!({ "policyTypes": ["Ingress"] }));
        let egress = || policy(json!({ "policyTypes": ["Egress"], "ingress": [{}] }));
        assert!(deny_all_ingress(&[denial(), egress()]));
        assert!(!deny_all_ingress(&[egress()]));
        assert!(!deny_all_ingress(&[denial(), policy(json!({ "policyTypes": ["Ingress"], "ingress": [{}] }))]));
    }
}
