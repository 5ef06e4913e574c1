//! Finds out whether the processes of a completed move have survived it.
//!
//! The ledger closes a handoff also when its container has ended at the target, for example by a reboot during post-copy.

use std::time::Duration;

use godwit_api::view::{ContainerState, ContainerView, EndCause, OfferView};
use godwit_deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::ApiError;
use tokio::time::{Instant, sleep};

/// The time within which a target that has just started reports its containers.
const REPORT_WAIT: Duration = Duration::from_secs(5);

const POLL: Duration = Duration::from_millis(100);

/// Describes the loss of memory in a completed move, if there was any. `before` has the containers as they were before it.
pub(super) async fn lost_memory(
    api: &ApiClient,
    offer: &OfferView,
    before: &[ContainerView],
) -> Result<Option<String>, ApiError> {
    if !offer.carries_memory || offer.restarts {
        return Ok(None);
    }
    let until = Instant::now() + scaled(REPORT_WAIT);
    let after = loop {
        let mut members: Vec<ContainerView> = api.retrying().get(&["v1", "containers"], &[]).await?;
        members.retain(|one| one.leader() == offer.container);
        if members.iter().all(|one| one.state != ContainerState::Unknown) || Instant::now() > until {
            break members;
        }
        sleep(POLL).await;
    };
    let has_run =
        |now: &&ContainerView| before.iter().any(|one| one.container == now.container && one.exit_code.is_none());
    // A site reports only the endings since a container's arrival.
    let losses = after.iter().filter(has_run).filter_map(|now| {
        let ending =
            now.ending.as_ref().filter(|its| !matches!(its.cause, EndCause::Completed | EndCause::Unhealthy))?;
        Some(format!("{} has lost its memory in the move to {}: it {}", now.name, now.owner_name, ending.summary))
    });
    let losses = losses.collect::<Vec<_>>().join("; ").replace(char::is_control, " ");
    Ok((!losses.is_empty()).then(|| format!("{losses}; `godwit ps` shows whether it runs again")))
}
