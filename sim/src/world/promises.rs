//! The checker of the second half of the promise: a container that was reported protected comes back, from a state no older than
//! that report.
//!
//! It judges by what the simulated hosts really have. A report ends when its container's owner lies or rotates its key, or when the
//! site with the copy lies, is lost or leaves the mesh, or when the ledger calls that copy stale.

use std::collections::{BTreeMap, BTreeSet};

use godwit_ledger::failover::RecoveryOrder;
use godwit_ledger::replica::Commit;
use godwit_protocol::protection::{Content, Recovery};
use godwit_protocol::record::membership::Change;
use godwit_protocol::{ContainerId, Event, Time};

use super::World;
use crate::check::Violation;

#[derive(Debug, Default)]
pub(super) struct Promises {
    reports: BTreeMap<ContainerId, Report>,
    /// When a site last ceased to own a container that it ran.
    left: BTreeMap<(ContainerId, usize), Time>,
    /// When a container last came up in a recovery.
    came_up: BTreeMap<ContainerId, Time>,
    /// The sites that have tried their checkpoint since its last recovery was recorded.
    tried: BTreeSet<(ContainerId, usize)>,
    recovering: BTreeSet<ContainerId>,
    /// The containers whose rebooted owner has found newer files than any checkpoint, until their recovery is recorded.
    pub have_newer_files: BTreeSet<ContainerId>,
}

/// The copy for which `godwit ps` last called a container protected.
#[derive(Clone, Copy, Debug)]
struct Report {
    at: usize,
    /// The true time of its state.
    taken: Time,
}

impl Promises {
    pub fn tried(&mut self, container: ContainerId, at: usize, is_own_copy: bool) {
        self.tried.extend((!is_own_copy).then_some((container, at)));
    }

    pub fn came_up(&mut self, container: ContainerId, now: Time) {
        self.came_up.insert(container, now);
    }
}

impl World {
    pub(super) fn follow_promises(&mut self, commit: &Commit) {
        for event in &commit.events {
            match event {
                Event::Received { offer, container, .. } => {
                    let source = commit.state.offer(offer).and_then(|auction| self.place(&auction.source));
                    self.promises.left.extend(source.map(|at| ((*container, at), self.now)));
                }
                Event::TakenOver { container, from, .. } | Event::PassedOn { container, from, .. } => {
                    let ran = self.place(from).filter(|_| !self.promises.recovering.contains(container));
                    self.promises.left.extend(ran.map(|at| ((*container, at), self.now)));
                    self.promises.recovering.insert(*container);
                }
                Event::Recovered { container, .. } => {
                    self.promises.recovering.remove(container);
                    self.promises.have_newer_files.remove(container);
                    self.promises.tried.retain(|(id, _)| id != container);
                }
                Event::MembershipChanged { change: Change::Rotate(rotation) } => {
                    let is_its = |id: &_| commit.state.container(id).is_some_and(|its| its.owner == rotation.author);
                    self.promises.reports.retain(|id, _| !is_its(id));
                }
                _ => {}
            }
        }
    }

    /// Notes the containers that a site could call protected now.
    pub(super) fn report_protection(&mut self) {
        let (state, hosts) = (self.witness.state(), &self.hosts);
        let host_of = |site| hosts.iter().position(|host| host.is_known_as(site));
        for (id, known, _) in state.all_protected() {
            if let Some((site, term)) = state.protector(&id).filter(|_| state.recovery(&id).is_none()) {
                let Some(at) = host_of(site) else { continue };
                let copy = hosts[at].protection.copies.get(&id).map(|(copy, _)| copy);
                if !hosts[at].is_sound() {
                    self.promises.reports.remove(&id);
                } else if copy.is_some_and(|copy| copy.body.term == term && state.check_copy(&site, copy).is_ok()) {
                    self.promises.reports.insert(id, Report { at, taken: hosts[at].protection.taken[&id] });
                }
            }
            let is_member = |at: usize| state.members().any(|member| hosts[at].is_known_as(member.site));
            let is_stale = |at: usize| state.is_stale(&id, &hosts[at].id);
            let is_void =
                |report: &Report| !hosts[report.at].is_sound() || !is_member(report.at) || is_stale(report.at);
            if host_of(known.owner).is_some_and(|at| hosts[at].lies)
                || self.promises.reports.get(&id).is_some_and(is_void)
            {
                self.promises.reports.remove(&id);
            }
        }
    }

    /// A container comes up from a state no older than its last report.
    pub(super) fn check_age(&self, container: ContainerId, taken: Time) -> Result<(), Violation> {
        match self.promises.reports.get(&container).filter(|report| taken < report.taken) {
            Some(report) => Err(Violation(format!("{container:?} comes back as of {taken}, before its {report:?}"))),
            None => Ok(()),
        }
    }

    pub(super) fn check_own_copy(&self, at: usize, container: ContainerId) -> Result<(), Violation> {
        self.promises.left.get(&(container, at)).map_or(Ok(()), |left| self.check_age(container, *left))
    }

    /// A restart without memory comes last: not while the reported copy is untried at a site that answers. Newer files go first.
    pub(super) fn check_order(&self, at: usize, order: &RecoveryOrder) -> Result<(), Violation> {
        let (container, state) = (order.container, self.witness.state_at(self.hosts[at].disk.height));
        let resumes = state.protected(&container).is_some_and(|its| its.protection.recovery == Recovery::Resume);
        let resumes = resumes && !self.promises.have_newer_files.contains(&container);
        let is_passed_over = |report: &&Report| {
            let site = self.hosts[report.at].id;
            let is_able =
                state.is_eligible(&site) && state.suspicion(&site).is_none() && !state.has_leftover(site, container);
            let copy = self.hosts[report.at].protection.copies.get(&container).filter(|_| report.at == at);
            let has_only_files = copy.is_some_and(|(copy, _)| copy.body.content == Content::Files);
            is_able && !has_only_files && !self.promises.tried.contains(&(container, report.at))
        };
        match self.promises.reports.get(&container).filter(|_| resumes && order.may_restart).filter(is_passed_over) {
            Some(report) => Err(Violation(format!("site {at} may restart {container:?} before {report:?} was tried"))),
            None => Ok(()),
        }
    }

    /// The reported checkpoint is deleted only once another site has a newer one.
    pub(super) fn check_deletion(&mut self, at: usize, container: ContainerId) -> Result<(), Violation> {
        let Some(report) = self.promises.reports.get(&container).filter(|report| report.at == at).copied() else {
            return Ok(());
        };
        let has_newer = |other: &usize| {
            let protection = &self.hosts[*other].protection;
            protection.copies.contains_key(&container) && protection.taken[&container] >= report.taken
        };
        let Some(at) = (0..self.hosts.len()).find(has_newer) else {
            return Err(Violation(format!("site {at} deletes the only checkpoint of {container:?}")));
        };
        self.promises.reports.insert(container, Report { at, ..report });
        Ok(())
    }

    /// A site ends a container that was taken from it only once it has come up elsewhere.
    pub(super) fn check_eviction(&self, at: usize, container: ContainerId) -> Result<(), Violation> {
        let (left, came_up) = (self.promises.left.get(&(container, at)), self.promises.came_up.get(&container));
        if left > came_up && self.hosts[at].is_sound() {
            return Err(Violation(format!("site {at} ends its copy of {container:?}, which runs nowhere else")));
        }
        Ok(())
    }

    /// Once the faults have ended, no reported container is left with a lost owner or in a recovery. That it runs at its owner is
    /// part of [`Checker::settled`](crate::check::Checker::settled).
    pub(super) fn check_promises(&self) -> Result<(), Violation> {
        let state = self.witness.state();
        for (id, report) in &self.promises.reports {
            let owner = state.container(id).and_then(|known| self.place(&known.owner));
            if owner.is_some_and(|at| self.hosts[at].is_lost) || state.recovery(id).is_some() {
                return Err(Violation(format!("{id:?} has not come back, in spite of its {report:?}")));
            }
        }
        Ok(())
    }
}
