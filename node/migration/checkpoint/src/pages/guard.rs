//! The guard: a small process that keeps the userfaultfds of restored tasks open, so that no thread reads zeros from a
//! missing page.
//!
//! When the last descriptor of a userfaultfd is closed, as by a dying page service, the kernel fills missing pages with
//! zeros and the process continues. So the guard receives the descriptors from CRIU, passes duplicates to the service,
//! and keeps its own. If the service dies, a new one attaches and continues; if none does in time, the guard kills the
//! tasks and closes the descriptors once they are dead. If the guard dies, the service starts another and hands it the
//! descriptors and the event log.
//!
//! Only the guard reads events (userfaultfd(2)), at the service's request: reading one unblocks the process, and an
//! event lost with its reader would leave a moved mapping or a child's descriptor unknown. The service fills no page
//! while it waits for the reply, so it never fills a range that was just unmapped. The guard logs all events but
//! faults, and a new service replays the log; blocked threads are then woken and fault again. Events are read into
//! memory shared with the service (`event_page`), so they survive a guard that is killed before it forwards them. A
//! child's descriptor does not: if the guard is killed in those microseconds of a fork, the tasks are killed too.
//!
//! Handshake with CRIU (CRIU 4.2, `criu/uffd.c`): CRIU connects to `lazy-pages.socket` in the restore's work directory.
//! For each task it sends the pid in the images (i32), then one byte that carries the userfaultfd; for a zombie only
//! the negated pid. Godwit's CRIU sends a pidfd if the kernel has no userfaultfd. It ends with 0x52535446 and closes, expecting no reply.
//!
//! Invariant: no network, images or page content here: the service does everything that can fail for those reasons.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use nix::cmsg_space;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigHandler, Signal, signal};
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{
    AddressFamily, Backlog, MsgFlags, SockFlag, SockType, UnixAddr, accept4, bind, getsockopt, listen, socket,
};

use super::event_page::EventPage;
use super::guard_protocol::{GuardMessage, VERSION, receive, receive_raw, send};
use super::task_memory::TaskMemory;
use super::uffd::Event;

/// CRIU's last message, "ReSTore Finished" (`LAZY_PAGES_RESTORE_FINISHED`).
const FINISHED: i32 = 0x5253_5446;
/// The limit on open address spaces, forks included, when CRIU hands over a task. Each costs a descriptor in two processes.
const SPACES_MAX: usize = 4096;
/// The most events that a new service can replay, 40 bytes each. With a longer log, the tasks are killed if the service dies.
const LOG_MAX: usize = 1 << 20;
/// How often the guard checks its deadlines, and whether killed tasks have exited.
const TICK_MS: u16 = 20;

/// The same until CRIU connects, which for a sleeper may take months.
const IDLE_TICK_MS: u16 = 1000;

/// A guard's paths and timeouts.
#[derive(Debug, Clone)]
pub struct Config {
    /// The socket for CRIU: `lazy-pages.socket` in the restore's work directory. `None` for a replacement guard, which
    /// gets the tasks from the service.
    pub criu: Option<PathBuf>,
    /// The control socket, to which the page service connects.
    pub control: PathBuf,
    /// The timeout for CRIU to hand over all tasks, counted from the guard's start.
    pub restore: Duration,
    /// How long tasks with missing pages may be without a service until they are killed.
    pub patience: Duration,
    /// The marker file that is created before tasks are killed over lost pages, to tell this from an ordinary exit.
    pub lost: PathBuf,
}

/// How the guard's work ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    /// No page is missing, and the tasks continue without the guard.
    Complete,
    /// The tasks are dead, killed by the guard or by CRIU after a failed restore. None read zeros from a missing page.
    Dead,
    /// The restore timed out or was abandoned before CRIU handed over any task.
    NothingCame,
}

/// Why a guard cannot work.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    /// A listening socket cannot be created.
    #[error("listen on {path}")]
    Listen {
        /// The socket's path.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// Polling the guard's sockets failed.
    #[error("wait for events")]
    Wait(#[source] Errno),
}

/// Protects the process from termination signals, terminal hangups and the OOM killer, so that a guard outlives the
/// daemon. Call this first in a guard's own process; the settings affect all threads.
///
/// # Errors
/// When a signal cannot be ignored.
pub fn harden() -> Result<(), Errno> {
    for ignored in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM, Signal::SIGPIPE] {
        // SAFETY: `SigIgn` installs no handler, so no code runs in signal context.
        unsafe { signal(ignored, SigHandler::SigIgn) }?;
    }
    // `setsid` fails in a process group leader, which has left its terminal's session or never had one.
    let _ = nix::unistd::setsid();
    // Each task and each child that is forked meanwhile costs a descriptor.
    let mut files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    files.current = files.maximum;
    let _ = rustix::process::setrlimit(rustix::process::Resource::Nofile, files);
    // Exemption from the OOM killer needs CAP_SYS_RESOURCE. Without it, the guard's small size makes it an unlikely victim.
    let _ = fs::write("/proc/self/oom_score_adj", "-1000");
    Ok(())
}

/// Guards the tasks of one restore until no page is missing or they are dead.
///
/// # Errors
/// When the guard's sockets cannot be created or polled.
pub fn run(config: &Config) -> Result<Ending, GuardError> {
    let mut guard = Guard::new(config)?;
    let ending = loop {
        if let Some(ending) = guard.turn()? {
            break ending;
        }
    };
    if !guard.killing {
        config.hide();
    }
    Ok(ending)
}

impl Config {
    /// Unlinks the guard's sockets, so that another guard may listen at their paths.
    fn hide(&self) {
        for path in self.criu.iter().chain([&self.control]) {
            let _ = fs::remove_file(path);
        }
    }
}

struct Guard<'a> {
    config: &'a Config,
    started: Instant,
    control: OwnedFd,
    criu: Criu,
    service: Option<OwnedFd>,
    /// The attached service's event page.
    event_page: Option<EventPage>,
    /// When the last service detached, or the guard started.
    alone: Instant,
    /// The userfaultfds by address space id; `None` once the space is dead or has all its pages.
    spaces: Vec<Option<TaskMemory>>,
    pids: Vec<i32>,
    log: Vec<GuardMessage>,
    tasks: Vec<OwnedFd>,
    zombies: u64,
    killing: bool,
}

/// The state of the handshake with CRIU.
enum Criu {
    Awaited(OwnedFd),
    Connected(CriuConnection),
    Finished,
    Broken,
}

/// The connection from CRIU, with its partly read message.
struct CriuConnection {
    socket: OwnedFd,
    word: [u8; 4],
    filled: usize,
    /// The task whose descriptor comes next.
    pid: Option<i32>,
}

enum CriuMessage {
    Space(i32, OwnedFd),
    Zombie,
    Finished,
    /// No complete message is available yet.
    Nothing,
}

impl<'a> Guard<'a> {
    fn new(config: &'a Config) -> Result<Self, GuardError> {
        let at = |path: &Path, kind| {
            bound(path, kind).map_err(|source| GuardError::Listen { path: path.to_owned(), source })
        };
        let now = Instant::now();
        let criu = match &config.criu {
            Some(criu) => Criu::Awaited(at(criu, SockType::Stream)?),
            None => Criu::Finished,
        };
        Ok(Self {
            config,
            started: now,
            // Bind the control socket last: a caller that sees it may start CRIU at once.
            control: at(&config.control, SockType::SeqPacket)?,
            criu,
            service: None,
            event_page: None,
            alone: now,
            spaces: Vec::new(),
            pids: Vec::new(),
            log: Vec::new(),
            tasks: Vec::new(),
            zombies: 0,
            killing: false,
        })
    }

    /// Runs one iteration of the guard's loop: polls, handles the ready sockets and checks the deadlines.
    fn turn(&mut self) -> Result<Option<Ending>, GuardError> {
        let ready = self.wait()?;
        // Handle the service first, so that its hangup is seen before its successor tries to attach.
        if ready.service
            && let Some(ending) = self.hear_service()
        {
            return Ok(Some(ending));
        }
        if ready.control {
            self.attach();
        }
        if ready.criu {
            self.take_from_criu();
        }
        Ok(self.check_deadlines())
    }

    fn wait(&self) -> Result<Ready, GuardError> {
        let criu = match &self.criu {
            Criu::Awaited(listener) => Some(listener.as_fd()),
            Criu::Connected(intake) => Some(intake.socket.as_fd()),
            Criu::Finished | Criu::Broken => None,
        };
        let mut polled = vec![PollFd::new(self.control.as_fd(), PollFlags::POLLIN)];
        polled.extend(criu.into_iter().chain(self.service.as_ref().map(AsFd::as_fd)).map(readable));
        let settled = matches!(self.criu, Criu::Finished) && self.service.is_some() && !self.killing;
        let tick = if matches!(self.criu, Criu::Awaited(_)) { IDLE_TICK_MS } else { TICK_MS };
        let timeout = if settled { PollTimeout::NONE } else { PollTimeout::from(tick) };
        match poll(&mut polled, timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(GuardError::Wait(errno)),
        }
        let ready: Vec<bool> = polled.iter().map(|fd| fd.any().unwrap_or(false)).collect();
        Ok(Ready {
            control: ready[0],
            criu: criu.is_some() && ready[1],
            service: self.service.is_some() && ready[ready.len() - 1],
        })
    }

    /// Accepts a service and replays the event log to it.
    fn attach(&mut self) {
        let Some(service) = accepted(&self.control, SockFlag::empty()) else { return };
        if self.service.is_some() || self.killing || self.log.len() > LOG_MAX {
            // Allow one service at a time: a second could fill pages that only the first knows to be freed.
            tracing::warn!("refused a second page service");
            return;
        }
        self.service = Some(service);
        self.tell(&[GuardMessage::Hello { version: VERSION, history: self.log.len() as u64 }], &[]);
        for message in self.log.clone() {
            match message {
                GuardMessage::Space { id, pid, parent } => {
                    match self.space(id).map(|space| space.as_fd().try_clone_to_owned()) {
                        Some(Ok(copy)) => self.tell(&[message], &[copy.as_fd()]),
                        Some(Err(_)) => return self.detach(),
                        None => self.tell(&[GuardMessage::Ghost { id, pid, parent }], &[]),
                    }
                }
                _ => self.tell(&[message], &[]),
            }
        }
        match self.criu {
            Criu::Finished => self.tell(&[GuardMessage::Finished { zombies: self.zombies }], &[]),
            Criu::Broken => self.tell(&[GuardMessage::Broken], &[]),
            Criu::Awaited(_) | Criu::Connected(_) => {}
        }
    }

    fn space(&self, id: u64) -> Option<&TaskMemory> {
        usize::try_from(id).ok().and_then(|id| self.spaces.get(id)?.as_ref())
    }

    fn tell(&mut self, messages: &[GuardMessage], descriptors: &[BorrowedFd<'_>]) {
        if let Some(service) = &self.service
            && let Err(errno) = send(service, messages, descriptors)
        {
            tracing::warn!(%errno, "cannot send to the page service");
            self.detach();
        }
    }

    fn detach(&mut self) {
        (self.service, self.event_page) = (None, None);
        self.alone = Instant::now();
    }

    fn take_from_criu(&mut self) {
        if let Criu::Awaited(listener) = &self.criu
            && let Some(socket) = accepted(listener, SockFlag::SOCK_NONBLOCK)
        {
            self.criu = Criu::Connected(CriuConnection { socket, word: [0; 4], filled: 0, pid: None });
        }
        loop {
            let Criu::Connected(intake) = &mut self.criu else { return };
            match intake.next() {
                Ok(CriuMessage::Nothing) => return,
                Ok(CriuMessage::Zombie) => self.zombies += 1,
                Ok(CriuMessage::Space(pid, fd)) => match TaskMemory::new(fd) {
                    Ok(memory) if self.spaces.iter().flatten().count() < SPACES_MAX => self.hold(memory, pid),
                    _ => return self.restore_broke(),
                },
                Ok(CriuMessage::Finished) => {
                    self.criu = Criu::Finished;
                    self.tell(&[GuardMessage::Finished { zombies: self.zombies }], &[]);
                }
                Err(error) => {
                    tracing::warn!(%error, "the restore ended before CRIU handed over all tasks");
                    return self.restore_broke();
                }
            }
        }
    }

    fn restore_broke(&mut self) {
        self.criu = Criu::Broken;
        self.tell(&[GuardMessage::Broken], &[]);
    }

    fn hold(&mut self, memory: TaskMemory, pid: i32) {
        let message = self.keep(memory, pid, None);
        let copy = self.spaces.last().and_then(Option::as_ref).map(|space| space.as_fd().try_clone_to_owned());
        match copy {
            Some(Ok(copy)) => self.tell(&[message], &[copy.as_fd()]),
            _ => self.detach(),
        }
    }

    fn keep(&mut self, memory: TaskMemory, pid: i32, parent: Option<u64>) -> GuardMessage {
        let message = GuardMessage::Space { id: self.spaces.len() as u64, pid, parent };
        self.spaces.push(Some(memory));
        self.pids.push(pid);
        self.log.push(message.clone());
        message
    }

    fn hear_service(&mut self) -> Option<Ending> {
        let heard = receive(self.service.as_ref()?, MsgFlags::MSG_DONTWAIT);
        let (messages, mut descriptors) = match heard {
            Ok((messages, descriptors)) if !messages.is_empty() => (messages, descriptors),
            Err(Errno::EAGAIN) => return None,
            _ => {
                self.detach();
                return None;
            }
        };
        for message in messages {
            match message {
                GuardMessage::Read { id } => self.read(id),
                GuardMessage::Protect => self.tasks.extend(descriptors.pop()),
                GuardMessage::EventPage => {
                    self.event_page = descriptors.pop().and_then(|memory| EventPage::open(memory).ok())
                }
                GuardMessage::Finished { zombies } => self.zombies = zombies,
                message if message.is_history() && self.config.criu.is_none() => {
                    self.take_over(message, descriptors.pop())
                }
                GuardMessage::Gone { id } => {
                    if let Some(space) = usize::try_from(id).ok().and_then(|id| self.spaces.get_mut(id)) {
                        *space = None;
                    }
                }
                GuardMessage::Done => return Some(Ending::Complete),
                GuardMessage::Abandon => self.kill(),
                _ => self.detach(),
            }
        }
        None
    }

    /// Adopts one entry of the event log that the service replays after the previous guard died.
    fn take_over(&mut self, message: GuardMessage, descriptor: Option<OwnedFd>) {
        if let GuardMessage::Space { pid, .. } | GuardMessage::Ghost { pid, .. } = message {
            self.pids.push(pid);
            self.spaces.push(descriptor.and_then(|fd| TaskMemory::new(fd).ok()));
        }
        self.log.push(message);
    }

    /// Reads the events of an address space, logs all but faults, and forwards them to the service.
    fn read(&mut self, id: u64) {
        let space = usize::try_from(id).ok().and_then(|id| self.spaces.get(id)?.as_ref());
        let (Some(space), Some(event_page)) = (space, &mut self.event_page) else { return self.detach() };
        let events = space.read(event_page.messages());
        let pid = usize::try_from(id).ok().and_then(|id| self.pids.get(id)).copied().unwrap_or_default();
        // The read fails if the process has exited, which means no more events.
        let events = events.unwrap_or_default();
        let first = self.spaces.len();
        let mut messages = vec![GuardMessage::Events { id, count: events.len() as u64 }];
        for event in events {
            let message = match event {
                Event::Fault(address) => {
                    messages.push(GuardMessage::Fault { id, address });
                    continue;
                }
                Event::Fork(fd) => match TaskMemory::new(fd) {
                    Ok(memory) => {
                        messages.push(self.keep(memory, pid, Some(id)));
                        continue;
                    }
                    Err(errno) => {
                        tracing::error!(%errno, "cannot use a child's userfaultfd; killing its process tree");
                        return self.kill();
                    }
                },
                Event::Remap { from, to, bytes } => GuardMessage::Remap { id, from, to, bytes },
                Event::Remove(range) => GuardMessage::Remove { id, range },
                Event::Unmap(range) => GuardMessage::Unmap { id, range },
            };
            self.log.push(message.clone());
            messages.push(message);
        }
        let copies: Result<Vec<OwnedFd>, _> =
            self.spaces[first..].iter().flatten().map(|space| space.as_fd().try_clone_to_owned()).collect();
        match copies {
            Ok(copies) => self.tell(&messages, &copies.iter().map(AsFd::as_fd).collect::<Vec<_>>()),
            Err(_) => self.detach(),
        }
    }

    fn check_deadlines(&mut self) -> Option<Ending> {
        if matches!(self.criu, Criu::Awaited(_) | Criu::Connected(_)) && self.started.elapsed() > self.config.restore {
            tracing::warn!("CRIU did not hand over all tasks in time");
            self.restore_broke();
        }
        let late = self.service.is_none() && (self.alone.elapsed() > self.config.patience || self.log.len() > LOG_MAX);
        let over = matches!(self.criu, Criu::Finished | Criu::Broken);
        if late && over && !self.killing {
            self.kill();
        }
        // Until the restore is over the tasks cannot run: CRIU holds them, and kills them if it fails.
        let gone = late && over || self.killing;
        // The tasks may have got all pages while CRIU held them, from a service that then left without sending `Done`.
        let whole = !self.spaces.is_empty() && self.spaces.iter().all(Option::is_none);
        if whole && self.service.is_none() && !self.killing && matches!(self.criu, Criu::Finished) {
            return Some(Ending::Complete);
        }
        if !gone || self.spaces.iter().flatten().any(TaskMemory::lives) {
            return None;
        }
        Some(if self.spaces.is_empty() { Ending::NothingCame } else { Ending::Dead })
    }

    /// Kills all tasks. The userfaultfds stay open until they are dead, so that a blocked thread dies without reading zeros.
    fn kill(&mut self) {
        if !std::mem::replace(&mut self.killing, true) {
            self.config.hide();
        }
        if let Err(error) = fs::File::create(&self.config.lost) {
            tracing::error!(%error, "cannot create the marker file for tasks killed over lost pages");
        }
        if self.tasks.is_empty() && !self.spaces.is_empty() {
            tracing::error!("pages are lost and no task is registered to kill; the tasks block until they are killed");
        }
        for task in &self.tasks {
            if let Err(errno) = kill_task(task.as_fd()) {
                tracing::warn!(%errno, "cannot kill a task with missing pages");
            }
        }
        self.detach();
    }
}

struct Ready {
    control: bool,
    criu: bool,
    service: bool,
}

fn readable(fd: BorrowedFd<'_>) -> PollFd<'_> {
    PollFd::new(fd, PollFlags::POLLIN)
}

impl CriuConnection {
    fn next(&mut self) -> io::Result<CriuMessage> {
        if let Some(pid) = self.pid {
            let (mut byte, mut control) = ([0], cmsg_space!([RawFd; 1]));
            let received = receive_raw(&self.socket, &mut byte, &mut control, MsgFlags::empty());
            return match received {
                Ok((1, true, descriptors)) => {
                    self.pid = None;
                    let fd = descriptors.into_iter().next();
                    fd.map(|fd| CriuMessage::Space(pid, fd)).ok_or_else(|| wrong("a task without its userfaultfd"))
                }
                Err(Errno::EAGAIN) => Ok(CriuMessage::Nothing),
                Ok(_) => Err(wrong("EOF instead of a userfaultfd")),
                Err(errno) => Err(errno.into()),
            };
        }
        match nix::unistd::read(&self.socket, &mut self.word[self.filled..]) {
            Ok(0) => return Err(wrong("EOF before the restore finished")),
            Ok(bytes) => self.filled += bytes,
            Err(Errno::EAGAIN | Errno::EINTR) => return Ok(CriuMessage::Nothing),
            Err(errno) => return Err(errno.into()),
        }
        if self.filled < self.word.len() {
            return Ok(CriuMessage::Nothing);
        }
        self.filled = 0;
        match i32::from_ne_bytes(self.word) {
            FINISHED => return Ok(CriuMessage::Finished),
            i32::MIN..0 => return Ok(CriuMessage::Zombie),
            0 => return Err(wrong("a task without a pid")),
            pid => self.pid = Some(pid),
        }
        self.next()
    }
}

fn wrong(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("CRIU sent {what}"))
}

/// Creates a listening socket with mode 0600, replacing one that an earlier guard left at `path`.
fn bound(path: &Path, kind: SockType) -> io::Result<OwnedFd> {
    if fs::symlink_metadata(path).is_ok_and(|meta| meta.file_type().is_socket()) {
        fs::remove_file(path)?;
    }
    let listener = socket(AddressFamily::Unix, kind, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, None)?;
    bind(listener.as_raw_fd(), &UnixAddr::new(path)?)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    listen(&listener, Backlog::new(4)?)?;
    Ok(listener)
}

/// Accepts the next connection, and drops it unless the peer is root.
fn accepted(listener: &OwnedFd, flags: SockFlag) -> Option<OwnedFd> {
    let socket = accept4(listener, flags | SockFlag::SOCK_CLOEXEC).ok()?;
    match getsockopt(&socket, PeerCredentials) {
        Ok(peer) if peer.uid() == 0 => Some(socket),
        peer => {
            tracing::warn!(?peer, "refused a connection from a non-root user");
            None
        }
    }
}

/// Kills the process of a pidfd (pidfd_send_signal(2)). Succeeds if the process is already dead.
pub(super) fn kill_task(pidfd: BorrowedFd<'_>) -> Result<(), Errno> {
    match rustix::process::pidfd_send_signal(pidfd, rustix::process::Signal::KILL) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(errno) => Err(Errno::from_raw(errno.raw_os_error())),
    }
}
