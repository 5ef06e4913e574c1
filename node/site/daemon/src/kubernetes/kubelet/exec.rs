//! Answers `kubectl exec`: relays between Kubernetes' remote command protocol and an exec session of the mesh.

use std::io;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use godwit_api::operation::{Operation, Target};
use godwit_api::view::{Base64, ContainerView, Exec, ExecInput, ExecOutput, TerminalSize};
use godwit_api::{ApiProblem, SiteHandle};
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::List;
use hyper::Request;
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tracing::debug;

use super::spdy::{self, SpdyFrame};
use super::{ANSWER, Failure, HEAD_WAIT, Parameters, invalid};

const PROTOCOL_HEADER: &str = "x-stream-protocol-version";
const PROTOCOL: &str = "v4.channel.k8s.io";

/// Pieces of input that wait for the command, and the size of one.
const INPUTS_MAX: usize = 8;
const INPUT_BYTES_MAX: usize = 16 << 10;

/// A terminal's size until the client has sent its own.
const FIRST_SIZE: TerminalSize = TerminalSize { rows: 24, columns: 80 };

/// The purpose of a stream.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Channel {
    Status,
    Stdin,
    Stdout,
    Stderr,
    Resize,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Resize {
    width: u16,
    height: u16,
}

type FromClient = ReadHalf<TokioIo<Upgraded>>;

/// The sending half of a session's connection, and the ids of its streams.
struct ToClient {
    writer: Mutex<WriteHalf<TokioIo<Upgraded>>>,
    streams: Vec<(Channel, u32)>,
}

/// Starts the command and upgrades the connection. `held` is dropped at the session's end.
pub(super) async fn answer(
    site: &SiteHandle,
    view: &ContainerView,
    parameters: &Parameters,
    request: Request<Incoming>,
    held: impl Send + 'static,
) -> Result<Response, ApiProblem> {
    if !request.headers().get_all(PROTOCOL_HEADER).iter().any(|it| it.to_str().is_ok_and(|it| it.contains(PROTOCOL))) {
        return Err(invalid("Godwit's virtual Node does not speak this client's streaming protocol")
            .remedy(format!("use `kubectl exec`, or `godwit exec {}`", view.name)));
    }
    let command = List::new(parameters.all("command").map(str::to_owned).collect());
    let (stdin, has_terminal) = (parameters.is_set("input"), parameters.is_set("tty"));
    let exec = Box::new(Exec {
        command: command.map_err(|_| invalid("the command has too many arguments"))?,
        env: List::first(has_terminal.then(|| "TERM=xterm".to_owned())),
        user: None,
        workdir: None,
        stdin,
        terminal: has_terminal.then_some(FIRST_SIZE),
    });
    exec.check()?;
    // In the order in which the client opens them.
    let channels = [
        Some(Channel::Status),
        stdin.then_some(Channel::Stdin),
        parameters.is_set("output").then_some(Channel::Stdout),
        (parameters.is_set("error") && !has_terminal).then_some(Channel::Stderr),
        has_terminal.then_some(Channel::Resize),
    ];
    let channels: Vec<_> = channels.into_iter().flatten().collect();
    let (container, (sender, input)) = (view.container, mpsc::channel(INPUTS_MAX));
    let output =
        site.containers.session(Target::Container(container), Operation::Exec(exec), input).within(ANSWER).await?;
    let upgrade = hyper::upgrade::on(request);
    tokio::spawn(async move {
        if let Err(cause) = relay(upgrade, channels, sender, output).await {
            debug!(%container, %cause, "kubernetes.exec");
        }
        drop(held);
    });
    let headers = [("connection", "Upgrade"), ("upgrade", "SPDY/3.1"), (PROTOCOL_HEADER, PROTOCOL)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

/// Relays until the command ends or the client leaves, which kills the command.
async fn relay(
    upgrade: OnUpgrade,
    channels: Vec<Channel>,
    input: mpsc::Sender<ExecInput>,
    output: mpsc::Receiver<ExecOutput>,
) -> io::Result<()> {
    let (mut reader, writer) = tokio::io::split(TokioIo::new(upgrade.await.map_err(io::Error::other)?));
    let mut client = ToClient { writer: Mutex::new(writer), streams: Vec::new() };
    timeout(scaled(HEAD_WAIT), client.accept_streams(&mut reader, &channels)).await??;
    let mut reading = std::pin::pin!(client.pass_input(&mut reader, input));
    tokio::select! {
        read = &mut reading => return read,
        written = client.pass_output(output) => written?,
    }
    // Closing with input unread would reset the connection, and discard the end of the output.
    drop(timeout(ANSWER, reading).await);
    Ok(())
}

impl ToClient {
    fn stream(&self, channel: Channel) -> Option<u32> {
        self.streams.iter().find(|(its, _)| *its == channel).map(|(_, stream)| *stream)
    }

    async fn send(&self, frames: Vec<u8>) -> io::Result<()> {
        let mut writer = self.writer.lock().await;
        writer.write_all(&frames).await?;
        writer.flush().await
    }

    async fn send_on(&self, channel: Channel, bytes: &[u8]) -> io::Result<()> {
        self.send(self.stream(channel).map(|stream| spdy::data(stream, bytes)).unwrap_or_default()).await
    }

    async fn accept_streams(&mut self, reader: &mut FromClient, channels: &[Channel]) -> io::Result<()> {
        while let Some(&channel) = channels.get(self.streams.len()) {
            match spdy::read(reader).await? {
                SpdyFrame::Open(stream) => {
                    self.send(spdy::reply(stream, self.streams.is_empty())).await?;
                    self.streams.push((channel, stream));
                }
                SpdyFrame::Ping(id) => self.send(spdy::ping(id)).await?,
                _ => {}
            }
        }
        Ok(())
    }

    async fn pass_input(&self, reader: &mut FromClient, input: mpsc::Sender<ExecInput>) -> io::Result<()> {
        loop {
            let mut pieces = Vec::new();
            match spdy::read(reader).await? {
                SpdyFrame::Data { stream, bytes, is_last } if Some(stream) == self.stream(Channel::Stdin) => {
                    pieces.extend(bytes.chunks(INPUT_BYTES_MAX).map(|it| ExecInput::Stdin { data: Base64(it.into()) }));
                    pieces.extend(is_last.then_some(ExecInput::Eof));
                }
                SpdyFrame::Data { stream, bytes, .. } if Some(stream) == self.stream(Channel::Resize) => {
                    if let Ok(Resize { width, height }) = serde_json::from_slice(&bytes) {
                        pieces.push(ExecInput::Resize { size: TerminalSize { rows: height, columns: width } });
                    }
                }
                SpdyFrame::Reset(stream) if Some(stream) == self.stream(Channel::Status) => return Ok(()),
                SpdyFrame::Ping(id) => self.send(spdy::ping(id)).await?,
                _ => {}
            }
            for piece in pieces {
                // The output says why a session takes no more input.
                drop(input.send(piece).await);
            }
        }
    }

    async fn pass_output(&self, mut output: mpsc::Receiver<ExecOutput>) -> io::Result<()> {
        let status = loop {
            match output.recv().await {
                Some(ExecOutput::Stdout { data }) => self.send_on(Channel::Stdout, &data.0).await?,
                Some(ExecOutput::Stderr { data }) => self.send_on(Channel::Stderr, &data.0).await?,
                Some(ExecOutput::KeepAlive) => {}
                Some(ExecOutput::Exit { code }) => break exit_status(code),
                Some(ExecOutput::Error { problem }) => break failure_status(&Failure::from(problem).to_string()),
                None => break failure_status("the site is stopping"),
            }
        };
        self.send_on(Channel::Status, status.to_string().as_bytes()).await?;
        let ends = self.streams.iter().flat_map(|(_, stream)| spdy::end(*stream)).collect();
        self.send(ends).await
    }
}

fn exit_status(code: u8) -> Value {
    if code == 0 {
        return json!({ "status": "Success" });
    }
    let mut status = failure_status(&format!("the command has exited with code {code}"));
    status["reason"] = "NonZeroExitCode".into();
    status["details"] = json!({ "causes": [{ "reason": "ExitCode", "message": code.to_string() }] });
    status
}

fn failure_status(message: &str) -> Value {
    json!({ "status": "Failure", "message": message })
}
