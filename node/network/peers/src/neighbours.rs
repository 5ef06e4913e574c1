//! The part of the [`Endpoint`] by which a site of a large mesh chooses its connections.

use std::collections::BTreeSet;

use godwit_protocol::SiteId;

use crate::Endpoint;

impl Endpoint {
    /// Stays connected only to these members; to all without a set, as at the start. Any other is dialled when something is sent to
    /// it, and disconnected when neither end has needed the connection for a while.
    pub fn keep(&self, sites: Option<BTreeSet<SiteId>>) {
        self.0.kept.send_if_modified(|kept| std::mem::replace(kept, sites) != *kept);
    }

    /// Keeps the connection to a member for half a minute, for work that ledger messages carry.
    pub fn keep_briefly(&self, site: &SiteId) {
        self.0.peers.peer(site).into_iter().for_each(|peer| self.0.peers.usage().note(peer));
    }

    /// Replaces the members that are known to be up, for [`Endpoint::is_reachable`].
    pub fn set_heard(&self, sites: impl IntoIterator<Item = SiteId>) {
        self.0.peers.set_heard(sites.into_iter().collect());
    }

    /// Whether a member is connected, or is up and would be dialled on demand. After a failed dial it is not, until one succeeds.
    #[must_use]
    pub fn is_reachable(&self, site: &SiteId) -> bool {
        self.is_connected(site) || self.0.peers.may_dial(site)
    }

    /// Whether a request should not wait for a dial: the member is not connected, and its gossip has stopped or this site is cut
    /// off from all others. A member of a large mesh that has not been heard yet is neither silent nor reachable.
    #[must_use]
    pub fn is_silent(&self, site: &SiteId) -> bool {
        self.0.peers.is_silent(site)
    }

    /// The connected members.
    #[must_use]
    pub fn connected(&self) -> Vec<SiteId> {
        self.0.peers.connected()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MESH, Site, TCP, site, soon};
    use crate::{MemberSet, Protocol};

    #[tokio::test]
    async fn a_stream_that_ends_before_its_greeting_is_opened_again_also_in_a_small_mesh() {
        let (a, b) = (Site::start(1, MESH, TCP).await, Site::start(2, MESH, TCP).await);
        let is_first = std::sync::atomic::AtomicBool::new(true);
        b.net.serve(Protocol::Command, move |_, mut stream| {
            let is_closing = is_first.swap(false, std::sync::atomic::Ordering::Relaxed);
            async move {
                if !is_closing {
                    crate::stream::greet(&mut stream).await.unwrap();
                    std::future::pending::<()>().await;
                }
            }
        });
        [&a, &b].iter().for_each(|one| one.net.admit([a.as_member(), b.as_member()].into()));
        soon(async {
            while !a.net.is_connected(&site(2)) {
                tokio::task::yield_now().await;
            }
        })
        .await;
        a.net.open(site(2), Protocol::Command).await.unwrap();
    }

    #[tokio::test]
    async fn a_stream_opens_to_a_site_that_has_started_since_its_last_dial() {
        let (a, b) = (Site::start(1, MESH, TCP).await, Site::start(2, MESH, TCP).await);
        let (members, address): (MemberSet, _) = ([a.as_member(), b.as_member()].into(), b.address.to_string());
        b.net.shutdown().await;
        a.net.keep(Some([site(2)].into()));
        a.net.admit(members.clone());
        // The pause between its dials grows meanwhile.
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        let b = Site::start(2, MESH, &address).await;
        b.net.keep(Some(BTreeSet::new()));
        b.net.admit(members);
        soon(async {
            while b.net.0.peers.peer(&site(1)).is_none() {
                tokio::task::yield_now().await;
            }
        })
        .await;
        a.net.set_heard([site(2)]);
        soon(a.net.open(site(2), Protocol::Word)).await.unwrap();
    }

    #[tokio::test]
    async fn a_site_that_is_up_and_cannot_be_dialled_is_unreachable_until_it_can() {
        let (mut a, b) = (Site::start(1, MESH, TCP).await, Site::start(2, MESH, TCP).await);
        let (members, address): (MemberSet, _) = ([a.as_member(), b.as_member()].into(), b.address.to_string());
        b.net.shutdown().await;
        a.net.keep(Some(BTreeSet::new()));
        a.net.set_heard([site(2)]);
        a.net.admit(members.clone());
        soon(async {
            while a.net.0.peers.peer(&site(2)).is_none() || !a.net.0.peers.is_bounded() {
                tokio::task::yield_now().await;
            }
        })
        .await;
        assert!(soon(a.net.open(site(2), Protocol::Word)).await.is_err());
        assert!(!a.net.is_reachable(&site(2)));

        // Neither site needs the other any more, and the second one dials nobody.
        tokio::time::sleep(std::time::Duration::from_secs(8)).await;
        assert!(!a.net.is_reachable(&site(2)));
        let b = Site::start(2, MESH, &address).await;
        b.net.keep(Some(BTreeSet::new()));
        b.net.admit(members);
        a.connected(site(2)).await;
        assert!(a.net.is_reachable(&site(2)));
    }
}
