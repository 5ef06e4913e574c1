//! Streams a container's output from conmon's log file.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Runc;
use crate::engine::Container;
use crate::logs::{Follower, Logged};
use crate::{ErrorKind, LogLine, Logs, State};

/// Lines that wait for a slow reader.
const WAITING_MAX: usize = 256;

/// How often it is looked whether there is more.
const LOOK: Duration = Duration::from_millis(100);

type Lines = mpsc::Sender<Result<LogLine, ErrorKind>>;

impl Runc {
    /// With `is_timed`, each line begins with its time and a space.
    pub(in crate::engine) fn log_stream(
        &self,
        found: &Container,
        logs: Logs,
        is_timed: bool,
    ) -> BoxStream<'static, Result<LogLine, ErrorKind>> {
        let (engine, id) = (self.clone(), found.id.clone());
        let runs = move || engine.look(&id).is_ok_and(|found| found.state == State::Running);
        stream(LogReader::new(found.log.clone(), is_timed), logs, runs)
    }
}

struct LogReader {
    file: Follower,
    is_timed: bool,
    /// Whether the standard output and the standard error are in the middle of a line.
    is_begun: [bool; 2],
}

impl LogReader {
    fn new(path: PathBuf, is_timed: bool) -> Self {
        Self { file: Follower::new(path), is_timed, is_begun: [false; 2] }
    }

    /// The next line, or part of one. Skips malformed entries.
    fn next(&mut self) -> io::Result<Option<LogLine>> {
        while let Some(line) = self.file.line()? {
            let Some(mut logged) = Logged::parse(&line) else { continue };
            let continues = std::mem::replace(&mut self.is_begun[usize::from(logged.line.stderr)], !logged.is_whole());
            if self.is_timed && !continues {
                logged.line.bytes = [logged.time.as_bytes(), b" ", &logged.line.bytes].concat();
            }
            return Ok(Some(logged.line));
        }
        Ok(None)
    }
}

/// The lines of a log; with `follow` until `runs` says that no more will come.
fn stream(
    mut log: LogReader,
    logs: Logs,
    runs: impl Fn() -> bool + Send + 'static,
) -> BoxStream<'static, Result<LogLine, ErrorKind>> {
    let (lines, receiver) = mpsc::channel(WAITING_MAX);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = tell(&mut log, logs, &runs, &lines) {
            // A reader that is gone misses nothing.
            let _ = lines.blocking_send(Err(ErrorKind::io("read", log.file.path())(error)));
        }
    });
    ReceiverStream::new(receiver).boxed()
}

fn tell(log: &mut LogReader, logs: Logs, runs: &dyn Fn() -> bool, lines: &Lines) -> io::Result<()> {
    let most = logs.tail.map_or(usize::MAX, |tail| usize::try_from(tail).unwrap_or(usize::MAX));
    let mut last = VecDeque::new();
    while let Some(line) = log.next()? {
        if most == usize::MAX {
            if lines.blocking_send(Ok(line)).is_err() {
                return Ok(());
            }
            continue;
        }
        last.push_back(line);
        if last.len() > most {
            last.pop_front();
        }
    }
    for line in last {
        if lines.blocking_send(Ok(line)).is_err() {
            return Ok(());
        }
    }
    if !logs.follow {
        return Ok(());
    }
    loop {
        // Asked first: what was written before the end is read after it.
        let ends = !runs();
        while let Some(line) = log.next()? {
            if lines.blocking_send(Ok(line)).is_err() {
                return Ok(());
            }
        }
        if ends || lines.is_closed() {
            return Ok(());
        }
        std::thread::sleep(LOOK);
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    fn text(line: Option<Result<LogLine, ErrorKind>>) -> String {
        String::from_utf8(line.expect("a line").expect("read").bytes).expect("text")
    }

    #[test]
    fn a_line_in_parts_gets_one_time() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "1 stdout P a\n2 stderr F b\n3 stdout F c\n4 stdout F d\n").unwrap();
        let mut log = LogReader::new(file.path().to_owned(), true);
        assert_eq!([(); 4].map(|()| text(log.next().unwrap().map(Ok))), ["1 a", "2 b\n", "c\n", "4 d\n"]);
    }

    #[tokio::test]
    async fn the_last_lines_come_and_then_what_follows_until_the_container_ends() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        std::fs::write(&path, "t stdout F one\nt stderr F two\nt stdout F three\nt stdout F fo").unwrap();
        let running = Arc::new(AtomicBool::new(true));
        let runs = Arc::clone(&running);
        let logs = Logs { follow: true, tail: Some(2) };
        let mut lines = stream(LogReader::new(path.clone(), false), logs, move || runs.load(Ordering::SeqCst));
        assert_eq!(text(lines.next().await), "two\n");
        assert_eq!(text(lines.next().await), "three\n");
        let mut file = File::options().append(true).open(&path).unwrap();
        file.write_all(b"ur\n").unwrap();
        assert_eq!(text(lines.next().await), "four\n");
        // A new file in its place.
        let new = dir.path().join("new");
        std::fs::write(&new, "t stdout F five\n").unwrap();
        std::fs::rename(&new, &path).unwrap();
        assert_eq!(text(lines.next().await), "five\n");
        running.store(false, Ordering::SeqCst);
        assert!(lines.next().await.is_none());
        let none = stream(LogReader::new(dir.path().join("absent"), false), logs, || false).next().await;
        assert!(none.is_none(), "it never ran");
    }
}
