//! The pre-copy sender's state under its lock: runs tracking rounds, fills frames and counts the target's acknowledgements.

use std::io::Read;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::Progress;
use crate::criu::inner_pid;
use crate::dirty::ranges::{bytes as bytes_of, push, union};
use crate::dirty::{self, Phase, Tracker, Tree, TreeRound};
use crate::pages::{Close, WireError, bytes, page_bytes, page_size};
use crate::precopy::Error;
use crate::precopy::copies::{Copies, Queue};
use crate::precopy::outcome::{Final, Valid};
use crate::precopy::shared_memory::{self, Sent};
use crate::precopy::wire::{Encoder, received, target_greeted};

/// The most pages read for one frame. Zero and duplicate pages take hardly any space, so the frame's size is no limit for them.
const FRAME_READS: u64 = 1024;

/// The written pages that are read to estimate how much of all of them has changed.
const SAMPLES: u64 = 32;

/// The most pages in one read of a task's memory.
pub(super) const READ_PAGES: u64 = 64;

/// The sender's stages, in order. The stage never goes back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Running,
    /// The tree is about to be frozen.
    Paused,
    Finished,
    Ended,
}

/// The comparison of the frozen tasks' shared memory.
pub(super) enum Comparison {
    None,
    /// The worker is to begin it.
    Asked,
    /// It has begun, and the target has or will get the present content of these pages.
    Confirmed(Valid),
}

pub(super) struct Shared {
    pub state: Mutex<State>,
    pub changed: Condvar,
    pub close: Close,
}

pub(super) struct State {
    /// The dirty page tracker; `None` once tracking has ended.
    pub tree: Option<Tree>,
    pub copies: Copies,
    pub queue: Queue,
    pub void: Queue,
    /// The ranges of shared memory that remain to be compared and sent.
    pub shared_queue: Queue,
    pub sent: Sent,
    pub comparison: Comparison,
    pub encoder: Encoder,
    pub stage: Stage,
    pub greeted: bool,
    /// Whether the freeze waits for the dirty pages to become few.
    pub is_urged: bool,
    /// The stream's last frame, until the worker sends it.
    pub last: Option<Vec<u8>>,
    pub failure: Option<Error>,
    pub progress: Progress,
}

impl Shared {
    /// Waits until the state satisfies `holds`, for at most `limit`.
    pub fn wait(&self, limit: Duration, holds: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !holds(state), limit);
        state
    }

    /// Waits until the state satisfies `holds`, or the pre-copy has left `Running` or failed.
    pub fn wait_running(&self, holds: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        self.wait_until(|state| !state.runs() || holds(state))
    }

    pub fn wait_until(&self, holds: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| !holds(state));
        state
    }

    pub fn fail(&self, error: Error) {
        let mut state = self.state.lock();
        if state.stage < Stage::Ended && !state.progress.failed {
            tracing::info!(error = &error as &dyn std::error::Error, "pre-copy failed");
            state.progress.failed = true;
            state.failure = Some(error);
        }
        drop(state);
        self.changed.notify_all();
        (self.close)();
    }

    /// Reads the target's greeting and acknowledgements until the connection ends.
    pub fn hear(&self, read: &mut impl Read) {
        if let Err(error) = self.listen(read) {
            self.fail(Error::Wire(error));
        }
    }

    fn listen(&self, read: &mut impl Read) -> Result<(), WireError> {
        let warm = target_greeted(read)?.index();
        let mut state = self.state.lock();
        state.encoder.reuse(warm);
        state.greeted = true;
        drop(state);
        self.changed.notify_all();
        loop {
            let received = match received(read) {
                Ok(received) => received,
                Err(_) if self.state.lock().has_arrived() => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            let progress = &mut self.state.lock().progress;
            if received < progress.received || received > progress.wire_bytes {
                return Err(WireError::Broken("acknowledgement out of range"));
            }
            progress.received = received;
            self.changed.notify_all();
        }
    }
}

impl State {
    pub fn runs(&self) -> bool {
        self.stage == Stage::Running && !self.progress.failed
    }

    pub fn compares(&self) -> bool {
        self.stage == Stage::Paused && !self.progress.failed && matches!(self.comparison, Comparison::Confirmed(_))
    }

    /// Queues all shared memory to be compared and sent.
    pub fn queue_shared(&mut self) {
        self.shared_queue = shared_memory::look(self.tree.iter().flat_map(Tree::trackers).map(Tracker::pid));
    }

    pub fn has_arrived(&self) -> bool {
        self.stage >= Stage::Finished && self.progress.received == self.progress.wire_bytes
    }

    pub fn look(&mut self, phase: Phase) -> Result<TreeRound, Error> {
        let tree = self.tree.as_mut().ok_or(Error::Ended)?;
        let begun = Instant::now();
        let round = tree.round(phase)?;
        self.progress.look = begun.elapsed();
        let image = |pid| inner_pid(u32::try_from(pid).ok()?).ok().and_then(|image| i32::try_from(image).ok());
        let void = self.copies.follow(&round, image);
        self.void.extend(void);
        self.progress.rounds += 1;
        self.progress.remaining = self.copies.lacking();
        self.progress.found = self.progress.remaining;
        Ok(round)
    }

    /// Estimates the thousandths of a round's written pages that would be sent, from a sample of them.
    pub fn changed_share(&self, round: &TreeRound, buffer: &mut [u8]) -> u64 {
        let stride = (round.written_bytes() / page_size()).div_ceil(SAMPLES).max(1) * page_size();
        let (mut skip, mut cost, mut size) = (0, 0, 0);
        for (pid, range) in round.processes.iter().flat_map(|(pid, its)| its.written.iter().map(move |it| (*pid, it))) {
            let mut address = range.start + skip;
            while address < range.end {
                let (wanted, page) = (address..address + page_size(), &mut buffer[..page_bytes()]);
                let is_read =
                    dirty::read_pages(pid, std::slice::from_ref(&wanted), page).is_ok_and(|it| !it.is_empty());
                let image = self.copies.image(pid).filter(|_| is_read);
                cost += image.map_or(page.len(), |image| self.encoder.cost((image, address), page)) as u64;
                (size, address) = (size + page_size(), address + stride);
            }
            skip = address - range.end;
        }
        // Each patch has a head too.
        (cost * 1000).checked_div(size).unwrap_or(1000).max(10)
    }

    /// The bytes of memory that were sent, less those that patches have left out.
    pub fn carried(&self) -> u64 {
        self.progress.copied - self.encoder.spared
    }

    pub fn finish(&mut self) -> Result<Final, Error> {
        if self.progress.failed {
            return Err(self.failure.take().unwrap_or(Error::Ended));
        }
        let round = self.look(Phase::Stopped)?;
        let mut valid = std::mem::take(&mut self.copies).valid(&round);
        if let Comparison::Confirmed(shared) = std::mem::replace(&mut self.comparison, Comparison::None) {
            for (image, confirmed) in shared {
                let ranges = valid.entry(image).or_default();
                *ranges = union(ranges, &confirmed);
            }
        }
        self.encoder.end();
        let mut frame = Vec::new();
        self.encoder.finish(&mut frame, false).map_err(WireError::Lost)?;
        self.progress.wire_bytes += frame.len() as u64;
        self.last = Some(frame);
        self.stage = Stage::Finished;
        Ok(Final::new(self.encoder.transcript(), valid))
    }

    /// Fills the frame from the queues: void ranges first, then private pages, then shared ones.
    pub fn fill(&mut self, buffer: &mut [u8]) {
        while let Some((pid, range)) = self.void.front_mut() {
            let pages = self.encoder.void(*pid, range);
            range.start += pages * page_size();
            if range.is_empty() {
                self.void.pop_front();
            } else if pages == 0 {
                return;
            }
        }
        let mut reads = FRAME_READS;
        while let Some(room) = Some(self.encoder.room().min(READ_PAGES).min(reads)).filter(|room| *room > 0) {
            if let Some((pid, wanted)) = next(&mut self.queue, room) {
                let bytes = bytes_of(&wanted);
                reads -= bytes / page_size();
                self.progress.remaining = self.progress.remaining.saturating_sub(bytes);
                self.add(pid, &wanted, buffer);
            } else if let Some((pid, wanted)) = next(&mut self.shared_queue, room) {
                reads -= bytes_of(&wanted) / page_size();
                self.add_shared(pid, &wanted, buffer);
            } else {
                return;
            }
        }
    }

    /// Reads shared pages, and adds to the frame those whose current content the target lacks.
    fn add_shared(&mut self, pid: i32, wanted: &[std::ops::Range<u64>], buffer: &mut [u8]) {
        let Some(image) = self.copies.image(pid) else { return };
        // Pages that were unmapped meanwhile are skipped.
        let read = dirty::read_pages(pid, wanted, buffer).unwrap_or_default();
        let addresses = read.into_iter().flat_map(|range| range.step_by(page_bytes()));
        for (address, content) in addresses.zip(buffer.chunks_exact(page_bytes())) {
            let Some(is_new) = self.sent.put((image, address), content) else { continue };
            if is_new {
                self.encoder.pages(image, address, content);
                self.progress.copied += page_size();
            }
            if let Comparison::Confirmed(confirmed) = &mut self.comparison {
                push(confirmed.entry(image).or_default(), address..address + page_size());
            }
        }
    }

    /// Reads pages and adds them to the frame. Those that cannot be read are not sent.
    fn add(&mut self, pid: i32, wanted: &[std::ops::Range<u64>], buffer: &mut [u8]) {
        let (Some(image), Some(tree)) = (self.copies.image(pid), &mut self.tree) else { return };
        let read = match tree.read(pid, wanted, buffer) {
            Ok(read) => read,
            Err(error) => {
                tracing::debug!(error = &error as &dyn std::error::Error, pid, "cannot read memory for pre-copy");
                return;
            }
        };
        let mut rest = &*buffer;
        for range in &read {
            let (content, after) = rest.split_at(bytes((range.end - range.start) / page_size()));
            self.encoder.pages(image, range.start, content);
            // These private pages replace any shared ones that the target had at this address, which may become shared again.
            self.sent.forget(image, range);
            rest = after;
        }
        self.progress.copied += bytes_of(&read);
        self.copies.sent(pid, read);
    }
}

/// Takes at most `most` pages of one task from the front of the queue.
fn next(queue: &mut Queue, most: u64) -> Option<(i32, Vec<std::ops::Range<u64>>)> {
    let (pid, mut room, mut taken) = (queue.front()?.0, most * page_size(), Vec::new());
    while let Some((_, range)) = queue.front_mut().filter(|(next, _)| *next == pid && room > 0) {
        let end = range.end.min(range.start + room);
        room -= end - range.start;
        push(&mut taken, range.start..end);
        range.start = end;
        if range.is_empty() {
            queue.pop_front();
        }
    }
    Some((pid, taken))
}
