//! Runs a keeper's slow work in one task for each key, so that no key delays another.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{Notify, oneshot};
use tokio_util::task::AbortOnDropHandle;

/// A keeper's tasks with results of type `T`. Dropping the set aborts them.
///
/// A key is busy until the keeper has taken its result, so a new task never overtakes the back-off of a failed one.
pub struct Tasks<K, T> {
    busy: BTreeMap<K, (AbortOnDropHandle<()>, oneshot::Receiver<T>)>,
    keeper: Arc<Notify>,
}

impl<K, T> Tasks<K, T> {
    pub(super) const fn new(keeper: Arc<Notify>) -> Self {
        Self { busy: BTreeMap::new(), keeper }
    }
}

impl<K: Ord + Clone, T: Send + 'static> Tasks<K, T> {
    /// Starts a key's task, unless the key is busy.
    pub fn start(&mut self, key: K, work: impl Future<Output = T> + Send + 'static) {
        self.busy.entry(key).or_insert_with(|| {
            let ((finish, result), keeper, work) = (oneshot::channel(), Arc::clone(&self.keeper), Box::pin(work));
            let task = tokio::spawn(async move {
                drop(finish.send(work.await));
                keeper.notify_one();
            });
            (AbortOnDropHandle::new(task), result)
        });
    }

    pub fn is_busy(&self, key: &K) -> bool {
        self.busy.contains_key(key)
    }

    /// Takes the results of the tasks that have ended, and frees their keys.
    pub fn take_finished(&mut self) -> Vec<(K, T)> {
        let mut finished = Vec::new();
        self.busy.retain(|key, (_, result)| {
            let taken = result.try_recv().map(|result| finished.push((key.clone(), result)));
            taken == Err(oneshot::error::TryRecvError::Empty)
        });
        finished
    }

    /// Aborts the tasks of the keys for which `keeps` is false.
    pub fn retain(&mut self, keeps: impl Fn(&K) -> bool) {
        self.busy.retain(|key, _| keeps(key));
    }
}
