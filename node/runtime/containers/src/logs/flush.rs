//! Flushes the pipes of a frozen container into its engine's log.
//!
//! Conmon logs whatever it reads. Docker buffers a line until its newline, and programs with buffered output are nearly always in the
//! middle of one. So this module terminates the line with [`END`], and erases that from the log afterwards. The result is a partial
//! line, such as Docker writes for long lines; it is empty if no line was begun.
//!
//! All calls block.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, Instant};

/// How a line ends that its container has not ended. Whoever follows the log just then gets it, so it is invisible.
pub const END: &str = "\u{2063}\n";

/// The same in Docker's log, and what takes its place: Docker counts on the length of what it has written.
const LOGGED: &[u8] = "\u{2063}\\n\",".as_bytes();
const ERASED: &[u8; LOGGED.len()] = b"\"     ,";

/// For how long a container stands for its log at most. It takes less than a millisecond, unless the engine is starved or stuck.
pub const STANDING: Duration = Duration::from_secs(1);

const LOOK: Duration = Duration::from_micros(300);

/// Until Docker has written to `log` all that was written to these pipes.
///
/// # Errors
/// Those of pipes and log; [`ErrorKind::TimedOut`].
pub fn docker<'a>(pipes: impl IntoIterator<Item = &'a File>, log: &Path, timeout: Duration) -> io::Result<()> {
    let until = Instant::now() + timeout;
    let open = || File::options().read(true).write(true).open(log);
    // For a moment there is none, when Docker begins another file.
    let mut file = once_possible(ErrorKind::NotFound, until, open)?;
    let (mut from, mut due) = (file.metadata()?.len(), 0_usize);
    for mut pipe in pipes {
        once_possible(ErrorKind::WouldBlock, until, || pipe.write_all(END.as_bytes()))?;
        due += 1;
    }
    while due > 0 {
        pause(until)?;
        // First: if that is another file, ours is complete.
        let current = once_possible(ErrorKind::NotFound, until, open)?;
        due = due.saturating_sub(erase(&file, from)?);
        if current.metadata()?.ino() != file.metadata()?.ino() {
            (file, from) = (current, 0);
        }
    }
    Ok(())
}

/// Takes our ends out of a log from this byte on: how many there were.
fn erase(mut log: &File, from: u64) -> io::Result<usize> {
    let mut written = Vec::new();
    log.seek(SeekFrom::Start(from))?;
    log.read_to_end(&mut written)?;
    // The last line may still be being written.
    written.truncate(written.iter().rposition(|byte| *byte == b'\n').unwrap_or(0));
    let ends = (from..).zip(written.windows(LOGGED.len())).filter(|(_, bytes)| *bytes == LOGGED);
    ends.map(|(at, _)| log.write_all_at(ERASED, at).map(|()| 1)).sum()
}

/// Until conmon has emptied these pipes, and its `log` grows no more.
///
/// # Errors
/// [`ErrorKind::TimedOut`].
pub fn conmon(pipes: &[File], log: &Path, timeout: Duration) -> io::Result<()> {
    let until = Instant::now() + timeout;
    // Two looks at least: what has left a pipe is not in the log at once.
    let mut before = None;
    loop {
        let are_empty = pipes.iter().all(|pipe| rustix::io::ioctl_fionread(pipe).unwrap_or(0) == 0);
        let size = are_empty.then(|| fs::metadata(log).map_or(0, |meta| meta.len()));
        if are_empty && size == before {
            return Ok(());
        }
        before = size;
        pause(until)?;
    }
}

/// Tries again for as long as it fails in this way.
fn once_possible<T>(not_yet: ErrorKind, until: Instant, mut act: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match act() {
            Err(error) if error.kind() == not_yet => pause(until)?,
            done => return done,
        }
    }
}

fn pause(until: Instant) -> io::Result<()> {
    if Instant::now() > until {
        return Err(io::Error::new(ErrorKind::TimedOut, "timed out waiting for the engine to write the log"));
    }
    std::thread::sleep(LOOK);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, PipeReader};
    use std::os::fd::OwnedFd;

    use serde_json::{Value, json};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn pipe_with(written: &str) -> (PipeReader, [File; 1]) {
        let (read, mut write) = io::pipe().unwrap();
        write.write_all(written.as_bytes()).unwrap();
        (read, [OwnedFd::from(write).into()])
    }

    #[test]
    fn docker_logs_what_was_begun_and_no_more_even_if_it_begins_another_file() {
        for (begun, is_full) in [("", false), ("half a \\", false), ("half", true)] {
            let dir = tempfile::tempdir().unwrap();
            let log = dir.path().join("log");
            fs::write(&log, if is_full { "{}\n".repeat(99) } else { String::new() }).unwrap();
            let (read, pipes) = pipe_with(begun);
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let line = BufReader::new(read).lines().next().unwrap().unwrap() + "\n";
                    if is_full {
                        fs::rename(&log, log.with_extension("1")).unwrap();
                    }
                    fs::write(&log, format!("{}\n", json!({"log": line, "stream": "stdout"}))).unwrap();
                });
                docker(&pipes, &log, TIMEOUT).unwrap();
            });
            let logged: Value = serde_json::from_slice(&fs::read(&log).unwrap()).unwrap();
            assert_eq!(logged, json!({"log": begun, "stream": "stdout"}));
        }
    }

    #[test]
    fn nobody_waits_for_ever_for_an_engine_that_reads_nothing() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let (mut read, pipes) = pipe_with("one");
        assert_eq!(conmon(&pipes, log.path(), 9 * LOOK).unwrap_err().kind(), ErrorKind::TimedOut);
        read.read_exact(&mut [0; 3]).unwrap();
        conmon(&pipes, log.path(), TIMEOUT).unwrap();
        assert_eq!(docker(&pipes, log.path(), 9 * LOOK).unwrap_err().kind(), ErrorKind::TimedOut);
    }
}
