//! Restores the site's rules after another program has removed or changed some, and notes what it cannot restore.
//!
//! While nothing changes, a round asks the kernel a few questions by netlink and starts no program.

use std::time::Duration;

use futures::{FutureExt, StreamExt};
use rtnetlink::MulticastGroup;
use tokio::time::sleep;
use tracing::{info, warn};

use super::{Firewall, connect, policy};
use crate::host_firewall::{self, firewalld};
use crate::upkeep::Checked;
use crate::{Error, lan, netlink, outbound};

/// The pause between two rounds. With the time for a repair it stays below the 10 s that the manual promises.
const ROUND: Duration = Duration::from_secs(3);

/// The pause after a change of policy rules. Two programs that both want to come first then keep no processor busy.
const SETTLING: Duration = Duration::from_millis(50);

impl Firewall {
    /// Keeps the rules in place, once the host is configured. Never returns.
    pub async fn keep(&self) {
        // Side by side, because firewalld can take a minute to answer.
        tokio::join!(
            self.keep_tables(),
            self.keep_policy_rules(),
            self.keep_iptables(),
            self.keep_firewalld(),
            self.keep_lan_bridges()
        );
    }

    async fn keep_tables(&self) {
        loop {
            self.report("nftables", self.restore_all_tables().await);
            sleep(ROUND).await;
        }
    }

    pub(super) async fn restore_all_tables(&self) -> Result<(), Error> {
        if self.restore_tables(|_| true).await? {
            info!("another program has removed or changed nftables rules of the site, which installs them again");
            lan::restore_fences().await;
            self.end_untranslated_flows().await;
            let range = self.range;
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || outbound::end_untranslated(range)).await {
                warn!(%error, "cannot delete conntrack entries: a container's UDP flows to the outside may get no answer");
            }
        }
        self.shared.kernel.lock().await.refusal(|table| table.consequence.is_none())
    }

    /// Follows each change at once: if wg-quick started again before the rules had moved back, they would creep towards priority 0.
    async fn keep_policy_rules(&self) {
        let changes = netlink::changes(&[MulticastGroup::Ipv4Rule, MulticastGroup::Ipv6Rule]);
        let mut changes = changes.unwrap_or_else(|_| futures::stream::pending().boxed());
        loop {
            self.report("policy rules", self.restore_policy_rules().await);
            if tokio::time::timeout(ROUND, changes.next()).await.is_ok() {
                sleep(SETTLING).await;
                while changes.next().now_or_never().is_some() {}
            }
        }
    }

    pub(super) async fn restore_policy_rules(&self) -> Result<(), Error> {
        let (handle, tunnel) = (connect()?, self.shared.tunnel.lock().await);
        let added = policy::add_rules(&handle, self.range).await?;
        policy::delete_rules(&handle, added.former).await?;
        policy::add_routes(&handle, self.range, *tunnel).await?;
        added.rival.map_or(Ok(()), |priority| {
            Err(Error::Network(format!(
                "another program's policy rule of priority {priority} takes containers' replies"
            )))
        })
    }

    async fn keep_iptables(&self) {
        let (mut checked, mut complete) = (Checked::default(), None);
        loop {
            self.report("iptables", checked.after_change(host_firewall::restore(self, &mut complete)).await);
            sleep(ROUND).await;
        }
    }

    /// `godwit doctor` reports missing policies, since Godwit may not always reload firewalld.
    async fn keep_firewalld(&self) {
        let (mut policies, mut last_failure) = (firewalld::Policies::new(self.range), None);
        loop {
            let failure = policies.keep().await.err().map(|error| error.to_string());
            if let Some(error) = failure.as_ref().filter(|_| failure != last_failure) {
                warn!(%error, "cannot open firewalld for containers");
            }
            last_failure = failure;
            sleep(ROUND).await;
        }
    }

    fn report(&self, kind: &'static str, restored: Result<(), Error>) {
        let mut failures = self.shared.failures.lock();
        let Err(error) = restored else { return drop(failures.remove(kind)) };
        if failures.insert(kind, error.to_string()).is_none() {
            warn!(%error, "cannot restore the site's {kind}");
        }
    }
}
