//! Names the actors of records, and describes the records about users.

use godwit_api::view::{ActorView, OidcSettings};
use godwit_ledger::block::Block;
use godwit_ledger::record::{SignedRecord, record_id};
use godwit_protocol::actor::Actor;
use godwit_protocol::record::user::UserChange;
use godwit_protocol::{Message, OfferId};

use super::History;

impl History {
    pub fn actor(&self, actor: &Actor) -> ActorView {
        ActorView::new(actor, self.site(&actor.site))
    }

    pub fn actor_of(&self, message: &Message) -> Option<ActorView> {
        Actor::of(message).map(|actor| self.actor(&actor))
    }
}

pub(super) fn of_offers(block: &Block) -> Vec<(OfferId, Actor)> {
    let named = |record: &SignedRecord| {
        let actor = Actor::of(&record.body.message)?;
        Some((record_id(&block.header.mesh, record).ok()?.into(), actor))
    };
    let is_offer = |record: &&SignedRecord| matches!(record.body.message.untagged(), Message::Offer(_));
    block.records.iter().filter(is_offer).filter_map(named).collect()
}

pub(super) fn describe(change: &UserChange) -> String {
    match change {
        UserChange::LogHead(head) => format!("the log of actions up to link {}: {}", head.links, head.hash.short()),
        UserChange::Attribution(record) => format!("proposed or approved record {}", record.short()),
        UserChange::Provider(choice) => {
            let settings =
                choice.body.settings.as_ref().map(|json| serde_json::from_str::<OidcSettings>(json.as_str()));
            let provider = match settings {
                Some(Ok(OidcSettings { issuer, client_id, name_claim, grants, .. })) => {
                    let grants: Vec<_> = grants.iter().map(ToString::to_string).collect();
                    let named = name_claim.map(|claim| format!(", names by {claim}")).unwrap_or_default();
                    format!("{issuer}, client {client_id}{named}, with {}", grants.join(", "))
                        .replace(char::is_control, "?")
                }
                Some(Err(_)) => "unreadable settings".to_owned(),
                None => "none".to_owned(),
            };
            format!("the identity provider of operator {}: {provider}", choice.author.short())
        }
    }
}
