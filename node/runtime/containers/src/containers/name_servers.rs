//! Stores a container's own name servers for the site's DNS server, and opens the sockets by which that asks them.
//!
//! The sockets are in the container's network namespace, as with Docker, so the site reaches no server that the container cannot.
//! The list is among the container's files, and so follows its revisions. `name-servers/ADDRESS` in the state directory links to it.

use std::fs::{self, DirBuilder};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use godwit_os::namespace::in_namespace;
use godwit_protocol::ContainerId;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use serde::{Deserialize, Serialize};

use super::Containers;
use crate::blocking::on_thread;
use crate::config::Config;
use crate::disk::{read_json, write_json_synced};
use crate::migration::process::Init;
use crate::{Deploy, ErrorKind};

const LINKS: &str = "name-servers";

/// The name servers that a container has in place of the host's.
#[derive(Debug, Serialize, Deserialize)]
pub struct NameServers {
    pub container: ContainerId,
    address: Ipv4Addr,
    /// Addresses, or the names of containers.
    pub servers: Vec<String>,
}

impl Config {
    fn name_servers_link(&self, address: Ipv4Addr) -> PathBuf {
        self.state.join(LINKS).join(address.to_string())
    }

    pub(crate) fn name_servers(&self, address: Ipv4Addr) -> Option<NameServers> {
        // A revision may have given the container another address.
        read_json(&self.name_servers_link(address)).ok()?.filter(|found: &NameServers| found.address == address)
    }
}

pub(super) fn write(config: &Config, deploy: &Deploy) -> Result<(), ErrorKind> {
    let (container, address, servers) = (deploy.container, deploy.address.0, deploy.options.network.dns.clone());
    if servers.is_empty() {
        return Ok(());
    }
    let (directory, link) = (config.files_dir(container), config.name_servers_link(address));
    for path in [&directory, &config.state.join(LINKS)] {
        DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(ErrorKind::io("create", path))?;
    }
    let file = directory.join("name-servers.json");
    write_json_synced(&file, &NameServers { container, address, servers })?;
    drop(fs::remove_file(&link));
    let relative = Path::new("..").join(file.strip_prefix(&config.state).unwrap_or(&file));
    let synced = |()| fs::File::open(config.state.join(LINKS))?.sync_all();
    symlink(relative, &link).and_then(synced).map_err(ErrorKind::io("link", &link))
}

/// Deletes the link of a container whose files are gone.
pub(super) fn remove(config: &Config, deploy: &Deploy) {
    let link = config.name_servers_link(deploy.address.0);
    if !link.exists() {
        drop(fs::remove_file(link));
    }
}

impl Containers {
    pub(super) async fn socket_in(
        &self,
        container: ContainerId,
        server: SocketAddr,
        is_tcp: bool,
    ) -> Result<OwnedFd, ErrorKind> {
        let known = self.inits.lock().get(&container).copied().filter(|init| init.lives());
        let init = match known {
            Some(init) => init,
            None => {
                let init = Init::of(self.expect(container).await?.pid.ok_or(ErrorKind::NotRunning)?)?;
                let mut inits = self.inits.lock();
                inits.retain(|_, init| init.lives());
                *inits.entry(container).or_insert(init)
            }
        };
        let family = if server.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let kind = if is_tcp { SocketType::STREAM } else { SocketType::DGRAM };
        let open = move || Ok(socket_with(family, kind, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC, None)?);
        on_thread(move || {
            in_namespace(init.pid, "net", open).map_err(ErrorKind::io("open a socket in", Path::new("/proc")))
        })
        .await
    }
}
