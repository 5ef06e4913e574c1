//! The loop that runs a site's background work.
//!
//! A keeper is a function that compares what is wanted with what exists, acts, and says when it wants to run again. This
//! crate owns the waiting, the back-off, the metrics and the report in `godwit health`, as the runner of kube-rs does.
//!
//! Invariant: the runs of a keeper never overlap, and an event during a run causes one more run.
//! Invariant: a keeper that has returned [`Next::Idle`] has no timer until its next event.
//! Invariant: no keeper acts on the past states through which a rebuilt ledger passes.

mod backoff;
mod events;
mod metrics;
mod status;
mod tasks;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use backoff::{Backoffs, Retry};
pub use events::{changes, notifications};
use futures::future::{BoxFuture, ready};
use futures::stream::{BoxStream, select_all};
use futures::{FutureExt, Stream, StreamExt};
pub use metrics::KeeperMetrics;
use status::{Reports, Status};
pub use tasks::Tasks;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

/// The time at which a keeper wants to run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// At its next event.
    Idle,
    /// After this pause, or at an earlier event.
    After(Duration),
}

impl Next {
    /// Polls at `interval` while a feature is in use, and is idle otherwise.
    pub const fn poll_if(is_used: bool, interval: Duration) -> Self {
        if is_used { Self::After(interval) } else { Self::Idle }
    }
}

/// A failure in words for an operator.
#[derive(Clone, Debug)]
pub struct Failure {
    pub error: String,
    pub remedy: Option<String>,
}

/// One run of a keeper, on the state that it keeps between runs. After an error the keeper runs again when its back-off ends, or
/// at an earlier event.
type Run<S, E> = for<'a> fn(&'a mut S) -> BoxFuture<'a, Result<Next, E>>;

/// A site's keepers, whose runs fail with an `E`. Clones share their reports.
#[derive(Clone)]
pub struct Keepers<E> {
    explain: fn(E) -> Failure,
    metrics: KeeperMetrics,
    reports: Reports,
    stopping: CancellationToken,
    is_rebuilding: watch::Sender<bool>,
    panic_file: PathBuf,
}

impl<E: Clone + Send + 'static> Keepers<E> {
    pub fn new(
        metrics: KeeperMetrics,
        stopping: CancellationToken,
        data_dir: &Path,
        is_rebuilding: bool,
        explain: fn(E) -> Failure,
    ) -> Self {
        let (is_rebuilding, panic_file) = (watch::Sender::new(is_rebuilding), data_dir.join("panic-in"));
        Self { explain, metrics, reports: Reports::default(), stopping, is_rebuilding, panic_file }
    }

    /// Whether the site has lost its ledger, and has yet to fetch blocks that it may have had. The ledger's state is then one of
    /// the past, with rights and settings that have ended since.
    pub fn is_rebuilding(&self) -> bool {
        *self.is_rebuilding.borrow()
    }

    /// Starts the keepers that have waited for the ledger.
    pub fn end_rebuild(&self) {
        self.is_rebuilding.send_replace(false);
    }

    /// Defines a keeper. `name` labels its metrics, and `purpose` completes "the keeper keeps failing to".
    pub fn define(&self, name: &'static str, purpose: impl Into<String>) -> Keeper<E> {
        Keeper {
            status: Status::new(name, purpose.into(), self.metrics.of(name), self.reports.clone()),
            site: self.clone(),
            events: Vec::new(),
            woken: Arc::default(),
            waits_for_rebuild: true,
            precondition: None,
            delay: None,
            pace: Duration::ZERO,
            retry: Retry::up_to(Duration::from_secs(60)),
        }
    }

    /// A note for `godwit health` on each keeper that keeps failing.
    pub fn failing(&self) -> Vec<Failure> {
        self.reports.all()
    }

    /// Panics in a test's build, if the file `panic-in` in the data directory names this keeper or step.
    pub fn panic_if_asked(&self, name: &str) {
        if cfg!(debug_assertions) && std::fs::read_to_string(&self.panic_file).is_ok_and(|named| named == name) {
            drop(std::fs::remove_file(&self.panic_file));
            panic!("a test has asked the keeper `{name}` to panic");
        }
    }
}

/// A keeper that has not been started yet.
#[must_use]
pub struct Keeper<E> {
    site: Keepers<E>,
    status: Status,
    events: Vec<BoxStream<'static, ()>>,
    woken: Arc<Notify>,
    waits_for_rebuild: bool,
    /// Completes when the first run may begin, with whether it may.
    precondition: Option<BoxFuture<'static, bool>>,
    delay: Option<Duration>,
    pace: Duration,
    retry: Retry,
}

impl<E: Clone + Send + 'static> Keeper<E> {
    /// Adds a source of events. All events between two runs count as one.
    pub fn woken_by(mut self, events: impl Stream<Item = ()> + Send + 'static) -> Self {
        self.events.push(events.boxed());
        self
    }

    /// Sets the least time from the end of a run to a run that an event causes.
    pub fn paced(self, pace: Duration) -> Self {
        Self { pace, ..self }
    }

    /// Delays the first run, which otherwise begins at once.
    pub fn delayed(self, delay: Duration) -> Self {
        Self { delay: Some(delay), ..self }
    }

    /// Runs the keeper while the ledger is rebuilt too. It must do no harm with a state of the past.
    pub fn also_during_rebuild(self) -> Self {
        Self { waits_for_rebuild: false, ..self }
    }

    /// Holds the first run back while this holds for a value.
    pub fn not_while<T: Send + Sync + 'static>(self, value: &watch::Receiver<T>, holds: fn(&T) -> bool) -> Self {
        let mut value = value.clone();
        Self {
            precondition: Some(Box::pin(async move { value.wait_for(|value| !holds(value)).await.is_ok() })),
            ..self
        }
    }

    /// Replaces the default back-off, which grows from a second to a minute.
    pub fn retrying(self, retry: Retry) -> Self {
        Self { retry, ..self }
    }

    /// An empty set of tasks. The end of each task is an event for this keeper.
    pub fn tasks<K, T>(&self) -> Tasks<K, T> {
        Tasks::new(Arc::clone(&self.woken))
    }

    /// Runs the keeper in a task of its own until the site stops.
    pub fn spawn<S: Send + 'static>(self, state: S, run: Run<S, E>) {
        tokio::spawn(self.attached(state, run));
    }

    /// Runs the keeper until the site stops, or the returned future is dropped.
    pub fn attached<S: Send + 'static>(mut self, state: S, run: Run<S, E>) -> BoxFuture<'static, ()> {
        let (woken, stopping) = (Arc::clone(&self.woken), self.site.stopping.clone());
        // The sources are polled during a run too, because one may be queued for a lock that the run needs.
        let listening = select_all(std::mem::take(&mut self.events)).for_each(move |()| {
            woken.notify_one();
            ready(())
        });
        let both = futures::future::join(listening, self.repeat(state, run));
        Box::pin(stopping.run_until_cancelled_owned(both).map(drop))
    }

    async fn repeat<S>(self, mut state: S, run: Run<S, E>) {
        let Self { site, mut status, woken, waits_for_rebuild, precondition, delay, pace, retry, .. } = self;
        if waits_for_rebuild {
            drop(site.is_rebuilding.subscribe().wait_for(|is_rebuilding| !is_rebuilding).await);
        }
        if let Some(precondition) = precondition
            && !precondition.await
        {
            return;
        }
        if let Some(delay) = delay {
            status.series.timers.inc();
            sleep(delay).await;
        }
        loop {
            let outcome = run(&mut state).await.map_err(site.explain);
            let ended = Instant::now();
            let (next, name) = (status.account(outcome, retry, ended.into_std()), status.name);
            let event = async {
                woken.notified().await;
                // Even an elapsed timer waits for tokio's next millisecond.
                if ended.elapsed() < pace {
                    sleep_until(ended + pace).await;
                }
                site.panic_if_asked(name);
            };
            match next {
                Next::Idle => event.await,
                Next::After(pause) => drop(timeout(pause, event).await),
            }
        }
    }
}
