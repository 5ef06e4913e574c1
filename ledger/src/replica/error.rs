//! The replica's rejections: of this site's records ([`NotAppended`]) and of a peer's messages ([`Offence`]).

use godwit_protocol::{Forged, Malformed, SiteId, Time};

use super::Full;
use crate::block::{BadCertificate, Height};
use crate::refusal::Refusal;
use crate::rules::BadBlock;
use crate::sync::snapshot::BadOffer;

/// Why a record of this site will not be committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAppended {
    /// The ledger does not allow it.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Too many wait.
    #[error(transparent)]
    Full(#[from] Full),
    /// It has no canonical form.
    #[error("the record has no canonical form")]
    Malformed(#[from] Malformed),
}

impl NotAppended {
    /// Whether no block will hold the record. One that has expired by its site's clock may still be in a block that is being
    /// decided: its author tells when it cannot be any more. If only the last block's time is beyond it, none will.
    #[must_use]
    pub fn is_final(&self, now: Time) -> bool {
        !matches!(self, Self::Refused(Refusal::Expired { expires, .. }) if *expires < now)
    }
}

/// What a correct site does not do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // the fields are what the messages say
pub enum Offence {
    #[error("a vote whose signature does not hold")]
    ForgedVote,
    #[error("a proposal whose signature does not hold")]
    ForgedProposal,
    #[error("a proposal by {0}, who is not the round's proposer")]
    NotTheProposer(SiteId),
    #[error("a vote or proposal by {0}, who is not a validator of the height")]
    NotAValidator(SiteId),
    #[error("a proposal whose block is another than the one it names")]
    OtherBlock,
    #[error("a proposal that passes off another's block as new")]
    OthersBlock,
    #[error("records for a proposed block that are not in it")]
    OtherRecords,
    #[error("a certificate of prevotes that proves nothing: {0}")]
    BadPolka(String),
    #[error("a certificate of a round that proves nothing: {0}")]
    BadRounds(String),
    #[error("a round beyond any that is reached")]
    AbsurdRound,
    #[error("a proposal that breaks the rules")]
    BadBlock(#[source] BadBlock),
    #[error("a proposal of time {got} at {now}, further apart than clocks may be")]
    Clock { got: Time, now: Time },
    #[error("a block of height {height} whose certificate proves nothing")]
    BadCertificate {
        height: Height,
        #[source]
        source: BadCertificate,
    },
    #[error("a certified block of height {height} that breaks the rules")]
    BadCommitted {
        height: Height,
        #[source]
        source: BadBlock,
    },
    #[error("a record whose signature does not hold")]
    ForgedRecord(#[source] Forged),
    #[error("two different votes or proposals for one round of height {0}")]
    Equivocation(Height),
    #[error("other blocks than it was asked for")]
    OtherBlocks,
    #[error("a snapshot that proves nothing")]
    BadOffer(#[source] BadOffer),
    #[error("a snapshot whose content is not the state that its header names")]
    BadSnapshot,
    #[error("a chunk of a snapshot that has another hash")]
    BadChunk,
}

impl Offence {
    /// Its name, for metrics.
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
