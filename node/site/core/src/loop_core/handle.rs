//! Lets a task run a closure on the event loop, with one feature's state.

use std::sync::Arc;

use godwit_api::acting;
use godwit_api::error::ApiProblem;
use godwit_options::clock::now;
use godwit_protocol::capacity::Capacity;
use godwit_protocol::{Message, RecordId};
use tokio::sync::oneshot;

use super::LoopCore;
use crate::problem::stopping;

type Call<S> = Box<dyn FnOnce(&mut S, &mut LoopCore) + Send>;

/// Runs closures on the loop, in order. A closure sees the [`LoopCore`] and the state `S`, and no other feature's.
pub struct LoopHandle<S = ()>(Arc<dyn Fn(Call<S>) + Send + Sync>);

impl<S> Clone for LoopHandle<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S> LoopHandle<S> {
    pub fn new(send: impl Fn(Call<S>) + Send + Sync + 'static) -> Self {
        Self(Arc::new(send))
    }

    /// Queues a closure. A site that is stopping drops it.
    pub fn tell(&self, call: impl FnOnce(&mut S, &mut LoopCore) + Send + 'static) {
        let actor = acting::current();
        (self.0)(Box::new(move |state, core| acting::call(actor, || call(state, core))));
    }

    /// Runs a closure, and returns its result. Fails only if the site is stopping.
    pub async fn ask<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut S, &mut LoopCore) -> T + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let (result, received) = oneshot::channel();
        self.tell(move |state, core| drop(result.send(call(state, core))));
        received.await.map_err(|_| stopping())
    }

    /// As [`Self::ask`], for a closure that needs only the core.
    pub async fn core<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut LoopCore) -> T + Send + 'static,
    ) -> Result<T, ApiProblem> {
        self.ask(|_, core| call(core)).await
    }

    /// This site's capacity. Just after a start it waits for the first measurement, which an absent engine also ends.
    pub async fn capacity(&self) -> Result<Capacity, ApiProblem> {
        let mut is_measured = self.core(|core| core.is_measured.subscribe()).await?;
        is_measured.wait_for(|is_measured| *is_measured).await.map_err(|_| stopping())?;
        self.core(|core| core.site.capacity(now())).await?.ok_or_else(stopping)
    }

    /// Appends a record, and waits until it is committed.
    pub async fn append(&self, message: Message) -> Result<RecordId, ApiProblem> {
        self.core(|core| core.submit(message)).await??.committed().await
    }
}

/// The result of work that runs to its end even if nobody waits for it.
pub struct Completion<T>(oneshot::Receiver<Result<T, ApiProblem>>);

impl<T: Send + 'static> Completion<T> {
    /// Returns the future that does the work, and its completion.
    pub fn of(work: impl Future<Output = Result<T, ApiProblem>>) -> (impl Future<Output = ()>, Self) {
        let (result, received) = oneshot::channel();
        (acting::inherit(async move { drop(result.send(work.await)) }), Self(received))
    }

    /// Runs the work in a task of its own.
    pub fn spawn(work: impl Future<Output = Result<T, ApiProblem>> + Send + 'static) -> Self {
        let (work, completion) = Self::of(work);
        tokio::spawn(work);
        completion
    }

    pub async fn wait(self) -> Result<T, ApiProblem> {
        self.0.await.map_err(|_| stopping())?
    }
}
