//! The page service's traffic with the source: sends faults and pushes, applies the replies, and detects silence.

use std::time::Instant;

use super::error::{ServiceError, WireError};
use super::link::LinkEvent;
use super::page_size;
use super::push_window::{PUSH, PushWindow, WINDOW_MAX};
use super::space::Run;
use super::state::{Event, Origin};
use super::wire::{Batch, Content, Request, UNASKED_MAX};
use super::worker::Worker;

/// The most pages in deferred fills: a full push window, and as much again for faults. Without this limit, a source
/// that sends unrequested pages could exhaust the memory.
const DEFERRED_MAX: u64 = 2 * WINDOW_MAX;

impl Worker {
    /// Sends a request to the source, or drops it while disconnected: a reconnect wakes all threads, and they fault again.
    pub(super) fn ask(&mut self, request: Request) {
        if let Some(requests) = &self.state.requests {
            // The send fails only if the connection has just ended, and `LinkEvent::Lost` follows then.
            let _ = requests.send(request);
        }
    }

    /// Handles at most one event of the connection, so that the tasks' events keep their priority. Returns whether there was one.
    pub(super) fn hear(&mut self) -> Result<bool, ServiceError> {
        let Some(heard) = self.inbox.take() else { return Ok(false) };
        if !matches!(heard, LinkEvent::Lost(_)) {
            self.state.heard = Instant::now();
            if std::mem::take(&mut self.state.silent) {
                let _ = self.tell.send(Event::SourceBack);
            }
        }
        match heard {
            LinkEvent::Connected(requests) => {
                self.state.requests = Some(requests);
                for served in self.state.spaces.values_mut() {
                    // Also needed on the first connection: the requests for earlier faults were dropped.
                    served.space.reconnected();
                    let woken = served.memory.wake_all();
                    woken.map_err(|source| ServiceError::System { what: "wake waiting threads", source })?;
                }
                for shared in &mut self.state.shared {
                    shared.space.reconnected();
                    shared.woken();
                }
            }
            LinkEvent::Batch(batch) if batch.is_unasked => self.keep_unasked(batch),
            LinkEvent::Batch(batch) if self.state.requests.is_some() => self.take_batch(&batch)?,
            // Drop a batch from a refused connection; its pages are requested again.
            LinkEvent::Batch(_) => {}
            LinkEvent::Lost(error) => {
                if self.state.requests.take().is_some() || !matches!(error, WireError::Lost(_)) {
                    let _ = self.tell.send(Event::ConnectionLost(error));
                }
                self.state.push_window = PushWindow::new();
            }
        }
        Ok(true)
    }

    /// Closes the connection to a source that violates the protocol. The link thread reconnects.
    fn refuse(&mut self, why: &'static str) {
        self.state.requests = None;
        let _ = self.tell.send(Event::ConnectionLost(WireError::Broken(why)));
        self.breaker.cut();
    }

    /// Keeps pages that came without a request. Those beyond the limit are dropped, and requested later.
    fn keep_unasked(&mut self, batch: Batch) {
        self.state.unasked_pages += (batch.bytes.len() as u64 / page_size()).max(1);
        self.state.unasked.extend((self.state.unasked_pages <= UNASKED_MAX).then_some(batch));
    }

    /// Fills the pages that came without a request, once CRIU has mapped all memory or a thread waits for a page.
    pub(super) fn fill_unasked(&mut self) -> Result<(), ServiceError> {
        if self.state.mapped || self.state.spaces.values().any(|served| !served.waiting.is_empty()) {
            std::mem::take(&mut self.state.unasked).iter().try_for_each(|batch| self.take_batch(batch))?;
        }
        Ok(())
    }

    fn take_batch(&mut self, batch: &Batch) -> Result<(), ServiceError> {
        if self.state.kept() > DEFERRED_MAX * page_size() {
            self.refuse("more pages than were requested");
            return Ok(());
        }
        let progress = &mut self.state.progress;
        progress.wire_bytes += batch.wire_bytes;
        // A restarted service never sees `released`; it only learns from the guard that the restore has finished.
        let is_late = self.shared.released() || progress.restored;
        // A batch without entries is a keep-alive.
        if is_late && !batch.entries.is_empty() {
            progress.late_root =
                blake3::Hasher::new().update(&progress.late_root).update(batch.hash.as_bytes()).finalize().into();
        }
        let now = Instant::now();
        for entry in &batch.entries {
            let (pid, image, pages) = (entry.pid, entry.address, u64::from(entry.pages));
            let pushed = if batch.is_unasked { pages } else { self.state.push_window.arrived(pid, image, pages, now) };
            let origin = if pushed > 0 && pages > 1 { Origin::Push } else { self.origin(pid, image, pushed) };
            let content = match &entry.content {
                Content::Bytes(range) => Some(&batch.bytes[range.clone()]),
                Content::Zero => None,
                Content::Same => {
                    self.is_the_same(pid, image, pages)?;
                    continue;
                }
                Content::Unreadable => {
                    return Err(ServiceError::Lost { pid, address: image, pages: entry.pages });
                }
            };
            self.fill_all(0, pid, image, pages, content, origin)?;
        }
        Ok(())
    }

    /// Attributes a received page to a fault or a push. A pushed page counts as a fault if a thread waits for it.
    fn origin(&self, pid: i32, image: u64, pushed: u64) -> Origin {
        let mut spaces = self.state.spaces.values().filter(|served| served.pid == pid);
        let awaited = spaces
            .any(|served| served.space.locate(image, 1).iter().any(|run| served.waiting.contains_key(&run.current)));
        let awaited =
            awaited || self.shared_at(pid, image).is_some_and(|index| self.state.shared[index].is_awaited(image));
        if awaited || pushed == 0 { Origin::Fault } else { Origin::Push }
    }

    /// Requests pages in the background, up to the push window. Until CRIU has mapped all memory, pages could not be
    /// filled on arrival, so only confirmations of pre-copied shared memory are requested.
    pub(super) fn ask_ahead(&mut self) {
        if self.state.requests.is_none() {
            return;
        }
        let kept = self.state.kept() / page_size();
        let ids: Vec<u64> = if self.state.mapped { self.state.spaces.keys().copied().collect() } else { Vec::new() };
        for id in ids {
            while self.state.push_window.allows(kept)
                && let Some(served) = self.state.spaces.get_mut(&id)
                && let Some(run) = served.space.next_push(PUSH)
            {
                let pid = served.pid;
                self.push(pid, run, false);
            }
        }
        let watched = self.shared_is_watched();
        for index in 0..self.state.shared.len() {
            while self.state.push_window.allows(kept)
                && let Some(run) = self.state.shared[index].next_push(watched)
            {
                let pid = self.state.shared[index].mapped.home;
                self.push(pid, run, self.store.had(pid, run.image, run.pages));
            }
        }
    }

    fn push(&mut self, pid: i32, run: Run, had: bool) {
        self.state.push_window.asked(pid, run.image, run.pages, Instant::now());
        self.ask(Request::Push { pid, address: run.image, pages: run.pages, had });
    }

    pub(super) fn check_source(&mut self) {
        let quiet = self.state.heard.elapsed();
        if quiet > self.stale && self.state.requests.is_some() {
            self.breaker.cut();
        }
        if quiet > self.silence && !self.state.silent && self.state.remote() > 0 {
            self.state.silent = true;
            let _ = self.tell.send(Event::SourceSilent);
        }
    }
}
