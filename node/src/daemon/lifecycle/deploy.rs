//! Deploys and removes containers: each takes a step in the engine and a record in the ledger.

use std::sync::Arc;

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::{Kind as ContainerKind, Mode, Profile};
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::{Address, ContainerId, Message};
use tokio::sync::{mpsc, oneshot};

use super::address;
use super::reconcile::Unsettled;
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::Reply;
use crate::api::view::{ContainerView, Deploy, Transport};
use crate::daemon::handlers::{engine, settled};
use crate::daemon::{Host, LoopCommand};
use crate::runtime::traits::LifecycleOps;
use crate::runtime::{self, State};

/// The default name of a container is the last part of its image's reference.
fn default_name(image: &str) -> Text<63> {
    let base = image.rsplit('/').next().unwrap_or(image);
    Text::clipped(base.split(['@', ':']).next().unwrap_or(base))
}

impl Host {
    pub(in crate::daemon) fn deploy(&self, deploy: Deploy, mut reply: Reply<ContainerView>) {
        if let Err(fault) = self.is_aware() {
            return reply.send(Err(fault));
        }
        let state = self.ledger.state();
        if state.member(&self.me).is_none_or(|member| member.role == Role::Observer) {
            return reply.send(Err(ApiProblem::new(Kind::Conflict, "this site is an observer: it runs no containers")));
        }
        if self.site.is_draining() {
            let fault = ApiProblem::new(Kind::Conflict, "this site is being drained");
            return reply.send(Err(fault.remedy("`godwit drain --off`, or deploy at another site")));
        }
        let container = ContainerId(rand::random());
        let address = match address::free(state, &container.0) {
            Ok(address) => address,
            Err(fault) => return reply.send(Err(fault)),
        };
        let name = deploy.name.clone().unwrap_or_else(|| default_name(deploy.image.as_str()));
        let (runtime, commands) = (Arc::clone(&self.context.runtime), self.context.commands.clone());
        let unsettled = self.unsettled();
        tokio::spawn(async move {
            let brought = bring_up(runtime.as_ref(), &commands, container, name, address, deploy, &mut reply);
            let brought = unsettled.carry_out(container, brought).await;
            match brought {
                Ok(()) => drop(commands.send(LoopCommand::Show(container, reply))),
                Err(fault) => reply.send(Err(fault)),
            }
        });
    }

    pub(in crate::daemon) fn remove(&self, container: ContainerId, force: bool, reply: Reply<()>) {
        if let Err(fault) = self.is_aware().and_then(|()| self.is_ours_and_at_rest(&container)) {
            return reply.send(Err(fault));
        }
        let (runtime, commands) = (Arc::clone(&self.context.runtime), self.context.commands.clone());
        let unsettled = self.unsettled();
        tokio::spawn(async move {
            reply.send(take_down(runtime.as_ref(), &commands, unsettled, container, force).await);
        });
    }
}

/// Says something in the ledger and waits for what becomes of it.
async fn append(commands: &mpsc::UnboundedSender<LoopCommand>, message: Message) -> Result<(), ApiProblem> {
    let (fate, told) = oneshot::channel();
    drop(commands.send(LoopCommand::Append(Box::new(message), fate)));
    settled(told.await)
}

/// Creates and starts the container, then registers it; undone if the mesh refuses it, or nobody waits for it any more.
async fn bring_up(
    runtime: &dyn LifecycleOps,
    commands: &mpsc::UnboundedSender<LoopCommand>,
    container: ContainerId,
    name: Text<63>,
    address: Address,
    deploy: Deploy,
    reply: &mut Reply<ContainerView>,
) -> Result<(), ApiProblem> {
    let stateful = deploy.kind == ContainerKind::Stateful;
    let wanted = runtime::Deploy {
        container,
        name: name.to_string(),
        image: deploy.image.to_string(),
        command: deploy.command.iter().map(ToString::to_string).collect(),
        env: deploy.env.iter().map(ToString::to_string).collect(),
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
        hostname: None,
        kind: deploy.kind,
    };
    let deployed = tokio::select! {
        biased;
        () = reply.abandoned() => None,
        deployed = runtime.deploy(wanted) => Some(deployed),
    };
    let Some(deployed) = deployed else {
        // At once: whoever asks again wants its ports.
        runtime.remove(container).await.map_err(engine)?;
        return Err(ApiProblem::new(Kind::Unavailable, "the deployment was cancelled: the client disconnected"));
    };
    let deployed = deployed.map_err(engine)?;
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
    let registered = append(commands, Message::Register(register)).await;
    if registered.as_ref().is_err_and(|fault| fault.kind == Kind::Conflict) {
        // Refused for good: it must not run on unknown to the mesh. If the ledger has not answered, it may still take it.
        runtime.remove(container).await.map_err(engine)?;
    }
    registered
}

async fn take_down(
    runtime: &dyn LifecycleOps,
    commands: &mpsc::UnboundedSender<LoopCommand>,
    unsettled: Unsettled,
    container: ContainerId,
    force: bool,
) -> Result<(), ApiProblem> {
    let state = runtime.state(container).await.map_err(engine)?;
    if state == State::Running && !force {
        return Err(ApiProblem::new(Kind::Conflict, "the container is running")
            .remedy("`godwit stop` it first, or `godwit rm --force`"));
    }
    let taken = async {
        // First out of the mesh: a container that nobody may offer any more can be removed in peace.
        append(commands, Message::Retire(Retire { container })).await?;
        runtime.remove(container).await.map_err(|error| {
            engine(error)
                .remedy("the container has left the mesh; this site removes it from the engine as soon as it can")
        })
    };
    unsettled.carry_out(container, taken).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_named_after_its_image() {
        for (image, name) in [
            ("redis", "redis"),
            ("docker.io/library/redis:7", "redis"),
            ("registry.example:5000/team/app@sha256:00", "app"),
        ] {
            assert_eq!(default_name(image).as_str(), name);
        }
    }
}
