//! Turns a user's request into a fleet's definition: checks it, keeps its specification, and appends the record.

use std::env::consts::ARCH;
use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::lasting::{LastingSettings, Source};
use godwit_api::revision::{ImageWish, RevisionDraft};
use godwit_api::tenancy::Tenancy;
use godwit_api::view::{
    ChangeFleet, ConstraintsView, Deploy, FailureAction, FleetChanged, FleetView, RevisionOutcome, Rollback,
};
use godwit_containers::containers::UpdateOps;
use godwit_containers::traits::ImageOps;
use godwit_daemon_core::admission::{Principal, Way};
use godwit_daemon_core::constraints;
use godwit_daemon_core::failover::protection_for;
use godwit_daemon_core::lifecycle::updates::attributes::refused;
use godwit_daemon_core::lifecycle::{admission, first_attributes};
use godwit_daemon_core::ports::PublishedPorts;
use godwit_daemon_core::problem::{engine, privileged};
use godwit_daemon_core::spec::{Assigned, split};
use godwit_ledger::fleet::Fleet;
use godwit_ledger::refusal::Refusal;
use godwit_ledger::state::State;
use godwit_options::ALL_SITES;
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::Constraints;
use godwit_protocol::container::Image;
use godwit_protocol::fleet::{FleetSlot, OnFailure, Rule, Slot, Terms};
use godwit_protocol::record::fleet::{Definition, FleetChange, Release, Target};
use godwit_protocol::{FleetId, Hash, ImageId};

use super::Fleets;
use super::lasting::rollback_target;
use super::spec::{FleetSpec, start_first_obstacle};
use crate::revisions::FURTHER_BACK;
use crate::revisions::changes::{Changes, RECREATIONS, RESTARTS, check_fixed};

/// A request with the state against which it is judged.
struct Drafting {
    site: Arc<Fleets>,
    state: State,
    id: FleetId,
    old: Option<Fleet>,
    request: ChangeFleet,
    tenancy: Tenancy,
    /// The image from a backup, which takes the place of the one that the request names.
    restored: Option<ImageId>,
}

/// The specification that a request asks for.
pub(super) struct Drafted {
    pub spec: FleetSpec,
    pub image: ImageId,
    /// Its difference from the present one; none without one.
    pub changes: Option<Changes>,
}

fn invalid(error: &str) -> ApiProblem {
    ApiProblem::new(Kind::Invalid, error)
}

impl Fleets {
    /// Changes a fleet, or creates one.
    pub async fn change_fleet(
        self: Arc<Self>,
        id: Option<FleetId>,
        request: ChangeFleet,
        tenancy: Tenancy,
    ) -> Result<FleetChanged, ApiProblem> {
        self.define_fleet(id, request, tenancy, None).await
    }

    /// As [`Self::change_fleet`], optionally with an image that this site has loaded from a backup.
    pub async fn define_fleet(
        self: Arc<Self>,
        id: Option<FleetId>,
        request: ChangeFleet,
        tenancy: Tenancy,
        restored: Option<ImageId>,
    ) -> Result<FleetChanged, ApiProblem> {
        self.context.await_declaration().await;
        let state = self.event_loop.core(|core| core.check_awake().map(|()| core.ledger.state().clone())).await??;
        let old = id.map(|id| self.fleet(&id)).transpose()?;
        if !old
            .as_ref()
            .map_or(state.may_define_fleets(&self.context.me), |old| state.commands_fleet(&self.context.me, old))
        {
            return Err(ApiProblem::new(
                Kind::Conflict,
                "only a site that sends its operator's commands defines a fleet",
            )
            .remedy("run the command at such a site; `godwit operator --help` shows how a site gets an operator"));
        }
        let _images = self.context.runtime.image_book.hold_arrivals();
        Drafting {
            site: Arc::clone(&self),
            state,
            id: id.unwrap_or(FleetId(rand::random())),
            old,
            request,
            tenancy,
            restored,
        }
        .submit()
        .await
    }

    pub async fn remove_fleet(self: Arc<Self>, id: FleetId) -> Result<(), ApiProblem> {
        self.event_loop.append(FleetChange::Remove.of(id)).await.map(drop)
    }
}

impl Drafting {
    async fn submit(self) -> Result<FleetChanged, ApiProblem> {
        let (Self { site, old, .. }, mut terms) = (&self, self.terms()?);
        let (mut notes, mut rollback) = (Vec::new(), self.request.rollback);
        let mut drafted = self.draft(&terms, &mut notes).await?;
        if let Some(drafted) = &drafted {
            notes.extend(self.spare_volumes(drafted, &mut terms).await);
        }
        if let (None, Some(old), Some(Rollback { to, .. })) = (&drafted, old, rollback) {
            drafted = site.draft_rollback(&self.state, old, to, &mut notes).await?;
            rollback.take_if(|_| drafted.is_some());
        }
        let obstacle = drafted.as_ref().and_then(|its| start_first_obstacle(&its.spec.deploy));
        let obstacle = obstacle.filter(|_| terms.update.starts_first);
        notes.extend(obstacle.map(|why| format!("a member is updated stop-first, because it {why}")));
        // Sites admit a revoked site's revision only as a guest's, so the same specification makes a new one.
        let is_void = old.iter().flat_map(|old| &old.home().mandate).any(|mandate| self.state.is_void(mandate));
        let drafted =
            drafted.filter(|its| is_void || its.changes.as_ref().is_none_or(|changes| !changes.fields.is_empty()));
        let (definition, text) = self.definition(terms, drafted.as_ref(), rollback).await?;
        notes.extend(
            self.request.rollback.filter(|_| definition.target == Target::Same).map(|_| FURTHER_BACK.to_owned()),
        );
        let new = self.state.defined_fleet(&site.context.me, self.id, &definition, now());
        let new = new.or_else(|refusal| self.despite_name(refusal, &definition))?;
        notes.extend(self.closed_ports(&new));
        let (changes, restarts, recreates) = drafted
            .and_then(|its| its.changes)
            .map(|its| (its.fields, its.restarts, its.recreates))
            .unwrap_or_default();
        let mut changed = FleetChanged {
            fleet: site.reads.fleet(&new).await?,
            outcome: RevisionOutcome::Unchanged,
            changes,
            restarts,
            recreates: recreates || restarts && new.terms.update.starts_first && obstacle.is_none(),
            notes,
        };
        // A start may end the wait of the last healthy replica, and a definition clears that obstacle.
        let retries = self.request.stopped == Some(false) && old.iter().any(|old| !old.obstacles.is_empty());
        if !retries && definition.target == Target::Same && old.as_ref().is_some_and(|old| old.terms == new.terms) {
            return Ok(changed);
        }
        site.event_loop.core(|core| core.check_ledger("a change of a fleet")).await??;
        self.check_rights(&new)?;
        self.check_names(&new, &changed.fleet)?;
        let _claim =
            if self.grows(&changed.fleet).await? { self.tenancy.admit_fleet(&changed.fleet).await? } else { None };
        if self.is_dry_run() {
            return Ok(FleetChanged { outcome: RevisionOutcome::Planned, ..changed });
        }
        if let Some(text) = text {
            site.spec_store().write(text).await?;
        }
        site.event_loop.append(FleetChange::Define(Box::new(definition)).of(self.id)).await?;
        changed.outcome = RevisionOutcome::Updated;
        Ok(changed)
    }

    /// Makes `pause` the failure action of a fleet with written volumes, unless its author has asked for `rollback`. That would start
    /// the old image on data which the new one may have migrated. Returns a note if the fleet had `rollback` so far.
    async fn spare_volumes(&self, Drafted { spec, image, .. }: &Drafted, terms: &mut Terms) -> Option<String> {
        if spec.roll_back || terms.update.on_failure != OnFailure::RollBack {
            return None;
        }
        let before = self.old.as_ref().map(|old| old.terms.update.on_failure);
        // This site may lack the image that the fleet keeps.
        let has_declared = self.site.context.runtime.image_has_volumes(*image).await;
        let has_declared = has_declared.unwrap_or(before == Some(OnFailure::Pause));
        if !has_declared && !spec.deploy.options.writes_volumes(spec.deploy.volumes.iter().map(Text::as_str)) {
            return None;
        }
        terms.update.on_failure = OnFailure::Pause;
        let note = "a failed trial pauses its rollouts, because it writes volumes; to roll them back, give the failure action \
                    `rollback` together with a change";
        (before == Some(OnFailure::RollBack)).then(|| note.to_owned())
    }

    /// A note for each entry port that this site's settings refuse.
    fn closed_ports(&self, fleet: &Fleet) -> Vec<String> {
        let published: PublishedPorts = fleet.target().release.attributes.get().unwrap_or_default();
        let (admission, home) = (self.site.context.admission(), self.site.context.home(fleet.home().tenant.clone()));
        let ports = published.ports.iter().filter(|port| published.is_entry(port)).map(|its| its.port);
        let refused = ports.filter_map(|port| Some((port.site, admission.admit_entry_port(&home, true, &port).err()?)));
        refused.map(|(port, why)| format!("the port {port} stays closed at this site: {why}")).collect()
    }

    fn is_dry_run(&self) -> bool {
        self.request.revise.as_ref().is_some_and(|revise| revise.dry_run)
    }

    fn whole(&self) -> Option<&Deploy> {
        self.request.revise.as_ref()?.deploy.as_deref()
    }

    fn way(&self) -> Way {
        Way::Update(Principal::Local(self.tenancy.caller.clone()))
    }

    fn terms(&self) -> Result<Terms, ApiProblem> {
        let (options, old) = (&self.request.options, self.old.as_ref().map(|old| &old.terms));
        let rule = options.rule().or(old.map(|old| old.rule)).filter(|_| {
            [options.replicas.is_some(), options.every_site, options.each_client].iter().filter(|it| **it).count() < 2
        });
        let rule = rule.ok_or_else(|| invalid("a fleet needs one of `replicas`, `every_site` and `each_client`"))?;
        let (constraints, kept) = (self.constraints()?, old.filter(|_| self.whole().is_none()).cloned());
        let mut terms = options.over(kept.unwrap_or_else(|| Terms::new(rule, Constraints::default())));
        if !options.client_labels.is_empty() {
            terms.clients = super::clients::selection(rule, &options.client_labels)?;
        }
        Ok(Terms { constraints, is_stopped: self.request.stopped.unwrap_or(terms.is_stopped), ..terms })
    }

    fn constraints(&self) -> Result<Constraints, ApiProblem> {
        let context = &self.site.context;
        let given = self
            .request
            .constraints
            .clone()
            .or(self.whole().map(|whole| whole.constraints.clone()).unwrap_or_default());
        let mut constraints = match &self.old {
            Some(old) => constraints::resolve(
                &self.state,
                &context.operator,
                &given.or(ConstraintsView::from(&old.terms.constraints)),
            )?,
            None => constraints::with_settings(context, &given)?,
        };
        if constraints.sites.is_empty() && constraints.operators.is_empty() {
            constraints.operators = List::first(context.own_operator());
        }
        let is_allowed = |site| self.state.check_constraints(&constraints, site, site).is_ok();
        if self.old.as_ref().is_none_or(|old| old.terms.constraints != constraints)
            && !self.state.members().any(|member| is_allowed(&member.site))
        {
            return Err(ApiProblem::new(Kind::Conflict, "the constraints allow no site")
                .remedy("`godwit sites` shows operators and labels"));
        }
        Ok(constraints)
    }

    /// The specification after the request's edits; none if it makes none.
    async fn draft(&self, terms: &Terms, notes: &mut Vec<String>) -> Result<Option<Drafted>, ApiProblem> {
        let ChangeFleet { revise, on_site_loss, checkpoint_every_ms, restart, recreate, .. } = &self.request;
        if self.old.is_some()
            && revise.is_none()
            && on_site_loss.is_none()
            && checkpoint_every_ms.is_none()
            && !restart
            && !recreate
        {
            return Ok(None);
        }
        let present = match &self.old {
            // A whole deployment replaces a specification that is lost.
            Some(old) => self
                .site
                .fleet_spec(old, old.rollout.target)
                .await
                .map(Some)
                .or_else(|lost| self.whole().map(|_| None).ok_or(lost))?,
            None => None,
        };
        let mut draft = self.edited(present.as_ref().map(|spec| &spec.deploy))?;
        if present.is_some() {
            let source = Source::of_request(self.whole());
            notes.extend(LastingSettings::of(&draft.present).carry(&mut draft.deploy, source).ended);
        } else if self.old.is_some() {
            notes.push(
                "its specification is lost, so a protection or a backup schedule ends unless it is set again"
                    .to_owned(),
            );
        }
        self.tenancy.confine_revision(&mut draft).await?;
        self.site.backups.choose_store(
            &mut draft.deploy,
            draft.present.options.host.backup.as_ref().filter(|_| present.is_some()),
        )?;
        let obstacle = |deploy: &Deploy| deploy.fleet_obstacle(!matches!(terms.rule, Rule::Replicas(_)));
        if let Some(reason) = self.whole().and_then(obstacle).or(obstacle(&draft.deploy)) {
            return Err(invalid(&format!("the container cannot be a fleet's member: it {reason}"))
                .remedy("leave that out, or deploy single containers"));
        }
        if terms.rule == Rule::EachClient {
            super::clients::adapt(&mut draft.deploy)?;
        }
        self.site.context.admission().check_new(&self.way(), &draft.deploy)?;
        draft.deploy = self.with_shared_ports(draft.deploy).await?;
        let kept = self
            .old
            .as_ref()
            .zip(present.as_ref())
            .map(|(old, spec)| (old.target().release.image.id, spec.architecture.clone()));
        if let (Some((image, _)), None) = (&kept, self.restored) {
            notes.extend(self.site.revisions.pass_over_stale_tag(&mut draft, *image).await?);
        }
        let (image, architecture) = self.choose_image(&draft, kept.clone()).await?;
        if present.is_some() {
            check_fixed(&self.state, &self.id.port_holder(), &draft.present, &draft.deploy)?;
        }
        let changes = kept.map(|(kept, _)| Changes::between(&draft.present, &draft.deploy, kept != image));
        // A backup lists all of a fleet's terms, also the defaults.
        let is_asked =
            self.request.options.update.failure_action == Some(FailureAction::Rollback) && self.restored.is_none();
        let spec = FleetSpec {
            roll_back: is_asked || self.whole().is_none() && present.is_some_and(|spec| spec.roll_back),
            salt: Hash(rand::random()),
            fleet: Some(self.id),
            deploy: draft.deploy,
            architecture,
            timeout_ms: draft.trial.timeout,
        };
        Ok(Some(Drafted { spec, image, changes }))
    }

    fn edited(&self, present: Option<&Deploy>) -> Result<RevisionDraft, ApiProblem> {
        let (request, whole) = (&self.request, self.whole());
        let mut base = present.or(whole).cloned().ok_or_else(|| invalid("a new fleet needs `revise.deploy`"))?;
        base.constraints = ConstraintsView::default();
        if let Some(old) = &self.old {
            (base.name, base.tenant) = (Some(old.name.clone()), old.home().tenant.clone());
        }
        base.name.get_or_insert_with(|| admission::derived(base.image.as_str(), |_| false));
        let mut draft = RevisionDraft::of(self.id.port_holder(), 0, base);
        draft.edit(request.revise.clone().unwrap_or_default())?;
        let (deploy, protected) = (&mut draft.deploy, whole.unwrap_or(&draft.present));
        deploy.on_site_loss = request.on_site_loss.unwrap_or(protected.on_site_loss);
        deploy.checkpoint_every_ms =
            request.checkpoint_every_ms.or(protected.checkpoint_every_ms.filter(|_| !deploy.on_site_loss.is_wait()));
        if request.on_site_loss.is_some_and(|action| !action.is_wait()) {
            deploy.mode.take_if(|mode| mode.uses_postcopy());
        }
        for (label, is_asked) in [(RESTARTS, request.restart), (RECREATIONS, request.recreate)] {
            let count =
                draft.present.options.labels.get(label).and_then(|count| count.parse::<u32>().ok()).unwrap_or(0);
            let count = Some(count.saturating_add(is_asked.into())).filter(|count| *count > 0);
            deploy.options.labels.extend(count.map(|count| (label.to_owned(), count.to_string())));
        }
        if deploy.ports.iter().all(|port| deploy.options.network.port_addresses.contains_key(&port.key()))
            && deploy.options.network.any_ports.is_empty()
            && whole.is_none()
        {
            deploy.options.network.entry_sites.clear();
        }
        Ok(draft)
    }

    /// Makes the host ports entry ports, which the members share. Without a fixed one each member gets host ports of its own.
    async fn with_shared_ports(&self, mut deploy: Deploy) -> Result<Deploy, ApiProblem> {
        let network = &mut deploy.options.network;
        let public: Vec<_> =
            deploy.ports.iter().filter(|port| !network.port_addresses.contains_key(&port.key())).collect();
        if network.entry_sites.is_empty()
            && !public.is_empty()
            && public.iter().all(|port| port.host != godwit_dns::PORT)
        {
            network.entry_sites = vec![ALL_SITES.to_owned()];
        }
        if network.entry_sites.is_empty() { Ok(deploy) } else { self.site.deployments.choose_ports(deploy, &[]).await }
    }

    /// The image and its architecture. `kept` is that of the present revision.
    async fn choose_image(
        &self,
        draft: &RevisionDraft,
        kept: Option<(ImageId, String)>,
    ) -> Result<(ImageId, String), ApiProblem> {
        if let Some(image) = self.restored {
            return Ok((image, ARCH.to_owned()));
        }
        let (site, reference) = (&self.site, draft.deploy.image.to_string());
        let image = match (draft.image, kept) {
            (ImageWish::Present, Some(kept)) => return Ok(kept),
            // A dry run that skips the image.
            (ImageWish::Present, None) => ImageId([0; 32]),
            (ImageWish::Refreshed, Some(kept)) => {
                match site.deployments.own_image_for(&self.tenancy.caller, reference).await.filter(|_| kept.1 == ARCH) {
                    Some(own) => own,
                    None => return Ok(kept),
                }
            }
            (ImageWish::Pulled, _) => site.context.runtime.pull_image(reference).await.map_err(engine)?,
            _ => {
                let guest = site.context.disk.guest_at(Some(&site.context.home(draft.deploy.tenant.clone())));
                match site.deployments.own_image_for(&self.tenancy.caller, reference).await {
                    Some(own) => own,
                    None => site.revisions.pull_named(&draft.deploy, &self.way(), guest.as_ref()).await?,
                }
            }
        };
        Ok((image, ARCH.to_owned()))
    }

    /// The record, and the text of a new revision's specification.
    async fn definition(
        &self,
        terms: Terms,
        drafted: Option<&Drafted>,
        rollback: Option<Rollback>,
    ) -> Result<(Definition, Option<String>), ApiProblem> {
        let version = self.old.as_ref().map_or(0, |old| old.version);
        match (drafted, &self.old, rollback) {
            (Some(drafted), _, None) => {
                let text = serde_json::to_string(&drafted.spec).map_err(|bad| ApiProblem::failed(&bad))?;
                let target = Target::New(Box::new(self.release(drafted, Hash::of(text.as_bytes()), &terms).await?));
                let Deploy { name, tenant, .. } = drafted.spec.deploy.clone();
                Ok((Definition { version, name: name.unwrap_or_default(), tenant, terms, target }, Some(text)))
            }
            (None, Some(old), rollback) => {
                // The same file again resumes a rollout, but must not fail for that at a cut-off site.
                let is_alone = self.whole().is_some() && self.site.event_loop.core(|core| core.is_cut_off()).await?;
                let target = match rollback {
                    Some(Rollback { to, .. }) => Target::Stored(rollback_target(old, to)?),
                    None if old.is_resumable(&self.state) && self.request.revise.is_some() && !is_alone => {
                        Target::Stored(old.rollout.target)
                    }
                    None => Target::Same,
                };
                Ok((
                    Definition { version, name: old.name.clone(), tenant: old.home().tenant.clone(), terms, target },
                    None,
                ))
            }
            _ => Err(invalid("a rollback takes no other change of the specification")),
        }
    }

    /// Checks a specification against the mesh, and derives the ledger's part of it.
    async fn release(
        &self,
        Drafted { spec, image, changes }: &Drafted,
        digest: Hash,
        terms: &Terms,
    ) -> Result<Release, ApiProblem> {
        let slot = if terms.rule == Rule::EverySite { Slot::Site(Text::default()) } else { Slot::Replica(1) };
        let (deploy, way, allowed, place) = (
            spec.deploy.clone(),
            self.way(),
            terms.constraints.clone(),
            FleetSlot { fleet: self.id, slot, revision: 0 },
        );
        let is_pinned = terms.rule == Rule::EverySite || allowed.pinned || deploy.options.pinned_because().is_some();
        if is_pinned && !deploy.on_site_loss.is_wait() {
            return Err(
                invalid("a member that stays at its site cannot have a standby").remedy("leave `on-site-loss` out")
            );
        }
        let attributes = self.site.event_loop.core(move |core| {
            admission::check_spec(deploy.clone())?;
            admission::check_options(core, &deploy)?;
            protection_for(core, &deploy)?;
            let admitted = core.context.admission().revised_as(&way, &deploy)?;
            let base =
                Attributes::default().with(&core.context.home(deploy.tenant.clone())).with(&admitted).with(&place);
            first_attributes(core, &deploy, base, &allowed)
        });
        let deploy = &spec.deploy;
        Ok(Release {
            digest,
            image: Image { id: *image, reference: deploy.image.clone() },
            profile: split(deploy.clone(), Assigned::placeholder()).1.profile,
            attributes: attributes.await??.revisable().without::<FleetSlot>(),
            changed: List::first(changes.iter().flat_map(Changes::public)),
            is_unique: deploy.options.host.schedule.is_some() || !deploy.on_site_loss.is_wait(),
        })
    }

    /// In a project's dry run the name may still be that of what the fleet is to replace.
    fn despite_name(&self, refusal: Refusal, definition: &Definition) -> Result<Fleet, ApiProblem> {
        match refusal {
            Refusal::NameTaken(name)
                if self.is_dry_run() && self.whole().is_some_and(|whole| whole.project.is_some()) =>
            {
                let unnamed = Definition { name: Text::clipped(&self.id.to_string()), ..definition.clone() };
                let mut fleet = self
                    .state
                    .defined_fleet(&self.site.context.me, self.id, &unnamed, now())
                    .map_err(|why| refused(&why))?;
                fleet.name = name;
                Ok(fleet)
            }
            Refusal::NameTaken(name) => Err(name_taken(name.as_str())),
            refusal => Err(refused(&refusal)),
        }
    }

    /// Whoever does more than stop or start a fleet needs the privileges that it has and gets.
    fn check_rights(&self, new: &Fleet) -> Result<(), ApiProblem> {
        let is_same = |old: &Fleet| {
            old.rollout.target == new.rollout.target
                && old.terms == Terms { is_stopped: old.terms.is_stopped, ..new.terms.clone() }
        };
        let mut judged = self.old.iter().chain([new]).filter(|_| !self.old.as_ref().is_some_and(is_same));
        let admission = self.site.context.admission();
        judged
            .try_for_each(|fleet| admission.check_recorded(&self.way(), &fleet.target().release.attributes))
            .map_err(privileged)
    }

    /// Refuses a slot whose name another container has.
    fn check_names(&self, new: &Fleet, view: &FleetView) -> Result<(), ApiProblem> {
        let (state, scope) = (&self.state, State::name_scope(Some(new.home())));
        let adds_slots = self.old.as_ref().is_none_or(|old| old.terms.rule != new.terms.rule);
        let is_replaced = |id| {
            let project = state
                .container_attributes(id)
                .get::<godwit_protocol::application::Naming>()
                .and_then(|its| its.project);
            self.is_dry_run() && project.is_some_and(|project| view.project.as_deref() == Some(project.as_str()))
        };
        let mut namesakes = state.containers().filter(|(_, known)| {
            adds_slots
                && view.slots.iter().any(|slot| slot.container.is_none() && slot.name == known.register.name.as_str())
        });
        let rival = namesakes.find(|(id, _)| State::name_scope(state.home(id).as_ref()) == scope && !is_replaced(id));
        rival.map_or(Ok(()), |(_, known)| Err(name_taken(known.register.name.as_str())))
    }

    /// Only a fleet that grows is held to its tenant's quota.
    async fn grows(&self, new: &FleetView) -> Result<bool, ApiProblem> {
        let Some(old) = &self.old else { return Ok(true) };
        let old = self.site.reads.fleet(old).await?;
        Ok(new.slots.len() > old.slots.len() || new.cpu_m > old.cpu_m || new.memory_bytes > old.memory_bytes)
    }
}

fn name_taken(name: &str) -> ApiProblem {
    ApiProblem::new(Kind::Conflict, format!("the name `{name}` is taken by another container or fleet")).remedy(
        format!("choose another name, change that with `godwit update`, or remove it: `godwit rm --force {name}`"),
    )
}
