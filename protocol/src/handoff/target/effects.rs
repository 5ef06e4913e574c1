//! Builds the records, tasks and notices that the target's state machine emits.

use super::Target;
use crate::handoff::{Action, Effect, Notice, Task, What};
use crate::record::Message;
use crate::record::abort::{Abort, Then};
use crate::record::bid::{Decline, Reason};
use crate::record::done::Done;
use crate::record::receipt::{Ready, Receipt};

impl Target {
    pub(super) fn fill(&self) -> Effect {
        self.act(Action::Fill { source: self.source })
    }

    pub(super) fn ready(&self) -> Effect {
        Effect::Append(Message::Ready(Ready { offer: self.offer, attempt: self.attempt }))
    }

    pub(super) fn receipt(&self) -> Option<Effect> {
        let yielded = self.yielded.clone()?;
        Some(Effect::Append(Message::Receipt(Receipt { offer: self.offer, attempt: self.attempt, yielded })))
    }

    pub(super) fn done(&self) -> Effect {
        let done = Done { offer: self.offer, spans: self.spans, bytes: self.bytes, late_root: self.late_root };
        Effect::Append(Message::Done(done))
    }

    pub(super) fn refusal(&self, reason: Reason) -> Effect {
        Effect::Append(Message::Decline(Decline { offer: self.offer, attempt: self.attempt, reason }))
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
