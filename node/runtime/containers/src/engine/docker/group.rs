//! Gives the members of a group their shared volumes, and keeps Docker out of a network namespace that they share.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, symlink};

use bollard::models::ContainerCreateBody;
use godwit_os::file::WriteOptions;
use tokio::sync::Mutex;

use super::DockerRuntime;
use crate::engine::etc;
use crate::{Deploy, ErrorKind};

/// Begins Docker's name for a group's volume.
const SHARED: &str = "godwit-";

/// Held while a member is created or a group's volumes are deleted, so that no new member gets a volume that is about to go.
pub(super) static SHARING: Mutex<()> = Mutex::const_new(());

/// Whether Docker's name is that of a group's volume.
pub(super) fn is_shared(volume: &str) -> bool {
    volume.starts_with(SHARED)
}

impl DockerRuntime {
    /// Docker's name and the mount point of each named volume of a member.
    pub(super) fn group_volumes(&self, deploy: &Deploy) -> Vec<(String, String)> {
        let Some(group) = deploy.group_key() else { return Vec::new() };
        let (mesh, named) = (self.config.mesh.short(), deploy.options.named_volumes.iter());
        // Docker refuses the `+` of a path volume's name.
        let hashed = |name: &str| blake3::hash(name.as_bytes()).to_hex();
        named.map(|(name, at)| (format!("{SHARED}{mesh}-{group}-{:.32}", hashed(name)), at.clone())).collect()
    }

    pub(super) fn join_group(&self, body: &mut ContainerCreateBody, deploy: &Deploy) -> Result<(), ErrorKind> {
        let host = body.host_config.get_or_insert_default();
        let binds = host.binds.get_or_insert_default();
        binds.extend(self.group_volumes(deploy).iter().map(|(name, at)| format!("{name}:{at}")));
        if deploy.shares_network() {
            binds.extend(self.write_host_names(deploy)?);
            (host.network_mode, host.port_bindings) = (Some("none".into()), None);
            (body.network_disabled, body.networking_config, body.exposed_ports) = (Some(true), None, None);
        }
        Ok(())
    }

    /// Writes the files that Docker gives only to containers with a network, and returns their binds.
    fn write_host_names(&self, deploy: &Deploy) -> Result<Vec<String>, ErrorKind> {
        let (directory, options) = (self.config.files_dir(deploy.container), &deploy.options);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&directory)
            .map_err(ErrorKind::io("create", &directory))?;
        // Our OCI runtime looks for this link beside the source of `/etc/hostname`.
        let link = directory.join(godwit_oci::HANDOFF_LINK);
        let _ = fs::remove_file(&link);
        symlink(self.work_dir(deploy.container).root(), &link).map_err(ErrorKind::io("create", &link))?;
        let (mut binds, access) = (Vec::new(), if options.read_only { "ro" } else { "rw" });
        for (name, text) in
            [("hosts", etc::hosts(deploy, self.config.range.gateway())), ("hostname", etc::hostname(deploy) + "\n")]
        {
            let (path, at) = (directory.join(name), format!("/etc/{name}"));
            if !options.host.binds_at(&at) && options.files.iter().all(|file| file.path != at) {
                godwit_os::file::write(&path, text, WriteOptions::DURABLE.mode(0o644))
                    .map_err(ErrorKind::io("write", &path))?;
                binds.push(format!("{}:{at}:{access},z", path.display()));
            }
        }
        Ok(binds)
    }

    /// Removes those volumes of a removed member that no other member has.
    pub(super) async fn remove_group_volumes(&self, deploy: &Deploy) {
        for (name, _) in self.group_volumes(deploy) {
            let _turn = SHARING.lock().await;
            if let Err(cause) = self.delete_volume(&name).await {
                tracing::warn!(name, %cause, "cannot remove a group's volume");
            }
        }
    }
}
