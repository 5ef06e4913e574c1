//! Connects a vehicle or device to its containers in a Godwit mesh.
//!
//! [`Client::start`] runs the link on the current tokio runtime, for which one thread is enough. Its packets go to a
//! TUN device ([`tun`]), to forwarded ports ([`forward`]) or to the caller's own code.
//!
//! This program carries the machine's packets through a TUN device, which needs `CAP_NET_ADMIN`:
//!
//! ```no_run,standalone_crate
//! use std::path::Path;
//!
//! use godwit_client::tun::Tun;
//! use godwit_client::{Client, Config, files};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> anyhow::Result<()> {
//!     let dir = Path::new("/etc/godwit-client");
//!     let key = files::read_key(&dir.join("client.key"))?;
//!     let genesis = files::read_genesis(&dir.join("genesis.toml"))?;
//!     let prefix = genesis.body.prefix;
//!     let client = Client::start(Config { key, genesis, sites: Vec::new(), state_dir: dir.into(), probes: true })?;
//!     Tun::open("godwit-mesh")?.run(client.packets, client.status, prefix).await?;
//!     Ok(())
//! }
//! ```
//!
//! Invariant: links neither consensus nor RocksDB.
#![warn(missing_docs)]

pub mod events;
pub mod files;
pub mod forward;
pub mod join;
pub mod names;
pub mod netlink;
pub mod offload;
pub mod recovery;
pub mod status;
pub mod tun;

mod session;
mod sites;
mod store;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use ed25519_dalek::SigningKey;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_signals::Sample;
use tokio::sync::{Notify, mpsc, watch};

use status::Status;

/// Packets that wait between the link and the device, in each direction: a resent backlog of full packets fits.
const PACKETS_MAX: usize = 1024;

/// The settings of a client.
#[derive(Clone, Debug)]
pub struct Config {
    /// The client's secret key.
    pub key: SigningKey,
    /// The mesh's genesis, from which everything else is verified.
    pub genesis: VersionedGenesis,
    /// `HOST:PORT` of sites to connect to, beside those in the ledger.
    pub sites: Vec<String>,
    /// The directory for the certified state and the sequence number.
    pub state_dir: PathBuf,
    /// Whether to report round trips as signals, because no source measures any.
    pub probes: bool,
}

/// A running client. It stops when [`Packets::outgoing`] is dropped.
#[derive(Debug)]
pub struct Client {
    /// The IP packets of the vehicle's mesh address.
    pub packets: Packets,
    /// Takes measurements.
    pub samples: mpsc::Sender<Sample>,
    /// To be notified when the vehicle's addresses or routes change, as [`netlink::watch`] does.
    pub network_changed: Arc<Notify>,
    /// The present status.
    pub status: watch::Receiver<Status>,
}

/// IPv4 packets to and from the mesh.
#[derive(Debug)]
pub struct Packets {
    /// To containers.
    pub outgoing: mpsc::Sender<Bytes>,
    /// From containers.
    pub incoming: mpsc::Receiver<Bytes>,
}

impl Client {
    /// Starts to connect.
    ///
    /// # Errors
    /// If no UDP socket can be opened.
    pub fn start(config: Config) -> io::Result<Self> {
        let (outgoing, from_device) = mpsc::channel(PACKETS_MAX);
        let (to_device, incoming) = mpsc::channel(PACKETS_MAX);
        let (samples, measured) = mpsc::channel(16);
        let network_changed = Arc::new(Notify::new());
        let (session, events) = session::Session::new(config, to_device)?;
        let status = session.status();
        tokio::spawn(session.run(events, from_device, measured, Arc::clone(&network_changed)));
        Ok(Self { packets: Packets { outgoing, incoming }, samples, network_changed, status })
    }
}
