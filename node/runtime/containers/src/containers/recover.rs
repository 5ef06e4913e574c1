//! Brings a container or a whole group up from a saved checkpoint: after a takeover, or from a backup.
//!
//! Invariant: a resumed container has all its pages before it runs, and sends nothing on a connection of the checkpoint.
//! Invariant: all members have their files, and are restored, before the first runs. Packets wait until the last runs.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::join_all;
use godwit_checkpoint::criu::{StaleConnections, Tree};
use godwit_checkpoint::pages::Server;
use godwit_dataplane::netlink;
use godwit_protocol::container::Kind;
use godwit_protocol::{Address, ContainerId};

use super::Containers;
use super::group::all;
use super::needs::NeedsBook;
use super::pending_start::PendingStart;
use super::restore::{Origin, Restore};
use crate::blocking::on_thread;
use crate::engine::Container;
use crate::migration::restore::Completion;
use crate::migration::saved::{PageServer, Unpacked};
use crate::migration::slept::await_due_timers;
use crate::{Deploy, ErrorKind, State};

/// The standard streams of a start that only mounts a container's layer.
pub(super) const NO_STDIO: [&str; 3] = ["/dev/null", "pipe:[1]", "pipe:[2]"];

/// A container from its restore until its pages need no server.
pub(super) struct Restored<'a> {
    saved: &'a Unpacked,
    found: Container,
    pending: Arc<PendingStart>,
    /// Its former addresses, which it has on its loopback interface until it runs.
    borrowed: Option<[IpAddr; 2]>,
    socket: PathBuf,
    _server: PageServer,
}

/// Whether a container's volumes are written before any start: a start mounts the parts of them that it finds.
fn has_volumes_first(deploy: &Deploy) -> bool {
    let options = &deploy.options;
    options.group.is_some()
        || !options.volume_mounts.is_empty()
        || options.pod_volumes().is_some_and(|it| !it.mounts.is_empty())
}

impl Containers {
    pub(super) async fn recover_from(
        &self,
        checkpoint: Arc<Unpacked>,
        former: Address,
        with_memory: bool,
    ) -> Result<(), ErrorKind> {
        let (members, mut states) = (checkpoint.members(), Vec::new());
        for member in &members {
            member.spec.deploy.check()?;
            self.pending_start(member.spec.deploy.container).await?;
            states.push(self.find(member.spec.deploy.container).await?.map_or(State::Absent, |found| found.state));
        }
        if State::are_up(&states) {
            return all(members.iter().map(|member| self.mark_running(&member.spec))).await.map(drop);
        }
        let Err(cause) = self.bring_up_saved(&members, former, with_memory).await else { return Ok(()) };
        // A container that may run stays, for the next attempt to find.
        if !cause.is_unclear() {
            self.discard_saved(&members).await?;
        }
        Err(cause)
    }

    pub(super) async fn create_stopped(&self, checkpoint: Arc<Unpacked>) -> Result<(), ErrorKind> {
        let members = checkpoint.members();
        members.iter().try_for_each(|member| member.spec.deploy.check())?;
        self.create_saved(&members, false).await?;
        all(members.iter().map(|member| self.leave_stopped(member))).await?;
        self.end_takeover(&checkpoint);
        Ok(())
    }

    async fn bring_up_saved(
        &self,
        members: &[Arc<Unpacked>],
        former: Address,
        with_memory: bool,
    ) -> Result<(), ErrorKind> {
        self.create_saved(members, with_memory).await?;
        all(members.iter().map(|member| self.hold_packets(member.spec.deploy.address))).await?;
        let has_exited = |one: &&Arc<Unpacked>| one.info.exit_code.is_some() && one.spec.deploy.options.group.is_some();
        let (exited, running): (Vec<_>, Vec<_>) = members.iter().partition(has_exited);
        all(exited.iter().map(|member| self.leave_stopped(member))).await?;
        let resumed = if with_memory {
            // Only a backup gets another address, and it has one container.
            self.resume_saved(&running, (members.len() == 1).then_some(former).as_slice()).await?
        } else {
            let containers: Vec<_> = members.iter().map(|member| member.spec.deploy.container).collect();
            self.pod_runs().rewind(&containers).await?;
            self.start_saved(&running).await.map(|()| Vec::new())?
        };
        all(members.iter().map(|member| self.let_packets_in(&member.spec))).await?;
        join_all(resumed.iter().map(|one| self.finish_restore(one))).await;
        Ok(())
    }

    /// Removes the members, first those that share another's network.
    async fn discard_saved(&self, members: &[Arc<Unpacked>]) -> Result<(), ErrorKind> {
        for member in members.iter().rev() {
            self.discard_prepared(member.spec.deploy.container, true).await?;
        }
        Ok(())
    }

    /// Creates the members anew, one after the other, because the engine fills an empty volume from the image.
    async fn create_saved(&self, members: &[Arc<Unpacked>], with_memory: bool) -> Result<(), ErrorKind> {
        self.discard_saved(members).await?;
        if members[0].spec.deploy.options.group.is_some() {
            self.forget_absent_members(&members[0].spec.deploy).await?;
            self.check_whole(&members.iter().map(|member| &member.spec.deploy).collect::<Vec<_>>())?;
        }
        for member in members {
            self.create(&member.spec, Some(member.dir.path().to_owned())).await?;
        }
        all(members.iter().map(|member| self.prepare_volumes(Arc::clone(member), with_memory))).await.map(drop)
    }

    async fn prepare_volumes(&self, saved: Arc<Unpacked>, with_memory: bool) -> Result<(), ErrorKind> {
        let mut volumes = self.expect_carried(saved.spec.deploy.container).await?.volumes;
        // New processes find a shared `/dev/shm` empty, as after a reboot. It may hold the locks of their predecessors.
        volumes.retain(|(at, _)| with_memory || !saved.is_shared_shm(at));
        match saved.spec.deploy.kind {
            Kind::Stateless if saved.has_files() => on_thread(move || saved.lay_out_volumes(&volumes)).await,
            Kind::Stateful if has_volumes_first(&saved.spec.deploy) => {
                on_thread(move || saved.lay_out_volumes(&volumes)).await
            }
            Kind::Stateful if !volumes.iter().map(|(at, _)| at).eq(&saved.info.volumes) => {
                Err(ErrorKind::Unsupported("the checkpoint has other volumes than the container".into()))
            }
            Kind::Stateful | Kind::Stateless => Ok(()),
        }
    }

    pub(super) async fn leave_stopped(&self, saved: &Arc<Unpacked>) -> Result<(), ErrorKind> {
        self.lay_out_unstarted(saved).await?;
        self.work_dir(saved.spec.deploy.container).clear();
        self.set_stopped_flag(saved.spec.deploy.container, saved.info.exit_code.unwrap_or(0))
    }

    async fn start_saved(&self, members: &[&Arc<Unpacked>]) -> Result<(), ErrorKind> {
        all(members.iter().map(|member| self.lay_out_unstarted(member))).await?;
        for member in members {
            let container = member.spec.deploy.container;
            self.start_fenced(container, &self.expect(container).await?).await?;
            self.work_dir(container).clear();
        }
        Ok(())
    }

    /// Gives a new container the checkpoint's files.
    async fn lay_out_unstarted(&self, checkpoint: &Arc<Unpacked>) -> Result<(), ErrorKind> {
        let container = checkpoint.spec.deploy.container;
        if checkpoint.spec.deploy.kind == Kind::Stateless || checkpoint.lacks_layer() {
            return Ok(());
        }
        self.with_layer(container, |is_mounted| async move {
            self.lay_out(checkpoint, self.expect(container).await?, is_mounted).await
        })
        .await
    }

    /// Works on the layer of a container that does not run. If only a mount shows where the layer is, a start that waits mounts it
    /// meanwhile, and `work` is told so.
    pub(super) async fn with_layer<T, F: Future<Output = Result<T, ErrorKind>>>(
        &self,
        container: ContainerId,
        work: impl FnOnce(bool) -> F,
    ) -> Result<T, ErrorKind> {
        if self.expect(container).await?.upper().is_some() {
            return work(false).await;
        }
        self.begin_start(container, &NO_STDIO.map(str::to_owned)).await?;
        let result = work(true).await;
        self.cancel_starts(&[container]).await;
        result
    }

    async fn lay_out(
        &self,
        checkpoint: &Arc<Unpacked>,
        mut found: Container,
        is_mounted: bool,
    ) -> Result<(), ErrorKind> {
        if has_volumes_first(&checkpoint.spec.deploy) {
            found.volumes.clear();
        }
        let checkpoint = Arc::clone(checkpoint);
        on_thread(move || checkpoint.lay_out(&found.trees()?, found.merged.as_deref().filter(|_| is_mounted))).await
    }

    fn both_addresses(&self, address: Address) -> [IpAddr; 2] {
        [IpAddr::V4(address.0), IpAddr::V6(self.config.range.to_ipv6(address.0))]
    }

    /// Restores the members, and lets them run. `former` has the address that each had, or is empty if none has changed.
    pub(super) async fn resume_saved<'a>(
        &self,
        members: &[&'a Arc<Unpacked>],
        former: &[Address],
    ) -> Result<Vec<Restored<'a>>, ErrorKind> {
        self.engine.can_enter().await?;
        for member in members {
            NeedsBook(&self.config).admit(member.spec.deploy.container, member.info.needs.as_ref()).await?;
        }
        let starts = all(members.iter().map(|member| self.enter_saved(member))).await?;
        let deploys: Vec<_> = members.iter().map(|member| &member.spec.deploy).collect();
        let opened = all(members.iter().zip(starts).enumerate().map(|(index, (one, start))| {
            self.open_saved(one, start, former.get(index).copied().filter(|its| *its != one.spec.deploy.address))
        }));
        let (restores, restored): (Vec<_>, Vec<_>) = opened.await?.into_iter().unzip();
        self.restore_processes(restores, async { Ok(()) }).await?;
        let inits: Option<Vec<_>> = restored.iter().map(|one| one.pending.restore.process()).collect();
        let inits = inits.ok_or(ErrorKind::NotRunning)?;
        let mut own: Vec<_> = deploys.iter().flat_map(|deploy| self.both_addresses(deploy.address)).collect();
        own.extend(deploys.iter().filter_map(|deploy| deploy.options.network.lan_address).map(IpAddr::V4));
        let held: Vec<_> = restored.iter().map(|one| (Arc::clone(&one.pending), one.found.clone())).collect();
        let roots = inits.clone();
        let mut stale = on_thread(move || {
            held.iter().try_for_each(|(pending, found)| pending.await_files(found))?;
            match &roots.into_iter().map(Tree::of).collect::<Result<Vec<_>, _>>()?[..] {
                [only] => Ok(vec![StaleConnections::of(only, &own)?]),
                trees => Ok(StaleConnections::of_group(trees, &own)?),
            }
        })
        .await?;
        if restored.len() > 1 {
            self.finish_restores(&deploys).await?;
            // Before a member waits on one: a shutdown, in place of the reset, would look like the end of its data.
            stale.drain(..).for_each(StaleConnections::reset);
        } else {
            self.hold_loopback(&deploys, false).await?;
        }
        all(restored.iter().zip(inits).map(|(one, init)| self.release_restored(one, init, stale.pop()))).await?;
        Ok(restored)
    }

    /// Begins a container's start, and gives it its files.
    async fn enter_saved(&self, saved: &Arc<Unpacked>) -> Result<Arc<PendingStart>, ErrorKind> {
        let stdio = saved.info.stdio.as_ref().ok_or_else(|| ErrorKind::Incomplete(saved.dir.path().to_owned()))?;
        let pending = self.begin_start(saved.spec.deploy.container, stdio).await?;
        self.lay_out(saved, self.expect(saved.spec.deploy.container).await?, true).await.map(|()| pending)
    }

    /// Unpacks a container's images, and serves its pages.
    async fn open_saved<'a>(
        &self,
        saved: &'a Arc<Unpacked>,
        pending: Arc<PendingStart>,
        former: Option<Address>,
    ) -> Result<(Restore, Restored<'a>), ErrorKind> {
        let (container, dir) = (saved.spec.deploy.container, saved.dir.path().to_owned());
        let (unpacked, images) = (Arc::clone(saved), self.work_dir(container).root().join("saved"));
        let (images, memory) = on_thread(move || unpacked.processes(images)).await?;
        let socket = self.work_dir(container).root().join("saved.sock");
        let _server = PageServer::listen(&socket, Server::of_saved(memory.clone()))?;

        // CRIU binds each socket to the address that it had.
        let borrowed = former.map(|former| self.both_addresses(former));
        if let Some((addresses, holder)) = borrowed.zip(pending.restore.holder()) {
            netlink::set_loopback_addresses(holder, addresses, true).await?;
        }
        let (deploy, start) = (saved.spec.deploy.clone(), Arc::clone(&pending));
        let slept = saved.info.asleep_since.as_ref().map(|since| since.elapsed(false));
        let restore =
            Restore { deploy, start, dir, socket: socket.clone(), slept, origin: Origin::Saved(images, memory) };
        Ok((restore, Restored { saved, found: self.expect(container).await?, pending, borrowed, socket, _server }))
    }

    async fn release_restored(
        &self,
        restored: &Restored<'_>,
        init: u32,
        stale: Option<StaleConnections>,
    ) -> Result<(), ErrorKind> {
        let Deploy { container, address, .. } = restored.saved.spec.deploy;
        self.release_processes(container, &restored.found, &restored.pending).await?;

        // The container runs, whatever fails below.
        stale.into_iter().for_each(StaleConnections::reset);
        self.record_running(container);
        self.routes.drop_outgoing(address).await;
        if let Some(addresses) = restored.borrowed
            && let Err(cause) = netlink::set_loopback_addresses(init, addresses, false).await
        {
            tracing::warn!(%container, %cause, "the restored container keeps its former address on its loopback interface");
        }
        if restored.saved.info.asleep_since.is_some() {
            await_due_timers(init).await;
        }
        Ok(())
    }

    pub(super) async fn finish_restore(&self, Restored { saved, found, socket, .. }: &Restored<'_>) {
        let container = saved.spec.deploy.container;
        self.engine.adopt(&found.id).await;
        if let Err(cause) =
            self.complete_postcopy(container, saved.dir.path().to_owned(), socket.clone(), Completion::InPlace).await
        {
            tracing::warn!(%container, %cause, "cannot clean up after a restore");
        }
    }
}
