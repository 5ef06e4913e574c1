//! Deploys a container: starts it in the engine, and then registers it in the ledger.

use futures::future::OptionFuture;
use godwit_api::acting;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_containers::admission::Admitted;
use godwit_daemon_routing::address;
use godwit_daemon_routing::tenants::{self, Tenants};
use godwit_daemon_routing::zones;
use godwit_ledger::pending::with_suffix;
use godwit_ledger::state::State;
use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::container::{Kind as ContainerKind, Profile};
use godwit_protocol::fleet::FleetSlot;
use godwit_protocol::operator::Home;
use godwit_protocol::protection::Protection;
use godwit_protocol::record::register::Register;
use godwit_protocol::{ContainerId, Hash, ImageId, Message};
use tokio::sync::oneshot;

use super::held_volumes::lasting_names;
use super::variants::VariantSearch;
use super::{Lifecycle, admission};
use crate::activity::{Activity, Claim};
use crate::admission::Way;
use crate::failover::checkpoint_file::Restoration;
use crate::failover::{protection_for, remember_home};
use crate::lifecycle::updates::attributes::derive;
use crate::loop_core::LoopCore;
use crate::problem::{engine, stopping, unwelcome};
use crate::{constraints, spec};

/// The image or backup from which a new container is created.
pub enum Origin {
    /// The image that the deployment request names.
    Named,
    /// An image that another site has sent.
    Image(ImageId),
    /// A backup to restore.
    Backup(Box<Restoration>),
    /// A function that creates the container without starting it, as from a backup in a store.
    Stopped(
        Box<
            dyn FnOnce(godwit_containers::Deploy) -> godwit_containers::Answer<'static, godwit_containers::Deployed>
                + Send,
        >,
    ),
}

/// The site's decisions about a new container.
struct Plan {
    deploy: Deploy,
    name: Text<63>,
    /// The engine's part of the deployment.
    wanted: godwit_containers::Deploy,
    admitted: Admitted,
    profile: Profile,
    protection: Option<Protection>,
    /// The attributes of the `Register` record.
    attributes: Attributes,
    /// The search for other architectures' images.
    search: Option<VariantSearch>,
    /// The marker annotation that isolates the container until it is registered, and the handle that enforces it.
    isolation: (String, Tenants),
    chosen: address::ChosenAddress,
}

type Reply = oneshot::Sender<Result<ContainerId, ApiProblem>>;

impl Lifecycle {
    /// Deploys a container with these further attributes. Dropping the future cancels a deployment that the engine has
    /// not finished.
    pub async fn deploy(
        &self,
        deploy: Deploy,
        way: Way,
        origin: Origin,
        further: Attributes,
    ) -> Result<ContainerId, ApiProblem> {
        if !deploy.ports.is_empty() {
            let height = self.context.ledger.borrow().height();
            self.context.balancing.await_block(height.0).await;
        }
        let further = crate::lan::acquire(&self.context, &deploy, &way).await?.iter().fold(further, Attributes::with);
        let (scope, volumes) =
            (State::name_scope(Some(&self.context.home(deploy.tenant.clone()))), lasting_names(&deploy.options));
        // A restored container's constraints are not new, and its predecessor is removed by now.
        let is_restored = matches!(origin, Origin::Stopped(_));
        let plan = move |this: &Self, core: &LoopCore| {
            if !is_restored {
                admission::check_new_constraints(core, &deploy)?;
            }
            this.plan(core, deploy, &way, further)
        };
        self.carry_out((scope, &volumes), origin, plan).await
    }

    /// Deploys a fleet's member, whose attributes the ledger prescribes.
    pub async fn deploy_member(
        &self,
        deploy: Deploy,
        way: Way,
        image: ImageId,
        attributes: Attributes,
    ) -> Result<ContainerId, ApiProblem> {
        let (scope, volumes) = (State::name_scope(attributes.get().as_ref()), lasting_names(&deploy.options));
        let plan = move |_: &Self, core: &LoopCore| plan_member(core, deploy, &way, attributes);
        self.carry_out((scope, &volumes), Origin::Image(image), plan).await
    }

    async fn carry_out(
        &self,
        (scope, volumes): (Hash, &[String]),
        origin: Origin,
        plan: impl FnOnce(&Self, &LoopCore) -> Result<Plan, ApiProblem> + Send + 'static,
    ) -> Result<ContainerId, ApiProblem> {
        let volumes = self.lock_volumes(scope, volumes).await?;
        let planned = self.event_loop.ask(move |host, core| {
            let plan = plan(&host.handle, core)?;
            let start = core.site.begin_start(plan.wanted.container, &plan.attributes, &plan.profile);
            start.map(|start| (plan, start)).map_err(unwelcome)
        });
        let (plan, start) = planned.await??;
        let (this, container, (mut reply, answer)) = (self.clone(), plan.wanted.container, oneshot::channel());
        tokio::spawn(acting::inherit(async move {
            let claim = this.context.claims.impose(container, Activity::Registration, this.holder);
            let deployed = this.unsettled().carry_out(&claim, this.bring_up(&claim, plan, origin, &mut reply)).await;
            drop((claim, volumes, start));
            drop(reply.send(deployed.map(|()| container)));
        }));
        answer.await.map_err(|_| stopping())?
    }

    fn plan(&self, core: &LoopCore, mut deploy: Deploy, way: &Way, further: Attributes) -> Result<Plan, ApiProblem> {
        let (name, home) = admission::admit_deploy(core, &deploy, way)?;
        let protection = protection_for(core, &deploy)?;
        let container = ContainerId(rand::random());
        let group = super::group::place(core, &mut deploy, container)?;
        let provider = group.as_ref().and_then(|group| core.ledger.state().container(&group.network?));
        let address = match provider {
            Some(provider) => provider.register.address,
            None => address::choose(core.ledger.state(), &mut deploy, &container.0)?,
        };
        let assigned = spec::Assigned { container, name: name.clone(), address, scope: State::name_scope(Some(&home)) };
        let (wanted, spec::Registered { profile, .. }) = spec::split(deploy.clone(), assigned);
        let (admitted, recorded) = core.context.admission_at(core.ledger.state()).admit_new(way, &deploy, &wanted)?;
        let further = group.iter().fold(further.merged(&recorded), Attributes::with);
        let allowed = constraints::of_deployment(&self.context, &deploy, &self.context.me)?;
        // A backup's scratch copy is registered with its original's capabilities, which its deployment lacks.
        let inherited = further.get::<AddedCapabilities>();
        let attributes = first_attributes(core, &deploy, further.with(&home), &allowed)?;
        let attributes = attributes.merged(&inherited.iter().fold(Attributes::default(), Attributes::with));
        let may_cross = deploy.kind == ContainerKind::Stateless && group.is_none()
            || deploy.options.pod.is_none() && !allowed.pinned;
        let may_pull = !deploy.options.labels.contains_key(godwit_options::NEVER_PULL);
        // A tenant's uploaded image has a site-local name, so the search finds no variants of it.
        let tenant =
            deploy.tenant.as_ref().filter(|_| core.context.admission().is_tenants(way)).map(ToString::to_string);
        let search = VariantSearch::new(core, &self.remote, tenant).filter(|_| may_cross && may_pull);
        let isolation = (tenants::note(core.ledger.state(), address, &attributes), core.tenants.clone());
        let chosen = address::ChosenAddress::new(address);
        Ok(Plan { deploy, name, wanted, admitted, profile, protection, attributes, search, isolation, chosen })
    }

    /// Creates and starts the container, then registers it. Removes it if the ledger refuses it, or the caller has disconnected.
    async fn bring_up(&self, claim: &Claim, plan: Plan, origin: Origin, reply: &mut Reply) -> Result<(), ApiProblem> {
        let Plan {
            deploy,
            name,
            wanted,
            admitted,
            profile,
            protection,
            attributes,
            search,
            isolation: (note, tenants),
            chosen: _chosen,
        } = plan;
        let (runtime, container, address) = (self.context.runtime.as_ref(), wanted.container, wanted.address);
        // A container may have been retired just before the plan was made.
        self.free_volumes(&lasting_names(&deploy.options)).await?;
        super::adoption::prepare(&self.context, attributes.get().as_ref(), &wanted)?;
        let _images = self.context.runtime.image_book.hold_arrivals();
        let _constraints = attributes.get().map(|constraints| runtime.baselines.deploying(container, constraints));
        self.context.disk.check_reserve()?;
        let guest = self.context.disk.guest_at(attributes.get().as_ref());
        let _charged = guest.as_ref().map(|guest| guest.deploying(container));
        if let Some(guest) = &guest {
            guest.admit(0).await?;
            if matches!(origin, Origin::Named) {
                guest.pull(wanted.image.clone()).await?;
            }
        }
        self.context.unsettled().annotate(&container, &note).map_err(|error| ApiProblem::failed(&error))?;
        tenants.enforce().await.map_err(engine)?;
        let hold = attributes.get().map(|group| self.hold_group(group, container));
        let _hold = OptionFuture::from(hold).await.transpose()?;
        protection.map_or(Ok(()), |protection| self.protector.owe(container, protection))?;
        // A restore from a backup is not cancellable: the engine's start of the container would be left waiting.
        let (kept, is_cancellable) = (wanted.clone(), !matches!(origin, Origin::Backup(_) | Origin::Stopped(_)));
        let deploying = async {
            let found = OptionFuture::from(search.as_ref().map(|search| search.resolve(&deploy.image))).await;
            let deployed = match origin {
                Origin::Named => claim.deploy(wanted).await,
                Origin::Image(image) => claim.deploy_image(wanted, image).await,
                Origin::Backup(backup) => backup.run(claim, runtime, wanted).await,
                Origin::Stopped(create) => create(wanted).await,
            };
            deployed.map(|deployed| (deployed, found.unwrap_or_default()))
        };
        let deployed = tokio::select! {
            biased;
            () = reply.closed(), if is_cancellable => None,
            deployed = deploying => Some(deployed),
        };
        drop(admitted);
        let Some(deployed) = deployed else {
            // Remove the container at once, because a retried deployment needs its ports.
            claim.remove().await.map_err(engine)?;
            return Err(ApiProblem::new(Kind::Unavailable, "the deployment was cancelled: the client disconnected"));
        };
        let (deployed, found) = deployed.map_err(engine)?;
        let variants = search.and_then(|search| search.variants(&deployed.image, found));
        // If the image variants exceed the attributes' size limit, the container is confined to this architecture.
        let attributes = attributes.merged(&variants.iter().fold(Attributes::default(), Attributes::with));
        let spec = godwit_containers::Spec { deploy: kept, image: deployed.image.clone() };
        let register =
            Register { container, name, image: deployed.image, profile, address, clients: deploy.clients.clone() };
        let message = |register| Message::Register(register).with_attributes(attributes.clone());
        let mut registered = self.event_loop.record_change(message(register.clone())).await;
        // A concurrent deployment may have derived the same name.
        if deploy.name.is_none()
            && attributes.has::<Home>()
            && registered.as_ref().is_err_and(|fault| fault.kind == Kind::Conflict)
        {
            let name = with_suffix(&register.name, &container.short());
            registered = self.event_loop.record_change(message(Register { name, ..register })).await;
        }
        // The container must not run unregistered. Without an answer of the ledger, the record may still be committed.
        match &registered {
            Ok(()) => {}
            Err(fault) if fault.kind == Kind::Conflict && !self.event_loop.core(|core| core.is_cut_off()).await? => {
                claim.remove().await.map_err(engine)?;
            }
            Err(_) if self.context.stopping.is_cancelled() => {}
            Err(_) => claim.stop().await.map_err(engine)?,
        }
        registered?;
        self.context.keepers.panic_if_asked("registered");
        if attributes.has::<Home>() && !attributes.has::<FleetSlot>() {
            let data = self.context.config.data_dir.clone();
            drop(tokio::task::spawn_blocking(move || remember_home(&data, &spec)).await);
        }
        if protection.is_none() {
            return Ok(());
        }
        self.protector.record_protection(container, protection).await.map_err(|problem| {
            problem.remedy("the container runs, and its site keeps trying to protect it: see `godwit ps`")
        })
    }
}

fn plan_member(core: &LoopCore, deploy: Deploy, way: &Way, attributes: Attributes) -> Result<Plan, ApiProblem> {
    let (state, home, container) = (core.ledger.state(), attributes.get::<Home>(), ContainerId(rand::random()));
    core.obstacle_to_member(&attributes).map_or(Ok(()), |what| core.check_ledger(what))?;
    admission::check_site(core, &deploy)?;
    admission::check_volumes(core, (&deploy, &core.context.me), home.as_ref(), None)?;
    let spare = attributes.get().and_then(|its: FleetSlot| state.fleet(&its.fleet)?.spare_address(state, &its.slot));
    let (address, name) =
        (spare.map_or_else(|| address::free(state, &container.0), Ok)?, deploy.name.clone().unwrap_or_default());
    let assigned = spec::Assigned { container, name: name.clone(), address, scope: State::name_scope(home.as_ref()) };
    let (wanted, spec::Registered { profile, .. }) = spec::split(deploy.clone(), assigned);
    let (admitted, _) = core.context.admission_at(state).admit_new(way, &deploy, &wanted)?;
    let isolation = (tenants::note(state, address, &attributes), core.tenants.clone());
    let (protection, chosen) = (protection_for(core, &deploy)?, address::ChosenAddress::new(address));
    Ok(Plan { deploy, name, wanted, admitted, profile, protection, attributes, search: None, isolation, chosen })
}

/// Adds the attributes that follow from a deployment to those that have its home.
pub fn first_attributes(
    core: &LoopCore,
    deploy: &Deploy,
    attributes: Attributes,
    allowed: &Constraints,
) -> Result<Attributes, ApiProblem> {
    let (state, urgency) = (core.ledger.state(), admission::urgency(core, deploy, attributes.get().as_ref())?);
    let attributes = urgency.iter().fold(attributes, Attributes::with);
    let attributes = admission::pod_home(core, deploy).iter().fold(attributes, Attributes::with);
    let attributes = constraints::attach(zones::with_network(state, attributes, deploy.shared_network), allowed)?;
    derive(core, attributes, deploy)
}
