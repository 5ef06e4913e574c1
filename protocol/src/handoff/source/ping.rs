//! Holds back the `Yield` of an [early](crate::handoff::early) attempt until the target has answered a ping.

use alloc::vec::Vec;

use super::Source;
use crate::handoff::Effect;
use crate::handoff::early::Signal;
use crate::handoff::yield_::Yield;
use crate::record::bid::Reason;
use crate::units::{Bytes, Time};

/// The progress of one freeze.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pings {
    /// When the target last answered.
    pub answered: Option<Time>,
    /// The checkpoint's size and its `Yield`, once the dump is complete.
    pub dumped: Option<(Bytes, Yield)>,
}

impl Source {
    /// A signal to the target, if the attempt is early.
    pub(super) fn signal(&self, signal: Signal) -> Option<Effect> {
        self.agreement.is_early().then(|| signal.send(self.peer(), self.offer, self.attempt))
    }

    /// Yields once the dump is complete and, in an early attempt, the target has answered lately.
    pub(super) fn yield_if_answered(&mut self, now: Time) -> Vec<Effect> {
        let has_answered = self.pings.answered.is_some_and(|at| now.since(at) <= self.timeouts.fresh);
        let dumped = self.pings.dumped.filter(|_| has_answered || !self.agreement.is_early());
        dumped.map(|(bytes, body)| self.yield_(now, bytes, body)).unwrap_or_default()
    }

    /// Pings again. A silent target has as long after the dump as it would have had for its `Receipt`.
    pub(super) fn ping_again(&mut self, now: Time) -> Vec<Effect> {
        if self.pings.dumped.is_none() || now.since(self.since) <= self.timeouts.receipt {
            return self.signal(Signal::Ping).into_iter().collect();
        }
        self.thaw_and_pass(now, Reason::Silent)
    }
}
