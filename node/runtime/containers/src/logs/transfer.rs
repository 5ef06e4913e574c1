//! Transfers a container's log to its target.
//!
//! An engine shows only the log lines that it has written itself. The target therefore replays the log, line by line, into the
//! container's output pipes, nearly all of it while the container still runs at the source:
//!
//! ```text
//! source                                     target
//! send       ──── lines, an empty one ────►  LiveImport: replays them
//!            ◄─────────── a byte ──────────
//!   ... repeated until the freeze
//! keep: the remainder, in a file  ════════►  Replay::rest
//! ```
//!
//! Either side may be interrupted. A source that does not know what the target has sends the whole log, and the target continues
//! after the last line that its engine has stored. After a failed restore the engine starts over, and gets the same lines again.
//!
//! All calls block.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use godwit_layer::SessionError;
use godwit_os::deadline::scaled;
use godwit_os::file::{PendingFile, WriteOptions};

use super::known::{Abridger, KnownLog};
use super::output::{ENGINE_TIMEOUT, Output, last_of};
use super::{Follower, Logged};
use crate::{ErrorKind, logs};

/// Between two looks whether the container has written more.
const LOOK: Duration = Duration::from_millis(200);

/// What is sent between two answers, in bytes: 8 ms at 1 Gbit/s.
const BATCH: usize = 1 << 20;

/// Engines keep less than this many batches. A container that goes on writing faster than its target repeats it moves all the same.
const BATCHES_MAX: u32 = 32;

/// Engines split lines at 16 KiB; six times as long in JSON, if nothing of it can be printed.
const LINE_MAX: u64 = 1 << 20;

/// How many times as long as here the same lines may be in the source's log, whose engine may write JSON.
const EXPANSION_MAX: usize = 8;

/// How often in a batch one stream waits until the engine has written down what the other has said, each time for
/// [`WRITING`] or little more. Of a log that changes streams more often some lines may change places.
const TURNS_MAX: u32 = 500;

/// What was said to an engine whose container could not be restored.
const AGAIN: &str = "again";

/// There from when an engine is told the rest of a log until it has written that down. One that loses all of it has a log that
/// ends where it did before.
const DUE: &str = "due";

/// An engine takes 16 MB in half a second. On a slow link they take longer; a container that waits for its images is given up
/// after ten minutes.
const SETTLING: Duration = Duration::from_secs(300);

/// Sends a log from its oldest line on, and what comes, until told to stop; goes on there.
///
/// # Errors
/// The other side is gone, and what it has said is not known.
pub fn send(stream: &UnixStream, log: Follower, stop: &mpsc::Receiver<()>) -> Result<Follower, SessionError> {
    send_abridged(stream, log, Abridger::default(), stop)
}

/// As [`send`], without the lines that the target has from an earlier stay.
pub(crate) fn send_abridged(
    stream: &UnixStream,
    mut log: Follower,
    mut abridger: Abridger,
    stop: &mpsc::Receiver<()>,
) -> Result<Follower, SessionError> {
    log.skip_excess()?;
    let mut output = BufWriter::new(stream);
    let mut pause = Duration::ZERO;
    loop {
        match stop.recv_timeout(pause) {
            Ok(()) => return Ok(log),
            Err(RecvTimeoutError::Disconnected) => return Err(SessionError::Broken("the transfer was cancelled")),
            Err(RecvTimeoutError::Timeout) => {}
        }
        // A full batch ends with a run, so that the cuts stay those of the target.
        let (mut sent, mut is_at_cut) = (0, true);
        while (sent < BATCH || !is_at_cut)
            && let Some(line) = log.line()?
        {
            // No engine writes an empty one, which would end the batch.
            if !line.is_empty() {
                is_at_cut = abridger.write(&line, &mut output)?;
                sent += line.len() + 1;
            }
        }
        abridger.flush(&mut output)?;
        write_line(&mut output, b"")?;
        output.flush()?;
        (&mut &*stream).read_exact(&mut [0])?;
        pause = if sent < BATCH { LOOK } else { Duration::ZERO };
    }
}

/// Keeps what is left of a log in a file that travels.
///
/// # Errors
/// [`ErrorKind::Io`].
pub fn keep(mut log: Follower, into: &Path) -> Result<(), ErrorKind> {
    let mut write = || {
        log.skip_excess()?;
        let mut file = BufWriter::new(File::create(into)?);
        while let Some(line) = log.line()? {
            write_line(&mut file, &line)?;
        }
        file.flush()
    };
    write().map_err(ErrorKind::io("save the log to", into))
}

/// Makes the lines of [`keep`] the log of a container that has never been started, in its engine's format.
pub(crate) fn place(from: &Path, log: &Path, format: impl Fn(&Logged) -> Vec<u8>) -> Result<(), ErrorKind> {
    let write = || {
        let mut file = BufWriter::new(File::create(log)?);
        for line in BufReader::new(File::open(from)?).split(b'\n') {
            file.write_all(&Logged::parse(&line?).as_ref().map(&format).unwrap_or_default())?;
        }
        file.flush()
    };
    write().map_err(ErrorKind::io("import the log from", from))
}

fn write_line(to: &mut impl Write, line: &[u8]) -> io::Result<()> {
    to.write_all(line)?;
    to.write_all(b"\n")
}

/// How much of the imported log the engine has stored.
#[derive(Debug, Default)]
struct ImportProgress {
    /// The last line of that as the source's engine has written it; empty before the first.
    source_line: Vec<u8>,
    /// The same line in the log here.
    written: Vec<u8>,
}

impl ImportProgress {
    const FILE: &str = "said";

    fn read(work_dir: &Path) -> Self {
        let lines = fs::read(work_dir.join(Self::FILE)).unwrap_or_default();
        let mut lines = lines.split(|byte| *byte == b'\n').map(<[u8]>::to_vec);
        Self { source_line: lines.next().unwrap_or_default(), written: lines.next().unwrap_or_default() }
    }

    /// Whether a log ends there.
    fn is_all_of(&self, log: &Path) -> Result<bool, ErrorKind> {
        let last = last_of(&mut Follower::new(log.to_owned())).map_err(ErrorKind::io("read", log))?;
        Ok(last == self.written)
    }

    fn write(&self, work_dir: &Path) -> io::Result<()> {
        let lines = [self.source_line.as_slice(), b"\n", &self.written].concat();
        godwit_os::file::write(&work_dir.join(Self::FILE), lines, WriteOptions::ATOMIC)
    }
}

/// Whether a history has begun to be said here.
#[must_use]
pub fn is_begun(work_dir: &Path) -> bool {
    !ImportProgress::read(work_dir).source_line.is_empty()
}

/// Whether the log of a container that waits since the previous process ends where that process knew it written. If not, more may be on its
/// way, or lost.
///
/// # Errors
/// [`ErrorKind::Io`].
pub fn is_settled(log: &Path, work_dir: &Path) -> Result<bool, ErrorKind> {
    Ok(!work_dir.join(DUE).exists() && ImportProgress::read(work_dir).is_all_of(log)?)
}

/// An engine that is about to start a container again has no log of it: what it had written down is kept, for [`Replay::new`].
///
/// # Errors
/// [`ErrorKind::Io`].
pub fn begin_again(log: &Path, work_dir: &Path) -> Result<(), ErrorKind> {
    let (progress, again) = (ImportProgress::read(work_dir), work_dir.join(AGAIN));
    // Else it began again before, and has not come as far as it was.
    if !progress.source_line.is_empty() && (!again.exists() || progress.is_all_of(log)?) {
        keep_until(&progress.written, log, &again).map_err(ErrorKind::io("save the log to", &again))?;
    }
    logs::remove(log);
    Ok(())
}

/// What came after `last` the engine may have in part.
fn keep_until(last: &[u8], log: &Path, into: &Path) -> io::Result<()> {
    let pending = PendingFile::create(into, WriteOptions::ATOMIC)?;
    let (mut log, mut file) = (Follower::new(log.to_owned()), BufWriter::new(pending.file()));
    let (mut written, mut known) = (0, 0);
    while let Some(line) = log.line()? {
        write_line(&mut file, &line)?;
        written += line.len() as u64 + 1;
        if line == last {
            known = written;
        }
    }
    file.into_inner()?.set_len(known)?;
    pending.commit()?;
    Ok(())
}

/// Replays a log from another site into the local engine.
#[derive(Debug)]
pub struct Replay {
    output: Output,
    /// The last line that was said, as the source's engine has written it; empty before the first.
    last: Vec<u8>,
    /// Where it is noted what is written down, for the next process.
    work_dir: PathBuf,
    /// What has come while the container ran.
    bytes: u64,
    /// The lines that the source may refer to.
    known: Option<Arc<KnownLog>>,
}

impl Replay {
    /// Goes on after what was said before, of which `place` knows.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn new(mut output: Output, work_dir: &Path) -> Result<Self, ErrorKind> {
        let (progress, again) = (ImportProgress::read(work_dir), work_dir.join(AGAIN));
        // Else all of it is there.
        if output.last != progress.written && again.exists() {
            let mut say = || {
                let mut lines = BufReader::new(File::open(&again)?).split(b'\n');
                lines
                    .try_for_each(|line| Logged::parse(&line?).map_or(Ok(()), |logged| output.write_logged(&logged)))?;
                output.finish()
            };
            say().map_err(ErrorKind::io("import the log from", &again))?;
        }
        Ok(Self { output, last: progress.source_line, work_dir: work_dir.to_owned(), bytes: 0, known: None })
    }

    /// Tells the source which lines this site has from an earlier stay.
    pub(crate) fn offer(&mut self, known: Arc<KnownLog>, source: &UnixStream) -> io::Result<()> {
        self.known.insert(known).list(source)
    }

    /// How many bytes have come while the container ran.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Says what a source has kept, but for what was said before. The engine takes its time: see [`written`](Self::written).
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn rest(&mut self, from: &Path) -> Result<(), ErrorKind> {
        // The container stands meanwhile.
        self.output.turns = 0;
        let open = || File::open(from).map(|file| BufReader::new(file).split(b'\n'));
        let mut say = || {
            File::create(self.work_dir.join(DUE))?;
            let mut lines = open()?;
            if !self.last.is_empty() {
                let progress =
                    open()?.enumerate().filter(|(_, line)| line.as_ref().is_ok_and(|line| *line == self.last));
                if let Some((last, _)) = progress.last() {
                    lines.nth(last);
                }
            }
            lines.try_for_each(|line| self.write_logged(line?))?;
            self.output.finish()
        };
        say().map_err(ErrorKind::io("import the log from", from))
    }

    /// Waits until the engine has written down what it was told.
    ///
    /// # Errors
    /// [`ErrorKind::Log`]: it does not.
    pub fn written(mut self) -> Result<(), ErrorKind> {
        self.settle().map_err(ErrorKind::Log)
    }

    fn write_logged(&mut self, line: Vec<u8>) -> io::Result<()> {
        if let Some(logged) = Logged::parse(&line) {
            self.output.write_logged(&logged)?;
            self.last = line;
        }
        Ok(())
    }

    /// Until the engine has written down all of it.
    fn settle(&mut self) -> io::Result<()> {
        self.output.finish()?;
        self.output.written()?;
        ImportProgress { source_line: self.last.clone(), written: self.output.last.clone() }.write(&self.work_dir)?;
        [AGAIN, DUE].into_iter().try_for_each(|note| match fs::remove_file(self.work_dir.join(note)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        })
    }

    /// Replays some lines from the source, and returns their bytes in the source's log, estimated from above.
    fn batch(&mut self, from: &mut impl BufRead) -> Result<usize, Broken> {
        let (mut bytes, mut referred) = (0, Vec::<u8>::new());
        self.output.turns = TURNS_MAX;
        loop {
            let mut line = Vec::new();
            if from.take(LINE_MAX).read_until(b'\n', &mut line).map_err(SessionError::from)? == 0 {
                return Err(SessionError::from(io::Error::from(io::ErrorKind::UnexpectedEof)).into());
            }
            if line.pop_if(|last| *last == b'\n').is_none() {
                return Err(SessionError::Broken("a log line is unterminated or too long").into());
            }
            if line.is_empty() {
                self.settle().map_err(Broken::Engine)?;
                return Ok(bytes);
            }
            bytes += line.len() + 1;
            self.bytes += line.len() as u64 + 1;
            let resolved = self.known.as_ref().map_or(Ok(None), |known| known.resolve(&line));
            if let Some(lines) = resolved.map_err(SessionError::from)? {
                bytes += lines.len() * EXPANSION_MAX;
                referred = lines;
                continue;
            }
            // Only with the line that ends their run, because an interrupted import continues after that.
            for logged in std::mem::take(&mut referred).split(|byte| *byte == b'\n').filter_map(Logged::parse) {
                self.output.write_logged(&logged).map_err(Broken::Engine)?;
            }
            self.write_logged(line).map_err(Broken::Engine)?;
        }
    }
}

/// Why a history is followed no more.
#[derive(Debug)]
enum Broken {
    /// Its source is gone, or says what it should not.
    Source(SessionError),
    /// The engine here does not take it.
    Engine(io::Error),
}

impl From<SessionError> for Broken {
    fn from(error: SessionError) -> Self {
        Self::Source(error)
    }
}

/// A log import that follows the source while the container runs there.
#[derive(Debug)]
pub struct LiveImport {
    stream: UnixStream,
    ended: mpsc::Receiver<Result<Replay, ErrorKind>>,
}

impl LiveImport {
    /// Follows the log that the source serves on `stream`.
    ///
    /// # Errors
    /// When there is no thread for it.
    pub fn start(mut replay: Replay, stream: UnixStream) -> io::Result<(Self, Settling)> {
        let (settle, settled) = mpsc::channel();
        let (end, ended) = mpsc::channel();
        let from = stream.try_clone()?;
        let follow = move || {
            let mut settle = Some(settle);
            let why = follow(&mut replay, &from, &mut settle);
            // The source waits for an answer else.
            let _ = from.shutdown(Shutdown::Both);
            // Whoever has given it up does not wait.
            match (why, settle) {
                (Broken::Source(why), _) => {
                    tracing::debug!(%why, "log.stream_ended");
                    drop(end.send(Ok(replay)));
                }
                (Broken::Engine(why), Some(settle)) => drop(settle.send(Err(ErrorKind::Log(why)))),
                (Broken::Engine(why), None) => drop(end.send(Err(ErrorKind::Log(why)))),
            }
        };
        thread::Builder::new().name("log-target".into()).spawn(follow)?;
        Ok((Self { stream, ended }, Settling(settled)))
    }

    /// Follows the source no longer.
    ///
    /// # Errors
    /// [`ErrorKind::Log`], [`ErrorKind::Deadline`]: the engine does not take what it is told.
    pub fn stop(self) -> Result<Replay, ErrorKind> {
        // The other side may have done so.
        let _ = self.stream.shutdown(Shutdown::Both);
        self.ended.recv_timeout(scaled(ENGINE_TIMEOUT)).map_err(|_| ErrorKind::Deadline(scaled(ENGINE_TIMEOUT)))?
    }
}

impl Drop for LiveImport {
    fn drop(&mut self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

/// Most of a history is on its way.
#[derive(Debug)]
pub struct Settling(mpsc::Receiver<Result<(), ErrorKind>>);

impl Settling {
    /// Until all was said that there was, or nothing comes any more.
    ///
    /// # Errors
    /// [`ErrorKind::Deadline`]: it comes too slowly. [`ErrorKind::Log`]: the engine does not take it.
    pub fn wait(self) -> Result<(), ErrorKind> {
        match self.0.recv_timeout(scaled(SETTLING)) {
            Ok(settled) => settled,
            Err(RecvTimeoutError::Timeout) => Err(ErrorKind::Deadline(scaled(SETTLING))),
            // There is no more to wait for.
            Err(RecvTimeoutError::Disconnected) => Ok(()),
        }
    }
}

/// Until the source has nothing more to say, or is not to be followed, or the engine does not take it.
fn follow(
    replay: &mut Replay,
    stream: &UnixStream,
    settle: &mut Option<mpsc::Sender<Result<(), ErrorKind>>>,
) -> Broken {
    let (mut from, mut count) = (BufReader::new(stream), 0);
    loop {
        let source_line = replay.batch(&mut from).and_then(|bytes| {
            (&mut &*stream).write_all(&[0]).map_err(SessionError::from)?;
            Ok(bytes)
        });
        match source_line {
            Ok(bytes) => {
                count += 1;
                if bytes < BATCH || count == BATCHES_MAX {
                    drop(settle.take());
                }
            }
            Err(broken) => return broken,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::sync::atomic::AtomicBool;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    /// The log of the target's engine.
    const ENGINE: &str = "engine";

    /// The time of the source's lines, and the one that the target's engine gives them.
    const THEN: &str = "2026-12-01T00:00:00.123456789Z";
    const NOW: &str = "2026-12-02T00:00:00.987654321Z";

    /// Two ends of one container's log.
    struct Sites {
        directory: tempfile::TempDir,
        source: File,
        /// The target's disk: what its engine is told then, it loses.
        full: Arc<AtomicBool>,
    }

    impl Sites {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let source = File::create(directory.path().join("log")).unwrap();
            Self { directory, source, full: Arc::default() }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.directory.path().join(name)
        }

        /// As Docker logs it.
        fn write(&mut self, numbers: std::ops::Range<u32>) {
            let line = |number: u32| {
                let stream = if number.is_multiple_of(10) { "stderr" } else { "stdout" };
                let line = serde_json::json!({"log": format!("{number}\n"), "stream": stream, "time": THEN});
                format!("{line}\n")
            };
            self.source.write_all(numbers.map(line).collect::<String>().as_bytes()).unwrap();
        }

        /// The engine begins another file, and keeps this one.
        fn turn(&mut self) {
            fs::rename(self.path("log"), self.path("log.1")).unwrap();
            self.source = File::create(self.path("log")).unwrap();
        }

        /// With an engine that logs what it is told.
        fn replay(&self) -> Replay {
            let pipes = [("output", "stdout"), ("errors", "stderr")].map(|(name, stream)| {
                let (read, write) = io::pipe().unwrap();
                let append = |name| File::options().create(true).append(true).open(self.path(name)).unwrap();
                let (mut progress, mut log, full) = (append(name), append(ENGINE), Arc::clone(&self.full));
                thread::spawn(move || {
                    for line in BufReader::new(read).lines().map_while(Result::ok) {
                        if full.load(Relaxed) {
                            continue;
                        }
                        writeln!(progress, "{line}").unwrap();
                        let line = serde_json::json!({"log": line + "\n", "stream": stream, "time": NOW});
                        log.write_all(format!("{line}\n").as_bytes()).unwrap();
                    }
                });
                File::from(OwnedFd::from(write))
            });
            Replay::new(Output::streams(pipes, &self.path(ENGINE)).unwrap(), self.directory.path()).unwrap()
        }

        fn follow(&self) -> Follower {
            Follower::new(self.path("log"))
        }

        /// The engine starts its container again.
        fn begin_again(&self) {
            begin_again(&self.path(ENGINE), self.directory.path()).unwrap();
            assert!(!self.path(ENGINE).exists());
            for progress in ["output", "errors"] {
                fs::remove_file(self.path(progress)).unwrap();
            }
        }

        /// The container stands; what it takes then, in bytes.
        fn stand(&self, log: Follower, mut replay: Replay) -> u64 {
            keep(log, &self.path("kept")).unwrap();
            replay.rest(&self.path("kept")).unwrap();
            replay.written().unwrap();
            fs::metadata(self.path("kept")).unwrap().len()
        }

        /// All numbers up to `end` were said at the target, once and in their order.
        fn check(&self, end: u32) {
            let progress = |name| fs::read_to_string(self.path(name)).unwrap();
            let lines = |errors: bool| {
                (0..end)
                    .filter(|number| number.is_multiple_of(10) == errors)
                    .map(|n| format!("{n}\n"))
                    .collect::<String>()
            };
            assert_eq!(progress("output"), lines(false));
            assert_eq!(progress("errors"), lines(true));
        }
    }

    fn serve(log: Follower, stream: UnixStream) -> (mpsc::Sender<()>, thread::JoinHandle<Option<Follower>>) {
        let (stop, stopped) = mpsc::channel();
        (stop, thread::spawn(move || send(&stream, log, &stopped).ok()))
    }

    #[test]
    fn what_was_written_long_before_is_said_while_the_container_runs() {
        let mut sites = Sites::new();
        sites.write(0..30_000);
        sites.turn();
        sites.write(30_000..60_000);
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (stop, source) = serve(sites.follow(), theirs);
        let (ahead, settling) = LiveImport::start(sites.replay(), ours).unwrap();
        settling.wait().unwrap();
        sites.check(60_000);
        sites.turn();
        sites.write(60_000..60_010);
        stop.send(()).unwrap();
        let log = source.join().unwrap().expect("told to stop");
        let replay = ahead.stop().unwrap();
        assert!(replay.bytes() > 1_000_000);
        assert!(sites.stand(log, replay) < 1000);
        sites.check(60_010);
    }

    #[test]
    fn a_return_carries_only_the_lines_that_the_target_lacks() {
        // The target has the same lines with other fractions of their seconds, and older ones that the source's engine has dropped.
        let mut earlier = Sites::new();
        earlier.write(100_000..103_000);
        earlier.write(0..50_000);
        let retimed = fs::read_to_string(earlier.path("log")).unwrap().replace("789Z", "Z");
        fs::write(earlier.path("log"), retimed).unwrap();
        let known = Arc::new(KnownLog::read(earlier.path("log"), u64::MAX).unwrap());
        assert!((1..=10_000).contains(&KnownLog::read(earlier.path("log"), 10_000).unwrap().bytes()));

        let mut sites = Sites::new();
        sites.write(0..51_000);
        let ((ours, theirs), mut replay, log) = (UnixStream::pair().unwrap(), sites.replay(), sites.follow());
        replay.offer(known, &ours).unwrap();
        let (stop, stopped) = mpsc::channel();
        let source = thread::spawn(move || send_abridged(&theirs, log, Abridger::read(&theirs)?, &stopped));
        let (import, settling) = LiveImport::start(replay, ours).unwrap();
        settling.wait().unwrap();
        sites.check(51_000);
        drop(stop);
        source.join().unwrap().unwrap_err();
        let (replay, whole) = (import.stop().unwrap(), fs::metadata(sites.path("log")).unwrap().len());
        assert!(replay.bytes() < whole / 10, "{} of {whole} bytes", replay.bytes());
        // A source that has lost its place sends all lines, and none is logged twice.
        sites.write(51_000..51_010);
        sites.stand(sites.follow(), replay);
        sites.check(51_010);
    }

    #[test]
    fn lines_keep_their_times_and_errors_their_places_among_the_other_lines() {
        let mut sites = Sites::new();
        sites.write(0..100);
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (_stop, _source) = serve(sites.follow(), theirs);
        let (_ahead, settling) = LiveImport::start(sites.replay(), ours).unwrap();
        settling.wait().unwrap();
        let [progress, written] = [ENGINE, "log"].map(|log| fs::read_to_string(sites.path(log)).unwrap());
        assert_eq!(progress, written);
    }

    #[test]
    fn an_error_is_with_the_engine_before_the_output_goes_on() {
        let dir = tempfile::tempdir().unwrap();
        let pipes = ["output", "errors"].map(|name| File::create(dir.path().join(name)).unwrap());
        let mut output = Output::streams(pipes, &dir.path().join(ENGINE)).unwrap();
        for line in [&b"t stderr F one"[..], b"t stdout F two"] {
            output.write_logged(&Logged::parse(line).unwrap()).unwrap();
        }
        assert_eq!(fs::read_to_string(dir.path().join("errors")).unwrap(), "one\n");
    }

    #[test]
    fn a_source_that_does_not_know_what_was_said_repeats_nothing() {
        let mut sites = Sites::new();
        sites.write(0..10);
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (stop, source) = serve(sites.follow(), theirs);
        let (ahead, settling) = LiveImport::start(sites.replay(), ours).unwrap();
        settling.wait().unwrap();
        drop((ahead, stop));
        assert!(source.join().unwrap().is_none());
        sites.write(10..20);
        // A later life of the target, and one of the source.
        sites.stand(sites.follow(), sites.replay());
        sites.check(20);
    }

    #[test]
    fn an_engine_that_begins_again_is_told_all_of_it() {
        let mut sites = Sites::new();
        sites.write(0..10);
        sites.stand(sites.follow(), sites.replay());
        for end in [20, 30] {
            sites.begin_again();
            sites.write(end - 10..end);
            sites.stand(sites.follow(), sites.replay());
            sites.check(end);
        }
    }

    #[test]
    fn a_line_that_is_begun_is_logged_once_whoever_begins_again() {
        let mut sites = Sites::new();
        sites.source.write_all(b"t stdout F one\nt stdout P tw\n").unwrap();
        for engine_too in [false, false, true] {
            if engine_too {
                sites.begin_again();
            }
            sites.stand(sites.follow(), sites.replay());
            let log = fs::read(sites.path(ENGINE)).unwrap();
            let logged = log.split(|byte| *byte == b'\n').filter_map(Logged::parse);
            assert_eq!(logged.flat_map(|logged| logged.line.bytes).collect::<Vec<_>>(), b"one\ntw");
            assert!(is_settled(&sites.path(ENGINE), sites.directory.path()).unwrap());
        }
    }

    #[test]
    fn what_an_engine_lost_it_is_told_again() {
        let mut sites = Sites::new();
        let settled = |sites: &Sites| is_settled(&sites.path(ENGINE), sites.directory.path()).unwrap();
        sites.write(0..10);
        sites.stand(sites.follow(), sites.replay());
        assert!(settled(&sites));
        sites.write(10..20);
        keep(sites.follow(), &sites.path("kept")).unwrap();
        // Twice: what it is told again may be lost as well.
        for _ in 0..2 {
            sites.full.store(true, Relaxed);
            let mut replay = sites.replay();
            replay.output.timeout = Duration::ZERO;
            replay.rest(&sites.path("kept")).unwrap();
            assert!(matches!(replay.written(), Err(ErrorKind::Log(_))));
            sites.begin_again();
            assert!(!settled(&sites));
            sites.full.store(false, Relaxed);
        }
        sites.stand(sites.follow(), sites.replay());
        sites.check(20);
    }

    #[test]
    fn what_a_life_told_last_and_did_not_see_written_is_told_again_when_the_engine_begins_again() {
        let mut sites = Sites::new();
        sites.write(0..10);
        sites.stand(sites.follow(), sites.replay());
        sites.write(10..20);
        keep(sites.follow(), &sites.path("kept")).unwrap();
        let mut replay = sites.replay();
        replay.rest(&sites.path("kept")).unwrap();
        replay.output.written().unwrap();
        drop(replay);
        assert!(!is_settled(&sites.path(ENGINE), sites.directory.path()).unwrap());
        sites.begin_again();
        sites.stand(sites.follow(), sites.replay());
        sites.check(20);
    }

    #[test]
    fn a_log_is_not_settled_if_its_engine_lost_all_that_a_life_told_it_last() {
        let mut sites = Sites::new();
        sites.write(0..10);
        sites.stand(sites.follow(), sites.replay());
        sites.write(10..20);
        keep(sites.follow(), &sites.path("kept")).unwrap();
        sites.full.store(true, Relaxed);
        sites.replay().rest(&sites.path("kept")).unwrap();
        assert!(!is_settled(&sites.path(ENGINE), sites.directory.path()).unwrap());
    }

    #[test]
    fn an_engine_that_does_not_take_a_history_is_known_before_the_container_stands() {
        let mut sites = Sites::new();
        sites.write(0..10);
        sites.full.store(true, Relaxed);
        let (ours, theirs) = UnixStream::pair().unwrap();
        let (_stop, source) = serve(sites.follow(), theirs);
        let mut replay = sites.replay();
        replay.output.timeout = Duration::ZERO;
        let (_ahead, settling) = LiveImport::start(replay, ours).unwrap();
        assert!(matches!(settling.wait(), Err(ErrorKind::Log(_))));
        assert!(source.join().unwrap().is_none(), "the source keeps all of it");
    }

    #[test]
    fn a_line_without_an_end_is_refused() {
        let sites = Sites::new();
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let (ahead, settling) = LiveImport::start(sites.replay(), ours).unwrap();
        let endless = vec![b'x'; usize::try_from(LINE_MAX).unwrap() + 1];
        // It hangs up before it has read all of it.
        let _ = theirs.write_all(&endless);
        settling.wait().unwrap();
        assert!(ahead.stop().unwrap().last.is_empty());
    }
}
