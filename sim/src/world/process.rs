//! The sites' simulated processes: start, the effects of their two state machines, and crashes.

use std::collections::VecDeque;

use godwit_ledger::replica::{self, Replica};
use godwit_protocol::effect::{Effect, What};
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::handoff::{Action, JournalEntry};
use godwit_protocol::{ContainerId, Message, Millis, Signed, site};

use super::neighbours::Near;
use super::{Happening, Step, World};
use crate::check::{Checker, Violation, one_copy};
use crate::engine::Asked;
use crate::host::Host;
use crate::marks::Mark;

/// How many times as likely a process dies right after a promise: between the promise and what follows from it most can go
/// wrong.
const AFTER_A_PROMISE: u32 = 10;

/// After what a process that found its disk full is started again.
const WHEN_FULL: Millis = Millis(2_000);

impl World {
    pub(super) fn start(&mut self, at: usize) -> Result<(), Violation> {
        if self.hosts[at].is_up() || self.hosts[at].is_lost {
            return Ok(());
        }
        if self.hosts[at].is_full {
            self.put(WHEN_FULL, Happening::Start(at));
            return Ok(());
        }
        self.mark_return(at);
        self.rotate(at)?;
        let state = self.witness.state_at(self.hosts[at].disk.height).clone();
        self.hosts[at].start(self.now, &state).map_err(|bad| Violation(format!("site {at}: {bad}")))?;
        self.near[at] = Near::new(&self.hosts[at], self.plan.seed);
        self.tend_neighbours(at);
        if self.hosts[at].life == 1 {
            // Its timers run for as long as the world does.
            let phase = self.dice.below(250);
            self.put(Millis(phase), Happening::Tick(at));
            self.put(Millis(phase), Happening::Measure(at));
        }
        let mut queue = VecDeque::from([Step::Replica(replica::Input::Start)]);
        self.wake(at, &mut queue)?;
        self.drain(at, queue)?;
        // Whoever took the life before for alive gets another connection.
        let id = self.hosts[at].id;
        for other in self.others(at) {
            if self.links.learn(other, at, false) {
                self.tell_connection(other, id, false)?;
            }
        }
        self.notice_all(at);
        Ok(())
    }

    /// The process dies and is started again after a time.
    pub(super) fn crash(&mut self, at: usize) -> Result<(), Violation> {
        self.die(at)?;
        let is_long = self.dice.chance(2_000);
        let away = self.dice.span(if is_long { 5_000..60_000 } else { 100..3_000 });
        self.put(away, Happening::Start(at));
        Ok(())
    }

    /// An operator stops the process and starts it again.
    pub(super) fn restart(&mut self, at: usize) -> Result<(), Violation> {
        self.die(at)?;
        let away = self.dice.span(100..5_000);
        self.put(away, Happening::Start(at));
        Ok(())
    }

    /// A site's ledger is damaged, and its operator has it fetched anew. It does not vote before it knows a block that was
    /// built later, so no more validators lose theirs than the mesh bears. When that is so it tells by the time of the loss: a
    /// node refuses to rebuild while its clock is not synchronised.
    pub(super) fn rebuild(&mut self, at: usize) -> Result<(), Violation> {
        if self.hosts[at].jump != 0 || self.is_one_forgetful() || !self.hosts[at].is_sound() || !self.bears_loss_of(at)
        {
            return Ok(());
        }
        if self.plan.works_alone() && !self.are_clocks_right() {
            return Ok(());
        }
        if !self.hosts[at].binding().is_empty() {
            self.mark(Mark::Rebuilt);
        }
        let now = self.hosts[at].clock(self.now);
        if self.hosts[at].is_up() {
            self.restart(at)?;
        }
        self.hosts[at].disk.rebuild(now);
        self.say(|| format!("         site {at} has lost its ledger"));
        Ok(())
    }

    /// Whether a site's ledger was lost and no block was built since by which it could vote again.
    pub(super) fn is_one_forgetful(&self) -> bool {
        let is_forgetful = |host: &Host| {
            if self.plan.works_alone() { host.disk.forgot.is_some() } else { host.has_forgotten(self.witness.state()) }
        };
        self.hosts.iter().any(is_forgetful)
    }

    /// The process dies.
    pub(super) fn die(&mut self, at: usize) -> Result<(), Violation> {
        self.mark_death(at);
        self.summary.crashes += 1;
        self.hosts[at].die(self.now);
        if self.dice.chance(self.faults.torn) {
            let torn = self.hosts[at].disk.tear(&mut self.dice);
            if torn.map_err(|bad| Violation(format!("the write-ahead log of site {at}: {bad}")))? {
                self.mark(Mark::TornWrite);
            }
        } else {
            self.hosts[at].disk.cut(&mut self.dice);
        }
        self.links.forget(at);
        for other in self.others(at) {
            self.notice_later(other, at);
        }
        let life = self.hosts[at].life;
        self.say(|| format!("         site {at} crashes, incarnation {life}"));
        let copies: Vec<_> = self.hosts[at].engine.copies.keys().copied().collect();
        copies.into_iter().try_for_each(|container| one_copy(&self.hosts, container))
    }

    pub(super) fn step_site(&mut self, at: usize, input: site::Input) -> Result<(), Violation> {
        self.drain(at, VecDeque::from([Step::Site(input)]))
    }

    pub(super) fn replica(&mut self, at: usize, input: replica::Input) -> Result<(), Violation> {
        self.drain(at, VecDeque::from([Step::Replica(input)]))
    }

    /// Goes on until the site has nothing more to do, or dies.
    pub(super) fn drain(&mut self, at: usize, mut queue: VecDeque<Step>) -> Result<(), Violation> {
        while let Some(step) = queue.pop_front() {
            if let Step::Site(input) = &step {
                self.witness_client(at, input);
            }
            let clock = self.hosts[at].clock(self.now);
            let Some(process) = &mut self.hosts[at].process else { return Ok(()) };
            match step {
                Step::Site(input) => {
                    let effects = process.brain.step(clock, input);
                    self.obey(at, effects, &mut queue)?;
                }
                Step::Replica(input) => {
                    let effects = process.replica.step(clock, input);
                    self.perform(at, effects, &mut queue)?;
                    self.wake(at, &mut queue)?;
                }
                Step::Failover(input) => self.step_failover(at, input, &mut queue)?,
            }
        }
        Ok(())
    }

    /// Recovers the site state machine as soon as the replica is current, or the site is alone.
    pub(super) fn wake(&mut self, at: usize, queue: &mut VecDeque<Step>) -> Result<(), Violation> {
        let ready = if self.is_alone(at) { Replica::has_its_past } else { Replica::is_current };
        let effects = self.hosts[at].wake_if(self.now, ready);
        self.obey(at, effects, queue)
    }

    /// Whether the process dies before it performs its next effect: by chance, or because the effect finds the disk full.
    pub(super) fn dies(&mut self, at: usize, writes: bool) -> Result<bool, Violation> {
        if writes && self.hosts[at].is_full {
            self.mark(Mark::DiskFull);
            self.die(at)?;
            self.put(WHEN_FULL, Happening::Start(at));
            return Ok(true);
        }
        self.dies_by_chance(at, 1)
    }

    fn dies_by_chance(&mut self, at: usize, times: u32) -> Result<bool, Violation> {
        let dies = self.faults.crash > 0 && self.dice.chance(self.faults.crash * times);
        if dies {
            self.crash(at)?;
        }
        Ok(dies)
    }

    /// Performs the site state machine's effects, in order.
    pub(super) fn obey(
        &mut self,
        at: usize,
        effects: Vec<Effect>,
        queue: &mut VecDeque<Step>,
    ) -> Result<(), Violation> {
        let bid_on = |effect: &Effect| match effect {
            Effect::Journal(JournalEntry::Bid { container, .. }) => Some(*container),
            _ => None,
        };
        let bids: Vec<ContainerId> = effects.iter().filter_map(bid_on).collect();
        let mut later = &bids[..];
        for effect in effects {
            self.hosts[at].note_gossip(&effect);
            later = &later[usize::from(bid_on(&effect).is_some())..];
            for effect in self.bend(at, effect) {
                if self.dies(at, matches!(effect, Effect::Journal(_)))? {
                    return Ok(());
                }
                self.say(|| format!("         site {at}: {effect:?}"));
                let promises = matches!(&effect, Effect::Journal(promise) if !matches!(promise, JournalEntry::Bid { .. } | JournalEntry::Closed { .. }));
                self.obey_one(at, effect, later, queue)?;
                if !self.hosts[at].is_up() || (promises && self.dies_by_chance(at, AFTER_A_PROMISE)?) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// `later` are the containers on which the same step bids after this effect.
    fn obey_one(
        &mut self,
        at: usize,
        effect: Effect,
        later: &[ContainerId],
        queue: &mut VecDeque<Step>,
    ) -> Result<(), Violation> {
        self.check_early_effect(at, &effect)?;
        match effect {
            Effect::Journal(promise) => {
                self.check_arrival(at, &promise)?;
                self.after_journal(at, &promise)?;
                self.hosts[at].disk.journal.push(promise);
            }
            Effect::Append(message) => {
                if let Message::Bid(bid) = message.untagged() {
                    let is_requested = self.requested.contains(&bid.offer);
                    Checker::bid_for(self.now, &self.hosts[at], self.witness.state(), is_requested, later)?;
                }
                self.append(at, message, queue)?;
            }
            Effect::Yield { to, body } => {
                let signed = Signed::sign(&self.mesh, &self.hosts[at].key, body).expect("a yield is small");
                self.send(at, to, DirectMessage::Yield(signed.into_signed()));
            }
            Effect::Say { to, word } => self.send(at, to, word),
            Effect::Do(task) => {
                self.before_task(at, &task)?;
                if let Action::Serve { target } = &task.action {
                    self.check_served(at, &task.container, target)?;
                    self.check_member_served(at, &task.container, target)?;
                }
                let life = self.hosts[at].life;
                if self.hosts[at].engine.ask(Asked { task: task.clone(), life }) {
                    self.begin(at, &task);
                }
            }
            Effect::Renew => self.restart(at)?,
            Effect::Gossip(capacity) => self.spread_capacity(at, capacity),
            Effect::Announce(announcement) => self.spread_announcement(at, announcement),
            Effect::Summarise(announcement, summary) => self.spread_summary(at, announcement, summary),
            Effect::Power(_) => {}
            Effect::Tell(told) => {
                if matches!(told.what, What::Undecided) {
                    self.mark(Mark::Undecided);
                }
            }
        }
        Ok(())
    }

    pub(super) fn told(&mut self, from: usize, at: usize, word: DirectMessage) -> Result<(), Violation> {
        match word {
            DirectMessage::Yield(signed) => match signed.verify(&self.mesh) {
                Ok(yielded) => {
                    let auction = self.witness.state().offer(&yielded.body.offer);
                    if auction.is_some_and(|auction| auction.attempt > yielded.body.attempt) {
                        self.mark(Mark::StaleYield);
                    }
                    self.step_site(at, site::Input::Yielded(yielded))
                }
                Err(forged) => Err(Violation(format!("a yield of site {from}: {forged}"))),
            },
            DirectMessage::Report(signed) => match signed.verify(&self.mesh) {
                Ok(report) => self.step_site(at, site::Input::Report(report)),
                Err(forged) => Err(Violation(format!("a report forwarded by site {from}: {forged}"))),
            },
            DirectMessage::Preparing { offer, attempt } => {
                let from = self.hosts[from].id;
                self.step_site(at, site::Input::Preparing { from, offer, attempt })
            }
            DirectMessage::Attachment(_) | DirectMessage::Fix(_) => self.told_of_vehicle(from, at, word),
            DirectMessage::Early(message) => self.step_site(at, site::Input::Early(self.hosts[from].id, message)),
            DirectMessage::ImageWanted { .. } | DirectMessage::Resumed(_) => Ok(()),
            DirectMessage::News(news) => self.hear_news(from, at, *news),
            DirectMessage::Failover(message) => self.told_of_failover(from, at, message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Faults, Plan};

    #[test]
    fn gossip_continues_above_its_last_number_after_the_clock_was_set_back() {
        let mut world = World::new(Plan::new(7, Faults::NONE), false);
        world.run_until(world.now.after(Millis(10_000))).expect("nothing goes wrong");
        let sequence = |world: &mut World, jump| {
            world.hosts[0].jump = jump;
            world.die(0).and_then(|()| world.start(0)).expect("nothing goes wrong");
            world.run_until(world.now.after(Millis(3_000))).expect("nothing goes wrong");
            world.hosts[0].capacity(world.now).expect("it has measured").sequence
        };
        assert!(sequence(&mut world, 6_000) < sequence(&mut world, 0));
    }

    /// Else the site takes blocks from before the loss for later ones, and votes where it has voted.
    #[test]
    fn no_ledger_is_rebuilt_by_a_clock_that_is_off() {
        let mut world = World::new(Plan::new(7, Faults::NONE), false);
        for (jump, rebuilt) in [(-8_000, false), (8_000, false), (0, true)] {
            world.hosts[0].jump = jump;
            world.rebuild(0).expect("nothing runs yet");
            assert_eq!(world.hosts[0].disk.forgot.is_some(), rebuilt, "{jump}");
        }
    }
}
