//! The errors of a store.

use std::path::PathBuf;

use godwit_protocol::{Malformed, MeshId};

use super::NEWEST_SCHEMA;
use crate::block::Height;
use crate::rules::BadBlock;
use crate::state::BadSnapshot;

/// An error of the block store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has it open.
    #[error("the ledger in {path} is in use by another process")]
    Locked {
        /// The store's directory.
        path: PathBuf,
        /// What the database said.
        #[source]
        source: rocksdb::Error,
    },
    /// The database says no.
    #[error("{what} the ledger in {path}")]
    Database {
        /// What was tried.
        what: &'static str,
        /// The store's directory.
        path: PathBuf,
        /// What it said.
        #[source]
        source: rocksdb::Error,
    },
    /// It is the ledger of another mesh.
    #[error("{path} holds the ledger of mesh {found}, not of {want}")]
    OtherMesh {
        /// The store's directory.
        path: PathBuf,
        /// This genesis'.
        want: MeshId,
        /// The ledger's.
        found: MeshId,
    },
    /// Its content is not what was written.
    #[error(
        "the ledger in {path} is damaged ({what}), so this site must not vote; `godwit rebuild` moves it aside and lets \
         this site fetch it again"
    )]
    Damaged {
        /// The store's directory.
        path: PathBuf,
        /// Which part.
        what: String,
        /// What is wrong with it.
        #[source]
        source: Option<Box<Damage>>,
    },
    /// A copy lacks blocks that it has had, so any answer from it could leave out what happened last.
    #[error("the ledger in {path} has lost blocks: {why}")]
    Incomplete {
        /// The store's directory.
        path: PathBuf,
        /// The evidence.
        why: String,
    },
    /// Nothing is wrong with it, but this version of the program cannot go on from it.
    #[error("the ledger in {path} was written by a newer godwit: upgrade godwit")]
    OtherVersion {
        /// The store's directory.
        path: PathBuf,
        /// Which version.
        #[source]
        source: Box<Damage>,
    },
    /// The caller's blocks are not in order: a fault of the program.
    #[error("block {got} does not follow block {last}")]
    Order {
        /// What is stored.
        last: Height,
        /// What was to be.
        got: Height,
    },
    /// The store's schema is newer than this release.
    #[error("the ledger in {path} has schema {schema}, and this godwit opens up to {NEWEST_SCHEMA}: upgrade godwit")]
    TooNew {
        /// The store's directory.
        path: PathBuf,
        /// Its schema.
        schema: u16,
    },
}

impl StoreError {
    /// Whether what was stored is lost for good: no restart mends it.
    #[must_use]
    pub fn is_loss(&self) -> bool {
        match self {
            Self::Damaged { .. } | Self::Incomplete { .. } => true,
            // RocksDB reports a missing manifest as an error of the system.
            Self::Database { source, .. } => {
                source.kind() == rocksdb::ErrorKind::Corruption
                    || ["No such file", "MANIFEST-"].iter().all(|words| source.as_ref().contains(words))
            }
            Self::Locked { .. }
            | Self::OtherMesh { .. }
            | Self::OtherVersion { .. }
            | Self::Order { .. }
            | Self::TooNew { .. } => false,
        }
    }

    /// Whether the stored bytes have passed their checksums, and this program's rules refuse them. A faulty release does that at
    /// every site.
    #[must_use]
    pub fn is_failed_replay(&self) -> bool {
        matches!(self, Self::Damaged { source, .. }
            if matches!(source.as_deref(), Some(Damage::Block(_) | Damage::Snapshot(_) | Damage::OtherState)))
    }
}

/// The kind of corruption found in a store.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    /// Not a value of its type.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// Not a state.
    #[error(transparent)]
    Snapshot(#[from] BadSnapshot),
    /// Not a block of this chain.
    #[error(transparent)]
    Block(#[from] BadBlock),
    /// The replay of sound blocks ends in another state than the recorded one.
    #[error("the replayed tip differs from the stored one")]
    OtherState,
}

impl Damage {
    /// Whether it is none: another version of the program wrote it so.
    pub(super) const fn is_another_version(&self) -> bool {
        matches!(
            self,
            Self::Malformed(Malformed::Version(_))
                | Self::Snapshot(BadSnapshot::Chunk { source: Malformed::Version(_), .. })
                | Self::Snapshot(BadSnapshot::Rules(_))
                | Self::Block(BadBlock::Rules(_))
        )
    }
}
