//! The timelines of takeovers, each by the id of its record.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use godwit_api::view::{OfferState, TimelineView};
use godwit_protocol::{ContainerId, Event, OfferId, RecordId, SiteId, Time};

use super::{History, Moment, STEPS_MAX};

/// The number of takeovers in the history. Beyond it, the oldest are dropped.
const TAKEOVERS_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct Takeovers {
    /// The time and the author of each open suspicion.
    suspicions: BTreeMap<SiteId, (Time, SiteId)>,
    /// The recent takeovers, oldest first.
    all: VecDeque<Takeover>,
}

#[derive(Clone, Debug)]
struct Takeover {
    record: RecordId,
    container: ContainerId,
    from: SiteId,
    owner: SiteId,
    steps: Vec<Moment>,
    /// Whether the ledger has a record of the container coming up.
    is_recovered: bool,
}

impl History {
    pub(super) fn follow_takeovers(&mut self, at: Time, event: &Event) {
        match *event {
            Event::Suspicion { site, by } => {
                let suspicions = &mut Arc::make_mut(&mut self.takeovers).suspicions;
                suspicions.remove(&site);
                suspicions.extend(by.map(|author| (site, (at, author))));
            }
            Event::TakenOver { record, container, from, owner, epoch, checkpoint } => {
                let (name, lost, mut steps) = (self.container(&container), self.site(&from), Vec::new());
                let detail = match checkpoint {
                    Some(copy) => {
                        let content = format!("{:?}", copy.content).to_lowercase();
                        let detail = format!("number {}, {content}, root {}", copy.sequence, copy.root.short());
                        steps.push(Moment {
                            name: "checkpoint",
                            at: copy.taken,
                            site: from,
                            detail: detail.to_lowercase(),
                        });
                        steps.extend(self.suspicion_of(&from));
                        format!("owner from epoch {epoch} on; its checkpoint is {} old", at.since(copy.taken))
                    }
                    None => format!("the operators gave up {name} at {lost}: possible second copy"),
                };
                steps.push(Moment { name: "takeover", at, site: owner, detail });
                self.add_takeover(Takeover {
                    record,
                    container,
                    from,
                    owner,
                    steps,
                    is_recovered: checkpoint.is_none(),
                });
            }
            Event::PassedOn { record, container, from, owner, epoch, is_own_copy, ref reason } => {
                let passed = |reason| Moment { name: "pass-on", at, site: from, detail: format!("{reason}") };
                let mut steps = Vec::from_iter(reason.as_ref().map(passed).or_else(|| self.suspicion_of(&from)));
                let copy = if is_own_copy { "the copy that it ran before" } else { "its checkpoint" };
                let detail = format!("owner from epoch {epoch} on, with {copy}");
                steps.push(Moment { name: "takeover", at, site: owner, detail });
                self.add_takeover(Takeover { record, container, from, owner, steps, is_recovered: false });
            }
            Event::Recovered { record, site, ref outcome, .. } => {
                self.takeover_step(record, "recovered", at, site, outcome.to_string());
                let all = Arc::make_mut(&mut self.takeovers).all.iter_mut();
                all.filter(|one| one.record == record).for_each(|one| one.is_recovered = true);
            }
            Event::MemoryLost { record, container, site, .. } => {
                let detail = format!("{} lost its memory", self.container(&container));
                self.takeover_step(record, "memory-lost", at, site, detail);
            }
            _ => {}
        }
    }

    fn suspicion_of(&self, lost: &SiteId) -> Option<Moment> {
        let (at, site) = *self.takeovers.suspicions.get(lost)?;
        Some(Moment { name: "suspect", at, site, detail: format!("{} is silent", self.site(lost)) })
    }

    /// Adds a timeline. It begins with the steps of the earlier owners that could not bring the container up.
    fn add_takeover(&mut self, mut new: Takeover) {
        let is_passed = new.steps.iter().any(|step| step.name == "pass-on");
        let all = &mut Arc::make_mut(&mut self.takeovers).all;
        if let Some(last) = all.back_mut().filter(|last| last.record == new.record) {
            return last.steps.extend(new.steps.into_iter().take(STEPS_MAX.saturating_sub(last.steps.len())));
        }
        let earlier = all.iter().rfind(|one| one.container == new.container);
        if let Some(earlier) = earlier.filter(|one| !one.is_recovered && one.owner == new.from && is_passed) {
            new.from = earlier.from;
            new.steps.splice(..0, earlier.steps.iter().take(STEPS_MAX / 2).cloned());
        }
        all.push_back(new);
        all.drain(..all.len().saturating_sub(TAKEOVERS_MAX));
    }

    /// Adds a step to the timeline of the takeover with this record id.
    pub fn takeover_step(&mut self, record: RecordId, name: &'static str, at: Time, site: SiteId, detail: String) {
        let all = Arc::make_mut(&mut self.takeovers).all.iter_mut();
        if let Some(takeover) = all.rev().find(|one| one.record == record).filter(|one| one.steps.len() < STEPS_MAX) {
            takeover.steps.push(Moment { name, at, site, detail });
        }
    }

    pub(super) fn takeover_timeline(&self, id: &OfferId) -> Option<TimelineView> {
        let takeover = self.takeovers.all.iter().find(|one| one.record.0 == id.0)?;
        Some(TimelineView {
            actor: None,
            offer: *id,
            container: takeover.container,
            container_name: self.container(&takeover.container),
            source_name: self.site(&takeover.from),
            target_name: Some(self.site(&takeover.owner)),
            state: OfferState::Done,
            steps: self.steps(takeover.steps.clone(), None),
            downtime_ms: None,
            total_ms: None,
            bytes: None,
        })
    }
}
