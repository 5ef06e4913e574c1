//! Decides whether and how strongly to compress, by comparing moving averages of the link's time and the processor's. If the
//! link is not the bottleneck, writes cost almost nothing and frames are sent uncompressed.
//!
//! Invariant: reads no clock.

use std::time::Duration;

/// The zstd levels in use. Each takes at most three times as long as the one before.
const LEVELS: [i32; 4] = [1, 3, 6, 9];
/// The level rises while compression takes less than one part in `RISE` of the link's time, and falls above one in `FALL`.
const RISE: u64 = 8;
const FALL: u64 = 2;
/// The bytes of a stream that say nothing of its link, because buffers take them at once.
const BUFFERED: u64 = 4 << 20;
/// The longest wait that counts for one frame. A longer one is an outage or a pause.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// While compression does not pay, one frame in this many is still compressed, because the content varies.
const PROBE: u32 = 64;

#[derive(Debug, Default)]
pub(crate) struct Policy {
    /// Nanoseconds for each byte that is written, and for each that is compressed at the present level.
    write: Ratio,
    pack: Ratio,
    /// Compressed bytes for each plain one.
    kept: Ratio,
    written: u64,
    /// An index of [`LEVELS`].
    level: usize,
    plain: u32,
}

/// The quotient of two sums in which each sample weighs an eighth less than the next.
#[derive(Debug, Default)]
struct Ratio(u64, u64);

impl Ratio {
    fn add(&mut self, above: u64, below: u64) {
        *self = Self((self.0 - self.0 / 8).saturating_add(above), (self.1 - self.1 / 8).saturating_add(below));
    }

    fn per_mille(&self) -> u64 {
        self.0.saturating_mul(1000) / self.1.max(1)
    }
}

impl Policy {
    pub const fn level(&self) -> i32 {
        LEVELS[self.level]
    }

    /// Whether to compress the next frame.
    pub fn pays(&mut self) -> bool {
        let saved = self.write.per_mille().saturating_mul(1000_u64.saturating_sub(self.kept.per_mille())) / 1000;
        let pays = self.written < BUFFERED || saved >= self.pack.per_mille();
        self.plain = if pays { 0 } else { (self.plain + 1) % PROBE };
        self.plain == 0
    }

    pub fn wrote(&mut self, bytes: u64, waited: Duration) {
        self.written = self.written.saturating_add(bytes);
        self.write.add(nanos(waited.min(WAIT_MAX)), bytes);
    }

    /// Records the time and the result of compressing a frame, and chooses the next level.
    pub fn packed(&mut self, plain: u64, packed: u64, took: Duration) {
        self.pack.add(nanos(took), plain);
        self.kept.add(packed, plain);
        let (link, pack) = (self.write.per_mille().saturating_mul(self.kept.per_mille()) / 1000, self.pack.per_mille());
        let level = if pack.saturating_mul(RISE) < link {
            (self.level + 1).min(LEVELS.len() - 1)
        } else if pack.saturating_mul(FALL) > link {
            self.level.saturating_sub(1)
        } else {
            self.level
        };
        if level != self.level {
            (self.level, self.pack) = (level, Ratio::default());
        }
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME: u64 = 256 << 10;

    /// Sends 1,000 frames that shrink to `per_mille` over a link of `link` MB/s. The lowest level packs 500 MB/s, and each
    /// further one half of that. Returns how many frames were compressed.
    fn send(policy: &mut Policy, per_mille: u64, link: u64) -> u32 {
        let mut compressed = 0;
        for _ in 0..1000 {
            let mut sent = FRAME;
            if policy.pays() {
                sent = FRAME * per_mille / 1000;
                policy.packed(FRAME, sent, Duration::from_nanos((FRAME * 2) << policy.level));
                compressed += 1;
            }
            policy.wrote(sent, Duration::from_nanos(sent * 1000 / link));
        }
        compressed
    }

    #[test]
    fn frames_are_compressed_where_the_link_is_slower_than_that() {
        let compressed = |per_mille, link| send(&mut Policy::default(), per_mille, link);
        assert!(compressed(500, 119) > 950, "1 Gbit/s");
        assert!(compressed(500, 4000) < 60, "a fast link");
        assert!(compressed(870, 119) < 60, "little is saved");
    }

    #[test]
    fn the_level_follows_the_link() {
        let mut policy = Policy::default();
        let levels = [2, 119, 12, 2].map(|link| {
            send(&mut policy, 400, link);
            policy.level()
        });
        assert_eq!(levels, [9, 1, 6, 9]);
    }
}
