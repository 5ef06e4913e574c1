//! Names the TCP connections within a container that an unpatched CRIU resets: it restores one end, whose data or FIN then meets
//! no peer. It also lets data reach one end after that was dumped.

use std::collections::BTreeSet;

use procfs::net::{TcpNetEntry, TcpState};
use procfs::process::Process;

use super::{NEEDS_PATCHES, Obstacle, Terms, Tree};

pub(super) fn losses(tree: &Tree, terms: Terms) -> Option<Obstacle> {
    let first = Process::new(tree.pids().next().filter(|_| !terms.has_patches())?.cast_signed()).ok()?;
    let open: Vec<_> = [first.tcp(), first.tcp6()]
        .into_iter()
        .flatten()
        .flatten()
        .filter(|one| one.inode != 0 || one.tx_queue > 1)
        .collect();
    let ends =
        |one: &TcpNetEntry| [one.local_address, one.remote_address].map(|end| (end.ip().to_canonical(), end.port()));
    let reversed: BTreeSet<_> = open.iter().map(ends).map(|[local, peer]| [peer, local]).collect();
    let sends = |one: &&TcpNetEntry| one.tx_queue > 0 || one.state != TcpState::Established;
    let [(_, port), (_, other)] = open.iter().filter(sends).map(ends).find(|ends| reversed.contains(ends))?;
    let object = format!("has a busy or half-closed TCP connection between its ports {port} and {other}");
    Some(Obstacle::of_container(object, NEEDS_PATCHES).passing())
}
