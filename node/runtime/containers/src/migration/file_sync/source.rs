//! The source's side of file synchronisation: sends rounds of changes, then collects the last ones after the freeze.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufWriter, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::thread;
use std::time::{Duration, Instant};

use godwit_layer::{Base, Limits, Moment, Scanner, Sender, SessionError, changes};
use godwit_oci::synced::SyncedTmpfs;
use godwit_options::error::chain;
use godwit_os::deadline::scaled;

use super::{ABRIDGED_LOG, LOG, SyncRoot, micros, tmpfs};
use crate::ErrorKind;
use crate::logs::known::Abridger;
use crate::logs::{Follower, transfer};

/// Between two rounds, at least and at most: four times as long as the scan took, so that moving takes a fifth of its threads.
const PAUSE_MIN: Duration = Duration::from_millis(200);

const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The last round while the container runs tells of a few hundred milliseconds.
const LAST_ROUND: Duration = Duration::from_secs(10);

/// By then a container runs at its target.
const AFTER_FREEZE: Duration = Duration::from_secs(2);

/// Whoever opens a stream says at once what it is about.
const OPENING: Duration = Duration::from_secs(5);

/// What may travel while the container is frozen, if nothing of it came ahead: half a second at 1 Gbit/s.
pub(super) const WHOLE_MAX: u64 = 64 << 20;

/// The trees of a running container, and its log, that are pre-copied.
#[derive(Debug, Default)]
pub struct Outgoing(Vec<Sending>);

#[derive(Debug)]
struct Sending {
    stop: mpsc::Sender<()>,
    ended: mpsc::Receiver<Result<Kept, SessionError>>,
    stream: UnixStream,
}

/// What a target knows.
enum Kept {
    Tree {
        index: usize,
        tree: Box<FinalSync>,
    },
    /// All before the next line.
    Log(Follower),
}

/// A tree of which only the changes up to the freeze remain to be sent.
pub struct FinalSync {
    /// Its root; of a tmpfs the mount point in the container.
    path: PathBuf,
    scanner: Scanner,
    base: Option<Base>,
}

impl Outgoing {
    /// A stream on which one of the trees is sent or the log, whichever the other side asks for.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn add(&mut self, roots: Vec<SyncRoot>, log: PathBuf) -> Result<UnixStream, ErrorKind> {
        self.add_with_tmpfs(roots, Vec::new(), log)
    }

    /// As [`Self::add`], with tmpfs mounts as further trees.
    pub(crate) fn add_with_tmpfs(
        &mut self,
        roots: Vec<SyncRoot>,
        mounts: Vec<SyncedTmpfs>,
        log: PathBuf,
    ) -> Result<UnixStream, ErrorKind> {
        let make = || {
            let (ours, theirs) = UnixStream::pair()?;
            let (stop, stopped) = mpsc::channel();
            let (end, ended) = mpsc::channel();
            let stream = theirs.try_clone()?;
            let send = move || {
                let ended = send(&theirs, &roots, &mounts, log, &stopped);
                // What is kept of it for its end would keep the target waiting.
                let _ = theirs.shutdown(Shutdown::Both);
                drop(end.send(ended));
            };
            thread::Builder::new().name("files-source".into()).spawn(send)?;
            Ok((ours, Sending { stop, ended, stream }))
        };
        let (ours, sending) = make().map_err(ErrorKind::io("create a socket for files of", Path::new("/proc")))?;
        // Those of earlier attempts have ended.
        self.0.retain(|earlier| matches!(earlier.ended.try_recv(), Err(TryRecvError::Empty)));
        self.0.push(sending);
        Ok(ours)
    }

    /// Has the targets brought up to date once more, and leaves them as they are then; the log goes on after what they have.
    ///
    /// # Errors
    /// [`ErrorKind::Files`] if that takes too long, or too much has not come ahead; [`ErrorKind::Layer`] says what cannot travel.
    pub fn stop(self, roots: Vec<SyncRoot>, log: PathBuf) -> Result<(Vec<FinalSync>, Follower), ErrorKind> {
        self.stop_with_tmpfs(roots, &[], log).map(|(trees, _, log)| (trees, log))
    }

    /// As [`Self::stop`], and also returns the trees of these tmpfs mounts.
    pub(crate) fn stop_with_tmpfs(
        self,
        roots: Vec<SyncRoot>,
        mounts: &[SyncedTmpfs],
        log: PathBuf,
    ) -> Result<(Vec<FinalSync>, Vec<FinalSync>, Follower), ErrorKind> {
        self.stop_within(LAST_ROUND, roots, mounts, log)
    }

    /// As [`Self::stop_with_tmpfs`], with this long for the last round.
    pub(crate) fn stop_within(
        self,
        last_round: Duration,
        roots: Vec<SyncRoot>,
        mounts: &[SyncedTmpfs],
        log: PathBuf,
    ) -> Result<(Vec<FinalSync>, Vec<FinalSync>, Follower), ErrorKind> {
        let mut sent = HashMap::new();
        let mut log = Follower::new(log);
        for sending in &self.0 {
            // One that has ended by itself hears nothing.
            let _ = sending.stop.send(());
        }
        let until = Instant::now() + scaled(last_round);
        for sending in &self.0 {
            match sending.ended.recv_timeout(until.saturating_duration_since(Instant::now())) {
                // The last one counts: its target is the one that is still there.
                Ok(Ok(Kept::Tree { index, tree })) => drop(sent.insert(index, tree)),
                Ok(Ok(Kept::Log(follower))) => log = follower,
                Ok(Err(SessionError::Layer(error))) => return Err(error.into()),
                Ok(Err(error)) => tracing::info!(error = chain(&error), "file sync failed before the freeze"),
                Err(_) => return Err(ErrorKind::Files("the files change faster than they can be sent".into())),
            }
        }
        let mounts = mounts.iter().zip(roots.len()..).map(|(mount, index)| match sent.remove(&index) {
            Some(tree) if tree.path == mount.mount_point() => Ok(*tree),
            _ => Ok(FinalSync { path: mount.mount_point().to_owned(), scanner: tmpfs::scanner(mount)?, base: None }),
        });
        let mounts = mounts.collect::<Result<_, ErrorKind>>()?;
        let trees = roots.into_iter().enumerate().map(|(index, root)| match sent.remove(&index) {
            Some(tree) => Ok(*tree),
            None => FinalSync::unsent(root),
        });
        Ok((trees.collect::<Result<_, ErrorKind>>()?, mounts, log))
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        for sending in &self.0 {
            let _ = sending.stream.shutdown(Shutdown::Both);
        }
    }
}

/// Until it is to stop, or the other side is gone.
fn send(
    stream: &UnixStream,
    roots: &[SyncRoot],
    mounts: &[SyncedTmpfs],
    log: PathBuf,
    stop: &mpsc::Receiver<()>,
) -> Result<Kept, SessionError> {
    let mut which = [0];
    stream.set_read_timeout(Some(scaled(OPENING)))?;
    (&mut &*stream).read_exact(&mut which)?;
    stream.set_read_timeout(None)?;
    if which[0] == LOG {
        return transfer::send(stream, Follower::new(log), stop).map(Kept::Log);
    }
    if which[0] == ABRIDGED_LOG {
        (&mut &*stream).write_all(&which)?;
        return transfer::send_abridged(stream, Follower::new(log), Abridger::read(stream)?, stop).map(Kept::Log);
    }
    let index = usize::from(which[0]);
    let (path, mut scanner) = if let Some(root) = roots.get(index) {
        (root.path.clone(), Scanner::open(&root.path, root.form, Limits::default())?)
    } else {
        let mount = mounts.get(index - roots.len()).ok_or(SessionError::Broken("the container has no such tree"))?;
        (mount.mount_point().to_owned(), tmpfs::scanner(mount).map_err(std::io::Error::other)?)
    };
    let mut sender = Sender::open(stream, stream, &[])?;
    let mut is_last = false;
    loop {
        let began = Instant::now();
        let tree = scanner.scan(Moment::Running)?.tree;
        let pause = (began.elapsed() * 4).clamp(PAUSE_MIN, PAUSE_MAX);
        let sent = sender.round(&scanner, &tree)?;
        tracing::debug!(index, sent.changes, sent.bytes, sent.lacking, "files.round");
        if is_last {
            return Ok(Kept::Tree { index, tree: Box::new(FinalSync { path, scanner, base: sender.base().cloned() }) });
        }
        is_last = match stop.recv_timeout(pause) {
            Err(RecvTimeoutError::Timeout) => false,
            Ok(()) => true,
            Err(RecvTimeoutError::Disconnected) => return Err(SessionError::Broken("the transfer was cancelled")),
        };
    }
}

impl FinalSync {
    /// Nothing of it came ahead.
    pub(super) fn unsent(root: SyncRoot) -> Result<Self, ErrorKind> {
        let mut scanner = Scanner::open(&root.path, root.form, Limits::default())?;
        let data = scanner.scan(Moment::Running)?.tree.data();
        if data > WHOLE_MAX {
            return Err(ErrorKind::Files(format!(
                "{data} bytes were not sent before the freeze, which would make the downtime too long"
            )));
        }
        Ok(Self { path: root.path, scanner, base: None })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Writes what its target lacks, now that the container is frozen, and says what that took.
    ///
    /// # Errors
    /// [`ErrorKind::Layer`], [`ErrorKind::Session`].
    pub fn collect(mut self, into: &Path) -> Result<(), ErrorKind> {
        let began = Instant::now();
        let scanned = self.scanner.scan(Moment::Stopped)?;
        let scan_us = micros(began);
        let file = File::create(into).map_err(ErrorKind::io("create", into))?;
        let sent = changes(self.base.as_ref(), &self.scanner, &scanned.tree, BufWriter::with_capacity(1 << 20, file))?;
        let (path, read, names) = (self.path.display(), scanned.bytes_read, scanned.names_read);
        tracing::info!(%path, scan_us, all_us = micros(began), read, names, sent.changes, sent.bytes, "files.collected");
        if self.scanner.is_tracked() {
            // Freeing a large tree takes as long as the rest of the freeze.
            let _ = thread::Builder::new().spawn(move || {
                thread::sleep(AFTER_FREEZE);
                drop((self, scanned));
            });
        }
        Ok(())
    }
}
