//! Connects the gateway for vehicles to the daemon: to the tunnel, the other sites, the event loop and the ledger.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use godwit_access::gateway::{self, Gateway, Listener, Refusal};
use godwit_api::view::ContainerState;
use godwit_dataplane::tunnel::Tunnel;
use godwit_ledger::block::Certificate;
use godwit_ledger::state::{Container, State};
use godwit_net::Endpoint;
use godwit_options::error::chain;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::quorum_recovery::LastRecovery;
use godwit_protocol::site::Input;
use godwit_protocol::{Hash, SiteId, Time};
use tokio::sync::mpsc;
use tracing::{debug, info, warn};

use super::gossip::send_direct;
use super::loop_core::LoopCore;
use super::metrics::Metrics;
use super::states::States;

/// The capacity of the queues of client packets for the tunnel, and of client messages for the event loop. The excess is dropped.
const QUEUE_MAX: usize = 4096;

/// The maximum number of packets written to the tunnel in one batch.
const BATCH: usize = 128;

/// The gateway and its socket.
pub struct Access {
    pub gateway: Gateway,
    listener: Option<Listener>,
    /// Whether the operator was told that the address cannot be bound.
    has_warned: bool,
    /// The validators to which the gateway's validator chain leads.
    deciders: Option<Deciders>,
}

/// The hash of a block's validators, and the last recovery: its block has the former validators' hash, and needs its own link.
/// The membership epoch tells apart validators who return after changes.
type Deciders = (Hash, Option<LastRecovery>, u64);

impl Access {
    /// Starts the gateway without a socket. Returns it with the inputs for the site's state machine.
    pub fn start(
        net: &Endpoint,
        state: State,
        tunnel: &Tunnel,
        metrics: Metrics,
        states: States,
    ) -> (Self, mpsc::Receiver<Input>) {
        let (local, mut arriving) = mpsc::channel::<Bytes>(QUEUE_MAX);
        let tunnel = tunnel.clone();
        tokio::spawn(async move {
            let mut packets = Vec::new();
            while arriving.recv_many(&mut packets, BATCH).await > 0 {
                tunnel.arrive(packets.iter().map(|packet| &packet[..])).await;
                packets.clear();
            }
        });
        let (inputs, received) = mpsc::channel(QUEUE_MAX);
        let gateway =
            Gateway::start(net.site(), state, Arc::new(Outlets { net: net.clone(), local, inputs, metrics, states }));
        (Self { gateway, listener: None, has_warned: false, deciders: None }, received)
    }

    /// Gives the gateway a stored state, with its proof if any client may ask for it. With the certificate of the state's last block
    /// that mostly needs no read of the store.
    pub fn follow_ledger(&mut self, core: &LoopCore, state: &State, certificate: Option<&Certificate>) {
        let has_clients = state.clients().next().is_some();
        let deciders =
            state.header().map(|header| (header.validators, state.last_recovery(), state.membership_epoch()));
        if let Some(certificate) = certificate.filter(|_| has_clients && self.deciders == deciders) {
            self.gateway.follow_on_chain(state.clone(), certificate.clone());
        } else {
            let proof = if has_clients { core.ledger.proof(state) } else { Ok(None) };
            let proof = proof.unwrap_or_else(|error| {
                warn!(error = chain(&error), "cannot read the proof of the state: clients get an older one");
                None
            });
            self.deciders = deciders.filter(|_| proof.is_some());
            self.gateway.follow(state.clone(), proof);
        }
        self.listen_for_vehicles(core);
    }

    /// Opens the access port once the mesh has a client, or this site has made a token. A port that is taken is tried again, and does not stop the site.
    pub fn listen_for_vehicles(&mut self, core: &LoopCore) {
        let Some(address) = address(core) else { return self.listener = None };
        let has_tokens = || core.context.config.data_dir.join(godwit_config::storage::layout::CLIENT_TOKENS).exists();
        if self.listener.is_some() || core.ledger.state().clients().next().is_none() && !has_tokens() {
            return;
        }
        match self.gateway.listen(&core.context.key, address) {
            Ok(listener) => {
                info!(%address, "listening for vehicles");
                self.listener = Some(listener);
            }
            Err(error) if !std::mem::replace(&mut self.has_warned, true) => core.context.alert(
                format!("cannot listen for vehicles on {address}: {error}"),
                "set `access_listen` to a free UDP port, or to \"off\"".to_owned(),
            ),
            Err(_) => {}
        }
    }
}

fn address(core: &LoopCore) -> Option<SocketAddr> {
    let serves = core.ledger.state().member(&core.context.me).is_some_and(|member| member.role != Role::Observer);
    core.context.config.access.listen.filter(|_| serves)
}

struct Outlets {
    net: Endpoint,
    local: mpsc::Sender<Bytes>,
    inputs: mpsc::Sender<Input>,
    metrics: Metrics,
    states: States,
}

impl gateway::Site for Outlets {
    // Packets for another site bypass the kernel, so a site without an engine serves vehicles too.
    fn send_packet(&self, to: SiteId, packet: Bytes) {
        if to == self.net.site() {
            drop(self.local.try_send(packet));
        } else if let Err(error) = self.net.send_packet(to, &packet[..]) {
            debug!(%error, "dropped a packet");
        }
    }

    fn send_message(&self, to: SiteId, message: DirectMessage) {
        send_direct(&self.net, to, message);
    }

    fn input(&self, input: Input) {
        // A full queue may drop the input: attachments are repeated, and the next measurement replaces a lost one.
        drop(self.inputs.try_send(input));
    }

    fn refused(&self, refusal: Refusal) {
        self.metrics.refuse_client(refusal.name());
    }

    fn is_stopped(&self, container: &Container) -> bool {
        let (state, _) = self.states.table().state(&container.register.container, container, true);
        matches!(state, ContainerState::Stopped | ContainerState::Failed)
    }

    fn is_asleep(&self, container: &Container) -> bool {
        self.states.table().is_asleep(container)
    }

    fn now(&self) -> Option<Time> {
        Some(godwit_options::clock::now())
    }
}
