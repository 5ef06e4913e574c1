//! Runs consensus on the next height: starts it when there is work, handles proposals and votes, and commits the
//! decision.

use std::collections::BTreeSet;

use godwit_protocol::planted::{self, Bug};
use godwit_protocol::record::evidence::Evidence;
use godwit_protocol::{Millis, Signed, SiteId, Time};
use malachitebft_core_consensus::{Error, Input as Feed, LocallyProposedValue, ProposedValue, process};
use malachitebft_core_types::{
    NilOrVal, Round, RoundCertificate, Timeout, TimeoutKind, Validity, ValueOrigin, VoteExtensionPolicy,
};

use super::context::{Ctx, Level, Value, Voter};
use super::entry::Entry;
use super::follow::push;
use super::host::{Held, certificate};
use super::message::{Proposal, Proposed, number_of, proposal_in, proposal_out, round_of, vote_in, vote_out};
use super::recovering::refuse_recovery;
use super::{Commit, Effect, LedgerMessage, Offence, Replica, new_core, proposer, thresholds};
use crate::block::{Block, Committed, Height, VoteKind};
use crate::record::{Measured, SignedRecord};
use crate::rules::{self, Applied, BadBlock};
use crate::state::State;

/// The most messages buffered per sender for the following height: the proposal, votes and certificates of a round or two.
const MAX_AHEAD: usize = 8;

/// The most proposed blocks held for one height. Beyond it, those of the earliest rounds are dropped.
const MAX_HELD: usize = 16;

/// How far ahead of our round a proposal may be: the core's own bound.
const MAX_ROUNDS_AHEAD: u32 = 10;

/// The highest plausible round: about two weeks at one round a second.
const ABSURD_ROUND: u32 = 1 << 20;

/// The most extra time, in ms, for which validators other than the first proposer wait for bidding to end, so that a
/// proposer whose clock is slightly behind is not taken for dead. The clock bound also caps it.
const DUE_GRACE_MS: u64 = 250;

impl Replica {
    /// Replays the write-ahead log. Gotcha 4: start the height, index the entries, feed them, end the replay, and only
    /// then build values.
    pub(super) fn recover(&mut self) {
        let log = std::mem::take(&mut self.log);
        if log.is_empty() || !self.has_seat() || self.is_pledged() {
            return;
        }
        let feeds: Vec<Feed<Ctx>> = log.iter().map(Entry::input).collect();
        self.host.replaying = Some(log.iter().map(|entry| godwit_protocol::Hash::of(&entry.encode())).collect());
        self.begin();
        self.core.index_wal_entries(feeds.iter());
        for (entry, feed) in log.into_iter().zip(feeds) {
            if self.host.decided.is_some() {
                break;
            }
            self.prepare_replay(&entry);
            self.drive(feed);
        }
        self.core.reset_entries_index();
        self.host.replaying = None;
    }

    fn prepare_replay(&mut self, entry: &Entry) {
        match entry {
            Entry::Value(judged) => {
                if let Some(block) = &judged.block {
                    self.hold(judged.hash, judged.round, (**block).clone());
                }
                if let Some(held) = self.host.held.get_mut(&judged.hash) {
                    held.told = Some(judged.valid);
                }
            }
            // This site proposed in this round before it stopped: proposing another value would be equivocation.
            Entry::Proposal(proposal) if proposal.author == self.host.me => {
                if self.host.wanted == Some(proposal.body.round) {
                    self.host.wanted = None;
                }
            }
            // The timer that fired must not fire again.
            Entry::Timeout { .. } => {
                if let Feed::TimeoutElapsed(timeout) = entry.input() {
                    self.host.timers.cancel(timeout);
                }
            }
            Entry::Proposal(_) | Entry::Vote(_) | Entry::Polka(_) => {}
        }
    }

    /// Whether this replica votes and has pending work: a ready record, an auction to close, or a block with a polka.
    pub(super) fn has_reason(&self) -> bool {
        let polka = self.running && self.core.driver.valid_value().is_some();
        self.votes() && (self.mempool.has_ready() || self.is_due() || polka)
    }

    /// Whether an auction's bidding window has ended, by this site's clock.
    fn is_due(&self) -> bool {
        self.due().is_some_and(|due| due <= self.host.now)
    }

    /// When this replica acts on the end of the earliest bidding window: at once as the proposer, otherwise after a grace period.
    fn due(&self) -> Option<Time> {
        let grace = self.state.founding().clock_bound_ms.min(DUE_GRACE_MS);
        let first = self.running || self.committee.proposer(0) == self.host.me;
        self.state.due().map(|due| due.after(Millis(if first { 0 } else { grace })))
    }

    /// The time for the timer that closes the next auction, if this replica votes.
    pub(super) fn next_due(&self) -> Option<Time> {
        self.due().filter(|due| self.votes() && *due > self.host.now)
    }

    /// Starts the next height if there is pending work. Heights start on demand, so that an idle mesh is silent.
    pub(super) fn begin_with_reason(&mut self) -> bool {
        let begins = !self.running && self.has_reason() && self.barred != Some(self.next());
        if begins {
            self.begin();
        }
        begins
    }

    fn begin(&mut self) {
        self.running = true;
        self.host.height = self.next();
        self.host.eager = self.has_reason();
        self.core.params.enabled = self.votes();
        // Gotcha 5: pass no target time, so that the core reads no clock.
        let committee = self.committee.clone();
        self.drive(Feed::StartHeight(Level(self.next()), committee, false, None, VoteExtensionPolicy::Disabled));
    }

    /// Builds and proposes a block, if the core wants one and there is something to put into it.
    pub(super) fn propose(&mut self) -> bool {
        let Some(round) = self.host.wanted else { return false };
        let due = self.state.due().is_some_and(|due| due <= self.host.now);
        if !self.running || self.core.round() != Round::new(round) || !(self.mempool.has_ready() || due) {
            return false;
        }
        let candidates = self.mempool.candidates();
        let (block, applied, left_out) = rules::build_of(&self.state, self.host.me, self.host.now, candidates);
        let refused = self.mempool.left_out(left_out);
        self.refuse(refused);
        if block.records.is_empty() && !due {
            return true; // The builder refused every ready record.
        }
        let hash = block.header.hash();
        self.host.wanted = None;
        let spread = self.spread(&applied.records);
        self.host.held.insert(hash, Held { block, applied: Some(applied), told: Some(true), round, spread });
        self.drive(Feed::Propose(LocallyProposedValue::new(Level(self.next()), Round::new(round), Value(hash))));
        true
    }

    /// Commits the block that the core has decided. Returns whether there was a decision.
    pub(super) fn commit(&mut self) -> bool {
        let Some(decided) = self.host.decided.take() else { return false };
        let certificate = certificate(&decided);
        match self.host.held.remove(&certificate.block) {
            Some(Held { block, applied: Some(applied), .. }) => {
                self.advance(Committed { block, certificate }, applied);
            }
            // The decided block was dropped here to make room: fetch it from the signers of its certificate.
            _ => {
                let height = certificate.height;
                tracing::warn!(%height, "fetching a decided block that this site does not have");
                self.barred = Some(height);
                self.stop_height();
                for (site, _) in certificate.signatures.iter().filter(|(site, _)| *site != self.host.me) {
                    self.catch_up.suspect(*site, height, self.host.now);
                }
            }
        }
        true
    }

    /// Commits and announces the next block, whether it was decided here or arrived with its certificate.
    pub(super) fn advance(&mut self, committed: Committed, applied: Applied) {
        let commit = Commit::new(committed, applied);
        let mut news = self.announcement(&commit);
        if !self.has_seat() {
            // The next tier need not wait for this site's disk.
            news.drain(..).for_each(|word| self.host.outbox.say(word));
        }
        self.enter(Effect::Commit, commit);
        news.into_iter().for_each(|word| self.host.outbox.say(word));
        self.resume_words();
    }

    /// As [`Replica::advance`], for a block fetched during catch-up, which is not synced. Only subscribers hear of it,
    /// and only if it is one of the newest.
    pub(super) fn pass(&mut self, committed: Committed, applied: Applied) {
        // Other sites' heights are claims, so the block's own time decides.
        const NEW: Millis = Millis(15_000);
        if self.host.now.since(committed.block.header.time) < NEW {
            let subscribers = self.feed.subscribers(self.host.now).collect();
            push(subscribers, &committed).into_iter().for_each(|word| self.host.outbox.say(word));
        }
        self.enter(Effect::Follow, Commit::new(committed, applied));
    }

    /// Switches to the state after a block, and removes the block's records from the mempool.
    fn enter(&mut self, effect: fn(Box<Commit>) -> Effect, commit: Commit) {
        let (state, records) = (commit.state.clone(), commit.records.clone());
        self.take_over(effect(Box::new(commit)), state);
        for id in &records {
            self.mempool.remove(id);
        }
        self.revalidate();
        self.ask_how_far();
    }

    /// Switches to a new state and stops the current height. `effect` stores that state before any later effect.
    pub(super) fn take_over(&mut self, effect: Effect, state: State) {
        self.remember_words(self.state.height().next());
        let membership = self.state.membership_epoch();
        self.state = state;
        if self.state.membership_epoch() != membership {
            self.host.accused.clear();
        }
        self.committee = proposer::committee(&self.state);
        if self.core.params.threshold_params != thresholds(&self.state) {
            self.core = new_core(self.host.me, &self.state, &self.committee);
        }
        self.outlive_the_loss();
        self.leave_the_recovery();
        self.host.outbox.commit(effect);
        self.stop_height();
    }

    pub(super) fn revalidate(&mut self) {
        let refused = self.mempool.revalidate(&self.state, self.host.now);
        self.refuse(refused);
    }

    /// Processes the buffered consensus messages, after the height has advanced.
    pub(super) fn resume_words(&mut self) {
        self.host.eager = self.has_reason();
        for (from, messages) in std::mem::take(&mut self.ahead) {
            messages.into_iter().for_each(|message| self.on_consensus(from, message));
        }
    }

    /// Gotcha 2: cancels the timers and clears the state of a finished height, which the core would keep rebroadcasting.
    pub(super) fn stop_height(&mut self) {
        self.running = false;
        self.stirred = None;
        self.paused.clear();
        self.host.reset();
        self.host.outbox.say(Effect::CancelTimers);
    }

    pub(super) fn on_consensus(&mut self, from: SiteId, message: LedgerMessage) {
        let Some(height) = height_of(&message) else { return };
        match height.cmp(&self.next()) {
            std::cmp::Ordering::Less => self.on_past(from, &message),
            std::cmp::Ordering::Greater => self.on_future(from, height, message),
            std::cmp::Ordering::Equal => self.on_present(from, message),
        }
    }

    /// Handles a message for a decided height, and checks it for equivocation. Gotcha 2: a peer that still prevotes is
    /// sent this replica's height. A late precommit is normal, and no sign of lagging.
    fn on_past(&mut self, from: SiteId, message: &LedgerMessage) {
        if matches!(message, LedgerMessage::Vote { vote, .. } if vote.body.kind == VoteKind::Prevote) {
            let status = self.status();
            self.host.outbox.say(Effect::Send { to: from, message: status });
        }
        if !self.committee.contains(&from) {
            return;
        }
        // Remember only messages that come from their author, so that a forgery cannot occupy another validator's slot.
        let evidence = match message {
            LedgerMessage::Vote { vote, .. } if vote.author == from => self.past.vote(vote),
            LedgerMessage::Proposal(proposed) if proposed.proposal.author == from => {
                self.past.proposal(&proposed.proposal)
            }
            _ => None,
        };
        // A site is accused only once, so use only evidence that the ledger will accept.
        let mesh = self.state.mesh();
        let convicts = |evidence: &Evidence| evidence.verify(&mesh).is_ok() && self.state.judge(evidence).is_ok();
        if let Some(evidence) = evidence.filter(convicts) {
            self.host.accuse(evidence);
        }
    }

    /// Saves the core's votes and proposals of a decided height, to detect later equivocation.
    fn remember_words(&mut self, height: Height) {
        self.past.forget(height);
        let driver = &self.core.driver;
        if driver.height() != Level(height) {
            return;
        }
        for vote in driver.votes().all_rounds().values().flat_map(|round| round.received_votes()) {
            self.past.vote(&vote_out(vote));
        }
        let proposals = driver.proposals().all_rounds().values().flat_map(|round| round.get_proposals_and_validities());
        for (proposal, _) in proposals {
            self.past.proposal(&proposal_out(proposal));
        }
    }

    /// Gotcha 3: notes that the sender is ahead, and buffers its message for the following height until this one is decided.
    fn on_future(&mut self, from: SiteId, height: Height, message: LedgerMessage) {
        if !self.committee.contains(&from) {
            return;
        }
        self.catch_up.learn(from, Height(height.0 - 1), self.host.now);
        let kept = self.ahead.entry(from).or_default();
        let is_block = |message: &LedgerMessage| matches!(message, LedgerMessage::Proposal(_));
        let second_block = is_block(&message) && kept.iter().any(is_block);
        if height == self.state.height().next().next() && kept.len() < MAX_AHEAD && !second_block {
            kept.push(message);
        }
    }

    fn on_present(&mut self, from: SiteId, message: LedgerMessage) {
        if !self.has_seat() || self.is_pledged() || self.barred == Some(self.next()) || self.host.decided.is_some() {
            return;
        }
        if let Err(what) = self.vet(&message) {
            self.misbehaved(from, what);
            return;
        }
        if !self.running {
            self.begin();
        }
        match message {
            LedgerMessage::Vote { vote, eager } => {
                if eager {
                    self.stir();
                }
                self.drive(Feed::Vote(vote_in(&vote)));
            }
            LedgerMessage::Proposal(proposed) => {
                self.stir();
                self.on_proposal(from, *proposed);
            }
            LedgerMessage::Polka(polka) => self.drive(Feed::PolkaCertificate((&polka).into())),
            LedgerMessage::Rounds(rounds) => self.drive(Feed::RoundCertificate((&rounds).into())),
            _ => {}
        }
    }

    /// Gotcha 6: verifies a message's round, author and signatures, so that no forgery reaches the core or starts a height.
    fn vet(&mut self, message: &LedgerMessage) -> Result<(), Offence> {
        let thresholds = thresholds(&self.state);
        let Self { host, committee, core, running, .. } = self;
        match message {
            LedgerMessage::Vote { vote, .. } => {
                if vote.body.round > ABSURD_ROUND {
                    return Err(Offence::AbsurdRound);
                }
                if vote.body.validator != vote.author || !committee.contains(&vote.author) {
                    return Err(Offence::NotAValidator(vote.author));
                }
                let holds = host.verify(&vote.body, &vote.author, &vote.signature);
                if holds { Ok(()) } else { Err(Offence::ForgedVote) }
            }
            LedgerMessage::Proposal(proposed) => {
                let Proposed { proposal, header, .. } = &**proposed;
                let reached = if *running { number_of(core.round()) } else { 0 };
                if proposal.body.round > reached.saturating_add(MAX_ROUNDS_AHEAD) {
                    return Err(Offence::AbsurdRound);
                }
                if proposal.body.proposer != proposal.author
                    || committee.proposer(proposal.body.round) != proposal.author
                {
                    return Err(Offence::NotTheProposer(proposal.author));
                }
                if !host.verify(&proposal.body, &proposal.author, &proposal.signature) {
                    return Err(Offence::ForgedProposal);
                }
                if header.hash() != proposal.body.block {
                    return Err(Offence::OtherBlock);
                }
                Ok(())
            }
            LedgerMessage::Polka(polka) => {
                if polka.round > ABSURD_ROUND {
                    return Err(Offence::AbsurdRound);
                }
                let polka: malachitebft_core_types::PolkaCertificate<Ctx> = polka.into();
                host.check_votes(polka.votes(&Ctx), committee, thresholds.quorum)
                    .map_err(|why| Offence::BadPolka(why.to_string()))
            }
            LedgerMessage::Rounds(rounds) => {
                if rounds.round > ABSURD_ROUND {
                    return Err(Offence::AbsurdRound);
                }
                let rounds: RoundCertificate<Ctx> = rounds.into();
                host.check_rounds(&rounds, committee, thresholds.honest, thresholds.quorum)
                    .map_err(|why| Offence::BadRounds(why.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Gotcha 1: gives the core a proposal together with this replica's verdict on its block. If the block is already
    /// held, `block` needs only its header.
    pub(super) fn judge(&mut self, from: SiteId, proposal: &Signed<Proposal>, block: Block) {
        let (hash, round) = (proposal.body.block, proposal.body.round);
        let (time, builder) = (block.header.time, block.header.proposer);
        if let Some(bad) = self.hold(hash, round, block) {
            let whose = if bad.is_by_its_hash() { proposal.author } else { from };
            self.misbehaved(whose, Offence::BadBlock(bad));
            if whose != proposal.author {
                return; // The proposer's intact copy may still arrive.
            }
        }
        let valid_block = self.host.held.get(&hash).is_some_and(|held| held.applied.is_some());
        // The block's time is checked unless a polka proves that a quorum accepted it. A merely claimed polka does not
        // count: the certificate of a real one arrives before the proposal.
        let (first, timely) = (proposal.body.polka.is_none(), self.is_timely(time, round));
        let polka = proposal.body.polka.map(Round::new);
        let proven = polka.is_some_and(|polka| self.core.polka_certificate(polka, &Value(hash)).is_some());
        if first && builder != proposal.author {
            self.misbehaved(proposal.author, Offence::OthersBlock);
        }
        if first && !timely {
            self.misbehaved(proposal.author, Offence::Clock { got: time, now: self.host.now });
        }
        let mut valid = valid_block && (proven || (builder == proposal.author && timely));
        if planted::is(Bug::ClockOfReproposals) {
            valid &= timely;
        }
        self.drive(Feed::Proposal(proposal_in(proposal)));
        // The core keeps a verdict for the whole height, and lets it change only from invalid to valid.
        match self.host.held.get_mut(&hash) {
            Some(held) if held.told == Some(true) || held.told == Some(valid) => return,
            Some(held) => held.told = Some(valid),
            // The block is not held, as when its proposer sent a corrupted copy. A validator with an intact one may
            // re-propose it.
            None => {}
        }
        let value = ProposedValue {
            height: Level(proposal.body.height),
            round: Round::new(round),
            valid_round: round_of(proposal.body.polka),
            proposer: Voter(proposal.author),
            value: Value(hash),
            validity: Validity::from_bool(valid),
        };
        self.drive(Feed::ProposedValue(value, ValueOrigin::Consensus));
    }

    /// Whether a block's time is within the mesh's clock bound, allowing for its time in transit. That allowance grows
    /// with the round, so that even a large block on a slow network is eventually accepted.
    fn is_timely(&self, time: Time, round: u32) -> bool {
        let bound = Millis(self.state.founding().clock_bound_ms);
        let travel = self.host.pace.span(Timeout::propose(Round::new(round)));
        time <= self.host.now.after(bound) && self.host.now <= time.after(bound).after(travel)
    }

    /// Validates a proposed block and keeps it with the result, unless its content does not match its hash. Returns the
    /// rule that the block breaks, the first time it is seen.
    fn hold(&mut self, hash: godwit_protocol::Hash, round: u32, block: Block) -> Option<BadBlock> {
        if let Some(held) = self.host.held.get_mut(&hash) {
            held.round = held.round.max(round);
            return None;
        }
        // Two blocks in one round prove equivocation; keeping more would only evict other proposers' blocks.
        if self.host.held.values().filter(|held| held.round == round).count() >= 2 {
            return None;
        }
        let (applied, bad) = match self.apply(&block).and_then(|applied| refuse_recovery(&block, applied)) {
            Ok(applied) => (Some(applied), None),
            Err(bad) if !bad.is_by_its_hash() => return Some(bad),
            Err(bad) => (None, Some(bad)),
        };
        if self.host.held.len() >= MAX_HELD {
            self.drop_a_block();
        }
        self.host.held.insert(hash, Held { block, applied, told: None, round, spread: BTreeSet::new() });
        bad
    }

    /// Validates a block against the current state and returns its result. Records in the mempool are not verified again.
    pub(super) fn apply(&self, block: &Block) -> Result<Applied, BadBlock> {
        let mesh = self.state.mesh();
        let mut records: Vec<Option<Measured<'_>>> =
            block.records.iter().map(|record| self.mempool.verified(&mesh, record)).collect();
        let new = block.records.iter().enumerate().filter(|(index, _)| records[*index].is_none());
        let new: Vec<(usize, &SignedRecord)> = new.collect();
        let verified = rules::verify_these(&mesh, &new)?;
        for ((index, _), record) in new.into_iter().zip(&verified) {
            let measured = Measured::of(&mesh, record).map_err(|source| BadBlock::Malformed { index, source })?;
            records[index] = Some(measured);
        }
        let records: Vec<Measured<'_>> = records.into_iter().flatten().collect();
        rules::validate_of(&self.state, block, &records)
    }

    /// Drops the block of the earliest round that is not the core's locked or valid value, and did not get this site's
    /// last prevote: some voters of a decided block must still have it.
    fn drop_a_block(&mut self) {
        let state = self.core.driver.round_state();
        let voted = self.core.last_signed_prevote.as_ref().map(|vote| &vote.message.value);
        let needed = |hash: &godwit_protocol::Hash| {
            [&state.valid, &state.locked].into_iter().flatten().any(|kept| kept.value.0 == *hash)
                || voted == Some(&NilOrVal::Val(Value(*hash)))
        };
        let earliest = self.host.held.iter().filter(|(hash, _)| !needed(hash)).min_by_key(|(_, held)| held.round);
        if let Some(hash) = earliest.map(|(hash, _)| *hash) {
            self.host.held.remove(&hash);
        }
    }

    /// Feeds a timeout to the core. If no validator has pending work, defers it, which pauses the rounds.
    ///
    /// A height can lose its work after it has started, for example when its only record expires. A validator with
    /// pending work marks its votes `eager`, and every validator gets a turn to propose before rounds pause.
    pub(super) fn on_timeout(&mut self, timeout: Timeout) {
        if !self.running {
            return;
        }
        let round = number_of(self.core.round());
        let turns = u32::try_from(self.committee.len()).unwrap_or(u32::MAX);
        if round >= turns && !self.has_reason() && self.stirred != Some(round) {
            self.paused.push(timeout);
            return;
        }
        self.drive(Feed::TimeoutElapsed(timeout));
    }

    /// Notes that a peer has pending work, and resumes paused rounds.
    fn stir(&mut self) {
        if self.running {
            self.stirred = Some(number_of(self.core.round()));
            self.resume();
        }
    }

    /// Reschedules the current round's timeouts that were deferred while no work was pending.
    pub(super) fn resume(&mut self) {
        for timeout in std::mem::take(&mut self.paused) {
            if timeout.round == self.core.round() {
                let set = self.host.timers.schedule(timeout, self.host.pace.span(timeout));
                self.host.outbox.say(set);
            }
        }
    }

    /// Repeats the votes of this round, for a validator that has just been connected.
    pub(super) fn repeat_votes(&mut self) {
        if self.running {
            self.drive(Feed::TimeoutElapsed(Timeout::new(self.core.round(), TimeoutKind::Rebroadcast)));
        }
    }

    /// Feeds one input to the core and performs the core's effects.
    fn drive(&mut self, feed: Feed<Ctx>) {
        if self.host.decided.is_some() || self.halted {
            return;
        }
        let Self { core, host, .. } = self;
        let fed: Result<(), Error<Ctx>> =
            process!(input: feed, state: core, metrics: &(), with: ask => Ok::<_, Error<Ctx>>(host.perform(ask)));
        match fed {
            Ok(()) => {}
            Err(why @ (Error::ReplayDivergence(..) | Error::WalCorrupted(_))) => {
                self.halted = true;
                self.host.outbox.say(Effect::Halt { why: why.to_string() });
            }
            Err(why) => tracing::error!(height = %self.host.height, %why, "the consensus core failed on an input"),
        }
    }
}

fn height_of(message: &LedgerMessage) -> Option<Height> {
    match message {
        LedgerMessage::Vote { vote, .. } => Some(vote.body.height),
        LedgerMessage::Proposal(proposed) => Some(proposed.proposal.body.height),
        LedgerMessage::Polka(polka) => Some(polka.height),
        LedgerMessage::Rounds(rounds) => Some(rounds.height),
        LedgerMessage::Status { .. }
        | LedgerMessage::Fetch { .. }
        | LedgerMessage::Blocks(_)
        | LedgerMessage::Records(_)
        | LedgerMessage::Pruned { .. }
        | LedgerMessage::SnapshotWanted { .. }
        | LedgerMessage::Snapshot(_)
        | LedgerMessage::ChunkWanted { .. }
        | LedgerMessage::Chunk { .. }
        | LedgerMessage::Subscribe { .. }
        | LedgerMessage::Unsubscribe
        | LedgerMessage::RecordsWanted { .. }
        | LedgerMessage::RecordsGiven { .. } => None,
    }
}
