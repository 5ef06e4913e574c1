//! Wrong clocks: sites take the mesh's time from the validators, and the operator sets back a block time that lies in the future.

use godwit_ledger::mesh_time::agreed_offset;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::{Millis, Time};

use super::{CLOCK_BOUND, Happening, World};
use crate::check::Violation;
use crate::marks::Mark;

/// The errors of a wrong system clock, in ms: a minute, an hour and a day.
const ERRORS: [i64; 6] = [-86_400_000, -3_600_000, -60_000, 60_000, 3_600_000, 86_400_000];

/// A site uses its system clock while that is so near the mesh's time, in ms.
const TOLERANCE: u64 = CLOCK_BOUND.0 / 4;

/// A daemon restarts after its time has stepped back by more than this.
const LARGE_STEP: Millis = Millis(5_000);

/// The operator waits for a block time that is at most so far in the future, and sets a later one back.
const AHEAD: Millis = Millis(15_000);

impl World {
    /// One site's system clock goes wrong now and then, and more rarely those of all validators, by one time service.
    pub(super) fn upset_clocks(&mut self, at: usize) {
        let validators = self.witness.state().validators();
        let sites: Vec<usize> = match self.dice.below(400) {
            // A validator that has lost its votes judges by the time of the loss.
            _ if self.is_one_forgetful() => return,
            0 => validators.iter().filter_map(|site| self.place(site)).collect(),
            1..=4 => vec![at],
            _ => return,
        };
        let (error, until) = (*self.dice.pick(&ERRORS), self.dice.span(3_000..30_000));
        for at in sites {
            self.put(Millis(0), Happening::Clock(at, error));
            self.put(until, Happening::Clock(at, 0));
        }
    }

    /// A machine that has lost its power has forgotten the mesh's time, and sometimes its own.
    pub(super) fn boot_clock(&mut self, at: usize) {
        self.hosts[at].alone.correction = 0;
        if !self.is_one_forgetful() && self.dice.chance(2_000) {
            self.hosts[at].jump = *self.dice.pick(&ERRORS);
            let until = self.dice.span(10_000..90_000);
            self.put(until, Happening::Clock(at, 0));
        }
    }

    /// Steps a system clock. A site that has adopted the mesh's time keeps that.
    pub(super) fn step_clock(&mut self, at: usize, jump: i64) -> Result<(), Violation> {
        let (before, host) = (self.hosts[at].clock(self.now), &mut self.hosts[at]);
        let step = jump - std::mem::replace(&mut host.jump, jump);
        if host.alone.correction != 0 {
            host.alone.correction -= step;
        }
        if self.plan.works_alone() { self.take_mesh_time(at, before) } else { Ok(()) }
    }

    /// A running site reads the system clocks of the validators that it reaches. `before` is the time that it has used so far.
    pub(super) fn take_mesh_time(&mut self, at: usize, before: Time) -> Result<(), Violation> {
        if !self.hosts[at].is_up() {
            return Ok(());
        }
        let system = |at: usize| self.hosts[at].skew + self.hosts[at].jump;
        let validators = self.witness.state_at(self.hosts[at].disk.height).validators();
        let answers = |other: &usize| *other == at || (self.hosts[*other].is_up() && self.links.carries(at, *other));
        let reached = validators.iter().filter_map(|site| self.place(site)).filter(answers);
        let offsets: Vec<i64> = reached.map(|other| system(other) - system(at)).collect();
        if let Some(offset) = agreed_offset(validators.len(), CLOCK_BOUND, &offsets) {
            let offset = if offset.unsigned_abs() > TOLERANCE { offset } else { 0 };
            let former = std::mem::replace(&mut self.hosts[at].alone.correction, offset);
            if offset.abs_diff(former).min(offset.unsigned_abs()) > LARGE_STEP.0 {
                self.mark(Mark::ClockCorrected);
            }
        }
        if before.since(self.hosts[at].clock(self.now)) > LARGE_STEP { self.restart_at_once(at) } else { Ok(()) }
    }

    pub(super) fn set_time_back(&mut self) -> Result<(), Violation> {
        let state = self.witness.state();
        let is_right = |site| self.place(site).is_some_and(|at| self.hosts[at].is_lost || self.hosts[at].jump == 0);
        if state.time() > self.now.after(AHEAD) && state.validators().iter().all(is_right) {
            return self.decree(MeshChange::SetTimeBack);
        }
        Ok(())
    }

    /// Whether all clocks are right, and no block's time is in the future.
    pub(super) fn are_clocks_right(&self) -> bool {
        let is_right = |at: usize| self.hosts[at].clock(self.now).0.abs_diff(self.now.0) <= CLOCK_BOUND.0;
        (0..self.hosts.len()).all(|at| self.hosts[at].is_lost || (is_right(at) && self.hosts[at].jump == 0))
            && self.witness.state().time() <= self.now.after(CLOCK_BOUND)
    }

    pub(super) fn check_clocks(&self) -> Result<(), Violation> {
        if self.are_clocks_right() {
            Ok(())
        } else {
            Err(Violation("a site's time or the block time is wrong".to_owned()))
        }
    }
}
