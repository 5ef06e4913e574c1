//! Finds containers, offers, records and sites by name or id.
//!
//! Invariant: a tenant's user finds only the tenant's containers, with their offers and records. All others are `not-found`.

use std::collections::BTreeSet;

use godwit_protocol::{ContainerId, OfferId, RecordId, SiteId};

use super::Api;
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::request::Notice;
use crate::resolve::{Candidate, SHORT_ID_LEN, one};
use crate::view::{ContainerView, OfferView, RecordQuery};

/// A whole id, unless the caller's tenant must be checked first.
fn unchecked<I: std::str::FromStr>(name: &str) -> Option<I> {
    name.parse().ok().filter(|_| Caller::current().tenant.is_none())
}

impl Api {
    /// The containers that the caller may see.
    pub(super) async fn containers(&self) -> Result<Vec<ContainerView>, ApiProblem> {
        self.containers_of(&Caller::current()).await
    }

    async fn containers_of(&self, caller: &Caller) -> Result<Vec<ContainerView>, ApiProblem> {
        let mut containers = self.site.reads.containers().await?;
        containers.retain(|container| caller.sees(container));
        Ok(containers)
    }

    pub(super) async fn container(&self, name: &str) -> Result<ContainerId, ApiProblem> {
        match unchecked(name) {
            Some(id) => Ok(id),
            None => container_named(name, &self.containers().await?).map(|view| view.container),
        }
    }

    /// The recent offers that a caller may see.
    pub(super) async fn offers(&self, caller: &Caller) -> Result<Vec<OfferView>, ApiProblem> {
        let mut offers = self.site.reads.offers().await?;
        if caller.tenant.is_some() {
            let own: BTreeSet<_> = self.containers_of(caller).await?.iter().map(|one| one.container).collect();
            offers.retain(|offer| own.contains(&offer.container));
        }
        Ok(offers)
    }

    pub(super) async fn offer(&self, name: &str) -> Result<OfferId, ApiProblem> {
        if let Some(id) = unchecked(name) {
            return Ok(id);
        }
        let offers = self.offers(&Caller::current()).await?;
        let candidates: Vec<_> = offers.iter().map(|one| Candidate { id: one.offer, name: String::new() }).collect();
        one("offer", name, &candidates)
    }

    pub(super) async fn record(&self, name: &str) -> Result<RecordId, ApiProblem> {
        if let Some(id) = unchecked(name) {
            return Ok(id);
        }
        let caller = Caller::current();
        let found = if caller.tenant.is_some() {
            let filter = RecordQuery { id: Some(name.to_owned()), ..RecordQuery::default() };
            let page = self.site.reads.search(caller, filter).await?;
            page.records.into_iter().map(|found| found.record.record).collect()
        } else {
            self.site.reads.find_records(name.to_owned()).await?
        };
        one("record", name, &found.into_iter().map(|id| Candidate { id, name: String::new() }).collect::<Vec<_>>())
    }

    pub(super) async fn site_named(&self, name: &str) -> Result<SiteId, ApiProblem> {
        let sites = self.site.reads.sites().await?;
        let candidates: Vec<_> =
            sites.iter().map(|site| Candidate { id: site.site, name: site.name.clone() }).collect();
        one("site", name, &candidates)
    }
}

/// Decides which notices a caller gets. A tenant's user gets those of the tenant's containers and handoffs.
pub(super) struct NoticeFilter {
    pub api: Api,
    pub caller: Caller,
    /// Whether the caller has asked for endings. A client that has not may fail on that kind.
    pub endings: bool,
    /// The last offer that was looked up, and whether it is the tenant's. The notices of a handoff come in bursts.
    pub last: Option<(OfferId, bool)>,
}

impl NoticeFilter {
    pub async fn passes(&mut self, notice: &Notice) -> bool {
        let offer = match notice {
            Notice::Ended { .. } if !self.endings => return false,
            _ if self.caller.tenant.is_none() => return true,
            Notice::Ended { container, .. } => {
                return self.api.site.reads.shows(self.caller.clone(), *container).await == Ok(true);
            }
            Notice::Missed { .. } => return true,
            Notice::Committed { event, .. } => event.offer(),
            Notice::Step { offer, .. } => Some(*offer),
            Notice::Progress { subject, .. } => subject.parse().ok(),
            Notice::Alert { .. } => None,
        };
        let Some(offer) = offer else { return false };
        if self.last.is_none_or(|(last, _)| last != offer) {
            let offers = self.api.offers(&self.caller).await.unwrap_or_default();
            self.last = Some((offer, offers.iter().any(|own| own.offer == offer)));
        }
        self.last == Some((offer, true))
    }
}

/// Resolves a container, preferring those of this site's default tenant, of its operator, and that run here: other tenants and
/// sites can give theirs any name. An id prefix shorter than the displayed one gets no such preference, since it may be the
/// name of a container that has left.
pub(super) fn container_named(name: &str, containers: &[ContainerView]) -> Result<ContainerView, ApiProblem> {
    let id = name.parse().or_else(|_| id_named(name, containers))?;
    containers.iter().find(|container| container.container == id).cloned().ok_or_else(|| {
        ApiProblem::new(Kind::NotFound, format!("container {id} is not in the mesh"))
            .remedy("`godwit ps` lists the containers")
    })
}

fn id_named(name: &str, containers: &[ContainerView]) -> Result<ContainerId, ApiProblem> {
    let candidate = |c: &ContainerView| Candidate { id: c.container, name: c.name.clone() };
    let preferences: [fn(&ContainerView) -> bool; 4] = [
        |c| !c.foreign && c.tenant.is_none() && c.local,
        |c| !c.foreign && c.tenant.is_none(),
        |c| !c.foreign,
        |c| c.local,
    ];
    for is_preferred in preferences {
        let is_meant = |c: &&ContainerView| is_preferred(c) && (c.name == name || name.len() >= SHORT_ID_LEN);
        match one("container", name, &containers.iter().filter(is_meant).map(candidate).collect::<Vec<_>>()) {
            Err(problem) if problem.kind == Kind::NotFound => {}
            found => return found,
        }
    }
    one("container", name, &containers.iter().map(candidate).collect::<Vec<_>>())
}
