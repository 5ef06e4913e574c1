//! Checks of the Kubernetes engine: the site's credentials, its node, the Helm chart, and containerd's runtime handler.

use std::path::Path;

use godwit_kube::{Cluster, cluster_name};
use godwit_oci::host_programs::HOST_PATH;
use godwit_options::Scheduling;
use godwit_os::deadline::program::output_of;

use super::{Check, DEADLINE};
use crate::config::KubernetesSettings;
use crate::engine::kubernetes::containerd::Containerd;
use crate::engine::kubernetes::distribution::Distribution;

fn check(name: &str, found: Result<String, impl ToString>, remedy: &str) -> Check {
    Check::new(name, found.is_ok(), found.unwrap_or_else(|error| error.to_string()), remedy)
}

pub(super) async fn checks(settings: &KubernetesSettings) -> Vec<Check> {
    let containerd = Containerd::find(settings.containerd.as_deref());
    let (runs, configured) = (containerd.check_cri().await, containerd.check_handler().await);
    let mut checks = vec![
        check("containerd", runs.map(|()| "runs".into()), "start it, or correct the setting `containerd`"),
        check("runtime handler", configured.map(|()| "configured".into()), "godwit doctor --fix"),
        super::runc::program("runc", "install runc 1.1 or newer in godwit's PATH (apt-get install runc)").await,
        Check::new("distribution", true, Distribution::find(settings.containerd.as_deref()).name, ""),
        tar().await,
        pulls().await,
        check(
            "cluster",
            cluster_name(&settings.kubeconfig),
            "install the Helm chart, and run `godwit doctor --fix` with KUBECONFIG set to an administrator's; or copy the file from \
             another node",
        ),
    ];
    if let Ok(cluster) = Cluster::open(&settings.kubeconfig, &settings.node).await {
        let state = cluster.node_state().await.map_err(|error| error.to_string());
        let ready =
            state.and_then(|state| state.is_ready.then(|| settings.node.clone()).ok_or_else(|| "not ready".into()));
        checks.push(check(
            "node",
            ready,
            "the setting `kubernetes_node` must name a ready node of `kubectl get nodes`",
        ));
        let chart = cluster.check_chart().await.map(|()| "installed".into());
        checks.push(check("Helm chart", chart, "install or upgrade the chart, as docs/kubernetes.md shows"));
        if matches!(cluster.has_current_chart().await, Ok(false)) {
            let found = "of an earlier release: it drops NoExecute tolerations, and admits Pods with nodeName";
            checks.push(Check::advice("chart version", false, found, "run `helm upgrade` with this version's chart"));
        }
        if let Some(why) = cluster.taints_of(&settings.node).await.unwrap_or_default().refusal(&Scheduling::default()) {
            let remedy = "to take every Pod here, remove the taint or list its key in the chart's `ignoredTaints`";
            checks.push(Check::advice("taints", false, why.as_str(), remedy));
        }
    }
    checks
}

/// CRIU unpacks a tmpfs with the `tar` that the runtime finds, and with options that only GNU's has.
async fn tar() -> Check {
    let path = format!("PATH={HOST_PATH}:{}", std::env::var("PATH").unwrap_or_default());
    let (Ok(text) | Err(text)) = output_of(Path::new("env"), &[&path, "tar", "--version"], DEADLINE).await;
    let found = text.lines().next().unwrap_or_default();
    Check::new("tar", found.contains("GNU tar"), found, "install GNU tar as /usr/bin/tar (apt-get install tar)")
}

async fn pulls() -> Check {
    let skopeo = output_of(Path::new("skopeo"), &["--version"], DEADLINE).await;
    let found = skopeo.as_deref().unwrap_or("only those that containerd can export: skopeo is not installed");
    Check::advice("images", skopeo.is_ok(), found, "to pull images, install skopeo (apt-get install skopeo)")
}
