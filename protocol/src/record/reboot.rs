//! The records by which sites reboot one at a time. Rules 5.
//!
//! ```text
//!  any site: Ask ─► the first site: Take ─► it drains ─► Go ─► it reboots, and is healthy ─► End ─► the next site: Take
//! ```

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::Message;
use super::recovery::Explanation;
use crate::attributes::Attributes;
use crate::bounded::List;
use crate::vote::Height;
use crate::{Hash, Millis, SiteId};

/// The most sites in a round of reboots.
pub const MAX_SITES: usize = 1024;

/// The longest timeout of a stage. It bounds the time for which one site keeps the turn from other operators.
pub const MAX_TIMEOUT: Millis = Millis(3_600_000);

/// A record about reboots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebootRecord {
    /// Its content.
    pub change: RebootChange,
    /// Fields of later releases.
    pub attributes: Attributes,
}

/// The content of a [`RebootRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RebootChange {
    /// Adds sites to the round of the author's operator, or begins one.
    Ask {
        /// The sites, in the order of their turns.
        sites: List<SiteId, MAX_SITES>,
        /// Whether a site is skipped unless its machine asks for a reboot.
        if_needed: bool,
        /// The time that each site has for each stage.
        timeout: Millis,
    },
    /// Cancels the reboots that have not begun, and stops waiting for a site that is overdue.
    Cancel,
    /// A step of the round's current site, from the stage that it has entered at this height.
    Step(Height, RebootStep),
}

/// A step of one site's reboot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RebootStep {
    /// The site says what it waits for.
    Wait(Explanation),
    /// The site takes the mesh's turn, during this boot of its machine.
    Take(Hash),
    /// The site is drained and reboots now. The text names what did not move live.
    Go(Option<Explanation>),
    /// The site is healthy after its reboot, or needs none.
    End,
    /// The site does not reboot, for this reason. The round stops.
    Fail(Explanation),
}

impl RebootChange {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Ask { .. } => "ask-reboot",
            Self::Cancel => "cancel-reboot",
            Self::Step(..) => "reboot",
        }
    }
}

impl From<RebootChange> for Message {
    fn from(change: RebootChange) -> Self {
        Self::Reboot(Box::new(RebootRecord { change, attributes: Attributes::default() }))
    }
}
