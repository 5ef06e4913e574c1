//! How a site's bids reach the validators.

use godwit_protocol::{Millis, OfferId};

use super::alone;
use crate::replica::{Effect, Input, LedgerMessage};
use crate::testing::bid;

/// Whether the effects send a record to all validators, and whether they gossip it.
fn ways(effects: &[Effect]) -> (bool, bool) {
    let direct = effects.iter().any(|effect| matches!(effect, Effect::Broadcast(LedgerMessage::Records(_))));
    (direct, effects.iter().any(|effect| matches!(effect, Effect::Gossip(_))))
}

#[test]
fn a_bid_goes_straight_to_the_validators_and_is_gossiped_only_if_it_stays_uncommitted() {
    let (mut mesh, mut replica) = alone(4);
    replica.step(mesh.now, Input::Start);
    let record = mesh.sign(4, bid(OfferId([7; 32]), 100));
    let effects = replica.step(mesh.now, Input::Submit(record));
    assert_eq!(ways(&effects), (true, false));

    let later = mesh.now.after(Millis(1_000));
    let timers = effects.into_iter().filter_map(|effect| match effect {
        Effect::SetTimer { token, .. } => Some(token),
        _ => None,
    });
    let effects: Vec<Effect> = timers.flat_map(|token| replica.step(later, Input::Timer(token))).collect();
    assert_eq!(ways(&effects), (true, true));
}
