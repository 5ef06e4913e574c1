//! The work directory of one container's handoff, on tmpfs: its sockets, CRIU's logs and marker files. A reboot loses it, together
//! with the processes.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use godwit_protocol::ContainerId;
use nix::mount::{MntFlags, umount2};

use crate::ErrorKind;

/// One container's directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkDir {
    root: PathBuf,
    lost: PathBuf,
}

impl WorkDir {
    /// Below `run`, which holds one directory for each container that moves.
    #[must_use]
    pub fn of(run: &Path, container: ContainerId) -> Self {
        let root = run.join("containers").join(container.to_string());
        Self { lost: root.join("lost"), root }
    }

    /// Of a container that comes here. That it lost pages is written down below `state`, on disk: its source has the
    /// only copy then, also after a reboot.
    #[must_use]
    pub fn arriving(run: &Path, state: &Path, container: ContainerId) -> Self {
        Self { lost: state.join("lost").join(container.to_string()), ..Self::of(run, container) }
    }

    /// Makes it, for the owner only.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn make(&self) -> Result<(), ErrorKind> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700).create(self.work()).map_err(ErrorKind::io("create", &self.root))?;
        let losses = self.lost.parent().unwrap_or(&self.root);
        builder.create(losses).map_err(ErrorKind::io("create", losses))
    }

    /// The directory itself: a prepared container's annotation names it.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// CRIU's logs, and the socket on which it hands over what lacks pages.
    #[must_use]
    pub fn work(&self) -> PathBuf {
        self.root.join("work")
    }

    /// Where the process listens that holds the container's dump.
    #[must_use]
    pub fn holder(&self) -> PathBuf {
        self.root.join("holder.sock")
    }

    /// Where the process listens that guards missing pages.
    #[must_use]
    pub fn guard(&self) -> PathBuf {
        self.root.join("guard.sock")
    }

    /// There when the container was ended because pages that it lacked will never come.
    #[must_use]
    pub fn lost(&self) -> PathBuf {
        self.lost.clone()
    }

    /// Nobody wants the pages any more that will never come.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn forget_loss(&self) -> Result<(), ErrorKind> {
        match fs::remove_file(&self.lost) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(ErrorKind::io("remove", &self.lost)(error)),
            _ => Ok(()),
        }
    }

    /// Notes that the source of an arriving container has lost its frozen copy.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn note_source_lost(&self) -> Result<(), ErrorKind> {
        if self.lost.exists() {
            // A reboot has taken the directory.
            self.make()?;
        }
        match fs::write(self.source_lost(), "") {
            // Without the directory, the container waits for no page.
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(ErrorKind::io("write in", &self.root)(error)),
            _ => Ok(()),
        }
    }

    pub(crate) fn is_source_lost(&self) -> bool {
        self.source_lost().exists()
    }

    pub(crate) fn source_lost(&self) -> PathBuf {
        self.root.join("source-lost")
    }

    /// There while the container stands because its source is silent.
    #[must_use]
    pub fn stands(&self) -> PathBuf {
        self.root.join("stands")
    }

    /// There once the container has run here, until it lacks nothing.
    #[must_use]
    pub fn ran(&self) -> PathBuf {
        self.root.join("ran")
    }

    /// Exists once a stop was ordered during post-copy, or post-copy has stalled. An exit with code 0 then completes no work.
    pub(crate) fn disturbed(&self) -> PathBuf {
        self.root.join("disturbed")
    }

    /// There once a member of a group that has exited has all its files here. Its start only keeps its layer mounted.
    pub fn exited(&self) -> PathBuf {
        self.root.join("exited")
    }

    /// Exists once a move of files has begun to stop the container, which an abort must then start. After a reboot the site does.
    pub fn stopping(&self) -> PathBuf {
        self.root.join("stopping")
    }

    /// Exists if the engine's start call returns before the restore.
    pub(crate) fn detached(&self) -> PathBuf {
        self.root.join(godwit_oci::DETACHED)
    }

    /// Exists if the images must pass the verifier.
    pub(crate) fn verify(&self) -> PathBuf {
        self.root.join(godwit_oci::VERIFY)
    }

    /// Where CRIU hands over what lacks pages; it knows the name by itself.
    #[must_use]
    pub fn lazy_pages(&self) -> PathBuf {
        self.work().join("lazy-pages.socket")
    }

    /// Removes it with all that is in it. What is mounted there is unmounted and not emptied: the container may have it.
    pub fn clear(&self) {
        if let Err(cause) = self.forget_loss() {
            tracing::warn!(%cause, "cannot remove a handoff's marker file");
        }
        for mounted in fs::read_dir(self.root.join(godwit_oci::MOUNTS)).into_iter().flatten().flatten() {
            // Each runtime that was killed has left one mount here.
            while umount2(&mounted.path(), MntFlags::MNT_DETACH).is_ok() {}
            if let Err(error) = fs::remove_dir(mounted.path()) {
                tracing::warn!(folder = %mounted.path().display(), %error, "cannot remove a handoff's work directory");
                return;
            }
        }
        match godwit_os::disk::remove_tree(&self.root) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(folder = %self.root.display(), %error, "cannot remove a handoff's work directory");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Needs root.
    #[test]
    fn stacked_mounts_do_not_keep_a_directory_from_being_cleared() {
        let run = tempfile::tempdir().unwrap();
        let work_dir = WorkDir::of(run.path(), ContainerId([1; 16]));
        let point = work_dir.root().join(godwit_oci::MOUNTS).join("%2fdev");
        fs::create_dir_all(&point).unwrap();
        for _ in 0..2 {
            nix::mount::mount(Some("tmpfs"), &point, Some("tmpfs"), nix::mount::MsFlags::empty(), None::<&str>)
                .unwrap();
        }
        work_dir.clear();
        assert!(!work_dir.root().exists());
    }

    #[test]
    fn the_longest_directory_that_the_settings_accept_has_room_for_all_sockets() {
        let run = "/".repeat(godwit_options::engine::RUN_DIR_BYTES_MAX);
        let work_dir = WorkDir::of(Path::new(&run), ContainerId([0xff; 16]));
        for socket in
            [work_dir.holder(), work_dir.guard(), work_dir.lazy_pages(), work_dir.root().join(godwit_oci::SOCKET)]
        {
            // `sun_path` in unix(7), without the zero at its end.
            assert!(socket.as_os_str().len() <= 107, "{}", socket.display());
        }
    }

    #[test]
    fn it_is_for_the_owner_only_and_goes_whole() {
        use std::os::unix::fs::PermissionsExt;
        let run = tempfile::tempdir().unwrap();
        let work_dir = WorkDir::of(run.path(), ContainerId([1; 16]));
        work_dir.make().unwrap();
        work_dir.make().unwrap();
        assert_eq!(fs::metadata(work_dir.root()).unwrap().permissions().mode() & 0o777, 0o700);
        work_dir.clear();
        work_dir.clear();
        assert!(!work_dir.root().exists());
    }

    #[test]
    fn the_loss_of_pages_outlives_a_restart_of_the_machine_and_not_the_handoff() {
        let (run, state) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let work_dir = || WorkDir::arriving(run.path(), state.path(), ContainerId([1; 16]));
        work_dir().make().unwrap();
        fs::write(work_dir().lost(), "").unwrap();
        godwit_os::disk::remove_tree(run.path().join("containers")).unwrap();
        assert!(work_dir().lost().exists());
        work_dir().clear();
        assert!(!work_dir().lost().exists());
    }
}
