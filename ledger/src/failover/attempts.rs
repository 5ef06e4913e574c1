//! Paces an action that is repeated until it succeeds.

use godwit_protocol::{Millis, Time};

/// The first wait after a failure. It doubles with each further one.
pub(super) const FIRST_WAIT: Millis = Millis(2_000);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Attempts {
    pub is_running: bool,
    pub next: Time,
    pub wait: Millis,
}

impl Attempts {
    /// Whether an attempt begins now.
    pub fn begin(&mut self, now: Time) -> bool {
        let is_due = !self.is_running && now >= self.next;
        self.is_running |= is_due;
        is_due
    }

    pub fn back_off(&mut self, now: Time, longest: Millis) {
        self.wait = self.wait.plus(self.wait).clamp(FIRST_WAIT, longest);
        (self.is_running, self.next) = (false, now.after(self.wait));
    }
}
