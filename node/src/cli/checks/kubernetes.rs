//! Sets up a Kubernetes node for `doctor --fix`: the site's credentials, and containerd's runtime handler.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use godwit_containers::config::KubernetesSettings;
use godwit_containers::engine::kubernetes::containerd::{Changed, Containerd};
use godwit_containers::engine::kubernetes::distribution::{BUNDLED, Distribution, STANDARD};
use godwit_project::terminal::error::CliError;

/// Returns a message for the operator.
pub(super) async fn set_up(settings: &KubernetesSettings, program: &Path) -> Result<&'static str, CliError> {
    if !settings.kubeconfig.exists() {
        fetch_credentials(&settings.kubeconfig, Distribution::find(settings.containerd.as_deref())).await?;
    }
    let registered = Containerd::find(settings.containerd.as_deref()).register(program).await;
    let failed = |cause: godwit_containers::ErrorKind| CliError::Input {
        what: "add godwit's runtime handler".to_owned(),
        reason: cause.to_string(),
        remedy: "run as root; docs/kubernetes-distributions.md shows the handler for adding it by hand".to_owned(),
    };
    Ok(match registered.map_err(failed)? {
        Changed::Nothing => "containerd is already configured",
        Changed::Restarted => "added godwit's runtime handler and CNI plugin, and restarted containerd",
        Changed::AtRestart => "added godwit's runtime handler and CNI plugin; restart containerd now",
    })
}

async fn fetch_credentials(file: &Path, own: &Distribution) -> Result<(), CliError> {
    let failed = |reason: String| CliError::Input {
        what: format!("create {}", file.display()),
        reason,
        remedy: "install the Helm chart and set KUBECONFIG to an administrator's, or copy the file from another node"
            .to_owned(),
    };
    let named: Vec<PathBuf> = std::env::var_os("KUBECONFIG").iter().flat_map(std::env::split_paths).collect();
    // k3s may run with the machine's containerd.
    let known: Vec<PathBuf> = [own, &STANDARD].into_iter().chain(&BUNDLED).map(|one| one.admin.into()).collect();
    let admin = named.into_iter().chain(known).find(|path| path.is_file());
    let admin = admin.ok_or_else(|| failed("this machine has no administrator's kubeconfig".to_owned()))?;
    let text = godwit_kube::site_kubeconfig(&admin).await.map_err(|error| failed(error.to_string()))?;
    let created = File::options().write(true).create_new(true).mode(0o600).open(file);
    created
        .and_then(|mut open| open.write_all(text.as_bytes()).and_then(|()| open.sync_all()))
        .map_err(CliError::file("write", file))
}
