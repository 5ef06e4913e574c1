//! Refuses a Pod that a NetworkPolicy selects, unless the chart accepts that the policy is not enforced.
//!
//! A policy stays in its cluster, and most CNIs apply it only to their own interfaces. k3s applies it by a Pod's address, so there
//! it can cut a worker Pod off from the mesh.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::Api;
use kube::api::ListParams;
use kube::core::{Selector, SelectorExt};

use crate::PodPlan;
use crate::cluster::{Cluster, Error, answer};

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
    let specs = policies.iter().filter_map(|policy| policy.spec.as_ref());
    let mut specs = specs.filter(|spec| spec.policy_types.iter().flatten().any(|it| it == "Ingress")).peekable();
    specs.peek().is_some() && specs.all(|spec| spec.ingress.as_ref().is_none_or(Vec::is_empty))
}

impl Cluster {
    /// Checks a stand-in's labels against the policies of its namespace.
    ///
    /// # Errors
    /// [`Error::Refused`] names the policy.
    pub async fn check_network_policies(&self, namespace: &str, labels: &Labels) -> Result<(), Error> {
        let policies = self.policies_selecting(namespace, labels).await?;
        self.refuse_policies(namespace, &policies, "cannot be enforced for a Pod that moves").await
    }

    /// Checks a worker Pod likewise. That of a basic `MobilePod` is refused only where nothing could reach it.
    ///
    /// # Errors
    /// [`Error::Refused`] names the policy.
    pub async fn check_worker_policies(&self, plan: &PodPlan, is_basic: bool) -> Result<(), Error> {
        let (namespace, labels) = (&plan.name.namespace, plan.pod(&self.node, None).metadata.labels);
        let policies = match self.policies_selecting(namespace, &labels.unwrap_or_default()).await {
            // Earlier charts do not let a site list policies.
            Err(Error::Api { code: 403, .. }) => return Ok(()),
            listed => listed?,
        };
        if deny_all_ingress(&policies) && self.is_k3s().await? {
            self.refuse_policies(namespace, &policies, "would make k3s reject the mesh's packets").await
        } else if is_basic {
            Ok(())
        } else {
            self.refuse_policies(namespace, &policies, "cannot be enforced for a Pod that moves").await
        }
    }

    async fn policies_selecting(&self, namespace: &str, labels: &Labels) -> Result<Vec<NetworkPolicy>, Error> {
        let api = Api::<NetworkPolicy>::namespaced(self.client.clone(), namespace);
        Ok(answer(api.list(&ListParams::default())).await?.into_iter().filter(|it| selects(it, labels)).collect())
    }

    async fn refuse_policies(&self, namespace: &str, policies: &[NetworkPolicy], harm: &str) -> Result<(), Error> {
        let Some(policy) = policies.first() else { return Ok(()) };
        if self.chart_value(ACCEPTED).await?.as_deref() == Some("true") {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "the NetworkPolicy {namespace}/{} selects this Pod, and {harm}: exclude the Pod from it, or set \
             acceptUnenforcedNetworkPolicies=true in Godwit's chart",
            policy.metadata.name.as_deref().unwrap_or_default()
        )))
    }

    async fn is_k3s(&self) -> Result<bool, Error> {
        let status = answer(self.nodes().get(&self.node)).await?.status.unwrap_or_default();
        Ok(status.node_info.is_some_and(|info| info.kubelet_version.contains("k3s")))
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
