//! Handles API requests. A slow request runs in its own task, which returns to the loop with a [`LoopCommand`].

mod clients;
mod containers;
mod defer;
mod ledger;
mod logs;
mod members;
mod mesh;
mod offers;

use std::sync::Arc;
use std::time::Duration;

use godwit_deadline::scaled;
use godwit_protocol::{ContainerId, Millis, SiteId};
use tokio::sync::{mpsc, oneshot};

pub(super) use logs::Lines;

use super::remote::Target;
use super::remote::wire::Operation;
use super::{Fatal, Fate, Host, LoopCommand};
use crate::api::error::{ApiProblem, Kind};
use crate::api::query::Reader;
use crate::api::request::ApiRequest;
use crate::clock::now;
use crate::runtime::traits::ContainerRuntime;
use crate::runtime::{self, ErrorKind};
pub(super) use clients::check_client_rules;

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

/// Every site gossips at least every ten seconds, so a site that has run for this long has heard all that are up.
pub(in crate::daemon) const SETTLED: Millis = Millis(15_000);

pub(in crate::daemon) const UNAWARE_REMEDY: &str =
    "wait a moment; if this persists, check the other sites and the network between them";

impl Host {
    pub(in crate::daemon) fn answer_request(&mut self, ask: ApiRequest) -> Result<(), Fatal> {
        match ask {
            ApiRequest::Approve(proposal, reply) => reply.send(self.approve(*proposal)),
            ApiRequest::ApproveReclaim(consent, reply) => reply.send(self.approve_reclaim(consent)),
            ApiRequest::Submit(message, reply) => self.submit(*message, reply)?,
            ApiRequest::Mesh(reply) => reply.send(Ok(self.mesh())),
            ApiRequest::ApproveAmendment { proposal, force, reply } => {
                reply.send(self.approve_amendment(*proposal, force))
            }
            ApiRequest::Amend { amendment, force, reply } => self.amend(*amendment, force, reply)?,
            ApiRequest::Enroll(enroll, reply) => self.carry_out(self.plan_enroll(enroll), reply)?,
            ApiRequest::Unenroll(client, reply) => self.carry_out(self.plan_unenroll(client), reply)?,
            ApiRequest::Bind { container, add, remove, reply } => {
                self.carry_out(self.plan_bind(container, &add, &remove), reply)?;
            }
            ApiRequest::LoadImage(load, reply) => self.load_image(*load, reply),
            ApiRequest::Deploy(deploy, reply) => self.deploy(*deploy, None, reply),
            ApiRequest::Start(container, reply) => self.start(container, reply),
            ApiRequest::Stop(container, reply) => self.halt(container, reply),
            ApiRequest::Remove { container, force, reply } => self.remove(container, force, reply),
            ApiRequest::Logs { container, tail, follow, reply } => self.logs(container, tail, follow, reply),
            ApiRequest::Migrate { container, prefer, reply } => self.migrate(container, prefer, reply)?,
            ApiRequest::Drain { on, reply } => self.drained(on, reply)?,
            ApiRequest::DrainSite { site, on, reply } => {
                self.remote.forward(Target::Site(site), Operation::Drain { on }, reply);
            }
            ApiRequest::Application(request) => self.answer_application(*request),
            ApiRequest::Stats(container, reply) => {
                self.remote.reply(reply, move |remote, caller| remote.stats(container, caller));
            }
            ApiRequest::Exec { container, exec, input, reply } => {
                self.remote.reply(reply, move |remote, caller| remote.exec(container, caller, exec, input));
            }
            // The API passes these to the reader directly.
            read @ (ApiRequest::Status(_)
            | ApiRequest::Health(_)
            | ApiRequest::Containers(_)
            | ApiRequest::Membership(_)
            | ApiRequest::Service(_)
            | ApiRequest::Sites(_)
            | ApiRequest::Members(_)
            | ApiRequest::Clients(_)
            | ApiRequest::Offers(_)
            | ApiRequest::Timeline(..)
            | ApiRequest::Log { .. }
            | ApiRequest::Raw { .. }
            | ApiRequest::Find(..)
            | ApiRequest::Prove(..)
            | ApiRequest::Query(_)) => drop(self.desk.answer(read)),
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
            None if self.is_activating(container) => {
                Err(ApiProblem::new(Kind::Conflict, "the container is being brought up after the loss of its site")
                    .remedy("try again when it runs; `godwit health` says why it does not"))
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

    /// Whether a site does not answer. A connection to one that was cut off stays open for half a minute.
    fn is_away(&self, site: &SiteId) -> bool {
        let now = now();
        now.since(self.started) > SETTLED && self.site.heard(now).all(|(heard, _)| heard != site)
    }

    pub(in crate::daemon) fn elsewhere(&self, container: &ContainerId) -> ApiProblem {
        match self.ledger.state().container(container) {
            Some(known) => {
                let owner = self.history.site(&known.owner);
                ApiProblem::new(Kind::Conflict, format!("the container is at {owner}"))
                    .remedy("run the command at that site; after `godwit upgrade`, commands reach other sites")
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

pub(super) fn unknown(container: &ContainerId) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("container {container} is not in the mesh"))
        .remedy("`godwit ps` lists the containers")
}

pub(super) fn engine(error: runtime::Error) -> ApiProblem {
    let mut fault = ApiProblem::failed(&error);
    if matches!(error.cause, ErrorKind::StillRunning | ErrorKind::NotRunning | ErrorKind::Frozen) {
        fault.kind = Kind::Conflict;
    }
    if matches!(error.cause, ErrorKind::Spec(_)) {
        fault.kind = Kind::Invalid;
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
