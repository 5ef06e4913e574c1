//! Rounds of reboots in the state, and the mesh's one turn. Rules 5.
//!
//! Each operator has one round: a queue of its sites. There is no controller, so a round goes on while the site that has asked
//! for it reboots. [`duty()`] tells each site its next step.
//!
//! Invariant: at any block time at most one site of the mesh has the turn.
//! Invariant: after a site has failed or is overdue, no later site of its round gets the turn.

mod duty;
#[cfg(test)]
pub(crate) mod tests;

use godwit_protocol::record::recovery::Explanation;
use godwit_protocol::{Hash, Millis, SiteId, Time};
use serde::{Deserialize, Serialize};

use crate::block::Height;
use crate::state::State;
pub use duty::{Action, Duty, Machine, duty, missing_quorum, pauses_ledger};

/// An operator's present or last round of reboots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// Its sites, each once, in the order of their turns.
    pub reboots: Vec<Reboot>,
    /// The block in which the current site has entered its stage.
    pub since: Height,
    /// The time of that block.
    pub at: Time,
}

/// One site's place in a round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reboot {
    /// The site.
    pub site: SiteId,
    /// Whether it is skipped unless its machine asks for a reboot.
    pub if_needed: bool,
    /// The time that it has for each stage.
    pub timeout: Millis,
    /// Its stage.
    pub stage: Stage,
    /// What it waits for, or why it has failed.
    pub reason: Option<Explanation>,
    /// What its drain did not move live.
    pub losses: Option<Explanation>,
}

/// The stage of one site's reboot. A hash identifies the boot during which the site has taken the turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// It waits for the turn.
    Waiting,
    /// It has the turn, and drains.
    Draining(Hash),
    /// It has the turn, and is not yet back and healthy.
    Rebooting(Hash),
    /// It has come back healthy.
    Rebooted,
    /// It needed no reboot.
    Skipped,
    /// It could not reboot, or an operator has stopped waiting for it.
    Failed,
    /// The round has ended before its reboot.
    Cancelled,
}

impl Reboot {
    pub(crate) const fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Waiting | Stage::Draining(_) | Stage::Rebooting(_))
    }
}

impl Round {
    /// The first site whose reboot has not ended.
    #[must_use]
    pub fn current(&self) -> Option<&Reboot> {
        self.reboots.iter().find(|reboot| reboot.is_open())
    }

    /// The current site, unless it is overdue.
    #[must_use]
    pub fn running(&self, now: Time) -> Option<&Reboot> {
        self.current().filter(|reboot| now.since(self.at) < reboot.timeout)
    }

    pub(crate) fn holder(&self, now: Time) -> Option<SiteId> {
        self.running(now).filter(|reboot| reboot.stage != Stage::Waiting).map(|reboot| reboot.site)
    }
}

impl State {
    /// The round of a site's operator. A site without an operator has a round of its own.
    #[must_use]
    pub fn reboot_round(&self, site: &SiteId) -> Option<&Round> {
        self.extensions.reboots.get(&self.round_key(site))
    }

    /// The site that has the mesh's turn.
    #[must_use]
    pub fn reboot_turn(&self, now: Time) -> Option<SiteId> {
        self.extensions.reboots.iter().find_map(|(_, round)| round.holder(now))
    }

    /// The member that has not come back healthy in time, in the round of a site's operator. It blocks further rounds.
    #[must_use]
    pub fn overdue_reboot(&self, site: &SiteId, now: Time) -> Option<&Reboot> {
        let overdue = self.reboot_round(site).filter(|round| round.running(now).is_none())?.current()?;
        (matches!(overdue.stage, Stage::Rebooting(_)) && self.member(&overdue.site).is_some()).then_some(overdue)
    }

    /// Whether `author` may have a site rebooted: itself, or a site of the operator for which it commands.
    #[must_use]
    pub fn may_reboot(&self, author: &SiteId, site: &SiteId) -> bool {
        self.is_eligible(site) && self.round_key(author) == self.round_key(site) && self.steers_reboot(author, site)
    }

    /// Whether `author` decides about a site in its own round.
    pub(crate) fn steers_reboot(&self, author: &SiteId, site: &SiteId) -> bool {
        author == site || self.commands_for(author).is_some_and(|operator| !self.is_replaced(operator))
    }

    pub(crate) fn round_key(&self, site: &SiteId) -> Hash {
        Hash(self.operator_of(site).map_or(site.0, |operator| operator.0))
    }
}
