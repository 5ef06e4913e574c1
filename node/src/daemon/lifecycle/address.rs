//! Allocates the address of a container or client: the first free one in the mesh's range, from an offset derived from its id.

use godwit_ledger::genesis::Genesis;
use godwit_ledger::state::State;
use godwit_protocol::{Address, Hash};

use crate::api::error::{ApiProblem, Kind};

/// An address of the mesh's range that no live container and no enrolled client has. Two sites that choose at the same
/// moment rarely choose the same, because they begin at different places; if they do, the ledger refuses one of them.
pub fn free(state: &State, id: &[u8]) -> Result<Address, ApiProblem> {
    let is_taken = |address: &Address| state.container_at(address).is_some() || state.client_at(address).is_some();
    first_free(state.founding(), is_taken, id).ok_or_else(|| {
        ApiProblem::new(Kind::Conflict, "all addresses of the mesh's range are taken")
            .remedy("remove containers or unenroll clients that are no longer needed")
    })
}

fn first_free(genesis: &Genesis, is_taken: impl Fn(&Address) -> bool, id: &[u8]) -> Option<Address> {
    let size = 1_u32 << (32 - u32::from(genesis.prefix));
    let drawn = Hash::of_parts("godwit/address", &[id]).0;
    let start = u32::from_le_bytes([drawn[0], drawn[1], drawn[2], drawn[3]]) % size;
    (0..size)
        .map(|step| Address((genesis.network.0.to_bits() + (start + step) % size).into()))
        .find(|address| genesis.admits(*address) && !is_taken(address))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use godwit_protocol::Time;
    use godwit_protocol::bounded::{List, Text};

    fn genesis(prefix: u8) -> Genesis {
        Genesis {
            name: Text::default(),
            founded: Time(0),
            network: Address([10, 50, 0, 0].into()),
            prefix,
            clock_bound_ms: 500,
            members: List::default(),
        }
    }

    #[test]
    fn all_addresses_of_the_range_are_given_once_and_then_none() {
        let genesis = genesis(29);
        let mut taken = BTreeSet::new();
        while let Some(address) = first_free(&genesis, |address| taken.contains(address), &[3; 16]) {
            assert!(genesis.admits(address));
            assert!(taken.insert(address), "{address} was given twice");
        }
        assert_eq!(taken.len(), (2..=254).filter(|last| genesis.admits(Address([10, 50, 0, *last].into()))).count());
    }
}
