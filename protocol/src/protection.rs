//! Protection against the loss of a site: a container's setting, and the signed messages of leases and takeovers.
//!
//! ```text
//!  owner                         validators                      standby
//!    |-- LeaseRequest, every T/3 -->|                               |
//!    |<-- Grant --------------------|                               |
//!    |== checkpoints, each with a signed Checkpoint ===============>|
//!    x  the fence closes after T    |<------------------- Suspect --|   a record
//!                                   |<----------- ApprovalRequest --|
//!                                   |-- Approval, after T --------->|
//!                                   |<------------------ Takeover --|   a record: owner = standby
//! ```

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;
use crate::container::{Mode, Profile};
use crate::id::{ContainerId, Hash, RecordId, SiteId};
use crate::parameters::Definition;
use crate::signed::{Signable, Signed};
use crate::units::{Epoch, Millis, Time};
use crate::vote::Height;

/// No lease lasts longer. It is a constant of the rules.
pub const LEASE_MAX: Millis = Millis(120_000);

/// A smaller validator set cannot decide without the site that is lost, unless two of three are its quorum.
pub const VALIDATORS_MIN: usize = 4;

/// The least, the default and the greatest time between two checkpoints.
pub const INTERVALS: [Millis; 3] = [Millis(1_000), Millis(5_000), Millis(86_400_000)];

/// The duration of a lease.
pub const LEASE: Definition = Definition::number(
    "lease_ms",
    6_000,
    3_000,
    LEASE_MAX.0,
    "Time for which a protected container stays reachable without the validators, and so until its takeover, in milliseconds. \
     While it is not set, a site with prompt renewals asks for as little as 3000",
);

/// How a standby brings a container back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Recovery {
    /// From its image, with its files.
    Restart,
    /// From its last complete checkpoint, or from its files if it has synced a write since.
    Resume,
    /// From its last complete checkpoint in any case. Rules 6.
    Rewind,
}

impl Recovery {
    /// Whether its checkpoints have the container's memory.
    #[must_use]
    pub const fn copies_memory(self) -> bool {
        !matches!(self, Self::Restart)
    }
}

/// The setting of a protected container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protection {
    /// What its standby does.
    pub recovery: Recovery,
    /// The time between two checkpoints.
    pub every: Millis,
}

impl Profile {
    /// The profile of a protected container, which never depends on two sites.
    #[must_use]
    pub const fn protected(self) -> Self {
        let mode = match self.mode {
            Mode::Hybrid => Mode::PreCopy,
            Mode::PostCopy => Mode::StopAndCopy,
            mode => mode,
        };
        Self { mode, max_dependency_ms: Millis(0), ..self }
    }
}

/// The mark that 0.4.0 gives a container whose user has chosen the mode `pre-copy`. Such a site places its pages before the resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChosenPreCopy;

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by nobody: it only changes when that container's pages are placed.
impl Tag for ChosenPreCopy {
    const TAG: u16 = 91;
    const CRITICAL: bool = false;
}

/// What a checkpoint holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Content {
    /// Processes, memory and files.
    Memory,
    /// The specification, and the files of a stateful container.
    Files,
    /// The container does not run. Under rules 3 the checkpoint has its files, and it is taken over as a stopped container.
    Stopped,
}

/// An owner's statement that it has copied a container to its standby. It signs one only while the container is fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The container.
    pub container: ContainerId,
    /// The epoch at which the author owns it.
    pub epoch: Epoch,
    /// The height at which the standby was appointed, or a later revision was kept. So it names the checkpoint's revision.
    pub term: Height,
    /// Counts the checkpoints of that standby.
    pub sequence: u64,
    /// The membership epoch of the lease that the fence has.
    pub lease_membership: u64,
    /// The instant of the copy, by the author's clock.
    pub taken: Time,
    /// What it holds.
    pub content: Content,
    /// The hash of all of it.
    pub root: Hash,
}

impl Signable for Checkpoint {
    const DOMAIN: &'static str = "godwit/checkpoint";
    type Author = SiteId;
}

/// A site's request for a lease. Its standbys get it too, as a sign of life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// Ties the grants to the instant of this request.
    pub nonce: u64,
    /// The site's height.
    pub height: Height,
    /// The site's membership epoch.
    pub membership: u64,
    /// The duration that it wants.
    pub duration: Millis,
}

/// A validator's promise to approve no takeover from a site for a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The site that asked.
    pub site: SiteId,
    /// The validator's membership epoch.
    pub membership: u64,
    /// Of the request.
    pub nonce: u64,
    /// For how long. Zero is a refusal, which shows the site that the validator hears it.
    pub duration: Millis,
}

impl Signable for Grant {
    const DOMAIN: &'static str = "godwit/lease";
    type Author = SiteId;
}

/// A validator's statement that it has committed a suspicion, and that every lease which it granted that site has run out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeoverApproval {
    /// The suspected site.
    pub site: SiteId,
    /// The record of the suspicion.
    pub suspicion: RecordId,
    /// The validator's membership epoch.
    pub membership: u64,
}

impl Signable for TakeoverApproval {
    const DOMAIN: &'static str = "godwit/takeover";
    type Author = SiteId;
}

/// A direct message about leases and takeovers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailoverMessage {
    /// Owner to validators and standbys.
    LeaseRequest(LeaseRequest),
    /// Validator to owner.
    Grant(Signed<Grant>),
    /// Standby to validators, repeated until they approve.
    ApprovalRequest(TakeoverApproval),
    /// Validator to standby.
    Approval(Signed<TakeoverApproval>),
}
