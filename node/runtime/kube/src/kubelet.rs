//! The requests behind the virtual Node's kubelet endpoint: its address, and the authentication and authorization of its callers.

use std::net::SocketAddr;

use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::node::v1::RuntimeClass;
use kube::Api;
use kube::api::PostParams;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Error, answer, typed};
use crate::{RUNTIME, VIRTUAL_NODE};

/// The annotation with the chart's value `kubeletPort`.
const PORT: &str = "godwit.io/kubelet-port";

impl Cluster {
    /// A value of the chart, which writes it as an annotation of its RuntimeClass. Earlier charts write none.
    pub(crate) async fn chart_value(&self, annotation: &str) -> Result<Option<String>, Error> {
        let class = answer(Api::<RuntimeClass>::all(self.client.clone()).get(RUNTIME)).await?;
        Ok(class.metadata.annotations.unwrap_or_default().remove(annotation))
    }

    /// This node's internal address with the chart's port; `None` if the chart has no port.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn kubelet_address(&self) -> Result<Option<SocketAddr>, Error> {
        let port = self.chart_value(PORT).await?.and_then(|port| port.parse::<u16>().ok());
        let Some(port) = port.filter(|port| *port != 0) else { return Ok(None) };
        let status = answer(self.nodes().get(&self.node)).await?.status.unwrap_or_default();
        let addresses = status.addresses.unwrap_or_default();
        let of_type = |name: &str| addresses.iter().find(|it| it.type_ == name).and_then(|it| it.address.parse().ok());
        Ok(of_type("InternalIP").or_else(|| of_type("ExternalIP")).map(|address| SocketAddr::new(address, port)))
    }

    /// The fields of the virtual Node's status that lead the API server to this node's endpoint.
    ///
    /// The address is given as a host name. k3s finds a node's tunnel by its `InternalIP`, so with that type it would look for a
    /// tunnel of the virtual Node, and forget the real node's.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn kubelet_status(&self) -> Result<Value, Error> {
        let address = self.kubelet_address().await?;
        let addresses = Vec::from_iter(address.map(|it| json!({ "type": "Hostname", "address": it.ip().to_string() })));
        let port = address.map_or(0, |it| it.port());
        Ok(json!({ "addresses": addresses, "daemonEndpoints": { "kubeletEndpoint": { "Port": port } } }))
    }

    /// The authorities of the cluster's client certificates, as PEM.
    ///
    /// # Errors
    /// [`Error::Refused`] if the API server publishes none.
    pub async fn client_authorities(&self) -> Result<String, Error> {
        let maps = Api::<ConfigMap>::namespaced(self.client.clone(), "kube-system");
        let mut published = answer(maps.get("extension-apiserver-authentication")).await?.data.unwrap_or_default();
        published.remove("client-ca-file").ok_or_else(|| Error::Refused("the API server has no client CA".to_owned()))
    }

    /// Whether a user has this verb on the subresource `proxy` of the virtual Node.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn may_use_kubelet(&self, user: &str, groups: &[String], verb: &str) -> Result<bool, Error> {
        let resource = json!({ "verb": verb, "resource": "nodes", "subresource": "proxy", "name": VIRTUAL_NODE });
        let review = json!({ "spec": { "user": user, "groups": groups, "resourceAttributes": resource } });
        let review: SubjectAccessReview = typed(review)?;
        let reviews = Api::<SubjectAccessReview>::all(self.client.clone());
        Ok(answer(reviews.create(&PostParams::default(), &review)).await?.status.is_some_and(|status| status.allowed))
    }
}
