//! Tracks the peers' heights, announces this site's, and serves their requests.

use std::collections::BTreeSet;

use godwit_protocol::bounded::List;
use godwit_protocol::{Event, SiteId};

use super::message::MAX_BLOCKS;
use super::{Commit, Effect, LedgerMessage, Replica};
use crate::block::{Committed, Height};
use crate::state::State;
use crate::sync::serve::Wanted;

impl Replica {
    pub(super) fn on_connected(&mut self, site: SiteId) {
        self.connected.insert(site);
        self.feed.found(&site, self.host.now);
        let message = self.status();
        self.host.outbox.say(Effect::Send { to: site, message });
        if self.committee.contains(&site) {
            if let Some(message) = self.own_records() {
                self.host.outbox.say(Effect::Send { to: site, message });
            }
            self.repeat_votes();
            self.ask_how_far();
        }
    }

    /// Asks the connected validators for their heights, after each block until this replica is current. Their status
    /// messages may have been lost, and are not repeated.
    pub(super) fn ask_how_far(&mut self) {
        if self.is_current() {
            return;
        }
        let next = self.next();
        for site in self.connected.iter().filter(|site| self.committee.contains(site)) {
            self.catch_up.ask_how_far(*site, next, self.host.now);
        }
    }

    pub(super) fn on_disconnected(&mut self, site: SiteId) {
        self.connected.remove(&site);
        self.ahead.remove(&site);
        self.feed.lost(&site, self.host.now);
        self.catch_up.forget(&site);
        self.download.forget(&site);
        self.serving.forget(&site, self.host.now);
    }

    /// The status message with this replica's height and last block hash.
    pub(super) fn status(&self) -> LedgerMessage {
        LedgerMessage::Status { height: self.state.height(), tip: self.state.tip() }
    }

    pub(super) fn on_status(&mut self, from: SiteId, height: Height) {
        self.catch_up.learn(from, height, self.host.now);
        // Reply to a lagging peer, which may have missed the status sent on connection: after its restart, streams to its old
        // process lose messages for a while. Its own messages use new streams, and an idle mesh sends nothing further.
        if height < self.state.height() {
            let message = self.status();
            self.host.outbox.say(Effect::Send { to: from, message });
        }
    }

    pub(super) fn on_reach(&mut self, site: SiteId, height: Height) {
        if height > self.state.height() && self.connected.contains(&site) {
            self.catch_up.suspect(site, height, self.host.now);
        }
    }

    pub(super) fn on_fetch(&mut self, from: SiteId, first: Height, most: u16) {
        let most = most.min(u16::try_from(MAX_BLOCKS).unwrap_or(u16::MAX));
        self.on_wanted(from, Wanted::Blocks { from: first, most });
    }

    /// Queues a peer's request for blocks or snapshot data, and serves the requests that are due.
    pub(super) fn on_wanted(&mut self, from: SiteId, wanted: Wanted) {
        self.serving.want(from, wanted, self.host.now);
        self.serve();
    }

    /// Serves the queued requests that are due.
    pub(super) fn serve(&mut self) {
        while let Some((to, wanted)) = self.serving.due(self.host.now) {
            self.host.outbox.say(match wanted {
                Wanted::Blocks { from, most } => Effect::ServeBlocks { to, from, most },
                Wanted::Snapshot { trusted } => Effect::ServeSnapshot { to, trusted },
                Wanted::Chunk { height, index } => Effect::ServeChunk { to, height, index },
            });
        }
    }

    /// The messages that tell followers of a new block, built before it is committed here. For each follower one
    /// validator, rotating by height, sends the block. As many others as may be down send their height, so that the
    /// follower can fetch a withheld block without every validator sending to every follower.
    ///
    /// In a large mesh only the parties of the block's handoffs count as followers here. All others get it along [the tree](super::feed).
    pub(super) fn announcement(&self, commit: &Commit) -> Vec<Effect> {
        let Commit { committed, state, events, .. } = commit;
        let (decided_by, mut served) = (&self.committee, BTreeSet::from_iter(self.feed.subscribers(self.host.now)));
        let Some(seat) = decided_by.seat(&self.host.me) else { return Vec::from_iter(push(served, committed)) };
        let (n, height) = (decided_by.len(), committed.block.header.height);
        let place = |follower: &SiteId| place(follower, height, seat, n);
        // A validator that this block adds did not decide it, and so counts as a follower.
        let (waiting, interested) = match self.state.neighbourhood_bound() {
            None => (self.connected.clone(), self.connected.clone()),
            Some(_) => parties(&self.state, state, events),
        };
        let is_follower = |site: &SiteId| !decided_by.contains(site) && self.connected.contains(site);
        served.extend(waiting.into_iter().filter(|site| is_follower(site) && place(site) == 0));
        let spare = self.state.quorum().spare();
        let is_told = |site: &SiteId| is_follower(site) && !served.contains(site) && place(site) <= spare;
        let told: Vec<_> = interested.into_iter().filter(is_told).collect();
        let mut news = Vec::from_iter(push(served, committed));
        if !told.is_empty() {
            let message = LedgerMessage::Status { height: state.height(), tip: state.tip() };
            news.push(Effect::Announce { to: told, message });
        }
        news
    }
}

/// The effect that pushes a block to some sites, if there are any.
pub(super) fn push(to: BTreeSet<SiteId>, committed: &Committed) -> Option<Effect> {
    let message = || LedgerMessage::Blocks(List::first([committed.clone()]));
    (!to.is_empty()).then(|| Effect::Announce { to: to.into_iter().collect(), message: message() })
}

/// The sites whose frozen containers wait for a block, and all parties of the handoffs that it has advanced.
fn parties(before: &State, after: &State, events: &[Event]) -> (BTreeSet<SiteId>, BTreeSet<SiteId>) {
    let (mut waiting, mut all) = (BTreeSet::new(), BTreeSet::new());
    for event in events {
        let Some(auction) = event.offer().and_then(|offer| after.offer(&offer).or(before.offer(&offer))) else {
            continue;
        };
        match event {
            Event::BidPlaced { .. } | Event::Declined { .. } => continue,
            Event::Received { owner, .. } => waiting.extend([*owner]),
            Event::Passed { .. } | Event::Ended { .. } | Event::Returned { .. } => waiting.extend([auction.source]),
            _ => {}
        }
        all.extend(auction.winner().into_iter().chain([auction.source]));
    }
    (waiting, all)
}

/// A validator's distance in the set from the one that sends this height's block to a follower. It derives from the
/// follower's id, so validators agree on it whichever followers they are connected to.
fn place(follower: &SiteId, height: Height, seat: usize, validators: usize) -> usize {
    let spread = u64::from(u16::from_be_bytes([follower.0[0], follower.0[1]]));
    let first = spread.wrapping_add(height.0) % validators as u64;
    (seat + validators - usize::try_from(first).unwrap_or(0)) % validators
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::block::tolerated;

    proptest! {
        #[test]
        fn of_any_block_every_follower_gets_one_copy_and_hears_from_an_honest_validator(
            id: [u8; 32], height in 0_u64..1_000, validators in 1_usize..32,
        ) {
            let places = |height| -> Vec<usize> {
                (0..validators).map(|seat| place(&SiteId(id), Height(height), seat, validators)).collect()
            };
            let told = places(height).into_iter().filter(|place| *place <= tolerated(validators)).count();
            prop_assert_eq!(places(height).into_iter().filter(|place| *place == 0).count(), 1);
            prop_assert_eq!(told, tolerated(validators) + 1);
            prop_assert!(validators == 1 || places(height) != places(height + 1), "they take turns");
        }
    }
}
