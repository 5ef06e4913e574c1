//! Chooses the node of its home cluster at which a new Pod starts: the one with its claim's data, or else one with the fewest
//! replicas of its owner. All nodes compute the same choice, and any takes a Pod that the chosen one leaves waiting.

use std::time::Duration;

use godwit_kube::{MobilePod, PodTemplate};
use godwit_protocol::Hash;

use super::Controller;
use super::deploy::{constraints, selects};
use crate::api::view::SiteView;

/// The time for which a new Pod is left to the chosen node.
const RESERVED: Duration = Duration::from_secs(15);

impl Controller {
    pub(super) async fn prefers_another_node(&self, object: &MobilePod, all: &[MobilePod], sites: &[SiteView]) -> bool {
        let nodes = self.able_nodes(object, sites);
        if nodes.len() < 2 || object.age() > RESERVED {
            return false;
        }
        let site = self.site_of_data(object).await;
        let with_data = nodes.iter().find(|(_, its)| Some(its) == site.as_ref()).map(|(node, _)| *node);
        let names: Vec<&str> = nodes.iter().map(|(node, _)| *node).collect();
        with_data.or_else(|| self.apart_from_replicas(object, all, &names)).is_some_and(|it| it != self.cluster.node())
    }

    /// The nodes of this cluster that could start a Pod, each with its site's id.
    fn able_nodes<'a>(&self, object: &MobilePod, sites: &'a [SiteView]) -> Vec<(&'a str, String)> {
        let Ok(wanted) = constraints(object) else { return Vec::new() };
        let able =
            sites.iter().filter(|it| it.capacity.as_ref().is_some_and(|has| has.accepting) && selects(&wanted, it));
        able.filter_map(|site| {
            let node =
                site.announced.as_ref().filter(|it| it.cluster.as_deref() == Some(self.name.cluster.as_str()))?;
            Some((node.node.as_deref()?, site.site.to_string()))
        })
        .collect()
    }

    /// The site at which the data of a Pod's first claim was last seen.
    async fn site_of_data(&self, object: &MobilePod) -> Option<String> {
        let template = PodTemplate::parse(&object.spec.template.to_string()).ok()?;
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
