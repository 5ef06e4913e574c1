//! Builds the view of a round of reboots, and its note for `godwit health`.

use godwit_api::view::{Problem, RebootRound, RebootState, RebootView};
use godwit_ledger::reboot::{Reboot, Stage};
use godwit_protocol::{Millis, Time};

use super::Snapshot;

/// For how long health reports a failed reboot that blocks no other.
const FAILURE_SHOWN: Millis = Millis(86_400_000);

impl Snapshot {
    pub fn reboots(&self, now: Time) -> RebootRound {
        let Some(round) = self.state.reboot_round(&self.me) else { return RebootRound::default() };
        let overdue = round.current().filter(|_| round.running(now).is_none()).map(|reboot| reboot.site);
        let view = |reboot: &Reboot| {
            let state = match reboot.stage {
                _ if overdue == Some(reboot.site) => RebootState::Failed,
                Stage::Waiting if overdue.is_none() => RebootState::Waiting,
                Stage::Waiting | Stage::Cancelled => RebootState::Cancelled,
                Stage::Draining(_) => RebootState::Draining,
                Stage::Rebooting(_) => RebootState::Rebooting,
                Stage::Rebooted => RebootState::Rebooted,
                Stage::Skipped => RebootState::Skipped,
                Stage::Failed => RebootState::Failed,
            };
            let silence = || (state == RebootState::Failed).then(|| "it has not reported back in time".to_owned());
            RebootView {
                site: reboot.site,
                name: self.history.site(&reboot.site),
                state,
                reason: reboot.reason.as_ref().map(ToString::to_string).or_else(silence),
                losses: reboot.losses.as_ref().map(ToString::to_string),
            }
        };
        RebootRound { sites: round.reboots.iter().map(view).collect(), notes: Vec::new() }
    }

    /// Names the site at which the round has stopped. As a problem, this would keep that site from ever being healthy.
    pub fn judge_reboots(&self, now: Time) -> Option<Problem> {
        let has_failed = |one: &RebootView| one.state == RebootState::Failed && self.state.member(&one.site).is_some();
        let failed = self.reboots(now).sites.into_iter().find(has_failed)?;
        let remedy = match self.state.overdue_reboot(&self.me, now) {
            Some(_) => "no other site reboots until it is healthy, or until `godwit reboot --cancel`",
            None if now.since(self.state.reboot_round(&self.me)?.at) > FAILURE_SHOWN => return None,
            None => "remove the cause, and run `godwit reboot` again. This is shown for a day",
        };
        Some(Problem { problem: failed.to_string(), remedy: Some(remedy.to_owned()) })
    }
}
