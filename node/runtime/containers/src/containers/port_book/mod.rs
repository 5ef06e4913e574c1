//! The book of this site's host ports: which container or fleet holds each, and why.
//!
//! The book reserves each port with a socket, stores itself, and gives the rows of the [port table](godwit_dataplane::ports) to the
//! firewall. The engine publishes no port. A container that cannot have a port waits for it, and its row opens once the port is free.
//!
//! Invariant: a port has a row only while it is reserved, so it takes no clients from a program of the host.
//! Invariant: a row is in place before its container's freeze, and stays the same when the container sleeps, leaves or returns.

mod claims;
mod ops;
mod released;
mod residents;
mod sockets;
mod state;
mod store;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use claims::{Claim, Claims};
use godwit_dataplane::Firewall;
pub use godwit_dataplane::ports::Pool;
use godwit_dataplane::ports::{PortTable, flows};
use godwit_protocol::{Address, ContainerId};
pub use ops::{
    BookedPort, PortConflict, PortOps, PortOwner, PortOwners, Reason, Servers, Substitute, WantedPort, WantedPorts,
};
use parking_lot::Mutex;
use state::BookState;
use store::Store;
use tokio::sync::Notify;
use tracing::warn;

use crate::blocking::on_thread;
use crate::config::Config;
use crate::{Deploy, ErrorKind, Port};

/// The time after a start within which the site has checked its standbys' stores. A crash may have removed one, and left its claims.
const STANDBY_CHECK: Duration = Duration::from_secs(600);

/// A site's book of ports.
pub struct PortBook {
    state: Mutex<BookState>,
    directory: PathBuf,
    store: Store,
    /// Whether the site had no book at its start.
    is_new: bool,
    firewall: Firewall,
    /// The time at which the book has learnt the engine's containers. Until then it changes neither its files nor the firewall.
    attached: OnceLock<Instant>,
    /// Held while it learns them.
    attaching: tokio::sync::Mutex<()>,
    committed: tokio::sync::Mutex<Committed>,
    /// Wakes the task that reviews the book.
    changed: Notify,
}

/// What this process has last stored and applied.
#[derive(Default)]
struct Committed {
    claims: Option<Claims>,
    table: Option<PortTable>,
    has_failed_to_store: bool,
}

/// A container that the engine has at the daemon's start.
struct Found {
    deploy: Deploy,
    is_running: bool,
    is_engine_bound: bool,
}

impl std::fmt::Debug for PortBook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PortBook").finish_non_exhaustive()
    }
}

impl PortBook {
    /// Reads the stored book, and reserves its ports.
    pub(crate) fn open(config: &Config, owners: Box<dyn PortOwners>) -> Self {
        let store = Store::of(config);
        let stored = store.read();
        let is_new = stored.is_none();
        let (claims, is_of_this_boot) = stored.unwrap_or_default();
        let mut state = BookState::new(owners, claims);
        if !is_of_this_boot {
            state.applied.clear();
        }
        Self {
            state: Mutex::new(state),
            directory: config.state.clone(),
            store,
            is_new,
            firewall: config.firewall.clone(),
            attached: OnceLock::new(),
            attaching: Default::default(),
            committed: Default::default(),
            changed: Notify::new(),
        }
    }

    pub(crate) fn lines(&self) -> Vec<BookedPort> {
        self.state.lock().lines()
    }

    pub(crate) fn conflict(&self, container: ContainerId, port: Port, addresses: &[IpAddr]) -> Option<PortConflict> {
        let mut state = self.state.lock();
        // The ledger may have just removed the holder.
        if state.claims.rival(container, &port, &*state.owners).is_some() {
            state.settle(Instant::now());
        }
        state.conflict(container, port, addresses)
    }

    /// Makes the claims match the engine's containers, except for those that `is_updated`: the engine may list neither revision.
    /// A new book also takes over the ports of an earlier release, with the `forwards` that the kernel has.
    fn attach(&self, mut found: Vec<Found>, is_updated: impl Fn(ContainerId) -> bool, forwards: &[(Address, Port)]) {
        // Docker has lent the port of a stopped container to others.
        found.sort_by_key(|it| !it.is_running);
        let is_found = |container| found.iter().any(|it| it.deploy.container == container);
        self.change(|state| {
            state.claims.end(|it| it.reason == Reason::Here && !is_found(it.holder) && !is_updated(it.holder));
            for Found { deploy, is_engine_bound, .. } in &found {
                let mut claims = Claim::all_of(deploy, Reason::Here);
                if self.is_new {
                    let taken = released::taken_ports(&self.directory, deploy.container);
                    claims.iter_mut().for_each(|claim| claim.is_granted = !taken.contains(&claim.port));
                }
                state.add(deploy, claims, *is_engine_bound);
            }
            if self.is_new {
                let mut claims = released::claims(&self.directory, forwards, &*state.owners);
                claims.retain(|claim| claim.reason != Reason::Left || !is_found(claim.holder));
                state.claims.replace(|claim| claim.reason != Reason::Here, claims);
            }
        });
        self.attached.get_or_init(Instant::now);
    }

    /// Changes the book in memory, and its sockets. [`Self::commit`] must follow.
    fn change<T>(&self, change: impl FnOnce(&mut BookState) -> T) -> T {
        let mut state = self.state.lock();
        let outcome = change(&mut state);
        state.settle(Instant::now());
        outcome
    }

    /// Books the ports of a container that the engine is about to have. If one is taken, that fails unless it `may_wait`.
    async fn add(&self, deploy: &Deploy, is_engine_bound: bool, may_wait: bool) -> Result<(), ErrorKind> {
        self.changed.notify_one();
        if may_wait {
            self.change(|state| state.add(deploy, Claim::all_of(deploy, Reason::Here), is_engine_bound));
        } else {
            let added = self.change(|state| {
                state.settle(Instant::now());
                state.add_whole(deploy, is_engine_bound)
            });
            added.map_err(|(port, conflict)| self.error(deploy.container, port, conflict))?;
        }
        if may_wait || deploy.local_ports().is_empty() {
            self.commit_or_warn().await;
            return Ok(());
        }
        self.commit().await
    }

    /// Reserves the ports of a container that this site may take over. Fails if one is taken, and keeps the others.
    async fn stand_by(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let container = deploy.container;
        let claims = self.change(|state| {
            let is_here = state.residents.contains_key(&container);
            let claims = if is_here { Vec::new() } else { Claim::all_of(deploy, Reason::Standby) };
            state.unconfirmed.remove(&container);
            state.claims.replace(|claim| claim.is(container, Reason::Standby), claims.clone());
            claims
        });
        self.commit_or_warn().await;
        let refusal = claims.iter().find_map(|claim| Some((claim.port, self.state.lock().conflict_of(claim)?)));
        refusal.map_or(Ok(()), |(port, conflict)| Err(self.error(container, port, conflict)))
    }

    /// Ends the claims that nothing else would: of ports that an update elsewhere has removed or limited, and of lost standbys. Also tries
    /// the ports that wait.
    fn lapse(&self) {
        let is_checked = self.attached.get().is_some_and(|at| at.elapsed() > STANDBY_CHECK);
        self.change(|BookState { claims, owners, unconfirmed, .. }| {
            claims.end(|claim| match claim.reason {
                Reason::Left => !owners.publishes(claim.holder, &claim.port, &claim.addresses),
                Reason::Standby => is_checked && unconfirmed.contains(&claim.holder),
                Reason::Here | Reason::Wanted => false,
            })
        });
    }

    /// The error for a container that cannot have a port. It names a holder only to that holder's owner.
    fn error(&self, taker: ContainerId, port: Port, conflict: PortConflict) -> ErrorKind {
        let (holder, reason) = match conflict {
            PortConflict::Container { holder, reason } => (holder, reason),
            PortConflict::HostProgram | PortConflict::Godwit => return ErrorKind::PortTaken(port.site),
            PortConflict::Failed(why) => return ErrorKind::Unsupported(why),
        };
        let [taker, holder] = [taker, holder].map(|container| self.state.lock().owners.owner(container));
        let name = holder.name.filter(|_| holder.zone.has_owner_of(taker.zone));
        let why = match reason {
            Reason::Here => "which is here",
            Reason::Wanted => "whose home or entry port it is",
            Reason::Standby => "whose standby is here",
            Reason::Left => "which has moved away",
        };
        ErrorKind::PortHeld(port.site, format!("{}, {why}", name.as_deref().unwrap_or("another container")))
    }

    /// Stores the book and applies its rows, as far as either has changed.
    async fn commit(&self) -> Result<(), ErrorKind> {
        let mut committed = self.committed.lock().await;
        if self.attached.get().is_none() {
            return Ok(());
        }
        let (claims, table) = {
            let state = self.state.lock();
            (state.claims.clone(), state.table())
        };
        if committed.claims.as_ref() != Some(&claims) {
            self.save(claims, &mut committed).await;
        }
        if let Some(table) = table.filter(|table| committed.table.as_ref() != Some(table)) {
            committed.table = None;
            self.apply(&table).await?;
            committed.table = Some(table);
        }
        Ok(())
    }

    /// As [`Self::commit`]. After a failure the next review does it.
    async fn commit_or_warn(&self) {
        if let Err(cause) = self.commit().await {
            warn!(%cause, "cannot change the site's ports yet");
        }
    }

    /// A failure is only logged: a full disk must neither keep a port closed nor a removed container's open.
    async fn save(&self, claims: Claims, committed: &mut Committed) {
        let (store, directory, before) = (self.store.clone(), self.directory.clone(), committed.claims.take());
        let written = on_thread(move || {
            store.write(&claims, before.as_ref())?;
            if before.is_none() {
                released::remove_files(&directory);
            }
            Ok(claims)
        })
        .await;
        if !std::mem::replace(&mut committed.has_failed_to_store, written.is_err())
            && let Err(cause) = &written
        {
            warn!(%cause, "cannot store the book of ports: after a reboot, a port may pass to another container");
        }
        committed.claims = written.ok();
    }

    async fn apply(&self, table: &PortTable) -> Result<(), ErrorKind> {
        let applied = self.firewall.set_ports(table.clone()).await;
        self.state.lock().failure = applied.as_ref().err().map(ToString::to_string);
        applied?;
        let (before, now) = (std::mem::replace(&mut self.state.lock().applied, table.rows.clone()), table.rows.clone());
        if let Err(error) = tokio::task::spawn_blocking(move || flows::end_outdated(&before, &now)).await? {
            warn!(%error, "cannot delete conntrack entries: earlier clients of a port keep their route");
        }
        Ok(())
    }
}
