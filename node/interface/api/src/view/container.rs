//! Containers and their logs.

use std::net::Ipv6Addr;

use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::{Address, Bytes, ClientId, ContainerId, Epoch, ImageId, MilliCpu, Millis, OfferId, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::error::ApiProblem;

/// The state of a container.
///
/// - `running`: it runs at its owner. If the owner is too old to report states, this is inferred from the ledger.
/// - `moving`: it runs and has an open offer.
/// - `frozen`: it is frozen in a handoff, or is being brought up after a takeover.
/// - `stopped`: it was stopped, or has exited or crashed; see `ending`.
/// - `failed`: its owner cannot run it; see that site's health.
/// - `unknown`: its site or that site's engine does not respond, or has not reported yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerState {
    /// It runs at its owner.
    Running,
    /// It runs and is offered.
    Moving,
    /// It is frozen in a handoff.
    Frozen,
    /// It was stopped, or has exited.
    Stopped,
    /// Its owner cannot run it: see the site's health.
    Failed,
    /// Its site, or the engine there, does not answer, or has yet to be heard.
    Unknown,
}

/// A container of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ContainerView {
    /// The container's mesh-wide id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub name: String,
    /// The image reference given at deployment.
    pub image: String,
    /// The image's id.
    #[schema(value_type = String)]
    pub image_id: ImageId,
    /// Id of the site that owns the container.
    #[schema(value_type = String)]
    pub owner: SiteId,
    /// The owner's name.
    pub owner_name: String,
    /// Whether this site is the owner.
    pub local: bool,
    /// Number of ownership changes, plus one.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// The container's state.
    pub state: ContainerState,
    /// The container's IPv4 address.
    #[schema(value_type = String)]
    pub address: Address,
    /// The container's IPv6 address.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub address_v6: Option<Ipv6Addr>,
    /// The container's address on its site's LAN, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub lan_address: Option<Address>,
    /// Its published ports, and where they answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<super::PortView>,
    /// `stateful` or `stateless`.
    #[schema(value_type = String)]
    pub kind: Kind,
    /// The migration mode: `hybrid`, `pre-copy`, `post-copy`, `stop-and-copy` or `restart`.
    #[schema(value_type = String)]
    pub mode: Mode,
    /// Whether it can move while it is stopped, or with a restart.
    #[serde(default)]
    pub moves_as_files: bool,
    /// CPU limit, in thousandths of a core; 0 for none.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// Memory limit; 0 for none.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
    /// The resources that sites count in place of the limits.
    #[serde(default, skip_serializing_if = "super::ReservationView::is_empty")]
    pub reservation: super::ReservationView,
    /// Number of GPUs that the container needs.
    pub gpu: u16,
    /// The delay that the container's users tolerate.
    #[schema(value_type = u64)]
    pub max_delay_ms: Millis,
    /// Downtime limit for a migration; 0 means no limit.
    #[schema(value_type = u64)]
    pub max_downtime_ms: Millis,
    /// How long the container may depend on its source after a migration; 0 means no limit.
    #[schema(value_type = u64)]
    pub max_dependency_ms: Millis,
    /// Measured use; only for a running container of this site.
    pub usage: Option<UsageView>,
    /// Ids of the clients whose signal reports may trigger a migration.
    #[schema(value_type = Vec<String>)]
    pub clients: Vec<ClientId>,
    /// Id of the container's open offer, if any.
    #[schema(value_type = Option<String>)]
    pub offer: Option<OfferId>,
    /// Id of the site that registered the container; null if the mesh's rules then recorded none.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub home: Option<SiteId>,
    /// The container's tenant; null for the default tenant.
    #[serde(default)]
    pub tenant: Option<String>,
    /// Whether another operator's site registered the container. Its tenant is then that operator's, whatever its name.
    #[serde(default)]
    pub foreign: bool,
    /// The name of the profile that it was deployed with.
    #[serde(default)]
    pub profile: Option<String>,
    /// The exit code of a stopped container: 128 + N after signal N.
    #[serde(default)]
    pub exit_code: Option<i64>,
    /// The reason why its site has stopped it, with the remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_reason: Option<String>,
    /// The result of its health check; null if it has none, or does not run.
    #[serde(default)]
    pub health: Option<Health>,
    /// How often its restart policy has started it since it came to its site, or since that site's process began.
    #[serde(default)]
    pub restarts: u32,
    /// The Compose project that it belongs to.
    #[serde(default)]
    pub project: Option<String>,
    /// The group with which it moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupView>,
    /// Its constraints; null if any member may have it.
    #[serde(default)]
    pub confinement: Option<super::ConfinementView>,
    /// Its protection against the loss of its site; null if it waits for its site.
    #[serde(default)]
    pub protection: Option<super::ProtectionView>,
    /// Its schedule of backups, and the last one. Only the sites that have its operator's stores know them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<super::BackupStatus>,
    /// The takeover with which it came to its present site, if it did.
    #[serde(default)]
    pub takeover: Option<super::TakeoverView>,
    /// Its last restart without memory, although it was to resume.
    #[serde(default)]
    pub memory_loss: Option<super::MemoryLossView>,
    /// The reason why it does not run or is unhealthy, or its failure of the last hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<super::EndingView>,
    /// The number of its revision in force, from 1.
    #[serde(default = "first_revision")]
    pub revision: u32,
    /// Whether that revision is on trial.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub updating: bool,
    /// During a trial, the limits of the revision to which it may return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback_limits: Option<super::LimitsView>,
    /// The time of a change that its site has made while it was cut off, and that the ledger does not have yet, in ms since the
    /// Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub pending_since_ms: Option<Time>,
    /// Why it has not been started since a reboot stopped it, as free text that follows "waits for".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// The work that keeps other commands from it, such as a restore, as free text that follows its name. Only its own site reports this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub activity: Option<String>,
    /// The name of a site that may have got it before a recovery, and took no part in that. It stays frozen until a reclaim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_doubt_at: Option<String>,
    /// The name of the site from which a drain has moved it, and to which it is to return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub returns_to: Option<String>,
    /// The schedule of a job. Its state is `stopped` between two runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<godwit_options::JobSchedule>,
    /// Whether it sleeps. Its state is then `running`, since it answers its clients.
    #[serde(default)]
    pub asleep: bool,
    /// Whether it is protected, and is cut off and paused because its site has no lease. Its state stays `running` or `moving`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The time without a packet after which it sleeps; 0 for never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleep_after_ms: Option<godwit_options::SleepAfter>,
    /// Why it has not fallen asleep, as free text that follows "because". Only its own site reports this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awake_because: Option<String>,
    /// The name of the fleet that it is a member of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fleet: Option<String>,
    /// Whether it is its site's member of a fleet of every site. A drain stops it last.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub every_site: bool,
    /// Its GPUs and other CDI devices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub devices: Option<super::DeviceNeedsView>,
}

const fn first_revision() -> u32 {
    godwit_protocol::record::revision::FIRST_REVISION
}

impl ContainerView {
    /// The container that its offers name: its group's leader, or itself.
    pub fn leader(&self) -> ContainerId {
        self.group.as_ref().map_or(self.container, |group| group.leader)
    }

    /// The constraints that allow it no other site: its group's, or its own.
    pub fn reason_to_stay(&self) -> Option<&str> {
        let own = self.confinement.as_ref().filter(|its| its.must_stay).map(|its| its.summary.as_str());
        self.group.as_ref().and_then(|group| group.must_stay.as_deref()).or(own).filter(|_| self.offer.is_none())
    }
}

/// A container's place in a group, whose members run at one site and move together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GroupView {
    /// The group's name.
    pub name: String,
    /// Id of the member that the group's offers name.
    #[schema(value_type = String)]
    pub leader: ContainerId,
    /// Id of the member whose network and address this one shares.
    #[schema(value_type = Option<String>)]
    pub network: Option<ContainerId>,
    /// The members' constraints, if together they allow no other site.
    pub must_stay: Option<String>,
}

/// The result of a container's health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// No check has passed since it started or arrived.
    Starting,
    /// The last check that counts has passed.
    Healthy,
    /// Too many checks in a row have failed.
    Unhealthy,
}

/// A container's current resource use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsageView {
    /// CPU use, in thousandths of a core.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// Memory use.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
}

/// One object of a log stream: a line, or a final error if the log was cut short.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum LogItem {
    /// The next line.
    Line(LogLine),
    /// The last object of a log that could not be sent to its end.
    Cut(ApiProblem),
}

/// One line of a container's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogLine {
    /// The stream that the line was written to.
    pub stream: Stream,
    /// The line without its terminator; invalid UTF-8 is replaced.
    pub line: String,
}

impl LogLine {
    /// The part of the line that is the same at every site. A move may give a log's lines new times.
    #[must_use]
    pub fn without_time(&self, is_timed: bool) -> std::borrow::Cow<'_, Self> {
        match self.line.split_once(' ').filter(|_| is_timed) {
            Some((_, text)) => std::borrow::Cow::Owned(Self { stream: self.stream, line: text.to_owned() }),
            None => std::borrow::Cow::Borrowed(self),
        }
    }
}

/// An output stream of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}
