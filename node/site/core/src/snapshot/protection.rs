//! Derives the containers' failover protection status for API views, the health report and metrics.

use godwit_api::text_causes::FaultCause;
use godwit_api::view::{ContainerState, MemoryLossView, OnSiteLoss, Problem, ProtectionView, TakeoverView};
use godwit_ledger::state::Container;
use godwit_options::clock::now;
use godwit_protocol::protection::Content;
use godwit_protocol::{ContainerId, Millis};

use super::Snapshot;
use crate::metrics::Metrics;
use crate::problem::LOSS_REMEDY;
use crate::states::StateTable;

/// A standby's checkpoint is overdue when it is older than three checkpoint intervals plus this margin.
const OVERDUE: Millis = Millis(10_000);

/// Time after which every site's health report lists an unfinished recovery as a problem.
const SLOW: Millis = Millis(10_000);

/// How long the health report lists a container's memory loss: as a problem for 10 minutes, then as a note for up to a day.
const LOSS_SHOWN: (Millis, Millis) = (Millis(600_000), Millis(86_400_000));

impl Snapshot {
    /// Updates the gauges of this site's protected containers.
    pub fn measure_protection(&self, states: &StateTable, metrics: &Metrics) {
        let mut counts = [0, 0];
        metrics.clear_copies();
        for (id, known, _) in self.state.protected_of(&self.me) {
            let Some(view) = self.protection(&id, known, states) else { continue };
            counts[usize::from(view.protected)] += 1;
            if let Some(standby) = view.standby {
                let values = [view.copy_age_ms.map(|age| age.0), view.in_step.map(u64::from), view.commit_wait_us];
                metrics.set_copy(id, standby, values);
            }
        }
        metrics.containers_unprotected.set(counts[0]);
        metrics.containers_protected.set(counts[1]);
    }

    /// A container's protection status; `None` if it is unprotected (`--on-site-loss wait`).
    pub fn protection(&self, id: &ContainerId, known: &Container, states: &StateTable) -> Option<ProtectionView> {
        let protected = self.state.protected(id)?;
        let (setting, standby) = (protected.protection, protected.standby.as_ref());
        let confirmed = self.state.protector(id);
        let holder = confirmed.or(standby.map(|standby| (standby.site, standby.term)));
        let heard = holder.filter(|(site, _)| self.is_heard(site) && states.has_report(site));
        let copy = heard.and_then(|(site, term)| states.copy(&site, id).filter(|copy| copy.term >= term));
        // A far standby's report is as old as its summary, and it has had newer copies since.
        let reported = heard.and_then(|(site, _)| states.reported_at(&site)).unwrap_or_else(now);
        let (age, unready) =
            (copy.map(|copy| reported.since(copy.taken)), heard.and_then(|its| states.fault(&its.0, id)));
        let (is_recovering, copy_site) = (self.is_recovering(id, known, states), copy.and(heard).map(|(site, _)| site));
        let is_confirmed = confirmed.is_some();
        let is_behind = |member: &ContainerId| {
            self.state.revision_of_copy(member, copy.map(|copy| copy.term)) != self.state.revision(member)
        };
        let in_step = self
            .state
            .keeps_writes(id)
            .then(|| holder.is_some_and(|(site, _)| self.state.standby_in_step(id) == Some(site)));
        let fault = states.fault(&known.owner, id);
        let lack = match (holder, copy.map(|copy| copy.content), unready) {
            _ if is_recovering => Some(format!("it is being brought up at {}", self.history.site(&known.owner))),
            (None, ..) if self.state.must_stay(id) => Some("its constraints allow no site as its standby".to_owned()),
            (None, ..) => Some("it has no standby yet".to_owned()),
            (Some(_), None, _) if heard.is_none() => Some("its standby does not answer".to_owned()),
            (_, _, Some(why)) => Some(format!("its standby could not start it: {why}")),
            (_, copy, _) if copy.is_none() || !is_confirmed => Some("its standby has no copy yet".to_owned()),
            _ if in_step == Some(false) => {
                Some("its standby's copy is stale, and may lack acknowledged writes".to_owned())
            }
            _ if self.state.group_members(id).iter().any(is_behind) => {
                Some("its standby's copy is of an earlier revision".to_owned())
            }
            // Without a fault that is the copy of a container that syncs.
            (_, Some(Content::Files), _)
                if setting.recovery.copies_memory() && (in_step.is_none() || fault.is_some()) =>
            {
                Some("its standby has only its files".to_owned())
            }
            (_, Some(Content::Memory | Content::Files), _) if age > Some(Millis(setting.every.0 * 3).plus(OVERDUE)) => {
                Some("its standby's copy is overdue".to_owned())
            }
            _ => copy_site.filter(|site| standby.is_none_or(|standby| standby.site != *site)).map(|site| {
                format!("its former standby {} keeps its copy until the next has one", self.history.site(&site))
            }),
        };
        let cause = fault.map(FaultCause::of);
        let is_unfit = cause == Some(FaultCause::UnfitStandby);
        let problem = match (lack, fault) {
            (Some(lack), Some(fault)) if cause == Some(FaultCause::Paused) => Some(format!("{fault}, and {lack}")),
            (Some(lack), Some(fault)) => Some(format!("{lack}: {fault}")),
            (lack, fault) => lack.or(fault.map(str::to_owned)),
        };
        let is_usable = copy.is_some_and(|copy| copy.content != Content::Stopped || self.state.records_recoveries());
        Some(ProtectionView {
            on_site_loss: OnSiteLoss::of(Some(setting)),
            checkpoint_every_ms: setting.every,
            protected: is_usable
                && is_confirmed
                && in_step != Some(false)
                && unready.is_none()
                && !is_recovering
                && !is_unfit,
            standby: standby.map(|standby| standby.site),
            standby_name: standby.map(|standby| self.history.site(&standby.site)),
            copy: copy.map(|copy| copy.content),
            copy_site,
            copy_site_name: copy_site.map(|site| self.history.site(&site)),
            copy_age_ms: age,
            in_step,
            commit_wait_us: self
                .observed
                .commit_waits
                .get(id)
                .filter(|_| in_step == Some(true))
                .and_then(|wait| wait.as_micros().try_into().ok()),
            problem,
        })
    }

    /// Whether a container's owner has yet to bring it up. If the ledger has no open recovery, the owner's state report decides.
    fn is_recovering(&self, id: &ContainerId, known: &Container, states: &StateTable) -> bool {
        let is_frozen = || states.state(id, known, true).0 == ContainerState::Frozen;
        self.state.recovery(id).is_some() || (self.state.takeover(id).is_some() && known.open.is_none() && is_frozen())
    }

    pub fn takeover(&self, id: &ContainerId) -> Option<TakeoverView> {
        let owner = self.state.container(id)?.owner;
        let recovered = self.state.succession(id).and_then(|succession| succession.copy_taken);
        // An owner that restored its own container from a checkpoint has lost state too, so that is shown as a takeover.
        let taken = self.state.takeover(id).filter(|taken| taken.from != owner || recovered.is_some())?;
        Some(TakeoverView {
            record: taken.record,
            from: taken.from,
            from_name: self.history.site(&taken.from),
            copy_taken_ms: taken.checkpoint.map(|checkpoint| checkpoint.taken).or(recovered),
            possible_second_copy: self.state.was_abandoned(id) && self.state.has_leftover(taken.from, *id),
        })
    }

    pub(crate) fn memory_loss(&self, id: &ContainerId) -> Option<MemoryLossView> {
        let loss = self.state.succession(id)?.memory_loss.as_ref()?;
        Some(MemoryLossView {
            record: loss.record,
            at_ms: loss.at,
            site: loss.site,
            site_name: self.history.site(&loss.site),
            reason: loss.reason.to_string(),
        })
    }

    /// Reports a recovery, at any site, that has failed or is slow.
    fn judge_recovery(&self, id: &ContainerId, known: &Container, states: &StateTable) -> Option<Problem> {
        let (name, site) = (&known.register.name, self.history.site(&known.owner));
        let is_slow = self.state.recovery(id).is_none_or(|recovery| now().since(recovery.since) > SLOW);
        let problem = match states.fault(&known.owner, id) {
            Some(fault) => format!("{name} was taken over, and does not come up at {site}: {fault}"),
            None if is_slow => format!("{name} is being brought up at {site}, and does not run yet"),
            None => return None,
        };
        Some(Problem {
            problem,
            remedy: Some(format!("see the health and the log of {site}, or run: godwit rm {name}")),
        })
    }

    /// Returns problems of the mesh's recoveries and of local protected containers, and notes on lost memory and leftover copies.
    pub fn judge_protection(&self, states: &StateTable) -> (Vec<Problem>, Vec<Problem>) {
        let (mut problems, mut losses) = (Vec::new(), Vec::new());
        for (id, known) in self.state.containers() {
            let name = &known.register.name;
            if let Some(loss) = self.memory_loss(id).filter(|loss| now().since(loss.at_ms) < LOSS_SHOWN.1) {
                let problem = format!("{name} lost its memory at {}: {}", loss.site_name, loss.reason);
                let list = if now().since(loss.at_ms) < LOSS_SHOWN.0 { &mut problems } else { &mut losses };
                list.push(Problem { problem, remedy: Some(LOSS_REMEDY.to_owned()) });
            }
            if self.is_recovering(id, known, states) {
                problems.extend(self.judge_recovery(id, known, states));
                continue;
            }
            let view = (known.owner == self.me).then(|| self.protection(id, known, states)).flatten();
            let Some(ProtectionView { problem: Some(problem), protected, standby, .. }) = view else { continue };
            // Checkpoints pause during an update.
            if protected && self.state.member_on_trial(id).is_some() {
                continue;
            }
            let remedy = match standby {
                None => format!(
                    "a site that `godwit check {name}` lists as live must have room for it, its ports and disk space"
                ),
                Some(_) => format!(
                    "wait while a copy is sent; or see `godwit check {name}`, and the health of its standby and the validators"
                ),
            };
            let problem = format!("{name} is {}: {problem}", if protected { "at risk" } else { "not protected" });
            problems.push(Problem { problem, remedy: Some(remedy) });
        }
        // The ledger remembers a removed site's copy, but an operator can do nothing more about it.
        let notes =
            self.state.leftovers().filter(|leftover| self.state.member(&leftover.site).is_some()).map(|leftover| {
                let (site, name) = (self.history.site(&leftover.site), self.history.container(&leftover.container));
                let is_fenced = self.state.protected(&self.state.leader(&leftover.container)).is_some()
                    && !self.state.was_abandoned(&leftover.container);
                let copy = if is_fenced { "a fenced copy" } else { "a second copy" };
                Problem {
                    problem: format!("{name} was taken from {site}, which may still have {copy}"),
                    remedy: Some(format!(
                        "that site ends it when it returns; if it is gone for good: {}",
                        crate::advice::remove(&self.state, &leftover.site, &site)
                    )),
                }
            });
        (problems, losses.into_iter().chain(notes).collect())
    }
}
