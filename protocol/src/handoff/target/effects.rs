//! Builds the records, tasks and notices that the target's state machine emits.

use alloc::vec::Vec;

use super::Target;
use crate::attributes::Attributes;
use crate::handoff::early::{Early, ResumedEarly};
use crate::handoff::{Action, Effect, Notice, Task, What};
use crate::record::Message;
use crate::record::abort::{Abort, Then};
use crate::record::bid::{Decline, Reason};
use crate::record::done::{Done, MemoryLost};
use crate::record::receipt::{Ready, Receipt};

impl Target {
    pub(super) fn fill(&self) -> Effect {
        self.act(Action::Fill { source: self.source })
    }

    pub(super) fn ready(&self) -> Effect {
        let consent = (self.consents && self.agreement.stage.is_some()).then_some(Early::Agreed);
        let ready = Message::Ready(Ready { offer: self.offer, attempt: self.attempt });
        Effect::Append(ready.with_attributes(consent.iter().fold(Attributes::default(), Attributes::with)))
    }

    pub(super) fn receipt(&self) -> Option<Effect> {
        let yielded = self.yielded.clone()?;
        let receipt = Message::Receipt(Receipt { offer: self.offer, attempt: self.attempt, yielded });
        let attributes = self.resumed_early.map(ResumedEarly).iter().fold(Attributes::default(), Attributes::with);
        Some(Effect::Append(receipt.with_attributes(attributes)))
    }

    pub(super) fn done(&self) -> Effect {
        let done = Done { offer: self.offer, spans: self.spans, bytes: self.bytes, late_root: self.late_root };
        let attributes =
            self.has_lost_memory.then_some(MemoryLost).iter().fold(Attributes::default(), Attributes::with);
        Effect::Append(Message::Done(done).with_attributes(attributes))
    }

    pub(super) fn refuse(&mut self, reason: Reason) -> Vec<Effect> {
        self.declined = Some(reason.clone());
        let decline = Effect::Append(Message::Decline(Decline { offer: self.offer, attempt: self.attempt, reason }));
        self.agreement.refuse(self.offer, self.container, self.attempt).into_iter().chain([decline]).collect()
    }

    pub(super) fn abort(&self, reason: Reason) -> Effect {
        let abort = Abort { offer: self.offer, attempt: self.attempt, then: Then::End, reason };
        Effect::Append(Message::Abort(abort))
    }

    pub(super) fn act(&self, action: Action) -> Effect {
        Effect::Do(Task { offer: self.offer, container: self.container, action })
    }

    pub(super) fn tell(&self, what: What) -> Effect {
        Effect::Tell(Notice { offer: self.offer, what })
    }
}
