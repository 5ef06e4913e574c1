//! The replica's rejections: of this site's records ([`NotAppended`]) and of a peer's messages ([`Offence`]).

use godwit_protocol::{Forged, Malformed, SiteId, Time};

use super::Full;
use crate::block::{BadCertificate, Height};
use crate::refusal::Refusal;
use crate::rules::BadBlock;
use crate::sync::snapshot::BadOffer;

/// The reason why a record of this site will not be committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAppended {
    /// The record fails a precondition of the ledger.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The mempool has no room for the record.
    #[error(transparent)]
    Full(#[from] Full),
    /// The record has no canonical encoding.
    #[error("cannot encode the record")]
    Malformed(#[from] Malformed),
}

impl NotAppended {
    /// Whether the record can never be committed. A record that has expired by this site's clock may still be in a block that is
    /// being decided; the site's `Author` reports when that is impossible. An expiry by the last block's time alone is final.
    #[must_use]
    pub fn is_final(&self, now: Time) -> bool {
        !matches!(self, Self::Refused(Refusal::Expired { expires, .. }) if *expires < now)
    }
}

/// A protocol violation by a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Offence {
    #[error("a vote with an invalid signature")]
    ForgedVote,
    #[error("a proposal with an invalid signature")]
    ForgedProposal,
    #[error("a proposal by {0}, who is not the round's proposer")]
    NotTheProposer(SiteId),
    #[error("a vote or proposal by {0}, who is not a validator of the height")]
    NotAValidator(SiteId),
    #[error("a proposal whose block does not match its hash")]
    OtherBlock,
    #[error("a proposal that presents another proposer's block as new")]
    OthersBlock,
    #[error("records that are not in the proposed block")]
    OtherRecords,
    #[error("an invalid polka certificate: {0}")]
    BadPolka(String),
    #[error("an invalid round certificate: {0}")]
    BadRounds(String),
    #[error("an implausibly high round number")]
    AbsurdRound,
    #[error("a proposal with an invalid block")]
    BadBlock(#[source] BadBlock),
    #[error("a proposal with time {got}, received at {now}: the difference exceeds the clock bound")]
    Clock { got: Time, now: Time },
    #[error("a block of height {height} with an invalid certificate")]
    BadCertificate {
        height: Height,
        #[source]
        source: BadCertificate,
    },
    #[error("a certified but invalid block of height {height}")]
    BadCommitted {
        height: Height,
        #[source]
        source: BadBlock,
    },
    #[error("a record with an invalid signature")]
    ForgedRecord(#[source] Forged),
    #[error("two different votes or proposals for one round of height {0}")]
    Equivocation(Height),
    #[error("blocks that were not requested")]
    OtherBlocks,
    #[error("an invalid snapshot offer")]
    BadOffer(#[source] BadOffer),
    #[error("a snapshot that does not match the state root in its header")]
    BadSnapshot,
    #[error("a snapshot chunk with the wrong hash")]
    BadChunk,
}

impl Offence {
    /// The offence's name, for metrics.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::ForgedVote => "forged-vote",
            Self::ForgedProposal => "forged-proposal",
            Self::NotTheProposer(_) => "not-the-proposer",
            Self::NotAValidator(_) => "not-a-validator",
            Self::OtherBlock => "other-block",
            Self::OthersBlock => "others-block",
            Self::OtherRecords => "other-records",
            Self::BadPolka(_) => "bad-polka",
            Self::BadRounds(_) => "bad-rounds",
            Self::AbsurdRound => "absurd-round",
            Self::BadBlock(_) => "bad-block",
            Self::Clock { .. } => "clock",
            Self::BadCertificate { .. } => "bad-certificate",
            Self::BadCommitted { .. } => "bad-committed",
            Self::ForgedRecord(_) => "forged-record",
            Self::Equivocation(_) => "equivocation",
            Self::OtherBlocks => "other-blocks",
            Self::BadOffer(_) => "bad-offer",
            Self::BadSnapshot => "bad-snapshot",
            Self::BadChunk => "bad-chunk",
        }
    }
}
