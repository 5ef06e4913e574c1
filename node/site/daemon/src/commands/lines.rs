//! Streams a container's output line by line.

use futures::StreamExt;
use godwit_api::view::{LogItem, LogLine, Stream};
use godwit_containers::LogStream;
use godwit_daemon_core::problem::engine;
use tokio::sync::mpsc;

/// Forwards a container's output as lines. Ends as soon as the reader disconnects, because a container may be silent for days.
pub(super) async fn pass_on(output: LogStream, out: mpsc::Sender<LogItem>) {
    let mut lines = Lines::new(output);
    let failure = loop {
        let line = tokio::select! {
            () = out.closed() => return,
            line = lines.next() => line,
        };
        match line {
            Ok(Some(line)) => drop(out.send(LogItem::Line(line)).await),
            ended => break ended.err(),
        }
    };
    let cut = failure.map(|error| LogItem::Cut(engine(error)));
    for item in lines.unfinished().into_iter().map(LogItem::Line).chain(cut) {
        drop(out.send(item).await);
    }
}

/// Joins an engine's output into lines. Engines keep a line in parts if it is long, or was begun at another site.
pub(super) struct Lines {
    output: LogStream,
    /// The bytes of the standard output and of the standard error that were not returned yet.
    begun: [(Stream, Vec<u8>); 2],
}

impl Lines {
    /// A longer line is split after exactly this many bytes, so that every site counts the same lines.
    const LINE_MAX: usize = 64 << 10;

    pub fn new(output: LogStream) -> Self {
        Self { output, begun: [Stream::Stdout, Stream::Stderr].map(|stream| (stream, Vec::new())) }
    }

    /// The next complete line; none at the end of the output.
    pub async fn next(&mut self) -> Result<Option<LogLine>, godwit_containers::Error> {
        loop {
            for (stream, bytes) in &mut self.begun {
                let is_complete = bytes.ends_with(b"\n");
                if bytes.len() - usize::from(is_complete) > Self::LINE_MAX {
                    let rest = bytes.split_off(Self::LINE_MAX);
                    return Ok(Some(line(*stream, &std::mem::replace(bytes, rest))));
                }
                if is_complete {
                    return Ok(Some(line(*stream, &std::mem::take(bytes))));
                }
            }
            let Some(part) = self.output.next().await.transpose()? else { return Ok(None) };
            self.begun[usize::from(part.stderr)].1.extend(part.bytes);
        }
    }

    /// The buffered partial lines, which lack a newline.
    pub fn unfinished(self) -> Vec<LogLine> {
        self.begun.iter().filter(|(_, bytes)| !bytes.is_empty()).map(|(stream, bytes)| line(*stream, bytes)).collect()
    }
}

fn line(stream: Stream, bytes: &[u8]) -> LogLine {
    LogLine { stream, line: String::from_utf8_lossy(bytes).trim_end_matches(['\n', '\r']).to_owned() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use godwit_containers::ErrorKind;

    use super::*;

    #[tokio::test]
    async fn a_log_that_its_engine_breaks_off_does_not_look_whole() {
        let begun = godwit_containers::LogLine { stderr: false, bytes: b"half".to_vec() };
        let error =
            godwit_containers::Error { operation: "read the logs of", container: None, cause: ErrorKind::Absent };
        let (lines, mut reader) = mpsc::channel(2);
        pass_on(futures::stream::iter([Ok(begun), Err(error)]).boxed(), lines).await;
        assert_eq!(reader.recv().await, Some(LogItem::Line(LogLine { stream: Stream::Stdout, line: "half".into() })));
        assert!(matches!(reader.recv().await, Some(LogItem::Cut(_))));
    }

    #[tokio::test]
    async fn the_output_of_a_container_that_writes_nothing_is_let_go_with_its_reader() {
        let (lines, reader) = mpsc::channel(1);
        drop(reader);
        let passing = pass_on(futures::stream::pending().boxed(), lines);
        tokio::time::timeout(Duration::from_secs(10), passing).await.unwrap();
    }

    #[tokio::test]
    async fn a_long_line_is_split_at_the_same_places_whatever_its_parts() {
        let long = [vec![b'x'; 2 * Lines::LINE_MAX + 5], vec![b'\n']].concat();
        for size in [1000, 16 << 10, long.len()] {
            let parts: Vec<_> = long
                .chunks(size)
                .map(|bytes| Ok(godwit_containers::LogLine { stderr: false, bytes: bytes.to_vec() }))
                .collect();
            let (mut lines, mut lengths) = (Lines::new(futures::stream::iter(parts).boxed()), Vec::new());
            while let Some(line) = lines.next().await.unwrap() {
                lengths.push(line.line.len());
            }
            assert_eq!(lengths, [Lines::LINE_MAX, Lines::LINE_MAX, 5]);
        }
    }
}
