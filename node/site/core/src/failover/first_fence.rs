//! Lets a newly protected container run without a fence, and fences it just before its first checkpoint is signed.
//!
//! Invariant: the end of an exemption is on disk before the fence is installed, and the fence is in force before the signature.
//! Invariant: a container that has a fence never becomes exempt, and a file that is missing, damaged or outdated exempts nothing.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use godwit_config::storage::json;
use godwit_config::storage::layout::{BEGUN, UNFENCED};
use godwit_ledger::failover::{CopyOrder, Effect, Exemptions};
use godwit_os::deadline::scaled;
use godwit_protocol::{ContainerId, Epoch};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::{FailoverHost, Protector, clocks};
use crate::loop_core::LoopCore;

/// The time for which a checkpoint waits for its fence, and the interval of the attempts.
const FENCING: Duration = Duration::from_secs(8);
const AGAIN: Duration = Duration::from_millis(50);

/// The content of [`UNFENCED`].
#[derive(Serialize, Deserialize)]
struct Unfenced {
    /// The content of [`BEGUN`], which every release rewrites at its start. After a downgrade an earlier release signs checkpoints
    /// without updating this file, and the two then differ.
    begun: String,
    containers: Vec<(ContainerId, Epoch)>,
}

/// The exemptions of the previous process. Must be called before this process rewrites [`BEGUN`].
pub fn stored_exemptions(data: &Path) -> Exemptions {
    let is_current = |file: &Unfenced| fs::read_to_string(data.join(BEGUN)).is_ok_and(|begun| begun == file.begun);
    let file = json::read(&data.join(UNFENCED)).ok().flatten().filter(is_current);
    file.into_iter().flat_map(|file| file.containers).collect()
}

fn store(data: &Path, exemptions: &Exemptions) -> io::Result<()> {
    let (begun, containers) = (fs::read_to_string(data.join(BEGUN))?, exemptions.clone().into_iter().collect());
    json::write(&data.join(UNFENCED), &Unfenced { begun, containers })
}

/// Stores exemptions for the next process. A failure is safe, because that process then fences the containers.
pub(super) fn remember(data: &Path, exemptions: &Exemptions) {
    if !exemptions.is_empty()
        && let Err(error) = store(data, exemptions)
    {
        warn!(%error, "cannot note which containers have no checkpoint yet: a restart will fence them");
    }
}

impl FailoverHost {
    /// Exempts a group that is about to be protected, unless it still has the fence of an earlier protection.
    pub(super) fn exempt(&self, core: &mut LoopCore, leader: ContainerId) {
        if core.site.is_awake()
            && self.fenced.is_disjoint(&self.fenced_with(core, leader))
            && let Some(exemptions) = core.failover.exempt(core.ledger.committed(), &leader)
        {
            // A lease that is left from an earlier protection would pass for a fence.
            self.protector.leases.send_modify(|leases| leases.retain(|id, _| !exemptions.contains_key(id)));
            remember(&core.context.config.data_dir, exemptions);
        }
    }

    /// Ends a group's exemption, if it has one, and orders its fences. The error says why that is not possible now.
    fn end_exemption(&mut self, core: &mut LoopCore, leader: ContainerId) -> Result<(), String> {
        if !core.failover.is_exempt(core.ledger.committed(), &leader) {
            return Ok(());
        }
        // A fence could miss the network namespace of a start that is under way, such as that of a member which is not registered yet.
        let is_starting =
            |id: &ContainerId| core.ledger.committed().container(id).is_none() || self.protector.is_starting(id);
        if self.fenced_with(core, leader).iter().any(is_starting) {
            return Err("it is being started".to_owned());
        }
        let data = &core.context.config.data_dir;
        let ended = core.failover.end_exemption(clocks(), core.ledger.committed(), leader, |rest| store(data, rest));
        let ended = ended.map_err(|error| format!("its site cannot write {UNFENCED}: {error}"))?;
        let Some(Effect::Fence(container, epoch, lease)) = ended else {
            return Err("its site has no lease from the validators".to_owned());
        };
        info!(%container, "fencing a container for its first checkpoint");
        self.renew_fences(core, container, epoch, lease);
        Ok(())
    }
}

impl Protector {
    pub(super) async fn is_exempt(&self, container: ContainerId) -> bool {
        self.event_loop.core(move |core| core.failover.is_exempt(core.ledger.committed(), &container)).await == Ok(true)
    }

    /// Notes a start of these containers, until the result is dropped.
    pub(super) fn begin_start(&self, members: &[ContainerId]) -> Arc<()> {
        let (start, mut starts) = (Arc::new(()), self.starts.lock());
        starts.retain(|(_, start)| start.strong_count() > 0);
        starts.extend(members.iter().map(|member| (*member, Arc::downgrade(&start))));
        start
    }

    fn is_starting(&self, container: &ContainerId) -> bool {
        self.starts.lock().iter().any(|(id, start)| id == container && start.strong_count() > 0)
    }

    /// Whether all members have the fence that an order's checkpoint attests.
    pub(super) fn is_fenced(&self, order: CopyOrder, members: &[ContainerId]) -> bool {
        let leases = self.leases.borrow();
        let mut fences = members.iter().map(|member| leases.get(member));
        fences.all(|its| {
            its.is_some_and(|(epoch, lease)| *epoch == order.epoch && lease.membership >= order.lease_membership)
        })
    }

    /// Returns once an order's checkpoint may be signed. The error says why it may not.
    pub(super) async fn await_fence(&self, order: CopyOrder, members: &[ContainerId]) -> Result<(), String> {
        let until = Instant::now() + scaled(FENCING);
        while !self.is_fenced(order, members) {
            let ended = self.event_loop.ask(move |failover, core| failover.end_exemption(core, order.container)).await;
            if Instant::now() >= until {
                return ended.map_err(|problem| problem.error)?.and(Err("its fence is not installed yet".to_owned()));
            }
            sleep(AGAIN).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_file_of_the_previous_process_exempts() {
        let (directory, exemptions) =
            (tempfile::tempdir().unwrap(), Exemptions::from([(ContainerId([1; 16]), Epoch(3))]));
        let data = directory.path();
        fs::write(data.join(BEGUN), "1\n").unwrap();
        assert!(stored_exemptions(data).is_empty(), "after an upgrade");
        for (file, content) in [(BEGUN, "2\n"), (UNFENCED, "{")] {
            store(data, &exemptions).unwrap();
            assert_eq!(stored_exemptions(data), exemptions);
            fs::write(data.join(file), content).unwrap();
            assert!(stored_exemptions(data).is_empty(), "after a change of {file}");
        }
    }
}
