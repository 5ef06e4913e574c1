//! Deploys and removes containers: each takes a step in the engine and a record in the ledger.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::OptionFuture;
use godwit_protocol::application::Naming;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::cluster::PodHome;
use godwit_protocol::container::{Kind as ContainerKind, Mode, Profile};
use godwit_protocol::operator::Home;
use godwit_protocol::protection::Protection;
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::{Address, ContainerId, ImageId, Message};
use tokio::sync::{mpsc, oneshot};

use super::reconcile::Unsettled;
use super::{address, names};
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::Reply;
use crate::api::view::{ContainerView, Deploy, Transport};
use crate::daemon::failover::{Restoration, remember_home};
use crate::daemon::handlers::{engine, settled};
use crate::daemon::remote::VariantSearch;
use crate::daemon::routing::tenants;
use crate::daemon::{Host, LoopCommand};
use crate::runtime::traits::{ContainerRuntime, LifecycleOps};
use crate::runtime::{self, State};

/// What a new container is made from.
pub(in crate::daemon) enum Origin {
    /// The image that its deployment names.
    Named,
    /// An image that another site has sent.
    Image(ImageId),
    /// A backup.
    Backup(Box<Restoration>),
}

/// What the site has decided about a new container.
struct Plan {
    container: ContainerId,
    name: Text<63>,
    address: Address,
    origin: Origin,
    protection: Option<Protection>,
    /// The data directory, if this site is to keep its specification as its home.
    home_data: Option<PathBuf>,
    /// Those of its `Register`.
    attributes: Attributes,
    /// For a stateless container in a mesh of several architectures.
    search: Option<VariantSearch>,
}

impl Host {
    /// Checks that this site takes a deployment, before any image is pulled. Returns the container's name and home.
    pub(in crate::daemon) fn admit_deploy(&self, deploy: &Deploy) -> Result<(Text<63>, Option<Home>), ApiProblem> {
        self.is_aware()?;
        if self.ledger.state().member(&self.me).is_none_or(|member| member.role == Role::Observer) {
            return Err(ApiProblem::new(Kind::Conflict, "this site is an observer: it runs no containers"));
        }
        if self.site.is_draining() {
            let fault = ApiProblem::new(Kind::Conflict, "this site is being drained");
            return Err(fault.remedy("`godwit drain --off`, or deploy at another site"));
        }
        self.site.admission().check_pod(self.pod_home(deploy).as_ref()).map_err(|why| {
            ApiProblem::new(Kind::Conflict, format!("this site cannot run the container: {why}"))
                .remedy("apply a MobilePod with kubectl in a cluster, and deploy other containers at other sites")
        })?;
        let home = self.home_for(deploy)?;
        let name = self.name_for(deploy, home.as_ref())?;
        self.check_grants(deploy, self.me)?;
        self.check_volumes(deploy, home.as_ref())?;
        self.protection_for(deploy)?;
        Ok((name, home))
    }

    fn pod_home(&self, deploy: &Deploy) -> Option<PodHome> {
        let cluster = self.site.admission().node.as_ref().map(|node| node.cluster.clone()).unwrap_or_default();
        Some(PodHome { cluster, namespace: Text::clipped(&deploy.options.pod.as_ref()?.namespace) })
    }

    /// Deploys a container from `image` if that is given, and else from the image that the request names.
    pub(in crate::daemon) fn deploy(&self, deploy: Deploy, image: Option<ImageId>, reply: Reply<ContainerView>) {
        self.deploy_with(deploy, image.map_or(Origin::Named, Origin::Image), &Attributes::default(), reply);
    }

    /// As [`Self::deploy`], with further attributes of the container.
    pub(in crate::daemon) fn deploy_with(
        &self,
        deploy: Deploy,
        origin: Origin,
        further: &Attributes,
        mut reply: Reply<ContainerView>,
    ) {
        let admitted =
            self.admit_deploy(&deploy).and_then(|(name, home)| Ok((name, self.urgency(&deploy, home.as_ref())?, home)));
        let (name, urgency, home) = match admitted {
            Ok(admitted) => admitted,
            Err(fault) => return reply.send(Err(fault)),
        };
        let container = ContainerId(rand::random());
        let address = match address::free(self.ledger.state(), &container.0) {
            Ok(address) => address,
            Err(fault) => return reply.send(Err(fault)),
        };
        let attributes = home.iter().fold(urgency.iter().fold(further.clone(), Attributes::with), Attributes::with);
        let (naming, added) = (names::naming(&deploy), deploy.options.added_capabilities());
        let attributes = if naming == Naming::default() { attributes } else { attributes.with(&naming) };
        let attributes = if added.0 == 0 { attributes } else { attributes.with(&added) };
        let attributes = self.pod_home(&deploy).iter().fold(attributes, Attributes::with);
        // A tenant's uploaded image has a name that holds at this site alone, and then no other site resolves it.
        let search = self.variant_search().filter(|_| deploy.kind == ContainerKind::Stateless && home.is_some());
        let (note, tenants) = (home.as_ref().and_then(|home| tenants::note(address, home)), self.tenants.clone());
        let (protection, home_data) = (
            self.protection_for(&deploy).unwrap_or_default(),
            home.is_some().then(|| self.context.config.data_dir.clone()),
        );
        let plan = Plan { container, name, address, origin, protection, home_data, attributes, search };
        let (runtime, commands) = (Arc::clone(&self.context.runtime), self.context.commands.clone());
        let unsettled = self.unsettled();
        tokio::spawn(async move {
            let marks = unsettled.marks.clone();
            let brought = async {
                if let Some(note) = note {
                    marks.annotate(&container, &note).map_err(|error| ApiProblem::failed(&error))?;
                    tenants.enforce().await.map_err(engine)?;
                }
                bring_up(runtime.as_ref(), &commands, plan, deploy, &mut reply).await
            };
            let brought = unsettled.carry_out(container, brought).await;
            match brought {
                Ok(()) => drop(commands.send(LoopCommand::Show(container, reply))),
                Err(fault) => reply.send(Err(fault)),
            }
        });
    }

    pub(in crate::daemon) fn remove(&self, container: ContainerId, force: bool, reply: Reply<()>) {
        // One that does not come up after a takeover can be given up.
        let is_down = self.is_activating(&container) && !self.site.is_busy(&container);
        if let Err(fault) =
            self.is_aware().and_then(|()| if is_down { Ok(()) } else { self.is_ours_and_at_rest(&container) })
        {
            return reply.send(Err(fault));
        }
        let (runtime, commands) = (Arc::clone(&self.context.runtime), self.context.commands.clone());
        let (unsettled, state) = (self.unsettled(), self.ledger.state());
        let known = state.container(&container).zip(state.home(&container));
        let note = known.and_then(|(known, home)| tenants::note(known.register.address, &home));
        tokio::spawn(async move {
            reply.send(take_down(runtime.as_ref(), &commands, unsettled, container, note, force).await);
        });
    }
}

/// Says something in the ledger and waits for what becomes of it.
pub(in crate::daemon) async fn append(
    commands: &mpsc::UnboundedSender<LoopCommand>,
    message: Message,
) -> Result<(), ApiProblem> {
    let (fate, told) = oneshot::channel();
    drop(commands.send(LoopCommand::Append(Box::new(message), fate)));
    settled(told.await)
}

/// Creates and starts the container, then registers it; undone if the mesh refuses it, or nobody waits for it any more.
async fn bring_up(
    runtime: &dyn ContainerRuntime,
    commands: &mpsc::UnboundedSender<LoopCommand>,
    Plan { container, name, address, origin, protection, home_data, attributes, search }: Plan,
    deploy: Deploy,
    reply: &mut Reply<ContainerView>,
) -> Result<(), ApiProblem> {
    let stateful = deploy.kind == ContainerKind::Stateful;
    let keeps_volumes = !deploy.options.named_volumes.is_empty() || deploy.options.volume_prefix.is_some();
    let wanted = runtime::Deploy {
        container,
        name: name.to_string(),
        image: deploy.image.to_string(),
        command: deploy.command.iter().map(ToString::to_string).chain(deploy.multiline_command.clone()).collect(),
        env: deploy.env.iter().map(ToString::to_string).chain(deploy.multiline_env.clone()).collect(),
        ports: deploy
            .ports
            .iter()
            .map(|port| runtime::Port {
                site: port.host,
                container: port.container,
                protocol: match port.protocol {
                    Transport::Tcp => runtime::Protocol::Tcp,
                    Transport::Udp => runtime::Protocol::Udp,
                },
            })
            .collect(),
        volumes: deploy.volumes.iter().map(ToString::to_string).collect(),
        cpu: deploy.cpu_m,
        memory: deploy.memory_bytes,
        gpu: deploy.gpu,
        address,
        hostname: deploy.hostname.clone(),
        kind: deploy.kind,
        options: deploy.options.clone(),
        volume_scope: keeps_volumes.then(|| godwit_ledger::state::State::name_scope(attributes.get().as_ref())),
    };
    // A restore that is broken off would leave a start that waits.
    let (kept, is_cancellable) = (wanted.clone(), !matches!(origin, Origin::Backup(_)));
    let deploying = async {
        let found = OptionFuture::from(search.as_ref().map(|search| search.resolve(&deploy.image))).await;
        let deployed = match origin {
            Origin::Named => runtime.deploy(wanted).await,
            Origin::Image(image) => runtime.deploy_image(wanted, image).await,
            Origin::Backup(backup) => backup.run(runtime, wanted).await,
        };
        deployed.map(|deployed| (deployed, found.unwrap_or_default()))
    };
    let deployed = tokio::select! {
        biased;
        () = reply.abandoned(), if is_cancellable => None,
        deployed = deploying => Some(deployed),
    };
    let Some(deployed) = deployed else {
        // At once: whoever asks again wants its ports.
        runtime.remove(container).await.map_err(engine)?;
        return Err(ApiProblem::new(Kind::Unavailable, "the deployment was cancelled: the client disconnected"));
    };
    let (deployed, found) = deployed.map_err(engine)?;
    let variants = search.and_then(|search| search.variants(&deployed.image, found));
    // If they do not fit, it stays on its architecture.
    let attributes = attributes.merged(&variants.iter().fold(Attributes::default(), Attributes::with));
    let spec = runtime::Spec { deploy: kept, image: deployed.image.clone() };
    let register = Register {
        container,
        name,
        image: deployed.image,
        profile: Profile {
            cpu: deploy.cpu_m,
            memory: deploy.memory_bytes,
            gpu: deploy.gpu,
            kind: deploy.kind,
            mode: deploy.mode.unwrap_or(if stateful { Mode::default() } else { Mode::Restart }),
            max_delay_ms: deploy.max_delay_ms,
            max_downtime_ms: deploy.max_downtime_ms,
            max_dependency_ms: deploy.max_dependency_ms,
        },
        address,
        clients: List::first(deploy.clients.iter().copied()),
    };
    let message = |register| Message::Register(register).with_attributes(attributes.clone());
    let mut registered = append(commands, message(register.clone())).await;
    // A concurrent deployment may have derived the same name.
    if deploy.name.is_none()
        && attributes.has::<Home>()
        && registered.as_ref().is_err_and(|fault| fault.kind == Kind::Conflict)
    {
        let name = names::with_suffix(&register.name, &container.short());
        registered = append(commands, message(Register { name, ..register })).await;
    }
    if registered.as_ref().is_err_and(|fault| fault.kind == Kind::Conflict) {
        // Refused for good: it must not run on unknown to the mesh. If the ledger has not answered, it may still take it.
        runtime.remove(container).await.map_err(engine)?;
    }
    registered?;
    if let Some(data) = home_data {
        drop(tokio::task::spawn_blocking(move || remember_home(&data, &spec)).await);
    }
    let Some(protection) = protection.map(Some) else { return Ok(()) };
    append(commands, FailoverChange::Protect { container, protection }.into()).await.map_err(|problem| {
        problem.remedy("the container runs, and is not protected: `godwit update NAME --on-site-loss` protects it")
    })
}

async fn take_down(
    runtime: &dyn LifecycleOps,
    commands: &mpsc::UnboundedSender<LoopCommand>,
    unsettled: Unsettled,
    container: ContainerId,
    note: Option<String>,
    force: bool,
) -> Result<(), ApiProblem> {
    let state = runtime.state(container).await.map_err(engine)?;
    if state == State::Running && !force {
        return Err(ApiProblem::new(Kind::Conflict, "the container is running")
            .remedy("`godwit stop` it first, or `godwit rm --force`"));
    }
    let marks = unsettled.marks.clone();
    let taken = async {
        // A tenant's container stays isolated until it is gone from the engine.
        note.map_or(Ok(()), |note| marks.annotate(&container, &note)).map_err(|error| ApiProblem::failed(&error))?;
        // First out of the mesh: a container that nobody may offer any more can be removed in peace.
        append(commands, Message::Retire(Retire { container })).await?;
        runtime.remove(container).await.map_err(|error| {
            engine(error)
                .remedy("the container has left the mesh; this site removes it from the engine as soon as it can")
        })
    };
    unsettled.carry_out(container, taken).await
}
