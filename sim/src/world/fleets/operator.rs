//! The fleets' operator, who changes them at any time and at any site, and the faults that are aimed at their members.

use godwit_ledger::fleet::Fleet;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::Constraints;
use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::fleet::{OnFailure, RolloutPolicy, Rule, Terms};
use godwit_protocol::record::fleet::{Definition, FleetChange, Release, Target};
use godwit_protocol::record::register::Register;
use godwit_protocol::site::OperatorCommand;
use godwit_protocol::{Address, FleetId, Hash, Millis, PerMille};

use super::{Health, LABEL, Standing};
use crate::check::Violation;
use crate::marks::Mark;
use crate::plan::Faults;
use crate::world::found::{key, register};
use crate::world::{Happening, World};

const REPLICAS: FleetId = FleetId([0xf1; 16]);
const EVERY_SITE: FleetId = FleetId([0xf2; 16]);

impl World {
    /// Runs each second.
    pub(in crate::world) fn operate_fleets(&mut self) -> Result<(), Violation> {
        self.put(Millis(1_000), Happening::Operate);
        let is_active = self.now < self.until;
        if !is_active && self.dice.chance(1_000) {
            self.put(Millis(0), Happening::Fate);
        }
        let fleets: &[FleetId] = match self.plan.seed % 3 {
            0 => &[REPLICAS, EVERY_SITE],
            _ if self.plan.seed % 9 < 3 => &[EVERY_SITE],
            _ => &[REPLICAS],
        };
        for id in fleets {
            let at = self.dice.index(self.hosts.len());
            if let Some(change) = self.next_change(at, *id, is_active) {
                self.write(at, change.of(*id))?;
            }
            if is_active {
                self.disturb_member(id)?;
            }
        }
        Ok(())
    }

    fn next_change(&mut self, at: usize, id: FleetId, is_active: bool) -> Option<FleetChange> {
        let known = self.own_state(at).filter(|_| self.standing(at) == Standing::Allowed)?.fleet(&id).cloned();
        let (terms, target) = match &known {
            None if self.fleets.members.values().any(|its| *its == id) => return None,
            None => (self.first_terms(id), self.release(at, id, Health::Everywhere)),
            Some(_) if is_active && self.dice.chance(30) => return Some(FleetChange::Remove),
            Some(fleet) if is_active && self.dice.chance(1_500) => self.redefinition(at, fleet),
            Some(fleet) if self.is_specification_lost(fleet) => {
                self.mark(Mark::SpecificationLost);
                (fleet.terms.clone(), self.release(at, id, Health::Everywhere))
            }
            Some(_) => return None,
        };
        let (version, name) =
            (known.map_or(0, |fleet| fleet.version), Text::clipped(if id == REPLICAS { "web" } else { "till" }));
        Some(FleetChange::Define(Box::new(Definition { version, name, tenant: None, terms, target })))
    }

    /// Whether a needed revision's only keeper was destroyed before an allowed site had fetched it.
    fn is_specification_lost(&self, fleet: &Fleet) -> bool {
        [fleet.rollout.target, fleet.revision_to_fill()].iter().filter_map(|number| fleet.revision(*number)).any(
            |revision| {
                let has_it = |at: usize| self.hosts[at].fleets.specifications.contains(&revision.release.digest);
                revision.keepers.iter().all(|site| self.is_destroyed(site)) && !self.able_sites(fleet).any(has_it)
            },
        )
    }

    fn first_terms(&mut self, id: FleetId) -> Terms {
        let operators = List::first([key(b"operator", 0).verifying_key().into()]);
        let constraints = Constraints { operators, require: List::first(LABEL.parse()), ..Constraints::default() };
        let mut terms =
            Terms { update: self.policy(), rollback: self.policy(), ..Terms::new(Rule::EverySite, constraints) };
        if id == REPLICAS {
            (terms.rule, terms.per_site) = (Rule::Replicas(*self.dice.pick(&[2, 3, 4])), *self.dice.pick(&[0, 1, 2]));
            terms.replace_after = self.dice.chance(6_000).then(|| self.dice.span(10_000..25_000));
        }
        terms
    }

    fn policy(&mut self) -> RolloutPolicy {
        RolloutPolicy {
            parallelism: *self.dice.pick(&[1, 1, 2, 0]),
            delay: Millis(*self.dice.pick(&[0, 0, 2_000])),
            monitor: Millis(*self.dice.pick(&[0, 0, 2_000])),
            starts_first: self.dice.chance(5_000),
            tolerated: PerMille(*self.dice.pick(&[0, 0, 0, 400])),
            on_failure: *self.dice.pick(&[
                OnFailure::RollBack,
                OnFailure::RollBack,
                OnFailure::Pause,
                OnFailure::Continue,
            ]),
        }
    }

    fn redefinition(&mut self, at: usize, fleet: &Fleet) -> (Terms, Target) {
        let (mut terms, mut target) = (Terms { is_stopped: false, ..fleet.terms.clone() }, Target::Same);
        match self.dice.below(14) {
            0 => terms.is_stopped = true,
            1 => target = fleet.rollout.fallback.map_or(Target::Same, Target::Stored),
            2 => target = Target::Stored(self.dice.pick(&fleet.revisions).number),
            3 => terms.update = self.policy(),
            4 => {
                terms.constraints.sites =
                    List::first(self.hosts.iter().map(|host| host.id).filter(|_| self.dice.chance(7_500)))
            }
            5..=7 if fleet.id == REPLICAS => terms.rule = Rule::Replicas(*self.dice.pick(&[0, 1, 2, 3, 3, 4, 5])),
            8 | 9 => target = self.release(at, fleet.id, Health::Nowhere),
            10 => target = self.release(at, fleet.id, Health::AtEvenSites),
            _ => target = self.release(at, fleet.id, Health::Everywhere),
        }
        (terms, target)
    }

    /// A new revision, whose specification only this site has.
    fn release(&mut self, at: usize, id: FleetId, health: Health) -> Target {
        let digest = Hash(self.dice.bytes());
        self.fleets.health.insert(digest, health);
        self.hosts[at].fleets.specifications.insert(digest);
        let (kind, mode) = if self.plan.seed % 4 < 2 {
            (Kind::Stateful, self.plan.mode(Mode::PreCopy))
        } else {
            (Kind::Stateless, Mode::Restart)
        };
        let Register { image, profile, .. } = register(id.port_holder(), kind, mode, Address([0; 4].into()), Millis(0));
        let (attributes, changed) = (Attributes::default(), List::default());
        Target::New(Box::new(Release { digest, image, profile, attributes, changed, is_unique: false }))
    }

    /// Moves a member, or drains, crashes, cuts off or destroys its site. Members whose slot has a turn are preferred.
    fn disturb_member(&mut self, id: &FleetId) -> Result<(), Violation> {
        let state = self.witness.state();
        let Some(fleet) = state.fleet(id) else { return Ok(()) };
        let has_turn = |slot| fleet.turns.get(slot).is_some_and(|turn| turn.begins.is_some());
        let members = fleet.members.iter().filter(|(_, its)| has_turn(&its.slot) || self.dice.chance(3_000));
        let members: Vec<_> =
            members.filter_map(|(id, _)| Some((*id, *self.places.get(&state.container(id)?.owner)?))).collect();
        let Some(&(container, at)) = members.get(self.dice.index(members.len())) else { return Ok(()) };
        let span = self.dice.span(10_000..40_000);
        match self.dice.below(200) {
            0..=23 => self.put(Millis(0), Happening::Wished(at, OperatorCommand::Migrate { container, prefer: None })),
            24 | 25 => {
                self.put(Millis(0), Happening::Wished(at, OperatorCommand::Drain(true)));
                self.put(span, Happening::Wished(at, OperatorCommand::Drain(false)));
            }
            _ if self.plan.faults == Faults::NONE || !self.hosts[at].is_up() => {}
            26..=29 => {
                if !self.hosts[at].fleets.memory.jobs.is_empty() {
                    self.mark(Mark::CrashInDuty);
                }
                self.crash(at)?;
            }
            30..=32 => self.part(&[at], &self.others(at), span),
            33 if self.may_lose(&Some(self.hosts[at].id)) => {
                self.mark(Mark::HostLost);
                self.destroy(at);
            }
            _ => {}
        }
        Ok(())
    }
}
