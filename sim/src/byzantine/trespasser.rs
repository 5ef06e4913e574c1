//! Bids for every container and standby, whatever its constraints. It also claims other sites' mandates, and tries to lift the
//! constraints. Its records go straight to the validators, because its own mempool would refuse them.

use godwit_protocol::constraints::Constraints;
use godwit_protocol::record::bid::Bid;
use godwit_protocol::record::failover::{FailoverChange, StandbyBid};
use godwit_protocol::record::trust::TrustChange;
use godwit_protocol::{Message, Millis, OfferId, PerMille};

use super::{Byzantine, Deed, Scene, sent};

#[derive(Debug)]
pub(super) struct Trespasser;

impl Byzantine for Trespasser {
    fn answer(&mut self, scene: &mut Scene<'_>, offer: OfferId) -> Vec<Deed> {
        let bid = Bid { offer, same_network: true, load: PerMille(0), downtime_ms: Millis(0), total_ms: Millis(0) };
        vec![Deed::SayAll(sent([scene.record(Message::Bid(bid))]))]
    }

    fn act(&mut self, scene: &mut Scene<'_>) -> Vec<Deed> {
        let (state, me, bid) = (scene.state, scene.me, StandbyBid { same_network: false, load: PerMille(0) });
        let rounds = state.all_protected().filter_map(|(id, _, its)| Some((id, its.auction.as_ref()?.round)));
        let mut lies: Vec<Message> =
            rounds.map(|(container, round)| FailoverChange::StandbyBid { container, round, bid }.into()).collect();
        let mut excluding = state.containers().filter(|(id, _)| !state.allows(id, &me));
        if let Some((id, known)) = excluding.next().filter(|_| scene.dice.chance(1_000)) {
            let borrowed = state.declaration(&known.owner).cloned().unwrap_or_default();
            let mut altered = borrowed.clone();
            altered.mandate.iter_mut().for_each(|mandate| mandate.body.site = me);
            let lifted = TrustChange::Constrain { container: *id, constraints: Constraints::default() };
            lies.extend([TrustChange::Declare(borrowed), TrustChange::Declare(altered), lifted].map(Message::from));
        }
        lies.into_iter().map(|lie| Deed::SayAll(sent([scene.record(lie)]))).collect()
    }
}
