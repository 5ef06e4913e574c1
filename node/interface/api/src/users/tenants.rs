//! Tenants, and the quotas that their deployments must stay within.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Users;
use super::accounts::Account;
use super::invitations::Invitation;
use super::store::{Batch, Row, Store};
use crate::error::{ApiProblem, Kind};
use crate::view::{AddTenant, ContainerView, FleetView, Quota, QuotaUse, TenantView};

const TENANTS_MAX: usize = 1_024;

/// The leftovers that a refusal names.
const LISTED_MAX: usize = 10;

/// A tenant, stored under its name.
#[derive(Serialize, Deserialize)]
pub(super) struct Tenant {
    quota: Quota,
}

impl Row for Tenant {
    const TABLE: &'static str = "tenant";
}

/// Marks the name of a tenant that this site has removed.
#[derive(Serialize, Deserialize)]
struct RemovedTenant {}

impl Row for RemovedTenant {
    const TABLE: &'static str = "removed-tenant";
}

/// The data under a tenant's name, each item as a phrase.
#[derive(Default)]
pub struct Leftovers {
    pub has_containers: bool,
    pub found: Vec<String>,
    /// The places that could not be listed.
    pub unknown: Vec<String>,
}

impl Leftovers {
    /// Checks that a new tenant gets nothing of a removed one. A tenant with containers cannot be removed, so unless this
    /// site remembers a removal, it is another site's tenant that is added here too.
    fn check(&self, name: &str, was_removed: bool) -> Result<(), ApiProblem> {
        let some = |all: &[String]| match all.split_at_checked(LISTED_MAX) {
            Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
            _ => all.join(", "),
        };
        let (error, remedy) = if !self.found.is_empty() && (was_removed || !self.has_containers) {
            (format!("an earlier tenant `{name}`, or one at another site, has {}", some(&self.found)), "delete these")
        } else if was_removed && !self.unknown.is_empty() {
            let unknown = some(&self.unknown);
            (format!("the removed tenant `{name}` may have left data: {unknown} cannot be listed"), "try again later")
        } else {
            return Ok(());
        };
        Err(ApiProblem::new(Kind::Conflict, error).remedy(format!(
            "choose another name, or {remedy}; for the same tenant, run `godwit tenant add {name} --adopt`"
        )))
    }
}

/// The deployments in progress, which the ledger does not show yet.
#[derive(Default)]
pub(super) struct Deploying {
    next: u64,
    all: BTreeMap<u64, (String, QuotaUse)>,
}

/// A deployment's claim on its tenant's quota, until it is dropped.
pub struct Claim {
    users: Users,
    number: u64,
    tenant: String,
    quota: Quota,
    /// This deployment with those that began before it.
    claimed: QuotaUse,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.users.0.deploying.lock().all.remove(&self.number);
    }
}

impl Claim {
    /// Checks the quota, given the containers and fleets as listed after the claim was made. A slot that has yet to get its
    /// fleet's revision counts as if it had.
    pub fn check(&self, containers: &[ContainerView], fleets: &[FleetView]) -> Result<(), ApiProblem> {
        let own = fleets.iter().filter(|fleet| !fleet.foreign && fleet.tenant.as_ref() == Some(&self.tenant));
        let coming = own.map(|fleet| {
            let members: Vec<_> =
                containers.iter().filter(|one| one.fleet.as_ref() == Some(&fleet.name)).cloned().collect();
            combined(fleet.quota_use(), used(&self.tenant, &members), u64::saturating_sub)
        });
        let (quota, total) = (self.quota, coming.fold(plus(used(&self.tenant, containers), self.claimed), plus));
        let limits = [
            (total.cpu_m, quota.cpu_m, "thousandths of a core"),
            (total.memory_bytes, quota.memory_bytes, "bytes of memory"),
            (total.gpu, quota.gpu, "GPUs"),
            (total.containers, quota.containers, "containers"),
        ];
        let passed =
            limits.into_iter().find_map(|(total, most, unit)| Some((total, most.filter(|most| total > *most)?, unit)));
        let Some((total, most, unit)) = passed else { return Ok(()) };
        let error = format!("the tenant `{}` would have {total} {unit}, and its quota is {most}", self.tenant);
        Err(ApiProblem::new(Kind::Conflict, error)
            .remedy("remove a container, ask for less, or have an admin raise the quota: `godwit tenant set`"))
    }
}

fn plus(one: QuotaUse, other: QuotaUse) -> QuotaUse {
    combined(one, other, u64::saturating_add)
}

fn combined(one: QuotaUse, other: QuotaUse, by: fn(u64, u64) -> u64) -> QuotaUse {
    QuotaUse {
        cpu_m: by(one.cpu_m, other.cpu_m),
        memory_bytes: by(one.memory_bytes, other.memory_bytes),
        gpu: by(one.gpu, other.gpu),
        containers: by(one.containers, other.containers),
    }
}

impl FleetView {
    /// The share of a quota that all of its slots take.
    pub fn quota_use(&self) -> QuotaUse {
        let all = |each: u64| each.saturating_mul(self.slots.len() as u64);
        QuotaUse {
            cpu_m: all(self.cpu_m.0.into()),
            memory_bytes: all(self.memory_bytes.0),
            gpu: all(self.gpu.into()),
            containers: all(1),
        }
    }
}

fn used(tenant: &str, containers: &[ContainerView]) -> QuotaUse {
    let own = containers.iter().filter(|one| !one.foreign && one.tenant.as_deref() == Some(tenant));
    own.map(|one| QuotaUse {
        cpu_m: one.cpu_m.max(one.fallback_limits.unwrap_or_default().cpu_m).0.into(),
        memory_bytes: one.memory_bytes.max(one.fallback_limits.unwrap_or_default().memory_bytes).0,
        gpu: one.gpu.into(),
        containers: 1,
    })
    .fold(QuotaUse::default(), plus)
}

pub(super) fn tenant(store: &Store, name: &str) -> Result<Tenant, ApiProblem> {
    store.get(name)?.ok_or_else(|| {
        ApiProblem::new(Kind::NotFound, format!("this site has no tenant `{name}`"))
            .remedy("`godwit tenant list` lists them, and `godwit tenant add` adds one")
    })
}

impl Users {
    pub(crate) fn tenants(&self, containers: &[ContainerView]) -> Result<Vec<TenantView>, ApiProblem> {
        let users = self.users()?;
        let view = |(name, Tenant { quota }): (String, Tenant)| TenantView {
            quota,
            used: used(&name, containers),
            users: users.iter().filter(|user| user.tenant.as_ref() == Some(&name)).count(),
            name,
        };
        Ok(self.0.store.all()?.into_iter().map(view).collect())
    }

    pub(crate) fn check_tenant(&self, name: &str) -> Result<(), ApiProblem> {
        tenant(&self.0.store, name).map(drop)
    }

    pub(crate) async fn add_tenant(
        &self,
        AddTenant { name, quota }: AddTenant,
        leftovers: Leftovers,
    ) -> Result<(), ApiProblem> {
        // The name is part of image references.
        let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        if !is_plain || !(1..=63).contains(&name.len()) || name.starts_with('-') || name.ends_with('-') {
            return Err(ApiProblem::new(Kind::Invalid, "the tenant's name is not valid")
                .remedy("use up to 63 lower-case letters and digits, with hyphens between them"));
        }
        self.change(move |store| {
            let all = store.all::<Tenant>()?;
            if all.iter().any(|(taken, _)| *taken == name) {
                return Err(ApiProblem::new(Kind::Conflict, format!("the tenant `{name}` exists"))
                    .remedy("`godwit tenant set` changes its quota"));
            }
            if all.len() >= TENANTS_MAX {
                return Err(ApiProblem::new(Kind::Conflict, format!("this site has {TENANTS_MAX} tenants")));
            }
            leftovers.check(&name, store.get::<RemovedTenant>(&name)?.is_some())?;
            store.write(Batch::default().delete::<RemovedTenant>(&name).put(&name, &Tenant { quota }))
        })
        .await
    }

    pub(crate) async fn set_quota(&self, name: String, quota: Quota) -> Result<(), ApiProblem> {
        self.change(move |store| {
            tenant(store, &name).and_then(|_| store.write(Batch::default().put(&name, &Tenant { quota })))
        })
        .await
    }

    pub(crate) async fn remove_tenant(&self, name: String, containers: &[ContainerView]) -> Result<(), ApiProblem> {
        let containers = used(&name, containers).containers;
        self.change(move |store| {
            tenant(store, &name)?;
            let users =
                store.all::<Account>()?.iter().filter(|(_, one)| one.rights.tenant.as_ref() == Some(&name)).count();
            if users > 0 || containers > 0 {
                let error = format!("the tenant `{name}` has {users} users and {containers} containers");
                return Err(ApiProblem::new(Kind::Conflict, error).remedy("remove them first"));
            }
            let batch =
                store.deleting(Batch::default(), |_, link: &Invitation| link.rights.tenant.as_ref() == Some(&name))?;
            store.write(batch.delete::<Tenant>(&name).put(&name, &RemovedTenant {}))
        })
        .await
    }

    /// Counts a deployment against a tenant's quota.
    pub fn claim(&self, name: &str, wanted: QuotaUse) -> Result<Claim, ApiProblem> {
        let Tenant { quota } = tenant(&self.0.store, name)?;
        let mut deploying = self.0.deploying.lock();
        deploying.next += 1;
        let number = deploying.next;
        deploying.all.insert(number, (name.to_owned(), wanted));
        let own = deploying.all.values().filter(|(tenant, _)| tenant == name);
        let claimed = own.map(|(_, claimed)| *claimed).fold(QuotaUse::default(), plus);
        Ok(Claim { users: self.clone(), number, tenant: name.to_owned(), quota, claimed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_refused_if_it_may_have_a_removed_tenants_data() {
        // The results are for a site that has not removed the tenant, and for one that has.
        for (has_containers, found, unknown, expected) in [
            (false, 0, 0, [true, true]),
            (false, 0, 1, [true, false]),
            (false, 11, 0, [false, false]),
            (true, 1, 0, [true, false]),
        ] {
            let [found, unknown] = [found, unknown].map(|count| vec![String::new(); count]);
            let leftovers = Leftovers { has_containers, found, unknown };
            assert_eq!([false, true].map(|was_removed| leftovers.check("acme", was_removed).is_ok()), expected);
        }
    }
}
