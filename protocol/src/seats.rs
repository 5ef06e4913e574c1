//! The parameters, the announcement and the change by which a mesh keeps its own validators. Rules 4.

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;
use crate::bounded::List;
use crate::id::SiteId;
use crate::parameters::Definition;
use crate::record::membership::MAX_VALIDATORS;

/// The number of validators that the mesh keeps by itself.
pub const VALIDATORS: Definition = Definition::number(
    "validators",
    0,
    0,
    MAX_VALIDATORS as u64,
    "Validators that the mesh keeps by itself, or 0 to leave them to its admins; a mesh that one site founds begins with 4",
);

/// The silence after which a validator's seat passes on.
pub const SILENCE: Definition = Definition::number(
    "validator_silence_ms",
    3_600_000,
    10_000,
    30 * 86_400_000,
    "Time for which a validator may be silent before another site gets its seat, in milliseconds",
);

/// A change of several validators in one step, which the validators approve without their admins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seating {
    /// The members that become validators.
    pub seated: List<SiteId, MAX_VALIDATORS>,
    /// The validators that become members.
    pub unseated: List<SiteId, MAX_VALIDATORS>,
}

/// The attribute by which a site announces whether it wants a validator's seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidacy(pub Willingness);

// Asserted by any site, about itself.
// Checked by the ledger, when a seat changes: the site commands for an operator, and no seat passes to another operator.
impl Tag for Candidacy {
    const TAG: u16 = 60;
    const CRITICAL: bool = false;
}

/// Whether a site wants a validator's seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Willingness {
    /// It takes a seat.
    Willing,
    /// It keeps a seat that it has, and takes none now.
    Unfit,
    /// Its operator has set `vote = false`.
    Unwilling,
    /// It is leaving the mesh, and gives up even a seat that admins gave it.
    Leaving,
}
