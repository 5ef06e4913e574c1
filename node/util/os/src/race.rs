//! Tries several ways to one goal, in their order of preference, as RFC 8305 does with a host's addresses.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

/// Returns the first success. The next attempt begins when one fails, or after `head_start`, while the earlier ones go on.
///
/// # Errors
/// The error of the attempt that failed last, or `None` without attempts.
pub async fn staggered<T, E, F>(attempts: Vec<F>, head_start: Duration) -> Result<T, Option<E>>
where
    F: Future<Output = Result<T, E>>,
{
    let (mut waiting, mut begun, mut last) = (attempts.into_iter(), FuturesUnordered::new(), None);
    loop {
        begun.extend(waiting.next());
        let next = if waiting.len() == 0 { Ok(begun.next().await) } else { timeout(head_start, begun.next()).await };
        match next {
            Ok(Some(Ok(done))) => return Ok(done),
            Ok(Some(Err(error))) => last = Some(error),
            Ok(None) => return Err(last),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `None` stands for an attempt that stays silent.
    async fn race(outcomes: &[Option<Result<u8, u8>>], head_start: Duration) -> Result<u8, Option<u8>> {
        let attempt = |outcome: Option<Result<u8, u8>>| async move {
            match outcome {
                Some(outcome) => outcome,
                None => std::future::pending().await,
            }
        };
        staggered(outcomes.iter().copied().map(attempt).collect(), head_start).await
    }

    #[tokio::test]
    async fn the_next_attempt_follows_a_failure_at_once_and_silence_after_the_head_start() {
        let (long, short) = (Duration::from_secs(3600), Duration::from_millis(1));
        assert_eq!(race(&[Some(Err(1)), Some(Ok(2)), Some(Ok(3))], long).await, Ok(2));
        assert_eq!(race(&[None, Some(Ok(2))], short).await, Ok(2));
        assert_eq!(race(&[Some(Err(1)), Some(Err(2))], long).await, Err(Some(2)));
        assert_eq!(race(&[], long).await, Err(None));
    }
}
