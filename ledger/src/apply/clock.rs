//! Applies `SetTimeBack`, after a wrong clock has put the block time into the future.
//!
//! Invariant: no record that was signed before is valid afterwards, whatever its expiry.

use std::sync::Arc;

use godwit_protocol::{SiteId, Time};

use super::Work;

impl Work {
    /// Brings every time in the state back to this block's, so that nothing waits for the wrong date.
    pub(super) fn set_time_back(&mut self) {
        let at = self.at;
        for site in self.state.members().map(|member| member.site).collect::<Vec<SiteId>>() {
            self.author(site).void_all();
            let extensions = &mut self.state.extensions;
            extensions.failover.standings.modify(&site).into_iter().for_each(|standing| standing.refuted.clear());
            if let Some(declared) = extensions.trust.sites.modify(&site) {
                declared.spent_until_ms = declared.spent_until_ms.min(at.0);
            }
        }
        let late: Vec<_> = self.state.closing.iter().filter(|(closes, _)| *closes > at).copied().collect();
        for (closes, offer) in late {
            self.change_auction(&offer).closes = at;
            let closing = Arc::make_mut(&mut self.state.closing);
            closing.remove(&(closes, offer));
            closing.insert((at, offer));
        }
        let bring_back = |time: &mut Time| *time = at.min(*time);
        for id in self.state.all_protected().map(|(id, ..)| id).collect::<Vec<_>>() {
            let tables = &mut self.state.extensions.failover;
            let auction = tables.protected.modify(&id).and_then(|protected| protected.auction.as_mut());
            auction.into_iter().for_each(|auction| bring_back(&mut auction.closes));
            let recovery = tables.successions.modify(&id).and_then(|succession| succession.recovery.as_mut());
            recovery.into_iter().for_each(|recovery| bring_back(&mut recovery.passed));
        }
        bring_back(&mut self.state.charter_mut().seats_spent_until);
        self.set_rounds_back();
    }
}
