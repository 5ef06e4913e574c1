//! Random numbers that are a function of the seed and of their purpose, so that no policy shifts another draw.

/// The purpose of a draw.
#[derive(Clone, Copy)]
pub(super) enum Draw {
    SitePlace,
    Track,
    Sampled,
    Tracked,
    Deadline,
    Activity,
    Base,
    Burst,
    BurstSize,
    Shadow,
    Failure,
}

/// A number in `[0, 1)`, by the finalizer of `SplitMix64`.
pub(super) fn uniform(seed: u64, draw: Draw, subject: usize, step: u64) -> f64 {
    let mix = |state: u64, input: u64| {
        let z = state.wrapping_add(input).wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    };
    let bits = mix(mix(mix(seed.rotate_left(32), draw as u64), subject as u64), step);
    (bits >> 11) as f64 / (1_u64 << 53) as f64
}

/// Rounds a quantity down. Negative values become 0.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // the cast saturates
pub(super) fn whole(value: f64) -> u32 {
    value as u32
}
