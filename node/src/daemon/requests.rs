//! Passes each operation and request of the API to the part of the site that answers it. The event loop receives no `ApiRequest`.

use std::sync::{Arc, PoisonError};

use tokio::sync::Semaphore;

use super::commands::Commands;
use super::failover::Protector;
use super::loop_core::LoopHandle;
use super::membership::{Governance, Validator};
use super::reads::Reads;
use super::remote::Remote;
use super::services::Services;
use crate::api::application::{ApplicationRequest, RevisionRequest};
use crate::api::caller::Caller;
use crate::api::error::ApiProblem;
use crate::api::operation::{Dispatcher, Operation, Target};
use crate::api::query::{Reader, TrustRequest};
use crate::api::request::{ASKS_MAX, ApiRequest, Reply, overloaded};

/// The handles of the features that answer API requests.
pub(super) struct Requests {
    pub remote: Arc<Remote>,
    pub commands: Arc<Commands>,
    pub reads: Reads,
    pub governance: Arc<Governance>,
    pub services: Arc<Services>,
    pub protector: Arc<Protector>,
    pub validator: Validator,
    pub backlog: Backlog,
}

impl std::fmt::Debug for Requests {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Requests")
    }
}

impl Dispatcher for Requests {
    fn dispatch(&self, target: Target, operation: Operation, reply: Reply<serde_json::Value>) {
        let remote = Arc::clone(&self.remote);
        self.backlog.admit(reply, |caller| async move { remote.ask(target, &caller, operation).await });
    }
}

impl Reader for Requests {
    fn answer(&self, request: ApiRequest) -> Option<ApiRequest> {
        let (commands, validator) = (Arc::clone(&self.commands), self.validator.clone());
        match request {
            ApiRequest::Deploy(deploy, reply) => self.backlog.admit(reply, |caller| commands.deploy(*deploy, caller)),
            ApiRequest::Stats(container, reply) => {
                self.backlog.admit(reply, |caller| commands.stats(container, caller))
            }
            ApiRequest::Logs { container, tail, follow, reply } => {
                self.backlog.admit(reply, |caller| commands.logs(container, caller, tail, follow, false));
            }
            ApiRequest::Exec { container, exec, input, reply } => {
                self.backlog.admit(reply, |caller| commands.exec(container, caller, exec, input));
            }
            ApiRequest::LoadImage(load, reply) => self.backlog.admit(reply, |_| commands.load_image(*load)),
            ApiRequest::Enroll(enroll, reply) => self.backlog.admit(reply, |_| commands.enroll(enroll)),
            ApiRequest::Unenroll(client, reply) => self.backlog.admit(reply, |_| commands.unenroll(client)),
            ApiRequest::Mesh(reply) => self.backlog.admit(reply, |_| validator.mesh()),
            ApiRequest::Approve(proposal, reply) => self.backlog.admit(reply, |_| validator.approve(*proposal)),
            ApiRequest::ApproveReclaim(consent, reply) => {
                self.backlog.admit(reply, |_| validator.approve_reclaim(consent))
            }
            ApiRequest::ApproveAmendment { proposal, force, reply } => {
                self.backlog.admit(reply, |_| validator.approve_amendment(*proposal, force));
            }
            ApiRequest::Amend { amendment, force, reply } => {
                self.backlog.admit(reply, |_| validator.amend(*amendment, force))
            }
            ApiRequest::Submit(message, reply) => self.backlog.admit(reply, |_| validator.submit(*message)),
            ApiRequest::Membership(request) => drop(tokio::spawn(Arc::clone(&self.governance).serve(*request))),
            ApiRequest::Service(request) => drop(tokio::spawn(Arc::clone(&self.services).serve(*request))),
            ApiRequest::Trust(request) => match *request {
                TrustRequest::Constrain(id, wanted, reply) => {
                    self.backlog.admit(reply, |caller| commands.constrain(id, wanted, caller))
                }
                TrustRequest::Revoke(revocation, reply) => self.backlog.admit(reply, |_| commands.revoke(revocation)),
                TrustRequest::Reload(reply) => self.backlog.admit(reply, |_| commands.reload_operator()),
            },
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
            ApplicationRequest::Vet(deploy, reply) => self.backlog.admit(reply, |caller| commands.vet(*deploy, caller)),
            ApplicationRequest::Volumes(tenant, reply) => {
                self.backlog.admit(reply, |caller| commands.volumes(tenant, caller))
            }
            ApplicationRequest::RemoveVolume(tenant, site, name, reply) => {
                self.backlog.admit(reply, |caller| commands.remove_volume(tenant, site, name, caller));
            }
            ApplicationRequest::Copy(target, action, input, reply) => {
                self.backlog.admit(reply, |caller| commands.copy(target, caller, action, input));
            }
            ApplicationRequest::TimedLogs(container, tail, follow, reply) => {
                self.backlog.admit(reply, |caller| commands.logs(container, caller, tail, follow, true));
            }
            ApplicationRequest::Images(sites, action, reply) => {
                self.backlog.admit(reply, |caller| commands.stored_images(sites, action, caller));
            }
            ApplicationRequest::Revision(container, request) => match request {
                RevisionRequest::History(reply) => reply.send(commands.revisions(&container)),
                RevisionRequest::Draft(rollback, reply) => {
                    self.backlog.admit(reply, |caller| commands.draft(container, rollback, caller));
                }
                RevisionRequest::Submit(draft, reply) => {
                    self.backlog.admit(reply, |caller| commands.submit(*draft, caller))
                }
            },
            ApplicationRequest::FirstSite(mut deploy, reply) => {
                self.backlog.admit(reply, |_| async move { commands.first_site(&mut deploy).await });
            }
            ApplicationRequest::BackUp(container, files_only, reply) => {
                self.backlog.admit(reply, |_| async move { protector.back_up(container, files_only).await });
            }
            ApplicationRequest::StageBackup(body, reply) => {
                let body = body.into_inner().unwrap_or_else(PoisonError::into_inner);
                self.backlog.admit(reply, |_| async move { protector.stage_backup(body).await });
            }
            ApplicationRequest::Restore(staged, files_only, reply) => {
                self.backlog.admit(reply, |caller| commands.restore(*staged, files_only, caller))
            }
            other => return Some(ApiRequest::Application(Box::new(other))),
        }
        None
    }
}

/// Bounds the commands that pile up while the event loop stalls, and that would all run once it continues.
pub(super) struct Backlog {
    permits: Arc<Semaphore>,
    event_loop: LoopHandle,
}

impl Backlog {
    pub fn new(event_loop: LoopHandle) -> Self {
        Self { permits: Arc::new(Semaphore::new(ASKS_MAX)), event_loop }
    }

    /// Replies with the result of work that is done in the caller's name, or refuses it if the backlog is full.
    fn admit<T, F>(&self, reply: Reply<T>, work: impl FnOnce(Caller) -> F)
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ApiProblem>> + Send + 'static,
    {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else { return reply.send(Err(overloaded())) };
        self.event_loop.tell(|(), _| drop(permit));
        let work = work(reply.caller().clone());
        reply.with(work);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn commands_are_refused_while_the_loop_stalls_and_admitted_once_it_continues() {
        let (calls, stalled) = std::sync::mpsc::channel();
        let backlog = Backlog::new(LoopHandle::new(move |call| drop(calls.send(call))));
        let command = async || {
            let (reply, answer) = Reply::channel();
            backlog.admit(reply, |_| async { Ok(()) });
            answer.await.unwrap()
        };
        for _ in 0..ASKS_MAX {
            assert_eq!(command().await, Ok(()));
        }
        assert_eq!(command().await, Err(overloaded()));
        drop(stalled.recv());
        assert_eq!(command().await, Ok(()));
    }
}
