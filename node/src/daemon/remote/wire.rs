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
//! variants and fields.

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::operator::{Mandate, TenantName};
use godwit_protocol::{ContainerId, Hash, MeshId, Signable, Signed, SiteId, Verified, decode};
use serde::{Deserialize, Serialize};

use crate::api::error::ApiProblem;
pub use crate::api::operation::{Cursor, Intent, Operation, Scope, Serve, VolumeScope};
use crate::api::view::{ExecOutput, LogLine};

/// The most bytes of an operation: an API body, with room.
pub const OPERATION_MAX: usize = crate::api::body::LARGE_BODY_MAX + 64 * 1024;

/// The most bytes of a message from the sender.
pub const REQUEST_MAX: usize = OPERATION_MAX + 1024;

/// The most bytes of a frame. The largest lists all containers of a draining site.
pub const FRAME_MAX: usize = 4 * 1024 * 1024;

/// A command as its sender signs it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The site that is to carry it out.
    pub addressee: SiteId,
    /// The addressee's nonce for this stream.
    pub nonce: Hash,
    /// The container, unless the command is for the site itself.
    pub container: Option<ContainerId>,
    /// The user who gave it, for the addressee's log.
    pub user: Text<128>,
    /// The tenant to which that user is confined.
    pub tenant: Option<TenantName>,
    /// The sender's mandate, if it has an operator.
    pub mandate: Option<Signed<Mandate>>,
    /// An [`Operation`], as JSON.
    pub operation: List<u8, OPERATION_MAX>,
}

impl Signable for Command {
    const DOMAIN: &'static str = "godwit/command";
    type Author = SiteId;
}

/// A message of the addressee.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Frame {
    /// The command is done.
    Answer {
        /// The addressee's height by then, so that the sender can wait until its own ledger shows the effect.
        height: u64,
        /// The result.
        value: serde_json::Value,
    },
    /// The command was refused, or has failed.
    Problem(ApiProblem),
    /// The container is not at this site, by its ledger.
    Moved,
    /// A log or an exec session follows.
    Started,
    /// The position in a followed log at which the lines begin.
    Position(Cursor),
    /// A line of a log.
    Line(LogLine),
    /// The log goes on, and must be requested again.
    Again,
    /// The log has ended.
    End,
    /// Output of an exec session.
    Exec(ExecOutput),
    /// The addressee lacks the image of a deployment, and pulls it from the sender.
    ImageWanted,
    /// Progress of that pull.
    Progress {
        /// Bytes transferred.
        done: u64,
        /// Total bytes.
        total: u64,
    },
    /// The addressee is still there.
    KeepAlive,
}

/// Why a command is not its sender's for this stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadCommand {
    /// It cannot be decoded.
    #[error("the command is malformed")]
    Malformed,
    /// Its signature is not the connected site's in this mesh.
    #[error("the command is not signed by its sender for this mesh")]
    Forged,
    /// It is for another site.
    #[error("the command is addressed to another site")]
    Addressee,
    /// It was signed for another stream.
    #[error("the command is a replay")]
    Replayed,
}

/// Decodes the command that `sender` has sent to `me` on the stream with `nonce`.
///
/// # Errors
/// [`BadCommand`] says what does not hold.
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
