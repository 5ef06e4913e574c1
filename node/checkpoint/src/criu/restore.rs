//! Runs a restore and holds it at `post-restore`, before any task has run an instruction.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use super::rights::Rights;
use super::rpc::{Kind, Request};
use super::tree::Tree;
use super::worker::{Directories, Worker};
use super::{Error, confined, seccomp};

const ACTION: &str = "restore";
const LOG: &str = "restore.log";

/// How often is looked whether somebody has killed the restored tasks, while CRIU says nothing. Its last steps take some 10 ms.
const LOOK: Duration = Duration::from_millis(100);

/// The image that CRIU reads first.
const FIRST: &str = "inventory.img";

/// How often is looked whether CRIU has read it.
const READING: Duration = Duration::from_micros(50);

/// The last point at which CRIU asks before the tasks run.
const LAST: &str = "pre-resume";

/// What is restored, and where to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restore {
    /// The directory with the images.
    pub images: PathBuf,
    /// A directory for the log, `restore.log`, and for the socket on which pages are asked for, `lazy-pages.socket`.
    pub work: PathBuf,
    /// The root file system, itself a mount; `None` for tasks that were dumped in the mount namespace that CRIU is in.
    pub root: Option<PathBuf>,
    /// Of a lazy dump: a page service listens on `lazy-pages.socket`, and serves until the tasks have all their pages.
    pub lazy: bool,
    /// What the external resources of the dump are here: `mnt[KEY]:PATH`, as `criu restore --external` takes it.
    pub external: Vec<String>,
    /// What confines the tasks here, as `criu restore --lsm-profile` takes it, in place of what did where they were dumped.
    /// If that was another security module, CRIU refuses the images, unless they come by [`Awaiting::restore`].
    pub confinement: Option<String>,
}

/// A CRIU that has its request, and waits for the first of its images. Dropping it ends it.
#[derive(Debug)]
pub struct Awaiting {
    /// Both ends of a pipe that CRIU takes for the first image. Once nobody has it, also since this process is dead, CRIU gives up.
    first: File,
    worker: Worker,
    /// Where CRIU looks for images.
    folder: PathBuf,
    confinement: Option<String>,
    rights: Rights,
    /// The seccomp filters that every task must have.
    filters: Vec<Vec<u8>>,
    _open: Directories,
}

/// A restore that is complete but for the first instruction. Dropping it cancels.
#[derive(Debug)]
pub struct HeldRestore {
    worker: Worker,
    tree: Tree,
    root: u32,
    rights: Rights,
    released: bool,
}

impl Worker {
    /// Restores, and holds the tasks before their first instruction. Packets are [kept away](super) until the release.
    ///
    /// The tasks will be children of whoever takes CRIU's orphans: the nearest subreaper above this process, or init. A task
    /// that asked to die with its parent (`PR_SET_PDEATHSIG`) does so when CRIU, its parent at first, ends after the release.
    ///
    /// # Errors
    /// [`Error::Refused`] by CRIU, [`Error::Late`] at the deadline, and what else breaks. Nothing is left, unless it is
    /// [`Error::Gone`]: of a CRIU that somebody has killed, tasks may be left that will never run. They are in its cgroups.
    pub fn restore(mut self, restore: &Restore, deadline: Instant) -> Result<HeldRestore, Error> {
        let _open = self.request(restore)?;
        self.hold(None, deadline)
    }

    /// Has CRIU begin before there are images: meanwhile it tries out what the kernel can, which takes 2 to 8 ms. The directory that
    /// `restore` names is made here, and filled by [`Awaiting::restore`].
    ///
    /// # Errors
    /// Those of the directories, and that CRIU is gone.
    pub fn await_images(mut self, restore: &Restore) -> Result<Awaiting, Error> {
        let folder = restore.images.clone();
        let pipe = || {
            fs::create_dir(&folder)?;
            let first = folder.join(FIRST);
            mkfifo(&first, Mode::S_IRUSR | Mode::S_IWUSR)?;
            File::options().read(true).write(true).open(first)
        };
        let first = pipe().map_err(|source| Error::Folder { folder: folder.clone(), source })?;
        let _open = self.request(restore)?;
        let confinement = restore.confinement.clone();
        Ok(Awaiting { first, worker: self, folder, confinement, rights: Rights::ALL, filters: Vec::new(), _open })
    }

    /// What CRIU may still have to open is open as long as the result lives.
    fn request(&mut self, restore: &Restore) -> Result<Directories, Error> {
        let directories = Directories::open(&restore.images, &restore.work)?;
        let root = restore.root.as_ref().map(|path| match path.to_str() {
            Some(path) => Ok(path.to_owned()),
            None => Err(Error::Name { path: path.clone() }),
        });
        let mut opts = directories.options(LOG, restore.lazy, &restore.external);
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
                // It may wait for pages that nobody will send, and then cannot end in order.
                self.kill();
            }
        })?;
        let root = root.and_then(|pid| u32::try_from(pid).ok());
        let Some(root) = root else { return Err(Error::Garbled { what: "post-restore without a pid".into() }) };
        let tree = Tree::of(root)?;
        Ok(HeldRestore { worker: self, tree, root, rights: Rights::ALL, released: false })
    }
}

impl Awaiting {
    /// Refuses tasks that may do more than the process that holds their container's place: images may come from whoever
    /// wants to reach this host. If that gets no new privileges (`no_new_privs`), nor do they.
    ///
    /// # Errors
    /// [`Error::System`] if that process is gone.
    pub fn within(mut self, holder: u32) -> Result<Self, Error> {
        self.rights = Rights::given(holder)?;
        if self.rights.filtered {
            self.filters = seccomp::filters_of(holder).map_err(Error::system("read the container's seccomp filter"))?;
        }
        Ok(self)
    }

    /// As [`Worker::restore`], with the images of a directory of the same file system, unless there is something to read from another
    /// before all is restored, be it the end. Whatever they say, the tasks get mounts and processes of their own.
    ///
    /// # Errors
    /// As there, [`Error::Folder`] if the images cannot be read, [`Error::Exceeds`] if they give tasks too many rights, and
    /// [`Error::CalledOff`] by the other.
    pub fn restore(
        self,
        images: &Path,
        unless: Option<BorrowedFd<'_>>,
        deadline: Instant,
    ) -> Result<HeldRestore, Error> {
        let Self { first, worker, folder, confinement, rights, filters, _open } = self;
        let reads = || worker.lives() && Instant::now() < deadline;
        let given = give(first, images, &folder, confinement.as_deref(), rights, &filters, reads);
        let unreadable = |source| Error::Folder { folder: images.into(), source };
        given.map_err(|error| error.downcast().unwrap_or_else(unreadable))?;
        let mut held = worker.hold(unless, deadline)?;
        held.rights = rights;
        Ok(held)
    }
}

/// Puts images where CRIU looks for them, and the first into its pipe.
fn give(
    mut first: File,
    images: &Path,
    folder: &Path,
    confinement: Option<&str>,
    rights: Rights,
    filters: &[Vec<u8>],
    reads: impl Fn() -> bool,
) -> io::Result<()> {
    for image in fs::read_dir(images)? {
        let image = image?;
        if image.file_name() != FIRST {
            fs::hard_link(image.path(), folder.join(image.file_name()))?;
        }
    }
    seccomp::require(folder, filters)?;
    let content = fs::read(images.join(FIRST));
    let content = content.map_err(|error| io::Error::new(error.kind(), format!("{FIRST}: {error}")))?;
    first.write_all(&confined::apart(&confined::fit(folder, content, confinement, rights)?)?)?;
    // CRIU may not have come so far yet, and what is in a pipe is gone when nobody has it.
    while rustix::io::ioctl_fionread(&first)? > 0 && reads() {
        std::thread::sleep(READING);
    }
    Ok(())
}

impl HeldRestore {
    /// The restored tasks, which are frozen.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Lets the tasks run, and gives the process id of their root. Whoever calls this has made sure that no other copy does.
    ///
    /// Once they may run they are not killed, whatever becomes of CRIU: [`Tree::root`] of [`tree`](Self::tree), taken before,
    /// tells how it ends.
    ///
    /// # Errors
    /// What CRIU met in its last steps, or [`Error::Late`] at the deadline: the tasks are killed.
    pub fn release(self, deadline: Instant) -> Result<u32, Error> {
        self.release_if(|_| Ok(()), deadline)
    }

    /// As [`Self::release`], if `check` accepts the tasks. It runs when they have their final credentials and descriptors, and
    /// have not run an instruction.
    ///
    /// # Errors
    /// Also [`Error::Exceeds`], and [`Error::Unconfined`] with the reason of `check`.
    pub fn release_if(
        mut self,
        check: impl FnOnce(&Tree) -> Result<(), String>,
        deadline: Instant,
    ) -> Result<u32, Error> {
        const ACTION: &str = "resume the restored tasks";
        let checked = self.go_on_to(Some(LAST), ACTION, deadline).and_then(|()| {
            // CRIU's helpers are gone by now.
            let tasks = Tree::of(self.root)?;
            self.rights.check(&tasks)?;
            check(&tasks).map_err(|reason| Error::Unconfined { reason })
        });
        if let Err(error) = checked {
            // Before CRIU, which holds them: they would run when it dies.
            self.tree.kill();
            self.worker.kill();
            return Err(error);
        }
        self.worker.spare();
        self.released = true;
        match self.go_on_to(None, ACTION, deadline) {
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
        self.worker.wait(deadline);
        Ok(self.root)
    }

    /// Lets CRIU go on until it has come to a point, or to its end. Neither comes if somebody has killed the tasks: CRIU waits
    /// for a thread of theirs that waits for CRIU.
    fn go_on_to(&mut self, point: Option<&str>, action: &'static str, deadline: Instant) -> Result<(), Error> {
        self.worker.acknowledge(action, true)?;
        loop {
            match self.worker.run_to(point, None, action, deadline.min(Instant::now() + LOOK)) {
                Err(Error::Late { .. }) if Instant::now() < deadline && !self.tree.was_killed() => {}
                ended => return ended.map(drop),
            }
        }
    }

    /// Undoes everything: the tasks are killed before their first instruction, and are gone when this returns.
    ///
    /// # Errors
    /// [`Error::Alive`]: killed, they cannot run, but something still holds them in the kernel.
    pub fn cancel(mut self, deadline: Instant) -> Result<(), Error> {
        self.undo();
        self.tree.wait(deadline)
    }

    fn undo(&mut self) {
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
