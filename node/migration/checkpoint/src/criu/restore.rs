//! Runs a restore and holds it at `post-restore`, before any task has run an instruction.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use godwit_verify::{Fresh, INVENTORY};
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::rights::Rights;
use super::rpc::{Kind, Request};
use super::tree::Tree;
use super::worker::{Directories, Worker};
use super::{Error, confined, seccomp};

const ACTION: &str = "restore";
const LOG: &str = "restore.log";

/// Interval for checking whether the restored tasks were killed while CRIU is silent. Its last steps take about 10 ms.
const LOOK: Duration = Duration::from_millis(100);

/// Interval for polling whether CRIU has read the inventory from its FIFO.
const READING: Duration = Duration::from_micros(50);

/// CRIU's last notification before the tasks run.
const LAST: &str = "pre-resume";

/// CRIU's first notification after the tasks have begun to run.
const RESUMED: &str = "post-resume";

/// The options of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The directory with the images.
    pub images: PathBuf,
    /// A directory for the log, `restore.log`, and for the page service's socket, `lazy-pages.socket`.
    pub work: PathBuf,
    /// The root file system, itself a mount; `None` for tasks that were dumped in the mount namespace that CRIU is in.
    pub root: Option<PathBuf>,
    /// Whether the dump was lazy. A page service must then listen on `lazy-pages.socket` until the tasks have all their pages.
    pub lazy: bool,
    /// The local counterparts of the dump's external resources, in the syntax of `criu restore --external`: `mnt[KEY]:PATH`.
    pub external: Vec<String>,
    /// The LSM profile that replaces the source's, in the syntax of `criu restore --lsm-profile`. If the source had another
    /// security module, CRIU refuses the images unless [`Awaiting::restore`] adapts them.
    pub confinement: Option<String>,
}

/// A CRIU process that has its restore request, and waits for the first image. Dropping this ends the process.
#[derive(Debug)]
pub struct Awaiting {
    /// The FIFO that CRIU reads as `inventory.img`, open at both ends. If it is closed while empty, as when
    /// this process dies, the restore fails.
    first: File,
    worker: Worker,
    /// CRIU's images directory.
    dir: PathBuf,
    confinement: Option<String>,
    rights: Rights,
    /// The seccomp filters that every task must have.
    filters: Vec<Vec<u8>>,
    /// The container against which the images are verified, if they are.
    fresh: Option<Fresh>,
    _open: Directories,
}

/// A restore held before the tasks' first instruction. Dropping this cancels the restore.
#[derive(Debug)]
pub struct HeldRestore {
    worker: Worker,
    tree: Tree,
    root: u32,
    rights: Rights,
    /// Whether CRIU waits at [`LAST`].
    is_finished: bool,
    released: bool,
}

impl Worker {
    /// Restores, and holds the tasks before their first instruction. Packets are [kept away](super) until the release.
    ///
    /// When CRIU exits after the release, the tasks are reparented to the nearest subreaper, or to init. CRIU is their first
    /// parent, so its exit triggers a task's `PR_SET_PDEATHSIG`.
    ///
    /// # Errors
    /// [`Error::Refused`] if CRIU fails, [`Error::Late`] at the deadline, or an error of the directories or RPC. No process is
    /// left, except after [`Error::Gone`]: a killed CRIU may leave tasks in its cgroups that will never run.
    pub fn restore(mut self, restore: &Restore, deadline: Instant) -> Result<HeldRestore, Error> {
        let _open = self.request(restore)?;
        self.hold(None, deadline)
    }

    /// Sends the restore request before the images exist, so that CRIU probes the kernel's features (2 to 8 ms) ahead of time.
    /// Creates the images directory, which [`Awaiting::restore`] fills.
    ///
    /// # Errors
    /// If a directory cannot be created or opened, or CRIU has exited.
    pub fn await_images(mut self, restore: &Restore) -> Result<Awaiting, Error> {
        let dir = restore.images.clone();
        let pipe = || {
            fs::create_dir(&dir)?;
            let first = dir.join(INVENTORY);
            mkfifo(&first, Mode::S_IRUSR | Mode::S_IWUSR)?;
            File::options().read(true).write(true).open(first)
        };
        let first = pipe().map_err(|source| Error::Folder { folder: dir.clone(), source })?;
        let _open = self.request(restore)?;
        let (confinement, filters) = (restore.confinement.clone(), Vec::new());
        Ok(Awaiting { first, worker: self, dir, confinement, rights: Rights::ALL, filters, fresh: None, _open })
    }

    /// Sends the restore request. The caller must keep the returned directories open until CRIU has reopened
    /// them through `/proc`.
    fn request(&mut self, restore: &Restore) -> Result<Directories, Error> {
        let directories = Directories::open(&restore.images, &restore.work)?;
        let root = restore.root.as_ref().map(|path| match path.to_str() {
            Some(path) => Ok(path.to_owned()),
            None => Err(Error::Name { path: path.clone() }),
        });
        let mut opts = directories.options(LOG, restore.lazy, &restore.external);
        // Lets Godwit's CRIU hand over pidfds on a kernel without userfaultfd.
        opts.external.extend(restore.lazy.then(|| "mem[lazy]".to_owned()));
        opts.root = root.transpose()?;
        opts.inherit_fd = self.inherited();
        opts.lsm_profile.clone_from(&restore.confinement);
        opts.lsm_mount_context = self.mount_context.take();
        self.explain_by(restore.work.join(LOG));
        self.send(ACTION, &Request { kind: Kind::Restore.into(), opts: Some(opts), ..Request::default() })?;
        Ok(directories)
    }

    fn hold(mut self, other: Option<BorrowedFd<'_>>, deadline: Instant) -> Result<HeldRestore, Error> {
        let root = self.run_to(Some("post-restore"), other, ACTION, deadline).inspect_err(|error| {
            if matches!(error, Error::CalledOff { .. }) {
                // CRIU may be waiting for pages that will never arrive, and then cannot exit cleanly.
                self.kill();
            }
        })?;
        let root = root.and_then(|pid| u32::try_from(pid).ok());
        let Some(root) = root else { return Err(Error::Garbled { what: "post-restore without a pid".into() }) };
        let tree = Tree::of(root)?;
        Ok(HeldRestore { worker: self, tree, root, rights: Rights::ALL, is_finished: false, released: false })
    }
}

impl Awaiting {
    /// Limits the restored tasks to the privileges of `holder`, the container's placeholder process, because the images are
    /// untrusted. The tasks also get its seccomp filters and `no_new_privs`.
    ///
    /// # Errors
    /// [`Error::System`] if the privileges of `holder` cannot be read, as when it has exited.
    pub fn within(mut self, holder: u32) -> Result<Self, Error> {
        self.rights = Rights::given(holder)?;
        if self.rights.filtered {
            self.filters = seccomp::filters_of(holder).map_err(Error::system("read the container's seccomp filter"))?;
        }
        Ok(self)
    }

    /// Lets CRIU read only images that the verifier has checked against this container and encoded again.
    #[must_use]
    pub fn verifying(self, fresh: Option<Fresh>) -> Self {
        Self { fresh, ..self }
    }

    /// As [`Worker::restore`], with hard links to the files in `images`, which must be on the same file system. Cancels the
    /// restore if `unless` becomes readable or reaches end of file first. The tasks always get new mount and PID namespaces.
    ///
    /// # Errors
    /// As [`Worker::restore`], and [`Error::Folder`] if the images cannot be read, [`Error::Exceeds`] if they give tasks too many
    /// privileges, and [`Error::CalledOff`] if `unless` cancels the restore.
    pub fn restore(
        self,
        images: &Path,
        unless: Option<BorrowedFd<'_>>,
        deadline: Instant,
    ) -> Result<HeldRestore, Error> {
        let Self { first, worker, dir, confinement, rights, filters, fresh, _open } = self;
        let reads = || worker.lives() && Instant::now() < deadline;
        let inventory = match fresh {
            Some(fresh) => godwit_verify::verify(images, &fresh).map_err(Error::Unverified)?.write(&dir),
            None => link(images, &dir),
        };
        let given = inventory.and_then(|its| give(first, its, &dir, confinement.as_deref(), rights, &filters, reads));
        let unreadable = |source| Error::Folder { folder: images.into(), source };
        given.map_err(|error| error.downcast().unwrap_or_else(unreadable))?;
        let mut held = worker.hold(unless, deadline)?;
        held.rights = rights;
        Ok(held)
    }
}

/// Links the images into CRIU's directory, except for the inventory, whose content it returns.
fn link(images: &Path, dir: &Path) -> io::Result<Vec<u8>> {
    for image in fs::read_dir(images)? {
        let image = image?;
        if image.file_name() != INVENTORY {
            fs::hard_link(image.path(), dir.join(image.file_name()))?;
        }
    }
    fs::read(images.join(INVENTORY)).map_err(|error| io::Error::new(error.kind(), format!("{INVENTORY}: {error}")))
}

/// Adapts the images in CRIU's directory to this host, and writes the inventory to its FIFO.
fn give(
    mut first: File,
    inventory: Vec<u8>,
    dir: &Path,
    confinement: Option<&str>,
    rights: Rights,
    filters: &[Vec<u8>],
    reads: impl Fn() -> bool,
) -> io::Result<()> {
    seccomp::require(dir, filters)?;
    first.write_all(&confined::apart(&confined::fit(dir, inventory, confinement, rights)?)?)?;
    // Wait until CRIU has drained the FIFO: closing it before CRIU has opened it would discard the inventory.
    while rustix::io::ioctl_fionread(&first)? > 0 && reads() {
        std::thread::sleep(READING);
    }
    Ok(())
}

const RESUME: &str = "resume the restored tasks";

impl HeldRestore {
    /// The restored tasks, which are frozen.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Resumes the tasks, and returns their root's pid. The caller must ensure that no other copy of them runs.
    ///
    /// Once the tasks may run, they are not killed, whatever happens to CRIU. To watch for their exit, take [`Tree::root`] of
    /// [`tree`](Self::tree) before this call.
    ///
    /// # Errors
    /// If CRIU's last steps fail, or [`Error::Late`] at the deadline. The tasks are killed then.
    pub fn release(self, deadline: Instant) -> Result<u32, Error> {
        self.release_if(|_| Ok(()), deadline)
    }

    /// As [`Self::release`], if `check` accepts the tasks. It runs when they have their final credentials and descriptors, and
    /// have not run an instruction.
    ///
    /// # Errors
    /// Also [`Error::Exceeds`], and [`Error::Unconfined`] with the reason of `check`.
    pub fn release_if(self, check: impl FnOnce(&Tree) -> Result<(), String>, deadline: Instant) -> Result<u32, Error> {
        self.release_telling(check, |_| (), deadline)
    }

    /// As [`Self::release_if`], and calls `running` with the root's pid as soon as the tasks run, before CRIU has exited.
    ///
    /// # Errors
    /// As [`Self::release_if`]. `running` was not called then.
    pub fn release_telling(
        mut self,
        check: impl FnOnce(&Tree) -> Result<(), String>,
        running: impl FnOnce(u32),
        deadline: Instant,
    ) -> Result<u32, Error> {
        self = self.finish_if(check, deadline)?;
        self.worker.spare();
        self.released = true;
        match self.go_on_to(Some(RESUMED), RESUME, deadline) {
            Ok(()) => {}
            Err(refused @ Error::Refused { .. }) => return Err(refused),
            Err(error) => {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(error, "CRIU did not confirm that the restored tasks resumed");
                if self.tree.was_killed() {
                    self.worker.kill();
                }
            }
        }
        running(self.root);
        // Nothing that CRIU does from here on affects the tasks.
        drop(self.go_on_to(None, RESUME, deadline));
        self.worker.wait(deadline);
        Ok(self.root)
    }

    /// Performs the steps of [`Self::release_if`] that can fail, once. The tasks stay frozen for as long as CRIU lives, and their
    /// sockets become active.
    ///
    /// # Errors
    /// As [`Self::release_if`].
    pub fn finish_if(
        mut self,
        check: impl FnOnce(&Tree) -> Result<(), String>,
        deadline: Instant,
    ) -> Result<Self, Error> {
        if !std::mem::replace(&mut self.is_finished, true) {
            self.go_on_to(Some(LAST), RESUME, deadline)?;
            // List the tree again: CRIU's helper processes have exited at this point.
            let tasks = Tree::of(self.root)?;
            self.rights.check(&tasks)?;
            check(&tasks).map_err(|reason| Error::Unconfined { reason })?;
        }
        Ok(self)
    }

    /// Lets CRIU continue to the notification `point`, or to its end for `None`. Gives up early if the tasks were killed, because
    /// CRIU then deadlocks with one of their threads.
    fn go_on_to(&mut self, point: Option<&str>, action: &'static str, deadline: Instant) -> Result<(), Error> {
        self.worker.acknowledge(action, true)?;
        loop {
            match self.worker.run_to(point, None, action, deadline.min(Instant::now() + LOOK)) {
                Err(Error::Late { .. }) if Instant::now() < deadline && !self.tree.was_killed() => {}
                ended => return ended.map(drop),
            }
        }
    }

    /// Cancels the restore: kills the tasks before their first instruction, and waits until they have exited.
    ///
    /// # Errors
    /// [`Error::Alive`] if killed tasks are still blocked in the kernel. They cannot run.
    pub fn cancel(mut self, deadline: Instant) -> Result<(), Error> {
        self.undo();
        self.tree.wait(deadline)
    }

    fn undo(&mut self) {
        if self.is_finished {
            // Kill the tasks first: CRIU traces them, so they would run as soon as it died.
            self.tree.kill();
            self.worker.kill();
        }
        self.worker.end();
        self.tree.kill();
        self.released = true;
    }
}

impl Drop for HeldRestore {
    fn drop(&mut self) {
        if !self.released {
            self.undo();
        }
    }
}
