//! Carries socket options and multicast memberships. CRIU restores only a few of the options, and no membership.
//!
//! Invariant: only options of [`OPTIONS`], [`RARE`] and [`TUNING`] are set, to values that need no capability.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, IPPROTO_UDP, SOL_NETLINK, SOL_PACKET, SOL_SOCKET, c_int};
use nix::errno::Errno;
use nix::sys::socket::{SockaddrStorage, getsockname};
use serde::{Deserialize, Serialize};

use super::multicast::{self, Group, Membership};

/// The options of each level: name and number. The numbers are the same on x86-64 and arm64.
type Table = &'static [(c_int, &'static [(&'static str, c_int)])];

#[rustfmt::skip]
const OPTIONS: Table = &[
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
        ("IPV6_FLOWINFO", 11), ("IPV6_UNICAST_HOPS", 16), ("IPV6_MULTICAST_IF", 17), ("IPV6_MULTICAST_HOPS", 18),
        ("IPV6_MULTICAST_LOOP", 19), ("IPV6_MTU_DISCOVER", 23), ("IPV6_RECVERR", 25), ("IPV6_MULTICAST_ALL", 29),
        ("IPV6_FLOWINFO_SEND", 33), ("IPV6_RECVPKTINFO", 49), ("IPV6_RECVHOPLIMIT", 51), ("IPV6_RECVHOPOPTS", 53),
        ("IPV6_RECVRTHDR", 56), ("IPV6_RECVDSTOPTS", 58), ("IPV6_RECVPATHMTU", 60), ("IPV6_DONTFRAG", 62),
        ("IPV6_RECVTCLASS", 66), ("IPV6_TCLASS", 67), ("IPV6_AUTOFLOWLABEL", 70), ("IPV6_ADDR_PREFERENCES", 72),
        ("IPV6_MINHOPCOUNT", 73), ("IPV6_RECVORIGDSTADDR", 74), ("IPV6_RECVFRAGSIZE", 77), ("IPV6_CHECKSUM", 7),
    ]),
    (IPPROTO_TCP, &[
        ("TCP_NODELAY", 1), ("TCP_CORK", 3), ("TCP_KEEPIDLE", 4), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 6),
        ("TCP_SYNCNT", 7), ("TCP_LINGER2", 8), ("TCP_DEFER_ACCEPT", 9),
        ("TCP_THIN_LINEAR_TIMEOUTS", 16), ("TCP_USER_TIMEOUT", 18), ("TCP_FASTOPEN", 23), ("TCP_NOTSENT_LOWAT", 25),
        ("TCP_SAVE_SYN", 27), ("TCP_INQ", 36), ("TCP_TX_DELAY", 37),
    ]),
    (IPPROTO_UDP, &[("UDP_NO_CHECK6_TX", 101), ("UDP_NO_CHECK6_RX", 102), ("UDP_SEGMENT", 103), ("UDP_GRO", 104)]),
    (SOL_NETLINK, &[
        ("NETLINK_PKTINFO", 3), ("NETLINK_BROADCAST_ERROR", 4), ("NETLINK_NO_ENOBUFS", 5), ("NETLINK_CAP_ACK", 10),
        ("NETLINK_EXT_ACK", 11), ("NETLINK_GET_STRICT_CHK", 12),
    ]),
];

/// The rarer options. Each is zero by default.
#[rustfmt::skip]
const RARE: Table = &[
    (SOL_SOCKET, &[
        ("SO_WIFI_STATUS", 41), ("SO_NOFCS", 43), ("SO_LOCK_FILTER", 44), ("SO_TXTIME", 61), ("SO_TIMESTAMPING_NEW", 65),
        ("SO_RCVMARK", 75), ("SO_RCVPRIORITY", 82),
    ]),
    (IPPROTO_IP, &[("IP_ROUTER_ALERT", 5), ("IP_PASSSEC", 18), ("IP_UNICAST_IF", 50)]),
    (IPPROTO_IPV6, &[
        ("IPV6_2292PKTINFO", 2), ("IPV6_2292HOPOPTS", 3), ("IPV6_2292DSTOPTS", 4), ("IPV6_2292RTHDR", 5),
        ("IPV6_2292HOPLIMIT", 8), ("IPV6_ROUTER_ALERT_ISOLATE", 30), ("IPV6_RECVERR_RFC4884", 31), ("IPV6_UNICAST_IF", 76),
    ]),
    (SOL_PACKET, &[("PACKET_TX_HAS_OFF", 19), ("PACKET_IGNORE_OUTGOING", 23)]),
];

/// The options that only tune. If the target's kernel refuses one, the socket continues with the default.
#[rustfmt::skip]
const TUNING: Table = &[
    (SOL_SOCKET, &[("SO_TXREHASH", 74)]),
    (IPPROTO_TCP, &[
        ("TCP_MAXSEG", 2), ("TCP_WINDOW_CLAMP", 10), ("TCP_CONGESTION", 13), ("TCP_FASTOPEN_CONNECT", 30),
        ("TCP_FASTOPEN_NO_COOKIE", 34), ("TCP_RTO_MAX_MS", 44), ("TCP_RTO_MIN_US", 45), ("TCP_DELACK_MAX_US", 46),
    ]),
    (SOL_PACKET, &[("PACKET_QDISC_BYPASS", 20)]),
];

/// Bytes of the longest option value: the name of a congestion control algorithm.
const VALUE_MAX: usize = 16;

/// An option's level, name and number.
#[derive(Clone, Copy)]
struct SocketOption(c_int, &'static str, c_int);

/// The options of a kind of socket, with their values in a new one.
type Defaults = Vec<(SocketOption, Option<Vec<u8>>)>;

/// The options of a socket that differ from a new one's, and its multicast groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Settings {
    options: BTreeMap<String, Vec<u8>>,
    groups: Vec<Membership>,
}

/// A socket's family, type and protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Kind([c_int; 3]);

/// Reads the sockets of one container.
#[derive(Default)]
pub(super) struct Reader {
    defaults: BTreeMap<Kind, Defaults>,
    /// The groups that any socket in the container's network has joined.
    groups: Option<BTreeSet<Group>>,
}

impl Reader {
    pub fn read(&mut self, pid: u32, socket: BorrowedFd<'_>) -> io::Result<Settings> {
        let kind = Kind::of(socket)?;
        let is_connected = rustix::net::getpeername(socket).is_ok();
        let mut options = BTreeMap::new();
        for (option, default) in self.defaults.entry(kind).or_insert_with(|| kind.defaults()) {
            // In a connection these report the kernel's current estimates.
            if is_connected && matches!(option.1, "TCP_MAXSEG" | "TCP_WINDOW_CLAMP") {
                continue;
            }
            let Some(value) = option.read(socket) else { continue };
            let is_set_by_criu = option.1 == "SO_REUSEPORT" && kind.has_level(IPPROTO_TCP);
            if is_set_by_criu || default.as_ref().map_or_else(|| is_set(&value), |default| *default != value) {
                options.insert(option.1.to_owned(), value);
            }
        }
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
        let mut priority = [0; size_of::<c_int>()];
        get(socket, SOL_SOCKET, libc::SO_PRIORITY, &mut priority)?;
        let repair = |option: SocketOption| match self.options.get(option.1) {
            Some(value) if option.read(socket).as_ref() != Some(value) => option.write(socket, value),
            _ => Ok(()),
        };
        for option in rows(OPTIONS).chain(rows(RARE)) {
            repair(option).map_err(|errno| io::Error::other(format!("set {}: {errno}", option.1)))?;
        }
        for option in rows(TUNING) {
            let _ = repair(option);
        }
        // Setting `IP_TOS` overwrites the priority that CRIU has restored.
        if self.options.contains_key("IP_TOS") {
            set(socket, SOL_SOCKET, libc::SO_PRIORITY, &priority)?;
        }
        self.groups.iter().try_for_each(|membership| membership.join(socket))
    }
}

fn rows(table: Table) -> impl Iterator<Item = SocketOption> {
    table.iter().flat_map(|(level, options)| options.iter().map(|(name, number)| SocketOption(*level, name, *number)))
}

fn is_set(value: &[u8]) -> bool {
    value.iter().any(|byte| *byte != 0)
}

impl SocketOption {
    /// The option's value. An interface is given by its name, because indexes differ between hosts.
    fn read(self, socket: BorrowedFd<'_>) -> Option<Vec<u8>> {
        let (Self(level, name, number), mut buffer) = (self, [0; VALUE_MAX]);
        // Read only the flags of `SO_TIMESTAMPING`: setting its longer form would bind a hardware clock.
        let room = if name.starts_with("SO_TIMESTAMPING") { size_of::<c_int>() } else { VALUE_MAX };
        let length = get(socket, level, number, &mut buffer[..room]).ok()?;
        let index = match name {
            "IPV6_MULTICAST_IF" => u32::from_ne_bytes(*buffer.first_chunk()?),
            "IP_UNICAST_IF" | "IPV6_UNICAST_IF" => u32::from_be_bytes(*buffer.first_chunk()?),
            _ => return buffer.get(..length).map(<[u8]>::to_vec),
        };
        (index != 0).then(|| multicast::name_of(socket, index).ok())?.map(String::into_bytes)
    }

    fn write(self, socket: BorrowedFd<'_>, value: &[u8]) -> Result<(), Errno> {
        let Self(level, name, number) = self;
        let index = || multicast::index_of(socket, &String::from_utf8_lossy(value));
        let set_interface = |interface: &[u8]| match set(socket, level, number, interface) {
            // The socket was bound to a device later, which overrides the option.
            Err(Errno::EINVAL) => Ok(()),
            result => result,
        };
        match name {
            "IP_MULTICAST_IF" => set_interface(value),
            "IPV6_MULTICAST_IF" => set_interface(&index()?.to_ne_bytes()),
            "IP_UNICAST_IF" | "IPV6_UNICAST_IF" => set_interface(&index()?.to_be_bytes()),
            // Other clocks need a capability.
            "SO_TXTIME" if !value.starts_with(&libc::CLOCK_MONOTONIC.to_ne_bytes()) => Ok(()),
            _ => set(socket, level, number, value),
        }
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
            SOL_PACKET => family == libc::AF_PACKET,
            IPPROTO_IP => is_ip,
            IPPROTO_IPV6 => family == libc::AF_INET6,
            _ => is_ip && kind != libc::SOCK_RAW && protocol == level,
        }
    }

    fn defaults(self) -> Defaults {
        // The host may forbid ping sockets. Their defaults are UDP's.
        let fresh = self.open().or_else(|| Self([self.0[0], self.0[1], 0]).open());
        let all = [OPTIONS, RARE, TUNING].into_iter().flat_map(rows).filter(|option| self.has_level(option.0));
        // In an accepted connection the kernel uses the multicast fields for other things.
        let settable = all.filter(|option| !(self.is_stream() && option.1.contains("MULTICAST")));
        settable.map(|option| (option, fresh.as_ref().and_then(|fresh| option.read(fresh.as_fd())))).collect()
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
