//! The runtime's restore: prepares the container, restores it when its images arrive, and releases it on the site's
//! command.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::{Awaiting, Criu, HeldRestore, Inherit, Restore, Tree, Worker};
use godwit_checkpoint::supervisor::Supervisor;
use godwit_os::deadline::scaled;
use oci_spec::runtime::Spec;

use crate::arguments::CreateArgs;
use crate::baseline;
use crate::confinement::Fresh;
use crate::external::{ContainerView, Pair, Unseen, folder, mount_label, volumes};
use crate::foreign;
use crate::holder::{self, Holder};
use crate::jail::Jail;
use crate::likeness::Likeness;
use crate::link::{Broken, Link, RuntimeStatus, SiteCommand};
use crate::masked;
use crate::mounts::{self, Mounts};
use crate::quota::Lifted;
use crate::settings::Settings;
use crate::state::{self, Adoption, PidFile};
use crate::synced::PreparedTmpfs;
use crate::{AWAY, CGROUP, COMING, DETACHED, LOCK, MOUNTS, NAMESPACES, SOCKET, VERIFY, verifier};

/// Timeout of CRIU's restore. A large container without its memory takes well under a second, or several on a busy machine.
/// Anything longer is a hang, for example on a page that CRIU itself touches and the source does not send.
const RESTORING: Duration = Duration::from_secs(15);

/// The subdirectory of CRIU's work directory in which it looks for images.
const IMAGES: &str = "images";

/// The subdirectory of the handoff directory on which CRIU's [`Jail`] is built.
const JAIL: &str = "jail";

/// Timeout for CRIU to resume or discard the restored tasks.
const RELEASING: Duration = Duration::from_secs(10);

/// A failure to create, restore or resume a container.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// runc cannot create the container.
    #[error("prepare")]
    Prepare(#[from] holder::Error),
    /// The holder process cannot be inspected.
    #[error(transparent)]
    Unseen(#[from] Unseen),
    /// A tmpfs or volume mount cannot be prepared.
    #[error(transparent)]
    Mount(#[from] mounts::Error),
    /// The named step of this runtime failed.
    #[error("{0}")]
    Io(&'static str, #[source] io::Error),
    /// CRIU failed.
    #[error(transparent)]
    Criu(#[from] godwit_checkpoint::criu::Error),
    /// The site is unreachable, or sent an invalid message.
    #[error(transparent)]
    Broken(#[from] Broken),
    /// The site cancelled the restore.
    #[error("cancelled by the site")]
    Cancelled,
    /// The site sent the named command out of sequence.
    #[error("unexpected command `{0}` from the site")]
    Disorder(&'static str),
    /// The container's anchor process reported this failure.
    #[error("{0}")]
    Refused(String),
    /// The images contain a mount that the engine does not grant, and that could expose the host.
    #[error(
        "the images mount {0}, which the engine here does not give the container: configure both engines alike, or ask \
         the source site's operator"
    )]
    Foreign(PathBuf),
    /// runc's new `state.json` cannot be prepared.
    #[error("prepare runc's state of the container")]
    Record(#[source] state::Error),
    /// The container has resumed, but runc's state cannot be updated, so the engine cannot manage it.
    #[error("the container runs as process {0}, but cannot be handed over to its engine")]
    Estranged(i32, #[source] state::Error),
}

impl Error {
    /// The error's message followed by those of all its causes.
    #[must_use]
    pub fn chain(&self) -> String {
        let causes = std::iter::successors(Some(self as &dyn std::error::Error), |error| error.source());
        causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
    }
}

/// Prepares the container, waits for its images, restores it, waits until it may run, and hands it to the engine.
///
/// # Errors
/// [`Error`] if the restore fails. No copy then runs here, except after [`Error::Estranged`].
pub fn restore(args: &CreateArgs, spec: &Spec, handoff: &Path) -> Result<(), Error> {
    watched(handoff, |site| {
        let mut holder = Holder::create(args)?;
        holder.lift_limits()?;
        enter(args, spec, handoff, site, &mut holder, &Engine::PidFile(&args.pid_file)).map(drop)
    })
}

/// How the engine tracks the restored container.
pub(crate) enum Engine<'a> {
    /// The engine reads the init process's pid from this file.
    PidFile(&'a Path),
    /// The engine tracks this process, the anchor. Until the flag is set, the anchor exits when the engine's call or the holder
    /// ends. For a Pod, the site reads the init process's pid from the file.
    Anchor(&'a AtomicBool, Option<&'a Path>),
}

/// Runs `does` under the lock file by which the site sees that the runtime is alive, and reports a failure to the site.
pub(crate) fn watched<T>(handoff: &Path, does: impl FnOnce(&mut Site) -> Result<T, Error>) -> Result<T, Error> {
    godwit_os::deadline::set_scale(Settings::read(handoff).deadline_scale);
    let lock = File::create(handoff.join(LOCK)).and_then(|file| file.lock().map(|()| file));
    let _lives = lock.map_err(|error| Error::Io("take the runtime's lock file", error))?;
    let mut site = Site { path: handoff.join(SOCKET), link: None };
    let done = does(&mut site);
    if let Err(error) = &done {
        // Best effort: the site may be gone.
        let _ = site.tell(&RuntimeStatus::Failed { why: error.chain() });
    }
    done
}

/// Restores into a container that runc has created, and resumes it on the site's command. Returns its init process's pid.
pub(crate) fn enter(
    args: &CreateArgs,
    spec: &Spec,
    handoff: &Path,
    site: &mut Site,
    holder: &mut Holder,
    engine: &Engine,
) -> Result<i32, Error> {
    let seen = ContainerView::by(holder.pid)?;
    let below = handoff.join(MOUNTS);
    let mounts = Mounts::make(&seen.tmpfs(spec), volumes(spec).as_deref(), &below, holder.pid)?;
    let synced = PreparedTmpfs::announce(&seen, spec, handoff).map_err(|error| Error::Io("prepare a tmpfs", error))?;
    let stands = RuntimeStatus::Prepared { container: args.id.clone(), holder: holder.pid };
    let (stdio, work, lazy) = match site.ask(&stands, Some(scaled(AWAY)), Some(scaled(COMING)))? {
        SiteCommand::Expect { stdio, work, lazy } => (stdio, work, lazy),
        other => return Err(not_due(&other)),
    };
    let supervisor = baseline::directory_of(spec).map(baseline::start).transpose();
    let supervisor = supervisor.map_err(|error| Error::Io(baseline::STARTING, error))?;
    let (root, external) = (root_of(args, spec), seen.prepared(spec, &below));
    let criu = Criu::at(Settings::read(handoff).criu);
    let guard = handoff.join(VERIFY).exists().then(|| Guard::new(handoff, &criu, &seen, spec, &root, &external));
    let guard = guard.transpose()?;
    let criu = match &guard {
        Some(guard) => guard.jail.confine(beside(Criu::at(guard.jail.program()), holder.pid), guard.fresh.capabilities),
        None => beside(criu, holder.pid),
    };
    let worker = start(&criu.for_baseline(supervisor.is_some()), &seen, holder.pid, &stdio)?;
    let (described, likeness) = guard.map(|guard| (guard.fresh, guard.likeness)).unzip();
    let worker = worker.with_mount_context(mount_label(spec).map(str::to_owned));
    let unlimited = Lifted::of_pod(&seen);
    let more_pids = Lifted::of_pids(&seen);
    let external = external.into_iter().map(|(key, path)| format!("mnt[{key}]:{path}")).collect();
    let (images, root, confinement) = (work.join(IMAGES), Some(root), confinement(spec));
    let begun = begin(worker, Restore { images, work, root, lazy, external, confinement })?;
    let begun = begun.within(holder.pid.unsigned_abs())?.verifying(described);
    // The parent, a process of the engine, represents the host: the anchor itself is in the container's network namespace.
    let fresh = Fresh::of(spec, holder.pid, nix::unistd::getppid().as_raw());
    let fresh = fresh.map_err(|error| Error::Io("inspect the container's holder process", error))?;
    let coming = (!handoff.join(DETACHED).exists()).then(|| scaled(COMING));
    let images = match site.ask(&RuntimeStatus::Ready { holder: holder.pid }, Some(scaled(AWAY)), coming) {
        Ok(SiteCommand::Restore { images }) => images,
        // A site may stop while a sleeper is ready. That is no error for the container's log.
        Err(Broken::Silent(..)) if coming.is_none() => return Err(Error::Cancelled),
        other => return Err(not_due(&other?)),
    };
    synced.iter().try_for_each(PreparedTmpfs::limit).map_err(|error| Error::Io("fit the files into a tmpfs", error))?;
    let held = begun.restore(&images, site.ear(), Instant::now() + scaled(RESTORING)).inspect_err(|_| {
        if let Engine::Anchor(decided, _) = engine {
            // The kill below includes the holder, whose exit must not end the anchor before it has reported the error.
            decided.store(true, Ordering::SeqCst);
        }
        seen.kill();
    })?;
    let root = held.tree().pids().next().unwrap_or(0);
    let enclosed = enclose(&held, &seen, spec, &below);
    let (adoption, pid_file) = match enclosed.and_then(|()| prepare_adoption(args, root, engine)) {
        Ok(prepared) => prepared,
        Err(error) => {
            held.cancel(Instant::now() + scaled(RELEASING))?;
            return Err(error);
        }
    };
    let compare = |tasks: &Tree| {
        fresh.check(tasks.pids())?;
        likeness.as_ref().map_or(Ok(()), |likeness| likeness.check(tasks.pids()))
    };
    let pid = await_release(site, held, engine, compare, more_pids, supervisor.as_ref(), &images)?;
    drop(unlimited);
    adoption.take_effect().map_err(|error| Error::Estranged(pid, error))?;
    holder.hand_over();
    drop(mounts);
    let told = pid_file.map_or(Ok(()), PidFile::take_effect);
    told.map_err(|error| Error::Io("rename the engine's pid file", error))?;
    Ok(pid)
}

/// What a restore needs whose images must pass the verifier. All of it is made before the freeze.
struct Guard {
    fresh: godwit_verify::Fresh,
    jail: Jail,
    likeness: Likeness,
}

impl Guard {
    fn new(
        handoff: &Path,
        criu: &Criu,
        holder: &ContainerView,
        spec: &Spec,
        root: &Path,
        external: &[Pair],
    ) -> Result<Self, Error> {
        let unseen = |error| Error::Io("describe the container's holder process", error);
        let given = external.iter().map(|(_, path)| path.into()).chain([root.to_owned()]).collect();
        let volumes = volumes(spec).map(|all| folder(&handoff.join(MOUNTS), &all));
        fs::write(handoff.join(VERIFY), "confirmed")
            .map_err(|error| Error::Io("confirm that the images will be verified", error))?;
        let jail = Jail::build(&handoff.join(JAIL), criu, given, volumes);
        Ok(Self {
            fresh: verifier::describe_holder(holder, spec, root, external).map_err(unseen)?,
            jail: jail.map_err(|error| Error::Io("hide the host's files from CRIU", error))?,
            likeness: Likeness::of(holder).map_err(unseen)?,
        })
    }
}

/// Refuses foreign mounts in a restored, still frozen container, and applies the engine's masked and read-only paths.
fn enclose(held: &HeldRestore, given: &ContainerView, spec: &Spec, below: &Path) -> Result<(), Error> {
    let tasks = || held.tree().pids();
    let found = foreign::find(given, spec, below, tasks());
    if let Some(mount) = found.map_err(|error| Error::Io("inspect the restored mounts", error))? {
        return Err(Error::Foreign(mount));
    }
    let hidden = masked::hide(spec, given.pid, tasks());
    hidden.map_err(|error| Error::Io("apply the engine's masked and read-only paths", error))
}

/// Writes runc's new state and the pid file under temporary names, while a failure can still cancel the restore.
fn prepare_adoption(args: &CreateArgs, root: u32, engine: &Engine) -> Result<(Adoption, Option<PidFile>), Error> {
    let pid = i32::try_from(root).map_err(|_| Error::Io("convert a process id", io::ErrorKind::InvalidData.into()))?;
    let adoption = Adoption::prepare(&args.root, &args.id, pid).map_err(Error::Record)?;
    let pid_file = match engine {
        Engine::PidFile(path) | Engine::Anchor(_, Some(path)) => Some(PidFile::prepare(path, root)),
        Engine::Anchor(_, None) => None,
    };
    Ok((adoption, pid_file.transpose().map_err(|error| Error::Io("write the engine's pid file", error))?))
}

fn not_due(command: &SiteCommand) -> Error {
    match command {
        SiteCommand::Cancel => Error::Cancelled,
        other => Error::Disorder(other.name()),
    }
}

/// Starts CRIU in the container's cgroups and namespaces before the freeze, because entering them takes up to 20 ms.
fn start(criu: &Criu, seen: &ContainerView, holder: i32, stdio: &[String; 3]) -> Result<Worker, Error> {
    let mut inherit = Vec::new();
    let (stdin, stdout, stderr) = (io::stdin(), io::stdout(), io::stderr());
    for (key, fd) in stdio.iter().zip([stdin.as_fd(), stdout.as_fd(), stderr.as_fd()]) {
        // CRIU reopens files by path, but must inherit the engine's pipes.
        if key.starts_with("pipe:") {
            let fd = fd.try_clone_to_owned().map_err(|error| Error::Io("duplicate a standard stream", error))?;
            inherit.push(Inherit { key: key.clone(), fd });
        }
    }
    let worker = criu.worker(inherit)?;
    seen.take_in(worker.pid()).map_err(|error| Error::Io("enter the container's cgroup", error))?;
    copy_oom_score(holder, worker.pid()).map_err(|error| Error::Io("give CRIU the container's OOM score", error))?;
    Ok(worker)
}

/// Restored processes inherit CRIU's `oom_score_adj`, which is the engine's: -998 below containerd's unit. The holder has the
/// value that a new container gets here.
fn copy_oom_score(holder: i32, criu: u32) -> io::Result<()> {
    fs::write(format!("/proc/{criu}/oom_score_adj"), fs::read(format!("/proc/{holder}/oom_score_adj"))?)
}

/// Configures CRIU to run in those namespaces of the holder that the restored container inherits.
fn beside(criu: Criu, holder: i32) -> Criu {
    let shared = NAMESPACES.into_iter().chain([CGROUP]);
    criu.in_namespaces(shared.map(|name| format!("/proc/{holder}/ns/{name}")))
}

/// Removes stale images, and runs CRIU's restore up to the point where it needs the new ones.
fn begin(worker: Worker, restore: Restore) -> Result<Awaiting, Error> {
    match godwit_os::disk::remove_tree(&restore.images) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(Error::Io("remove the images of an earlier restore", error))
        }
        _ => Ok(worker.await_images(&restore)?),
    }
}

/// Follows the site's commands until the held tasks run, and returns their root's pid.
fn await_release(
    site: &mut Site,
    mut held: HeldRestore,
    engine: &Engine,
    compare: impl Fn(&Tree) -> Result<(), String>,
    mut more_pids: Option<Lifted>,
    supervisor: Option<&Supervisor>,
    images: &Path,
) -> Result<i32, Error> {
    let mut check = |tasks: &Tree| {
        compare(tasks)?;
        // The limit on processes holds again before the first instruction.
        drop(more_pids.take());
        let adopted = supervisor.map_or(Ok(()), |supervisor| supervisor.adopt(tasks, images));
        adopted.map_err(|error| format!("it would run without its baseline: {error}"))
    };
    let status = RuntimeStatus::Held { pid: held.tree().pids().next().unwrap_or(0) };
    let soon = || Instant::now() + scaled(RELEASING);
    loop {
        match site.ask(&status, None, None)? {
            SiteCommand::Finish => held = held.finish_if(&mut check, soon())?,
            SiteCommand::Release => break,
            other => {
                held.cancel(soon())?;
                return Err(not_due(&other));
            }
        }
    }
    if let Engine::Anchor(decided, _) = engine
        && decided.swap(true, Ordering::SeqCst)
    {
        return Err(Error::Cancelled); // this process is ending
    }
    // Report at once, because the site buffers packets until then. The container runs even if the site is gone.
    let report = |pid: u32| {
        supervisor.into_iter().for_each(Supervisor::give_back);
        drop(site.tell(&RuntimeStatus::Running { pid: pid.cast_signed() }));
    };
    let pid = held.release_telling(check, report, soon())?;
    i32::try_from(pid).map_err(|_| Error::Io("convert a process id", io::ErrorKind::InvalidData.into()))
}

/// The LSM profile that this host's engine assigns, in CRIU's syntax. The profile in the images may not exist on this host.
pub(crate) fn confinement(spec: &Spec) -> Option<String> {
    let process = spec.process().as_ref();
    let named = |name: Option<&String>| name.filter(|name| !name.is_empty() && *name != "unconfined").cloned();
    if let Some(label) = named(process.and_then(|process| process.selinux_label().as_ref())) {
        return Some(format!("selinux:{label}"));
    }
    match named(process.and_then(|process| process.apparmor_profile().as_ref())) {
        Some(profile) => Some(format!("apparmor:{profile}")),
        None => Path::new("/sys/kernel/security/apparmor").exists().then(|| "none:".into()),
    }
}

/// The path of the root file system, which the specification may give relative to the bundle.
fn root_of(args: &CreateArgs, spec: &Spec) -> PathBuf {
    let root = spec.root().as_ref().map_or(Path::new("rootfs"), |root| root.path().as_path());
    args.bundle.join(root)
}

/// The runtime's connection to the site, which is reopened after a disconnect.
pub(crate) struct Site {
    path: PathBuf,
    link: Option<Link>,
}

impl Site {
    /// Reports a status, and waits for the site's next command. `away` bounds each reconnect, and `all` the whole wait.
    fn ask(
        &mut self,
        stands: &RuntimeStatus,
        away: Option<Duration>,
        all: Option<Duration>,
    ) -> Result<SiteCommand, Broken> {
        let until = all.map(|all| Instant::now() + all);
        loop {
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            if left == Some(Duration::ZERO) {
                return Err(Broken::Silent(self.path.clone(), io::ErrorKind::TimedOut.into()));
            }
            let mut link = match self.link.take() {
                Some(link) => link,
                None => Link::call(&self.path, away)?,
            };
            match link.say(stands).and_then(|()| link.hear(left)) {
                Ok(command) => {
                    self.link = Some(link);
                    return Ok(command);
                }
                // The site may be restarting: reconnect.
                Err(Broken::Silent(..)) => {}
                Err(strange) => return Err(strange),
            }
        }
    }

    /// A descriptor that becomes readable when the site sends an unsolicited command or disconnects.
    fn ear(&self) -> Option<BorrowedFd<'_>> {
        self.link.as_ref().map(Link::ear)
    }

    fn tell(&mut self, status: &RuntimeStatus) -> Result<(), Broken> {
        match &mut self.link {
            Some(link) => link.say(status),
            None => Link::call(&self.path, Some(Duration::ZERO))?.say(status),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::link::Listener;

    #[test]
    fn a_container_shares_the_cgroup_namespace_of_whoever_holds_its_place() {
        let criu = beside(Criu::at("criu"), 7);
        let names = ["net", "uts", "ipc", "cgroup"].map(|name| PathBuf::from(format!("/proc/7/ns/{name}")));
        assert_eq!(criu.namespaces(), names);
    }

    #[test]
    fn a_container_is_confined_as_its_engine_here_says() {
        let confined = |process: &str| {
            let spec = format!(
                r#"{{"ociVersion": "1.2.0", "process": {{"cwd": "/", "user": {{"uid": 0, "gid": 0}}, {process}}}}}"#
            );
            confinement(&serde_json::from_str(&spec).expect("a specification"))
        };
        let profile = confined(r#""apparmorProfile": "docker-default""#);
        assert_eq!(profile.as_deref(), Some("apparmor:docker-default"));
        let label = confined(r#""selinuxLabel": "system_u:system_r:container_t:s0:c1,c2""#);
        assert_eq!(label.as_deref(), Some("selinux:system_u:system_r:container_t:s0:c1,c2"));
        let free = confined(r#""apparmorProfile": "unconfined""#);
        assert!(free.is_none_or(|none| none == "none:"));
    }

    #[test]
    fn a_site_that_listens_and_says_nothing_is_not_waited_for_without_end() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join(SOCKET);
        let _listens = UnixListener::bind(&path).expect("binds");
        let mut site = Site { path, link: None };
        for _ in 0..2 {
            let (away, all) = (Duration::from_secs(60), Duration::from_millis(50));
            let command = site.ask(&RuntimeStatus::Ready { holder: 1 }, Some(away), Some(all));
            assert!(matches!(command, Err(Broken::Silent(..))), "{command:?}");
        }
    }

    #[test]
    fn a_site_that_is_there_is_waited_for_longer_than_one_that_is_away() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join(SOCKET);
        let listener = Listener::at(&path).expect("listens");
        let site = std::thread::spawn(move || {
            let mut runtime = listener.accept(Instant::now() + Duration::from_secs(60)).expect("works").expect("calls");
            std::thread::sleep(Duration::from_millis(200));
            runtime.say(&SiteCommand::Cancel).expect("heard");
            runtime
        });
        let (away, all) = (Duration::from_millis(50), Duration::from_secs(60));
        let command = Site { path, link: None }.ask(&RuntimeStatus::Ready { holder: 1 }, Some(away), Some(all));
        assert_eq!(command.expect("it is there"), SiteCommand::Cancel);
        drop(site.join().expect("it ends"));
    }
}
