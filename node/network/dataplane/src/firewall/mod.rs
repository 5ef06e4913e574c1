//! All of the site's firewall rules and policy rules: one wanted state, one renderer and one keeper.
//!
//! A part of the site puts what it wants into the state through a [`Firewall`]. [`Wanted::render`] turns that into nftables tables,
//! each by a pure function of its own module. The tables that have changed are installed in one transaction, and
//! [`Firewall::keep`] installs them again when another program has removed or changed one.
//!
//! Invariant: a table whose state this process has not learnt yet stays as the previous process has left it.
//! Invariant: the fences of protected containers are no part of this. Their rules end with a lease, and only that renews them.

pub(crate) mod access;
pub mod hook;
mod keeper;
mod kernel;
pub mod mark;
pub(crate) mod policy;
mod table;
#[cfg(test)]
mod tests;
mod transactions;
mod wanted;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};

pub use access::Access;
pub use ipnet::IpNet;
use kernel::Kernel;
use parking_lot::Mutex;
use rtnetlink::Handle;
pub use table::Table;
use transactions::Transactions;
pub(crate) use wanted::{Family, Wanted};

use crate::netlink::failed;
use crate::relay::{self, Relay};
use crate::{Error, Range, nft, reply_routing};

/// A handle to the site's rules.
#[derive(Clone, Debug)]
pub struct Firewall {
    range: Range,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    wanted: Mutex<Wanted>,
    kernel: tokio::sync::Mutex<Kernel>,
    transactions: Transactions,
    /// The index of the tunnel's device. It is locked while policy rules change.
    tunnel: tokio::sync::Mutex<Option<u32>>,
    /// Why each kind of rules is incomplete, as of the keeper's last round.
    failures: Mutex<BTreeMap<&'static str, String>>,
    relay: OnceLock<Relay>,
}

impl Firewall {
    /// A handle that wants nothing yet.
    #[must_use]
    pub fn new(range: Range) -> Self {
        let transactions = Transactions::default();
        let shared = Shared {
            wanted: Mutex::new(Wanted::new(range)),
            kernel: Kernel::new(transactions.clone()).into(),
            transactions,
            tunnel: Default::default(),
            failures: Mutex::default(),
            relay: OnceLock::new(),
        };
        Self { range, shared: Arc::new(shared) }
    }

    /// Closes the mesh's range to the outside, once the host is configured.
    #[must_use]
    pub fn with_access(self, access: Access) -> Self {
        self.note(|wanted| wanted.access = Some(access));
        self
    }

    /// Has the ports answer over IPv6 too.
    #[must_use]
    pub fn with_relay(self, run_dir: &Path, start: relay::Start) -> Self {
        self.shared.relay.get_or_init(|| Relay::new(run_dir, self.range, start));
        self
    }

    pub fn relay(&self) -> Option<&Relay> {
        self.shared.relay.get()
    }

    pub const fn range(&self) -> Range {
        self.range
    }

    /// Why rules are missing that the keeper cannot restore.
    pub fn problems(&self) -> Vec<String> {
        self.shared.failures.lock().values().cloned().collect()
    }

    /// Changes the wanted state, and installs the tables that this changes.
    ///
    /// # Errors
    /// [`Error::Network`] if the kernel refuses a table of the name `section`, such as `godwit-ports`, in any family.
    pub(crate) async fn update(&self, section: &str, change: impl FnOnce(&mut Wanted)) -> Result<(), Error> {
        let is_asked = |table: &str| table::is_of(table, section);
        let mut kernel = self.shared.kernel.lock().await;
        self.note(change);
        kernel.apply(self.render(), is_asked).await;
        kernel.refusal(|table| is_asked(&table.name))
    }

    /// Whether the kernel has taken the tables of this name.
    pub(crate) async fn status(&self, section: &str) -> Result<(), Error> {
        self.shared.kernel.lock().await.refusal(|table| table::is_of(&table.name, section))
    }

    /// Fails if the kernel has refused a table of these names that is not optional.
    pub(crate) async fn require(&self, sections: &[&str]) -> Result<(), Error> {
        let is_asked = |table: &Table| sections.iter().any(|section| table::is_of(&table.name, section));
        self.shared.kernel.lock().await.refusal(|table| table.consequence.is_none() && is_asked(table))
    }

    /// Changes the wanted state, and leaves the kernel as it is.
    pub(crate) fn note(&self, change: impl FnOnce(&mut Wanted)) {
        change(&mut self.shared.wanted.lock());
    }

    fn render(&self) -> Vec<Table> {
        self.shared.wanted.lock().render()
    }

    /// Adds elements to dynamic sets, or deletes some. It waits for no other change of the rules, unless the sets are gone.
    pub(crate) async fn change_elements(&self, section: &str, commands: &str) -> Result<(), Error> {
        if self.shared.transactions.run(commands).await.is_ok() {
            return Ok(());
        }
        self.restore(section).await?;
        self.shared.transactions.run(commands).await
    }

    /// As [`Self::update`], and adds the policy rules and all tables that depend only on the host.
    pub(crate) async fn open(&self, section: &str, change: impl FnOnce(&mut Wanted)) -> Result<(), Error> {
        let (handle, tunnel) = (connect()?, self.shared.tunnel.lock().await);
        // The rules of an earlier release serve its marks until the tables are replaced.
        policy::add_routes(&handle, self.range, *tunnel).await?;
        let former = policy::add_rules(&handle, self.range).await?.former;
        let opened = self.update(section, |wanted| {
            wanted.open();
            change(wanted);
        });
        opened.await.and(policy::delete_rules(&handle, former).await)
    }

    /// Routes the replies to connections that came through the tunnel into its device.
    pub(crate) async fn set_tunnel(&self, handle: &Handle, device: u32) -> Result<(), Error> {
        *self.shared.tunnel.lock().await = Some(device);
        self.open(reply_routing::SECTION, |wanted| wanted.has_tunnel = true).await?;
        policy::remove_former_routes(handle, self.range).await;
        Ok(())
    }

    /// Installs the tables of this name again if another program has removed or changed them.
    pub(crate) async fn restore(&self, section: &str) -> Result<(), Error> {
        self.restore_tables(|table| table::is_of(table, section)).await?;
        self.status(section).await
    }

    /// Installs those of the named tables again that the kernel has lost or refused. Returns whether it had lost one.
    async fn restore_tables(&self, is_asked: impl Fn(&str) -> bool) -> Result<bool, Error> {
        let mut has_lost = false;
        // The second round lists what the first one has installed.
        for is_first in [true, false] {
            let (epoch, mut listings) = (self.shared.transactions.epoch(), Vec::new());
            let mut doubtful = self.shared.kernel.lock().await.doubtful(epoch);
            doubtful.retain(|listed| is_asked(&listed.name));
            // A listing can take long, so the tables are not locked meanwhile.
            for listed in doubtful {
                let listing = nft::table(listed.option, &listed.name).await?;
                listings.push((listing, listed));
            }
            let mut kernel = self.shared.kernel.lock().await;
            for (listing, listed) in &listings {
                has_lost |= kernel.judge(listed, listing.as_deref(), epoch);
            }
            let retried = if is_first { kernel.retriable() } else { Vec::new() };
            if retried.is_empty() && !kernel.has_due() {
                break;
            }
            kernel.apply(self.render(), |name| is_asked(name) && retried.iter().any(|its| its == name)).await;
        }
        Ok(has_lost)
    }
}

/// Opens a netlink connection, which ends with its handle.
pub(crate) fn connect() -> Result<Handle, Error> {
    let (connection, handle, _) = rtnetlink::new_connection().map_err(failed("open a netlink socket"))?;
    tokio::spawn(connection);
    Ok(handle)
}

/// Deletes all nftables tables of the site, those of earlier releases and the fences too.
pub async fn delete_tables() -> Result<(), Error> {
    let tables = nft::tables().await?;
    let ours = tables.iter().filter(|table| table.split_once(' ').is_some_and(|(_, name)| name.starts_with("godwit")));
    nft::apply(&String::from_iter(ours.map(|table| table::deletion(table)))).await
}
