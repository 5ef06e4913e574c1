//! A model of the ledger: the rules of auctions and handoffs, without blocks, signatures or track records.

use std::collections::HashMap;

use godwit_protocol::attributes::Attributes;
use godwit_protocol::auction::award::Award;
use godwit_protocol::auction::close_by;
use godwit_protocol::event::EndReason;
use godwit_protocol::policy::Strategy;
use godwit_protocol::policy::score::{Bidder, OfferContext};
use godwit_protocol::record::abort::{Abort, Then};
use godwit_protocol::record::bid::{Bid, Decline, Reason};
use godwit_protocol::record::offer::Offer;
use godwit_protocol::{Event, Hash, Message, OfferId, PerMille, SiteId, Time};

use super::city::numbered;

/// An offer that has not ended.
#[derive(Debug)]
pub(super) struct Auction {
    pub source: SiteId,
    pub body: Offer,
    attributes: Attributes,
    bids: Vec<(SiteId, Bid, Attributes)>,
    declines: usize,
    award: Option<Award>,
    attempt: u32,
    is_received: bool,
}

/// The open offers. Each method returns the events of a record, or none if the ledger refuses it.
#[derive(Debug)]
pub(super) struct Ledger {
    strategy: Strategy,
    auctions: HashMap<OfferId, Auction>,
    opened: usize,
}

impl Ledger {
    pub fn new(strategy: Strategy) -> Self {
        Self { strategy, auctions: HashMap::new(), opened: 0 }
    }

    pub fn auction(&self, offer: &OfferId) -> Option<&Auction> {
        self.auctions.get(offer)
    }

    /// Opens an offer whose author owns the container.
    pub fn open(&mut self, now: Time, source: SiteId, body: &Offer, attributes: &Attributes) -> (OfferId, Vec<Event>) {
        self.opened += 1;
        let offer = OfferId(numbered(self.opened));
        let tagged = (!attributes.is_empty()).then(|| Event::OfferTagged { offer, attributes: attributes.clone() });
        let opened = Event::Opened { offer, source, body: body.clone(), closes: now.after(body.window) };
        let (body, attributes, bids) = (body.clone(), attributes.clone(), Vec::new());
        self.auctions.insert(
            offer,
            Auction { source, body, attributes, bids, declines: 0, award: None, attempt: 0, is_received: false },
        );
        (offer, tagged.into_iter().chain([opened]).collect())
    }

    pub fn apply(&mut self, author: SiteId, offer: OfferId, message: &Message) -> Option<Vec<Event>> {
        let auction = self.auctions.get_mut(&offer)?;
        let (current, is_bidding, is_received) = (auction.attempt, auction.award.is_none(), auction.is_received);
        let is_winner = auction.award.as_ref().and_then(|award| award.winner(current)) == Some(author);
        let acts = |attempt: u32| is_winner && attempt == current && !is_received;
        let first = match message.untagged() {
            Message::Bid(bid) if is_bidding && auction.bids.iter().all(|(bidder, ..)| *bidder != author) => {
                auction.bids.push((author, *bid, message.attributes().clone()));
                Event::BidPlaced { bidder: author, bid: *bid }
            }
            // Sites take no notice of a decline, so it has no event here.
            Message::Decline(Decline { attempt: 0, .. }) if is_bidding => {
                auction.declines += 1;
                return Some(self.close_if_answered(offer));
            }
            Message::Decline(decline) if acts(decline.attempt) => self.pass(offer, decline.reason.clone())?,
            Message::Ready(ready) if acts(ready.attempt) => Event::Readied { offer, attempt: current },
            Message::Receipt(receipt) if acts(receipt.attempt) => {
                auction.is_received = true;
                let (container, epoch) = (auction.body.container, auction.body.epoch.next());
                Event::Received { offer, attempt: current, container, owner: author, epoch }
            }
            Message::Done(done) if is_winner && is_received => {
                self.auctions.remove(&offer);
                Event::Closed { offer, done: *done }
            }
            Message::Abort(Abort { attempt, then, reason, .. })
                if author == auction.source && *attempt == current && !is_received =>
            {
                match then {
                    Then::Next => self.pass(offer, reason.clone())?,
                    Then::End => self.end(offer, EndReason::Aborted(reason.clone())),
                }
            }
            Message::Abort(_) if is_winner && is_received => {
                let Auction { source, body, .. } = self.auctions.remove(&offer)?;
                Event::Returned {
                    offer,
                    container: body.container,
                    owner: source,
                    epoch: body.epoch.next().next(),
                    possible_loss: false,
                }
            }
            _ => return None,
        };
        Some(std::iter::once(first).chain(self.close_if_answered(offer)).collect())
    }

    fn close_if_answered(&mut self, offer: OfferId) -> Vec<Event> {
        let is_answered = |auction: &Auction| auction.bids.len() + auction.declines == auction.body.named.len();
        self.auctions.get(&offer).is_some_and(is_answered).then(|| self.close(offer)).flatten().into_iter().collect()
    }

    /// Ends the bidding, unless it has ended.
    pub fn close(&mut self, offer: OfferId) -> Option<Event> {
        let auction = self.auctions.get_mut(&offer).filter(|auction| auction.award.is_none())?;
        if auction.bids.is_empty() {
            return Some(self.end(offer, EndReason::NoBids));
        }
        let Auction { source, body, attributes, bids, .. } = &*auction;
        let bidders: Vec<_> = bids.iter().map(|(site, bid, of)| Bidder::new(*site, *bid, of, PerMille(0))).collect();
        let context = OfferContext { source: *source, body, attributes, container: Attributes::NONE };
        let (award, _) = close_by(&self.strategy, &Hash::ZERO, &offer, &context, &bidders);
        (auction.award, auction.attempt) = (Some(award.clone()), 1);
        Some(Event::Awarded { offer, award })
    }

    fn pass(&mut self, offer: OfferId, reason: Reason) -> Option<Event> {
        let auction = self.auctions.get_mut(&offer)?;
        let next = auction.award.as_ref()?.winner(auction.attempt + 1);
        auction.attempt += 1;
        Some(match next {
            Some(winner) => Event::Passed { offer, attempt: auction.attempt, winner, reason },
            None => self.end(offer, EndReason::NoneLeft(reason)),
        })
    }

    fn end(&mut self, offer: OfferId, reason: EndReason) -> Event {
        self.auctions.remove(&offer);
        Event::Ended { offer, reason }
    }
}
