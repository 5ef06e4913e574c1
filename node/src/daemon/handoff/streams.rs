//! Streams a migrating container's memory and files between two sites. The target opens each stream to the source, and
//! a Unix socket at either end connects it to the process that reads or writes the data.
//!
//! ```text
//! target                                                     source
//! page service ─► socket ─► Bridge ══ offer, which, bytes ══► serve ─► socket ─► processes
//! ```
//!
//! A stream begins with its offer and its [kind](Which). The remaining bytes are passed through unchanged.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use godwit_deadline::scaled;
use godwit_net::{Endpoint, PeerStream, Protocol, Refusal, Refusals, greet};
use godwit_protocol::container::Mode;
use godwit_protocol::{ContainerId, OfferId, SiteId};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional_with_sizes};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::context::lock;
use super::freeze_turns::FreezeTurns;
use crate::chunks::{self, Part, PartKey};
use crate::runtime::traits::MigrationOps;

/// On the way between socket and stream: a batch of pages and more.
const BUFFER: usize = 256 * 1024;

/// Whoever opens a stream says at once what it is about.
const OPENING: Duration = Duration::from_secs(5);

/// What a stream carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    /// Memory, while the container runs at the source.
    Ahead,
    /// Memory, when it is frozen there.
    Late,
    /// Files, while it runs there.
    Files,
}

impl Which {
    const fn byte(self) -> u8 {
        match self {
            Self::Ahead => 1,
            Self::Late => 2,
            Self::Files => 3,
        }
    }

    /// Whoever may pull this may have the pages.
    fn of(byte: u8) -> Option<(Self, Part)> {
        match byte {
            1 => Some((Self::Ahead, Part::Spec)),
            2 => Some((Self::Late, Part::Checkpoint)),
            3 => Some((Self::Files, Part::Spec)),
            _ => None,
        }
    }
}

/// Which containers move, and how.
#[derive(Clone, Default)]
pub struct Leaving(Arc<Mutex<BTreeMap<OfferId, Departure>>>);

#[derive(Clone)]
struct Departure {
    container: ContainerId,
    mode: Mode,
    /// Ends the streams to its target.
    end: CancellationToken,
}

impl Leaving {
    /// From now on the offer's target may have its memory. What it has open already goes on.
    pub fn insert(&self, offer: OfferId, container: ContainerId, mode: Mode) {
        let departure = || Departure { container, mode, end: CancellationToken::new() };
        lock(&self.0).entry(offer).or_insert_with(departure);
    }

    /// Not any more: the streams that are open end.
    pub fn remove(&self, offer: OfferId) {
        if let Some(departure) = lock(&self.0).remove(&offer) {
            departure.end.cancel();
        }
    }

    fn get(&self, offer: OfferId) -> Option<Departure> {
        lock(&self.0).get(&offer).cloned()
    }
}

/// Serves the memory of containers, each to the site that takes it over. To be called once for an endpoint.
pub fn serve(
    net: &Endpoint,
    parts: &chunks::Server,
    leaving: &Leaving,
    turns: &FreezeTurns,
    runtime: &Arc<dyn MigrationOps>,
) {
    let shared = (parts.clone(), leaving.clone(), turns.clone(), Arc::clone(runtime), net.refusals());
    net.serve(Protocol::Pages, move |site, stream| {
        let (parts, leaving, turns, runtime, refusals) = shared.clone();
        async move {
            if let Err(error) = serve_one(site, stream, &parts, &leaving, &turns, runtime.as_ref(), &refusals).await {
                debug!(%site, %error, "pages.stream_ended");
            }
        }
    });
}

async fn serve_one(
    site: SiteId,
    mut stream: PeerStream,
    parts: &chunks::Server,
    leaving: &Leaving,
    turns: &FreezeTurns,
    runtime: &dyn MigrationOps,
    refusals: &Refusals,
) -> io::Result<()> {
    greet(&mut stream).await?;
    let mut offer = [0; 32];
    timeout(scaled(OPENING), stream.read_exact(&mut offer)).await??;
    let which = timeout(scaled(OPENING), stream.read_u8()).await??;
    let offer = OfferId(offer);
    let Some((which, part)) = Which::of(which) else {
        refusals.refuse(site, Refusal::Malformed);
        return Ok(());
    };
    // In this order: whoever is passed over in between holds what ends with his own attempt.
    let departure = leaving.get(offer).filter(|_| parts.offers(&PartKey { offer, part }, site));
    let Some(Departure { container, mode, end }) = departure else {
        refusals.refuse(site, Refusal::NotOffered);
        return Ok(());
    };
    let memory = match which {
        Which::Ahead => runtime.send_precopy(container, mode).await,
        Which::Late => runtime.pages(container).await,
        Which::Files => runtime.files(container).await,
    };
    let memory = memory.map_err(io::Error::other)?;
    memory.set_nonblocking(true)?;
    // A target that lives is one that takes.
    let memory = InspectReader::new(UnixStream::from_std(memory)?, |_| parts.took(offer));
    let copy = async {
        match which {
            // A running container waits for these pages.
            Which::Late => join(memory, stream).await,
            Which::Ahead | Which::Files => turns.between_freezes(offer, join(memory, stream)).await,
        }
    };
    end.run_until_cancelled(copy).await.unwrap_or(Ok(()))
}

/// A Unix socket that leads to the source of one handoff; gone when dropped.
#[derive(Debug)]
pub struct Bridge {
    path: PathBuf,
    task: JoinHandle<()>,
}

impl Bridge {
    /// Listens at `path` for whoever wants this. With the handoff's end all of it ends.
    ///
    /// # Errors
    /// What the system says.
    pub fn open(
        net: &Endpoint,
        offer: OfferId,
        source: SiteId,
        which: Which,
        path: &Path,
        end: CancellationToken,
    ) -> io::Result<Self> {
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder)?;
        }
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(path)?;
        let net = net.clone();
        let task = tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((socket, _)) => {
                        let crossing = cross(net.clone(), offer, source, which, socket);
                        drop(tokio::spawn(end.clone().run_until_cancelled_owned(crossing)));
                    }
                    Err(error) => {
                        warn!(%error, "cannot accept a connection for an incoming container's memory or files");
                        tokio::time::sleep(Duration::from_secs(1)).await;
                    }
                }
            }
        });
        Ok(Self { path: path.to_owned(), task })
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        self.task.abort();
        // Another may have been made in its place already, or the folder be gone.
        let _ = std::fs::remove_file(&self.path);
    }
}

async fn cross(net: Endpoint, offer: OfferId, source: SiteId, which: Which, socket: UnixStream) {
    let crossed = async {
        let mut stream = net.open(source, Protocol::Pages).await.map_err(io::Error::other)?;
        stream.write_all(&offer.0).await?;
        stream.write_u8(which.byte()).await?;
        join(socket, stream).await
    };
    if let Err(error) = crossed.await {
        debug!(%source, %error, "pages.stream_ended");
    }
}

async fn join(mut socket: impl AsyncRead + AsyncWrite + Unpin, mut stream: PeerStream) -> io::Result<()> {
    copy_bidirectional_with_sizes(&mut socket, &mut stream, BUFFER, BUFFER).await.map(drop)
}
