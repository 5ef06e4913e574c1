//! Finds the actors of the records that no request appends itself, and notes committed records in the log of actions.

use godwit_api::acting;
use godwit_daemon_core::context::SiteContext;
use godwit_ledger::block::Block;
use godwit_protocol::actor::Actor;
use godwit_protocol::record::offer::OfferReason;
use godwit_protocol::{Message, RecordId};

use super::Host;

/// The actor of a record of the site state machine: whoever has asked for a move, or has begun the drain.
pub(super) fn of_effect(context: &SiteContext, message: &Message) -> Option<Actor> {
    let Message::Offer(offer) = message.untagged() else { return None };
    match offer.why {
        OfferReason::Manual { .. } => acting::current(),
        OfferReason::Drain => context.drainer(),
        _ => None,
    }
}

/// Runs after a block's events.
pub(super) fn follow(host: &mut Host, block: &Block, ids: &[RecordId]) {
    let (mut deciders, mut caused) = (host.governance.take_deciders(), Vec::new());
    for (record, id) in block.records.iter().zip(ids) {
        let message = &record.body.message;
        // A block has at most one of these.
        if matches!(message, Message::Membership(_) | Message::Amend(_) | Message::Recover(_)) {
            deciders.drain(..).for_each(|actor| host.core.attribute(*id, actor));
        }
        caused.extend(Actor::of(message).filter(|actor| actor.site == host.context.me).map(|actor| (actor, *id)));
    }
    if !caused.is_empty() {
        let users = host.users.clone();
        tokio::task::spawn_blocking(move || caused.iter().for_each(|(actor, id)| users.note_record(actor, *id)));
    }
}
