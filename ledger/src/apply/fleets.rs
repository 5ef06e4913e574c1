//! Applies the records about fleets.

use std::collections::BTreeMap;

use godwit_protocol::bounded::Text;
use godwit_protocol::constraints::Exclusion;
use godwit_protocol::fleet::{MAX_PAUSE, MAX_REPLICAS, Rule, Slot, Terms};
use godwit_protocol::operator::Home;
use godwit_protocol::planted::{self, Bug};
use godwit_protocol::record::fleet::{Definition, FleetChange, FleetRecord, Stage, Target, Verdict};
use godwit_protocol::record::revision::MAX_REVISIONS;
use godwit_protocol::version::KEPT_FAILURE_RULES;
use godwit_protocol::volume::{is_kept_name, names_in};
use godwit_protocol::{ClientId, ContainerId, FleetId, Millis, RecordId, SiteId, Time};

use super::Work;
use super::containers::check_profile;
use crate::fleet::{Bidding, Fleet, FleetRevision, REPORT_LIFE, Rollout};
use crate::refusal::Refusal;
use crate::state::State;

/// The most fleets of a mesh. Registrations scan them.
const MAX_FLEETS: usize = 1_024;

/// The most fleets of one site, and of one named tenant there, so that neither takes the whole table.
const MAX_OF_SITE: usize = 256;
const MAX_OF_TENANT: usize = 64;

/// The most fleets of one operator key, before rules 5.
const MAX_OF_OPERATOR: usize = 256;

/// The most members, bids or obstacles of a fleet, which is one entry of a snapshot.
const MAX_SLOTS: usize = 2_048;

/// The most keepers that a revision lists.
const MAX_KEEPERS: usize = 8;

pub(super) fn require(holds: bool, objection: &'static str) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(Refusal::Fleet(objection)) }
}

impl Fleet {
    /// Whether it has as many members and turns as a fleet may.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.members.len() + self.turns.len() >= MAX_SLOTS
    }

    /// Whether a site has defined one of its stored revisions. A rollback can make any such site its home.
    pub(super) fn counts_against(&self, site: &SiteId) -> bool {
        self.revisions.iter().any(|revision| revision.home.site == *site)
    }
}

impl State {
    /// The fleet that a definition would make, before its members follow.
    ///
    /// # Errors
    /// The precondition that the definition misses.
    pub fn defined_fleet(&self, author: &SiteId, id: FleetId, new: &Definition, at: Time) -> Result<Fleet, Refusal> {
        require(self.may_define_fleets(author), "only a site that commands for an operator defines a fleet")?;
        let mandate = self.declaration(author).and_then(|declared| declared.mandate.clone());
        let home = Home { site: *author, mandate, tenant: new.tenant.clone() };
        let mut fleet = match self.fleet(&id) {
            Some(old) => self.check_redefinition(author, old, new).map(|()| old.clone())?,
            None => self.new_fleet(id, &home, new)?,
        };
        require(fleet.version == new.version, "the fleet has changed meanwhile")?;
        (fleet.version, fleet.terms, fleet.bidding.vacated) = (new.version.saturating_add(1), new.terms.clone(), at);
        fleet.obstacles.clear();
        match &new.target {
            Target::New(release) => {
                check_profile(&release.profile)?;
                if self.counts_fleets_by_site() && !fleet.counts_against(author) {
                    self.check_share_of_fleets(&home)?;
                }
                let number = fleet.revisions.last().map_or(1, |last| last.number.saturating_add(1));
                let (release, keepers) = ((**release).clone(), vec![*author]);
                fleet.revisions.push(FleetRevision {
                    number,
                    release,
                    home,
                    at,
                    keepers,
                    has_passed: false,
                    failure: None,
                });
                fleet.aim_at(number, false);
                if fleet.revisions.len() > MAX_REVISIONS {
                    fleet.revisions.remove(usize::from(fleet.rollout.fallback == Some(fleet.revisions[0].number)));
                }
            }
            Target::Stored(number) => {
                let (resumes, mut kept) = (*number == fleet.rollout.target, fleet.rollout.failures.clone());
                kept.retain(|slot, _| resumes && self.rules() >= KEPT_FAILURE_RULES && fleet.runs_target(self, slot));
                fleet.aim_at(*number, fleet.rollout.is_rollback || !resumes);
                fleet.rollout.failures = kept;
            }
            Target::Same => {}
        }
        require(fleet.revision(fleet.rollout.target).is_some(), "the fleet's history has no such revision")?;
        require(self.commands_fleet(author, &fleet), "that revision was made under another operator key")?;
        self.check_terms(&fleet).map(|()| fleet)
    }

    fn new_fleet(&self, id: FleetId, home: &Home, new: &Definition) -> Result<Fleet, Refusal> {
        if self.is_name_taken(home, new.name.as_str()) {
            return Err(Refusal::NameTaken(new.name.clone()));
        }
        let is_plain = is_kept_name(new.name.as_str()) && Slot::Replica(1).name(new.name.as_str()) == new.name.as_str();
        require(is_plain, "a fleet's name has letters, digits, `_`, `.` and `-`, and begins with a letter or digit")?;
        require(home.tenant.as_ref().is_none_or(|name| !name.as_str().is_empty()), "the tenant's name is empty")?;
        require(self.container(&id.port_holder()).is_none(), "a container has the fleet's id")?;
        let has_room = self.extensions.fleets.len() < MAX_FLEETS;
        if self.counts_fleets_by_site() {
            require(has_room, "a mesh has at most 1,024 fleets")?;
        } else {
            let own = self.fleets().filter(|other| other.home().realm() == home.realm()).count();
            require(own < MAX_OF_OPERATOR && has_room, "an operator has at most 256 fleets, and a mesh 1,024")?;
        }
        Ok(Fleet {
            id,
            name: new.name.clone(),
            version: 0,
            terms: new.terms.clone(),
            is_removed: false,
            revisions: Vec::new(),
            rollout: Rollout::default(),
            members: BTreeMap::new(),
            turns: BTreeMap::new(),
            obstacles: BTreeMap::new(),
            spares: Vec::new(),
            bidding: Bidding::default(),
            silences: BTreeMap::new(),
        })
    }

    /// Operator keys cost nothing, so a count by key bounds nobody.
    fn counts_fleets_by_site(&self) -> bool {
        self.distrusts_strangers() && !planted::is(Bug::CountFleetsByKey)
    }

    fn check_share_of_fleets(&self, home: &Home) -> Result<(), Refusal> {
        let of_site: Vec<_> = self.fleets().filter(|other| other.counts_against(&home.site)).collect();
        let of_tenant = of_site.iter().filter(|other| home.tenant.is_some() && other.home().tenant == home.tenant);
        require(of_tenant.count() < MAX_OF_TENANT, "a tenant defines at most 64 fleets at one site")?;
        require(of_site.len() < MAX_OF_SITE, "a site defines at most 256 fleets")
    }

    /// Whether a fleet has no member, and no site that could change, remove or inherit it. A home without a mandate may get one
    /// again, as after the thief of its operator's key has revoked it, and a keeper may yet accept the key that its home has accepted.
    fn is_orphan(&self, fleet: &Fleet) -> bool {
        if !self.counts_fleets_by_site() || planted::is(Bug::KeepOrphanedFleets) || !fleet.members.is_empty() {
            return false;
        }
        let (home, key) = (fleet.home().site, fleet.home().mandate.as_ref().map(|mandate| mandate.author));
        let is_at_home = self.member(&home).is_some() && self.operator_of(&home).is_none_or(|its| Some(its) == key);
        let is_its = |site: &SiteId| self.operator_of(site) == key || self.may_inherit_fleet(site, fleet);
        let awaits_key = |site| self.operator_of(site).is_some_and(|its| self.is_replaced(its));
        !is_at_home
            && !fleet.target().keepers.iter().any(awaits_key)
            && !self.extensions.trust.sites.iter().any(|(site, _)| is_its(site))
    }

    /// Whether a site that has accepted the successor of a fleet's operator key may become its home, once that has left. Anyone with
    /// a mandate can name a successor, so the site must have the fleet's specification already.
    pub(super) fn may_inherit_fleet(&self, site: &SiteId, fleet: &Fleet) -> bool {
        let key = fleet.home().mandate.as_ref().map(|mandate| mandate.author);
        let Some(key) = key.filter(|key| self.former_operators(site).contains(key)) else { return false };
        let runs = |id| self.container(id).is_some_and(|known| known.owner == *site);
        let has_it = || fleet.target().keepers.contains(site) || fleet.members.keys().any(runs);
        let is_revoked = || self.is_revoked(key, site) && !planted::is(Bug::RevokedSiteInherits);
        fleet.home().site == *site
            || !self.distrusts_strangers()
            || !is_revoked() && (has_it() || planted::is(Bug::AnySiteInherits))
    }

    fn check_redefinition(&self, author: &SiteId, old: &Fleet, new: &Definition) -> Result<(), Refusal> {
        require(self.commands_fleet(author, old), "the site does not command for the fleet's operator")?;
        require(!old.is_removed, "the fleet is being removed")?;
        require((&old.name, &old.home().tenant) == (&new.name, &new.tenant), "a fleet keeps its name and its tenant")?;
        let keeps_rule = std::mem::discriminant(&old.terms.rule) == std::mem::discriminant(&new.terms.rule);
        require(keeps_rule, "a fleet cannot change between replicas, a member at every site, and one for each client")
    }

    fn check_terms(&self, fleet: &Fleet) -> Result<(), Refusal> {
        let (Terms { rule, constraints, replace_after, update, rollback, .. }, release) =
            (&fleet.terms, &fleet.target().release);
        require(
            !constraints.sites.is_empty() || !constraints.operators.is_empty(),
            "a fleet's constraints must name sites or operators",
        )?;
        require(
            [update, rollback].iter().all(|its| its.delay.max(its.monitor) <= MAX_PAUSE),
            "a rollout's delay and monitoring time are at most an hour",
        )?;
        require(replace_after.is_none() || !release.is_unique, "a protected or scheduled member is never replaced")?;
        let longest = match rule {
            Rule::Replicas(count) => {
                require(*count <= MAX_REPLICAS, "a fleet has at most 512 replicas")?;
                require(names_in(&release.attributes).is_empty(), "replicas have no named volumes")?;
                Slot::Replica(MAX_REPLICAS)
            }
            _ if replace_after.is_some() => return Err(Refusal::Fleet("only replicas are replaced")),
            Rule::EverySite => Slot::Site(Text::clipped(&"x".repeat(63))),
            Rule::EachClient => {
                let slot = Slot::Client(ClientId([0; 32]));
                let is_short = slot.fleet_name(&slot.name(fleet.name.as_str())).is_some();
                require(is_short, "the name of a fleet for each client has at most 46 characters")?;
                require(
                    fleet.home().tenant.is_none(),
                    "clients belong to an operator, so no tenant has a fleet for each client",
                )?;
                slot
            }
        };
        let fits =
            |id: &ContainerId| self.check_constraints_fit(id, &fleet.constraints_for(self.container_attributes(id)));
        fleet.members.keys().try_for_each(fits)?;
        fleet.member_attributes(&longest, fleet.rollout.target).map(drop).ok_or(Refusal::RevisionTooLarge)
    }
}

impl Work {
    pub(super) fn check_fleet_record(&self, author: &SiteId, record: &FleetRecord) -> Result<(), Refusal> {
        let state = &self.state;
        let fleet = match &record.change {
            FleetChange::Define(new) => return state.defined_fleet(author, record.fleet, new, self.at).map(drop),
            _ => state.fleet(&record.fleet).ok_or(Refusal::Fleet("there is no such fleet"))?,
        };
        let allowed = || require(fleet.allows(state, author), "the fleet's constraints exclude the site");
        let news = |is_news: bool| if is_news { Ok(()) } else { Err(Refusal::NoChange) };
        match &record.change {
            FleetChange::Define(_) | FleetChange::Remove => {
                require(state.commands_fleet(author, fleet), "the site does not command for the fleet's operator")
                    .and(news(!fleet.is_removed))
            }
            FleetChange::Keep(number) => {
                allowed().and(news(fleet.revision(*number).is_some_and(|its| !its.keepers.contains(author))))
            }
            FleetChange::Bid(_) => {
                let bids = fleet.bidding.is_open(self.at).then_some(&fleet.bidding.bids);
                let is_first = bids.is_none_or(|bids| bids.len() < MAX_SLOTS && !bids.contains_key(author));
                allowed().and(news(is_first && fleet.vacancy().is_some()))
            }
            FleetChange::Claim(slot, revision) => {
                allowed().and_then(|()| self.check_turn_claim(author, fleet, slot, *revision))
            }
            FleetChange::End(slot, revision, verdict) => self.check_turn_end(author, fleet, (slot, *revision), verdict),
            FleetChange::Stage(id, stage) => self.check_stage(author, fleet, id, *stage),
            FleetChange::Obstacle(revision, reason) => {
                let is_wanted = [fleet.rollout.target, fleet.revision_to_fill()].contains(revision);
                allowed().and(news(
                    is_wanted && fleet.obstacles.len() < MAX_SLOTS && fleet.obstacles.get(author) != Some(reason),
                ))
            }
            FleetChange::Silent(site, silence) => {
                require(state.validators().contains(author) && author != site, "only a validator reports a silent site")
                    .and(news(fleet.waits_for(state, site, *silence)))
            }
        }
    }

    fn check_turn_claim(&self, author: &SiteId, fleet: &Fleet, slot: &Slot, revision: u32) -> Result<(), Refusal> {
        let state = &self.state;
        require(fleet.is_active() && fleet.wants(state, slot, author), "the fleet wants no member in that slot")?;
        require(!fleet.turns.contains_key(slot), "the slot has a turn")?;
        if let Some((id, _)) = fleet.members_in(slot).next() {
            self.owned(author, &id)?;
            return require(revision == fleet.rollout.target && fleet.is_due(state, &id), "no such update is due");
        }
        require(!fleet.is_full(), "a fleet has at most 2,048 members")?;
        let is_its = match fleet.terms.rule {
            Rule::Replicas(_) => fleet.has_won(state, author, self.at),
            Rule::EverySite => fleet.slot_of(state, author).as_ref() == Some(slot),
            Rule::EachClient => slot.client().is_some_and(|client| fleet.is_for(state, &client)),
        };
        require(is_its && revision == fleet.revision_to_fill(), "the slot is not this site's to fill")
    }

    fn check_turn_end(
        &self,
        author: &SiteId,
        fleet: &Fleet,
        (slot, revision): (&Slot, u32),
        verdict: &Verdict,
    ) -> Result<(), Refusal> {
        let state = &self.state;
        let turn =
            fleet.turns.get(slot).filter(|its| its.revision == revision && fleet.holder(state, slot) == Some(*author));
        require(
            turn.is_some_and(|its| its.begins.is_some() || *verdict == Verdict::Released),
            "it is not the site's turn",
        )?;
        let has_trial = fleet.members_in(slot).any(|(id, _)| state.trial(&id).is_some());
        require(*verdict != Verdict::Released || !has_trial, "the member's update has not ended")?;
        let runs_it =
            |(id, _): (ContainerId, Stage)| state.fleet_revision(&id) == Some(revision) && state.trial(&id).is_none();
        require(
            *verdict != Verdict::Passed || fleet.members_in(slot).any(runs_it),
            "no member of the slot has that revision",
        )
    }

    fn check_stage(&self, author: &SiteId, fleet: &Fleet, id: &ContainerId, stage: Stage) -> Result<(), Refusal> {
        self.owned(author, id)?;
        let member = fleet.members.get(id).ok_or(Refusal::UnknownContainer(*id))?;
        let is_allowed = match (member.stage, stage, fleet.turns.get(&member.slot)) {
            (Stage::Serving, Stage::Withdrawn, Some(turn)) => turn.begins.is_some() && turn.site == *author,
            (Stage::Serving, Stage::Resting | Stage::Leaving, None)
            | (Stage::Resting, Stage::Serving | Stage::Leaving, None) => true,
            _ => false,
        };
        require(is_allowed, "the member cannot enter that stage now")
    }

    pub(super) fn fleet_record(
        &mut self,
        author: SiteId,
        record: RecordId,
        FleetRecord { fleet: id, change, .. }: &FleetRecord,
    ) {
        let (at, mut lost) = (self.at, Vec::new());
        let mut fleet = match change {
            FleetChange::Define(new) => self.state.defined_fleet(&author, *id, new, at).ok(),
            _ => self.state.fleet(id).cloned(),
        }
        .expect("the record was checked");
        match change {
            FleetChange::Define(_) => self.follow_terms(&mut fleet),
            FleetChange::Remove => {
                fleet.is_removed = true;
                self.follow_terms(&mut fleet);
            }
            FleetChange::Keep(number) => {
                let keepers = &mut fleet.revision_mut(*number).expect("the record was checked").keepers;
                keepers.drain(..keepers.len().saturating_sub(MAX_KEEPERS - 1));
                keepers.push(author);
            }
            FleetChange::Bid(bid) => fleet.add_bid(&self.state, author, *bid, at),
            FleetChange::Claim(slot, revision) => fleet.add_turn(slot.clone(), author, *revision, at),
            FleetChange::End(slot, _, verdict) => fleet.end_turn(slot, author, verdict, at),
            FleetChange::Stage(id, stage) => drop(fleet.members.entry(*id).and_modify(|member| member.stage = *stage)),
            FleetChange::Obstacle(_, reason) => drop(fleet.obstacles.insert(author, reason.clone())),
            FleetChange::Silent(site, silence) => lost = self.count_silence(&mut fleet, (*site, author), *silence),
        }
        self.put_fleet(fleet);
        lost.into_iter().for_each(|member| self.give_up_container(record, member, None));
    }

    /// Stores a changed fleet with the turns that can begin now, or ends an empty one that is removed or has lost its operator.
    pub(super) fn put_fleet(&mut self, mut fleet: Fleet) {
        fleet.hand_out_turns(self.at);
        if fleet.vacancy().is_none() {
            fleet.bidding.bids.clear();
        }
        let has_ended = fleet.is_removed && fleet.members.is_empty() || self.state.is_orphan(&fleet);
        let fleets = &mut self.state.extensions.fleets;
        if has_ended { fleets.remove(&fleet.id) } else { fleets.insert(fleet.id, fleet) }
    }

    /// Runs after a site's declaration, which may have taken the last site from an operator.
    pub(super) fn drop_orphaned_fleets(&mut self) {
        let orphans = self.state.fleets().filter(|fleet| self.state.is_orphan(fleet));
        for id in orphans.map(|fleet| fleet.id).collect::<Vec<_>>() {
            self.state.extensions.fleets.remove(&id);
        }
    }

    /// Dismisses the members that the rule no longer asks for, and gives the others the fleet's constraints.
    fn follow_terms(&mut self, fleet: &mut Fleet) {
        let (old, state) = (fleet.clone(), self.state.clone());
        let operators = |its: &Fleet| its.terms.constraints.operators.clone();
        let keeps_operators = !old.is_removed && state.fleet(&old.id).map(operators) == Some(operators(&old));
        // A site that is off learns late that its operator has a new key.
        let awaits_key = |site: &SiteId| {
            keeps_operators
                && old.exclusion(&state, site) == Some(Exclusion::Operators)
                && state.operator_of(site).is_some_and(|key| state.is_replaced(key))
        };
        let stays = |slot: &Slot, site: &SiteId| {
            old.wants(&state, slot, site) || old.terms.rule == Rule::EverySite && awaits_key(site)
        };
        fleet.turns.retain(|slot, turn| stays(slot, &turn.site));
        fleet.rollout.failures.retain(|slot, failure| stays(slot, &failure.site));
        for (id, member) in &mut fleet.members {
            if stays(&member.slot, &self.state.container(id).expect("members are live").owner) {
                self.constrain(*id, &old.constraints_for(self.state.container_attributes(id)));
            } else {
                member.stage = Stage::Leaving;
            }
        }
    }

    /// Counts a validator's report. With a quorum of them nothing waits for the site any more. Returns the members that it loses.
    fn count_silence(&self, fleet: &mut Fleet, (site, by): (SiteId, SiteId), silence: Millis) -> Vec<ContainerId> {
        let (state, at) = (&self.state, self.at);
        fleet
            .silences
            .retain(|(_, by), (then, _)| at.0.abs_diff(then.0) < REPORT_LIFE.0 && state.validators().contains(by));
        fleet.silences.insert((site, by), (at, silence));
        let mut spans: Vec<_> =
            fleet.silences.iter().filter(|((its, _), _)| *its == site).map(|(_, (_, span))| *span).collect();
        spans.sort_unstable();
        let Some(agreed) = spans.len().checked_sub(state.quorum().needed()).map(|index| spans[index]) else {
            return Vec::new();
        };
        let held: Vec<_> = fleet.turns.keys().filter(|slot| fleet.holder(state, slot) == Some(site)).cloned().collect();
        for slot in held {
            let is_there = fleet.is_only_at(state, &slot, &site);
            match fleet.turns.get_mut(&slot) {
                Some(turn) if is_there && turn.begins.is_some() => turn.is_overdue = true,
                _ => fleet.end_turn(&slot, site, &Verdict::Released, at),
            }
        }
        fleet.silences.retain(|(its, _), (_, span)| *its != site || *span > agreed);
        fleet.lost_after(state, &site, agreed)
    }
}
