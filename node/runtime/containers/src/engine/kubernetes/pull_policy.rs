//! Finds a new Pod's image by its `imagePullPolicy` and `imagePullSecrets`. Later sites get the image from the site before them.
//!
//! Invariant: a login is read only for a template that was applied in this cluster, and is never on a disk or in a command line.

use std::io::Write;

use godwit_kube::data::RegistryLogin;
use godwit_kube::{PodTemplate, Template};
use godwit_options::PodOptions;
use godwit_protocol::ImageId;

use super::Kubernetes;
use super::images::qualified;
use super::plan::refused;
use crate::ErrorKind;
use crate::engine::Engine;
use crate::engine::runc::pull::Logins;

impl Kubernetes {
    pub(super) async fn image_by_policy(&self, reference: &str, pod: &PodOptions) -> Result<ImageId, ErrorKind> {
        let template = Template::parse(&pod.template).map_err(refused)?;
        let policy = template.container().image_pull_policy.as_deref();
        if policy == Some("Always") {
            // Admission may have set the policy, and a failed pull would hide that.
            self.cluster.check_pull_admission(&pod.namespace, &template).await?;
        } else {
            if let Some(image) = self.take_from_containerd(reference).await? {
                return Ok(image);
            }
            if let Some(image) = self.store.image_named(reference).await? {
                return Ok(image);
            }
        }
        if policy == Some("Never") {
            return Err(refused(format!("this node lacks the image {reference}, and its imagePullPolicy is Never")));
        }
        let (logins, unusable) = if template.image() == reference && self.is_applied_here(pod, &template).await? {
            self.cluster.registry_logins(&pod.namespace, &template, &qualified(reference).0).await?
        } else {
            (Vec::new(), Vec::new())
        };
        let mut why = match self.pull_with_any(reference, &logins).await {
            Err(cause @ ErrorKind::Pull { .. }) => format!("{cause}; check its name and the imagePullSecrets"),
            Err(cause @ ErrorKind::Program { .. }) => format!("cannot pull the image {reference}: {cause}"),
            pulled => return pulled,
        };
        if !unusable.is_empty() {
            why = format!("{why}; these Secrets are missing or hold no logins: {}", unusable.join(", "));
        }
        if policy == Some("Always") {
            why += "; an image that is loaded at the node needs `imagePullPolicy: IfNotPresent`";
        }
        Err(refused(why))
    }

    async fn is_applied_here(&self, pod: &PodOptions, template: &Template) -> Result<bool, ErrorKind> {
        let object = self.cluster.mobile_pod(&pod.namespace, &pod.name).await?;
        let object = object.filter(|object| object.uid() == pod.uid && object.guest().is_none());
        let whole = object.and_then(|object| PodTemplate::parse(&object.spec.template.to_string()).ok());
        let (image, secrets) = (template.image(), &template.spec().image_pull_secrets);
        Ok(whole.is_some_and(|whole| {
            whole.spec().image_pull_secrets == *secrets && whole.members().iter().any(|it| it.template.image() == image)
        }))
    }

    /// Tries each login in turn. Without any, skopeo uses the node's own.
    async fn pull_with_any(&self, reference: &str, logins: &[RegistryLogin]) -> Result<ImageId, ErrorKind> {
        let Some((last, earlier)) = logins.split_last() else { return self.store.pull_image(reference).await };
        for login in earlier {
            match self.pull_with(reference, login).await {
                Err(ErrorKind::Pull { .. }) => {}
                pulled => return pulled,
            }
        }
        self.pull_with(reference, last).await
    }

    async fn pull_with(&self, reference: &str, login: &RegistryLogin) -> Result<ImageId, ErrorKind> {
        let memory = &self.store.config.run;
        let mut file = tempfile::NamedTempFile::new_in(memory).map_err(ErrorKind::io("create a file in", memory))?;
        let content = login.auth_file(&qualified(reference).0);
        file.write_all(content.as_bytes()).map_err(ErrorKind::io("write in", memory))?;
        self.store.pull_as(reference, Logins::InFile(file.path())).await
    }
}
