//! The ranking of bids between the nodes of Kubernetes clusters.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::cluster::ClusterNode;
use godwit_protocol::policy::score::{Bidder, MAX_POINTS, OfferContext, Part, Term, total, with_precedence};
use godwit_protocol::record::bid::Bid;
use godwit_protocol::record::offer::{Offer, OfferReason};
use godwit_protocol::{Millis, OfferId, PerMille, Time};

use crate::testing::{Mesh, offer, site};

#[test]
fn the_sources_cluster_outweighs_merit_unless_the_container_follows_a_client() {
    let of = |cluster: &str| {
        Attributes::default().with(&ClusterNode { cluster: Text::clipped(cluster), node: Text::default() })
    };
    let winner = |why: OfferReason| {
        let (body, source) = (Offer { why, ..offer(1, 1, &[]) }, of("a"));
        let context = OfferContext { source: site(0), body: &body, attributes: &source, container: Attributes::NONE };
        let bid = Bid {
            offer: OfferId([0; 32]),
            same_network: true,
            load: PerMille(0),
            downtime_ms: Millis(0),
            total_ms: Millis(0),
        };
        let score = |(n, cluster, merit): &(u8, &str, i64)| {
            let merit = vec![Term::linear(Part::Load, *merit, MAX_POINTS); 16];
            total(&with_precedence(&context, &Bidder::new(site(*n), bid, &of(cluster), PerMille(0)), merit))
        };
        [(1, "a", -1), (2, "b", 1)].into_iter().max_by_key(score).map(|(_, cluster, _)| cluster)
    };
    assert_eq!(winner(OfferReason::Drain), Some("a"));
    let report = Mesh::new().report(0, Time(0), &[(1, -70), (2, -70)]);
    assert_eq!(winner(OfferReason::Mobility { report }), Some("b"));
}
