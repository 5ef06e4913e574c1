//! The messages that a member can append to the ledger, one file for each kind or pair.

pub mod abort;
pub mod bid;
pub mod done;
pub mod evidence;
pub mod membership;
pub mod offer;
pub mod receipt;
pub mod register;

use serde::{Deserialize, Serialize};

use crate::id::OfferId;
use abort::{Abort, Reclaim};
use bid::{Bid, Decline};
use done::Done;
use evidence::Evidence;
use membership::Membership;
use offer::Offer;
use receipt::{Ready, Receipt};
use register::{Register, Retire};

/// The payload of a ledger record. The variants are in pipeline order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs)] // each is documented at its type
pub enum Message {
    Register(Register),
    Retire(Retire),
    Offer(Offer),
    Bid(Bid),
    Decline(Decline),
    Ready(Ready),
    Receipt(Receipt),
    Abort(Abort),
    Done(Done),
    Reclaim(Reclaim),
    Membership(Membership),
    Evidence(Evidence),
}

impl Message {
    /// Its name, for people and metrics.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Register(_) => "register",
            Self::Retire(_) => "retire",
            Self::Offer(_) => "offer",
            Self::Bid(_) => "bid",
            Self::Decline(_) => "decline",
            Self::Ready(_) => "ready",
            Self::Receipt(_) => "receipt",
            Self::Abort(_) => "abort",
            Self::Done(_) => "done",
            Self::Reclaim(_) => "reclaim",
            Self::Membership(_) => "membership",
            Self::Evidence(_) => "evidence",
        }
    }

    /// The offer it is about, unless it is about none or makes one.
    #[must_use]
    pub fn offer(&self) -> Option<OfferId> {
        match self {
            Self::Bid(bid) => Some(bid.offer),
            Self::Decline(decline) => Some(decline.offer),
            Self::Ready(ready) => Some(ready.offer),
            Self::Receipt(receipt) => Some(receipt.offer),
            Self::Abort(abort) => Some(abort.offer),
            Self::Done(done) => Some(done.offer),
            Self::Reclaim(reclaim) => Some(reclaim.offer),
            Self::Register(_) | Self::Retire(_) | Self::Offer(_) | Self::Membership(_) | Self::Evidence(_) => None,
        }
    }
}
