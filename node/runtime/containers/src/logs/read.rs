//! Streams a container's output from its engine's log file. Docker's API would not do: it ends with an error at the first entry that
//! a full disk or a power cut has torn, and so hides all later output.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Follower, Logged};
use crate::{ErrorKind, LogLine, Logs};

/// The lines that pass to the reader together. One at a time they would wake this thread for each.
const BATCH: usize = 256;

/// How often it is looked whether there is more.
const LOOK: Duration = Duration::from_millis(100);

type Lines = mpsc::Sender<Vec<Result<LogLine, ErrorKind>>>;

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

    /// The line, or the part of a line, in an entry of the file. None if the entry is malformed.
    fn parse(&mut self, entry: &[u8]) -> Option<LogLine> {
        let mut logged = Logged::parse(entry)?;
        let continues = std::mem::replace(&mut self.is_begun[usize::from(logged.line.stderr)], !logged.is_whole());
        if self.is_timed && !continues {
            logged.line.bytes = [logged.time.as_bytes(), b" ", &logged.line.bytes].concat();
        }
        Some(logged.line)
    }

    fn entry(&mut self) -> Result<Option<Vec<u8>>, ErrorKind> {
        self.file.line().map_err(|error| ErrorKind::io("read", self.file.path())(error))
    }

    /// Sends the lines that the file has now, or the last `tail` of them. Returns whether the receiver still listens.
    fn send(&mut self, tail: Option<usize>, lines: &Lines) -> Result<bool, ErrorKind> {
        let mut entries = VecDeque::new();
        while let Some(entry) = self.entry()? {
            entries.push_back(entry);
            match tail {
                // Only the last entries are parsed, since a log may have a hundred thousand.
                Some(most) => drop(entries.drain(..entries.len().saturating_sub(most))),
                None if entries.len() < BATCH || self.send_entries(&mut entries, lines) => {}
                None => return Ok(false),
            }
        }
        Ok(self.send_entries(&mut entries, lines))
    }

    fn send_entries(&mut self, entries: &mut VecDeque<Vec<u8>>, lines: &Lines) -> bool {
        let parsed = Vec::from_iter(entries.drain(..).filter_map(|entry| self.parse(&entry).map(Ok)));
        if parsed.is_empty() { !lines.is_closed() } else { lines.blocking_send(parsed).is_ok() }
    }
}

/// The lines of the log at `path`; with `follow`, until `runs` says that no more will come. With `is_timed`, each line begins with
/// its time and a space.
pub(crate) fn stream(
    path: PathBuf,
    logs: Logs,
    is_timed: bool,
    mut runs: impl FnMut() -> Result<bool, ErrorKind> + Send + 'static,
) -> BoxStream<'static, Result<LogLine, ErrorKind>> {
    let (lines, receiver) = mpsc::channel(1);
    tokio::task::spawn_blocking(move || {
        if let Err(error) = tell(&mut LogReader::new(path, is_timed), logs, &mut runs, &lines) {
            // A reader that is gone misses nothing.
            let _ = lines.blocking_send(vec![Err(error)]);
        }
    });
    ReceiverStream::new(receiver).flat_map(futures::stream::iter).boxed()
}

fn tell(
    log: &mut LogReader,
    logs: Logs,
    runs: &mut dyn FnMut() -> Result<bool, ErrorKind>,
    lines: &Lines,
) -> Result<(), ErrorKind> {
    let tail = logs.tail.map(|tail| usize::try_from(tail).unwrap_or(usize::MAX));
    if !log.send(tail, lines)? || !logs.follow {
        return Ok(());
    }
    loop {
        // Asked first: what was written before the end is read after it.
        let still_runs = runs();
        if !log.send(None, lines)? || !still_runs? {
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

    async fn read(log: &str, is_timed: bool) -> Vec<String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, log).unwrap();
        let lines = stream(file.path().to_owned(), Logs { follow: false, tail: None }, is_timed, || Ok(true));
        lines.map(|line| text(Some(line))).collect().await
    }

    #[tokio::test]
    async fn a_line_in_parts_gets_one_time() {
        let log = "1 stdout P a\n2 stderr F b\n3 stdout F c\n4 stdout F d\n";
        assert_eq!(read(log, true).await, ["1 a", "2 b\n", "c\n", "4 d\n"]);
    }

    #[tokio::test]
    async fn a_torn_entry_of_docker_hides_no_other() {
        let entry = |text: &str| format!(r#"{{"log":"{text}\n","stream":"stdout","time":"t"}}"#) + "\n";
        let (first, torn, next) = (entry("one"), entry("two"), entry(r#"{\"log\":\"three"#));
        // A full disk leaves the beginning of an entry, and a power cut may leave zeros.
        for rest in (1..torn.len() - 1).map(|length| &torn[..length]).chain(["\0\0\0"]) {
            let log = [&first, rest, &next].concat();
            assert_eq!(read(&log, false).await, ["one\n", "{\"log\":\"three\n"], "after {rest:?}");
        }
    }

    #[tokio::test]
    async fn an_engine_that_fails_ends_the_stream_with_its_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "t stdout F one\n").unwrap();
        let logs = Logs { follow: true, tail: None };
        let mut lines = stream(file.path().to_owned(), logs, false, || Err(ErrorKind::Occupied));
        assert_eq!(text(lines.next().await), "one\n");
        assert!(matches!(lines.next().await, Some(Err(ErrorKind::Occupied))));
    }

    #[tokio::test]
    async fn the_last_lines_come_and_then_what_follows_until_the_container_ends() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        std::fs::write(&path, "t stdout F one\nt stderr F two\nt stdout F three\nt stdout F fo").unwrap();
        let running = Arc::new(AtomicBool::new(true));
        let runs = Arc::clone(&running);
        let logs = Logs { follow: true, tail: Some(2) };
        let mut lines = stream(path.clone(), logs, false, move || Ok(runs.load(Ordering::SeqCst)));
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
        let none = stream(dir.path().join("absent"), logs, false, || Ok(false)).next().await;
        assert!(none.is_none(), "it never ran");
    }
}
