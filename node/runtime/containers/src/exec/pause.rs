//! Keeps exec sessions, such as health checks, apart from the dumps of their container.
//!
//! CRIU cannot dump a UNIX connection whose other end a session holds. So no session starts during a dump, and a dump waits for
//! those that have just started. A session may change what no counter of the kernel shows, so it also ends a container's idleness.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// A dump waits for a session until that has this age. Most health checks have ended by then.
const YOUNG: Duration = Duration::from_secs(2);

/// A dump does not wait longer for a session that runc fails to start.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The sessions of each container that has any, or a dump. Clones share them.
#[derive(Clone, Default)]
pub struct Pauses(Arc<Mutex<HashMap<ContainerId, Arc<Sessions>>>>);

/// One container's lock, and the counts of its sessions.
#[derive(Default)]
struct Sessions {
    lock: Arc<RwLock<()>>,
    begun: AtomicU64,
    ended: AtomicU64,
}

/// Counts a session as running until it is dropped.
struct Running(Arc<Sessions>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.ended.fetch_add(1, Ordering::SeqCst);
    }
}

/// Tells whether a container has had a session since some instant.
pub struct SessionWatch {
    sessions: Arc<Sessions>,
    /// The sessions that had ended at that instant.
    ended: u64,
}

impl SessionWatch {
    /// Whether no session was running then, and none has begun since.
    pub fn is_quiet(&self) -> bool {
        self.sessions.begun.load(Ordering::SeqCst) == self.ended
    }
}

/// The right to start a session.
pub struct Turn(OwnedRwLockReadGuard<()>, Running);

impl Pauses {
    /// Waits until the container is not being dumped.
    pub async fn turn(&self, container: ContainerId) -> Turn {
        let sessions = self.of(container);
        let guard = Arc::clone(&sessions.lock).read_owned().await;
        sessions.begun.fetch_add(1, Ordering::SeqCst);
        Turn(guard, Running(sessions))
    }

    /// Watches a container's sessions from now on.
    pub fn watch(&self, container: ContainerId) -> SessionWatch {
        let sessions = self.of(container);
        SessionWatch { ended: sessions.ended.load(Ordering::SeqCst), sessions }
    }

    /// Waits for the containers' young sessions. No other starts until the result is dropped.
    pub async fn pause(&self, containers: Vec<ContainerId>) -> Vec<OwnedRwLockWriteGuard<()>> {
        let locks: Vec<_> = containers
            .into_iter()
            .map(|id| timeout(scaled(WAIT_MAX), Arc::clone(&self.of(id).lock).write_owned()))
            .collect();
        futures::future::join_all(locks).await.into_iter().flatten().collect()
    }

    fn of(&self, container: ContainerId) -> Arc<Sessions> {
        let mut all = self.0.lock();
        all.retain(|_, sessions| Arc::strong_count(sessions) > 1 || Arc::strong_count(&sessions.lock) > 1);
        Arc::clone(all.entry(container).or_default())
    }
}

impl Turn {
    /// Ends the turn after [`YOUNG`], or when the result is dropped. The session counts as running until that is dropped.
    pub(super) fn expire(self) -> AbortOnDropHandle<()> {
        let Self(guard, running) = self;
        AbortOnDropHandle::new(tokio::spawn(async move {
            let _running = running;
            sleep(scaled(YOUNG)).await;
            drop(guard);
            std::future::pending::<()>().await;
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_watch_sees_the_sessions_that_run_at_its_start_or_later() {
        let (pauses, [own, other]) = (Pauses::default(), [1, 2].map(|byte| ContainerId([byte; 16])));
        let before = pauses.watch(own);
        drop(pauses.turn(other).await);
        assert!(before.is_quiet());
        let turn = pauses.turn(own).await;
        let during = pauses.watch(own);
        drop(turn);
        assert_eq!([before, during, pauses.watch(own)].map(|watch| watch.is_quiet()), [false, false, true]);
    }
}
