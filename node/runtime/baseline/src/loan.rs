//! The hand-over of threads between the supervisor and CRIU.
//!
//! ```text
//! source    pause all, park, detach  ->  CRIU dumps them parked; their saved state lies beside its images
//! target    CRIU restores them parked  ->  match the saved state to them
//! either    once the borrower has gone: seize, turn faulting on, restore the registers, resume
//! ```

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use godwit_checkpoint::supervisor::LENT;
use godwit_os::deadline::scaled;
use godwit_os::file::WriteOptions;
use godwit_protocol::machine::Baseline;
use nix::errno::Errno;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use serde::{Deserialize, Serialize};

use crate::inject::Injection;
use crate::park::{Obstacle, Parked};
use crate::segv::Action;
use crate::status::{Status, has_exited};
use crate::tracee::Tracee;
use crate::tracer::{Holding, Tracer, or_kill};

/// A thread pauses within microseconds, unless it waits for a disk or for the child of its vfork(2).
const PAUSING: Duration = Duration::from_secs(5);

/// The interval at which a thread is looked at that has not paused yet, or that CRIU still traces.
const POLL: Duration = Duration::from_micros(50);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0} {1}")]
    Thread(String, Obstacle),
    #[error("process {0} is not under this supervisor")]
    Unknown(i32),
    #[error("the checkpoint has another baseline than its source has announced")]
    OtherBaseline,
    #[error("the checkpoint has no registers for thread {0}")]
    Unsaved(i32),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a process has exited: {0}")]
    Gone(#[from] Errno),
}

impl Error {
    fn of(thread: Tracee, obstacle: Obstacle) -> Self {
        let name = Status::of(thread).map(|it| format!("process {} ({})", it.id("NStgid"), it.line("Name")));
        Self::Thread(name.unwrap_or_else(|_| "a process".to_owned()), obstacle)
    }
}

/// The supervisor's part of a checkpoint. Its keys are ids inside the container.
#[derive(Serialize, Deserialize)]
struct Saved {
    baseline: Baseline,
    threads: BTreeMap<i32, Parked>,
    /// Each process's action for SIGSEGV.
    actions: BTreeMap<i32, Action>,
}

/// Parked threads that the supervisor does not trace.
#[derive(Default)]
pub(crate) struct Loan {
    /// Each with the leader of its process.
    threads: Vec<(Tracee, Tracee, Parked)>,
    /// A pidfd of each process, because the id of a killed one may become another's.
    processes: BTreeMap<Tracee, OwnedFd>,
}

impl Loan {
    /// Lends a process, alone or with its descendants. Returns their saved state too. After an error all of them run on.
    pub fn lend(tracer: &mut Tracer, root: Tracee, with_descendants: bool) -> Result<(Self, String), Error> {
        note_root(root)?;
        tracer.begin_hold(if with_descendants { Holding::All } else { Holding::Process(root) });
        let lent = await_hold(tracer).and_then(|()| Self::park(tracer, root));
        tracer.end_hold();
        lent
    }

    /// Parks the held threads of `root` and its descendants. The others belong to runc, or to a command that it has started.
    fn park(tracer: &mut Tracer, root: Tracee) -> Result<(Self, String), Error> {
        reach("paused");
        let held = tracer.threads.iter().filter(|(_, known)| known.held.is_some());
        let held = Vec::from_iter(held.filter_map(|(id, known)| Some((*id, known.process, Status::of(*id).ok()?))));
        let parents =
            BTreeMap::from_iter(held.iter().map(|(_, process, status)| (*process, Tracee(status.id("PPid")))));
        parents.get(&root).ok_or(Error::Unknown(root.0))?;
        let descends =
            |process| std::iter::successors(Some(process), |it| parents.get(it).copied()).any(|it| it == root);
        let (mut loan, mut parking) = (Self::default(), Vec::new());
        let mut saved = Saved { baseline: tracer.cpu.baseline, threads: BTreeMap::new(), actions: BTreeMap::new() };
        for (thread, process, status) in held.into_iter().filter(|(_, process, _)| descends(*process)) {
            let known = tracer.process(process);
            let (parked, context) = match Parked::plan(thread, &mut known.gate) {
                // Another thread has killed it after its pause.
                Err(_) if thread.registers().is_err() => continue,
                planned => planned.map_err(|obstacle| Error::of(thread, obstacle))?,
            };
            saved.threads.insert(status.id("NSpid"), parked);
            saved.actions.insert(status.id("NStgid"), known.segv);
            loan.add(thread, process, parked)?;
            parking.push((thread, context));
        }
        let saved = serde_json::to_string(&saved)?;
        for (thread, context) in parking {
            or_kill(thread, context.give_to(thread).and_then(|()| thread.detach()));
            tracer.threads.remove(&thread);
        }
        reach("parked");
        Ok((loan, saved))
    }

    /// The loan of restored processes, whose root comes first.
    pub fn adopt(tracer: &mut Tracer, processes: &[Tracee], state: &str) -> Result<Self, Error> {
        let (saved, mut loan) = (serde_json::from_str::<Saved>(state)?, Self::default());
        if saved.baseline != tracer.cpu.baseline {
            return Err(Error::OtherBaseline);
        }
        processes.first().map_or(Ok(()), |root| note_root(*root))?;
        for &process in processes {
            for entry in fs::read_dir(format!("/proc/{}/task", process.0))? {
                let thread = Tracee(entry?.file_name().to_string_lossy().parse().map_err(io::Error::other)?);
                let status = Status::of(thread)?;
                if !status.has_exited() {
                    let id = status.id("NSpid");
                    loan.add(thread, process, *saved.threads.get(&id).ok_or(Error::Unsaved(id))?)?;
                    tracer.process(process).segv = saved.actions.get(&status.id("NStgid")).copied().unwrap_or_default();
                }
            }
        }
        reach("adopted");
        Ok(loan)
    }

    fn add(&mut self, thread: Tracee, process: Tracee, parked: Parked) -> io::Result<()> {
        if let std::collections::btree_map::Entry::Vacant(new) = self.processes.entry(process) {
            new.insert(pidfd_open(Pid::from_raw(process.0).ok_or(Errno::ESRCH)?, PidfdFlags::empty())?);
        }
        self.threads.push((thread, process, parked));
        Ok(())
    }

    /// Takes back the threads that still live, and resumes them.
    ///
    /// All of them pass through their gate before the first resumes. So a pending SIGSTOP, by which a dump stays frozen without its
    /// holder, has taken effect by then.
    pub fn reclaim(self, tracer: &mut Tracer) {
        reach("returned");
        let mut seized = Vec::new();
        for &(thread, process, parked) in &self.threads {
            if self.seize(tracer, thread, process) {
                tracer.add(thread, process);
                seized.push(Injection { thread, gate: parked.gate, call: tracer.arming(), context: parked.context() });
            } else {
                tracer.forget(thread);
            }
        }
        reach("seized");
        let stops = &mut tracer.stops;
        seized.retain(|one| or_kill(one.thread, stops.await_pause(one.thread).and_then(|_| one.begin())).is_some());
        seized.retain(|one| or_kill(one.thread, one.enter(stops)).is_some());
        let armed =
            Vec::from_iter(seized.iter().filter_map(|one| Some((one.thread, or_kill(one.thread, one.finish(stops))?))));
        reach("armed");
        for (thread, pause) in armed {
            or_kill(thread, tracer.on_pause(thread, pause));
        }
    }

    /// Seizes and interrupts a thread, as soon as CRIU has let go of it. False if it has exited.
    fn seize(&self, tracer: &mut Tracer, thread: Tracee, process: Tracee) -> bool {
        let (mut exit, mut pause) = ([PollFd::new(&self.processes[&process], PollFlags::IN)], POLL);
        while poll(&mut exit, Some(&Timespec::default())) == Ok(0) && thread.send(process, 0).is_ok() {
            if thread.seize().is_ok() {
                return thread.interrupt().is_ok();
            }
            if has_exited(thread) {
                break;
            }
            tracer.stops.collect();
            std::thread::sleep(pause);
            pause = (2 * pause).min(1000 * POLL);
        }
        false
    }
}

/// Handles stops until all threads of the hold have paused.
fn await_hold(tracer: &mut Tracer) -> Result<(), Error> {
    let deadline = Instant::now() + scaled(PAUSING);
    loop {
        tracer.stops.collect();
        let is_quiet = tracer.stops.len() == 0;
        tracer.handle_stops();
        // A leader that has exited before its other threads reports nothing.
        match tracer.not_held().find(|thread| !is_quiet || !has_exited(*thread)) {
            None => return Ok(()),
            Some(thread) if Instant::now() > deadline => return Err(Error::of(thread, Obstacle::Running)),
            Some(_) if is_quiet => std::thread::sleep(POLL),
            Some(_) => {}
        }
    }
}

/// Tells the site which processes to end if the supervisor dies during the loan.
fn note_root(root: Tracee) -> Result<(), Error> {
    let stat = procfs::process::Process::new(root.0).and_then(|process| process.stat()).map_err(|_| Errno::ESRCH)?;
    Ok(godwit_os::file::write(Path::new(LENT), serde_json::to_vec(&(root.0, stat.starttime))?, WriteOptions::ATOMIC)?)
}

/// In a debug build, waits at a step that a test has named by the file `wait-at-STEP`, until the test removes the file `waiting`.
fn reach(step: &str) {
    if cfg!(debug_assertions) && fs::rename(format!("../wait-at-{step}"), "../waiting").is_ok() {
        while Path::new("../waiting").exists() {
            std::thread::sleep(100 * POLL);
        }
    }
}
