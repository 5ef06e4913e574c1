//! Caches an index of the ledger's containers for as long as their names, addresses and attributes stay the same.

use godwit_ledger::state::State;
use parking_lot::Mutex;

/// An index, with the state that it is of. It is rebuilt at the first use after a block that may have changed it.
#[derive(Default)]
pub struct RegistryIndex<T>(Mutex<Option<(State, T)>>);

impl<T> RegistryIndex<T> {
    pub fn read<R>(&self, state: &State, build: impl FnOnce(&State) -> T, read: impl FnOnce(&T) -> R) -> R {
        let mut cached = self.0.lock();
        cached.take_if(|(indexed, _)| !state.has_registry_of(indexed));
        let (indexed, index) = cached.get_or_insert_with(|| (state.clone(), build(state)));
        indexed.clone_from(state);
        read(index)
    }
}
