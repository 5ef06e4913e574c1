//! Runs a dump and holds it at `post-dump`, with complete images and frozen tasks.

use std::path::PathBuf;
use std::time::Instant;

use super::excluded_memory::{ExcludedMemory, Preload};
use super::rpc::{Kind, Request};
use super::socket::Answer;
use super::tree::Tree;
use super::worker::{Directories, Worker};
use super::{Criu, Error, aio, tcp, timers, watches};

const ACTION: &str = "dump";
const LOG: &str = "dump.log";

/// What is dumped, and where to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dump {
    /// The root of the process tree.
    pub pid: u32,
    /// An empty directory for the images; on tmpfs, for they are written while the tasks are frozen.
    pub images: PathBuf,
    /// A directory for the log, `dump.log`.
    pub work: PathBuf,
    /// Memory without a file stays out of the images: whoever restores reads it from the frozen tasks.
    pub lazy: bool,
    /// What is not dumped, for it will be there: `mnt[PATH]:KEY`, `net[INODE]:KEY`, as `criu dump --external` takes it.
    pub external: Vec<String>,
    /// Mount points that the images do not tell of: the restored tasks lack them, and whoever restores them mounts what is to be
    /// there. A file that is open below one fails the dump.
    pub skipped: Vec<String>,
    /// Deleted files that are still open travel in the images up to this many bytes each; a larger one fails the dump.
    pub ghost_limit: u32,
}

/// A CRIU that waits for a dump. Dropping it ends it.
#[derive(Debug)]
pub struct Dumper {
    worker: Worker,
    excluded: ExcludedMemory,
}

/// A CRIU that has come as far with its dump as it can while the tasks run. Dropping it ends it.
#[derive(Debug)]
pub struct Ready {
    worker: Worker,
    excluded: ExcludedMemory,
    dump: Dump,
    /// Some task asks disks for something and goes on meanwhile.
    submits: bool,
}

/// A dump whose images are complete and whose tasks are frozen, their memory readable from outside. Dropping it aborts.
#[derive(Debug)]
pub struct Held {
    worker: Worker,
    _excluded: ExcludedMemory,
    tree: Tree,
    pinned: bool,
    outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Open,
    Killed,
    Released,
}

impl Dumper {
    pub(super) fn start(criu: &Criu) -> Result<Self, Error> {
        let (preload, questions) = Preload::new().map_err(Error::system("create CRIU's preload library"))?;
        let worker = Worker::start_with(criu, Vec::new(), &preload.descriptors(), preload.environment())?;
        let excluded = ExcludedMemory::start(worker.pid(), questions)?;
        Ok(Self { worker, excluded })
    }

    /// CRIU's process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.worker.pid()
    }

    /// [Readies](Self::ready) the dump and [holds](Ready::hold) it.
    ///
    /// # Errors
    /// As both.
    pub fn dump(self, dump: &Dump, deadline: Instant) -> Result<Held, Error> {
        self.ready(dump.clone(), deadline)?.hold(deadline)
    }

    /// Does what can be done while the tasks run: CRIU tries out what the kernel can, which takes 2 to 8 ms, and of the tasks' memory
    /// is learned what takes 15 ms for a gigabyte once they are frozen. To be called right before [`Ready::hold`].
    ///
    /// # Errors
    /// [`Error::Refused`] by CRIU, [`Error::Late`] at the deadline, and what else breaks.
    pub fn ready(mut self, dump: Dump, deadline: Instant) -> Result<Ready, Error> {
        let directories = Directories::open(&dump.images, &dump.work)?;
        let mut opts = directories.options(LOG, dump.lazy, &dump.external);
        opts.pid = Some(i32::try_from(dump.pid).map_err(|error| Error::Tree { pid: 0, reason: error.to_string() })?);
        opts.leave_stopped = Some(true);
        opts.tcp_skip_in_flight = Some(true);
        opts.skip_mnt.clone_from(&dump.skipped);
        opts.ghost_limit = Some(dump.ghost_limit);
        opts.timeout = Some(seconds_until(deadline));
        self.worker.explain_by(dump.work.join(LOG));
        self.worker.send(ACTION, &Request { kind: Kind::Dump.into(), opts: Some(opts), ..Request::default() })?;
        // It reads that when it goes on from there.
        watches::tell(dump.pid, &dump.work)?;
        self.worker.run_to(Some("pre-dump"), None, ACTION, deadline)?;
        if dump.lazy {
            self.excluded.hide(dump.pid);
            // Of what it misses, CRIU asks the kernel.
            if let Ok(tree) = Tree::of(dump.pid) {
                tree.pids().for_each(|task| self.excluded.look_at(task));
            }
        }
        let submits = aio::is_used_in(dump.pid);
        Ok(Ready { worker: self.worker, excluded: self.excluded, dump, submits })
    }
}

impl Ready {
    /// Dumps, and holds the dump. Packets are [kept away](super) from the tasks already.
    ///
    /// # Errors
    /// [`Error::Refused`] by CRIU, [`Error::Late`] at the deadline, and what else breaks. The source runs on, and so do
    /// its connections.
    pub fn hold(mut self, deadline: Instant) -> Result<Held, Error> {
        match self.go_on(deadline) {
            Ok(tree) => {
                Ok(Held { worker: self.worker, _excluded: self.excluded, tree, pinned: false, outcome: Outcome::Open })
            }
            Err(error) => {
                self.worker.end();
                if self.worker.was_killed() {
                    end_repair(self.dump.pid);
                }
                Err(error)
            }
        }
    }

    fn go_on(&mut self, deadline: Instant) -> Result<Tree, Error> {
        self.worker.acknowledge(ACTION, true)?;
        // CRIU asks it when the tasks are frozen, before it looks at them.
        self.worker.run_to(Some("query-ext-files"), None, ACTION, deadline)?;
        if self.submits {
            aio::settle();
        }
        self.worker.acknowledge(ACTION, true)?;
        self.worker.run_to(Some("post-dump"), None, ACTION, deadline)?;
        let tree = Tree::of(self.dump.pid)?;
        let pids = tree.image_pids()?;
        if self.dump.lazy {
            self.excluded.complete(&self.dump.images, &pids)?;
        }
        for (image_pid, pid) in pids {
            timers::rearm(&self.dump.images, image_pid, pid).map_err(Error::system("check the dumped timers"))?;
        }
        Ok(tree)
    }
}

impl Held {
    /// The tasks, which are frozen.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Keeps the tasks frozen even when CRIU dies, or when this process does and CRIU lets them go. A task that had
    /// been stopped by a signal before the dump runs after an abort.
    pub fn pin(&mut self) {
        self.tree.stop();
        self.pinned = true;
    }

    /// Whether CRIU still lives. Without it only [pinned](Self::pin) tasks stay frozen.
    #[must_use]
    pub fn criu_lives(&self) -> bool {
        self.worker.lives()
    }

    /// The container goes on elsewhere: kills the tasks and CRIU, and waits until all are gone. Connections are in repair
    /// mode and end without a packet.
    ///
    /// # Errors
    /// [`Error::Alive`]: killed, they cannot run again, but something still holds them in the kernel.
    pub fn commit(mut self, deadline: Instant) -> Result<(), Error> {
        self.kill(deadline)
    }

    /// As [`commit`](Self::commit), to be asked again after [`Error::Alive`].
    pub(super) fn kill(&mut self, deadline: Instant) -> Result<(), Error> {
        self.outcome = Outcome::Killed;
        self.tree.kill();
        self.worker.kill();
        self.tree.wait(deadline)
    }

    /// Whether it is too late to abort.
    pub(super) fn killed(&self) -> bool {
        self.outcome == Outcome::Killed
    }

    /// The container goes on here: memory and connections are as they were. Images already written stay where they are and
    /// are worth nothing.
    ///
    /// # Errors
    /// The tasks run in any case; the error says what may be lost, such as a connection that could not be taken out of repair mode, or that
    /// CRIU had to be killed.
    pub fn abort(self, deadline: Instant) -> Result<(), Error> {
        let caught_up = tcp::catch_up(&self.tree);
        self.resume(deadline).and(caught_up)
    }

    /// As [`abort`](Self::abort), for a dump from which no copy was restored: the clocks of its connections stay as they are.
    ///
    /// # Errors
    /// As [`abort`](Self::abort).
    pub fn resume(mut self, deadline: Instant) -> Result<(), Error> {
        let undone = self.undo(deadline);
        if undone.is_err() {
            self.worker.end();
        }
        let repair_ended = self.let_go();
        undone.and(repair_ended)
    }

    /// CRIU reports failure for what we failed: that is success here. A lazy dump opens a port for its pages all the same,
    /// and asks by `status-ready` whether to wait for a connection.
    fn undo(&mut self, deadline: Instant) -> Result<(), Error> {
        const ACTION: &str = "undo the dump";
        self.worker.acknowledge(ACTION, false)?;
        loop {
            match self.worker.answer(ACTION, deadline)? {
                Answer::Notified { script, .. } => self.worker.acknowledge(ACTION, script != "status-ready")?,
                Answer::Done(_) if self.worker.wait(deadline) => return Ok(()),
                Answer::Done(response) => return Err(self.worker.refused(ACTION, &response)),
            }
        }
    }

    /// After CRIU's end: if that was not in order, connections are left in repair mode.
    fn let_go(&mut self) -> Result<(), Error> {
        self.outcome = Outcome::Released;
        let repair_ended = if self.worker.was_killed() { tcp::end_repair(&self.tree) } else { Ok(()) };
        if std::mem::take(&mut self.pinned) {
            self.tree.resume();
        }
        repair_ended
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.outcome == Outcome::Open {
            self.worker.end();
            if let Err(error) = self.let_go() {
                tracing::error!(%error, "cannot fully recover the source after dropping a dump");
            }
        }
    }
}

/// The tasks run already, for nobody holds them; their connections wait for this.
fn end_repair(pid: u32) {
    match Tree::of(pid).and_then(|tree| tcp::end_repair(&tree)) {
        Ok(()) => tracing::warn!(pid, "killed CRIU during a dump; took its connections out of repair mode"),
        Err(error) => {
            tracing::error!(pid, %error, "killed CRIU during a dump; connections may be broken")
        }
    }
}

/// CRIU counts seconds, and takes 0 for no limit.
fn seconds_until(deadline: Instant) -> u32 {
    let left = deadline.saturating_duration_since(Instant::now());
    u32::try_from(left.as_secs().saturating_add(1)).unwrap_or(u32::MAX)
}
