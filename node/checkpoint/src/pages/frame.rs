//! The frame format of the page service and of pre-copy: a hashed body, compressed if that pays.
//!
//! | bytes | |
//! | --- | --- |
//! | 1 | encoding of the body: 0 plain, 1 zstd |
//! | 4 | length of the body as sent (u32) |
//! | 4 | length of the plain body (u32) |
//! | 32 | the proof: a BLAKE3 by which the reader checks the plain body |
//! | | the body |

use std::io::{self, Read};

use super::error::WireError;

/// The size of a frame's head in bytes.
pub(crate) const HEAD: usize = 41;

/// The most bodies that skip compression after one that did not shrink. This backoff saves CPU on incompressible memory.
const SKIPS_MAX: u32 = 64;

/// Compresses the frames of one connection, and writes their heads.
pub(crate) struct Packer {
    compressor: zstd::bulk::Compressor<'static>,
    /// The compressor's output buffer, which is swapped with the caller's frame.
    spare: Vec<u8>,
    skip: u32,
    skips: u32,
}

impl Packer {
    /// # Errors
    /// When the zstd context cannot be allocated.
    pub fn new() -> io::Result<Self> {
        Ok(Self { compressor: zstd::bulk::Compressor::new(1)?, spare: Vec::new(), skip: 0, skips: 0 })
    }

    /// Completes `frame` in place; it holds [`HEAD`] reserved bytes and then the plain body. Returns whether
    /// compression was tried, which is skipped for a while after a body that did not shrink.
    ///
    /// # Errors
    /// When there is no memory to compress.
    pub fn pack(&mut self, frame: &mut Vec<u8>, proof: &blake3::Hash, compress: bool) -> io::Result<bool> {
        let plain = frame.len() - HEAD;
        let tried = compress && self.skip == 0;
        let packed = tried && self.compress(frame)?;
        self.skip = self.skip.saturating_sub(u32::from(compress && !tried));
        let sent = frame.len() - HEAD;
        frame[0] = u8::from(packed);
        frame[1..5].copy_from_slice(&narrow(sent as u64).to_le_bytes());
        frame[5..9].copy_from_slice(&narrow(plain as u64).to_le_bytes());
        frame[9..HEAD].copy_from_slice(proof.as_bytes());
        Ok(tried)
    }

    /// Compresses the body if that saves at least an eighth. Returns whether it did.
    fn compress(&mut self, frame: &mut Vec<u8>) -> io::Result<bool> {
        let body = &frame[HEAD..];
        self.spare.resize(HEAD + zstd::zstd_safe::compress_bound(body.len()), 0);
        let length = self.compressor.compress_to_buffer(body, &mut self.spare[HEAD..])?;
        if length > body.len() - body.len() / 8 {
            self.skips = (self.skips * 2).clamp(1, SKIPS_MAX);
            self.skip = self.skips;
            return Ok(false);
        }
        self.skips = 0;
        self.spare.truncate(HEAD + length);
        std::mem::swap(frame, &mut self.spare);
        Ok(true)
    }
}

/// A received frame, with its body decompressed but not yet verified.
pub(crate) struct Frame {
    pub head: [u8; HEAD],
    pub body: Vec<u8>,
    /// The frame's size on the wire.
    pub wire_bytes: u64,
}

impl Frame {
    /// Reads the next frame, reusing the buffer `room`. The body may have at most `most` bytes, both as sent and decompressed.
    pub fn read(stream: &mut impl Read, most: usize, room: Vec<u8>) -> Result<Self, WireError> {
        let head: [u8; HEAD] = array(stream)?;
        let length = |at: usize| {
            let length = u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]) as usize;
            if length > most { Err(WireError::Broken("oversized batch")) } else { Ok(length) }
        };
        let (sent, plain) = (length(1)?, length(5)?);
        let mut body = room;
        body.resize(sent, 0);
        stream.read_exact(&mut body)?;
        let body = match head[0] {
            0 if sent == plain => body,
            1 => zstd::bulk::decompress(&body, plain).map_err(|_| WireError::Damaged)?,
            _ => return Err(WireError::Broken("unknown body encoding")),
        };
        if body.len() != plain {
            return Err(WireError::Damaged);
        }
        Ok(Self { head, body, wire_bytes: (HEAD + sent) as u64 })
    }

    /// Whether the hash in the frame's head equals `proof`.
    pub fn proved_by(&self, proof: &blake3::Hash) -> bool {
        *proof == <[u8; 32]>::try_from(&self.head[9..]).unwrap_or_default()
    }
}

pub(crate) fn array<const N: usize>(stream: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Narrows a count to the wire's u32. Callers keep counts far smaller; the reader would refuse a saturated one.
pub(crate) fn narrow(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
