//! Dumps a container's processes with CRIU and keeps them frozen, serves their memory in place, and finally resumes or kills them.
//!
//! A separate process, the [`holder`](godwit_checkpoint::criu::holder), keeps them frozen, and no process's death lets them run. A
//! restarted site finds the holder by its socket in the container's [`WorkDir`].
//!
//! All calls block.

use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::holder::{Holder, Status};
use godwit_checkpoint::criu::{Criu, Dump, Error, Ready, Tree};
use godwit_checkpoint::pages::prefetch::MissingPages;
use godwit_checkpoint::pages::{Connection, Server};
use godwit_checkpoint::precopy;
use godwit_oci::{IPC, NAMESPACES};
use godwit_os::deadline::scaled;
use godwit_protocol::container::Mode;
use nix::libc;
use nix::unistd::Pid;

use super::connections::await_helper;
use super::helpers;
use super::preflight::{has_sysv_objects, shares_ipc};
use super::process::{Init, by_descriptor, descriptors, find};
use super::work_dir::WorkDir;
use crate::ErrorKind;
use crate::blocking::side_by_side;

/// A helper listens within milliseconds; on a machine that is busy with everything else, within seconds.
const STARTING: Duration = Duration::from_secs(10);

/// Capturing takes tens of milliseconds; a container that cannot be captured by then goes on.
const CAPTURING: Duration = Duration::from_secs(10);

/// The further time for each descriptor of the container, most of which are TCP connections if there are many: some ten times what
/// CRIU needs for one on an idle machine.
const FOR_DESCRIPTOR: Duration = Duration::from_millis(2);

/// Ending or letting go.
const SETTLING: Duration = Duration::from_secs(10);

/// A holder process with a CRIU that waits for the dump request.
#[derive(Debug)]
pub struct PreparedDump {
    holder: Holder,
    /// Of the container. It has no System V objects that would have to travel.
    without_sysv_objects: Option<u32>,
    /// The time that the dump may take.
    capturing: Duration,
}

impl PreparedDump {
    /// Starts both, and has CRIU do what it can while the container runs, right before that is captured.
    ///
    /// # Errors
    /// [`ErrorKind::Frozen`] if a dump of this container is held already; [`ErrorKind::Checkpoint`] if one of them does not start.
    pub fn ready(work_dir: &WorkDir, criu: &Path, dump: &Dump) -> Result<Self, ErrorKind> {
        work_dir.make()?;
        let socket = work_dir.holder();
        if let Ok(mut holder) = Holder::connect(&socket) {
            match holder.status(soon(SETTLING))? {
                Status::Held { .. } | Status::Killed { .. } => return Err(ErrorKind::Frozen),
                Status::Idle | Status::Committed | Status::Aborted => holder.quit(soon(SETTLING))?,
            }
        }
        let (criu, without_sysv_objects) = criu_for(criu, dump.pid)?;
        let mut holder = Holder::start(helpers::hold(&socket), &socket, &criu, soon(STARTING))?;
        holder.ready(dump, soon(CAPTURING))?;
        Ok(Self { holder, without_sysv_objects, capturing: capturing(dump.pid)? })
    }

    /// Freezes the container ahead of [`Self::capture`]. [`resume`] undoes that.
    pub fn freeze(&mut self) -> Result<(), ErrorKind> {
        self.holder.freeze(soon(CAPTURING)).map_err(|error| match error {
            Error::Holder { reason } => ErrorKind::Criu { reason },
            error => error.into(),
        })
    }

    /// Dumps the container and keeps it frozen. Its images are then complete, except for the memory pages.
    ///
    /// # Errors
    /// [`ErrorKind::Criu`] says what cannot be captured; the container runs on.
    pub fn capture(mut self) -> Result<(), ErrorKind> {
        match self.holder.hold(soon(self.capturing)) {
            Ok(_) if self.without_sysv_objects.map_or(Ok(false), has_sysv_objects)? => {
                self.holder.abort(soon(SETTLING))?;
                Err(new_sysv_objects())
            }
            Ok(_) => Ok(()),
            Err(Error::Holder { reason }) => {
                let _ = self.holder.quit(soon(SETTLING));
                Err(ErrorKind::Criu { reason })
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// The time that the dump of a container may take.
fn capturing(pid: u32) -> Result<Duration, ErrorKind> {
    let open = |pid| fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
    let count: usize = Tree::of(pid)?.pids().map(open).sum();
    Ok(CAPTURING + FOR_DESCRIPTOR.saturating_mul(count.try_into().unwrap_or(u32::MAX)))
}

/// CRIU in the namespaces that it shares with a container, and that container's pid if it has no System V objects.
fn criu_for(program: &Path, pid: u32) -> Result<(Criu, Option<u32>), ErrorKind> {
    // A shared namespace is never dumped, so an object that is there at the freeze fails the dump.
    let without_sysv_objects = (!has_sysv_objects(pid)? || shares_ipc(pid)?).then_some(pid);
    let shared = NAMESPACES.into_iter().filter(|name| *name != IPC || without_sysv_objects.is_some());
    Ok((Criu::at(program).in_namespaces(shared.map(|name| format!("/proc/{pid}/ns/{name}"))), without_sysv_objects))
}

fn new_sysv_objects() -> ErrorKind {
    let reason = "the container created System V IPC objects during the dump; the next attempt includes them";
    ErrorKind::Criu { reason: reason.into() }
}

/// A dump after which the container runs on. It needs no holder: if this process dies, CRIU resumes the container.
#[derive(Debug)]
pub struct BriefDump {
    ready: Ready,
    without_sysv_objects: Option<u32>,
    capturing: Duration,
}

impl BriefDump {
    /// Has CRIU do what it can while the container runs.
    ///
    /// # Errors
    /// [`ErrorKind::Checkpoint`].
    pub fn ready(criu: &Path, dump: Dump) -> Result<Self, ErrorKind> {
        let (criu, without_sysv_objects) = criu_for(criu, dump.pid)?;
        let capturing = capturing(dump.pid)?;
        Ok(Self { ready: criu.dumper()?.ready(dump, soon(CAPTURING))?, without_sysv_objects, capturing })
    }

    /// Dumps the container, runs `while_frozen`, and resumes the container.
    ///
    /// # Errors
    /// Those of CRIU and of `while_frozen`. The container runs in any case.
    pub fn run<T>(self, while_frozen: impl FnOnce(&Tree) -> Result<T, ErrorKind>) -> Result<T, ErrorKind> {
        Self::run_all(vec![self], |trees| while_frozen(trees[0]))
    }

    /// Freezes the container ahead of its dump. Dropping this resumes it.
    pub fn freeze(mut self) -> Result<Self, ErrorKind> {
        self.ready.freeze(soon(CAPTURING))?;
        Ok(self)
    }

    /// As [`Self::run`], for several containers side by side.
    pub(crate) fn run_all<T>(
        dumps: Vec<Self>,
        while_frozen: impl FnOnce(&[&Tree]) -> Result<T, ErrorKind>,
    ) -> Result<T, ErrorKind> {
        let pids: Vec<_> = dumps.iter().filter_map(|dump| dump.without_sysv_objects).collect();
        let (mut held, mut dumped) = (Vec::new(), Ok(()));
        for one in side_by_side(dumps, |dump| Ok(dump.ready.hold(soon(dump.capturing))))? {
            dumped = dumped.and(one.map(|one| held.push(one)));
        }
        let check = |pid| if has_sysv_objects(pid)? { Err(new_sysv_objects()) } else { Ok(()) };
        let done = dumped
            .map_err(ErrorKind::from)
            .and_then(|()| pids.into_iter().try_for_each(check))
            .and_then(|()| while_frozen(&held.iter().map(|one| one.tree()).collect::<Vec<_>>()));
        side_by_side(held, |one| Ok(one.resume(soon(SETTLING))?))?;
        done
    }
}

/// Lets a container run on that may be held; nothing to do if it is not.
///
/// # Errors
/// [`ErrorKind::StateLost`] if its processes are gone.
pub fn resume(work_dir: &WorkDir, init: Init) -> Result<(), ErrorKind> {
    await_helper(work_dir);
    if let Ok(mut holder) = Holder::connect(&work_dir.holder()) {
        // A holder that is still capturing answers when it has.
        match holder.status(soon(CAPTURING + SETTLING))? {
            Status::Held { .. } => abort(&mut holder),
            Status::Idle | Status::Aborted => {}
            Status::Killed { .. } | Status::Committed => return Err(lost("its processes were killed here")),
        }
        holder.quit(soon(SETTLING))?;
        return init.tree().map(drop).ok_or_else(|| lost("it exited while it was frozen"));
    }
    // The holder has died: what it held stands stopped by signals.
    let tree = init.tree().ok_or_else(|| lost("its processes are gone, as after a reboot"))?;
    if let Err(error) = tree.recover() {
        tracing::warn!(%error, "the container was resumed, but not all effects of the dump were undone");
    }
    Ok(())
}

fn abort(holder: &mut Holder) {
    if let Err(error) = holder.abort(soon(SETTLING)) {
        // It runs nevertheless.
        tracing::warn!(%error, "the container was resumed, but not all effects of the dump were undone");
    }
}

/// Ends a holder of which nothing is written down, or nothing that can be read. What it may hold runs on. False if
/// there is none.
///
/// # Errors
/// [`ErrorKind::Checkpoint`] if it does not answer.
pub fn dismiss(work_dir: &WorkDir) -> Result<bool, ErrorKind> {
    await_helper(work_dir);
    let Ok(mut holder) = Holder::connect(&work_dir.holder()) else { return Ok(false) };
    // One that is still capturing answers when it has.
    if let Status::Held { .. } = holder.status(soon(CAPTURING + SETTLING))? {
        abort(&mut holder);
    }
    holder.quit(soon(SETTLING))?;
    Ok(true)
}

/// Ends a container that goes on elsewhere; nothing to do if it has ended.
///
/// # Errors
/// [`ErrorKind::Checkpoint`] if it hangs in the kernel: right to ask again.
pub fn kill(work_dir: &WorkDir, init: Init) -> Result<(), ErrorKind> {
    if let Ok(mut holder) = Holder::connect(&work_dir.holder()) {
        if let Status::Held { .. } | Status::Killed { .. } = holder.status(soon(SETTLING))? {
            holder.commit(soon(SETTLING))?;
        }
        return Ok(holder.quit(soon(SETTLING))?);
    }
    if let Some(tree) = init.tree() {
        tree.kill();
        tree.wait(soon(SETTLING))?;
    }
    Ok(())
}

/// A stream on which the memory of a held container is served, by a thread of its own, until the other side hangs up. `sent` is what
/// it may have had of that before. The stream begins with the `first` pages, without a request.
///
/// # Errors
/// [`ErrorKind::NotRunning`] if its processes are gone.
pub(crate) fn serve_pages(init: Init, sent: Arc<precopy::Sent>, first: MissingPages) -> Result<UnixStream, ErrorKind> {
    let tasks = tasks(init)?.into_iter().map(|(image, pid)| (image, Pid::from_raw(pid)));
    let server = Server::new(tasks).after(sent).beginning_with(first);
    let (ours, theirs) =
        UnixStream::pair().map_err(ErrorKind::io("create a socket for pages of", Path::new("/proc")))?;
    let connection =
        Connection::unix(theirs).map_err(ErrorKind::io("share a socket for pages of", Path::new("/proc")))?;
    let serve = move || match server.serve(connection) {
        Ok(ending) => tracing::debug!(?ending, "pages.served"),
        Err(error) => tracing::warn!(error = godwit_options::error::chain(&error), "cannot serve pages"),
    };
    let started = std::thread::Builder::new().name("pages-source".into()).spawn(serve);
    started.map_err(ErrorKind::io("start a thread for pages of", Path::new("/proc")))?;
    Ok(ours)
}

/// The pages that a captured container's images leave out and that were not pre-copied.
pub(crate) fn missing_pages(
    init: Init,
    images: &Path,
    told: Option<&precopy::Final>,
) -> Result<MissingPages, ErrorKind> {
    let none = precopy::Valid::new();
    Ok(MissingPages::of(images, &tasks(init)?, told.map_or(&none, precopy::Final::valid))?)
}

/// As the images name them, and as they are named here.
fn tasks(init: Init) -> Result<Vec<(i32, i32)>, ErrorKind> {
    let tree = init.tree().ok_or(ErrorKind::NotRunning)?;
    let number = |pid: u32| i32::try_from(pid).map_err(|_| ErrorKind::NotRunning);
    tree.image_pids()?.into_iter().map(|(image, pid)| Ok((number(image)?, number(pid)?))).collect()
}

/// A stream on which the memory of a running container is pre-copied; the sender is to be told before it is frozen.
///
/// Memory that cannot be tracked is compared only if all of it is sent while the container is frozen otherwise: that takes twenty
/// times as long as to read it once more. Where it resumes first, reading it is the downtime.
///
/// # Errors
/// [`ErrorKind::Ahead`].
pub fn start_precopy(init: Init, mode: Mode) -> Result<(UnixStream, precopy::Sender), ErrorKind> {
    let root = i32::try_from(init.pid).map_err(|_| ErrorKind::NotRunning)?;
    let (ours, theirs) =
        UnixStream::pair().map_err(ErrorKind::io("create a socket for pages of", Path::new("/proc")))?;
    let connection =
        Connection::unix(theirs).map_err(ErrorKind::io("share a socket for pages of", Path::new("/proc")))?;
    // An offer ahead of time may wait for minutes. The rate is bounded, and the handoff's timeouts bound the time.
    let (compares, extra_bytes) = (mode.completes_before_resume(), u64::MAX);
    let options = precopy::Options { compares, extra_bytes, ..precopy::Options::default() };
    Ok((ours, precopy::Sender::start_patching(root, connection, options)?))
}

/// The pipes by which a container's output and errors go to its engine, of these standard streams, as far as one of its
/// processes still has them. Writing to them never waits.
///
/// # Errors
/// [`ErrorKind::Checkpoint`] if its processes are gone.
pub fn output_pipes(init: Init, stdio: &[String; 3]) -> Result<Vec<File>, ErrorKind> {
    let tree = Tree::of(init.pid)?;
    let open = |name: &String| {
        descriptors(&tree).find_map(|descriptor| {
            let found = find(&descriptor)?;
            fs::read_link(by_descriptor(&found)).ok().filter(|its| its == Path::new(name))?;
            File::options().write(true).custom_flags(libc::O_NONBLOCK).open(by_descriptor(&found)).ok()
        })
    };
    Ok(stdio[1..].iter().filter(|name| name.starts_with("pipe:")).filter_map(open).collect())
}

fn soon(within: Duration) -> Instant {
    Instant::now() + scaled(within)
}

fn lost(reason: &str) -> ErrorKind {
    ErrorKind::StateLost { reason: reason.into() }
}
