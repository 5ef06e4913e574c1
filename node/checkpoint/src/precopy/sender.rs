//! The pre-copy sender at the source: one thread tracks and sends pages, one reads acknowledgements, and the caller
//! ends both.
//!
//! One lock guards their shared state. It is held during a round and while a frame is built, but never while one is
//! written to the connection: that may block, and [`Sender::finish`] must not.

mod state;
mod worker;

use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use self::state::{READ_PAGES, Shared, Stage, State};
use self::worker::Worker;
use super::Error;
use super::compression::CompressionPolicy;
use super::copies::{Copies, Queue};
use super::outcome::Final;
use super::shared_memory::Sent;
use super::wire::Encoder;
use crate::dirty::{self, Tree, Verdict};
use crate::pages::{Connection, bytes};

/// The settings of a pre-copy.
#[derive(Debug, Clone)]
pub struct Options {
    /// When rounds end.
    pub limits: dirty::Limits,
    /// How long a thread of a process is waited for to stop, once, when the process is first looked at.
    pub patience: Duration,
    /// Between two looks, once rounds have ended. Longer for a tree that takes long to look at.
    pub interval: Duration,
    /// Bytes of memory that are sent once rounds have ended, at most; one pass over shared memory may exceed it.
    pub extra_bytes: u64,
    /// Whether processes that can be tracked by [`dirty::Method::Hashes`] alone are copied, too: all of their memory is read in
    /// each look, also in [`Sender::finish`], while they are frozen.
    pub compares: bool,
}

impl Default for Options {
    /// Looks ten times a second when rounds have ended, and sends 1 GiB at most then.
    fn default() -> Self {
        Self {
            limits: dirty::Limits::default(),
            patience: godwit_deadline::scaled(Duration::from_millis(100)),
            interval: Duration::from_millis(100),
            extra_bytes: 1 << 30,
            compares: false,
        }
    }
}

/// How far a pre-copy is, at its source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// Looks at the tree so far.
    pub rounds: u32,
    /// Bytes of memory that were sent, those sent again included.
    pub copied: u64,
    /// Bytes of frames that were sent, and that the target has received.
    pub wire_bytes: u64,
    /// See `wire_bytes`.
    pub received: u64,
    /// Bytes of memory that the target lacks as far as is known, that is as of the last look.
    pub remaining: u64,
    /// Bytes for each second that the tree wrote between the last two looks; a page that is written often counts once.
    pub dirty_rate: u64,
    /// Bytes of memory for each second that arrived at the target; 0 before that is known.
    pub link: u64,
    /// What the last look took.
    pub look: Duration,
    /// Why rounds ended. From then on the target is only kept up to date.
    pub verdict: Option<Verdict>,
    /// The pre-copy has failed: [`Sender::finish`] says how.
    pub failed: bool,
}

impl Progress {
    /// Whether waiting longer would gain nothing: time to freeze.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        self.verdict.is_some()
    }
}

/// Copies the memory of a running process tree. Dropped, it ends at once, the connection is closed, and the processes are as
/// they were.
pub struct Sender(Running);

/// What is still on its way after [`Sender::finish`]. Dropped, it closes the connection: what did not arrive is lost then.
pub struct Tail {
    running: Running,
    sent: Arc<Sent>,
}

impl Sender {
    /// Begins to copy the tree of `root`. Needs what [`dirty::Tracker::attach`] needs.
    ///
    /// # Errors
    /// [`Error::Start`]. All else shows in [`Sender::progress`] and is told by [`Sender::finish`].
    pub fn start(root: i32, connection: Connection, options: Options) -> Result<Self, Error> {
        let tree = Tree::new(root, options.patience);
        let state = State {
            tree: Some(if options.compares { tree } else { tree.without_hashes() }),
            copies: Copies::default(),
            queue: Queue::new(),
            void: Queue::new(),
            shared_queue: Queue::new(),
            sent: Sent::default(),
            encoder: Encoder::new().map_err(Error::Start)?,
            stage: Stage::Running,
            greeted: false,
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
            compression: CompressionPolicy::default(),
            frame: Vec::new(),
            buffer: vec![0; bytes(READ_PAGES)],
            looked: Instant::now(),
        };
        running.spawn("precopy-send", move || work.run())?;
        Ok(Self(running))
    }

    /// How far it is.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.0.shared.lock().progress.clone()
    }

    /// Waits until it has converged or failed, at most so long.
    pub fn wait(&self, limit: Duration) -> Progress {
        let settled = |state: &State| state.progress.is_converged() || state.progress.failed;
        self.0.shared.wait(limit, settled).progress.clone()
    }

    /// To be called right before the tree is frozen: from then on no process of it is touched, since only one tracer can hold
    /// a thread and CRIU would find it taken. Returns when a look that is under way has ended. Nothing more is sent.
    pub fn pause(&self) {
        let mut state = self.0.shared.lock();
        if state.stage == Stage::Running {
            state.stage = Stage::Paused;
            self.0.shared.changed.notify_all();
        }
    }

    /// Tells which pages that were sent are what the tasks have. To be called while all threads of the tree are stopped, by
    /// whomever. Takes a last look; does not wait for the connection.
    ///
    /// # Errors
    /// Why the pre-copy has failed before or fails now; the target has no pages then.
    pub fn finish(self) -> Result<(Final, Tail), Error> {
        self.pause();
        let (told, sent) = {
            let mut state = self.0.shared.lock();
            (state.finish(), Arc::new(std::mem::take(&mut state.sent)))
        };
        self.0.shared.changed.notify_all();
        Ok((told?, Tail { running: self.0, sent }))
    }
}

impl Tail {
    /// What was sent of memory that tasks share. Nobody vouches for it: [`pages::Server`](crate::pages::Server) looks again.
    #[must_use]
    pub fn sent(&self) -> Arc<Sent> {
        Arc::clone(&self.sent)
    }

    /// Waits until the target has received everything, at most so long. Says whether it has.
    ///
    /// # Errors
    /// Why it never will.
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
        self.shared.lock().stage = Stage::Ended;
        self.shared.changed.notify_all();
        (self.shared.close)();
        for thread in self.threads.drain(..) {
            // One that panicked has told so.
            let _ = thread.join();
        }
    }
}
