//! Keeps a `MobilePod` in the Services of its home cluster while it runs in another, and finds those that cannot reach it.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::Api;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Error, answer, unless};
use crate::{MobilePod, Template};

/// The label of an EndpointSlice with the uid of its `MobilePod`.
const OWNER_LABEL: &str = "godwit.io/mobile-pod";

impl Cluster {
    /// Those of `objects` that a Service of this namespace selects with a traffic policy of `Local`, each with a warning.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn missed_by_local_services<'a>(
        &self,
        namespace: &str,
        objects: &'a [MobilePod],
    ) -> Result<Vec<(&'a MobilePod, String)>, Error> {
        let (services, mut missed) = (Api::<Service>::namespaced(self.client.clone(), namespace), Vec::new());
        for Service { metadata, spec, .. } in answer(services.list(&ListParams::default().match_any())).await? {
            let (name, spec) = (metadata.name.unwrap_or_default(), spec.unwrap_or_default());
            let Some(selector) = spec.selector.filter(|selector| !selector.is_empty()) else { continue };
            let is_selected = |object: &&MobilePod| {
                let labels = &object.spec.template["metadata"]["labels"];
                object.namespace() == namespace && selector.iter().all(|(key, value)| labels[key] == *value)
            };
            for (kind, policy) in
                [("internal", spec.internal_traffic_policy), ("external", spec.external_traffic_policy)]
            {
                if policy.as_deref() == Some("Local") {
                    let warning = format!(
                        "the Service {name} sends it no {kind} traffic, because a Pod that moves is local to no node: \
                         change `{kind}TrafficPolicy: Local` to `Cluster`"
                    );
                    missed.extend(objects.iter().filter(is_selected).map(|object| (object, warning.clone())));
                }
            }
        }
        Ok(missed)
    }

    /// Gives each Service that selects the template an EndpointSlice with `address`, or removes these if there is none.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn publish(&self, object: &MobilePod, template: &Template, address: Option<&str>) -> Result<(), Error> {
        let slices: Api<EndpointSlice> = Api::namespaced(self.client.clone(), object.namespace());
        let existing =
            answer(slices.list(&ListParams::default().labels(&format!("{OWNER_LABEL}={}", object.uid())))).await?;
        let mut wanted = BTreeSet::new();
        if let Some(address) = address {
            let services: Api<Service> = Api::namespaced(self.client.clone(), object.namespace());
            for service in answer(services.list(&ListParams::default().match_any())).await? {
                let Some((name, slice)) = slice(object, template, &service, address) else { continue };
                let same = |old: &EndpointSlice| {
                    old.metadata.name.as_ref() == Some(&name) && json!(old.ports) == slice["ports"]
                };
                if !existing.iter().any(same) {
                    answer(slices.patch(&name, &PatchParams::apply("godwit").force(), &Patch::Apply(slice))).await?;
                }
                wanted.insert(name);
            }
        }
        for name in
            existing.iter().filter_map(|slice| slice.metadata.name.as_ref()).filter(|name| !wanted.contains(*name))
        {
            unless(404, slices.delete(name, &DeleteParams::default())).await?;
        }
        Ok(())
    }
}

/// The name and content of the slice for a Service that selects the template.
fn slice(object: &MobilePod, template: &Template, service: &Service, address: &str) -> Option<(String, Value)> {
    let (service, spec) = (service.metadata.name.as_ref()?, service.spec.as_ref()?);
    let selector = spec.selector.as_ref().filter(|selector| !selector.is_empty())?;
    if !selector.iter().all(|(key, value)| template.labels.get(key) == Some(value)) {
        return None;
    }
    let port = |port: &ServicePort| {
        let number = match &port.target_port {
            Some(IntOrString::String(name)) => {
                template.container().ports.iter().flatten().find(|its| its.name.as_ref() == Some(name))?.container_port
            }
            Some(IntOrString::Int(number)) => *number,
            None => port.port,
        };
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        Some(json!({ "name": port.name.as_deref().unwrap_or_default(), "port": number, "protocol": protocol }))
    };
    let name = format!("{service}-godwit-{:.8}", object.uid());
    let labels = json!({
        "kubernetes.io/service-name": service, "endpointslice.kubernetes.io/managed-by": "godwit.io", OWNER_LABEL: object.uid(),
    });
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": { "name": name, "labels": labels, "ownerReferences": [object.as_owner()] },
        "endpoints": [{ "addresses": [address], "conditions": { "ready": true } }],
        "ports": spec.ports.iter().flatten().filter_map(port).collect::<Vec<_>>(),
    });
    Some((name, slice))
}
