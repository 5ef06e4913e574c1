//! Reads Pod templates, and refuses by name every field that cannot move.
//!
//! A [`PodTemplate`] is a whole Pod. It is cut into one [`Template`] for each container, which travels with that container.

mod fields;
mod names;
mod placement;
mod split;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, BTreeSet};

use godwit_options::SENSITIVE;
use k8s_openapi::api::core::v1::{Container, PodSpec, PodTemplateSpec, Volume};
use serde_json::{Value, json};

use crate::node::{GPU, Resources};
use crate::quantity::thousandths;
use fields::Scope;
pub use names::short_name;
pub use placement::Placement;
pub use split::{Member, PodTemplate};

/// The longest template, as JSON.
const BYTES_MAX: usize = 256 << 10;

/// The kernel parameters that every kubelet allows.
const SAFE_SYSCTLS: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The template of a Pod with one container that can move.
#[derive(Clone, Debug, PartialEq)]
pub struct Template {
    /// The Pod's labels.
    pub labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) spec: PodSpec,
}

impl Template {
    /// Reads a template from JSON.
    ///
    /// # Errors
    /// With all fields that cannot move.
    pub fn parse(json: &str) -> Result<Self, String> {
        let (template, mut refused) = Self::read(json, Scope::Member)?;
        match template.spec.containers.len() {
            1 => refused.extend(template.check_values()),
            count => drop(refused.insert(format!("spec.containers has {count} containers, and a worker Pod has one"))),
        }
        unless_refused(template, refused)
    }

    /// Reads any number of containers. Also returns the refusals of the fields outside `scope`.
    fn read(json: &str, scope: Scope) -> Result<(Self, BTreeSet<String>), String> {
        if json.len() > BYTES_MAX {
            return Err(format!("the template has more than {} KiB", BYTES_MAX >> 10));
        }
        let invalid = |error: serde_json::Error| format!("the template is not a Pod template: {error}");
        let mut value: Value = serde_json::from_str(json).map_err(invalid)?;
        let refused = fields::filter(&mut value, scope);
        let PodTemplateSpec { metadata, spec } = serde_json::from_value(value).map_err(invalid)?;
        let metadata = metadata.unwrap_or_default();
        let (labels, annotations) = (metadata.labels.unwrap_or_default(), metadata.annotations.unwrap_or_default());
        Ok((Self { labels, annotations, spec: spec.unwrap_or_default() }, refused))
    }

    /// The JSON that [`Self::parse`] reads.
    #[must_use]
    pub fn to_json(&self) -> String {
        json!({ "metadata": { "labels": self.labels, "annotations": self.annotations }, "spec": self.spec }).to_string()
    }

    fn check_values(&self) -> Vec<String> {
        let (container, mut refused) = (self.container(), Vec::new());
        if container.image.as_deref().is_none_or(str::is_empty) {
            refused.push(format!("the container {} lacks an image", container.name));
        }
        let resources = container.resources.iter().flat_map(|it| it.limits.iter().chain(&it.requests)).flatten();
        for (name, quantity) in resources {
            if !["cpu", "memory", "ephemeral-storage", GPU].contains(&name.as_str()) {
                refused.push(format!("the resource {name} cannot move"));
            } else if thousandths(&quantity.0).is_none() {
                refused.push(format!("`{}` is no quantity of {name}", quantity.0));
            }
        }
        for mount in container.volume_mounts.iter().flatten() {
            if self.volume(&mount.name).is_none() {
                refused.push(format!("spec.volumes lacks {}", mount.name));
            }
            for path in mount.sub_path.iter().chain(&mount.sub_path_expr) {
                if path.starts_with('/') || path.split('/').any(|part| part == "..") {
                    refused.push(format!("the subPath {path} must be relative, and without `..`"));
                }
            }
        }
        for volume in self.spec.volumes.iter().flatten() {
            // The API server does not see the volumes that the site mounts. The fields are a name and the sources.
            let has_many_sources = json!(volume).as_object().is_some_and(|fields| fields.len() > 2);
            if self.volume(&volume.name) != Some(volume) || has_many_sources {
                refused.push(format!("the volume {} has more than one source", volume.name));
            }
        }
        for sysctl in self.spec.security_context.iter().flat_map(|context| context.sysctls.iter().flatten()) {
            if !SAFE_SYSCTLS.contains(&sysctl.name.as_str()) {
                refused.push(format!("the sysctl {} cannot move (only Kubernetes' safe ones can)", sysctl.name));
            }
        }
        let keys = self.labels.keys().chain(self.annotations.keys());
        refused.extend(
            keys.filter(|key| is_reserved(key)).map(|key| format!("the label or annotation {key} is reserved")),
        );
        refused
    }

    /// Its `spec`.
    #[must_use]
    pub const fn spec(&self) -> &PodSpec {
        &self.spec
    }

    /// Its container.
    #[must_use]
    pub fn container(&self) -> &Container {
        &self.spec.containers[0]
    }

    /// Its volume of this name.
    #[must_use]
    pub fn volume(&self, name: &str) -> Option<&Volume> {
        self.spec.volumes.iter().flatten().find(|volume| volume.name == name)
    }

    /// The name of its container.
    #[must_use]
    pub fn container_name(&self) -> &str {
        &self.container().name
    }

    /// The name of its image.
    #[must_use]
    pub fn image(&self) -> &str {
        self.container().image.as_deref().unwrap_or_default()
    }

    /// Its `hostname`.
    #[must_use]
    pub fn hostname(&self) -> Option<&str> {
        self.spec.hostname.as_deref()
    }

    /// Its `restartPolicy`, which the site carries out.
    #[must_use]
    pub fn restart_policy(&self) -> &str {
        self.spec.restart_policy.as_deref().unwrap_or("Always")
    }

    /// Its limits, or else its requests; 0 where it has neither.
    #[must_use]
    pub fn limits(&self) -> Resources {
        let resources = self.container().resources.clone().unwrap_or_default();
        Resources::of(&resources.requests.into_iter().chain(resources.limits).flatten().collect())
    }

    /// Its limits; 0 where it has none.
    #[must_use]
    pub fn stated_limits(&self) -> Resources {
        Resources::of(&self.container().resources.clone().and_then(|it| it.limits).unwrap_or_default())
    }

    /// Its requests; 0 where it has none.
    #[must_use]
    pub fn requests(&self) -> Resources {
        Resources::of(&self.container().resources.clone().and_then(|it| it.requests).unwrap_or_default())
    }

    /// The capabilities that it adds, and those that it drops.
    #[must_use]
    pub fn capabilities(&self) -> (Vec<String>, Vec<String>) {
        let context = self.container().security_context.as_ref();
        let capabilities = context.and_then(|context| context.capabilities.clone()).unwrap_or_default();
        (capabilities.add.unwrap_or_default(), capabilities.drop.unwrap_or_default())
    }

    /// Those of [`SENSITIVE`] that it uses.
    #[must_use]
    pub fn sensitive(&self) -> Vec<&'static str> {
        let (references, spec) = (self.references(), &self.spec);
        let uses = [
            !self.annotations.is_empty(),
            references.iter().any(|reference| !reference.is_secret),
            spec.priority_class_name.is_some(),
            references.iter().any(|reference| reference.is_secret),
            self.uses_account(),
            spec.tolerations.iter().flatten().next().is_some(),
        ];
        SENSITIVE.into_iter().zip(uses).filter_map(|(name, is_used)| is_used.then_some(name)).collect()
    }
}

/// A volume without a source is an `emptyDir`.
pub(crate) fn is_empty_dir(volume: &Volume) -> bool {
    !crate::data::is_data(volume) && volume.persistent_volume_claim.is_none()
}

/// Whether a label or annotation is Godwit's own, or has the effect of a field that is refused.
fn is_reserved(key: &str) -> bool {
    ["godwit.io/", "org.godwit.", "container.apparmor."].iter().any(|prefix| key.starts_with(prefix))
}

fn unless_refused<T>(value: T, refused: BTreeSet<String>) -> Result<T, String> {
    if refused.is_empty() { Ok(value) } else { Err(Vec::from_iter(refused).join("; ")) }
}
