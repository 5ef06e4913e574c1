//! Decides whether to compress a frame, by comparing moving averages of the link time saved and the CPU time spent. If
//! the link is not the bottleneck, writes cost almost nothing and frames are sent uncompressed.
//!
//! Invariant: reads no clock.

use std::time::Duration;

/// While compression does not pay, one frame in this many is still compressed, because the memory's content varies.
const PROBE: u32 = 64;
/// The weight of the previous value in the moving averages, in eighths.
const KEEP: u64 = 7;

#[derive(Debug, Default)]
pub(super) struct CompressionPolicy {
    /// Picoseconds per byte to write to the link (`write`) and to compress (`pack`).
    write: Option<u64>,
    pack: Option<u64>,
    /// The bytes that compression saves per thousand.
    saved: Option<u64>,
    plain: u32,
}

impl CompressionPolicy {
    /// Whether to compress the next frame.
    pub fn pays(&mut self) -> bool {
        let pays = match (self.write, self.pack, self.saved) {
            (Some(write), Some(pack), Some(saved)) => write.saturating_mul(saved) / 1000 > pack,
            _ => true,
        };
        self.plain = if pays { 0 } else { (self.plain + 1) % PROBE };
        pays || self.plain == 0
    }

    /// Records the time that writing a frame took, including the wait for the link.
    pub fn wrote(&mut self, bytes: u64, took: Duration) {
        settle(&mut self.write, per_byte(bytes, took));
    }

    /// Records the time and the saving of an attempt to compress a frame.
    pub fn packed(&mut self, plain: u64, sent: u64, took: Duration) {
        settle(&mut self.pack, per_byte(plain, took));
        settle(&mut self.saved, plain.saturating_sub(sent).saturating_mul(1000) / plain.max(1));
    }
}

fn per_byte(bytes: u64, took: Duration) -> u64 {
    u64::try_from(took.as_nanos()).unwrap_or(u64::MAX).saturating_mul(1000) / bytes.max(1)
}

fn settle(value: &mut Option<u64>, now: u64) {
    *value = Some(value.map_or(now, |before| before.saturating_mul(KEEP).saturating_add(now) / (KEEP + 1)));
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME: u64 = 256 << 10;

    /// How many of 1,000 frames the policy compresses on a link of `link` MB/s, if they shrink to `per_mille` at 500 MB/s.
    fn compressed(per_mille: u64, link: u64) -> u32 {
        let (mut compression, mut compressed) = (CompressionPolicy::default(), 0);
        for _ in 0..1000 {
            let mut sent = FRAME;
            if compression.pays() {
                sent = FRAME * per_mille / 1000;
                compression.packed(FRAME, sent, Duration::from_nanos(FRAME * 2));
                compressed += 1;
            }
            compression.wrote(sent, Duration::from_nanos(sent * 1000 / link));
        }
        compressed
    }

    #[test]
    fn frames_are_compressed_where_the_link_is_slower_than_that() {
        assert!(compressed(500, 119) > 950, "1 Gbit/s");
        assert!(compressed(500, 4000) < 50, "a fast link");
        assert!(compressed(990, 119) < 150, "hardly anything is saved");
    }
}
