//! A vehicle's signed messages about its attachment and position, and the coverage that a site announces for vehicles.
//!
//! These messages travel from site to site directly, never through the ledger.

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;
use crate::bounded::{List, Text};
use crate::id::{ClientId, SiteId};
use crate::signed::Signable;
use crate::units::Time;

/// A WGS 84 position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Latitude in units of 10^-7 degrees, about 1 cm.
    pub lat_e7: i32,
    /// Longitude in units of 10^-7 degrees.
    pub lon_e7: i32,
}

/// A client's statement that its packets pass through a site from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// Rises with each attachment of the client, across its restarts too.
    pub sequence: u64,
    /// The time by the client's clock.
    pub at: Time,
    /// The serving site.
    pub site: SiteId,
}

impl Signable for Attachment {
    const DOMAIN: &'static str = "godwit/attachment";
    type Author = ClientId;
}

/// A client's measurement of its own position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fix {
    /// Rises with each fix of the client, across its restarts too.
    pub sequence: u64,
    /// The time of the measurement by the client's clock.
    pub at: Time,
    /// The client's position.
    pub position: Position,
}

impl Signable for Fix {
    const DOMAIN: &'static str = "godwit/fix";
    type Author = ClientId;
}

/// The attribute by which a site announces where and how it serves vehicles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The position of its antenna.
    pub position: Option<Position>,
    /// Its cell ids and BSSIDs, in lower case.
    pub cells: List<Text<32>, 16>,
    /// The UDP socket addresses at which vehicles connect to it.
    pub access: List<Text<64>, 4>,
}

// Asserted by any site, about itself.
// Checked by nobody: a site can claim another's position or cell id, and so attract vehicles and their containers.
impl Tag for Coverage {
    const TAG: u16 = 5;
    const CRITICAL: bool = false;
}
