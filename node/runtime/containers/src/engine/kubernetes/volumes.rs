//! Sets up the volumes of a Pod's container, and lists its mounts for the ticket.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use godwit_oci::member::SHM;
use godwit_options::volume::CONTENT;
use godwit_options::{PodMount, is_path_volume};
use godwit_os::disk::give_to_group;
use oci_spec::runtime::Mount;

use super::Kubernetes;
use super::sub_paths::PinnedParts;
use crate::blocking::on_thread;
use crate::engine::runc::bundle;
use crate::engine::{Container, Engine};
use crate::{Deploy, ErrorKind, Spec};

/// containerd's size of `/dev/shm`.
const SHM_BYTES: u64 = 64 << 20;

/// An `emptyDir` hides what the image has there, and everybody may write to it.
fn empty(volume: &Path, group: Option<u32>) -> io::Result<()> {
    godwit_os::disk::remove_tree(volume).and_then(|()| fs::create_dir(volume))?;
    fs::set_permissions(volume, Permissions::from_mode(0o777))?;
    group.map_or(Ok(()), |group| give_to_group(volume, group, false))
}

impl Kubernetes {
    /// Sets up those `emptyDir` volumes of a new container that no other member has yet.
    pub(super) async fn create_empty_dirs(&self, id: &str, deploy: &Deploy) -> Result<(), ErrorKind> {
        let others = self.store.all().await?.into_iter().filter(|other| other.id != id);
        let in_use: BTreeSet<_> = others.flat_map(|other| other.volumes).map(|(_, volume)| volume).collect();
        let group = deploy.options.pod_volumes().and_then(|volumes| volumes.fs_group);
        for (at, volume) in self.store.inspect(id).await?.volumes {
            if deploy.volumes.contains(&at) && !in_use.contains(&volume) {
                empty(&volume, group).map_err(ErrorKind::io("empty", &volume))?;
            }
        }
        self.reconcile_memory_volumes().await
    }

    pub(super) fn pinned_parts(&self, id: &str) -> PinnedParts {
        PinnedParts::of(&self.store.config.run, id)
    }

    /// Unpins the parts of a container that has its own mounts of them, or has ended.
    pub(super) async fn unpin_parts(&self, id: &str) {
        let parts = self.pinned_parts(id);
        drop(tokio::task::spawn_blocking(move || parts.remove()).await);
    }

    /// The mounts that the site gives a container.
    pub(super) async fn mounts(&self, found: &Container, spec: &Spec) -> Result<Vec<Mount>, ErrorKind> {
        let is_arriving = self.work_dir(&found.id)?.root().join(godwit_oci::AWAITED).exists();
        let (parts, found, deploy) = (self.pinned_parts(&found.id), found.clone(), spec.deploy.clone());
        on_thread(move || Volumes { found, deploy, parts, is_arriving }.mounts()).await
    }

    /// Fails if a pinned `subPath` is no longer the file of that name, as after a rename by the file sync.
    pub(super) fn check_pins(&self, id: &str) -> Result<(), ErrorKind> {
        let found = self.with_memory_volumes(self.store.look(id)?);
        let (deploy, parts) = (found.spec()?.deploy, self.pinned_parts(id));
        for (number, mount) in pod_mounts(&deploy).filter(|(_, mount)| !mount.sub_path.is_empty()) {
            let checked = parts.check(number, &root_of(&found, &deploy, mount)?, &mount.sub_path);
            checked.map_err(ErrorKind::io("mount the volume at", Path::new(&mount.path)))?;
        }
        Ok(())
    }
}

fn pod_mounts(deploy: &Deploy) -> impl Iterator<Item = (usize, &PodMount)> {
    deploy.options.pod_volumes().into_iter().flat_map(|volumes| &volumes.mounts).enumerate()
}

/// The directory of a mount's whole volume.
fn root_of(found: &Container, deploy: &Deploy, mount: &PodMount) -> Result<PathBuf, ErrorKind> {
    let source = deploy.options.source_path(mount);
    let Some((at, volume)) = found.volumes.iter().find(|(at, _)| Some(at) == source.as_ref()) else {
        return Err(ErrorKind::Unsupported(format!("the container has no volume for {}", mount.path)));
    };
    let has_content = deploy.volume_named_at(at).is_some_and(|name| is_path_volume(name));
    Ok(if has_content { volume.join(CONTENT) } else { volume.clone() })
}

/// A container's volumes at one start.
struct Volumes {
    found: Container,
    deploy: Deploy,
    parts: PinnedParts,
    is_arriving: bool,
}

impl Volumes {
    fn mounts(&self) -> Result<Vec<Mount>, ErrorKind> {
        let options = &self.deploy.options;
        let listed = pod_mounts(&self.deploy);
        let mut all = listed.map(|(number, mount)| self.bind(number, mount)).collect::<Result<Vec<_>, _>>()?;
        let is_whole = |at: &str| {
            options.pod_member.is_none()
                || !options.tmpfs.contains_key(at)
                    && options.empty_dir_at(at).is_none()
                    && self.deploy.volume_named_at(at).is_none()
        };
        let whole = self.found.volumes.iter().filter(|(at, _)| is_whole(at));
        let whole = whole.map(|(at, from)| bundle::bind(from.clone(), at.into(), &["rbind"]));
        // The sandbox's /dev/shm is bound from the host, and would stay behind.
        let shm = format!("mode=1777,size={}", options.shm_size_bytes.unwrap_or(SHM_BYTES));
        // The template's mount hides a volume that the image declares at the same path.
        for mount in whole.chain([bundle::tmpfs((&SHM.to_owned(), &shm))]) {
            if all.iter().all(|other| other.destination() != mount.destination()) {
                all.push(mount);
            }
        }
        all.extend(options.tmpfs.iter().map(bundle::tmpfs));
        Ok(all)
    }

    fn bind(&self, number: usize, mount: &PodMount) -> Result<Mount, ErrorKind> {
        let root = root_of(&self.found, &self.deploy, mount)?;
        if self.is_arriving {
            // Its files may still be to come. In a cold start a claim without this directory has lost its data.
            drop(fs::create_dir(&root));
        }
        let pinned = self.parts.pin(number, &root, &mount.sub_path);
        let pinned = pinned.map_err(ErrorKind::io("mount the volume at", Path::new(&mount.path)))?;
        let access = if mount.read_only { "ro" } else { "rw" };
        Ok(bundle::bind(pinned, mount.path.clone().into(), &["rbind", "rprivate", access]))
    }
}
