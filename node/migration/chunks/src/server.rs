//! The source's side of a transfer: serves each published part to its one recipient, and image layers to all members.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use futures::{SinkExt, StreamExt, stream};
use godwit_net::metrics::Channel;
use godwit_net::{Endpoint, Protocol, Refusal, Refusals, Transfer, framing};
use godwit_protocol::handoff::manifest::{BadManifest, CHUNK, Manifest};
use godwit_protocol::{Hash, LayerId, Malformed, OfferId, SiteId, decode, encode};
use libp2p::bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::codec::{FramedRead, FramedWrite};
use tracing::{debug, warn};

use super::dir::Dir;
use super::wire::{ANSWER_MAX, Answer, ChunkIndex, REQUEST_MAX, Refused, Request, chunk_frame};
use super::{Part, PartKey, Progress};

/// Chunks that are read ahead for one stream: enough to keep a disk and a link busy at once.
const READ_AHEAD: usize = 8;

/// A failure to publish a part.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The manifest fails the validation that a receiver applies.
    #[error("the manifest is not valid")]
    Bad(#[source] BadManifest),
    /// The manifest is too large.
    #[error("encode the manifest")]
    Encode(#[source] Malformed),
    /// The directory cannot be opened.
    #[error("open {path}")]
    Folder {
        /// The directory to publish.
        path: PathBuf,
        /// The kernel's error.
        #[source]
        source: io::Error,
    },
}

/// Finds the requested image layers that this site has. Returns a directory with one file per layer id, and its manifest.
pub type Lender = Box<dyn Fn(Vec<LayerId>) -> BoxFuture<'static, (PathBuf, Manifest)> + Send + Sync>;

/// A directory that one site may pull: a published part, or image layers.
#[derive(Debug)]
struct Offered {
    allowed: SiteId,
    dir: Dir,
    manifest: Manifest,
    encoded: Bytes,
    /// The bytes of the chunks that were sent.
    sent: AtomicU64,
}

/// Serves parts to other sites. Clones share their state.
#[derive(Clone, Default)]
pub struct Server {
    parts: Arc<Mutex<HashMap<PartKey, Arc<Offered>>>>,
    lender: Arc<OnceLock<Lender>>,
    taken: Arc<Mutex<BTreeSet<OfferId>>>,
    /// Wakes the waiting `Coming` requests whenever a part is published.
    published: Arc<Notify>,
}

impl Server {
    /// Starts serving the pull protocol. Call it once per endpoint.
    #[must_use]
    pub fn start(endpoint: &Endpoint) -> Self {
        let server = Self::default();
        let (this, refusals) = (server.clone(), endpoint.refusals());
        endpoint
            .serve_transfers(Protocol::Pull, move |site, stream| this.clone().serve(site, stream, refusals.clone()));
        server
    }

    /// Offers a directory to one site, replacing any part with the same key. Returns the manifest's root.
    ///
    /// # Errors
    /// [`PublishError`] if the manifest is invalid or too large, or the directory cannot be opened.
    pub fn publish(&self, key: PartKey, dir: &Path, manifest: Manifest, allowed: SiteId) -> Result<Hash, PublishError> {
        manifest.check().map_err(PublishError::Bad)?;
        let root = manifest.root().map_err(PublishError::Encode)?;
        self.parts.lock().insert(key, Arc::new(Offered::new(dir, manifest, allowed)?));
        self.published.notify_waiters();
        Ok(root)
    }

    /// Enables serving image layers through `lender`. Later calls have no effect.
    pub fn lend(&self, lender: Lender) {
        let _ = self.lender.set(lender);
    }

    /// Whether the site may pull this part.
    #[must_use]
    pub fn offers(&self, key: &PartKey, site: SiteId) -> bool {
        self.offered(key, site).is_ok()
    }

    /// How much of a published part was sent. Its recipient may need only some of it.
    pub fn progress(&self, key: &PartKey) -> Option<Progress> {
        let offered = self.parts.lock().get(key).map(Arc::clone)?;
        let total = offered.manifest.bytes().0;
        Some(Progress { done: offered.sent.load(Ordering::Relaxed).min(total), total })
    }

    /// Withdraws a part; pulls in progress are refused their next chunk.
    pub fn withdraw(&self, key: &PartKey) {
        self.parts.lock().remove(key);
    }

    /// Records that the target has fetched data of this handoff.
    pub fn took(&self, offer: OfferId) {
        self.taken.lock().insert(offer);
    }

    /// The handoffs whose targets have fetched data since the last call.
    #[must_use]
    pub fn taken(&self) -> BTreeSet<OfferId> {
        std::mem::take(&mut *self.taken.lock())
    }

    fn offered(&self, key: &PartKey, site: SiteId) -> Result<Arc<Offered>, Refused> {
        let offered = self.parts.lock().get(key).map(Arc::clone);
        offered.filter(|offered| offered.allowed == site).ok_or(Refused::NotOffered)
    }

    async fn serve(self, site: SiteId, stream: Transfer, refusals: Refusals) {
        let (read, write) = tokio::io::split(stream);
        let mut requests = FramedRead::new(read, framing(REQUEST_MAX));
        let mut answers = FramedWrite::new(write, framing(ANSWER_MAX));
        let opened = match requests.next().await {
            Some(Ok(frame)) => {
                tokio::select! {
                    opened = self.open(&frame, site) => opened,
                    // A waiting peer sends nothing, so this is a disconnect or a protocol violation.
                    _ = requests.next() => return,
                }
            }
            Some(Err(_)) => Err(Refused::Nonsense),
            None => return,
        };
        let (key, offered, asked) = match opened {
            Ok(opened) => opened,
            Err(refused) => {
                refusals.refuse(site, refusal(refused));
                // Best effort: the peer may have disconnected.
                let _ = answers.send(Answer::Refused(refused).encode()).await;
                return;
            }
        };
        if answers.send(Answer::Manifest(offered.encoded.clone()).encode()).await.is_err() {
            return;
        }
        // After `Coming`, push all chunks by generating their requests here.
        let unasked = if asked { Vec::new() } else { offered.places() };
        let unasked = stream::iter(unasked).map(|place| Some(Request::Chunk(place)));
        let asked = requests.map(|frame| decode(&frame.ok()?).ok());
        let mut reads =
            unasked.chain(asked).map(|request| self.answer(key, site, &offered, request)).buffered(READ_AHEAD);
        while let Some(answer) = reads.next().await {
            let (frame, last) = match answer {
                Ok(frame) => (frame, false),
                Err(refused) => {
                    refusals.refuse(site, refusal(refused));
                    (Answer::Refused(refused).encode(), true)
                }
            };
            let bytes = frame.len();
            if answers.send(frame).await.is_err() || last {
                return;
            }
            refusals.metrics().send(Channel::Pull, bytes);
            offered.sent.fetch_add(bytes as u64, Ordering::Relaxed);
            if let Some(key) = key {
                self.took(key.offer);
            }
        }
    }

    /// Handles a stream's first request. Returns the part's key (`None` for layers), the directory to serve, and whether the peer
    /// requests each chunk itself.
    async fn open(&self, frame: &[u8], site: SiteId) -> Result<(Option<PartKey>, Arc<Offered>, bool), Refused> {
        match decode(frame) {
            Ok(Request::Open(key)) => Ok((Some(key), self.offered(&key, site)?, true)),
            Ok(Request::Coming(key)) => Ok((Some(key), self.coming(&key, site).await?, false)),
            Ok(Request::Layers(layers)) => {
                let lender = self.lender.get().ok_or(Refused::NotOffered)?;
                let (dir, manifest) = lender(layers.into_inner()).await;
                let offered = Offered::new(&dir, manifest, site);
                Ok((None, Arc::new(offered.map_err(|_| Refused::Unreadable)?), true))
            }
            Ok(Request::Chunk(_)) | Err(_) => Err(Refused::Nonsense),
        }
    }

    /// Waits until a part is published for `site`. Only the site that is offered the container's specification may wait, and it
    /// may do so until it disconnects.
    async fn coming(&self, key: &PartKey, site: SiteId) -> Result<Arc<Offered>, Refused> {
        let waits = self.offers(&PartKey { part: Part::Spec, ..*key }, site);
        loop {
            let mut published = pin!(self.published.notified());
            published.as_mut().enable();
            match self.offered(key, site) {
                Err(_) if waits => published.await,
                offered => return offered,
            }
        }
    }

    /// Reads the requested chunk on a blocking thread.
    async fn answer(
        &self,
        key: Option<PartKey>,
        site: SiteId,
        offered: &Arc<Offered>,
        request: Option<Request>,
    ) -> Result<Bytes, Refused> {
        let Some(Request::Chunk(place)) = request else { return Err(Refused::Nonsense) };
        // The part may have been withdrawn, or replaced by another attempt's, since the stream opened.
        if let Some(key) = key
            && !Arc::ptr_eq(&self.offered(&key, site)?, offered)
        {
            return Err(Refused::NotOffered);
        }
        let offered = Arc::clone(offered);
        tokio::task::spawn_blocking(move || offered.read(place)).await.map_err(|_| Refused::Unreadable)?
    }
}

impl Offered {
    fn new(dir: &Path, manifest: Manifest, allowed: SiteId) -> Result<Self, PublishError> {
        let encoded = encode(&manifest).map_err(PublishError::Encode)?.into();
        let dir = Dir::open(dir).map_err(|source| PublishError::Folder { path: dir.to_owned(), source })?;
        Ok(Self { allowed, dir, manifest, encoded, sent: AtomicU64::new(0) })
    }

    /// The indices of all chunks, in the manifest's order.
    fn places(&self) -> Vec<ChunkIndex> {
        let files = (0..).zip(self.manifest.files.iter());
        files
            .flat_map(|(file, entry)| (0..).zip(entry.chunks.iter()).map(move |(chunk, _)| ChunkIndex { file, chunk }))
            .collect()
    }

    fn read(&self, place: ChunkIndex) -> Result<Bytes, Refused> {
        let (file, chunk) = (place.file as usize, place.chunk as usize);
        let entry = self.manifest.files.get(file).ok_or(Refused::NoSuchChunk)?;
        if chunk >= entry.chunks.len() {
            return Err(Refused::NoSuchChunk);
        }
        let offset = u64::from(place.chunk) * u64::from(CHUNK);
        let length = usize::try_from((entry.size.0 - offset).min(u64::from(CHUNK))).expect("a chunk's size");
        let mut frame = chunk_frame(place, length);
        let header = frame.len();
        frame.resize(header + length, 0);
        let read = self.dir.read(entry.path.as_str());
        match read.and_then(|file| file.read_exact_at(&mut frame[header..], offset)) {
            Ok(()) => Ok(frame.freeze()),
            Err(error) => {
                let dir = self.dir.path().display();
                warn!(chunks.folder = %dir, chunks.file = %entry.path, %error, "cannot read a published chunk");
                Err(Refused::Unreadable)
            }
        }
    }
}

fn refusal(refused: Refused) -> Refusal {
    debug!(%refused, "refused a pull");
    match refused {
        Refused::NotOffered | Refused::NoSuchChunk | Refused::Unreadable => Refusal::NotOffered,
        Refused::Nonsense => Refusal::Malformed,
    }
}
