//! The pre-copy sender at the source: one thread tracks and sends pages, one reads acknowledgements, and the caller
//! ends both.
//!
//! One lock guards their shared state. It is held during a round and while a frame is built, but never while one is
//! written to the connection: that may block, and [`Sender::finish`] must not.

mod state;
mod worker;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use self::state::{Comparison, READ_PAGES, Shared, Stage, State};
use self::worker::Worker;
use super::Error;
use super::copies::{Copies, Queue};
use super::outcome::Final;
use super::shared_memory::Sent;
use super::wire::Encoder;
use crate::dirty::{self, Tree, Verdict};
use crate::pages::{Connection, bytes};

/// The settings of a pre-copy.
#[derive(Debug, Clone)]
pub struct Options {
    /// The limits that end the pre-copy rounds.
    pub limits: dirty::Limits,
    /// The timeout for a thread to stop, which is needed once for each process, when its tracking begins.
    pub patience: Duration,
    /// The interval between scans for dirty pages once the rounds have ended. It grows for a tree that is slow to scan.
    pub interval: Duration,
    /// The most bytes of memory to send after the rounds have ended; one pass over shared memory may exceed it.
    pub extra_bytes: u64,
    /// Whether to also copy processes that only [`dirty::Method::Hashes`] can track. Each scan reads all their memory,
    /// including the scan in [`Sender::finish`] while they are frozen. It also allows a [`SharedComparison`].
    pub compares: bool,
}

impl Default for Options {
    /// After the rounds have ended, the defaults scan ten times a second and send at most 1 GiB.
    fn default() -> Self {
        Self {
            limits: dirty::Limits::default(),
            patience: godwit_os::deadline::scaled(Duration::from_millis(100)),
            interval: Duration::from_millis(100),
            extra_bytes: 1 << 30,
            compares: false,
        }
    }
}

/// The source's counters and status of a pre-copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// The number of scans for dirty pages so far.
    pub rounds: u32,
    /// Bytes of memory sent, including pages that were sent again.
    pub copied: u64,
    /// Bytes of frames sent.
    pub wire_bytes: u64,
    /// Bytes of frames that the target has acknowledged.
    pub received: u64,
    /// Bytes of memory that the target lacks, as of the last scan.
    pub remaining: u64,
    /// Bytes of memory that the target lacked at the last scan, before any of them were sent.
    pub found: u64,
    /// Bytes per second that the tree dirtied between the last two scans; a page written repeatedly counts once.
    pub dirty_rate: u64,
    /// The measured throughput to the target, in bytes of memory per second; 0 until it is measured.
    pub link: u64,
    /// The duration of the last scan for dirty pages.
    pub look: Duration,
    /// Why rounds ended. From then on the target is only kept up to date.
    pub verdict: Option<Verdict>,
    /// The pre-copy has failed: [`Sender::finish`] says how.
    pub failed: bool,
}

impl Progress {
    /// Whether the rounds have ended, so that delaying the freeze would gain nothing.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        self.verdict.is_some()
    }
}

/// Pre-copies the memory of a running process tree. Dropping it stops at once, closes the connection and leaves the
/// processes unchanged.
pub struct Sender {
    running: Running,
    compares: bool,
}

/// Keeps the connection open for the frames still in flight after [`Sender::finish`]. Dropping it closes the
/// connection, and those frames are lost.
pub struct Tail {
    running: Running,
    sent: Arc<Sent>,
}

/// Compares the shared memory of frozen tasks with what was sent, and sends the changes, while CRIU dumps those tasks.
#[derive(Clone)]
pub struct SharedComparison(Arc<Shared>);

impl SharedComparison {
    /// Begins anew, in the sender's thread. [`Sender::finish`] ends it, and lists the compared pages as valid. So the tasks must be
    /// frozen, and if they run again before that, this must be called at their next freeze too.
    pub fn begin(&self) {
        self.0.state.lock().comparison = Comparison::Asked;
        self.0.changed.notify_all();
    }
}

impl Sender {
    /// Starts to pre-copy the process tree of `root`. Has the same requirements as [`dirty::Tracker::attach`].
    ///
    /// # Errors
    /// [`Error::Start`]. Later failures show in [`Sender::progress`], and [`Sender::finish`] returns them.
    pub fn start(root: i32, connection: Connection, options: Options) -> Result<Self, Error> {
        Self::start_with(root, connection, options, Encoder::new().map_err(Error::Start)?)
    }

    /// As [`Sender::start`], and sends only the changed blocks of a page that the target has. Only a target that speaks version 3
    /// of the protocol accepts them.
    ///
    /// # Errors
    /// As [`Sender::start`].
    pub fn start_patching(root: i32, connection: Connection, options: Options) -> Result<Self, Error> {
        let mut encoder = Encoder::new().map_err(Error::Start)?;
        encoder.allow_patches();
        Self::start_with(root, connection, options, encoder)
    }

    fn start_with(root: i32, connection: Connection, options: Options, encoder: Encoder) -> Result<Self, Error> {
        let (tree, compares) = (Tree::new(root, options.patience), options.compares);
        let state = State {
            tree: Some(if compares { tree } else { tree.without_hashes() }),
            copies: Copies::default(),
            queue: Queue::new(),
            void: Queue::new(),
            shared_queue: Queue::new(),
            sent: Sent::default(),
            comparison: Comparison::None,
            encoder,
            stage: Stage::Running,
            greeted: false,
            is_urged: false,
            last: None,
            failure: None,
            progress: Progress::default(),
        };
        let shared = Shared { state: Mutex::new(state), changed: Condvar::new(), close: connection.close };
        let mut running = Running { shared: Arc::new(shared), threads: Vec::new() };
        let (mut read, write) = (connection.read, connection.write);
        let shared = running.shared.clone();
        running.spawn("precopy-hear", move || shared.hear(&mut read))?;
        let shared = running.shared.clone();
        let work = Worker {
            shared,
            write,
            options,
            share_per_mille: 1000,
            frame: Vec::new(),
            buffer: vec![0; bytes(READ_PAGES)],
            looked: Instant::now(),
        };
        running.spawn("precopy-send", move || work.run())?;
        Ok(Self { running, compares })
    }

    /// The pre-copy's current counters and status.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.running.shared.state.lock().progress.clone()
    }

    /// Waits until the pre-copy has converged or failed, for at most `limit`.
    pub fn wait(&self, limit: Duration) -> Progress {
        let settled = |state: &State| state.progress.is_converged() || state.progress.failed;
        self.running.shared.wait(limit, settled).progress.clone()
    }

    /// Has all dirty pages sent in rounds without a pause from now on, also those that are written again and again.
    pub fn urge(&self) {
        self.running.shared.state.lock().is_urged = true;
        self.running.shared.changed.notify_all();
    }

    /// Stops scanning and sending, and waits for a scan in progress. Call this right before the freeze: a thread can
    /// have only one tracer, so CRIU could not seize one that the dirty tracker holds.
    pub fn pause(&self) {
        let mut state = self.running.shared.state.lock();
        if state.stage == Stage::Running {
            state.stage = Stage::Paused;
            self.running.shared.changed.notify_all();
        }
    }

    /// The comparison for a [paused](Self::pause) sender; none if it has sent no shared memory, or does not [compare](Options::compares).
    #[must_use]
    pub fn shared_comparison(&self) -> Option<SharedComparison> {
        (self.compares && !self.running.shared.state.lock().sent.is_empty())
            .then(|| SharedComparison(Arc::clone(&self.running.shared)))
    }

    /// Scans a last time, and lists the sent pages that are still valid. All threads of the tree must be stopped. Does
    /// not wait for the connection.
    ///
    /// # Errors
    /// The error of an earlier failure or of the last scan. The target cannot use any pre-copied page then.
    pub fn finish(self) -> Result<(Final, Tail), Error> {
        self.pause();
        let (told, sent) = {
            let mut state = self.running.shared.state.lock();
            (state.finish(), Arc::new(std::mem::take(&mut state.sent)))
        };
        self.running.shared.changed.notify_all();
        Ok((told?, Tail { running: self.running, sent }))
    }
}

impl Tail {
    /// The hashes of the sent shared pages. These may be stale, so [`pages::Server`](crate::pages::Server) compares them again.
    #[must_use]
    pub fn sent(&self) -> Arc<Sent> {
        Arc::clone(&self.sent)
    }

    /// Waits for at most `limit` until the target has acknowledged all frames. Returns whether it has.
    ///
    /// # Errors
    /// The failure that keeps the remaining frames from arriving.
    pub fn wait(&self, limit: Duration) -> Result<bool, Error> {
        let mut state = self.running.shared.wait(limit, |state| state.has_arrived() || state.progress.failed);
        match state.failure.take() {
            Some(error) if !state.has_arrived() => Err(error),
            _ => Ok(state.has_arrived()),
        }
    }
}

struct Running {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Running {
    fn spawn(&mut self, name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Error> {
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(work);
        self.threads.push(thread.map_err(Error::Start)?);
        Ok(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shared.state.lock().stage = Stage::Ended;
        self.shared.changed.notify_all();
        (self.shared.close)();
        for thread in self.threads.drain(..) {
            // The panic hook has already reported any panic of the thread.
            let _ = thread.join();
        }
    }
}
