//! Errors of a pull.

use std::io;
use std::path::PathBuf;

use godwit_net::OpenError;
use godwit_protocol::handoff::manifest::BadManifest;
use godwit_protocol::{Hash, Malformed, SiteId};

use super::stage::StageError;
use super::wire::{BadAnswer, Refused};

/// Why a pull failed. What arrived stays in `NAME.part` for the next one, unless the disk is full.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// The source sent other bytes than the hash names, twice; or a helper did once.
    #[error("{from} sent corrupt bytes for chunk {chunk} of {file}")]
    Corrupt {
        /// The source.
        from: SiteId,
        /// The file's path.
        file: String,
        /// The chunk's index.
        chunk: u32,
    },
    /// The manifest is not the one that was agreed on.
    #[error("{from} offers {got} instead of {expected}")]
    WrongRoot {
        /// The source.
        from: SiteId,
        /// As a `Yield` names it, or as an earlier session of this pull saw it.
        expected: Hash,
        /// What was offered.
        got: Hash,
    },
    /// The manifest cannot be laid out.
    #[error("the manifest of {from} is not valid")]
    BadManifest {
        /// The source.
        from: SiteId,
        /// Why.
        #[source]
        source: BadManifest,
    },
    /// The manifest is none.
    #[error("{from} sent a malformed manifest")]
    NoManifest {
        /// The source.
        from: SiteId,
        /// Why.
        #[source]
        source: Malformed,
    },
    /// The source refuses.
    #[error("{from} refused the request")]
    Refused {
        /// The source.
        from: SiteId,
        /// Why.
        #[source]
        source: Refused,
    },
    /// The source does not follow the protocol.
    #[error("{from} violates the pull protocol")]
    Misbehaved {
        /// The source.
        from: SiteId,
        /// How.
        #[source]
        source: Option<BadAnswer>,
    },
    /// The disk is full.
    #[error("no space left for {path}")]
    DiskFull {
        /// What was to be written.
        path: PathBuf,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
    /// The directory cannot be filled.
    #[error("write the staging directory")]
    Stage(#[source] StageError),
    /// No stream to the source.
    #[error("reach the source")]
    Open(#[from] OpenError),
    /// The connection broke and did not come back.
    #[error("the connection to {from} broke")]
    Broken {
        /// The source.
        from: SiteId,
        /// How.
        #[source]
        source: io::Error,
    },
    /// The task was ended.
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
