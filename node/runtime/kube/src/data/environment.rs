//! A container's variables: `env`, `envFrom`, and the expansion of `$(NAME)`.
//!
//! The Pod has no address while its home resolves them, so the site that starts the container expands them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use k8s_openapi::api::core::v1::{Container, EnvVar};
use serde::{Deserialize, Serialize};

use super::references::Reference;
use super::{DataSources, PodData, check_size};
use crate::{Resources, Template};

/// Linux starts no program with a longer argument or variable.
const STRING_MAX: usize = 128 << 10;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Variable(String, VariableValue);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum VariableValue {
    Literal(String),
    /// A text that may name earlier variables.
    Pattern(String),
    PodAddress,
    HostAddress,
}

impl Variable {
    pub(super) fn size(&self) -> usize {
        match &self.1 {
            VariableValue::Literal(text) | VariableValue::Pattern(text) => self.0.len() + text.len(),
            VariableValue::PodAddress | VariableValue::HostAddress => self.0.len(),
        }
    }
}

/// Replaces `$(NAME)` with a variable's value, and `$$` with `$`. An unknown name stays as it is.
///
/// # Errors
/// If the result is too long for an argument.
pub fn expand(text: &str, variables: &BTreeMap<String, String>) -> Result<String, String> {
    let (mut expanded, mut rest) = (String::new(), text);
    // Past the last `)` nothing is searched for, which keeps the work linear.
    let unclosed = text.rsplit(')').next().map_or(0, str::len);
    while let Some(at) = rest.find('$').filter(|_| expanded.len() < STRING_MAX) {
        expanded += &rest[..at];
        rest = &rest[at..];
        let reference = rest.strip_prefix("$(").filter(|it| it.len() > unclosed).and_then(|it| it.split_once(')'));
        let (replacement, after) = match reference {
            Some((name, after)) => (variables.get(name).map_or(&rest[..name.len() + 3], String::as_str), after),
            None => ("$", rest.strip_prefix("$$").unwrap_or(&rest[1..])),
        };
        expanded += replacement;
        rest = after;
    }
    if expanded.len() + rest.len() >= STRING_MAX {
        return Err(format!("an argument or variable expands to more than {} KiB", STRING_MAX >> 10));
    }
    Ok(expanded + rest)
}

impl PodData {
    /// The container's variables, in a Pod and on a host with these addresses.
    ///
    /// # Errors
    /// Names the first variable that no process can have.
    pub fn environment(&self, pod: Ipv4Addr, host: Ipv4Addr) -> Result<BTreeMap<String, String>, String> {
        let (mut all, mut bytes) = (BTreeMap::new(), 0);
        for Variable(name, value) in &self.env {
            let value = match value {
                VariableValue::Literal(text) => text.clone(),
                VariableValue::Pattern(text) => expand(text, &all).map_err(|why| format!("{name:.80}: {why}"))?,
                VariableValue::PodAddress => pod.to_string(),
                VariableValue::HostAddress => host.to_string(),
            };
            if name.is_empty() || name.contains(['=', '\0']) {
                return Err(format!("`{name:.80}` is no name of a variable"));
            }
            if value.contains('\0') || value.len() >= STRING_MAX {
                let most = STRING_MAX >> 10;
                return Err(format!("the variable {name:.80} has a NUL or more than {most} KiB: mount it as a file"));
            }
            bytes += name.len() + value.len();
            check_size(bytes)?;
            all.insert(name.clone(), value);
        }
        Ok(all)
    }
}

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
