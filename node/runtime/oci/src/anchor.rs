//! The anchor: a proxy process for engines, such as Docker, that need a container's pid before it is restored.
//!
//! An engine sets up a container's network after `create`, through the pid that it is given then, and waits for that
//! process to exit. So `create` leaves an *anchor*, which waits for the engine's `start`, restores the container as its
//! child, and exits with the container's status.
//!
//! To the engine the anchor is the container: it forwards signals, and if it is killed, a watchdog process kills the
//! container. Until the container runs, the anchor exits when the engine's call ends or the holder does; the holder is
//! the process that the engine kills.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::Tree;
use godwit_os::deadline::scaled;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, dup2_stderr, dup2_stdin, dup2_stdout};
use oci_spec::runtime::Spec;

use crate::arguments::{CreateArgs, StartArgs};
use crate::external::ContainerView;
use crate::holder::Holder;
use crate::link::{Link, Listener, RuntimeStatus};
use crate::restore::{self, Engine, Error};
use crate::settings::Settings;
use crate::state::PidFile;
use crate::{AWAITED, DETACHED};

/// The environment variable that gives an anchor the pid of the holder of its container's namespaces.
pub const HOLDER: &str = "GODWIT_HOLDER";

/// The environment variable that gives an anchor's watchdog the pid of the container's init process.
pub const WARD: &str = "GODWIT_WARD";

/// The socket in the handoff directory on which the anchor waits for the engine's `start`.
const SOCKET: &str = "engine.sock";

/// The symbolic link from runc's state directory for a container to its handoff directory.
const LINK: &str = "godwit";

/// Timeout for the engine's `start` after `create`, beyond which the engine counts as dead. The network setup in between takes
/// about 50 ms, or seconds on a busy machine.
const STARTING: Duration = Duration::from_secs(60);

/// Timeout for connecting to an anchor, which listens at most milliseconds after the engine has its pid.
const CALLING: Duration = Duration::from_secs(10);

/// Names this process for `ps` and systemd's messages. The kernel names it `exe`, after `/proc/self/exe`.
pub(crate) fn take_name() {
    let _ = nix::sys::prctl::set_name(c"godwit-anchor");
}

/// Handles `create`: has runc create the container, spawns an anchor, and writes the anchor's pid to the engine's pid file.
///
/// # Errors
/// [`Error`] if a step fails; the container is then deleted.
pub fn create(args: &CreateArgs, handoff: &Path) -> Result<(), Error> {
    let holder = Holder::create(args)?;
    let at = |what| move |error| Error::Io(what, error);
    symlink(handoff, args.root.join(&args.id).join(LINK))
        .map_err(at("link the handoff directory for the engine's start call"))?;
    // The engine uses the anchor's pid to find the network namespace to configure and the cgroups to measure.
    join(holder.pid, "net", CloneFlags::CLONE_NEWNET).map_err(at("join the container's network"))?;
    let container = ContainerView::by(holder.pid)?;
    let mut anchor = Command::new("/proc/self/exe")
        .arg0("godwit-anchor")
        .args(std::env::args_os().skip(1))
        .env(HOLDER, holder.pid.to_string())
        .spawn()
        .map_err(at("start the container's anchor process"))?;
    // Only the anchor enters the cgroups, and after its start: their CPU quota would throttle both processes.
    let entered = container.take_in(anchor.id()).map_err(at("enter the container's cgroups"));
    let tell = || PidFile::prepare(&args.pid_file, anchor.id()).and_then(PidFile::take_effect);
    let told = entered.and_then(|()| tell().map_err(at("write the engine's pid file")));
    match told {
        Ok(()) => holder.entrust(),
        // Dropping `holder` deletes the container.
        Err(_) => drop(anchor.kill().and_then(|()| anchor.wait())),
    }
    told
}

/// Runs the anchor that [`create`] spawned: restores the container after the engine's `start`, and waits for it to exit. Returns
/// the container's exit code, or 128 plus the signal that killed it.
///
/// # Errors
/// [`Error`] if the restore fails. No copy then runs here, except after [`Error::Estranged`].
pub fn stay(args: &CreateArgs, spec: &Spec, handoff: &Path, holder: i32) -> Result<u8, Error> {
    let mut holder = Holder::known(args, holder);
    holder.lift_limits()?;
    let at = |what| move |error| Error::Io(what, error);
    nix::sys::prctl::set_child_subreaper(true)
        .map_err(|errno| Error::Io("become the container's subreaper", errno.into()))?;
    let decided = Arc::new(AtomicBool::new(false));
    let mut ties = vec![tie(Tree::of(holder.pid.unsigned_abs())?.root()?, ContainerView::by(holder.pid)?, &decided)];
    let mut engine = None;
    let pod_pid_file = spec.annotations().as_ref().and_then(|all| all.get(crate::pod::PID_ANNOTATION)).map(Path::new);
    let ran = restore::watched(handoff, |site| {
        let call = called(&handoff.join(SOCKET)).map_err(at("wait for the engine to start the container"))?;
        // A Pod's `start` and a detached one return at once, so their connections are not watched.
        if pod_pid_file.is_none() && !handoff.join(DETACHED).exists() {
            let ear = call.ear().try_clone_to_owned().map_err(at("watch the engine's connection"))?;
            ties.push(tie(ear, ContainerView::by(holder.pid)?, &decided));
            engine = Some(call);
        }
        // Move back to the parent's cgroups, so that the anchor's usage is not charged to the container.
        let parent = ContainerView::by(nix::unistd::getppid().as_raw()).map_err(io::Error::other);
        if let Err(error) = parent.and_then(|parent| parent.take_in(std::process::id())) {
            eprintln!("godwit: leave the container's cgroups: {error}");
        }
        restore::enter(args, spec, handoff, site, &mut holder, &Engine::Anchor(&decided, pod_pid_file))
    });
    // Disarm the `tie` threads: after a failure this process kills the holder itself, and must live to report to the engine.
    decided.store(true, Ordering::SeqCst);
    drop(holder);
    if let Some(mut engine) = engine {
        let report = match &ran {
            Ok(pid) => RuntimeStatus::Running { pid: *pid },
            Err(error) => RuntimeStatus::Failed { why: error.chain() },
        };
        // The container runs whether the engine still listens or not.
        let _ = engine.say(&report);
    }
    let pid = ran?;
    // Only a single-threaded process can enter a mount namespace. These threads end with the holder and the engine's call.
    ties.into_iter().for_each(|tie| drop(tie.join()));
    let _kept = call_second(pid).map_err(at("start the anchor's watchdog process"));
    stand_for(pid);
    end_of(Pid::from_raw(pid)).map_err(at("wait for the container to exit"))
}

/// Spawns the watchdog, and returns the write end of its stdin, which closes when the anchor exits for any reason.
fn call_second(pid: i32) -> io::Result<Option<ChildStdin>> {
    let mut second = Command::new("/proc/self/exe");
    second.arg0("godwit-anchor").arg("second").env_remove(HOLDER).env(WARD, pid.to_string());
    Ok(second.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?.stdin)
}

/// Runs the watchdog: kills the container once its anchor has exited, or the engine would wait forever for its output to close.
pub fn second(ward: u32) {
    let Ok(container) = Tree::of(ward) else { return };
    // The anchor never writes, so this read blocks until end of file.
    let _ = io::stdin().read(&mut [0]);
    container.kill();
}

/// Handles `start`: wakes the anchor that [`create`] spawned, and waits for the restore. `None` if the container has no anchor.
pub fn start(args: &StartArgs) -> Option<Result<(), Error>> {
    let handoff = fs::read_link(args.root.join(&args.id).join(LINK)).ok()?;
    if handoff.join(DETACHED).exists() {
        return Some(wake(args));
    }
    godwit_os::deadline::set_scale(Settings::read(&handoff).deadline_scale);
    let started = Link::call(&handoff.join(SOCKET), Some(scaled(CALLING)))
        .and_then(|mut anchor| anchor.hear::<RuntimeStatus>(None));
    Some(match started {
        Ok(RuntimeStatus::Running { .. }) => Ok(()),
        Ok(RuntimeStatus::Failed { why }) => Err(Error::Refused(why)),
        Ok(_) => Err(Error::Refused("unexpected status from the container's anchor process".into())),
        Err(broken) => Err(broken.into()),
    })
}

/// Wakes a container's anchor like [`start`], without waiting for the restore. Does nothing if there is no anchor.
pub(crate) fn wake(args: &StartArgs) -> Result<(), Error> {
    let Ok(handoff) = fs::read_link(args.root.join(&args.id).join(LINK)) else { return Ok(()) };
    godwit_os::deadline::set_scale(Settings::read(&handoff).deadline_scale);
    Ok(Link::call(&handoff.join(SOCKET), Some(scaled(CALLING))).map(drop)?)
}

/// Whether the container with this state directory of runc runs for its engine, but only waits for its images.
pub(crate) fn is_detached(state: &Path) -> bool {
    [DETACHED, AWAITED].iter().all(|file| state.join(LINK).join(file).exists())
}

/// Finds a container's init process from the `pid` that its engine reports. A `pid` in the caller's own pid namespace is an
/// anchor, whose child is the init process. `None` if the container has exited or is not yet restored.
#[must_use]
pub fn first_of(pid: u32) -> Option<u32> {
    let is_inside = |pid: &u32| {
        let namespace = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/pid"));
        namespace(&pid.to_string()).is_ok_and(|its| namespace("self").is_ok_and(|ours| ours != its))
    };
    if is_inside(&pid) {
        return Some(pid);
    }
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
    children.split_whitespace().filter_map(|child| child.parse().ok()).find(is_inside)
}

/// Spawns a thread that kills the container and exits this process if `other` becomes readable or closes before `decided` is set.
fn tie(other: OwnedFd, container: ContainerView, decided: &Arc<AtomicBool>) -> JoinHandle<()> {
    let decided = Arc::clone(decided);
    std::thread::spawn(move || {
        let mut waits = [PollFd::new(other.as_fd(), PollFlags::POLLIN)];
        while poll(&mut waits, PollTimeout::NONE) == Err(Errno::EINTR) {}
        if !decided.swap(true, Ordering::SeqCst) {
            // The engine waits until the container's output is closed, and a restarted dockerd hangs meanwhile. The holder has
            // it open, as do CRIU and its unfinished tasks, which may wait forever for a page.
            let _ = kill(Pid::from_raw(container.pid), Signal::SIGKILL);
            container.kill();
            std::process::exit(1);
        }
    })
}

/// Waits for the engine's `start`.
fn called(path: &Path) -> io::Result<Link> {
    Listener::at(path)?.accept(Instant::now() + scaled(STARTING))?.ok_or_else(|| io::ErrorKind::TimedOut.into())
}

fn join(pid: i32, name: &str, kind: CloneFlags) -> io::Result<()> {
    Ok(setns(File::open(format!("/proc/{pid}/ns/{name}"))?, kind)?)
}

/// Joins the container's namespaces, so that `nsenter --target` works with the pid that the engine reports. Also redirects the
/// anchor's standard streams to `/dev/null`, so that the engine's pipes close when the container closes them.
fn stand_for(pid: i32) {
    let joined =
        [("ipc", CloneFlags::CLONE_NEWIPC), ("uts", CloneFlags::CLONE_NEWUTS), ("mnt", CloneFlags::CLONE_NEWNS)]
            .into_iter()
            .try_for_each(|(name, kind)| join(pid, name, kind));
    let null = File::options().read(true).write(true).open("/dev/null");
    let quiet = null.and_then(|null| {
        dup2_stdin(&null)?;
        dup2_stdout(&null)?;
        Ok(dup2_stderr(&null)?)
    });
    // Both steps are best effort: the container runs without them.
    let _ = (joined, quiet);
}

/// Forwards signals to a child until it exits, and returns its exit code.
fn end_of(child: Pid) -> io::Result<u8> {
    let all = SigSet::all();
    all.thread_block()?;
    let signals = SignalFd::new(&all)?;
    loop {
        match waitpid(child, Some(WaitPidFlag::WNOHANG)) {
            Ok(status) => {
                if let Some(code) = code(status) {
                    return Ok(code);
                }
            }
            Err(Errno::EINTR) => continue,
            Err(errno) => return Err(errno.into()),
        }
        let number = signals.read_signal()?.map_or(0, |signal| signal.ssi_signo.cast_signed());
        if number != Signal::SIGCHLD as i32 {
            pass_on(child, number);
        }
    }
}

/// Sends a signal by number, because `Signal` lacks the real-time signals.
#[allow(unsafe_code)] // no crate sends a signal by its number
fn pass_on(child: Pid, signal: i32) {
    // SAFETY: kill(2) takes only integers and accesses no memory of this process, so it is sound even if the child has exited.
    unsafe { nix::libc::kill(child.as_raw(), signal) };
}

/// The exit code as engines report it, 128 plus the signal for a killed process; `None` if the process is alive.
fn code(status: WaitStatus) -> Option<u8> {
    let code = match status {
        WaitStatus::Exited(_, code) => code,
        WaitStatus::Signaled(_, signal, _) => 128 + signal as i32,
        _ => return None,
    };
    Some(u8::try_from(code).unwrap_or(u8::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_without_a_name_is_passed_on() {
        let mut shell = Command::new("sh");
        shell.args(["-c", "trap 'exit 9' RTMIN+1; echo; while :; do sleep 0.01; done"]);
        let mut child = shell.stdout(Stdio::piped()).spawn().expect("a shell");
        // Wait until the shell has set its trap.
        child.stdout.take().expect("piped").read_exact(&mut [0]).expect("a line");
        pass_on(Pid::from_raw(child.id().cast_signed()), nix::libc::SIGRTMIN() + 1);
        assert_eq!(child.wait().expect("it ends").code(), Some(9));
    }

    #[test]
    fn an_end_is_told_as_engines_count_it() {
        for (script, expected) in [("exit 0", 0), ("exit 7", 7), ("kill -KILL $$", 137), ("kill -TERM $$", 143)] {
            let mut child = Command::new("sh").args(["-c", script]).spawn().expect("a shell");
            let ended = waitpid(Pid::from_raw(i32::try_from(child.id()).expect("a pid")), None).expect("a child");
            assert_eq!(code(ended), Some(expected), "{script}");
            assert!(child.wait().is_err(), "it was waited for");
        }
        assert_eq!(code(WaitStatus::StillAlive), None);
    }
}
