//! The supervisor's process: its start, and the loop over its threads' stops and its clients' requests.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use godwit_checkpoint::supervisor::{ALIVE, CPUINFO, NAME, PLAN, Request};
use godwit_protocol::machine::SupervisorPlan;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use procfs::process::{Process, Stat, StatFlags};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use crate::cpu::Cpu;
use crate::filter;
use crate::loan::{Error, Loan};
use crate::tracee::Tracee;
use crate::tracer::Tracer;

/// A client writes a request at once, and waits for the reply. The container's stops wait meanwhile.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

const WATCH_EVERY: Duration = Duration::from_secs(3);

struct Client {
    stream: UnixStream,
    /// A request for a loan, which waits for the end of another client's.
    waiting: Option<Request>,
    loan: Option<Loan>,
}

struct Server {
    listener: UnixListener,
    /// Becomes readable when a thread stops.
    stopped: SignalFd,
    clients: Vec<Client>,
    tracer: Tracer,
}

/// Serves until there is neither a thread nor a client. The first client has connected already.
pub(crate) fn run(directory: &Path) -> io::Result<()> {
    detach(directory)?;
    let SupervisorPlan { needs, masking } = serde_json::from_slice(&fs::read(PLAN)?)?;
    let cpu = Cpu::of(needs.baseline().ok_or_else(|| io::Error::other("the plan has no baseline"))?);
    fs::write(CPUINFO, cpu.cpuinfo(&fs::read_to_string("/proc/cpuinfo")?))?;
    let alive = File::create(ALIVE)?;
    alive.lock()?;
    let mut server = Server {
        listener: io::stdin().as_fd().try_clone_to_owned()?.into(),
        stopped: SignalFd::with_flags(&SigSet::from(Signal::SIGCHLD), SfdFlags::SFD_NONBLOCK)?,
        clients: Vec::new(),
        tracer: Tracer::new(cpu, masking),
    };
    loop {
        server.serve_clients()?;
        server.tracer.stops.collect();
        server.tracer.handle_stops();
        // The last thread may also have left by a detach, which wakes nobody.
        if server.clients.is_empty() && !server.tracer.stops.collect() {
            // The site may have removed the directory already.
            return fs::remove_file(ALIVE).or(Ok(()));
        }
    }
}

/// Makes this process independent of the one that has started it. Only SIGKILL ends it: at a shutdown, the container needs its
/// supervisor to receive its own stop signal.
fn detach(directory: &Path) -> io::Result<()> {
    // SAFETY: nothing in this process owns a descriptor yet. The engine may wait for the end of a pipe that it has inherited.
    #[allow(unsafe_code)]
    unsafe {
        libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0)
    };
    std::env::set_current_dir(directory)?;
    nix::unistd::setsid()?;
    nix::sys::prctl::set_name(&CString::new(NAME)?)?;
    SigSet::all().thread_block()?;
    // Without `CAP_SYS_RESOURCE` it keeps the engine's score.
    let _ = fs::write("/proc/self/oom_score_adj", "-999");
    let limit = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?)
}

/// Ends this process once a restored container's first process has been killed and is not reaped. The supervisor may be waiting for
/// a page that post-copy has lost. Only its exit ends that wait, and until then the killed threads cannot exit.
fn exit_after(root: Tracee) -> io::Result<()> {
    let root = Process::new(root.0).map_err(io::Error::other)?;
    let is_killed =
        |stat: Stat| stat.flags & StatFlags::PF_EXITING.bits() != 0 && stat.exit_code == Some(libc::SIGKILL);
    let watch = move || {
        let mut looks = 0;
        while looks < 2 {
            std::thread::sleep(WATCH_EVERY);
            looks = if root.stat().is_ok_and(is_killed) { looks + 1 } else { 0 };
        }
        let _ = fs::remove_file(ALIVE);
        std::process::exit(0)
    };
    std::thread::Builder::new().spawn::<_, ()>(watch).map(drop)
}

impl Server {
    /// Waits until a thread stops or a client speaks, and serves the clients.
    fn serve_clients(&mut self) -> io::Result<()> {
        let (own, streams) =
            ([self.stopped.as_fd(), self.listener.as_fd()], self.clients.iter().map(|it| it.stream.as_fd()));
        let mut sources = Vec::from_iter(own.into_iter().chain(streams).map(|fd| PollFd::new(fd, PollFlags::POLLIN)));
        // After an error no source is ready, and the caller comes again.
        let _ = poll(&mut sources, if self.tracer.stops.len() == 0 { PollTimeout::NONE } else { PollTimeout::ZERO });
        let ready = Vec::from_iter(sources.iter().map(|source| source.any() == Some(true)));
        if ready[0] {
            self.stopped.read_signal()?;
        }
        for index in (0..self.clients.len()).rev().filter(|index| ready[2 + index]) {
            self.clients[index].waiting = self.clients[index].read();
            if self.clients[index].waiting.is_none() {
                // The client waits for the end of its connection, which follows the resume.
                let Client { loan, stream: _open, .. } = self.clients.remove(index);
                loan.into_iter().for_each(|loan| loan.reclaim(&mut self.tracer));
            }
        }
        for index in 0..self.clients.len() {
            let is_lent = self.clients.iter().any(|client| client.loan.is_some());
            self.clients[index].answer(&mut self.tracer, is_lent);
        }
        if ready[1]
            && let Ok((stream, _)) = self.listener.accept()
        {
            stream.set_read_timeout(Some(CLIENT_TIMEOUT)).and(stream.set_write_timeout(Some(CLIENT_TIMEOUT)))?;
            self.clients.push(Client { stream, waiting: None, loan: None });
        }
        Ok(())
    }
}

impl Client {
    /// The next request; `None` if the client has gone, or speaks a later version.
    fn read(&self) -> Option<Request> {
        let mut line = String::new();
        BufReader::new(&self.stream).read_line(&mut line).ok()?;
        serde_json::from_str(&line).ok()
    }

    fn answer(&mut self, tracer: &mut Tracer, is_lent: bool) {
        let may_run = |request: &mut Request| !is_lent || matches!(request, Request::Ping | Request::Enlist { .. });
        if let Some(request) = self.waiting.take_if(may_run) {
            let reply = json!(self.perform(request, tracer).map_err(|error| error.to_string()));
            // If the client has gone, the next read says so.
            let _ = self.stream.write_all(format!("{reply}\n").as_bytes());
        }
    }

    fn perform(&mut self, request: Request, tracer: &mut Tracer) -> Result<Value, Error> {
        let tracee = |pid: u32| Tracee(pid.cast_signed());
        Ok(match request {
            Request::Ping => Value::Null,
            Request::Enlist { pid } => {
                tracee(pid).seize().map_err(|errno| io::Error::other(format!("ptrace: {errno}")))?;
                tracer.add(tracee(pid), tracee(pid));
                json!(filter::of_baseline(tracer.cpu.baseline.kernel()))
            }
            Request::Lend { pid, with_descendants } => {
                let (loan, state) = Loan::lend(tracer, tracee(pid), with_descendants)?;
                self.loan = Some(loan);
                state.into()
            }
            Request::Adopt { pids, state } => {
                pids.first().map_or(Ok(()), |root| exit_after(tracee(*root)))?;
                self.loan = Some(Loan::adopt(tracer, &Vec::from_iter(pids.into_iter().map(tracee)), &state)?);
                Value::Null
            }
        })
    }
}
