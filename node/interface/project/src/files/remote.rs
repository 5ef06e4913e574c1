//! Exchanges a stream of bytes with the files of a container or a volume, at any site.

use std::convert::Infallible;
use std::io::{self, BufRead, BufWriter, Write};

use bytes::Bytes;
use futures::StreamExt;
use godwit_api::view::{Base64, ExecInput, ExecOutput, FileAction, json_line};
use godwit_protocol::SiteId;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::client::{ApiClient, LINES_MAX, volumes};
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::Out;

/// The API's address of a container's or a volume's files.
pub struct RemoteFiles {
    collection: &'static str,
    name: String,
    query: Vec<(&'static str, String)>,
}

impl RemoteFiles {
    pub fn of_container(name: &str) -> Self {
        Self { collection: "containers", name: name.to_owned(), query: Vec::new() }
    }

    pub fn of_volume(name: &str, tenant: Option<&str>, site: SiteId) -> Self {
        Self::of_volume_at(name, tenant, Some(site.to_string()))
    }

    /// Without a site it is the command's own.
    pub fn of_volume_at(name: &str, tenant: Option<&str>, site: Option<String>) -> Self {
        Self { collection: "volumes", name: name.to_owned(), query: volumes::query_at(tenant, site) }
    }

    /// An item of set-aside data, at the site that the query names.
    pub fn of_set_aside(item: &str, query: Vec<(&'static str, String)>) -> Self {
        Self { collection: "set-aside", name: item.to_owned(), query }
    }

    /// Runs an action at the site, and meanwhile `work` on a thread, with the action's output and input.
    pub async fn exchange<T: Send + 'static>(
        &self,
        api: &ApiClient,
        action: &FileAction,
        what: &str,
        work: impl FnOnce(&mut dyn BufRead, &mut dyn Write) -> io::Result<T> + Send + 'static,
        out: Out,
    ) -> Result<T, CliError> {
        let ((lines, request), (data, received)) = (mpsc::channel(LINES_MAX), mpsc::channel(LINES_MAX));
        drop(lines.try_send(json_line(action)));
        let body = reqwest::Body::wrap_stream(ReceiverStream::new(request).map(Ok::<_, Infallible>));
        let path = ["v1", self.collection, &self.name, "files"];
        let mut output = api.exchange_lines::<ExecOutput>(&path, &self.query, body, "files").await?;
        let bar = out.progress(what);
        if let Ok(style) = indicatif::ProgressStyle::with_template("{spinner} {msg} {bytes} {bytes_per_sec}") {
            bar.set_style(style);
        }
        let reader = SyncIoBridge::new(StreamReader::new(ReceiverStream::new(received).map(Ok::<_, io::Error>)));
        let mut reader = bar.wrap_read(reader);
        let mut writer = BufWriter::with_capacity(Base64::CHUNK, bar.wrap_write(RequestWriter(lines.clone())));
        let local = tokio::task::spawn_blocking(move || {
            work(&mut reader, &mut writer).and_then(|result| writer.flush().map(|()| result))
        });
        let remote = async move {
            while let Some(Ok(item)) = output.next().await {
                match item {
                    ExecOutput::Stdout { data: bytes } => drop(data.send(Bytes::from(bytes.0)).await),
                    ExecOutput::Stderr { data } => note_skipped(&String::from_utf8_lossy(&data.0)),
                    ExecOutput::Exit { .. } => return Ok(()),
                    ExecOutput::Error { mut problem } => {
                        problem.error = format!("{what}: {}", problem.error);
                        return Err(CliError::from(ApiError::Refused(problem)));
                    }
                    ExecOutput::KeepAlive => {}
                }
            }
            Err(CliError::Verdict(format!("{what}: the site ended the copy early; run the command again")))
        };
        let failed = |source| CliError::Io { what: what.to_owned(), source };
        let local = async {
            match local.await.unwrap_or_else(|panic| Err(panic.into())) {
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(failed(error)),
                // The site says why it takes no more input.
                result => Ok(result),
            }
        };
        let both = futures::future::try_join(remote, local).await;
        bar.finish_and_clear();
        both?.1.map_err(failed)
    }
}

/// Sends bytes as lines of the request.
struct RequestWriter(mpsc::Sender<String>);

impl Write for RequestWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(Base64::CHUNK)];
        let sent = self.0.blocking_send(ExecInput::Stdin { data: Base64(chunk.to_vec()) }.to_line());
        sent.map(|()| chunk.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub fn note_skipped(path: &str) {
    let path = path.trim_end().replace(char::is_control, "?");
    eprintln!("note: {path} is left out: it is a device, a socket, a FIFO or the kernel's");
}
