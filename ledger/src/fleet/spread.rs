//! Keeps a fleet's replicas apart when they move, and finds a fleet whose replicas are all at one site.

use std::cmp::Reverse;

use godwit_protocol::auction::award::Award;
use godwit_protocol::fleet::Rule;
use godwit_protocol::policy::spread::penalty;
use godwit_protocol::record::fleet::Stage;
use godwit_protocol::record::offer::Offer;
use godwit_protocol::{ContainerId, SiteId};

use super::Fleet;
use crate::state::State;

impl Fleet {
    /// Each replica with its site. A moving one counts at its winner, so that the parallel moves of a drain spread out.
    fn replica_sites(&self, state: &State) -> impl Iterator<Item = (ContainerId, SiteId)> {
        let has_replicas = matches!(self.terms.rule, Rule::Replicas(_));
        self.members.iter().filter(move |(_, its)| has_replicas && its.stage != Stage::Leaving).filter_map(|(id, _)| {
            let known = state.container(id)?;
            Some((*id, known.open.and_then(|offer| state.offer(&offer)?.winner()).unwrap_or(known.owner)))
        })
    }

    /// Lowers the scores of the bidders that have other replicas, and ranks all again. Rules 5.
    pub(crate) fn spread(&self, state: &State, offer: &Offer, award: &mut Award) {
        let sites: Vec<SiteId> = self.replica_sites(state).map(|(_, site)| site).collect();
        for ranked in &mut award.ranking {
            ranked.score -= penalty(offer, &ranked.site, sites.iter().filter(|site| **site == ranked.site).count());
        }
        award.ranking.sort_by_key(|ranked| Reverse(ranked.score));
    }

    /// Whether a member may return to a site now: no other replica moves or is updated, and not all would end at that site.
    pub(crate) fn lets_return(&self, state: &State, member: &ContainerId, site: &SiteId) -> bool {
        let others: Vec<_> = self.replica_sites(state).filter(|(id, _)| id != member).collect();
        let is_moving = |id: &ContainerId| state.container(id).is_some_and(|known| known.open.is_some());
        // Two replicas that have swapped their sites must share one for a moment.
        let owner = state.container(member).map(|known| known.owner);
        others.is_empty()
            || self.turns.is_empty()
                && !self.is_crowded(state, site)
                && !others.iter().any(|(id, _)| is_moving(id))
                && others.iter().any(|(id, its)| its != site || state.first_site(id) == owner)
    }

    /// The site that has all of several replicas.
    #[must_use]
    pub fn sole_site(&self, state: &State) -> Option<SiteId> {
        let sites: Vec<SiteId> = self.replica_sites(state).map(|(_, site)| site).collect();
        let has_several = self.is_active() && matches!(self.terms.rule, Rule::Replicas(2..));
        sites.get(1).copied().filter(|one| has_several && sites.iter().all(|site| site == one))
    }
}
