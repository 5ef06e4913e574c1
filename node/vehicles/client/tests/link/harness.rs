//! Gateways on loopback, joined by a channel in place of the overlay, each behind a relay that plays the radio.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ed25519_dalek::SigningKey;
use godwit_access::channel::Channel;
use godwit_access::directory::Proof;
use godwit_access::gateway::{self, Gateway, Listener, Refusal};
use godwit_access::transport::{SERVER_NAME, client_config};
use godwit_client::{Client, Config};
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::light::validator_chain::ValidatorChain;
use godwit_ledger::state::Container;
use godwit_ledger::testing::{Mesh, client_key, key, register, site};
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::record::client::{ClientChange, ClientRecord};
use godwit_protocol::record::register::Register;
use godwit_protocol::site::Input;
use godwit_protocol::vehicle::Coverage;
use godwit_protocol::version::Announcement;
use godwit_protocol::{Address, ClientId, Message, Signed, SiteId, Time};
use godwit_signals::Sample;
use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};

pub const VEHICLE: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 1);
pub const OTHER_VEHICLE: Ipv4Addr = Ipv4Addr::new(10, 77, 9, 2);
/// At site 0. It names both vehicles.
pub const CONTAINER: Ipv4Addr = Ipv4Addr::new(10, 77, 1, 1);
/// At site 0. It names no client.
pub const STRANGER: Ipv4Addr = Ipv4Addr::new(10, 77, 1, 2);

/// Fails a test that hangs.
pub async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("it happens")
}

pub fn id(client: u8) -> ClientId {
    client_key(client).verifying_key().into()
}

/// A UDP packet whose last byte is `mark`.
pub fn packet(from: Ipv4Addr, to: Ipv4Addr, length: u16, mark: u8) -> Bytes {
    let mut packet = vec![mark; length.into()];
    packet[..12].copy_from_slice(&[0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0]);
    packet[2..4].copy_from_slice(&length.to_be_bytes());
    packet[12..20].copy_from_slice(&[from.octets(), to.octets()].concat());
    packet.into()
}

pub fn change(change: ClientChange) -> Message {
    Message::Client(ClientRecord { change, attributes: Attributes::default() })
}

/// A ledger with two vehicles and two containers.
pub fn ledger() -> Mesh {
    let mut mesh = Mesh::new();
    mesh.say(0, Message::Register(register(1)));
    mesh.say(0, Message::Register(Register { clients: List::default(), ..register(2) }));
    for (client, address) in [(id(0), Address(VEHICLE)), (id(1), Address(OTHER_VEHICLE))] {
        mesh.say(0, change(ClientChange::Enroll { client, name: Text::clipped("bus"), address }));
    }
    mesh
}

pub fn genesis(mesh: &Mesh) -> VersionedGenesis {
    VersionedGenesis { rules: mesh.state.rules(), body: mesh.genesis.clone() }
}

pub fn proof(mesh: &Mesh) -> Proof {
    Proof { chain: ValidatorChain::default(), certificate: mesh.chain.last().unwrap().certificate.clone() }
}

/// The vehicle's radio address, by a number. None is a gap.
pub type Radio = watch::Sender<Option<u32>>;

#[derive(Default)]
pub struct Seen {
    pub refusals: BTreeMap<Refusal, usize>,
    pub inputs: Vec<(SiteId, Input)>,
}

enum Sent {
    Packet(Bytes),
    Message(Box<DirectMessage>),
}

struct Outlets {
    me: SiteId,
    overlay: mpsc::UnboundedSender<(SiteId, SiteId, Sent)>,
    seen: watch::Sender<Seen>,
    is_stopped: Arc<AtomicBool>,
    time: Arc<AtomicU64>,
}

impl gateway::Site for Outlets {
    fn send_packet(&self, to: SiteId, packet: Bytes) {
        drop(self.overlay.send((self.me, to, Sent::Packet(packet))));
    }

    fn send_message(&self, to: SiteId, message: DirectMessage) {
        drop(self.overlay.send((self.me, to, Sent::Message(Box::new(message)))));
    }

    fn input(&self, input: Input) {
        self.seen.send_modify(|seen| seen.inputs.push((self.me, input)));
    }

    fn refused(&self, refusal: Refusal) {
        self.seen.send_modify(|seen| *seen.refusals.entry(refusal).or_default() += 1);
    }

    fn is_stopped(&self, _: &Container) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    fn now(&self) -> Option<Time> {
        Some(Time(self.time.load(Ordering::Relaxed))).filter(|time| time.0 > 0)
    }
}

/// Sites 0 to 2. Site 0 owns the containers and serves no vehicles.
pub struct Sites {
    pub mesh: Mesh,
    pub gateways: BTreeMap<SiteId, Gateway>,
    pub listeners: BTreeMap<u8, Listener>,
    pub radio: Radio,
    /// The relay before site 1.
    pub first: SocketAddr,
    /// Packets that have reached the containers.
    pub arrived: mpsc::UnboundedReceiver<Bytes>,
    pub seen: watch::Receiver<Seen>,
    /// Whether the containers are stopped.
    pub is_stopped: Arc<AtomicBool>,
    /// The mesh's time. While it is 0 the sites give none.
    pub time: Arc<AtomicU64>,
}

impl Sites {
    pub async fn start() -> Self {
        Self::with(ledger()).await
    }

    pub async fn with(mesh: Mesh) -> Self {
        let radio = Radio::new(Some(0));
        let mesh_id = mesh.state.mesh();
        let (overlay, mut carried) = mpsc::unbounded_channel();
        let (note, seen) = watch::channel(Seen::default());
        let (is_stopped, time) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let start = |me| {
            let outlets = Outlets {
                me,
                overlay: overlay.clone(),
                seen: note.clone(),
                is_stopped: Arc::clone(&is_stopped),
                time: Arc::clone(&time),
            };
            (me, Gateway::start(me, mesh.state.clone(), Arc::new(outlets)))
        };
        let gateways: BTreeMap<_, _> = (0..3).map(site).map(start).collect();
        let (mut listeners, mut relays) = (BTreeMap::new(), Vec::new());
        for n in [1, 2] {
            let listener = gateways[&site(n)].listen(&key(n), (Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            let address = relay(listener.address().unwrap(), radio.subscribe()).await;
            let (cells, access) = ([Text::clipped(&format!("cell-{n}"))], [Text::clipped(&address.to_string())]);
            let coverage = Coverage { position: None, cells: List::first(cells), access: List::first(access) };
            let announcement = Announcement { sequence: 1, attributes: Attributes::default().with(&coverage) };
            let announcement = Signed::sign(&mesh_id, &key(n), announcement).unwrap();
            gateways.values().for_each(|gateway| gateway.announce(announcement.clone()));
            listeners.insert(n, listener);
            relays.push(address);
        }
        let ((containers, arrived), all) = (mpsc::unbounded_channel(), gateways.clone());
        tokio::spawn(async move {
            while let Some((from, to, sent)) = carried.recv().await {
                match sent {
                    Sent::Packet(packet) if all[&to].deliver(&packet, Some(from)) => {}
                    Sent::Packet(packet) => {
                        assert_eq!(to, site(0), "only the owner gets a container's packets");
                        drop(containers.send(packet));
                    }
                    Sent::Message(message) => {
                        let input = match *message {
                            DirectMessage::Attachment(signed) => Input::Attached(signed.verify(&mesh_id).unwrap()),
                            DirectMessage::Fix(signed) => Input::Fix(signed.verify(&mesh_id).unwrap()),
                            _ => panic!("a gateway sends only attachments and fixes"),
                        };
                        if !matches!(&input, Input::Attached(attachment) if !all[&to].attached(attachment)) {
                            note.send_modify(|seen| seen.inputs.push((to, input)));
                        }
                    }
                }
            }
        });
        let sites = Self { mesh, gateways, listeners, radio, first: relays[0], arrived, seen, is_stopped, time };
        sites.follow();
        sites
    }

    pub fn follow(&self) {
        self.gateways.values().for_each(|gateway| gateway.follow(self.mesh.state.clone(), Some(proof(&self.mesh))));
    }

    /// Sends a packet of a container at site 0.
    pub fn reply(&self, packet: &[u8]) {
        assert!(self.gateways[&site(0)].deliver(packet, None));
    }

    pub async fn refusals(&mut self, refusal: Refusal, count: usize) {
        soon(self.seen.wait_for(|seen| seen.refusals.get(&refusal).is_some_and(|seen| *seen >= count))).await.unwrap();
    }

    /// Vehicle 0. It is told the address of site 1 if it `is_new`.
    pub fn client(&self, state_dir: &Path, is_new: bool) -> Client {
        Client::start(self.config(state_dir, is_new)).unwrap()
    }

    pub fn config(&self, state_dir: &Path, is_new: bool) -> Config {
        let sites = is_new.then(|| self.first.to_string()).into_iter().collect();
        let (key, genesis) = (client_key(0), genesis(&self.mesh));
        Config { key, genesis, sites, state_dir: state_dir.to_owned(), probes: false }
    }

    /// A connection to site 1 on which the test sends what it likes.
    pub async fn connect(&self, key: &SigningKey) -> Channel {
        let endpoint = quinn::Endpoint::client((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = self.listeners[&1].address().unwrap();
        let connecting = endpoint.connect_with(client_config(key).unwrap(), address, SERVER_NAME).unwrap();
        Channel::new(soon(connecting).await.unwrap())
    }
}

/// Names a cell as the radio's, and waits until its site serves the client.
pub async fn enter(client: &mut Client, n: u8) {
    client.samples.send(Sample { serving: Some(format!("CELL-{n}")), ..Sample::default() }).await.unwrap();
    soon(client.status.wait_for(|status| status.serving == Some(format!("site-{n}")))).await.unwrap();
}

/// Relays datagrams to a site, from another port for each radio address.
async fn relay(site: SocketAddr, radio: watch::Receiver<Option<u32>>) -> SocketAddr {
    let bind = || UdpSocket::bind((Ipv4Addr::LOCALHOST, 0));
    let (front, mut back) = (bind().await.unwrap(), bind().await.unwrap());
    let address = front.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut up, mut down, mut client, mut present) = ([0; 2048], [0; 2048], address, 0);
        loop {
            tokio::select! {
                Ok((length, from)) = front.recv_from(&mut up) => {
                    let Some(now) = *radio.borrow() else { continue };
                    if now != present {
                        (back, present) = (bind().await.unwrap(), now);
                    }
                    client = from;
                    drop(back.send_to(&up[..length], site).await);
                }
                Ok((length, _)) = back.recv_from(&mut down) => {
                    if *radio.borrow() == Some(present) {
                        drop(front.send_to(&down[..length], client).await);
                    }
                }
            }
        }
    });
    address
}
