//! Creates and ends the Pod of a container, and deletes the Pods that no container has any more.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use godwit_kube::{PodName, PodPlan, PodState};
use godwit_oci::pod::{Created, TICKETS, Ticket, TicketOptions};
use godwit_os::deadline::scaled;
use godwit_os::file::WriteOptions;
use oci_spec::runtime::Mount;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::{Kubernetes, exit_status, port_filter};
use crate::blocking::on_thread;
use crate::disk::{read_json, write_json};
use crate::engine::Container;
use crate::engine::runc::container_dir::{LOOK, Record, UNSEEN};
use crate::engine::runc::{ADOPTING, GRACE, bundle, conmon, mount, number};
use crate::migration::work_dir::WorkDir;
use crate::{ErrorKind, Spec, logs};

const POD: &str = "pod.json";

/// runc's words before the reason why it cannot execute a container's command.
const RUNC_START_FAILURE: &str = "unable to start container process: ";

/// Where the kubelet keeps the logs of Pods.
const POD_LOGS: &str = "/var/log/pods";

/// The output of a container's earlier Pods is dropped when it has grown to this size.
const EARLIER_LOG_MAX: u64 = 16 << 20;

/// A kubelet starts a Pod within seconds. The target of a handoff declines after this.
const LAUNCHING: Duration = Duration::from_secs(50);

/// containerd records an exit at once, unless it is restarting.
const RECORDING: Duration = Duration::from_secs(10);

/// The kubelet reports an exit within two seconds.
const REPORTING: Duration = Duration::from_secs(5);

/// The time between two questions to the API server about a Pod.
const ASKING: Duration = Duration::from_millis(500);

/// The times between two sweeps: after one that has failed, and otherwise.
const SWEEPS: [Duration; 2] = [Duration::from_secs(3), Duration::from_secs(60)];

/// Held while a root file system is mounted and its stub imported: members with the same image start side by side.
static PREPARING: Mutex<()> = Mutex::const_new(());

/// A container's present Pod.
#[derive(Serialize, Deserialize)]
struct Pod {
    name: PodName,
    /// Empty until the API server has answered.
    uid: String,
    /// The file in which containerd records its container's exit.
    status_file: Option<PathBuf>,
}

fn failed(reason: impl Into<String>) -> ErrorKind {
    godwit_kube::Error::Refused(reason.into()).into()
}

impl Kubernetes {
    fn pod_file(&self, id: &str) -> PathBuf {
        self.store.directory(id).join(POD)
    }

    fn pod(&self, id: &str) -> Option<Pod> {
        read_json(&self.pod_file(id)).ok().flatten()
    }

    pub(super) fn work_dir(&self, id: &str) -> Result<WorkDir, ErrorKind> {
        Ok(WorkDir::of(&self.store.config.run, number(id)?))
    }

    pub(super) fn created(&self, id: &str) -> Option<Created> {
        Created::of(Path::new(TICKETS), &self.pod(id)?.uid)
    }

    /// Has the kubelet make a new Pod, up to the container's first instruction. Returns the pid of runc's waiting process.
    pub(super) async fn launch(&self, found: &Container) -> Result<u32, ErrorKind> {
        let (id, spec) = (&found.id, found.spec()?);
        let plan = self.plan(&spec)?;
        self.end(id).await?;
        let (directory, image) = (self.store.directory(id), self.store.images.get(spec.image.id)?);
        let (at, layers) = (directory.clone(), self.store.images.layer_dirs(&image));
        let prepare_image = async {
            let _turn = PREPARING.lock().await;
            on_thread(move || mount::mount(&at, &layers)).await?;
            self.import_stub(&spec.image, found.merged()?).await
        };
        // The kubelet would count an earlier Pod's requests too.
        let (owner, swept, prepared) = tokio::join!(self.owner(&spec, &plan), self.sweep(), prepare_image);
        let (owner, mounts) = (swept.and(prepared).and(owner)?, self.mounts(found, &spec).await?);
        let plan = super::data::with_account(plan, &spec, Some(&owner));
        let plan = self.scheduled(plan, &spec, Some(&owner)).await?;
        let mut ticket = self.ticket(found, &spec, &plan, mounts)?;
        let mut options = self.ticket_options(&spec)?;
        options.process = self.add_data(&mut ticket, &spec, &plan).await?;

        let mut pod = Pod { name: plan.name.clone(), uid: String::new(), status_file: None };
        write_json(&self.pod_file(id), &pod)?;
        pod.uid = self.cluster.create_pod(&self.labelled(&plan, Some(&owner)), &owner).await?;
        write_json(&self.pod_file(id), &pod)?;
        let issued = ticket.issue_with(options, Path::new(TICKETS), &pod.uid);
        issued.map_err(ErrorKind::io("write a ticket in", Path::new(TICKETS)))?;

        let created = self.await_start(&pod).await?;
        pod.status_file = exit_status::locate(&created.bundle);
        write_json(&self.pod_file(id), &pod)?;
        let log = format!(
            "{POD_LOGS}/{}_{}_{}/{}/0.log",
            pod.name.namespace,
            pod.name.name,
            pod.uid,
            plan.template.container_name()
        );
        fs::create_dir_all(&self.store.records)
            .and_then(|()| symlink(&created.record, self.store.records.join(id)))
            .and_then(|()| symlink(log, &found.log))
            .map_err(ErrorKind::io("link the Pod's files in", &directory))?;
        let holder = Record::read(&created.record).and_then(|record| record.pid());
        let holder = holder.ok_or_else(|| failed("the Pod's container has ended at its start"))?;
        port_filter::install(&spec.deploy, holder).await.map(|()| holder)
    }

    fn ticket(&self, found: &Container, spec: &Spec, plan: &PodPlan, mounts: Vec<Mount>) -> Result<Ticket, ErrorKind> {
        Ok(Ticket {
            container: plan.template.container_name().to_owned(),
            address: spec.deploy.address.0,
            prefix: self.store.config.range.prefix,
            root: found.merged()?.clone(),
            mounts,
            handoff: self.work_dir(&found.id)?.root().to_owned(),
            pid_file: self.store.directory(&found.id).join(conmon::PID),
        })
    }

    fn ticket_options(&self, spec: &Spec) -> Result<TicketOptions, ErrorKind> {
        let (limits, mut options) = (self.store.config.site_limits(spec.deploy.container)?, TicketOptions::default());
        options.pids_limit = limits.pids;
        options.rlimits = bundle::rlimits(&spec.deploy.within(&limits).options.ulimits);
        Ok(options)
    }

    async fn await_start(&self, pod: &Pod) -> Result<Created, ErrorKind> {
        let started = async {
            loop {
                match Created::started(Path::new(TICKETS), &pod.uid) {
                    Some(created) => return created,
                    None => sleep(LOOK * 2).await,
                }
            }
        };
        let name = format!("{}/{}", pod.name.namespace, pod.name.name);
        tokio::select! {
            created = started => Ok(created),
            end = self.await_end(&pod.name) => Err(match end {
                PodState::Failed(why) => match why.split_once(RUNC_START_FAILURE) {
                    Some((_, reason)) => ErrorKind::Command(reason.to_owned()),
                    None => failed(format!("the Pod {name} does not start: {why}")),
                },
                _ => failed(format!("the Pod {name} has ended at its start")),
            }),
            () = sleep(scaled(LAUNCHING)) => {
                Err(failed(format!("the kubelet has not started the Pod {name} in time; `kubectl get events` says why")))
            }
        }
    }

    async fn await_end(&self, pod: &PodName) -> PodState {
        loop {
            match self.cluster.pod_state(pod).await {
                Ok(PodState::Alive) | Err(_) => sleep(ASKING).await,
                Ok(end) => return end,
            }
        }
    }

    /// Whether our OCI runtime is at work on the container.
    fn is_restoring(&self, id: &str) -> bool {
        let lock = self.work_dir(id).ok().and_then(|work_dir| File::open(work_dir.root().join(godwit_oci::LOCK)).ok());
        lock.is_some_and(|lock| lock.try_lock_shared().is_err())
    }

    /// Ends when a launched container runs, or never will.
    pub(super) async fn await_restore(self, id: String) -> Result<(), ErrorKind> {
        let (pid_file, record) = (self.store.directory(&id).join(conmon::PID), self.store.records.join(&id));
        loop {
            let is_alive = self.is_restoring(&id) || Record::read(&record).and_then(|record| record.pid()).is_some();
            match (pid_file.exists(), is_alive) {
                (true, _) => return Ok(()),
                (false, true) => sleep(LOOK * 10).await,
                (false, false) => return Err(failed("the Pod's container has ended before its restore")),
            }
        }
    }

    /// A released container runs a moment before our OCI runtime writes its pid, and must not be taken for one that never ran.
    pub(super) async fn await_adoption(&self, id: &str) {
        let (pid_file, until) = (self.store.directory(id).join(conmon::PID), Instant::now() + scaled(ADOPTING));
        while !pid_file.exists() && self.is_restoring(id) && Instant::now() < until {
            sleep(LOOK).await;
        }
    }

    /// Asks containerd, or else the cluster, for the exit code of a container that has ended, and records it.
    pub(super) async fn note_exit(&self, id: &str) -> i64 {
        // After a reboot there is no ticket, and nobody has seen the end.
        let Some(pod) = self.pod(id).filter(|_| self.created(id).is_some()) else { return UNSEEN };
        let end = match timeout(scaled(RECORDING), exit_status::await_exit(pod.status_file.as_deref())).await {
            Ok(Some(end)) => Ok(end),
            _ => timeout(scaled(REPORTING), self.await_end(&pod.name)).await,
        };
        let code = match end {
            Ok(PodState::Exited(code) | PodState::OomKilled(code)) => code.into(),
            _ => UNSEEN,
        };
        if self.pod(id).is_some_and(|present| present.uid == pod.uid) {
            if matches!(end, Ok(PodState::OomKilled(_))) {
                drop(fs::write(self.store.directory(id).join(conmon::OOM), ""));
            }
            // Other inspections read and write it meanwhile.
            let file = self.store.directory(id).join(conmon::EXIT);
            drop(godwit_os::file::write(&file, code.to_string(), WriteOptions::ATOMIC.concurrent()));
        }
        code
    }

    /// Kills what runs of a container, and gives up its Pod. Its files and its output stay.
    pub(super) async fn end(&self, id: &str) -> Result<(), ErrorKind> {
        let (created, link) = (self.created(id), self.store.records.join(id));
        if let Some(pod) = self.pod(id) {
            // So that no late call of the kubelet's creates or starts it.
            if created.is_none() {
                Ticket::withdraw(Path::new(TICKETS), &pod.uid);
            }
            if let Some(Created { record, .. }) = created {
                drop(fs::create_dir_all(&self.store.records).and_then(|()| symlink(record, &link)));
            }
            self.kill(id).await?;
            Ticket::withdraw(Path::new(TICKETS), &pod.uid);
            self.ended.notify_one();
        }
        self.unpin_parts(id).await;
        let log = self.store.directory(id).join(conmon::LOG);
        if let Some(error) = keep_output(&log).err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            tracing::debug!(container = id, %error, "kubernetes.output_lost");
        }
        for path in [link, logs::held(&log), log, self.pod_file(id)] {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(ErrorKind::io("remove", &path)(error));
                }
                _ => {}
            }
        }
        self.store.end(id).await
    }

    /// containerd deletes runc's record once it has seen the exit.
    async fn kill(&self, id: &str) -> Result<(), ErrorKind> {
        let (record, until) = (self.store.records.join(id), Instant::now() + scaled(GRACE));
        while let Some(pid) = Record::read(&record).and_then(|record| record.pid()) {
            if Instant::now() > until {
                return Err(ErrorKind::StillRunning);
            }
            let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid.cast_signed()), nix::sys::signal::SIGKILL);
            sleep(LOOK * 4).await;
            // Processes in a frozen cgroup of version 1 die only when it is thawed.
            if Record::read(&record).and_then(|record| record.pid()).is_some() {
                drop(self.store.runc(&["resume"], id, None).await);
            }
        }
        Ok(())
    }

    async fn sweep(&self) -> Result<(), ErrorKind> {
        for (name, container) in self.cluster.own_pods().await? {
            if number(&container).is_ok() && self.pod(&container).is_none_or(|present| present.name != name) {
                self.cluster.delete_pod(&name).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn keep_sweeping(self) {
        loop {
            let swept = self.sweep().await.inspect_err(|cause| tracing::debug!(%cause, "kubernetes.sweep"));
            // `end` wakes this task before it has removed the Pod's file.
            if timeout(SWEEPS[usize::from(swept.is_ok())], self.ended.notified()).await.is_ok() {
                sleep(LOOK * 20).await;
            }
        }
    }
}

/// Replaces the link to the log of a container that has exited by that file. No budget keeps a drain from deleting a finished Pod.
pub(super) async fn secure_output(log: PathBuf) {
    let replace = move || -> io::Result<()> {
        let (file, scratch) = (fs::read_link(&log)?, tempfile::tempdir_in(log.parent().unwrap_or(&log))?);
        let own = scratch.path().join(conmon::LOG);
        fs::hard_link(&file, &own).or_else(|_| fs::copy(&file, &own).map(drop))?;
        // It may have been started again meanwhile.
        if fs::read_link(&log)? == file { fs::rename(own, &log) } else { Ok(()) }
    };
    if let Ok(Err(error)) = tokio::task::spawn_blocking(replace).await {
        tracing::debug!(%error, "kubernetes.output_unsecured");
    }
}

/// Appends the log of a Pod to the container's earlier output.
fn keep_output(log: &Path) -> io::Result<()> {
    let (mut output, earlier) = (File::open(log)?, log.with_extension("1"));
    let is_full = fs::metadata(&earlier).is_ok_and(|earlier| earlier.len() > EARLIER_LOG_MAX);
    let mut earlier = File::options().create(true).write(true).append(!is_full).truncate(is_full).open(earlier)?;
    io::copy(&mut output, &mut earlier).map(drop)
}
