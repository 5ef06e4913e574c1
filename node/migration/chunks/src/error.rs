//! Errors of a pull.

use std::io;
use std::path::PathBuf;

use godwit_net::OpenError;
use godwit_protocol::handoff::manifest::BadManifest;
use godwit_protocol::{Hash, Malformed, SiteId};

use super::stage::StageError;
use super::wire::{BadAnswer, Refused};

/// A failure of a pull. The received chunks stay in `NAME.part` for the next pull, unless the disk is full.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// A chunk failed its hash check: twice from the source, or once from a helper.
    #[error("{from} sent corrupt bytes for chunk {chunk} of {file}")]
    Corrupt {
        /// The site that sent the chunk.
        from: SiteId,
        /// The file's path.
        file: String,
        /// The chunk's index.
        chunk: u32,
    },
    /// The manifest's root hash is not the expected one.
    #[error("{from} offers {got} instead of {expected}")]
    WrongRoot {
        /// The site that sent the manifest.
        from: SiteId,
        /// The root from the `Yield`, or from an earlier session of this pull.
        expected: Hash,
        /// The root of the received manifest.
        got: Hash,
    },
    /// The manifest fails validation.
    #[error("the manifest of {from} is not valid")]
    BadManifest {
        /// The site that sent the manifest.
        from: SiteId,
        /// The rule that the manifest violates.
        #[source]
        source: BadManifest,
    },
    /// The manifest cannot be decoded.
    #[error("{from} sent a malformed manifest")]
    NoManifest {
        /// The site that sent the manifest.
        from: SiteId,
        /// The decoding error.
        #[source]
        source: Malformed,
    },
    /// The serving site refused the request.
    #[error("{from} refused the request")]
    Refused {
        /// The site that refused.
        from: SiteId,
        /// The reason for the refusal.
        #[source]
        source: Refused,
    },
    /// The source does not follow the protocol.
    #[error("{from} violates the pull protocol")]
    Misbehaved {
        /// The site that violated the protocol.
        from: SiteId,
        /// The defect in the answer, if it could not be decoded.
        #[source]
        source: Option<BadAnswer>,
    },
    /// The disk is full.
    #[error("no space left for {path}")]
    DiskFull {
        /// The path that could not be written.
        path: PathBuf,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
    /// The staging directory cannot be written.
    #[error("write the staging directory")]
    Stage(#[source] StageError),
    /// No stream to the source can be opened.
    #[error("reach the source")]
    Open(#[from] OpenError),
    /// The connection broke, and reconnecting failed.
    #[error("the connection to {from} broke")]
    Broken {
        /// The site at the other end of the connection.
        from: SiteId,
        /// The stream's error.
        #[source]
        source: io::Error,
    },
    /// A task of the pull was cancelled or panicked.
    #[error("the pull was interrupted")]
    Interrupted,
}

impl From<StageError> for PullError {
    fn from(error: StageError) -> Self {
        match error {
            StageError::DiskFull { path, source } => Self::DiskFull { path, source },
            other => Self::Stage(other),
        }
    }
}
