//! The engine without a daemon: runc runs each container, and one conmon process monitors it. All state is in files, and the
//! containers outlive this process.
//!
//! ```text
//! engine/runc/        the image store (images.rs), and:
//!   containers/MESH/ID/
//!     container.json               the container's record; exists as long as the container does
//!     upper, work, rootfs          its writable layer, and the overlay of all layers, mounted while it runs
//!     volumes/N                    its volumes
//!     config.json, hosts, ...      the OCI bundle, rewritten for each start: bundle.rs
//!     pid, exit, log               of its last run: conmon.rs
//!     ran                          the exit code of the run before, if there was one
//! run/runc/ID/                     runc's own state while the container runs, on tmpfs
//! ```

pub(crate) mod apparmor;
pub(super) mod bundle;
pub(crate) mod conmon;
pub(super) mod container_dir;
mod group_volumes;
mod host;
mod images;
mod layer;
mod logs;
pub(super) mod mount;
pub(crate) mod pull;
#[cfg(test)]
mod testing;
mod update;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bundle::Bundle;
pub(crate) use bundle::user as resolve_user;
use conmon::Conmon;
use container_dir::{CONTAINER, LOOK, RAN, clear, tidy};
use futures::stream::BoxStream;
use godwit_dataplane::{resolver, veth};
use godwit_oci::external::ContainerView;
use godwit_options::HealthCheck;
use godwit_os::deadline::scaled;
use godwit_protocol::{Bytes, ContainerId, ImageId};
use images::Images;
use tokio::process::Command;

use super::{ASIDE, Container, Engine, Starting, UsageCounters, network};
use crate::blocking::on_thread;
use crate::config::Config;
use crate::disk::list_dir;
use crate::image::archive::Archive;
use crate::logs::output::Output;
use crate::logs::{flush, rotation};
use crate::migration::work_dir::WorkDir;
use crate::monitor::cgroup::Cgroup;
use crate::{ErrorKind, Layered, LogLine, Logs, NamedImage, Spec, State, oci_runtime};

/// How long a container may take to end when it is asked to.
pub(super) const GRACE: Duration = Duration::from_secs(10);

/// Our OCI runtime tells runc of the process that it has restored within milliseconds, or gives up after ten seconds.
pub(super) const ADOPTING: Duration = Duration::from_secs(12);

/// The backend.
#[derive(Clone)]
pub struct Runc {
    pub(super) config: Config,
    pub(super) images: Images,
    /// The containers' directories.
    pub(super) containers: PathBuf,
    /// Runc's records, or links to those in containerd's directory.
    pub(super) records: PathBuf,
}

impl Runc {
    /// Makes the mesh's network on this site, and clears away what was half made or half removed.
    ///
    /// # Errors
    /// [`ErrorKind::Network`], [`ErrorKind::Io`].
    pub async fn connect(config: Config) -> Result<Self, ErrorKind> {
        if let Err(cause) = apparmor::load().await {
            tracing::warn!(%cause, "containers run without AppArmor; install the package apparmor and restart godwit");
        }
        Self::open(config, "runc").await
    }

    /// As [`Self::connect`], in the directories of this name.
    pub(super) async fn open(config: Config, name: &str) -> Result<Self, ErrorKind> {
        let root = config.state.join(name);
        let containers = root.join("containers").join(config.mesh.to_string());
        let records = config.run.join(name);
        let images = Images::open(root)?;
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&containers)
            .map_err(ErrorKind::io("create", &containers))?;
        let all = containers.clone();
        on_thread(move || tidy(&all)).await?;
        veth::open(&config.firewall).await?;
        Ok(Self { config, images, containers, records })
    }

    pub(super) fn directory(&self, id: &str) -> PathBuf {
        self.containers.join(id)
    }

    pub(super) async fn all(&self) -> Result<Vec<Container>, ErrorKind> {
        let engine = self.clone();
        on_thread(move || {
            let ids = list_dir(&engine.containers)?;
            let ids = ids.iter().filter_map(|directory| directory.file_name()?.to_str());
            let found = ids.filter(|id| !id.ends_with(ASIDE)).filter_map(|id| engine.look(id).ok());
            Ok(found.collect())
        })
        .await
    }

    /// All that a start takes but the container's processes.
    async fn ready(&self, found: &Container) -> Result<(), ErrorKind> {
        self.end(&found.id).await?;
        let name_servers = resolver::set_up(&self.config.firewall).await;
        let (engine, found) = (self.clone(), found.clone());
        on_thread(move || {
            let (directory, spec) = (engine.directory(&found.id), found.spec()?);
            let (image, work_dir) =
                (engine.images.get(spec.image.id)?, WorkDir::of(&engine.config.run, spec.deploy.container));
            mount::mount(&directory, &engine.images.layer_dirs(&image))?;
            fs::create_dir_all(&engine.records).map_err(ErrorKind::io("create", &engine.records))?;
            let limits = engine.config.site_limits(spec.deploy.container)?;
            let bundle = Bundle {
                deploy: &spec.deploy.within(&limits),
                pids_limit: limits.pids,
                image: &image.run,
                directory: &directory,
                root: found.merged()?,
                volumes: &found.volumes,
                files: &engine.config.bound_files(&spec.deploy),
                name_servers: &name_servers,
                gateway: engine.config.range.gateway(),
                cgroup: cgroup(&found.id),
                handoff: work_dir.root(),
                apparmor: apparmor::is_loaded().then_some(apparmor::PROFILE),
            };
            bundle.write()
        })
        .await
    }

    async fn run(&self, found: &Container) -> Result<(), ErrorKind> {
        self.ready(found).await?;
        let conmon = Conmon::start(&found.id, &self.directory(&found.id), &self.records, false)?;
        let pid = conmon.answer().await?;
        self.connect(found, pid).await?;
        self.runc(&["start"], &found.id, None).await
    }

    /// Ends what runs of a container, and clears away what its last run has left but for its files and its log.
    pub(super) async fn end(&self, id: &str) -> Result<(), ErrorKind> {
        let directory = self.directory(id);
        if self.records.join(id).exists() {
            self.runc(&["delete", "--force"], id, None).await?;
        }
        if !conmon::ended(&directory, scaled(GRACE)).await {
            return Err(ErrorKind::Program {
                program: "conmon",
                reason: format!("it does not exit, in {}", directory.display()),
            });
        }
        veth::unplug(number(id)?).await?;
        for name in [conmon::PID, conmon::EXIT, conmon::OOM] {
            match fs::remove_file(directory.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(ErrorKind::io("remove", &directory.join(name))(error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub(super) fn stop_signal(&self, spec: &Spec) -> Result<String, ErrorKind> {
        let signal = spec.deploy.options.stop_signal.clone().or(self.images.get(spec.image.id)?.run.stop_signal);
        Ok(known_to_runc(signal.as_deref().filter(|signal| !signal.is_empty()).unwrap_or("TERM")))
    }

    fn name_of(&self, id: &str) -> (PathBuf, String) {
        let linked = fs::read_link(self.records.join(id)).ok();
        let named =
            linked.and_then(|record| Some((record.parent()?.to_owned(), record.file_name()?.to_str()?.to_owned())));
        named.unwrap_or_else(|| (self.records.clone(), id.to_owned()))
    }

    /// Runs `runc ARGUMENTS ID [SIGNAL]`.
    pub(super) async fn runc(&self, arguments: &[&str], id: &str, signal: Option<&str>) -> Result<(), ErrorKind> {
        let refused = |reason: String| ErrorKind::Program { program: "runc", reason };
        let (mut command, (root, id)) = (Command::new("runc"), self.name_of(id));
        command.arg("--root").arg(root).args(arguments).arg(id).args(signal).stdin(Stdio::null()).kill_on_drop(true);
        let output = command.output().await.map_err(|error| refused(error.to_string()))?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        if output.status.success() {
            Ok(())
        } else {
            Err(refused(format!("{}: {}", arguments.join(" "), stderr.trim())))
        }
    }

    /// Whether a container has ended before the time has passed.
    async fn has_ended(&self, id: &str, most: Duration) -> Result<bool, ErrorKind> {
        let until = Instant::now() + most;
        while self.inspect(id).await?.state == State::Running {
            if Instant::now() > until {
                return Ok(false);
            }
            tokio::time::sleep(LOOK * 4).await;
        }
        Ok(true)
    }
}

#[async_trait]
impl Engine for Runc {
    async fn ids(&self, only: Option<ContainerId>) -> Result<Vec<(ContainerId, String)>, ErrorKind> {
        let found = match only {
            Some(container) => vec![self.directory(&container.to_string())],
            None => list_dir(&self.containers)?,
        };
        let id = |directory: PathBuf| {
            let id = directory.file_name()?.to_str()?.to_owned();
            directory.join(CONTAINER).exists().then_some((id.parse().ok()?, id))
        };
        Ok(found.into_iter().filter_map(id).collect())
    }

    async fn inspect(&self, id: &str) -> Result<Container, ErrorKind> {
        // One that was let go on runs before runc knows of it. Whoever took it for one that never ran would restore it once more.
        adopted(&self.directory(id)).await;
        let (engine, id) = (self.clone(), id.to_owned());
        on_thread(move || engine.look(&id)).await
    }

    async fn create(&self, spec: &Spec) -> Result<String, ErrorKind> {
        let others = self.all().await?.into_iter().filter_map(|other| Some(other.spec().ok()?.deploy));
        network::check_address(&spec.deploy, self.config.range, others)?;
        let (engine, spec, id) = (self.clone(), spec.clone(), spec.deploy.container.to_string());
        on_thread(move || {
            let made = engine.make(&id, &spec);
            if made.is_err() {
                let _ = clear(&engine.directory(&id));
            }
            made.map(|()| id)
        })
        .await
    }

    async fn start(&self, found: &Container) -> Result<(), ErrorKind> {
        if let State::Ended { code } = found.state {
            // It ran before, and that must not be forgotten if this start fails, or ends with this process.
            let ran = self.directory(&found.id).join(RAN);
            fs::write(&ran, code.to_string()).map_err(ErrorKind::io("write", &ran))?;
        }
        let started = self.run(found).await;
        if started.is_err() {
            self.end(&found.id).await?;
        }
        started
    }

    async fn stop(&self, found: &Container) -> Result<(), ErrorKind> {
        let spec = found.spec()?;
        let mut asked = Ok(());
        let timeout = Duration::from_secs(found.stop_timeout_s().into());
        for (signal, wait) in [(self.stop_signal(&spec)?, timeout), ("KILL".into(), GRACE)] {
            asked = self.runc(&["kill"], &found.id, Some(&signal)).await;
            // Nobody may have heard it.
            let grace = if asked.is_ok() { wait } else { Duration::ZERO };
            if self.has_ended(&found.id, grace).await? {
                if spec.deploy.options.host.shares(godwit_options::HostNamespace::Pid) {
                    // Without a PID namespace the other processes outlive the first. This fails if there are none.
                    drop(self.runc(&["kill", "--all"], &found.id, Some("KILL")).await);
                }
                return Ok(());
            }
        }
        asked?;
        Err(ErrorKind::StillRunning)
    }

    async fn pause(&self, id: &str, stands: bool) -> Result<(), ErrorKind> {
        self.runc(&[if stands { "pause" } else { "resume" }], id, None).await
    }

    async fn remove(&self, id: &str) -> Result<(), ErrorKind> {
        if !id.ends_with(ASIDE) {
            self.end(id).await?;
        }
        let directory = self.directory(id);
        on_thread(move || clear(&directory)).await
    }

    async fn clear(&self, _: &Container) -> Result<(), ErrorKind> {
        // It forgets nothing.
        Ok(())
    }

    async fn set_aside(&self, found: &Container, is_aside: bool) -> Result<(), ErrorKind> {
        self.rename_aside(found, is_aside).await
    }

    async fn find_aside(&self, container: ContainerId) -> Result<Option<Container>, ErrorKind> {
        self.look_aside(container)
    }

    async fn adjust(&self, found: &Container, spec: &Spec) -> Result<(), ErrorKind> {
        self.change_limits(found, spec).await
    }

    async fn obtain_image(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        match self.images.named(reference) {
            // What looks like an image's id is nothing that a registry could find.
            Err(ErrorKind::ImageAbsent(_)) if !reference.starts_with("sha256:") => self.pull_image(reference).await,
            found => found,
        }
    }

    async fn pull_image(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        self.pull_as(reference, pull::Logins::Hosts).await
    }

    async fn pull_anonymously(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        self.pull_as(reference, pull::Logins::None).await
    }

    async fn is_public(&self, reference: &str, image: ImageId) -> Result<bool, ErrorKind> {
        Ok(pull::is_public(reference, image).await)
    }

    async fn image_named(&self, reference: &str) -> Result<Option<ImageId>, ErrorKind> {
        match self.images.named(reference) {
            Err(ErrorKind::ImageAbsent(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    async fn image_health(&self, image: ImageId) -> Result<Option<HealthCheck>, ErrorKind> {
        Ok(HealthCheck::of_image(&self.images.get(image)?.run.healthcheck))
    }

    async fn image_has_volumes(&self, image: ImageId) -> Result<bool, ErrorKind> {
        Ok(self.images.get(image)?.run.volumes.is_some_and(|paths| !paths.is_empty()))
    }

    async fn image_built(&self, image: ImageId) -> Result<Option<String>, ErrorKind> {
        Ok(self.images.get(image)?.created)
    }

    async fn image_ports(&self, image: ImageId) -> Result<Vec<String>, ErrorKind> {
        Ok(self.images.get(image)?.run.exposed_ports.into_iter().flat_map(|ports| ports.into_keys()).collect())
    }

    async fn has_image(&self, image: ImageId) -> Result<bool, ErrorKind> {
        Ok(self.images.has(image))
    }

    async fn image_size(&self, image: ImageId) -> Result<u64, ErrorKind> {
        self.images.size(image)
    }

    async fn image_disk_size(&self, image: ImageId) -> Result<u64, ErrorKind> {
        let images = self.images.clone();
        on_thread(move || images.disk_size(image)).await
    }

    async fn remove_image(&self, image: ImageId, name: Option<String>) -> Result<(), ErrorKind> {
        let images = self.images.clone();
        on_thread(move || images.remove(image, name.as_deref())).await
    }

    async fn images(&self) -> Result<Vec<Layered>, ErrorKind> {
        let images = self.images.clone();
        on_thread(move || images.all()).await
    }

    async fn named_images(&self) -> Result<Vec<NamedImage>, ErrorKind> {
        let images = self.images.clone();
        on_thread(move || Ok(images.tagged())).await
    }

    async fn save_image(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind> {
        let images = self.images.clone();
        on_thread(move || images.save(image, &dir)).await
    }

    async fn load_image(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind> {
        let images = self.images.clone();
        on_thread(move || images.load(image, &dir)).await
    }

    async fn tag_image(&self, image: ImageId, name: String) -> Result<(), ErrorKind> {
        let images = self.images.clone();
        on_thread(move || images.call(image, &name)).await
    }

    async fn add_image(&self, archive: PathBuf, name: Option<String>) -> Result<(ImageId, Vec<String>), ErrorKind> {
        let images = self.images.clone();
        on_thread(move || {
            let archive = Archive::open(&archive)?;
            let image = images.take(&archive)?;
            let names = name.map_or_else(|| archive.names.clone(), |name| vec![name]);
            names.iter().try_for_each(|name| images.call(image, name))?;
            Ok((image, names))
        })
        .await
    }

    async fn can_enter(&self) -> Result<(), ErrorKind> {
        let missing = || ErrorKind::Program { program: oci_runtime::PROGRAM, reason: "it is not installed".into() };
        oci_runtime::program().map(drop).ok_or_else(missing)
    }

    async fn enter(&self, found: &Container) -> Result<Starting, ErrorKind> {
        self.ready(found).await?;
        let conmon = Conmon::start(&found.id, &self.directory(&found.id), &self.records, true)?;
        Ok(tokio::spawn(async move { conmon.answer().await.map(drop) }))
    }

    async fn connect(&self, found: &Container, holder: u32) -> Result<(), ErrorKind> {
        network::connect(&found.spec()?.deploy, self.config.range, holder).await
    }

    fn replay_to(&self, found: &Container, _: [File; 2]) -> Result<Output, ErrorKind> {
        // Conmon reads what the container writes only when it runs. It appends to the same file.
        Output::conmon(&found.log).map_err(ErrorKind::io("open", &found.log))
    }

    async fn adopt(&self, id: &str) {
        let directory = self.directory(id);
        adopted(&directory).await;
        // After a loss of power nothing else says that it ran here: its source would go on with what it was.
        let sync =
            move || File::open(&directory).and_then(|open| open.sync_all()).map_err(ErrorKind::io("sync", &directory));
        if let Err(cause) = on_thread(sync).await {
            tracing::warn!(container = id, %cause, "cannot sync the container's directory: after a power loss it may resume at its source");
        }
    }

    async fn settle(&self, _: &str) -> Result<(), ErrorKind> {
        // What it knows is in files from the beginning.
        Ok(())
    }

    fn bundle(&self, found: &Container) -> Result<PathBuf, ErrorKind> {
        Ok(self.directory(&found.id).join("config.json"))
    }

    fn records(&self, _: &Container) -> Result<PathBuf, ErrorKind> {
        Ok(self.records.clone())
    }

    fn runc_name(&self, found: &Container) -> Result<(PathBuf, String), ErrorKind> {
        Ok(self.name_of(&found.id))
    }

    fn drain(&self, pipes: &[File], log: &Path) -> io::Result<()> {
        flush::conmon(pipes, log, scaled(flush::STANDING))
    }

    async fn logs(
        &self,
        found: &Container,
        logs: Logs,
    ) -> Result<BoxStream<'static, Result<LogLine, ErrorKind>>, ErrorKind> {
        Ok(self.log_stream(found, logs, false))
    }

    fn timed_logs(&self, found: &Container, logs: Logs) -> Option<BoxStream<'static, Result<LogLine, ErrorKind>>> {
        Some(self.log_stream(found, logs, true))
    }

    async fn usage(&self) -> Result<Vec<UsageCounters>, ErrorKind> {
        let mut running = self.all().await?;
        running.retain(|found| found.state == State::Running);
        // The site asks with each sample of its load, so this also reaches the containers that an earlier process started.
        let rotate = move || {
            running.iter().for_each(|found| drop(rotation::watch(&found.log)));
            Ok(running)
        };
        let busy = on_thread(rotate).await?.into_iter().filter_map(|found| {
            let container = found.id.parse().ok()?;
            // One that ends meanwhile has no figures, and needs none.
            let cgroup = figures(found.pid?).ok()?;
            Some(UsageCounters { container, cpu_time: cgroup.cpu_time().ok()?, memory: cgroup.memory_used().ok()? })
        });
        Ok(busy.collect())
    }

    async fn memory_of(&self, id: &str) -> Result<Bytes, ErrorKind> {
        let used =
            figures(self.inspect(id).await?.pid.ok_or(ErrorKind::NotRunning)?).and_then(|cgroup| cgroup.memory_used());
        used.map_err(|error| ErrorKind::Program { program: "cgroup", reason: godwit_options::error::chain(&error) })
    }
}

/// Until runc knows of the process that our OCI runtime has restored, which writes its number last.
async fn adopted(directory: &Path) {
    let until = Instant::now() + scaled(ADOPTING);
    while !directory.join(conmon::PID).exists() && conmon::runs(directory) && Instant::now() < until {
        tokio::time::sleep(LOOK).await;
    }
}

/// Below the root of all cgroups.
fn cgroup(id: &str) -> String {
    format!("/godwit/{id}")
}

/// The cgroups of a container, by its first process.
fn figures(pid: u32) -> Result<Cgroup, crate::monitor::Error> {
    let all = ContainerView::by(pid.cast_signed()).map(|view| view.cgroups()).unwrap_or_default();
    Cgroup::at(&all)
}

pub(super) fn number(id: &str) -> Result<ContainerId, ErrorKind> {
    id.parse().map_err(|_| ErrorKind::Absent)
}

/// It knows signals for real-time use, such as `SIGRTMIN+3`, by their numbers alone.
fn known_to_runc(signal: &str) -> String {
    const RTMIN: u8 = 34;
    let above = signal.trim_start_matches("SIG").strip_prefix("RTMIN+").and_then(|above| above.parse::<u8>().ok());
    above.map_or_else(|| signal.to_owned(), |above| RTMIN.saturating_add(above).to_string())
}

#[cfg(test)]
mod tests {
    use godwit_dataplane::testing::RANGE;
    use godwit_dataplane::tunnel::Tunnel;
    use godwit_protocol::MeshId;
    use nix::mount::MsFlags;
    use nix::sched::{CloneFlags, unshare};

    use super::container_dir::UNSEEN;
    use super::testing::{apart, lose_power};
    use super::*;
    use crate::disk;
    use crate::disk::write_json;
    use crate::spec::tests::spec;

    /// A container's directory, as `make` leaves it.
    pub fn made(directory: &Path, spec: &Spec) {
        fs::create_dir_all(directory).unwrap();
        let container = Container {
            was_oom_killed: false,
            id: spec.deploy.container.to_string(),
            state: State::Prepared,
            pid: None,
            started_at: String::new(),
            upper: None,
            merged: None,
            volumes: Vec::new(),
            log: PathBuf::new(),
            spec: Some(spec.to_json().unwrap()),
        };
        write_json(&directory.join(CONTAINER), &container).unwrap();
    }

    fn engine(root: &Path) -> Runc {
        let config = Config {
            state: root.to_owned(),
            run: root.to_owned(),
            criu: PathBuf::new(),
            mesh: MeshId([1; 32]),
            range: RANGE,
            tunnel: Tunnel::new().0,
            firewall: godwit_dataplane::Firewall::new(RANGE),
        };
        let images = Images::open(root.join("images")).unwrap();
        Runc { config, images, containers: root.join("containers"), records: root.join("records") }
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn a_container_that_ran_is_known_for_that_when_its_next_start_is_cut_short() {
        std::thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let dir = tempfile::tempdir().unwrap();
                let (engine, id) = (engine(dir.path()), spec().deploy.container.to_string());
                let directory = engine.directory(&id);
                made(&directory, &spec());
                assert_eq!(engine.inspect(&id).await.unwrap().state, State::Prepared);
                fs::write(directory.join(conmon::PID), "").unwrap();
                fs::write(directory.join(conmon::EXIT), "3").unwrap();
                let found = engine.inspect(&id).await.unwrap();
                assert_eq!(found.state, State::Ended { code: 3 });
                engine.start(&found).await.expect_err("its image is not here");
                // The next start comes as far as this.
                engine.end(&id).await.unwrap();
                assert_eq!(engine.inspect(&id).await.unwrap().state, State::Ended { code: 3 });
            });
        })
        .join()
        .expect("as promised");
    }

    #[test]
    fn a_container_that_came_is_known_to_have_run_after_a_loss_of_power() {
        lose_power(
            |disk| {
                let (engine, id) = (engine(disk), spec().deploy.container.to_string());
                let directory = engine.directory(&id);
                made(&directory, &spec());
                disk::sync(&[disk.to_owned()]).unwrap();
                // So does our OCI runtime.
                fs::write(directory.join(conmon::PID), "1").unwrap();
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                runtime.block_on(engine.adopt(&id));
            },
            |disk| {
                let found = engine(disk).look(&spec().deploy.container.to_string()).unwrap();
                assert_eq!(found.state, State::Ended { code: UNSEEN });
            },
        );
    }

    /// As root: it mounts.
    #[test]
    fn a_containers_files_are_found_where_the_sites_state_has_moved() {
        // Where temporary files are on an overlay, nothing can be mounted on them.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let [before, after] = ["before", "after"].map(|name| dir.path().join(name));
        let (spec, made_by) = (spec(), engine(&before));
        let image = before.join(format!("images/images/{}.json", spec.image.id));
        fs::write(image, r#"{"rootfs": {"diff_ids": []}}"#).unwrap();
        let id = spec.deploy.container.to_string();
        made_by.make(&id, &spec).unwrap();
        fs::rename(&before, &after).unwrap();
        let engine = engine(&after);
        let (found, directory) = (engine.look(&id).unwrap(), engine.directory(&id));
        assert_eq!(found.folders(), ["volumes/0", "upper"].map(|name| directory.join(name)));
        assert!(found.folders().iter().all(|directory| directory.is_dir()));
        assert_eq!(found.merged().unwrap(), &directory.join("rootfs"));
        assert_eq!(found.log, directory.join(conmon::LOG));
    }

    /// As root: it mounts.
    #[test]
    fn a_directory_that_cannot_be_cleared_away_keeps_no_site_from_its_work() {
        let dir = tempfile::tempdir().unwrap();
        let containers = dir.path().to_owned();
        apart(move || {
            let [stays, goes] = ["stays", "goes"].map(|name| containers.join(name));
            for directory in [&stays, &goes] {
                fs::create_dir(directory).unwrap();
            }
            let inside = stays.join("inside");
            fs::create_dir(&inside).unwrap();
            let nothing = None::<&str>;
            nix::mount::mount(nothing, &inside, Some("tmpfs"), MsFlags::empty(), nothing).unwrap();
            tidy(&containers).unwrap();
            assert!(stays.exists() && !goes.exists());
        });
    }

    #[test]
    fn signals_for_real_time_use_have_numbers() {
        let known = ["TERM", "SIGQUIT", "9", "SIGRTMIN+3", "RTMIN+0"].map(known_to_runc);
        assert_eq!(known, ["TERM", "SIGQUIT", "9", "37", "34"]);
    }
}
