//! The target's side of file synchronisation: applies rounds of changes, then the last ones before the restore.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use godwit_layer::{ChunkCache, Form, LayerError, Limits, Receiver, SessionError};
use godwit_os::deadline::scaled;
use parking_lot::Mutex;

use super::{ABRIDGED_LOG, LOG, SyncRoot, micros};
use crate::ErrorKind;
use crate::disk::{free_bytes, tree_size};
use crate::logs::known::KnownLog;
use crate::logs::transfer::{self, LiveImport, Replay};
use crate::migration::has_gained;

/// A round with less is as good as none: 8 ms at 1 Gbit/s.
const LITTLE: u64 = 1 << 20;

/// The most rounds before the container is started, however much each gains.
const ROUNDS_MAX: u32 = 16;

/// For how long files are received before the container is started: 400 GB at 1 Gbit/s.
const SETTLING: Duration = Duration::from_secs(3600);

/// A stream that breaks before little changes is opened again: its source may be busy with everything else.
const TRIES: u32 = 20;

const AGAIN: Duration = Duration::from_millis(250);

/// A source that has not accepted a request for an abridged log by then is asked for the whole one.
const ANSWER: Duration = Duration::from_secs(10);

/// What a site's disk keeps free.
const RESERVE: u64 = 64 << 20;

/// The trees of a container that come ahead.
#[derive(Debug, Default)]
pub struct Incoming(Vec<Receiving>);

#[derive(Debug)]
struct Receiving {
    root: SyncRoot,
    line: Arc<SourceLink>,
    settled: Option<mpsc::Receiver<Result<(), ErrorKind>>>,
    go_on: mpsc::Sender<Option<PathBuf>>,
    thread: Option<JoinHandle<Receiver>>,
    /// What has come.
    bytes: Arc<AtomicU64>,
}

/// The stream to the source, for as long as that is followed.
#[derive(Debug, Default)]
struct SourceLink(Mutex<(Option<UnixStream>, bool)>);

impl SourceLink {
    fn connect(&self, source: &Path, which: u8) -> io::Result<UnixStream> {
        let mut line = self.0.lock();
        if line.1 {
            return Err(io::ErrorKind::NotConnected.into());
        }
        let mut stream = UnixStream::connect(source)?;
        stream.write_all(&[which])?;
        line.0 = Some(stream.try_clone()?);
        Ok(stream)
    }

    fn is_down(&self) -> bool {
        self.0.lock().1
    }

    fn hang_up(&self) {
        let mut line = self.0.lock();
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
    pub fn start(roots: Vec<SyncRoot>, merged: Option<&Path>, source: &Path) -> Result<Self, ErrorKind> {
        Self::start_warm(roots, merged, source, None)
    }

    /// As [`Self::start`], and requests only the chunks that a warm copy lacks.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn start_warm(
        roots: Vec<SyncRoot>,
        merged: Option<&Path>,
        source: &Path,
        warm: Option<&Arc<ChunkCache>>,
    ) -> Result<Self, ErrorKind> {
        let coming = roots.into_iter().enumerate().map(|(index, root)| {
            let mut receiver = open(&root, merged)?;
            if let Some(warm) = warm {
                receiver.reuse(Arc::clone(warm));
            }
            Receiving::start(index, root, receiver, source)
        });
        coming.collect::<Result<_, _>>().map(Self)
    }

    /// Follows one tree that waits for no overlay.
    pub(super) fn of_plain(index: usize, root: SyncRoot, receiver: Receiver, source: &Path) -> Result<Self, ErrorKind> {
        let receiving = Receiving::start(index, root, receiver, source)?;
        let _ = receiving.go_on.send(None);
        Ok(Self(vec![receiving]))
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
            let _ = coming.go_on.send((coming.root.form == Form::Overlay).then(|| merged.to_owned()));
        }
    }

    /// Goes on in trees that stay unmounted.
    pub(crate) fn go_on_unmounted(&self) {
        for coming in &self.0 {
            let _ = coming.go_on.send(None);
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

impl Receiving {
    fn start(index: usize, root: SyncRoot, mut receiver: Receiver, source: &Path) -> Result<Self, ErrorKind> {
        let which = u8::try_from(index).ok().filter(|which| *which < ABRIDGED_LOG);
        let which = which.ok_or_else(|| ErrorKind::Unsupported("more than 253 volumes".into()))?;
        let (settle, settled) = mpsc::channel();
        let (go_on, mounted) = mpsc::channel();
        let (line, bytes) = (Arc::new(SourceLink::default()), Arc::new(AtomicU64::new(0)));
        let (talk, count, source) = (Arc::clone(&line), Arc::clone(&bytes), source.to_owned());
        let name = source.clone();
        let follow = move || {
            let mut settle = Some(settle);
            for _ in 0..TRIES {
                let stream = talk.connect(&source, which).map_err(SessionError::from);
                let ended = stream.and_then(|stream| follow(&stream, &mut receiver, &count, &mut settle, &mounted));
                match (ended, &settle) {
                    (Err(SessionError::Lost(error)), Some(_)) if !talk.is_down() => {
                        tracing::debug!(index, %error, "files.reconnect");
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
        Ok(Self { root, line, settled: Some(settled), go_on, thread, bytes })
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
    let mut before = u64::MAX;
    for _ in 0..ROUNDS_MAX {
        let round = receiver.round(&mut session)?;
        bytes.fetch_add(round.bytes, Ordering::Relaxed);
        if round.bytes <= LITTLE || !has_gained(std::mem::replace(&mut before, round.bytes), round.bytes) {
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
#[derive(Debug, Default)]
pub struct Syncing(Vec<mpsc::Receiver<Result<(), LayerError>>>);

impl Syncing {
    /// Until a loss of power takes none of it back.
    ///
    /// # Errors
    /// [`ErrorKind::Layer`]: nothing of the container may run here.
    pub fn wait(self) -> Result<(), ErrorKind> {
        let lost = |_| ErrorKind::Files("the files may not be on disk".into());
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
    roots: &[SyncRoot],
    merged: &Path,
    from: impl Fn(usize) -> PathBuf,
) -> Result<Syncing, ErrorKind> {
    apply_at(incoming, roots, Some(merged), from)
}

/// As [`apply`], for a layer that may be unmounted.
pub(crate) fn apply_at(
    incoming: Option<Incoming>,
    roots: &[SyncRoot],
    merged: Option<&Path>,
    from: impl Fn(usize) -> PathBuf,
) -> Result<Syncing, ErrorKind> {
    let mut receivers = incoming.map(Incoming::stop).unwrap_or_default();
    if receivers.len() != roots.len() {
        receivers = roots.iter().map(|root| open(root, None)).collect::<Result<_, _>>()?;
    }
    let mut syncing = Vec::new();
    for (index, (mut receiver, root)) in receivers.into_iter().zip(roots).enumerate() {
        let path = from(index);
        let began = Instant::now();
        if let Some(merged) = merged.filter(|_| root.form == Form::Overlay) {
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

/// Says to `replay` what the source at the Unix socket `source` has of the container's output. With `known`, it asks only for
/// the lines that this site does not have from an earlier stay.
///
/// # Errors
/// [`ErrorKind::Io`].
pub(crate) fn follow_log(
    mut replay: Replay,
    source: &Path,
    known: Option<Arc<KnownLog>>,
) -> Result<(LiveImport, transfer::Settling), ErrorKind> {
    let open =
        |which: u8| UnixStream::connect(source).and_then(|mut stream| stream.write_all(&[which]).map(|()| stream));
    let mut open_abridged = |known: Arc<KnownLog>| -> io::Result<UnixStream> {
        let mut stream = open(ABRIDGED_LOG)?;
        stream.set_read_timeout(Some(scaled(ANSWER)))?;
        stream.read_exact(&mut [0])?;
        stream.set_read_timeout(None)?;
        replay.offer(known, &stream).map(|()| stream)
    };
    let stream = known.and_then(|known| open_abridged(known).ok()).map_or_else(|| open(LOG), Ok);
    stream.and_then(|stream| LiveImport::start(replay, stream)).map_err(ErrorKind::io("follow the log from", source))
}

pub(crate) fn open(root: &SyncRoot, merged: Option<&Path>) -> Result<Receiver, ErrorKind> {
    let room = free_bytes(&root.path)?.saturating_sub(RESERVE).saturating_add(tree_size(&root.path));
    let limits = Limits { data: room, reserve: RESERVE, ..Limits::default() };
    let mut receiver = Receiver::open(&root.path, root.form, limits)?;
    if let Some(merged) = merged.filter(|_| root.form == Form::Overlay) {
        receiver.mount(merged)?;
    }
    Ok(receiver)
}
