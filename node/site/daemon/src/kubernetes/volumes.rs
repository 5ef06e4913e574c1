//! Gives the deployment of a Pod's container its `emptyDir` volumes, its mounts of claims, and the Pod's `fsGroup`.

use std::collections::BTreeSet;

use godwit_api::view::Deploy;
use godwit_kube::{Member, MountSource, PodTemplate, SiteMount};
use godwit_oci::member::SHM;
use godwit_options::{PodMount, PodVolumes, build};
use godwit_protocol::bounded::{List, Text};

/// The size of an unshared volume in memory, if neither it nor its container has a limit.
const UNLIMITED_BYTES: u64 = 4 << 30;

/// Completes a deployment that has its memory limit and its `pod_member`.
pub(super) fn apply(pod: &PodTemplate, member: &Member, deploy: &mut Deploy) -> Result<(), String> {
    let all = pod.members().iter().map(|one| one.template.site_mounts()).collect::<Result<Vec<_>, _>>()?.concat();
    let (fs_group, trusts_root) = member.template.fs_group()?;
    let mut volumes = build!(PodVolumes { fs_group, trusts_root, ..PodVolumes::default() });
    for SiteMount { volume, source, sub_path, path, read_only, .. } in member.template.site_mounts()? {
        let is_private =
            sub_path.is_empty() && !read_only && all.iter().filter(|one| one.volume == volume).count() == 1;
        let (source, is_claim) = match source {
            MountSource::Memory(size) if is_private => {
                add_tmpfs(deploy, path, size, fs_group);
                continue;
            }
            MountSource::Memory(size) => {
                volumes.in_memory.insert(volume.clone(), size.unwrap_or(PodVolumes::SMALL_BYTES));
                (volume, false)
            }
            MountSource::Disk => (volume, false),
            MountSource::Claim(claim) => (claim, true),
        };
        volumes.mounts.push(build!(PodMount { source, is_claim, sub_path, path, read_only }));
    }
    let names: BTreeSet<_> = volumes.mounts.iter().filter(|mount| !mount.is_claim).map(|mount| &mount.source).collect();
    let paths = names.into_iter().map(|name| Text::clipped(&PodVolumes::empty_dir_path(name))).collect();
    deploy.volumes = List::new(paths).map_err(|_| "more than 16 emptyDir volumes in a container cannot move")?;
    if let Some(its) = &mut deploy.options.pod_member {
        its.volumes = volumes;
    }
    Ok(())
}

/// A tmpfs of the container's own counts towards its memory limit, also after a move.
fn add_tmpfs(deploy: &mut Deploy, path: String, size: Option<u64>, group: Option<u32>) {
    let size = size.or(Some(deploy.memory_bytes.0).filter(|limit| *limit > 0)).unwrap_or(UNLIMITED_BYTES);
    if path == SHM {
        deploy.options.shm_size_bytes = Some(size);
    } else {
        let access = group.map_or_else(|| "mode=1777".to_owned(), |group| format!("mode=3777,gid={group}"));
        deploy.options.tmpfs.insert(path, format!("exec,{access},size={size}"));
    }
}
