//! Builds the API's handles, and implements those that span several of the daemon's parts.

mod backups;
pub(super) mod certificate;
mod containers;
mod images;
mod mesh;

use std::sync::Arc;

use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::pending::Pending;
use godwit_api::request::{ASKS_MAX, SiteHandle, overloaded};
use godwit_daemon_core::images::NamedImages;
use godwit_daemon_core::loop_core::LoopHandle;
use tokio::sync::Semaphore;

use super::commands::Commands;
use super::membership::handle::MembershipHandle;
use super::membership::{Governance, Validator};
use super::services::handle::ServiceHandle;

/// The parts that answer the API's requests about containers, volumes, images, clients and the mesh.
pub(super) struct Requests {
    pub commands: Arc<Commands>,
    pub images: Arc<NamedImages>,
    pub validator: Validator,
    pub backlog: Backlog,
}

impl Requests {
    pub fn into_handle(self, governance: Arc<Governance>) -> SiteHandle {
        let this = Arc::new(self);
        SiteHandle {
            reads: Arc::new(this.commands.reads.clone()),
            services: Arc::new(ServiceHandle(Arc::clone(&this.commands.services))),
            membership: Arc::new(MembershipHandle(governance)),
            notices: this.commands.context.notices.clone(),
            containers: this.clone(),
            volumes: this.clone(),
            images: this.clone(),
            backups: this.clone(),
            clients: this.clone(),
            mesh: this,
        }
    }

    /// Admits a command to the backlog, in the name of the current request's caller.
    fn run<T, F>(&self, command: impl FnOnce(Arc<Commands>, Caller) -> F) -> Pending<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ApiProblem>> + Send + 'static,
    {
        self.backlog.admit(command(Arc::clone(&self.commands), Caller::current()))
    }

    /// As [`Self::run`], for a change that the [gate](godwit_daemon_core::gate) refuses before it has any effect.
    fn change<T, F>(&self, command: impl FnOnce(Arc<Commands>, Caller) -> F) -> Pending<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ApiProblem>> + Send + 'static,
    {
        let passed = godwit_daemon_core::gate::check(&self.commands.context.ledger.borrow());
        match passed {
            Ok(()) => self.run(command),
            Err(shut) => Pending::ready(Err(shut)),
        }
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

    /// Starts work, or refuses it if the backlog is full.
    fn admit<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, ApiProblem>> + Send + 'static,
    ) -> Pending<T> {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            return Pending::ready(Err(overloaded()));
        };
        self.event_loop.tell(|(), _| drop(permit));
        Pending::spawn(work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn commands_are_refused_while_the_loop_stalls_and_admitted_once_it_continues() {
        let (calls, stalled) = std::sync::mpsc::channel();
        let backlog = Backlog::new(LoopHandle::new(move |call| drop(calls.send(call))));
        let command = || backlog.admit(async { Ok(()) });
        for _ in 0..ASKS_MAX {
            assert_eq!(command().await, Ok(()));
        }
        assert_eq!(command().await, Err(overloaded()));
        drop(stalled.recv());
        assert_eq!(command().await, Ok(()));
    }
}
