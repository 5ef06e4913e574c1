//! Remembers the site from which a drain has first moved a container, until any other handoff moves it. Rules 5.
//!
//! Invariant: the table has only live containers, and a site can name none but itself as a first site.

use godwit_protocol::OfferId;
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::offer::OfferReason;
use godwit_protocol::returns::{RETURN_RULES, WantedBack};

use super::Work;

impl Work {
    /// Runs before a `Done` closes its offer.
    pub(super) fn note_first_site(&mut self, offer: &OfferId) {
        let state = &self.state;
        let Some(auction) = state.offer(offer).filter(|_| state.rules() >= RETURN_RULES) else { return };
        let (leader, source) = (auction.body.container, auction.source);
        let is_wanted_back = state.offer_attributes(offer).is_some_and(|its| its.offer.has::<WantedBack>())
            || state.reboot_turn(self.at) == Some(source);
        let first = state.first_site(&leader).or(is_wanted_back.then_some(source)).filter(|site| {
            auction.body.why == OfferReason::Drain && auction.winner() != Some(*site) && state.member(site).is_some()
        });
        // Each member has an entry, because any of them may succeed the leader.
        for member in state.group_members(&leader) {
            match first {
                Some(site) => self.state.extensions.first_sites.insert(member, site),
                None => self.state.extensions.first_sites.remove(&member),
            }
        }
    }

    /// A first site follows its member to a new key, and ends with the membership.
    pub(super) fn move_first_sites(&mut self, change: &Change) {
        let (old, new) = match change {
            Change::Put(_) => return,
            Change::Remove(site) => (*site, None),
            Change::Rotate(rotation) => (rotation.body.old, Some(rotation.author)),
        };
        let table = &mut self.state.extensions.first_sites;
        for id in table.iter().filter(|(_, site)| **site == old).map(|(id, _)| *id).collect::<Vec<_>>() {
            match new {
                Some(site) => table.insert(id, site),
                None => table.remove(&id),
            }
        }
    }
}
