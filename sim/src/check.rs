//! The checkers: safety invariants after every event, and liveness once the faults have ended.
//!
//! The invariants apply to honest sites. A Byzantine site may run, keep or lose anything on its own machine, as long as
//! no honest site follows it.

use std::collections::{BTreeMap, BTreeSet};

use godwit_ledger::block::{Header, Height, VoteKind};
use godwit_ledger::replica::{Commit, LedgerMessage};
use godwit_ledger::state::{Auction, State};
use godwit_protocol::auction::award::Award;
use godwit_protocol::capacity::Capacity;
use godwit_protocol::container::Kind;
use godwit_protocol::handoff::files::FileMove;
use godwit_protocol::handoff::{Action, JournalEntry, Task};
use godwit_protocol::policy::Policy;
use godwit_protocol::record::membership::Change;
use godwit_protocol::{Bytes, ContainerId, Epoch, Event, Hash, MilliCpu, OfferId, SiteId, Time, auction};

use crate::engine::Copy;
use crate::host::{CONTAINER_CPU, CONTAINER_MEMORY, FOLLOWER_MEMORY, Host};
use crate::witness::Witness;

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation(pub String);

/// Remembers what later events must not contradict.
#[derive(Debug, Default)]
pub struct Checker {
    owners: BTreeMap<(ContainerId, Epoch), SiteId>,
    /// The highest counter that a client saw.
    acknowledged: BTreeMap<ContainerId, u64>,
    received: BTreeSet<OfferId>,
    /// What was signed, by whom and for which height, round and kind of word.
    signed: BTreeMap<(Height, SiteId, u32, u8), Option<Hash>>,
    /// Records submitted to see whether the mesh is alive, and whether they are committed.
    probes: BTreeMap<ContainerId, bool>,
}

type Check = Result<(), Violation>;

fn refuse(what: String) -> Check {
    Err(Violation(what))
}

impl Checker {
    /// What a block did to the state before it: one owner per container and epoch, epochs rise by one, one receipt an
    /// offer, and none of what an honest source has not yielded, the best bid wins.
    ///
    /// # Errors
    /// What is out of order.
    pub fn committed(&mut self, before: &State, hosts: &[Host], commit: &Commit) -> Check {
        commit.events.iter().try_for_each(|event| self.event(event, before, hosts, commit))
    }

    fn event(&mut self, event: &Event, before: &State, hosts: &[Host], commit: &Commit) -> Check {
        let (container, owner, epoch) = match event {
            Event::Registered { owner, register } => (register.container, *owner, Epoch(1)),
            Event::Received { offer, attempt, container, owner, epoch } => {
                if !self.received.insert(*offer) {
                    return refuse(format!("offer {offer:?} is received twice"));
                }
                was_yielded(before, hosts, offer, *attempt, *owner)?;
                if before.offer_attributes(offer).is_some_and(|tagged| tagged.offer.has::<FileMove>()) {
                    has_all_files(hosts, offer, container, *owner)?;
                } else {
                    keeps_cgroup_version(before, hosts, container, *owner)?;
                }
                (*container, *owner, *epoch)
            }
            Event::Returned { container, owner, epoch, possible_loss, .. } => {
                if *possible_loss {
                    self.acknowledged.remove(container);
                }
                (*container, *owner, *epoch)
            }
            Event::TakenOver { container, owner, epoch, .. }
            | Event::PassedOn { container, owner, epoch, .. }
            | Event::Followed { container, owner, epoch, .. } => (*container, *owner, *epoch),
            Event::Retired { container, .. } => {
                if let Some(done) = self.probes.get_mut(container) {
                    *done = true;
                }
                return Ok(());
            }
            Event::MembershipChanged { change: Change::Rotate(rotation) } => {
                return self.rotated(rotation.body.old, rotation.author, commit);
            }
            Event::Awarded { offer, award } => {
                let Some(known) = commit.state.offer(offer) else { return Ok(()) };
                let is_scored = |event: &Event| matches!(event, Event::Scored { offer: scored, .. } if scored == offer);
                let is_classic = before.strategy().policy == Policy::Classic && !commit.events.iter().any(is_scored);
                // A site may be ranked or not if the same block changes its membership, or the container's constraints.
                let id = &known.body.container;
                let is_constrained =
                    |event: &Event| matches!(event, Event::ContainerTagged { container, .. } if container == id);
                let takes_part = |site: &SiteId| {
                    before.is_eligible(site)
                        && commit.state.is_eligible(site)
                        && commit.state.allows(id, site)
                        && !commit.events.iter().any(is_constrained)
                };
                return best_wins(&commit.committed.block.header, offer, known, award, is_classic, takes_part);
            }
            _ => return Ok(()),
        };
        let last = self.owners.range((container, Epoch(0))..=(container, Epoch(u64::MAX))).next_back();
        let expected = last.map_or(Epoch(1), |((_, epoch), _)| epoch.next());
        if epoch != expected {
            return refuse(format!("{container:?} has epoch {epoch} instead of {expected}"));
        }
        self.owners.insert((container, epoch), owner);
        Ok(())
    }

    /// Whatever a site has goes with it to its new key, and under the old one nothing is anybody's.
    fn rotated(&mut self, old: SiteId, new: SiteId, commit: &Commit) -> Check {
        let mut last: BTreeMap<ContainerId, (Epoch, SiteId)> = BTreeMap::new();
        for ((container, epoch), owner) in &self.owners {
            last.insert(*container, (*epoch, *owner));
        }
        for (container, (epoch, _)) in last.into_iter().filter(|(_, (_, owner))| *owner == old) {
            let Some(known) = commit.state.container(&container) else { continue };
            if (known.owner, known.epoch) != (new, epoch.next()) {
                let (owner, at) = (known.owner, known.epoch);
                return refuse(format!("{container:?} of {old:?}, now {new:?}, is {owner:?}'s at epoch {at}"));
            }
            self.owners.insert((container, epoch.next()), new);
        }
        Ok(())
    }

    /// What an honest site says with its signature: never two things for one round.
    ///
    /// # Errors
    /// What it contradicts.
    pub fn said(&mut self, at: usize, message: &LedgerMessage) -> Check {
        let (author, height, round, kind, block) = match message {
            LedgerMessage::Vote { vote, .. } => {
                let kind = if vote.body.kind == VoteKind::Prevote { 1 } else { 2 };
                (vote.author, vote.body.height, vote.body.round, kind, vote.body.block)
            }
            LedgerMessage::Proposal(proposed) => {
                let body = &proposed.proposal.body;
                (proposed.proposal.author, body.height, body.round, 0, Some(body.block))
            }
            _ => return Ok(()),
        };
        let before = *self.signed.entry((height, author, round, kind)).or_insert(block);
        if before == block {
            return Ok(());
        }
        refuse(format!("site {at} equivocates with {block:?} after {before:?} at height {height}, round {round}"))
    }

    /// A record is submitted that retires this container: it must be committed in the end. True if it is already.
    pub fn probe(&mut self, container: ContainerId) -> bool {
        *self.probes.entry(container).or_insert(false)
    }

    /// What a task did to a copy.
    ///
    /// # Errors
    /// What it broke.
    pub fn performed(
        &mut self,
        now: Time,
        hosts: &[Host],
        at: usize,
        task: &Task,
        before: Option<Copy>,
        witness: &Witness,
    ) -> Check {
        if !hosts[at].is_sound() {
            return Ok(());
        }
        let (container, action) = (task.container, task.action);
        let after = hosts[at].engine.copies.get(&container).copied();
        if let Some(copy @ Copy::Running { .. }) = before {
            self.saw(container, copy.count(now));
            if after.is_none() {
                return refuse(format!("{action:?} dropped the running copy of {container:?} at site {at}"));
            }
        }
        self.keeps(hosts, at, task, before, after)?;
        let began = !matches!(before, Some(Copy::Running { .. })) && matches!(after, Some(Copy::Running { .. }));
        if began {
            self.began(now, hosts, at, container, action, witness)?;
        }
        one_copy(hosts, container)
    }

    /// What a copy that runs elsewhere still lacks is not dropped, nor is half a state taken for a whole one.
    fn keeps(&self, hosts: &[Host], at: usize, task: &Task, before: Option<Copy>, after: Option<Copy>) -> Check {
        let (container, action) = (task.container, task.action);
        let is_frozen = matches!(after, Some(Copy::Frozen { .. }));
        if before.and_then(|copy| copy.lacks()).is_some() && is_frozen {
            return refuse(format!("{container:?} is frozen at site {at} while it lacks pages"));
        }
        let Some(Copy::Frozen { root, .. }) = before else { return Ok(()) };
        let lacks = |host: &&Host| host.engine.copies.get(&container).and_then(Copy::lacks) == Some(root);
        if !is_frozen && hosts.iter().filter(|host| host.is_sound()).any(|host| lacks(&host)) {
            return refuse(format!(
                "{action:?} drops pages that the running copy of {container:?} still needs, at site {at}"
            ));
        }
        Ok(())
    }

    /// Forgets the blocks after this state, which a recovery has dropped.
    pub(crate) fn rewind(&mut self, state: &State) {
        let is_kept = |id: &ContainerId, epoch: Epoch| state.container(id).is_some_and(|known| epoch <= known.epoch);
        self.owners.retain(|(id, epoch), _| is_kept(id, *epoch));
        self.owners.extend(state.containers().map(|(id, known)| ((*id, known.epoch), known.owner)));
        self.received.retain(|offer| state.offer(offer).is_some_and(|auction| auction.receiver().is_some()));
        self.signed.retain(|(height, ..), _| *height <= state.height());
        self.acknowledged.clear();
    }

    /// Whether the ledger has ever had a container.
    pub(crate) fn has_known(&self, container: ContainerId) -> bool {
        self.owners.contains_key(&(container, Epoch(1)))
    }

    /// What a client saw of a container may be lost: so its profile's mode, and an operator, have it.
    pub fn lost(&mut self, container: &ContainerId) {
        self.acknowledged.remove(container);
    }

    fn began(
        &mut self,
        now: Time,
        hosts: &[Host],
        at: usize,
        id: ContainerId,
        action: Action,
        witness: &Witness,
    ) -> Check {
        let known = witness.state().container(&id);
        let owner = known.map(|known| known.owner);
        // It may have another key in the ledger before it has seen so itself.
        let taker = known.and_then(|known| witness.state().taker(&known.open?));
        if !owner.into_iter().chain(taker).any(|site| hosts[at].is_known_as(site)) {
            return refuse(format!("{id:?} runs at site {at} by {action:?}, but its owner is {owner:?}"));
        }
        if known.is_some_and(|known| known.register.profile.kind == Kind::Stateless) {
            self.acknowledged.remove(&id);
            return Ok(());
        }
        let copy = hosts[at].engine.copies[&id];
        if copy.lacks().is_some() && known.is_some_and(|known| known.register.profile.mode.completes_before_resume()) {
            return refuse(format!("{id:?} runs at site {at} and depends on its source, which its mode forbids"));
        }
        let count = copy.count(now);
        let seen = self.acknowledged.get(&id).copied().unwrap_or(0);
        if count < seen {
            return refuse(format!("{id:?} went back from {seen} to {count} by {action:?} at site {at}"));
        }
        Ok(())
    }

    /// A sleeper runs from a checkpoint with this counter. It must be that of its files, and nobody may have seen a later one.
    pub(crate) fn woke(&self, now: Time, hosts: &[Host], at: usize, id: ContainerId, count: u64) -> Check {
        let files = hosts[at].engine.copies.get(&id).map(|copy| copy.count(now));
        let seen = self.acknowledged.get(&id).copied().unwrap_or(0);
        if files != Some(count) || count < seen {
            return refuse(format!(
                "{id:?} wakes at site {at} with {count}, its files have {files:?}, and {seen} was seen"
            ));
        }
        one_copy(hosts, id)
    }

    pub(crate) fn saw(&mut self, container: ContainerId, count: u64) {
        let seen = self.acknowledged.entry(container).or_default();
        *seen = count.max(*seen);
    }

    /// A site that bids keeps room free for the container, and for each that it has taken over and that still arrives;
    /// and it fills itself no further than its limits, whatever it wins.
    ///
    /// # Errors
    /// What it lacks.
    pub fn bid(now: Time, host: &Host, state: &State) -> Check {
        Self::bid_for(now, host, state, false, &[])
    }

    /// As [`Self::bid`]. For a drain or an operator's migration, a site may pass its thresholds, and not its size. The site has
    /// already reserved room for the `later` containers, on which the same step bids after this bid.
    pub(crate) fn bid_for(now: Time, host: &Host, state: &State, is_requested: bool, later: &[ContainerId]) -> Check {
        let Some(Capacity { mut memory, mut cpu, .. }) = host.capacity(now).filter(|_| host.is_sound()) else {
            return Ok(());
        };
        let arriving = state.offers().filter(|(_, auction)| auction.receiver() == Some(host.id));
        // One that sleeps here already takes no room until it wakes.
        let arriving = arriving.filter(|(_, auction)| !host.engine.sleepers.contains_key(&auction.body.container));
        // The measured use of an arriving container is part of the site's load, and need not be reserved too.
        let running = host.load().containers;
        let needed = arriving.fold((CONTAINER_MEMORY, CONTAINER_CPU), |(memory, cpu), (_, auction)| {
            let used = running.get(&auction.body.container).copied().unwrap_or_default();
            (
                memory.plus(group_memory(state, &auction.body.container).minus(used.memory)),
                cpu.plus(CONTAINER_CPU.minus(used.cpu)),
            )
        });
        if memory.reserved < needed.0 || cpu.reserved < needed.1 {
            return refuse(format!("{:?} bids and keeps only {} and {} free", host.id, memory.reserved, cpu.reserved));
        }
        if memory.used.plus(memory.reserved) > memory.total || cpu.used.plus(cpu.reserved) > cpu.total {
            return refuse(format!("{:?} bids on more than fits: {memory:?}, {cpu:?}", host.id));
        }
        for container in later {
            memory.reserved = memory.reserved.minus(group_memory(state, container));
            cpu.reserved = cpu.reserved.minus(CONTAINER_CPU);
        }
        let limits = &host.config().limits;
        if !is_requested && (memory.load_with(Bytes(0)) > limits.memory || cpu.load_with(MilliCpu(0)) > limits.cpu) {
            return refuse(format!("{:?} bids beyond its limits: {memory:?}, {cpu:?}", host.id));
        }
        Ok(())
    }

    /// All is whole: every offer has ended, each container runs once, at its owner, which could offer it again, nothing
    /// is left over, and what was submitted is committed. Offers between sites that lie or are lost are theirs.
    ///
    /// # Errors
    /// The first thing that has not settled.
    pub fn settled(&self, now: Time, hosts: &[Host], witness: &Witness) -> Check {
        let state = witness.state();
        let sound = |site: &SiteId| hosts.iter().any(|host| host.id == *site && host.is_sound());
        let theirs = |offer: &OfferId| {
            let parties = state.offer(offer).map(|auction| (auction.source, auction.winner()));
            parties.is_some_and(|(source, winner)| !sound(&source) && winner.is_none_or(|winner| !sound(&winner)))
        };
        if let Some((id, auction)) = state.offers().find(|(id, _)| !theirs(id)) {
            return refuse(format!("offer {id:?} is still open at {:?}, attempt {}", auction.phase, auction.attempt));
        }
        // A container can pass to a standby that has no copy yet, from a site that then lies or is lost.
        let is_lost = |id: &ContainerId| {
            let has_copy = |host: &Host| {
                let has_checkpoint = host.process.as_ref().is_none_or(|its| its.failover.copy(id).is_some());
                host.is_sound() && (has_checkpoint || host.engine.copies.contains_key(id))
            };
            state.recovery(id).is_some()
                && state.holders(id).iter().any(|holder| !sound(&holder.site))
                && !hosts.iter().any(has_copy)
        };
        for (id, known) in state.containers().filter(|(id, _)| !is_lost(id) && state.leader(id) == **id) {
            let is_with_liar = hosts.iter().any(|host| host.id == known.owner && host.lies);
            for (at, host) in hosts.iter().enumerate().filter(|(_, host)| host.is_sound()) {
                match (host.engine.copies.get(id), host.id == known.owner) {
                    (Some(Copy::Running { lacks: None, .. }), true) | (None, false) => {}
                    (Some(_), false) if is_with_liar && state.keeps_own_copy(&host.id, id) => {}
                    (copy, owns) => return refuse(format!("site {at} (owner: {owns}) has {copy:?} of {id:?}")),
                }
            }
        }
        for (at, host) in hosts.iter().enumerate().filter(|(_, host)| host.is_sound()) {
            if host.disk.height != witness.height() {
                return refuse(format!("site {at} is at block {} of {}", host.disk.height, witness.height()));
            }
            if !host.engine.is_idle() {
                return refuse(format!("the engine of site {at} is still busy"));
            }
            if let Some(promise) = host.binding().iter().find(|promise| !theirs(&promise.offer())) {
                return refuse(format!("site {at} still has the journal entry {promise:?}"));
            }
            let standing_by = state
                .all_protected()
                .filter(|(id, known, _)| known.owner != host.id && state.keeps_checkpoint(&host.id, id));
            let room = standing_by.fold(Bytes(0), |sum, (id, ..)| sum.plus(group_memory(state, &id)));
            if let Some(Capacity { memory, .. }) = host.capacity(now).filter(|has| has.memory.reserved != room) {
                return refuse(format!("site {at} still reserves {}", memory.reserved));
            }
            let stuck = state.containers().find(|(id, known)| {
                known.owner == host.id
                    && state.leader(id) == **id
                    && !is_lost(id)
                    && !state.must_stay(id)
                    && !host.may_offer(now, id)
            });
            if let Some((id, _)) = stuck.filter(|_| state.is_eligible(&host.id)) {
                return refuse(format!("site {at} owns {id:?} and cannot offer it"));
            }
        }
        match self.probes.iter().find(|(_, done)| !**done) {
            Some((id, _)) => refuse(format!("the record that retires {id:?} is not committed")),
            None => Ok(()),
        }
    }
}

/// The memory of a container with its followers.
fn group_memory(state: &State, leader: &ContainerId) -> Bytes {
    state.group_members(leader).iter().skip(1).fold(CONTAINER_MEMORY, |sum, _| sum.plus(FOLLOWER_MEMORY))
}

/// Whatever an event did, no container runs twice without a fence, unless an operator has given up one of the copies.
///
/// # Errors
/// Which one does.
pub fn one_copy(hosts: &[Host], container: ContainerId) -> Check {
    let runs = |host: &&Host| {
        matches!(host.engine.copies.get(&container), Some(Copy::Running { .. }))
            && !host.protection.fences.contains_key(&container)
            && !host.alone.written_off.contains(&container)
    };
    let running = hosts.iter().filter(|host| host.is_sound()).filter(runs).count();
    if running > 1 { refuse(format!("two copies of {container:?} run")) } else { Ok(()) }
}

/// An honest source has promised, on its disk, what this site has taken over in this attempt.
fn was_yielded(before: &State, hosts: &[Host], offer: &OfferId, attempt: u32, target: SiteId) -> Check {
    let Some(auction) = before.offer(offer) else { return Ok(()) };
    let is_it = |promise: &JournalEntry| match promise {
        JournalEntry::Yield(body) => (body.offer, body.attempt, body.target) == (*offer, attempt, target),
        _ => false,
    };
    let source = hosts.iter().find(|host| host.is_sound() && host.is_known_as(auction.source));
    if source.is_some_and(|source| !source.disk.journal.iter().any(is_it)) {
        return refuse(format!("offer {offer:?} is received by {target:?}, to which its source has not yielded"));
    }
    Ok(())
}

/// The honest target of a move of files has completed them before its `Receipt`.
fn has_all_files(hosts: &[Host], offer: &OfferId, container: &ContainerId, target: SiteId) -> Check {
    let host = hosts.iter().find(|host| host.is_sound() && host.is_known_as(target));
    match host.and_then(|host| host.engine.copies.get(container)) {
        Some(Copy::Fetched { offer: its, whole: false, .. }) if its == offer => {
            refuse(format!("{container:?} is received by {target:?} before its files are complete"))
        }
        _ => Ok(()),
    }
}

/// A stateful container does not move between honest sites with different cgroup versions.
fn keeps_cgroup_version(before: &State, hosts: &[Host], container: &ContainerId, target: SiteId) -> Check {
    let cgroup = |site: SiteId| {
        let host = hosts.iter().find(|host| host.id == site && !host.lies)?;
        Some(host.capabilities.host.cgroup)
    };
    let stateful = before.container(container).filter(|known| known.register.profile.kind == Kind::Stateful);
    match stateful.and_then(|known| cgroup(known.owner)).zip(cgroup(target)) {
        Some((from, to)) if from != to => refuse(format!("{container:?} moves from cgroup v{from} to v{to}")),
        _ => Ok(()),
    }
}

/// The award ranks all bidders, the best score first, and ties by a hash over the parent block. Scores are recomputed only
/// for the policy `classic`, which needs no attributes.
fn best_wins(
    header: &Header,
    id: &OfferId,
    known: &Auction,
    award: &Award,
    is_classic: bool,
    takes_part: impl Fn(&SiteId) -> bool,
) -> Check {
    let tie = |site: &SiteId| Hash::of_parts("godwit/tie", &[&header.parent.0, &id.0, &site.0]);
    let awarded: Vec<SiteId> = award.ranking.iter().map(|ranked| ranked.site).collect();
    let score = |site: &SiteId, bid| match award.ranking.iter().find(|ranked| ranked.site == *site) {
        Some(ranked) if !is_classic => ranked.score,
        _ => auction::score(&known.body, site, bid),
    };
    let mut ranked: Vec<_> = known
        .bids
        .iter()
        .filter(|(site, _)| takes_part(site) || awarded.contains(site))
        .map(|(site, bid)| (std::cmp::Reverse(score(site, bid)), tie(site), *site))
        .collect();
    ranked.sort_unstable();
    let expected: Vec<SiteId> = ranked.into_iter().map(|(.., site)| site).collect();
    if expected == awarded {
        Ok(())
    } else {
        refuse(format!("offer {id:?} is awarded to {awarded:?}, not {expected:?}"))
    }
}
