//! Finds out whether the processes of a completed move have survived it.
//!
//! The ledger closes a handoff also when its container has ended at the target, for example by a reboot during post-copy.

use godwit_api::view::{ContainerView, EndCause, OfferView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::ApiError;

/// Describes the loss of memory in a completed move, if there was any. `before` has the containers as they were before it.
pub(super) async fn lost_memory(
    api: &ApiClient,
    offer: &OfferView,
    before: &[ContainerView],
) -> Result<Option<String>, ApiError> {
    if !offer.carries_memory || offer.restarts {
        return Ok(None);
    }
    let after: Vec<ContainerView> = api.retrying().get(&["v1", "containers"], &[]).await?;
    let has_run =
        |now: &&ContainerView| before.iter().any(|one| one.container == now.container && one.exit_code.is_none());
    // A site reports only the endings since a container's arrival.
    let losses = after.iter().filter(|now| now.leader() == offer.container).filter(has_run).filter_map(|now| {
        let ending =
            now.ending.as_ref().filter(|its| !matches!(its.cause, EndCause::Completed | EndCause::Unhealthy))?;
        Some(format!("{} has lost its memory in the move to {}: it {}", now.name, now.owner_name, ending.summary))
    });
    let losses = losses.collect::<Vec<_>>().join("; ").replace(char::is_control, " ");
    Ok((!losses.is_empty()).then(|| format!("{losses}; `godwit ps` shows whether it runs again")))
}
