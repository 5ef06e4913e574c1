//! The source's state machine for one handoff.

mod abort;
mod ping;
mod recovery;

use alloc::vec;
use alloc::vec::Vec;

use super::early::{Agreement, Signal};
use super::yield_::Yield;
use super::{Action, Effect, Input, JournalEntry, Notice, Outcome, Step, Task, Timeouts, What};
use crate::auction::award::Award;
use crate::bounded::Text;
use crate::event::{EndReason, Event};
use crate::id::{ContainerId, Hash, OfferId, SiteId};
use crate::planted::{self, Bug};
use crate::record::abort::Then;
use crate::record::bid::Reason;
use crate::units::{Bytes, Epoch, Millis, Time};
use ping::Pings;

/// The interval at which a `Yield` is resent until its `Receipt` is committed.
const REPEAT: Millis = Millis(500);

/// The delay before retrying an action that must succeed. The container may be frozen or lack pages meanwhile.
const AFTER_FAILURE: Millis = Millis(2_000);

/// The reason for giving up on a winner that still pulls. A restore pulls too, so the source cannot tell a slow link from a busy
/// target. It advises no mode, because the container's own may differ from that of this attempt.
const TOO_SLOW: &str = "the target has not restored it in time, because it is busy or the link is slow: see its load in \
    `godwit sites`, or allow more time by a lower `slowest_link_mbit` at the source";

/// The source's state machine for one offer, from its opening to its end.
#[derive(Clone, Debug)]
pub struct Source {
    offer: OfferId,
    container: ContainerId,
    epoch: Epoch,
    /// The memory that the winner must pull before its `Receipt`, in addition to the checkpoint; zero with post-copy.
    memory: Bytes,
    timeouts: Timeouts,
    award: Option<Award>,
    attempt: u32,
    target: Option<SiteId>,
    phase: Phase,
    /// When the phase began, or the target last showed progress.
    since: Time,
    /// When the attempt began.
    began: Time,
    /// When the `Yield` or `Abort` was last sent, to time its repetition.
    last_sent: Time,
    /// When to retry a failed action that must succeed.
    retry: Option<Time>,
    /// The offer was made ahead of time: the freeze waits for the client.
    ahead: bool,
    /// The container's client has reached the winning site.
    arrived: bool,
    /// Why the offer was withdrawn, for repeating its `Abort`.
    withdrawn: Option<Reason>,
    /// The only winner that the operator accepts.
    only: Option<SiteId>,
    /// Whether [`JournalEntry::Renounce`] is journaled.
    has_renounced: bool,
    /// Whether the winner of this attempt has pulled data.
    is_pulled: bool,
    /// The limit of transfers to this winner, in bytes a second.
    limit: Option<Bytes>,
    pub(crate) agreement: Agreement,
    pings: Pings,
}

/// The source's phase. A frozen container resumes only if the ledger has ended the attempt, or no `Yield` was journaled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// H1: waiting for the award.
    Bidding,
    /// H4: serving the running container's data until `Ready` is committed.
    Serving,
    /// H4, ahead of time: waiting until the client is at the winner and the last `Ready` is fresh. `ready` is that
    /// record's block time.
    Waiting { ready: Time },
    /// H5: freezing and dumping the container.
    Freezing,
    /// H6: the `Yield` is sent and the frozen copy is kept. `until` is the deadline for the `Receipt`.
    Yielded { body: Yield, until: Time },
    /// The source's `Abort` awaits its commit.
    Aborting { copy: Standing, then: Then },
    /// Resuming the container, before the next attempt or, if `over`, the end. `ready` is the block time of the next
    /// target's `Ready`, if that is committed meanwhile.
    Thawing { over: bool, ready: Option<Time> },
    /// H7: the target owns the container, and may still pull pages.
    Handed,
    /// H8: deleting the local copy.
    Releasing,
    /// The handoff is finished at the source.
    Over,
}

/// The container's state while the source's `Abort` awaits its commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// The container is running.
    Runs,
    /// The container may be frozen, but was not yielded, so it is being resumed.
    Thaws,
    /// The container was yielded, and stays frozen until the ledger ends the attempt.
    Kept,
}

impl Source {
    /// Creates the state machine for a newly committed offer of this site.
    #[must_use]
    pub fn open(
        now: Time,
        offer: OfferId,
        container: ContainerId,
        epoch: Epoch,
        memory: Bytes,
        timeouts: Timeouts,
    ) -> Self {
        Self {
            offer,
            container,
            epoch,
            memory,
            timeouts,
            award: None,
            attempt: 0,
            target: None,
            phase: Phase::Bidding,
            since: now,
            began: now,
            last_sent: now,
            retry: None,
            ahead: false,
            arrived: false,
            withdrawn: None,
            only: None,
            has_renounced: false,
            is_pulled: false,
            limit: None,
            agreement: Agreement::default(),
            pings: Pings::default(),
        }
    }

    /// Sets whether the freeze waits for [`Input::Arrived`].
    #[must_use]
    pub fn ahead_of_time(self, ahead: bool) -> Self {
        Self { ahead, ..self }
    }

    /// Sets the only site that may get the container. The offer ends if another wins.
    #[must_use]
    pub(crate) fn only_to(self, only: Option<SiteId>) -> Self {
        Self { only, ..self }
    }

    /// Sets the limit of transfers to the present winner, which may be below the slowest supported link, and the memory that this
    /// winner pulls before its `Receipt`.
    pub(crate) const fn allow_for(&mut self, limit: Option<Bytes>, memory: Bytes) {
        (self.limit, self.memory) = (limit, memory);
    }

    /// Whether this is an open offer ahead of time whose container is not frozen.
    #[must_use]
    pub fn is_ahead(&self) -> bool {
        use Phase::{Aborting, Bidding, Serving, Waiting};
        self.ahead && matches!(self.phase, Bidding | Serving | Waiting { .. } | Aborting { copy: Standing::Runs, .. })
    }

    /// Whether this is an offer ahead of time whose client has not arrived.
    #[must_use]
    pub fn awaits_client(&self) -> bool {
        self.is_ahead() && !self.arrived
    }

    /// The container on offer.
    #[must_use]
    pub fn container(&self) -> ContainerId {
        self.container
    }

    /// The winner of the current attempt; none before the award.
    #[must_use]
    pub fn winner(&self) -> Option<SiteId> {
        self.target
    }

    /// Whether the handoff is finished at this site.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    /// Whether the container may be frozen while this site still owns it.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        Self::stopped(self.phase)
    }

    /// Whether the source never yields for this offer.
    pub(crate) const fn has_renounced(&self) -> bool {
        self.has_renounced
    }

    /// Whether the winner is pulling the running container. A short cut only interrupts that.
    pub(crate) fn is_transferring(&self) -> bool {
        self.phase == Phase::Serving && self.is_pulled && !self.ahead
    }

    /// Handles one input, and returns the effects to perform in order.
    pub fn step(&mut self, now: Time, input: Input) -> Vec<Effect> {
        match (self.phase, input) {
            (_, Input::Ledger(at, event)) => self.committed(now, at, event),

            // H4: the target prepares while the container runs.
            (Phase::Serving, Input::Preparing(attempt)) if attempt == self.attempt => {
                self.since = now;
                vec![]
            }
            (Phase::Serving, Input::Taken) => {
                (self.since, self.is_pulled) = (now, true);
                vec![]
            }
            (Phase::Serving | Phase::Waiting { .. }, Input::Outcome(Action::Serve { .. }, Outcome::Failed(reason))) => {
                let mut effects = vec![self.failed(Action::Serve { target: self.peer() }, reason.clone())];
                effects.extend(self.abort(now, Standing::Runs, Then::End, reason));
                effects
            }
            (Phase::Serving | Phase::Waiting { .. }, Input::Outcome(Action::Serve { .. }, Outcome::Unfit(reason))) => {
                let mut effects = vec![self.failed(Action::Serve { target: self.peer() }, reason.clone())];
                effects.extend(self.abort(now, Standing::Runs, Then::Next, reason));
                effects
            }
            (Phase::Serving, Input::Tick)
                if now.since(self.since) > self.timeouts.ready || now.since(self.began) > self.timeouts.prepare =>
            {
                self.abort(now, Standing::Runs, Then::Next, Reason::Silent)
            }

            // H4, ahead of time: the freeze waits for the client.
            (Phase::Waiting { ready }, Input::Arrived(true)) if !self.arrived => {
                (self.arrived, self.since) = (true, now);
                self.readied(now, ready)
            }
            (_, Input::Arrived(arrived)) => {
                self.arrived = arrived;
                vec![]
            }
            (Phase::Waiting { .. }, Input::Tick) if self.arrived && now.since(self.since) > self.timeouts.ready => {
                self.abort(now, Standing::Runs, Then::End, Reason::Silent)
            }
            (Phase::Bidding | Phase::Serving | Phase::Waiting { .. }, Input::Withdraw(reason)) if self.ahead => {
                self.withdrawn = Some(reason.clone());
                self.abort(now, Standing::Runs, Then::End, reason)
            }

            // H5: yield once the dump is complete.
            (
                Phase::Freezing,
                Input::Outcome(Action::Freeze { .. }, Outcome::Frozen { root, bytes, freeze, collect }),
            ) => {
                (self.pings.dumped, self.since) = (Some((bytes, self.body(root, freeze, collect))), now);
                self.yield_if_answered(now)
            }
            (Phase::Freezing, Input::Signal(Signal::Pong)) => {
                self.pings.answered = Some(now);
                self.yield_if_answered(now)
            }
            (Phase::Freezing, Input::Tick) => self.ping_again(now),
            (Phase::Freezing, Input::Outcome(action @ Action::Freeze { .. }, Outcome::Unfit(reason))) => {
                [self.failed(action, reason.clone())].into_iter().chain(self.thaw_and_pass(now, reason)).collect()
            }
            // H7, after a reboot: tell the target, again and again, that it waits in vain for pages.
            (Phase::Handed, Input::Outcome(action, Outcome::Lost(reason))) => {
                let word = self.target.map(|target| Signal::Lost.send(target, self.offer, self.attempt));
                self.try_later(now, action, reason).into_iter().chain(word).collect()
            }
            // In the other phases, the cause of a failure does not decide what follows.
            (_, Input::Outcome(action, Outcome::Unfit(reason) | Outcome::Lost(reason))) => {
                self.step(now, Input::Outcome(action, Outcome::Failed(reason)))
            }
            (Phase::Freezing, Input::Outcome(action @ Action::Freeze { .. }, Outcome::Failed(reason))) => {
                // The freeze would fail for the runner-up too, so the offer ends. The engine should have left the
                // container running; thaw at once to be sure, which is safe without a `Yield`.
                let mut effects = vec![self.failed(action, reason.clone()), self.act(Action::Thaw)];
                effects.extend(self.abort(now, Standing::Thaws, Then::End, reason));
                effects
            }

            // After a restart, the checkpoint that is served again must match the journaled `Yield`, or the attempt is aborted.
            (Phase::Yielded { body, .. }, Input::Outcome(action @ Action::Freeze { .. }, outcome)) => match outcome {
                Outcome::Frozen { root, bytes, .. } if root == body.root => {
                    self.phase = Phase::Yielded { body, until: self.latest(now, bytes) };
                    vec![]
                }
                outcome => {
                    let reason = Reason::Failed(Text::clipped("the frozen state is not what was yielded"));
                    let told = if let Outcome::Failed(cause) = outcome { cause } else { reason.clone() };
                    let mut effects = vec![self.failed(action, told)];
                    effects.extend(self.abort(now, Standing::Kept, Then::Next, reason));
                    effects
                }
            },

            // H6: wait for the `Receipt`, resending the `Yield`.
            (Phase::Yielded { .. }, Input::Taken) => {
                self.since = now;
                vec![]
            }
            (Phase::Yielded { until, .. }, Input::Tick)
                if self.is_given_up(now, until) && planted::is(Bug::ResumeWithoutAbort) =>
            {
                self.thaw_and_pass(now, Reason::Silent)
            }
            (Phase::Yielded { until, .. }, Input::Tick) if self.is_given_up(now, until) => {
                let is_pulling = now.since(self.since).0 < self.timeouts.receipt.0 / 2;
                let reason = if is_pulling { Reason::Failed(Text::clipped(TOO_SLOW)) } else { Reason::Silent };
                self.abort(now, Standing::Kept, Then::Next, reason)
            }
            (Phase::Yielded { body, .. }, Input::Tick) if now.since(self.last_sent) > REPEAT => {
                self.last_sent = now;
                vec![Effect::Yield { to: self.peer(), body }]
            }

            // Abort if the winner has lost its membership: it could neither offer nor retire the container.
            // The ledger recalls an early attempt whose winner the container's constraints have come to exclude.
            (Phase::Serving | Phase::Waiting { .. }, Input::Parted | Input::Signal(Signal::Recall)) => {
                self.abort(now, Standing::Runs, Then::Next, Reason::Operator)
            }
            (Phase::Freezing, Input::Parted | Input::Signal(Signal::Recall)) => {
                self.thaw_and_pass(now, Reason::Operator)
            }
            (Phase::Yielded { .. }, Input::Parted) => self.abort(now, Standing::Kept, Then::Next, Reason::Operator),

            // H7, after a restart: retry serving the frozen copy, because the target may still need its pages.
            (Phase::Handed, Input::Outcome(action @ Action::Freeze { .. }, Outcome::Failed(reason))) => {
                self.try_later(now, action, reason)
            }
            (Phase::Handed, Input::Tick) if self.is_due(now) => {
                self.retry = None;
                self.serve_frozen()
            }

            // A container that was not yielded resumes before the `Abort` is committed. A failed thaw is retried until
            // it succeeds.
            (
                Phase::Aborting { copy: Standing::Thaws, then },
                Input::Outcome(Action::Thaw, Outcome::Settled | Outcome::Resumed),
            ) => {
                self.phase = Phase::Aborting { copy: Standing::Runs, then };
                vec![self.tell(What::Step(Step::Thawed))]
            }
            (
                Phase::Aborting { copy: Standing::Thaws, .. } | Phase::Thawing { .. },
                Input::Outcome(Action::Thaw, Outcome::Failed(reason)),
            ) => self.try_later(now, Action::Thaw, reason),
            (Phase::Aborting { copy: Standing::Thaws, .. } | Phase::Thawing { .. }, Input::Tick)
                if self.is_due(now) =>
            {
                self.retry = None;
                vec![self.act(Action::Thaw)]
            }
            (Phase::Aborting { copy, then }, Input::Tick) if now.since(self.last_sent) > self.timeouts.again => {
                let mut effects = self.abort(now, copy, then, self.withdrawn.clone().unwrap_or(Reason::Silent));
                effects.extend((!self.has_renounced).then(|| self.tell(What::Undecided)));
                effects
            }

            (Phase::Thawing { over, ready }, Input::Outcome(Action::Thaw, Outcome::Settled | Outcome::Resumed)) => {
                let mut effects = vec![self.tell(What::Step(Step::Thawed))];
                effects.extend(if over { self.close() } else { self.serve(now) });
                let ready = ready.filter(|_| self.phase == Phase::Serving);
                effects.extend(ready.into_iter().flat_map(|at| self.readied(now, at)));
                effects
            }

            // H8: finish once the local copy is deleted.
            (Phase::Releasing, Input::Outcome(Action::Release, Outcome::Settled)) => {
                let mut effects = vec![self.tell(What::Step(Step::Released))];
                effects.extend(self.close());
                effects
            }
            (Phase::Releasing, Input::Outcome(Action::Release, Outcome::Failed(reason))) => {
                self.try_later(now, Action::Release, reason)
            }
            (Phase::Releasing, Input::Tick) if self.is_due(now) => {
                self.retry = None;
                vec![self.act(Action::Release)]
            }
            _ => vec![],
        }
    }

    fn committed(&mut self, now: Time, at: Time, event: Event) -> Vec<Effect> {
        match (self.phase, event) {
            // H3: the award starts the first attempt.
            (Phase::Bidding | Phase::Aborting { .. }, Event::Awarded { award, .. }) => {
                self.attempt = 1;
                self.target = award.winner(1);
                self.award = Some(award);
                match self.withdrawn.clone() {
                    // The award overtook the `Abort`, which names no attempt and will be refused.
                    Some(reason) => self.abort(now, Standing::Runs, Then::End, reason),
                    None => self.serve(now),
                }
            }

            // H5: a committed `Ready` allows the freeze.
            (Phase::Serving | Phase::Waiting { .. }, Event::Readied { attempt, .. }) if attempt == self.attempt => {
                self.readied(now, at)
            }
            (Phase::Thawing { over: false, .. }, Event::Readied { attempt, .. }) if attempt == self.attempt => {
                self.phase = Phase::Thawing { over: false, ready: Some(at) };
                vec![]
            }

            // H7: the `Receipt` was committed before the `Abort`, so the target owns the container. Serve the frozen
            // copy again, because a failure to serve it may have caused the abort.
            (Phase::Aborting { copy: Standing::Kept, .. }, Event::Received { .. }) => {
                self.enter(now, Phase::Handed);
                self.serve_frozen()
            }
            (_, Event::Received { .. }) => {
                self.enter(now, Phase::Handed);
                vec![]
            }

            // H8: delete the local copy.
            (_, Event::Closed { .. } | Event::Ended { reason: EndReason::OwnerLost, .. }) => {
                self.enter(now, Phase::Releasing);
                vec![self.act(Action::Release)]
            }

            // The ledger ended the attempt: its `Yield` is void, and this site still owns the container.
            (phase, Event::Passed { attempt, winner, .. }) => {
                self.attempt = attempt;
                self.target = Some(winner);
                if Self::stopped(phase) { self.thaw(now, false) } else { self.serve(now) }
            }
            (phase, Event::Ended { .. }) if Self::stopped(phase) => self.thaw(now, true),
            (_, Event::Ended { .. }) => self.close(),
            (_, Event::Returned { .. }) => self.thaw(now, true),
            _ => vec![],
        }
    }

    fn stopped(phase: Phase) -> bool {
        match phase {
            Phase::Freezing | Phase::Yielded { .. } | Phase::Thawing { .. } => true,
            Phase::Aborting { copy, .. } => copy != Standing::Runs,
            _ => false,
        }
    }

    fn serve(&mut self, now: Time) -> Vec<Effect> {
        if self.has_renounced {
            return self.end_renounced(now);
        }
        if self.only.is_some_and(|only| only != self.peer()) {
            let reason = Reason::Failed(Text::clipped("the site that the operator has named does not take it"));
            self.withdrawn = Some(reason.clone());
            return self.abort(now, Standing::Runs, Then::End, reason);
        }
        self.enter(now, Phase::Serving);
        (self.began, self.is_pulled) = (now, false);
        vec![self.act(Action::Serve { target: self.peer() })]
    }

    /// Has the host serve the checkpoint again, by repeating `Freeze` for the frozen container.
    fn serve_frozen(&self) -> Vec<Effect> {
        self.target.map(|target| self.act(Action::Freeze { target })).into_iter().collect()
    }

    /// Handles a `Ready` that was committed at block time `at`: freezes, waits for the client, or aborts if it is stale.
    fn readied(&mut self, now: Time, at: Time) -> Vec<Effect> {
        let is_stale = now.since(at) > self.timeouts.fresh;
        if self.ahead && (is_stale || !self.arrived) {
            // Only the first `Ready` starts the timeout: stale renewals must not extend it.
            if self.phase == Phase::Serving {
                self.since = now;
            }
            self.phase = Phase::Waiting { ready: at };
            return vec![];
        }
        if is_stale {
            return self.abort(now, Standing::Runs, Then::Next, Reason::Silent);
        }
        self.enter(now, Phase::Freezing);
        let (offer, container, attempt) = (self.offer, self.container, self.attempt);
        self.pings = Pings::default();
        let freeze = [
            Effect::Journal(JournalEntry::Freeze { offer, container, attempt }),
            self.tell(What::Step(Step::Freezing)),
            self.act(Action::Freeze { target: self.peer() }),
        ];
        self.signal(Signal::Ping).into_iter().chain(freeze).collect()
    }

    fn yield_(&mut self, now: Time, bytes: Bytes, body: Yield) -> Vec<Effect> {
        let until = self.latest(now, bytes);
        self.enter(now, Phase::Yielded { body, until });
        vec![
            self.tell(What::Step(Step::Frozen)),
            Effect::Journal(JournalEntry::Yield(body)),
            Effect::Yield { to: self.peer(), body },
            self.tell(What::Step(Step::Yielded)),
        ]
    }

    fn thaw(&mut self, now: Time, over: bool) -> Vec<Effect> {
        self.enter(now, Phase::Thawing { over, ready: None });
        vec![self.tell(What::Step(Step::Thawing)), self.act(Action::Thaw)]
    }

    fn close(&mut self) -> Vec<Effect> {
        self.phase = Phase::Over;
        vec![Effect::Journal(JournalEntry::Closed { offer: self.offer })]
    }

    /// Schedules the retry of a failed action that must succeed. A retry is scheduled only after the host's answer, so
    /// the action is never queued twice.
    fn try_later(&mut self, now: Time, action: Action, reason: Reason) -> Vec<Effect> {
        self.retry = Some(now.after(AFTER_FAILURE));
        vec![self.failed(action, reason)]
    }

    fn is_due(&self, now: Time) -> bool {
        self.retry.is_some_and(|at| at <= now)
    }

    fn enter(&mut self, now: Time, phase: Phase) {
        self.phase = phase;
        self.retry = None;
        self.since = now;
        self.last_sent = now;
    }

    fn body(&self, root: Hash, freeze_ms: Millis, collect_ms: Millis) -> Yield {
        let (offer, attempt, epoch) = (self.offer, self.attempt, self.epoch);
        Yield { offer, attempt, target: self.peer(), epoch, freeze_ms, collect_ms, root }
    }

    /// The deadline for the committed `Receipt`, which the winner's progress does not extend.
    fn latest(&self, now: Time, bytes: Bytes) -> Time {
        let all = bytes.0.saturating_add(self.memory.0);
        // Other transfers may take half of a limit.
        let slowest = self.limit.map_or(u64::MAX, |limit| limit.0 / 2_000).min(self.timeouts.bytes_per_ms);
        now.after(self.timeouts.receipt.plus(Millis(all / slowest.max(1))))
    }

    /// Whether the wait for the `Receipt` has timed out. A winner that pulls nothing times out sooner, to limit downtime.
    fn is_given_up(&self, now: Time, until: Time) -> bool {
        now > until || now.since(self.since) > self.timeouts.receipt
    }

    /// The winner of the attempt. There is one in every phase after bidding.
    fn peer(&self) -> SiteId {
        self.target.expect("an attempt has a winner")
    }

    fn act(&self, action: Action) -> Effect {
        Effect::Do(Task { offer: self.offer, container: self.container, action })
    }

    fn tell(&self, what: What) -> Effect {
        Effect::Tell(Notice { offer: self.offer, what })
    }

    fn failed(&self, action: Action, reason: Reason) -> Effect {
        self.tell(What::Failed(action, reason))
    }
}
