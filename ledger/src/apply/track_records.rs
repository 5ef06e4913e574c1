//! Keeps each member's track record, from the records that end the attempts which it has won.

use godwit_protocol::policy::track_record::{UNDELIVERED, overrun};
use godwit_protocol::record::abort::Then;
use godwit_protocol::record::bid::Reason;
use godwit_protocol::record::done::Done;
use godwit_protocol::record::membership::Change;
use godwit_protocol::{Message, Millis, PerMille, SiteId};

use super::Work;
use crate::state::{Auction, Phase};

impl Work {
    /// Runs before the record itself is applied, which may end its offer.
    pub(super) fn keep_track(&mut self, message: &Message) {
        let auction = message.offer().and_then(|offer| self.state.offer(&offer));
        let Some((auction, winner)) = auction.and_then(|auction| Some((auction, auction.winner()?))) else { return };
        let sample = match message.untagged() {
            Message::Done(done) => self.overrun(auction, &winner, done),
            // The source fell silent, or a runner-up has no room left: it reserves none after the award.
            Message::Decline(decline) if decline.reason == Reason::Silent => return,
            Message::Decline(_) if auction.attempt > 1 && auction.phase == Phase::Awarded => return,
            Message::Decline(_) | Message::Reclaim(_) => UNDELIVERED,
            Message::Abort(_) if auction.phase == Phase::Received => UNDELIVERED,
            Message::Abort(abort) if abort.then == Then::Next && abort.reason == Reason::Silent => UNDELIVERED,
            _ => return,
        };
        if !self.state.extensions.is_in_force() || self.state.member(&winner).is_none() {
            return;
        }
        let records = &mut self.state.extensions.track_records;
        let record = records.get(&winner).copied().unwrap_or_default().after(self.at, sample);
        if record.discount(self.at) == PerMille(0) { records.remove(&winner) } else { records.insert(winner, record) }
    }

    /// The winner reports its own measurements. Block times bound the duration of a first attempt from below.
    fn overrun(&self, auction: &Auction, winner: &SiteId, done: &Done) -> PerMille {
        let Some((_, bid)) = auction.bids.iter().find(|(site, _)| site == winner) else { return PerMille(0) };
        let by_blocks = if auction.attempt == 1 { self.at.since(auction.closes) } else { Millis(0) };
        let total = auction.body.approached().is_none().then(|| done.spans.total_ms.max(by_blocks));
        overrun(bid, done.spans.standstill(), total)
    }

    /// A track record follows its member to a new key, and ends with the membership.
    pub(super) fn move_track_record(&mut self, change: &Change) {
        let records = &mut self.state.extensions.track_records;
        match change {
            Change::Put(_) => {}
            Change::Remove(site) => records.remove(site),
            Change::Rotate(rotation) => {
                if let Some(record) = records.get(&rotation.body.old).copied() {
                    records.remove(&rotation.body.old);
                    records.insert(rotation.author, record);
                }
            }
        }
    }
}
