//! Handles API requests. A slow request runs in its own task, which returns to the loop with a [`LoopCommand`].

mod clients;
mod containers;
mod defer;
mod health;
mod ledger;
mod logs;
mod members;
mod mesh;
mod offers;
mod status;

use std::sync::Arc;
use std::time::Duration;

use godwit_deadline::scaled;
use godwit_protocol::ContainerId;
use tokio::sync::{mpsc, oneshot};

use super::{Fatal, Fate, Host, LoopCommand};
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::ApiRequest;
use crate::runtime::traits::ContainerRuntime;
use crate::runtime::{self, ErrorKind};

/// What answering needs besides the host's own state.
pub struct HandlerContext {
    pub(in crate::daemon) runtime: Arc<dyn ContainerRuntime>,
    pub(in crate::daemon) commands: mpsc::UnboundedSender<LoopCommand>,
    pub(in crate::daemon) config: Arc<crate::config::Config>,
    /// Of the mesh's containers.
    pub(in crate::daemon) range: runtime::Range,
}

/// Whoever asks waits for ten seconds. An engine that hangs is not worth them: the ledger knows most of the answer.
const ENGINE_WAIT: Duration = Duration::from_secs(7);

pub(in crate::daemon) const UNAWARE_REMEDY: &str =
    "wait a moment; if this persists, check the other sites and the network between them";

impl Host {
    pub(in crate::daemon) fn answer_request(&mut self, ask: ApiRequest) -> Result<(), Fatal> {
        match ask {
            ApiRequest::Status(reply) => reply.send(Ok(self.status())),
            ApiRequest::Health(reply) => self.health(reply),
            ApiRequest::Sites(reply) => reply.send(Ok(self.sites())),
            ApiRequest::Members(reply) => reply.send(Ok(self.members())),
            ApiRequest::Approve(proposal, reply) => reply.send(self.approve(*proposal)),
            ApiRequest::ApproveReclaim(consent, reply) => reply.send(self.approve_reclaim(consent)),
            ApiRequest::Submit(message, reply) => self.submit(*message, reply)?,
            ApiRequest::Mesh(reply) => reply.send(Ok(self.mesh())),
            ApiRequest::ApproveAmendment { proposal, force, reply } => {
                reply.send(self.approve_amendment(*proposal, force))
            }
            ApiRequest::Amend { amendment, force, reply } => self.amend(*amendment, force, reply)?,
            ApiRequest::Clients(reply) => reply.send(self.enrolled_clients()),
            ApiRequest::Enroll(enroll, reply) => self.carry_out(self.plan_enroll(enroll), reply)?,
            ApiRequest::Unenroll(client, reply) => self.carry_out(self.plan_unenroll(client), reply)?,
            ApiRequest::Bind { container, add, remove, reply } => {
                self.carry_out(self.plan_bind(container, &add, &remove), reply)?;
            }
            ApiRequest::Containers(reply) => self.containers(reply),
            ApiRequest::LoadImage(load, reply) => self.load_image(*load, reply),
            ApiRequest::Deploy(deploy, reply) => self.deploy(*deploy, reply),
            ApiRequest::Start(container, reply) => self.start(container, reply),
            ApiRequest::Stop(container, reply) => self.halt(container, reply),
            ApiRequest::Remove { container, force, reply } => self.remove(container, force, reply),
            ApiRequest::Logs { container, tail, follow, reply } => self.logs(container, tail, follow, reply),
            ApiRequest::Migrate { container, prefer, reply } => self.migrate(container, prefer, reply)?,
            ApiRequest::Drain { on, reply } => self.drained(on, reply)?,
            ApiRequest::Offers(reply) => reply.send(Ok(self.history.offers())),
            ApiRequest::Timeline(offer, reply) => reply.send(self.timeline(&offer)),
            ApiRequest::Log { from, most, reply } => reply.send(self.log(from, most)),
            ApiRequest::Raw { from, most, reply } => {
                reply.send(self.ledger.raw(from, most).map_err(|e| ApiProblem::failed(&e)))
            }
            ApiRequest::Find(beginning, reply) => {
                reply.send(self.ledger.find(&beginning).map_err(|e| ApiProblem::failed(&e)))
            }
            ApiRequest::Prove(record, reply) => reply.send(self.prove(&record)),
        }
        Ok(())
    }

    pub(in crate::daemon) fn is_ours_and_at_rest(&self, container: &ContainerId) -> Result<(), ApiProblem> {
        if !self.owns(container) {
            return Err(self.elsewhere(container));
        }
        match self.ledger.state().container(container).and_then(|known| known.open) {
            Some(offer) => {
                Err(ApiProblem::new(Kind::Conflict, format!("the container is migrating: offer {}", offer.short()))
                    .remedy(format!("wait for it: `godwit timeline {}`, or see `godwit health`", offer.short())))
            }
            None if self.site.is_frozen(container) => {
                Err(ApiProblem::new(Kind::Conflict, "the container is still frozen after a failed handoff")
                    .remedy("try again when it runs: `godwit ps`"))
            }
            None => Ok(()),
        }
    }

    /// Whether this site knows what was decided: whose a container is, and what is frozen.
    pub(super) fn is_aware(&self) -> Result<(), ApiProblem> {
        if self.site.is_awake() {
            return Ok(());
        }
        Err(ApiProblem::new(Kind::Unavailable, super::replica::UNAWARE).remedy(UNAWARE_REMEDY))
    }

    fn elsewhere(&self, container: &ContainerId) -> ApiProblem {
        match self.ledger.state().container(container) {
            Some(known) => {
                let owner = self.history.site(&known.owner);
                ApiProblem::new(Kind::Conflict, format!("the container is at {owner}"))
                    .remedy("run the command at that site")
            }
            None => unknown(container),
        }
    }
}

/// What the engine answers, unless it takes too long. It is not broken off then: it may be connecting, for all who ask.
pub(in crate::daemon) async fn in_time<T: Send + 'static>(
    question: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    tokio::time::timeout(scaled(ENGINE_WAIT), tokio::spawn(question)).await.ok()?.ok()
}

fn unknown(container: &ContainerId) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("container {container} is not in the mesh"))
        .remedy("`godwit ps` lists the containers")
}

pub(super) fn engine(error: runtime::Error) -> ApiProblem {
    let mut fault = ApiProblem::failed(&error);
    if matches!(error.cause, ErrorKind::StillRunning | ErrorKind::NotRunning | ErrorKind::Frozen) {
        fault.kind = Kind::Conflict;
    }
    let remedy = match error.cause {
        ErrorKind::NotRunning => {
            Some("the container may be migrating here: try again in a moment, or see `godwit health`")
        }
        ref cause => cause.remedy(),
    };
    match remedy {
        Some(remedy) => fault.remedy(remedy),
        None => fault,
    }
}

pub(super) fn settled(fate: Result<Fate, oneshot::error::RecvError>) -> Result<(), ApiProblem> {
    match fate {
        Ok(Fate::Committed) => Ok(()),
        Ok(Fate::Refused(why)) => Err(ApiProblem::new(Kind::Conflict, format!("the ledger refused the record: {why}"))),
        Ok(Fate::Expired) => Err(ApiProblem::new(Kind::Unavailable, "the ledger did not commit the record in time")
            .remedy("more than two thirds of the validators must be up and connected: `godwit sites`")),
        Err(_) => Err(ApiProblem::new(Kind::Unavailable, "the site is stopping")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_stops_a_container_that_does_not_run_yet_is_told_to_ask_again() {
        let fault = engine(runtime::Error { operation: "stop", container: None, cause: ErrorKind::NotRunning });
        assert_eq!(fault.kind, Kind::Conflict);
        assert!(fault.remedy.is_some_and(|remedy| remedy.contains("try again")));
    }
}
