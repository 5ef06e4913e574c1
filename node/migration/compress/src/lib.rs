//! Compresses the frames of one stream with zstd, at the level that its link leaves time for.
//!
//! Each frame is compressed by itself, so a reader needs no state and no knowledge of the level.
//!
//! Invariant: a frame is unpacked only to its stated size.

mod policy;

use std::io;
use std::time::{Duration, Instant};

use self::policy::Policy;

/// The most frames that skip compression after one that did not shrink. This backoff saves CPU on incompressible data.
const SKIPS_MAX: u32 = 64;

/// The compressor of one stream.
pub struct Compressor {
    zstd: zstd::bulk::Compressor<'static>,
    policy: Policy,
    /// The frames that remain to be skipped, and the length of the last such pause.
    skip: u32,
    skips: u32,
}

impl Compressor {
    /// Creates a compressor that uses the fastest level until [`Self::wrote`] has measured the link.
    ///
    /// # Errors
    /// When the zstd context cannot be allocated.
    pub fn new() -> io::Result<Self> {
        let policy = Policy::default();
        Ok(Self { zstd: zstd::bulk::Compressor::new(policy.level())?, policy, skip: 0, skips: 0 })
    }

    /// Whether to pass the next frame to [`Self::compress`]. Call it once for each frame.
    pub fn is_due(&mut self) -> bool {
        let is_skipped = self.skip > 0;
        self.skip -= u32::from(is_skipped);
        !is_skipped && self.policy.pays()
    }

    /// Appends the compressed frame to `into` if that saves at least an eighth. Returns whether it did.
    ///
    /// # Errors
    /// When there is no memory to compress.
    pub fn compress(&mut self, plain: &[u8], into: &mut Vec<u8>) -> io::Result<bool> {
        let (begun, start) = (Instant::now(), into.len());
        self.zstd.set_compression_level(self.policy.level())?;
        into.resize(start + zstd::zstd_safe::compress_bound(plain.len()), 0);
        let length = self.zstd.compress_to_buffer(plain, &mut into[start..])?;
        let has_shrunk = length <= plain.len() - plain.len() / 8;
        if has_shrunk {
            self.policy.packed(plain.len() as u64, length as u64, begun.elapsed());
        }
        self.skips = if has_shrunk { 0 } else { (self.skips * 2).clamp(1, SKIPS_MAX) };
        self.skip = self.skips;
        into.truncate(if has_shrunk { start + length } else { start });
        Ok(has_shrunk)
    }

    /// Records how long a frame of this size, as it was sent, waited for the link.
    pub fn wrote(&mut self, bytes: usize, waited: Duration) {
        self.policy.wrote(bytes as u64, waited);
    }
}

/// Decompresses a frame of at most `most` bytes.
///
/// # Errors
/// When the frame is damaged or larger.
pub fn decompress(packed: &[u8], most: usize) -> io::Result<Vec<u8>> {
    zstd::bulk::decompress(packed, most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_that_shrinks_is_appended_and_comes_back() {
        let (plain, mut frame) = (b"godwit ".repeat(1000), vec![7]);
        assert!(Compressor::new().unwrap().compress(&plain, &mut frame).unwrap());
        assert!(frame[0] == 7 && frame.len() < 100);
        assert_eq!(decompress(&frame[1..], plain.len()).unwrap(), plain);
        assert!(decompress(&frame[1..], plain.len() - 1).is_err());
    }

    #[test]
    fn frames_that_do_not_shrink_are_tried_ever_more_rarely() {
        let (mut compressor, plain, mut frame) = (Compressor::new().unwrap(), Vec::from_iter(0..=u8::MAX), Vec::new());
        let tried = (0..1000).filter(|_| compressor.is_due() && !compressor.compress(&plain, &mut frame).unwrap());
        assert!((10..30).contains(&tried.count()));
        assert!(frame.is_empty());
    }
}
