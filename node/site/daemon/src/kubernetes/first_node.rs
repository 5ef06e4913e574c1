//! Chooses the node of its home cluster at which a new Pod starts. Of those that it tolerates and that have room for it, that is the
//! one with its claim's data, or else one with the fewest replicas of its owner. All nodes compute the same choice, and any with room
//! takes a Pod that the chosen one leaves waiting.

use std::time::Duration;

use godwit_api::view::{CapacityView, ShareView, SiteView};
use godwit_kube::{MobilePod, Resources};
use godwit_protocol::Hash;

use super::Controller;
use super::deploy::{constraints, selects, template};

/// The time for which a new Pod is left to the chosen node.
const RESERVED: Duration = Duration::from_secs(15);

/// A node of this cluster that accepts containers.
struct CandidateNode<'a> {
    name: &'a str,
    site: &'a SiteView,
    capacity: &'a CapacityView,
    /// Whether it has a `PreferNoSchedule` taint that the Pod does not tolerate.
    is_avoided: bool,
}

impl Controller {
    pub(super) async fn prefers_another_node(&self, object: &MobilePod, all: &[MobilePod], sites: &[SiteView]) -> bool {
        let nodes = self.candidates(object, sites).await;
        if nodes.len() < 2 || object.age() > RESERVED {
            return are_only_others(&nodes);
        }
        let site = self.site_of_data(object).await;
        let with_data = nodes.iter().find(|node| Some(node.site.site.to_string()) == site).map(|node| node.name);
        let has_choice = nodes.iter().any(|node| !node.is_avoided);
        let names: Vec<&str> = nodes.iter().filter(|it| !(has_choice && it.is_avoided)).map(|it| it.name).collect();
        let chosen = with_data.or_else(|| self.apart_from_replicas(object, all, &names));
        chosen.map_or(!names.contains(&self.cluster.node()), |it| it != self.cluster.node())
    }

    pub(super) async fn fits_only_other_nodes(&self, object: &MobilePod, sites: &[SiteView]) -> bool {
        are_only_others(&self.candidates(object, sites).await)
    }

    /// The nodes that a Pod selects and tolerates, and that have room for it. If none has, the full ones: a kubelet then says why.
    async fn candidates<'a>(&self, object: &MobilePod, sites: &'a [SiteView]) -> Vec<CandidateNode<'a>> {
        let (Ok(wanted), Ok(pod)) = (constraints(object), template(object)) else {
            return Vec::new();
        };
        let (architectures, requests, mut nodes) = (&pod.placement().architectures, pod.requests(), Vec::new());
        let scheduling = self.cluster.scheduling_of(object).await.unwrap_or_default();
        for node in sites
            .iter()
            .filter(|site| selects(&wanted, site))
            .filter_map(|site| self.candidate(site))
            .collect::<Vec<_>>()
        {
            let taints = self.cluster.taints_of(node.name).await.unwrap_or_default();
            if taints.refusal(&scheduling).is_some() {
                continue;
            }
            if architectures.is_empty()
                || self.cluster.architecture_of(node.name).await.is_ok_and(|its| architectures.contains(&its))
            {
                nodes.push(CandidateNode { is_avoided: !taints.suit(&scheduling), ..node });
            }
        }
        if nodes.iter().any(|node| has_room(node.capacity, requests)) {
            nodes.retain(|node| has_room(node.capacity, requests));
        }
        nodes
    }

    fn candidate<'a>(&self, site: &'a SiteView) -> Option<CandidateNode<'a>> {
        let node = site.announced.as_ref().filter(|it| it.cluster.as_deref() == Some(self.name.cluster.as_str()))?;
        Some(CandidateNode {
            name: node.node.as_deref()?,
            site,
            capacity: site.capacity.as_ref().filter(|it| it.accepting)?,
            is_avoided: false,
        })
    }

    /// The site at which the data of a Pod's first claim was last seen.
    async fn site_of_data(&self, object: &MobilePod) -> Option<String> {
        let template = template(object).ok()?;
        let claim = *template.claims().first()?;
        Some(self.cluster.volume_of_claim(object.namespace(), claim).await.ok()?.record().site)
    }

    fn apart_from_replicas<'a>(&self, object: &MobilePod, all: &[MobilePod], nodes: &[&'a str]) -> Option<&'a str> {
        let owner = object.controller()?;
        let replicas = || all.iter().filter(|other| other.controller() == Some(owner) && !other.is_deleted());
        let at_home = replicas()
            .filter(|other| other.status.cluster.as_deref().is_none_or(|its| its == self.name.cluster.as_str()));
        let taken = at_home.filter_map(|other| other.status.node.as_deref().or(other.status.keeper.as_deref()));
        let ahead = replicas().filter(|other| other.status.keeper.is_none() && other.name() < object.name()).count();
        emptiest(owner, nodes, &taken.collect::<Vec<_>>(), ahead)
    }
}

fn are_only_others(nodes: &[CandidateNode<'_>]) -> bool {
    !nodes.is_empty() && !nodes.iter().any(|node| node.site.local)
}

/// As in a drain, only reserved CPU time must be free.
fn has_room(has: &CapacityView, requests: Resources) -> bool {
    let unreserved = |share: &ShareView| share.total.saturating_sub(share.reserved);
    let free = |share: &ShareView| unreserved(share).saturating_sub(share.used);
    requests.cpu_m <= unreserved(&has.cpu_m)
        && requests.memory_bytes <= free(&has.memory_bytes)
        && requests.gpus <= free(&has.gpu)
}

/// The node with the fewest replicas, after `ahead` others have each gone to such a node. Each owner breaks ties in its own order.
fn emptiest<'a>(owner: &str, nodes: &[&'a str], taken: &[&str], ahead: usize) -> Option<&'a str> {
    let ranked = nodes.iter().map(|node| {
        let rank = Hash::of_parts("godwit/spread", &[owner.as_bytes(), node.as_bytes()]);
        (taken.iter().filter(|other| *other == node).count(), rank, *node)
    });
    let mut ranked: Vec<_> = ranked.collect();
    for _ in 0..ahead {
        ranked.iter_mut().min()?.0 += 1;
    }
    ranked.into_iter().min().map(|(.., node)| node)
}

#[cfg(test)]
mod tests {
    use super::emptiest;

    #[test]
    fn replicas_that_appear_at_once_fill_the_emptiest_nodes_first() {
        let mut chosen = [0, 1, 2, 3].map(|ahead| emptiest("web", &["a", "b", "c"], &["b", "b"], ahead).unwrap());
        assert_ne!(chosen[0], chosen[1]);
        chosen.sort_unstable();
        assert_eq!(chosen, ["a", "a", "c", "c"]);
    }
}
