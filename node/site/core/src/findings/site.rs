//! The findings about this site's containers and the validators.

use std::collections::BTreeMap;

use godwit_api::view::{Problem, ValidatorsView};
use godwit_containers::State;
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::version::{NEWEST_RULES, SiteStatus};
use godwit_protocol::{ContainerId, Millis, SiteId};

use crate::advice;
use crate::gossip::Abstains;
use crate::snapshot::Snapshot;
use crate::states::StateTable;

/// For how long health reports a container that has exited right after arriving.
const EARLY_EXIT_SHOWN: Millis = Millis(3_600_000);

impl Snapshot {
    /// Reports the containers that run here by an early handoff whose `Receipt` is not committed.
    pub fn uncommitted_arrivals(&self, states: &BTreeMap<ContainerId, State>) -> impl Iterator<Item = Problem> {
        let arrived = self.state.offers().filter(|(offer, auction)| {
            auction.receiver().is_none()
                && self.state.taker(offer) == Some(self.me)
                && states.get(&auction.body.container) == Some(&State::Running)
        });
        arrived.map(|(_, auction)| Problem {
            problem: format!(
                "{} runs here, but the ledger still has it at {}, so it takes no commands",
                self.history.container(&auction.body.container),
                self.history.site(&auction.source)
            ),
            remedy: Some(
                "bring the validators back, and its move ends by itself. A reclaim would end this copy".to_owned(),
            ),
        })
    }

    /// Returns problems for containers that exited right after a handoff, and notes for those that run again.
    pub fn judge_containers(
        &self,
        table: &StateTable,
        states: &BTreeMap<ContainerId, State>,
    ) -> (Vec<Problem>, Vec<Problem>) {
        let (mut problems, mut notes) = (Vec::new(), Vec::new());
        let is_here = |id: &ContainerId| self.state.container(id).is_some_and(|known| known.owner == self.me);
        for exit in table
            .early_exits(&self.me)
            .iter()
            .filter(|exit| is_here(&exit.container) && now().since(exit.at) < EARLY_EXIT_SHOWN)
        {
            let name = self.history.container(&exit.container);
            let remedy = format!(
                "the move may have caused that: see `godwit logs {name}` and `godwit timeline {}`",
                exit.offer.short()
            );
            let list = if matches!(states.get(&exit.container), Some(State::Ended { .. })) {
                &mut problems
            } else {
                &mut notes
            };
            list.push(Problem { problem: format!("{name} {exit}"), remedy: Some(remedy) });
        }
        (problems, notes)
    }

    /// Whether this site owns a container that is neither offered nor frozen.
    pub fn is_at_rest(&self, id: &ContainerId) -> bool {
        self.state.container(id).is_some_and(|known| known.owner == self.me && known.open.is_none())
            && !self.frozen.contains(id)
    }

    /// Whether a validator withholds its votes. A site of 0.4.0 does not announce that.
    fn is_abstaining(&self, site: &SiteId) -> bool {
        if *site == self.me {
            return self.abstains || self.standing.pledged.is_some();
        }
        let peer = self.observed.sites.get(site).filter(|peer| peer.announces);
        peer.and_then(|peer| peer.attributes.as_deref()).is_some_and(Attributes::has::<Abstains>)
    }

    pub fn abstention_notes(&self) -> impl Iterator<Item = Problem> {
        let others = self.state.validators().iter().filter(|site| **site != self.me && self.is_abstaining(site));
        others.map(|site| Problem {
            problem: format!("{} is up, but does not vote, so it counts as down", self.history.site(site)),
            remedy: Some("`godwit health` there says why".to_owned()),
        })
    }

    pub fn validators(&self, is_connected: impl Fn(&SiteId) -> bool) -> ValidatorsView {
        let all = self.state.validators();
        let down = all.iter().filter(|site| self.is_abstaining(site) || (**site != self.me && !is_connected(site)));
        let down: Vec<String> = down.map(|site| self.history.site(site)).collect();
        let (total, up, needed) = (all.len(), all.len() - down.len(), self.state.quorum().needed());
        let is_candidate =
            |site: &SiteId| advice::is_promotable(&self.state, site) && (*site == self.me || is_connected(site));
        let sites = total + self.state.members().filter(|member| is_candidate(&member.site)).count();
        let margin = up.cast_signed() as i64 - needed.cast_signed() as i64;
        ValidatorsView {
            total,
            up,
            needed,
            margin,
            down,
            should_promote: total == needed && sites >= advice::ENOUGH_VALIDATORS,
        }
    }

    /// Reports a problem if a validator follows a newer rules version than this release supports.
    pub fn too_old(&self) -> Option<Problem> {
        let peers = self.state.validators().iter().filter_map(|site| self.observed.sites.get(site));
        let statuses =
            peers.filter(|peer| peer.announces).filter_map(|peer| peer.attributes.as_ref()?.get::<SiteStatus>());
        let rules = statuses.map(|status| status.rules).max()?;
        (rules > NEWEST_RULES).then(|| Problem {
            problem: format!("a validator follows rules {rules}, and this godwit supports rules up to {NEWEST_RULES}"),
            remedy: Some("upgrade godwit on this site; its data is kept, and it catches up by itself".to_owned()),
        })
    }
}
