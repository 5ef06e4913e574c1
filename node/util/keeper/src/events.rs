//! The usual sources of a keeper's events.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::{BoxStream, unfold};
use tokio::sync::{Notify, watch};

/// An event for each later change of a value, such as the ledger's state.
pub fn changes<T: Send + Sync + 'static>(value: &watch::Receiver<T>) -> BoxStream<'static, ()> {
    let mut value = value.clone();
    value.mark_unchanged();
    unfold(value, |mut value| async move { value.changed().await.ok().map(|()| ((), value)) }).boxed()
}

/// An event for each call of `notify_one`. The keeper must be the only waiter.
pub fn notifications(notify: &Arc<Notify>) -> BoxStream<'static, ()> {
    let next = |notify: Arc<Notify>| async move {
        notify.notified().await;
        Some(((), notify))
    };
    unfold(Arc::clone(notify), next).boxed()
}
