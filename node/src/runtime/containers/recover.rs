//! Brings a container up from a saved checkpoint: after a takeover, or from a backup.
//!
//! Invariant: a resumed container has all its pages before it runs, and sends nothing on a connection of the checkpoint.

use std::net::IpAddr;
use std::sync::Arc;

use godwit_checkpoint::criu::{StaleConnections, Tree};
use godwit_protocol::container::Kind;
use godwit_protocol::{Address, ContainerId};

use super::pending_start::PendingStart;
use super::{Containers, checkpoint_dir};
use crate::runtime::blocking::on_thread;
use crate::runtime::engine::{Container, Engine};
use crate::runtime::migration::saved::{PageServer, Unpacked};
use crate::runtime::network::netlink;
use crate::runtime::{ErrorKind, State};

/// The standard streams of a start that only mounts a container's layer.
pub(super) const NO_STDIO: [&str; 3] = ["/dev/null", "pipe:[1]", "pipe:[2]"];

impl<E: Engine> Containers<E> {
    pub(super) async fn recover_from(
        &self,
        checkpoint: Arc<Unpacked>,
        former: Address,
        with_memory: bool,
    ) -> Result<(), ErrorKind> {
        let (spec, container) = (&checkpoint.spec, checkpoint.spec.deploy.container);
        spec.deploy.check()?;
        self.pending_start(container).await?;
        if self.find(container).await?.is_some_and(|found| found.state == State::Running) {
            return self.mark_running(spec).await;
        }
        self.discard_prepared(container, true).await?;
        self.create(spec, Some(checkpoint.dir.path().to_owned())).await?;
        let recovered = async {
            let found = self.expect(container).await?;
            if spec.deploy.kind == Kind::Stateful
                && !found.volumes.iter().map(|(at, _)| at).eq(&checkpoint.info.volumes)
            {
                return Err(ErrorKind::Unsupported("the checkpoint has other volumes than the container".into()));
            }
            // Packets wait until the container runs.
            self.hold_packets(spec.deploy.address).await?;
            if with_memory { self.resume_saved(&checkpoint, former).await } else { self.start_saved(&checkpoint).await }
        };
        let Err(cause) = recovered.await else { return Ok(()) };
        // A container that may run stays, for the next attempt to find.
        if !cause.is_unclear() {
            self.discard_prepared(container, true).await?;
        }
        Err(cause)
    }

    async fn start_saved(&self, checkpoint: &Arc<Unpacked>) -> Result<(), ErrorKind> {
        let (spec, container) = (&checkpoint.spec, checkpoint.spec.deploy.container);
        self.lay_out_unstarted(checkpoint).await?;
        self.start_fenced(container, &self.expect(container).await?).await?;
        self.work_dir(container).clear();
        self.let_packets_in(spec).await
    }

    /// Gives a new container the checkpoint's files.
    pub(super) async fn lay_out_unstarted(&self, checkpoint: &Arc<Unpacked>) -> Result<(), ErrorKind> {
        let container = checkpoint.spec.deploy.container;
        if checkpoint.spec.deploy.kind == Kind::Stateless {
            return Ok(());
        }
        let pending = self.locate_upper(container).await?;
        let laid = self.lay_out(checkpoint, self.expect(container).await?, pending.is_some()).await;
        if let Some(pending) = pending {
            self.cancel_start(container, &pending).await;
        }
        laid
    }

    /// Mounts the layer of a container that does not run, by a start that waits, if only that shows where the layer is.
    pub(super) async fn locate_upper(&self, container: ContainerId) -> Result<Option<Arc<PendingStart>>, ErrorKind> {
        if self.expect(container).await?.upper().is_some() {
            return Ok(None);
        }
        self.begin_start(container, &NO_STDIO.map(str::to_owned)).await.map(Some)
    }

    async fn lay_out(&self, checkpoint: &Arc<Unpacked>, found: Container, is_mounted: bool) -> Result<(), ErrorKind> {
        let checkpoint = Arc::clone(checkpoint);
        on_thread(move || checkpoint.lay_out(&found.trees()?, found.merged.as_deref().filter(|_| is_mounted))).await
    }

    async fn resume_saved(&self, checkpoint: &Arc<Unpacked>, former: Address) -> Result<(), ErrorKind> {
        let (spec, container) = (&checkpoint.spec, checkpoint.spec.deploy.container);
        let dir = checkpoint.dir.path().to_owned();
        self.engine.can_enter().await?;
        let stdio = checkpoint.info.stdio.as_ref().ok_or_else(|| ErrorKind::Incomplete(dir.clone()))?;
        let pending = self.begin_start(container, stdio).await?;
        let found = self.expect(container).await?;
        self.lay_out(checkpoint, found.clone(), true).await?;
        let (unpacked, images) = (Arc::clone(checkpoint), self.work_dir(container).root().join("saved"));
        let (images, memory) = on_thread(move || unpacked.processes(images)).await?;
        let socket = self.work_dir(container).root().join("saved.sock");
        let _server = PageServer::listen(&socket, memory.clone())?;

        // CRIU binds each socket to the address that it had.
        let both = |address: Address| [IpAddr::V4(address.0), IpAddr::V6(self.config.range.to_ipv6(address.0))];
        let borrowed = (former != spec.deploy.address).then(|| both(former));
        if let Some((addresses, holder)) = borrowed.zip(pending.restore.holder()) {
            netlink::set_loopback_addresses(holder, addresses, true).await?;
        }
        let (start, pages, own, from) = (Arc::clone(&pending), socket.clone(), both(spec.deploy.address), dir.clone());
        let limits = self.config.site_limits(container)?;
        let restore = move || {
            start.restore.restore(&images, &pages, Box::new(memory))?;
            start.restore.confine(&limits)?;
            start.restore.repair(|| checkpoint_dir::read_carried(&from))?;
            start.restore.complete()?;
            let init = start.restore.process().ok_or(ErrorKind::NotRunning)?;
            Ok((init, StaleConnections::of(&Tree::of(init)?, &own)?))
        };
        let (init, stale) = on_thread(restore).await?;
        self.release_processes(container, &found, &pending).await?;

        // The container runs, whatever fails below.
        stale.reset();
        self.record_running(container);
        self.routes.drop_outgoing(spec.deploy.address).await;
        if let Some(addresses) = borrowed
            && let Err(cause) = netlink::set_loopback_addresses(init, addresses, false).await
        {
            tracing::warn!(%container, %cause, "the restored container keeps its former address on its loopback interface");
        }
        self.let_packets_in(spec).await?;
        self.engine.adopt(&found.id).await;
        if let Err(cause) = self.complete_postcopy(container, dir, socket).await {
            tracing::warn!(%container, %cause, "cannot clean up after a restore");
        }
        Ok(())
    }
}
