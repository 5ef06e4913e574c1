//! Puts a site's containers to sleep when its machine shuts down, so that they resume after the boot.

use std::time::{Duration, Instant};

use futures::StreamExt;
use godwit_containers::ErrorKind;
use godwit_protocol::ContainerId;
use godwit_protocol::capacity::Platform;
use godwit_protocol::protection::Recovery;
use tracing::info;

use crate::activity::Request;
use crate::context::SiteContext;
use crate::failover::has_last_copy;

/// The containers that fall asleep side by side. They share the disk.
const AT_ONCE: usize = 4;

/// No sleep begins this long after the signal, so that the other containers get their stop signals within the unit's `TimeoutStopSec`.
const BUDGET: Duration = Duration::from_secs(180);

/// Runs after the event loop has ended. A container is left to a standby that can bring it back as it is now, and one in a
/// handoff or update to that. A standby that shuts down at the same time misses the last checkpoint.
pub(crate) async fn sleep_until_boot(context: &SiteContext, platform: &Platform, began: Instant) {
    let state = context.ledger.borrow().clone();
    let is_left_to_standby = |id: &ContainerId| {
        let restarts = state.protected(id).is_some_and(|its| its.protection.recovery == Recovery::Restart);
        state.protector(id).is_some() && (restarts || has_last_copy(&context.config.data_dir, id))
    };
    let leaders =
        state.containers_of(&context.me).filter(|(id, _)| state.leader(id) == **id && !is_left_to_standby(id));
    let groups: Vec<_> = leaders.map(|(id, known)| (state.group_members(id), known.register.name.clone())).collect();
    let sleep = async |(members, name): (Vec<_>, _)| {
        let leader = members[0];
        let Ok(claim) = context.claim_at_exit(leader, Request::ShutdownSleep) else { return };
        let slept = match began.elapsed() < BUDGET || context.sleepers().is_asleep(&leader) {
            true => claim.sleep(members, platform.clone(), true).await.map_err(|error| error.cause),
            false => Err(ErrorKind::Deadline(BUDGET)),
        };
        match slept {
            Ok(()) => info!(%name, "a container sleeps through the shutdown"),
            Err(ErrorKind::NotRunning) => {}
            Err(ErrorKind::Unsupported(reason)) => info!(%name, reason, "a container is stopped for the shutdown"),
            Err(cause) => context.sleepers().note_loss_of(leader, &format!("it was not saved at a shutdown: {cause}")),
        }
    };
    futures::stream::iter(groups).for_each_concurrent(AT_ONCE, sleep).await;
}
