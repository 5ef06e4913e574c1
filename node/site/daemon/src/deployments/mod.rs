//! The sender's and the addressee's side of a deployment. Both may be the same site.
//!
//! If the sender has an image of the given name and the addressee's architecture, exactly that image runs, and the addressee
//! pulls the layers that it lacks as in a handoff. Otherwise the addressee resolves the name itself.

mod host;
mod pull_policy;
mod withdrawal;

use std::env::consts::ARCH;
use std::sync::Arc;

use godwit_api::application::StagedBackup;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Operation, Target, unexpected};
use godwit_api::request::Notice;
use godwit_api::view::{ConstraintsView, ContainerView, Deploy, DockerContainerView, ImageView, LoadImage};
use godwit_containers::traits::{ImageOps, LifecycleOps};
use godwit_daemon_core::admission::{Principal, Way};
use godwit_daemon_core::backups::Backups;
use godwit_daemon_core::constraints;
use godwit_daemon_core::context::{OwedProof, SiteContext};
use godwit_daemon_core::disk::{Account, GuestDisk};
use godwit_daemon_core::failover::protection_for;
use godwit_daemon_core::handoff::ImageTransfers;
use godwit_daemon_core::lifecycle::admission::{admit_deploy, check_options, check_site, check_spec};
use godwit_daemon_core::lifecycle::{Lifecycle, Origin, group};
use godwit_daemon_core::loop_core::{Completion, LoopCore, LoopHandle};
use godwit_daemon_core::problem::{engine, in_time, stopping, unknown};
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::remote::wire::Frame;
use godwit_options::NEVER_PULL;
use godwit_options::clock::now;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::cluster::ClusterNode;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::{ContainerId, Hash, ImageId, SiteId};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;

use crate::reads::Reads;

/// The handle of deployments, and of the steps that revisions, fleets and restores share with them.
pub(super) struct Deployments {
    pub context: Arc<SiteContext>,
    pub event_loop: LoopHandle,
    pub remote: Arc<Remote>,
    pub lifecycle: Lifecycle,
    pub backups: Arc<Backups>,
    pub reads: Reads,
    pub images: ImageTransfers,
}

impl Deployments {
    /// Sends a deployment to its site, serves the image if that site lacks it, and returns the new container.
    pub async fn deploy(self: Arc<Self>, mut deploy: Deploy, caller: Caller) -> Result<ContainerView, ApiProblem> {
        let site = self.first_site(&mut deploy).await?;
        let (subject, name) = (deploy.image.to_string(), self.context.name_of(&site));
        let _images = self.context.runtime.image_book.hold_arrivals();
        let own = if site == self.context.me { None } else { self.own_image_for(&caller, subject.clone()).await };
        let operation = Operation::Deploy { deploy: Box::new(deploy), image: own.map(|id| (id, Text::clipped(ARCH))) };
        let container: ContainerId = self.ask_with_image(Target::Site(site), &caller, operation, own, &subject).await?;
        // The loop may still be applying the block, and publishes its snapshot before it runs this closure.
        self.event_loop.core(|_| ()).await?;
        self.reads.deployed(&container).await?.ok_or_else(|| {
            let error =
                format!("{name} has deployed container {container}, but this site's ledger does not show it yet");
            ApiProblem::new(Kind::Timeout, error)
                .remedy("do not deploy it again: `godwit ps` lists it once this site has caught up")
        })
    }

    /// Carries out an operation whose addressee may pull this site's image `own`, and reports that progress under `subject`.
    pub async fn ask_with_image<T: serde::de::DeserializeOwned>(
        &self,
        target: Target,
        caller: &Caller,
        operation: Operation,
        own: Option<ImageId>,
        subject: &str,
    ) -> Result<T, ApiProblem> {
        let (mut session, mut frame) = self.remote.start(target, caller, operation).await?;
        let sending = own.map(|image| (image, self.images.transfer(session.nonce)));
        let (site, name) = (session.site, self.context.name_of(&session.site));
        loop {
            match frame {
                Frame::ImageWanted => {
                    self.context.progress(subject, "export the image".to_owned(), 0, 0);
                    let (image, transfer) = sending.as_ref().ok_or_else(unexpected)?;
                    transfer.send(*image, site).await?;
                }
                Frame::Progress { done, total } => {
                    self.context.progress(subject, format!("send the image to {name}"), done, total)
                }
                last => return self.remote.answer_in(last).await,
            }
            frame = session.next().await?;
        }
    }

    /// Checks a deployment without running it. An image that this site has is sent along, and the deployment's site
    /// pulls any other.
    pub async fn vet(self: Arc<Self>, mut deploy: Deploy, caller: Caller) -> Result<(), ApiProblem> {
        let (site, request) = (self.first_site(&mut deploy).await, deploy.clone());
        let check = move |core: &mut LoopCore| {
            let site = protection_for(core, &request).and(site)?;
            check_options(core, &request).map(|()| site)
        };
        let site = self.event_loop.core(check).await??;
        let must_be_public = caller.tenant.is_some() && self.must_be_public(deploy.image.as_str());
        // The deployment and its image are confined to the caller's tenant already.
        let caller = Caller { tenant: None, ..caller };
        let image = deploy.image.to_string();
        let needs_image = !image.is_empty() && !matches!(self.context.runtime.image_named(image).await, Ok(Some(_)));
        if !needs_image {
            deploy.options.labels.remove(NEVER_PULL);
        }
        let admit = Operation::Admit(Box::new(deploy.clone()));
        self.remote.ask::<()>(Target::Site(site), &caller, admit).await?;
        if !needs_image {
            return Ok(());
        }
        if must_be_public {
            // The question below names no tenant, and so is answered with the site's logins. The deployment sends the image along.
            let (image, disk) = (deploy.image.as_str(), self.context.disk.guest(Account::unused_pulls()));
            let has_engine = self.context.runtime.image_named(image.to_owned()).await.is_ok();
            return if has_engine {
                self.context.guest_images.obtain_public(image, disk.as_ref()).await
            } else {
                Ok(())
            };
        }
        self.remote
            .ask::<serde_json::Value>(Target::Site(site), &caller, Operation::Resolve(deploy.image))
            .await
            .map(drop)
    }

    /// Checks a deployment against this site's admission, default constraints and disk limit.
    pub async fn admit_here(
        &self,
        deploy: &Deploy,
        way: Way,
        in_docker: &[DockerContainerView],
    ) -> Result<(), ApiProblem> {
        let context = &self.context;
        context.admission().check_new(&way, deploy)?;
        // No registry gives an image back by its id.
        if let Some(image) = godwit_containers::image::parse_id(deploy.image.as_str()) {
            context.runtime.image_book.reserve(image).await;
        }
        let request = deploy.clone();
        self.event_loop.core(move |core| check_site(core, &request).and_then(|()| check_spec(request))).await??;
        constraints::of_deployment(context, deploy, &context.me)?;
        let request = deploy.clone();
        self.event_loop.core(move |core| godwit_daemon_core::port_conflicts::check_planned(core, &request)).await??;
        godwit_daemon_core::lan::check(context, deploy, in_docker).await?;
        self.check_host(deploy, in_docker).await?;
        match context.disk.guest_at(Some(&context.home(deploy.tenant.clone()))) {
            Some(guest) => guest.admit(0).await,
            None => Ok(()),
        }
    }

    /// Deploys a container at this site from a backup.
    pub async fn restore(
        &self,
        staged: StagedBackup,
        files_only: bool,
        by: Principal,
    ) -> Result<ContainerView, ApiProblem> {
        let Principal::Local(caller) = by else { return Err(unexpected()) };
        let deploy = staged.deploy.clone();
        constraints::of_deployment(&self.context, &deploy, &self.context.me)
            .map_err(|problem| problem.remedy("restore it at an allowed site, or with `--default-constraints`"))?;
        let origin =
            Origin::Backup(Box::new(godwit_daemon_core::failover::checkpoint_file::Restoration { staged, files_only }));
        let container = self.lifecycle.deploy(deploy, Way::Backup(caller), origin, Attributes::default()).await?;
        self.reads.deployed(&container).await?.ok_or_else(|| unknown(&container))
    }

    pub async fn load_image(self: Arc<Self>, LoadImage { archive, name }: LoadImage) -> Result<ImageView, ApiProblem> {
        let load = async move {
            let loaded = self.context.runtime.add_image(archive, name.map(|name| name.to_string())).await;
            loaded.map(|(image, names)| ImageView { image, names }).map_err(engine)
        };
        Completion::spawn(load).wait().await
    }

    /// Takes the site from a deployment, and resolves its constraints. Nothing is sent to a site that they exclude.
    pub async fn first_site(&self, deploy: &mut Deploy) -> Result<SiteId, ApiProblem> {
        self.backups.choose_store(deploy, None)?;
        let wanted = constraints::with_defaults(&self.context, &deploy.constraints)?;
        if !wanted.is_empty() {
            self.context.await_declaration().await;
        }
        let named = deploy.site.take().map(|name| self.context.site_named(&name)).transpose()?;
        let site = match named.or(group::site_of(&self.context, deploy)?) {
            Some(site) => site,
            None if wanted.is_empty() || deploy.options.pod.is_some() => self.context.me,
            None => self.event_loop.core(move |core| allowed_site(core, &wanted)).await?,
        };
        let resolved = constraints::of_deployment(&self.context, deploy, &site)?;
        deploy.constraints = ConstraintsView::from(&resolved).or(deploy.constraints.clone());
        Ok(site)
    }

    /// This site's image of that name. An engine that fails counts as having none, so a site without one can deploy elsewhere.
    pub async fn own_image(&self, reference: String) -> Option<ImageId> {
        let runtime = Arc::clone(&self.context.runtime);
        in_time(async move { runtime.image_named(reference).await }).await?.ok()?
    }

    /// Deploys a container at this site, after fetching the sender's image if that has this site's architecture.
    pub async fn deploy_here(
        &self,
        deploy: Deploy,
        way: Way,
        image: Option<(ImageId, Text<32>)>,
        sender: SiteId,
        nonce: Hash,
        out: &mpsc::Sender<Frame>,
    ) -> Result<ContainerId, ApiProblem> {
        let image = image.filter(|(_, architecture)| architecture.as_str() == ARCH).map(|(id, _)| id);
        self.context.admission().check_new(&way, &deploy)?;
        let deploy = self.fit_to_host(deploy).await?;
        let _images = self.context.runtime.image_book.hold_arrivals();
        if image.is_some() || deploy.tenant.is_some() {
            let (request, way) = (deploy.clone(), way.clone());
            self.event_loop.core(move |core| admit_deploy(core, &request, &way)).await??;
        }
        let guest = self.context.disk.guest_at(Some(&self.context.home(deploy.tenant.clone())));
        if let Some(image) = image {
            GuestDisk::receive(guest.as_ref(), image, self.fetch_image(image, None, sender, nonce, out)).await?;
        } else {
            self.check_pull_policy(&deploy).await?;
            self.obtain_for_tenant(&deploy, &way, guest.as_ref()).await?;
        }
        self.lifecycle.deploy(deploy, way, image.map_or(Origin::Named, Origin::Image), Attributes::default()).await
    }

    pub async fn fetch_image(
        &self,
        image: ImageId,
        owed: Option<&OwedProof>,
        sender: SiteId,
        nonce: Hash,
        out: &mpsc::Sender<Frame>,
    ) -> Result<(), ApiProblem> {
        if owed.is_none() && self.context.runtime.image_present(image).await.map_err(engine)? {
            return Ok(());
        }
        let (transfer, mut notices) = (self.images.transfer(nonce), self.context.notices.subscribe());
        let own = transfer.subject();
        drop(out.send(Frame::ImageWanted).await);
        let report = async {
            loop {
                match notices.recv().await {
                    Ok(Notice::Progress { subject, done, total, .. }) if subject == own => {
                        drop(out.try_send(Frame::Progress { done, total }));
                    }
                    Err(RecvError::Closed) => return Err(stopping()),
                    _ => {}
                }
            }
        };
        tokio::select! {
            received = transfer.receive(image, sender, owed) => received,
            stopped = report => stopped,
        }
    }
}

/// This site, unless the constraints exclude it and allow another of its operator's: then the one with the most free memory.
fn allowed_site(core: &LoopCore, constraints: &Constraints) -> SiteId {
    let (state, me, now) = (core.ledger.state(), core.context.me, now());
    let is_allowed = |site: &SiteId| state.check_constraints(constraints, site, site).is_ok();
    let is_able = |site: &SiteId| {
        core.site.is_accepting(now, site)
            && state.caveats(site).against(site, std::slice::from_ref(constraints)).is_none()
            && state.operator_of(site).is_some_and(|its| Some(its) == core.context.own_operator())
            && core.site.announced(now, site).is_none_or(|attributes| !attributes.has::<ClusterNode>())
    };
    let others = core.site.heard(now).filter(|(site, _)| !is_allowed(&me) && is_allowed(site) && is_able(site));
    others.max_by_key(|(_, has)| has.memory.total.minus(has.memory.used)).map_or(me, |(site, _)| *site)
}
