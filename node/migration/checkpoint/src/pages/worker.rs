//! The page service's thread, which fills all pages. In order of priority it handles the tasks' events (through the
//! guard), pages from the source, deferred fills, and pages from the local store. It keeps as many requests in flight
//! as the link carries.
//!
//! Invariant: no page is filled between asking the guard for events and applying them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::MsgFlags;

use super::error::ServiceError;
use super::fill::{DeferredFill, ServedSpace};
use super::guard_protocol::{GuardMessage, Packet, receive, send};
use super::image::{check_mapped, lazy_runs, tasks_with_memory};
use super::link::{Breaker, Inbox, LinkEvent};
use super::page_size;
use super::push_window::PushWindow;
use super::shared::{self, SharedSpace, Windows};
use super::space::{Fault, Space};
use super::state::{Event, Progress, Shared};
use super::store::Store;
use super::takeover::Takeover;
use super::task_memory::TaskMemory;
use super::wire::{Batch, Request};

/// The longest `poll` timeout, so that deadlines are checked at least this often.
pub(super) const TICK_MS: u16 = 50;

/// The service thread's resources and state.
pub(super) struct Worker {
    pub images: PathBuf,
    pub store: Box<dyn Store>,
    /// A reusable buffer for pages read from `store`.
    pub stored: Vec<u8>,
    pub stale: Duration,
    pub silence: Duration,
    pub takeover: Takeover,
    pub shared: Arc<Shared>,
    pub breaker: Breaker,
    pub inbox: Inbox<LinkEvent>,
    pub tell: Sender<Event>,
    pub state: State,
}

/// The service thread's record of the tasks' memory, the guard and the connection to the source.
pub(super) struct State {
    pub spaces: BTreeMap<u64, ServedSpace>,
    /// The tasks' shared memory objects.
    pub shared: Vec<SharedSpace>,
    /// Closed address spaces, kept while the guard's event log is replayed, since others may have been forked from them.
    ghosts: BTreeMap<u64, Space>,
    /// The number of messages of the guard's event log that remain to be replayed.
    pub history: u64,
    /// The log of address spaces and their changes, for replay to a replacement guard.
    pub event_log: Vec<GuardMessage>,
    /// Tasks that CRIU has handed over so far.
    handed: usize,
    /// CRIU has mapped all memory of all tasks.
    pub mapped: bool,
    /// Shared memory is registered with userfaultfd.
    watched: bool,
    /// The tasks have no userfaultfd, so their pages are written.
    is_written: bool,
    pub later: Vec<DeferredFill>,
    pub progress: Progress,
    /// The guard's packets that arrived while the service waited for the reply to a `Read`.
    early: VecDeque<Packet>,
    /// The queue of requests to the source; `None` while there is no connection.
    pub requests: Option<Sender<Request>>,
    pub push_window: PushWindow,
    /// The batches that answer no request and are not filled yet, and the pages in all such batches so far.
    pub unasked: Vec<Batch>,
    pub unasked_pages: u64,
    pub heard: Instant,
    pub silent: bool,
}

impl State {
    pub fn new(history: u64) -> Self {
        Self {
            spaces: BTreeMap::new(),
            shared: Vec::new(),
            ghosts: BTreeMap::new(),
            history,
            event_log: Vec::new(),
            handed: 0,
            mapped: false,
            watched: false,
            is_written: false,
            later: Vec::new(),
            progress: Progress::default(),
            early: VecDeque::new(),
            requests: None,
            push_window: PushWindow::new(),
            unasked: Vec::new(),
            unasked_pages: 0,
            heard: Instant::now(),
            silent: false,
        }
    }

    /// Whether no page may be filled yet. Until CRIU holds the tasks, a write could hit its own memory at the same address.
    pub const fn awaits_hold(&self) -> bool {
        self.is_written && !self.mapped
    }

    /// The pages that must still come from the source.
    pub fn remote(&self) -> u64 {
        let own = self.spaces.values().map(|served| served.space.remote());
        own.chain(self.shared.iter().map(|shared| shared.space.remote())).sum()
    }

    /// The bytes that deferred fills occupy.
    pub fn kept(&self) -> u64 {
        self.later.iter().map(DeferredFill::bytes).sum()
    }
}

impl Worker {
    pub fn run(mut self) -> Result<(), ServiceError> {
        let served = self.serve();
        if let Err(ServiceError::GuardDied) = served
            && !self.shared.stopped()
        {
            self.kill_tasks();
        }
        self.publish();
        if let Err(error) = &served {
            // The stored pages end with this service.
            *self.shared.remote.lock() = None;
            tracing::warn!(error = error as &dyn std::error::Error, "the page service ended with pages missing");
            self.breaker.stop();
        }
        served
    }

    fn serve(&mut self) -> Result<(), ServiceError> {
        let shared = shared::read(&self.images)?.into_iter();
        self.state.shared = shared.map(|shared| SharedSpace::new(shared, &*self.store)).collect();
        self.state.progress.lazy = self.state.shared.iter().map(|shared| shared.space.missing()).sum();
        // Replay the guard's whole event log before filling any page.
        while self.state.history > 0 {
            if let Some((messages, descriptors)) = self.packet(MsgFlags::empty())? {
                self.state.history = self.state.history.saturating_sub(messages.len() as u64);
                self.act(messages, descriptors)?;
            }
        }
        self.state.ghosts.clear();
        let mut idle = false;
        loop {
            self.await_work(idle)?;
            if self.shared.stopped() {
                return Err(ServiceError::Stopped);
            }
            self.look_whether_held()?;
            let heard = self.hear()?;
            self.watch_if_all_are_held()?;
            let tried = self.try_again()?;
            self.fill_unasked()?;
            self.ask_ahead();
            let stored = self.fill_from_store()?;
            self.close_complete_spaces()?;
            self.publish();
            if self.complete() {
                return self.finish();
            }
            self.check_source();
            idle = !(heard || tried || stored);
        }
    }

    /// Polls the guard, the inbox and the userfaultfds, and applies the tasks' events. Blocks only if `idle`.
    fn await_work(&mut self, idle: bool) -> Result<(), ServiceError> {
        let soon = self.state.later.iter().map(|later| later.due).min();
        let timeout = match soon {
            _ if !idle => PollTimeout::ZERO,
            Some(due) => {
                let wait = due.saturating_duration_since(Instant::now()).as_millis();
                PollTimeout::from(u16::try_from(wait + 1).unwrap_or(TICK_MS).min(TICK_MS))
            }
            None => PollTimeout::from(TICK_MS),
        };
        let guard = self.shared.guard();
        let fds = [guard.as_fd(), self.inbox.bell()];
        let faulting = || self.state.spaces.iter().filter_map(|(id, served)| Some((*id, served.memory.uffd()?)));
        let spaces = faulting().map(|(_, uffd)| uffd.as_fd());
        let mut polled: Vec<_> = fds.into_iter().chain(spaces).map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        match poll(&mut polled, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(source) => return Err(ServiceError::System { what: "wait for events", source }),
        }
        let ready: Vec<bool> = polled.iter().map(|fd| fd.any().unwrap_or(false)).collect();
        let eventful: Vec<u64> =
            faulting().zip(&ready[2..]).filter(|(_, ready)| **ready).map(|((id, _), _)| id).collect();
        if ready[1] {
            self.inbox.answer_bell();
        }
        if ready[0] {
            self.hear_guard()?;
        }
        eventful.into_iter().try_for_each(|id| self.read_events(id))
    }

    fn hear_guard(&mut self) -> Result<(), ServiceError> {
        loop {
            match self.packet(MsgFlags::MSG_DONTWAIT) {
                Ok(Some((messages, descriptors))) => self.act(messages, descriptors)?,
                Ok(None) => return Ok(()),
                Err(_) => return self.respawn_guard(),
            }
        }
    }

    fn packet(&mut self, flags: MsgFlags) -> Result<Option<Packet>, ServiceError> {
        match receive(&*self.shared.guard(), flags) {
            Ok((messages, _)) if messages.is_empty() => Err(ServiceError::GuardDied),
            Ok(packet) => Ok(Some(packet)),
            Err(Errno::EAGAIN) => Ok(None),
            Err(_) => Err(ServiceError::GuardDied),
        }
    }

    /// Asks the guard to read the events of an address space, and applies them.
    pub(super) fn read_events(&mut self, id: u64) -> Result<(), ServiceError> {
        loop {
            self.takeover.event_page.clear();
            self.tell_guard(&GuardMessage::Read { id })?;
            if self.hear_events(id)? {
                break;
            }
        }
        while let Some((messages, descriptors)) = self.state.early.pop_front() {
            self.act(messages, descriptors)?;
        }
        Ok(())
    }

    /// Waits for the reply to a `Read` and applies it. Returns false if the guard died before replying and was replaced.
    fn hear_events(&mut self, id: u64) -> Result<bool, ServiceError> {
        loop {
            let packet = match self.packet(MsgFlags::empty()) {
                Ok(Some(packet)) => packet,
                Ok(None) => continue,
                Err(_) => {
                    let taken = self.takeover.taken(id)?;
                    self.act(taken, Vec::new())?;
                    self.respawn_guard()?;
                    return Ok(false);
                }
            };
            if matches!(packet.0.first(), Some(GuardMessage::Events { .. })) {
                self.act(packet.0, packet.1)?;
                return Ok(true);
            }
            self.state.early.push_back(packet);
        }
    }

    /// Sends a message to the guard, respawning the guard if it has died.
    pub(super) fn tell_guard(&mut self, message: &GuardMessage) -> Result<(), ServiceError> {
        while send(&*self.shared.guard(), std::slice::from_ref(message), &[]).is_err() {
            self.respawn_guard()?;
        }
        Ok(())
    }

    fn act(&mut self, messages: Vec<GuardMessage>, descriptors: Vec<OwnedFd>) -> Result<(), ServiceError> {
        let mut descriptors = descriptors.into_iter();
        for message in messages {
            if message.is_history() {
                self.state.event_log.push(message.clone());
            }
            match message {
                GuardMessage::Space { id, pid, parent } => {
                    let fd = descriptors.next().ok_or(ServiceError::GuardDied)?;
                    self.take_space(id, pid, parent, fd)?;
                }
                GuardMessage::Ghost { id, pid, parent } => {
                    self.state.handed += usize::from(parent.is_none());
                    let space = self.first(pid, parent)?;
                    self.state.ghosts.insert(id, space);
                }
                GuardMessage::Fault { id, address } => self.fault(id, address)?,
                GuardMessage::Remap { id, from, to, bytes } => {
                    self.state.progress.changes += 1;
                    let moved = from..from.saturating_add(bytes);
                    self.change(id, moved, |space| space.remap(from, to, bytes));
                }
                GuardMessage::Remove { id, range } => {
                    self.state.progress.changes += 1;
                    self.change(id, range.clone(), |space| space.remove(range));
                }
                GuardMessage::Unmap { id, range } => {
                    self.state.progress.changes += 1;
                    self.change(id, range.clone(), |space| space.unmap(range));
                }
                // Such tasks would read zeros, and a later write would undo theirs.
                GuardMessage::Finished { .. } if self.state.is_written && !self.state.spaces.is_empty() => {
                    self.tell_guard(&GuardMessage::Abandon)?;
                    return Err(ServiceError::RestoreBroke);
                }
                GuardMessage::Finished { zombies } => {
                    (self.state.progress.restored, self.state.progress.zombies) = (true, zombies);
                    self.store.tasks_run();
                    self.all_is_mapped();
                }
                GuardMessage::Broken => return Err(ServiceError::RestoreBroke),
                _ => {}
            }
        }
        Ok(())
    }

    /// Marks all memory as mapped once CRIU holds the tasks at `post-restore` and has handed all of them over.
    fn look_whether_held(&mut self) -> Result<(), ServiceError> {
        if !self.state.mapped && self.shared.held() && self.all_are_here()? {
            self.all_is_mapped();
        }
        Ok(())
    }

    /// Registers shared memory for a waiting caller, but only once all tasks' userfaultfds have arrived: CRIU may reach
    /// `post-restore` before that.
    fn watch_if_all_are_held(&mut self) -> Result<(), ServiceError> {
        if self.shared.caller().is_some() && self.all_are_here()? {
            self.watch_shared()?;
            self.state.watched = true;
            self.state.later.iter_mut().for_each(|later| later.due = Instant::now());
            // The send fails only if the caller has stopped waiting.
            let _ = self.shared.caller().take().map(|caller| caller.send(()));
        }
        Ok(())
    }

    /// Whether CRIU has handed over all tasks that may lack pages.
    pub(super) fn all_are_here(&self) -> Result<bool, ServiceError> {
        Ok(self.state.handed >= tasks_with_memory(&self.images)?)
    }

    /// Records that CRIU has mapped and registered all memory, and makes the deferred fills due.
    pub(super) fn all_is_mapped(&mut self) {
        self.state.mapped = true;
        self.state.later.iter_mut().for_each(|later| later.due = Instant::now());
    }

    fn take_space(&mut self, id: u64, pid: i32, parent: Option<u64>, fd: OwnedFd) -> Result<(), ServiceError> {
        let space = self.first(pid, parent)?;
        self.state.handed += usize::from(parent.is_none());
        self.state.progress.lazy += space.missing();
        self.state.progress.changes += u64::from(parent.is_some());
        let system = |what| move |source| ServiceError::System { what, source };
        let memory = TaskMemory::new(fd).map_err(system("prepare a userfaultfd"))?;
        if memory.uffd().is_none() {
            // Beside the mappings in the images lies CRIU's own memory, which still has all privileges.
            check_mapped(&self.images, pid, space.windows.ranges())?;
            self.state.is_written = true;
            self.shared.needs_all_pages.store(true, Ordering::Release);
        }
        // Wake the threads that blocked under an earlier service, so that they fault again.
        memory.wake_all().map_err(system("wake waiting threads"))?;
        self.state.spaces.insert(id, ServedSpace { pid, memory, space, waiting: BTreeMap::new() });
        Ok(())
    }

    /// The initial missing pages of an address space: its parent's if it was forked, otherwise the lazy pages in the images.
    fn first(&self, pid: i32, parent: Option<u64>) -> Result<Space, ServiceError> {
        let Some(parent) = parent else {
            let mut space = Space::new(&lazy_runs(&self.images, pid)?, &self.store.ranges(pid));
            space.windows = Windows::of(pid, self.state.shared.iter().map(|shared| &shared.mapped));
            return Ok(space);
        };
        let lives = self.state.spaces.get(&parent).map(|served| &served.space);
        let space = lives.or_else(|| self.state.ghosts.get(&parent)).map(Space::fork);
        // An unknown parent would have forked after it was closed, which a working guard never reports.
        space.ok_or(ServiceError::GuardDied)
    }

    /// Closes the service's and the guard's userfaultfd of an address space that is dead or has all its pages.
    pub(super) fn close_space(&mut self, id: u64) -> Result<(), ServiceError> {
        self.state.spaces.remove(&id);
        self.tell_guard(&GuardMessage::Gone { id })
    }

    /// Closes the address spaces that need no more pages, so that a process that forks often does not exhaust
    /// descriptors. A fill normally detects a dead task; while the source is disconnected, this probes for dead tasks
    /// too.
    fn close_complete_spaces(&mut self) -> Result<(), ServiceError> {
        if !self.state.mapped {
            return Ok(());
        }
        self.forget_unseen();
        let none_comes = self.state.requests.is_none();
        let lacks_shared = |space: &Space| {
            let mut shared = self.state.shared.iter().enumerate();
            shared.any(|(index, shared)| shared.space.missing() > 0 && space.windows.shows(index))
        };
        let has_all = |space: &Space| space.missing() == 0 && !lacks_shared(space);
        let needs_none = |served: &ServedSpace| has_all(&served.space) || none_comes && !served.memory.lives();
        let complete = |(id, served): (&u64, &ServedSpace)| needs_none(served).then_some(*id);
        let complete: Vec<u64> = self.state.spaces.iter().filter_map(complete).collect();
        complete.into_iter().try_for_each(|id| self.close_space(id))
    }

    /// Applies `change` to an address space, and wakes the threads that wait for a page in `range`.
    pub(super) fn change(&mut self, id: u64, range: Range<u64>, change: impl FnOnce(&mut Space)) {
        if let Some(ghost) = self.state.ghosts.get_mut(&id) {
            return change(ghost);
        }
        let Some(served) = self.state.spaces.get_mut(&id) else { return };
        change(&mut served.space);
        if !range.is_empty() {
            served.waiting.retain(|address, _| !range.contains(address));
            // Waking fails only for a range in which no thread waits.
            let _ = served.memory.wake(range);
        }
    }

    fn fault(&mut self, id: u64, address: u64) -> Result<(), ServiceError> {
        let Some(served) = self.state.spaces.get_mut(&id) else { return Ok(()) };
        if let Some(shared) = served.space.windows.find(address) {
            return self.fault_shared((id, address), shared);
        }
        let pid = served.pid;
        let fault = served.space.fault(address);
        if !matches!(fault, Fault::Wake | Fault::Zero) {
            served.waiting.entry(address).or_insert_with(Instant::now);
        }
        match fault {
            Fault::Zero => self.fill_zero(id, address),
            Fault::Wake => {
                self.change(id, address..address + page_size(), |_| ());
                Ok(())
            }
            Fault::Wait => Ok(()),
            Fault::Store(image) => self.fill_stored(id, image, 1),
            Fault::Ask(address) => {
                self.ask(Request::Fault { pid, address, had: false });
                Ok(())
            }
            Fault::Hurry(address) => {
                self.ask(Request::Hurry { pid, address });
                Ok(())
            }
        }
    }

    /// Whether shared memory is registered with userfaultfd. A finished restore implies that: tasks are released only afterwards.
    pub(super) fn shared_is_watched(&self) -> bool {
        self.state.watched || self.state.progress.restored
    }

    fn publish(&mut self) {
        let own = self.state.spaces.values().map(|served| served.space.missing());
        let shared = self.state.shared.iter().map(|shared| shared.space.missing());
        self.state.progress.missing = own.chain(shared).sum();
        // Wait until all address spaces are closed, so that a restarted service cannot take a complete one for incomplete.
        self.state.progress.whole = self.state.mapped && self.state.spaces.is_empty();
        self.shared.publish(&self.state.progress);
        *self.shared.remote.lock() = self.state.mapped.then(|| self.state.remote());
    }

    fn complete(&self) -> bool {
        self.state.progress.restored && self.state.progress.missing == 0 && self.state.early.is_empty()
    }

    /// Tells the source and the guard that no page is missing. Children forked later inherit all pages.
    fn finish(&mut self) -> Result<(), ServiceError> {
        self.ask(Request::Done);
        self.breaker.retire();
        self.tell_guard(&GuardMessage::Done)?;
        self.state.spaces.clear();
        self.state.progress.finished = true;
        Ok(())
    }
}
