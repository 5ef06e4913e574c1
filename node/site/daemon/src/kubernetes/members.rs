//! Deploys and removes the containers of a `MobilePod`, in a task beside the rounds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::operation::{Operation, Target};
use godwit_api::view::{ContainerView, Deploy, SpecView};
use godwit_api::{ApiProblem, Kind, acting};
use godwit_containers::traits::LifecycleOps;
use godwit_daemon_core::lifecycle::pod::PodReport;
use godwit_kube::{MobilePod, MobilePodStatus, StandIn};
use godwit_options::Scheduling;
use godwit_protocol::ContainerId;
use godwit_protocol::bounded::List;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::deploy::deployments;
use super::status::event;
use super::{ANSWER, Controller, Failure, PACE, invalid};

/// Timeout for a deployment, including the image pull.
const DEPLOYING: Duration = Duration::from_secs(3600);

/// Each failure in a row adds this much to the delay before the next attempt, up to `RETRY_STEPS_MAX` times.
const RETRY_STEP: Duration = Duration::from_secs(2);
const RETRY_STEPS_MAX: u32 = 15;

/// A removal waits this long for a Pod's end. The next one continues, with the grace period that the stand-in has by then.
const TERMINATING: Duration = Duration::from_secs(3);

/// The result of a task: after a removal, the Pod's last report.
type Outcome = Result<Option<PodReport>, Failure>;

/// The deployment or removal of one object's containers.
#[derive(Default)]
pub(super) struct MemberWork {
    task: Option<(AbortOnDropHandle<()>, oneshot::Receiver<Outcome>)>,
    /// Ends a deployment after its present container.
    cancelled: CancellationToken,
    /// The object's generation when the last task began. A deletion raises it too.
    generation: Option<i64>,
    /// The time of the last failure, and the number of failures in a row.
    failed: Option<(Instant, u32)>,
    pub problem: Option<String>,
}

impl MemberWork {
    /// Takes the result of a finished task. The ledger must be read after this, so that it shows all that the task has done.
    pub fn collect(&mut self) -> Option<PodReport> {
        let outcome = match self.task.as_mut()?.1.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => return None,
            ended => ended.unwrap_or(Ok(None)),
        };
        self.task = None;
        match &outcome {
            Ok(_) => (self.failed, self.problem) = (None, None),
            Err(cause) => self.fail(cause),
        }
        outcome.ok()?
    }

    pub const fn is_busy(&self) -> bool {
        self.task.is_some()
    }

    fn fail(&mut self, cause: &Failure) {
        let count = self.failed.map_or(1, |(_, count)| RETRY_STEPS_MAX.min(count + 1));
        // Each attempt has a new container id, which would make the same failure a new Event.
        let text = cause.to_string();
        let is_id = |word: &str| word.len() >= 8 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        let after_id = text.split_once(": ").filter(|(head, _)| head.rsplit(' ').next().is_some_and(is_id));
        let reason = after_id.map(|(_, reason)| reason);
        (self.failed, self.problem) = (Some((Instant::now(), count)), Some(reason.unwrap_or(&text).to_owned()));
    }

    fn may_begin(&mut self, object: &MobilePod) -> bool {
        if self.is_busy() {
            return false;
        }
        if self.generation != object.generation() {
            (self.generation, self.failed, self.problem) = (object.generation(), None, None);
        }
        self.failed.is_none_or(|(at, count)| at.elapsed() >= RETRY_STEP * count)
    }

    fn spawn(&mut self, controller: &Arc<Controller>, work: impl Future<Output = Outcome> + Send + 'static) {
        let ((sender, outcome), controller, work) = (oneshot::channel(), Arc::clone(controller), acting::inherit(work));
        let task = tokio::spawn(async move {
            drop(sender.send(work.await));
            controller.changed.notify_one();
        });
        self.task = Some((AbortOnDropHandle::new(task), outcome));
    }
}

impl Controller {
    /// Begins to deploy the containers other than `present`, unless a task runs or has just failed.
    pub(super) async fn deploy_members(
        self: &Arc<Self>,
        object: &mut MobilePod,
        pod: Option<&StandIn>,
        present: &[&ContainerView],
        work: &mut MemberWork,
    ) {
        if !work.may_begin(object) {
            return;
        }
        let mut deploys = match self.prepare(object, pod).await {
            Ok(deploys) => deploys,
            Err(Failure::Cluster(godwit_kube::Error::Api { code: 409, .. })) => return,
            Err(cause) => return work.fail(&cause),
        };
        let present: Vec<String> = present.iter().map(|one| one.name.clone()).collect();
        let (this, object, cancelled) = (Arc::clone(self), object.clone(), work.cancelled.clone());
        work.spawn(self, async move {
            this.supply(&object, &mut deploys, !present.is_empty()).await?;
            this.attach_claims(&object, &mut deploys).await?;
            deploys.retain(|deploy| deploy.name.as_ref().is_none_or(|name| !present.contains(&name.to_string())));
            for deploy in deploys {
                if cancelled.is_cancelled() {
                    break;
                }
                let view = this.site.containers.deploy(deploy).within(DEPLOYING).await?;
                let message = format!("deployed {} from {} at the site {}", view.name, view.image, view.owner_name);
                drop(this.cluster.record(&object, &event("Created", &message, false)).await);
            }
            Ok(None)
        });
    }

    async fn prepare(&self, object: &mut MobilePod, pod: Option<&StandIn>) -> Result<Vec<Deploy>, Failure> {
        let scheduling = object.scheduling(pod);
        if object.status.container.is_none()
            && let Some(why) = self.cluster.taints_of(self.cluster.node()).await?.refusal(&scheduling)
        {
            return Err(invalid(why).into());
        }
        let open_ports = match pod {
            Some(pod) => self.cluster.open_ports(pod).await?,
            None => None,
        };
        if self.has_unsettled_member(object).await {
            let why = "it waits until the ledger has decided on an interrupted deployment, whose container may run";
            return Err(ApiProblem::new(Kind::Conflict, why).into());
        }
        let mut profiles = self.site.services.profiles().within(ANSWER).await?;
        profiles.retain(|one| !one.foreign && one.tenant.is_none() && Some(&one.name) == object.spec.profile.as_ref());
        if let Some(name) = object.spec.profile.as_ref().filter(|_| profiles.is_empty()) {
            return Err(invalid(format!("the mesh has no profile `{name}`"))
                .remedy("`godwit profile list` shows them")
                .into());
        }
        let mut deploys = deployments(object, profiles.first()).map_err(invalid)?;
        let travels = pod.is_some() && scheduling != Scheduling::default();
        for member in deploys.iter_mut().filter_map(|deploy| deploy.options.pod_member.as_mut()) {
            member.open_ports.clone_from(&open_ports);
            member.scheduling = travels.then(|| scheduling.clone());
        }
        deploys[0].clients = List::first(self.clients(object).await?);
        // Write the template's digest first: the engine uses it to recognize the container as this cluster's own.
        let template_digest = Some(MobilePod::digest(&object.spec.template.to_string()));
        self.cluster.set_status(object, MobilePodStatus { template_digest, ..object.status.clone() }).await?;
        Ok(deploys)
    }

    /// Whether this site has a container of an object whose deployment or removal is unfinished. The ledger need not show it.
    pub(super) async fn has_unsettled_member(&self, object: &MobilePod) -> bool {
        for container in self.context.unsettled().all() {
            let spec = self.context.runtime.inspect(container).await;
            if spec.is_ok_and(|spec| spec.deploy.options.pod.is_some_and(|pod| pod.uid == object.uid())) {
                return true;
            }
        }
        false
    }

    /// Begins to end and remove a deleted object's containers, unless a task runs or has just failed. `members` begins with the
    /// Pod's first container.
    pub(super) fn remove_members(
        self: &Arc<Self>,
        object: &MobilePod,
        members: &[&ContainerView],
        grace_s: Option<u32>,
        work: &mut MemberWork,
    ) {
        work.cancelled.cancel();
        if work.may_begin(object) {
            let (this, members) = (Arc::clone(self), members.iter().map(|one| one.container).collect::<Vec<_>>());
            work.spawn(self, async move {
                let report = this.terminate(members[0], grace_s).await?;
                if report.as_ref().is_none_or(|report| report.is_down) {
                    // The first provides the network.
                    for &member in members.iter().rev() {
                        this.command(Target::Container(member), Operation::Remove { force: true }).await?;
                    }
                }
                Ok(report)
            });
        }
    }

    /// Has a Pod's site end it gracefully. `None` for a container that has no hooks to run or is not in its site's engine.
    async fn terminate(&self, container: ContainerId, grace_s: Option<u32>) -> Outcome {
        let (target, began) = (Target::Container(container), Instant::now());
        // A Pod that fails to come up after a takeover can only be removed.
        if self.context.ledger.borrow().recovery(&container).is_some() {
            return Ok(None);
        }
        // A stored specification may be of no Pod's member, and its container then has no hooks.
        let spec = self.site.command::<SpecView>(ANSWER, target, Operation::Inspect).await;
        if spec.is_ok_and(|spec| spec.options.pod_member.is_none()) {
            return Ok(None);
        }
        loop {
            match self.site.command::<PodReport>(ANSWER, target, Operation::TerminatePod { grace_s }).await {
                Ok(report) if report.is_down || began.elapsed() > TERMINATING => return Ok(Some(report)),
                Ok(_) => sleep(PACE).await,
                Err(problem) if problem.kind == Kind::NotFound => return Ok(None),
                Err(problem) => return Err(problem.into()),
            }
        }
    }
}
