//! Reads a project in view of the mesh's LANs, which decide whether an address on a `macvlan` network is a LAN address.

use godwit_options::AddressRange;
use godwit_protocol::Address;
use godwit_protocol::lan::LAN_LABEL;

use super::containers::containers_of;
use super::losses::Sites;
use crate::client::ApiClient;
use crate::compose::{Project, ProjectArgs};
use crate::terminal::error::CliError;

/// An address that one of its containers has stays a LAN address, at whichever site this runs.
pub(super) async fn load(api: &ApiClient, args: &ProjectArgs, profiles: &[String]) -> Result<Project, CliError> {
    let opened = args.open(profiles)?;
    if !opened.has_lan_network() {
        return opened.load(&|_, _| false);
    }
    let name = opened.name().to_owned();
    let (sites, present) = (Sites::of(api).await?, containers_of(api, &name, args.tenant.as_deref()).await?);
    opened.load(&move |site, address| {
        let mut subnets =
            sites.find(site).into_iter().flat_map(|site| &site.labels).filter_map(|label| subnet_of(label));
        subnets.any(|subnet| subnet.holds(address))
            || present.iter().any(|one| one.lan_address == Some(Address(address)))
    })
}

/// The subnet of the LAN that a site's label declares.
fn subnet_of(label: &str) -> Option<AddressRange> {
    label.strip_prefix(LAN_LABEL)?.strip_prefix('=')?.split_once('-')?.0.parse().ok()
}
