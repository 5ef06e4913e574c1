//! Gives the deployment of a Pod's container its `emptyDir` volumes, its mounts of claims, and the Pod's `fsGroup`.

use std::collections::BTreeSet;

use godwit_api::view::Deploy;
use godwit_kube::{Member, MountSource, PodTemplate, SiteMount};
use godwit_options::{PodMount, PodVolumes};
use godwit_protocol::bounded::{List, Text};

/// The size of a volume in memory with one mount, if neither it nor its container has a limit.
const UNLIMITED_BYTES: u64 = 4 << 30;

/// Completes a deployment that has its memory limit and its `pod_member`.
pub(super) fn apply(pod: &PodTemplate, member: &Member, deploy: &mut Deploy) -> Result<(), String> {
    let all = pod.members().iter().map(|one| one.template.site_mounts()).collect::<Result<Vec<_>, _>>()?.concat();
    let (fs_group, trusts_root) = member.template.fs_group()?;
    let mut volumes = PodVolumes { fs_group, trusts_root, ..PodVolumes::default() };
    for SiteMount { volume, source, sub_path, path, read_only, .. } in member.template.site_mounts()? {
        let (source, is_claim) = match source {
            // The site keeps the tmpfs, which therefore outlasts a restart of the container.
            MountSource::Memory(size) => {
                let default = match (all.iter().filter(|one| one.volume == volume).count(), deploy.memory_bytes.0) {
                    (1, 0) => UNLIMITED_BYTES,
                    (1, limit) => limit,
                    _ => PodVolumes::SMALL_BYTES,
                };
                volumes.in_memory.insert(volume.clone(), size.unwrap_or(default));
                (volume, false)
            }
            MountSource::Disk => (volume, false),
            MountSource::Claim(claim) => (claim, true),
        };
        volumes.mounts.push(PodMount { source, is_claim, sub_path, path, read_only });
    }
    let names: BTreeSet<_> = volumes.mounts.iter().filter(|mount| !mount.is_claim).map(|mount| &mount.source).collect();
    let paths = names.into_iter().map(|name| Text::clipped(&PodVolumes::empty_dir_path(name))).collect();
    deploy.volumes = List::new(paths).map_err(|_| "more than 16 emptyDir volumes in a container cannot move")?;
    if let Some(its) = &mut deploy.options.pod_member {
        its.volumes = volumes;
    }
    Ok(())
}
