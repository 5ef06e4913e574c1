//! The messages of a `command` stream, which carries one command from one site to another.
//!
//! ```text
//! sender                                  addressee
//!   |<- nonce, 32 bytes ------------------|   random, for this stream alone
//!   |-- Signed<Command> ----------------->|   for this mesh, addressee, nonce and container
//!   |<- Frame, ... -----------------------|   the last is an answer, a problem or an end
//!   |-- ExecInput, ... ------------------>|   meanwhile, in an exec session
//! ```
//!
//! The nonce makes a command worthless on any other stream, so the addressee needs neither a clock nor a memory of earlier
//! commands. Closing the stream cancels the command. Operations, frames and inputs are JSON, so that a later release can add
//! variants and fields. On a `raw-command` stream, which sites of 0.4.0 lack, a zero byte precedes bytes of a session's standard
//! input or output instead.

use bytes::Bytes;
use godwit_api::error::ApiProblem;
pub use godwit_api::error::UNKNOWN_COMMAND;
use godwit_api::operation::Local;
pub use godwit_api::operation::{Cursor, Operation};
use godwit_api::view::{Base64, ExecInput, ExecOutput, LogLine};
use godwit_net::Protocol;
use godwit_protocol::actor::Actor;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::operator::{Home, Mandate, TenantName};
use godwit_protocol::{ContainerId, Hash, MeshId, Signable, Signed, SiteId, Verified, decode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::admission::Principal;

/// The maximum size of an encoded operation, in bytes: the largest API body plus a margin.
pub const OPERATION_MAX: usize = godwit_api::body::LARGE_BODY_MAX + 64 * 1024;

/// The maximum size of a message from the sender, in bytes.
pub const REQUEST_MAX: usize = OPERATION_MAX + 1024;

/// The maximum size of a frame, in bytes. The largest frame lists all containers of a draining site.
pub const FRAME_MAX: usize = 4 * 1024 * 1024;

/// A command as its sender signs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The site that is to execute the command.
    pub addressee: SiteId,
    /// The addressee's nonce for this stream.
    pub nonce: Hash,
    /// The container, unless the command is for the site itself.
    pub container: Option<ContainerId>,
    /// The user who gave the command, for the addressee's log. An admin's name follows `(admin) `.
    pub user: Text<128>,
    /// The tenant to which that user is confined.
    pub tenant: Option<TenantName>,
    /// The sender's mandate, if it has an operator.
    pub mandate: Option<Signed<Mandate>>,
    /// An [`Operation`], as JSON. It may be the second of an array, whose first is its actor.
    pub operation: List<u8, OPERATION_MAX>,
}

impl Command {
    /// Decodes the operation and its actor. A site vouches only for its own users.
    pub fn decode(&self, sender: SiteId) -> serde_json::Result<(Option<Actor>, Operation)> {
        if !self.operation.starts_with(b"[") {
            return Ok((None, serde_json::from_slice(&self.operation)?));
        }
        let (actor, operation): (Actor, Operation) = serde_json::from_slice(&self.operation)?;
        Ok((Some(actor).filter(|actor| actor.site == sender), operation))
    }

    /// The command's author, given the site that has signed it.
    pub fn principal(&self, sender: SiteId) -> Principal {
        let claimed = Home { site: sender, mandate: self.mandate.clone(), tenant: self.tenant.clone() };
        Principal::Remote(Box::new(claimed), self.user.clone())
    }
}

impl Signable for Command {
    const DOMAIN: &'static str = "godwit/command";
    type Author = SiteId;
}

/// A message from the addressee to the command's sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Frame {
    /// The command is done.
    Answer {
        /// The addressee's ledger height after the command, so that the sender can wait until its own ledger shows the effect.
        height: u64,
        /// The operation's result.
        value: serde_json::Value,
    },
    /// The command was refused, or has failed.
    Problem(ApiProblem),
    /// The addressee's ledger does not name it as the container's owner.
    Moved,
    /// A log or an exec session follows.
    Started,
    /// The position in a followed log at which the lines begin.
    Position(Cursor),
    /// A line of a log.
    Line(LogLine),
    /// The log stream was interrupted, and the follower must request the rest.
    Again,
    /// The log has ended.
    End,
    /// Output of an exec session.
    Exec(ExecOutput),
    /// The addressee lacks the image of a deployment, and pulls it from the sender.
    ImageWanted,
    /// Progress of the image pull.
    Progress {
        /// Bytes transferred.
        done: u64,
        /// Total bytes.
        total: u64,
    },
    /// A heartbeat, sent while the addressee has no other frame.
    KeepAlive,
    /// The answer to [`Operation::BackUp`], which is never sent to another site.
    #[serde(skip)]
    File(Local<godwit_api::download::Download>),
}

/// The first byte of a message with a session's bytes. No JSON begins with it.
const RAW: u8 = 0;

/// A message that follows the command, in either direction.
pub(super) trait Message: Serialize + DeserializeOwned {
    /// The bytes of the standard input or output, if it has those.
    fn data(&self) -> Option<&Base64>;

    fn of_data(data: Base64) -> Self;

    fn encode(&self, protocol: Protocol) -> Bytes {
        match self.data().filter(|_| protocol == Protocol::RawCommand) {
            Some(data) => [&[RAW], &data.0[..]].concat().into(),
            None => json(self),
        }
    }

    fn decode(bytes: &[u8]) -> serde_json::Result<Self> {
        match bytes {
            [RAW, data @ ..] => Ok(Self::of_data(Base64(data.to_vec()))),
            _ => serde_json::from_slice(bytes),
        }
    }
}

impl Message for ExecInput {
    fn data(&self) -> Option<&Base64> {
        if let Self::Stdin { data } = self { Some(data) } else { None }
    }

    fn of_data(data: Base64) -> Self {
        Self::Stdin { data }
    }
}

impl Message for Frame {
    fn data(&self) -> Option<&Base64> {
        if let Self::Exec(ExecOutput::Stdout { data }) = self { Some(data) } else { None }
    }

    fn of_data(data: Base64) -> Self {
        Self::Exec(ExecOutput::Stdout { data })
    }
}

pub(super) fn json(value: &impl Serialize) -> Bytes {
    // Operations, frames and inputs always serialize.
    serde_json::to_vec(value).unwrap_or_default().into()
}

/// The reason why a command fails verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadCommand {
    /// The command cannot be decoded.
    #[error("the command is malformed")]
    Malformed,
    /// The command is not signed by the connected site for this mesh.
    #[error("the command is not signed by its sender for this mesh")]
    Forged,
    /// The command is addressed to another site.
    #[error("the command is addressed to another site")]
    Addressee,
    /// The command has another stream's nonce.
    #[error("the command is a replay")]
    Replayed,
}

/// Decodes the command that `sender` has sent to `me` on the stream with `nonce`.
///
/// # Errors
/// A [`BadCommand`] that names the failed check.
pub fn verify(
    bytes: &[u8],
    mesh: &MeshId,
    sender: SiteId,
    me: SiteId,
    nonce: Hash,
) -> Result<Verified<Command>, BadCommand> {
    let signed: Signed<Command> = decode(bytes).map_err(|_| BadCommand::Malformed)?;
    let command = signed.verify(mesh).ok().filter(|command| command.author == sender).ok_or(BadCommand::Forged)?;
    if command.body.addressee != me {
        return Err(BadCommand::Addressee);
    }
    if command.body.nonce == nonce { Ok(command) } else { Err(BadCommand::Replayed) }
}
