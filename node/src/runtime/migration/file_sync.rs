//! A container's files on their way, below any engine: its writable layer and its volumes, each a tree of its own. While the
//! container runs, its target is kept up to date; when it stands, only the last changes are left.
//!
//! ```text
//! source                                        target
//! Outgoing::add ◄──── a stream a tree ────────► Incoming::start
//!   rounds, until the container is to stand       settled: little changed in the last round, and all is on disk
//! Outgoing::stop: one more round                  go_on: the layer's overlay is mounted by now
//! Still::collect: files-N                         Incoming::stop, apply: files-N
//! ```
//!
//! The first byte on a stream says which tree it is about: 0 is the layer, N the Nth volume. [`LOG`] asks for what the
//! container has written to its output instead, see [`replay`].
//!
//! All calls block.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use godwit_deadline::scaled;
use godwit_layer::{Base, Form, LayerError, Limits, Moment, Receiver, Scanner, Sender, SessionError, changes};

use crate::error::chain;
use crate::runtime::ErrorKind;
use crate::runtime::logs::Follower;
use crate::runtime::logs::transfer::{self, Ahead, Replay};

/// Between two rounds, at least and at most: four times as long as the scan took, so that moving takes a fifth of its threads.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The last round while the container runs tells of a few hundred milliseconds.
const LAST_ROUND: Duration = Duration::from_secs(10);

/// Whoever opens a stream says at once what it is about.
const OPENING: Duration = Duration::from_secs(5);

/// A round with less is as good as none: 8 ms at 1 Gbit/s.
const LITTLE: u64 = 1 << 20;

/// After so many rounds waiting longer gains nothing: it is written to as fast as it travels.
const ROUNDS_MAX: u32 = 16;

/// For how long files are received before the container is started: 400 GB at 1 Gbit/s.
const SETTLING: Duration = Duration::from_secs(3600);

/// A stream that breaks before little changes is opened again: its source may be busy with everything else.
const TRIES: u32 = 20;
const AGAIN: Duration = Duration::from_millis(250);

/// What may travel while the container stands, if nothing of it came ahead: half a second at 1 Gbit/s.
const WHOLE_MAX: u64 = 64 << 20;

/// In place of a tree's number.
const LOG: u8 = u8::MAX;

/// What a site's disk keeps free.
const RESERVE: u64 = 64 << 20;

/// Where a tree lies on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Its root; of an overlay the upper directory.
    pub path: PathBuf,
    /// What it is.
    pub form: Form,
}

/// The trees of a running container, and its log, that are sent ahead.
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
        scanner: Scanner,
        base: Option<Base>,
    },
    /// All before the next line.
    Log(Follower),
}

/// A tree whose container is about to stand.
pub struct Still {
    place: Place,
    scanner: Scanner,
    base: Option<Base>,
}

impl Outgoing {
    /// A stream on which one of the trees is sent or the log, whichever the other side asks for.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn add(&mut self, places: Vec<Place>, log: PathBuf) -> Result<UnixStream, ErrorKind> {
        let make = || {
            let (ours, theirs) = UnixStream::pair()?;
            let (stop, stopped) = mpsc::channel();
            let (end, ended) = mpsc::channel();
            let stream = theirs.try_clone()?;
            let send = move || {
                let ended = send(&theirs, &places, log, &stopped);
                // What is kept of it for its end would keep the target waiting.
                let _ = theirs.shutdown(Shutdown::Both);
                drop(end.send(ended));
            };
            thread::Builder::new().name("files-source".into()).spawn(send)?;
            Ok((ours, Sending { stop, ended, stream }))
        };
        let (ours, sending) = make().map_err(ErrorKind::io("make a socket for files of", Path::new("/proc")))?;
        // Those of earlier attempts have ended.
        self.0.retain(|earlier| matches!(earlier.ended.try_recv(), Err(TryRecvError::Empty)));
        self.0.push(sending);
        Ok(ours)
    }

    /// Has the targets brought up to date once more, and leaves them as they are then; the log goes on after what they have.
    ///
    /// # Errors
    /// [`ErrorKind::Files`] if that takes too long, or too much has not come ahead; [`ErrorKind::Layer`] says what cannot travel.
    pub fn stop(self, places: Vec<Place>, log: PathBuf) -> Result<(Vec<Still>, Follower), ErrorKind> {
        let mut trees: Vec<Option<(Scanner, Option<Base>)>> = places.iter().map(|_| None).collect();
        let mut log = Follower::new(log);
        for sending in &self.0 {
            // One that has ended by itself hears nothing.
            let _ = sending.stop.send(());
        }
        let until = Instant::now() + scaled(LAST_ROUND);
        for sending in &self.0 {
            match sending.ended.recv_timeout(until.saturating_duration_since(Instant::now())) {
                // The last one counts: its target is the one that is still there.
                Ok(Ok(Kept::Tree { index, scanner, base })) => trees[index] = Some((scanner, base)),
                Ok(Ok(Kept::Log(sent))) => log = sent,
                Ok(Err(SessionError::Layer(error))) => return Err(error.into()),
                Ok(Err(error)) => tracing::info!(error = chain(&error), "files were not sent ahead"),
                Err(_) => return Err(ErrorKind::Files("they change faster than they travel".into())),
            }
        }
        let still = trees.into_iter().zip(places).map(|(kept, place)| match kept {
            Some((scanner, base)) => Ok(Still { place, scanner, base }),
            None => Still::unsent(place),
        });
        Ok((still.collect::<Result<_, ErrorKind>>()?, log))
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
fn send(stream: &UnixStream, places: &[Place], log: PathBuf, stop: &mpsc::Receiver<()>) -> Result<Kept, SessionError> {
    let mut which = [0];
    stream.set_read_timeout(Some(scaled(OPENING)))?;
    (&mut &*stream).read_exact(&mut which)?;
    stream.set_read_timeout(None)?;
    if which[0] == LOG {
        return transfer::send(stream, Follower::new(log), stop).map(Kept::Log);
    }
    let index = usize::from(which[0]);
    let place = places.get(index).ok_or(SessionError::Broken("the container has no such tree"))?;
    let mut scanner = Scanner::open(&place.path, place.form, Limits::default())?;
    let mut sender = Sender::open(stream, stream, &[])?;
    let mut is_last = false;
    loop {
        let began = Instant::now();
        let tree = scanner.scan(Moment::Running)?.tree;
        let pause = (began.elapsed() * 4).clamp(PAUSE_MIN, PAUSE_MAX);
        let sent = sender.round(&scanner, &tree)?;
        tracing::debug!(index, sent.changes, sent.bytes, sent.lacking, "files.round");
        if is_last {
            return Ok(Kept::Tree { index, base: sender.base().cloned(), scanner });
        }
        is_last = match stop.recv_timeout(pause) {
            Err(RecvTimeoutError::Timeout) => false,
            Ok(()) => true,
            Err(RecvTimeoutError::Disconnected) => return Err(SessionError::Broken("it is not sent any more")),
        };
    }
}

impl Still {
    /// Nothing of it came ahead.
    fn unsent(place: Place) -> Result<Self, ErrorKind> {
        let mut scanner = Scanner::open(&place.path, place.form, Limits::default())?;
        let data = scanner.scan(Moment::Running)?.tree.data();
        if data > WHOLE_MAX {
            return Err(ErrorKind::Files(format!("{data} bytes did not come ahead, and would stop it for long")));
        }
        Ok(Self { place, scanner, base: None })
    }

    /// Writes what its target lacks, now that the container stands, and says what that took.
    ///
    /// # Errors
    /// [`ErrorKind::Layer`], [`ErrorKind::Session`].
    pub fn collect(&mut self, into: &Path) -> Result<(), ErrorKind> {
        let began = Instant::now();
        let scanned = self.scanner.scan(Moment::Stopped)?;
        let scan_us = micros(began);
        let file = File::create(into).map_err(ErrorKind::io("make", into))?;
        let sent = changes(self.base.as_ref(), &self.scanner, &scanned.tree, BufWriter::with_capacity(1 << 20, file))?;
        let (path, read) = (self.place.path.display(), scanned.bytes_read);
        tracing::info!(%path, scan_us, all_us = micros(began), read, sent.changes, sent.bytes, "files.collected");
        Ok(())
    }
}

/// The trees of a container that come ahead.
#[derive(Debug, Default)]
pub struct Incoming(Vec<Coming>);

#[derive(Debug)]
struct Coming {
    place: Place,
    line: Arc<Line>,
    settled: Option<mpsc::Receiver<Result<(), ErrorKind>>>,
    go_on: mpsc::Sender<Option<PathBuf>>,
    thread: Option<JoinHandle<Receiver>>,
    /// What has come.
    bytes: Arc<AtomicU64>,
}

/// The stream to the source, for as long as that is followed.
#[derive(Debug, Default)]
struct Line(Mutex<(Option<UnixStream>, bool)>);

impl Line {
    fn connect(&self, source: &Path, which: u8) -> io::Result<UnixStream> {
        let mut line = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if line.1 {
            return Err(io::ErrorKind::NotConnected.into());
        }
        let mut stream = UnixStream::connect(source)?;
        stream.write_all(&[which])?;
        line.0 = Some(stream.try_clone()?);
        Ok(stream)
    }

    fn is_down(&self) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).1
    }

    fn hang_up(&self) {
        let mut line = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        line.1 = true;
        if let Some(stream) = line.0.take() {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }
}

/// Waits for trees that come ahead.
#[derive(Debug)]
pub struct Settling(Vec<mpsc::Receiver<Result<(), ErrorKind>>>);

impl Incoming {
    /// Follows the source at the Unix socket `source`, in `places` that nothing else uses; an overlay may be mounted by now.
    ///
    /// # Errors
    /// [`ErrorKind::Layer`], [`ErrorKind::Io`].
    pub fn start(places: Vec<Place>, merged: Option<&Path>, source: &Path) -> Result<Self, ErrorKind> {
        let coming = places.into_iter().enumerate().map(|(index, place)| {
            let receiver = open(&place, merged)?;
            Coming::start(index, place, receiver, source)
        });
        coming.collect::<Result<_, _>>().map(Self)
    }

    /// To be waited for once.
    #[must_use]
    pub fn settling(&mut self) -> Settling {
        Settling(self.0.iter_mut().filter_map(|coming| coming.settled.take()).collect())
    }

    /// The layer's overlay is mounted: goes on there.
    pub fn go_on(&self, merged: &Path) {
        for coming in &self.0 {
            // One that has ended by itself hears nothing.
            let _ = coming.go_on.send((coming.place.form == Form::Overlay).then(|| merged.to_owned()));
        }
    }

    /// The bytes that have come.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|coming| coming.bytes.load(Ordering::Relaxed)).sum()
    }

    /// Follows the source no longer; who knows what lies there.
    pub fn stop(mut self) -> Vec<Receiver> {
        self.hang_up();
        self.0.iter_mut().filter_map(|coming| coming.thread.take()?.join().ok()).collect()
    }

    fn hang_up(&mut self) {
        for coming in &mut self.0 {
            coming.go_on = mpsc::channel().0;
            coming.line.hang_up();
        }
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.hang_up();
        for thread in self.0.iter_mut().filter_map(|coming| coming.thread.take()) {
            let _ = thread.join();
        }
    }
}

impl Settling {
    /// Until little changes at the source from round to round, or nothing comes any more.
    ///
    /// # Errors
    /// [`ErrorKind::Layer`]: why the files cannot be here.
    pub fn wait(self) -> Result<(), ErrorKind> {
        let until = Instant::now() + scaled(SETTLING);
        for settled in self.0 {
            // It is dropped by who ends without a word.
            settled.recv_timeout(until.saturating_duration_since(Instant::now())).unwrap_or(Ok(()))?;
        }
        Ok(())
    }
}

impl Coming {
    fn start(index: usize, place: Place, mut receiver: Receiver, source: &Path) -> Result<Self, ErrorKind> {
        let which = u8::try_from(index).ok().filter(|which| *which != LOG);
        let which = which.ok_or_else(|| ErrorKind::Unsupported("more than 254 volumes".into()))?;
        let (settle, settled) = mpsc::channel();
        let (go_on, mounted) = mpsc::channel();
        let (line, bytes) = (Arc::new(Line::default()), Arc::new(AtomicU64::new(0)));
        let (talk, count, source) = (Arc::clone(&line), Arc::clone(&bytes), source.to_owned());
        let name = source.clone();
        let follow = move || {
            let mut settle = Some(settle);
            for _ in 0..TRIES {
                let stream = talk.connect(&source, which).map_err(SessionError::from);
                let ended = stream.and_then(|stream| follow(&stream, &mut receiver, &count, &mut settle, &mounted));
                match (ended, &settle) {
                    (Err(SessionError::Lost(error)), Some(_)) if !talk.is_down() => {
                        tracing::debug!(index, %error, "files.again");
                        thread::sleep(AGAIN);
                    }
                    (Err(SessionError::Layer(error)), Some(settle)) => {
                        let _ = settle.send(Err(error.into()));
                        break;
                    }
                    (ended, _) => {
                        tracing::debug!(index, ?ended, "files.stream_ended");
                        break;
                    }
                }
            }
            receiver
        };
        let thread = thread::Builder::new().name("files-target".into()).spawn(follow);
        let thread = Some(thread.map_err(ErrorKind::io("start a thread for files from", &name))?);
        Ok(Self { place, line, settled: Some(settled), go_on, thread, bytes })
    }
}

/// Until the source has nothing more to say, or is not to be followed.
fn follow(
    stream: &UnixStream,
    receiver: &mut Receiver,
    bytes: &AtomicU64,
    settle: &mut Option<mpsc::Sender<Result<(), ErrorKind>>>,
    mounted: &mpsc::Receiver<Option<PathBuf>>,
) -> Result<(), SessionError> {
    let mut session = receiver.greet(stream, stream)?;
    for count in 1.. {
        let round = receiver.round(&mut session)?;
        bytes.fetch_add(round.bytes, Ordering::Relaxed);
        if round.bytes <= LITTLE || count >= ROUNDS_MAX {
            break;
        }
    }
    if let Some(settle) = settle.take() {
        // The last changes are then soon on disk, too.
        let _ = settle.send(receiver.sync().map_err(ErrorKind::from));
    }
    match mounted.recv() {
        Ok(None) => {}
        Ok(Some(merged)) => receiver.mount(&merged)?,
        Err(_) => return Ok(()),
    }
    loop {
        bytes.fetch_add(receiver.round(&mut session)?.bytes, Ordering::Relaxed);
        // While it runs at its source: only the last changes are left for when it stands.
        receiver.sync()?;
    }
}

/// What was laid out is on its way to the disk.
#[derive(Debug)]
pub struct Syncing(Vec<mpsc::Receiver<Result<(), LayerError>>>);

impl Syncing {
    /// Until a loss of power takes none of it back.
    ///
    /// # Errors
    /// [`ErrorKind::Layer`]: nothing of the container may run here.
    pub fn wait(self) -> Result<(), ErrorKind> {
        let lost = |_| ErrorKind::Files("they may not be on disk".into());
        self.0.into_iter().try_for_each(|synced| Ok(synced.recv().map_err(lost)??))
    }
}

/// Makes trees what the source had when its container stood. Those who followed it know what lies there; without them it is read.
/// What is said to be on disk by the container's programs must be there before they go on.
///
/// # Errors
/// [`ErrorKind::Session`]: nothing of the container may run here.
pub fn apply(
    incoming: Option<Incoming>,
    places: &[Place],
    merged: &Path,
    from: impl Fn(usize) -> PathBuf,
) -> Result<Syncing, ErrorKind> {
    let mut receivers = incoming.map(Incoming::stop).unwrap_or_default();
    if receivers.len() != places.len() {
        receivers = places.iter().map(|place| open(place, None)).collect::<Result<_, _>>()?;
    }
    let mut syncing = Vec::new();
    for (index, (mut receiver, place)) in receivers.into_iter().zip(places).enumerate() {
        let path = from(index);
        let began = Instant::now();
        if place.form == Form::Overlay {
            // One that follows its source has heard that it is; one that lost it early has not.
            receiver.mount(merged)?;
        }
        receiver.apply(File::open(&path).map_err(ErrorKind::io("open", &path))?)?;
        let applied_us = micros(began);
        let (tell, synced) = mpsc::channel();
        thread::spawn(move || {
            let _ = tell.send(receiver.sync());
            tracing::info!(index, applied_us, all_us = micros(began), "files.applied");
            // What has left it is freed now.
            drop(receiver);
        });
        syncing.push(synced);
    }
    Ok(Syncing(syncing))
}

/// Says to `replay` what the source at the Unix socket `source` has of the container's output.
///
/// # Errors
/// [`ErrorKind::Io`].
pub fn follow_log(replay: Replay, source: &Path) -> Result<(Ahead, transfer::Settling), ErrorKind> {
    let connect = || {
        let mut stream = UnixStream::connect(source)?;
        stream.write_all(&[LOG])?;
        Ahead::start(replay, stream)
    };
    connect().map_err(ErrorKind::io("follow the log from", source))
}

fn open(place: &Place, merged: Option<&Path>) -> Result<Receiver, ErrorKind> {
    let room = free_bytes(&place.path)?.saturating_sub(RESERVE).saturating_add(tree_size(&place.path));
    let limits = Limits { data: room, reserve: RESERVE, ..Limits::default() };
    let mut receiver = Receiver::open(&place.path, place.form, limits)?;
    if let Some(merged) = merged.filter(|_| place.form == Form::Overlay) {
        receiver.mount(merged)?;
    }
    Ok(receiver)
}

fn micros(since: Instant) -> u64 {
    since.elapsed().as_micros().try_into().unwrap_or(u64::MAX)
}

/// What a tree takes on disk; what cannot be read counts nothing, as this is an estimate of a tree in use.
pub(in crate::runtime) fn tree_size(root: &Path) -> u64 {
    let mut open = vec![root.to_owned()];
    let mut sum = 0;
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => open.push(entry.path()),
                Ok(meta) => sum += meta.blocks() * 512,
                Err(_) => {}
            }
        }
    }
    sum
}

/// Brings all that was written to the file systems of these folders to their disks.
///
/// # Errors
/// [`ErrorKind::Io`]: something that was written there may be lost.
pub(in crate::runtime) fn sync(folders: &[PathBuf]) -> Result<(), ErrorKind> {
    let mut synced = BTreeSet::new();
    folders.iter().try_for_each(|path| {
        let mut sync = || {
            let folder = File::open(path)?;
            if synced.insert(folder.metadata()?.dev()) {
                nix::unistd::syncfs(&folder)?;
            }
            Ok(())
        };
        sync().map_err(ErrorKind::io("sync", path))
    })
}

/// What a file system has room for.
pub(crate) fn free_bytes(path: &Path) -> Result<u64, ErrorKind> {
    let stat = nix::sys::statvfs::statvfs(path).map_err(|e| ErrorKind::io("measure", path)(e.into()))?;
    Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixListener;

    /// A source's files, a target's, and a socket that leads from there to here.
    struct Sites {
        folder: tempfile::TempDir,
        outgoing: Arc<Mutex<Outgoing>>,
    }

    impl Sites {
        fn new() -> Self {
            let sites = Self { folder: tempfile::tempdir().unwrap(), outgoing: Arc::default() };
            for place in sites.source().iter().chain(&sites.target()) {
                fs::create_dir_all(&place.path).unwrap();
            }
            let listener = UnixListener::bind(sites.socket()).unwrap();
            let (outgoing, places, log) = (Arc::clone(&sites.outgoing), sites.source(), sites.log());
            thread::spawn(move || {
                for there in listener.incoming().map_while(Result::ok) {
                    let here = outgoing.lock().unwrap().add(places.clone(), log.clone()).unwrap();
                    let ends = [&here, &there].map(|end| end.try_clone().unwrap());
                    for (mut from, mut to) in
                        [(here, there), (ends[1].try_clone().unwrap(), ends[0].try_clone().unwrap())]
                    {
                        thread::spawn(move || {
                            let _ = io::copy(&mut from, &mut to);
                            let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                        });
                    }
                }
            });
            sites
        }

        fn places(&self, site: &str) -> Vec<Place> {
            let place = |name| Place { path: self.folder.path().join(site).join(name), form: Form::Plain };
            vec![place("layer"), place("volume")]
        }

        fn source(&self) -> Vec<Place> {
            self.places("source")
        }

        fn target(&self) -> Vec<Place> {
            self.places("target")
        }

        fn log(&self) -> PathBuf {
            self.folder.path().join("log")
        }

        fn socket(&self) -> PathBuf {
            self.folder.path().join("socket")
        }

        fn file(&self, index: usize) -> PathBuf {
            self.folder.path().join(format!("files-{index}"))
        }

        fn write(&self, name: &str, content: &[u8]) {
            for place in self.source() {
                fs::write(place.path.join(name), content).unwrap();
            }
        }

        fn incoming(&self) -> Result<Incoming, ErrorKind> {
            let mut incoming = Incoming::start(self.target(), None, &self.socket())?;
            incoming.settling().wait()?;
            incoming.go_on(Path::new("/nowhere"));
            Ok(incoming)
        }

        /// The container stands: what is lacking arrives, and how much that was.
        fn arrive(&self, incoming: Option<Incoming>) -> Result<u64, ErrorKind> {
            let outgoing = std::mem::take(&mut *self.outgoing.lock().unwrap());
            let (mut still, _) = outgoing.stop(self.source(), self.log())?;
            self.write("last", b"written when no round was left");
            for (index, tree) in still.iter_mut().enumerate() {
                tree.collect(&self.file(index))?;
            }
            apply(incoming, &self.target(), Path::new("/nowhere"), |index| self.file(index))?.wait()?;
            for (here, there) in self.source().iter().zip(self.target()) {
                let limits = Limits::default();
                let look = |place: &Place| godwit_layer::scan(&place.path, place.form, &limits).unwrap();
                assert_eq!(look(here), look(&there));
            }
            Ok((0..2).map(|index| fs::metadata(self.file(index)).unwrap().len()).sum())
        }
    }

    const MUCH: usize = 8 << 20;

    #[test]
    fn what_came_ahead_does_not_travel_when_the_container_stands() {
        let sites = Sites::new();
        sites.write("large", &vec![7; MUCH]);
        fs::write(sites.target()[0].path.join("stale"), "of an earlier visit").unwrap();
        let incoming = sites.incoming().unwrap();
        assert!(incoming.bytes() > 0);
        sites.write("more", b"while it runs");
        assert!(sites.arrive(Some(incoming)).unwrap() < 10_000);
    }

    #[test]
    fn a_target_that_was_restarted_takes_what_is_lacking() {
        let sites = Sites::new();
        sites.write("large", &vec![7; MUCH]);
        drop(sites.incoming().unwrap());
        sites.write("more", b"nobody is told");
        assert!(sites.arrive(None).unwrap() > 0);
    }

    #[test]
    fn a_container_with_much_that_did_not_come_ahead_is_not_stopped() {
        let sites = Sites::new();
        let noise = |index: u64| (0..1u64 << 17).flat_map(move |at| (index << 32 | at).to_le_bytes());
        sites.write("large", &(0..WHOLE_MAX >> 20).flat_map(noise).collect::<Vec<_>>());
        sites.write("more", b"too much");
        let refused = sites.arrive(None);
        assert!(matches!(refused, Err(ErrorKind::Files(_))), "{refused:?}");
    }

    #[test]
    fn a_target_that_cannot_have_the_files_says_why() {
        let sites = Sites::new();
        let path = sites.source()[0].path.join("f");
        fs::write(&path, "f").unwrap();
        // What lies there is no directory's place any more.
        fs::remove_dir(&sites.target()[0].path).unwrap();
        assert!(matches!(sites.incoming(), Err(ErrorKind::Io { .. } | ErrorKind::Layer(_))));
    }

    #[test]
    fn a_source_whose_files_cannot_travel_keeps_nobody_waiting() {
        let sites = Sites::new();
        let limit = Limits::default().content;
        File::create(sites.source()[0].path.join("vast")).unwrap().set_len(limit + 1).unwrap();
        let mut incoming = Incoming::start(sites.target(), None, &sites.socket()).unwrap();
        // Its target comes back in vain, and then goes on without.
        incoming.settling().wait().unwrap();
        incoming.go_on(Path::new("/nowhere"));
        let outgoing = std::mem::take(&mut *sites.outgoing.lock().unwrap());
        let refused = outgoing.stop(sites.source(), sites.log()).map(drop);
        assert!(matches!(refused, Err(ErrorKind::Layer(LayerError::TooLarge { .. }))), "{refused:?}");
    }

    #[test]
    fn files_that_did_not_come_ahead_are_laid_where_their_overlay_is_mounted() {
        let folder = tempfile::tempdir().unwrap();
        let [source, upper, merged] = ["source", "upper", "merged"].map(|name| folder.path().join(name));
        for folder in [&source, &upper, &merged] {
            fs::create_dir(folder).unwrap();
        }
        fs::write(source.join("f"), "f").unwrap();
        let place = |path: &PathBuf| Place { path: path.clone(), form: Form::Overlay };
        let last = folder.path().join("files-0");
        Still::unsent(place(&source)).unwrap().collect(&last).unwrap();
        let mut incoming = Incoming::start(vec![place(&upper)], None, &folder.path().join("nobody")).unwrap();
        incoming.settling().wait().unwrap();
        incoming.go_on(&merged);
        apply(Some(incoming), &[place(&upper)], &merged, |_| last.clone()).unwrap().wait().unwrap();
        assert!(merged.join("f").exists() && !upper.join("f").exists());
    }

    #[test]
    fn a_source_that_goes_away_keeps_nobody_waiting() {
        let sites = Sites::new();
        let mut incoming = Incoming::start(sites.target(), None, &sites.socket()).unwrap();
        *sites.outgoing.lock().unwrap() = Outgoing::default();
        incoming.settling().wait().unwrap();
        drop(incoming);
    }
}
