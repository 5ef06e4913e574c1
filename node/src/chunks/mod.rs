//! Content-addressed transfer of folders between sites: images, checkpoints, specifications.
//!
//! ```text
//! target (pull)                            source (server)
//!   |-- Open(offer, part) --------------->|   only the site that the part is published for
//!   |<- manifest -------------------------|   checked, and against the root that a Yield names
//!   |-- Chunk(file, index), 32 at once -->|
//!   |<- bytes, in order ------------------|   each verified by BLAKE3 before it is written
//!
//! target (pull)                            source (server)
//!   |-- Coming(offer, part) ------------->|   a checkpoint, before the container stands
//!   |<- manifest, all chunks -------------|   as soon as it is there: no round trip lies in the standstill
//!
//! target                                   any other member, for the layers of an image
//!   |-- Layers(all of the image's) ------>|
//!   |<- manifest of those that it has ----|   counts where it says what the source's says
//!   |-- Chunk(file, index), 8 at once --->|   as above
//! ```
//!
//! A pull writes into a folder of its own, `NAME.part`, which takes its final name once everything is there and synced:
//! a folder with its final name is complete. After a broken connection or a restart only what is missing travels.
//!
//! Invariant: memory is bounded on both sides by the chunks in flight: 8 MiB a pull and 2 MiB a helper, 2 MiB a served stream.
//! Non-goals: empty folders, links, owners and permissions do not travel; who needs them packs them into a file.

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

/// What of a handoff travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// How the container is to be created.
    Spec,
    /// Its image.
    Image,
    /// Its state.
    Checkpoint,
}

/// Names one part of one handoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartKey {
    /// The handoff.
    pub offer: OfferId,
    /// The part.
    pub part: Part,
}
