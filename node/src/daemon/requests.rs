//! Passes each operation and request of the API to the part of the site that answers it. The event loop receives no `ApiRequest`.

use std::sync::{Arc, PoisonError};

use super::commands::Commands;
use super::failover::Protector;
use super::membership::{Governance, Validator};
use super::reads::Reads;
use super::remote::Remote;
use super::services::Services;
use crate::api::application::ApplicationRequest;
use crate::api::caller::Caller;
use crate::api::error::ApiProblem;
use crate::api::operation::{Dispatcher, Operation, Target};
use crate::api::query::Reader;
use crate::api::request::{ApiRequest, Reply};

/// The handles of the features that answer API requests.
pub(super) struct Requests {
    pub remote: Arc<Remote>,
    pub commands: Arc<Commands>,
    pub reads: Reads,
    pub governance: Arc<Governance>,
    pub services: Arc<Services>,
    pub protector: Arc<Protector>,
    pub validator: Validator,
}

impl std::fmt::Debug for Requests {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Requests")
    }
}

impl Dispatcher for Requests {
    fn dispatch(&self, target: Target, operation: Operation, reply: Reply<serde_json::Value>) {
        let remote = Arc::clone(&self.remote);
        for_caller(reply, |caller| async move { remote.ask(target, &caller, operation).await });
    }
}

impl Reader for Requests {
    fn answer(&self, request: ApiRequest) -> Option<ApiRequest> {
        let (commands, validator) = (Arc::clone(&self.commands), self.validator.clone());
        match request {
            ApiRequest::Deploy(deploy, reply) => for_caller(reply, |caller| commands.deploy(*deploy, caller)),
            ApiRequest::Stats(container, reply) => for_caller(reply, |caller| commands.stats(container, caller)),
            ApiRequest::Logs { container, tail, follow, reply } => {
                for_caller(reply, |caller| commands.logs(container, caller, tail, follow));
            }
            ApiRequest::Exec { container, exec, input, reply } => {
                for_caller(reply, |caller| commands.exec(container, caller, exec, input));
            }
            ApiRequest::LoadImage(load, reply) => reply.with(commands.load_image(*load)),
            ApiRequest::Enroll(enroll, reply) => reply.with(commands.enroll(enroll)),
            ApiRequest::Unenroll(client, reply) => reply.with(commands.unenroll(client)),
            ApiRequest::Mesh(reply) => reply.with(validator.mesh()),
            ApiRequest::Approve(proposal, reply) => reply.with(validator.approve(*proposal)),
            ApiRequest::ApproveReclaim(consent, reply) => reply.with(validator.approve_reclaim(consent)),
            ApiRequest::ApproveAmendment { proposal, force, reply } => {
                reply.with(validator.approve_amendment(*proposal, force));
            }
            ApiRequest::Amend { amendment, force, reply } => reply.with(validator.amend(*amendment, force)),
            ApiRequest::Submit(message, reply) => reply.with(validator.submit(*message)),
            ApiRequest::Membership(request) => drop(tokio::spawn(Arc::clone(&self.governance).serve(*request))),
            ApiRequest::Service(request) => drop(tokio::spawn(Arc::clone(&self.services).serve(*request))),
            ApiRequest::Application(request) => return self.answer_application(*request),
            // Only reads remain: routes send the other commands as an `Operation`.
            other => return self.reads.answer(other),
        }
        None
    }
}

impl Requests {
    fn answer_application(&self, request: ApplicationRequest) -> Option<ApiRequest> {
        let (commands, protector) = (Arc::clone(&self.commands), Arc::clone(&self.protector));
        match request {
            ApplicationRequest::Vet(deploy, reply) => for_caller(reply, |caller| commands.vet(*deploy, caller)),
            ApplicationRequest::Volumes(tenant, reply) => for_caller(reply, |caller| commands.volumes(tenant, caller)),
            ApplicationRequest::RemoveVolume(tenant, site, name, reply) => {
                for_caller(reply, |caller| commands.remove_volume(tenant, site, name, caller));
            }
            ApplicationRequest::BackUp(container, files_only, reply) => {
                reply.with(async move { protector.back_up(container, files_only).await });
            }
            ApplicationRequest::StageBackup(body, reply) => {
                let body = body.into_inner().unwrap_or_else(PoisonError::into_inner);
                reply.with(async move { protector.stage_backup(body).await });
            }
            ApplicationRequest::Restore(staged, files_only, reply) => reply.with(commands.restore(*staged, files_only)),
            other => return Some(ApiRequest::Application(Box::new(other))),
        }
        None
    }
}

/// Replies with the result of work that is done in the caller's name.
fn for_caller<T, F>(reply: Reply<T>, work: impl FnOnce(Caller) -> F)
where
    T: Send + 'static,
    F: Future<Output = Result<T, ApiProblem>> + Send + 'static,
{
    let work = work(reply.caller().clone());
    reply.with(work);
}
