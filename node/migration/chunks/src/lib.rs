//! Content-addressed transfer of directories between sites: images, checkpoints, specifications.
//!
//! ```text
//! target (pull)                            source (server)
//!   |-- Open(offer, part) --------------->|   only the site that the part is published for
//!   |<- manifest -------------------------|   validated, and checked against the root in the Yield
//!   |-- Chunk(file, index), 32 at once -->|
//!   |<- bytes, in order ------------------|   each verified by BLAKE3 before it is written
//!
//! target (pull)                            source (server)
//!   |-- Coming(offer, part) ------------->|   a checkpoint, requested before the freeze
//!   |<- manifest, all chunks -------------|   as soon as it is published: no round trip in the downtime
//!
//! target                                   any other member, for the layers of an image
//!   |-- Layers(all of the image's) ------>|
//!   |<- manifest of those that it has ----|   used where it matches the source's
//!   |-- Chunk(file, index), 8 at once --->|   as above
//! ```
//!
//! A pull writes into `NAME.part`, which is renamed once it is complete and synced, so a directory with its final name
//! is complete. After a broken connection or a restart, only the missing chunks are transferred.
//!
//! Invariant: the chunks in flight bound memory on both sides: 8 MiB per pull, 2 MiB per helper, 2 MiB per served
//! stream.
//!
//! Non-goals: empty directories, links, owners and permissions are not transferred; a caller that needs them packs them
//! into a file.

mod dir;
mod error;
mod manifest;
mod pending;
mod pull;
mod server;
mod session;
mod stage;
#[cfg(test)]
mod tests;
mod transfer;
pub mod wire;

use godwit_protocol::OfferId;
use serde::{Deserialize, Serialize};

pub use self::error::PullError;
pub use self::manifest::{ManifestError, manifest_of};
pub use self::pull::{Pull, Pulled};
pub use self::server::{PublishError, Server};
pub use self::transfer::Progress;
pub use self::wire::Refused;

/// A part of a handoff that is transferred as one directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// The container's specification.
    Spec,
    /// The container's image.
    Image,
    /// The container's checkpoint.
    Checkpoint,
}

/// Names one part of one handoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartKey {
    /// The offer that identifies the handoff.
    pub offer: OfferId,
    /// The part of that handoff.
    pub part: Part,
}
