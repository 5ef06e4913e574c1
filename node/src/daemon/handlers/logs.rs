//! Streams a container's output line by line.

use std::sync::Arc;

use futures::StreamExt;
use godwit_protocol::ContainerId;
use tokio::sync::mpsc;

use super::engine;
use crate::api::request::{LOG_LINES_MAX, Reply};
use crate::api::view::{LogItem, LogLine, Stream};
use crate::daemon::Host;
use crate::runtime::{self, LogStream};

impl Host {
    pub(super) fn logs(
        &self,
        container: ContainerId,
        tail: Option<u32>,
        follow: bool,
        reply: Reply<mpsc::Receiver<LogItem>>,
    ) {
        if !self.owns(&container) {
            return reply.send(Err(self.elsewhere(&container)));
        }
        let runtime = Arc::clone(&self.context.runtime);
        tokio::spawn(async move {
            let output = match runtime.logs(container, runtime::Logs { follow, tail }).await {
                Ok(output) => output,
                Err(error) => return reply.send(Err(engine(error))),
            };
            let (lines, receiver) = mpsc::channel(LOG_LINES_MAX);
            reply.send(Ok(receiver));
            pass_on(output, lines).await;
        });
    }
}

/// Passes on what a container writes, until its reader has gone: it may write nothing for days.
///
/// Engines keep a line in parts if it is long, or was begun at another site.
async fn pass_on(mut output: LogStream, lines: mpsc::Sender<LogItem>) {
    /// Bytes after which a line is passed on though it has not ended.
    const LINE_MAX: usize = 64 << 10;
    let send = async |stream, bytes: Vec<u8>| {
        let line = String::from_utf8_lossy(&bytes).trim_end_matches(['\n', '\r']).to_owned();
        // That its reader has gone is seen below.
        let _ = lines.send(LogItem::Line(LogLine { stream, line })).await;
    };
    let mut begun = [Stream::Stdout, Stream::Stderr].map(|stream| (stream, Vec::new()));
    let failure = loop {
        let part = tokio::select! {
            () = lines.closed() => return,
            part = output.next() => part,
        };
        let part = match part {
            Some(Ok(part)) => part,
            Some(Err(error)) => break Some(error),
            None => break None,
        };
        let (stream, line) = &mut begun[usize::from(part.stderr)];
        line.extend(part.bytes);
        if line.ends_with(b"\n") || line.len() >= LINE_MAX {
            send(*stream, std::mem::take(line)).await;
        }
    };
    for (stream, line) in begun {
        if !line.is_empty() {
            send(stream, line).await;
        }
    }
    if let Some(error) = failure {
        let _ = lines.send(LogItem::Cut(engine(error))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::ErrorKind;
    use std::time::Duration;

    #[tokio::test]
    async fn a_log_that_its_engine_breaks_off_does_not_look_whole() {
        let begun = runtime::LogLine { stderr: false, bytes: b"half".to_vec() };
        let error = runtime::Error { operation: "read the logs of", container: None, cause: ErrorKind::Absent };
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
}
