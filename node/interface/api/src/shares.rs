//! Divides the authenticated requests in progress among tenants and users, whatever their addresses.
//!
//! Invariant: a party gets a place in a pool only while it holds fewer than are free: at most half of what the others leave.

use std::sync::Arc;

use axum::http::Method;
use parking_lot::Mutex;

use super::caller::{Caller, UserRole};
use super::error::{ApiProblem, Kind};

/// A bounded resource that a request holds until its response ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Pool {
    name: &'static str,
    pub size: usize,
}

const REQUESTS: Pool = Pool { name: "requests and streams", size: 256 };

/// As many as another site accepts from this one.
const COMMANDS: Pool = Pool { name: "commands, logs and exec sessions", size: 64 };

/// Each builds its own overview.
pub const DASHBOARDS: Pool = Pool { name: "dashboards", size: 64 };

/// Each takes disk space.
pub const UPLOADS: Pool = Pool { name: "uploads", size: 4 };

/// Each is held in memory.
pub(super) const PROOFS: Pool = Pool { name: "checks of proofs", size: 2 };

/// Each is a process.
const PROJECT_RUNS: Pool = Pool { name: "runs of projects", size: 6 };

/// The pool that a route needs besides [`REQUESTS`].
fn pool_of(method: &Method, route: &str) -> Option<Pool> {
    let commands =
        ["/v1/assignments", "/v1/containers", "/v1/deployments", "/v1/vehicles", "/v1/images/", "/v1/volumes"];
    match route {
        "/v1/overview/events" => Some(DASHBOARDS),
        "/v1/images/upload" => Some(UPLOADS),
        "/v1/proofs/check" => Some(PROOFS),
        "/v1/containers" | "/v1/containers/{container}" if method == Method::GET => None,
        _ => commands.iter().any(|prefix| route.starts_with(prefix)).then_some(COMMANDS),
    }
}

/// The places that are taken, each with its party: a tenant, or a user without one.
#[derive(Clone, Default)]
pub(super) struct Shares(Arc<Mutex<Vec<(Pool, String)>>>);

/// A place in a pool, until it is dropped.
pub(super) struct Place(Shares, (Pool, String));

fn party_of(caller: &Caller) -> String {
    match &caller.tenant {
        Some(tenant) => format!("the tenant `{tenant}`"),
        None => format!("the user `{}`", caller.name),
    }
}

impl Shares {
    /// Takes the places for a request. An admin's needs one in [`REQUESTS`] only.
    pub fn take(&self, caller: &Caller, method: &Method, route: &str) -> Result<Vec<Place>, ApiProblem> {
        let party = party_of(caller);
        let special = pool_of(method, route).filter(|_| caller.role != UserRole::Admin);
        special.into_iter().chain([REQUESTS]).map(|pool| self.take_in(pool, &party)).collect()
    }

    pub fn take_project_run(&self, caller: &Caller) -> Result<Place, ApiProblem> {
        self.take_in(PROJECT_RUNS, &party_of(caller))
    }

    fn take_in(&self, pool: Pool, party: &str) -> Result<Place, ApiProblem> {
        let mut taken = self.0.lock();
        let holders = || taken.iter().filter(|(its, _)| *its == pool).map(|(_, holder)| holder);
        let (own, free) = (holders().filter(|holder| *holder == party).count(), pool.size - holders().count());
        if own >= free {
            let error = format!("{party} has {own} {} open, and this site has no room for more of them", pool.name);
            return Err(ApiProblem::new(Kind::TooMany, error).remedy("end some, or try again later"));
        }
        taken.push((pool, party.to_owned()));
        Ok(Place(self.clone(), (pool, party.to_owned())))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let Self(Shares(taken), place) = self;
        let mut taken = taken.lock();
        if let Some(index) = taken.iter().position(|one| one == place) {
            taken.swap_remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::permissions::listed;

    #[test]
    fn all_users_of_a_tenant_get_half_of_what_the_others_leave() {
        let shares = Shares::default();
        for (method, route, half) in [
            (Method::GET, "/v1/events", 128),
            (Method::GET, "/v1/overview/events", 32),
            (Method::GET, "/v1/containers/{container}/logs", 32),
            (Method::POST, "/v1/containers/{container}/exec", 32),
            (Method::POST, "/v1/images/upload", 2),
            (Method::POST, "/v1/proofs/check", 1_usize),
        ] {
            assert!(listed(&method, route).is_some(), "{route}");
            let fill = |tenant: &str| {
                let user = |n| Caller { name: format!("u{n}"), role: UserRole::Deployer, tenant: Some(tenant.into()) };
                (0..1000).map_while(|n| shares.take(&user(n), &method, route).ok()).collect::<Vec<_>>()
            };
            let (first, second) = (fill("acme"), fill("zenith"));
            assert_eq!((first.len(), second.len()), (half, half.div_ceil(2)), "{route}");
        }
    }
}
