//! `Yield`: the source's signed release of a container. It is sent to the target, and reaches the ledger only inside a
//! `Receipt`.

use serde::{Deserialize, Serialize};

use crate::id::{Hash, OfferId, SiteId};
use crate::signed::Signable;
use crate::units::{Epoch, Millis};

/// The source's permission for the target to take over the frozen container in this attempt. It names the checkpoint by
/// the root of its manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Yield {
    /// The offer.
    pub offer: OfferId,
    /// The attempt. A `Yield` of an earlier attempt is void.
    pub attempt: u32,
    /// The site that may take over the container.
    pub target: SiteId,
    /// The container's epoch before the handoff.
    pub epoch: Epoch,
    /// The time from the freeze until memory was captured, as measured by the source.
    pub freeze_ms: Millis,
    /// The time from the capture of memory until all files of the manifest were collected, as measured by the source.
    pub collect_ms: Millis,
    /// The root hash of the manifest, whose files must all arrive before the container may run.
    pub root: Hash,
}

impl Signable for Yield {
    const DOMAIN: &'static str = "godwit/yield";
    type Author = SiteId;
}
