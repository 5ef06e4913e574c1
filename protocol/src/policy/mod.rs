//! Placement: when a site offers a container, which sites can take it, and how their bids are ranked.
//!
//! A mesh follows one [`Policy`], a mesh parameter. Each policy implements [`Placement`] in a file of its own. The other
//! files hold the rules that apply under every policy, and the attributes that carry a score's inputs.

pub mod balance;
pub mod classic;
pub mod deadline;
pub mod eco;
pub mod reliable;
pub mod weighted;

pub mod cloud;
pub mod cpu_features;
pub mod facts;
pub mod fits;
pub mod mdp;
pub mod mobility;
pub mod overload;
pub mod placement;
pub mod reservation;
pub mod room;
pub mod score;
pub mod spread;
pub mod track_record;
pub mod trajectory;
pub mod warm;

pub use fits::fits;
pub use placement::{Departure, Placement, Policy, Strategy};

use serde::{Deserialize, Serialize};

use crate::units::{Dbm, Millis, PerMille};

/// The operator's policy thresholds, which apply to this site only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Processor use above which containers leave, and which a container that comes must not lead to.
    pub cpu: PerMille,
    /// The same for memory.
    pub memory: PerMille,
    /// How far below its limit use must fall for the site to count as relieved.
    pub hysteresis: PerMille,
    /// How long a limit must be passed before containers leave.
    pub patience: Millis,
    /// How long a container stays at least, so that containers do not bounce between full sites.
    pub dwell: Millis,
    /// How long after a fruitless offer a container is not offered again; longer after several in a row.
    pub retry: Millis,
    /// The signal below which a client's container may leave.
    pub signal: Dbm,
    /// By how much another site's signal must be better.
    pub margin: Dbm,
}

impl Default for Limits {
    /// 50 % as in the thesis; -95 dBm and 6 dB as cellular networks commonly set their handover event A3.
    fn default() -> Self {
        Self {
            cpu: PerMille(500),
            memory: PerMille(500),
            hysteresis: PerMille(50),
            patience: Millis(3_000),
            dwell: Millis(30_000),
            retry: Millis(30_000),
            signal: Dbm(-95),
            margin: Dbm(6),
        }
    }
}
