//! Finds the container that uses a claim's data, or the site that keeps it.
//!
//! Any member can read a volume's name in the ledger. So a site is asked for it only if the ledger has shown it there.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use godwit_api::operation::{Operation, Target, VolumeScope};
use godwit_api::resolve::{Candidate, one};
use godwit_api::{ApiProblem, Kind};
use godwit_daemon_core::lifecycle::left_volumes::LeftVolumes;
use godwit_kube::claims::ClaimVolume;
use godwit_ledger::state::{State, VolumeOrigin};
use godwit_options::is_claim_volume;
use godwit_protocol::cluster::PodHome;
use godwit_protocol::{ContainerId, SiteId};

use crate::kubernetes::Controller;

/// The time that a site gets to list its volumes.
const LISTING: Duration = Duration::from_secs(5);

/// A container that has a copy of a claim's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CopyUser {
    pub container: ContainerId,
    name: String,
    pub site: SiteId,
    pub is_pod: bool,
}

/// A site's answer to whether it keeps a copy; none if it is silent.
struct SiteAnswer {
    site: SiteId,
    name: String,
    keeps: Option<bool>,
}

impl Controller {
    pub(super) fn claim_scope(&self) -> VolumeScope {
        VolumeScope { tenant: None, scope: State::name_scope(Some(&self.context.home(None))) }
    }

    /// The copies that containers have, by name.
    pub(super) fn copies_in_use(&self, state: &State) -> BTreeMap<String, CopyUser> {
        let used = state.volumes_in_use(self.claim_scope().scope).filter(|(copy, _)| is_claim_volume(copy));
        used.filter_map(|(copy, container)| {
            let (known, is_pod) =
                (state.container(&container)?, state.container_attributes(&container).has::<PodHome>());
            Some((copy, CopyUser { container, name: known.register.name.to_string(), site: known.owner, is_pod }))
        })
        .collect()
    }

    pub(super) fn user_of(&self, volume: &ClaimVolume) -> Option<CopyUser> {
        let state = self.context.ledger.borrow().clone();
        self.copies_in_use(&state).remove(&volume.record().copy?)
    }

    pub(super) fn check_unused(&self, volume: &ClaimVolume) -> Result<(), ApiProblem> {
        let Some(CopyUser { name, site, .. }) = self.user_of(volume) else { return Ok(()) };
        let why = format!("the container {name} at {} still has its data", self.context.name_of(&site));
        Err(ApiProblem::new(Kind::Conflict, why).remedy("wait for its removal, or remove it with `godwit rm`"))
    }

    /// The site that keeps a volume's present copy. Fails with [`Kind::NotFound`] if all that could have it deny that.
    pub(super) async fn locate(&self, volume: &ClaimVolume) -> Result<SiteId, ApiProblem> {
        let (record, of, context) = (volume.record(), self.claim_scope(), &self.context);
        let Some(copy) = record.copy.filter(|copy| is_claim_volume(copy) && volume.has_copy(copy)) else {
            let why = format!("the annotation godwit.io/volume of {} names no copy of its data", volume.name());
            return Err(ApiProblem::new(Kind::Invalid, why).remedy("set it to the name in `godwit volume list`"));
        };
        let state = context.ledger.borrow().clone();
        let mut entries = state.volumes_kept_in(&state.volume_scopes(Some(&context.home(None))), Some(&copy));
        let is_own = |site: &SiteId| context.shares_operator_with(&state, site);
        entries
            .retain(|it| it.is_live() && (matches!(it.origin, VolumeOrigin::Container(..)) || is_own(&it.entry.site)));
        if let Some(lost) = entries.iter().find(|it| state.is_volume_lost(it)) {
            return Err(missing(
                &format!("its data, {copy}, was lost with {}", context.name_of(&lost.entry.site)),
                volume.name(),
            ));
        }
        if !entries.is_empty() {
            let answer = |site: SiteId| {
                let keeps = (site == context.me || context.net.is_reachable(&site)).then_some(true);
                SiteAnswer { site, name: context.name_of(&site), keeps }
            };
            return sole_site(&Vec::from_iter(entries.iter().map(|it| answer(it.entry.site))), &copy, volume.name());
        }
        // The site of the data may have yet to declare it.
        let members: Vec<_> = state.members().map(|it| Candidate { id: it.site, name: it.name.to_string() }).collect();
        let recorded = one("site", &record.site, &members)
            .map_err(|_| missing(&format!("the site that had its data, {copy}, has left the mesh"), volume.name()))?;
        let was_left = |site| LeftVolumes::at(&context.config.data_dir, of.scope, site).names().contains(&copy);
        let mut questions = Vec::new();
        for Candidate { id: site, name } in members {
            if [recorded, context.me].contains(&site) || was_left(site) {
                let (list, copy) = (Operation::Volumes(of.clone()), &copy);
                questions.push(async move {
                    let kept = self.site.command::<Vec<String>>(LISTING, Target::Site(site), list).await;
                    SiteAnswer { site, name, keeps: kept.ok().map(|kept| kept.contains(copy)) }
                });
            }
        }
        sole_site(&join_all(questions).await, &copy, volume.name())
    }
}

fn missing(why: &str, volume: &str) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, why).remedy(format!(
        "if `godwit volume list` shows it at a site, run `kubectl annotate --overwrite pv {volume} godwit.io/site=SITE`; \
         if it is lost, delete the claim"
    ))
}

fn sole_site(answers: &[SiteAnswer], copy: &str, volume: &str) -> Result<SiteId, ApiProblem> {
    if let Some(SiteAnswer { name, .. }) = answers.iter().find(|answer| answer.keeps.is_none()) {
        return Err(ApiProblem::new(Kind::Unavailable, format!("its data was left at {name}, which does not answer"))
            .remedy("bring that site back"));
    }
    let mut having = answers.iter().filter(|answer| answer.keeps == Some(true));
    match (having.next(), having.next()) {
        (Some(only), None) => Ok(only.site),
        (Some(first), Some(second)) => {
            Err(ApiProblem::new(Kind::Conflict, format!("both {} and {} keep its data", first.name, second.name))
                .remedy(format!("delete the outdated copy with `godwit volume rm {copy} --site SITE`")))
        }
        (None, _) => Err(missing(&format!("its last site has not released its data, {copy}, or has lost it"), volume)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_used_only_if_no_other_site_can_have_one() {
        let choose = |keeps: [Option<bool>; 2]| {
            let answer =
                |n: u8| SiteAnswer { site: SiteId([n; 32]), name: n.to_string(), keeps: keeps[usize::from(n)] };
            sole_site(&[0, 1].map(answer), "copy", "pv").map_err(|problem| problem.kind)
        };
        assert_eq!(choose([Some(false), Some(true)]), Ok(SiteId([1; 32])));
        assert_eq!(choose([Some(true), None]), Err(Kind::Unavailable));
        assert_eq!(choose([Some(true), Some(true)]), Err(Kind::Conflict));
        assert_eq!(choose([Some(false), Some(false)]), Err(Kind::NotFound));
    }
}
