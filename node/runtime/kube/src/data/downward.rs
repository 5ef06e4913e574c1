//! The downward API, which describes the stand-in and not a worker Pod.

use k8s_openapi::api::core::v1::{Container, ResourceFieldSelector};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::json;

use super::DataSources;
use crate::Resources;
use crate::quantity::thousandths;

impl DataSources {
    /// The value of a `fieldRef`.
    pub(super) fn field(&self, path: &str) -> Result<String, String> {
        let subscripted = path.strip_suffix("']").and_then(|rest| rest.split_once("['"));
        let (field, key) = subscripted.map_or((path, None), |(field, key)| (field, Some(key)));
        let text = |value: Option<&String>| Ok(value.cloned().unwrap_or_default());
        let map = match field {
            "metadata.name" => return text(self.metadata.name.as_ref()),
            "metadata.namespace" => return text(self.metadata.namespace.as_ref()),
            "metadata.uid" => return text(self.metadata.uid.as_ref()),
            "spec.nodeName" => return text(self.spec.node_name.as_ref()),
            "spec.serviceAccountName" => return text(self.spec.service_account_name.as_ref()),
            "metadata.labels" => &self.metadata.labels,
            "metadata.annotations" => &self.metadata.annotations,
            _ => return Err(format!("the fieldRef `{path}` cannot move")),
        };
        if let Some(key) = key {
            return text(map.as_ref().and_then(|map| map.get(key)));
        }
        Ok(map.iter().flatten().map(|(key, value)| format!("{key}={}", json!(value))).collect::<Vec<_>>().join("\n"))
    }

    /// The value of a `resourceFieldRef` in the container `own`, to which a profile may have given `limits`. A limit that nothing
    /// sets is what the first node can allocate.
    pub(super) fn resource(
        &self,
        selector: &ResourceFieldSelector,
        own: &Container,
        limits: &Resources,
    ) -> Result<String, String> {
        let name = selector.container_name.as_ref().filter(|name| !name.is_empty()).unwrap_or(&own.name);
        let mut all = self.spec.containers.iter().chain(self.spec.init_containers.iter().flatten());
        let container = all.find(|one| one.name == *name);
        let container = container.ok_or_else(|| format!("a resourceFieldRef names the unknown container {name}"))?;
        let resources = container.resources.clone().unwrap_or_default();
        let amount = |quantity: Option<&Quantity>| thousandths(&quantity?.0).filter(|amount| *amount > 0);
        let value = match selector.resource.split_once('.') {
            Some(("requests", resource)) => amount(resources.requests.unwrap_or_default().get(resource)),
            Some(("limits", resource)) => {
                let granted = match resource {
                    "cpu" => limits.cpu_m,
                    "memory" => limits.memory_bytes.saturating_mul(1000),
                    _ => 0,
                };
                amount(resources.limits.unwrap_or_default().get(resource))
                    .or((granted > 0 && *name == own.name).then_some(granted))
                    .or_else(|| amount(self.allocatable.get(resource)))
            }
            _ => return Err(format!("the resourceFieldRef `{}` cannot move", selector.resource)),
        };
        Ok(value.unwrap_or(0).div_ceil(amount(selector.divisor.as_ref()).unwrap_or(1000)).to_string())
    }
}
