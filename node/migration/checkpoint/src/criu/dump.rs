//! Runs a dump and holds it at `post-dump`, with complete images and frozen tasks.

use std::path::{Path, PathBuf};
use std::time::Instant;

use super::excluded_memory::{ExcludedMemory, Preload};
use super::rpc::{Kind, Request};
use super::socket::Answer;
use super::stopped::was_stopped;
use super::tree::Tree;
use super::worker::{Directories, Worker};
use super::{Criu, Error, aio, tcp, timers, watches};
use crate::inventory::Terms;
use crate::supervisor::Supervisor;

const ACTION: &str = "dump";
const LOG: &str = "dump.log";

/// The external resources by which `deploy/criu/patches` take their options. An unpatched CRIU ignores them.
const LAZY_PAGES: &str = "mem[lazy]";
const FORKED_PAGES: &str = "mem[forked]";
const VERIFIED_ROOT: &str = "validation[root]";
const SOCKET_BUNDLE: &str = "tcp[bundle]";

/// The beginning of the external resource that names the directory of the tasks' supervisor. CRIU ignores it.
const SUPERVISOR: &str = "supervisor[]:";

/// The options of a dump.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dump {
    /// The root of the process tree.
    pub pid: u32,
    /// An empty directory for the images. It should be on tmpfs, because they are written while the tasks are frozen.
    pub images: PathBuf,
    /// A directory for the log, `dump.log`.
    pub work: PathBuf,
    /// Whether to omit anonymous memory from the images. The restoring side then fetches it from the frozen tasks.
    pub lazy: bool,
    /// Resources that the restoring side provides, in the syntax of `criu dump --external`: `mnt[PATH]:KEY`, `net[INODE]:KEY`.
    pub external: Vec<String>,
    /// Mount points to omit from the images; the restoring side mounts its own there. An open file below one fails the dump.
    pub skipped: Vec<String>,
    /// Deleted files that are still open travel in the images up to this many bytes each; a larger one fails the dump.
    pub ghost_limit: u32,
}

impl Dump {
    /// Leaves out the build ids of the root file system's programs. The caller verifies that the restoring side has the same files.
    pub fn trust_root(&mut self) {
        self.external.push(VERIFIED_ROOT.to_owned());
    }

    /// Borrows the tasks from the baseline supervisor with this directory, for as long as they are frozen.
    pub fn borrow_from(&mut self, supervisor: &Path) {
        self.external.push(format!("{SUPERVISOR}{}", supervisor.display()));
    }

    /// Has CRIU write the [bundle of connections](super::socket_bundle) itself, if the terms allow one. A verifier would
    /// have to unpack it again.
    pub fn bundle_sockets(&mut self, terms: Terms) {
        self.external.extend((terms.bundles_sockets && !terms.is_verified).then(|| SOCKET_BUNDLE.to_owned()));
    }

    /// Names the pages of libraries that a task shares with its parent, if the terms allow that, and does not copy them.
    pub fn name_forked_pages(&mut self, terms: Terms) {
        self.external.extend(terms.has_forked_pages().then(|| FORKED_PAGES.to_owned()));
    }
}

/// A CRIU process that waits for a dump request. Dropping this ends the process.
#[derive(Debug)]
pub struct Dumper {
    worker: Worker,
    excluded: ExcludedMemory,
}

/// A dump paused at `pre-dump`, with the tasks still running. Dropping this ends CRIU.
#[derive(Debug)]
pub struct Ready {
    worker: Worker,
    excluded: ExcludedMemory,
    dump: Dump,
    /// Whether any task uses native AIO (`io_submit`).
    submits: bool,
    is_frozen: bool,
    /// Dropped after `worker`, so that the tasks go back to it once CRIU has released them.
    supervisor: Option<Supervisor>,
}

/// A dump whose images are complete and whose tasks are frozen, their memory readable from outside. Dropping it aborts.
#[derive(Debug)]
pub struct Held {
    worker: Worker,
    _excluded: ExcludedMemory,
    tree: Tree,
    /// The processes that a signal had stopped before the dump.
    stopped: Vec<u32>,
    pinned: bool,
    outcome: Outcome,
    /// Dropped last, as in [`Ready`].
    _supervisor: Option<Supervisor>,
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

    /// CRIU's pid.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.worker.pid()
    }

    /// [Readies](Self::ready) the dump and [holds](Ready::hold) it.
    ///
    /// # Errors
    /// As [`Self::ready`] and [`Ready::hold`].
    pub fn dump(self, dump: &Dump, deadline: Instant) -> Result<Held, Error> {
        self.ready(dump.clone(), deadline)?.hold(deadline)
    }

    /// Does the part of the dump that needs no freeze: CRIU probes the kernel's features (2 to 8 ms), and a lazy dump caches the
    /// tasks' `smaps` (15 ms per gigabyte). Call it right before [`Ready::hold`].
    ///
    /// # Errors
    /// [`Error::Refused`] if CRIU fails, [`Error::Late`] at the deadline, or an error of the directories, watches or RPC.
    pub fn ready(mut self, dump: Dump, deadline: Instant) -> Result<Ready, Error> {
        let directories = Directories::open(&dump.images, &dump.work)?;
        let mut opts = directories.options(LOG, dump.lazy, &dump.external);
        opts.pid = Some(i32::try_from(dump.pid).map_err(|error| Error::Tree { pid: 0, reason: error.to_string() })?);
        opts.external.extend(dump.lazy.then(|| LAZY_PAGES.to_owned()));
        opts.leave_stopped = Some(true);
        opts.tcp_skip_in_flight = Some(true);
        opts.skip_mnt.clone_from(&dump.skipped);
        opts.ghost_limit = Some(dump.ghost_limit);
        opts.timeout = Some(seconds_until(deadline));
        self.worker.explain_by(dump.work.join(LOG));
        self.worker.send(ACTION, &Request { kind: Kind::Dump.into(), opts: Some(opts), ..Request::default() })?;
        // CRIU reads the irmap cache only after `pre-dump`, so the cache can be written after the request.
        watches::tell(dump.pid, &dump.work)?;
        self.worker.run_to(Some("pre-dump"), None, ACTION, deadline)?;
        if dump.lazy {
            self.excluded.hide(dump.pid);
            // Best effort: for a task that is missed here, CRIU reads the kernel's `smaps`.
            if let Ok(tree) = Tree::of(dump.pid) {
                tree.pids().for_each(|task| self.excluded.look_at(task));
            }
        }
        let submits = aio::is_used_in(dump.pid);
        let supervisor = dump.external.iter().find_map(|resource| resource.strip_prefix(SUPERVISOR));
        let supervisor = supervisor.map(|directory| Supervisor::at(directory.as_ref())).transpose();
        let supervisor = supervisor.map_err(Error::system("connect to the baseline's supervisor"))?;
        Ok(Ready { worker: self.worker, excluded: self.excluded, dump, submits, is_frozen: false, supervisor })
    }
}

impl Ready {
    /// Freezes and dumps the tasks, and holds the dump. The caller must already [keep packets away](super) from them.
    ///
    /// # Errors
    /// [`Error::Refused`] if CRIU fails, [`Error::Late`] at the deadline, or an error of the images or RPC. The tasks keep
    /// running, with their connections.
    pub fn hold(mut self, deadline: Instant) -> Result<Held, Error> {
        match self.go_on(deadline) {
            Ok(tree) => {
                let stopped = tree.pids().filter(|pid| was_stopped(&self.dump.images, *pid)).collect();
                Ok(Held {
                    worker: self.worker,
                    _excluded: self.excluded,
                    tree,
                    stopped,
                    pinned: false,
                    outcome: Outcome::Open,
                    _supervisor: self.supervisor,
                })
            }
            Err(error) => {
                // A task that ran with its connections in repair mode would get `EPERM` from them.
                let mut pinned = None;
                self.worker.end_with(|| pinned = Tree::of(self.dump.pid).inspect(Tree::stop).ok());
                if self.worker.was_killed() {
                    end_repair(self.dump.pid);
                }
                pinned.iter().for_each(Tree::resume);
                Err(error)
            }
        }
    }

    /// Freezes the tasks ahead of [`Self::hold`], so that several trees can be dumped as of one instant. Idempotent.
    ///
    /// # Errors
    /// As [`Self::hold`]. Dropping this resumes the tasks.
    pub fn freeze(&mut self, deadline: Instant) -> Result<(), Error> {
        if self.is_frozen {
            return Ok(());
        }
        if let Some(supervisor) = &self.supervisor {
            let borrowed = supervisor.borrow_tree(self.dump.pid, &self.dump.images);
            borrowed.map_err(|error| Error::Refused { action: ACTION, reason: error.to_string() })?;
        }
        self.worker.acknowledge(ACTION, true)?;
        // CRIU sends this notification after it has frozen the tasks, and before it dumps them.
        self.worker.run_to(Some("query-ext-files"), None, ACTION, deadline)?;
        if self.submits {
            aio::settle();
        }
        self.excluded.prepare_answers();
        self.is_frozen = true;
        Ok(())
    }

    fn go_on(&mut self, deadline: Instant) -> Result<Tree, Error> {
        self.freeze(deadline)?;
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

    /// Sends SIGSTOP, so that the tasks stay frozen if CRIU dies, or releases them because this process has died.
    pub fn pin(&mut self) {
        self.tree.stop();
        self.pinned = true;
    }

    /// Whether CRIU is still running. Without it, only [pinned](Self::pin) tasks stay frozen.
    #[must_use]
    pub fn criu_lives(&self) -> bool {
        self.worker.lives()
    }

    /// Kills the tasks and CRIU once the container runs elsewhere, and waits until all have exited. The connections are in repair
    /// mode, so they close without sending a packet.
    ///
    /// # Errors
    /// [`Error::Alive`] if killed tasks are still blocked in the kernel. They cannot run again.
    pub fn commit(mut self, deadline: Instant) -> Result<(), Error> {
        self.kill(deadline)
    }

    /// As [`commit`](Self::commit), but can be retried after [`Error::Alive`].
    pub(super) fn kill(&mut self, deadline: Instant) -> Result<(), Error> {
        self.outcome = Outcome::Killed;
        self.tree.kill();
        self.worker.kill();
        self.tree.wait(deadline)
    }

    /// Whether the tasks were killed, which rules out an abort.
    pub(super) fn killed(&self) -> bool {
        self.outcome == Outcome::Killed
    }

    /// Resumes the tasks on this host, with their memory and connections intact. The images are not deleted, but are stale.
    ///
    /// # Errors
    /// The tasks run in any case; the error says what may be lost, such as a connection that could not be taken out of repair
    /// mode, or that CRIU had to be killed.
    pub fn abort(self, deadline: Instant) -> Result<(), Error> {
        let caught_up = tcp::catch_up(&self.tree);
        self.resume(deadline).and(caught_up)
    }

    /// As [`abort`](Self::abort), for a dump from which no copy was restored: does not advance the TCP timestamp clocks.
    ///
    /// # Errors
    /// As [`abort`](Self::abort).
    pub fn resume(mut self, deadline: Instant) -> Result<(), Error> {
        let undone = self.undo(deadline);
        if undone.is_err() {
            self.end_criu();
        }
        let repair_ended = self.let_go();
        undone.and(repair_ended)
    }

    /// Fails the `post-dump` notification, so that CRIU rolls the dump back; its failure response is expected. A lazy dump still
    /// opens a page server port, so `status-ready` is failed too, or CRIU would wait for a connection.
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

    /// Ends CRIU. If that takes a kill, pins the tasks first, so that none runs with its connections in repair mode.
    fn end_criu(&mut self) {
        self.worker.end_with(|| {
            self.tree.stop();
            self.pinned = true;
        });
    }

    /// Releases the tasks after CRIU has exited. Ends repair mode on their connections if CRIU was killed before it could.
    fn let_go(&mut self) -> Result<(), Error> {
        self.outcome = Outcome::Released;
        let repair_ended = if self.worker.was_killed() { tcp::end_repair(&self.tree) } else { Ok(()) };
        if std::mem::take(&mut self.pinned) {
            self.tree.resume_except(&self.stopped);
        }
        repair_ended
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.outcome == Outcome::Open {
            self.end_criu();
            if let Err(error) = self.let_go() {
                tracing::error!(%error, "cannot fully recover the source after dropping a dump");
            }
        }
    }
}

/// Ends repair mode after CRIU was killed during a dump.
fn end_repair(pid: u32) {
    match Tree::of(pid).and_then(|tree| tcp::end_repair(&tree)) {
        Ok(()) => tracing::warn!(pid, "killed CRIU during a dump; took its connections out of repair mode"),
        Err(error) => {
            tracing::error!(pid, %error, "killed CRIU during a dump; connections may be broken")
        }
    }
}

/// CRIU's `timeout` option for a deadline: whole seconds, and at least 1, because 0 means no limit.
fn seconds_until(deadline: Instant) -> u32 {
    let left = deadline.saturating_duration_since(Instant::now());
    u32::try_from(left.as_secs().saturating_add(1)).unwrap_or(u32::MAX)
}
