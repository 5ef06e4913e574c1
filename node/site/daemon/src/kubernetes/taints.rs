//! Follows the taints of this site's node: keeps the site from bidding for the Pods that do not tolerate them, and moves away
//! those that Kubernetes would evict.
//!
//! Invariant: no taint stops a container. One that no other site takes runs on.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::operation::{Operation, Target};
use godwit_containers::config::EngineKind;
use godwit_containers::image::book::Room;
use godwit_daemon_core::activity::Request;
use godwit_daemon_core::keeper::Retry;
use godwit_kube::{MobilePod, Taints};
use godwit_options::Scheduling;
use godwit_protocol::ContainerId;
use godwit_protocol::bounded::Text;
use godwit_protocol::cluster::PodHome;
use godwit_protocol::site::{Input, Observation};

use super::status::event;
use super::{ANSWER, Controller, Failure, RESYNC, repeat_after};

/// Interval between two offers of a Pod that must leave.
const OFFERING: Duration = Duration::from_secs(60);

fn object_of(objects: &[MobilePod], leader: ContainerId) -> Option<&MobilePod> {
    let id = Some(leader.to_string());
    objects.iter().find(|object| object.status.container == id)
}

impl Controller {
    pub(super) fn follow_taints(self: &Arc<Self>) {
        let keeper = self.context.keepers.define("kubernetes-taints", "follow the Node's taints");
        keeper.retrying(Retry::up_to(RESYNC)).spawn((Arc::clone(self), HashMap::new()), |(this, offered)| {
            Box::pin(async move { repeat_after(RESYNC, this.heed_taints(offered).await) })
        });
    }

    /// `offered` has the time of the last offer of each Pod's first container.
    async fn heed_taints(&self, offered: &mut HashMap<ContainerId, Instant>) -> Result<(), Failure> {
        let taints = self.cluster.taints_of(self.cluster.node()).await?;
        let barred = if taints.is_empty() { BTreeMap::new() } else { self.barred_by(&taints).await? };
        self.event_loop.core(move |core| core.enqueue_site_input(Input::Observed(Observation::Barred(barred)))).await?;
        if taints.has_disk_pressure() {
            self.context.disk.collect_images(Room::ALL).await;
        }
        let evicted = self.cluster.evicted_by(&taints).await?;
        if evicted.is_empty() {
            offered.clear();
        }
        // One offer in each round, because the bidders of an auction reserve room.
        let resting = evicted.into_iter().filter_map(|(container, why)| Some((self.resting_leader(&container)?, why)));
        let next = resting.min_by_key(|(leader, _)| offered.get(leader).copied());
        let due = next.filter(|(leader, _)| offered.get(leader).is_none_or(|at| at.elapsed() > OFFERING));
        let Some((leader, why)) = due else { return Ok(()) };
        offered.insert(leader, Instant::now());
        self.move_away(leader, &why).await
    }

    /// The first container of each Pod that may not come here, with the reason. The engine checks again at an arrival, and only
    /// then sees a guest's tolerations.
    async fn barred_by(&self, taints: &Taints) -> Result<BTreeMap<ContainerId, Text<200>>, Failure> {
        let (objects, pods) = tokio::try_join!(self.cluster.mobile_pods(), self.cluster.stand_ins())?;
        let containers = self.site.reads.containers().within(ANSWER).await?;
        let guest = Scheduling::tolerating_all().limited_to(
            |field| matches!(&self.context.config.engine, EngineKind::Kubernetes(it) if it.guest_fields.contains(field)),
        );
        let state = self.context.ledger.borrow().clone();
        let barred = |id: ContainerId| {
            let why = if state.container_attributes(&id).get::<PodHome>()?.cluster == self.name.cluster {
                taints.refusal(&object_of(&objects, id)?.scheduling(&pods))?
            } else {
                let lacks_consent = taints.refusal(&Scheduling::tolerating_all()).is_none();
                let remedy = if lacks_consent { ", and `guest_pod_fields` lacks `tolerations`" } else { "" };
                taints.refusal(&guest)? + remedy
            };
            Some((id, Text::clipped(&why)))
        };
        Ok(containers.iter().map(|one| one.container).filter_map(barred).collect())
    }

    /// The first container of a worker's Pod, if this site may offer it now.
    fn resting_leader(&self, container: &str) -> Option<ContainerId> {
        let leader = self.context.ledger.borrow().leader(&container.parse().ok()?);
        self.context.allows(&leader, Request::Offer).then_some(leader)
    }

    async fn move_away(&self, leader: ContainerId, why: &str) -> Result<(), Failure> {
        let offered = self.command(Target::Container(leader), Operation::Migrate { prefer: None, force: false }).await;
        let message = match offered {
            Ok(()) => format!("{why}: it runs on until another site takes it"),
            Err(problem) => format!("{why}: it runs on, and cannot move: {}", Failure::from(problem)),
        };
        if let Some(object) = object_of(&self.cluster.mobile_pods().await?, leader) {
            self.cluster.record(object, &event("NodeTainted", &message, true)).await?;
        }
        Ok(())
    }
}
