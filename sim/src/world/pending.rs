//! Changes while cut off: users deploy, update and remove a site's containers, and the site submits the records later.
//!
//! Names and addresses come from small pools, so that two sites often take the same.

use std::collections::BTreeSet;

use godwit_ledger::alone::doubt;
use godwit_ledger::pending::{Conflict, Resolution, subject};
use godwit_ledger::state::State;
use godwit_protocol::bounded::Text;
use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::operator::Home;
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::record::revision::RevisionChange;
use godwit_protocol::site::{Input, OperatorCommand};
use godwit_protocol::{Address, ContainerId, Message, Millis, OfferId, Signed, Time};

use super::found::register;
use super::{Happening, World};
use crate::check::Violation;
use crate::engine::Copy;
use crate::marks::Mark;

/// The size of the pools of names and addresses.
const POOL: u8 = 4;

/// A site deploys nothing while it has so many copies, so that it keeps room for handoffs.
const CROWDED: usize = 4;

/// The time after which a change is submitted again: its last record has expired by then.
const AGAIN: Millis = Millis(31_000);

/// The first byte of a deployed container's id.
const DEPLOYED: u8 = 0xde;

/// The containers that users have deployed.
#[derive(Debug, Default)]
pub(super) struct Deployments {
    count: u64,
    /// Those that nobody has removed or given up.
    pub wanted: BTreeSet<ContainerId>,
    /// Each with the site that has removed it. A recovery that bans that site may drop the removal.
    removed: BTreeSet<(usize, ContainerId)>,
}

/// Whether a user has deployed a container during the run. Such a container is never protected.
pub(super) const fn is_deployed(container: &ContainerId) -> bool {
    container.0[0] == DEPLOYED
}

impl World {
    /// Derives the state that an awake site acts on, and settles the conflicts of its pending changes.
    pub(super) fn project(&mut self, at: usize) -> Result<Option<State>, Violation> {
        if !self.hosts[at].alone.pending.is_empty() {
            // The site renounces the offers of containers with a pending change.
            self.step_site(at, Input::Tick)?;
        }
        let host = &mut self.hosts[at];
        let Some(process) = host.process.as_mut().filter(|its| its.brain.is_awake()) else { return Ok(None) };
        let (renounced, before): (Vec<OfferId>, _) = (process.brain.renounced().collect(), host.alone.pending.len());
        let (state, conflicts) = host.alone.pending.project(process.replica.state(), host.id, &renounced);
        process.brain.keep_here(host.alone.pending.containers());
        if host.alone.pending.len() < before || !conflicts.is_empty() {
            host.alone.memory.submits = Time(0);
        }
        conflicts.into_iter().try_for_each(|conflict| self.resolve(at, conflict))?;
        let alone = &mut self.hosts[at].alone;
        for (container, address) in alone.pending.restarts().collect::<Vec<_>>() {
            alone.addresses.insert(container, address);
            alone.pending.restarted(container, address);
        }
        Ok(Some(state))
    }

    fn resolve(&mut self, at: usize, conflict: Conflict) -> Result<(), Violation> {
        self.say(|| format!("         site {at}: {conflict:?}"));
        match conflict.resolution {
            Resolution::Renamed(_) => self.mark(Mark::PendingRenamed),
            Resolution::Readdressed(_) => self.mark(Mark::PendingReaddressed),
            Resolution::VolumeRenamed(_) => self.mark(Mark::PendingVolumeRenamed),
            // Nothing else takes a container with a pending change from its site.
            Resolution::Refused(_) if self.lost_sites.abandoned.contains(&conflict.container) => {
                self.mark(Mark::PendingRefused);
            }
            Resolution::Refused(why) => {
                return Err(Violation(format!("the pending change of {:?} at site {at}: {why}", conflict.container)));
            }
        }
        Ok(())
    }

    /// A user changes one container now and then, mostly while the site is alone. `state` is the site's provisional one.
    pub(super) fn change_containers(&mut self, at: usize, mut state: State) -> Result<(), Violation> {
        let (is_alone, host) = (self.is_alone(at), &self.hosts[at]);
        let on_trial = state.trials().into_iter().find(|id| state.container(id).is_some_and(|it| it.owner == host.id));
        let change = match on_trial {
            Some(container) => self.end_trial(&state, container),
            None if self.now < self.until && self.dice.chance(if is_alone { 2_500 } else { 400 }) => {
                self.draw_change(at, &state)
            }
            None => None,
        };
        let Some(message) = change else { return Ok(()) };
        let (container, clock) = (subject(&message).expect("it can be pending"), self.hosts[at].clock(self.now));
        let host = &mut self.hosts[at];
        let Some(process) = &mut host.process else { return Ok(()) };
        if host.is_full || host.alone.pending.push(&mut state, host.id, clock, message.clone()).is_err() {
            return Ok(());
        }
        process.brain.keep_here(host.alone.pending.containers());
        self.say(|| format!("         site {at}: pending {} of {container:?}", message.name()));
        if is_alone {
            self.mark(Mark::ChangedAlone);
        }
        match message.untagged() {
            Message::Register(register) => {
                self.hosts[at].alone.addresses.insert(container, register.address);
                self.deployments.wanted.insert(container);
                return self.run_anew(at, container);
            }
            Message::Retire(_) => {
                let host = &mut self.hosts[at];
                host.engine.copies.remove(&container);
                self.deployments.wanted.remove(&container);
                self.deployments
                    .removed
                    .extend((!host.alone.written_off.contains(&container)).then_some((at, container)));
            }
            _ => {}
        }
        Ok(())
    }

    fn draw_change(&mut self, at: usize, state: &State) -> Option<Message> {
        let (host, journal) = (&self.hosts[at], self.hosts[at].binding());
        let is_at_rest = |(id, copy): &(&ContainerId, &Copy)| {
            matches!(copy, Copy::Running { .. })
                && host.engine.current(id).is_none()
                && doubt(state, &host.id, &journal, id).is_none()
                && (is_deployed(id) || !self.plan.protected)
        };
        let at_rest: Vec<ContainerId> = host.engine.copies.iter().filter(is_at_rest).map(|(id, _)| *id).collect();
        if host.engine.copies.len() < CROWDED && self.dice.chance(4_000) {
            return Some(self.deployment(at, state));
        }
        let container = *at_rest.get(self.dice.index(at_rest.len()))?;
        match self.dice.below(3) {
            0 if is_deployed(&container) => Some(Message::Retire(Retire { container })),
            // Its offer may be committed after the next change.
            1 => {
                self.put(Millis(0), Happening::Wished(at, OperatorCommand::Migrate { container, prefer: None }));
                None
            }
            _ => {
                let host = &self.hosts[at];
                let mut next = state.next_revision(&container, host.clock(self.now).after(Millis(10_000)))?;
                next.image.reference = Text::clipped(&format!("counter:{}", next.number));
                let signed = Signed::sign(&self.mesh, &host.key, next).ok()?.into_signed();
                Some(RevisionChange::Begin(Box::new(signed)).into())
            }
        }
    }

    fn deployment(&mut self, at: usize, state: &State) -> Message {
        self.deployments.count += 1;
        let mut id = [DEPLOYED; 16];
        // A suffix is made of the first bytes.
        id[1..9].copy_from_slice(&self.deployments.count.to_le_bytes());
        let [name, octet] = self.dice.bytes::<2>().map(|byte| byte % POOL);
        let address = Address([10, 77, 0x70, octet + 1].into());
        let plain = register(ContainerId(id), Kind::Stateful, Mode::PreCopy, address, Millis(0));
        let site = self.hosts[at].id;
        let home = Home { site, mandate: Some(self.mandate(site)), tenant: None };
        let register = Register { name: Text::clipped(&format!("app{name}")), ..plain };
        Message::Register(register).with_attributes(super::volumes::with_volume(state, &home))
    }

    fn end_trial(&mut self, state: &State, container: ContainerId) -> Option<Message> {
        let number = state.trial(&container)?;
        match self.dice.below(4) {
            0 => Some(RevisionChange::Keep { container, number }.into()),
            1 => Some(RevisionChange::RollBack { container, number, reason: Text::clipped("not healthy") }.into()),
            _ => None,
        }
    }

    /// Submits the oldest pending change, also while the site is cut off: such a record may be committed after all.
    pub(super) fn submit_pending(&mut self, at: usize) -> Result<(), Violation> {
        let (clock, host) = (self.hosts[at].clock(self.now), &mut self.hosts[at]);
        let registrations_expire = *host.alone.memory.registrations_expire.get_or_insert(self.now.after(AGAIN));
        let Some(process) = host.process.as_ref().filter(|_| self.now >= host.alone.memory.submits) else {
            return Ok(());
        };
        let Some(message) = host.alone.pending.next(process.replica.state(), &host.key, clock) else { return Ok(()) };
        // A registration that was submitted twice could be committed again after its container's removal.
        if matches!(message.untagged(), Message::Retire(_)) && self.now < registrations_expire {
            return Ok(());
        }
        host.alone.memory.submits = self.now.after(AGAIN);
        self.write(at, message)
    }

    /// In the end the ledger has all changes of the sites that are left, and the addresses that their containers run with.
    pub(super) fn check_submitted(&self) -> Result<(), Violation> {
        let state = self.witness.state();
        for (at, host) in self.hosts.iter().enumerate().filter(|(_, host)| host.is_sound()) {
            let unknown = host.engine.copies.keys().find(|id| state.container(id).is_none());
            if let Some(id) = unknown.filter(|id| self.deployments.wanted.contains(id)) {
                return Err(Violation(format!("site {at} runs {id:?}, which the ledger lacks")));
            }
            if let Some((id, _)) = host.alone.pending.iter().next() {
                return Err(Violation(format!("a change of {id:?} is still pending at site {at}")));
            }
            let differs = |(id, address): &(&ContainerId, &Address)| {
                state.container(id).is_some_and(|known| known.register.address != **address)
            };
            let mut started = host.alone.addresses.iter().filter(|(id, _)| self.deployments.wanted.contains(id));
            if let Some((id, address)) = started.find(differs) {
                return Err(Violation(format!("{id:?} runs with {address}, and the ledger has another address")));
            }
            let is_its = |id: &&ContainerId| state.container(id).is_some_and(|known| known.owner == host.id);
            let mut removed = self
                .deployments
                .removed
                .iter()
                .filter(|(by, id)| *by == at && !self.lost_sites.abandoned.contains(id))
                .map(|(_, id)| id);
            if let Some(id) = removed.find(is_its) {
                return Err(Violation(format!("{id:?} was removed at site {at}, and is still in the ledger")));
            }
        }
        Ok(())
    }
}
