//! Keeps the attributes of containers, offers and bids in the state, for as long as their subject is there.
//! The attributes of other records are only in their blocks.

use godwit_protocol::{Event, Message, OfferId, RecordId, SiteId};

use super::Work;
use crate::refusal::Refusal;
use crate::state::OfferAttributes;

/// The most bytes of a bid's attributes. One snapshot entry holds those of up to 272 bids.
pub const MAX_BID_ATTRIBUTES: usize = 512;

impl Work {
    /// Checks that the rules in force accept the record's kind and attributes.
    pub(super) fn check_rules(&self, message: &Message) -> Result<(), Refusal> {
        let (needed, rules) = (message.since_rules(), self.state.rules());
        if needed > rules {
            return Err(Refusal::NeedsRules { needed, rules });
        }
        if matches!(message.untagged(), Message::Bid(_)) && message.attributes().bytes() > MAX_BID_ATTRIBUTES {
            return Err(Refusal::BidAttributes { most: MAX_BID_ATTRIBUTES });
        }
        Ok(())
    }

    /// Runs before the record itself is applied, which may end its offer.
    pub(super) fn keep_attributes(&mut self, author: SiteId, id: &RecordId, message: &Message) {
        if message.attributes().is_empty() {
            return;
        }
        let (attributes, extensions) = (message.attributes().clone(), &mut self.state.extensions);
        match message.untagged() {
            Message::Register(register) => {
                extensions.containers.insert(register.container, attributes.clone());
                self.events.push(Event::ContainerTagged { container: register.container, attributes });
            }
            Message::Offer(_) => {
                let offer = OfferId::from(*id);
                extensions.offers.insert(offer, OfferAttributes { offer: attributes.clone(), bids: Vec::new() });
                self.events.push(Event::OfferTagged { offer, attributes });
            }
            Message::Bid(bid) => {
                let mut kept = extensions.offers.get(&bid.offer).cloned().unwrap_or_default();
                kept.bids.push((author, attributes));
                extensions.offers.insert(bid.offer, kept);
            }
            _ => {}
        }
    }
}
