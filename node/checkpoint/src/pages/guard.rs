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
//! the negated pid. It ends with 0x52535446 and closes, expecting no reply.
//!
//! Invariant: no network, images or page content here: the service does everything that can fail for those reasons.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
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
use super::uffd::{Event, Uffd};

/// "ReSTore Finished" (CRIU, `LAZY_PAGES_RESTORE_FINISHED`).
const FINISHED: i32 = 0x5253_5446;
/// Tasks and their forks that lack pages; each costs a descriptor in two processes.
const SPACES_MAX: usize = 4096;
/// Events that a new service can replay, 40 bytes each. Beyond, the tasks die with the service.
const LOG_MAX: usize = 1 << 20;
/// How often the guard looks at its deadlines, and whether tasks that were killed are dead.
const TICK_MS: u16 = 20;

/// What a guard needs to know.
#[derive(Debug, Clone)]
pub struct Config {
    /// Where CRIU connects: `lazy-pages.socket` in restore's work directory. None for a guard that takes over from one that
    /// has died: its service hands it the tasks.
    pub criu: Option<PathBuf>,
    /// Where services connect.
    pub control: PathBuf,
    /// How long restore may take until it has handed over everything, from the guard's start on.
    pub restore: Duration,
    /// How long tasks with missing pages may be without a service until they are killed.
    pub patience: Duration,
    /// A file that is made before tasks are killed for lack of pages, so that their end is known for what it is.
    pub lost: PathBuf,
}

/// How the guard's work ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    /// No page is missing: the tasks run on by themselves.
    Complete,
    /// The tasks are dead, killed by the guard or by CRIU when restore failed; none of them read a zero.
    Dead,
    /// Restore's time passed without any task.
    NothingCame,
}

/// Why a guard cannot work.
#[derive(Debug, thiserror::Error)]
pub enum GuardError {
    /// One of its sockets cannot be made.
    #[error("listen on {path}")]
    Listen {
        /// The socket.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: io::Error,
    },
    /// Waiting failed.
    #[error("wait for events")]
    Wait(#[source] Errno),
}

/// Makes the process hard to end by accident: what stops the site, a terminal or a full machine should not stop its guards.
/// Call it first in a guard's process; not for a thread.
///
/// # Errors
/// When a signal cannot be ignored.
pub fn harden() -> Result<(), Errno> {
    for ignored in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM, Signal::SIGPIPE] {
        // SAFETY: ignoring a signal runs no code of ours.
        unsafe { signal(ignored, SigHandler::SigIgn) }?;
    }
    // Fails in a process group's leader, which has left its terminal's session or never had one.
    let _ = nix::unistd::setsid();
    // Each task and each child that is forked meanwhile costs a descriptor.
    let mut files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    files.current = files.maximum;
    let _ = rustix::process::setrlimit(rustix::process::Resource::Nofile, files);
    // Needs CAP_SYS_RESOURCE: without it, the guard is as likely to be chosen as any process of its size, which is small.
    let _ = fs::write("/proc/self/oom_score_adj", "-1000");
    Ok(())
}

/// Guards the tasks of one restore until no page is missing or they are dead.
///
/// # Errors
/// When its sockets cannot be made, or waiting fails before any task was handed over.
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
    /// From here on another guard may listen there.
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
    /// The service's.
    event_page: Option<EventPage>,
    /// Since when no service is attached.
    alone: Instant,
    /// By id; `None` when they have ended or lack nothing any more.
    spaces: Vec<Option<Uffd>>,
    pids: Vec<i32>,
    log: Vec<GuardMessage>,
    tasks: Vec<OwnedFd>,
    zombies: u64,
    killing: bool,
}

/// How far CRIU has come.
enum Criu {
    Awaited(OwnedFd),
    Connected(CriuConnection),
    Finished,
    Broken,
}

/// CRIU's connection.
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
    /// Nothing more for now.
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
            // Last: who finds it may send CRIU.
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

    /// Waits for something to do, and does it.
    fn turn(&mut self) -> Result<Option<Ending>, GuardError> {
        let ready = self.wait()?;
        // First, so that a service which has left is not in the next one's way.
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
        let timeout = if settled { PollTimeout::NONE } else { PollTimeout::from(TICK_MS) };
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

    /// A service connects: it hears all that happened so far.
    fn attach(&mut self) {
        let Some(service) = accepted(&self.control, SockFlag::empty()) else { return };
        if self.service.is_some() || self.killing || self.log.len() > LOG_MAX {
            // One at a time: two services would fill what the other one has just seen given up.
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

    fn space(&self, id: u64) -> Option<&Uffd> {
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
                Ok(CriuMessage::Space(pid, fd)) => match Uffd::new(fd) {
                    Ok(uffd) if self.spaces.iter().flatten().count() < SPACES_MAX => self.hold(uffd, pid),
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

    fn hold(&mut self, uffd: Uffd, pid: i32) {
        let message = self.keep(uffd, pid, None);
        let copy = self.spaces.last().and_then(Option::as_ref).map(|space| space.as_fd().try_clone_to_owned());
        match copy {
            Some(Ok(copy)) => self.tell(&[message], &[copy.as_fd()]),
            _ => self.detach(),
        }
    }

    fn keep(&mut self, uffd: Uffd, pid: i32, parent: Option<u64>) -> GuardMessage {
        let message = GuardMessage::Space { id: self.spaces.len() as u64, pid, parent };
        self.spaces.push(Some(uffd));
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

    /// A message of the history, from a service whose guard has died.
    fn take_over(&mut self, message: GuardMessage, descriptor: Option<OwnedFd>) {
        if let GuardMessage::Space { pid, .. } | GuardMessage::Ghost { pid, .. } = message {
            self.pids.push(pid);
            self.spaces.push(descriptor.and_then(|fd| Uffd::new(fd).ok()));
        }
        self.log.push(message);
    }

    /// Takes the events of a space and passes them on. From here on, they are in the log.
    fn read(&mut self, id: u64) {
        let space = usize::try_from(id).ok().and_then(|id| self.spaces.get(id)?.as_ref());
        let (Some(space), Some(event_page)) = (space, &mut self.event_page) else { return self.detach() };
        let events = space.read(event_page.messages());
        let pid = usize::try_from(id).ok().and_then(|id| self.pids.get(id)).copied().unwrap_or_default();
        // A space whose process has ended gives an error: nothing happens there any more.
        let events = events.unwrap_or_default();
        let first = self.spaces.len();
        let mut messages = vec![GuardMessage::Events { id, count: events.len() as u64 }];
        for event in events {
            let message = match event {
                Event::Fault(address) => {
                    messages.push(GuardMessage::Fault { id, address });
                    continue;
                }
                Event::Fork(fd) => match Uffd::new(fd) {
                    Ok(uffd) => {
                        messages.push(self.keep(uffd, pid, Some(id)));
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
        // Tasks that CRIU has not finished cannot run: it holds them, and ends them when its restore fails.
        let gone = late && over || self.killing;
        // They were given all while they were held, and then nobody served them any more.
        let whole = !self.spaces.is_empty() && self.spaces.iter().all(Option::is_none);
        if whole && self.service.is_none() && !self.killing && matches!(self.criu, Criu::Finished) {
            return Some(Ending::Complete);
        }
        if !gone || self.spaces.iter().flatten().any(Uffd::lives) {
            return None;
        }
        Some(if self.spaces.is_empty() { Ending::NothingCame } else { Ending::Dead })
    }

    /// Kills all tasks. Their descriptors stay until they are dead: a thread that waits for a page dies in its wait.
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

/// A listening socket for root alone. A socket that an earlier guard left there is replaced.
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

/// The next connection, unless its other side is not root's.
fn accepted(listener: &OwnedFd, flags: SockFlag) -> Option<OwnedFd> {
    let raw = accept4(listener.as_raw_fd(), flags | SockFlag::SOCK_CLOEXEC).ok()?;
    // SAFETY: accept4 has just made it for us.
    let socket = unsafe { OwnedFd::from_raw_fd(raw) };
    match getsockopt(&socket, PeerCredentials) {
        Ok(peer) if peer.uid() == 0 => Some(socket),
        peer => {
            tracing::warn!(?peer, "refused a connection from a non-root user");
            None
        }
    }
}

/// Kills the process of a pidfd (man 2 pidfd_send_signal). One that is dead already is no error.
pub(super) fn kill_task(pidfd: BorrowedFd<'_>) -> Result<(), Errno> {
    match rustix::process::pidfd_send_signal(pidfd, rustix::process::Signal::KILL) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(errno) => Err(Errno::from_raw(errno.raw_os_error())),
    }
}
