//! Keeps the book in step with the engine: with the containers that it has, and with those that have stopped.

use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use godwit_dataplane::bridge_ports::{BridgePorts, enable_hairpin};
use godwit_dataplane::ports::released;
use godwit_protocol::{Address, ContainerId};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::state::Resident;
use super::{Found, PortBook, Reason, Servers, WantedPorts};
use crate::blocking::{QUICK, within};
use crate::containers::Containers;
use crate::{Deploy, ErrorKind, State};

/// The interval at which ports that wait are tried again.
const REVIEW: Duration = Duration::from_secs(2);

/// The time that the engine may take to report a container's exit, after its interface has gone.
const EXIT_LAG: Duration = Duration::from_millis(250);

/// Keeps an address from being refused while a container starts on it.
pub(in crate::containers) struct PortsInStart<'a>(&'a PortBook, Address);

impl Drop for PortsInStart<'_> {
    fn drop(&mut self) {
        let starting = &mut self.0.state.lock().starting;
        if let Some(at) = starting.iter().position(|address| *address == self.1) {
            starting.swap_remove(at);
        }
        self.0.changed.notify_one();
    }
}

impl Containers {
    /// Only a site has a book. A command that runs none leaves the ports alone.
    pub(crate) fn with_port_book(self, ports: Option<Arc<PortBook>>) -> Self {
        Self { ports, ..self }
    }

    /// The book, once it has learnt the engine's containers.
    async fn port_book(&self) -> Result<Option<&PortBook>, ErrorKind> {
        let Some(book) = self.ports.as_deref() else { return Ok(None) };
        let _turn = book.attaching.lock().await;
        if book.attached.get().is_some() {
            return Ok(Some(book));
        }
        let mut found = Vec::new();
        for listed in self.list_found().await?.into_iter().filter(|it| !it.spec.deploy.ports.is_empty()) {
            let is_engine_bound = self.is_engine_bound(listed.spec.deploy.container).await?;
            found.push(Found {
                is_running: listed.state == State::Running,
                deploy: listed.spec.deploy,
                is_engine_bound,
            });
        }
        // Earlier releases have connected containers without it.
        if let Err(cause) = enable_hairpin(found.iter().map(|it| it.deploy.address.0).collect()).await {
            debug!(%cause, "a container may not reach its own published port");
        }
        let forwards = if book.is_new { released::forwards().await } else { Vec::new() };
        book.attach(found, |container| self.update_journal(container).exists(), &forwards);
        Ok(Some(book))
    }

    async fn is_engine_bound(&self, container: ContainerId) -> Result<bool, ErrorKind> {
        let Some(found) = self.find(container).await? else { return Ok(false) };
        Ok(self.engine.holds_ports(&found).await)
    }

    pub(crate) async fn set_wanted_ports(&self, wanted: WantedPorts) -> Result<(), ErrorKind> {
        let Some(book) = self.port_book().await? else { return Ok(()) };
        book.change(|state| state.claims.set_wanted(wanted));
        book.commit().await
    }

    /// Opens the ports of a container that is about to be created. Only a takeover goes on without one that is taken.
    pub(in crate::containers) async fn book_ports(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let Some(book) = self.port_book().await? else { return Ok(()) };
        let is_takeover = self.takeovers().contains_key(&deploy.container);
        book.add(deploy, false, is_takeover).await
    }

    /// Gives a container of the engine the ports of another specification. One that is taken fails that, unless it `may_wait`.
    pub(in crate::containers) async fn rebook_ports(&self, deploy: &Deploy, may_wait: bool) -> Result<(), ErrorKind> {
        let Some(book) = self.port_book().await? else { return Ok(()) };
        book.add(deploy, self.is_engine_bound(deploy.container).await?, may_wait).await
    }

    /// Closes the ports that a container had because the engine had it.
    pub(in crate::containers) async fn unbook_ports(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let Some(book) = self.port_book().await? else { return Ok(()) };
        book.change(|state| state.remove(container));
        book.commit_or_warn().await;
        Ok(())
    }

    /// Keeps the rows of a container that runs elsewhere now. Precedes its removal from the engine.
    pub(in crate::containers) async fn keep_ports(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let Some(book) = self.port_book().await? else { return Ok(()) };
        book.change(|state| state.note_left(container));
        book.commit_or_warn().await;
        Ok(())
    }

    /// Notes that a container runs here. The next review stores that, outside the downtime.
    pub(in crate::containers) fn confirm_ports(&self, container: ContainerId) {
        if let Some(book) = &self.ports {
            book.state.lock().note_running(container);
            book.changed.notify_one();
        }
    }

    /// Stops refusing the clients of a container that is about to start. That precedes the start, which may outlive this process.
    pub(in crate::containers) async fn admit_clients(&self, address: Address) -> Option<PortsInStart<'_>> {
        let book = self.ports.as_deref()?;
        let mut changes_table = false;
        {
            let mut state = book.state.lock();
            state.starting.push(address);
            for resident in state.residents.values_mut().filter(|resident| resident.address == address) {
                changes_table |= std::mem::take(&mut resident.is_stopped) || resident.is_engine_bound;
            }
        }
        let starting = PortsInStart(book, address);
        if changes_table {
            book.commit_or_warn().await;
        }
        Some(starting)
    }

    pub(in crate::containers) async fn reserve_for_standby(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let Some(book) = self.port_book().await? else { return Ok(()) };
        book.stand_by(deploy).await
    }

    pub(in crate::containers) async fn release_for_standby(&self, container: ContainerId) {
        if let Some(book) = &self.ports {
            book.change(|state| state.claims.end(|claim| claim.is(container, Reason::Standby)));
            book.commit_or_warn().await;
        }
    }

    /// Closes the ports of a removed container whose address gets a route. A site that has caught up by a snapshot has not seen
    /// the removal, and would lead the clients to the next container with that address.
    pub(in crate::containers) async fn close_stale_ports(&self, address: Address) {
        let Some(book) = &self.ports else { return };
        let is_stale = {
            let state = book.state.lock();
            let mut claims = state.claims.iter().filter(|claim| claim.servers == Servers::Container(address));
            claims.any(|claim| claim.reason != Reason::Here && !state.owners.is_registered(claim.holder))
        };
        if is_stale {
            book.change(|_| ());
            book.commit_or_warn().await;
        }
    }

    /// Opens the ports that have become free, and refuses the clients of stopped containers. At a site it never returns.
    pub(crate) async fn keep_port_book(self: Arc<Self>) {
        let Some(book) = self.ports.as_deref() else { return };
        let mut bridge = loop {
            match BridgePorts::watch(self.config.range) {
                Ok(bridge) => break bridge,
                Err(cause) => warn!(%cause, "cannot watch the bridge for containers that stop"),
            }
            sleep(REVIEW).await;
        };
        let (mut has_changed, mut has_failed) = (true, false);
        loop {
            let plugged = async {
                let has_residents = self.port_book().await?.is_some() && !book.state.lock().residents.is_empty();
                let plugged =
                    if has_residents { bridge.scan().await.0.values().copied().collect() } else { HashSet::new() };
                self.review_residents(book, &plugged, has_changed).await
            };
            let reviewed = within("look for stopped containers", None, QUICK, plugged).await;
            book.lapse();
            let committed = within("change the site's ports", None, QUICK, book.commit()).await;
            if !std::mem::replace(&mut has_failed, committed.is_err())
                && let Err(error) = committed
            {
                warn!(%error, cause = %error.cause, "cannot change the site's ports yet");
            }
            let pause = if has_changed && matches!(reviewed, Ok(true)) { EXIT_LAG } else { REVIEW };
            let has_missed_changes = has_changed && reviewed.is_err();
            has_changed = tokio::select! {
                () = bridge.changed() => true,
                () = book.changed.notified() => true,
                () = sleep(pause) => has_missed_changes,
            };
        }
    }

    /// Notes which containers have stopped, and after a change which have left Docker's network. `plugged` are the addresses on
    /// the bridge. Returns whether a container that still counts as running has lost its interface.
    pub(super) async fn review_residents(
        &self,
        book: &PortBook,
        plugged: &HashSet<Ipv4Addr>,
        has_changed: bool,
    ) -> Result<bool, ErrorKind> {
        let (residents, mut is_exiting) = (book.state.lock().residents.clone(), false);
        for (container, Resident { address, is_stopped, is_engine_bound, .. }) in residents {
            if self.sleepers.of(&container).is_some() {
                book.state.lock().residents.entry(container).and_modify(|it| it.is_sleeper = true);
            }
            if book.state.lock().starting.contains(&address) {
                continue;
            }
            if is_engine_bound && has_changed && !self.is_engine_bound(container).await? {
                book.state.lock().residents.entry(container).and_modify(|it| it.is_engine_bound = false);
            }
            // A namespace refuses by itself, and the clients of a sleeping or moving container wait for it.
            let may_be_stopped = || {
                !plugged.contains(&address.0) && self.sleepers.of(&container).is_none() && !self.is_frozen(container)
            };
            if is_stopped == may_be_stopped() {
                continue;
            }
            let state = if is_stopped { None } else { self.find(container).await?.map(|found| found.state) };
            is_exiting |= state == Some(State::Running);
            let has_exited = matches!(state, Some(State::Ended { .. })) && may_be_stopped();
            let mut locked = book.state.lock();
            let is_stopped = has_exited && !locked.starting.contains(&address);
            locked.residents.entry(container).and_modify(|it| it.is_stopped = is_stopped);
        }
        Ok(is_exiting)
    }
}
