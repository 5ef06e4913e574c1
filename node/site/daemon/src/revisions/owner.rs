//! The owner's side of an order for a revision: all checks and the image first, and only then the update.

use std::collections::{BTreeMap, BTreeSet};
use std::env::consts::ARCH;
use std::net::IpAddr;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::revision::{ImageChoice, RevisionOrder};
use godwit_api::operation::unexpected;
use godwit_api::view::{Deploy, MAX_PORTS, Port, Revised, RevisionOutcome};
use godwit_containers::Spec;
use godwit_containers::containers::port_book::PortOps;
use godwit_containers::traits::{LifecycleOps, StateOps};
use godwit_daemon_core::activity::Request;
use godwit_daemon_core::admission::Way;
use godwit_daemon_core::lifecycle::held_volumes::lasting_names;
use godwit_daemon_core::lifecycle::updates::{AdmittedRevision, Failure, attributes};
use godwit_daemon_core::lifecycle::{Lifecycle, adoption};
use godwit_daemon_core::loop_core::LoopCore;
use godwit_daemon_core::problem::{engine, unknown, unwelcome};
use godwit_daemon_core::remote::wire::Frame;
use godwit_daemon_core::spec::{Assigned, split};
use godwit_daemon_core::{port_conflicts, volume_names};
use godwit_ledger::refusal::{Refusal, VolumeObstacle};
use godwit_options::is_unnamed_of;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::capacity::Capacity;
use godwit_protocol::container::Image;
use godwit_protocol::operator::Home;
use godwit_protocol::{ContainerId, ImageId, MilliCpu, SiteId};
use serde::{Deserialize, Serialize};

use super::changes::{Changes, check_fixed};
use super::image::Stream;
use super::{Revisions, check_revisable, refused};

/// The owner's answer to an order without a signature.
#[derive(Serialize, Deserialize)]
pub(crate) struct Prepared {
    /// The image, unless it is the one that the container has.
    image: Option<ImageId>,
    architecture: String,
    /// The ports, with the host ports that the owner has chosen.
    ports: List<Port, MAX_PORTS>,
    port_addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    /// Whether the container keeps its writable layer. An owner of 0.4.0 drops the layer at any restart.
    #[serde(default)]
    pub keeps_layer: bool,
}

impl Prepared {
    /// Takes the choices that the order has left to the owner, and returns the new image.
    pub fn accept(self, order: &RevisionOrder, deploy: &mut Deploy) -> Result<Option<ImageId>, ApiProblem> {
        let offered = order.offered.as_ref().filter(|_| self.architecture == ARCH).map(|(image, _)| *image);
        let is_ordered = |image| match (offered, order.image) {
            (Some(wanted), _) | (None, ImageChoice::Exact(wanted)) => image == wanted,
            (None, choice) => choice == ImageChoice::Named,
        };
        let open = std::mem::take(&mut deploy.options.network.any_ports);
        let chosen = self.ports.strip_prefix(&deploy.ports[..]).filter(|chosen| chosen.len() == open.len());
        for key in chosen.filter(|_| self.image.is_none_or(is_ordered)).ok_or_else(unexpected)?.iter().map(Port::key) {
            deploy
                .options
                .network
                .port_addresses
                .extend(self.port_addresses.get(&key).cloned().map(|only| (key, only)));
        }
        deploy.ports = self.ports;
        Ok(self.image)
    }
}

impl Revisions {
    pub async fn revise_here(
        self: &std::sync::Arc<Self>,
        container: ContainerId,
        order: RevisionOrder,
        way: Way,
        stream: Stream<'_>,
    ) -> Result<Frame, ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        check_revisable(&state, &container)?;
        self.event_loop.core(move |core| core.check(&container, Request::Draft)).await??;
        let old = self.specification(container, None, stream.0).await?;
        if order.base != state.revision(&container) {
            return Err(refused(&Refusal::StaleRevision));
        }
        let present = self.deployment_of(&state, &container, order.base, old.clone())?;
        check_fixed(&state, &container, &present, &order.deploy)?;
        let baseline = order.deploy.options.host.baseline.filter(|new| Some(*new) != present.options.host.baseline);
        self.event_loop
            .core(move |core| godwit_daemon_core::lifecycle::admission::check_baseline(core, baseline))
            .await??;
        let admission = self.context.admission_at(&state);
        admission.check_new(&way, &order.deploy)?;
        let deploy = self.fit_revision(&present, order.deploy.clone()).await?;

        let scope = old.deploy.volume_scope.unwrap_or_else(|| state.first_name_scope(&container));
        let assigned =
            Assigned { container, name: Text::clipped(&old.deploy.name), address: old.deploy.address, scope };
        let (wanted, registered) = split(deploy.clone(), assigned);
        wanted.check().map_err(|bad| ApiProblem::new(Kind::Invalid, bad.to_string()))?;
        let (admitted, _) = admission.admit_new(&way, &deploy, &wanted)?;
        self.check_new_ports(state.home(&container).as_ref(), &old.deploy, &wanted)?;

        let _hold = self.context.runtime.image_book.hold_arrivals();
        let image =
            self.obtain_image(&state, container, (&order, &way), stream).await?.filter(|id| *id != old.image.id);
        let (Changes { fields, restarts, recreates }, new) =
            (Changes::between(&present, &deploy, image.is_some()), deploy.clone());
        let keeps_layer = !recreates;
        let has = self.event_loop.capacity().await?;
        let reserve = move |core: &mut LoopCore| {
            check_room(core, &has, &container, &present, &new, restarts)?;
            reserve_budget(core, container, &present, &new)
        };
        let _reserved = self.event_loop.core(reserve).await??;
        let substitute =
            order.trial.start_first.then(|| self.substitute_for(&state, container, &deploy)).transpose()?;
        let Some(signed) = order.signed.clone() else {
            let (ports, port_addresses) = (deploy.ports, deploy.options.network.port_addresses);
            return self.remote.answer(Ok(Prepared {
                image,
                architecture: ARCH.to_owned(),
                ports,
                port_addresses,
                keeps_layer,
            }));
        };

        let recorded = state.container(&container).ok_or_else(|| unknown(&container))?.register.image.id;
        let (body, expected) = (&signed.body, (container, image.unwrap_or(recorded), registered.profile, restarts));
        if (body.container, body.image.id, body.profile, body.restarts) != expected
            || body.number != state.last_revision(&container).saturating_add(1)
            || !attributes::covers(&self.context, &state, &container, (&body.attributes, &deploy))
        {
            return Err(refused(&Refusal::StaleRevision));
        }
        let spec = Spec { image: Image { id: image.unwrap_or(old.image.id), reference: deploy.image }, deploy: wanted };
        self.archive(container, order.base, old.clone()).await?;
        let mut revised = Revised::new(container, body.number, RevisionOutcome::Updated);
        (revised.changes, revised.restarts) = (fields, restarts);
        let body = body.clone();
        if self.must_wait(&body).await {
            return self.remote.answer(self.defer(order, way, revised).await);
        }
        let revision = AdmittedRevision { spec, admitted, signed, trial: order.trial, keeps_layer };
        let (this, image, unchanged) =
            (std::sync::Arc::clone(self), revision.spec.image.id, Revised { revision: order.base, ..revised.clone() });
        let task = self.lifecycle.for_one_task();
        let lifecycle = task.clone();
        let update =
            Box::pin(async move { this.make_revision(&lifecycle, revision, revised, order.base, old.deploy).await });
        self.remote.answer(match substitute.filter(|_| restarts) {
            Some(deploy) => self.behind_substitute(&task, (deploy, way, image), order.trial, unchanged, update).await,
            None => match update.await {
                // A job's run has begun since the check above.
                Err(ApiProblem { kind: Kind::Conflict, .. }) if self.must_wait(&body).await => {
                    self.defer(order, way, unchanged).await
                }
                updated => updated,
            },
        })
    }

    /// Runs the update, and completes its answer.
    async fn make_revision(
        &self,
        lifecycle: &Lifecycle,
        revision: AdmittedRevision,
        mut revised: Revised,
        base: u32,
        old: godwit_containers::Deploy,
    ) -> Result<Revised, ApiProblem> {
        let (runtime, home) = (&self.context.runtime, self.context.ledger.borrow().home(&revised.container));
        let (scope, new) = (self.context.kept_scope(home.as_ref()), &revision.spec.deploy);
        let [mut added, had] = [&revision.spec.deploy, &old].map(|deploy| lasting_names(&deploy.options));
        added.retain(|name| !had.contains(name));
        added.push(new.options.unnamed_prefix(&new.name, new.container));
        let _volumes = self.lifecycle.lock_volumes(scope, &added).await?;
        adoption::prepare(&self.context, home.as_ref(), new)?;
        self.check_may_adopt(revision.signed.author, new, &old)?;
        let (before, starts) = (runtime.kept_volumes(scope).await.map_err(engine)?, revision.trial.start);
        let (container, both) = (revised.container, [old, revision.spec.deploy.clone()]);
        let was_down = matches!(runtime.state(container).await, Ok(godwit_containers::State::Ended { .. }));
        if let Some(failure) = lifecycle.revise(revision).await? {
            if failure.stays {
                return Err(not_rolled_back(&both[1].name, revised.revision, base, failure));
            }
            revised = rolled_back(Revised { revision: base, ..revised }, failure);
        } else if both[1].options.host.schedule.is_some() {
            // After a failure the keeper drops it, as a revision of an outdated base.
            drop(self.drop_waiting(&mut revised).await);
            revised.notes.push("a job has no trial: its next run has this revision".to_owned());
        } else if !starts
            && matches!(runtime.state(revised.container).await, Ok(godwit_containers::State::Ended { .. }))
        {
            revised.notes.push("the container is not running; `godwit start` starts it".to_owned());
        } else if !starts && was_down {
            revised.notes.push("the container had ended, and was started again".to_owned());
        }
        // Other containers of the scope may have left volumes meanwhile.
        let is_its_own = |name: &String| {
            both.iter().any(|one| {
                one.options.named_volumes.contains_key(name)
                    || is_unnamed_of(&one.options.unnamed_prefix(&one.name, container), name)
            })
        };
        drop(self.context.carry_kept_volumes(home.as_ref().and_then(|home| home.tenant.as_ref())));
        let kept = runtime.kept_volumes(scope).await.unwrap_or_default();
        let left = kept.into_iter().filter(|name| !before.contains(name) && is_its_own(name));
        let site = self.context.name_of(&self.context.me);
        revised
            .notes
            .extend(left.map(|name| format!("a volume is no longer mounted; {site} keeps its data as `{name}`")));
        Ok(revised)
    }

    /// Refuses a revision that would mount a kept volume which its signer may not use.
    fn check_may_adopt(
        &self,
        signer: SiteId,
        new: &godwit_containers::Deploy,
        old: &godwit_containers::Deploy,
    ) -> Result<(), ApiProblem> {
        let (state, me) = (self.context.ledger.borrow().clone(), &self.context.me);
        let home = state.home(&new.container);
        let (scope, tenant) =
            (self.context.kept_scope(home.as_ref()), home.as_ref().and_then(|home| home.tenant.as_ref()));
        if state.volume_user(signer).may_use(me, scope, tenant) {
            return Ok(());
        }
        let is_adopted = |name: &str| {
            new.options.named_volumes.contains_key(name) && !old.options.named_volumes.contains_key(name)
                || new.options.volume_prefix.as_ref().is_some_and(|prefix| is_unnamed_of(prefix, name))
        };
        let mut kept =
            new.volume_scope.into_iter().chain([scope]).flat_map(|it| self.context.volume_store().in_scope(it));
        match kept.find(|id| is_adopted(id.name.as_str())) {
            Some(id) => Err(volume_names::refused(&state, me, id.name.as_str(), VolumeObstacle::NotAllowed)),
            None => Ok(()),
        }
    }

    /// Cancels a container's update, and reports how that has ended.
    pub async fn cancel_update(&self, container: ContainerId) -> Result<Revised, ApiProblem> {
        let trial = self.context.ledger.borrow().trial(&container);
        self.lifecycle.cancel_update(container, true).await?;
        let revision = self.event_loop.core(move |core| core.ledger.state().revision(&container)).await?;
        let mut revised = Revised::new(container, revision, RevisionOutcome::RolledBack);
        if !self.drop_waiting(&mut revised).await? && trial.is_none_or(|trial| trial == revision) {
            return Err(ApiProblem::new(Kind::Conflict, "the update has ended before it could be cancelled")
                .remedy("`godwit history` shows how; another `godwit rollback` returns to the revision before"));
        }
        Ok(revised)
    }

    /// As [`Self::fit_to_host`]. A container keeps a CPU limit with which it has arrived from a larger site.
    pub(super) async fn fit_revision(&self, present: &Deploy, deploy: Deploy) -> Result<Deploy, ApiProblem> {
        let cpu_m = deploy.cpu_m;
        let checked = Deploy { cpu_m: if cpu_m == present.cpu_m { MilliCpu(0) } else { cpu_m }, ..deploy };
        Ok(Deploy { cpu_m, ..self.deployments.fit_to_host(checked).await? })
    }

    fn check_new_ports(
        &self,
        home: Option<&Home>,
        old: &godwit_containers::Deploy,
        new: &godwit_containers::Deploy,
    ) -> Result<(), ApiProblem> {
        let present = old.local_ports();
        for port in new.local_ports().into_iter().filter(|port| !present.iter().any(|its| its.is_at(port))) {
            let addresses: Vec<_> = port.addresses(&new.options.network).into_iter().flatten().collect();
            if let Some(conflict) = self.context.runtime.port_conflict(new.container, port, &addresses) {
                return Err(port_conflicts::denied(&self.context, home, &port, conflict));
            }
        }
        Ok(())
    }
}

/// The answer to an update that has failed. `revised` names the revision that is in force.
pub(super) fn rolled_back(
    mut revised: Revised,
    Failure { reason, detail, log, unrevived, lease_lapsed, .. }: Failure,
) -> Revised {
    let base = revised.revision;
    revised.notes.extend(unrevived.map(|problem| format!("revision {base} does not start either: {}", problem.error)));
    let reason = Some(detail.map_or_else(|| reason.clone(), |detail| format!("{reason}: {detail}")));
    Revised { outcome: RevisionOutcome::RolledBack, reason, log, lease_lapsed, ..revised }
}

/// The error of an update that has failed, and whose revision stays in force.
fn not_rolled_back(name: &str, number: u32, base: u32, Failure { reason, detail, .. }: Failure) -> ApiProblem {
    let detail = detail.map(|detail| format!(": {detail}")).unwrap_or_default();
    ApiProblem::new(Kind::Failed, format!("revision {number} has not passed its trial, and stays in force: {reason}{detail}"))
        .remedy(format!(
            "its image may have migrated the data in its volumes. See `godwit logs {name}`; `godwit rollback {name}` starts \
             revision {base} on the volumes as they are"
        ))
}

/// Counts a revision's changed limits against its operator's budget, for as long as the result is kept.
fn reserve_budget(
    core: &mut LoopCore,
    id: ContainerId,
    old: &Deploy,
    new: &Deploy,
) -> Result<Option<std::sync::Arc<()>>, ApiProblem> {
    let [before, after] = [old, new].map(|it| split(it.clone(), Assigned::placeholder()).1.profile);
    if (before.cpu, before.memory, before.gpu) == (after.cpu, after.memory, after.gpu) {
        return Ok(None);
    }
    core.site.begin_start(id, core.ledger.state().container_attributes(&id), &after).map(Some).map_err(unwelcome)
}

/// Refuses a memory limit that would kill the running process, and more for another operator's container than this site has free.
fn check_room(
    core: &LoopCore,
    has: &Capacity,
    id: &ContainerId,
    old: &Deploy,
    new: &Deploy,
    restarts: bool,
) -> Result<(), ApiProblem> {
    let used = core.load.containers.get(id).map_or(0, |used| used.memory.0);
    if !restarts && new.memory_bytes != old.memory_bytes && (1..=used).contains(&new.memory_bytes.0) {
        return Err(ApiProblem::new(
            Kind::Conflict,
            format!("the container uses {} MiB, more than the new limit", used >> 20),
        )
        .remedy("choose a higher limit, or stop the container first"));
    }
    let is_own = core.ledger.state().home(id).is_some_and(|home| core.context.has_operator_of(&home));
    let [(old_cpu, old_memory), (cpu, memory)] = [old, new]
        .map(|it| (it.reservation.cpu_m.unwrap_or(it.cpu_m), it.reservation.memory_bytes.unwrap_or(it.memory_bytes)));
    if is_own || (cpu <= old_cpu && memory <= old_memory) {
        return Ok(());
    }
    let lacking = if memory.minus(old_memory) > has.memory.total.minus(has.memory.used).minus(has.memory.reserved) {
        "memory"
    } else if cpu.minus(old_cpu) > has.cpu.total.minus(has.cpu.used).minus(has.cpu.reserved) {
        "CPU time"
    } else {
        return Ok(());
    };
    Err(ApiProblem::new(Kind::Conflict, format!("the container's site has too little free {lacking} for that"))
        .remedy("give it a lower reservation, or migrate it first"))
}
