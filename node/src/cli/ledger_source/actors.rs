//! Finds the actors of each record: its own, and those of later `attribution` records.

use std::collections::BTreeMap;

use godwit_ledger::record::SignedRecord;
use godwit_protocol::actor::Actor;
use godwit_protocol::record::user::UserChange;
use godwit_protocol::{Message, RecordId, SiteId};

/// The records that may get an attribution. The rules accept one for any record, from any member.
#[derive(Default)]
pub struct Attributions(BTreeMap<RecordId, Attributable>);

enum Attributable {
    /// Any site may say that its own user has approved it.
    Approved,
    /// Its attributes may have had no room, and only its author can say who caused it.
    Full(SiteId),
}

impl Attributions {
    /// Takes the ledger's next record. Returns its actor, with the record that this actor stands for.
    pub fn follow(&mut self, record: &SignedRecord, id: RecordId) -> Option<(RecordId, Actor)> {
        let message = &record.body.message;
        let Some(actor) = Actor::of(message) else {
            let kind = match message.untagged() {
                Message::Membership(_) | Message::Amend(_) | Message::Reclaim(_) | Message::Recover(_) => {
                    Attributable::Approved
                }
                Message::Register(_) | Message::Offer(_) | Message::Profile(_) | Message::Client(_) => {
                    Attributable::Full(record.author)
                }
                _ => return None,
            };
            self.0.insert(id, kind);
            return None;
        };
        let Some(UserChange::Attribution(earlier)) = UserChange::of(message) else { return Some((id, actor)) };
        let counts = match self.0.get(earlier) {
            Some(Attributable::Approved) => actor.site == record.author,
            Some(Attributable::Full(author)) => *author == record.author,
            None => false,
        };
        Some((if counts { *earlier } else { id }, actor))
    }
}
