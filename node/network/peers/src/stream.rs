//! Streams between admitted peers: opened with a greeting, framed, bounded.
//!
//! ```text
//! opener                                 acceptor
//!   |-- negotiates /godwit/MESH/NAME/1 ->|   another mesh: no such protocol
//!   |<- READY ---------------------------|   or the stream is closed: too many, not allowed
//!   |-- frames: u32 length, bytes ------>|
//! ```
//!
//! Without the greeting the first frames would be lost whenever the acceptor is busy with another new stream.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::version::{StreamVersions, Streams};
use godwit_protocol::{MeshId, SiteId};
use libp2p::bytes::BytesMut;
use libp2p::{PeerId, Stream, StreamProtocol};
use libp2p_stream::{Control, IncomingStreams, OpenStreamError};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::codec::LengthDelimitedCodec;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::metrics::Metrics;
use super::peers::PeerTable;
use super::refusal::Refusal;
use super::usage::Purpose;

/// A stream to an admitted peer, for tokio.
pub type PeerStream = Compat<Stream>;

/// What the acceptor says first.
const READY: u8 = 1;

/// A reachable peer answers within a round trip; beyond this the connection is dead.
const OPEN_DEADLINE: Duration = Duration::from_secs(5);

/// The protocols between sites, and between clients and sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// Consensus and catch-up.
    Ledger,
    /// Direct words of a handoff.
    Word,
    /// A client's reports.
    Report,
    /// Images and checkpoints.
    Pull,
    /// Memory of frozen containers.
    Pages,
    /// Packets from and for containers.
    Packet,
    /// One command for another site, and its answer.
    Command,
    /// The states of a site's containers, whenever they change.
    States,
    /// One request about a proposal, and a validator's answer.
    Proposal,
    /// One request of an invitation's holder, and the inviter's answer.
    Join,
    /// The checkpoints of one container, for its standby.
    Standby,
    /// As [`Self::States`], with the reasons why containers have ended.
    Endings,
    /// Says, for as long as it is open, that its opener needs the connection.
    Keep,
    /// The last summaries of all members.
    Summaries,
    /// A comparison of two sites' system clocks.
    Clock,
    /// One notice that two instances run with a key, and the answer of one of them.
    Twin,
    /// The files of a volume that moves without a container.
    Volume,
    /// A site's capacities and announcements, each as its difference from the earlier ones.
    News,
    /// A short transfer that measures the link's rate.
    Probe,
    /// The synced writes of one container, for its standby.
    Writes,
    /// As [`Self::Command`], with the bytes of a session outside JSON.
    RawCommand,
}

/// The version of every protocol that all releases speak.
const VERSION: u16 = 1;

/// The version of [`Protocol::Packet`] that carries offloaded packets whole, in two lanes.
pub(crate) const WHOLE_PACKETS: u16 = 2;

/// A protocol in one of its versions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Versioned(pub Protocol, pub u16);

impl From<Protocol> for Versioned {
    fn from(protocol: Protocol) -> Self {
        Self(protocol, VERSION)
    }
}

impl Versioned {
    pub fn name(self, mesh: &MeshId) -> StreamProtocol {
        let (word, version) = (self.0.word(), self.1);
        StreamProtocol::try_from_owned(format!("/godwit/{mesh}/{word}/{version}")).expect("it begins with a slash")
    }
}

/// The pre-copy protocol, which runs inside a [`Protocol::Pages`] stream and has versions of its own.
const PRECOPY: &str = "precopy";

/// The version of [`PRECOPY`] with warm pages and the changed parts of pages. A site of 0.4.0 uses those if the other announces it.
const PATCHING_PRECOPY: u16 = 3;

impl Protocol {
    /// The versions that this release speaks.
    #[must_use]
    pub fn versions() -> Streams {
        let all = [
            Self::Ledger,
            Self::Word,
            Self::Report,
            Self::Pull,
            Self::Pages,
            Self::Packet,
            Self::Command,
            Self::States,
            Self::Proposal,
            Self::Standby,
        ];
        let all = all.map(|protocol| StreamVersions {
            name: Text::clipped(protocol.word()),
            oldest: VERSION,
            newest: if protocol == Self::Packet { WHOLE_PACKETS } else { VERSION },
            handoff: matches!(protocol, Self::Word | Self::Pull | Self::Pages | Self::Packet),
        });
        let precopy =
            StreamVersions { name: Text::clipped(PRECOPY), oldest: 1, newest: PATCHING_PRECOPY, handoff: false };
        Streams(List::first(all.into_iter().chain([precopy])))
    }

    /// Its name on the wire. It carries the mesh, so that sites of two meshes find nothing to talk about.
    ///
    /// # Panics
    /// Never: the name begins with a slash.
    #[must_use]
    pub fn name(self, mesh: &MeshId) -> StreamProtocol {
        Versioned::from(self).name(mesh)
    }

    const fn word(self) -> &'static str {
        match self {
            Self::Ledger => "ledger",
            Self::Word => "word",
            Self::Report => "report",
            Self::Pull => "pull",
            Self::Pages => "pages",
            Self::Packet => "packet",
            Self::Command => "command",
            Self::States => "states",
            Self::Proposal => "proposal",
            Self::Join => "join",
            Self::Standby => "standby",
            Self::Endings => "endings",
            Self::Keep => "keep",
            Self::Summaries => "summaries",
            Self::Clock => "clock",
            Self::Twin => "twin",
            Self::Volume => "volume",
            Self::News => "news",
            Self::Probe => "probe",
            Self::Writes => "writes",
            Self::RawCommand => "raw-command",
        }
    }

    /// Why an incoming stream keeps its connection. Those that stay open for good do not: their messages count as use.
    const fn purpose(self) -> Option<Purpose> {
        match self {
            Self::Ledger | Self::Word | Self::News | Self::Packet | Self::Report | Self::Join | Self::Clock => None,
            Self::Keep => Some(Purpose::Keep),
            _ => Some(Purpose::Work),
        }
    }

    /// Streams that one peer may have open here. One is in use; a second overlaps with it after a reconnection. Pulls
    /// take one a part, for four handoffs of three parts at once, a checkpoint that is waited for among them, and their
    /// reconnections.
    const fn streams_max(self) -> usize {
        match self {
            Self::Ledger | Self::Word | Self::News | Self::Report => 4,
            // One for each lane.
            Self::Packet => 8,
            Self::Pull | Self::Volume => 24,
            // Followed logs and exec sessions hold theirs.
            Self::Command | Self::RawCommand => 64,
            Self::States | Self::Endings | Self::Proposal | Self::Keep | Self::Clock | Self::Twin => 4,
            Self::Join | Self::Summaries | Self::Probe => 2,
            // Each protected container holds one.
            Self::Standby | Self::Writes => 192,
            // A container takes two for memory, one for its log and one for each tree of files. A group has up to 64 members.
            Self::Pages => 384,
        }
    }
}

/// Why no stream could be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The site is not connected; it is dialled in the background.
    #[error("{0} is not connected")]
    NotConnected(SiteId),
    /// The peer does not speak the protocol in this mesh.
    #[error("{site} does not offer the {} protocol", protocol.word())]
    Unsupported {
        /// The peer.
        site: SiteId,
        /// What was asked for.
        protocol: Protocol,
    },
    /// The peer closed the stream instead of greeting: too many streams, or not allowed.
    #[error("{site} does not accept a {} stream", protocol.word())]
    Refused {
        /// The peer.
        site: SiteId,
        /// What was asked for.
        protocol: Protocol,
    },
    /// The connection failed.
    #[error("open a {} stream to {site}", protocol.word())]
    Io {
        /// The peer.
        site: SiteId,
        /// What was asked for.
        protocol: Protocol,
        /// Why.
        #[source]
        source: io::Error,
    },
}

/// Opens a stream and waits for the greeting.
///
/// # Errors
/// [`OpenError`], at the latest after 5 s.
pub(crate) async fn open(
    control: &mut Control,
    mesh: &MeshId,
    site: SiteId,
    peer: PeerId,
    versioned: impl Into<Versioned>,
) -> Result<PeerStream, OpenError> {
    let versioned @ Versioned(protocol, _) = versioned.into();
    let failed = |source| OpenError::Io { site, protocol, source };
    let greeted = timeout(scaled(OPEN_DEADLINE), async {
        let stream = control.open_stream(peer, versioned.name(mesh)).await.map_err(|error| match error {
            OpenStreamError::UnsupportedProtocol(_) => OpenError::Unsupported { site, protocol },
            OpenStreamError::Io(source) => failed(source),
            other => failed(io::Error::other(other)),
        })?;
        let mut stream = stream.compat();
        match stream.read_u8().await {
            Ok(READY) => Ok(stream),
            Ok(other) => Err(failed(io::Error::other(format!("expected greeting {READY}, got {other}")))),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(OpenError::Refused { site, protocol }),
            Err(error) => Err(failed(error)),
        }
    });
    greeted.await.unwrap_or_else(|_| Err(failed(io::ErrorKind::TimedOut.into())))
}

/// The framing of all protocols: a big-endian u32 length, then that many bytes, at most `limit`.
#[must_use]
pub fn framing(limit: usize) -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().length_field_type::<u32>().max_frame_length(limit).new_codec()
}

/// The next frame; an error is that of who sent it. A connection that ends within a frame is nobody's: the frames end there.
pub async fn next_frame(
    frames: &mut (impl futures::Stream<Item = io::Result<BytesMut>> + Unpin),
) -> Option<io::Result<BytesMut>> {
    let is_told =
        |frame: &io::Result<_>| frame.as_ref().err().is_none_or(|error| error.kind() == io::ErrorKind::InvalidData);
    frames.next().await.filter(is_told)
}

/// What accepting needs to know.
#[derive(Clone)]
pub struct Acceptor {
    pub(super) peers: PeerTable,
    pub(super) metrics: Metrics,
    pub(super) tasks: TaskTracker,
    pub(super) cancel: CancellationToken,
}

/// Counts a peer's open streams of one protocol.
#[derive(Clone, Default)]
struct Counted(Arc<Mutex<HashMap<PeerId, usize>>>);

struct Held(Counted, PeerId);

impl Counted {
    fn hold(&self, peer: PeerId, most: usize) -> Option<Held> {
        let mut counts = self.0.lock();
        let count = counts.entry(peer).or_insert(0);
        if *count >= most {
            return None;
        }
        *count += 1;
        Some(Held(self.clone(), peer))
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let mut counts = self.0.0.lock();
        if let Some(count) = counts.get_mut(&self.1) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.1);
            }
        }
    }
}

impl Acceptor {
    /// Serves every incoming stream of a protocol in a task of its own, until shutdown. `allow` says for whom.
    pub(super) fn serve<A, S, F>(
        &self,
        protocol: Protocol,
        mut incoming: IncomingStreams,
        allow: impl Fn(&PeerTable, &PeerId) -> Option<A> + Send + 'static,
        serve: S,
    ) where
        A: Send + 'static,
        S: Fn(A, PeerStream) -> F + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let this = self.clone();
        let counted = Counted::default();
        self.tasks.spawn(async move {
            while let Some(Some((peer, stream))) = this.cancel.run_until_cancelled(incoming.next()).await {
                let Some(author) = allow(&this.peers, &peer) else {
                    this.metrics.refuse(Refusal::Stranger);
                    continue;
                };
                let Some(held) = counted.hold(peer, protocol.streams_max()) else {
                    this.metrics.refuse(Refusal::TooManyStreams);
                    continue;
                };
                let used = protocol.purpose().map(|purpose| this.peers.usage().count(peer, purpose));
                if matches!(used, Some(None)) {
                    // The opener gets no greeting, and opens it again on the next connection.
                    continue;
                }
                let (served, cancel) = (serve(author, stream.compat()), this.cancel.clone());
                this.tasks.spawn(async move {
                    let _held = (held, used);
                    cancel.run_until_cancelled(served).await;
                });
            }
        });
    }
}

/// Greets the opener.
///
/// # Errors
/// The connection's.
pub async fn greet(stream: &mut PeerStream) -> io::Result<()> {
    stream.write_u8(READY).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use libp2p::bytes::Bytes;
    use proptest::prelude::*;
    use tokio_util::codec::{Decoder, Encoder, FramedRead};

    proptest! {
        #[test]
        fn frames_survive_any_fragmentation(
            frames in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..200), 0..8),
            cuts in proptest::collection::vec(1_usize..64, 1..64),
        ) {
            let mut wire = BytesMut::new();
            for frame in &frames {
                framing(200).encode(Bytes::from(frame.clone()), &mut wire).unwrap();
            }
            let (mut codec, mut arrived, mut got) = (framing(200), BytesMut::new(), Vec::new());
            let mut cuts = cuts.iter().cycle();
            while !wire.is_empty() {
                let cut = (*cuts.next().unwrap()).min(wire.len());
                arrived.extend_from_slice(&wire.split_to(cut));
                while let Some(frame) = codec.decode(&mut arrived).unwrap() {
                    got.push(frame.to_vec());
                }
            }
            prop_assert_eq!(got, frames);
        }

        #[test]
        fn a_length_above_the_limit_is_refused_before_its_bytes_arrive(length in 201_u32..) {
            let mut wire = BytesMut::from(&length.to_be_bytes()[..]);
            prop_assert!(framing(200).decode(&mut wire).is_err());
        }

        #[test]
        fn no_bytes_make_the_framing_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let (mut codec, mut wire) = (framing(32), BytesMut::from(&bytes[..]));
            while let Ok(Some(frame)) = codec.decode(&mut wire) {
                prop_assert!(frame.len() <= 32);
            }
        }
    }

    #[tokio::test]
    async fn a_connection_that_ends_within_a_frame_is_not_its_peers_fault() {
        let frame = [0, 0, 0, 3, b'a', b'b', b'c'];
        for (sent, ends) in [(&frame[..], None), (&frame[..5], None), (&[0, 0, 1, 0], Some(io::ErrorKind::InvalidData))]
        {
            let mut frames = FramedRead::new(sent, framing(200));
            if sent.len() == frame.len() {
                assert_eq!(next_frame(&mut frames).await.unwrap().unwrap(), b"abc"[..]);
            }
            assert_eq!(next_frame(&mut frames).await.map(|frame| frame.unwrap_err().kind()), ends);
        }
    }

    #[test]
    fn a_peer_holds_a_bounded_number_of_streams() {
        let (counted, peer) = (Counted::default(), PeerId::random());
        let held: Vec<_> = (0..4).map(|_| counted.hold(peer, 4).expect("below the bound")).collect();
        assert!(counted.hold(peer, 4).is_none());
        assert!(counted.hold(PeerId::random(), 4).is_some());
        drop(held);
        assert!(counted.hold(peer, 4).is_some());
    }
}
