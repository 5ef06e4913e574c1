//! Containers' homes, and the index of their names.
//!
//! A name's scope is its tenant in the realm of its home. The default tenants of sites without an operator share one scope,
//! which also holds the containers that have no home. Those may have equal names, so the index counts.

use godwit_protocol::operator::{Home, Realm, TenantName};
use godwit_protocol::{ContainerId, Hash, OperatorId, SiteId};

use super::State;

impl State {
    /// The home of a live container; none if it was registered under rules 1.
    #[must_use]
    pub fn home(&self, id: &ContainerId) -> Option<Home> {
        self.container_attributes(id).get()
    }

    /// Whether a live container or a fleet has this name in the scope of `home`.
    #[must_use]
    pub fn is_name_taken(&self, home: &Home, name: &str) -> bool {
        self.has_container_named(home, name) || self.fleet_named(home, name).is_some()
    }

    pub(crate) fn has_container_named(&self, home: &Home, name: &str) -> bool {
        self.extensions.names.get(&name_key(Some(home), name)).is_some()
    }

    /// Identifies the scope in which the names of this home's containers are unique.
    #[must_use]
    pub fn name_scope(home: Option<&Home>) -> Hash {
        name_key(home, "")
    }

    /// As [`Self::name_scope`], for a tenant of an operator.
    #[must_use]
    pub fn operator_scope(operator: OperatorId, tenant: Option<&TenantName>) -> Hash {
        scoped_key(Some(Realm::Operator(operator)), tenant, "")
    }

    /// A container's name scope before any replacement of its operator's key. Its specification names this one.
    #[must_use]
    pub fn first_name_scope(&self, id: &ContainerId) -> Hash {
        match (self.extensions.trust.first_operators.get(id), self.home(id)) {
            (Some(operator), Some(home)) => Self::operator_scope(*operator, home.tenant.as_ref()),
            (_, home) => Self::name_scope(home.as_ref()),
        }
    }

    /// Adds a container to the index, once it and its attributes are in their tables.
    pub(crate) fn index_name(&mut self, id: &ContainerId) {
        let Some(key) = self.name_key_of(id) else { return };
        let count = self.extensions.names.get(&key).copied().unwrap_or(0);
        self.extensions.names.insert(key, count + 1);
    }

    /// Removes a container from the index, before it or its attributes change.
    pub(crate) fn unindex_name(&mut self, id: &ContainerId) {
        let Some(key) = self.name_key_of(id) else { return };
        match self.extensions.names.get(&key).copied() {
            Some(count @ 2..) => self.extensions.names.insert(key, count - 1),
            _ => self.extensions.names.remove(&key),
        }
    }

    /// Makes a site's new key the home of its containers, wherever they run. Returns those containers.
    pub(crate) fn rotate_homes(&mut self, old: SiteId, new: SiteId) -> Vec<ContainerId> {
        let homes = self.extensions.containers.iter().filter_map(|(id, of)| Some((*id, of.get::<Home>()?)));
        let homes: Vec<_> = homes.filter(|(_, home)| home.site == old).collect();
        let mut rotated = Vec::new();
        for (id, home) in homes {
            self.unindex_name(&id);
            let attributes = self.container_attributes(&id).clone().with(&Home { site: new, ..home });
            self.extensions.containers.insert(id, attributes);
            self.index_name(&id);
            rotated.push(id);
        }
        rotated
    }

    fn name_key_of(&self, id: &ContainerId) -> Option<Hash> {
        Some(name_key(self.home(id).as_ref(), self.container(id)?.register.name.as_str()))
    }
}

fn name_key(home: Option<&Home>, name: &str) -> Hash {
    scoped_key(home.map(Home::realm), home.and_then(|home| home.tenant.as_ref()), name)
}

fn scoped_key(realm: Option<Realm>, tenant: Option<&TenantName>, name: &str) -> Hash {
    let (kind, realm) = match realm {
        Some(Realm::Operator(operator)) => ("operator", operator.0),
        Some(Realm::Site(site)) if tenant.is_some() => ("site", site.0),
        _ => ("shared", [0; 32]),
    };
    let tenant = tenant.map_or("", |tenant| tenant.as_str());
    Hash::of_parts("godwit/name", &[kind.as_bytes(), &realm, tenant.as_bytes(), name.as_bytes()])
}
