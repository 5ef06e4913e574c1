//! A container's protection against the loss of its site, and its last takeover.

use godwit_protocol::protection::{Content, INTERVALS, Protection, Recovery};
use godwit_protocol::{Millis, RecordId, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::{ApiProblem, Kind};

/// What happens to a container when its site is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum OnSiteLoss {
    /// It waits for its site to return
    #[default]
    Wait,
    /// A standby site starts it from its image, with its files and every acknowledged write
    Restart,
    /// The same, but it resumes with its memory if it has synced nothing since its last checkpoint
    Resume,
    /// A standby site resumes it from its last checkpoint. No reply waits, and later writes are lost
    Rewind,
}

impl OnSiteLoss {
    /// The setting of a container with this protection.
    #[must_use]
    pub fn of(protection: Option<Protection>) -> Self {
        protection.map_or(Self::Wait, |its| match its.recovery {
            Recovery::Restart => Self::Restart,
            Recovery::Resume => Self::Resume,
            Recovery::Rewind => Self::Rewind,
        })
    }

    /// Whether it is the default.
    #[must_use]
    pub fn is_wait(&self) -> bool {
        *self == Self::Wait
    }

    /// The protection with this setting and interval.
    ///
    /// # Errors
    /// If there is an interval, and nothing is copied.
    pub fn protection(self, every: Option<Millis>) -> Result<Option<Protection>, ApiProblem> {
        let recovery = match self {
            Self::Wait if every.is_none() => return Ok(None),
            Self::Wait => {
                return Err(ApiProblem::new(Kind::Invalid, "a container that waits for its site has no checkpoints")
                    .remedy("add `--on-site-loss resume` or `--on-site-loss restart`"));
            }
            Self::Restart => Recovery::Restart,
            Self::Resume => Recovery::Resume,
            Self::Rewind => Recovery::Rewind,
        };
        Ok(Some(Protection { recovery, every: every.unwrap_or(INTERVALS[1]) }))
    }
}

/// The state of a container's protection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProtectionView {
    /// `restart`, `resume` or `rewind`.
    pub on_site_loss: OnSiteLoss,
    /// The time between two checkpoints.
    #[schema(value_type = u64)]
    pub checkpoint_every_ms: Millis,
    /// Whether a standby could take the container over now.
    pub protected: bool,
    /// Id of the standby site; null until one has won the auction.
    #[schema(value_type = Option<String>)]
    pub standby: Option<SiteId>,
    /// The standby's name.
    pub standby_name: Option<String>,
    /// What the standby's copy holds: `memory`, `files`, or `stopped` for a container that does not run.
    #[schema(value_type = Option<String>)]
    pub copy: Option<Content>,
    /// Id of the site that has that copy: the standby, or the former one until the standby has its first.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub copy_site: Option<SiteId>,
    /// That site's name.
    pub copy_site_name: Option<String>,
    /// The age of that copy.
    #[schema(value_type = Option<u64>)]
    pub copy_age_ms: Option<Millis>,
    /// Whether that copy has every write that the container has synced and acknowledged; null with `rewind`.
    #[serde(default)]
    pub in_step: Option<bool>,
    /// The mean wait of its latest commits for the standby, in microseconds. Only its own site knows that.
    #[serde(default)]
    pub commit_wait_us: Option<u64>,
    /// Why the container is not protected, or not as it should be.
    pub problem: Option<String>,
}

/// The takeover with which a container came to its present site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TakeoverView {
    /// Id of its record, for `godwit timeline` and `godwit prove`.
    #[schema(value_type = String)]
    pub record: RecordId,
    /// Id of the lost site.
    #[schema(value_type = String)]
    pub from: SiteId,
    /// The lost site's name.
    pub from_name: String,
    /// The instant of the copy that the container continued from, in ms since the Unix epoch; null if it started
    /// anew, or continued from a former owner's own copy.
    #[schema(value_type = Option<u64>)]
    pub copy_taken_ms: Option<Time>,
    /// Whether operators gave up the lost site, and that site has not ended its unfenced copy yet.
    pub possible_second_copy: bool,
}

/// The last time that a container which was to resume, after a takeover or a move, was restarted without its memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemoryLossView {
    /// Id of the record by which the site got the container, for `godwit timeline`.
    #[schema(value_type = String)]
    pub record: RecordId,
    /// When the ledger recorded the loss, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub at_ms: Time,
    /// Id of the site that restarted the container.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// That site's name.
    pub site_name: String,
    /// Why no copy could be resumed.
    pub reason: String,
}
