//! Writes the files that are bound into a container: configuration files and directories, secrets, and its init program.
//!
//! The init program comes from the first site and travels in the directory of `spec.json`, because a restored process needs the
//! very file that it has mapped.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use godwit_copy::directories;
use godwit_oci::remount::{Remount, VolumePart};
use godwit_options::{RunOptions, VolumeMount, is_path_volume};
use godwit_protocol::ContainerId;

use super::job::JobLogs;
use super::pod::PodRuns;
use crate::admission::{Admitted, SiteLimits};
use crate::config::Config;
use crate::disk::{read_at_most, write_json_synced};
use crate::{Deploy, ErrorKind};

/// The statically linked init programs of Docker's and Podman's packages.
const INIT_PROGRAMS: [&str; 6] = [
    "/usr/libexec/docker/docker-init",
    "/usr/bin/docker-init",
    "/usr/sbin/docker-init",
    "/usr/bin/tini-static",
    "/usr/bin/catatonit",
    "/usr/libexec/podman/catatonit",
];

const INIT_MAX: u64 = 8 << 20;

/// The init program's name, here and in the directory that travels.
const INIT: &str = "init";

/// Writes the files of a new container. `spec_dir` has the init program of one that arrives.
pub(super) fn write(config: &Config, deploy: &Deploy, spec_dir: Option<&Path>) -> Result<(), ErrorKind> {
    PodRuns(config).create(deploy, spec_dir)?;
    JobLogs(config).create(deploy, spec_dir)?;
    super::name_servers::write(config, deploy)?;
    let (directory, bound) = (config.files_dir(deploy.container), config.bound_files(deploy));
    if bound.is_empty() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(ErrorKind::io("create", &directory))?;
    let put = |path: &Path, content: &[u8], (mode, uid, gid)| {
        let mut file = File::create(path)?;
        file.write_all(content)?;
        fchown(&file, Some(uid), Some(gid))?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.sync_all()
    };
    for (file, (path, _)) in deploy.options.files.iter().zip(&bound) {
        let content = BASE64.decode(file.content.as_bytes()).map_err(io::Error::other);
        content
            .and_then(|content| put(path, &content, (file.mode, file.uid, file.gid)))
            .map_err(ErrorKind::io("write", path))?;
    }
    directories::unpack_all(&deploy.options, &deploy.volumes, &bound[deploy.options.files.len()..])
        .map_err(ErrorKind::io("unpack into", &directory))?;
    if !deploy.options.volume_mounts.is_empty() {
        write_json_synced(&config.remounts_file(deploy.container), &remounts(&deploy.options))?;
    }
    if deploy.options.init {
        let from = spec_dir.map_or_else(host_init, |directory| Ok(directory.join(INIT)))?;
        let program = read_at_most(&from, INIT_MAX).map_err(ErrorKind::io("read", &from))?;
        put(&directory.join(INIT), &program, (0o755, 0, 0)).map_err(ErrorKind::io("write into", &directory))?;
    }
    File::open(&directory).and_then(|directory| directory.sync_all()).map_err(ErrorKind::io("sync", &directory))
}

/// Keeps the limits of a new container beside its files, for each start and restore at this site.
pub(super) fn write_limits(config: &Config, container: ContainerId, admitted: &Admitted) -> Result<(), ErrorKind> {
    let (directory, file) = (config.files_dir(container), config.limits_file(container));
    if *admitted.limits() == SiteLimits::default() && !file.exists() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(ErrorKind::io("create", &directory))?;
    write_json_synced(&file, admitted.limits())
}

/// Adds a container's init program, its devices' builds, and its progress in a Pod or as a job, to the directory that travels.
pub(super) fn send(config: &Config, deploy: &Deploy, spec_dir: &Path) -> Result<(), ErrorKind> {
    PodRuns(config).send(deploy.container, spec_dir)?;
    JobLogs(config).send(deploy.container, spec_dir)?;
    super::devices::send(config, deploy.container, spec_dir)?;
    let from = config.files_dir(deploy.container).join(INIT);
    if deploy.options.init {
        fs::copy(&from, spec_dir.join(INIT)).map_err(ErrorKind::io("copy", &from))?;
    }
    Ok(())
}

pub(super) fn remove(config: &Config, container: ContainerId) -> Result<(), ErrorKind> {
    drop(fs::remove_file(config.edits_file(container)));
    let directory = config.files_dir(container);
    match godwit_os::disk::remove_tree(&directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(ErrorKind::io("remove", &directory)(error)),
        _ => Ok(()),
    }
}

fn host_init() -> Result<PathBuf, ErrorKind> {
    let missing = || ErrorKind::Unsupported("`--init` needs an init program at this site: apt-get install tini".into());
    INIT_PROGRAMS.into_iter().map(PathBuf::from).find(|path| path.is_file()).ok_or_else(missing)
}

/// The list of a container's mounts of named volumes, for the OCI runtime.
fn remounts(options: &RunOptions) -> Vec<Remount> {
    let remount = |mount: &VolumeMount| {
        let part = match (is_path_volume(&mount.volume), mount.file) {
            (false, _) => VolumePart::Whole,
            (true, false) => VolumePart::Directory,
            (true, true) => VolumePart::File,
        };
        let from = options.named_volumes.get(&mount.volume)?.clone();
        Some(Remount { from, part, to: mount.path.clone(), read_only: mount.read_only })
    };
    options.volume_mounts.iter().filter_map(remount).collect()
}
