//! Implements the runtime's traits for [`Containers`]: gives each operation its name in errors, and its deadline.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use godwit_checkpoint::criu::Tree;
use godwit_dataplane::{NextHop, PacketSink};
use godwit_oci::fence::Deadline;
use godwit_protocol::container::Mode;
use godwit_protocol::machine::ProcessNeeds;
use godwit_protocol::site::Observation;
use godwit_protocol::{Address, ContainerId, Hash, ImageId, MilliCpu, Millis, Time};

use super::Containers;
use super::needs::NeedsBook;
use crate::blocking::{MOVE, QUICK, SLOW, TRANSFER, on_thread, within};
use crate::exec::{ExecSession, ExecSpec};
use crate::migration::process::{count_connections, count_objects, socket_kinds};
use crate::migration::restore::Completion;
use crate::migration::saved::{Saved, Saver, Unpacked};
use crate::migration::throttle;
use crate::traits::{
    ContainerDetails, ExitDetails, GateRequest, GroupStep, ImageOps, LifecycleOps, MemberPaths, MigrationOps,
    NetworkOps, PausedWork, ProtectionOps, StateOps,
};
use crate::{
    Answer, Check, Deploy, Deployed, Description, ErrorKind, Filled, Frozen, Layered, ListedContainer, LogStream, Logs,
    Movability, NamedImage, Resumed, Spec, State, Usage, doctor,
};

impl StateOps for Containers {
    fn state(&self, container: ContainerId) -> Answer<'_, State> {
        let state = async move {
            // A container that the previous process has released looks prepared until this call.
            self.pending_start(container).await?;
            let slept = self.sleepers.has_processes(&container);
            let Some(found) = self.find(container).await? else { return Ok(State::Absent) };
            // The site asks each second about a container that runs although the engine does not list it as running.
            if found.state == State::Running
                && let Err(cause) = self.engine.settle(&found.id).await
            {
                tracing::debug!(%container, %cause, "the engine cannot save that the container runs");
            }
            Ok(self.shown_state(container, slept, found.state))
        };
        Box::pin(within("inspect", Some(container), QUICK, state))
    }
}

impl LifecycleOps for Containers {
    fn deploy(&self, deploy: Deploy) -> Answer<'_, Deployed> {
        let container = deploy.container;
        Box::pin(within("deploy", Some(container), TRANSFER, self.deploy_new(deploy, None)))
    }

    fn deploy_image(&self, deploy: Deploy, image: ImageId) -> Answer<'_, Deployed> {
        let container = deploy.container;
        Box::pin(within("deploy", Some(container), TRANSFER, self.deploy_new(deploy, Some(image))))
    }

    fn image_named(&self, reference: String) -> Answer<'_, Option<ImageId>> {
        Box::pin(within("look for an image", None, QUICK, async move { self.touch_named(&reference).await }))
    }

    fn exec(&self, container: ContainerId, spec: ExecSpec) -> Answer<'_, ExecSession> {
        Box::pin(async move {
            // A checkpoint may queue behind others for longer than the deadline.
            let turn = self.sessions.turn(container).await;
            within("run a command in", Some(container), QUICK, self.exec_in(container, spec, turn)).await
        })
    }

    fn list(&self) -> Answer<'_, Vec<ListedContainer>> {
        Box::pin(within("list containers", None, QUICK, self.list_found()))
    }

    fn start(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(async move {
            self.engine.await_repair(container).await;
            within("start", Some(container), SLOW, self.restart(container)).await
        })
    }

    fn stop(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(async move {
            let found = within("stop", Some(container), SLOW, self.expect(container)).await?;
            let timeout = Duration::from_secs(found.stop_timeout_s().into());
            within("stop", Some(container), SLOW + timeout, self.stop_found(container)).await
        })
    }

    fn remove(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within("remove", Some(container), TRANSFER, self.remove_and_free_address(container)))
    }

    fn logs(&self, container: ContainerId, logs: Logs) -> Answer<'_, LogStream> {
        Box::pin(within("read the logs of", Some(container), QUICK, self.log_stream(container, logs, false)))
    }

    fn salvage_volumes(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within("keep the volumes of", Some(container), TRANSFER, self.salvage_found(container)))
    }

    fn exit_details(&self, container: ContainerId) -> Answer<'_, ExitDetails> {
        let inspect = async move {
            let (found, origin) = (self.expect(container).await?, self.origin_of_exit(container).await?);
            let name = self.engine.runc_name(&found).map_or(found.id, |(_, name)| name);
            Ok(ExitDetails {
                origin,
                was_oom_killed: found.was_oom_killed,
                has_lost_supervisor: NeedsBook(&self.config).has_lost_supervisor(container),
                cgroup_name: Some(name),
                started_at: found.started_at,
            })
        };
        Box::pin(within("inspect", Some(container), QUICK, inspect))
    }

    fn usage(&self) -> Answer<'_, Vec<Usage>> {
        Box::pin(within("measure containers", None, QUICK, self.usage_of_all()))
    }

    fn inspect(&self, container: ContainerId) -> Answer<'_, Spec> {
        Box::pin(within("inspect", Some(container), QUICK, self.effective_spec(container)))
    }

    fn details(&self, container: ContainerId) -> Answer<'_, ContainerDetails> {
        Box::pin(within("inspect", Some(container), QUICK, self.details_of(container)))
    }

    fn socket_for(&self, container: ContainerId, server: SocketAddr, is_tcp: bool) -> Answer<'_, OwnedFd> {
        Box::pin(within("open a socket in", Some(container), QUICK, self.socket_in(container, server, is_tcp)))
    }

    fn movability(&self, container: ContainerId, with_inventory: bool) -> Answer<'_, Movability> {
        Box::pin(within("check", Some(container), SLOW, self.check_with_group(container, with_inventory)))
    }

    fn census(&self, container: ContainerId) -> Answer<'_, Vec<Observation>> {
        let count = async move {
            let pid = self.expect(container).await?.pid.ok_or(ErrorKind::NotRunning)?;
            on_thread(move || {
                let tree = Tree::of(pid)?;
                let footprint = count_objects(&tree);
                // The members of a group may share a network, whose connections must not count for each.
                let connections = count_connections(pid).min(footprint.descriptors);
                Ok(vec![
                    Observation::Footprint(container, footprint),
                    Observation::Sockets(container, socket_kinds(&tree)),
                    Observation::Connections(container, connections),
                ])
            })
            .await
        };
        Box::pin(within("measure", Some(container), QUICK, count))
    }

    fn kept_volumes(&self, scope: Hash) -> Answer<'_, Vec<String>> {
        Box::pin(within("list volumes", None, QUICK, self.list_kept(scope)))
    }

    fn remove_volume(&self, scope: Hash, name: String) -> Answer<'_, ()> {
        Box::pin(within("remove a volume", None, TRANSFER, self.remove_kept(scope, name)))
    }

    fn checks(&self) -> BoxFuture<'_, Vec<Check>> {
        Box::pin(doctor::checks(&self.kind, &self.config.criu, &self.config.state))
    }
}

impl ImageOps for Containers {
    fn obtain_image(&self, reference: String) -> Answer<'_, ImageId> {
        Box::pin(within("pull an image", None, TRANSFER, async move { self.pull_noted(&reference).await }))
    }

    fn obtain_anonymously(&self, reference: String) -> Answer<'_, ImageId> {
        Box::pin(within("pull an image", None, TRANSFER, async move {
            match self.touch_named(&reference).await? {
                Some(image) => Ok(image),
                None => self.note_pull(&reference, || self.engine.pull_anonymously(&reference)).await,
            }
        }))
    }

    fn is_public(&self, reference: String, image: ImageId) -> Answer<'_, bool> {
        Box::pin(within("ask a registry", None, QUICK, async move {
            Ok(self.image_book.may_be_from(image, &reference) && self.engine.is_public(&reference, image).await?)
        }))
    }

    fn image_has_volumes(&self, image: ImageId) -> Answer<'_, bool> {
        Box::pin(within("inspect an image", None, QUICK, self.engine.image_has_volumes(image)))
    }

    fn image_present(&self, image: ImageId) -> Answer<'_, bool> {
        Box::pin(within("look for an image", None, QUICK, self.touch_image(image)))
    }

    fn images(&self) -> Answer<'_, Vec<Layered>> {
        Box::pin(within("list images", None, SLOW, self.engine.images()))
    }

    fn named_images(&self) -> Answer<'_, Vec<NamedImage>> {
        Box::pin(within("list images", None, SLOW, self.engine.named_images()))
    }

    fn save_image(&self, image: ImageId, dir: PathBuf) -> Answer<'_, ()> {
        Box::pin(within("save an image", None, TRANSFER, self.save_held(image, dir)))
    }

    fn load_image(&self, image: ImageId, dir: PathBuf) -> Answer<'_, ()> {
        Box::pin(within("load an image", None, TRANSFER, self.load_noted(image, dir)))
    }

    fn add_image(&self, archive: PathBuf, name: Option<String>) -> Answer<'_, (ImageId, Vec<String>)> {
        Box::pin(within("load an image", None, TRANSFER, self.add_noted(archive, name)))
    }
}

impl MigrationOps for Containers {
    fn describe(&self, container: ContainerId, dir: PathBuf) -> Answer<'_, Description> {
        Box::pin(within("describe", Some(container), SLOW, self.describe_into(container, dir)))
    }

    fn prepare(&self, container: ContainerId, dir: PathBuf, files: PathBuf) -> Answer<'_, Spec> {
        Box::pin(within("prepare", Some(container), TRANSFER, self.prepare_from(container, dir, files)))
    }

    fn expect_needs(&self, container: ContainerId, needs: Option<ProcessNeeds>) -> Answer<'_, ()> {
        let note = async move { NeedsBook(&self.config).expect(container, needs.as_ref()) };
        Box::pin(within("prepare", Some(container), QUICK, note))
    }

    fn files(&self, container: ContainerId) -> Answer<'_, UnixStream> {
        Box::pin(within("send the files of", Some(container), QUICK, self.serve_files(container)))
    }

    fn send_precopy(&self, container: ContainerId, mode: Mode) -> Answer<'_, UnixStream> {
        Box::pin(within("send the memory of", Some(container), QUICK, self.start_precopy(container, mode)))
    }

    fn memory_progress(&self, container: ContainerId) -> Answer<'_, Option<(u64, u64)>> {
        let arriving = || self.pending_starts.get(container)?.restore.progress();
        Box::pin(std::future::ready(Ok(self.precopy_progress(container).or_else(arriving))))
    }

    fn cpu_throttle(&self, container: ContainerId) -> Answer<'_, Option<MilliCpu>> {
        Box::pin(std::future::ready(Ok(throttle::limit(&self.work_dir(container)))))
    }

    fn begin_precopy(&self, container: ContainerId, dir: PathBuf, source: PathBuf) -> Answer<'_, ()> {
        let begin = self.begin_memory(container, dir, source);
        Box::pin(within("receive the memory of", Some(container), QUICK, begin))
    }

    fn receive_precopy(&self, container: ContainerId, source: PathBuf) -> Answer<'_, ()> {
        let receive = self.receive_memory(container, source);
        Box::pin(within("receive the memory of", Some(container), TRANSFER, receive))
    }

    fn converge(&self, container: ContainerId) -> Answer<'_, Option<Millis>> {
        Box::pin(within("converge", Some(container), MOVE, self.converge_precopy(container)))
    }

    fn freeze(&self, container: ContainerId, dir: PathBuf) -> Answer<'_, Frozen> {
        Box::pin(within("freeze", Some(container), MOVE, self.freeze_into(container, dir)))
    }

    fn pages(&self, container: ContainerId) -> Answer<'_, UnixStream> {
        self.pages_unasked(container, 0)
    }

    fn pages_unasked(&self, container: ContainerId, bytes: u64) -> Answer<'_, UnixStream> {
        Box::pin(within("serve the memory of", Some(container), QUICK, self.serve_pages(container, bytes)))
    }

    fn restore(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, ()> {
        // Without userfaultfd it includes the transfer of all pages.
        Box::pin(within("restore", Some(container), TRANSFER, self.restore_from(container, dir, pages)))
    }

    fn resume(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, Resumed> {
        Box::pin(within("resume", Some(container), MOVE, self.resume_from(container, dir, pages)))
    }

    fn await_postcopy(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, Filled> {
        // No deadline: the source may be unreachable for days, and a repeated call would find this one still at work.
        let fill = self.complete_arrival(container, dir, pages, Completion::InPlace);
        Box::pin(within("fill", Some(container), Duration::MAX, fill))
    }

    fn await_pages_here(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, Filled> {
        let fill = self.complete_arrival(container, dir, pages, Completion::Here);
        Box::pin(within("fill", Some(container), Duration::MAX, fill))
    }

    fn note_source_lost(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within(
            "fill",
            Some(container),
            MOVE,
            std::future::ready(self.target_work_dir(container).note_source_lost()),
        ))
    }

    fn thaw(&self, container: ContainerId) -> Answer<'_, Resumed> {
        Box::pin(within("thaw", Some(container), MOVE, self.thaw_from(container)))
    }

    fn discard(&self, container: ContainerId, elsewhere: bool) -> Answer<'_, ()> {
        Box::pin(within("discard", Some(container), SLOW, self.discard_prepared(container, elsewhere)))
    }

    fn release(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within("release", Some(container), SLOW, self.release_ended(container)))
    }

    fn group_step(&self, step: GroupStep, members: Vec<MemberPaths>) -> Answer<'_, Option<Frozen>> {
        let (operation, deadline) = match step {
            GroupStep::Describe => ("describe the group", SLOW),
            GroupStep::Prepare => ("prepare the group", TRANSFER),
            GroupStep::Freeze => ("freeze the group", MOVE),
            GroupStep::Restore => ("restore the group", MOVE),
            GroupStep::Resume => ("resume the group", MOVE),
        };
        Box::pin(within(operation, None, deadline, self.perform_for_group(step, members)))
    }
}

impl ProtectionOps for Containers {
    fn fence(&self, container: ContainerId, until: Deadline) -> Answer<'_, ()> {
        Box::pin(within("fence", Some(container), QUICK, self.set_fence(container, until)))
    }

    fn gate(&self, container: ContainerId, request: Option<GateRequest>) -> Answer<'_, bool> {
        Box::pin(within("hold the replies of", Some(container), QUICK, async move {
            match request {
                Some(request) => self.set_gate(container, request).await,
                None => self.remove_gate(container, true).await.map(|()| false),
            }
        }))
    }

    fn while_paused(&self, members: Vec<ContainerId>, work: PausedWork) -> Answer<'_, ()> {
        // No deadline, which would leave them paused.
        Box::pin(within("pause", members.first().copied(), Duration::MAX, self.work_while_paused(members, work)))
    }

    fn unfence(&self, container: ContainerId, present: bool) -> Answer<'_, bool> {
        Box::pin(within("remove the fence of", Some(container), QUICK, self.remove_fence(container, present)))
    }

    fn suspend(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within("pause", Some(container), QUICK, self.pause_if_fenced(container)))
    }

    fn save(&self, container: ContainerId, saver: Saver, dir: PathBuf, with_memory: bool) -> Answer<'_, Saved> {
        // No deadline: the stream has its own, and the caller must know when the container is no longer touched.
        Box::pin(within(
            "checkpoint",
            Some(container),
            Duration::MAX,
            self.save_into(container, saver, dir, with_memory),
        ))
    }

    fn recover(&self, checkpoint: Arc<Unpacked>, former: Address, with_memory: bool) -> Answer<'_, ()> {
        let container = checkpoint.spec.deploy.container;
        Box::pin(within(
            "restore",
            Some(container),
            TRANSFER,
            self.recover_persistently(checkpoint, former, with_memory),
        ))
    }

    fn has_saved_files(&self, members: Vec<ContainerId>, files: Hash, saved: Time) -> Answer<'_, bool> {
        let leader = members.first().copied();
        Box::pin(within("read the files of", leader, Duration::MAX, self.compare_files(members, files, saved)))
    }

    fn save_stopped(&self, container: ContainerId, saver: Saver, dir: PathBuf) -> Answer<'_, Saved> {
        Box::pin(within("checkpoint", Some(container), Duration::MAX, self.save_stopped_into(container, saver, dir)))
    }

    fn recover_stopped(&self, checkpoint: Arc<Unpacked>) -> Answer<'_, ()> {
        let container = checkpoint.spec.deploy.container;
        Box::pin(within("restore", Some(container), TRANSFER, self.create_stopped(checkpoint)))
    }

    fn create_restored(&self, saved: Arc<Unpacked>, unnamed: Vec<(String, PathBuf)>) -> Answer<'_, ()> {
        Box::pin(within("restore", Some(saved.spec.deploy.container), TRANSFER, self.create_from_files(saved, unnamed)))
    }

    fn resume_restored(&self, members: Vec<(Arc<Unpacked>, Address)>) -> Answer<'_, ()> {
        Box::pin(within("resume from a backup", None, TRANSFER, self.resume_created(members)))
    }

    fn exchange_volume(&self, container: ContainerId, name: String, tree: PathBuf, aside: PathBuf) -> Answer<'_, bool> {
        let exchange = self.exchange_found_volume(container, name, tree, aside);
        Box::pin(within("restore a volume of", Some(container), TRANSFER, exchange))
    }

    fn copy_aside(&self, container: ContainerId, to: PathBuf) -> Answer<'_, ()> {
        Box::pin(within("keep the files of", Some(container), TRANSFER, self.copy_transient_files(container, to)))
    }

    fn evict(&self, container: ContainerId) -> Answer<'_, Option<PathBuf>> {
        Box::pin(within("evict", Some(container), TRANSFER, self.evict_found(container)))
    }

    fn measure(&self, container: ContainerId) -> Answer<'_, Description> {
        let measure = async move { self.measure_sizes(&self.expect_carried(container).await?).await };
        Box::pin(within("measure", Some(container), SLOW, measure))
    }

    fn storage(&self) -> Answer<'_, Vec<PathBuf>> {
        Box::pin(std::future::ready(Ok(self.engine.storage().unwrap_or_else(|| vec![self.config.state.clone()]))))
    }

    fn reserve_ports(&self, deploy: Deploy) -> Answer<'_, ()> {
        let container = deploy.container;
        let reserve = async move { self.reserve_for_standby(&deploy).await };
        Box::pin(within("reserve the ports of", Some(container), QUICK, reserve))
    }

    fn expect_takeover(&self, container: ContainerId, image: PathBuf) -> Answer<'_, ()> {
        self.takeovers().insert(container, image);
        Box::pin(std::future::ready(Ok(())))
    }

    fn release_standby(&self, container: ContainerId) -> Answer<'_, ()> {
        self.takeovers().remove(&container);
        Box::pin(self.release_for_standby(container).map(Ok))
    }
}

impl NetworkOps for Containers {
    fn send_ahead(&self, address: Address, sink: PacketSink) -> Answer<'_, ()> {
        Box::pin(self.routes.send_ahead(address, sink).map(Ok))
    }

    fn route(&self, address: Address, next_hop: NextHop) -> Answer<'_, ()> {
        Box::pin(within("route", None, QUICK, async move {
            self.close_stale_ports(address).await;
            Ok(self.routes.set_by(address, move || self.next_hop(address, next_hop)).await?)
        }))
    }
}
