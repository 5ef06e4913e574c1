//! One factor for all deadlines of a process: the setting `deadline_scale`.
//!
//! A deadline is a time after which a step counts as failed. Each is a constant that suits ordinary hardware, and passes
//! through [`scaled`] where it is used. Polling intervals, and waits that add to a container's downtime, are not scaled.
//!
//! Invariant: all processes of a site use the same factor, so deadlines that nest keep their order. The site calls
//! [`set_scale`], and passes the factor to its helpers in [`VARIABLE`].

pub mod program;

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The environment variable that gives a process its factor until [`set_scale`] is called.
pub const VARIABLE: &str = "GODWIT_DEADLINE_SCALE";

/// The largest factor. An emulated processor needs about 10.
pub const SCALE_MAX: u32 = 100;

static SCALE: LazyLock<AtomicU32> = LazyLock::new(|| {
    let inherited = std::env::var(VARIABLE).ok().and_then(|scale| scale.parse().ok());
    AtomicU32::new(inherited.unwrap_or(1))
});

/// Sets this process's factor.
pub fn set_scale(scale: u32) {
    SCALE.store(scale, Ordering::Relaxed);
}

/// This process's factor, from 1 to [`SCALE_MAX`].
#[must_use]
pub fn scale() -> u32 {
    SCALE.load(Ordering::Relaxed).clamp(1, SCALE_MAX)
}

/// The deadline on this machine.
#[must_use]
pub fn scaled(deadline: Duration) -> Duration {
    deadline.saturating_mul(scale())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_grow_by_a_bounded_factor_and_never_shrink() {
        for (factor, seconds) in [(7, 70), (0, 10), (u32::MAX, 1_000)] {
            set_scale(factor);
            assert_eq!(scaled(Duration::from_secs(10)), Duration::from_secs(seconds));
        }
        assert_eq!(scaled(Duration::MAX), Duration::MAX);
    }
}
