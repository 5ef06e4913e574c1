//! The frames of SPDY/3 with which an API server runs a command at a kubelet.
//!
//! Kubernetes uses no flow control, and opens its streams in a fixed order. So neither windows nor headers are read.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt};

/// The first two bytes of a control frame: its mark and the version.
const CONTROL: u32 = 0x8003 << 16;
const SYN_STREAM: u32 = CONTROL | 1;
const SYN_REPLY: u32 = CONTROL | 2;
const RST_STREAM: u32 = CONTROL | 3;
const PING: u32 = CONTROL | 6;

const FIN: u8 = 1;

/// Kubernetes sends data in frames of 32 KiB.
const PAYLOAD_MAX: usize = 1 << 20;

/// The header of the zlib stream that a connection's header blocks form.
const ZLIB_HEADER: [u8; 2] = [0x78, 0x01];

/// A stored deflate block with a count of zero headers, and an empty one that flushes it.
const NO_HEADERS: [u8; 14] = [0, 4, 0, 0xfb, 0xff, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];

/// A frame from the client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SpdyFrame {
    Open(u32),
    Data { stream: u32, bytes: Vec<u8>, is_last: bool },
    Reset(u32),
    Ping(u32),
    Other,
}

pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<SpdyFrame> {
    let (head, flags_and_length) = (from.read_u32().await?, from.read_u32().await?);
    let length = (flags_and_length & 0xff_ffff) as usize;
    if length > PAYLOAD_MAX {
        return Err(io::Error::other(format!("a SPDY frame has more than {PAYLOAD_MAX} bytes")));
    }
    let mut bytes = vec![0; length];
    from.read_exact(&mut bytes).await?;
    Ok(match (head, bytes.first_chunk().copied().map(u32::from_be_bytes)) {
        (stream @ ..0x8000_0000, _) => {
            SpdyFrame::Data { stream, bytes, is_last: flags_and_length.to_be_bytes()[0] & FIN != 0 }
        }
        (SYN_STREAM, Some(stream)) => SpdyFrame::Open(stream),
        (RST_STREAM, Some(stream)) => SpdyFrame::Reset(stream),
        (PING, Some(id)) => SpdyFrame::Ping(id),
        _ => SpdyFrame::Other,
    })
}

/// Accepts a stream.
pub(super) fn reply(stream: u32, is_first: bool) -> Vec<u8> {
    let zlib_header: &[u8] = if is_first { &ZLIB_HEADER } else { &[] };
    frame(SYN_REPLY, 0, &[&stream.to_be_bytes()[..], zlib_header, &NO_HEADERS].concat())
}

pub(super) fn data(stream: u32, bytes: &[u8]) -> Vec<u8> {
    bytes.chunks(PAYLOAD_MAX).flat_map(|chunk| frame(stream, 0, chunk)).collect()
}

/// Closes this side of a stream.
pub(super) fn end(stream: u32) -> Vec<u8> {
    frame(stream, FIN, &[])
}

pub(super) fn ping(id: u32) -> Vec<u8> {
    frame(PING, 0, &id.to_be_bytes())
}

fn frame(head: u32, flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u64).to_be_bytes();
    [&head.to_be_bytes()[..], &[flags], &length[5..], payload].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_oversized_or_truncated_frame_is_an_error() {
        let whole = data(3, b"text");
        let expected = SpdyFrame::Data { stream: 3, bytes: b"text".to_vec(), is_last: false };
        assert_eq!(read(&mut &whole[..]).await.unwrap(), expected);
        assert!(read(&mut &whole[..10]).await.is_err());
        assert!(read(&mut &frame(3, 0, &vec![0; PAYLOAD_MAX + 1])[..]).await.is_err());
    }
}
