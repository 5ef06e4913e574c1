//! Tracks when each member was last heard, and derives from that whether this site is cut off from the ledger.
//!
//! A connection is no evidence: it stays open for half a minute after a cut. Times are monotonic, so no wrong clock matters.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use godwit_ledger::alone::LISTEN;
use godwit_ledger::state::State;
use godwit_os::deadline::scaled;
use godwit_protocol::SiteId;

/// This site's contact with the other members.
pub struct Contact {
    me: SiteId,
    began: Instant,
    heard: HashMap<SiteId, Instant>,
    committed: Option<Instant>,
    /// The time since which a quorum has been heard without a break.
    quorum_since: Option<Instant>,
}

fn listen() -> Duration {
    scaled(Duration::from_millis(LISTEN.0))
}

impl Contact {
    pub fn new(me: SiteId, now: Instant) -> Self {
        Self { me, began: now, heard: HashMap::new(), committed: None, quorum_since: None }
    }

    pub const fn began(&self) -> Instant {
        self.began
    }

    pub fn heard(&mut self, site: SiteId, now: Instant) {
        self.heard.insert(site, now);
    }

    pub const fn committed(&mut self, now: Instant) {
        self.committed = Some(now);
    }

    pub fn hears(&self, site: &SiteId, now: Instant) -> bool {
        *site == self.me || self.heard.get(site).is_some_and(|at| now - *at < listen())
    }

    pub fn hears_quorum(&self, state: &State, now: Instant) -> bool {
        state.quorum().is_met(state.validators().iter().filter(|site| self.hears(site, now)).count())
    }

    /// The time for which this process must still run before it takes silence for absence.
    pub fn listening_left(&self, now: Instant) -> Duration {
        listen().saturating_sub(now - self.began)
    }

    /// The time for which a member has been silent while a quorum was heard.
    pub fn silence(&self, site: &SiteId, now: Instant) -> Duration {
        let since = self.quorum_since.filter(|_| *site != self.me);
        since.map_or(Duration::ZERO, |since| now - self.heard.get(site).map_or(since, |at| since.max(*at)))
    }

    /// Whether no block has come for a while.
    pub fn is_quiet(&self, now: Instant) -> bool {
        now - self.committed.unwrap_or(self.began) >= listen()
    }

    /// Whether neither a quorum nor a block has been heard for a while.
    pub fn is_cut_off(&self, state: &State, now: Instant) -> bool {
        self.is_quiet(now) && !self.hears_quorum(state, now)
    }

    /// Notes whether a quorum is heard, for [`Self::silence`].
    pub fn review(&mut self, state: &State, now: Instant) {
        self.quorum_since = self.hears_quorum(state, now).then(|| self.quorum_since.unwrap_or(now));
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, site};

    use super::*;

    #[test]
    fn a_site_is_cut_off_after_a_silence_of_the_quorum_and_of_the_ledger() {
        let (state, began) = (Mesh::new().state, Instant::now());
        let mut contact = Contact::new(site(0), began);
        let mut after = |listens: f64, heard: &[u8], has_block: bool| {
            let now = began + listen().mul_f64(listens);
            heard.iter().for_each(|n| contact.heard(site(*n), now));
            has_block.then(|| contact.committed(now));
            contact.review(&state, now);
            (contact.is_cut_off(&state, now), contact.silence(&site(3), now) > listen())
        };
        assert_eq!(after(0.9, &[], false), (false, false), "it still listens");
        assert_eq!(after(1.1, &[1], false), (true, false), "two of four, and its own silence blames nobody");
        assert_eq!(after(1.2, &[1, 2], false), (false, false));
        assert_eq!(after(2.1, &[1, 2], false), (false, false));
        assert_eq!(after(2.3, &[1, 2], false), (false, true));
        assert_eq!(after(3.4, &[], true), (false, false), "a member passes blocks on");
        assert_eq!(after(4.5, &[], false), (true, false));
    }
}
