//! The messages and sizes of a mesh whose sites keep bounded neighbourhoods.
//!
//! In a small mesh all pairs connect, and gossip carries every capacity to everybody. In a large one a site sends its capacity and
//! announcement only to its neighbours, as [`News`]. All others get a [`Summary`] of it, at a rate that hardly grows with the mesh.

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;
use crate::bounded::{List, Text};
use crate::capacity::Capacity;
use crate::id::{Hash, SiteId};
use crate::parameters::{Definition, Parameters};
use crate::policy::facts::SitePrefix;
use crate::signed::Signed;
use crate::units::Millis;
use crate::version::{Announcement, SCALE_RULES};

/// The mesh parameter that bounds neighbourhoods.
pub const NEIGHBOURS: Definition = Definition::number(
    "neighbours",
    16,
    2,
    1_024,
    "Other members up to which all pairs of sites connect; in a larger mesh a site keeps about this many connections",
);

/// The shortest interval between regular summaries. Validators always have it, because their heights and absence matter to all.
pub const SUMMARY_PERIOD_MIN: Millis = Millis(10_000);

/// The longest interval between a site's summaries.
pub const SUMMARY_PERIOD_MAX: Millis = Millis(120_000);

/// The most sites that one summary reports as silent.
pub const MAX_SILENT: usize = 8;

/// The value of [`NEIGHBOURS`], if a mesh has outgrown it.
#[must_use]
pub fn bound(rules: u16, parameters: &Parameters, members: usize) -> Option<usize> {
    let neighbours = usize::try_from(parameters.number(&NEIGHBOURS)).ok()?;
    (rules >= SCALE_RULES && members > neighbours + 1).then_some(neighbours)
}

/// The interval between a member's regular summaries: the whole mesh makes two a second, within the limits.
#[must_use]
pub fn summary_period(members: usize) -> Millis {
    Millis(members as u64 * 500).clamp(SUMMARY_PERIOD_MIN, SUMMARY_PERIOD_MAX)
}

/// A pseudo-random number for a pair, which every site computes alike. It spreads choices, and keeps no secret.
#[must_use]
pub fn draw(salt: u64, site: &SiteId) -> u64 {
    // The finaliser of SplitMix64.
    let mix = |bits: u64| {
        let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    };
    mix(mix(salt.wrapping_add(0x9e37_79b9_7f4a_7c15)) ^ salt_of(&site.0))
}

/// An id as the salt of a [`draw`].
#[must_use]
pub fn salt_of(id: &[u8]) -> u64 {
    id.iter().take(16).fold(0, |salt: u64, byte| salt.rotate_left(7) ^ u64::from(*byte))
}

/// The attribute that makes an announcement a site's summary for the whole mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Its capacity, without CPU features.
    pub capacity: Capacity,
    /// The longest time until its next summary.
    pub period: Millis,
    /// The neighbours that have fallen silent since its last summary.
    pub silent: List<SitePrefix, MAX_SILENT>,
    /// The hash of the report of its containers' states that travels with the announcement, which its host fills in.
    pub report: Hash,
}

// Asserted by any site, about itself and its silent neighbours.
// Checked by the reader: a site counts as silent only if two accuse it, and a refuted accuser is ignored for a while.
impl Tag for Summary {
    const TAG: u16 = 57;
    const CRITICAL: bool = false;
}

/// The multiaddresses at which a site listens now. Its announcements and summaries have them if the ledger lacks any.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PresentAddresses(pub List<Text<80>, 6>);

// Asserted by any site, about itself.
// Checked by the dialling site, whose handshake must prove the site's key. A lie makes others dial a wrong address.
impl Tag for PresentAddresses {
    const TAG: u16 = 63;
    const CRITICAL: bool = false;
}

/// A site's message to a neighbour.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct News {
    /// The sender's capacity, if that is new.
    pub capacity: Option<Signed<Capacity>>,
    /// The sender's announcement, if that is new.
    pub announcement: Option<Signed<Announcement>>,
    /// Whether the sender has chosen the receiver as a neighbour, and wants its news in return.
    pub wants_news: bool,
}
