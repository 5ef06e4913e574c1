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

use godwit_compress::{Compressor, decompress};

use super::error::WireError;

/// The size of a frame's head in bytes.
pub(crate) const HEAD: usize = 41;

/// Compresses the frames of one connection, and writes their heads.
pub(crate) struct Packer {
    pub compressor: Compressor,
    /// The compressor's output buffer, which is swapped with the caller's frame.
    spare: Vec<u8>,
}

impl Packer {
    /// # Errors
    /// When the zstd context cannot be allocated.
    pub fn new() -> io::Result<Self> {
        Ok(Self { compressor: Compressor::new()?, spare: Vec::new() })
    }

    /// Completes `frame` in place; it holds [`HEAD`] reserved bytes and then the plain body. That is compressed if `compress` and
    /// it pays.
    ///
    /// # Errors
    /// When there is no memory to compress.
    pub fn pack(&mut self, frame: &mut Vec<u8>, proof: &blake3::Hash, compress: bool) -> io::Result<()> {
        let plain = frame.len() - HEAD;
        self.spare.resize(HEAD, 0);
        let packed =
            compress && self.compressor.is_due() && self.compressor.compress(&frame[HEAD..], &mut self.spare)?;
        if packed {
            std::mem::swap(frame, &mut self.spare);
        }
        let sent = frame.len() - HEAD;
        frame[0] = u8::from(packed);
        frame[1..5].copy_from_slice(&narrow(sent as u64).to_le_bytes());
        frame[5..9].copy_from_slice(&narrow(plain as u64).to_le_bytes());
        frame[9..HEAD].copy_from_slice(proof.as_bytes());
        Ok(())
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
            1 => decompress(&body, plain).map_err(|_| WireError::Damaged)?,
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
