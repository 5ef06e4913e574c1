//! Sends ledger messages, direct messages and news: one long-lived outbound stream per peer and protocol, each with a bounded
//! queue. A peer's link also has its [packets](super::packets).
//!
//! When a peer does not keep up, ledger messages are dropped, oldest first: consensus retransmits, and a lagging site
//! catches up. Direct messages are few and important, so their sender learns whether they were sent.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{FutureExt, SinkExt};
use godwit_os::deadline::scaled;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::{Malformed, MeshId, SiteId, codec, decode, encode};
use libp2p::bytes::Bytes;
use libp2p::{PeerId, StreamProtocol};
use libp2p_stream::Control;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, ReadHalf, WriteHalf};
use tokio::runtime::Handle;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use tracing::debug;

use super::NetEvent;
use super::metrics::{Channel, Metrics};
use super::news::{self, Audience, History};
use super::opener::Opener;
use super::packets::PacketLink;
use super::refusal::Refusal;
use super::stream::{self, OpenError, PeerStream, Protocol, Versioned};
use super::swarm::Dialler;

/// Ledger frames waiting for one peer: a height costs a validator some ten messages.
const LEDGER_FRAMES_MAX: usize = 1024;
/// And their bytes: four of the largest.
const LEDGER_BYTES_MAX: usize = 4 * codec::LIMIT;
/// News waiting for one peer. Later ones supersede those that are dropped.
const NEWS_MAX: usize = 16;
/// How long news wait for more. A capacity and an announcement then share a packet.
const NEWS_GATHERING: Duration = Duration::from_millis(2);
/// Words waiting for one peer: a handful for each handoff under way.
const WORDS_MAX: usize = 64;
/// The largest word: a signed yield or report of a few hundred bytes, with room to grow.
const WORD_BYTES_MAX: usize = 64 * 1024;
/// Bytes of one peer's frames that were read and not yet handled: two of the largest.
const UNHANDLED_BYTES_MAX: usize = 2 * codec::LIMIT;
/// A peer that takes nothing for so long is as good as gone; its connection's own timeout is shorter.
const WRITE_DEADLINE: Duration = Duration::from_secs(20);

/// The pause before a `keep` stream is opened again.
const HOLD_AGAIN: Duration = Duration::from_millis(500);

/// A frame from a peer. It counts against the peer's share of memory until it is dropped.
#[derive(Debug)]
pub struct Frame {
    bytes: Bytes,
    _share: OwnedSemaphorePermit,
}

impl Deref for Frame {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Why something was not sent.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// Not a member, or this site itself.
    #[error("{0} is not another member of this mesh")]
    NotMember(SiteId),
    /// Above the protocol's limit.
    #[error("a message of {bytes} bytes for {site} exceeds the limit of {most}")]
    TooLarge {
        /// To whom.
        site: SiteId,
        /// Its size.
        bytes: usize,
        /// The limit.
        most: usize,
    },
    /// The word has no canonical form.
    #[error("encode a message for {site}")]
    Encode {
        /// To whom.
        site: SiteId,
        /// Why.
        #[source]
        source: Malformed,
    },
    /// The peer does not keep up.
    #[error("the send queue for {0} is full")]
    Full(SiteId),
    /// No stream.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The stream failed while writing.
    #[error("write to {site}")]
    Write {
        /// To whom.
        site: SiteId,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// The network is shutting down.
    #[error("the network is shut down")]
    Closed,
}

/// All outbound links of a site, made when first used.
pub(super) struct Links {
    control: Control,
    mesh: MeshId,
    dialler: Dialler,
    metrics: Metrics,
    tasks: TaskTracker,
    /// Links start when somebody sends, and whoever sends need not be on the runtime.
    runtime: Handle,
    cancel: CancellationToken,
    links: Mutex<HashMap<SiteId, Link>>,
    pub(super) audience: Arc<Audience>,
}

#[derive(Clone)]
struct Link {
    ledger: Arc<Queue>,
    packets: Arc<PacketLink>,
    news: Arc<Queue>,
    words: mpsc::Sender<(Bytes, oneshot::Sender<Result<(), SendError>>)>,
    cancel: CancellationToken,
}

impl Links {
    pub(super) fn new(
        control: Control,
        mesh: MeshId,
        dialler: Dialler,
        metrics: Metrics,
        tasks: TaskTracker,
        cancel: CancellationToken,
    ) -> Self {
        let (runtime, links, audience) = (Handle::current(), Mutex::default(), Arc::default());
        Self { control, mesh, dialler, metrics, tasks, runtime, cancel, links, audience }
    }

    /// Opens a stream to a member, which is dialled first in a large mesh.
    pub(super) async fn open(&self, site: SiteId, protocol: Versioned) -> Result<PeerStream, OpenError> {
        let peer = self.dialler.peers.peer(&site).ok_or(OpenError::NotConnected(site))?;
        self.dialler.peers.usage().note(peer);
        self.dialler.open(&mut self.control.clone(), &self.mesh, site, peer, protocol).await
    }

    /// Holds a `keep` stream to a connected member until the handle is dropped.
    pub(super) fn hold(&self, site: SiteId, peer: PeerId) -> AbortOnDropHandle<()> {
        let (mut control, mesh, peers) = (self.control.clone(), self.mesh, self.dialler.peers.clone());
        AbortOnDropHandle::new(self.runtime.spawn(async move {
            loop {
                if peers.is_connected(&peer)
                    && let Ok(mut stream) = stream::open(&mut control, &mesh, site, peer, Protocol::Keep).await
                {
                    // The acceptor never speaks after its greeting.
                    let _ = stream.read_u8().await;
                }
                tokio::time::sleep(HOLD_AGAIN).await;
            }
        }))
    }

    /// Puts a frame into the peer's queue.
    pub(super) fn send_ledger(&self, site: SiteId, bytes: &Arc<[u8]>) -> Result<(), SendError> {
        if bytes.len() > codec::LIMIT {
            return Err(SendError::TooLarge { site, bytes: bytes.len(), most: codec::LIMIT });
        }
        let dropped = self.link(site)?.ledger.push(Bytes::from_owner(Arc::clone(bytes)));
        (0..dropped).for_each(|_| self.metrics.drop_frame(Channel::Ledger));
        Ok(())
    }

    /// The packets to and from a member.
    pub(super) fn packets(&self, site: SiteId) -> Result<Arc<PacketLink>, SendError> {
        self.with_link(site, |link| Arc::clone(&link.packets))
    }

    pub(super) fn news_name(&self) -> StreamProtocol {
        Protocol::News.name(&self.mesh)
    }

    /// Puts news into the queue of a peer that [supports](Audience::supports) them.
    pub(super) fn send_news(&self, site: SiteId, kind: news::Kind, message: &[u8]) -> Result<(), SendError> {
        if message.len() >= news::MESSAGE_MAX {
            return Err(SendError::TooLarge { site, bytes: message.len(), most: news::MESSAGE_MAX });
        }
        self.link(site)?.news.push(kind.with(message));
        Ok(())
    }

    /// Sends a word and says whether it went out. News for a neighbour are only queued.
    pub(super) async fn send_word(&self, site: SiteId, word: &DirectMessage) -> Result<(), SendError> {
        let bytes = encode(word).map_err(|source| SendError::Encode { site, source })?;
        if matches!(word, DirectMessage::News(_)) && self.audience.supports(&site) {
            self.metrics.send(Channel::Word, bytes.len());
            return self.send_news(site, news::Kind::Word, &bytes);
        }
        if bytes.len() > WORD_BYTES_MAX {
            return Err(SendError::TooLarge { site, bytes: bytes.len(), most: WORD_BYTES_MAX });
        }
        let (done, sent) = oneshot::channel();
        self.link(site)?.words.try_send((bytes.into(), done)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => SendError::Full(site),
            mpsc::error::TrySendError::Closed(_) => SendError::Closed,
        })?;
        sent.await.unwrap_or(Err(SendError::Closed))
    }

    /// Ends the links of those who are no longer members.
    pub(super) fn retain_members(&self) {
        self.links.lock().retain(|site, link| {
            let keep = self.dialler.peers.is_member(site);
            if !keep {
                link.cancel.cancel();
            }
            keep
        });
    }

    fn link(&self, site: SiteId) -> Result<Link, SendError> {
        self.with_link(site, Link::clone)
    }

    fn with_link<T>(&self, site: SiteId, pick: impl FnOnce(&Link) -> T) -> Result<T, SendError> {
        if self.cancel.is_cancelled() {
            return Err(SendError::Closed);
        }
        let peer = self.dialler.peers.peer(&site).ok_or(SendError::NotMember(site))?;
        let mut links = self.links.lock();
        Ok(pick(links.entry(site).or_insert_with(|| self.start(site, peer))))
    }

    fn start(&self, site: SiteId, peer: PeerId) -> Link {
        let cancel = self.cancel.child_token();
        let opener =
            Opener { control: self.control.clone(), mesh: self.mesh, dialler: self.dialler.clone(), site, peer };
        let outbound = |protocol, limit| Outbound {
            opener: opener.clone(),
            protocol,
            limit,
            stream: None,
            history: History::default(),
        };
        let ledger = Arc::new(Queue::of_ledger());
        let pump = pump_ledger(outbound(Protocol::Ledger, codec::LIMIT), Arc::clone(&ledger), self.metrics.clone());
        self.spawn(&cancel, pump);
        let (words, waiting) = mpsc::channel(WORDS_MAX);
        self.spawn(&cancel, pump_words(outbound(Protocol::Word, WORD_BYTES_MAX), waiting, self.metrics.clone()));
        let news = Arc::new(Queue::new(NEWS_MAX, NEWS_MAX * news::MESSAGE_MAX, NEWS_MAX));
        self.spawn(&cancel, pump_news(outbound(Protocol::News, news::FRAME_MAX), Arc::clone(&news)));
        let packets = Arc::new(PacketLink::new(self.metrics.clone()));
        self.spawn(&cancel, Arc::clone(&packets).pump(opener));
        Link { ledger, packets, news, words, cancel }
    }

    fn spawn(&self, cancel: &CancellationToken, pump: impl Future<Output = ()> + Send + 'static) {
        let stop = cancel.clone();
        self.tasks.spawn_on(async move { stop.run_until_cancelled(pump).await }, &self.runtime);
    }
}

async fn pump_ledger(mut outbound: Outbound, queue: Arc<Queue>, metrics: Metrics) {
    loop {
        let frames = tokio::select! {
            frames = queue.pop() => frames,
            () = outbound.closed() => continue,
        };
        match outbound.write(&frames).await {
            Ok(()) => metrics.send(Channel::Ledger, frames.iter().map(Bytes::len).sum()),
            Err(error) => {
                frames.iter().for_each(|_| metrics.drop_frame(Channel::Ledger));
                debug!(net.peer = %outbound.opener.site, %error, "cannot send ledger messages");
            }
        }
    }
}

async fn pump_news(mut outbound: Outbound, queue: Arc<Queue>) {
    loop {
        let mut news = tokio::select! {
            news = queue.pop() => news,
            () = outbound.closed() => continue,
        };
        tokio::time::sleep(NEWS_GATHERING).await;
        news.extend(queue.pop().now_or_never().into_iter().flatten());
        if let Err(error) = outbound.write(&news).await {
            debug!(net.peer = %outbound.opener.site, %error, "cannot send news");
        }
    }
}

async fn pump_words(
    mut outbound: Outbound,
    mut words: mpsc::Receiver<(Bytes, oneshot::Sender<Result<(), SendError>>)>,
    metrics: Metrics,
) {
    loop {
        let (word, done) = tokio::select! {
            next = words.recv() => match next { Some(next) => next, None => return },
            () = outbound.closed() => continue,
        };
        let bytes = word.len();
        let sent = outbound.write(&[word]).await;
        match &sent {
            Ok(()) => metrics.send(Channel::Word, bytes),
            Err(_) => metrics.drop_frame(Channel::Word),
        }
        // Whoever asked may have stopped waiting.
        let _ = done.send(sent);
    }
}

/// Frames waiting for a peer; the oldest give way.
struct Queue {
    waiting: Mutex<(VecDeque<Bytes>, usize)>,
    arrived: Notify,
    frames_max: usize,
    bytes_max: usize,
    /// Taken out together.
    at_once: usize,
}

impl Queue {
    fn of_ledger() -> Self {
        Self::new(LEDGER_FRAMES_MAX, LEDGER_BYTES_MAX, 1)
    }

    fn new(frames_max: usize, bytes_max: usize, at_once: usize) -> Self {
        Self { waiting: Mutex::default(), arrived: Notify::new(), frames_max, bytes_max, at_once }
    }

    /// Adds a frame and says how many were dropped for it.
    fn push(&self, frame: Bytes) -> usize {
        let mut dropped = 0;
        {
            let mut waiting = self.waiting.lock();
            let (frames, bytes) = &mut *waiting;
            *bytes += frame.len();
            frames.push_back(frame);
            while frames.len() > self.frames_max || *bytes > self.bytes_max {
                let Some(oldest) = frames.pop_front() else { break };
                *bytes -= oldest.len();
                dropped += 1;
            }
        }
        self.arrived.notify_one();
        dropped
    }

    /// The next that there are, at least one.
    async fn pop(&self) -> Vec<Bytes> {
        loop {
            {
                let mut waiting = self.waiting.lock();
                let next = waiting.0.len().min(self.at_once);
                if next > 0 {
                    let frames: Vec<Bytes> = waiting.0.drain(..next).collect();
                    waiting.1 -= frames.iter().map(Bytes::len).sum::<usize>();
                    return frames;
                }
            }
            self.arrived.notified().await;
        }
    }
}

type Frames = FramedWrite<WriteHalf<PeerStream>, LengthDelimitedCodec>;

/// One stream to one peer, opened when there is something to say.
struct Outbound {
    opener: Opener,
    protocol: Protocol,
    limit: usize,
    stream: Option<(ReadHalf<PeerStream>, Frames)>,
    /// The news that this stream has carried.
    history: History,
}

impl Outbound {
    /// Resolves when the peer has closed the stream, which is then forgotten: what is written next must not vanish.
    async fn closed(&mut self) {
        match &mut self.stream {
            Some((read, _)) => {
                let _ = read.read_u8().await; // the acceptor never speaks after its greeting
                self.stream = None;
            }
            None => std::future::pending().await,
        }
    }

    async fn write(&mut self, frames: &[Bytes]) -> Result<(), SendError> {
        // The replica says by itself which connections it needs.
        if self.protocol != Protocol::Ledger {
            self.opener.note_use();
        }
        // A stream that was open may have died unnoticed; a fresh one has no such excuse.
        if self.stream.is_some() && self.write_open(frames).await.is_ok() {
            return Ok(());
        }
        let stream = self.opener.open(self.protocol.into()).await?;
        self.history = History::default();
        let (read, write) = tokio::io::split(stream);
        self.stream = Some((read, FramedWrite::new(write, stream::framing(self.limit))));
        let site = self.opener.site;
        self.write_open(frames).await.map_err(|source| SendError::Write { site, source })
    }

    async fn write_open(&mut self, frames: &[Bytes]) -> io::Result<()> {
        let Some((_, write)) = &mut self.stream else { return Err(io::ErrorKind::NotConnected.into()) };
        let pack = |frame: &Bytes| match self.protocol {
            Protocol::News => self.history.pack(frame),
            _ => Ok(frame.clone()),
        };
        let mut all = futures::stream::iter(frames.iter().map(pack).collect::<Vec<_>>());
        let result = timeout(scaled(WRITE_DEADLINE), write.send_all(&mut all))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if result.is_err() {
            self.stream = None;
        }
        result
    }
}

/// Reads a member's frames of one stream and hands them on.
pub(super) struct Inbound {
    pub(super) site: SiteId,
    pub(super) metrics: Metrics,
    pub(super) events: mpsc::Sender<NetEvent>,
    /// The queue of failover messages, if the consumer has asked for one of their own.
    pub(super) failover: Arc<OnceLock<mpsc::Sender<NetEvent>>>,
}

impl Inbound {
    /// Ledger messages, unread: what they say is the replica's to judge.
    pub(super) async fn ledger(self, mut stream: PeerStream) {
        if stream::greet(&mut stream).await.is_err() {
            return;
        }
        let shares = Arc::new(Semaphore::new(UNHANDLED_BYTES_MAX));
        let mut frames = FramedRead::new(stream, stream::framing(codec::LIMIT));
        while let Some(frame) = stream::next_frame(&mut frames).await {
            let Ok(frame) = frame else { return self.refuse(Refusal::BadFrame) };
            self.metrics.receive(Channel::Ledger, frame.len());
            let share = u32::try_from(frame.len()).expect("below the codec's limit");
            let Ok(share) = Arc::clone(&shares).acquire_many_owned(share).await else { return };
            let bytes = Frame { bytes: frame.freeze(), _share: share };
            if self.events.send(NetEvent::Ledger { from: self.site, bytes }).await.is_err() {
                return;
            }
        }
    }

    /// Receives direct messages. The site's state machine checks their signatures, which must match its state.
    pub(super) async fn words(self, mut stream: PeerStream) {
        if stream::greet(&mut stream).await.is_err() {
            return;
        }
        let mut frames = FramedRead::new(stream, stream::framing(WORD_BYTES_MAX));
        while let Some(frame) = stream::next_frame(&mut frames).await {
            let Ok(frame) = frame else { return self.refuse(Refusal::BadFrame) };
            if !self.word(&frame).await {
                return;
            }
        }
    }

    /// Hands on one direct message. Returns false if it is malformed, or the consumer is gone.
    pub(super) async fn word(&self, bytes: &[u8]) -> bool {
        self.metrics.receive(Channel::Word, bytes.len());
        let Ok(word) = decode::<DirectMessage>(bytes) else {
            self.refuse(Refusal::Malformed);
            return false;
        };
        let own_queue = self.failover.get().filter(|_| matches!(word, DirectMessage::Failover(_)));
        own_queue.unwrap_or(&self.events).send(NetEvent::Word { from: self.site, word }).await.is_ok()
    }

    pub(super) fn refuse(&self, what: Refusal) {
        self.metrics.refuse(what);
        // The reader must not wait for the consumer to hear of it; the metric has it in any case.
        let _ = self.events.try_send(NetEvent::Refused { peer: Some(self.site), what });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_oldest_ledger_frames_give_way() {
        let queue = Queue::of_ledger();
        for n in 0..LEDGER_FRAMES_MAX {
            assert_eq!(queue.push(Bytes::from(n.to_string())), 0);
        }
        assert_eq!(queue.push(Bytes::from_static(b"new")), 1);
        assert_eq!(queue.pop().await, ["1"]);
    }

    #[tokio::test]
    async fn the_queue_is_bounded_in_bytes_too() {
        let queue = Queue::of_ledger();
        let block = Bytes::from(vec![0; codec::LIMIT]);
        let dropped: usize = (0..6).map(|_| queue.push(block.clone())).sum();
        assert_eq!(dropped, 2);
    }
}
