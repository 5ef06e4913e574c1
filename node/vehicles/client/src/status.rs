//! The client's status, and the UNIX socket that serves it as JSON.

use std::fmt;
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use godwit_protocol::version::NEWEST_RULES;
use godwit_protocol::{ClientId, Hash};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;
use tokio::sync::watch;

const DEADLINE: Duration = Duration::from_secs(5);
const STATUS_MAX: u64 = 16 * 1024 * 1024;

/// The state of the link.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// The client's id.
    pub client: ClientId,
    /// Its mesh address, once it has learned that it is enrolled.
    pub address: Option<Ipv4Addr>,
    /// The name of the serving site, if that has confirmed the attachment and still answers.
    pub serving: Option<String>,
    /// The smoothed round trip to the serving site.
    pub rtt_ms: Option<f64>,
    /// The sites that it hears, the strongest first.
    pub signals: Vec<Signal>,
    /// The containers that name it.
    pub containers: Vec<Container>,
    /// The recovery of a lost quorum that a site has shown, and that the client does not follow until it is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<WaitingRecovery>,
    /// The rules that a site says the mesh follows, if this client is too old for them. It then learns of no change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsupported_rules: Option<u16>,
    /// The absolute path of its state directory.
    #[serde(default)]
    pub state_dir: Option<String>,
}

/// A recovery that the client has not accepted. Its text says what to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingRecovery {
    /// The height of its block.
    pub height: u64,
    /// The hash of its block.
    pub block: Hash,
}

impl fmt::Display for WaitingRecovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { height, block } = self;
        write!(
            f,
            "not following the recovery in block {height}, which no quorum vouches for. If the mesh's operator confirms \
             its hash, run `godwit-client accept-recovery {block}`"
        )
    }
}

/// Says that the client is too old for these rules, and what to do.
pub(crate) fn too_old(rules: u16) -> String {
    format!(
        "the mesh follows rules {rules}, and this client supports rules up to {NEWEST_RULES}: upgrade godwit-client"
    )
}

/// The signal of a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signal {
    /// The site's name.
    pub site: String,
    /// The strength in dBm.
    pub dbm: i16,
}

/// A container that the client may reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// Its name.
    pub name: String,
    /// Its further names, such as that of its service in a Compose file.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// The fleet that runs it for this client. That name is among the aliases too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fleet: Option<String>,
    /// Its mesh address.
    pub address: Ipv4Addr,
    /// The name of its owner.
    pub site: String,
    /// Whether the serving site has last said that it does not run.
    #[serde(default)]
    pub stopped: bool,
    /// Whether the serving site has last said that it sleeps.
    #[serde(default)]
    pub asleep: bool,
    /// The name of the site to which it is about to move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<String>,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "client     {}", self.client)?;
        match self.address {
            Some(address) => writeln!(f, "address    {address}")?,
            None => writeln!(f, "address    none: no site has answered, or `godwit client enroll` is missing")?,
        }
        match (&self.serving, self.rtt_ms) {
            (Some(site), Some(rtt)) => writeln!(f, "serving    {site}, round trip {rtt:.1} ms")?,
            (site, _) => writeln!(f, "serving    {}", site.as_deref().unwrap_or("none"))?,
        }
        if let Some(recovery) = &self.recovery {
            writeln!(f, "recovery   {recovery}")?;
        }
        if let Some(rules) = self.unsupported_rules {
            writeln!(f, "too old    {}", too_old(rules))?;
        }
        for Signal { site, dbm } in &self.signals {
            writeln!(f, "signal     {site} {dbm} dBm")?;
        }
        for Container { name, address, site, stopped, asleep, .. } in &self.containers {
            let state = if *stopped {
                " (stopped)"
            } else if *asleep {
                " (asleep)"
            } else {
                ""
            };
            writeln!(f, "container  {name} {address} at {site}{state}")?;
        }
        Ok(())
    }
}

/// Serves the status at a socket, in place of one that a former run has left.
///
/// # Errors
/// If another client serves it, or it cannot be created.
pub fn serve(path: &Path, status: watch::Receiver<Status>) -> io::Result<()> {
    let listener = listen(path)?;
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let json = serde_json::to_vec(&*status.borrow()).unwrap_or_default();
            drop(tokio::time::timeout(DEADLINE, stream.write_all(&json)).await);
        }
    });
    Ok(())
}

pub(crate) fn listen(path: &Path) -> io::Result<UnixListener> {
    if UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "another godwit-client is running"));
    }
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    if path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket()) {
        std::fs::remove_file(path)?;
    }
    UnixListener::bind(path)
}

/// Reads the status of a running client.
///
/// # Errors
/// If none answers at the socket.
pub fn read(path: &Path) -> io::Result<Status> {
    let stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    Ok(serde_json::from_reader(io::BufReader::new(stream.take(STATUS_MAX)))?)
}
