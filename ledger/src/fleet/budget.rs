//! Decides whether a fleet of replicas can spare members now, for a rollout, a drain, a restart or a reboot.
//!
//! A healthy replica may stop if another one serves, and no more replicas are then out of service than the parallelism allows.
//! If failures have used that number up, replicas stop one at a time. A parallelism that covers all replicas waives the budget.
//!
//! The ledger has no health, so each site decides by the owners' reports. The order of turns and offers in the ledger settles
//! which of two sites goes first.

use std::fmt;

use godwit_protocol::fleet::{RolloutPolicy, Rule, Slot};
use godwit_protocol::record::fleet::Stage;
use godwit_protocol::{ContainerId, SiteId, Time};

use super::{Fleet, FleetMember};
use crate::state::State;

/// A member's health, as one site knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// It answers requests.
    Healthy,
    /// It runs, and its health check has no result yet.
    Starting,
    /// It is stopped, unhealthy or in a crash loop, so that stopping it costs nothing.
    Sick,
    /// Its site is silent, or has not reported it.
    Unknown,
}

/// The reason why a fleet cannot spare a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// Other replicas serve, but too many are out of service.
    Parallelism,
    /// No other replica serves yet, but one is starting, moving or being updated.
    LastForNow,
    /// No other replica serves or is about to.
    Last,
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Parallelism => "more replicas would be down than the update parallelism allows",
            Self::LastForNow => "no other replica is back in service yet",
            Self::Last => "no other replica is healthy",
        })
    }
}

/// A member's claim to the budget, the strongest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Offer(Time, ContainerId),
    Turn(Time, ContainerId),
    Unclaimed,
}

impl Fleet {
    /// The reason why these members must not stop together now.
    pub fn shortage(
        &self,
        state: &State,
        stopping: &[ContainerId],
        policy: &RolloutPolicy,
        now: Time,
        reported: impl Fn(&ContainerId) -> Condition,
    ) -> Option<Shortage> {
        let replicas = self.budgeted_replicas(policy)?;
        let condition = |id: &ContainerId| self.judged(state, id, reported(id));
        let is_loss = |id: &&ContainerId| {
            self.members.get(id).is_some_and(|its| matches!(its.stage, Stage::Serving | Stage::Withdrawn))
                && condition(id) != Condition::Sick
        };
        let losses: Vec<&ContainerId> = stopping.iter().filter(is_loss).collect();
        let own = losses.iter().map(|id| self.priority(state, id, now)).max()?;

        let (mut serving, mut expects_one) = (0, self.turns.values().any(|turn| turn.fills && !turn.is_overdue));
        for (id, FleetMember { slot, stage }) in self.members.iter().filter(|(id, _)| !stopping.contains(id)) {
            let is_ahead = self.priority(state, id, now) < own;
            match (stage, condition(id)) {
                (Stage::Withdrawn | Stage::Trial, _) => expects_one |= self.turn_start(slot).is_some(),
                (Stage::Serving, Condition::Healthy) if !is_ahead => serving += 1,
                (Stage::Serving, Condition::Healthy | Condition::Starting) => expects_one = true,
                (Stage::Serving, Condition::Sick | Condition::Unknown) | (Stage::Resting | Stage::Leaving, _) => {}
            }
        }
        let fits = serving + policy.parallelism >= replicas || losses.len() == 1 && !expects_one;
        match serving {
            0 if expects_one => Some(Shortage::LastForNow),
            0 => Some(Shortage::Last),
            _ => (!fits).then_some(Shortage::Parallelism),
        }
    }

    /// The number of replicas, if the fleet has a budget under a policy.
    pub(super) fn budgeted_replicas(&self, policy: &RolloutPolicy) -> Option<u16> {
        let Rule::Replicas(count) = self.terms.rule else { return None };
        (self.is_active() && (1..count).contains(&policy.parallelism)).then_some(count)
    }

    /// Counts a starting member as sick if no member has ever passed a trial with its revision. Its check may have a long start period.
    pub(super) fn judged(&self, state: &State, id: &ContainerId, reported: Condition) -> Condition {
        let revision = || self.revision(state.fleet_revision(id)?);
        let is_unproven = reported == Condition::Starting && revision().is_some_and(|its| !its.has_passed);
        if is_unproven { Condition::Sick } else { reported }
    }

    fn priority(&self, state: &State, id: &ContainerId, now: Time) -> Priority {
        let offer = state.container(id).and_then(|known| state.offer(&known.open?));
        match (offer, self.turn_start(&self.members[id].slot)) {
            (Some(auction), _) => Priority::Offer(auction.opened, *id),
            (None, Some(begins)) if begins <= now => Priority::Turn(begins, *id),
            _ => Priority::Unclaimed,
        }
    }

    /// The time from which a slot's turn runs, unless its site is silent.
    fn turn_start(&self, slot: &Slot) -> Option<Time> {
        self.turns.get(slot).filter(|turn| !turn.is_overdue)?.begins
    }
}

impl State {
    /// A site's replicas that their fleets cannot spare for a restart, each taken by itself.
    pub fn needed_replicas(
        &self,
        site: &SiteId,
        now: Time,
        reported: impl Fn(&ContainerId) -> Condition,
    ) -> Vec<(ContainerId, Shortage)> {
        let needed = |id: &ContainerId| {
            let fleet = self.fleet_of(id)?;
            Some((*id, fleet.shortage(self, &[*id], &fleet.terms.update, now, &reported)?))
        };
        self.containers_of(site).filter_map(|(id, _)| needed(id)).collect()
    }
}
