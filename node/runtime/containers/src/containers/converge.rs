//! Makes a pre-copy converge before the freeze, as QEMU's auto-converge does: while a container writes its memory faster than the link
//! carries it, its share of the processors is lowered step by step.

use std::time::{Duration, Instant};

use godwit_checkpoint::precopy::{Progress, Sender};
use godwit_protocol::{ContainerId, MilliCpu, Millis};

use super::Containers;
use super::hooks::has_steps;
use super::postcopy::cgroups_of;
use super::source::Precopy;
use crate::ErrorKind;
use crate::migration::{has_gained, throttle};

/// The freeze does not wait for dirty pages that the link carries within this time. Slowing a container down costs its clients more.
const SMALL: Millis = Millis(100);

/// The limits that a container gets in turn. The last is the least that the kernel allows in its default period.
const STEPS: [MilliCpu; 4] = [MilliCpu(500), MilliCpu(125), MilliCpu(30), MilliCpu(10)];

/// The longest wait for convergence: half the time for which a target waits for the `Yield`.
const CONVERGING: Duration = Duration::from_secs(60);

const POLL: Duration = Duration::from_millis(5);

impl Containers {
    /// Waits until few dirty pages are left, or waiting gains nothing. Returns the time to find and send them.
    pub(super) async fn converge_precopy(&self, container: ContainerId) -> Result<Option<Millis>, ErrorKind> {
        let Some(mut last) = self.with_sender(container, Sender::progress) else { return Ok(None) };
        if is_small(&last) {
            return Ok(time_left(&last));
        }
        let found = self.expect(container).await?;
        // A hook has a timeout, which it could miss at a hundredth of a processor.
        let mut steps = STEPS.into_iter().filter(|_| !found.spec().is_ok_and(|spec| has_steps(&spec.deploy)));
        let (cgroups, work_dir, end) = (cgroups_of(&found), self.work_dir(container), Instant::now() + CONVERGING);
        self.with_sender(container, Sender::urge);
        // The first scan finds what has gathered while only cold pages were sent, and says nothing of a round's gain.
        let mut before = None;
        while let Some(next) = self.next_round(container, last.rounds, end).await {
            last = next;
            if is_small(&last) {
                break;
            }
            if before.replace(last.found).is_some_and(|before| !has_gained(before, last.found)) {
                let Some(limit) = steps.next() else { break };
                match throttle::lower(&work_dir, &cgroups, limit) {
                    Ok(()) => {
                        tracing::warn!(%container, %limit, "limiting the container's CPU until its freeze: it writes memory faster than the link carries it")
                    }
                    Err(cause) => {
                        tracing::warn!(%container, %cause, "cannot slow the container down: its freeze will be long")
                    }
                }
            }
        }
        Ok(time_left(&last))
    }

    fn with_sender<T>(&self, container: ContainerId, ask: impl FnOnce(&Sender) -> T) -> Option<T> {
        if let Some(Precopy::Running(sender)) = self.precopies().get(&container) { Some(ask(sender)) } else { None }
    }

    /// The progress after a later scan than this one. None if the pre-copy has ended, or the time is up.
    async fn next_round(&self, container: ContainerId, round: u32, end: Instant) -> Option<Progress> {
        while Instant::now() < end {
            let progress = self.with_sender(container, Sender::progress).filter(|progress| !progress.failed)?;
            if progress.rounds > round {
                return Some(progress);
            }
            tokio::time::sleep(POLL).await;
        }
        None
    }
}

/// The time to send the pages of the last scan. None until the link is measured.
fn transfer_time(progress: &Progress) -> Option<Millis> {
    progress.found.saturating_mul(1000).checked_div(progress.link).map(Millis)
}

fn is_small(progress: &Progress) -> bool {
    progress.failed || transfer_time(progress).is_none_or(|time| time <= SMALL)
}

fn time_left(progress: &Progress) -> Option<Millis> {
    Some(transfer_time(progress)?.plus(Millis(progress.look.as_millis().try_into().unwrap_or(u64::MAX))))
}
