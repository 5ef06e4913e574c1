//! One reconcile round: applies the spec of each `MobilePod` that this node manages to the mesh, and updates its status
//! from the ledger.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use godwit_api::operation::{Operation, Target};
use godwit_api::view::{AnnouncedView, ContainerState, ContainerView, OnSiteLoss, SiteView};
use godwit_api::{ApiProblem, acting};
use godwit_kube::{MobilePod, MobilePodStatus, StandIn, StandInStatus};
use godwit_protocol::bounded::List;
use godwit_protocol::{ClientId, ContainerId};
use tracing::debug;

use super::binding::{Binding, Inspection};
use super::deploy::{constraints, container_name, member_names, protection, selects, template};
use super::members::MemberWork;
use super::pod_status::LastReport;
use super::stand_ins::Refusals;
use super::status::Shown;
use super::{ANSWER, Controller, Failure, invalid};

/// Number of objects that are reconciled side by side, so that a slow site does not hold up the others.
const CONCURRENCY: usize = 8;

/// Interval at which a container's address is published again to the Services of its namespace.
const PUBLISHING: Duration = Duration::from_secs(4);

/// The controller's cache between rounds, by object uid. It only saves requests, so losing it is harmless.
#[derive(Default)]
pub(super) struct Memory {
    objects: HashMap<String, Remembered>,
    refusals: Refusals,
}

#[derive(Default)]
struct Remembered {
    work: MemberWork,
    last: LastReport,
    /// The time of the last update of the Services, and whether it included the container's address.
    published: Option<(Instant, bool)>,
    shown: Shown,
    inspection: Option<Inspection>,
}

/// The mesh's containers and sites, as read for one reconcile round.
pub(super) struct Mesh {
    containers: Vec<ContainerView>,
    sites: Vec<SiteView>,
}

impl Mesh {
    fn container(&self, id: &str) -> Option<&ContainerView> {
        self.containers.iter().find(|one| one.container.to_string() == id)
    }

    /// A container, followed by the other members of its group.
    fn members<'a>(&'a self, first: &'a ContainerView) -> Vec<&'a ContainerView> {
        let others =
            self.containers.iter().filter(|it| it.leader() == first.leader() && it.container != first.container);
        std::iter::once(first).chain(others).collect()
    }

    fn is_accepting(&self) -> bool {
        self.sites.iter().any(|site| site.local && site.capacity.as_ref().is_some_and(|capacity| capacity.accepting))
    }

    /// The latest announcement of the site that owns a container.
    pub fn owner(&self, container: &ContainerView) -> Option<&AnnouncedView> {
        self.sites.iter().find(|site| site.site == container.owner)?.announced.as_ref()
    }
}

/// Whether an object is hand-written, or the faithful copy of a stand-in that is to run. Anyone can name a Pod as an owner.
fn may_deploy(object: &MobilePod, pod: Option<&StandIn>) -> bool {
    !object.has_stand_in()
        || pod.is_some_and(|pod| pod.is_held() && !pod.is_deleted() && !pod.has_ended() && pod.has_spec_of(object))
}

impl Controller {
    pub(super) async fn round(self: &Arc<Self>, memory: &mut Memory) -> Result<(), Failure> {
        // List the objects before reading the ledger: a guest's `MobilePod` is created during an offer, which the
        // ledger then shows.
        let objects = self.cluster.mobile_pods().await?;
        let leads = self.leads();
        let needs_pods = leads || objects.iter().any(MobilePod::has_stand_in);
        let mut pods = if needs_pods { self.cluster.stand_ins().await? } else { Vec::new() };
        self.election.send_modify(|it| it.is_in_use = needs_pods.then(|| pods.iter().any(StandIn::is_held)));
        if leads {
            self.keep_stand_ins(&mut pods, &objects, &mut memory.refusals).await;
        }
        memory.objects.retain(|uid, _| objects.iter().any(|object| object.uid() == uid));
        if objects.is_empty() {
            return Ok(());
        }
        for object in &objects {
            let Remembered { work, last, .. } = memory.objects.entry(object.uid().to_owned()).or_default();
            last.report = work.collect().or(last.report.take());
        }
        let (containers, sites) =
            tokio::try_join!(self.site.reads.containers().within(ANSWER), self.site.reads.sites().within(ANSWER))?;
        let mesh = Mesh { containers, sites };
        let mut running = FuturesUnordered::new();
        for (uid, remembered) in &mut memory.objects {
            let Some(object) = objects.iter().find(|object| object.uid() == uid) else { continue };
            let pod = pods.iter().find(|pod| pod.owns(object)).cloned();
            let kind = if object.has_stand_in() { "Pod" } else { "MobilePod" };
            let name = pod.as_ref().map_or(object.name(), StandIn::name);
            let actor = self.actor(&format!("{kind} {}/{name}", object.namespace()));
            running.push(acting::scope(Some(actor), self.reconcile(object.clone(), pod, &objects, &mesh, remembered)));
            if running.len() >= CONCURRENCY {
                running.next().await;
            }
        }
        while running.next().await.is_some() {}
        Ok(())
    }

    async fn reconcile(
        self: &Arc<Self>,
        mut object: MobilePod,
        mut pod: Option<StandIn>,
        all: &[MobilePod],
        mesh: &Mesh,
        remembered: &mut Remembered,
    ) {
        let done = match object.guest().map(|(container, node)| (container.to_owned(), node == self.cluster.node())) {
            Some((container, true)) => self.keep_guest(&mut object, mesh.container(&container), mesh, remembered).await,
            Some(_) => Ok(()),
            None => match self.takes_charge(&mut object, all, mesh).await {
                Ok(true) => self.keep(&mut object, pod.as_mut(), mesh, remembered).await,
                other => other.map(drop),
            },
        };
        if let Err(cause) = done {
            debug!(object = object.name(), %cause, "kubernetes.reconcile");
        }
    }

    /// Reconciles the `MobilePod` of a guest, a container from outside this cluster. Deleting the object removes the
    /// container only while it runs in this cluster.
    async fn keep_guest(
        self: &Arc<Self>,
        object: &mut MobilePod,
        container: Option<&ContainerView>,
        mesh: &Mesh,
        remembered: &mut Remembered,
    ) -> Result<(), Failure> {
        // An owner without a recent announcement may be in this cluster, so treat it as if it were.
        let is_here = |one: &ContainerView| {
            mesh.owner(one).is_none_or(|it| it.cluster.as_deref() == Some(self.name.cluster.as_str()))
        };
        let Some(container) = container.filter(|one| is_here(one) || one.offer.is_some()) else {
            return Ok(self.cluster.release(object).await?);
        };
        // The site from which it arrives need not obey this one.
        let binding = if is_here(container) {
            self.binding(object, container, &mut remembered.inspection).await
        } else {
            Binding::Unknown
        };
        match (binding, object.is_deleted() && is_here(container)) {
            (Binding::Own, true) => self.remove(object, &mesh.members(container), None, remembered).await,
            (Binding::Other, true) => Ok(self.cluster.release(object).await?),
            (Binding::Unknown, true) => {
                let why = "its container cannot be inspected: wait for its site, or remove it with `godwit rm`";
                self.report(object, "Terminating", why).await
            }
            (Binding::Other, false) => {
                let why = "its labels name another object's container: remove the labels that begin with godwit.io/";
                self.report(object, "Refused", why).await
            }
            (Binding::Unknown, false) if container.name != container_name(object) => Ok(()),
            (_, false) => self.show(object, container, mesh, None, &mut remembered.shown).await,
        }
    }

    /// Whether this node reconciles an object: as its keeper, or as the Lease holder while its keeper is lost. Claims a new one.
    async fn takes_charge(&self, object: &mut MobilePod, all: &[MobilePod], mesh: &Mesh) -> Result<bool, Failure> {
        if let Some(keeper) = object.status.keeper.as_deref() {
            let is_lost = self.election.borrow().is_silent(keeper);
            return Ok(keeper == self.cluster.node() || (is_lost && self.leads()));
        }
        if object.is_deleted() {
            self.cluster.release(object).await?;
            return Ok(false);
        }
        let is_wanted = match object.named_node() {
            Some(wanted) => wanted == self.cluster.node(),
            None if !mesh.is_accepting() || self.leaves_to_another_node(object, mesh) => false,
            None => !self.prefers_another_node(object, all, &mesh.sites).await,
        };
        if is_wanted {
            self.cluster.claim(object).await?;
        }
        Ok(is_wanted)
    }

    fn is_keeper(&self, object: &MobilePod) -> bool {
        object.status.keeper.as_deref() == Some(self.cluster.node())
    }

    async fn keep(
        self: &Arc<Self>,
        object: &mut MobilePod,
        pod: Option<&mut StandIn>,
        mesh: &Mesh,
        remembered: &mut Remembered,
    ) -> Result<(), Failure> {
        // Fall back to the container's name: the site may have stopped after deploying it but before writing its id to
        // the status.
        let (name, is_keeper) = (container_name(object), self.is_keeper(object));
        let is_its = |one: &&ContainerView| {
            let is_from_here = one.home == Some(self.context.me) || (!is_keeper && !one.foreign);
            one.name == name && one.tenant.is_none() && is_from_here
        };
        let mut container = match &object.status.container {
            Some(id) => mesh.container(id),
            None => mesh.containers.iter().find(is_its).filter(|_| object.status.template_digest.is_some()),
        };
        if let Some(candidate) = container {
            let is_recorded = object.status.container.is_some();
            match self.binding(object, candidate, &mut remembered.inspection).await {
                Binding::Own => {}
                // The status must also follow a container whose site is down.
                Binding::Unknown if is_recorded && candidate.name == container_name(object) => {}
                Binding::Unknown => return Ok(()),
                Binding::Other if is_recorded => return self.disown(object, remembered).await,
                Binding::Other => container = None,
            }
        }
        match container {
            Some(container) => self.keep_deployed(object, pod, &mesh.members(container), mesh, remembered).await,
            None if remembered.work.is_busy() => Ok(()),
            None if object.status.container.is_some() => self.keep_removed(object, pod, remembered).await,
            None if is_keeper => self.keep_pending(object, pod, mesh, &mut remembered.work).await,
            None => self.free_from_lost_keeper(object).await,
        }
    }

    /// Reconciles an object that has no container yet.
    async fn keep_pending(
        self: &Arc<Self>,
        object: &mut MobilePod,
        pod: Option<&mut StandIn>,
        mesh: &Mesh,
        work: &mut MemberWork,
    ) -> Result<(), Failure> {
        let is_misplaced = match object.named_node() {
            _ if !object.has_stand_in() => false,
            Some(node) => node != self.cluster.node(),
            None if work.problem.is_none() => false,
            None => !mesh.is_accepting() || self.fits_only_other_nodes(object, &mesh.sites).await,
        };
        if object.is_deleted() || is_misplaced {
            if self.has_unsettled_member(object).await {
                return Ok(());
            }
            if object.is_deleted() {
                return Ok(self.cluster.release(object).await?);
            }
            return Ok(self.cluster.set_status(object, MobilePodStatus::default()).await?);
        }
        if !may_deploy(object, pod.as_deref()) {
            return Ok(());
        }
        self.deploy_members(object, pod.as_deref(), &[], work).await;
        if let Some(problem) = &work.problem {
            self.report(object, "Refused", problem).await?;
        }
        if let Some(pod) = pod {
            self.cluster.set_stand_in_status(pod, StandInStatus::Waiting(work.problem.as_deref())).await?;
        }
        Ok(())
    }

    /// Lets another node claim an object without a container. A container runs before the ledger has it, so a deployment that has
    /// begun is given up only once the keeper's Node is deleted.
    async fn free_from_lost_keeper(&self, object: &mut MobilePod) -> Result<(), Failure> {
        let keeper = object.status.keeper.clone().unwrap_or_default();
        if object.status.template_digest.is_some() && self.cluster.has_node(&keeper).await? {
            let why = format!(
                "the site of the node {keeper} was lost while it deployed, and may run a container: start it again, or \
                 `kubectl delete node {keeper}` if the machine is gone"
            );
            return self.report(object, "Unknown", &why).await;
        }
        Ok(self.cluster.set_status(object, MobilePodStatus::default()).await?)
    }

    /// Reconciles an object whose recorded container this site's ledger lacks.
    async fn keep_removed(
        &self,
        object: &mut MobilePod,
        pod: Option<&mut StandIn>,
        remembered: &mut Remembered,
    ) -> Result<(), Failure> {
        // This site may be behind the one that has recorded the container.
        let recorded = object.status.container.as_ref().and_then(|id| id.parse::<ContainerId>().ok());
        if let Some(id) = recorded.filter(|_| object.has_stand_in() || !self.is_keeper(object))
            && self.event_loop.core(move |core| core.is_named(&id)).await? != Some(false)
        {
            return Ok(());
        }
        if let Some(pod) = pod {
            self.mirror(object, pod, &remembered.last, None).await?;
            self.cluster.set_stand_in_status(pod, StandInStatus::Removed).await?;
        }
        if object.is_deleted() || object.has_stand_in() {
            return Ok(self.cluster.release(object).await?);
        }
        self.publish(object, None, remembered).await?;
        let why = "its container was removed from the mesh: delete this object, and apply it again";
        self.report(object, "Removed", why).await
    }

    /// Reconciles an object whose first container, with which `members` begins, is in the ledger.
    async fn keep_deployed(
        self: &Arc<Self>,
        object: &mut MobilePod,
        pod: Option<&mut StandIn>,
        members: &[&ContainerView],
        mesh: &Mesh,
        remembered: &mut Remembered,
    ) -> Result<(), Failure> {
        let first = members[0];
        // A removal brings its own reports, and those of a group that has lost members lack their exit codes.
        let is_stuck = remembered.work.problem.is_some() || first.state == ContainerState::Unknown;
        let is_read = is_stuck || !object.is_deleted();
        if is_read && !pod.as_deref().is_some_and(StandIn::has_ended) {
            self.read_report(object, members, &mut remembered.last).await;
        }
        if object.is_deleted() {
            self.remove(object, members, pod.as_deref().and_then(StandIn::grace_s), remembered).await?;
        } else {
            let problem = self.complete(object, pod.as_deref(), members, mesh, &mut remembered.work).await;
            self.show(object, first, mesh, problem, &mut remembered.shown).await?;
        }
        if let Some(pod) = pod {
            return self.mirror(object, pod, &remembered.last, remembered.work.problem.as_deref()).await;
        }
        let runs = !matches!(first.state, ContainerState::Stopped | ContainerState::Failed) && !object.is_deleted();
        let serves = runs && remembered.last.report.as_ref().is_none_or(|report| report.is_ready);
        self.publish(object, serves.then(|| first.address.to_string()), remembered).await
    }

    /// Deploys the containers that a new group lacks, or else applies changes of the `spec`. Returns what is wrong.
    async fn complete(
        self: &Arc<Self>,
        object: &mut MobilePod,
        pod: Option<&StandIn>,
        members: &[&ContainerView],
        mesh: &Mesh,
        work: &mut MemberWork,
    ) -> Option<String> {
        let is_unchanged = object.status.template_digest == Some(MobilePod::digest(&object.spec.template.to_string()));
        let names = if is_unchanged && members[0].group.is_some() { member_names(object) } else { Vec::new() };
        let missing = names.into_iter().find(|(_, name)| members.iter().all(|member| member.name != *name));
        match missing {
            None => self.update(object, members, mesh).await.err().map(|cause| cause.to_string()),
            // A generation is first observed when the group is whole.
            Some((name, _)) if object.status.observed_generation.is_some() => {
                Some(format!("its container {name} was removed from the mesh: delete it, so that it can be replaced"))
            }
            Some(_) => {
                if self.is_keeper(object) && may_deploy(object, pod) {
                    self.deploy_members(object, pod, members, work).await;
                }
                work.problem.clone()
            }
        }
    }

    /// Takes another object's container out of an object's status and Services.
    async fn disown(&self, object: &mut MobilePod, remembered: &mut Remembered) -> Result<(), Failure> {
        self.publish(object, None, remembered).await?;
        let MobilePodStatus { keeper, template_digest, .. } = object.status.clone();
        let status = MobilePodStatus { keeper, template_digest, state: Some("Pending".into()), ..Default::default() };
        Ok(self.cluster.set_status(object, status).await?)
    }

    /// Removes a deleted object's containers. A later round releases the object, once the ledger has retired them.
    async fn remove(
        self: &Arc<Self>,
        object: &mut MobilePod,
        members: &[&ContainerView],
        grace_s: Option<u32>,
        remembered: &mut Remembered,
    ) -> Result<(), Failure> {
        self.remove_members(object, members, grace_s, &mut remembered.work);
        match &remembered.work.problem {
            Some(problem) => self.report(object, "Terminating", problem).await,
            None => Ok(()),
        }
    }

    pub(super) async fn clients(&self, object: &MobilePod) -> Result<Vec<ClientId>, ApiProblem> {
        let enrolled = self.site.reads.clients().within(ANSWER).await?;
        let resolve = |name: &String| {
            let named = enrolled.iter().find(|client| client.name == *name).map(|client| client.client);
            named.or_else(|| name.parse().ok()).ok_or_else(|| invalid(format!("the mesh has no client `{name}`")))
        };
        object.spec.clients.iter().map(resolve).collect()
    }

    /// Applies changes of the object's `spec` to the container, once for each generation.
    async fn update(&self, object: &mut MobilePod, members: &[&ContainerView], mesh: &Mesh) -> Result<(), Failure> {
        let (view, container) = (members[0], members[0].container);
        if object.status.observed_generation != object.generation() {
            let wanted = self.clients(object).await?;
            let lacking = |these: &[ClientId], those: &[ClientId]| {
                these.iter().filter(|it| !those.contains(it)).copied().collect()
            };
            let (add, remove): (Vec<_>, Vec<_>) = (lacking(&wanted, &view.clients), lacking(&view.clients, &wanted));
            if !(add.is_empty() && remove.is_empty()) {
                let bind = Operation::Bind { add: List::first(add), remove: List::first(remove) };
                self.command(Target::Container(container), bind).await?;
            }
            let (action, every) = protection(object).map_err(invalid)?;
            // The constraints come before a standby is sought, and after the end of a protection, which a pin needs.
            if action != OnSiteLoss::Wait {
                self.constrain(object, members).await?;
            }
            let present = view.protection.as_ref().map(|it| (it.on_site_loss, it.checkpoint_every_ms));
            if present.map_or(action != OnSiteLoss::Wait, |(its, interval)| {
                its != action || every.is_some_and(|it| it != interval)
            }) {
                let protect = Operation::Protect { on_site_loss: Some(action), every };
                self.command(Target::Container(container), protect).await?;
            }
            if action == OnSiteLoss::Wait {
                self.constrain(object, members).await?;
            }
            let move_to = object.spec.move_to.clone();
            if let Some(name) = move_to
                .as_ref()
                .filter(|name| object.status.move_to.as_ref() != Some(name) && **name != view.owner_name)
            {
                let site = mesh.sites.iter().find(|site| site.name == *name);
                let prefer =
                    Some(site.ok_or_else(|| invalid(format!("spec.moveTo: the mesh has no site `{name}`")))?.site);
                self.command(Target::Container(container), Operation::Migrate { prefer, force: false }).await?;
            }
            let status = MobilePodStatus { observed_generation: object.generation(), move_to, ..object.status.clone() };
            self.cluster.set_status(object, status).await?;
        }
        if object.status.template_digest != Some(MobilePod::digest(&object.spec.template.to_string())) {
            let why = "spec.template has changed, and the container runs on with the former one";
            return Err(invalid(why.to_owned())
                .remedy("delete this object and apply it again, which loses its state")
                .into());
        }
        Ok(())
    }

    async fn constrain(&self, object: &MobilePod, members: &[&ContainerView]) -> Result<(), ApiProblem> {
        let wanted = constraints(object).map_err(invalid)?;
        if wanted.is_empty() {
            return Ok(());
        }
        for member in members {
            self.command(Target::Container(member.container), Operation::Constrain(Box::new(wanted.clone()))).await?;
        }
        Ok(())
    }

    /// Whether a new object's constraints exclude this node, and allow another of its cluster, which then claims it.
    fn leaves_to_another_node(&self, object: &MobilePod, mesh: &Mesh) -> bool {
        let Ok(wanted) = constraints(object) else { return false };
        let is_node = |site: &&SiteView| {
            site.announced.as_ref().is_some_and(|it| it.cluster.as_deref() == Some(self.name.cluster.as_str()))
        };
        let allowed: Vec<_> = mesh.sites.iter().filter(is_node).filter(|site| selects(&wanted, site)).collect();
        !allowed.is_empty() && !allowed.iter().any(|site| site.local)
    }

    async fn publish(
        &self,
        object: &MobilePod,
        address: Option<String>,
        remembered: &mut Remembered,
    ) -> Result<(), Failure> {
        // Services select a stand-in by themselves.
        if !object.has_stand_in()
            && remembered.published.is_none_or(|(at, had)| at.elapsed() > PUBLISHING || had != address.is_some())
            && let Ok(template) = template(object)
        {
            self.cluster.publish(object, &template.for_services(), address.as_deref()).await?;
            remembered.published = Some((Instant::now(), address.is_some()));
        }
        Ok(())
    }
}
