//! One end of a transfer: carries its user's bytes in frames over one stream after another, and keeps each until it is acknowledged.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_compress::{Compressor, decompress};
use godwit_protocol::SiteId;
use libp2p::bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::reader::FrameReader;
use super::window::Window;
use super::wire::{self, DATA_MAX, END, Frame, HAS_WAITED, HEAD, PACKED, PLAIN};
use super::{Transfer, Transfers};

/// The received bytes that wait for the user. With more, no data is taken or acknowledged.
const INBOX_MAX: usize = 1 << 20;
/// The smallest frame that is compressed. Smaller ones are requests and single pages, for which latency counts.
const PACKED_MIN: usize = 8 << 10;
/// The shortest wait that counts as one for the link.
const WAIT_MIN: Duration = Duration::from_micros(200);
/// The longest that an end waits for the other to hear of the transfer's end, and for its user to read the rest.
const LINGER: Duration = Duration::from_secs(30);

/// Why a stream of a transfer has ended.
pub(super) enum Ended {
    /// The transfer is over.
    Closed,
    /// The connection has failed.
    Cut(io::Error),
}

pub(super) struct Session {
    site: SiteId,
    shared: Arc<Transfers>,
    outbox: Outbox,
    inbox: Inbox,
    /// Cancelled when the user drops its end.
    dropped: CancellationToken,
    /// Whether the transfer has had a stream before the present one.
    is_resumed: bool,
}

/// The data from the user to the other site.
struct Outbox {
    user: ReadHalf<DuplexStream>,
    /// The next frame while it is read, behind room for its head.
    next: BytesMut,
    /// The unacknowledged frames, each with the time at which it was made.
    frames: VecDeque<(Bytes, Instant)>,
    bytes: usize,
    acknowledged: u64,
    /// How many of `frames` the present stream has been given.
    given: usize,
    has_ended: bool,
    window: Window,
    /// None while it works on another thread.
    compressor: Option<Compressor>,
    /// The size of the last frame, when it was made, and how long the next had to wait for the link.
    last: (usize, Instant, Option<Duration>),
}

/// The data from the other site to the user.
struct Inbox {
    user: WriteHalf<DuplexStream>,
    /// Plain bytes. They are copied, since a small frame would keep the whole buffer of its stream.
    waiting: VecDeque<u8>,
    /// Whether the end follows them.
    is_ending: bool,
    received: u64,
    /// Whether the user has been given the end, or reads no more.
    has_ended: bool,
}

impl Session {
    /// Returns the session, and its user's end.
    pub fn new(site: SiteId, shared: Arc<Transfers>) -> io::Result<(Self, Transfer)> {
        let (ours, theirs) = tokio::io::duplex(DATA_MAX);
        let ((read, write), now) = (tokio::io::split(ours), Instant::now());
        let outbox = Outbox {
            user: read,
            next: BytesMut::new(),
            frames: VecDeque::new(),
            bytes: 0,
            acknowledged: 0,
            given: 0,
            has_ended: false,
            window: Window::new(now),
            compressor: Some(Compressor::new()?),
            last: (0, now, None),
        };
        let inbox = Inbox { user: write, waiting: VecDeque::new(), is_ending: false, received: 0, has_ended: false };
        let dropped = CancellationToken::new();
        let transfer = Transfer { io: theirs, _dropped: dropped.clone().drop_guard() };
        Ok((Self { site, shared, outbox, inbox, dropped, is_resumed: false }, transfer))
    }

    /// Carries the transfer over a stream. Cancel-safe: a further stream continues it.
    pub async fn run(&mut self, stream: impl AsyncRead + AsyncWrite) -> Ended {
        match self.exchange(stream).await {
            Ok(()) => Ended::Closed,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                debug!(net.peer = %self.site, %error, "a peer breaks the protocol of transfers");
                Ended::Closed
            }
            Err(error) => Ended::Cut(error),
        }
    }

    async fn exchange(&mut self, stream: impl AsyncRead + AsyncWrite) -> io::Result<()> {
        let (read, mut write) = tokio::io::split(stream);
        let mut frames = FrameReader::new(read);
        // A resumed stream carries no data before the acknowledgements have said where it goes on.
        let mut is_in_step = !std::mem::replace(&mut self.is_resumed, true);
        let mut told = is_in_step.then_some(0);
        let (mut writing, mut is_writable) = (None, true);
        self.outbox.given = 0;
        loop {
            if writing.is_none() && is_writable {
                writing = if told.replace(self.inbox.received) != Some(self.inbox.received) {
                    Some(wire::ack(self.inbox.received))
                } else {
                    is_in_step.then(|| self.outbox.give()).flatten()
                };
            }
            let is_dropped = self.dropped.is_cancelled();
            let is_sent = writing.is_none() && self.outbox.has_ended && self.outbox.frames.is_empty();
            if is_sent && (self.inbox.has_ended || is_dropped) {
                // The other end has all data, so a failure here costs it only a wait.
                let _ = timeout(LINGER, wire::close(&mut write)).await;
                return Ok(());
            }
            let (wants_data, only_acks) = (self.outbox.has_room(), self.inbox.waiting.len() >= INBOX_MAX);
            tokio::select! {
                written = write_frame(&mut write, &mut writing), if writing.is_some() => {
                    // The other end may have closed the stream behind frames that are still to be read.
                    (writing, is_writable) = (None, written.is_ok());
                }
                frame = frames.next(only_acks), if !only_acks || self.outbox.is_full() => {
                    match frame? {
                        Frame::Data { body, is_packed, has_waited } => {
                            self.shared.meter.received(self.site, body.len(), has_waited, Instant::now());
                            self.inbox.put(Some(&if is_packed { unpack(&body)? } else { body }));
                        }
                        Frame::End => self.inbox.put(None),
                        Frame::Ack(frames) => {
                            self.outbox.acknowledge(frames)?;
                            is_in_step = true;
                        }
                        Frame::Close => return Ok(()),
                    }
                }
                () = self.dropped.cancelled(), if !is_dropped => {}
                // The other end reads no more.
                () = sleep(LINGER), if is_dropped => return Ok(()),
                () = self.inbox.deliver(), if self.inbox.has_news() => {}
                length = self.outbox.read(), if wants_data => {
                    self.shared.meter.sent(length, Instant::now());
                    self.outbox.make_frame().await;
                }
            }
        }
    }

    /// Waits for the transfer's next stream, for at most `most`, and while it has a user.
    pub async fn await_wire<W>(&mut self, most: Duration, next: impl Future<Output = Option<W>>) -> Option<W> {
        let deliver = async {
            self.inbox.deliver_all().await;
            std::future::pending().await
        };
        tokio::select! {
            next = timeout(most, next) => next.ok().flatten(),
            () = self.dropped.cancelled() => None,
            () = deliver => None,
        }
    }

    /// Gives the user the data that has arrived, and then the end.
    pub async fn finish(self) {
        let Self { mut inbox, outbox, .. } = self;
        let mut unsent = outbox.user;
        // A user that writes before it reads would wait for ever.
        let discard = async {
            let _ = tokio::io::copy(&mut unsent, &mut tokio::io::sink()).await;
            std::future::pending().await
        };
        tokio::select! {
            _ = timeout(LINGER, inbox.deliver_all()) => {}
            () = discard => {}
        }
    }
}

async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), frame: &mut Option<Bytes>) -> io::Result<()> {
    if let Some(frame) = frame {
        stream.write_all_buf(frame).await?;
    }
    stream.flush().await
}

fn unpack(body: &[u8]) -> io::Result<Bytes> {
    decompress(body, DATA_MAX).map(Bytes::from).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

impl Outbox {
    const fn is_full(&self) -> bool {
        self.bytes >= self.window.bytes()
    }

    /// Whether the link has room for another frame. Notes how long that took.
    fn has_room(&mut self) -> bool {
        let is_full = self.is_full();
        if is_full {
            self.window.note_full();
        }
        // One frame is made while the one before is written.
        let has_room = !self.has_ended && !is_full && self.given == self.frames.len();
        if has_room && self.last.2.is_none() {
            self.last.2 = Some(self.last.1.elapsed());
        }
        has_room
    }

    /// Reads the user's next bytes, and returns their number: 0 at their end.
    async fn read(&mut self) -> usize {
        // Several frames fit into the window, so that a slow link never waits for a whole one to be acknowledged.
        let most = DATA_MAX.min(self.window.bytes() / 4);
        self.next.resize(HEAD, 0);
        self.next.reserve(most);
        self.user.read_buf(&mut (&mut self.next).limit(most)).await.unwrap_or(0)
    }

    /// Queues what [`Self::read`] has read. Cancel-safe: the frame then stays uncompressed.
    async fn make_frame(&mut self) {
        let (length, _, waited) = self.last;
        let waited = waited.unwrap_or_default();
        let flag = if waited >= WAIT_MIN { HAS_WAITED } else { 0 };
        self.has_ended = self.next.len() == HEAD;
        wire::seal(&mut self.next, if self.has_ended { END } else { PLAIN | flag });
        // A small frame leaves the large buffer to the next.
        let plain =
            if self.next.len() < PACKED_MIN { Bytes::copy_from_slice(&self.next) } else { self.next.split().freeze() };
        self.bytes += plain.len();
        self.frames.push_back((plain.clone(), Instant::now()));
        if let Some(compressor) = &mut self.compressor {
            compressor.wrote(length, waited);
        }
        let mut length = plain.len();
        if let Some(mut compressor) = self.compressor.take_if(|it| length >= PACKED_MIN && it.is_due()) {
            let pack = move || {
                let mut packed = vec![0; HEAD];
                let has_shrunk = compressor.compress(&plain[HEAD..], &mut packed).unwrap_or(false);
                (compressor, has_shrunk.then_some(packed))
            };
            let (compressor, packed) = tokio::task::spawn_blocking(pack).await.ok().unzip();
            self.compressor = compressor;
            if let (Some(mut packed), Some((frame, _))) = (packed.flatten(), self.frames.back_mut()) {
                wire::seal(&mut packed, PACKED | flag);
                packed.shrink_to_fit();
                (self.bytes, length) = (self.bytes - length + packed.len(), packed.len());
                *frame = packed.into();
            }
        }
        self.last = (length, Instant::now(), None);
    }

    /// The next frame for the present stream.
    fn give(&mut self) -> Option<Bytes> {
        let (frame, _) = self.frames.get(self.given)?;
        self.given += 1;
        Some(frame.clone())
    }

    fn acknowledge(&mut self, total: u64) -> io::Result<()> {
        let new = total.checked_sub(self.acknowledged).and_then(|new| usize::try_from(new).ok());
        let new = new.filter(|new| *new <= self.frames.len()).ok_or(io::ErrorKind::InvalidData)?;
        for (frame, made) in self.frames.drain(..new) {
            self.bytes -= frame.len();
            self.window.acknowledged(Instant::now(), made, frame.len());
        }
        (self.acknowledged, self.given) = (total, self.given.saturating_sub(new));
        Ok(())
    }
}

impl Inbox {
    /// Takes data, or none for the end.
    fn put(&mut self, data: Option<&Bytes>) {
        self.received += 1;
        match data {
            _ if self.has_ended || self.is_ending => {}
            Some(data) => self.waiting.extend(&data[..]),
            None => self.is_ending = true,
        }
    }

    fn has_news(&self) -> bool {
        !self.has_ended && (self.is_ending || !self.waiting.is_empty())
    }

    async fn deliver_all(&mut self) {
        while self.has_news() {
            self.deliver().await;
        }
    }

    /// Passes some of the waiting data to the user, or the end. Cancel-safe.
    async fn deliver(&mut self) {
        if self.waiting.is_empty() {
            let _ = self.user.shutdown().await;
        } else if self.user.write_buf(&mut self.waiting).await.is_ok() {
            return;
        }
        (self.has_ended, self.waiting) = (true, VecDeque::new());
    }
}
