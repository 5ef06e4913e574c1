//! Keeps containers away from Docker's embedded DNS server, which knows nothing of tenants.
//!
//! Docker cannot switch that server off. So each container gets a `resolv.conf` of Godwit's, and firewall rules for the
//! programs that name the server's address themselves.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::PathBuf;

use bollard::models::ContainerCreateBody;
use bollard::query_parameters::InspectContainerOptions;
use godwit_dataplane::resolver;
use godwit_protocol::ContainerId;

use super::DockerRuntime;
use crate::engine::{Container, Engine};
use crate::{Deploy, ErrorKind};

const RESOLV_CONF: &str = "/etc/resolv.conf";

impl DockerRuntime {
    fn resolv_conf(&self, container: ContainerId) -> PathBuf {
        self.config.files_dir(container).join("resolv.conf")
    }

    /// Binds the file as Docker binds its own, so that a container has the same mounts at sites of every release.
    pub(super) fn bind_resolv_conf(&self, body: &mut ContainerCreateBody, deploy: &Deploy) {
        if deploy.options.has_mesh_network()
            && !deploy.options.host.binds_at(RESOLV_CONF)
            && deploy.options.files.iter().all(|file| file.path != RESOLV_CONF)
        {
            let access = if deploy.options.read_only { "ro" } else { "rw" };
            let bind = format!("{}:{RESOLV_CONF}:{access},z", self.resolv_conf(deploy.container).display());
            body.host_config.get_or_insert_default().binds.get_or_insert_default().push(bind);
        }
    }

    /// Writes a container's file. One that is up to date stays, so that a start needs no room on the disk.
    async fn write_resolv_conf(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let (container, name_servers) = (deploy.container, resolver::set_up(self.config.range).await);
        let path = self.resolv_conf(container);
        let text = resolver::resolv_conf(&name_servers) + &deploy.options.network.resolver_lines();
        // The container can write to the file, which may so have any size.
        let has_size = path.metadata().is_ok_and(|file| file.len() == text.len() as u64);
        if has_size && fs::read(&path).is_ok_and(|found| found == text.as_bytes()) {
            return Ok(());
        }
        let write = || {
            DirBuilder::new().recursive(true).mode(0o700).create(self.config.files_dir(container))?;
            fs::write(&path, text)?;
            fs::set_permissions(&path, Permissions::from_mode(0o644))
        };
        write().map_err(ErrorKind::io("write", &path))
    }

    /// Writes the file before a start. A container that an earlier release has created starts without it.
    pub(super) async fn renew_resolv_conf(&self, found: &Container) -> Result<(), ErrorKind> {
        let deploy @ Deploy { container, .. } = found.spec()?.deploy;
        let Err(cause) = self.write_resolv_conf(&deploy).await else { return Ok(()) };
        let mounts = self.docker.inspect_container(&found.id, None::<InspectContainerOptions>).await?.mounts;
        let mut sources = mounts.into_iter().flatten().filter_map(|mount| mount.source.map(PathBuf::from));
        if sources.any(|source| source == self.resolv_conf(container)) { Err(cause) } else { Ok(()) }
    }

    /// Installs the rules by a process of the container. A failure is logged: the container may have exited already.
    pub(super) async fn redirect_embedded_dns(&self, found: &Container, pid: u32) {
        // On the network `host` the rules would be the host's own.
        if found.spec().is_ok_and(|spec| !spec.deploy.options.has_mesh_network()) {
            return;
        }
        let redirected = async {
            resolver::redirect_embedded(self.config.range, found.spec()?.deploy.address.0, pid)
                .await
                .map_err(ErrorKind::from)
        };
        if let Err(cause) = redirected.await {
            tracing::warn!(engine_id = found.id, %cause, "cannot keep a container from Docker's DNS server");
        }
    }

    pub(super) async fn redirect_if_running(&self, id: &str) {
        if let Ok(found @ Container { pid: Some(pid), .. }) = self.inspect_id(id).await {
            self.redirect_embedded_dns(&found, pid).await;
        }
    }

    /// Installs the rules in the containers that an earlier process has started, whose `resolv.conf` may be Docker's.
    pub(super) async fn redirect_all(self) {
        for (_, id) in self.ids(None).await.unwrap_or_default() {
            self.redirect_if_running(&id).await;
        }
    }
}
