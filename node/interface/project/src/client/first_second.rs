//! Watches a container that was just started, for `godwit deploy`, `apply`, `start` and `restart`.
//!
//! The end of the log shows an exit at once. The container's state shows it only after its site's next measurement.

use std::time::Duration;

use futures::StreamExt;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ContainerView, EndCause, EndingView};
use godwit_os::deadline::scaled;
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep, timeout};

use super::ApiClient;
use crate::terminal::error::ApiError;

/// A container that runs for this long has started.
const WATCH: Duration = Duration::from_secs(1);

/// The time within which a site reports why a container has ended.
const REPORT_WAIT: Duration = Duration::from_secs(5);

const POLL: Duration = Duration::from_millis(100);

/// Fails if a container ends with a failure in its first second. `former` is its ending from before the start.
pub async fn watch(api: &ApiClient, container: &ContainerView, former: Option<&EndingView>) -> Result<(), ApiError> {
    let id = container.container.to_string();
    if outlives_watch(api, &id).await {
        return Ok(());
    }
    let is_new = |its: &EndingView| its.cause != EndCause::Stopped && former.is_none_or(|old| old.at_ms != its.at_ms);
    let (api, until) = (api.retrying(), Instant::now() + scaled(REPORT_WAIT));
    while Instant::now() < until {
        let now: ContainerView = api.get(&["v1", "containers", &id], &[]).await?;
        match now.ending.filter(is_new) {
            Some(ending) if ending.is_failure() => {
                let error = format!("{} has failed right after its start: it {}", container.name, ending.summary);
                return Err(ApiError::Refused(ApiProblem {
                    kind: Kind::Failed,
                    code: None,
                    error,
                    remedy: ending.remedy,
                }));
            }
            Some(_) => break,
            None => sleep(POLL).await,
        }
    }
    Ok(())
}

/// Whether a container's log is still open after [`WATCH`]. A log that cannot be read proves nothing.
async fn outlives_watch(api: &ApiClient, id: &str) -> bool {
    let (path, query) = (["v1", "containers", id, "logs"], [("follow", true.to_string()), ("tail", 0.to_string())]);
    let read_to_end = async {
        if let Ok(mut lines) = api.json_lines::<IgnoredAny>(&path, &query, "log lines").await {
            while let Some(Ok(_)) = lines.next().await {}
        }
    };
    timeout(WATCH, read_to_end).await.is_err()
}
