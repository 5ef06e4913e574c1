//! The pre-copy sender's thread: repeats rounds until they converge, then keeps the target up to date until the freeze.

use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Options;
use super::state::{Comparison, Shared, Stage, State};
use crate::dirty::{Phase, Rounds, Sample, Verdict};
use crate::pages::{WireError, page_size};
use crate::precopy::wire::greet;
use crate::precopy::{Error, Valid};

/// The most unacknowledged bytes, including those in socket buffers: 7 ms at 10 Gbit/s.
const WINDOW: u64 = 8 << 20;

/// [`WINDOW`] once the rounds have ended. The freeze may come at any moment then, and the restore waits only briefly for frames
/// that are in flight: 17 ms at 1 Gbit/s.
const SETTLED_WINDOW: u64 = 2 << 20;

/// The fewest bytes from which throughput is estimated: a shorter transfer measures mostly latency.
const MEASURABLE: u64 = 1 << 20;

/// After the rounds, scans take at most 1/`LOOKING` of the time, and sending takes at most 1/`SENDING` of the link.
const LOOKING: u32 = 50;

const SENDING: u64 = 4;

/// The pause between two rounds for which the freeze waits, in which others get the sender's lock.
const URGED_PAUSE: Duration = Duration::from_millis(5);

/// The shortest interval between full comparisons of shared memory. They also take at most 1/`COMPARING` of the time.
const SHARED_INTERVAL: Duration = Duration::from_secs(1);

const COMPARING: u32 = 20;

/// The thread that tracks and sends pages.
pub(super) struct Worker {
    pub shared: Arc<Shared>,
    pub write: Box<dyn Write + Send>,
    pub options: Options,
    /// The thousandths of the written pages that have changed, as of the last scan.
    pub share_per_mille: u64,
    pub frame: Vec<u8>,
    pub buffer: Vec<u8>,
    pub looked: Instant,
}

impl Worker {
    pub fn run(mut self) {
        // Turn a panic into a failure, or the target would keep waiting. Inconsistent state is harmless, because a
        // failed pre-copy declares no page valid.
        let ended = catch_unwind(AssertUnwindSafe(|| self.copy().and_then(|()| self.end())));
        if let Err(error) = ended.unwrap_or(Err(Error::Ended)) {
            self.shared.fail(error);
        }
        // Dropping the tracker removes the write protection, which is slow and blocks readers of the tasks' memory. So
        // drop it outside the lock, and not while the frozen tasks are being read.
        let told = |state: &mut State| state.stage == Stage::Finished;
        let mut state = self.shared.state.lock();
        self.shared.changed.wait_while(&mut state, told);
        let tree = state.tree.take();
        drop(state);
        drop(tree);
    }

    fn copy(&mut self) -> Result<(), Error> {
        greet(&mut self.write).map_err(WireError::Lost)?;
        drop(self.shared.wait_running(|state| state.greeted));
        self.rounds()?;
        self.keep_up()?;
        self.catch_up()
    }

    /// Copies all memory, then the dirty pages in rounds, as long as their number shrinks.
    fn rounds(&mut self) -> Result<(), Error> {
        let mut rounds = Rounds::new(self.options.limits);
        let mut first = true;
        while let Some(sample) = self.look()? {
            match rounds.next(sample) {
                Verdict::Again => {
                    self.send(true, u64::MAX)?;
                    if std::mem::take(&mut first) {
                        self.send_shared()?;
                    }
                }
                verdict => {
                    // Resend the shared pages that changed during the rounds. They still need confirmation after the freeze.
                    self.send_shared()?;
                    let mut state = self.shared.state.lock();
                    state.progress.verdict = Some(verdict);
                    if state.runs() {
                        state.encoder.settled();
                    }
                    drop(state);
                    self.shared.changed.notify_all();
                    // No pages are queued, so send the settled marker in a frame of its own.
                    return self.send_frame(State::runs).map(drop);
                }
            }
        }
        Ok(())
    }

    /// Until the freeze, sends the dirty pages that have not been written for a whole interval. Pages written in every
    /// interval would be stale at once, so they are not sent at any link rate. Shared memory is refreshed less often.
    fn keep_up(&mut self) -> Result<(), Error> {
        let (mut extra, mut pause) = (self.options.extra_bytes, self.options.interval);
        let mut shared_due = Instant::now() + SHARED_INTERVAL;
        loop {
            let state = self.shared.wait(pause, |state| !state.runs() || state.is_urged);
            if !state.runs() || state.is_urged {
                return Ok(());
            }
            drop(state);
            let begun = Instant::now();
            let Some(sample) = self.look()? else { return Ok(()) };
            pause = self.options.interval.max(begun.elapsed() * LOOKING);
            let millis = u64::try_from(pause.as_millis()).unwrap_or(u64::MAX);
            let share = (sample.link / SENDING).saturating_mul(millis) / self.share_per_mille;
            let before = self.copied();
            self.send(false, share.min(extra) / page_size() * page_size())?;
            let comparing = Instant::now();
            if extra > 0 && comparing >= shared_due {
                self.send_shared()?;
                shared_due = Instant::now() + SHARED_INTERVAL.max(comparing.elapsed() * COMPARING);
            }
            extra = extra.saturating_sub(self.copied() - before);
        }
    }

    /// Sends all dirty pages in rounds, until the freeze.
    fn catch_up(&mut self) -> Result<(), Error> {
        while self.look()?.is_some() {
            self.send(true, u64::MAX)?;
            drop(self.shared.wait(URGED_PAUSE, |state| !state.runs()));
        }
        Ok(())
    }

    fn copied(&self) -> u64 {
        self.shared.state.lock().progress.copied
    }

    /// Scans the running tree for dirty pages. Returns `None` once the pre-copy is paused or has failed.
    fn look(&mut self) -> Result<Option<Sample>, Error> {
        let mut state = self.shared.state.lock();
        if !state.runs() {
            return Ok(None);
        }
        let now = Instant::now();
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.looked, now));
        let elapsed_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX).max(1);
        let round = state.look(Phase::Running)?;
        let (written, link) = (round.written_bytes(), state.progress.link);
        if state.progress.rounds > 1 {
            state.progress.dirty_rate = written.saturating_mul(1_000_000) / elapsed_us;
            self.share_per_mille = state.changed_share(&round, &mut self.buffer);
        }
        // A round costs only the changes. But pages that are left to the freeze go whole, so only their size may fit the budget.
        let budget = link.saturating_mul(self.options.limits.budget_ms) / 1000;
        let written = (written.saturating_mul(self.share_per_mille) / 1000).max(written.min(budget + 1));
        Ok(Some(Sample { written, elapsed_us, link }))
    }

    /// Sends the shared pages whose current content the target lacks.
    fn send_shared(&mut self) -> Result<(), Error> {
        self.shared.state.lock().queue_shared();
        while self.send_frame(State::runs)? {}
        Ok(())
    }

    /// Sends at most `most` bytes of dirty pages, only cold ones unless `all`, and waits for their acknowledgement.
    fn send(&mut self, all: bool, most: u64) -> Result<(), Error> {
        let begun = Instant::now();
        let mut state = self.shared.state.lock();
        state.queue = state.copies.take(all, most);
        let copied = state.carried();
        drop(state);
        while self.send_frame(State::runs)? {}
        let mut state = self.shared.wait_running(|state| state.progress.received == state.progress.wire_bytes);
        let state = &mut *state;
        state.copies.put_back(&mut state.queue);
        state.progress.remaining = state.copies.lacking();
        let copied = state.carried() - copied;
        if state.runs() && copied > 0 && (copied >= MEASURABLE || state.progress.link == 0) {
            let took = u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX).max(1);
            state.progress.link = copied.saturating_mul(1_000_000) / took;
        }
        Ok(())
    }

    /// Sends one frame, if there is anything to send, and the state is one that `is_due` accepts.
    fn send_frame(&mut self, is_due: fn(&State) -> bool) -> Result<bool, Error> {
        let begun = Instant::now();
        let room = |state: &State| {
            let window = if state.progress.is_converged() { SETTLED_WINDOW } else { WINDOW };
            state.progress.received + window >= state.progress.wire_bytes
        };
        let mut state = self.shared.wait_until(|state| !is_due(state) || room(state));
        let waited = begun.elapsed();
        if !is_due(&state) {
            return Ok(false);
        }
        state.fill(&mut self.buffer);
        if state.encoder.is_empty() {
            return Ok(!state.queue.is_empty() || !state.shared_queue.is_empty());
        }
        state.encoder.finish(&mut self.frame, true).map_err(WireError::Lost)?;
        state.progress.wire_bytes += self.frame.len() as u64;
        drop(state);
        let begun = Instant::now();
        self.write.write_all(&self.frame).and_then(|()| self.write.flush()).map_err(WireError::Lost)?;
        let waited = waited + begun.elapsed();
        self.shared.state.lock().encoder.wrote(self.frame.len(), waited);
        Ok(true)
    }

    /// Compares shared memory whenever that is asked for, until `Sender::finish`. Then sends the last frame.
    fn end(&mut self) -> Result<(), Error> {
        let over = |state: &State| state.stage >= Stage::Finished || state.progress.failed;
        let last = loop {
            let mut state =
                self.shared.wait_until(|state| over(state) || matches!(state.comparison, Comparison::Asked));
            if over(&state) {
                break state.last.take();
            }
            state.comparison = Comparison::Confirmed(Valid::new());
            state.queue_shared();
            drop(state);
            while self.send_frame(State::compares)? {}
        };
        let Some(last) = last else { return Ok(()) };
        self.write.write_all(&last).and_then(|()| self.write.flush()).map_err(WireError::Lost)?;
        Ok(())
    }
}
