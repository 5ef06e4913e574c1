//! Staggers the freezes of containers that leave a site at the same time, and pauses other transfers during a freeze.
//!
//! Dumps and restores that run side by side share the processors, and each container is frozen for as long as all of them take.
//! A container that waits for its turn keeps running.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use godwit_protocol::OfferId;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::timeout;

/// The longest wait for a turn to freeze. After a longer one, the target's `Ready` would be stale.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The longest turn, so that a dump that hangs delays no other container.
const TURN_MAX: Duration = Duration::from_secs(1);

/// The queue in which a site's containers take turns to freeze. Clones share it.
#[derive(Clone, Default)]
pub struct FreezeTurns {
    turn: Arc<Mutex<()>>,
    /// The offers that have the turn or wait for it.
    freezing: watch::Sender<BTreeSet<OfferId>>,
}

/// One offer's turn to freeze its container. Dropping it ends the turn.
pub struct Turn(#[expect(dead_code, reason = "its drop is the signal")] oneshot::Sender<()>);

impl FreezeTurns {
    /// Waits for the earlier turns to end, but no longer than [`WAIT_MAX`].
    pub async fn take(&self, offer: OfferId) -> Turn {
        let ((begin, begun), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let Self { turn, freezing } = self.clone();
        freezing.send_modify(|offers| _ = offers.insert(offer));
        tokio::spawn(async move {
            let _exclusive = timeout(WAIT_MAX, turn.lock()).await;
            _ = begin.send(());
            _ = timeout(TURN_MAX, ended).await;
            freezing.send_modify(|offers| _ = offers.remove(&offer));
        });
        _ = begun.await;
        Turn(end)
    }

    /// Runs an offer's transfer, pausing it while other offers freeze. An offer that waits for its own turn is not paused: what
    /// its container writes meanwhile would be sent during its downtime.
    pub async fn between_freezes<T>(&self, offer: OfferId, transfer: impl Future<Output = T>) -> T {
        let must_pause = |freezing: &BTreeSet<OfferId>| !freezing.is_empty() && !freezing.contains(&offer);
        let (mut transfer, mut freezing) = (std::pin::pin!(transfer), self.freezing.subscribe());
        loop {
            _ = freezing.wait_for(|freezing| !must_pause(freezing)).await;
            tokio::select! {
                biased;
                _ = freezing.wait_for(must_pause) => {}
                done = &mut transfer => return done,
            }
        }
    }
}

impl Turn {
    /// Ends the turn after `time`, without blocking the caller.
    pub fn end_after(self, time: Duration) {
        tokio::spawn(async move {
            tokio::time::sleep(time).await;
            drop(self);
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::time::Instant;

    use super::*;

    const MOMENT: Duration = Duration::from_millis(100);

    fn offer(n: u8) -> OfferId {
        OfferId([n; 32])
    }

    #[tokio::test]
    async fn a_freeze_waits_for_the_one_before_but_not_for_ever() {
        let (turns, began) = (FreezeTurns::default(), Instant::now());
        turns.take(offer(1)).await.end_after(MOMENT);
        let _hangs = turns.take(offer(2)).await;
        assert!(began.elapsed() >= MOMENT);
        turns.take(offer(3)).await;
        assert!(began.elapsed() >= MOMENT + TURN_MAX);
    }

    #[tokio::test]
    async fn a_long_queue_of_hanging_freezes_delays_none_beyond_the_limit() {
        let turns = FreezeTurns::default();
        let all = futures::future::join_all((0..=u8::MAX).map(|n| turns.take(offer(n))));
        timeout(TURN_MAX * 60, all).await.expect("in turns they would take four minutes");
    }

    #[tokio::test]
    async fn only_the_transfers_of_other_offers_pause() {
        let turns = FreezeTurns::default();
        let runs = |n| turns.between_freezes(offer(n), async {}).now_or_never().is_some();
        let turn = turns.take(offer(1)).await;
        let mut waiting = Box::pin(turns.take(offer(2)));
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!([1, 2, 3].map(runs), [true, true, false]);
        drop((turn, waiting));
        timeout(TURN_MAX * 60, turns.between_freezes(offer(3), async {})).await.expect("the transfer goes on");
    }
}
