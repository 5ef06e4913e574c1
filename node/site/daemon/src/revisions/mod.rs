//! Executes `Operation::Update` at the caller's site: it drafts the revision, has the owner check it, and signs it. Both may be
//! one site. The ledger judges a revision by its signer, so the patch is applied here and not at the owner.
//!
//! ```text
//! caller's site                     owner
//!   |-- Specification ---------------->|  the present one, to which the patch applies
//!   |-- Revise ----------------------->|  admits the draft, and gets its image
//!   |-- Revise, signed --------------->|  the update itself: lifecycle/update
//! ```

mod archive;
pub(crate) mod changes;
pub(crate) mod image;
mod member;
mod owner;
mod stale_tag;
mod substitute;
mod waiting;

use std::env::consts::ARCH;
use std::sync::Arc;

use changes::Changes;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Code, Kind};
use godwit_api::lasting::{LastingSettings, Source};
use godwit_api::operation::revision::RevisionOrder;
use godwit_api::operation::{Operation, Target};
use godwit_api::revision::{ImageWish, RevisionDraft};
use godwit_api::tenancy::Tenancy;
use godwit_api::view::{
    Deploy, Revise, Revised, RevisionOutcome, RevisionState, RevisionView, Rollback, VolumeView, is_kept_for,
};
use godwit_containers::Spec;
use godwit_containers::traits::ImageOps;
use godwit_daemon_core::admission::{Principal, Way};
use godwit_daemon_core::backups::Backups;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::handoff::ImageTransfers;
use godwit_daemon_core::lifecycle::Lifecycle;
use godwit_daemon_core::lifecycle::updates::attributes::{self, refused};
use godwit_daemon_core::loop_core::{Completion, LoopHandle};
use godwit_daemon_core::ports::PortHome;
use godwit_daemon_core::problem::{privileged, unknown};
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::spec::{self, Registered};
use godwit_daemon_core::volumes::Volumes;
use godwit_ledger::refusal::{Refusal, VolumeObstacle};
use godwit_ledger::state::{State, StoredRevision};
use godwit_options::clock::now;
use godwit_options::volume::unnamed_volume;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::cluster::PodHome;
use godwit_protocol::container::Image;
use godwit_protocol::policy::facts::ImageVariants;
use godwit_protocol::profile::{Instance, Urgency};
use godwit_protocol::record::revision::{Revision, RevisionOutcome as Outcome};
use godwit_protocol::version::RELEASE_5_RULES;
use godwit_protocol::{ContainerId, ImageId, Millis, Signed};
pub(crate) use owner::Prepared;

use crate::deployments::Deployments;

/// The time within which the owner must begin a signed revision. It has the image by then.
const SIGNATURE_LIFE: Millis = Millis(300_000);

/// The note on a rollback that changes nothing, as after an update of only the lasting settings.
pub(crate) const FURTHER_BACK: &str = "`godwit history` lists the revisions, and `rollback --to N` goes further back";

/// The handle of revisions, at the site that orders them and at the owner.
pub(super) struct Revisions {
    pub context: Arc<SiteContext>,
    pub event_loop: LoopHandle,
    pub remote: Arc<Remote>,
    pub lifecycle: Lifecycle,
    pub backups: Arc<Backups>,
    pub volumes: Arc<Volumes>,
    pub images: ImageTransfers,
    pub deployments: Arc<Deployments>,
}

impl Revisions {
    /// A container's history, from the ledger.
    pub fn revisions(&self, container: &ContainerId) -> Result<Vec<RevisionView>, ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        state.container(container).ok_or_else(|| unknown(container))?;
        let view = |stored: StoredRevision| {
            let (state, reason) = match stored.outcome {
                Outcome::OnTrial => (RevisionState::Trial, None),
                _ if stored.number == state.revision(container) => (RevisionState::Current, None),
                Outcome::Kept => (RevisionState::Earlier, None),
                Outcome::RolledBack(reason) => (RevisionState::RolledBack, Some(reason.to_string())),
                Outcome::Lost => (RevisionState::Lost, None),
            };
            RevisionView {
                revision: stored.number,
                image: stored.image.reference.to_string(),
                image_id: stored.image.id,
                cpu_m: stored.profile.cpu,
                memory_bytes: stored.profile.memory,
                time_ms: stored.at,
                site_name: stored.by.map(|site| self.context.name_of(&site)),
                changes: stored.changed.iter().map(ToString::to_string).collect(),
                returns_to: stored.returns_to,
                state,
                reason,
                restorable: state == RevisionState::Earlier,
            }
        };
        Ok(state.revisions(container).into_iter().map(view).collect())
    }

    pub async fn update(
        self: &Arc<Self>,
        container: ContainerId,
        patch: Revise,
        tenancy: Tenancy,
    ) -> Result<Revised, ApiProblem> {
        let mut draft = self.draft(container, None, &tenancy.caller).await?;
        let source = Source::of_request(patch.deploy.as_deref());
        draft.edit(patch)?;
        // `apply` has carried the lasting settings already, since it may have to recreate the container.
        let notes =
            (source == Source::Command).then(|| LastingSettings::of(&draft.present).carry(&mut draft.deploy, source));
        let mut revised = self.submit(draft, tenancy).await?;
        if revised.outcome != RevisionOutcome::RolledBack {
            revised.notes.extend(notes.unwrap_or_default().ended);
        }
        Ok(revised)
    }

    pub async fn roll_back(
        self: &Arc<Self>,
        container: ContainerId,
        to: Rollback,
        tenancy: Tenancy,
    ) -> Result<Revised, ApiProblem> {
        let mut draft = self.draft(container, Some(to), &tenancy.caller).await?;
        let notes = LastingSettings::of(&draft.present).carry(&mut draft.deploy, Source::Past);
        let mut revised = self.submit(draft, tenancy).await?;
        revised.notes.extend(notes.kept);
        if revised.outcome == RevisionOutcome::Unchanged {
            revised.notes.push(FURTHER_BACK.to_owned());
        }
        Ok(revised)
    }

    /// A draft that equals a container's present revision, or an earlier one.
    async fn draft(
        &self,
        container: ContainerId,
        rollback: Option<Rollback>,
        caller: &Caller,
    ) -> Result<RevisionDraft, ApiProblem> {
        self.context.await_declaration().await;
        let state = self.event_loop.core(|core| core.check_awake().map(|()| core.ledger.state().clone())).await??;
        if let Some(name) = state.fleet_of(&container).map(|fleet| &fleet.name) {
            return Err(ApiProblem::new(Kind::Conflict, format!("the container is a member of the fleet {name}"))
                .remedy(format!("change the whole fleet: `godwit update {name}`, or `godwit rollback {name}`")));
        }
        check_revisable(&state, &container)?;
        state.check_reviser(&self.context.me, &container).map_err(|why| refused(&why))?;
        let way = Way::Update(Principal::Local(caller.clone()));
        self.context.admission_at(&state).check(&way, &container).map_err(privileged)?;

        let (base, question) = (state.revision(&container), Operation::Specification(container, None));
        let spec: Spec = self.remote.ask(Target::Container(container), caller, question).await?;
        let present = self.deployment_of(&state, &container, base, spec.clone())?;
        self.archive(container, base, spec).await?;
        let (deploy, image) = match rollback {
            None => (present.clone(), ImageWish::Present),
            Some(Rollback { to, .. }) => {
                let number = rollback_target(&state, &container, to)?;
                let spec = self.find_archived(&state, container, number, caller).await?;
                (self.deployment_of(&state, &container, number, spec)?, ImageWish::OfRevision(number))
            }
        };
        Ok(RevisionDraft { deploy, image, ..RevisionDraft::of(container, base, present) })
    }

    /// Joins a revision's specification with the ledger's part of it.
    fn deployment_of(&self, state: &State, id: &ContainerId, number: u32, spec: Spec) -> Result<Deploy, ApiProblem> {
        let (stored, mut registered) =
            stored(state, id, number).zip(Registered::of(state, id)).ok_or_else(|| unknown(id))?;
        if number != state.revision(id) {
            registered.profile = stored.profile;
            registered.naming = stored.attributes.get().unwrap_or_default();
            registered.reservation = stored.attributes.get().unwrap_or_default();
        }
        let profile = stored.attributes.get().map(|urgency: Urgency| urgency.profile);
        let (hostname, image) = (spec.deploy.hostname.clone(), stored.image.reference);
        let deploy = Deploy { hostname, image, profile, ..spec::request_of(spec.deploy, registered) };
        if !attributes::covers(&self.context, state, id, (&stored.attributes, &deploy)) {
            let error = format!("revision {number} has privileges, volumes or ports that the ledger does not record");
            return Err(
                ApiProblem::new(Kind::Conflict, error).remedy("a site that ran it has changed it, so deploy it again")
            );
        }
        Ok(deploy)
    }

    /// Holds a draft to the rules and the quota of a deployment, and carries it out. Only a dry run ends with its client.
    async fn submit(self: &Arc<Self>, mut draft: RevisionDraft, tenancy: Tenancy) -> Result<Revised, ApiProblem> {
        let claim = tenancy.admit_revision(&mut draft).await?;
        let (this, is_dry_run) = (Arc::clone(self), draft.is_dry_run);
        let work = async move {
            // A tenant's quota would not count a revision while it waits for a job's run.
            let (may_wait, _claim) = (claim.is_none() && draft.deploy.options.host.schedule.is_some(), claim);
            this.carry_out(draft, tenancy.caller, may_wait).await
        };
        if is_dry_run { work.await } else { Completion::spawn(work).wait().await }
    }

    async fn carry_out(
        self: Arc<Self>,
        mut draft: RevisionDraft,
        caller: Caller,
        may_wait: bool,
    ) -> Result<Revised, ApiProblem> {
        let (container, state) = (draft.container, self.context.ledger.borrow().clone());
        if state.group(&container).is_some() || state.protected(&container).is_some() {
            // Protection sets these two, and the members of a group have the same mode.
            (draft.deploy.mode, draft.deploy.max_dependency_ms) = (draft.present.mode, draft.present.max_dependency_ms);
        }
        self.backups.choose_store(&mut draft.deploy, draft.present.options.host.backup.as_ref())?;
        changes::check_fixed(&state, &container, &draft.present, &draft.deploy)?;
        if draft.trial.start_first {
            substitute::check(&state, &container, &draft.deploy)?;
        }
        Arc::clone(&self).check_new_volumes(&state, &draft, &caller).await?;
        let (mut draft, _) = self.record_of(draft, &caller).await?;

        let _hold = self.context.runtime.image_book.hold_arrivals();
        let present = stored(&state, &container, draft.base).ok_or_else(|| unknown(&container))?.image.id;
        let passed_over = self.pass_over_stale_tag(&mut draft, present).await?;
        let (image, own) = self.choose_image(&state, &draft, &caller).await?;
        let (base, trial, offered) = (draft.base, draft.trial, own.map(|id| (id, Text::clipped(ARCH))));
        let order = RevisionOrder { deploy: draft.deploy.clone(), base, image, offered, trial, signed: None };
        let prepared: Prepared = self.order(container, &caller, order.clone()).await?;
        let keeps_layer = prepared.keeps_layer;
        let new_image = prepared.accept(&order, &mut draft.deploy)?;

        let left_behind = self.check_unnamed_volumes(&state, &draft, new_image, &caller).await?;
        let changes = Changes::between(&draft.present, &draft.deploy, new_image.is_some());
        let mut revised = Revised::new(container, base, RevisionOutcome::Unchanged);
        let recreates = changes.restarts && !keeps_layer;
        (revised.changes, revised.restarts, revised.recreates) = (changes.fields.clone(), changes.restarts, recreates);
        revised.notes.extend(passed_over.clone());
        revised.stale_tag_note.clone_from(&passed_over);
        if changes.fields.is_empty() {
            if may_wait && !draft.is_dry_run {
                self.cancel_waiting(&mut revised, &caller).await?;
            }
            return Ok(revised);
        }
        if !changes.restarts {
            self.check_moves_ports_live(&state, &draft).await?;
        }
        if draft.is_dry_run {
            return Ok(Revised { outcome: RevisionOutcome::Planned, ..revised });
        }
        let (draft, mut revision) = self.record_of(draft, &caller).await?;
        if let Some(id) = new_image {
            (revision.image.id, revision.attributes) = (id, revision.attributes.without::<ImageVariants>());
        }
        (revision.changed, revision.restarts) = (List::first(changes.public()), changes.restarts);
        if may_wait && changes.restarts {
            revision.expires = now().after(waiting::SIGNATURE_LIFE);
        }
        self.context.progress(&container.to_string(), format!("try revision {}", revision.number), 0, 0);
        let signed =
            Signed::sign(&state.mesh(), &self.context.key, revision).map_err(|bad| ApiProblem::failed(&bad))?;
        let order = RevisionOrder { deploy: draft.deploy.clone(), signed: Some(signed.into_signed()), ..order };
        let mut revised: Revised =
            self.order(container, &caller, order).await.map_err(|problem| match problem.kind {
                Kind::Unavailable | Kind::Timeout => {
                    problem.remedy("the update may go on: `godwit history` shows its outcome")
                }
                _ => problem,
            })?;
        revised.recreates = recreates;
        revised.notes.extend(passed_over.clone());
        revised.stale_tag_note = passed_over;
        revised.notes.extend(left_behind);
        // The loop publishes its snapshot before it runs this closure.
        self.event_loop.core(|_| revised).await
    }

    /// Declines an owner of 0.4.0, which would restart the container for a change of its ports' sites.
    async fn check_moves_ports_live(&self, state: &State, draft: &RevisionDraft) -> Result<(), ApiProblem> {
        let [old, new] = [&draft.present, &draft.deploy]
            .map(|deploy| (deploy.options.network.entry_sites.is_empty(), PortHome::wanted_by(deploy)));
        let owner = state.container(&draft.container).map_or(self.context.me, |known| known.owner);
        if old == new
            || owner == self.context.me
            || self.event_loop.core(move |core| core.site.is_ready_for(now(), &owner, RELEASE_5_RULES)).await?
        {
            return Ok(());
        }
        let name = self.context.name_of(&owner);
        let error = format!("{name} has not announced Godwit 0.5.0, before which ports do not move without a restart");
        Err(ApiProblem::new(Kind::Conflict, error).remedy("upgrade that site, or migrate the container first"))
    }

    /// Checks a draft against the ledger, and derives its record, which still has the present image's id.
    async fn record_of(&self, draft: RevisionDraft, caller: &Caller) -> Result<(RevisionDraft, Revision), ApiProblem> {
        let way = Way::Update(Principal::Local(caller.clone()));
        let derived = self.event_loop.core(move |core| {
            let (state, id) = (core.ledger.state(), &draft.container);
            let life = if draft.trial.start_first { substitute::SIGNATURE_LIFE } else { SIGNATURE_LIFE };
            let next = state.next_revision(id, now().after(life)).ok_or_else(|| unknown(id))?;
            let revision = Revision {
                image: Image { id: next.image.id, reference: draft.deploy.image.clone() },
                profile: spec::split(draft.deploy.clone(), spec::Assigned::placeholder()).1.profile,
                attributes: attributes::of_draft(core, &draft, &way)?,
                returns_to: if let ImageWish::OfRevision(number) = draft.image { Some(number) } else { None },
                ..next
            };
            unless_offered(state.check_revision(&revision)).map(|()| (draft, revision))
        });
        derived.await?
    }

    async fn order<T: serde::de::DeserializeOwned>(
        &self,
        container: ContainerId,
        caller: &Caller,
        order: RevisionOrder,
    ) -> Result<T, ApiProblem> {
        let (own, operation) = (order.offered.as_ref().map(|(id, _)| *id), Operation::Revise(Box::new(order)));
        self.deployments
            .ask_with_image(Target::Container(container), caller, operation, own, &container.to_string())
            .await
    }

    /// Refuses a revision that may mount an anonymous volume empty whose data another site of this operator keeps. Returns notes on
    /// those at other operators' sites, since any member can claim one.
    async fn check_unnamed_volumes(
        &self,
        state: &State,
        draft: &RevisionDraft,
        new_image: Option<ImageId>,
        caller: &Caller,
    ) -> Result<Vec<String>, ApiProblem> {
        let known = state.container(&draft.container).ok_or_else(|| unknown(&draft.container))?;
        let prefix = draft.deploy.options.unnamed_prefix(known.register.name.as_str(), draft.container);
        let [wanted, present] = [&draft.deploy, &draft.present].map(|deploy| {
            Vec::from_iter(deploy.volumes.iter().map(|at| unnamed_volume(&prefix, at.as_str().trim_end_matches('/'))))
        });
        // This site may lack the image, and cannot tell at which paths it declares volumes.
        let may_declare = match new_image {
            Some(image) => self.context.runtime.image_has_volumes(image).await.unwrap_or(true),
            None => false,
        };
        let is_new = |name: &String| (may_declare || wanted.contains(name)) && !present.contains(name);
        if !may_declare && !wanted.iter().any(is_new) {
            return Ok(Vec::new());
        }
        let list = Arc::clone(&self.volumes).list(draft.deploy.tenant.clone(), caller.clone()).await?;
        let is_away = |one: &&VolumeView| {
            is_kept_for(&prefix, &one.name)
                && is_new(&one.name)
                && list.named(&one.name).all(|it| it.site != known.owner)
        };
        let mut notes = Vec::new();
        for VolumeView { name, site, site_name, .. } in list.volumes.iter().chain(&list.unreachable).filter(is_away) {
            if !list.foreign.contains(site) {
                let obstacle = VolumeObstacle::KeptAt(*site);
                return Err(godwit_daemon_core::volume_names::refused(state, &known.owner, name, obstacle));
            }
            notes.push(format!(
                "the data of an earlier volume is not mounted; {site_name} keeps it for `godwit volume export {name}`"
            ));
        }
        Ok(notes)
    }

    /// Refuses to mount a named volume empty whose data another site keeps, and has not declared in the ledger.
    async fn check_new_volumes(
        self: Arc<Self>,
        state: &State,
        draft: &RevisionDraft,
        caller: &Caller,
    ) -> Result<(), ApiProblem> {
        let (wanted, present) = (&draft.deploy.options.named_volumes, &draft.present.options.named_volumes);
        let is_new = |name: &String| wanted.contains_key(name) && !present.contains_key(name);
        if !wanted.keys().any(is_new) || state.members().all(|member| state.has_volumes_of(&member.site)) {
            return Ok(());
        }
        let owner = state.container(&draft.container).map(|known| known.owner);
        let list = Arc::clone(&self.volumes).list(draft.deploy.tenant.clone(), caller.clone()).await?;
        let is_there = |name: &String| list.volumes.iter().any(|one| one.name == *name && Some(one.site) == owner);
        let earlier = state.revisions(&draft.container).into_iter().filter(|its| its.outcome == Outcome::Kept);
        let mut dropped = earlier.flat_map(|its| godwit_daemon_core::volume_names::of(&its.attributes));
        let unfound = dropped.find(|name| is_new(name) && list.named(name).next().is_none());
        if let Some(name) = unfound.filter(|_| !list.complete && !list.silent.is_empty()) {
            let error =
                format!("an earlier revision may have left the volume `{name}` at {}", list.silent.join(" or "));
            return Err(ApiProblem::new(Kind::Conflict, error).remedy("try again when all sites answer"));
        }
        match list.volumes.iter().chain(&list.unreachable).find(|one| is_new(&one.name) && !is_there(&one.name)) {
            Some(kept) => {
                Err(ApiProblem::new(Kind::Conflict, format!("the volume `{}` is at {}", kept.name, kept.site_name))
                    .remedy("migrate the container there first, or delete the volume with `godwit volume rm`"))
            }
            None => Ok(()),
        }
    }
}

fn stored(state: &State, container: &ContainerId, number: u32) -> Option<StoredRevision> {
    state.revisions(container).into_iter().find(|revision| revision.number == number)
}

/// Ignores an open offer. The owner withdraws one that is ahead of time, and refuses the update for any other.
fn unless_offered(checked: Result<(), Refusal>) -> Result<(), ApiProblem> {
    match checked {
        Ok(()) | Err(Refusal::OfferOpen(_)) => Ok(()),
        Err(refusal) => Err(refused(&refusal)),
    }
}

fn check_revisable(state: &State, container: &ContainerId) -> Result<(), ApiProblem> {
    let attributes = state.container_attributes(container);
    let (what, remedy) = if attributes.has::<PodHome>() {
        ("a MobilePod", "delete it with kubectl, and apply the new one")
    } else if attributes.has::<Instance>() {
        ("a service's container", "replace the service's profile: `godwit profile --help`")
    } else {
        return unless_offered(state.check_may_revise(container));
    };
    Err(ApiProblem::new(Kind::Conflict, format!("an update cannot change {what}"))
        .code(Code::NeedsNewContainer)
        .remedy(remedy))
}

fn rollback_target(state: &State, container: &ContainerId, to: Option<u32>) -> Result<u32, ApiProblem> {
    let error = match to.or_else(|| state.previous_revision(container)) {
        None => "the container has no earlier revision".to_owned(),
        Some(number) => match stored(state, container, number).map(|revision| revision.outcome) {
            Some(Outcome::Kept) => return Ok(number),
            Some(_) => format!("revision {number} was rolled back or lost"),
            None => format!("the container's history has no revision {number}"),
        },
    };
    Err(ApiProblem::new(Kind::Conflict, error).remedy("`godwit history` lists its revisions"))
}
