//! Fleets: the requests that create and change one, and the state of its slots.

use godwit_options::{JobSchedule, is_path_volume};
use godwit_protocol::fleet::{OnFailure, RolloutPolicy, Rule, Terms};
use godwit_protocol::{Bytes, ContainerId, FleetId, MilliCpu, Millis, PerMille};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ConstraintsView, Deploy, OnSiteLoss, Revise, RevisionOutcome, RevisionView, Rollback};

/// A fleet's rule and policies. An absent field keeps its value, or has its default beside a whole deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FleetOptions {
    /// The number of replicas, at most 512.
    pub replicas: Option<u16>,
    /// Whether it has one member at each allowed site, in place of replicas.
    pub every_site: bool,
    /// Whether each of the operator's clients gets a member of its own.
    pub each_client: bool,
    /// The labels that such a client must have (`KEY=VALUE`) or lack (`KEY!=VALUE`).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub client_labels: Vec<String>,
    /// The most replicas at one site; 0, the default, for any number.
    pub max_per_site: Option<u16>,
    /// The silence of its site after which a replica is replaced; 0, the default, for never.
    #[schema(value_type = Option<u64>)]
    pub replace_after_ms: Option<Millis>,
    /// The policy of a rollout.
    pub update: RolloutOptions,
    /// The policy of a rollback.
    pub rollback: RolloutOptions,
}

/// The policy of a rollout, as in Compose's `update_config`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RolloutOptions {
    /// The members that are updated at once; 1 by default, and 0 for all.
    pub parallelism: Option<u16>,
    /// The pause after a member's update.
    #[schema(value_type = Option<u64>)]
    pub delay_ms: Option<Millis>,
    /// The time for which a member must stay well after its trial.
    #[schema(value_type = Option<u64>)]
    pub monitor_ms: Option<Millis>,
    /// The order of a member's update.
    pub order: Option<UpdateOrder>,
    /// The reaction to a failed trial.
    pub failure_action: Option<FailureAction>,
    /// The share of the members that may fail before that, in thousandths.
    #[schema(value_type = Option<u16>)]
    pub max_failure_per_mille: Option<PerMille>,
}

/// The order of the old process's stop and the new one's start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateOrder {
    /// Stop the old process, and start the new one in its container
    StopFirst,
    /// Start a second container, and stop the old process once that is healthy
    StartFirst,
}

/// A rollout's reaction to a failed trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum FailureAction {
    /// Return all members to the revision before
    Rollback,
    /// Leave the other members as they are
    Pause,
    /// Update the other members
    Continue,
}

impl FleetOptions {
    /// The rule, if the options give one.
    pub fn rule(&self) -> Option<Rule> {
        self.replicas
            .map(Rule::Replicas)
            .or(self.every_site.then_some(Rule::EverySite))
            .or(self.each_client.then_some(Rule::EachClient))
    }

    /// Replaces the given fields of a fleet's terms.
    pub fn over(&self, terms: Terms) -> Terms {
        Terms {
            rule: self.rule().unwrap_or(terms.rule),
            per_site: self.max_per_site.unwrap_or(terms.per_site),
            replace_after: self.replace_after_ms.or(terms.replace_after).filter(|after| after.0 > 0),
            update: self.update.over(terms.update),
            rollback: self.rollback.over(terms.rollback),
            ..terms
        }
    }
}

impl RolloutOptions {
    fn over(&self, policy: RolloutPolicy) -> RolloutPolicy {
        RolloutPolicy {
            parallelism: self.parallelism.unwrap_or(policy.parallelism),
            delay: self.delay_ms.unwrap_or(policy.delay),
            monitor: self.monitor_ms.unwrap_or(policy.monitor),
            starts_first: self.order.map_or(policy.starts_first, |order| order == UpdateOrder::StartFirst),
            tolerated: self.max_failure_per_mille.unwrap_or(policy.tolerated),
            on_failure: self.failure_action.map_or(policy.on_failure, |action| match action {
                FailureAction::Rollback => OnFailure::RollBack,
                FailureAction::Pause => OnFailure::Pause,
                FailureAction::Continue => OnFailure::Continue,
            }),
        }
    }
}

impl From<&Terms> for FleetOptions {
    fn from(terms: &Terms) -> Self {
        let view = |policy: RolloutPolicy| RolloutOptions {
            parallelism: Some(policy.parallelism),
            delay_ms: Some(policy.delay),
            monitor_ms: Some(policy.monitor),
            order: Some(if policy.starts_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst }),
            max_failure_per_mille: Some(policy.tolerated),
            failure_action: Some(match policy.on_failure {
                OnFailure::RollBack => FailureAction::Rollback,
                OnFailure::Pause => FailureAction::Pause,
                OnFailure::Continue => FailureAction::Continue,
            }),
        };
        Self {
            replicas: if let Rule::Replicas(count) = terms.rule { Some(count) } else { None },
            every_site: terms.rule == Rule::EverySite,
            each_client: terms.rule == Rule::EachClient,
            client_labels: terms.clients.iter().map(ToString::to_string).collect(),
            max_per_site: Some(terms.per_site),
            replace_after_ms: Some(terms.replace_after.unwrap_or_default()),
            update: view(terms.update),
            rollback: view(terms.rollback),
        }
    }
}

impl Deploy {
    /// The reason why a deployment cannot be a fleet's, to follow "it".
    pub fn fleet_obstacle(&self, has_own_volumes: bool) -> Option<&'static str> {
        let (options, mut volumes) = (&self.options, self.options.named_volumes.keys());
        let obstacles = [
            (volumes.any(|name| is_path_volume(name)), "binds a large file or a written path of its project"),
            (!has_own_volumes && !options.named_volumes.is_empty(), "has a named volume, which replicas cannot have"),
            (options.group.is_some(), "shares a volume or a namespace with another container"),
            (options.pod.is_some() || options.pod_member.is_some(), "is a Pod"),
            (options.network.address.is_some(), "has a fixed address"),
            (options.network.lan_address.is_some(), "has a LAN address"),
            (!self.clients.is_empty(), "follows clients"),
            (self.site.is_some(), "names a single site"),
        ];
        obstacles.into_iter().find_map(|(holds, reason)| holds.then_some(reason))
    }

    /// The reason why a deployment cannot run twice at a site for a moment, to follow "it". Its ports are not judged.
    pub fn start_first_obstacle(&self) -> Option<&'static str> {
        let options = &self.options;
        let obstacles = [
            (!options.named_volumes.is_empty() || !self.volumes.is_empty(), "has volumes"),
            (!options.has_mesh_network() || options.group.is_some(), "has no network of its own"),
            (options.host.schedule.is_some(), "is a job"),
            (!self.on_site_loss.is_wait(), "is protected"),
            (self.gpu > 0, "uses a GPU"),
            (options.network.lan_address.is_some(), "has a LAN address"),
        ];
        obstacles.into_iter().find_map(|(holds, reason)| holds.then_some(reason))
    }
}

/// A request to create or change a fleet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ChangeFleet {
    /// The change of the members' specification. A new fleet needs `deploy`. One that changes nothing resumes a paused rollout.
    pub revise: Option<Revise>,
    /// The rule and the policies.
    pub options: FleetOptions,
    /// The sites that may run members. Without sites or operators, those of this site's operator.
    pub constraints: ConstraintsView,
    /// What happens to a member when its site is lost.
    pub on_site_loss: Option<OnSiteLoss>,
    /// The time between two checkpoints of a protected member.
    #[schema(value_type = Option<u64>)]
    pub checkpoint_every_ms: Option<Millis>,
    /// Whether the members are to be stopped.
    pub stopped: Option<bool>,
    /// Give each member a new process, by a rollout.
    pub restart: bool,
    /// As `restart`, and discard the members' files outside volumes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub recreate: bool,
    /// Return to an earlier revision.
    pub rollback: Option<Rollback>,
}

/// The answer to a change. The sites carry it out by themselves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FleetChanged {
    /// The fleet after the change.
    pub fleet: FleetView,
    /// `unchanged`, `planned` after a dry run, or `updated`.
    pub outcome: RevisionOutcome,
    /// The fields of the specification that differ.
    pub changes: Vec<String>,
    /// Whether these need new processes.
    pub restarts: bool,
    /// Whether the members are recreated, and so lose the files outside their volumes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recreates: bool,
    /// Remarks for the user.
    pub notes: Vec<String>,
}

/// A specification that runs as replicas, or at every site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FleetView {
    /// Its id.
    #[schema(value_type = String)]
    pub fleet: FleetId,
    /// Its name.
    pub name: String,
    /// Its tenant; null for the default tenant.
    pub tenant: Option<String>,
    /// Whether it is another operator's.
    pub foreign: bool,
    /// The Compose project that it belongs to.
    pub project: Option<String>,
    /// Its rule and policies.
    pub options: FleetOptions,
    /// Its constraints, as flags of `godwit deploy`.
    pub constraints: String,
    /// The revision that its members are to run.
    pub revision: u32,
    /// That revision's image.
    pub image: String,
    /// The schedule of its members, if they are jobs.
    pub schedule: Option<JobSchedule>,
    /// Each member's CPU limit, in thousandths of a core; 0 for none.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// Each member's memory limit; 0 for none.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
    /// Each member's GPUs.
    pub gpu: u16,
    /// Its state.
    pub state: FleetState,
    /// Whether the sites that answer have done what they can.
    pub settled: bool,
    /// The failure for which its last rollout has paused or was rolled back.
    pub failure: Option<String>,
    /// The names of the sites that have said that they keep the revision's specification and image.
    pub keepers: Vec<String>,
    /// Whether two sites keep them, or no further one can.
    pub kept: bool,
    /// Its slots.
    pub slots: Vec<SlotView>,
    /// Its last revisions, the oldest first.
    pub revisions: Vec<RevisionView>,
}

impl FleetView {
    /// The number of slots whose members are well, with the fleet's revision.
    pub fn ready(&self) -> usize {
        self.slots.iter().filter(|slot| slot.state == SlotState::Ready).count()
    }

    /// The number of slots that serve, with any revision.
    pub fn serving(&self) -> usize {
        self.slots.iter().filter(|slot| slot.serves).count()
    }

    /// Those numbers and that of the sleepers, for people.
    pub fn readiness(&self) -> String {
        let sleepers = self.slots.iter().filter(|slot| slot.state == SlotState::Asleep).count();
        let asleep = if sleepers > 0 { format!(", {sleepers} asleep") } else { String::new() };
        let serving = if self.serving() > self.ready() + sleepers {
            format!(", {} serving", self.serving())
        } else {
            String::new()
        };
        format!("{} of {} ready{asleep}{serving}", self.ready(), self.slots.len())
    }
}

/// The state of a fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FleetState {
    /// All slots are ready.
    Ready,
    /// Members are being started, updated, stopped or removed.
    Updating,
    /// Members are returning to an earlier revision.
    RollingBack,
    /// A failure has paused its rollout.
    Paused,
    /// Some slots are not ready, and no site that answers can change that.
    Incomplete,
    /// It was stopped.
    Stopped,
    /// It was removed, and still has members.
    Removing,
}

/// The place of one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlotView {
    /// The name of the client that its member serves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_name: Option<String>,
    /// The member's name.
    pub name: String,
    /// The member's id; null while the slot is empty.
    #[schema(value_type = Option<String>)]
    pub container: Option<ContainerId>,
    /// The name of the site that has the member, or is to create it.
    pub site_name: Option<String>,
    /// The fleet's revision that the member has.
    pub revision: Option<u32>,
    /// Its state.
    pub state: SlotState,
    /// Whether its member is well and in service, with any revision.
    pub serves: bool,
    /// The reason why it is failed or blocked.
    pub reason: Option<String>,
}

impl SlotView {
    /// Whether a client waits for its member. Clients come and go, so no change of a fleet waits for that, or fails by it.
    pub const fn is_clients_vacancy(&self) -> bool {
        self.client_name.is_some() && self.container.is_none()
    }
}

/// The state of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SlotState {
    /// Its member has the fleet's revision, and is well.
    Ready,
    /// It waits for bids, for the image or for its turn.
    Waiting,
    /// Its member is not healthy yet.
    Starting,
    /// It has its turn.
    Updating,
    /// Its member is being stopped or removed.
    Stopping,
    /// Its member does not run.
    Stopped,
    /// Its member fails its health check.
    Unhealthy,
    /// It keeps an earlier revision, because the rollout is paused or its job is in a run.
    Behind,
    /// Its member sleeps, and takes a new revision when it wakes.
    Asleep,
    /// Its site does not answer, and catches up when it returns.
    Silent,
    /// Its site is drained or has no engine, and catches up afterwards.
    Drained,
    /// Its site, or every site, cannot run the revision.
    Blocked,
    /// The revision has failed its trial here.
    Failed,
}

impl SlotState {
    /// Whether a site is at work on the slot, or is about to be.
    pub const fn is_changing(self) -> bool {
        matches!(self, Self::Waiting | Self::Starting | Self::Updating | Self::Stopping)
    }
}

/// A site's own words for its last failure with a fleet. They may quote the specification, and so are not in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FleetFailure {
    /// The site's name.
    pub site_name: String,
    /// The error, and the end of the member's log.
    pub lines: Vec<String>,
}
