//! Both ends of a `command` stream.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use godwit_api::acting;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Code, Kind};
use godwit_api::operation::{Operation, unexpected};
use godwit_api::view::{ExecInput, ExecOutput};
use godwit_net::{OpenError, PeerStream, Protocol, Refusal, framing, greet};
use godwit_options::error::chain;
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::{ContainerId, Hash, Signed, SiteId, encode};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};
use tracing::{debug, warn};

use super::wire::{self, BadCommand, Command, FRAME_MAX, Frame, Message, REQUEST_MAX, json};
use super::{QUEUE_MAX, Remote, Session};
use crate::admission::command_user;

/// How long the nonce and the command may each take to arrive, and the sender to close the stream after the last frame.
const HANDSHAKE: Duration = Duration::from_secs(5);

/// The addressee sends a frame at least this often.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// The sender treats the connection as broken after this long without a frame.
const SILENCE: Duration = Duration::from_secs(20);

/// The size from which a frame is part of a bulk transfer.
const LARGE_FRAME: usize = 8 << 10;

type Reader = FramedRead<ReadHalf<PeerStream>, LengthDelimitedCodec>;
type Writer = FramedWrite<WriteHalf<PeerStream>, LengthDelimitedCodec>;

impl Remote {
    /// Sends a command to another site.
    pub(super) async fn send(
        &self,
        site: SiteId,
        container: Option<ContainerId>,
        caller: &Caller,
        operation: &Operation,
    ) -> Result<Session, ApiProblem> {
        let name = self.context.name_of(&site);
        if self.context.net.is_silent(&site) {
            return Err(unreachable(&name));
        }
        (self.check_addressee)(&site)?;
        let too_large = |_| ApiProblem::new(Kind::TooLarge, "the command is too large to be sent to another site");
        let actor = acting::current();
        let operation = actor.map_or_else(|| json(operation), |actor| json(&(actor, operation)));
        let operation = List::new(operation.into()).map_err(too_large)?;
        let tenant = caller.tenant.as_deref().map(Text::new).transpose().map_err(too_large)?;
        let mandate = self.context.mandate();

        let (opened, protocol) = match self.context.net.open(site, Protocol::RawCommand).await {
            Err(OpenError::Unsupported { .. }) => {
                (self.context.net.open(site, Protocol::Command).await, Protocol::Command)
            }
            opened => (opened, Protocol::RawCommand),
        };
        let mut stream = opened.map_err(|error| unopened(&name, &error))?;
        let mut nonce = Hash::ZERO;
        let read = timeout(scaled(HANDSHAKE), stream.read_exact(&mut nonce.0)).await;
        read.ok().and_then(Result::ok).ok_or_else(|| unreachable(&name))?;
        let user = command_user(caller);
        let command = Command { addressee: site, nonce, container, user, tenant, mandate, operation };
        let signed =
            Signed::sign(&self.context.net.mesh(), &self.context.key, command).and_then(|signed| encode(&signed));
        let signed = signed.map_err(|error| ApiProblem::failed(&error))?;

        let (reader, writer) = split(stream, FRAME_MAX, REQUEST_MAX);
        let ((out, frames), (input, inputs)) = (mpsc::channel(QUEUE_MAX), mpsc::channel(QUEUE_MAX));
        tokio::spawn(async move {
            tokio::select! {
                () = out.closed() => {}
                () = write_inputs(writer, signed.into(), inputs, protocol) => {}
                problem = read_frames(reader, &out, &name) => drop(out.send(Frame::Problem(problem)).await),
            }
        });
        Ok(Session { site, nonce, frames, input })
    }

    /// Serves the command on a member's stream.
    pub(super) async fn accept(
        self: Arc<Self>,
        sender: SiteId,
        mut stream: PeerStream,
        protocol: Protocol,
    ) -> io::Result<()> {
        greet(&mut stream).await?;
        let nonce = Hash(rand::random());
        stream.write_all(&nonce.0).await?;
        stream.flush().await?;
        let (mut reader, mut writer) = split(stream, REQUEST_MAX, FRAME_MAX);
        let Some(bytes) = timeout(scaled(HANDSHAKE), reader.next()).await?.transpose()? else { return Ok(()) };
        let Session { frames, input, .. } =
            self.receive(sender, nonce, &bytes).unwrap_or_else(|problem| only(Frame::Problem(problem), sender));
        let mut reading = pin!(read_inputs(reader, input));
        tokio::select! {
            () = &mut reading => return Ok(()),
            written = write_frames(&mut writer, frames, protocol) => written?,
        }
        // Wait for the sender to close the stream, because a reset could discard the last frame.
        Ok(timeout(scaled(HANDSHAKE), reading).await?)
    }

    /// Verifies a command's signature, and passes the command to the executor.
    fn receive(&self, sender: SiteId, nonce: Hash, bytes: &[u8]) -> Result<Session, ApiProblem> {
        let (from, me) = (self.context.name_of(&sender), self.context.me);
        let command = wire::verify(bytes, &self.context.net.mesh(), sender, me, nonce).map_err(|why| {
            warn!(%from, %why, "refused a command");
            let refusal = match why {
                BadCommand::Malformed => Refusal::Malformed,
                BadCommand::Forged => Refusal::Forged,
                BadCommand::Addressee | BadCommand::Replayed => Refusal::Replayed,
            };
            self.context.net.refusals().refuse(sender, refusal);
            ApiProblem::new(Kind::Invalid, why.to_string())
        })?;
        let command = command.into_signed();
        let (actor, operation) = command.body.decode(sender).map_err(|_| {
            ApiProblem::new(Kind::Conflict, wire::UNKNOWN_COMMAND).remedy("upgrade godwit at that site")
        })?;
        let (container, principal) = (command.body.container, command.body.principal(sender));
        Ok(acting::call(actor, || self.execute_here(container, operation, principal, Some(command))))
    }
}

/// A session that consists of one frame.
fn only(frame: Frame, site: SiteId) -> Session {
    let (out, frames) = mpsc::channel(1);
    drop(out.try_send(frame));
    Session { site, nonce: Hash::ZERO, frames, input: mpsc::channel(1).0 }
}

fn split(stream: PeerStream, read_max: usize, write_max: usize) -> (Reader, Writer) {
    let (read, write) = tokio::io::split(stream);
    (FramedRead::new(read, framing(read_max)), FramedWrite::new(write, framing(write_max)))
}

/// Lets the runtime poll its sockets and timers after a large frame was encoded or decoded. A copy always has a next frame, and
/// on a busy machine would hold up the connection's keep-alives for seconds.
async fn yield_after(bytes: usize) {
    if bytes >= LARGE_FRAME {
        tokio::task::yield_now().await;
    }
}

/// Writes the command and its inputs. It never returns, because closing the stream would cancel the command.
async fn write_inputs(mut writer: Writer, command: Bytes, mut inputs: mpsc::Receiver<ExecInput>, protocol: Protocol) {
    let mut next = Some(command);
    while let Some(bytes) = next {
        yield_after(bytes.len()).await;
        // `read_frames` reports a broken stream.
        drop(writer.send(bytes).await);
        next = inputs.recv().await.map(|input| input.encode(protocol));
    }
    std::future::pending().await
}

/// Passes the addressee's frames on until the stream fails.
async fn read_frames(mut reader: Reader, out: &mpsc::Sender<Frame>, name: &str) -> ApiProblem {
    while let Ok(Some(Ok(bytes))) = timeout(scaled(SILENCE), reader.next()).await {
        let frame = match Frame::decode(&bytes) {
            Ok(Frame::KeepAlive) => continue,
            Ok(Frame::Problem(problem)) => Frame::Problem(quoted(&problem, name)),
            Ok(Frame::Exec(ExecOutput::Error { problem })) => Frame::Problem(quoted(&problem, name)),
            Ok(frame) => frame,
            Err(_) => return unexpected(),
        };
        drop(out.send(frame).await);
        yield_after(bytes.len()).await;
    }
    ApiProblem::new(Kind::Unavailable, format!("the connection to {name} broke during the command"))
        .remedy("the command may have had its effect: check before you repeat it")
}

/// Sanitises another site's problem: bounds its length, replaces control characters, and changes `Unauthorized`, which
/// would sign the user out at this site.
fn quoted(problem: &ApiProblem, name: &str) -> ApiProblem {
    let plain = |text: &str| Text::<2048>::clipped(text).to_string();
    let kind = if problem.kind == Kind::Unauthorized { Kind::Failed } else { problem.kind };
    ApiProblem {
        kind,
        code: problem.code,
        error: format!("at {name}: {}", plain(&problem.error)),
        remedy: problem.remedy.as_deref().map(plain),
    }
}

/// Reads inputs until the sender closes the stream, or sends something else.
async fn read_inputs(mut reader: Reader, input: mpsc::Sender<ExecInput>) {
    while let Some(Ok(bytes)) = reader.next().await
        && let Ok(next) = ExecInput::decode(&bytes)
    {
        drop(input.send(next).await);
        yield_after(bytes.len()).await;
    }
}

async fn write_frames(writer: &mut Writer, mut frames: mpsc::Receiver<Frame>, protocol: Protocol) -> io::Result<()> {
    while let Some(frame) = timeout(KEEP_ALIVE, frames.recv()).await.unwrap_or(Some(Frame::KeepAlive)) {
        let bytes = frame.encode(protocol);
        yield_after(bytes.len()).await;
        if frames.is_empty() {
            writer.send(bytes).await?;
        } else {
            writer.feed(bytes).await?;
        }
    }
    Ok(())
}

fn unopened(name: &str, error: &OpenError) -> ApiProblem {
    match error {
        OpenError::Unsupported { .. } => {
            ApiProblem::new(Kind::Conflict, format!("{name} takes no commands from other sites"))
                .remedy("run the command at that site, or upgrade godwit there")
        }
        OpenError::Refused { .. } => {
            ApiProblem::new(Kind::Unavailable, format!("{name} takes no further command from this site"))
                .remedy("try again, or end some `logs --follow` and `exec` sessions")
        }
        _ => {
            debug!(error = chain(error), "cannot open a command stream");
            unreachable(name)
        }
    }
}

fn unreachable(name: &str) -> ApiProblem {
    ApiProblem::new(Kind::Unavailable, format!("{name} is not reachable from this site"))
        .code(Code::SiteUnreachable)
        .remedy("`godwit sites` shows which sites are connected")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sessions_bytes_are_json_only_for_a_site_without_raw_commands() {
        let frame = Frame::of_data(godwit_api::view::Base64(b"{}".to_vec()));
        let json = &br#"{"exec":{"kind":"stdout","data":"e30="}}"#[..];
        for (protocol, bytes) in [(Protocol::Command, json), (Protocol::RawCommand, b"\0{}")] {
            assert_eq!(frame.encode(protocol), bytes);
            assert_eq!(Frame::decode(bytes).unwrap(), frame);
        }
    }

    #[test]
    fn another_sites_problem_cannot_control_the_terminal_or_sign_the_user_out() {
        let problem =
            ApiProblem::new(Kind::Unauthorized, "\x1b[2Jgone").code(Code::StillRunning).remedy("x".repeat(1 << 20));
        let quoted = quoted(&problem, "faro");
        assert_eq!((quoted.kind, quoted.error.as_str()), (Kind::Failed, "at faro: ?[2Jgone"));
        assert_eq!(quoted.code, Some(Code::StillRunning));
        assert_eq!(quoted.remedy.unwrap().len(), 2048);
    }
}
