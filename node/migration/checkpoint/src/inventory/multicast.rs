//! Finds the multicast groups of a socket, and joins them again (RFC 3678).
//!
//! The kernel lists groups only by interface. A socket is a member of those for which it has a source filter.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::BorrowedFd;

use libc::c_int;
use nix::errno::Errno;
use rustix::net::netdevice;
use serde::{Deserialize, Serialize};

use super::sockets::{get, set};

/// The layout of `struct group_filter` on 64-bit hosts. `struct group_req` ends before the mode.
const GROUP: usize = 8;
const MODE: usize = 136;
const COUNT: usize = 140;
const SOURCES: usize = 144;
const ADDRESS: usize = 128;

/// The most source addresses read from a filter; above the defaults of `igmp_max_msf` and `mld_max_msf`.
const SOURCES_MAX: u32 = 128;

/// A multicast group on an interface.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Group {
    interface: String,
    address: IpAddr,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    group: Group,
    /// The filter mode: true if only `sources` are accepted (`MCAST_INCLUDE`), false if they are blocked.
    includes: bool,
    sources: Vec<IpAddr>,
}

/// The multicast groups joined in the network namespace of a process.
pub(super) fn groups(pid: u32) -> BTreeSet<Group> {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/net/{file}")).unwrap_or_default();
    let (mut groups, mut interface) = (BTreeSet::new(), String::new());
    for line in read("igmp").lines().skip(1) {
        let mut words = line.split([' ', '\t', ':']).filter(|word| !word.is_empty());
        if !line.starts_with('\t') {
            words.nth(1).unwrap_or_default().clone_into(&mut interface);
        } else if let Some(bits) = words.next().and_then(|word| u32::from_str_radix(word, 16).ok()) {
            groups.insert(Group { interface: interface.clone(), address: Ipv4Addr::from(bits.to_ne_bytes()).into() });
        }
    }
    groups.extend(read("igmp6").lines().filter_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let interface = words.next()?.to_owned();
        Some(Group { interface, address: Ipv6Addr::from_bits(u128::from_str_radix(words.next()?, 16).ok()?).into() })
    }));
    groups
}

impl Group {
    fn level(&self) -> c_int {
        if self.address.is_ipv4() { libc::IPPROTO_IP } else { libc::IPPROTO_IPV6 }
    }

    /// Encodes the group as a `struct group_req`, which is also the start of a `struct group_filter`.
    fn request(&self, socket: BorrowedFd<'_>) -> Result<Vec<u8>, Errno> {
        let mut request = index_of(socket, &self.interface)?.to_ne_bytes().to_vec();
        request.resize(GROUP, 0);
        request.extend(storage(self.address));
        Ok(request)
    }
}

impl Membership {
    pub fn of(socket: BorrowedFd<'_>, group: &Group) -> Option<Self> {
        let mut filter = group.request(socket).ok()?;
        filter.extend([0, SOURCES_MAX].map(u32::to_ne_bytes).as_flattened());
        filter.resize(SOURCES + ADDRESS * SOURCES_MAX as usize, 0);
        get(socket, group.level(), libc::MCAST_MSFILTER, &mut filter).ok()?;
        let number = |at: usize| filter[at..].first_chunk().map_or(0, |bytes| c_int::from_ne_bytes(*bytes));
        let source = |storage: &[u8]| match group.address {
            IpAddr::V4(_) => storage[4..].first_chunk::<4>().map(|octets| IpAddr::from(*octets)),
            IpAddr::V6(_) => storage[8..].first_chunk::<16>().map(|octets| IpAddr::from(*octets)),
        };
        let sources = filter[SOURCES..].chunks(ADDRESS).take(usize::try_from(number(COUNT)).ok()?).filter_map(source);
        Some(Self { group: group.clone(), includes: number(MODE) == libc::MCAST_INCLUDE, sources: sources.collect() })
    }

    pub fn describe(&self) -> (String, String) {
        let mode = if self.includes { "include" } else { "exclude" };
        let sources: Vec<String> = self.sources.iter().map(ToString::to_string).collect();
        (
            format!("group {} on {}", self.group.address, self.group.interface),
            format!("{mode} [{}]", sources.join(", ")),
        )
    }

    pub fn join(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        let join = || {
            let mut filter = self.group.request(socket)?;
            match set(socket, self.group.level(), libc::MCAST_JOIN_GROUP, &filter) {
                Ok(()) | Err(Errno::EADDRINUSE) if self.sources.is_empty() => return Ok(()),
                Ok(()) | Err(Errno::EADDRINUSE) => {}
                Err(errno) => return Err(errno),
            }
            let mode = if self.includes { libc::MCAST_INCLUDE } else { libc::MCAST_EXCLUDE };
            let count = c_int::try_from(self.sources.len()).map_err(|_| Errno::EINVAL)?;
            filter.extend([mode, count].map(c_int::to_ne_bytes).as_flattened());
            filter.extend(self.sources.iter().copied().flat_map(storage));
            set(socket, self.group.level(), libc::MCAST_MSFILTER, &filter)
        };
        join().map_err(|errno| io::Error::other(format!("join the group {}: {errno}", self.group.address)))
    }
}

/// Encodes an address as a `struct sockaddr_storage`.
fn storage(address: IpAddr) -> [u8; ADDRESS] {
    let (mut storage, family) = ([0; ADDRESS], if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 });
    storage[..2].copy_from_slice(&libc::sa_family_t::try_from(family).unwrap_or(0).to_ne_bytes());
    match address {
        IpAddr::V4(four) => storage[4..8].copy_from_slice(&four.octets()),
        IpAddr::V6(six) => storage[8..24].copy_from_slice(&six.octets()),
    }
    storage
}

/// The index of an interface in the socket's network namespace.
pub(super) fn index_of(socket: BorrowedFd<'_>, name: &str) -> Result<u32, Errno> {
    netdevice::name_to_index(socket, name).map_err(|errno| Errno::from_raw(errno.raw_os_error()))
}

/// The name of an interface in the socket's network namespace.
pub(super) fn name_of(socket: BorrowedFd<'_>, index: u32) -> io::Result<String> {
    Ok(netdevice::index_to_name(socket, index)?)
}
