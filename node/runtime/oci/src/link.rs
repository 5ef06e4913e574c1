//! The protocol between the runtime and the site: one line of JSON per message, over a Unix socket on which the site
//! listens.
//!
//! The runtime opens each connection with its status: `prepared`, or `ready` or `held` after a reconnect.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The limit on a message's length in bytes; generous, since a path has at most 4 KiB.
const LINE_MAX: u64 = 64 * 1024;

/// The interval between attempts to connect.
const AGAIN: Duration = Duration::from_millis(100);

/// A status report from the runtime to the site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub enum RuntimeStatus {
    /// The container's namespaces, cgroups and mounts exist.
    Prepared {
        /// The engine's id of the container.
        container: String,
        /// The host pid of the holder, a process in the container's namespaces.
        holder: i32,
    },
    /// CRIU runs in the container's cgroups and waits for the images.
    Ready {
        /// The host pid of the holder, a process in the container's namespaces.
        holder: i32,
    },
    /// The tasks are restored and have not run an instruction.
    Held {
        /// The host pid of the root task.
        pid: u32,
    },
    /// The restored tasks have resumed.
    Running {
        /// The host pid of the container's init process.
        pid: i32,
    },
    /// The restore failed or was cancelled.
    Failed {
        /// The error message, with its causes.
        why: String,
    },
}

/// A command from the site to the runtime.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
pub enum SiteCommand {
    /// Start CRIU ahead of the images, for a container with these standard streams.
    Expect {
        /// The targets of the init process's descriptors 0, 1 and 2 at the source, such as `pipe:[4711]`.
        stdio: [String; 3],
        /// A directory for CRIU's logs, with the socket of a page service.
        work: PathBuf,
        /// Whether the restore is post-copy, with memory from the page service.
        lazy: bool,
    },
    /// Restore the tasks, and keep them frozen.
    Restore {
        /// The directory of CRIU's images.
        images: PathBuf,
    },
    /// Resume the container, which this site owns.
    Release,
    /// Discard the prepared or restored container.
    Cancel,
    /// Perform the steps of `Release` that can fail, and keep the tasks frozen.
    Finish,
}

impl SiteCommand {
    /// The command's name on the wire.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Expect { .. } => "expect",
            Self::Restore { .. } => "restore",
            Self::Release => "release",
            Self::Cancel => "cancel",
            Self::Finish => "finish",
        }
    }
}

/// A failure of the connection between the runtime and the site.
#[derive(Debug, thiserror::Error)]
pub enum Broken {
    /// The peer does not listen, has disconnected, or timed out.
    #[error("the site does not answer at {0}; is godwit running?")]
    Silent(PathBuf, #[source] io::Error),
    /// A received line is not a valid message.
    #[error("invalid message, or one of another version: {0:.200}")]
    Strange(String, #[source] serde_json::Error),
    /// A received line exceeds the length limit.
    #[error("a message of more than {LINE_MAX} bytes")]
    Long,
}

/// A listening Unix socket that accepts [`Link`]s.
#[derive(Debug)]
pub struct Listener {
    listener: UnixListener,
    path: PathBuf,
}

impl Listener {
    /// Listens at `path`, replacing any socket file there.
    ///
    /// # Errors
    /// If the old file cannot be removed, or the socket cannot be bound.
    pub fn at(path: &Path) -> io::Result<Self> {
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(path)?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, path: path.to_owned() })
    }

    /// Waits for a connection; `None` if none arrives before `until`.
    ///
    /// # Errors
    /// If `accept` or `poll` fails.
    pub fn accept(&self, until: Instant) -> io::Result<Option<Link>> {
        loop {
            match self.listener.accept() {
                Ok((stream, _)) => {
                    stream.set_nonblocking(false)?;
                    return Ok(Some(Link::new(stream, &self.path)));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            let timeout = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
            match poll(&mut [PollFd::new(self.listener.as_fd(), PollFlags::POLLIN)], timeout) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }
}

/// One end of a connection that carries lines of JSON.
#[derive(Debug)]
pub struct Link {
    stream: BufReader<UnixStream>,
    path: PathBuf,
}

impl Link {
    /// Connects to the socket at `path`, retrying for `timeout`, or forever without one.
    ///
    /// # Errors
    /// [`Broken::Silent`] if the timeout expires.
    pub fn call(path: &Path, timeout: Option<Duration>) -> Result<Self, Broken> {
        let since = Instant::now();
        loop {
            match UnixStream::connect(path) {
                Ok(stream) => return Ok(Self::new(stream, path)),
                Err(error) if timeout.is_some_and(|timeout| since.elapsed() > timeout) => {
                    return Err(Broken::Silent(path.to_owned(), error));
                }
                Err(_) => std::thread::sleep(AGAIN),
            }
        }
    }

    /// Wraps a connected stream. `path` appears only in errors.
    #[must_use]
    pub fn new(stream: UnixStream, path: &Path) -> Self {
        Self { stream: BufReader::new(stream), path: path.to_owned() }
    }

    /// Sends one message.
    ///
    /// # Errors
    /// [`Broken::Silent`] if the other side is gone.
    pub fn say<T: Serialize>(&mut self, message: &T) -> Result<(), Broken> {
        let mut line = serde_json::to_vec(message).expect("messages are maps of strings and numbers");
        line.push(b'\n');
        self.stream.get_mut().write_all(&line).map_err(|error| self.silent(error))
    }

    /// Receives one message, waiting for `timeout`, or forever without one.
    ///
    /// # Errors
    /// [`Broken`] on a timeout, a disconnect, or an invalid or oversized message.
    pub fn hear<T: DeserializeOwned>(&mut self, timeout: Option<Duration>) -> Result<T, Broken> {
        self.stream.get_ref().set_read_timeout(timeout).map_err(|error| self.silent(error))?;
        let mut line = String::new();
        let read = Read::by_ref(&mut self.stream).take(LINE_MAX).read_line(&mut line);
        match read.map_err(|error| self.silent(error))? {
            _ if line.ends_with('\n') => serde_json::from_str(&line).map_err(|error| Broken::Strange(line, error)),
            read if read as u64 == LINE_MAX => Err(Broken::Long),
            _ => Err(self.silent(io::ErrorKind::UnexpectedEof.into())),
        }
    }

    /// The socket's descriptor for polling: it becomes readable when the peer sends or disconnects.
    #[must_use]
    pub fn ear(&self) -> BorrowedFd<'_> {
        self.stream.get_ref().as_fd()
    }

    fn silent(&self, error: io::Error) -> Broken {
        Broken::Silent(self.path.clone(), error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (Link, Link) {
        let (one, other) = UnixStream::pair().expect("a pair");
        (Link::new(one, Path::new("one")), Link::new(other, Path::new("other")))
    }

    #[test]
    fn what_is_said_is_heard() {
        let (mut site, mut runtime) = pair();
        let stdio = ["/dev/null".into(), "pipe:[1]".into(), "pipe:[2]".into()];
        let expect = SiteCommand::Expect { stdio, work: "/work".into(), lazy: true };
        for command in
            [expect, SiteCommand::Restore { images: "/images".into() }, SiteCommand::Release, SiteCommand::Cancel]
        {
            site.say(&command).expect("heard");
            assert_eq!(runtime.hear::<SiteCommand>(None).expect("said"), command);
        }
        let said = RuntimeStatus::Prepared { container: "4711".into(), holder: 17 };
        runtime.say(&said).expect("heard");
        assert_eq!(site.hear::<RuntimeStatus>(None).expect("said"), said);
    }

    #[test]
    fn silence_nonsense_and_endless_messages_are_told_apart() {
        let (mut site, mut runtime) = pair();
        let heard = runtime.hear::<SiteCommand>(Some(Duration::from_millis(1)));
        assert!(matches!(heard, Err(Broken::Silent(..))), "{heard:?}");
        site.say(&"explode").expect("heard");
        assert!(matches!(runtime.hear::<SiteCommand>(None), Err(Broken::Strange(..))));
        let long = std::thread::spawn(move || site.say(&"x".repeat(2 * usize::try_from(LINE_MAX).expect("small"))));
        assert!(matches!(runtime.hear::<SiteCommand>(None), Err(Broken::Long)));
        drop(runtime);
        // The write may fail on the closed socket, or may have finished before the close.
        let _ = long.join().expect("it ends");
        let (site, mut runtime) = pair();
        drop(site);
        assert!(matches!(runtime.hear::<SiteCommand>(None), Err(Broken::Silent(..))));
    }

    #[test]
    fn a_site_that_listens_later_is_found() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join(crate::SOCKET);
        assert!(matches!(Link::call(&path, Some(Duration::ZERO)), Err(Broken::Silent(..))));
        let at = path.clone();
        let caller = std::thread::spawn(move || Link::call(&at, None));
        std::thread::sleep(2 * AGAIN);
        let _listens = UnixListener::bind(&path).expect("binds");
        assert!(caller.join().expect("it ends").is_ok());
    }
}
