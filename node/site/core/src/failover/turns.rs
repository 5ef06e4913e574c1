//! Per-container async locks whose holder can be cancelled by a later caller.

use std::collections::BTreeMap;
use std::sync::Arc;

use godwit_protocol::ContainerId;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OwnedMutexGuard;
use tokio_util::sync::CancellationToken;

type Slot<T> = (CancellationToken, Arc<tokio::sync::Mutex<Option<T>>>);

/// One lockable slot for each container, holding an optional `T`.
pub(super) struct Turns<T>(Mutex<BTreeMap<ContainerId, Slot<T>>>);

impl<T> Default for Turns<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Turns<T> {
    fn slots(&self) -> MutexGuard<'_, BTreeMap<ContainerId, Slot<T>>> {
        let mut slots = self.0.lock();
        slots.retain(|_, (_, value)| Arc::strong_count(value) > 1 || value.try_lock().is_ok_and(|it| it.is_some()));
        slots
    }

    /// Locks a container's slot. The returned token is cancelled when another task calls `seize`.
    pub async fn take(&self, container: ContainerId) -> (OwnedMutexGuard<Option<T>>, CancellationToken) {
        let (interrupted, value) = self.slots().entry(container).or_default().clone();
        (value.lock_owned().await, interrupted)
    }

    /// Cancels the tokens of the slot's holder and waiters, and then locks the slot.
    pub async fn seize(&self, container: ContainerId) -> (OwnedMutexGuard<Option<T>>, CancellationToken) {
        self.slots().entry(container).and_modify(|(interrupted, _)| std::mem::take(interrupted).cancel());
        self.take(container).await
    }
}
