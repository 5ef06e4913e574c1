//! The format of a transfer. After the greeting the opener sends a hello of 17 bytes: its kind and the transfer's id.
//!
//! | kind | meaning |
//! | --- | --- |
//! | 0 | a new transfer that ends with its connection; the id is zero |
//! | 1 | a new transfer that may be resumed |
//! | 2 | the next stream of that transfer |
//!
//! Then both sides send frames: a length (u32, big-endian), a kind (1 byte) and a body.
//!
//! | kind | body | meaning |
//! | --- | --- | --- |
//! | 0 | at most 256 KiB | data |
//! | 1 | a zstd frame | data |
//! | 2 | | the end of the data in this direction |
//! | 3 | u64, big-endian | acknowledges so many frames of the kinds 0 to 2, counted from the transfer's start |
//! | 4 | | the transfer is over, or unknown |
//!
//! Data has 128 added to its kind if it had to wait for the link. On a resumed stream each side first acknowledges, and then sends
//! again what the other side's acknowledgement leaves open.

use std::io;

use libp2p::bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The most plain bytes in a frame: a chunk of an image, or a batch of pages.
pub(super) const DATA_MAX: usize = 256 << 10;
/// The bytes of a frame before its body.
pub(super) const HEAD: usize = 5;

pub(super) const PLAIN: u8 = 0;
pub(super) const PACKED: u8 = 1;
pub(super) const END: u8 = 2;
const ACK: u8 = 3;
const CLOSE: u8 = 4;
pub(super) const HAS_WAITED: u8 = 128;

pub(super) type TransferId = u128;

pub(super) enum Hello {
    /// With an id if the transfer may be resumed.
    Begin(Option<TransferId>),
    Resume(TransferId),
}

impl Hello {
    pub async fn write(self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let (kind, id) = match self {
            Self::Begin(id) => (u8::from(id.is_some()), id.unwrap_or(0)),
            Self::Resume(id) => (2, id),
        };
        stream.write_all(&[&[kind][..], &id.to_be_bytes()].concat()).await?;
        stream.flush().await
    }

    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        match (stream.read_u8().await?, stream.read_u128().await?) {
            (0, _) => Ok(Self::Begin(None)),
            (1, id) => Ok(Self::Begin(Some(id))),
            (2, id) => Ok(Self::Resume(id)),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

/// A received frame.
pub(super) enum Frame {
    Data { body: Bytes, is_packed: bool, has_waited: bool },
    End,
    Ack(u64),
    Close,
}

impl Frame {
    /// Decodes a frame without its length.
    pub fn decode(mut body: Bytes) -> Option<Self> {
        let kind = body.try_get_u8().ok()?;
        match (kind & !HAS_WAITED, body.len()) {
            (form @ (PLAIN | PACKED), _) => {
                Some(Self::Data { body, is_packed: form == PACKED, has_waited: kind & HAS_WAITED != 0 })
            }
            (END, 0) => Some(Self::End),
            (ACK, 8) => Some(Self::Ack(body.get_u64())),
            (CLOSE, 0) => Some(Self::Close),
            _ => None,
        }
    }
}

/// Writes the head of a frame whose first [`HEAD`] bytes were left free.
pub(super) fn seal(frame: &mut [u8], kind: u8) {
    let length = u32::try_from(frame.len() - size_of::<u32>()).expect("a frame is small");
    frame[..4].copy_from_slice(&length.to_be_bytes());
    frame[4] = kind;
}

pub(super) fn ack(frames: u64) -> Bytes {
    let mut frame = [&[0; HEAD][..], &frames.to_be_bytes()].concat();
    seal(&mut frame, ACK);
    frame.into()
}

/// Says that the transfer is over.
pub(super) async fn close(stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    stream.write_all(&[0, 0, 0, 1, CLOSE]).await?;
    stream.shutdown().await
}
