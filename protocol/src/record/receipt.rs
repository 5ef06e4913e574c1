//! `Ready` and `Receipt`: the target's records before and after the source freezes the container.

use serde::{Deserialize, Serialize};

use crate::handoff::yield_::Yield;
use crate::id::OfferId;
use crate::signed::Signed;

/// The winner's notice that it has finished preparing, so the source may freeze the container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ready {
    /// The offer.
    pub offer: OfferId,
    /// The current attempt.
    pub attempt: u32,
}

/// The winner's claim to the container, once it has the checkpoint. The commit of this record transfers ownership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The offer.
    pub offer: OfferId,
    /// The current attempt.
    pub attempt: u32,
    /// The source's consent.
    pub yielded: Signed<Yield>,
}
