//! Applies `Offer`, `Bid` and `Decline`, and derives the award.

use std::sync::Arc;

use godwit_protocol::attributes::Attributes;
use godwit_protocol::auction::award::Award;
use godwit_protocol::event::EndReason;
use godwit_protocol::policy::facts::Omissions;
use godwit_protocol::policy::score::{Bidder, OfferContext, Scorecard};
use godwit_protocol::policy::{Policy, Strategy};
use godwit_protocol::record::bid::{Bid, Decline};
use godwit_protocol::record::offer::{MAX_WINDOW, Offer, OfferReason};
use godwit_protocol::report::Report;
use godwit_protocol::returns::RETURN_RULES;
use godwit_protocol::{Event, Millis, OfferId, Signed, SiteId, auction};

use super::Work;
use super::containers::twice;
use crate::refusal::Refusal;
use crate::state::{Auction, Container, Phase};

/// Bids of sites that an offer does not name. Those it names always fit.
pub const MAX_UNNAMED_BIDS: usize = 256;

impl Work {
    pub(super) fn check_offer(&self, author: &SiteId, offer: &Offer, attributes: &Attributes) -> Result<(), Refusal> {
        let container = self.owned(author, &offer.container)?;
        self.state.check_leads(&offer.container)?;
        if offer.epoch != container.epoch {
            return Err(Refusal::WrongEpoch { current: container.epoch, got: offer.epoch });
        }
        if let Some(open) = container.open {
            return Err(Refusal::OfferOpen(open));
        }
        self.state.check_not_recovering(&offer.container)?;
        self.state.check_no_trial(&offer.container)?;
        self.state.check_not_pinned(&offer.container)?;
        self.check_named(author, offer, &attributes.get().unwrap_or_default())?;
        self.check_window(offer.window)?;
        // Before a signature is verified: such an offer waits in all mempools, to be judged again after each block.
        let open_offers = self.state.authors.get(author).map_or(0, |author| author.open_offers);
        if u64::from(open_offers) >= self.state.parameters().max_open_offers() {
            return Err(Refusal::TooManyOffers(open_offers));
        }
        match &offer.why {
            OfferReason::Approaching { site, .. } if site == author => Err(Refusal::NamedSource),
            OfferReason::Approaching { site, .. } if !self.state.is_eligible(site) => {
                Err(Refusal::NamedNotEligible(*site))
            }
            OfferReason::Mobility { report } | OfferReason::Approaching { report, .. } => {
                self.check_report(container, report)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn offer(&mut self, author: SiteId, id: OfferId, offer: &Offer) {
        let closes = self.at.after(offer.window);
        let opened = Auction {
            source: author,
            body: offer.clone(),
            opened: self.at,
            closes,
            bids: Vec::new(),
            declines: Vec::new(),
            award: None,
            attempt: 0,
            phase: Phase::Bidding,
        };
        self.state.auctions.insert(id, opened);
        self.set_open(&offer.container, Some(id));
        self.author(author).open_offers += 1;
        Arc::make_mut(&mut self.state.closing).insert((closes, id));
        self.events.push(Event::Opened { offer: id, source: author, body: offer.clone(), closes });
        self.report_exclusions(id, &offer.container, &author);
    }

    pub(super) fn check_bid(&self, author: &SiteId, bid: &Bid) -> Result<(), Refusal> {
        let auction = self.auction(&bid.offer)?;
        if auction.source == *author {
            return Err(Refusal::OwnOffer);
        }
        check_may_answer(auction, author)?;
        self.state.check_allowed(&auction.body.container, author)?;
        self.check_no_leftover(author, &auction.body.container)?;
        let is_crowded =
            self.state.fleet_of(&auction.body.container).is_some_and(|its| its.is_crowded(&self.state, author));
        super::fleets::require(!is_crowded, "the site has as many replicas as the fleet allows")?;
        let named = |site: &SiteId| auction.body.named.contains(site);
        let unnamed = auction.bids.iter().filter(|(site, _)| !named(site)).count();
        if !named(author) && unnamed >= MAX_UNNAMED_BIDS {
            return Err(Refusal::TooManyBids(MAX_UNNAMED_BIDS));
        }
        Ok(())
    }

    pub(super) fn bid(&mut self, author: SiteId, bid: &Bid) {
        self.change_auction(&bid.offer).bids.push((author, *bid));
        self.events.push(Event::BidPlaced { bidder: author, bid: *bid });
        self.close_if_answered(bid.offer);
    }

    pub(super) fn check_decline(&self, author: &SiteId, decline: &Decline) -> Result<(), Refusal> {
        if decline.attempt > 0 {
            return self.check_winner(author, &decline.offer, decline.attempt).map(|_| ());
        }
        let auction = self.auction(&decline.offer)?;
        if !auction.body.named.contains(author) {
            return Err(Refusal::NotNamed);
        }
        check_may_answer(auction, author)
    }

    pub(super) fn decline(&mut self, author: SiteId, decline: &Decline) {
        let (offer, reason) = (decline.offer, decline.reason.clone());
        if decline.attempt > 0 {
            return self.pass(offer, reason);
        }
        self.change_auction(&offer).declines.push((author, reason.clone()));
        self.events.push(Event::Declined { offer, site: author, reason });
        self.close_if_answered(offer);
    }

    fn close_if_answered(&mut self, offer: OfferId) {
        if self.state.auctions.get(&offer).is_some_and(Auction::is_answered) {
            self.close(offer);
        }
    }

    /// Bidding ends: the best of those that still belong to the mesh wins.
    pub(super) fn close(&mut self, offer: OfferId) {
        self.stop_bidding(&offer);
        let auction = self.state.auctions.get(&offer).expect("an offer that takes bids is in the state");
        let eligible = |(site, _): &&(SiteId, Bid)| self.may_have(&auction.body.container, site);
        let bids: Vec<(SiteId, Bid)> = auction.bids.iter().filter(eligible).copied().collect();
        if bids.is_empty() {
            return self.end(offer, EndReason::NoBids);
        }
        let strategy = self.state.strategy();
        let (mut award, cards) = self.rank(&strategy, &offer, auction, &bids);
        if strategy.policy != Policy::Classic {
            if let Some(fleet) =
                self.state.fleet_of(&auction.body.container).filter(|_| self.state.rules() >= RETURN_RULES)
            {
                fleet.spread(&self.state, &auction.body, &mut award);
            }
            self.events.push(Event::Scored { offer, policy: strategy.policy, cards });
        }
        let auction = self.change_auction(&offer);
        (auction.award, auction.attempt, auction.phase) = (Some(award.clone()), 1, Phase::Awarded);
        self.events.push(Event::Awarded { offer, award });
    }

    fn rank(
        &self,
        strategy: &Strategy,
        id: &OfferId,
        auction: &Auction,
        bids: &[(SiteId, Bid)],
    ) -> (Award, Vec<Scorecard>) {
        let kept = self.state.offer_attributes(id);
        let bidder = |(site, bid): &(SiteId, Bid)| {
            let own = kept.and_then(|kept| kept.bids.iter().find(|(bidder, _)| bidder == site));
            let attributes = own.map_or(Attributes::NONE, |(_, attributes)| attributes);
            Bidder::new(*site, *bid, attributes, self.state.discount(site, self.at))
        };
        let offer = OfferContext {
            source: auction.source,
            body: &auction.body,
            attributes: kept.map_or(Attributes::NONE, |kept| &kept.offer),
            container: self.state.container_attributes(&auction.body.container),
        };
        auction::close_by(strategy, &self.parent(), id, &offer, &bids.iter().map(bidder).collect::<Vec<_>>())
    }

    fn check_named(&self, author: &SiteId, offer: &Offer, omissions: &Omissions) -> Result<(), Refusal> {
        if let Some(site) = twice(&offer.named) {
            return Err(Refusal::NamedTwice(site));
        }
        if offer.named.contains(author) {
            return Err(Refusal::NamedSource);
        }
        if let Some(site) = offer.named.iter().find(|site| !self.state.is_eligible(site)) {
            return Err(Refusal::NamedNotEligible(*site));
        }
        // No more than are needed are counted: a mesh has thousands of members.
        let others = self.state.members().filter(|m| m.site != *author && self.state.is_eligible(&m.site));
        let others = others.filter(|member| self.state.allows(&offer.container, &member.site));
        let (got, least) = (offer.named.len(), omissions.least_named(others.map(|member| &member.site)));
        if got > 0 && got < least { Err(Refusal::TooFewNamed { got, least }) } else { Ok(()) }
    }

    fn check_window(&self, window: Millis) -> Result<(), Refusal> {
        let least = self.state.min_window();
        if window < least {
            return Err(Refusal::WindowTooShort { got: window, least });
        }
        if window > MAX_WINDOW { Err(Refusal::WindowTooLong(window)) } else { Ok(()) }
    }

    fn check_report(&self, container: &Container, report: &Signed<Report>) -> Result<(), Refusal> {
        let (made, at) = (report.body.at, self.at);
        let members = self.state.group_members(&container.register.container);
        let mut members = members.iter().filter_map(|id| self.state.container(id));
        if !members.any(|member| member.register.clients.contains(&report.author)) {
            return Err(Refusal::NotItsClient(report.author));
        }
        if made > at.after(Millis(self.state.founding().clock_bound_ms)) {
            return Err(Refusal::ReportAhead { made, at });
        }
        if at.since(made) > self.state.parameters().max_report_age() {
            return Err(Refusal::ReportStale { made, at });
        }
        let heard: Vec<SiteId> = report.body.signals.iter().map(|signal| signal.site).collect();
        if let Some(site) = twice(&heard) {
            return Err(Refusal::ReportTwice(site));
        }
        if self.is_signed(report) { Ok(()) } else { Err(Refusal::ReportForged) }
    }
}

/// Bidding goes on and the site has not answered.
fn check_may_answer(auction: &Auction, site: &SiteId) -> Result<(), Refusal> {
    if auction.phase != Phase::Bidding {
        return Err(Refusal::BiddingOver);
    }
    if auction.bids.iter().any(|(bidder, _)| bidder == site) {
        return Err(Refusal::AlreadyBid);
    }
    if auction.has_answer(site) { Err(Refusal::AlreadyDeclined) } else { Ok(()) }
}
