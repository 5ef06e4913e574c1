//! Sends a site's capacities and announcements straight to the connected members, each as its difference from the earlier ones.
//!
//! Gossip brings every site each message whole, and once for each of its neighbours. It is used only while it may reach a member
//! that the direct streams do not: see `audience.rs`. The receiver rebuilds the signed bytes, and verifies them as gossip.
//!
//! A frame is a zstd frame whose dictionary is the last plain bytes of its stream. Those are a [`Kind`]'s byte and the message.

mod audience;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use godwit_protocol::SiteId;
use libp2p::bytes::Bytes;
use tokio_util::codec::FramedRead;
use zstd::zstd_safe::{CCtx, DCtx, compress_bound, get_error_name};

pub(crate) use self::audience::Audience;
use crate::direct::Inbound;
use crate::gossip::{self, Verifier};
use crate::refusal::Refusal;
use crate::stream::{self, PeerStream};

/// The largest message with its kind: a capacity and an announcement together.
pub(crate) const MESSAGE_MAX: usize = 40 * 1024;
/// The largest frame. zstd adds little to a message that does not shrink.
pub(crate) const FRAME_MAX: usize = MESSAGE_MAX + 1024;
/// The plain bytes that both ends keep: a capacity and an announcement, several times.
const HISTORY: usize = 8 * 1024;
/// The zstd level, which is the lowest that finds matches of four bytes.
const LEVEL: i32 = 3;
/// The pause after each frame, which bounds the signatures that one member can have this site verify.
const PAUSE: Duration = Duration::from_millis(1);

/// What a frame holds.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Capacity = 0,
    Announcement = 1,
    /// The direct message with the news for a neighbour in a large mesh.
    Word = 2,
}

impl Kind {
    /// A message of this kind, as it is queued for [`History::pack`].
    pub fn with(self, message: &[u8]) -> Bytes {
        [&[self as u8], message].concat().into()
    }
}

/// The last plain bytes of a stream. They begin with a kind or a zero, and so never look like a trained dictionary to zstd.
#[derive(Default)]
pub(crate) struct History(Vec<u8>);

impl History {
    pub fn pack(&mut self, plain: &[u8]) -> io::Result<Bytes> {
        let mut packed = Vec::with_capacity(compress_bound(plain.len()));
        CCtx::create().compress_using_dict(&mut packed, plain, &self.0, LEVEL).map_err(zstd_error)?;
        self.add(plain);
        Ok(packed.into())
    }

    fn unpack(&mut self, packed: &[u8]) -> io::Result<Vec<u8>> {
        let mut plain = Vec::with_capacity(MESSAGE_MAX);
        DCtx::create().decompress_using_dict(&mut plain, packed, &self.0).map_err(zstd_error)?;
        self.add(&plain);
        Ok(plain)
    }

    fn add(&mut self, plain: &[u8]) {
        self.0.extend(plain);
        if let Some(excess) = self.0.len().checked_sub(HISTORY) {
            self.0.splice(..=excess, [0]);
        }
    }
}

fn zstd_error(code: usize) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, get_error_name(code))
}

/// Reads a member's news until its stream ends.
pub(crate) async fn receive(inbound: Inbound, verifier: Arc<Verifier>, site: SiteId, mut stream: PeerStream) {
    if stream::greet(&mut stream).await.is_err() {
        return;
    }
    let (mut frames, mut history) = (FramedRead::new(stream, stream::framing(FRAME_MAX)), History::default());
    while let Some(frame) = stream::next_frame(&mut frames).await {
        let Ok(plain) = frame.and_then(|frame| history.unpack(&frame)) else {
            return inbound.refuse(Refusal::BadFrame);
        };
        let goes_on = match plain.split_first() {
            Some((0, message)) => verifier.receive_direct(site, gossip::Kind::Capacity, message).await,
            Some((1, message)) => verifier.receive_direct(site, gossip::Kind::Announcement, message).await,
            Some((2, message)) => inbound.word(message).await,
            _ => return inbound.refuse(Refusal::Malformed),
        };
        if !goes_on {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_changes_little_costs_little_more_than_its_changes() {
        let (mut sender, mut receiver) = (History::default(), History::default());
        let mut messages = [Kind::Capacity, Kind::Announcement].map(|kind| (kind, rand::random::<[u8; 1000]>()));
        for round in 0..50 {
            for (kind, message) in &mut messages {
                message[936..].copy_from_slice(&rand::random::<[u8; 64]>());
                let packed = sender.pack(&kind.with(message)).unwrap();
                assert!(round == 0 || packed.len() < 100, "{} bytes in round {round}", packed.len());
                assert_eq!(receiver.unpack(&packed).unwrap(), kind.with(message));
            }
        }
        assert_eq!(receiver.0.len(), HISTORY);
    }

    #[test]
    fn a_frame_that_expands_beyond_the_limit_is_refused() {
        let packed = History::default().pack(&vec![0; 2 * MESSAGE_MAX]).unwrap();
        assert!(History::default().unpack(&packed).is_err());
    }
}
