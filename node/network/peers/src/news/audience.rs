//! Decides whether a site's news go straight to the connected members, or by gossip.
//!
//! A member that is not connected is either down, or reachable only through other sites. Each site gossips for a while after any of
//! its connections has begun or ended. A site that hears the gossip of an unconnected member gossips too, so two such sites keep each
//! other at it. Now and then each tries again, for a member that was too long in starting.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use godwit_protocol::SiteId;
use parking_lot::Mutex;

use crate::peers::PeerTable;

/// For how long a site gossips after a doubt: three of the longest intervals between a site's news.
const DOUBT: Duration = Duration::from_secs(30);
/// After that it gossips for the first part of each period, in seconds.
const RETRY: (u64, u64) = (10, 120);

#[derive(Default)]
pub(crate) struct Audience {
    /// The members whose release has the protocol.
    supporting: Mutex<HashSet<SiteId>>,
    doubted: Mutex<Option<Instant>>,
}

impl Audience {
    pub fn note_support(&self, site: SiteId, supports: bool) {
        let mut supporting = self.supporting.lock();
        if supports {
            supporting.insert(site)
        } else {
            supporting.remove(&site)
        };
    }

    pub fn supports(&self, site: &SiteId) -> bool {
        self.supporting.lock().contains(site)
    }

    /// Notes that a member which is not connected may be up.
    pub fn note_doubt(&self) {
        *self.doubted.lock() = Some(Instant::now());
    }

    /// The members to send news to; none if they must be gossiped.
    pub fn direct(&self, peers: &PeerTable, now: Instant) -> Option<Vec<SiteId>> {
        let connected = peers.connected();
        let age = self.doubted.lock().map(|at| now.saturating_duration_since(at));
        let is_in_doubt = age.is_some_and(|age| age < scaled(DOUBT) || age.as_secs() % RETRY.1 < RETRY.0);
        let reaches_all = !peers.is_bounded() && (connected.len() == peers.members().len() || !is_in_doubt);
        (reaches_all && !connected.is_empty() && connected.iter().all(|site| self.supports(site))).then_some(connected)
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::record::membership::Role;

    use super::*;
    use crate::identity::peer_of;
    use crate::peers::Way;
    use crate::testing::site;
    use crate::{MemberInfo, MemberSet};

    #[test]
    fn news_are_gossiped_only_while_that_may_reach_another_member() {
        let (peers, audience) = (PeerTable::default(), Audience::default());
        let info = MemberInfo { role: Role::Member, addresses: Vec::new() };
        peers.set_members(&MemberSet::from([1, 2].map(|n| (site(n), info.clone()))), &peer_of(&site(9)).unwrap());
        let connect = |n, supports| {
            peers.set_way(&peer_of(&site(n)).unwrap(), Some(Way::Direct));
            audience.note_support(site(n), supports);
            audience.note_doubt();
        };
        let direct = |after| audience.direct(&peers, Instant::now() + after).map(|sites| sites.len());
        assert_eq!(direct(DOUBT), None, "nobody is connected");
        connect(1, true);
        assert_eq!([Duration::ZERO, DOUBT].map(direct), [None, Some(1)], "the other may be up, until it stays silent");
        assert_eq!(direct(Duration::from_secs(RETRY.1)), None, "it may have started since");
        connect(2, false);
        assert_eq!(direct(DOUBT), None, "a site without the news stream");
        connect(2, true);
        assert_eq!(direct(Duration::ZERO), Some(2));
    }
}
