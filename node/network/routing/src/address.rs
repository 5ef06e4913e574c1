//! Allocates the address of a container or client: the first free one in the mesh's range, from an offset derived from its id.

use std::collections::BTreeSet;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_ledger::state::State;
use godwit_protocol::{Address, ContainerId};
use parking_lot::{Mutex, MutexGuard};

/// The address of a new container: the one that it asks for or else its predecessor's, if it can have that, or a free one.
pub fn choose(state: &State, deploy: &mut Deploy, id: &[u8]) -> Result<Address, ApiProblem> {
    let former = deploy.options.network.former_address.take().map(Address);
    let former = former.filter(|it| deploy.tenant.is_none() && state.founding().admits(*it) && !is_taken(state, *it));
    fixed(state, deploy, |_| false)?.or(former).map_or_else(|| free(state, id), Ok)
}

/// The addresses of this site's deployments that the ledger does not have yet.
fn chosen() -> MutexGuard<'static, BTreeSet<Address>> {
    static CHOSEN: Mutex<BTreeSet<Address>> = Mutex::new(BTreeSet::new());
    CHOSEN.lock()
}

/// Keeps [`free`] from choosing an address, until it is dropped.
pub struct ChosenAddress(Address);

impl ChosenAddress {
    pub fn new(address: Address) -> Self {
        chosen().insert(address);
        Self(address)
    }
}

impl Drop for ChosenAddress {
    fn drop(&mut self) {
        chosen().remove(&self.0);
    }
}

fn is_taken(state: &State, address: Address) -> bool {
    state.container_at(&address).is_some() || state.client_at(&address).is_some() || state.spare_at(&address).is_some()
}

/// The address that a deployment asks for, unless it cannot have it and does not need it. `is_leaving` says whether a
/// container will have been removed by then.
pub fn fixed(
    state: &State,
    deploy: &Deploy,
    is_leaving: impl Fn(&ContainerId) -> bool,
) -> Result<Option<Address>, ApiProblem> {
    let (network, genesis) = (&deploy.options.network, state.founding());
    let Some(address) = network.address.map(Address) else { return Ok(None) };
    let obstacle = if deploy.tenant.is_some() {
        // It could take a removed container's address, and so its clients.
        "a tenant's container cannot choose its address".to_owned()
    } else if !genesis.admits(address) {
        format!("sites route only the container addresses of {}/{}", genesis.network, genesis.prefix)
    } else if state.client_at(&address).is_some() || state.container_at(&address).is_some_and(|it| !is_leaving(&it)) {
        return Err(ApiProblem::new(Kind::Conflict, format!("the address {address} is taken"))
            .remedy("choose another; `godwit ps` shows the containers' addresses"));
    } else {
        return Ok(Some(address));
    };
    network.address_needed_by.as_ref().map_or(Ok(None), |user| {
        Err(ApiProblem::new(Kind::Invalid, format!("`{user}` needs the address {address}, but {obstacle}"))
            .remedy("use the container's name there, or an address that it can have"))
    })
}

/// An address of the mesh's range that no live container and no enrolled client has. Two sites that choose at the same
/// moment rarely choose the same, because they begin at different places; if they do, the ledger refuses one of them.
pub fn free(state: &State, id: &[u8]) -> Result<Address, ApiProblem> {
    state.free_address(id, |address| chosen().contains(address)).ok_or_else(|| {
        ApiProblem::new(Kind::Conflict, "all addresses of the mesh's range are taken")
            .remedy("remove containers or unenroll clients that are no longer needed")
    })
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::Mesh;

    use super::*;

    #[test]
    fn all_addresses_of_the_range_are_given_once_and_then_none() {
        let mut genesis = Mesh::new().genesis;
        genesis.prefix = 29;
        let (state, mut taken) = (Mesh::founded_by(genesis.clone()).state, BTreeSet::<Address>::new());
        while let Some(address) = state.free_address(&[3; 16], |address| taken.contains(address)) {
            assert!(genesis.admits(address));
            assert!(taken.insert(address), "{address} was given twice");
        }
        let at = |offset: u32| Address((genesis.network.0.to_bits() + offset).into());
        assert_eq!(taken.len(), (0..256).filter(|offset| genesis.admits(at(*offset))).count());
    }
}
