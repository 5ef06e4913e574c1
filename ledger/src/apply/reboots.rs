//! Applies the records about reboots.

use std::collections::BTreeSet;

use godwit_protocol::record::reboot::{MAX_SITES, MAX_TIMEOUT, RebootChange, RebootStep};
use godwit_protocol::{Hash, Millis, SiteId};

use super::Work;
use crate::block::Height;
use crate::reboot::{Reboot, Round, Stage};
use crate::refusal::Refusal;

impl Work {
    pub(super) fn check_reboot_change(&self, author: &SiteId, change: &RebootChange) -> Result<(), Refusal> {
        self.round_after(author, change).map(drop).map_err(Refusal::Reboot)
    }

    pub(super) fn reboot_change(&mut self, author: SiteId, change: &RebootChange) {
        let round = self.round_after(&author, change).expect("the record was checked before");
        let key = self.state.round_key(&author);
        if !self.state.extensions.reboots.contains(&key) {
            self.drop_orphaned_rounds();
        }
        self.state.extensions.reboots.insert(key, round);
    }

    /// Drops the rounds of operators without a site, which bounds the table by the number of members.
    fn drop_orphaned_rounds(&mut self) {
        let present: BTreeSet<Hash> = self.state.members().map(|member| self.state.round_key(&member.site)).collect();
        let rounds = &mut self.state.extensions.reboots;
        let orphans = rounds.iter().filter(|(key, round)| !present.contains(*key) && round.holder(self.at).is_none());
        for key in orphans.map(|(key, _)| *key).collect::<Vec<_>>() {
            rounds.remove(&key);
        }
    }

    /// The author's round after a record. The timeout begins anew whenever the current site or its stage changes.
    fn round_after(&self, author: &SiteId, change: &RebootChange) -> Result<Round, &'static str> {
        let empty = || Round { reboots: Vec::new(), since: self.height(), at: self.at };
        let stays = |round: &&Round| round.running(self.at).is_some() || !matches!(change, RebootChange::Ask { .. });
        let mut round = self.state.reboot_round(author).filter(stays).cloned().unwrap_or_else(empty);
        let position = |round: &Round| round.current().map(|reboot| (reboot.site, reboot.stage));
        let before = position(&round);
        if round.running(self.at).is_none() {
            cancel_queue(&mut round);
        }
        match change {
            RebootChange::Ask { sites, if_needed, timeout } => {
                self.ask_reboots(author, &mut round, sites, (*if_needed, *timeout))?;
            }
            RebootChange::Cancel => self.cancel_reboots(author, &mut round)?,
            RebootChange::Step(since, step) => self.reboot_step(author, &mut round, *since, step)?,
        }
        Ok(if position(&round) == before { round } else { Round { reboots: round.reboots, ..empty() } })
    }

    fn ask_reboots(
        &self,
        author: &SiteId,
        round: &mut Round,
        sites: &[SiteId],
        (if_needed, timeout): (bool, Millis),
    ) -> Result<(), &'static str> {
        if sites.is_empty() || !(Millis(1)..=MAX_TIMEOUT).contains(&timeout) {
            return Err("a reboot needs a site, and a timeout of at most an hour");
        }
        if !sites.iter().all(|site| self.state.may_reboot(author, site)) {
            return Err("a site may reboot only itself, and the sites of the operator for which it commands");
        }
        if self.state.overdue_reboot(author, self.at).is_some() {
            return Err("a site has not come back healthy from its reboot: see `godwit reboot --status`");
        }
        for &site in sites {
            if let Some(queued) = round.reboots.iter_mut().find(|reboot| reboot.site == site && reboot.is_open()) {
                queued.if_needed &= if_needed;
                continue;
            }
            round.reboots.retain(|reboot| reboot.site != site);
            round.reboots.push(Reboot { site, if_needed, timeout, stage: Stage::Waiting, reason: None, losses: None });
        }
        if round.reboots.len() > MAX_SITES { Err("the round of reboots is full: wait for its end") } else { Ok(()) }
    }

    /// A machine that may be shutting down keeps the turn until it is back or overdue.
    fn cancel_reboots(&self, author: &SiteId, round: &mut Round) -> Result<(), &'static str> {
        let (is_overdue, mut result) = (round.running(self.at).is_none(), Err("this site can cancel no reboot now"));
        for reboot in round.reboots.iter_mut().filter(|reboot| self.state.steers_reboot(author, &reboot.site)) {
            match reboot.stage {
                Stage::Waiting | Stage::Draining(_) => (reboot.stage, reboot.reason) = (Stage::Cancelled, None),
                Stage::Rebooting(_) if is_overdue => reboot.stage = Stage::Failed,
                _ => continue,
            }
            result = Ok(());
        }
        result
    }

    fn reboot_step(
        &self,
        author: &SiteId,
        round: &mut Round,
        since: Height,
        step: &RebootStep,
    ) -> Result<(), &'static str> {
        const STALE: &str = "the round of reboots has changed meanwhile";
        let is_overdue = round.running(self.at).is_none();
        if matches!(step, RebootStep::Fail(_)) {
            cancel_queue(round);
        }
        let current = round.reboots.iter_mut().find(|reboot| reboot.is_open());
        let mine = current.filter(|reboot| reboot.site == *author && round.since == since).ok_or(STALE)?;
        (mine.stage, mine.reason) = match (mine.stage, step) {
            (_, RebootStep::Fail(why)) => (Stage::Failed, Some(why.clone())),
            (Stage::Draining(_) | Stage::Rebooting(_), RebootStep::End) => (Stage::Rebooted, None),
            _ if is_overdue => return Err("the time for this reboot has run out"),
            (stage, RebootStep::Wait(why)) => (stage, Some(why.clone())),
            (Stage::Waiting, RebootStep::End) if mine.if_needed => (Stage::Skipped, None),
            (Stage::Waiting, RebootStep::Take(_)) if self.state.reboot_turn(self.at).is_some() => {
                return Err("another site has the turn to reboot");
            }
            (Stage::Waiting, RebootStep::Take(boot)) => (Stage::Draining(*boot), None),
            (Stage::Draining(boot), RebootStep::Go(losses)) => {
                mine.losses.clone_from(losses);
                (Stage::Rebooting(boot), None)
            }
            _ => return Err(STALE),
        };
        Ok(())
    }

    /// Keeps the age of each round's stage when the block time is set back, so that no expired turn becomes valid again.
    pub(super) fn set_rounds_back(&mut self) {
        let shift = self.state.time().since(self.at);
        let rounds = &mut self.state.extensions.reboots;
        for key in rounds.iter().map(|(key, _)| *key).collect::<Vec<_>>() {
            rounds.modify(&key).into_iter().for_each(|round| round.at.0 = round.at.0.saturating_sub(shift.0));
        }
    }
}

/// Cancels the reboots behind the current one.
fn cancel_queue(round: &mut Round) {
    for queued in round.reboots.iter_mut().filter(|reboot| reboot.is_open()).skip(1) {
        queued.stage = Stage::Cancelled;
    }
}
