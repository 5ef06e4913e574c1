//! Sites that the operator declares lost, rightly or not, and the checker of the one exception to "never two copies".
//!
//! A live site's copy is *written off* by an `Abandon` or a reclaim of that container. Until then it counts, also at a site that a
//! recovery has *stranded*: one that it bans, or that has a later block of the former validators. Such a site's daemon stops for
//! good, and its containers go on.

use std::collections::BTreeSet;

use godwit_ledger::block::Height;
use godwit_ledger::replica::Commit;
use godwit_ledger::state::State;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::{ContainerId, Event};

use super::World;
use crate::check::Violation;
use crate::engine::Copy;
use crate::marks::Mark;

#[derive(Debug, Default)]
pub(super) struct LostSites {
    stranded: Vec<usize>,
    /// The containers that an `Abandon` has taken from a site.
    pub abandoned: BTreeSet<ContainerId>,
}

impl World {
    pub(super) fn strand(&mut self, at: usize) {
        if self.hosts[at].is_lost {
            return;
        }
        self.mark(Mark::SiteStranded);
        self.say(|| format!("         site {at} is stranded"));
        let engine = std::mem::take(&mut self.hosts[at].engine);
        self.destroy(at);
        self.hosts[at].engine.copies = engine.copies;
        self.lost_sites.stranded.push(at);
        // The recovery may drop an `Abandon` of a live site, whose copy then counts again, and this one does not.
        let survivors = self.hosts.iter().filter(|host| host.is_sound());
        let abandoned: Vec<ContainerId> = survivors.flat_map(|host| &host.alone.written_off).copied().collect();
        self.hosts[at].alone.written_off.extend(abandoned);
    }

    /// Runs each second: the operator reclaims what a recovery has left in doubt, and abandons sites that do not answer.
    pub(super) fn give_up_sites(&mut self) -> Result<(), Violation> {
        if self.lost_quorum.is_under_way() || !self.dice.chance(1_500) {
            return Ok(());
        }
        let doubt = self.witness.state().in_doubt().next();
        if let Some((container, _)) = doubt {
            return self.decree(MeshChange::Reclaim { container });
        }
        let (at, restart) = (self.dice.index(self.hosts.len()), self.dice.chance(7_000));
        let is_mistaken = self.is_stormy() && (!self.hosts[at].is_up() || !self.hears_quorum(at));
        let site = self.hosts[at].id;
        // A protected container comes back without an operator.
        if self.plan.protected || !(self.hosts[at].is_lost || is_mistaken) {
            return Ok(());
        }
        if self.witness.state().abandoned(site, restart).is_empty() {
            return Ok(());
        }
        self.decree(MeshChange::Abandon { site, restart })
    }

    /// Follows the events of a block that nobody has committed before.
    pub(super) fn check_alone_commit(&mut self, commit: &Commit) -> Result<(), Violation> {
        if !self.plan.works_alone() {
            return Ok(());
        }
        self.check_volumes(commit)?;
        let validators = self.witness.state_at(Height(commit.state.height().0 - 1)).validators().len();
        if commit.committed.certificate.signatures.len() * 3 == validators * 2 {
            self.mark(Mark::TwoThirdsDecide);
        }
        for event in &commit.events {
            match event {
                Event::Amended { change: MeshChange::Seats(seating) } => self.check_seating(seating, &commit.state)?,
                Event::Amended { change: MeshChange::SetTimeBack } => self.mark(Mark::TimeSetBack),
                Event::Amended { change: MeshChange::Abandon { site, .. } } => {
                    let Some(at) = self.place(site) else { continue };
                    let before = self.witness.state_at(Height(commit.state.height().0 - 1));
                    let is_new = |id: &ContainerId| !before.has_leftover(*site, *id);
                    let left = commit.state.leftovers().filter(|one| one.site == *site).map(|one| one.container);
                    left.filter(is_new).collect::<Vec<_>>().into_iter().for_each(|id| self.abandon(at, id));
                }
                Event::Amended { change: MeshChange::Reclaim { container } } => {
                    self.mark(Mark::ReclaimedInDoubt);
                    self.write_off_stranded(*container);
                }
                Event::Returned { container, possible_loss: true, .. } => self.write_off_stranded(*container),
                _ => {}
            }
        }
        Ok(())
    }

    fn abandon(&mut self, at: usize, container: ContainerId) {
        if self.hosts[at].is_sound() {
            self.mark(Mark::LiveSiteAbandoned);
        }
        self.hosts[at].alone.written_off.insert(container);
        self.write_off_stranded(container);
        self.lost_sites.abandoned.insert(container);
        self.deployments.wanted.remove(&container);
    }

    fn write_off_stranded(&mut self, container: ContainerId) {
        for at in &self.lost_sites.stranded {
            self.hosts[*at].alone.written_off.insert(container);
        }
    }

    /// After every event: no stranded site has a reachable copy beside another site's, unless one of them is written off.
    pub(super) fn check_stranded(&self) -> Result<(), Violation> {
        let counts = |at: usize, id: &ContainerId| {
            let host = &self.hosts[at];
            matches!(host.engine.copies.get(id), Some(Copy::Running { .. }))
                && host.protection.passes(id, host.clocks(self.now))
                && !host.alone.written_off.contains(id)
        };
        for &at in &self.lost_sites.stranded {
            for id in self.hosts[at].engine.copies.keys().filter(|id| counts(at, id)) {
                if let Some(other) = (0..self.hosts.len()).find(|other| *other != at && counts(*other, id)) {
                    return Err(Violation(format!("two copies of {id:?} run: at site {other}, and stranded at {at}")));
                }
            }
        }
        Ok(())
    }

    /// A site ends the copies that were abandoned. With protected containers its failover state machine does that.
    pub(super) fn end_leftovers(&mut self, at: usize) -> Result<(), Violation> {
        let host = &self.hosts[at];
        let Some(process) = host.process.as_ref().filter(|its| !self.plan.protected && its.brain.is_awake()) else {
            return Ok(());
        };
        let ours = process.replica.state().leftovers().filter(|one| one.site == host.id);
        for container in ours.map(|one| one.container).collect::<Vec<_>>() {
            self.evict(at, container)?;
            self.write(at, FailoverChange::Evicted { container }.into())?;
        }
        Ok(())
    }

    /// A container's home starts it anew after its site was abandoned. `state` is the home's provisional one.
    pub(super) fn start_inherited(&mut self, at: usize, state: &State) -> Result<(), Violation> {
        let me = self.hosts[at].id;
        for (id, _) in state.containers().filter(|(id, known)| known.owner == me && state.was_abandoned(id)) {
            let (host, Some(taken)) = (&mut self.hosts[at], state.takeover(id)) else { continue };
            let is_free = host.process.as_ref().is_some_and(|its| !its.brain.is_busy(id));
            if !is_free || host.engine.current(id).is_some() || self.plan.protected {
                continue;
            }
            if host.protection.activated.insert(*id, taken.record) != Some(taken.record) {
                self.run_anew(at, *id)?;
            }
        }
        Ok(())
    }
}
