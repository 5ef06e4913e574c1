//! The timelines of takeovers, each by the id of its record.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use godwit_protocol::{ContainerId, Event, OfferId, RecordId, SiteId, Time};

use super::{History, Moment, STEPS_MAX};
use crate::api::view::{OfferState, TimelineView};

/// The oldest are forgotten beyond this.
const TAKEOVERS_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct Takeovers {
    /// The time and the author of each open suspicion.
    suspicions: BTreeMap<SiteId, (Time, SiteId)>,
    /// The oldest first.
    all: VecDeque<Takeover>,
}

#[derive(Clone, Debug)]
struct Takeover {
    record: RecordId,
    container: ContainerId,
    from: SiteId,
    owner: SiteId,
    steps: Vec<Moment>,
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
                        let suspect =
                            |&(at, site)| Moment { name: "suspect", at, site, detail: format!("{lost} is silent") };
                        steps.extend(self.takeovers.suspicions.get(&from).map(suspect));
                        format!("owner from epoch {epoch} on; the copy is {} old", at.since(copy.taken))
                    }
                    None => format!("the operators gave up {name} at {lost}: possible second copy"),
                };
                steps.push(Moment { name: "takeover", at, site: owner, detail });
                let all = &mut Arc::make_mut(&mut self.takeovers).all;
                match all.back_mut().filter(|last| last.record == record) {
                    Some(last) => last.steps.extend(steps.into_iter().take(STEPS_MAX.saturating_sub(last.steps.len()))),
                    None => all.push_back(Takeover { record, container, from, owner, steps }),
                }
                all.drain(..all.len().saturating_sub(TAKEOVERS_MAX));
            }
            _ => {}
        }
    }

    /// Adds a step that only this site sees.
    pub fn takeover_step(&mut self, record: RecordId, name: &'static str, at: Time, site: SiteId, detail: String) {
        let all = Arc::make_mut(&mut self.takeovers).all.iter_mut();
        if let Some(takeover) = all.rev().find(|one| one.record == record).filter(|one| one.steps.len() < STEPS_MAX) {
            takeover.steps.push(Moment { name, at, site, detail });
        }
    }

    pub(super) fn takeover_timeline(&self, id: &OfferId) -> Option<TimelineView> {
        let takeover = self.takeovers.all.iter().find(|one| one.record.0 == id.0)?;
        Some(TimelineView {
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
