//! Resolves the names of the vehicle's containers for its programs.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use godwit_dns::{Names, Server};
use tokio::sync::watch;

use crate::status::{Container, Status};

struct OwnContainers(watch::Receiver<Status>);

impl Names for OwnContainers {
    fn admits(&self, _: IpAddr) -> bool {
        true
    }

    async fn resolve(&self, _: IpAddr, name: &str) -> Vec<Ipv4Addr> {
        let is_named =
            |one: &&Container| one.aliases.iter().chain([&one.name]).any(|its| its.eq_ignore_ascii_case(name));
        self.0.borrow().containers.iter().filter(is_named).map(|one| one.address).collect()
    }

    fn upstream(&self) -> Vec<SocketAddr> {
        Vec::new()
    }
}

/// Serves DNS at an address. Other names are refused, so a resolver asks its next server.
///
/// # Errors
/// If the address cannot be bound.
pub async fn serve(address: SocketAddr, status: watch::Receiver<Status>) -> io::Result<()> {
    tokio::spawn(Server::bind(address).await?.run(OwnContainers(status)));
    Ok(())
}
