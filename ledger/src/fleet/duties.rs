//! Derives a site's next steps for a fleet. The daemon and the simulator carry them out.
//!
//! Invariant: no IO and no memory. A step that a crash has cut short is derived again, so each can be repeated.

use std::collections::BTreeSet;

use godwit_protocol::bounded::Text;
use godwit_protocol::constraints::Exclusion;
use godwit_protocol::fleet::{Rule, Slot};
use godwit_protocol::record::fleet::{FleetChange, Stage, Verdict};
use godwit_protocol::{ClientId, ContainerId, Hash, Millis, SiteId, Time};

use super::bidding::WINDOW;
use super::{Condition, Fleet, FleetMember, KEEPERS, REPORT_LIFE, Shortage, Turn};
use crate::state::State;

/// The fewest sites that bid at once. The others of a large mesh follow if slots stay empty.
const BIDDERS: usize = 16;

/// The time that a site leaves to each one before it to become a keeper.
const KEEPER_WAIT: Millis = Millis(15_000);

/// The time without progress after which a site reports that its replica waits for the budget. Reports of health lag behind the ledger.
const BLOCKED_AFTER: Millis = Millis(15_000);

/// The obstacle that the site then reports.
const LAST_REPLICA: &str = "it is the last healthy replica, and is updated once another one serves. Start or add one, or \
    accept an outage with `--update-parallelism 0`";

/// Its continuation for a stop-first fleet. A start-first fleet that meets the obstacle has a member that must stop first.
const START_FIRST: &str = ". If it and its image have no volume, use `--update-order start-first`";

/// What a site knows beside the ledger.
pub trait LocalView {
    /// Whether it takes new containers.
    fn is_accepting(&self) -> bool;
    /// Whether it is being drained.
    fn is_draining(&self) -> bool;
    /// Whether it still runs a container that can leave.
    fn has_movable(&self) -> bool;
    /// Whether it has admitted the specification with this digest, and has its image.
    fn is_prepared(&self, digest: &Hash) -> bool;
    /// Whether it has stopped one of its containers on purpose.
    fn has_stopped(&self, container: &ContainerId) -> bool;
    /// Whether one of its containers sleeps.
    fn is_asleep(&self, _container: &ContainerId) -> bool {
        false
    }
    /// The health of a member at any site.
    fn condition(&self, _member: &ContainerId) -> Condition {
        Condition::Healthy
    }
    /// Whether another site announces that it takes new containers.
    fn is_peer_accepting(&self, _site: &SiteId) -> bool {
        true
    }
    /// Whether it knows that one of its members must stop to get the fleet's target.
    fn stops_to_update(&self, _fleet: &Fleet, _member: &ContainerId) -> bool {
        false
    }
    /// The clients that are attached to it.
    fn served_clients(&self) -> Vec<ClientId> {
        Vec::new()
    }
    /// The time for which another site has been silent while this one heard a quorum; 0 for one that is heard.
    fn silence(&self, site: &SiteId) -> Millis;
}

/// The subject of a duty. A site carries out one duty at a time in each lane of a fleet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// The specification and the image of a revision.
    Revision(u32),
    /// Bids, and claims of empty slots.
    Vacancy,
    /// A slot and its members.
    Slot(Slot),
    /// Reports of a silent site.
    Silence(SiteId),
}

impl Lane {
    /// The lane in which an empty slot is claimed. One client's setbacks do not delay another's member.
    #[must_use]
    pub fn of_claim(slot: &Slot) -> Self {
        slot.client().map_or(Self::Vacancy, |_| Self::Slot(slot.clone()))
    }
}

/// A step that a site is to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Append this record.
    Record(FleetChange),
    /// Fetch and admit a revision's specification, and get its image.
    Prepare(u32),
    /// Fetch and admit a revision's specification, and bid. A site without room bids only if `is_open`, to end the round.
    Bid {
        /// The revision.
        revision: u32,
        /// Whether others have bid.
        is_open: bool,
    },
    /// Create and register the member of an empty slot. End the turn if that fails.
    Fill(Slot, u32),
    /// Give a member a revision, in place or by a successor. End the turn if that fails.
    Update(Slot, u32, ContainerId),
    /// Watch a member that has the turn's revision, and end the turn.
    Judge(Slot, u32, ContainerId),
    /// Stop a member once it gets no new connections and has had its grace period.
    Stop(ContainerId),
    /// Start a member, and record that it serves once it is well.
    Start(ContainerId),
    /// As [`Self::Stop`], and remove it.
    Remove(ContainerId),
    /// Offer a replica whose site the constraints exclude.
    Move(ContainerId),
}

struct Planner<'a, V> {
    state: &'a State,
    fleet: &'a Fleet,
    me: SiteId,
    now: Time,
    view: &'a V,
}

/// A site's next steps for a fleet. Of several in one lane the first counts.
pub fn duties(state: &State, fleet: &Fleet, me: SiteId, now: Time, view: &impl LocalView) -> Vec<(Lane, Duty)> {
    let planner = Planner { state, fleet, me, now, view };
    let held = fleet.turns.iter().filter(|(slot, _)| fleet.holder(state, slot) == Some(me));
    let turns = held.filter_map(|(slot, turn)| Some((Lane::Slot(slot.clone()), planner.take_turn(slot, turn)?)));
    let mut members: Vec<_> =
        fleet.members_at(state, &me).filter_map(|(id, member)| planner.tend(id, member)).collect();
    // A removal comes first in its lane, because the slot's other member may be offered in vain for ever.
    members.sort_by_key(|(_, duty)| !matches!(duty, Duty::Remove(_)));
    let needed = [fleet.rollout.target].into_iter().chain(fleet.rollout.fallback);
    let keeping = needed.filter_map(|revision| planner.keep(revision));
    turns.chain(members).chain(planner.fill()).chain(keeping).chain(planner.report_silence()).collect()
}

impl<V: LocalView> Planner<'_, V> {
    fn take_turn(&self, slot: &Slot, turn: &Turn) -> Option<Duty> {
        let (Self { state, fleet, .. }, revision) = (self, turn.revision);
        let release = || Some(Duty::Record(FleetChange::End(slot.clone(), revision, Verdict::Released)));
        let member = fleet.newcomer(slot).or_else(|| Some(fleet.members_in(slot).next()?.0));
        let known = member.and_then(|id| state.container(&id));
        // The container's own update concludes a trial, also after a crash.
        if member.is_some_and(|id| state.trial(&id).is_some()) {
            return None;
        }
        if !fleet.is_turn_current(slot, revision) || known.is_some_and(|known| known.owner != self.me) {
            return release();
        }
        // A wait beyond the delay means that the time or the delay was set back.
        let wait = turn.begins?.since(self.now);
        match member {
            Some(id) if state.fleet_revision(&id) == Some(revision) => Some(Duty::Judge(slot.clone(), revision, id)),
            _ if !self.is_able() || fleet.rollout.is_paused && !turn.fills => release(),
            // Another slot may have its share of the parallelism by now.
            _ if turn.is_overdue => release(),
            _ if wait > Millis(0) && wait <= fleet.policy().delay.plus(WINDOW) => None,
            Some(id) if known?.open.is_some() || self.shortage(id).is_some() => release(),
            Some(id) => Some(Duty::Update(slot.clone(), revision, id)),
            None => Some(Duty::Fill(slot.clone(), revision)),
        }
    }

    fn tend(&self, id: ContainerId, FleetMember { slot, stage }: &FleetMember) -> Option<(Lane, Duty)> {
        let Self { state, fleet, view, .. } = self;
        if fleet.turns.contains_key(slot) || state.container(&id)?.open.is_some() {
            return None;
        }
        let (is_fixed, exclusion) = (fleet.terms.rule == Rule::EverySite, fleet.exclusion(state, &self.me));
        let is_drained = is_fixed && view.is_draining();
        let enter = |stage| Duty::Record(FleetChange::Stage(id, stage));
        let duty = match stage {
            Stage::Leaving => Duty::Remove(id),
            // A site has no operator for a moment while that replaces its key.
            _ if is_fixed && matches!(exclusion, Some(Exclusion::Label(_))) => enter(Stage::Leaving),
            Stage::Resting if !fleet.terms.is_stopped && !is_drained => Duty::Start(id),
            Stage::Resting if !view.has_stopped(&id) => Duty::Stop(id),
            Stage::Serving if fleet.terms.is_stopped || is_drained && !view.has_movable() => enter(Stage::Resting),
            Stage::Serving if exclusion.is_some() && !state.must_stay(&id) => Duty::Move(id),
            Stage::Serving if self.is_able() && !view.is_asleep(&id) && fleet.is_due(state, &id) => {
                return self.ask_for_turn(id, slot);
            }
            _ => return None,
        };
        Some((Lane::Slot(slot.clone()), duty))
    }

    /// Claims the turn of a member that is due, after the sick replicas and within the budget.
    fn ask_for_turn(&self, id: ContainerId, slot: &Slot) -> Option<(Lane, Duty)> {
        let (target, lane) = (self.fleet.rollout.target, Lane::Slot(slot.clone()));
        let (lane, duty) = self.once_prepared(target, lane, FleetChange::Claim(slot.clone(), target))?;
        match self.shortage(id) {
            _ if matches!(duty, Duty::Prepare(_)) => Some((lane, duty)),
            _ if !self.is_sick(&id) && self.awaits_sick_replica() => None,
            None => Some((lane, duty)),
            Some(Shortage::Last) if self.has_stalled() && !self.fleet.obstacles.contains_key(&self.me) => {
                let advice = [LAST_REPLICA, if self.fleet.policy().starts_first { "" } else { START_FIRST }].concat();
                Some((lane, Duty::Record(FleetChange::Obstacle(target, Text::clipped(&advice)))))
            }
            Some(_) => None,
        }
    }

    fn shortage(&self, id: ContainerId) -> Option<Shortage> {
        let Self { state, fleet, view, now, .. } = self;
        view.stops_to_update(fleet, &id)
            .then(|| fleet.shortage(state, &[id], fleet.policy(), *now, |other| view.condition(other)))?
    }

    fn is_sick(&self, id: &ContainerId) -> bool {
        self.fleet.judged(self.state, id, self.view.condition(id)) == Condition::Sick
    }

    /// Whether a sick replica is due at a site that can update it.
    fn awaits_sick_replica(&self) -> bool {
        let Self { state, fleet, view, me, .. } = self;
        let can_update = |site: &SiteId| {
            (site == me || view.is_peer_accepting(site))
                && fleet.allows(state, site)
                && !fleet.obstacles.contains_key(site)
        };
        let is_awaited = |id: &ContainerId| {
            self.is_sick(id) && fleet.is_due(state, id) && state.container(id).is_some_and(|its| can_update(&its.owner))
        };
        fleet.budgeted_replicas(fleet.policy()).is_some() && fleet.members.keys().any(is_awaited)
    }

    /// Whether the fleet has had no turn, definition or vacancy for a while.
    fn has_stalled(&self) -> bool {
        let Fleet { rollout, bidding, turns, .. } = self.fleet;
        let events = [Some(bidding.vacated), rollout.progressed, rollout.cause.as_ref().map(|cause| cause.at)];
        turns.values().all(|turn| turn.is_overdue)
            && events.into_iter().flatten().all(|at| self.now.0.abs_diff(at.0) >= BLOCKED_AFTER.0)
    }

    fn fill(&self) -> Vec<(Lane, Duty)> {
        let (Self { state, fleet, me, .. }, revision) = (self, self.fleet.revision_to_fill());
        let own: Vec<Slot> = match fleet.terms.rule {
            _ if !self.is_able() || !fleet.is_active() => return Vec::new(),
            Rule::Replicas(count) => return Vec::from_iter(self.compete(count, revision)),
            Rule::EverySite => Vec::from_iter(fleet.slot_of(state, me)),
            Rule::EachClient => {
                self.view.served_clients().into_iter().filter(|id| fleet.is_for(state, id)).map(Slot::Client).collect()
            }
        };
        let claim =
            |slot: Slot| self.once_prepared(revision, Lane::of_claim(&slot), FleetChange::Claim(slot, revision));
        own.into_iter().filter(|slot| !fleet.is_taken(slot)).filter_map(claim).collect()
    }

    /// Bids for the empty slots of replicas, or claims one.
    fn compete(&self, count: u16, revision: u32) -> Option<(Lane, Duty)> {
        let Self { state, fleet, me, now, .. } = self;
        let (slot, is_open) = (fleet.vacancy()?, fleet.bidding.is_open(*now));
        if is_open && fleet.bidding.bids.contains_key(me) {
            return fleet
                .has_won(state, me, *now)
                .then_some((Lane::Vacancy, Duty::Record(FleetChange::Claim(slot, revision))));
        }
        let wave = self.rank(|_| true) / BIDDERS.max(2 * usize::from(count));
        let is_called = now.since(fleet.bidding.vacated) >= Millis(2 * WINDOW.0 * wave as u64);
        (is_called && (is_open || !fleet.is_crowded(state, me)))
            .then_some((Lane::Vacancy, Duty::Bid { revision, is_open }))
    }

    fn keep(&self, number: u32) -> Option<(Lane, Duty)> {
        let revision = self.fleet.revision(number)?;
        let is_up = |site: &SiteId| self.state.is_eligible(site) && self.view.silence(site) == Millis(0);
        let has_enough = revision.keepers.iter().filter(|site| is_up(site)).count() >= KEEPERS;
        if has_enough || revision.keepers.contains(&self.me) || self.fleet.is_removed || !self.is_able() {
            return None;
        }
        let lost_for = revision.keepers.iter().map(|site| self.view.silence(site)).filter(|span| span.0 > 0).min();
        let rank = self.rank(|site| is_up(site) && !revision.keepers.contains(site));
        let is_called = lost_for.unwrap_or(self.now.since(revision.at)) >= Millis(KEEPER_WAIT.0 * rank as u64);
        (is_called || self.view.is_prepared(&revision.release.digest))
            .then(|| self.once_prepared(number, Lane::Revision(number), FleetChange::Keep(number)))?
    }

    fn report_silence(&self) -> Vec<(Lane, Duty)> {
        let Self { state, fleet, me, .. } = self;
        if !state.validators().contains(me) {
            return Vec::new();
        }
        let awaited =
            fleet.members.iter().filter(|(_, its)| its.stage != Stage::Serving || fleet.terms.replace_after.is_some());
        let owners = awaited.filter_map(|(id, _)| Some(state.container(id)?.owner));
        let sites: BTreeSet<_> = owners.chain(fleet.turns.values().map(|turn| turn.site)).collect();
        let report = |site: SiteId| {
            let stands = |(at, span): &(Time, Millis)| {
                self.now.0.abs_diff(at.0) < REPORT_LIFE.0 / 2 && fleet.waits_for(state, &site, *span)
            };
            let silence = self.view.silence(&site);
            (fleet.waits_for(state, &site, silence) && !fleet.silences.get(&(site, *me)).is_some_and(stands))
                .then_some((Lane::Silence(site), Duty::Record(FleetChange::Silent(site, silence))))
        };
        sites.into_iter().filter_map(report).collect()
    }

    /// A site gets the image before it asks for a turn, so that its link holds no other site up.
    fn once_prepared(&self, revision: u32, lane: Lane, change: FleetChange) -> Option<(Lane, Duty)> {
        let is_prepared = self.view.is_prepared(&self.fleet.revision(revision)?.release.digest);
        Some(if is_prepared {
            (lane, Duty::Record(change))
        } else {
            (Lane::Revision(revision), Duty::Prepare(revision))
        })
    }

    fn is_able(&self) -> bool {
        self.view.is_accepting() && self.fleet.allows(self.state, &self.me)
    }

    /// The number of allowed sites that come before this one, in an order that differs between fleets.
    fn rank(&self, counts: impl Fn(&SiteId) -> bool) -> usize {
        let key = |site: &SiteId| Hash::of_parts("godwit/fleet-rank", &[&self.fleet.id.0, &site.0]);
        let own = key(&self.me);
        self.fleet.allowed_sites(self.state).filter(|site| key(site) < own && counts(site)).count()
    }
}
