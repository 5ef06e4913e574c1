//! Reports this site's copies and faults to the other sites, and reads the reports of its standbys.

use std::collections::BTreeMap;
use std::time::Instant;

use godwit_api::text_causes::{PAUSED, UNFIT_STANDBY};
use godwit_ledger::failover::StandbyDoubt;
use godwit_ledger::refusal::Refusal;
use godwit_oci::fence::Deadline;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::hosting::Unwelcome;
use godwit_protocol::operator::Home;
use godwit_protocol::protection::Checkpoint;
use godwit_protocol::{ContainerId, Signed};

use super::{FailoverHost, FenceJob, clocks};
use crate::loop_core::LoopCore;
use crate::states::report::{COPIES_MAX, CopyEntry, FAULTS_MAX, Fault};

/// The checkpoints and faults that this site includes in its state report to other sites.
#[derive(Clone, Default)]
pub struct ProtectionReport {
    pub copies: List<CopyEntry, COPIES_MAX>,
    pub faults: List<Fault, FAULTS_MAX>,
}

impl FailoverHost {
    pub fn report(&self, core: &LoopCore) -> ProtectionReport {
        ProtectionReport { copies: self.reported_copies(core), faults: self.reported_faults(core) }
    }

    /// The stored checkpoints with which this site could take over, and those that mark a container as stopped.
    fn reported_copies(&self, core: &LoopCore) -> List<CopyEntry, COPIES_MAX> {
        let state = core.ledger.state();
        let counts = |copy: &&Signed<Checkpoint>| match state.check_copy(&core.context.me, copy) {
            Err(Refusal::WasStopped) => !state.records_recoveries(),
            checked => checked.is_ok(),
        };
        let copies = self.stores.iter().filter_map(|id| core.failover.copy(id)).filter(counts);
        List::first(copies.map(|Signed { body, .. }| CopyEntry {
            container: body.container,
            term: body.term,
            taken: body.taken,
            content: body.content,
        }))
    }

    /// The faults to report: expired leases, failed checkpoints and unfit standbys of local containers, and failed readiness checks as a standby.
    fn reported_faults(&self, core: &LoopCore) -> List<Fault, FAULTS_MAX> {
        let mut faults = self.faults.clone();
        let unready = self.unready.iter().filter(|(id, _)| !core.owns(id));
        faults.extend(unready.map(|(id, why)| (*id, why.clone())));
        faults.extend(self.protector.gate_faults());
        faults.extend(unfit_standbys(core));
        faults.extend(unwelcome_standbys(core).into_iter().map(|(id, why)| (id, why.to_string())));
        // The pauses come first, because the list is bounded.
        let paused = self.paused(core);
        let others = faults.iter().filter(|(id, _)| !paused.contains(id)).map(|(id, why)| (id, why.as_str()));
        let all = paused.iter().map(|id| (id, PAUSED)).chain(others);
        List::first(all.map(|(container, why)| Fault { container: *container, why: Text::clipped(why) }))
    }

    /// The local containers whose lease has run out. Until this process has had a lease, the fence's marker has the last one.
    fn paused(&self, core: &LoopCore) -> Vec<ContainerId> {
        let (leases, uptime) = (self.protector.leases.borrow(), clocks().uptime);
        let has_run_out = |id: &ContainerId| match leases.get(id) {
            Some((_, lease)) => lease.until.uptime <= uptime,
            None => self.protector.fence_deadline(id).is_some_and(|end| end != Deadline::default() && end.has_passed()),
        };
        self.fenced.iter().copied().filter(|id| core.owns(id) && has_run_out(id)).collect()
    }

    /// Whether this site has had to pause a protected container since an instant.
    pub fn has_paused_since(&self, core: &LoopCore, since: Instant) -> bool {
        self.last_pause >= Some(since) || !self.paused(core).is_empty()
    }

    /// Notes whether a protected container is paused, unpauses the exempt ones, and updates the gauge of the stored copies.
    pub fn measure(&mut self, core: &LoopCore) {
        if !self.paused(core).is_empty() {
            self.last_pause = Some(Instant::now());
        }
        for (id, ..) in core.ledger.state().protected_of(&core.context.me) {
            if core.failover.is_exempt(core.ledger.committed(), &id) {
                self.fenced_with(core, id).into_iter().for_each(|member| self.change_fence(member, FenceJob::Unpause));
            }
        }
        core.context.metrics.standby_copies.set(self.reported_copies(core).len().try_into().unwrap_or(i64::MAX));
    }
}

/// The copies here that their operator's budget does not let come up: limits and agreements may have changed since the bid.
pub(super) fn unwelcome_standbys(core: &LoopCore) -> BTreeMap<ContainerId, Unwelcome> {
    let (state, context) = (core.ledger.state(), &core.context);
    let owned = state.protected_of(&context.me).map(|(id, ..)| id);
    let mut unwelcome = core.site.unwelcome_standbys(&owned.filter(|id| state.recovery(id).is_some()).collect());
    // The bid has judged an operator's own container. A mandate that has been lost or replaced since must not keep it down.
    let is_strangers =
        |home: Home| home.mandate.is_some() && context.own_operator().is_some() && !context.has_operator_of(&home);
    unwelcome.retain(|id, why| *why != Unwelcome::NoAgreement || state.home(id).is_some_and(is_strangers));
    unwelcome
}

/// The local containers whose copy is at a site that could not resume it, each with the cause.
fn unfit_standbys(core: &LoopCore) -> impl Iterator<Item = (ContainerId, String)> {
    let state = core.ledger.state();
    let resumed = state.protected_of(&core.context.me).filter(|(.., it)| it.protection.recovery.copies_memory());
    resumed.filter_map(|(id, ..)| {
        let (site, _) = state.protector(&id)?;
        Some((id, format!("{UNFIT_STANDBY}{} {}", core.history.site(&site), core.site.standby_misfit(&id, &site)?)))
    })
}

/// The local containers whose standbys do not report a copy that they could start.
pub(super) fn standby_doubts(core: &LoopCore) -> BTreeMap<ContainerId, StandbyDoubt> {
    let (state, table) = (core.ledger.state(), core.states.table());
    let doubt = |id: ContainerId| {
        let standby = state.standby(&id)?;
        if table.fault(&standby.site, &id).is_some() {
            return Some((id, StandbyDoubt::Unready));
        }
        let is_reported = table.copy(&standby.site, &id).is_some_and(|copy| copy.term == standby.term);
        (!is_reported).then_some((id, StandbyDoubt::Unreported))
    };
    state.protected_of(&core.context.me).filter_map(|(id, ..)| doubt(id)).collect()
}
