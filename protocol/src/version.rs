//! Versions, and what a restore needs of a host: the attributes that sites announce and put into offers and bids.
//!
//! The *rules version* says which records a mesh accepts and how its state is hashed. A release supports every version from
//! [`FIRST_RULES`] to its [`NEWEST_RULES`]. The *stream versions* belong to the protocols between two sites.

use alloc::format;

use serde::{Deserialize, Serialize};

use crate::attributes::{Attributes, Tag};
use crate::bounded::{List, Text};
use crate::id::SiteId;
use crate::machine::{check_host, criu_series};
use crate::record::bid::Reason;
use crate::signed::Signable;

/// The rules of a genesis that names none.
pub const FIRST_RULES: u16 = 1;

/// The rules that add tagged attributes and mesh parameters.
pub const TAGGED_RULES: u16 = 2;

/// The rules that keep a protected container's copies until their successors exist, and record its recoveries.
pub const RECOVERY_RULES: u16 = 3;

/// The rules that record sites' operators and labels, and enforce containers' constraints.
pub const CONSTRAINT_RULES: u16 = 3;

/// The first rules with groups of containers.
pub const GROUP_RULES: u16 = 3;

/// The rules that revise a container in place.
pub const REVISION_RULES: u16 = 3;

/// The rules whose state root costs a change the logarithm of its table, and whose sites keep bounded neighbourhoods.
pub const SCALE_RULES: u16 = 3;

/// The rules that record the site of each named volume, also while no container uses it.
pub const VOLUME_RULES: u16 = 4;

/// The rules whose validators pass their seats on, whose lost quorum can be recovered, and whose block time can be set back.
pub const SEAT_RULES: u16 = 4;

/// The rules from which the ledger has fleets.
pub const FLEET_RULES: u16 = 4;

/// The first rules with actors, the heads of logs of actions, and identity providers.
pub const USER_RULES: u16 = 4;

/// The first rules under which sites take turns to reboot.
pub const REBOOT_RULES: u16 = 5;

/// The first rules with agreements on hosting between operators.
pub const HOSTING_RULES: u16 = 5;

/// The first rules under which seats pass on without a limit on the number of changes. Their ration in time stays.
pub const LASTING_SEAT_RULES: u16 = 5;

/// The first rules under which a resumed rollout keeps the failures of members that get no new trial.
pub const KEPT_FAILURE_RULES: u16 = 5;

/// The first rules under which a site fills its own slot in a fleet of every site without a turn, and so while it is cut off.
pub const OWN_SLOT_RULES: u16 = 5;

/// The first rules under which constraints ignore the case of a label's value.
pub const LABEL_CASE_RULES: u16 = 5;

/// The first rules that protect an operator from the sites of others: tables are bounded by site, a container needs a home, and
/// neither a claim on a volume nor a replaced key takes anything from it.
pub const STRANGER_RULES: u16 = 5;

/// The first rules that record which standby has all acknowledged writes, and refuse a takeover by any other.
pub const IN_STEP_RULES: u16 = 6;

/// The oldest rules under which a site of this release does all its work.
pub const OLDEST_RUN_RULES: u16 = 5;

/// The newest rules of Godwit 0.4.0, the oldest release that this one works beside.
pub const OLDEST_PEER_RULES: u16 = 5;

/// The newest rules of Godwit 0.5.0. A site that supports them has all features of that release, under whatever rules it runs.
pub const RELEASE_5_RULES: u16 = 6;

/// The newest rules that this release supports. A new mesh begins with them. Rules 1 to 5 are released, and never change.
pub const NEWEST_RULES: u16 = 6;

/// The beginning of a source's reason not to serve a winner that would damage the container. The runner-up gets the next attempt.
pub const UNFIT_TARGET: &str = "unfit target: ";

/// Whether this release supports a rules version.
#[must_use]
pub const fn supports(rules: u16) -> bool {
    FIRST_RULES <= rules && rules <= NEWEST_RULES
}

/// Whether a mesh under these rules only keeps its containers running, until `godwit upgrade`.
#[must_use]
pub const fn awaits_upgrade(rules: u16) -> bool {
    rules < OLDEST_RUN_RULES
}

/// A site's versions and status, gossiped on a topic of their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// Rises with each announcement of the site, so that an older one cannot replace a newer one.
    pub sequence: u64,
    /// [`Software`], [`Streams`], [`RestoreHost`] and [`SiteStatus`], as far as they apply to the site.
    pub attributes: Attributes,
}

impl Signable for Announcement {
    const DOMAIN: &'static str = "godwit/announcement";
    type Author = SiteId;
}

/// The release that a site runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Software {
    /// As `godwit --version` prints it.
    pub version: Text<32>,
    /// The newest rules that it supports.
    pub newest_rules: u16,
}

impl Software {
    /// Whether the release is older than 0.4.0. Its site gets no containers and no commands, but catches up and votes.
    #[must_use]
    pub const fn is_too_old(&self) -> bool {
        self.newest_rules < OLDEST_PEER_RULES
    }
}

// Asserted by any site, about itself.
// Checked by nobody: a lie changes which features others try with that site, and can hold up `godwit upgrade`.
impl Tag for Software {
    const TAG: u16 = 1;
    const CRITICAL: bool = false;
}

/// The stream protocols that a site speaks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Streams(pub List<StreamVersions, 16>);

// Asserted by any site, about itself, in announcements, offers and bids.
// Checked by nobody: a lie only excludes that site from moves, or makes its own moves fail.
impl Tag for Streams {
    const TAG: u16 = 2;
    const CRITICAL: bool = true;
}

/// The versions of one stream protocol that a site speaks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamVersions {
    /// The protocol's name on the wire, without mesh and version.
    pub name: Text<16>,
    /// The oldest version. 0 marks an optional part of a handoff, which offers and bids carry too.
    pub oldest: u16,
    /// The newest version.
    pub newest: u16,
    /// Whether a handoff from this site needs the protocol.
    pub handoff: bool,
}

impl Streams {
    /// The newest version of a protocol that both sites speak.
    #[must_use]
    pub fn common(&self, other: &Self, name: &str) -> Option<u16> {
        let [ours, theirs] = [self, other].map(|streams| streams.0.iter().find(|stream| stream.name.as_str() == name));
        let (ours, theirs) = (ours?, theirs?);
        Some(ours.newest.min(theirs.newest)).filter(|newest| *newest >= ours.oldest.max(theirs.oldest))
    }

    fn for_handoff(&self) -> Self {
        Self(List::first(self.0.iter().filter(|stream| stream.handoff || stream.oldest == 0).cloned()))
    }
}

/// The properties of a host that a checkpoint depends on, beside those in [`Platform`](crate::capacity::Platform).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreHost {
    /// The cgroup version, 1 or 2. CRIU restores a container only under the version that it was dumped under.
    pub cgroup: u8,
    /// The kernel's page size in bytes.
    pub page_size: u32,
    /// CRIU's version as major * 10,000 + minor * 100 + patch; 0 without a usable CRIU.
    pub criu: u32,
}

// Asserted by any site, about itself, in announcements, offers and bids.
// Checked by nobody: a lie only excludes that site from moves, or makes a restore from or at it fail.
impl Tag for RestoreHost {
    const TAG: u16 = 3;
    const CRITICAL: bool = true;
}

/// The changing part of an announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteStatus {
    /// The rules in force after the site's last block.
    pub rules: u16,
    /// An operator is draining the site.
    pub draining: bool,
    /// The site's container engine is missing or does not answer.
    pub engine_absent: bool,
}

// Asserted by any site, about itself.
// Checked by nobody: a lie only changes how others show that site, probe it and count its failures.
impl Tag for SiteStatus {
    const TAG: u16 = 4;
    const CRITICAL: bool = false;
}

/// The attribute by which a site announces that it is no archive: it has dropped old blocks, or will.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BoundedHistory;

// Asserted by any site, about itself.
// Checked by nobody: a site that omits it counts as an archive, and others delete old blocks on the strength of that.
impl Tag for BoundedHistory {
    const TAG: u16 = 58;
    const CRITICAL: bool = false;
}

/// Everything that a site announces about its software and host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Capabilities {
    /// Its release.
    pub software: Software,
    /// Its stream protocols.
    pub streams: Streams,
    /// Its host.
    pub host: RestoreHost,
}

impl Capabilities {
    /// The attributes of the site's announcements.
    #[must_use]
    pub fn announced(&self, status: SiteStatus) -> Attributes {
        Attributes::default().with(&self.software).with(&self.streams).with(&self.host).with(&status)
    }

    /// The attributes of the site's offers and bids. They name the oldest CRIU that restores the site's images.
    #[must_use]
    pub fn for_handoff(&self) -> Attributes {
        let host = RestoreHost { criu: criu_series(self.host.criu), ..self.host };
        Attributes::default().with(&self.software).with(&self.streams.for_handoff()).with(&host)
    }
}

/// Checks that a container can move between two sites, by their attributes. An attribute that either side lacks is not
/// checked.
///
/// # Errors
/// The reason to decline.
pub fn check_handoff(source: &Attributes, target: &Attributes, stateful: bool) -> Result<(), Reason> {
    let decline = |text: &str| Err(Reason::Failed(Text::clipped(text)));
    if source.get::<Software>().is_some_and(|its| its.is_too_old()) {
        return decline("the source runs a release before 0.4.0: upgrade godwit there");
    }
    if let (Some(ours), Some(theirs)) = (source.get::<Streams>(), target.get::<Streams>())
        && let Some(stream) = ours.0.iter().find(|s| s.handoff && ours.common(&theirs, s.name.as_str()).is_none())
    {
        return decline(&format!("it speaks no `{}` stream version of the source's: upgrade godwit", stream.name));
    }
    let Some((from, to)) = source.get::<RestoreHost>().zip(target.get::<RestoreHost>()).filter(|_| stateful) else {
        return Ok(());
    };
    check_host(Some((from.cgroup, from.page_size)), Some((to.cgroup, to.page_size)))?;
    if to.criu < criu_series(from.criu) { Err(Reason::Criu) } else { Ok(()) }
}
