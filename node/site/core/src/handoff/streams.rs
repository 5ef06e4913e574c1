//! Streams a migrating container's memory and files between two sites. The target opens each stream to the source, and
//! a Unix socket at either end connects it to the process that reads or writes the data.
//!
//! ```text
//! target                                                     source
//! page service ─► socket ─► Bridge ══ offer, which, bytes ══► serve ─► socket ─► processes
//! ```
//!
//! A stream begins with its offer and its [kind](Which). The remaining bytes are passed through unchanged.
//!
//! The target of an early handoff opens its first [late](Which::Late) stream before the freeze, with [`BEHIND_YIELD`] and a number
//! of bytes (u64). The source serves it from its `Yield` on, and begins with that many bytes of dirty pages.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::TryFutureExt;
use godwit_chunks::{Part, PartKey};
use godwit_containers::traits::MigrationOps;
use godwit_net::{Endpoint, OnCut, Protocol, Refusal, Refusals, Transfer};
use godwit_os::deadline::scaled;
use godwit_protocol::container::Mode;
use godwit_protocol::{Bytes, ContainerId, OfferId, SiteId};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional_with_sizes};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::freeze_turns::FreezeTurns;

/// Size in bytes of the copy buffers between socket and stream: more than one batch of pages.
const BUFFER: usize = 256 * 1024;

/// Timeout for reading a new stream's offer id and kind, which the target sends at once.
const OPENING: Duration = Duration::from_secs(5);

/// Stands in for the kind of a late stream that waits for the `Yield`.
const BEHIND_YIELD: u8 = 4;

/// The kind of data that a stream carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    /// Pre-copy: memory pages, while the container runs at the source.
    Ahead,
    /// The remaining memory pages, once the container is frozen at the source.
    Late,
    /// The container's files, while it runs at the source.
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

    /// Decodes a stream's kind, with the part that must be published to a site before it may open such a stream.
    fn of(byte: u8) -> Option<(Self, Part)> {
        match byte {
            1 => Some((Self::Ahead, Part::Spec)),
            2 => Some((Self::Late, Part::Checkpoint)),
            3 => Some((Self::Files, Part::Spec)),
            BEHIND_YIELD => Some((Self::Late, Part::Spec)),
            _ => None,
        }
    }
}

/// The containers that are leaving this site, with their migration modes, by offer.
#[derive(Clone, Default)]
pub struct Leaving(Arc<Mutex<BTreeMap<OfferId, Departure>>>);

#[derive(Clone)]
struct Departure {
    offer: OfferId,
    container: ContainerId,
    mode: Mode,
    /// The bytes of its files, and of its memory's frames, that were sent.
    sent: Arc<[AtomicU64; 2]>,
    /// Cancels the open streams to the handoff's target.
    end: CancellationToken,
    /// Cancelled when the source has yielded.
    yielded: CancellationToken,
}

impl Leaving {
    /// Lets the offer's target stream the container's memory and files. A repeated call leaves open streams running.
    pub fn insert(&self, offer: OfferId, container: ContainerId, mode: Mode) {
        self.insert_as(offer, offer, container, mode);
    }

    /// As [`Self::insert`], for streams that name `id` in place of the offer.
    pub fn insert_as(&self, id: OfferId, offer: OfferId, container: ContainerId, mode: Mode) {
        let (sent, end, yielded) = Default::default();
        self.0.lock().entry(id).or_insert(Departure { offer, container, mode, sent, end, yielded });
    }

    /// Serves the streams that wait for an offer's `Yield`.
    pub fn yielded(&self, offer: OfferId) {
        self.0.lock().values().filter(|departure| departure.offer == offer).for_each(|its| its.yielded.cancel());
    }

    /// Revokes the target's access to the container, and ends its open streams.
    pub fn remove(&self, offer: OfferId) {
        if let Some(departure) = self.0.lock().remove(&offer) {
            departure.end.cancel();
        }
    }

    /// The ids under which an offer's containers are streamed, each with the bytes of its files and of its memory that were sent.
    pub fn sent(&self, offer: OfferId) -> Vec<(OfferId, [u64; 2])> {
        let all = self.0.lock();
        let its = all.iter().filter(|(_, departure)| departure.offer == offer);
        its.map(|(id, departure)| (*id, departure.sent.each_ref().map(|bytes| bytes.load(Ordering::Relaxed)))).collect()
    }

    fn get(&self, offer: OfferId) -> Option<Departure> {
        self.0.lock().get(&offer).cloned()
    }
}

/// Serves the memory and files of leaving containers to their targets. Call it once for each endpoint.
pub fn serve(
    net: &Endpoint,
    parts: &godwit_chunks::Server,
    leaving: &Leaving,
    turns: &FreezeTurns,
    runtime: &Arc<dyn MigrationOps>,
) {
    let shared = (parts.clone(), leaving.clone(), turns.clone(), Arc::clone(runtime), net.refusals());
    net.serve_transfers(Protocol::Pages, move |site, stream| {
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
    mut stream: Transfer,
    parts: &godwit_chunks::Server,
    leaving: &Leaving,
    turns: &FreezeTurns,
    runtime: &dyn MigrationOps,
    refusals: &Refusals,
) -> io::Result<()> {
    let mut offer = [0; 32];
    timeout(scaled(OPENING), stream.read_exact(&mut offer)).await??;
    let kind = timeout(scaled(OPENING), stream.read_u8()).await??;
    let offer = OfferId(offer);
    let Some((which, part)) = Which::of(kind) else {
        refusals.refuse(site, Refusal::Malformed);
        return Ok(());
    };
    // Get the token before checking access, so that a winner that is replaced in between holds its own attempt's token.
    let departure = leaving.get(offer).filter(|it| parts.offers(&PartKey { offer: it.offer, part }, site));
    let Some(Departure { offer, container, mode, sent, end, yielded }) = departure else {
        refusals.refuse(site, Refusal::NotOffered);
        return Ok(());
    };
    let memory = match which {
        Which::Ahead => runtime.send_precopy(container, mode).await,
        Which::Late if kind == BEHIND_YIELD => {
            let bytes = timeout(scaled(OPENING), stream.read_u64()).await??;
            let Some(()) = end.run_until_cancelled(yielded.cancelled()).await else { return Ok(()) };
            runtime.pages_unasked(container, bytes).await
        }
        Which::Late => runtime.pages(container).await,
        Which::Files => runtime.files(container).await,
    };
    let memory = memory.map_err(io::Error::other)?;
    memory.set_nonblocking(true)?;
    // Every read for the target counts as a sign that the target is alive.
    let memory = InspectReader::new(UnixStream::from_std(memory)?, |bytes| {
        parts.took(offer);
        sent[usize::from(which != Which::Files)].fetch_add(bytes.len() as u64, Ordering::Relaxed);
    });
    let copy = async {
        match which {
            // Never pause this stream: the container is waiting for these pages.
            Which::Late => join(memory, stream).await,
            Which::Ahead | Which::Files => turns.between_freezes(offer, join(memory, stream)).await,
        }
    };
    end.run_until_cancelled(copy).await.unwrap_or(Ok(()))
}

/// A Unix socket that forwards its connections to the source of one handoff. Dropping it removes the socket.
#[derive(Debug)]
pub struct Bridge {
    path: PathBuf,
    task: JoinHandle<()>,
}

impl Bridge {
    /// Listens at `path`, and forwards each connection to the source as a stream of kind `which`, until `end` is cancelled. With
    /// `unasked`, the first stream is opened at once, and brings that much memory behind the `Yield`.
    ///
    /// # Errors
    /// Fails if the socket or its directory cannot be created.
    pub fn open(
        net: &Endpoint,
        offer: OfferId,
        source: SiteId,
        which: Which,
        unasked: Option<Bytes>,
        path: &Path,
        end: CancellationToken,
    ) -> io::Result<Self> {
        if let Some(dir) = path.parent() {
            std::fs::create_dir_all(dir)?;
        }
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(path)?;
        let net = net.clone();
        let open = move |kind: &[u8]| open_stream(net.clone(), source, which, [&offer.0, kind].concat());
        let task = tokio::spawn(async move {
            let mut first = match unasked {
                Some(bytes) => open(&[&[BEHIND_YIELD][..], &bytes.0.to_be_bytes()].concat()).await.ok(),
                None => None,
            };
            loop {
                match listener.accept().await {
                    Ok((socket, _)) => {
                        let (opened, opening) = (first.take(), open(&[which.byte()]));
                        let stream = async { if let Some(stream) = opened { Ok(stream) } else { opening.await } };
                        let crossing = stream
                            .and_then(|stream| join(socket, stream))
                            .inspect_err(move |error| debug!(%source, %error, "pages.stream_ended"));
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
        // Ignore errors: the socket may have been replaced already, or its directory removed.
        let _ = std::fs::remove_file(&self.path);
    }
}

async fn open_stream(net: Endpoint, source: SiteId, which: Which, head: Vec<u8>) -> io::Result<Transfer> {
    // The page service connects again by itself, and asks first for the pages that threads wait for.
    let on_cut = if which == Which::Late { OnCut::End } else { OnCut::Resume };
    let mut stream = net.open_transfer(source, Protocol::Pages, on_cut).await.map_err(io::Error::other)?;
    stream.write_all(&head).await.map(|()| stream)
}

async fn join(mut socket: impl AsyncRead + AsyncWrite + Unpin, mut stream: Transfer) -> io::Result<()> {
    copy_bidirectional_with_sizes(&mut socket, &mut stream, BUFFER, BUFFER).await.map(drop)
}
