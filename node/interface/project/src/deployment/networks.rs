//! Gives a deployment its aliases.

use godwit_api::view::Deploy;
use godwit_options::{DEFAULT_NETWORK, NetworkAttachment, project_network};
use godwit_protocol::application::MAX_ALIASES;
use godwit_protocol::bounded::{List, Text};

/// Sets the aliases that count without named networks. Only a network holds more than four, so a container with more names
/// the two that it is on anyway.
pub fn set_aliases(deploy: &mut Deploy, aliases: &[String]) {
    deploy.aliases = List::first(aliases.iter().map(|alias| Text::clipped(alias)));
    if aliases.len() > MAX_ALIASES && deploy.options.network.networks.is_empty() {
        let own = project_network(deploy.project.as_ref().map_or("", Text::as_str));
        deploy.options.network.networks = [
            (DEFAULT_NETWORK.to_owned(), NetworkAttachment::default()),
            (own, NetworkAttachment { internal: None, aliases: aliases.to_vec() }),
        ]
        .into();
    }
}
