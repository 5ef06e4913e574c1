//! Decides which host ports a container may have at one of its entry sites.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::policy::{Asker, Policy};

/// The reason why a site does not open a port. Sites report it, so variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PortRefusal {
    #[error("a program of the host has the port")]
    HostProgram,
    #[error("the port is taken by another container, or kept for one")]
    OtherContainer,
    #[error("something else at the site has the port")]
    Taken,
    #[error("the setting `entry_ports` does not allow the port")]
    NotAllowed,
    #[error("the setting `guest_entry_ports` does not allow the port")]
    NotForGuests,
    #[error("the site does not count the container as its operator's")]
    OtherOperator,
    #[error("the site has too many entry ports")]
    TooMany,
    #[error("the site's engine or firewall has failed; its log has the cause")]
    Failed,
    /// Never reported: the port opens by itself.
    #[error("the site has no route to the container yet")]
    Unrouted,
}

impl PortRefusal {
    /// Whether the site's operator has chosen this.
    pub const fn is_by_admission(self) -> bool {
        matches!(self, Self::NotAllowed | Self::NotForGuests | Self::OtherOperator)
    }
}

impl Policy {
    pub fn admit_entry_port(&self, asker: Asker, port: u16) -> Result<(), PortRefusal> {
        let allows = |ranges: &[RangeInclusive<u16>]| ranges.iter().any(|range| range.contains(&port));
        match asker {
            Asker::OtherOperator => Err(PortRefusal::OtherOperator),
            _ if port == godwit_dns::PORT => Err(PortRefusal::Taken),
            _ if !allows(&self.entry_ports) => Err(PortRefusal::NotAllowed),
            Asker::Tenant if !allows(&self.guest_entry_ports) => Err(PortRefusal::NotForGuests),
            _ => Ok(()),
        }
    }
}
