//! The named networks of a container, as Compose has them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{NetworkOptions, is_name};

/// The network of the containers that name none. It has the name of Docker's default network.
pub const DEFAULT_NETWORK: &str = "bridge";

/// The most bytes of a container's networks and their aliases in the ledger, which leaves room for its other attributes.
const STORED_MAX: usize = 1280;

/// A container's place on a named network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NetworkAttachment {
    /// Whether the network has no route out of the mesh; if null, as its other containers say.
    pub internal: Option<bool>,
    /// The names beside its own by which the network's containers resolve it.
    pub aliases: Vec<String>,
}

/// The network that Compose gives the services which name none.
pub fn project_network(project: &str) -> String {
    format!("{project}_default")
}

impl NetworkOptions {
    /// Gives a copy networks of its own, so that it does not find the original's database. An external one may have been internal.
    pub fn separate_networks(&mut self, copy: &str) {
        for (name, attachment) in std::mem::take(&mut self.networks) {
            if name == DEFAULT_NETWORK {
                self.networks.insert(name, NetworkAttachment::default());
            } else {
                let internal = attachment.internal.or(Some(true));
                self.networks.insert(format!("{copy}_{name}"), NetworkAttachment { internal, ..attachment });
            }
        }
    }
}

pub(super) fn check(networks: &BTreeMap<String, NetworkAttachment>) -> Result<(), String> {
    let is_network = |name: &str| (1..=128).contains(&name.len()) && !name.contains(char::is_control);
    if !networks.keys().all(|name| is_network(name)) {
        return Err("a network's name has 1 to 128 bytes, and no control characters".to_owned());
    }
    let aliases = networks.values().flat_map(|attachment| &attachment.aliases);
    if let Some(alias) = aliases.clone().find(|alias| !is_name(alias)) {
        return Err(format!(
            "the alias `{}` is no name: at most 63 letters, digits, `_`, `.` and `-`",
            alias.escape_debug()
        ));
    }
    if networks.get(DEFAULT_NETWORK).is_some_and(|attachment| attachment.internal == Some(true)) {
        return Err(format!("`{DEFAULT_NETWORK}` is the default network, and cannot be internal: choose another name"));
    }
    let stored = aliases.map(|alias| alias.len() + 1).chain(networks.keys().map(|name| name.len() + 4)).sum::<usize>();
    if stored > STORED_MAX {
        return Err(format!(
            "its networks and aliases take {stored} bytes, and {STORED_MAX} fit: use fewer, or shorter names"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_copy_shares_no_named_network_and_no_alias_with_its_original() {
        let networks = json!({ "bridge": { "aliases": ["db"] }, "back": { "aliases": ["db"] } });
        let mut options: NetworkOptions = serde_json::from_value(json!({ "networks": networks })).unwrap();
        options.separate_networks("monday");
        let expected = json!({
            "bridge": { "internal": null, "aliases": [] },
            "monday_back": { "internal": true, "aliases": ["db"] },
        });
        assert_eq!(json!(options.networks), expected);
    }
}
