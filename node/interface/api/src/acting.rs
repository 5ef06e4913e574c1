//! The actor for whom the current task works, and whom the records that it appends name.
//!
//! The actor passes on with `Pending`, `Completion`, a call on the event loop, and a command to another site. A plain
//! `tokio::spawn` has none, so the site's own policies name nobody.

use godwit_protocol::actor::Actor;

tokio::task_local! {
    static ACTOR: Option<Actor>;
}

pub fn current() -> Option<Actor> {
    ACTOR.try_with(Clone::clone).ok().flatten()
}

/// Runs work for an actor, or for nobody.
pub fn scope<F: Future>(actor: Option<Actor>, work: F) -> impl Future<Output = F::Output> {
    ACTOR.scope(actor, Box::pin(work))
}

/// Keeps the current actor for work that another task runs.
pub fn inherit<F: Future>(work: F) -> impl Future<Output = F::Output> {
    scope(current(), work)
}

/// As [`scope`], for a closure.
pub fn call<T>(actor: Option<Actor>, work: impl FnOnce() -> T) -> T {
    ACTOR.sync_scope(actor, work)
}
