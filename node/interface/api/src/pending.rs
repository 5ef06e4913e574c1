//! The answer that a handle's method returns at once, and that the site fills in later.
//!
//! Invariant: nobody waits for an answer without a timeout.

use std::time::Duration;

use futures::future::BoxFuture;
use godwit_os::deadline::scaled;
use tokio::sync::oneshot;

use super::acting;
use super::error::{ApiProblem, Kind};

/// The site's loop answers from memory; this long means that it hangs.
pub(crate) const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// Stopping a container gives it its grace period, and a busy machine takes as long to start one.
pub(crate) const STOP_WAIT: Duration = Duration::from_secs(60);

/// A deployment may pull an image of gigabytes over a thin link.
pub(crate) const DEPLOY_WAIT: Duration = Duration::from_secs(3600);

/// The answer to a request that has begun. `.await` waits for `ANSWER_WAIT`, and [`Self::within`] for another time.
#[must_use]
pub struct Pending<T>(oneshot::Receiver<Result<T, ApiProblem>>);

impl<T> Pending<T> {
    /// An answer and its sender. Dropping the sender answers "unavailable".
    pub fn channel() -> (oneshot::Sender<Result<T, ApiProblem>>, Self) {
        let (sender, receiver) = oneshot::channel();
        (sender, Self(receiver))
    }

    pub fn ready(answer: Result<T, ApiProblem>) -> Self {
        let (sender, pending) = Self::channel();
        drop(sender.send(answer));
        pending
    }

    /// The refusal of a server that lacks a method or an operation.
    pub fn unsupported(name: &str) -> Self {
        Self::ready(Err(ApiProblem::new(Kind::Failed, format!("this server does not support `{name}`"))))
    }

    /// Waits for the site's answer or error. Fails with [`Kind::Timeout`] after `wait`.
    pub async fn within(self, wait: Duration) -> Result<T, ApiProblem> {
        let wait = scaled(wait);
        tokio::time::timeout(wait, self.answer()).await.unwrap_or_else(|_| {
            Err(ApiProblem::new(Kind::Timeout, format!("no answer from the site within {} s", wait.as_secs()))
                .remedy("the request may still complete: check before you repeat it"))
        })
    }

    async fn answer(self) -> Result<T, ApiProblem> {
        let dropped = |_| ApiProblem::new(Kind::Unavailable, "the site dropped the request; it is probably stopping");
        self.0.await.map_err(dropped)?
    }
}

impl<T: Send + 'static> Pending<T> {
    /// Runs `work` in a task that ends when nobody waits for the answer any more.
    pub fn spawn(work: impl Future<Output = Result<T, ApiProblem>> + Send + 'static) -> Self {
        let ((mut sender, pending), work) = (Self::channel(), acting::inherit(work));
        tokio::spawn(async move {
            tokio::select! {
                biased;
                answer = work => drop(sender.send(answer)),
                () = sender.closed() => {}
            }
        });
        pending
    }

    /// Runs `work` in a task that goes on when nobody waits for the answer any more.
    pub fn detach(work: impl Future<Output = Result<T, ApiProblem>> + Send + 'static) -> Self {
        let ((sender, pending), work) = (Self::channel(), acting::inherit(work));
        tokio::spawn(async move { drop(sender.send(work.await)) });
        pending
    }

    /// Converts the answer, unless it is an error.
    pub fn and_then<U: Send + 'static>(
        self,
        convert: impl FnOnce(T) -> Result<U, ApiProblem> + Send + 'static,
    ) -> Pending<U> {
        Pending::spawn(async move { convert(self.answer().await?) })
    }
}

impl<T: Send + 'static> IntoFuture for Pending<T> {
    type Output = Result<T, ApiProblem>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.within(ANSWER_WAIT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_timeout_ends_spawned_work_and_leaves_detached_work_running() {
        type Start = fn(BoxFuture<'static, Result<(), ApiProblem>>) -> Pending<()>;
        for (start, finishes) in [(Pending::spawn as Start, false), (Pending::detach as Start, true)] {
            let ((go, gate), (done, finished)) = (oneshot::channel(), oneshot::channel());
            let pending = start(Box::pin(async move {
                gate.await.unwrap();
                done.send(()).unwrap();
                Ok(())
            }));
            assert_eq!(pending.within(Duration::from_millis(1)).await.unwrap_err().kind, Kind::Timeout);
            let _held = if finishes { go.send(()).map(|()| None).unwrap() } else { Some(go) };
            assert_eq!(finished.await.is_ok(), finishes);
        }
    }
}
