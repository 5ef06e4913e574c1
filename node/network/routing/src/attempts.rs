//! Lets routes run ahead of the ledger in an [early](godwit_protocol::handoff::early) handoff, and takes them back if it fails.

use std::collections::BTreeMap;

use godwit_dataplane::PacketSink;
use godwit_ledger::state::{Auction, Phase, State};
use godwit_net::Endpoint;
use godwit_protocol::{Address, ContainerId, OfferId, SiteId};

use crate::Routes;

/// An attempt without a committed `Receipt`, which is early or which this site has won.
#[derive(Debug)]
pub(super) struct OpenAttempt {
    winner: SiteId,
    /// The containers that move and have an address of their own.
    members: Vec<(ContainerId, Address)>,
    /// Whether the routes lead to the winner already.
    is_taken: bool,
}

impl Routes {
    /// Follows the ledger's open offers. Call it after the routes have followed the events of the state's block.
    pub fn follow_attempts(&mut self, state: &State) {
        let winner = |offer, auction: &Auction| {
            let own = auction.winner().filter(|winner| *winner == self.me);
            own.or_else(|| state.taker(offer)).filter(|_| auction.phase != Phase::Received)
        };
        let mut open: BTreeMap<OfferId, (&Auction, SiteId)> =
            state.offers().filter_map(|(offer, auction)| Some((*offer, (auction, winner(offer, auction)?)))).collect();
        for (offer, attempt) in std::mem::take(&mut self.attempts) {
            if open.get(&offer).is_some_and(|(_, winner)| *winner == attempt.winner) {
                open.remove(&offer);
                self.attempts.insert(offer, attempt);
                continue;
            }
            for (container, address) in attempt.members {
                if let Some(known) = state.container(&container).filter(|_| attempt.is_taken) {
                    self.moved(container, known.owner);
                }
                self.packets.end_attempt(address);
            }
        }
        for (offer, (auction, winner)) in open {
            let group = state.group_members(&auction.body.container).into_iter();
            let members: Vec<_> = group.filter_map(|id| Some((id, self.containers.get(&id)?.0))).collect();
            members.iter().for_each(|(_, address)| self.packets.begin_attempt(*address, auction.source, winner));
            self.attempts.insert(offer, OpenAttempt { winner, members, is_taken: false });
        }
    }

    /// Routes an offer's containers to the winner, which is about to run them.
    pub fn taken(&mut self, offer: &OfferId) {
        let Some(attempt) = self.attempts.get_mut(offer).filter(|its| !its.is_taken) else { return };
        attempt.is_taken = true;
        let (winner, members) = (attempt.winner, attempt.members.clone());
        members.into_iter().for_each(|(container, _)| self.moved(container, winner));
    }

    /// Whether an offer's routes are ahead of the ledger.
    pub fn is_taken(&self, offer: &OfferId) -> bool {
        self.attempts.get(offer).is_some_and(|attempt| attempt.is_taken)
    }

    /// Delivers the packets that came ahead of an offer's containers, if this site has taken them. Their route must hold
    /// packets, or lead to the bridge.
    pub fn deliver_ahead(&self, offer: &OfferId) {
        let members = self.attempts.get(offer).filter(|its| its.is_taken).into_iter().flat_map(|its| &its.members);
        members.for_each(|(_, address)| self.packets.end_attempt(*address));
    }

    /// The addresses of an early attempt's containers, each with the way for its held packets to the winner.
    pub fn ways_ahead(&self, offer: &OfferId, net: &Endpoint) -> Vec<(Address, PacketSink)> {
        let Some(&OpenAttempt { winner, ref members, .. }) = self.attempts.get(offer) else { return Vec::new() };
        let (packets, net) = (self.packets.clone(), net.clone());
        // The overlay does not carry the packets for a LAN address.
        let sink =
            PacketSink::new(move |packet| packets.is_for_container(packet) && net.send_packet(winner, packet).is_ok());
        members.iter().map(|(_, address)| (*address, sink.clone())).collect()
    }
}
