//! The requests about a container's specification and about named volumes.

use godwit_protocol::operator::TenantName;
use godwit_protocol::{ContainerId, SiteId};

use super::request::Reply;
use super::view::{CheckView, Deploy, SpecView, VolumeList};

/// One such request.
#[derive(Debug)]
pub enum ApplicationRequest {
    /// Whether a container can move now, and whether its inventory is wanted too.
    Check(ContainerId, bool, Reply<CheckView>),
    /// How a container is run.
    Inspect(ContainerId, Reply<SpecView>),
    /// Whether a deployment's site has its image, or can pull it.
    Vet(Box<Deploy>, Reply<()>),
    /// The named volumes of a tenant.
    Volumes(Option<TenantName>, Reply<VolumeList>),
    /// Delete a tenant's volume that a site keeps.
    RemoveVolume(Option<TenantName>, SiteId, String, Reply<()>),
}
