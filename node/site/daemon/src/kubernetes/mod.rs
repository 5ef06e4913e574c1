//! The controller of a site that is a Kubernetes node: reconciles `MobilePod`s and stand-ins, mirrors the ledger in their status,
//! drains the site while its node is cordoned, follows its taints, and accounts for the resource requests of other Pods.
//!
//! Invariant: the ledger decides where a container runs, and Kubernetes only shows it. Each reconcile round reads both afresh.

mod binding;
mod claims;
mod data;
mod deploy;
mod election;
mod first_node;
mod kubelet;
mod local_services;
mod members;
mod outdated;
mod pod_status;
mod reconcile;
mod stand_ins;
mod status;
mod taints;
mod volumes;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use godwit_api::operation::{Operation, Target};
use godwit_api::{ApiProblem, Kind, Notice, SiteHandle, acting};
use godwit_config::storage::layout::CORDONED;
use godwit_containers::config::EngineKind;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::keeper::{Next, Outcome, Retry, changes, notifications};
use godwit_daemon_core::loop_core::LoopHandle;
use godwit_daemon_core::states::States;
use godwit_kube::{Cluster, Resources, cluster_name};
use godwit_protocol::actor::{Actor, Via};
use godwit_protocol::bounded::Text;
use godwit_protocol::cluster::ClusterNode;
use godwit_protocol::site::Load;
use godwit_protocol::{Bytes, MilliCpu};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tracing::info;

/// Interval for polling the node, and for reconciling when no change is signalled.
const RESYNC: Duration = Duration::from_secs(5);

/// Minimum interval between two reconcile rounds.
const PACE: Duration = Duration::from_millis(250);

/// Timeout for the controller's requests to this site's API.
const ANSWER: Duration = Duration::from_secs(60);

/// Interval at which a warning is repeated. Kubernetes keeps an Event for an hour.
const REMINDING: Duration = Duration::from_secs(1800);

/// This site as a node of its cluster.
pub(super) struct Node {
    pub name: ClusterNode,
    pub guest_namespaces: BTreeSet<String>,
    cluster: Cluster,
}

/// The node's state in Kubernetes: other Pods' resource requests, allocatable GPUs, and readiness.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NodeRequests {
    /// The summed resource requests of the Pods that Godwit does not manage.
    others: Resources,
    gpus: u64,
    is_unready: bool,
}

struct Controller {
    cluster: Cluster,
    name: ClusterNode,
    site: SiteHandle,
    context: Arc<SiteContext>,
    event_loop: LoopHandle,
    election: watch::Sender<election::Election>,
    changed: Arc<Notify>,
}

/// An error in a reconcile step. The next round retries the step.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Cluster(#[from] godwit_kube::Error),
    #[error("{}{}", .0.error, .0.remedy.as_ref().map(|remedy| format!("; {remedy}")).unwrap_or_default())]
    Site(ApiProblem),
}

impl From<ApiProblem> for Failure {
    fn from(problem: ApiProblem) -> Self {
        Self::Site(problem)
    }
}

/// The outcome of a keeper's run that is repeated at `interval`.
fn repeat_after(interval: Duration, done: Result<(), impl Into<Failure>>) -> Outcome {
    done.map(|()| Next::After(interval)).map_err(|failure| match failure.into() {
        Failure::Cluster(error) => ApiProblem::failed(&error),
        Failure::Site(problem) => problem,
    })
}

fn invalid(why: impl Into<String>) -> ApiProblem {
    ApiProblem::new(Kind::Invalid, why)
}

impl NodeRequests {
    /// Marks as reserved in `load` the resources that other Pods have requested but do not use.
    pub fn count_in(&self, load: &mut Load) {
        let ours = || load.containers.values();
        let cpu = load.cpu.used.minus(ours().fold(MilliCpu(0), |sum, one| sum.plus(one.cpu)));
        let memory = load.memory.used.minus(ours().fold(Bytes(0), |sum, one| sum.plus(one.memory)));
        load.cpu.reserved = MilliCpu(self.others.cpu_m.try_into().unwrap_or(u32::MAX)).minus(cpu);
        load.memory.reserved = Bytes(self.others.memory_bytes).minus(memory);
        // GPUs that other Pods have requested are not available to this site.
        load.gpu.total = self.gpus.saturating_sub(self.others.gpus).try_into().unwrap_or(u16::MAX);
        load.engine_absent |= self.is_unready;
    }
}

impl Node {
    /// Opens the cluster's client from the site's kubeconfig; `None` if the engine is not Kubernetes.
    pub async fn open(engine: &EngineKind) -> anyhow::Result<Option<Self>> {
        let EngineKind::Kubernetes(settings) = engine else { return Ok(None) };
        let remedy = "read the site's credentials for its cluster, which `godwit doctor --fix` fetches";
        let cluster = Text::clipped(&cluster_name(&settings.kubeconfig).context(remedy)?);
        Ok(Some(Self {
            name: ClusterNode { cluster, node: Text::clipped(&settings.node) },
            guest_namespaces: settings.guest_namespaces.clone(),
            cluster: Cluster::open(&settings.kubeconfig, &settings.node).await.context(remedy)?,
        }))
    }

    /// Runs the controller until the site stops.
    pub fn serve(
        self,
        site: SiteHandle,
        context: Arc<SiteContext>,
        event_loop: LoopHandle,
        states: States,
    ) -> watch::Receiver<NodeRequests> {
        let (data, stopping) = (context.config.data_dir.clone(), context.stopping.clone());
        let controller = Arc::new(Controller {
            cluster: self.cluster,
            name: self.name,
            site,
            context,
            event_loop,
            election: watch::Sender::default(),
            changed: Arc::default(),
        });
        let ((requests, receiver), marker) = (watch::channel(NodeRequests::default()), data.join(CORDONED));
        controller.stand_for_election();
        controller.warn_of_outdated_pods();
        controller.warn_of_local_services();
        controller.follow_taints();
        controller.follow_node(requests, marker);
        controller.keep_pods(&states);
        tokio::spawn(stopping.run_until_cancelled_owned(async move {
            let this = &controller;
            tokio::join!(
                this.cluster.watch(&this.changed),
                this.hear_ledger(),
                this.hear_stand_ins(),
                Box::pin(this.serve_kubelet()),
                this.keep_claims()
            );
        }));
        receiver
    }
}

impl Controller {
    /// An object of this cluster, as the records that it causes name it.
    fn actor(&self, object: &str) -> Actor {
        let name = Text::clipped(&format!("{object} in {}", self.name.cluster));
        Actor { name, via: Via::Kubernetes, site: self.context.me, entry: None }
    }

    async fn command(&self, target: Target, operation: Operation) -> Result<(), ApiProblem> {
        self.site.command::<serde::de::IgnoredAny>(ANSWER, target, operation).await.map(drop)
    }

    fn keep_pods(self: &Arc<Self>, states: &States) {
        let keeper = self.context.keepers.define("kubernetes-pods", "reconcile the cluster's Pods");
        let keeper = keeper.woken_by(notifications(&self.changed)).woken_by(changes(&states.subscribe()));
        let state = (Arc::clone(self), reconcile::Memory::default());
        keeper
            .paced(PACE)
            .retrying(Retry::up_to(RESYNC))
            .spawn(state, |(this, memory)| Box::pin(async move { repeat_after(RESYNC, this.round(memory).await) }));
    }

    async fn hear_ledger(&self) {
        let mut notices = self.site.notices();
        loop {
            match notices.recv().await {
                Ok(Notice::Committed { .. }) => self.changed.notify_one(),
                Ok(_) => {}
                Err(_) => sleep(PACE).await,
            }
        }
    }

    fn follow_node(self: &Arc<Self>, requests: watch::Sender<NodeRequests>, marker: PathBuf) {
        let keeper = self.context.keepers.define("kubernetes-node", "follow this site's Node").also_during_rebuild();
        keeper.retrying(Retry::up_to(RESYNC)).spawn(
            (Arc::clone(self), requests, marker),
            |(this, requests, marker)| {
                Box::pin(async move { repeat_after(RESYNC, this.check_node(requests, marker).await) })
            },
        );
    }

    async fn check_node(&self, requests: &watch::Sender<NodeRequests>, marker: &Path) -> Result<(), Failure> {
        let (state, others) = tokio::try_join!(self.cluster.node_state(), self.cluster.requested_by_others())?;
        requests.send_replace(NodeRequests { others, gpus: state.allocatable.gpus, is_unready: !state.is_ready });
        self.follow_cordon(state.is_cordoned, marker).await
    }

    /// Drains the site while its node is cordoned. The marker file distinguishes this drain from one that an operator
    /// began, which an uncordon must not end.
    async fn follow_cordon(&self, is_cordoned: bool, marker: &Path) -> Result<(), Failure> {
        if !is_cordoned && !marker.exists() {
            return Ok(());
        }
        let sites = self.site.reads.sites().within(ANSWER).await?;
        if sites.iter().any(|site| site.local && site.announced.as_ref().is_some_and(|it| it.draining != is_cordoned)) {
            info!(is_cordoned, "the site follows its node's cordon");
            if is_cordoned {
                fs::write(marker, "").map_err(|error| ApiProblem::failed(&error))?;
            }
            let actor = self.actor(&format!("Node {}", self.cluster.node()));
            acting::scope(Some(actor), self.command(Target::ThisSite, Operation::Drain { on: is_cordoned })).await?;
        }
        if !is_cordoned {
            drop(fs::remove_file(marker));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::ContainerId;
    use godwit_protocol::site::Use;

    use super::*;

    #[test]
    fn other_pods_count_with_their_requests_or_their_use_whichever_is_more() {
        let mut load = Load::default();
        (load.cpu.used, load.memory.used) = (MilliCpu(500), Bytes(900));
        load.containers.insert(ContainerId([1; 16]), Use { cpu: MilliCpu(400), memory: Bytes(100), layer: Bytes(0) });
        NodeRequests { others: Resources { cpu_m: 1000, memory_bytes: 300, gpus: 1 }, gpus: 4, is_unready: false }
            .count_in(&mut load);
        assert_eq!((load.cpu.reserved, load.memory.reserved, load.gpu.total), (MilliCpu(900), Bytes(0), 3));
    }
}
