//! Resolves a container's variables from `env` and `envFrom`, and expands its arguments.

use std::collections::BTreeMap;

use godwit_options::pod_data::{Variable, VariableValue, check_size, expand};
use k8s_openapi::api::core::v1::{Container, EnvVar};

use super::DataSources;
use super::references::Reference;
use crate::{Resources, Template};

impl Template {
    /// Its `command` and `args`, expanded.
    ///
    /// # Errors
    /// If they are too long for a process.
    pub fn arguments(&self, variables: &BTreeMap<String, String>) -> Result<Vec<String>, String> {
        let (container, mut bytes) = (self.container(), 0);
        let expanded = |text: &String| {
            let argument = expand(text, variables)?;
            bytes += argument.len();
            check_size(bytes).map(|()| argument)
        };
        container.command.iter().chain(&container.args).flatten().map(expanded).collect()
    }
}

impl DataSources {
    /// The variables of Services, of `envFrom` and of `env`, in this order.
    pub(super) fn variables(&self, container: &Container, limits: &Resources) -> Result<Vec<Variable>, String> {
        let links = self.service_links.iter().cloned();
        let mut all: Vec<_> = links.map(|(name, value)| Variable(name, VariableValue::Literal(value))).collect();
        let mut bytes = 0;
        let mut add = |variable: Variable| {
            bytes += variable.size();
            all.push(variable);
            check_size(bytes)
        };
        for source in container.env_from.iter().flatten() {
            let Some(wanted) = Reference::of_env_from(source) else { continue };
            for (key, value) in self.object(&wanted)?.into_iter().flat_map(|object| &object.data) {
                let name = format!("{}{key}", source.prefix.as_deref().unwrap_or_default());
                add(Variable(name, literal(&wanted, key, value)?))?;
            }
        }
        for variable in container.env.iter().flatten() {
            if let Some(value) = self.value_of(variable, container, limits)? {
                add(Variable(variable.name.clone(), value))?;
            }
        }
        Ok(all)
    }

    /// `None` for an optional key that is missing.
    fn value_of(
        &self,
        variable: &EnvVar,
        container: &Container,
        limits: &Resources,
    ) -> Result<Option<VariableValue>, String> {
        let Some(source) = &variable.value_from else {
            return Ok(Some(VariableValue::Pattern(variable.value.clone().unwrap_or_default())));
        };
        if let Some(wanted) = Reference::of_variable(source) {
            let key = wanted.key.as_deref().unwrap_or_default();
            return self.value(&wanted, key)?.map(|value| literal(&wanted, key, value)).transpose();
        }
        Ok(Some(match (source.field_ref.as_ref().map(|it| it.field_path.as_str()), &source.resource_field_ref) {
            (Some("status.podIP" | "status.podIPs"), _) => VariableValue::PodAddress,
            (Some("status.hostIP" | "status.hostIPs"), _) => VariableValue::HostAddress,
            (Some(path), _) => VariableValue::Literal(self.field(path)?),
            (None, Some(selector)) => VariableValue::Literal(self.resource(selector, container, limits)?),
            (None, None) => return Err(format!("the valueFrom of the variable {} cannot move", variable.name)),
        }))
    }
}

fn literal(object: &Reference, key: &str, value: &[u8]) -> Result<VariableValue, String> {
    String::from_utf8(value.to_vec())
        .map(VariableValue::Literal)
        .map_err(|_| format!("the key {key} of {object} is not UTF-8: mount it as a file"))
}
