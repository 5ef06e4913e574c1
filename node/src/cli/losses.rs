//! Finds out whether the processes of a completed move have survived it.
//!
//! The ledger closes a handoff also when its container has ended at the target, for example by a reboot during post-copy.
//! The target's `Done` says so. Its report of the container adds a crash right after that, and is all that release 0.4.0 gives.

use std::time::Duration;

use godwit_api::view::{ContainerState, ContainerView, EndCause, OfferState, OfferView};
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_protocol::{OfferId, SiteId};
use tokio::time::{Instant, sleep};

/// The time within which a target that has just started reports its containers.
const REPORT_WAIT: Duration = Duration::from_secs(5);

const POLL: Duration = Duration::from_millis(100);

/// Describes the loss of memory in a completed move, unless it is known that there was none.
/// `before` has the containers as they were before it.
pub async fn lost_memory(
    api: &ApiClient,
    offer: &OfferView,
    before: &[ContainerView],
) -> Result<Option<String>, ApiError> {
    if !offer.carries_memory || offer.restarts {
        return Ok(None);
    }
    if offer.lost_memory {
        return Ok(Some(describe(&[loss(offer)])));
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
        let (name, site) = (&now.name, &now.owner_name);
        let event = match (&now.ending, now.exit_code) {
            _ if now.state == ContainerState::Unknown => {
                return Some(format!(
                    "it is unknown whether {name} has kept its memory, because {site} does not report it"
                ));
            }
            (Some(ending), _) if matches!(ending.cause, EndCause::Completed | EndCause::Unhealthy) => return None,
            (Some(ending), _) => ending.summary.clone(),
            // A site finds the cause of an exit only after the handoff.
            (None, code) => format!("exited with code {}", code.filter(|code| *code != 0)?),
        };
        Some(format!("{name} has lost its memory in the move to {site}: it {event}"))
    });
    let losses: Vec<_> = losses.collect();
    Ok((!losses.is_empty()).then(|| describe(&losses)))
}

/// The moves that had lost memory before a command began, so that it can tell those that it has caused.
pub struct EarlierLosses(Vec<OfferId>);

impl EarlierLosses {
    /// A failure to read them does not hold the command up.
    pub async fn read(api: &ApiClient) -> Self {
        Self(lossy_moves(api).await.unwrap_or_default().iter().map(|one| one.offer).collect())
    }

    /// Fails if a later move has lost memory. With `source`, only the moves from that site count.
    pub async fn check(&self, api: &ApiClient, source: Option<SiteId>) -> Result<(), CliError> {
        let mut moves = lossy_moves(api).await?;
        moves.retain(|one| !self.0.contains(&one.offer) && source.is_none_or(|site| site == one.source));
        let losses: Vec<_> = moves.iter().map(loss).collect();
        if losses.is_empty() { Ok(()) } else { Err(CliError::Verdict(describe(&losses))) }
    }
}

/// The recent moves that have lost memory.
pub async fn lossy_moves(api: &ApiClient) -> Result<Vec<OfferView>, ApiError> {
    let offers: Vec<OfferView> = api.get(&["v1", "offers"], &[]).await?;
    Ok(offers.into_iter().filter(|one| one.lost_memory).collect())
}

fn loss(offer: &OfferView) -> String {
    let (name, site) = (&offer.container_name, offer.winner_name.as_deref().unwrap_or_default());
    match offer.state {
        OfferState::Ended => {
            format!("{name} has lost its memory at {}, which rebooted during its move", offer.source_name)
        }
        _ => format!("{name} has lost its memory in the move to {site}: it ended before the transfer did"),
    }
}

fn describe(losses: &[String]) -> String {
    format!("{}; `godwit ps` shows whether it runs", losses.join("; ").replace(char::is_control, " "))
}
