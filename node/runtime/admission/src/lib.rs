//! What a site admits: the [`Policy`] that judges a container's options, and the [`SiteLimits`] that follow from its verdict.

mod entry_ports;
mod policy;
mod ulimits;

pub use entry_ports::PortRefusal;
pub use policy::{
    Asker, Demands, FormerGrants, Grants, Policy, Privilege, Privileges, Request, ServiceImage, SiteLimits,
};
pub use ulimits::has_ceiling;
