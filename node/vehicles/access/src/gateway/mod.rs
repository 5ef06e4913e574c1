//! A site's gateway for vehicles: admits enrolled clients, checks their packets and messages, and routes packets to them.
//!
//! Every site has one, even if it does not listen, because every site must route its containers' packets to the site
//! at which their client is attached.
//!
//! Invariant: a packet passes only between a client's own address and a container that names the client.
//! Invariant: nothing here waits for the site's event loop, which may be syncing a file.

mod bindings;
mod budget;
mod listener;
mod notices;
mod table;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ed25519_dalek::SigningKey;
use godwit_ledger::block::Certificate;
use godwit_ledger::state::{Container, State};
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::site::Input;
use godwit_protocol::vehicle::Attachment;
use godwit_protocol::version::Announcement;
use godwit_protocol::{Address, ClientId, OfferId, SiteId, Time, Verified};
use parking_lot::{Mutex, MutexGuard};

use crate::directory::Proof;
pub use listener::Listener;
use table::Table;

/// The interval at which held packets are routed again.
const TICK: Duration = Duration::from_millis(100);
const TICK_WITHOUT_CLIENTS: Duration = Duration::from_secs(1);

/// The site around a gateway. No method may block or call the gateway.
pub trait Site: Send + Sync + 'static {
    /// Sends a packet to a site, or into this site's own network if `to` is this site.
    fn send_packet(&self, to: SiteId, packet: Bytes);
    /// Sends a message to another site.
    fn send_message(&self, to: SiteId, message: DirectMessage);
    /// Passes an input to the site's state machine.
    fn input(&self, input: Input);
    /// Counts a refusal.
    fn refused(&self, refusal: Refusal);
    /// Whether a container's owner has reported that it does not run.
    fn is_stopped(&self, _container: &Container) -> bool {
        false
    }
    /// Whether a container's owner has reported that it sleeps.
    fn is_asleep(&self, _container: &Container) -> bool {
        false
    }
    /// The mesh's time, if the site gives it to its clients.
    fn now(&self) -> Option<Time> {
        None
    }
}

/// The reason why a connection, message or packet is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// The key is not an enrolled client's.
    Unenrolled,
    /// A message is not signed by the connection's client, or names a site that is no member.
    Forged,
    /// A message is not newer than the last of its kind.
    Replayed,
    /// The client or its IP address has exceeded a rate, or the site is full.
    Flooding,
    /// A datagram or packet cannot be read.
    Malformed,
    /// A packet's source is not the client's address.
    Spoofed,
    /// A packet's other end is not a container that names the client.
    Unbound,
}

impl Refusal {
    /// Its label in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unenrolled => "unenrolled",
            Self::Forged => "forged",
            Self::Replayed => "replayed",
            Self::Flooding => "flooding",
            Self::Malformed => "malformed",
            Self::Spoofed => "spoofed",
            Self::Unbound => "unbound",
        }
    }
}

/// A handle on the gateway. Clones are the same one.
#[derive(Clone)]
pub struct Gateway(Arc<Mutex<Table>>);

impl Gateway {
    /// Starts the gateway of the site `me` on the current tokio runtime.
    #[must_use]
    pub fn start(me: SiteId, state: State, site: Arc<dyn Site>) -> Self {
        let gateway = Self(Arc::new(Mutex::new(Table::new(me, state, site))));
        let weak = Arc::downgrade(&gateway.0);
        tokio::spawn(async move {
            while let Some(table) = weak.upgrade() {
                let has_clients = Self(table).table().tick();
                tokio::time::sleep(if has_clients { TICK } else { TICK_WITHOUT_CLIENTS }).await;
            }
        });
        gateway
    }

    /// Accepts vehicles at an address until the listener is dropped.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub fn listen(&self, key: &SigningKey, address: SocketAddr) -> io::Result<Listener> {
        Listener::bind(self.clone(), key, address)
    }

    /// Follows the ledger. Clients are given the state only if it comes with its proof.
    pub fn follow(&self, state: State, proof: Option<Proof>) {
        self.table().follow(state, proof);
    }

    /// As [`Gateway::follow`], for a state whose proof has the validator chain of the last one.
    pub fn follow_on_chain(&self, state: State, certificate: Certificate) {
        self.table().follow_on_chain(state, certificate);
    }

    /// The newest rules that each client may support, for the clients that have asked this gateway for a view.
    #[must_use]
    pub fn client_rules(&self) -> BTreeMap<ClientId, u16> {
        self.table().client_rules()
    }

    /// Sends clients' packets to the winner of an early attempt, which has taken the offer's containers, until the ledger follows.
    pub fn taken(&self, offer: OfferId) {
        self.table().taken(offer);
    }

    /// Keeps a member's announcement for the clients.
    pub fn announce(&self, announcement: Verified<Announcement>) {
        self.table().announce(announcement);
    }

    /// Learns an attachment from another site. Returns whether it is the newest of an enrolled client.
    #[must_use]
    pub fn attached(&self, attachment: &Verified<Attachment>) -> bool {
        self.table().attached(attachment)
    }

    /// Whether a client has this address.
    #[must_use]
    pub fn is_client(&self, address: Address) -> bool {
        self.table().is_client(address)
    }

    /// Routes a packet of a local container, or one that came `from` another site, if it is addressed to a client.
    /// Returns whether it was.
    #[must_use]
    pub fn deliver(&self, packet: &[u8], from: Option<SiteId>) -> bool {
        self.table().deliver(packet, from)
    }

    /// Whether the client with this address has attached at the site, by its newest attachment or the one before.
    #[must_use]
    pub fn is_attached(&self, address: Address, site: SiteId) -> bool {
        self.table().is_attached(address, site)
    }

    /// The site at which a client is attached, if that has heard it in the last seconds. Only the sites of its containers are told.
    #[must_use]
    pub fn presence(&self, client: &ClientId) -> Option<SiteId> {
        self.table().presence(client)
    }

    /// The clients that are present at this site.
    #[must_use]
    pub fn served(&self) -> Vec<ClientId> {
        self.table().served()
    }

    /// Passes the requests of tokens' holders to this queue from now on.
    pub fn pass_joins_to(&self, queue: tokio::sync::mpsc::Sender<crate::join::JoinCall>) {
        self.table().joins = Some(queue);
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }
}

impl std::fmt::Debug for Gateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gateway").finish_non_exhaustive()
    }
}
