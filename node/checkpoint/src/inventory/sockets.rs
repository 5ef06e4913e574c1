//! Carries socket options and multicast memberships. CRIU restores only a few of the options, and no membership.
//!
//! Invariant: only options of [`OPTIONS`] are set, and none of them needs a capability.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, IPPROTO_UDP, SOL_NETLINK, SOL_SOCKET, c_int};
use nix::errno::Errno;
use nix::sys::socket::{SockaddrStorage, getsockname};
use serde::{Deserialize, Serialize};

use super::multicast::{self, Group, Membership};

/// The options of each level: name and number. The numbers are the same on x86-64 and arm64.
#[rustfmt::skip]
const OPTIONS: [(c_int, &[(&str, c_int)]); 6] = [
    (SOL_SOCKET, &[
        ("SO_BROADCAST", 6), ("SO_KEEPALIVE", 9), ("SO_OOBINLINE", 10), ("SO_LINGER", 13), ("SO_REUSEPORT", 15),
        ("SO_PASSCRED", 16), ("SO_RCVLOWAT", 18), ("SO_TIMESTAMP", 29), ("SO_TIMESTAMPNS", 35), ("SO_TIMESTAMPING", 37),
        ("SO_RXQ_OVFL", 40), ("SO_PEEK_OFF", 42), ("SO_SELECT_ERR_QUEUE", 45), ("SO_MAX_PACING_RATE", 47),
        ("SO_ZEROCOPY", 60), ("SO_TIMESTAMP_NEW", 63), ("SO_TIMESTAMPNS_NEW", 64), ("SO_PASSPIDFD", 76),
        ("SO_PASSRIGHTS", 83),
    ]),
    (IPPROTO_IP, &[
        ("IP_TOS", 1), ("IP_TTL", 2), ("IP_RECVOPTS", 6), ("IP_RETOPTS", 7), ("IP_PKTINFO", 8), ("IP_MTU_DISCOVER", 10),
        ("IP_RECVERR", 11), ("IP_RECVTTL", 12), ("IP_RECVTOS", 13), ("IP_FREEBIND", 15), ("IP_RECVORIGDSTADDR", 20),
        ("IP_MINTTL", 21), ("IP_CHECKSUM", 23), ("IP_BIND_ADDRESS_NO_PORT", 24), ("IP_RECVFRAGSIZE", 25),
        ("IP_RECVERR_RFC4884", 26), ("IP_MULTICAST_IF", 32), ("IP_MULTICAST_TTL", 33), ("IP_MULTICAST_LOOP", 34),
        ("IP_MULTICAST_ALL", 49), ("IP_LOCAL_PORT_RANGE", 51),
    ]),
    (IPPROTO_IPV6, &[
        ("IPV6_FLOWINFO", 11), ("IPV6_UNICAST_HOPS", 16), (BY_INTERFACE, 17), ("IPV6_MULTICAST_HOPS", 18),
        ("IPV6_MULTICAST_LOOP", 19), ("IPV6_MTU_DISCOVER", 23), ("IPV6_RECVERR", 25), ("IPV6_MULTICAST_ALL", 29),
        ("IPV6_FLOWINFO_SEND", 33), ("IPV6_RECVPKTINFO", 49), ("IPV6_RECVHOPLIMIT", 51), ("IPV6_RECVHOPOPTS", 53),
        ("IPV6_RECVRTHDR", 56), ("IPV6_RECVDSTOPTS", 58), ("IPV6_RECVPATHMTU", 60), ("IPV6_DONTFRAG", 62),
        ("IPV6_RECVTCLASS", 66), ("IPV6_TCLASS", 67), ("IPV6_AUTOFLOWLABEL", 70), ("IPV6_ADDR_PREFERENCES", 72),
        ("IPV6_MINHOPCOUNT", 73), ("IPV6_RECVORIGDSTADDR", 74), ("IPV6_RECVFRAGSIZE", 77),
    ]),
    (IPPROTO_TCP, &[
        ("TCP_NODELAY", 1), ("TCP_CORK", 3), ("TCP_KEEPIDLE", 4), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 6),
        ("TCP_SYNCNT", 7), ("TCP_LINGER2", 8), ("TCP_DEFER_ACCEPT", 9), (CONGESTION, 13),
        ("TCP_THIN_LINEAR_TIMEOUTS", 16), ("TCP_USER_TIMEOUT", 18), ("TCP_FASTOPEN", 23), ("TCP_NOTSENT_LOWAT", 25),
        ("TCP_SAVE_SYN", 27), ("TCP_INQ", 36), ("TCP_TX_DELAY", 37),
    ]),
    (IPPROTO_UDP, &[("UDP_NO_CHECK6_TX", 101), ("UDP_NO_CHECK6_RX", 102), ("UDP_SEGMENT", 103), ("UDP_GRO", 104)]),
    (SOL_NETLINK, &[
        ("NETLINK_PKTINFO", 3), ("NETLINK_BROADCAST_ERROR", 4), ("NETLINK_NO_ENOBUFS", 5), ("NETLINK_CAP_ACK", 10),
        ("NETLINK_EXT_ACK", 11), ("NETLINK_GET_STRICT_CHK", 12),
    ]),
];

/// The option whose value is an interface index. It is carried as the interface's name, because indexes differ between hosts.
const BY_INTERFACE: &str = "IPV6_MULTICAST_IF";

/// The congestion control option. If the target lacks the algorithm, the connection continues with the target's default.
const CONGESTION: &str = "TCP_CONGESTION";

/// Bytes of the longest option value: the name of a congestion control algorithm.
const VALUE_MAX: usize = 16;

type Values = BTreeMap<String, Vec<u8>>;

/// The options of a socket that differ from a new one's, and its multicast groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settings {
    options: Values,
    groups: Vec<Membership>,
}

/// A socket's family, type and protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind([c_int; 3]);

/// Reads the sockets of one container.
#[derive(Default)]
pub(super) struct Reader {
    defaults: BTreeMap<Kind, Values>,
    /// The groups that any socket in the container's network has joined.
    groups: Option<BTreeSet<Group>>,
}

impl Reader {
    pub fn read(&mut self, pid: u32, socket: BorrowedFd<'_>) -> io::Result<Settings> {
        let kind = Kind::of(socket)?;
        let defaults = match self.defaults.entry(kind) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(kind.open().map(|fresh| kind.values(fresh.as_fd())).unwrap_or_default()),
        };
        let mut options = kind.values(socket);
        options.retain(|name, value| {
            let is_set_by_criu = name == "SO_REUSEPORT" && kind.has_level(IPPROTO_TCP);
            is_set_by_criu || defaults.get(name).map_or(value.iter().any(|byte| *byte != 0), |it| it != value)
        });
        let mut groups = Vec::new();
        if kind.has_level(IPPROTO_IP) && !kind.is_stream() {
            let joined = self.groups.get_or_insert_with(|| multicast::groups(pid));
            groups.extend(joined.iter().filter_map(|group| Membership::of(socket, group)));
        }
        Ok(Settings { options, groups })
    }

    /// A socket's kind, name, options and groups, for the inventory.
    pub fn describe(&mut self, pid: u32, socket: BorrowedFd<'_>) -> io::Result<BTreeMap<String, String>> {
        let Settings { options, groups } = self.read(pid, socket)?;
        let text = |value: &[u8]| match value.try_into() {
            Ok(number) if !value.iter().all(u8::is_ascii_alphanumeric) => c_int::from_ne_bytes(number).to_string(),
            _ => value.escape_ascii().to_string(),
        };
        let mut all: BTreeMap<_, _> = options.iter().map(|(name, value)| (name.clone(), text(value))).collect();
        all.extend(groups.iter().map(Membership::describe));
        all.insert("kind".to_owned(), Kind::of(socket)?.0.map(|part| part.to_string()).join(" "));
        if let Ok(name) = getsockname::<SockaddrStorage>(socket.as_raw_fd()) {
            all.insert("name".to_owned(), name.to_string());
        }
        Ok(all)
    }
}

impl Settings {
    pub fn repair(&self, socket: BorrowedFd<'_>) -> io::Result<()> {
        let current = Kind::of(socket)?.values(socket);
        for (level, options) in OPTIONS {
            for (name, number) in options {
                let Some(value) = self.options.get(*name).filter(|value| current.get(*name) != Some(value)) else {
                    continue;
                };
                let set = match *name {
                    BY_INTERFACE => multicast::index_of(socket, &String::from_utf8_lossy(value))
                        .and_then(|index| set(socket, level, *number, &index.to_ne_bytes())),
                    CONGESTION => set(socket, level, *number, value).or(Ok(())),
                    _ => set(socket, level, *number, value),
                };
                set.map_err(|errno| io::Error::other(format!("set {name}: {errno}")))?;
            }
        }
        self.groups.iter().try_for_each(|membership| membership.join(socket))
    }
}

impl Kind {
    fn of(socket: BorrowedFd<'_>) -> Result<Self, Errno> {
        let number = |option| {
            let mut value = [0; size_of::<c_int>()];
            get(socket, SOL_SOCKET, option, &mut value).map(|_| c_int::from_ne_bytes(value))
        };
        Ok(Self([number(libc::SO_DOMAIN)?, number(libc::SO_TYPE)?, number(libc::SO_PROTOCOL)?]))
    }

    /// A new socket of this kind. A packet socket gets no protocol, so that it receives nothing.
    fn open(self) -> Option<OwnedFd> {
        let [family, kind, protocol] = self.0;
        let protocol = if family == libc::AF_PACKET { 0 } else { protocol };
        // SAFETY: `socket` takes no pointers, and a descriptor that it returns is new and has no other owner.
        unsafe {
            Errno::result(libc::socket(family, kind | libc::SOCK_CLOEXEC, protocol))
                .ok()
                .map(|fd| OwnedFd::from_raw_fd(fd))
        }
    }

    fn is_stream(self) -> bool {
        self.0[1] == libc::SOCK_STREAM
    }

    fn has_level(self, level: c_int) -> bool {
        let [family, kind, protocol] = self.0;
        let is_ip = [libc::AF_INET, libc::AF_INET6].contains(&family);
        match level {
            SOL_SOCKET => true,
            SOL_NETLINK => family == libc::AF_NETLINK,
            IPPROTO_IP => is_ip,
            IPPROTO_IPV6 => family == libc::AF_INET6,
            _ => is_ip && kind != libc::SOCK_RAW && protocol == level,
        }
    }

    /// The values of all options that this kernel has for the socket.
    fn values(self, socket: BorrowedFd<'_>) -> Values {
        let levels = OPTIONS.iter().filter(|(level, _)| self.has_level(*level));
        let all = levels.flat_map(|(level, options)| options.iter().map(|(name, number)| (*level, *name, *number)));
        // In an accepted connection the kernel uses the multicast fields for other things.
        let settable = all.filter(|(_, name, _)| !(self.is_stream() && name.contains("MULTICAST")));
        let read = |(level, name, number): (c_int, &str, c_int)| {
            let mut buffer = [0; VALUE_MAX];
            // Read only the flags of `SO_TIMESTAMPING`: setting its longer form would bind a hardware clock.
            let room = if name == "SO_TIMESTAMPING" { size_of::<c_int>() } else { VALUE_MAX };
            let length = get(socket, level, number, &mut buffer[..room]).ok()?;
            let mut value = buffer.get(..length)?.to_vec();
            if name == BY_INTERFACE {
                value = multicast::name_of(socket, u32::from_ne_bytes(*value.first_chunk()?)).ok()?.into_bytes();
            }
            Some((name.to_owned(), value))
        };
        settable.filter_map(read).collect()
    }
}

/// getsockopt(2). Returns the value's length.
pub(super) fn get(socket: BorrowedFd<'_>, level: c_int, option: c_int, value: &mut [u8]) -> Result<usize, Errno> {
    let mut length = libc::socklen_t::try_from(value.len()).map_err(|_| Errno::EINVAL)?;
    // SAFETY: `value` is writable for `length` bytes, the most that the kernel writes. For `MCAST_MSFILTER` the bound is the
    // source count in `value` instead, and the caller sizes the buffer for that count.
    let answer =
        unsafe { libc::getsockopt(socket.as_raw_fd(), level, option, value.as_mut_ptr().cast(), &raw mut length) };
    Errno::result(answer).map(|_| length as usize)
}

/// Sets a socket option from raw bytes, by setsockopt(2).
pub(super) fn set(socket: BorrowedFd<'_>, level: c_int, option: c_int, value: &[u8]) -> Result<(), Errno> {
    let length = libc::socklen_t::try_from(value.len()).map_err(|_| Errno::EINVAL)?;
    // SAFETY: `value` is readable for `length` bytes, the most that the kernel reads.
    Errno::result(unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, value.as_ptr().cast(), length) })
        .map(drop)
}
