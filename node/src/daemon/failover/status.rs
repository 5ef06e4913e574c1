//! Says how well containers are protected: in this site's report, in views, in health and in metrics.

use godwit_ledger::state::Container;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::protection::{Content, Recovery};
use godwit_protocol::{ContainerId, Millis};

use super::clocks;
use crate::api::view::{OnSiteLoss, Problem, ProtectionView, TakeoverView};
use crate::clock::now;
use crate::daemon::Host;
use crate::daemon::reads::Snapshot;
use crate::daemon::states::StateTable;
use crate::daemon::states::report::{COPIES_MAX, CopyEntry, FAULTS_MAX, Fault};

/// A copy is overdue when it is older than three intervals and this.
const OVERDUE: Millis = Millis(10_000);

impl Host {
    /// The copies that this site has as a standby.
    pub(in crate::daemon) fn reported_copies(&self) -> List<CopyEntry, COPIES_MAX> {
        let copies = self.failover.stores.iter().filter_map(|id| Some(self.failover.machine.copy(id)?.body));
        List::first(copies.map(|it| CopyEntry {
            container: it.container,
            term: it.term,
            taken: it.taken,
            content: it.content,
        }))
    }

    /// Why local containers are cut off, or get no checkpoint.
    pub(in crate::daemon) fn reported_faults(&self) -> List<Fault, FAULTS_MAX> {
        let (mut faults, uptime) = (self.failover.faults.clone(), clocks().uptime);
        for (id, _) in
            self.failover.protector.leases.borrow().iter().filter(|(_, (_, lease))| lease.until.uptime <= uptime)
        {
            faults.insert(*id, "it is cut off and paused: its site has no lease from the validators".to_owned());
        }
        List::first(faults.iter().map(|(container, why)| Fault { container: *container, why: Text::clipped(why) }))
    }

    pub(in crate::daemon) fn measure_protection(&self) {
        let (state, metrics) = (self.ledger.state(), &self.metrics);
        let (mut counts, table) = ([0, 0], self.states.table());
        metrics.copy_age_ms.clear();
        for (id, known, _) in state.all_protected().filter(|(_, known, _)| known.owner == self.me) {
            let Some(view) = self.snapshot().protection(&id, known, &table) else { continue };
            counts[usize::from(view.protected)] += 1;
            if let Some((standby, age)) = view.standby.zip(view.copy_age_ms) {
                metrics.set_copy_age(id, standby, age);
            }
        }
        metrics.containers_unprotected.set(counts[0]);
        metrics.containers_protected.set(counts[1]);
        metrics.standby_copies.set(self.reported_copies().len().try_into().unwrap_or(i64::MAX));
    }
}

impl Snapshot {
    /// None for a container that waits for its site.
    pub(in crate::daemon) fn protection(
        &self,
        id: &ContainerId,
        known: &Container,
        states: &StateTable,
    ) -> Option<ProtectionView> {
        let protected = self.state.protected(id)?;
        let (setting, standby) = (protected.protection, protected.standby.as_ref());
        let heard = standby.filter(|standby| self.is_heard(&standby.site));
        let copy = heard.and_then(|standby| states.copy(&standby.site, id).filter(|copy| copy.term == standby.term));
        let age = copy.map(|copy| now().since(copy.taken));
        let lack = match (standby, copy.map(|copy| copy.content)) {
            (None, _) => Some("it has no standby yet"),
            (Some(_), None) if heard.is_none() => Some("its standby does not answer"),
            (Some(_), None) => Some("its standby has no copy yet"),
            (_, Some(Content::Files)) if setting.recovery == Recovery::Resume => Some("its standby has only its files"),
            (_, Some(Content::Memory | Content::Files)) if age > Some(Millis(setting.every.0 * 3).plus(OVERDUE)) => {
                Some("its standby's copy is overdue")
            }
            _ => None,
        };
        let problem = match (lack, states.fault(&known.owner, id)) {
            (Some(lack), Some(fault)) => Some(format!("{lack}: {fault}")),
            (lack, fault) => lack.or(fault).map(str::to_owned),
        };
        Some(ProtectionView {
            on_site_loss: OnSiteLoss::of(Some(setting)),
            checkpoint_every_ms: setting.every,
            protected: copy.is_some_and(|copy| copy.content != Content::Stopped),
            standby: standby.map(|standby| standby.site),
            standby_name: standby.map(|standby| self.history.site(&standby.site)),
            copy: copy.map(|copy| copy.content),
            copy_age_ms: age,
            problem,
        })
    }

    pub(in crate::daemon) fn takeover(&self, id: &ContainerId) -> Option<TakeoverView> {
        let taken = self.state.takeover(id)?;
        Some(TakeoverView {
            record: taken.record,
            from: taken.from,
            from_name: self.history.site(&taken.from),
            copy_taken_ms: taken.checkpoint.map(|checkpoint| checkpoint.taken),
            possible_second_copy: taken.checkpoint.is_none() && self.state.has_leftover(taken.from, *id),
        })
    }

    /// The problems of this site's protected containers and takeovers, and notes on sites that have lost containers.
    pub(in crate::daemon) fn judge_protection(&self, states: &StateTable) -> (Vec<Problem>, Vec<Problem>) {
        let mut problems = Vec::new();
        for (id, known) in self.state.containers().filter(|(_, known)| known.owner == self.me) {
            let (name, view) = (&known.register.name, self.protection(id, known, states));
            let (problem, remedy) = match (&view, states.fault(&self.me, id)) {
                (_, Some(fault)) if self.frozen.contains(id) => (
                    format!("{name} was taken over, and does not come up: {fault}"),
                    format!("remove the cause, or run: godwit rm {name}"),
                ),
                (Some(ProtectionView { problem: Some(problem), protected, standby, .. }), _) => {
                    let remedy = match standby {
                        None => {
                            "a site of the same architecture must have room for it below its thresholds: godwit sites"
                                .to_owned()
                        }
                        Some(_) => {
                            format!("see `godwit check {name}`, and the health of its standby and the validators")
                        }
                    };
                    (format!("{name} is {}: {problem}", if *protected { "at risk" } else { "not protected" }), remedy)
                }
                _ => continue,
            };
            problems.push(Problem { problem, remedy: Some(remedy) });
        }
        let notes = self.state.leftovers().map(|leftover| {
            let (site, name) = (self.history.site(&leftover.site), self.history.container(&leftover.container));
            let is_fenced = self.state.takeover(&leftover.container).is_some_and(|taken| taken.checkpoint.is_some());
            let copy = if is_fenced { "a fenced copy" } else { "a second copy" };
            Problem {
                problem: format!("{name} was taken from {site}, which may still have {copy}"),
                remedy: Some(format!(
                    "that site ends it when it returns; if it is gone for good: godwit member remove {site}"
                )),
            }
        });
        (problems, notes.collect())
    }
}
