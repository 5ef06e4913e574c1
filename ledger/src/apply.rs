//! Applies a block to the state: first the deadlines that are due at its time, then its records, then the membership
//! change.
//!
//! Each kind of record has two functions: one checks every precondition and changes nothing, the other changes the
//! state and cannot fail. So a refused record leaves no trace. Proposer, validator and mempool run the same code.

mod amendment;
mod attributes;
mod bidding;
mod clients;
mod clock;
mod constraints;
mod containers;
mod early;
mod evidence;
mod fleet_members;
mod fleets;
mod groups;
mod handoff;
mod in_step;
mod lan;
mod membership;
mod operators;
mod profiles;
mod provisional;
mod quorum_recovery;
mod reboots;
mod returns;
mod revisions;
mod seats;
mod standby;
mod succession;
mod takeover;
#[cfg(test)]
mod tests;
mod track_records;
mod users;
mod volume_claims;
mod volumes;

use std::sync::Arc;

use godwit_protocol::event::EndReason;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::bid::Reason;
use godwit_protocol::record::evidence::Penalty;
use godwit_protocol::record::membership::{Change, Role};
use godwit_protocol::record::quorum_recovery::QuorumRecovery;
use godwit_protocol::{Event, Hash, Message, Millis, OfferId, RecordId, Signable, Signed, SiteId, Time};

use crate::block::Height;
use crate::record::{MAX_LIFETIME_MS, SignedRecord};
use crate::refusal::Refusal;
use crate::state::{Auction, Author, Phase, State};

pub(crate) use containers::MAX_CONTAINERS;
pub(crate) use evidence::{EVIDENCE_WINDOW, sentence};
pub(crate) use volumes::MAX_KEPT;

/// A state on its way through one block.
pub(crate) struct Work {
    state: State,
    /// The block's time.
    at: Time,
    /// What this block decided about the membership, in force after it.
    turn: Option<Turn>,
    events: Vec<Event>,
    /// Whether a certificate stands in for the signatures of the report or `Yield` in the next record.
    pub(crate) is_certified: bool,
    /// Whether the block is a recovery's, which no consensus decides.
    pub(crate) is_recovery: bool,
    /// Whether the changes are a site's pending ones. That site signs a revision anew when it submits it.
    is_provisional: bool,
}

/// What becomes of the membership after a block. One block brings one: approvals are of a change of one membership.
#[derive(Debug)]
enum Turn {
    Change(Change),
    Amendment(RecordId, MeshChange),
    Recovery(Box<QuorumRecovery>),
    Punishment { site: SiteId, height: Height, sentence: Penalty },
}

impl Work {
    /// Begins to change a state at this time, outside any block.
    pub(crate) fn on(state: &State, at: Time) -> Self {
        Self {
            state: state.clone(),
            at,
            turn: None,
            events: Vec::new(),
            is_certified: false,
            is_recovery: false,
            is_provisional: false,
        }
    }

    /// Begins a block with this time: ends the bidding that is due.
    pub(crate) fn begin(state: &State, at: Time) -> Self {
        let mut work = Self::on(state, at);
        while let Some((_, offer)) = work.state.closing.first().copied().filter(|(closes, _)| *closes <= at) {
            work.close(offer);
        }
        work
    }

    /// Applies one record, or refuses it without effect.
    pub(crate) fn record(&mut self, record: &SignedRecord, id: &RecordId) -> Result<(), Refusal> {
        self.check(record)?;
        self.apply(record.author, id, &record.body.message);
        self.author(record.author).mark(record.body.sequence);
        Ok(())
    }

    fn apply(&mut self, author: SiteId, id: &RecordId, message: &Message) {
        let message = &*self.without_actor(message);
        self.keep_attributes(author, id, message);
        self.keep_track(message);
        match message.untagged() {
            Message::Register(register) => self.register(author, register),
            Message::Retire(retire) => self.retire(author, retire),
            Message::Offer(offer) => self.offer(author, OfferId::from(*id), offer),
            Message::Bid(bid) => self.bid(author, bid),
            Message::Decline(decline) => self.decline(author, decline),
            Message::Ready(ready) => self.ready(ready, message.attributes()),
            Message::Receipt(receipt) => self.receipt(author, receipt),
            Message::Abort(abort) => self.abort(abort, message.attributes()),
            Message::Done(done) => self.done(done),
            Message::Reclaim(reclaim) => self.reclaim(reclaim),
            Message::Membership(membership) => self.membership(membership),
            Message::Evidence(evidence) => self.evidence(evidence),
            Message::Amend(amendment) => self.amendment(*id, amendment),
            Message::Failover(record) => self.failover(author, *id, record),
            Message::Client(record) => self.client(author, record),
            Message::Profile(record) => self.profile_record(record),
            Message::Trust(record) => self.trust(author, &record.change),
            Message::Revision(record) => self.revision_change(&record.change),
            Message::Volume(record) => self.volume_change(author, &record.change),
            Message::Fleet(record) => self.fleet_record(author, *id, record),
            Message::User(record) => self.user_change(&record.change),
            Message::Reboot(record) => self.reboot_change(author, &record.change),
            Message::Recover(recovery) => self.turn = Some(Turn::Recovery(recovery.clone())),
            Message::Tagged(_) => unreachable!("attributes do not nest"),
        }
    }

    /// Every precondition of a record. Without effect, so that the mempool can judge many by one and the same state.
    pub(crate) fn check(&self, record: &SignedRecord) -> Result<(), Refusal> {
        let (author, body) = (record.author, &record.body);
        // The block time is wrong when it is set back, and the approvals bind that record to one membership epoch.
        if !body.message.sets_time_back() {
            self.check_lifetime(body.expires)?;
        }
        self.check_author(&author, &body.message)?;
        match self.state.authors.get(&author) {
            Some(known) => known.check(body.sequence)?,
            None => Author::default().check(body.sequence)?,
        }
        self.check_message(&author, &body.message)
    }

    fn check_message(&self, author: &SiteId, message: &Message) -> Result<(), Refusal> {
        self.check_rules(message)?;
        let message = &*self.without_actor(message);
        match message.untagged() {
            Message::Register(register) => self.check_register(author, register, message.attributes()),
            Message::Retire(retire) => self.check_retire(author, retire),
            Message::Offer(offer) => self.check_offer(author, offer, message.attributes()),
            Message::Bid(bid) => self.check_bid(author, bid),
            Message::Decline(decline) => self.check_decline(author, decline),
            Message::Ready(ready) => self.check_ready(author, ready),
            Message::Receipt(receipt) => self.check_receipt(author, receipt),
            Message::Abort(abort) => self.check_abort(author, abort, message.attributes()),
            Message::Done(done) => self.check_done(author, done),
            Message::Reclaim(reclaim) => self.check_reclaim(author, reclaim),
            Message::Membership(membership) => self.check_membership(author, membership),
            Message::Evidence(evidence) => self.check_evidence(evidence),
            Message::Amend(amendment) => self.check_amendment(author, amendment),
            Message::Client(record) => self.check_client(author, record),
            Message::Failover(record) => self.check_failover(author, &record.change),
            Message::Profile(record) => self.check_profile_record(author, record),
            Message::Trust(record) => self.check_trust(author, &record.change),
            Message::Revision(record) => self.check_revision_change(author, &record.change),
            Message::Volume(record) => self.check_volume_change(author, &record.change),
            Message::Fleet(record) => self.check_fleet_record(author, record),
            Message::User(record) => self.check_user_change(author, &record.change),
            Message::Reboot(record) => self.check_reboot_change(author, &record.change),
            Message::Recover(recovery) => self.check_recovery(author, recovery),
            Message::Tagged(_) => unreachable!("attributes do not nest"),
        }
    }

    /// Ends the block: the membership changes, the root is brought up to date.
    pub(crate) fn finish(mut self) -> (State, Vec<Event>) {
        match self.turn.take() {
            None => {}
            Some(Turn::Change(change)) => self.change(change),
            Some(Turn::Amendment(record, change)) => self.amend(record, change),
            Some(Turn::Recovery(recovery)) => self.recover_quorum(&recovery),
            Some(Turn::Punishment { site, height, sentence }) => {
                self.events.push(Event::Punished { site, height, sentence });
                match sentence {
                    Penalty::Removed => self.change(Change::Remove(site)),
                    Penalty::Suspended => {
                        self.state.suspend(&site);
                        self.release_orphaned_turns();
                    }
                }
            }
        }
        self.state.seal();
        (self.state, self.events)
    }

    fn change(&mut self, change: Change) {
        self.events.push(Event::MembershipChanged { change: change.clone() });
        match &change {
            Change::Remove(site) if self.state.member(site).is_some() => self.note_former_keeper(*site),
            Change::Remove(site) => {
                if self.count_of(site) == 0 {
                    self.drop_orphaned_volumes(*site);
                }
                self.retire_all(*site);
            }
            Change::Put(_) | Change::Rotate(_) => {}
        }
        if let Change::Rotate(rotation) = &change {
            for container in self.state.rotate_homes(rotation.body.old, rotation.author) {
                let attributes = self.state.container_attributes(&container).clone();
                self.events.push(Event::ContainerTagged { container, attributes });
            }
        }
        self.move_track_record(&change);
        self.move_first_sites(&change);
        self.follow_membership(&change);
        self.state.change(change.clone());
        self.follow_identities(&change);
        self.follow_keepers(&change);
        self.follow_fleet_sites(&change);
    }

    fn check_lifetime(&self, expires: Time) -> Result<(), Refusal> {
        if expires < self.at {
            return Err(Refusal::Expired { expires, at: self.at });
        }
        if expires.since(self.at) > Millis(MAX_LIFETIME_MS) {
            return Err(Refusal::LifetimeTooLong { expires, at: self.at });
        }
        Ok(())
    }

    /// Members write, and parties of an open handoff until it ends, whatever has become of their membership.
    fn check_author(&self, author: &SiteId, message: &Message) -> Result<(), Refusal> {
        let role = self.state.member(author).map(|member| member.role);
        let suspended = self.state.is_suspended(author);
        if matches!(role, Some(Role::Validator | Role::Member)) && !suspended {
            return Ok(());
        }
        let open = message.offer().and_then(|offer| self.state.offer(&offer));
        match role {
            _ if open.is_some_and(|auction| auction.is_party(author)) => Ok(()),
            Some(_) if suspended => Err(Refusal::Suspended(*author)),
            Some(_) => Err(Refusal::Observer(*author)),
            None => Err(Refusal::NotAMember(*author)),
        }
    }

    /// Whether a message in a record has its author's signature.
    fn is_signed<T: Signable + Clone>(&self, message: &Signed<T>) -> bool {
        self.is_certified || message.clone().verify(&self.state.mesh()).is_ok()
    }

    /// What the state keeps of an author, from its first record on.
    fn author(&mut self, site: SiteId) -> &mut Author {
        if !self.state.authors.contains(&site) {
            self.state.authors.insert(site, Author::default());
        }
        self.state.authors.modify(&site).expect("was just put there")
    }

    fn auction(&self, offer: &OfferId) -> Result<&Auction, Refusal> {
        self.state.auctions.get(offer).ok_or(Refusal::UnknownOffer(*offer))
    }

    fn change_auction(&mut self, offer: &OfferId) -> &mut Auction {
        self.state.auctions.modify(offer).expect("the offer was looked up before")
    }

    /// The height of this block.
    fn height(&self) -> Height {
        self.state.height().next()
    }

    /// The parent block's hash, which nobody can choose: it breaks ties.
    fn parent(&self) -> Hash {
        self.state.tip()
    }

    fn stop_bidding(&mut self, offer: &OfferId) {
        let closes = self.state.auctions.get(offer).expect("the offer was looked up before").closes;
        Arc::make_mut(&mut self.state.closing).remove(&(closes, *offer));
    }

    /// The next runner-up that is still eligible takes over, or the offer ends.
    fn pass(&mut self, offer: OfferId, reason: Reason) {
        let auction = self.state.auctions.get(&offer).expect("the offer was looked up before");
        let award = auction.award.as_ref().expect("it has been awarded");
        let next = (auction.attempt.saturating_add(1)..)
            .map_while(|attempt| award.winner(attempt).map(|winner| (attempt, winner)))
            .find(|(_, winner)| self.may_have(&auction.body.container, winner));
        match next.filter(|_| !self.state.is_recalled(&offer)) {
            Some((attempt, winner)) => {
                let auction = self.change_auction(&offer);
                (auction.attempt, auction.phase) = (attempt, Phase::Awarded);
                self.events.push(Event::Passed { offer, attempt, winner, reason });
            }
            None => self.end(offer, EndReason::NoneLeft(reason)),
        }
    }

    /// Whether a container may be awarded to a site: it takes part, and this block does not take its key away, under which
    /// nobody could finish the handoff.
    fn may_win(&self, site: &SiteId) -> bool {
        let rotates = matches!(&self.turn, Some(Turn::Change(Change::Rotate(rotation))) if rotation.body.old == *site);
        self.state.is_eligible(site) && !rotates
    }

    /// The offer ends with the container where it is.
    fn end(&mut self, offer: OfferId, reason: EndReason) {
        self.clear(&offer);
        self.events.push(Event::Ended { offer, reason });
    }

    /// Takes an offer out of the state; gives what it was.
    fn clear(&mut self, offer: &OfferId) -> Auction {
        let auction = self.state.auctions.get(offer).expect("the offer was looked up before").clone();
        if auction.phase == Phase::Bidding {
            self.stop_bidding(offer);
        }
        self.state.auctions.remove(offer);
        self.state.extensions.offers.remove(offer);
        self.set_open(&auction.body.container, None);
        let author = self.author(auction.source);
        author.open_offers = author.open_offers.saturating_sub(1);
        auction
    }
}
