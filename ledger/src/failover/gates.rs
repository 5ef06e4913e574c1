//! Decides which sites must have a container's synced writes before its replies pass, and keeps the ledger's [`InStep`] true.
//!
//! ```text
//!  gate:     shut ---> open -----------> waits for S ---------------> waits for S ---> open
//!  ledger:       Stale     S has a copy      S has all writes: InStep     S is silent: Stale
//! ```
//!
//! Invariant: a gate waits for every site that the ledger calls in step, or could by a record that is under way.
//! Invariant: a gate is shut until a record of this process has committed, which voids the records of earlier processes. That of
//! a container which has never had a checkpoint is open.
//! Invariant: performs no IO. The host shuts the gate of a container that arrives or restarts with its machine, and performs the
//! effects in order.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::planted::{self, Bug};
use godwit_protocol::record::failover::{CopyStatus, Currency, FailoverChange};
use godwit_protocol::{ContainerId, Epoch, Millis, SiteId, Time};

use super::AGAIN;
use crate::block::Height;
use crate::state::{InStep, Standby, State};

/// The longest wait of a reply for a site, after which the host reports [`Input::Stalled`].
pub const STALL: Millis = Millis(3_000);

/// The condition on which a container's replies pass once it has synced a write. When a gate ceases to be shut, all the container's
/// files count as just synced: a reply may have waited since its last site, or since the last process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gate {
    /// They wait.
    Shut,
    /// They pass at once.
    Open,
    /// They pass once each of these sites has that write on its disk.
    WaitsFor {
        /// One site, or two while a standby is replaced.
        sites: BTreeSet<SiteId>,
        /// The [`InStep::since`] for which the gate was set.
        since: Height,
    },
}

/// An input to [`Gates`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time has passed, or a block was committed.
    Tick,
    /// The standby of this term has stored a complete checkpoint.
    Copied(ContainerId, Height),
    /// A site of the gate with this `since` has every write that was synced before that gate was set.
    CaughtUp(ContainerId, SiteId, Height),
    /// A reply has waited [`STALL`] for a site.
    Stalled(ContainerId, SiteId),
}

/// A request to the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Set a container's gate.
    Set(ContainerId, Gate),
    /// Take a checkpoint now: a standby needs one before it can catch up. It must not replace later writes in that site's store.
    Copy(ContainerId),
    /// Append a record.
    Append(FailoverChange),
}

/// The state machine for all protected containers of one site's process.
#[derive(Debug)]
pub struct Gates {
    me: SiteId,
    process: u64,
    held: BTreeMap<ContainerId, Held>,
}

#[derive(Debug, Default)]
struct Held {
    epoch: Epoch,
    gate: Option<Gate>,
    /// The term of the standby that has stored a checkpoint since the last stall.
    copied: Option<Height>,
    round: Round,
}

/// The progress towards the next statement. It begins anew when one commits.
#[derive(Debug, Default)]
struct Round {
    follows: Option<Height>,
    candidate: Option<Candidate>,
    stalled: BTreeSet<SiteId>,
    appended: Option<(Currency, Time)>,
    has_ordered_copy: bool,
}

/// A standby that is about to be in step.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    site: SiteId,
    term: Height,
    has_caught_up: bool,
}

impl Gates {
    /// For a process that starts now, and finds these containers with a gate. `process` is random.
    #[must_use]
    pub fn new(me: SiteId, process: u64, gated: impl IntoIterator<Item = ContainerId>) -> Self {
        Self { me, process, held: gated.into_iter().map(|id| (id, Held::default())).collect() }
    }

    /// The effects of an input, at an uptime. `is_exempt` is [`Failover::is_exempt`](super::Failover::is_exempt).
    pub fn step(
        &mut self,
        now: Time,
        state: &State,
        is_exempt: impl Fn(&ContainerId) -> bool,
        input: Input,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        self.follow(state, &mut effects);
        self.note(input);
        for (&container, held) in &mut self.held {
            let entry = state.in_step(&container);
            let ours = entry.filter(|entry| (entry.epoch, entry.process) == (held.epoch, self.process));
            let behind =
                state.standby(&container).filter(|its| ours.is_some_and(|entry| entry.standby != Some(its.site)));
            match behind {
                Some(&Standby { site, term, .. }) if held.copied == Some(term) => {
                    held.round.candidate.get_or_insert(Candidate { site, term, has_caught_up: false });
                }
                Some(_) if !std::mem::replace(&mut held.round.has_ordered_copy, true) => {
                    effects.push(Effect::Copy(container))
                }
                _ => {}
            }
            let gate = match ours {
                Some(entry) => held.round.gate(entry),
                None if is_exempt(&container) => Gate::Open,
                None => Gate::Shut,
            };
            if held.gate.as_ref() != Some(&gate) {
                effects.push(Effect::Set(container, held.gate.insert(gate).clone()));
            }
            let is_due = |currency: &Currency| {
                held.round.appended.is_none_or(|(last, at)| last != *currency || now.since(at) >= AGAIN)
                    && state.check_may_seek(&container).is_ok()
            };
            if let Some(currency) = held.round.next(state, &container, ours).filter(is_due) {
                held.round.appended = Some((currency, now));
                let (epoch, follows, process) = (held.epoch, held.round.follows, self.process);
                let status = CopyStatus { container, epoch, follows, process, currency };
                effects.push(Effect::Append(FailoverChange::CopyStatus(status)));
            }
        }
        effects
    }

    /// Follows the ledger's owners, protections and statements.
    fn follow(&mut self, state: &State, effects: &mut Vec<Effect>) {
        self.held.retain(|id, _| {
            let is_ours = state.container(id).is_some_and(|known| known.owner == self.me);
            let stays = is_ours && state.keeps_writes(id);
            effects.extend((!stays).then(|| Effect::Set(*id, if is_ours { Gate::Open } else { Gate::Shut })));
            stays
        });
        for (id, known, _) in state.protected_of(&self.me).filter(|(id, ..)| state.keeps_writes(id)) {
            let held = self.held.entry(id).or_default();
            if held.epoch != known.epoch {
                *held = Held { epoch: known.epoch, ..Held::default() };
            }
            let follows = state.in_step(&id).map(|entry| entry.since);
            if held.round.follows != follows {
                held.round = Round { follows, ..Round::default() };
            }
        }
    }

    fn note(&mut self, input: Input) {
        let (Input::Copied(id, _) | Input::CaughtUp(id, ..) | Input::Stalled(id, _)) = input else { return };
        let Some(Held { copied, round, .. }) = self.held.get_mut(&id) else { return };
        match input {
            Input::Copied(_, term) => *copied = Some(term),
            Input::CaughtUp(_, site, since) if round.follows == Some(since) => {
                round.candidate.iter_mut().for_each(|candidate| candidate.has_caught_up |= candidate.site == site);
            }
            Input::Stalled(_, site) => {
                round.stalled.insert(site);
                *copied = None;
            }
            _ => {}
        }
    }
}

impl Round {
    fn gate(&self, entry: &InStep) -> Gate {
        let mut sites = BTreeSet::from_iter(entry.standby.into_iter().chain(self.candidate.map(|its| its.site)));
        if planted::is(Bug::GoOnBeforeStaleCommits) {
            sites.retain(|site| !self.stalled.contains(site));
        }
        if sites.is_empty() { Gate::Open } else { Gate::WaitsFor { sites, since: entry.since } }
    }

    /// The statement that is due. `ours` is the ledger's last one, if this process has made it at this epoch.
    fn next(&self, state: &State, id: &ContainerId, ours: Option<&InStep>) -> Option<Currency> {
        let present = state.standby_in_step(id).filter(|site| !self.stalled.contains(site));
        let without_candidate = if present.is_some() { Currency::StillInStep } else { Currency::Stale };
        let is_able = |Candidate { site, term, .. }| {
            !self.stalled.contains(&site)
                && state.standby(id).is_some_and(|standby| (standby.site, standby.term) == (site, term))
        };
        match (ours, self.candidate) {
            (None, _) => Some(without_candidate),
            // Only a committed record voids the candidate's, and so frees the gate of it.
            (_, Some(candidate)) if !is_able(candidate) => Some(without_candidate),
            (_, Some(Candidate { term, has_caught_up: true, .. })) => Some(Currency::InStep { term }),
            (Some(entry), _) => (entry.standby != present).then_some(Currency::Stale),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::failover::protected_at;
    use crate::testing::{container, site};

    /// The gate that a new process sets first for a protected container that it finds with one.
    fn first_gate(rules: u16, is_exempt: bool) -> Effect {
        let mut gates = Gates::new(site(0), 7, [container(1)]);
        gates.step(Time(0), &protected_at(rules).state, |_| is_exempt, Input::Tick).remove(0)
    }

    #[test]
    fn a_new_process_shuts_a_gate_only_where_a_standby_could_be_in_step() {
        let [shut, open] = [Gate::Shut, Gate::Open].map(|gate| Effect::Set(container(1), gate));
        assert_eq!([first_gate(6, false), first_gate(6, true), first_gate(5, false)], [shut, open.clone(), open]);
    }
}
