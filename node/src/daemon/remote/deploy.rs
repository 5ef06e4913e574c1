//! Both sides of a deployment at another site.
//!
//! If the sender has an image of the given name and the addressee's architecture, exactly that image runs, and the addressee
//! pulls the layers that it lacks as in a handoff. Otherwise the addressee resolves the name itself.

use std::env::consts::ARCH;
use std::sync::Arc;

use godwit_protocol::bounded::Text;
use godwit_protocol::{ContainerId, Hash, ImageId, SiteId};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc;

use super::wire::{Frame, Operation};
use super::{Remote, Target, unexpected};
use crate::api::caller::Caller;
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::{Notice, Reply};
use crate::api::view::{ContainerView, Deploy};
use crate::daemon::handlers::in_time;
use crate::daemon::{on_loop, stopping};

impl Remote {
    /// The sender's side.
    pub(super) async fn deploy_at(
        self: Arc<Self>,
        site: SiteId,
        caller: Caller,
        deploy: Deploy,
    ) -> Result<ContainerView, ApiProblem> {
        let (subject, name) = (deploy.image.to_string(), self.name_of(&site));
        let (runtime, reference) = (Arc::clone(&self.runtime), subject.clone());
        // A site without an engine can deploy elsewhere too.
        let own = in_time(async move { runtime.image_named(reference).await }).await.and_then(Result::ok).flatten();
        let operation = Operation::Deploy { deploy: Box::new(deploy), image: own.map(|id| (id, Text::clipped(ARCH))) };
        let (mut session, mut frame) = self.start(Target::Site(site), &caller, operation).await?;
        let transfer = self.images.transfer(session.nonce);
        let container: ContainerId = loop {
            match frame {
                Frame::ImageWanted => {
                    self.progress(&subject, "export the image".to_owned(), 0, 0);
                    transfer.send(own.ok_or_else(unexpected)?, site).await?;
                }
                Frame::Progress { done, total } => {
                    self.progress(&subject, format!("send the image to {name}"), done, total)
                }
                last => break self.answer_in(last).await?,
            }
            frame = session.next().await?;
        };
        on_loop(&self.commands, move |host| host.show(&container)).await?.map_err(|_| {
            let error =
                format!("{name} has deployed container {container}, but this site's ledger does not show it yet");
            ApiProblem::new(Kind::Timeout, error)
                .remedy("do not deploy it again: `godwit ps` lists it once this site has caught up")
        })
    }

    fn progress(&self, subject: &str, task: String, done: u64, total: u64) {
        drop(self.notices.send(Notice::Progress { subject: subject.to_owned(), task, done, total }));
    }

    /// The addressee's side.
    pub(super) async fn deploy_here(
        &self,
        deploy: Deploy,
        image: Option<(ImageId, Text<32>)>,
        sender: SiteId,
        nonce: Hash,
        out: &mpsc::Sender<Frame>,
    ) -> Result<ContainerId, ApiProblem> {
        let image = image.filter(|(_, architecture)| architecture.as_str() == ARCH).map(|(id, _)| id);
        if let Some(image) = image {
            let request = deploy.clone();
            on_loop(&self.commands, move |host| host.admit_deploy(&request)).await??;
            self.fetch_image(image, sender, nonce, out).await?;
        }
        let (reply, answer) = Reply::channel();
        on_loop(&self.commands, move |host| host.deploy(deploy, image, reply)).await?;
        Ok(answer.await.unwrap_or_else(|_| Err(stopping()))?.container)
    }

    async fn fetch_image(
        &self,
        image: ImageId,
        sender: SiteId,
        nonce: Hash,
        out: &mpsc::Sender<Frame>,
    ) -> Result<(), ApiProblem> {
        if self.runtime.image_present(image).await.map_err(crate::daemon::handlers::engine)? {
            return Ok(());
        }
        let (transfer, mut notices) = (self.images.transfer(nonce), self.notices.subscribe());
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
            received = transfer.receive(image, sender) => received,
            stopped = report => stopped,
        }
    }
}
