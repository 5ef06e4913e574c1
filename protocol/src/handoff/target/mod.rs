//! The target's state machine for one handoff. Every bidder runs one from its bid on.

mod early;
mod effects;
mod recovery;

use alloc::vec;
use alloc::vec::Vec;

use super::direct::DirectMessage;
use super::early::{Agreement, Signal};
use super::yield_::Yield;
use super::{Action, Effect, Input, JournalEntry, Open, Outcome, Step, Timeouts, What};
use crate::auction::award::Award;
use crate::bounded::Text;
use crate::container::Profile;
use crate::event::Event;
use crate::id::{ContainerId, Hash, OfferId, SiteId};
use crate::planted::{self, Bug};
use crate::policy::mobility::LONGEST_WAIT;
use crate::record::bid::Reason;
use crate::record::done::Spans;
use crate::signed::Signed;
use crate::units::{Bytes, Epoch, Millis, Time};

/// The delay before a failed discard, fill or resume is retried.
const AFTER_FAILURE: Millis = Millis(2_000);

/// The most renewals of `Ready` before the client arrives, and again as many after. Later ones follow [`Timeouts::again`].
const RENEWALS: u8 = 8;

/// A bidder's state machine for one offer, from its bid to the offer's end.
#[derive(Clone, Debug)]
pub struct Target {
    me: SiteId,
    offer: OfferId,
    container: ContainerId,
    epoch: Epoch,
    source: SiteId,
    timeouts: Timeouts,
    /// The migration mode requires all pages to arrive before the `Receipt`.
    pub(crate) completes_before_resume: bool,
    /// How long post-copy may last before the operator is warned; none without a limit, or after the warning.
    max_dependency: Option<Millis>,
    award: Option<Award>,
    attempt: u32,
    phase: Phase,
    since: Time,
    /// When the attempt began.
    began: Time,
    last_sent: Time,
    yielded: Option<Signed<Yield>>,
    spans: Spans,
    bytes: Bytes,
    late_root: Hash,
    has_lost_memory: bool,
    /// When to retry a failed discard, fill or resume.
    retry: Option<Time>,
    /// The reason of this site's `Decline`. The record is resubmitted until it is committed, because a dead source
    /// would never end the attempt.
    declined: Option<Reason>,
    /// The bid was committed after this site had abandoned it. Nothing is reserved, so a win needs a new capacity check.
    lapsed: bool,
    /// How often `Ready` was renewed for a client that is near or has arrived.
    renewals: u8,
    pub(crate) agreement: Agreement,
    /// Whether this site consents to an early attempt.
    consents: bool,
    /// The block time of the last `Ready` that this process has seen committed.
    readied: Option<Time>,
    /// When the container resumed in an early attempt, until its `Receipt` is committed.
    resumed_early: Option<Time>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// H2, H3: waiting for the award, or for another site's attempt to end.
    Waiting,
    /// H4: pulling spec and image, creating the container.
    Preparing,
    /// H4: `Ready` is submitted; waiting for the `Yield`.
    Ready,
    /// H6: pulling the checkpoint.
    Fetching,
    /// H6, without post-copy: restoring the container and pulling all its pages before the `Receipt`.
    Completing,
    /// H6: the `Receipt` awaits its commit, while the container is restored.
    Claiming,
    /// H7: the block with the `Receipt` arrived late. A later block may have returned the container to the source, so
    /// the site catches up with the ledger before it resumes.
    Belated,
    /// H7: resuming the container, which this site owns or has by an early `Yield`.
    Resuming,
    /// H7: the container runs here while post-copy pulls its missing pages.
    Filling,
    /// H8: all pages are here; `Done` awaits its commit.
    Running,
    /// This site owns the container, but its copy never ran; the `Abort` awaits its commit.
    Returning,
    /// The resume failed and the copy may have run, so it cannot be returned. The operator is alerted, and the resume is retried.
    Stuck,
    /// Deleting the local copy. The next phase is `Over` if `over`, and otherwise `Waiting`.
    Discarding {
        over: bool,
    },
    Over,
}

impl Target {
    /// Creates the state machine for a new bid. The caller journals the reservation before it submits the bid.
    #[must_use]
    pub fn bid(now: Time, me: SiteId, open: &Open, profile: &Profile, timeouts: Timeouts) -> Self {
        let wait = open.body.approached().map_or(Millis(0), |_| LONGEST_WAIT);
        let timeouts = Timeouts { yield_: timeouts.yield_.plus(wait), ..timeouts };
        let waiting = Self::waiting(now, me, open.id, open.body.container, timeouts);
        let limit = Some(profile.max_dependency_ms).filter(|limit| *limit > Millis(0));
        let (completes_before_resume, max_dependency) = (profile.mode.completes_before_resume(), limit);
        Self { epoch: open.body.epoch, source: open.source, completes_before_resume, max_dependency, ..waiting }
    }

    /// A state machine in its initial phase, with placeholders for the source and the epoch.
    fn waiting(now: Time, me: SiteId, offer: OfferId, container: ContainerId, timeouts: Timeouts) -> Self {
        Self {
            me,
            offer,
            container,
            epoch: Epoch(0),
            source: me,
            timeouts,
            completes_before_resume: false,
            max_dependency: None,
            award: None,
            attempt: 0,
            phase: Phase::Waiting,
            since: now,
            began: now,
            last_sent: now,
            yielded: None,
            spans: Spans::default(),
            bytes: Bytes(0),
            late_root: Hash::ZERO,
            has_lost_memory: false,
            retry: None,
            declined: None,
            lapsed: false,
            renewals: 0,
            agreement: Agreement::default(),
            consents: false,
            readied: None,
            resumed_early: None,
        }
    }

    /// The offer's source.
    #[must_use]
    pub fn source(&self) -> SiteId {
        self.source
    }

    /// The container on offer.
    #[must_use]
    pub fn container(&self) -> ContainerId {
        self.container
    }

    /// Whether the handoff is finished at this site.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    /// Whether resources are reserved for the container: during bidding, and at the winner. A runner-up checks its
    /// capacity again when its turn comes.
    #[must_use]
    pub fn is_reserving(&self) -> bool {
        match self.phase {
            Phase::Waiting => self.award.is_none() && !self.lapsed && !planted::is(Bug::ForgetReservation),
            Phase::Discarding { .. } | Phase::Over => false,
            _ => true,
        }
    }

    /// Whether this site is a bidder or runner-up that holds no data of the container.
    pub(crate) fn is_waiting(&self) -> bool {
        self.phase == Phase::Waiting
    }

    /// Whether the container runs here, even if pages are still missing.
    #[must_use]
    pub fn runs(&self) -> bool {
        matches!(self.phase, Phase::Filling | Phase::Running)
    }

    /// Handles one input, and returns the effects to perform in order. `fits` checks capacity when this site wins
    /// without a reservation, as a runner-up does.
    pub fn step(&mut self, now: Time, input: Input, fits: impl FnOnce() -> Result<(), Reason>) -> Vec<Effect> {
        match (self.phase, input) {
            (_, Input::Ledger(at, event)) => self.committed(now, at, event, fits),

            // H4: submit `Ready` once the container is prepared.
            (Phase::Preparing, Input::Outcome(Action::Prepare { .. }, Outcome::Prepared)) => {
                self.spans.prepare_ms = now.since(self.since);
                self.enter(now, Phase::Ready);
                vec![self.tell(What::Step(Step::Prepared)), self.ready()]
            }
            (
                Phase::Preparing | Phase::Ready | Phase::Fetching,
                Input::Outcome(action @ Action::Prepare { .. }, Outcome::Failed(reason)),
            ) => self.decline(now, action, reason),
            (Phase::Preparing, Input::Tick) if now.since(self.last_sent) > self.timeouts.again => {
                self.last_sent = now;
                let word = DirectMessage::Preparing { offer: self.offer, attempt: self.attempt };
                vec![Effect::Say { to: self.source, word }]
            }

            // H4, ahead of time: keep `Ready` fresh as the client arrives.
            (Phase::Ready, Input::Near) => self.renew(now, RENEWALS),
            (Phase::Ready, Input::Arrived(true)) => self.renew(now, 2 * RENEWALS),

            // H5, early: answer the source, and refuse a recalled attempt unless the journal forbids it.
            (Phase::Ready, Input::Signal(Signal::Ping)) => {
                vec![Signal::Pong.send(self.source, self.offer, self.attempt)]
            }
            (Phase::Preparing | Phase::Ready | Phase::Fetching | Phase::Completing, Input::Signal(Signal::Recall)) => {
                self.stop_waiting(now)
            }

            // H6: the caller has verified the signature of the `Yield`; its author and fields are checked here.
            (Phase::Ready, Input::Yielded(yielded)) if self.is_for_me(&yielded) => {
                let root = yielded.body.root;
                self.accept(yielded);
                self.enter(now, Phase::Fetching);
                let fetch = self.act(Action::Fetch { source: self.source, root });
                vec![self.tell(What::Step(Step::YieldReceived)), fetch]
            }
            (Phase::Ready, Input::Tick) if now.since(self.since) > self.timeouts.yield_ => self.stop_waiting(now),
            (Phase::Ready, Input::Tick) if now.since(self.last_sent) > self.timeouts.again => {
                self.last_sent = now;
                vec![self.ready()]
            }
            (Phase::Fetching, Input::Outcome(Action::Fetch { .. }, Outcome::Fetched { bytes })) => {
                self.bytes = bytes;
                self.spans.send_ms = now.since(self.since);
                let mut effects = vec![self.tell(What::Step(Step::Fetched))];
                effects.extend(if self.completes_before_resume { self.complete(now) } else { self.take(now) });
                effects
            }
            (Phase::Fetching, Input::Outcome(action @ Action::Fetch { .. }, Outcome::Failed(reason))) => {
                self.decline(now, action, reason)
            }

            // H6, without post-copy: pull the missing pages before the `Receipt`.
            (Phase::Completing, Input::Outcome(Action::Restore, Outcome::Restored)) => {
                self.spans.restore_ms = now.since(self.since);
                vec![self.tell(What::Step(Step::Restored)), self.fill()]
            }
            (Phase::Completing, Input::Outcome(Action::Fill { .. }, Outcome::Filled { bytes, .. })) => {
                self.spans.pull_ms = now.since(self.since);
                self.bytes = self.bytes.plus(bytes);
                let mut effects = vec![self.tell(What::Step(Step::Filled))];
                effects.extend(self.take(now));
                effects
            }
            (
                Phase::Completing,
                Input::Outcome(action @ (Action::Restore | Action::Fill { .. }), Outcome::Failed(reason)),
            ) => self.decline(now, action, reason),

            (Phase::Claiming | Phase::Resuming, Input::Outcome(Action::Restore, Outcome::Restored)) => {
                let committed = if self.phase == Phase::Resuming { self.spans.commit_ms } else { Millis(0) };
                self.spans.restore_ms = committed.plus(now.since(self.since));
                vec![self.tell(What::Step(Step::Restored))]
            }
            // A failed restore is only reported: `Resume` restores again, and its outcome decides.
            (Phase::Claiming | Phase::Resuming, Input::Outcome(Action::Restore, Outcome::Failed(reason))) => {
                vec![self.tell(What::Failed(Action::Restore, reason))]
            }
            (phase, Input::Tick)
                if (phase == Phase::Claiming || self.runs_ahead())
                    && now.since(self.last_sent) > self.timeouts.again =>
            {
                self.last_sent = now;
                self.receipt().into_iter().chain([self.tell(What::Undecided)]).collect()
            }

            // H7: resume the container and pull its missing pages.
            (Phase::Belated, Input::Tick) => vec![Effect::Renew],
            (Phase::Resuming | Phase::Stuck, Input::Outcome(Action::Resume, Outcome::Resumed)) => {
                self.spans.switch_ms = now.since(self.since);
                let mut effects = vec![self.tell(What::Step(Step::Resumed)), self.fill()];
                effects.extend(self.early_receipt(now));
                self.enter(now, Phase::Filling);
                effects.extend(planted::is(Bug::DoneBeforeFilled).then(|| self.done()));
                effects
            }
            (Phase::Resuming, Input::Outcome(Action::Resume, Outcome::Failed(reason)))
                if self.resumed_early.is_some() =>
            {
                self.decline(now, Action::Resume, reason)
            }
            (Phase::Resuming, Input::Outcome(Action::Resume, Outcome::Failed(reason))) => {
                let mut effects = vec![self.tell(What::Failed(Action::Resume, reason.clone()))];
                effects.extend(self.give_back(now, reason));
                effects
            }
            (Phase::Resuming, Input::Outcome(Action::Resume, Outcome::Unclear(reason))) => {
                self.enter(now, Phase::Stuck);
                self.retry = Some(now.after(AFTER_FAILURE));
                let receipt = self.receipt().filter(|_| self.runs_ahead());
                [self.tell(What::Unclear(reason))].into_iter().chain(receipt).collect()
            }
            // A later failure does not prove that the copy never ran, so keep retrying and never abort.
            (Phase::Stuck, Input::Outcome(Action::Resume, _)) => {
                self.retry = Some(now.after(AFTER_FAILURE));
                vec![]
            }
            (Phase::Stuck, Input::Tick) if self.is_due(now) => {
                self.retry = None;
                vec![self.act(Action::Resume)]
            }
            (
                Phase::Filling,
                Input::Outcome(Action::Fill { .. }, Outcome::Filled { bytes, late_root, has_lost_memory }),
            ) => {
                self.spans.fill_ms = now.since(self.since);
                self.bytes = self.bytes.plus(bytes);
                (self.late_root, self.has_lost_memory) = (late_root, has_lost_memory);
                self.spans.total_ms = now.since(self.began);
                self.enter(now, Phase::Running);
                let done = (!self.runs_ahead()).then(|| self.done());
                [self.tell(What::Step(Step::Filled))].into_iter().chain(done).collect()
            }
            (Phase::Filling, Input::Outcome(action @ Action::Fill { .. }, Outcome::Failed(reason))) => {
                self.retry = Some(now.after(AFTER_FAILURE));
                vec![self.tell(What::Failed(action, reason))]
            }
            (Phase::Filling, Input::Signal(Signal::Lost)) => vec![self.tell(What::SourceLost)],
            (Phase::Filling, Input::Tick) if self.max_dependency.is_some_and(|limit| now.since(self.since) > limit) => {
                self.max_dependency.take().map(|limit| self.tell(What::Dependent(limit))).into_iter().collect()
            }
            (Phase::Filling, Input::Tick) if self.is_due(now) => {
                self.retry = None;
                vec![self.fill()]
            }

            // H8: resubmit `Done` until it is committed.
            (Phase::Running, Input::Tick) if now.since(self.last_sent) > self.timeouts.again => {
                self.last_sent = now;
                vec![self.done()]
            }
            (Phase::Returning, Input::Tick) if now.since(self.last_sent) > self.timeouts.again => {
                self.last_sent = now;
                vec![self.abort(Reason::Failed(Text::clipped("restore failed")))]
            }

            (Phase::Waiting | Phase::Discarding { over: false }, Input::Tick)
                if now.since(self.last_sent) > self.timeouts.again && self.declined.is_some() =>
            {
                self.last_sent = now;
                self.declined.clone().map(|reason| self.refuse(reason)).unwrap_or_default()
            }

            // Retry the discard before anything else: a leftover copy could be mistaken for one that may run.
            (Phase::Discarding { .. }, Input::Outcome(Action::Discard, Outcome::Failed(reason))) => {
                self.retry = Some(now.after(AFTER_FAILURE));
                vec![self.tell(What::Failed(Action::Discard, reason))]
            }
            (Phase::Discarding { over }, Input::Outcome(Action::Discard, _)) => {
                let mut effects = vec![self.tell(What::Step(Step::Discarded))];
                effects.extend(if over { self.close() } else { self.wait(now) });
                effects
            }
            (Phase::Discarding { .. }, Input::Tick) if self.is_due(now) => {
                self.retry = None;
                vec![self.act(Action::Discard)]
            }
            _ => vec![],
        }
    }

    fn committed(
        &mut self,
        now: Time,
        at: Time,
        event: Event,
        fits: impl FnOnce() -> Result<(), Reason>,
    ) -> Vec<Effect> {
        match event {
            // Finish discarding the leftovers from before a restart. `Site::stand_by` then rejoins the handoff.
            Event::Awarded { .. } | Event::Passed { .. } if matches!(self.phase, Phase::Discarding { over: true }) => {
                vec![]
            }

            // H3: the award starts the first attempt.
            Event::Awarded { award, .. } => {
                self.attempt = 1;
                self.award = Some(award);
                match (self.is_winner(), self.lapsed) {
                    (true, false) => self.prepare(now),
                    (true, true) => self.prepare_if(now, fits()),
                    (false, _) => vec![],
                }
            }
            Event::Passed { attempt, .. } => {
                let had = self.holds_copy();
                (self.attempt, self.declined) = (attempt, None);
                match (had, self.is_winner()) {
                    // This site's attempt has ended.
                    (true, _) => self.discard(now, false),
                    (false, true) => self.prepare_if(now, fits()),
                    (false, false) => vec![],
                }
            }

            Event::Readied { .. } if self.is_winner() => {
                self.readied = Some(at);
                vec![]
            }

            // H6, early: the ledger has caught up with the container.
            Event::Received { owner, .. } if owner == self.me && self.runs_ahead() => {
                (self.resumed_early, self.last_sent) = (None, now);
                (self.phase == Phase::Running).then(|| self.done()).into_iter().collect()
            }

            // H7: otherwise only the committed `Receipt` allows the container to run here.
            Event::Received { owner, .. } if owner == self.me && now.since(at) > self.timeouts.fresh => {
                self.enter(now, Phase::Belated);
                vec![]
            }
            Event::Received { owner, .. } if owner == self.me => {
                self.spans.commit_ms = now.since(self.since);
                self.resume(now)
            }

            Event::Closed { .. } if matches!(self.phase, Phase::Discarding { .. }) => self.discard(now, true),
            Event::Closed { .. } => self.close(),
            Event::Ended { .. } | Event::Returned { .. } if self.holds_copy() => self.discard(now, true),
            Event::Ended { .. } | Event::Returned { .. } => self.close(),
            _ => vec![],
        }
    }

    fn is_winner(&self) -> bool {
        self.award.as_ref().and_then(|award| award.winner(self.attempt)) == Some(self.me)
    }

    fn is_for_me(&self, yielded: &Signed<Yield>) -> bool {
        yielded.author == self.source
            && yielded.body.offer == self.offer
            && yielded.body.attempt == self.attempt
            && yielded.body.target == self.me
            && yielded.body.epoch == self.epoch
    }

    fn holds_copy(&self) -> bool {
        !matches!(self.phase, Phase::Waiting | Phase::Over)
    }

    fn prepare(&mut self, now: Time) -> Vec<Effect> {
        self.began = now;
        self.enter(now, Phase::Preparing);
        vec![self.act(Action::Prepare { source: self.source })]
    }

    /// Handles a win without a reservation: prepares if the container still fits, and declines otherwise.
    fn prepare_if(&mut self, now: Time, fits: Result<(), Reason>) -> Vec<Effect> {
        match fits {
            Ok(()) => self.prepare(now),
            Err(reason) => {
                self.last_sent = now;
                self.refuse(reason)
            }
        }
    }

    /// Resubmits `Ready` after half of [`Timeouts::fresh`], up to `most` times.
    fn renew(&mut self, now: Time, most: u8) -> Vec<Effect> {
        if self.renewals >= most || now.since(self.last_sent).0 < self.timeouts.fresh.0 / 2 {
            return vec![];
        }
        (self.renewals, self.last_sent) = (self.renewals + 1, now);
        vec![self.ready()]
    }

    fn accept(&mut self, yielded: Signed<Yield>) {
        let Yield { freeze_ms, collect_ms, .. } = yielded.body;
        self.spans = Spans { freeze_ms, collect_ms, ..self.spans };
        self.yielded = Some(yielded);
    }

    /// Starts the restore in a mode that needs all pages before the `Receipt`.
    fn complete(&mut self, now: Time) -> Vec<Effect> {
        self.enter(now, Phase::Completing);
        vec![self.act(Action::Restore)]
    }

    /// Takes a container that has all that its mode needs before the resume: at once in an early attempt, and else by the ledger.
    fn take(&mut self, now: Time) -> Vec<Effect> {
        self.resume_early(now).unwrap_or_else(|| self.claim(now))
    }

    /// Without post-copy the container is restored already. If a reboot has lost that copy, `Resume` restores it again.
    fn restore_unless_complete(&self) -> Option<Effect> {
        (!self.completes_before_resume).then(|| self.act(Action::Restore))
    }

    fn claim(&mut self, now: Time) -> Vec<Effect> {
        self.enter(now, Phase::Claiming);
        let promise = self
            .yielded
            .clone()
            .map(|yielded| Effect::Journal(JournalEntry::Receipt { attempt: self.attempt, yielded }));
        // A restored copy runs nothing, so the restore need not wait for the journal's sync.
        self.restore_unless_complete().into_iter().chain(promise).chain(self.receipt()).collect()
    }

    fn resume(&mut self, now: Time) -> Vec<Effect> {
        self.enter(now, Phase::Resuming);
        self.resumed_early = None;
        vec![
            Effect::Journal(JournalEntry::Resume { offer: self.offer }),
            self.tell(What::Step(Step::Resuming)),
            self.act(Action::Resume),
        ]
    }

    fn give_back(&mut self, now: Time, reason: Reason) -> Vec<Effect> {
        self.enter(now, Phase::Returning);
        vec![Effect::Journal(JournalEntry::Abort { offer: self.offer }), self.abort(reason)]
    }

    /// Declines because the checkpoint has not come in time.
    fn stop_waiting(&mut self, now: Time) -> Vec<Effect> {
        self.decline(now, Action::Fetch { source: self.source, root: Hash::ZERO }, Reason::Silent)
    }

    fn decline(&mut self, now: Time, action: Action, reason: Reason) -> Vec<Effect> {
        let mut effects = vec![self.tell(What::Failed(action, reason.clone()))];
        effects.extend(self.refuse(reason));
        effects.extend(self.discard(now, false));
        effects
    }

    fn discard(&mut self, now: Time, over: bool) -> Vec<Effect> {
        if matches!(self.phase, Phase::Discarding { .. }) {
            // The discard is already requested.
            self.phase = Phase::Discarding { over };
            return vec![];
        }
        self.enter(now, Phase::Discarding { over });
        vec![self.act(Action::Discard)]
    }

    fn wait(&mut self, now: Time) -> Vec<Effect> {
        self.enter(now, Phase::Waiting);
        vec![]
    }

    fn close(&mut self) -> Vec<Effect> {
        self.phase = Phase::Over;
        vec![Effect::Journal(JournalEntry::Closed { offer: self.offer })]
    }

    fn enter(&mut self, now: Time, phase: Phase) {
        self.phase = phase;
        self.retry = None;
        self.since = now;
        self.last_sent = now;
    }

    fn is_due(&self, now: Time) -> bool {
        self.retry.is_some_and(|at| at <= now)
    }
}
