//! Lists, starts and stops containers, and loads images.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use godwit_ledger::state::Container;
use godwit_protocol::{ContainerId, SiteId};
use tracing::warn;

use super::{engine, in_time, unknown};
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::Reply;
use crate::api::view::{ContainerState, ContainerView, ImageView, LoadImage, UsageView};
use crate::clock::now;
use crate::daemon::{Host, LoopCommand};
use crate::runtime::State;

impl Host {
    /// One container as people see it.
    fn container(&self, id: &ContainerId, known: &Container, seen: Seen) -> ContainerView {
        let local = known.owner == self.me;
        let register = &known.register;
        let is_frozen = self.site.is_frozen(id);
        let state = if is_frozen { ContainerState::Frozen } else { seen.state(known.open.is_some()) };
        ContainerView {
            container: *id,
            name: register.name.to_string(),
            image: register.image.reference.to_string(),
            image_id: register.image.id,
            owner: known.owner,
            owner_name: self.history.site(&known.owner),
            local,
            epoch: known.epoch,
            state,
            address: register.address,
            address_v6: Some(self.context.range.to_ipv6(register.address.0)),
            kind: register.profile.kind,
            mode: register.profile.mode,
            cpu_m: register.profile.cpu,
            memory_bytes: register.profile.memory,
            gpu: register.profile.gpu,
            max_delay_ms: register.profile.max_delay_ms,
            max_downtime_ms: register.profile.max_downtime_ms,
            max_dependency_ms: register.profile.max_dependency_ms,
            usage: self
                .load
                .containers
                .get(id)
                .filter(|_| local)
                .map(|used| UsageView { cpu_m: used.cpu, memory_bytes: used.memory }),
            clients: register.clients.to_vec(),
            offer: known.open,
        }
    }

    /// Asks the engine, then the loop again: the ledger may have moved on meanwhile.
    pub(in crate::daemon) fn containers(&self, reply: Reply<Vec<ContainerView>>) {
        let (states, commands) = (self.states(), self.context.commands.clone());
        tokio::spawn(async move { drop(commands.send(LoopCommand::List(states.await, reply))) });
    }

    /// What has become of the containers here by their engine; nothing if it does not answer. Absent are those that it
    /// lacks though they were at rest here before it was asked: what comes meanwhile is not.
    pub(in crate::daemon) fn states(&self) -> impl Future<Output = BTreeMap<ContainerId, State>> + use<> {
        let runtime = Arc::clone(&self.context.runtime);
        let is_at_rest = |id: &ContainerId| self.is_aware().and_then(|()| self.is_ours_and_at_rest(id)).is_ok();
        let at_rest = self.ledger.state().containers().map(|(id, _)| *id).filter(is_at_rest);
        let mut states: BTreeMap<ContainerId, State> = at_rest.map(|id| (id, State::Absent)).collect();
        async move {
            let Some(Ok(found)) = in_time(async move { runtime.list().await }).await else { return BTreeMap::new() };
            states.extend(found.into_iter().map(|found| (found.spec.deploy.container, found.state)));
            states
        }
    }

    pub(in crate::daemon) fn list(&self, states: &BTreeMap<ContainerId, State>) -> Vec<ContainerView> {
        let heard: BTreeSet<&SiteId> = self.site.heard(now()).map(|(site, _)| site).collect();
        let seen = |id: &ContainerId, owner: &SiteId| {
            if *owner == self.me {
                Seen::Here(states.get(id).copied())
            } else if heard.contains(owner) {
                Seen::Elsewhere
            } else {
                Seen::Nowhere
            }
        };
        let containers = self.ledger.state().containers();
        containers.map(|(id, known)| self.container(id, known, seen(id, &known.owner))).collect()
    }

    pub(in crate::daemon) fn show(&self, container: &ContainerId) -> Result<ContainerView, ApiProblem> {
        let known = self.ledger.state().container(container);
        let seen = Seen::Here(Some(State::Running));
        known.map(|known| self.container(container, known, seen)).ok_or_else(|| unknown(container))
    }

    pub(super) fn load_image(&self, load: LoadImage, reply: Reply<ImageView>) {
        let runtime = Arc::clone(&self.context.runtime);
        tokio::spawn(async move {
            let loaded = runtime.add_image(load.archive, load.name.map(|name| name.to_string())).await;
            reply.send(loaded.map(|(image, names)| ImageView { image, names }).map_err(engine));
        });
    }

    pub(super) fn start(&mut self, container: ContainerId, reply: Reply<()>) {
        if let Err(fault) = self.is_aware().and_then(|()| self.is_ours_and_at_rest(&container)) {
            return reply.send(Err(fault));
        }
        self.stopped().clear(&container);
        self.ended().clear(&container);
        let runtime = Arc::clone(&self.context.runtime);
        self.tasks.start_other(container, async move { reply.send(runtime.start(container).await.map_err(engine)) });
    }

    /// In its turn: a handoff that began meanwhile would have it run on elsewhere. One that was taken over is stopped
    /// at once: its turn would come when it has all of its memory, which may be never. Its handoff ends with that, and
    /// its source forgets it. So one that has ended for want of memory is left alone while it can go on there.
    pub(super) fn halt(&mut self, container: ContainerId, reply: Reply<()>) {
        let state = self.ledger.state();
        let open = state.container(&container).and_then(|known| state.offer(&known.open?));
        let source = open.filter(|auction| auction.receiver() == Some(self.me)).map(|auction| auction.source);
        let arrives = source.is_some();
        if !arrives && let Err(fault) = self.is_ours_and_at_rest(&container) {
            return reply.send(Err(fault));
        }
        let has_source = source.is_some_and(|source| !self.is_away(&source));
        if let Err(error) = self.stopped().set(&container) {
            warn!(%container, %error, "cannot mark the container as stopped: a reboot will start it again");
        }
        let (runtime, marks) = (Arc::clone(&self.context.runtime), self.stopped());
        let stop = async move {
            if has_source && matches!(runtime.state(container).await, Ok(State::Ended { .. })) {
                let fault = ApiProblem::new(
                    Kind::Conflict,
                    "the container exited here during its handoff; its source has a copy",
                );
                return reply.send(Err(fault.remedy("`godwit health` shows how to resume it at the source")));
            }
            let stopped = runtime.stop(container).await;
            if stopped.as_ref().is_err_and(|error| !error.cause.is_unclear()) {
                // It runs on, and is to do so after a restart of the machine, too.
                marks.clear(&container);
            }
            reply.send(stopped.map_err(engine));
        };
        if arrives {
            tokio::spawn(stop);
        } else {
            self.tasks.start_other(container, stop);
        }
    }
}

/// What is known of a container beside the ledger.
#[derive(Clone, Copy, Debug)]
enum Seen {
    /// It is here; by the engine, if that answers.
    Here(Option<State>),
    /// At a site that is heard.
    Elsewhere,
    /// At one that is not.
    Nowhere,
}

impl Seen {
    /// Where it stands, if it does not stand still here in a handoff.
    pub(in crate::daemon) fn state(self, is_offered: bool) -> ContainerState {
        match self {
            Self::Here(Some(State::Ended { .. })) => ContainerState::Stopped,
            Self::Here(Some(State::Absent | State::Prepared)) if !is_offered => ContainerState::Failed,
            Self::Nowhere => ContainerState::Unknown,
            _ if is_offered => ContainerState::Moving,
            Self::Here(None) => ContainerState::Unknown,
            _ => ContainerState::Running,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_does_not_count_as_running_if_its_engine_lacks_it_or_its_site_is_silent() {
        for (seen, at_rest, offered) in [
            (Seen::Here(Some(State::Running)), ContainerState::Running, ContainerState::Moving),
            (Seen::Here(Some(State::Ended { code: 0 })), ContainerState::Stopped, ContainerState::Stopped),
            (Seen::Here(Some(State::Absent)), ContainerState::Failed, ContainerState::Moving),
            (Seen::Here(None), ContainerState::Unknown, ContainerState::Moving),
            (Seen::Elsewhere, ContainerState::Running, ContainerState::Moving),
            (Seen::Nowhere, ContainerState::Unknown, ContainerState::Unknown),
        ] {
            assert_eq!((seen.state(false), seen.state(true)), (at_rest, offered), "{seen:?}");
        }
    }
}
