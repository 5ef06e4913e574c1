//! The words and lines about a container that several commands print.

use crate::api::view::{ContainerState, ContainerView};
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

pub fn state(state: ContainerState) -> &'static str {
    match state {
        ContainerState::Running => "running",
        ContainerState::Moving => "moving",
        ContainerState::Frozen => "frozen",
        ContainerState::Stopped => "stopped",
        ContainerState::Failed => "failed",
        ContainerState::Unknown => "unknown",
    }
}

pub fn done(out: Out, container: &str, what: &str) -> Result<(), CliError> {
    if out.json {
        return out.json_line(&serde_json::json!({ "container": container, "done": what }));
    }
    out.text(&format!("{container} {what}\n"))
}

/// Warns of a container at a site that its constraints exclude.
pub fn warn_if_excluded(ContainerView { name, owner_name, confinement, .. }: &ContainerView, out: Out) {
    if let Some(violation) = confinement.as_ref().and_then(|its| its.violation.as_ref()) {
        out.remark(&format!("{name} is at {owner_name}, although {violation}: `godwit migrate {name}`"));
    }
}
