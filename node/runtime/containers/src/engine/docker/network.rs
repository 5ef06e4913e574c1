//! Keeps Docker out of its containers' network: disables Docker's own, and writes what Docker then leaves out.
//!
//! Our OCI runtime connects a container at each start, as its [marker](godwit_oci::endpoint) says. The files of `/etc` that name hosts
//! are bound as Docker binds its own, so that a container has the same mounts at sites of every release.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bollard::models::ContainerCreateBody;
use godwit_dataplane::{resolver, veth};
use godwit_oci::endpoint::MARKERS;

use super::DockerRuntime;
use super::shelter::make_dir;
use crate::disk::write_json;
use crate::engine::{Container, Engine, etc, network};
use crate::{Deploy, ErrorKind};

impl DockerRuntime {
    pub(super) fn disable_network(&self, body: &mut ContainerCreateBody, deploy: &Deploy) {
        let options = &deploy.options;
        if !options.has_mesh_network() {
            return;
        }
        body.network_disabled = Some(true);
        let host = body.host_config.get_or_insert_default();
        host.network_mode = Some("none".into());
        let (directory, access) =
            (self.config.files_dir(deploy.container), if options.read_only { "ro" } else { "rw" });
        for name in etc::NAMES {
            let at = format!("/etc/{name}");
            if !options.host.binds_at(&at) && options.carried().all(|(path, _)| *path != at) {
                host.binds.get_or_insert_default().push(format!("{}:{at}:{access},z", directory.join(name).display()));
            }
        }
    }

    /// Writes the files of `/etc`. One that is up to date stays, so that a start needs no room on the disk.
    pub(super) async fn write_etc(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        if !deploy.options.has_mesh_network() {
            return Ok(());
        }
        let (directory, name_servers) =
            (self.config.files_dir(deploy.container), resolver::set_up(&self.config.firewall).await);
        make_dir(&directory).map_err(ErrorKind::io("create", &directory))?;
        // `resolv.conf` first: it is the only one that a container on Docker's network has.
        for (name, text) in etc::files(deploy, &name_servers, self.config.range.gateway()).into_iter().rev() {
            let path = directory.join(name);
            write_if_changed(&path, &text).map_err(ErrorKind::io("write", &path))?;
        }
        Ok(())
    }

    pub(super) fn endpoint_marker(&self, id: &str) -> PathBuf {
        self.config.run.join(MARKERS).join(id)
    }

    /// Has our OCI runtime connect a container at each start from now until the machine's next boot.
    pub(super) fn write_endpoint(&self, id: &str, deploy: &Deploy) -> Result<(), ErrorKind> {
        if !deploy.has_own_veth() {
            return Ok(());
        }
        let markers = self.config.run.join(MARKERS);
        fs::create_dir_all(&markers).map_err(ErrorKind::io("create", &markers))?;
        let endpoint = veth::endpoint(deploy.container, deploy.address, &deploy.options.network, self.config.range);
        write_json(&self.endpoint_marker(id), &endpoint)
    }

    /// Writes what a container's next start reads.
    pub(super) async fn prepare_network(&self, found: &Container) -> Result<(), ErrorKind> {
        let deploy = found.spec()?.deploy;
        let written = self.write_etc(&deploy).await;
        if self.is_on_old_network(&found.id).await? {
            // It has Docker's files, or those of its last start.
            return Ok(());
        }
        written.and_then(|()| self.write_endpoint(&found.id, &deploy))
    }

    /// Connects a running container that our OCI runtime has not connected: one on Docker's network, which lacks only its rules, or one
    /// that was started by hand before this site. A failure is logged, because the container may have exited.
    pub(super) async fn connect_late(&self, id: &str, deploy: &Deploy) {
        if deploy.has_own_veth()
            && !veth::is_plugged(deploy.container)
            && let Ok(Container { pid: Some(pid), .. }) = self.inspect_id(id).await
            && let Err(cause) = network::connect(deploy, self.config.range, pid).await
        {
            tracing::warn!(container = %deploy.container, %cause, "cannot connect a running container");
        }
    }

    /// Writes the markers that a boot has deleted, and connects the containers that need it.
    pub(super) async fn connect_all(self) {
        for (container, id) in self.ids(None).await.unwrap_or_default() {
            let Ok(spec) = self.inspect_id(&id).await.and_then(|found| found.spec()) else { continue };
            if matches!(self.is_on_old_network(&id).await, Ok(false))
                && let Err(cause) = self.write_endpoint(&id, &spec.deploy)
            {
                tracing::warn!(%container, %cause, "`docker start` would leave a container without its network");
            }
            self.connect_late(&id, &spec.deploy).await;
        }
    }
}

fn write_if_changed(path: &Path, text: &str) -> std::io::Result<()> {
    // The container can write to the file, which may so have any size.
    let has_size = path.metadata().is_ok_and(|file| file.len() == text.len() as u64);
    if has_size && fs::read(path).is_ok_and(|found| found == text.as_bytes()) {
        return Ok(());
    }
    fs::write(path, text)?;
    fs::set_permissions(path, Permissions::from_mode(0o644))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::docker::testing::engine;
    use crate::spec::tests::spec;

    #[tokio::test]
    async fn only_a_container_on_the_meshs_network_gets_the_sites_files_and_no_network_from_docker() {
        let (socket, mut deploy) = (tempfile::NamedTempFile::new().unwrap(), spec().deploy);
        let (engine, mut body) = (engine(socket.path()), ContainerCreateBody::default());
        engine.disable_network(&mut body, &deploy);
        assert_eq!(body.network_disabled, Some(true));
        let binds = body.host_config.unwrap().binds.unwrap();
        let targets = Vec::from_iter(binds.iter().filter_map(|bind| bind.split(':').nth(1)));
        assert_eq!(targets, ["/etc/hosts", "/etc/hostname", "/etc/resolv.conf"]);

        deploy.options.network.disabled = true;
        let mut body = ContainerCreateBody::default();
        engine.disable_network(&mut body, &deploy);
        assert_eq!(body, ContainerCreateBody::default());
    }
}
