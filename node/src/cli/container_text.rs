//! The words and lines about a container that several commands print.

use godwit_api::view::{ContainerState, ContainerView};
use godwit_options::DeviceShare;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::bytes;
use godwit_protocol::Bytes;
use godwit_protocol::device::Portion;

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

/// A number of GPUs, with the part of each that is reserved, unless that is all of it.
pub fn gpus(count: u16, each: Option<DeviceShare>) -> String {
    match each.filter(|each| count > 0 && Portion::from(*each) != Portion::WHOLE) {
        Some(each) => format!("{count} ({})", device_share(each)),
        None => count.to_string(),
    }
}

pub fn device_share(share: DeviceShare) -> String {
    let memory = (share.memory_bytes > 0).then(|| format!(", {}", bytes(Bytes(share.memory_bytes))));
    format!("{}{}", f64::from(share.share_m) / 1e3, memory.unwrap_or_default())
}

/// Warns of a container at a site that its constraints exclude.
pub fn warn_if_excluded(ContainerView { name, owner_name, confinement, .. }: &ContainerView, out: Out) {
    if let Some(violation) = confinement.as_ref().and_then(|its| its.violation.as_ref()) {
        out.remark(&format!("{name} is at {owner_name}, although {violation}: `godwit migrate {name}`"));
    }
}
