//! The page server at the source: reads the memory of frozen tasks and answers the target's requests, faults before
//! pushes.
//!
//! Non-goals: freezing and killing the tasks. The caller of [`Server::serve`] keeps them frozen and acts on the result.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io::BufReader;
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::Pid;
use parking_lot::{Condvar, Mutex};

use super::connection::Connection;
use super::error::WireError;
use super::prefetch::MissingPages;
use super::wire::{Batcher, Request, greet, greeted};
use super::{Store, bytes, page_size};
use crate::dirty;
use crate::precopy::Sent;
use crate::saved::SavedMemory;

/// Pages of a push that are sent between two checks for faults: 1 ms at 1 Gbit/s.
const PORTION: u64 = 32;
/// The most queued faults. A thread waits for one page at a time, and a process has at most 32,768 threads by default.
const FAULTS_MAX: usize = 1 << 16;
/// The most queued pushes. A target keeps far fewer in flight: see `push_window`.
const PUSHES_MAX: usize = 4096;
/// The interval of an idle source's keep-alives.
const IDLE: Duration = Duration::from_millis(500);

/// How a connection ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    /// The target has all pages.
    Done,
    /// The connection was lost: the target will connect again.
    Lost,
}

/// Why the page server ended a connection.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The target breaks the protocol.
    #[error("serve pages to the target")]
    Wire(#[from] WireError),
    /// A frozen task's memory cannot be read.
    #[error("read {pages} pages at {address:#x} of the frozen task {pid}; has it been killed?")]
    Memory {
        /// The task's pid on this host.
        pid: i32,
        /// The address of the first page.
        address: u64,
        /// The number of pages.
        pages: u64,
        /// The error of the read.
        #[source]
        source: dirty::Error,
    },
}

trait SharedStore: Store + Sync + std::fmt::Debug {}

impl<T: Store + Sync + std::fmt::Debug> SharedStore for T {}

/// Serves the memory of one container's frozen tasks.
#[derive(Debug, Clone)]
pub struct Server {
    tasks: HashMap<i32, Pid>,
    sent: Arc<Sent>,
    /// A saved checkpoint's memory, which is served in place of live tasks.
    saved: Option<Arc<dyn SharedStore>>,
    unasked: MissingPages,
}

impl Server {
    /// Creates a server for frozen tasks. `tasks` maps each task's pid in CRIU's images to its pid on this host.
    pub fn new(tasks: impl IntoIterator<Item = (i32, Pid)>) -> Self {
        Self { tasks: tasks.into_iter().collect(), sent: Arc::default(), saved: None, unasked: MissingPages::default() }
    }

    /// Serves the memory of a saved checkpoint.
    #[must_use]
    pub fn of_saved(memory: SavedMemory) -> Self {
        Self { saved: Some(Arc::new(memory)), ..Self::new([]) }
    }

    /// Serves the memory of a sleeping container.
    #[must_use]
    pub fn of_file(memory: crate::page_file::PageFile) -> Self {
        Self { saved: Some(Arc::new(memory)), ..Self::new([]) }
    }

    /// Sets the hashes of the pre-copied shared pages, so that unchanged ones are confirmed and not sent again.
    #[must_use]
    pub fn after(self, sent: Arc<Sent>) -> Self {
        Self { sent, ..self }
    }

    /// Sets the pages that are sent before the first answer.
    #[must_use]
    pub fn beginning_with(self, unasked: MissingPages) -> Self {
        Self { unasked, ..self }
    }

    /// Answers one target until it has all pages or the connection ends.
    ///
    /// # Errors
    /// When the target breaks the protocol, or the tasks' memory cannot be read any more; the target is told of the latter.
    pub fn serve(&self, mut connection: Connection) -> Result<Ending, ServeError> {
        let queue = Queue::default();
        std::thread::scope(|scope| {
            let mut requests = BufReader::new(connection.read);
            let put = &queue;
            let reader = scope.spawn(move || {
                let ended = self.listen(&mut requests, put);
                put.end();
                ended
            });
            let answered = self.answer(&mut connection.write, &queue);
            (connection.close)();
            let heard = reader.join().unwrap_or(Ok(Ending::Lost));
            match answered {
                Err(ServeError::Wire(WireError::Lost(_))) | Ok(()) => heard.map_err(ServeError::Wire),
                Err(error) => Err(error),
            }
        })
    }

    fn listen(&self, requests: &mut impl std::io::Read, queue: &Queue) -> Result<Ending, WireError> {
        let lost = |error| match error {
            WireError::Lost(_) => Ok(Ending::Lost),
            error => Err(error),
        };
        if let Err(error) = greeted(requests) {
            return lost(error);
        }
        loop {
            match Request::read(requests) {
                Ok(Request::Done) => return Ok(Ending::Done),
                Ok(request) => queue.put(request)?,
                Err(error) => return lost(error),
            }
        }
    }

    fn answer(&self, write: &mut impl std::io::Write, queue: &Queue) -> Result<(), ServeError> {
        greet(write).map_err(WireError::Lost)?;
        let mut batcher = Batcher::new().map_err(WireError::Lost)?;
        let mut content = vec![0; bytes(PORTION)];
        let mut send = |run: Option<Run>, is_unasked: bool| {
            if is_unasked {
                batcher.mark_unasked();
            }
            let read = run.map_or(Ok(()), |run| self.add(run, &mut content, &mut batcher));
            let sent = batcher.finish(|batch| write.write_all(batch).and_then(|()| write.flush()));
            sent.map_err(WireError::Lost)?;
            read
        };
        for (pid, _, range) in &self.unasked.0 {
            for address in range.clone().step_by(bytes(PORTION)) {
                let pages = PORTION.min((range.end - address) / page_size());
                send(Some(Run { pid: *pid, address, pages, had: false }), true)?;
            }
        }
        std::iter::from_fn(|| queue.next()).try_for_each(|run| send(run, false))
    }

    fn add(&self, run: Run, content: &mut [u8], batcher: &mut Batcher) -> Result<(), ServeError> {
        let content = &mut content[..bytes(run.pages)];
        let (pid, read) = match (&self.saved, self.tasks.get(&run.pid)) {
            (Some(saved), _) => {
                let failed = |source| dirty::Error::Os { operation: "read the saved memory of", pid: run.pid, source };
                (run.pid, saved.read(run.pid, run.address, content).map_err(failed))
            }
            (None, Some(pid)) => (pid.as_raw(), dirty::read_whole(pid.as_raw(), run.address, content)),
            (None, None) => return Err(ServeError::Wire(WireError::Broken("request for pages of an unknown task"))),
        };
        read.map_err(|source| {
            batcher.unreadable(run.pid, run.address, run.pages);
            ServeError::Memory { pid, address: run.address, pages: run.pages, source }
        })?;
        if run.had {
            batcher.changes(run.pid, run.address, content, |address, hash| self.sent.is(run.pid, address, hash));
        } else {
            batcher.pages(run.pid, run.address, content);
        }
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    pid: i32,
    address: u64,
    pages: u64,
    /// The target holds pre-copied versions of all pages of the run.
    had: bool,
}

/// The target's unanswered requests.
#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    filled: Condvar,
}

#[derive(Default)]
struct Waiting {
    faults: VecDeque<Run>,
    pushes: VecDeque<Run>,
    /// Pages of `pushes` that were sent before their turn.
    hurried: HashSet<(i32, u64)>,
    ended: bool,
}

impl Queue {
    fn put(&self, request: Request) -> Result<(), WireError> {
        self.waiting.lock().put(request)?;
        self.filled.notify_one();
        Ok(())
    }

    fn end(&self) {
        self.waiting.lock().ended = true;
        self.filled.notify_one();
    }

    /// Waits for the next run to send. Returns `Some(None)` if a keep-alive is due, and `None` once the requests have ended.
    fn next(&self) -> Option<Option<Run>> {
        let mut waiting = self.waiting.lock();
        loop {
            if waiting.ended {
                return None;
            }
            if let Some(run) = waiting.next() {
                return Some(Some(run));
            }
            if self.filled.wait_for(&mut waiting, IDLE).timed_out() {
                return Some(waiting.next());
            }
        }
    }
}

impl Waiting {
    fn put(&mut self, request: Request) -> Result<(), WireError> {
        match request {
            Request::Fault { pid, address, had } => self.faults.push_back(Run { pid, address, pages: 1, had }),
            Request::Hurry { pid, address } => {
                let asked = |run: &Run| {
                    run.pid == pid && (run.address..run.address + run.pages * page_size()).contains(&address)
                };
                if let Some(push) = self.pushes.iter().find(|run| asked(run))
                    && self.hurried.insert((pid, address))
                {
                    self.faults.push_back(Run { address, pages: 1, ..*push });
                }
            }
            Request::Push { pid, address, pages, had } => self.pushes.push_back(Run { pid, address, pages, had }),
            Request::Done => {}
        }
        if self.faults.len() > FAULTS_MAX || self.pushes.len() > PUSHES_MAX {
            return Err(WireError::Broken("too many requests in flight"));
        }
        Ok(())
    }

    fn next(&mut self) -> Option<Run> {
        if let Some(fault) = self.faults.pop_front() {
            return Some(fault);
        }
        loop {
            let mut run = self.pushes.pop_front()?;
            while run.pages > 0 && self.hurried.remove(&(run.pid, run.address)) {
                run = Run { address: run.address + page_size(), pages: run.pages - 1, ..run };
            }
            let ahead = |index: &u64| self.hurried.contains(&(run.pid, run.address + index * page_size()));
            let pages = (0..run.pages.min(PORTION)).take_while(|index| !ahead(index)).count() as u64;
            if pages == 0 {
                continue;
            }
            if pages < run.pages {
                let rest = Run { address: run.address + pages * page_size(), pages: run.pages - pages, ..run };
                self.pushes.push_front(rest);
            }
            return Some(Run { pages, ..run });
        }
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous, mprotect};

    use super::super::page_bytes;
    use super::*;

    fn drain(waiting: &mut Waiting) -> Vec<(u64, u64)> {
        std::iter::from_fn(|| waiting.next()).map(|run| (run.address / page_size(), run.pages)).collect()
    }

    #[test]
    fn pages_that_their_task_may_not_touch_are_served() {
        let size = 2 * page_bytes();
        let (length, rights) = (size.try_into().unwrap(), ProtFlags::PROT_READ | ProtFlags::PROT_WRITE);
        // SAFETY: the kernel chooses the address, so the new mapping replaces no memory in use.
        let at = unsafe { mmap_anonymous(None, length, rights, MapFlags::MAP_PRIVATE) }.unwrap();
        // SAFETY: the mapping is writable and `size` bytes long.
        unsafe { at.cast::<u8>().write_bytes(7, size) };
        // SAFETY: the range is this test's own mapping, and only the kernel reads it afterwards.
        unsafe { mprotect(at, size, ProtFlags::PROT_NONE) }.unwrap();
        let run = Run { pid: 1, address: at.addr().get() as u64, pages: 2, had: false };
        let (mut content, mut batcher) = (vec![0; size], Batcher::new().unwrap());
        Server::new([(1, Pid::this())]).add(run, &mut content, &mut batcher).unwrap();
        assert_eq!(content, vec![7; size]);
    }

    #[test]
    fn the_first_missing_pages_are_sent_without_a_request() {
        let (memory, queue, mut sent) = (vec![7_u8; bytes(51)], Queue::default(), Vec::new());
        let start = (memory.as_ptr().addr() as u64).next_multiple_of(page_size());
        let missing = MissingPages([(1, 0, start..start + 50 * page_size())].into());
        queue.end();
        let server = Server::new([(1, Pid::this())]).beginning_with(missing.first(40 * page_size()));
        server.answer(&mut sent, &queue).unwrap();
        let (mut sent, mut batches) = (&sent[..], super::super::wire::Unbatcher::new());
        greeted(&mut sent).unwrap();
        let batches = std::iter::from_fn(|| batches.read(&mut sent).ok()).filter(|batch| batch.is_unasked);
        assert_eq!(batches.flat_map(|batch| batch.entries).map(|entry| entry.pages).sum::<u32>(), 40);
    }

    #[test]
    fn faults_are_answered_between_the_portions_of_a_push() {
        let mut waiting = Waiting::default();
        waiting.put(Request::Push { pid: 1, address: page_size(), pages: 80, had: false }).unwrap();
        assert_eq!(waiting.next().map(|run| run.pages), Some(PORTION));
        waiting.put(Request::Fault { pid: 1, address: 500 * page_size(), had: false }).unwrap();
        assert_eq!(drain(&mut waiting), [(500, 1), (33, 32), (65, 16)]);
    }

    #[test]
    fn a_hurried_page_is_sent_once_and_first() {
        let mut waiting = Waiting::default();
        waiting.put(Request::Push { pid: 1, address: page_size(), pages: 10, had: true }).unwrap();
        waiting.put(Request::Hurry { pid: 1, address: 5 * page_size() }).unwrap();
        waiting.put(Request::Hurry { pid: 1, address: 5 * page_size() }).unwrap();
        assert_eq!(waiting.faults.front().map(|run| run.had), Some(true), "what holds of the push holds of its pages");
        assert_eq!(drain(&mut waiting), [(5, 1), (1, 4), (6, 5)]);
        waiting.put(Request::Hurry { pid: 1, address: 6 * page_size() }).unwrap();
        assert_eq!(drain(&mut waiting), [], "it was sent already");
    }

    #[test]
    fn a_target_cannot_ask_without_end() {
        let mut waiting = Waiting::default();
        let ask = |index: u64| Request::Fault { pid: 1, address: index * page_size(), had: false };
        assert!((0..=FAULTS_MAX as u64).any(|index| waiting.put(ask(index)).is_err()));
    }
}
