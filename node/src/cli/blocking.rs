//! Runs a command's blocking work on another thread.
//!
//! A program may call [`run`](super::run) on a single-threaded runtime, where `block_in_place` panics.

use godwit_project::terminal::error::CliError;

/// Returns the result of `work`. If that panics, the error names `what`.
pub async fn on_thread<T: Send + 'static>(
    what: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, CliError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| CliError::Part { what, source: error.into(), remedy: None })
}
