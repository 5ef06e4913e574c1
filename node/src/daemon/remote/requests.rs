//! Turns API requests into commands, and their results into replies.

use std::sync::Arc;

use godwit_protocol::bounded::List;
use godwit_protocol::version::TAGGED_RULES;
use godwit_protocol::{ContainerId, SiteId};
use serde::de::DeserializeOwned;

use super::wire::Operation;
use super::{Remote, Target};
use crate::api::caller::Caller;
use crate::api::error::ApiProblem;
use crate::api::request::{ApiRequest, Reply};
use crate::api::resolve::{Candidate, one};
use crate::api::view::{ContainerView, Deploy, StatsView};
use crate::daemon::Host;
use crate::daemon::handlers::unknown;

impl Host {
    /// Takes a request that may concern another site, and returns any other.
    pub(in crate::daemon) fn route_request(&self, request: ApiRequest) -> Option<ApiRequest> {
        let remote = &self.remote;
        match request {
            ApiRequest::Deploy(deploy, reply) if deploy.site.is_some() => self.route_deploy(*deploy, reply),
            request if self.ledger.state().rules() < TAGGED_RULES => return Some(request),
            ApiRequest::Start(container, reply) => {
                remote.forward(Target::Container(container), Operation::Start, reply)
            }
            ApiRequest::Stop(container, reply) => remote.forward(Target::Container(container), Operation::Stop, reply),
            ApiRequest::Remove { container, force, reply } => {
                remote.forward(Target::Container(container), Operation::Remove { force }, reply);
            }
            ApiRequest::Migrate { container, prefer, reply } => {
                remote.forward(Target::Container(container), Operation::Migrate { prefer }, reply);
            }
            ApiRequest::Bind { container, add, remove, reply } => {
                let operation = Operation::Bind { add: List::first(add), remove: List::first(remove) };
                remote.forward(Target::Container(container), operation, reply);
            }
            ApiRequest::Logs { container, tail, follow, reply } => {
                remote.reply(reply, move |remote, caller| remote.logs(container, caller, tail, follow));
            }
            request => return Some(request),
        }
        None
    }

    /// The site that a deployment names, or else this one.
    pub(super) fn site_of(&self, deploy: &Deploy) -> Result<SiteId, ApiProblem> {
        let Some(name) = &deploy.site else { return Ok(self.me) };
        let members = self.ledger.state().members();
        let sites: Vec<_> =
            members.map(|member| Candidate { id: member.site, name: member.name.to_string() }).collect();
        one("site", name, &sites)
    }

    fn route_deploy(&self, mut deploy: Deploy, reply: Reply<ContainerView>) {
        let site = self.site_of(&deploy);
        deploy.site = None;
        match site {
            Ok(site) if site == self.me => self.deploy(deploy, None, reply),
            Ok(site) => self.remote.reply(reply, move |remote, caller| remote.deploy_at(site, caller, deploy)),
            Err(problem) => reply.send(Err(problem)),
        }
    }
}

impl Remote {
    /// Replies with the answer to an operation.
    pub(in crate::daemon) fn forward<T>(self: &Arc<Self>, target: Target, operation: Operation, reply: Reply<T>)
    where
        T: DeserializeOwned + Send + 'static,
    {
        self.reply(reply, move |remote, caller| async move { remote.ask(target, &caller, operation).await });
    }

    /// Replies with the result of `work`, which is dropped if the caller disconnects.
    pub(in crate::daemon) fn reply<T, F>(
        self: &Arc<Self>,
        mut reply: Reply<T>,
        work: impl FnOnce(Arc<Self>, Caller) -> F,
    ) where
        T: Send + 'static,
        F: Future<Output = Result<T, ApiProblem>> + Send + 'static,
    {
        let work = work(Arc::clone(self), reply.caller().clone());
        tokio::spawn(async move {
            tokio::select! {
                answer = work => reply.send(answer),
                () = reply.abandoned() => {}
            }
        });
    }

    /// A container's use by its owner, and all else by this site's ledger.
    pub(in crate::daemon) async fn stats(
        self: Arc<Self>,
        container: ContainerId,
        caller: Caller,
    ) -> Result<StatsView, ApiProblem> {
        let usage = self.ask(Target::Container(container), &caller, Operation::Stats).await?;
        let known = self.ledger.borrow().container(&container).cloned().ok_or_else(|| unknown(&container))?;
        Ok(StatsView {
            container,
            name: known.register.name.to_string(),
            owner: known.owner,
            owner_name: self.name_of(&known.owner),
            cpu_m: known.register.profile.cpu,
            memory_bytes: known.register.profile.memory,
            usage,
        })
    }
}
