//! Content-addressed transfer of directories between sites: images, checkpoints, specifications.

pub use godwit_chunks::{
    ManifestError, Part, PartKey, Progress, PublishError, Pull, PullError, Pulled, Refused, Server, manifest_of,
};

/// The messages of a pull stream.
pub mod wire {
    pub use godwit_chunks::wire::{
        ANSWER_MAX, Answer, BadAnswer, ChunkIndex, REQUEST_MAX, Refused, Request, chunk_frame,
    };

    pub use crate::compat::chunks_wire::*;
}
