//! Lets a site's first copies and first backups take turns. Each reads, compresses and sends a whole container, and several at once
//! would delay the site's votes and leases.

use std::sync::Arc;
use std::time::Duration;

use godwit_os::deadline::scaled;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

/// The next turn begins after this time at the latest, so that one thin link or silent store does not keep all others unprotected.
const TURN_MAX: Duration = Duration::from_secs(60);

/// The queue of a site's first copies and first backups.
pub struct FirstCopies(Arc<Semaphore>);

impl Default for FirstCopies {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(1)))
    }
}

impl FirstCopies {
    /// Waits for a turn, which ends when the result is dropped.
    pub async fn turn(&self) -> AbortOnDropHandle<()> {
        self.turn_of(scaled(TURN_MAX)).await
    }

    async fn turn_of(&self, longest: Duration) -> AbortOnDropHandle<()> {
        let permit = Arc::clone(&self.0).acquire_owned().await;
        AbortOnDropHandle::new(tokio::spawn(async move {
            tokio::time::sleep(longest).await;
            drop(permit);
        }))
    }

    /// Ends all waiting, because the last checkpoints before the daemon's exit have only seconds.
    pub(super) fn admit_all(&self) {
        self.0.close();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_turn_waits_until_the_last_has_ended_or_is_overdue() {
        let queue = FirstCopies::default();
        drop(queue.turn_of(Duration::MAX).await);
        let _overdue = queue.turn_of(Duration::ZERO).await;
        let _running = queue.turn().await;
        assert!(queue.turn().now_or_never().is_none());
        queue.admit_all();
        assert!(queue.turn().now_or_never().is_some());
    }
}
