//! Early handoffs: the faults that are aimed at them, and the checkers of their promises.

use std::collections::{BTreeMap, BTreeSet};

use godwit_ledger::block::Height;
use godwit_ledger::replica::Commit;
use godwit_protocol::effect::Effect;
use godwit_protocol::handoff::early::{Early, may_have_run};
use godwit_protocol::handoff::{Action, JournalEntry, Task};
use godwit_protocol::record::abort::NeverYielded;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::{ContainerId, Event, Message, OfferId};

use super::World;
use crate::check::Violation;
use crate::marks::Mark;

#[derive(Debug, Default)]
pub(super) struct EarlyAttempts {
    /// The attempts that each honest site has refused with its signature, of offers that may be early.
    refusals: BTreeSet<(usize, OfferId, u32)>,
    /// The targets whose copies an operator has written off, until they have cleaned up.
    reclaimed: BTreeMap<(usize, OfferId), ContainerId>,
}

impl World {
    /// Checks an honest site's effect: it never yields or resumes after its refusal, and never restores a copy that may have run.
    pub(super) fn check_early_effect(&mut self, at: usize, effect: &Effect) -> Result<(), Violation> {
        if !self.plan.has_early_handoffs() || self.hosts[at].lies {
            return Ok(());
        }
        let (offer, attempt, peer) = match effect {
            Effect::Journal(JournalEntry::Yield(body)) => (body.offer, body.attempt, body.target),
            Effect::Journal(JournalEntry::EarlyResume { yielded, .. } | JournalEntry::Receipt { yielded, .. }) => {
                (yielded.body.offer, yielded.body.attempt, yielded.author)
            }
            Effect::Do(Task { offer, action: Action::Restore, .. })
                if may_have_run(&self.hosts[at].disk.journal, *offer) =>
            {
                return Err(Violation(format!("site {at} restores the copy of {offer:?} after its resume")));
            }
            Effect::Journal(JournalEntry::Closed { offer }) => {
                if let Some(container) = self.early.reclaimed.remove(&(at, *offer)) {
                    self.hosts[at].alone.written_off.remove(&container);
                }
                return Ok(());
            }
            Effect::Append(message) => {
                self.note_refusal(at, message);
                return Ok(());
            }
            _ => return Ok(()),
        };
        if self.early.refusals.contains(&(at, offer, attempt)) {
            return Err(Violation(format!("site {at} continues attempt {attempt} of {offer:?}, which it has refused")));
        }
        if matches!(effect, Effect::Journal(JournalEntry::EarlyResume { .. })) {
            self.mark(Mark::ResumedEarly);
        }
        if let Some(peer) = self.place(&peer).filter(|_| self.witness.state().taker(&offer).is_some()) {
            self.aim_cut(at, peer);
        }
        Ok(())
    }

    fn note_refusal(&mut self, at: usize, message: &Message) {
        let (offer, attempt) = match message.untagged() {
            Message::Decline(decline) => (decline.offer, decline.attempt),
            Message::Abort(abort) if message.attributes().has::<NeverYielded>() => (abort.offer, abort.attempt),
            _ => return,
        };
        if self.witness.state().offer_attributes(&offer).is_some_and(|its| its.offer.has::<Early>()) {
            self.early.refusals.insert((at, offer, attempt));
        }
    }

    /// Sometimes parts a party from the other, from all others, or both from the rest, mostly for longer than the source waits.
    fn aim_cut(&mut self, at: usize, peer: usize) {
        if self.faults.cut == 0 || !self.dice.chance(1_500) {
            return;
        }
        let (others, until) = (self.others(at), self.dice.span(5_000..45_000));
        let rest: Vec<usize> = others.iter().copied().filter(|other| *other != peer).collect();
        match self.dice.below(3) {
            0 => self.part(&[at], &[peer], until),
            1 => self.part(&[at], &others, until),
            _ => self.part(&[at, peer], &rest, until),
        }
    }

    /// Follows a new block: only an operator ends an attempt in which an honest target has resumed. That writes its copy off.
    pub(super) fn check_early_commit(&mut self, commit: &Commit) -> Result<(), Violation> {
        if !self.plan.has_early_handoffs() {
            return Ok(());
        }
        let before = self.witness.state_at(Height(commit.state.height().0 - 1)).clone();
        for event in &commit.events {
            let Some((offer, auction)) = event.offer().and_then(|id| Some((id, before.offer(&id)?))) else { continue };
            let taker = before.taker(&offer).filter(|_| auction.receiver().is_none());
            let Some(at) = taker.and_then(|site| self.place(&site)) else { continue };
            let container = auction.body.container;
            let is_reclaimed = commit.events.contains(&Event::Amended { change: MeshChange::Reclaim { container } });
            let abandons = |event: &Event| matches!(event, Event::Amended { change: MeshChange::Abandon { site, .. } } if *site == auction.source);
            let is_abandoned =
                taker.is_some_and(|site| commit.state.member(&site).is_none()) && commit.events.iter().any(abandons);
            let is_recalled = before.offer_attributes(&offer).and_then(|its| its.offer.get()) == Some(Early::Recalled);
            match event {
                Event::Received { .. } if is_recalled => self.mark(Mark::ReceiptBeatsRecall),
                Event::Returned { possible_loss: true, .. } => self.mark(Mark::ReclaimedEarly),
                Event::Ended { .. } if is_reclaimed || is_abandoned => {
                    self.hosts[at].alone.written_off.insert(container);
                    self.early.reclaimed.insert((at, offer), container);
                    self.checker.lost(&container);
                }
                Event::Passed { .. } | Event::Ended { .. } => {
                    if self.hosts[at].is_sound() && may_have_run(&self.hosts[at].disk.journal, offer) {
                        return Err(Violation(format!("the ledger ends {offer:?}, which site {at} has resumed")));
                    }
                    if is_recalled {
                        self.mark(Mark::RecallRefused);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::Millis;

    use super::*;
    use crate::engine::Copy;
    use crate::plan::{EARLY_SEEDS, Faults, Plan};
    use crate::world::Happening;

    /// A mesh without faults, in which a source has just journaled an entry of an early attempt.
    struct Scene {
        world: World,
        container: ContainerId,
        source: usize,
        target: usize,
    }

    impl Scene {
        fn after(is_due: fn(&JournalEntry) -> bool) -> Self {
            let mut world = World::new(Plan::new(EARLY_SEEDS + 2, Faults::NONE), false);
            let found = (0..120_000).find_map(|_| {
                world.run_until(world.now.after(Millis(1))).unwrap();
                let state = world.witness.state();
                state.offers().filter(|(_, auction)| auction.receiver().is_none()).find_map(|(id, auction)| {
                    let (source, target) = (world.place(&auction.source)?, world.place(&state.taker(id)?)?);
                    let last = world.hosts[source].disk.journal.iter().rfind(|entry| entry.offer() == *id)?;
                    is_due(last).then_some((auction.body.container, source, target))
                })
            });
            let (container, source, target) = found.expect("a handoff is early");
            world.until = world.now;
            Self { world, container, source, target }
        }

        fn cut(&mut self, one: usize, other: usize) {
            for (from, to) in [(one, other), (other, one)] {
                self.world.links.block(from, to, true);
                self.world.notice_later(from, to);
            }
        }

        /// The sites at which the container runs, with all its pages, after a minute.
        fn runners(&mut self) -> Vec<usize> {
            self.world.run_until(self.world.now.after(Millis(60_000))).unwrap();
            let copy = |at: &usize| self.world.hosts[*at].engine.copies.get(&self.container);
            (0..self.world.hosts.len())
                .filter(|at| matches!(copy(at), Some(Copy::Running { lacks: None, .. })))
                .collect()
        }
    }

    fn is_yield(entry: &JournalEntry) -> bool {
        matches!(entry, JournalEntry::Yield(_))
    }

    #[test]
    fn without_a_quorum_the_container_runs_on_at_the_target() {
        let mut scene = Scene::after(is_yield);
        let parties = [scene.source, scene.target];
        for other in (0..scene.world.hosts.len()).filter(|at| !parties.contains(at)) {
            scene.world.others(other).into_iter().for_each(|at| scene.cut(other, at));
        }
        assert_eq!(scene.runners(), [scene.target]);
        let owner = scene.world.witness.state().container(&scene.container).unwrap().owner;
        assert_eq!(scene.world.place(&owner), Some(scene.source));
    }

    #[test]
    fn a_lasting_cut_between_the_two_sites_leaves_nothing_frozen() {
        let mut scene = Scene::after(is_yield);
        scene.cut(scene.source, scene.target);
        // The cut loses the `Yield`, so only the ledger's recall makes the target refuse this soon.
        scene.world.queue.values_mut().for_each(|due| due.retain(|one| !matches!(one, Happening::Told(..))));
        assert!(matches!(scene.runners()[..], [at] if at != scene.target));
        assert_eq!(scene.world.summary.marks.count(Mark::RecallRefused), 1);
    }

    #[test]
    fn a_target_that_dies_before_its_answer_gets_no_yield() {
        let mut scene = Scene::after(|entry| matches!(entry, JournalEntry::Freeze { .. }));
        scene.world.die(scene.target).unwrap();
        assert_eq!(scene.runners().len(), 1);
    }

    #[test]
    fn a_target_that_is_lost_after_the_yield_needs_a_reclaim() {
        let mut scene = Scene::after(is_yield);
        scene.world.die(scene.target).unwrap();
        assert!(scene.runners().is_empty());
        scene.world.destroy(scene.target);
        scene.world.look_after_the_stuck();
        assert_eq!(scene.runners().len(), 1);
    }
}
