//! Checks a new container's address, and connects its network namespace, for every engine.

use godwit_dataplane::{Range, veth};

use crate::{Deploy, ErrorKind};

impl Deploy {
    /// Whether it has a veth of its own. The site connects a group's shared namespace before it starts a member.
    pub(super) fn has_own_veth(&self) -> bool {
        self.options.has_mesh_network() && !self.shares_network()
    }
}

/// Refuses an address that is outside the range or taken. At the start it would be too late for a container that moves.
pub(super) fn check_address(
    deploy: &Deploy,
    range: Range,
    mut others: impl Iterator<Item = Deploy>,
) -> Result<(), ErrorKind> {
    if !range.admits(deploy.address.0) {
        return Err(ErrorKind::Route {
            address: deploy.address,
            reason: format!("not a container address in {range}"),
        });
    }
    let is_shared = |other: &Deploy| deploy.shares_network() && other.group_key() == deploy.group_key();
    if others.any(|other| other.address == deploy.address && !is_shared(&other)) {
        return Err(ErrorKind::AddressTaken(deploy.address));
    }
    Ok(())
}

/// Connects the network namespace of one of a container's processes. Idempotent.
pub(super) async fn connect(deploy: &Deploy, range: Range, pid: u32) -> Result<(), ErrorKind> {
    if deploy.has_own_veth() {
        veth::plug(deploy.container, deploy.address, &deploy.options.network, range, pid).await?;
    }
    Ok(())
}
