//! The site through which each of the latest connections came, by the header of its replies.
//!
//! The table forgets the oldest connections, so that clients cannot fill the memory. Each change is appended to a file in the run
//! directory before its packet is delivered, so a container that sends first after a restart of the daemon still reaches its client.
//! Nothing is synced: a reboot ends the connections too.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};

use godwit_os::file::{self, WriteOptions};
use godwit_protocol::SiteId;
use tracing::warn;

use super::Header;

/// The name of the file in the run directory.
pub(super) const FILE: &str = "return-paths";

/// Entries in each of the table's two generations. Together they take about 4 MB.
pub(super) const CONNECTIONS_MAX: usize = 32 * 1024;

/// A record of the file: two IPv6 or IPv4-mapped addresses, two ports, the protocol and the site.
const RECORD_BYTES: usize = 16 + 16 + 2 + 2 + 1 + 32;

/// The file is written anew after this many appended records, which bounds it to 7 MB.
const APPENDED_MAX: usize = CONNECTIONS_MAX;

/// When `younger` is full, it replaces `older`.
#[derive(Debug, Default)]
pub(super) struct ReturnPaths {
    younger: HashMap<Header, SiteId>,
    older: HashMap<Header, SiteId>,
    path: Option<PathBuf>,
    /// None before the first change, and after a failure until the file is written anew.
    file: Option<File>,
    /// The number of changes until the file is written anew.
    room: usize,
}

impl ReturnPaths {
    /// The table with the paths of this file, which need not exist.
    pub fn open(path: PathBuf) -> Self {
        let mut paths = Self::default();
        for (header, site) in fs::read(&path).unwrap_or_default().as_chunks().0.iter().filter_map(decode) {
            paths.insert(header, site);
        }
        Self { path: Some(path), room: 0, ..paths }
    }

    pub fn get(&self, header: &Header) -> Option<SiteId> {
        self.younger.get(header).or_else(|| self.older.get(header)).copied()
    }

    pub fn insert(&mut self, header: Header, site: SiteId) {
        if self.younger.len() >= CONNECTIONS_MAX {
            self.older = std::mem::take(&mut self.younger);
        }
        if self.younger.insert(header, site) == Some(site) {
            return;
        }
        let Some(room) = self.room.checked_sub(1) else { return self.save() };
        self.room = room;
        if let Some(Err(error)) = self.file.as_mut().map(|file| file.write_all(&encode(header, site))) {
            self.give_up(&error);
        }
    }

    /// Replaces a site's id, after a key rotation.
    pub fn rename(&mut self, old: SiteId, new: SiteId) {
        let sites = self.younger.values_mut().chain(self.older.values_mut());
        if sites.filter(|site| **site == old).map(|site| *site = new).count() > 0 {
            self.save();
        }
    }

    /// Writes the file anew.
    fn save(&mut self) {
        self.room = APPENDED_MAX;
        let Some(path) = &self.path else { return };
        let records: Vec<_> =
            self.older.iter().chain(&self.younger).map(|(header, site)| encode(*header, *site)).collect();
        match replace(path, records.as_flattened()) {
            Ok(file) => self.file = Some(file),
            Err(error) => self.give_up(&error),
        }
    }

    fn give_up(&mut self, error: &io::Error) {
        warn!(%error, "cannot save the return paths: after a restart of the daemon, clients must send first");
        self.file = None;
    }

    #[cfg(test)]
    pub fn entries(&self) -> usize {
        self.younger.len() + self.older.len()
    }
}

/// Replaces a file, and opens it for appending.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<File> {
    file::write(path, bytes, WriteOptions::ATOMIC)?;
    File::options().append(true).open(path)
}

fn encode(Header { from, to, protocol, ports }: Header, site: SiteId) -> [u8; RECORD_BYTES] {
    let octets = |address| match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    };
    let mut record = [0; RECORD_BYTES];
    record[..32].copy_from_slice([from, to].map(octets).as_flattened());
    record[32..36].copy_from_slice(ports.map(u16::to_be_bytes).as_flattened());
    record[36] = protocol;
    record[37..].copy_from_slice(&site.0);
    record
}

fn decode(record: &[u8; RECORD_BYTES]) -> Option<(Header, SiteId)> {
    let address = |at: usize| Some(Ipv6Addr::from(*record.get(at..)?.first_chunk::<16>()?).to_canonical());
    let port = |at: usize| Some(u16::from_be_bytes(*record.get(at..)?.first_chunk()?));
    let header =
        Header { from: address(0)?, to: address(16)?, protocol: *record.get(36)?, ports: [port(32)?, port(34)?] };
    Some((header, SiteId(*record.last_chunk()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: SiteId = SiteId([2; 32]);
    const NEXT: SiteId = SiteId([3; 32]);

    fn reply(client: &str) -> Header {
        Header { from: [10, 50, 0, 2].into(), to: client.parse().unwrap(), protocol: 6, ports: [80, 40_000] }
    }

    #[test]
    fn the_next_process_has_the_latest_path_of_each_connection_also_after_a_torn_write() {
        let run = tempfile::tempdir().unwrap();
        let (path, replies) = (run.path().join("paths"), ["192.0.2.9", "2001:db8::9", "192.0.2.7"].map(reply));
        let found = || replies.map(|reply| ReturnPaths::open(path.clone()).get(&reply));
        let mut paths = ReturnPaths::open(path.clone());
        for (reply, site) in [(0, FIRST), (1, FIRST), (0, NEXT)] {
            paths.insert(replies[reply], site);
        }
        File::options().append(true).open(&path).unwrap().write_all(&[7; 9]).unwrap();
        assert_eq!(found(), [Some(NEXT), Some(FIRST), None]);

        let mut paths = ReturnPaths::open(path.clone());
        paths.insert(replies[2], FIRST);
        assert_eq!(found(), [Some(NEXT), Some(FIRST), Some(FIRST)]);
        paths.rename(FIRST, NEXT);
        assert_eq!(found(), [Some(NEXT); 3]);
    }

    #[test]
    fn a_client_that_changes_its_way_with_each_packet_does_not_fill_the_file() {
        let run = tempfile::tempdir().unwrap();
        let path = run.path().join("paths");
        let mut paths = ReturnPaths::open(path.clone());
        for site in [FIRST, NEXT].into_iter().cycle().take(APPENDED_MAX + 10) {
            paths.insert(reply("192.0.2.9"), site);
        }
        assert!(fs::read(&path).unwrap().len() <= 10 * RECORD_BYTES);
    }
}
