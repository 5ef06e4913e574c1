//! Brings the kernel's nftables tables in line with the wanted ones, and notices when another program has changed one.
//!
//! Invariant: a table that this process has never been asked for stays as it is.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::table::{self, Table};
use super::transactions::Transactions;
use crate::{Error, nft};

/// What this process knows of the kernel's tables.
#[derive(Debug)]
pub(super) struct Kernel {
    tables: BTreeMap<String, Installed>,
    transactions: Transactions,
    installations: u64,
}

#[derive(Debug)]
struct Installed {
    table: Table,
    status: Status,
    /// The body that the kernel has, as far as is known.
    body: Option<Arc<str>>,
    /// The number of its last installation.
    installation: u64,
    /// The [epoch](Transactions::epoch) in which the table was last installed or found intact.
    epoch: u64,
    /// The table's listing, and whether that is known to be the one of the intact table.
    listing: Option<String>,
    is_trusted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Status {
    /// The table is to be installed. It may be intact, so its dynamic sets stay.
    Due,
    /// Another program has changed the table.
    Damaged,
    Present,
    Refused(String),
}

/// A table that is to be listed.
pub(super) struct Listed {
    pub name: String,
    /// The option of `nft` for that.
    pub option: &'static str,
    installation: u64,
}

impl Kernel {
    pub const fn new(transactions: Transactions) -> Self {
        Self { tables: BTreeMap::new(), transactions, installations: 0 }
    }

    /// Installs the tables that have changed in one transaction. Tries a refused table again only if `retries` names it.
    pub async fn apply(&mut self, wanted: Vec<Table>, retries: impl Fn(&str) -> bool) {
        let mut due = Vec::new();
        for table in wanted {
            let name = table.name.clone();
            let known = self.tables.entry(name.clone()).or_insert_with(|| Installed::new(table.clone()));
            if known.table.bodies != table.bodies {
                (known.listing, known.is_trusted) = (None, false);
                if known.status != Status::Damaged {
                    known.status = Status::Due;
                }
            }
            known.table = table;
            if matches!(known.status, Status::Due | Status::Damaged)
                || matches!(known.status, Status::Refused(_)) && retries(&name)
            {
                due.push(name);
            }
        }
        if !due.is_empty() {
            self.install(&due).await;
        }
    }

    async fn install(&mut self, names: &[String]) {
        let is_first = |known: &Installed| known.body.is_none() && known.table.replaces.is_some();
        let needs_list = names.iter().any(|name| is_first(&self.tables[name]));
        let present = if needs_list { nft::tables().await } else { Ok(Vec::new()) };
        let present = match present {
            Ok(present) => present,
            Err(error) => return names.iter().for_each(|name| self.refuse(name, &error)),
        };
        let attempts = Vec::from_iter(names.iter().map(|name| self.tables[name].attempts(&present)));
        let epoch = self.transactions.epoch();
        // If this future is dropped while `nft` runs, the kernel may have either body.
        for known in self.tables.values_mut().filter(|known| names.contains(&known.table.name)) {
            (known.body, known.epoch) = (None, epoch);
        }
        let together = String::from_iter(attempts.iter().map(|its| its[0].1.as_str()));
        if names.len() > 1 && self.transactions.run(&together).await.is_ok() {
            return names.iter().zip(&attempts).for_each(|(name, its)| self.accept(name, &its[0].0));
        }
        for (name, attempts) in names.iter().zip(attempts) {
            match self.first_taken(attempts).await {
                Ok(body) => self.accept(name, &body),
                Err(error) => self.refuse(name, &error),
            }
        }
    }

    /// Runs the scripts until the kernel takes one, and returns its body or else the last error.
    async fn first_taken(&self, attempts: Vec<(Arc<str>, String)>) -> Result<Arc<str>, Error> {
        let mut taken = Ok(Arc::default());
        for (body, script) in attempts {
            taken = self.transactions.run(&script).await.map(|()| body);
            // A deadline says nothing of what the kernel can do.
            if !matches!(taken, Err(Error::Network(_))) {
                break;
            }
        }
        taken
    }

    fn accept(&mut self, name: &str, body: &Arc<str>) {
        self.installations += 1;
        if let Some(known) = self.tables.get_mut(name) {
            (known.status, known.body) = (Status::Present, Some(Arc::clone(body)));
            known.installation = self.installations;
        }
    }

    fn refuse(&mut self, name: &str, error: &Error) {
        let Some(known) = self.tables.get_mut(name) else { return };
        let reason = match error {
            // The further lines of nft's message repeat the rule.
            Error::Network(reason) => reason.lines().next().unwrap_or_default().to_owned(),
            error => error.to_string(),
        };
        match known.table.consequence.filter(|_| !matches!(known.status, Status::Refused(_))) {
            Some(consequence) => {
                tracing::warn!(table = name, %error, "cannot install an nftables table: {consequence}")
            }
            None => tracing::debug!(table = name, %error, "network.table_refused"),
        }
        known.status = Status::Refused(reason);
    }

    /// Fails if the kernel has refused one of these tables.
    pub fn refusal(&self, is_asked: impl Fn(&Table) -> bool) -> Result<(), Error> {
        let asked = self.tables.values().filter(|known| is_asked(&known.table));
        for Installed { table, status, .. } in asked {
            if let Status::Refused(reason) = status {
                return Err(Error::Network(format!("install the nftables table {}: {reason}", table.name)));
            }
        }
        Ok(())
    }

    /// The refused tables that are worth another attempt: the required ones, and those that this kernel has taken before.
    pub fn retriable(&self) -> Vec<String> {
        let is_worth = |known: &Installed| known.table.consequence.is_none() || known.installation > 0;
        let refused =
            self.tables.values().filter(|known| matches!(known.status, Status::Refused(_)) && is_worth(known));
        refused.map(|known| known.table.name.clone()).collect()
    }

    pub fn has_due(&self) -> bool {
        self.tables.values().any(|known| matches!(known.status, Status::Due | Status::Damaged))
    }

    /// The installed tables that were never listed, or not since another program's last transaction.
    pub fn doubtful(&self, epoch: u64) -> Vec<Listed> {
        let has_body = |known: &Installed| known.body.as_ref().is_some_and(|body| !body.is_empty());
        let present = self.tables.values().filter(|known| known.status == Status::Present && has_body(known));
        let doubtful = present.filter(|known| !known.is_trusted || known.epoch != epoch);
        let listed = |known: &Installed| Listed {
            name: known.table.name.clone(),
            option: table::listing_option(known.body.as_deref().unwrap_or_default()),
            installation: known.installation,
        };
        doubtful.map(listed).collect()
    }

    /// Compares a table's listing, begun in `epoch`, with its earlier one. Has the next [`Self::apply`] install the table unless it is
    /// known to be intact. Returns whether it is damaged.
    pub fn judge(&mut self, Listed { name, installation, .. }: &Listed, listing: Option<&str>, epoch: u64) -> bool {
        let listing = listing.map(table::without_dynamic_elements);
        let is_listed = |known: &&mut Installed| known.status == Status::Present && known.installation == *installation;
        let Some(known) = self.tables.get_mut(name).filter(is_listed) else { return false };
        // Where other programs' transactions never pause, two installations that leave the same listing must do.
        if listing.is_some() && (listing == known.listing || known.epoch == self.transactions.epoch()) {
            (known.listing, known.is_trusted, known.epoch) = (listing, true, epoch);
        } else if listing.is_some() && !known.is_trusted {
            (known.listing, known.status) = (listing, Status::Due);
        } else {
            known.status = Status::Damaged;
        }
        known.status == Status::Damaged
    }
}

impl Installed {
    fn new(table: Table) -> Self {
        Self { table, status: Status::Due, body: None, installation: 0, epoch: 0, listing: None, is_trusted: false }
    }

    /// The scripts to try in turn, each with the body that it installs. There is at least one.
    fn attempts(&self, present: &[String]) -> Vec<(Arc<str>, String)> {
        let table = &self.table;
        let former = present.iter().filter(|name| **name != table.name && table.replaces.is_some_and(|is| is(name)));
        let deletions = String::from_iter(former.map(|name| table::deletion(name)));
        let mut attempts = Vec::new();
        for body in &table.bodies {
            let in_place = table.in_place(body, self.body.as_deref()).filter(|_| self.status != Status::Damaged);
            for script in in_place.into_iter().chain([table.anew(body)]) {
                attempts.push((Arc::clone(body), format!("{deletions}{script}")));
            }
        }
        attempts
    }
}
