//! Builds the views of fleets, from the ledger and the sites' reports.

use std::collections::BTreeMap;

use godwit_api::view::{
    ConstraintsView, ContainerState, FleetState, FleetView, Health, Problem, RevisionState, RevisionView, SlotState,
    SlotView,
};
use godwit_ledger::fleet::{Failure, Fleet, FleetRevision, KEEPERS};
use godwit_options::JobSchedule;
use godwit_protocol::application::Naming;
use godwit_protocol::cluster::ClusterNode;
use godwit_protocol::fleet::{Rule, Slot};
use godwit_protocol::record::fleet::Stage;
use godwit_protocol::{ContainerId, Millis, SiteId, Time};

use super::Snapshot;
use super::vacancies::{SlotVolumes, waiting_clients};
use crate::states::StateTable;

/// The most sites that the reason for an empty slot names.
const NAMED_MAX: usize = 4;

/// The time after a failed trial, and after each later exit, in which a running member still counts as failed.
const RECOVERY: Millis = Millis(15_000);

impl Snapshot {
    pub fn fleets(&self, states: &StateTable) -> Vec<FleetView> {
        let mut all: Vec<_> = self.state.fleets().map(|fleet| self.fleet(fleet, states)).collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        all
    }

    pub fn fleet(&self, fleet: &Fleet, states: &StateTable) -> FleetView {
        let FleetRevision { release, keepers, number, home, .. } = fleet.target();
        let slots: Vec<_> =
            self.slots(fleet).into_iter().map(|(slot, site)| self.slot(fleet, &slot, site, states)).collect();
        let is_changing = slots.iter().any(|slot| slot.state.is_changing());
        let could_keep = |site: SiteId| !keepers.contains(&site) && self.hindrance(fleet, &site).is_none();
        let kept = keepers.len() >= KEEPERS || fleet.is_removed || !fleet.allowed_sites(&self.state).any(could_keep);
        let state = match () {
            () if fleet.is_removed => FleetState::Removing,
            () if is_changing && fleet.rollout.is_rollback && fleet.turns.values().any(|turn| !turn.fills) => {
                FleetState::RollingBack
            }
            () if is_changing => FleetState::Updating,
            () if fleet.terms.is_stopped => FleetState::Stopped,
            () if fleet.rollout.is_paused => FleetState::Paused,
            () if slots.iter().all(|slot| matches!(slot.state, SlotState::Ready | SlotState::Asleep)) => {
                FleetState::Ready
            }
            () => FleetState::Incomplete,
        };
        FleetView {
            fleet: fleet.id,
            name: fleet.name.to_string(),
            tenant: home.tenant.as_ref().map(ToString::to_string),
            foreign: self.is_foreign(home),
            project: release.attributes.get::<Naming>().and_then(|naming| naming.project).map(|name| name.to_string()),
            options: (&fleet.terms).into(),
            constraints: ConstraintsView::describe(&fleet.terms.constraints, |site| self.history.site(site)),
            revision: *number,
            image: release.image.reference.to_string(),
            schedule: release.attributes.get(),
            cpu_m: release.profile.cpu,
            memory_bytes: release.profile.memory,
            gpu: release.profile.gpu,
            state,
            settled: kept && slots.iter().all(|slot| !slot.state.is_changing() || slot.is_clients_vacancy()),
            failure: fleet
                .rollout
                .cause
                .as_ref()
                .map(|cause| format!("revision {} has failed in {}", cause.revision, self.failure(fleet, cause))),
            keepers: keepers.iter().map(|site| self.history.site(site)).collect(),
            kept,
            slots,
            revisions: fleet.revisions.iter().map(|revision| self.fleet_revision(fleet, revision)).collect(),
        }
    }

    /// The problems of the slots that this site cannot fill or update, and notes on its operator's other such slots.
    pub fn judge_fleets(&self, states: &StateTable) -> (Vec<Problem>, Vec<Problem>) {
        let (mut problems, mut notes, here) = (Vec::new(), Vec::new(), Some(self.history.site(&self.me)));
        for fleet in self.fleets(states).into_iter().filter(|fleet| !fleet.foreign) {
            let failed = || fleet.slots.iter().filter_map(|slot| Some((slot, slot.reason.as_ref()?)));
            let Some((slot, reason)) = failed().find(|(slot, _)| slot.site_name == here).or_else(|| failed().next())
            else {
                continue;
            };
            // A vehicle may attach to a site that is drained or excluded on purpose.
            let is_meant = !slot.is_clients_vacancy()
                || slot.state != SlotState::Drained
                    && self.state.fleet(&fleet.fleet).is_some_and(|its| its.allows(&self.state, &self.me));
            if slot.site_name == here && fleet.tenant.is_none() && is_meant { &mut problems } else { &mut notes }.push(
                Problem {
                    problem: format!("{} does not serve revision {} of its fleet: {reason}", slot.name, fleet.revision),
                    remedy: Some(format!("`godwit fleets {}` shows each slot, and the sites' errors", fleet.name)),
                },
            );
        }
        notes.extend(self.state.fleets().filter_map(|fleet| self.gathered_replicas(fleet)));
        (problems, notes)
    }

    /// The warning for a fleet whose replicas are all at one site, although it allows others.
    fn gathered_replicas(&self, fleet: &Fleet) -> Option<Problem> {
        let site = fleet.sole_site(&self.state).filter(|_| !self.is_foreign(fleet.home()))?;
        fleet.allowed_sites(&self.state).find(|other| *other != site && !self.runs_only_pods(other))?;
        let remedy = match fleet.members.keys().find_map(|id| Some((id, self.state.first_site(id)?))) {
            Some((id, first)) => {
                let (replica, first) = (self.history.container(id), self.history.site(&first));
                format!("{replica} returns once {first} is healthy and its drain has ended")
            }
            None => format!("move one away: `godwit migrate {}`", self.history.container(fleet.members.keys().next()?)),
        };
        let problem =
            format!("all replicas of {} are at {}, and would fail with it", fleet.name, self.history.site(&site));
        Some(Problem { problem, remedy: Some(remedy) })
    }

    /// The slots that the rule asks for or that have a member, each with the site that it is bound to.
    fn slots(&self, fleet: &Fleet) -> BTreeMap<Slot, Option<SiteId>> {
        let mut slots: BTreeMap<_, _> = fleet.members.values().map(|member| (member.slot.clone(), None)).collect();
        match fleet.terms.rule {
            _ if fleet.is_removed => {}
            Rule::Replicas(count) => slots.extend((1..=count).map(|number| (Slot::Replica(number), None))),
            Rule::EachClient => {
                let announced = |site: &SiteId| {
                    self.observed.sites.get(site).filter(|peer| peer.announces)?.attributes.as_ref()?.get()
                };
                let waiting = waiting_clients(&self.state, fleet, announced);
                slots.extend(waiting.into_iter().map(|(client, site)| (Slot::Client(client), Some(site))));
                slots.extend(fleet.turns.keys().map(|slot| (slot.clone(), None)));
            }
            Rule::EverySite => {
                let sites = fleet.allowed_sites(&self.state).filter(|site| !self.runs_only_pods(site));
                slots.extend(sites.filter_map(|site| Some((fleet.slot_of(&self.state, &site)?, Some(site)))));
            }
        }
        slots
    }

    fn slot(&self, fleet: &Fleet, slot: &Slot, bound_to: Option<SiteId>, states: &StateTable) -> SlotView {
        let member = fleet.members_in(slot).min_by_key(|(_, stage)| (*stage == Stage::Leaving, *stage == Stage::Trial));
        let (container, turn) = (member.map(|(id, _)| id), fleet.turns.get(slot));
        let owner = container.and_then(|id| self.state.container(&id)).map(|known| known.owner);
        let site = owner.or(turn.map(|turn| turn.site)).or(bound_to);
        let (state, reason) = match (site, member, turn) {
            (Some(site), ..) if !self.is_heard(&site) => (SlotState::Silent, None),
            (.., Some(turn)) if turn.fills => (SlotState::Starting, None),
            (.., Some(turn)) => (if turn.begins.is_some() { SlotState::Updating } else { SlotState::Waiting }, None),
            _ if fleet.members_in(slot).count() > 1 => (SlotState::Updating, None),
            (Some(site), Some(member), _) => self.filled_slot(fleet, (slot, &site), member, states),
            _ if fleet.terms.is_stopped => (SlotState::Stopped, None),
            (Some(site), ..) => self.empty_slot(fleet, slot, &site),
            (None, ..) => self.empty_replica(fleet),
        };
        let (site_name, revision) =
            (site.map(|site| self.history.site(&site)), container.and_then(|id| self.state.fleet_revision(&id)));
        let is_well = |(id, stage)| stage == Stage::Serving && self.condition(&id, states) == SlotState::Ready;
        let serves = state == SlotState::Ready || state != SlotState::Silent && member.is_some_and(is_well);
        let client_name = slot.client().and_then(|client| Some(self.state.client(&client)?.name.to_string()));
        SlotView {
            client_name,
            name: slot.name(fleet.name.as_str()),
            container,
            site_name,
            revision,
            state,
            serves,
            reason,
        }
    }

    fn filled_slot(
        &self,
        fleet: &Fleet,
        (slot, site): (&Slot, &SiteId),
        (id, stage): (ContainerId, Stage),
        states: &StateTable,
    ) -> (SlotState, Option<String>) {
        let (condition, is_current) =
            (self.condition(&id, states), self.state.fleet_revision(&id) == Some(fleet.rollout.target));
        let is_job = self.state.container_attributes(&id).has::<JobSchedule>();
        let is_well = is_current && condition == SlotState::Ready;
        let failure = fleet.rollout.failures.get(slot).filter(|its| !(is_well && self.stays_up(&id, its.at, states)));
        let state = match (stage, failure) {
            (Stage::Resting, _) if fleet.terms.is_stopped && condition == SlotState::Stopped => SlotState::Stopped,
            _ if stage == Stage::Leaving || fleet.terms.is_stopped => SlotState::Stopping,
            (Stage::Resting, _) => return self.hindrance(fleet, site).unwrap_or((SlotState::Starting, None)),
            (_, Some(failure)) => return (SlotState::Failed, Some(failure.reason.to_string())),
            _ if self.state.container(&id).is_some_and(|known| states.is_asleep(known)) => SlotState::Asleep,
            _ if is_current && is_job => SlotState::Ready,
            _ if is_current => condition,
            _ if fleet.rollout.is_paused => SlotState::Behind,
            _ if condition != SlotState::Stopped && super::jobs::awaits_restart(&self.state, &id) => SlotState::Behind,
            _ => return self.hindrance(fleet, site).unwrap_or((SlotState::Waiting, None)),
        };
        (state, None)
    }

    /// Whether a running member has recovered from its failed trial. Its owner's report may be older than that verdict, or fall
    /// between two crashes.
    fn stays_up(&self, id: &ContainerId, failed: Time, states: &StateTable) -> bool {
        // The mesh's time may have been set back since.
        let is_old = |at: Time| self.observed.at.since(at).max(at.since(self.observed.at)) >= RECOVERY;
        let ending = self.state.container(id).and_then(|known| states.ending(id, known));
        is_old(failed) && ending.is_none_or(|its| !its.is_loop && its.at.is_none_or(is_old))
    }

    fn condition(&self, id: &ContainerId, states: &StateTable) -> SlotState {
        match self.state.container(id).map(|known| (states.state(id, known, true).0, states.supervision(id, known).0)) {
            None | Some((ContainerState::Stopped | ContainerState::Failed, _)) => SlotState::Stopped,
            Some((ContainerState::Unknown, _)) => SlotState::Silent,
            Some((_, Some(Health::Unhealthy))) => SlotState::Unhealthy,
            Some((_, Some(Health::Starting))) => SlotState::Starting,
            Some(_) => SlotState::Ready,
        }
    }

    /// The state of a slot whose site does not act on the fleet now.
    fn hindrance(&self, fleet: &Fleet, site: &SiteId) -> Option<(SlotState, Option<String>)> {
        if !self.is_heard(site) {
            return Some((SlotState::Silent, None));
        }
        if self.runs_only_pods(site) || self.resources(site).is_some_and(|has| !has.accepting) {
            return Some((SlotState::Drained, None));
        }
        let exclusion = fleet.exclusion(&self.state, site).map(|exclusion| exclusion.to_string());
        exclusion.or_else(|| Some(fleet.obstacles.get(site)?.to_string())).map(|why| (SlotState::Blocked, Some(why)))
    }

    /// The state of an empty slot that is bound to a site.
    fn empty_slot(&self, fleet: &Fleet, slot: &Slot, site: &SiteId) -> (SlotState, Option<String>) {
        let blocked = |why: String| (SlotState::Blocked, Some(why));
        let volumes = SlotVolumes::of(&self.state, fleet, slot, fleet.revision_to_fill());
        let unrecorded = self.standing.obstacles.get(&fleet.id).filter(|_| *site == self.me);
        match (self.hindrance(fleet, site), volumes.to_fetch(site, |keeper| self.is_heard(keeper))) {
            (Some((SlotState::Drained, _)), _) => {
                (SlotState::Drained, slot.client().map(|_| "its vehicle's site takes no containers".to_owned()))
            }
            (_, Err(problem)) => blocked(format!("{}; {}", problem.error, problem.remedy.unwrap_or_default())),
            _ if fleet.is_full() => blocked("the fleet has as many members as a fleet may".to_owned()),
            (hindrance, _) => unrecorded.cloned().map(blocked).or(hindrance).unwrap_or((SlotState::Waiting, None)),
        }
    }

    fn empty_replica(&self, fleet: &Fleet) -> (SlotState, Option<String>) {
        let reason = |site: SiteId| {
            let why = match self.hindrance(fleet, &site) {
                _ if fleet.is_crowded(&self.state, &site) => "it has as many replicas as a site may".to_owned(),
                Some((SlotState::Silent, _)) => "it is silent".to_owned(),
                hindrance => hindrance?.1.unwrap_or_else(|| "it takes no containers".to_owned()),
            };
            Some(format!("{}: {why}", self.history.site(&site)))
        };
        match fleet.allowed_sites(&self.state).map(reason).collect::<Option<Vec<_>>>() {
            None => (SlotState::Waiting, None),
            Some(all) if all.is_empty() => (SlotState::Blocked, Some("the constraints allow no site".to_owned())),
            Some(all) => (SlotState::Blocked, Some(all[..all.len().min(NAMED_MAX)].join("; "))),
        }
    }

    pub fn runs_only_pods(&self, site: &SiteId) -> bool {
        self.observed
            .sites
            .get(site)
            .and_then(|peer| peer.attributes.as_ref())
            .is_some_and(|its| its.has::<ClusterNode>())
    }

    fn failure(&self, fleet: &Fleet, Failure { slot, site, reason, .. }: &Failure) -> String {
        format!("{} at {}: {reason}", slot.name(fleet.name.as_str()), self.history.site(site))
    }

    fn fleet_revision(&self, fleet: &Fleet, stored: &FleetRevision) -> RevisionView {
        let FleetRevision { number, release, home, at, failure, .. } = stored;
        let state = match failure {
            _ if *number == fleet.rollout.target => RevisionState::Current,
            Some(_) => RevisionState::RolledBack,
            None => RevisionState::Earlier,
        };
        RevisionView {
            revision: *number,
            image: release.image.reference.to_string(),
            image_id: release.image.id,
            cpu_m: release.profile.cpu,
            memory_bytes: release.profile.memory,
            time_ms: Some(*at),
            site_name: Some(self.history.site(&home.site)),
            changes: release.changed.iter().map(ToString::to_string).collect(),
            returns_to: None,
            state,
            reason: failure.as_ref().filter(|_| state == RevisionState::RolledBack).map(|its| self.failure(fleet, its)),
            restorable: state == RevisionState::Earlier,
        }
    }
}
