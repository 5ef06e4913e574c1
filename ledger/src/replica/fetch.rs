//! Catch-up: fetches blocks from several peers in parallel, or a snapshot and the blocks after it.

use godwit_protocol::{SiteId, Time};

use super::{Adopted, Effect, LedgerMessage, Offence, Replica, Unfollowed};
use crate::block::{Committed, Height};
use crate::light::validator_chain::BadLink;
use crate::rules::{self, Applied, BadBlock};
use crate::state::State;
use crate::sync::Answer;
use crate::sync::snapshot::{Arrived, BadOffer, Offer, Whole};
use crate::sync::verify::{self, Checked};

impl Replica {
    /// When to send the next request for missing blocks or snapshot chunks.
    pub(super) fn next_ask(&mut self) -> Option<Time> {
        let (own, now) = (self.state.height(), self.host.now);
        if self.download.is_under_way() {
            return self.download.next_at();
        }
        if self.catch_up.is_cut_off(own) && !self.archives {
            return Some(self.download.again_at(now));
        }
        self.catch_up.is_fed = self.feed.is_subscribed();
        self.catch_up.next_at(own, now)
    }

    /// Whether this site keeps all blocks, and waits because no connected site has the next one.
    #[must_use]
    pub fn lacks_archive(&self) -> bool {
        self.archives && self.catch_up.is_cut_off(self.state.height())
    }

    /// Lets a site that would keep all blocks fetch a snapshot in their place.
    pub const fn give_up_archive(&mut self) {
        self.archives = false;
    }

    /// Makes this site fetch and verify every block from now on.
    pub const fn become_archive(&mut self) {
        self.archives = true;
    }

    /// Requests missing blocks, or a snapshot and its chunks.
    pub(super) fn ask(&mut self) {
        self.begin_download();
        self.adopt();
        let (own, now) = (self.state.height(), self.host.now);
        // An archive needs every block; other sites catch up faster from a snapshot.
        if !self.archives && (self.catch_up.is_far_behind(own) || self.catch_up.is_cut_off(own)) {
            let further = self.catch_up.further(own, now);
            for to in self.download.search(&further, now) {
                let trusted = self.download.trusted(&to, own);
                self.send(to, LedgerMessage::SnapshotWanted { trusted });
            }
        }
        for (to, height, index) in self.download.ask(now) {
            self.send(to, LedgerMessage::ChunkWanted { height, index });
        }
        if self.download.is_under_way() {
            return;
        }
        for ask in self.catch_up.ask(own, now) {
            self.send(ask.site, LedgerMessage::Fetch { from: ask.from, most: ask.most });
        }
    }

    /// Handles certified blocks from a peer. Each is verified against the preceding state, regardless of its sender.
    pub(super) fn on_blocks(&mut self, from: SiteId, blocks: Vec<Committed>) {
        match self.catch_up.answered(&from, blocks) {
            Answer::Unasked(blocks) => return self.on_unasked(from, blocks),
            Answer::Taken | Answer::Nothing => {}
            Answer::Contrary => self.catch_up.rest(&from, self.host.now),
            Answer::Others => self.distrust(from, Offence::OtherBlocks),
        }
        self.follow_ready();
        self.ask();
    }

    /// Applies the fetched batches that continue the chain, and returns whether the height advanced. Earlier blocks may
    /// have arrived by another path while these were in flight.
    pub(super) fn follow_ready(&mut self) -> bool {
        let before = self.state.height();
        while let Some((site, blocks)) = self.catch_up.ready(self.state.height()) {
            match self.apply_in_order(blocks) {
                Ok(true) => {}
                Ok(false) => self.catch_up.put_off(&site, self.host.now),
                Err(what) => self.distrust(site, what),
            }
        }
        let further = self.state.height() > before;
        if further {
            // `StoreSync` empties the write-ahead log, so it must precede the entries of the next height.
            self.host.outbox.commit(Effect::StoreSync);
            self.resume_words();
            self.report_back();
            self.feed.missed(self.state.time(), self.host.now);
        }
        further
    }

    /// Broadcasts this validator's height after catch-up. It may have missed decisions meanwhile, and peers that are
    /// ahead reply with their heights.
    fn report_back(&mut self) {
        if self.has_seat() && self.catch_up.reach() <= self.state.height() {
            let status = self.status();
            self.host.outbox.say(Effect::Broadcast(status));
        }
    }

    /// Applies a batch of blocks, stopping at the first invalid one. Returns false if a recovery holds this replica back.
    fn apply_in_order(&mut self, mut blocks: Vec<Committed>) -> Result<bool, Offence> {
        blocks.retain(|committed| committed.block.header.height > self.state.height());
        self.extend_pledge(&blocks);
        let deciders = self.state.validators().to_vec();
        for checked in verify::check(&self.state.mesh(), blocks, &deciders) {
            let Checked { committed, records, certificate } = checked;
            let header = &committed.block.header;
            let height = header.height;
            let bad = |source| Offence::BadCommitted { height, source };
            let applied = rules::validate(&self.state, &committed.block, &records.map_err(bad)?).map_err(bad)?;
            let certified = |validators: &[SiteId]| {
                if validators == deciders { certificate } else { committed.certificate.check(header, validators) }
            };
            if !self.follows(&committed, certified)? {
                return Ok(false);
            }
            self.pass(committed, applied);
        }
        Ok(true)
    }

    /// Handles unrequested blocks, which validators push to followers after each decision.
    fn on_unasked(&mut self, from: SiteId, blocks: Vec<Committed>) {
        for committed in blocks {
            let height = committed.block.header.height;
            if height > self.next() {
                self.catch_up.learn(from, height, self.host.now);
                return;
            }
            if height < self.next() {
                continue;
            }
            match self.verify_committed(&from, &committed) {
                Ok(None) => return self.catch_up.learn(from, height, self.host.now),
                Ok(Some(applied)) => {
                    self.feed.pushed(&from);
                    self.advance(committed, applied);
                }
                Err(what) => return self.distrust(from, what),
            }
        }
    }

    /// The result of the next block; none if a recovery holds this replica back.
    fn verify_committed(&mut self, from: &SiteId, committed: &Committed) -> Result<Option<Applied>, Offence> {
        let header = &committed.block.header;
        let height = header.height;
        // Validate the block before its certificate: the rules bind the header to this mesh and to its parent.
        let applied =
            self.apply_certified(from, &committed.block).map_err(|source| Offence::BadCommitted { height, source })?;
        Ok(self.follows(committed, |validators| committed.certificate.check(header, validators))?.then_some(applied))
    }

    /// Handles a peer's answer that it has pruned the requested blocks.
    pub(super) fn on_pruned(&mut self, from: SiteId, base: Height) {
        if self.catch_up.pruned(&from, base) {
            if self.lacks_archive() {
                tracing::warn!(
                    next = %self.next(), site = %from.short(), %base,
                    "no connected site has the next block; this site keeps all blocks (`retain`), so it waits for one that does"
                );
            }
        } else {
            // The message may be a late answer to an earlier request, so the site is avoided without being accused.
            self.catch_up.blame(&from, self.host.now);
        }
        self.ask();
    }

    /// Handles a peer's answer to a snapshot request.
    pub(super) fn on_snapshot(&mut self, from: SiteId, offer: Option<Box<Offer>>) {
        let (accepted, now) = (self.recovering.accepted.under(&self.state), self.host.now);
        let answered = match offer.map(|offer| *offer) {
            Some(page) if page.is_page() => self.download.add_page(from, page, (&self.state, &accepted), now),
            offer => {
                let earlier = self.download.paged(&from);
                let offer = offer.filter(|it| self.keeps_pledge(earlier.iter().chain(it.lineage.links.iter())));
                self.download.offered(from, offer, (&self.state, &accepted), now).map(|()| None)
            }
        };
        match answered {
            Ok(None) => {}
            Ok(Some(trusted)) => self.send(from, LedgerMessage::SnapshotWanted { trusted }),
            Err(BadOffer::Link { source: BadLink::Recovery(at), .. }) => {
                self.recovering.unfollowed = Some(Unfollowed::Unaccepted(at));
            }
            Err(bad) => self.distrust(from, Offence::BadOffer(bad)),
        }
        self.ask();
    }

    fn begin_download(&mut self) {
        let Some(offer) = self.download.begin(self.host.now) else { return };
        tracing::info!(height = %offer.header.height, chunks = offer.chunks.len(), "fetching a snapshot");
        self.host.outbox.say(Effect::KeepOffer(offer));
        let known: Vec<_> = self.download.known().map(|(index, bytes)| (index, bytes.clone())).collect();
        for (index, bytes) in known {
            self.host.outbox.say(Effect::KeepChunk { index, bytes });
        }
    }

    /// Handles a chunk of the snapshot that is being fetched.
    pub(super) fn on_chunk(&mut self, from: SiteId, height: Height, index: u32, bytes: Vec<u8>) {
        match self.download.arrived(&from, height, index, bytes) {
            Arrived::Here(bytes) => self.host.outbox.say(Effect::KeepChunk { index, bytes }),
            Arrived::Gone => {}
            Arrived::Unasked => return,
            Arrived::Rubbish => self.distrust(from, Offence::BadChunk),
        }
        self.ask();
    }

    /// Verifies a completely downloaded snapshot and switches to its state.
    fn adopt(&mut self) {
        let Some(Whole { offer, chunks, sources }) = self.download.whole() else { return };
        if offer.header.height <= self.state.height() || !self.keeps_pledge(offer.lineage.links.iter()) {
            return self.host.outbox.say(Effect::DropDownload);
        }
        let state = State::from_chunks(self.state.founding(), &chunks);
        match state.ok().filter(|state| state.header() == Some(&offer.header)) {
            Some(state) => {
                self.recovering.pledge = None;
                self.take_over(Effect::Adopt(Box::new(Adopted { offer, chunks, state: state.clone() })), state);
                self.revalidate();
                self.resume_words();
                self.report_back();
            }
            None => {
                self.host.outbox.say(Effect::DropDownload);
                for site in sources {
                    self.distrust(site, Offence::BadSnapshot);
                }
            }
        }
    }

    /// Reports a site that served invalid data, and avoids it for a while.
    fn distrust(&mut self, site: SiteId, what: Offence) {
        // A member may have passed on signatures that it has not verified.
        let is_bent = matches!(what, Offence::BadCommitted { source: BadBlock::Forged { .. }, .. });
        if !is_bent || self.committee.contains(&site) {
            self.misbehaved(site, what);
        }
        self.feed.lost(&site, self.host.now);
        self.catch_up.blame(&site, self.host.now);
        self.download.forget(&site);
    }

    fn send(&mut self, to: SiteId, message: LedgerMessage) {
        self.host.outbox.say(Effect::Send { to, message });
    }
}
