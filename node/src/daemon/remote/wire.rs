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
use godwit_protocol::{
    ClientId, ContainerId, Hash, ImageId, MeshId, Millis, Signable, Signed, SiteId, Verified, decode,
};
use serde::{Deserialize, Serialize};

pub use super::cursor::Cursor;
use crate::api::error::ApiProblem;
use crate::api::view::{Deploy, Exec, ExecOutput, LogLine, OnSiteLoss};
pub use crate::daemon::services::{Intent, Serve};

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

/// What a command asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// Start the container.
    Start,
    /// Stop the container.
    Stop,
    /// Remove the container.
    Remove {
        /// Even if it runs.
        force: bool,
    },
    /// Offer the container. The answer is the offer's id.
    Migrate {
        /// The preferred target.
        prefer: Option<SiteId>,
    },
    /// Change the container's clients.
    Bind {
        /// Clients to bind.
        add: List<ClientId, 16>,
        /// Clients to unbind.
        remove: List<ClientId, 16>,
    },
    /// Measure the container.
    Stats,
    /// Send the container's log as it is.
    Logs {
        /// Only so many of the last lines.
        tail: Option<u32>,
    },
    /// Send the container's log until the container exits or moves.
    Follow {
        /// Begin with so many of the last lines, unless `after` is given.
        tail: Option<u32>,
        /// How far the follower has read, and at which site.
        after: Option<(SiteId, Cursor)>,
    },
    /// Run a command in the container.
    Exec(Box<Exec>),
    /// Deploy a container. The answer is its id.
    Deploy {
        /// The request.
        deploy: Box<Deploy>,
        /// The sender's image of that name, if it has one, and the sender's architecture.
        image: Option<(ImageId, Text<32>)>,
    },
    /// Drain the site. The answer lists the containers that are left.
    Drain {
        /// Begin or end.
        on: bool,
    },
    /// Send a container's use in the last hour.
    Usage(ContainerId),
    /// Find or pull an image. The answer is its id.
    Resolve(Text<255>),
    /// Serve a request for a service.
    Serve(Serve),
    /// Say whether the container can move now.
    Check {
        /// Also list its kernel state.
        inventory: bool,
    },
    /// Send the container's specification.
    Inspect,
    /// List the names of the volumes that removed containers have left.
    Volumes(VolumeScope),
    /// Delete one of those.
    RemoveVolume(VolumeScope, String),
    /// Change the container's protection. An absent field stays as it is.
    Protect {
        /// What is to happen when its site is lost.
        on_site_loss: Option<OnSiteLoss>,
        /// The time between two checkpoints.
        every: Option<Millis>,
    },
}

/// The volumes of one tenant of the sender's realm.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeScope {
    /// The tenant.
    pub tenant: Option<TenantName>,
    /// The scope of its names, which the addressee checks against the sender's mandate.
    pub scope: Hash,
}

/// The sites that may ask for an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The container's home, the home's operator, and the addressee's operators.
    Container,
    /// The addressee's operators.
    Site,
    /// Every member.
    Member,
}

impl Operation {
    /// Its name for the log, and who may ask for it.
    #[must_use]
    pub const fn scope(&self) -> (&'static str, Scope) {
        match self {
            Self::Start => ("start", Scope::Container),
            Self::Stop => ("stop", Scope::Container),
            Self::Remove { .. } => ("rm", Scope::Container),
            Self::Migrate { .. } => ("migrate", Scope::Container),
            Self::Bind { .. } | Self::Protect { .. } => ("update", Scope::Container),
            Self::Stats => ("stats", Scope::Container),
            Self::Logs { .. } | Self::Follow { .. } => ("logs", Scope::Container),
            Self::Exec(_) => ("exec", Scope::Container),
            Self::Deploy { .. } => ("deploy", Scope::Site),
            Self::Drain { .. } => ("drain", Scope::Site),
            Self::Usage(_) => ("usage", Scope::Member),
            Self::Resolve(_) => ("pull", Scope::Site),
            Self::Serve(_) => ("serve", Scope::Member),
            Self::Check { .. } => ("check", Scope::Container),
            Self::Inspect => ("inspect", Scope::Container),
            Self::Volumes(_) => ("volume list", Scope::Member),
            Self::RemoveVolume(..) => ("volume rm", Scope::Member),
        }
    }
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
