//! The containers that name each client, kept up to date at the cost of a block's changes.

use std::collections::{BTreeSet, HashMap};

use godwit_ledger::state::{Container, State};
use godwit_protocol::{ClientId, ContainerId};

#[derive(Default)]
pub(super) struct Bindings(HashMap<ClientId, BTreeSet<ContainerId>>);

impl Bindings {
    pub fn of(state: &State) -> Self {
        let mut bindings = Self::default();
        state.containers().for_each(|(id, container)| bindings.bind(*id, container));
        bindings
    }

    pub fn follow(&mut self, before: &State, state: &State) {
        for (id, old, new) in state.changed_containers(before) {
            if old.map(|its| &its.register.clients) == new.map(|its| &its.register.clients) {
                continue;
            }
            for client in old.iter().flat_map(|its| its.register.clients.iter()) {
                if self.0.get_mut(client).is_some_and(|bound| bound.remove(&id) && bound.is_empty()) {
                    self.0.remove(client);
                }
            }
            new.into_iter().for_each(|container| self.bind(id, container));
        }
    }

    fn bind(&mut self, id: ContainerId, container: &Container) {
        for client in container.register.clients.iter() {
            self.0.entry(*client).or_default().insert(id);
        }
    }

    pub fn containers(&self, client: &ClientId) -> Vec<ContainerId> {
        self.0.get(client).into_iter().flatten().copied().collect()
    }
}
