//! Keeps exec sessions, such as health checks, apart from the dumps of their container.
//!
//! CRIU cannot dump a UNIX connection whose other end a session holds. So no session starts during a dump, and a dump waits for
//! those that have just started.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use godwit_deadline::scaled;
use godwit_protocol::ContainerId;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// A dump waits for a session until that has this age. Most health checks have ended by then.
const YOUNG: Duration = Duration::from_secs(2);

/// A dump does not wait longer for a session that runc fails to start.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A lock for each container that has sessions or a dump. Clones share them.
#[derive(Clone, Default)]
pub struct Pauses(Arc<Mutex<HashMap<ContainerId, Arc<RwLock<()>>>>>);

/// The right to start a session.
pub struct Turn(OwnedRwLockReadGuard<()>);

impl Pauses {
    /// Waits until the container is not being dumped.
    pub async fn turn(&self, container: ContainerId) -> Turn {
        Turn(self.of(container).read_owned().await)
    }

    /// Waits for the containers' young sessions. No other starts until the result is dropped.
    pub async fn pause(&self, containers: Vec<ContainerId>) -> Vec<OwnedRwLockWriteGuard<()>> {
        let locks: Vec<_> =
            containers.into_iter().map(|id| timeout(scaled(WAIT_MAX), self.of(id).write_owned())).collect();
        futures::future::join_all(locks).await.into_iter().flatten().collect()
    }

    fn of(&self, container: ContainerId) -> Arc<RwLock<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(container).or_default())
    }
}

impl Turn {
    /// Ends the turn after [`YOUNG`], or when the result is dropped.
    pub(super) fn expire(self) -> AbortOnDropHandle<()> {
        AbortOnDropHandle::new(tokio::spawn(async move {
            sleep(scaled(YOUNG)).await;
            drop(self.0);
        }))
    }
}
