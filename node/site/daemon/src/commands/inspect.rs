//! Reports a container's resource use, its specification, and whether it can move.

use std::sync::Arc;
use std::time::Duration;

use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::operation::{Operation, Target};
use godwit_api::view::{CheckView, CommitCostView, DataView, ObstacleView, SpecView, StatsView, UsageView};
use godwit_checkpoint::inventory::{Obstacle, ObstacleKind};
use godwit_containers::Movability;
use godwit_containers::traits::LifecycleOps;
use godwit_daemon_core::activity::{Activity, Request};
use godwit_daemon_core::loop_core::LoopCore;
use godwit_daemon_core::passages;
use godwit_daemon_core::problem::{engine, unknown};
use godwit_daemon_routing::zones::zone;
use godwit_dataplane::zone::Reach;
use godwit_options::clock::now;
use godwit_protocol::application::Naming;
use godwit_protocol::cluster::PodHome;
use godwit_protocol::container::Kind;
use godwit_protocol::device::MoveWay;
use godwit_protocol::hosting::DefinedBy;
use godwit_protocol::protection::Recovery;
use godwit_protocol::site::DataFootprint;
use godwit_protocol::{ContainerId, Millis, Time};

use super::Commands;

/// A check's longest wait for the measurements of its container: enough to walk a million files.
const MEASURING: Duration = Duration::from_secs(10);

fn commit_cost(core: &LoopCore, container: &ContainerId) -> Option<CommitCostView> {
    let state = core.ledger.state();
    let leader = state.leader(container);
    let likely = || {
        let (_, mut able) = core.site.standby_candidates(now(), &leader, Recovery::Restart)?;
        core.site.retain_near_standbys(&mut able);
        able.first().copied().filter(|_| state.quorum().spare() > 0)
    };
    let standby = state.standby(&leader).map(|standby| standby.site).or_else(likely)?;
    Some(CommitCostView {
        applies: state.keeps_writes(&leader),
        standby_name: core.context.name_of(&standby),
        round_trip_us: core.site.round_trip_us(&core.context.me, &standby),
    })
}

impl Commands {
    /// Combines a container's resource use, as its owner reports it, with its name and limits from the ledger.
    pub async fn stats(self: Arc<Self>, container: ContainerId, caller: Caller) -> Result<StatsView, ApiProblem> {
        let usage = self.remote.ask(Target::Container(container), &caller, Operation::Stats).await?;
        let known = self.context.ledger.borrow().container(&container).cloned().ok_or_else(|| unknown(&container))?;
        Ok(StatsView {
            container,
            name: known.register.name.to_string(),
            owner: known.owner,
            owner_name: self.context.name_of(&known.owner),
            cpu_m: known.register.profile.cpu,
            memory_bytes: known.register.profile.memory,
            usage,
        })
    }

    pub(super) async fn usage_here(&self, container: ContainerId) -> Result<Option<UsageView>, ApiProblem> {
        self.event_loop
            .core(move |core| {
                let used = core.load.containers.get(&container);
                let usage = used.map(|used| UsageView { cpu_m: used.cpu, memory_bytes: used.memory });
                core.check_owned(&container).map(|()| usage)
            })
            .await?
    }

    pub(super) async fn check_here(&self, container: ContainerId, inventory: bool) -> Result<CheckView, ApiProblem> {
        self.event_loop.core(move |core| core.check(&container, Request::Access)).await??;
        let (stopped, obstacle) = self.lifecycle.inspect_for_move(container, MEASURING).await?;
        let obstacle =
            obstacle.or(self.event_loop.core(move |core| passages::declined_everywhere(core, &container)).await?);
        let mut found = match stopped {
            true => Movability::default(),
            false => self.context.runtime.movability(container, inventory).await.map_err(engine)?,
        };
        let state = self.context.ledger.borrow().clone();
        let restartable = obstacle.is_none() && !state.container_attributes(&container).has::<PodHome>();
        let way =
            if stopped { Ok(None) } else { self.event_loop.core(move |core| core.site.way_of(&container)).await? };
        if way == Ok(Some(MoveWay::Restart)) {
            found.obstacles.clear();
        }
        let left_to_hook = Vec::from_iter(found.obstacles.extract_if(.., |it| it.kind == ObstacleKind::Hook));
        found.obstacles.extend(obstacle.into_iter().chain(way.is_err().then(|| {
            let object = "fits only sites with another driver, or without checkpoints for the device that it holds";
            Obstacle::of_container(object, "compare the devices in `godwit sites`")
        })));
        let register = state.container(&container).ok_or_else(|| unknown(&container))?.register.clone();
        let (memory, restarts) = (found.memory, way == Ok(Some(MoveWay::Restart)));
        let is_stateful = register.profile.kind == Kind::Stateful;
        let sites = self.event_loop.core(move |core| {
            let has_memory = is_stateful && !restarts && (!stopped || core.has(&container, Activity::Asleep));
            let sites = if has_memory { passages::of_container(core, &container) } else { Vec::new() };
            (core.site.describe_baseline(&container), passages::advised_baseline(core, &container, &sites), sites)
        });
        let (baseline, advised_baseline, sites) = sites.await?;
        let predicted = self.event_loop.core(move |core| core.site.predict_downtime(now(), &container, memory));
        let predicted_downtime_ms = if stopped { Millis(0) } else { predicted.await? };
        let DataFootprint { files, connections } =
            self.event_loop.core(move |core| core.site.data_footprint(&container)).await?;
        let view = |obstacle: Obstacle| ObstacleView {
            problem: format!("{} {}", obstacle.process.as_deref().unwrap_or("the container"), obstacle.object),
            remedy: obstacle.remedy,
        };
        Ok(CheckView {
            container,
            name: register.name.to_string(),
            way: way.ok().flatten().filter(|_| found.obstacles.is_empty()),
            left_to_hook: left_to_hook.into_iter().map(|it| view(it).problem).collect(),
            movable: found.obstacles.is_empty(),
            obstacles: found.obstacles.into_iter().map(view).collect(),
            stopped,
            restartable,
            memory_bytes: memory,
            processes: found.processes,
            data: Some(DataView {
                files: files.names,
                file_bytes: files.size,
                changed_bytes_per_s: files.write_rate.0,
                connections: if found.processes == 0 { 0 } else { connections },
            }),
            predicted_downtime_ms,
            sites,
            baseline,
            advised_baseline,
            commit_cost: self.event_loop.core(move |core| commit_cost(core, &container)).await?,
            inventory: found
                .inventory
                .map(serde_json::to_value)
                .transpose()
                .map_err(|error| ApiProblem::failed(&error))?,
        })
    }

    pub(super) async fn inspect_here(&self, container: ContainerId) -> Result<SpecView, ApiProblem> {
        self.event_loop.core(move |core| core.check_owned(&container)).await??;
        let mut deploy = self.context.runtime.inspect(container).await.map_err(engine)?.deploy;
        deploy.options.files.iter_mut().for_each(|file| file.content.clear());
        deploy.options.host.directories.iter_mut().for_each(|directory| directory.content.clear());
        deploy.options.pod_member.iter_mut().for_each(|member| member.data = None);
        let ending = self.reads.ending(&container).await?;
        let details = self.context.runtime.details(container).await.unwrap_or_default();
        let created = details.created.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        let defined_by: Option<DefinedBy> = self.context.ledger.borrow().container_attributes(&container).get();
        let state = self.context.ledger.borrow();
        let naming: Naming = state.container_attributes(&container).get().unwrap_or_default();
        Ok(SpecView {
            compose_service: naming.project.and(naming.aliases.first()).map(ToString::to_string),
            exposed: details.exposed,
            created_ms: created.and_then(|since| since.as_millis().try_into().ok()).map(Time),
            shared_network: Some(zone(&state, state.container_attributes(&container)).is_open()),
            hostname: deploy.hostname(),
            ports: deploy.ports.into_iter().map(godwit_daemon_core::spec::request_port).collect(),
            published: Vec::new(),
            command: deploy.command,
            env: deploy.env,
            volumes: deploy.volumes,
            options: deploy.options,
            ending,
            service_site: defined_by.map(|by| by.site),
            service_operator: defined_by.and_then(|by| by.operator),
        })
    }
}
