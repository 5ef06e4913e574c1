//! A site's kubeconfig: made from the Helm chart's token, and the source of the cluster's name.

use std::path::Path;

use k8s_openapi::api::core::v1::Secret;
use kube::api::ListParams;
use kube::config::Kubeconfig;
use kube::{Api, Client, Config};
use serde_json::json;

use crate::cluster::{Error, answer, bad_credentials, configure};

/// The label of the chart's Secret, whose value is the cluster's name.
const CLUSTER_LABEL: &str = "godwit.io/cluster";

/// The kubeconfig of k3s' kubelet, of which only the server's address is used.
const K3S_KUBELET: &str = "/var/lib/rancher/k3s/agent/kubelet.kubeconfig";

/// Replaces k3s' loopback address with the one that this node's kubelet dials, so that one kubeconfig serves all nodes: a server
/// listens at port 6443, and an agent's load balancer at 6444.
pub(crate) fn follow_k3s(config: &mut Config) {
    let url = &mut config.cluster_url;
    if matches!((url.host(), url.port_u16()), (Some("127.0.0.1" | "localhost" | "[::1]"), Some(6443 | 6444)))
        && let Ok(file) = Kubeconfig::read_from(K3S_KUBELET)
        && let Some(server) = file.clusters.into_iter().find_map(|named| named.cluster?.server)
        && let Ok(local) = server.parse()
    {
        *url = local;
    }
}

/// The name of the cluster in a kubeconfig's current context.
///
/// # Errors
/// [`Error::Credentials`].
pub fn cluster_name(kubeconfig: &Path) -> Result<String, Error> {
    let file = Kubeconfig::read_from(kubeconfig).map_err(bad_credentials(kubeconfig))?;
    let current = file.contexts.into_iter().find(|context| Some(&context.name) == file.current_context.as_ref());
    let name = current.and_then(|named| named.context).map(|context| context.cluster);
    name.ok_or("it has no current context").map_err(bad_credentials(kubeconfig))
}

/// The text of a site's kubeconfig, fetched with an administrator's.
///
/// # Errors
/// [`Error::Refused`] if the chart is not installed.
pub async fn site_kubeconfig(admin: &Path) -> Result<String, Error> {
    let config = configure(admin).await?;
    let server = config.cluster_url.to_string();
    let secrets: Api<Secret> = Api::all(Client::try_from(config).map_err(bad_credentials(admin))?);
    let found = answer(secrets.list(&ListParams::default().labels(CLUSTER_LABEL))).await?.items;
    let text = |secret: &Secret| {
        let (name, data) = (secret.metadata.labels.as_ref()?.get(CLUSTER_LABEL)?, secret.data.as_ref()?);
        let token = std::str::from_utf8(&data.get("token")?.0).ok()?;
        let file = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "godwit",
            "clusters": [{ "name": name, "cluster": { "server": server, "certificate-authority-data": data.get("ca.crt")? } }],
            "users": [{ "name": "godwit", "user": { "token": token } }],
            "contexts": [{ "name": "godwit", "context": { "cluster": name, "user": "godwit" } }],
        });
        Some(format!("{file:#}\n"))
    };
    match found.as_slice() {
        [] => Err(Error::Refused("Godwit's Helm chart is not installed in this cluster".to_owned())),
        [secret] => text(secret).ok_or_else(|| Error::Refused("the chart's Secret has no token yet".to_owned())),
        _ => Err(Error::Refused(format!("several Secrets have the label {CLUSTER_LABEL}"))),
    }
}
