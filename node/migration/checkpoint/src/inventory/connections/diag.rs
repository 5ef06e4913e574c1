//! Lists the TCP sockets without a descriptor by sock_diag(7), and reads `struct tcp_info`.
//!
//! `netlink-packet-sock-diag` has only the request for one address family. That would walk the host's table of connections twice
//! while the container is frozen, so the messages are encoded here.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

use super::wire::{Flow, field};
use crate::inventory::sockets;

const ESTABLISHED: u8 = 1;
pub const SYN_RECV: u8 = 3;
pub const FIN_WAIT1: u8 = 4;
pub const CLOSE: u8 = 7;
pub const CLOSE_WAIT: u8 = 8;
const LAST_ACK: u8 = 9;
const CLOSING: u8 = 11;

/// Bits of `tcpi_options`.
const SACK: u8 = 2;
const WINDOW_SCALE: u8 = 4;

/// `TCPDIAG_GETSOCK`, which lists both families in one pass over the host's table of connections.
const GET_SOCKETS: u16 = 18;
const INET_DIAG_INFO: u16 = 2;

/// Bytes of `struct nlmsghdr`, `struct inet_diag_req` and `struct inet_diag_msg`.
const HEADER: usize = 16;
const REQUEST: u8 = 60;
const MESSAGE: usize = 72;

/// The address of Docker's embedded DNS server, whose sockets are not the container's.
const EMBEDDED_DNS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// The negotiated options of a connection, and its peer's window.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Parameters {
    #[prost(uint32, tag = "1")]
    pub mss: u32,
    #[prost(bool, tag = "2")]
    pub has_sack: bool,
    #[prost(uint32, optional, tag = "3")]
    pub peer_scale: Option<u32>,
    #[prost(uint32, tag = "4")]
    pub own_scale: u32,
    #[prost(uint32, tag = "5")]
    pub snd_wnd: u32,
}

impl Parameters {
    /// The peer's window, as a header states it.
    pub fn window(self) -> u16 {
        u16::try_from(self.snd_wnd >> self.peer_scale.unwrap_or(0).min(14)).unwrap_or(u16::MAX)
    }
}

/// A `struct tcp_info`.
#[derive(Clone, Default)]
pub struct TcpInfo(Vec<u8>);

impl TcpInfo {
    pub fn of(socket: &OwnedFd) -> io::Result<Self> {
        let mut bytes = vec![0; 232];
        sockets::get(socket.as_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, &mut bytes)?;
        Ok(Self(bytes))
    }

    pub fn state(&self) -> u8 {
        self.head()[0]
    }

    pub fn backoff(&self) -> u8 {
        self.head()[4]
    }

    /// The bytes up to `tcpi_options`.
    pub fn head(&self) -> [u8; 6] {
        field(&self.0, 0)
    }

    /// The length of a listener's accept queue, and its backlog.
    pub fn accept_queue(&self) -> (u32, u32) {
        (self.number(24), self.number(28))
    }

    pub fn parameters(&self) -> Parameters {
        let [options, scales] = field(&self.0, 5);
        Parameters {
            mss: self.number(16),
            has_sack: options & SACK != 0,
            peer_scale: (options & WINDOW_SCALE != 0).then_some((scales & 15).into()),
            own_scale: (scales >> 4).into(),
            snd_wnd: self.number(228),
        }
    }

    fn unsent(&self) -> u32 {
        self.number(144)
    }

    fn number(&self, offset: usize) -> u32 {
        u32::from_ne_bytes(field(&self.0, offset))
    }
}

/// A socket without a descriptor. A FIN counts as a byte of its queue.
#[derive(Clone)]
pub struct Listed {
    pub flow: Flow,
    pub state: u8,
    pub unread: u32,
    pub unacknowledged: u32,
    pub info: TcpInfo,
}

impl Listed {
    /// Whether its program has closed it. Otherwise it is not accepted yet.
    pub fn is_orphan(&self) -> bool {
        [FIN_WAIT1, LAST_ACK, CLOSING].contains(&self.state)
    }

    pub fn bytes(&self) -> u64 {
        u64::from(self.unread) + u64::from(self.unacknowledged)
    }

    pub fn in_flight(&self) -> u32 {
        self.unacknowledged.saturating_sub(self.info.unsent())
    }

    /// Parses a `struct inet_diag_msg` with its attributes. None for a socket that has a descriptor.
    fn parse(message: &[u8]) -> Option<Self> {
        let [family, state] = field(message, 0);
        let [unread, unacknowledged, inode] = [56, 60, 68].map(|at| u32::from_ne_bytes(field(message, at)));
        let end = |port, address| {
            let ip = match family.into() {
                libc::AF_INET => IpAddr::from(field::<4>(message, address)),
                _ => IpAddr::from(field::<16>(message, address)),
            };
            SocketAddr::new(ip, u16::from_be_bytes(field(message, port)))
        };
        let (flow, mut info) = (Flow::new(end(4, 8), end(6, 24)), TcpInfo::default());
        if inode != 0 || flow.local.ip() == EMBEDDED_DNS {
            return None;
        }
        let mut attributes = message.get(MESSAGE..)?;
        while let Some(value) = attributes.get(4..u16::from_ne_bytes(field(attributes, 0)).into()) {
            if u16::from_ne_bytes(field(attributes, 2)) == INET_DIAG_INFO {
                info = TcpInfo(value.to_vec());
            }
            attributes = attributes.get(4 + value.len().next_multiple_of(4)..).unwrap_or_default();
        }
        Some(Self { flow, state, unread, unacknowledged, info })
    }
}

/// The sockets of this thread's network namespace that have no descriptor, and still owe a peer or a listener something.
pub fn list() -> io::Result<Vec<Listed>> {
    let kernel = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG))?;
    rustix::io::write(&kernel, &request())?;
    let (mut found, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
    loop {
        let length = rustix::io::read(&kernel, &mut buffer[..])?;
        let mut rest = &buffer[..length];
        while let Some(body) = rest.get(HEADER..u32::from_ne_bytes(field(rest, 0)) as usize) {
            match (u16::from_ne_bytes(field(rest, 4)), i32::from_ne_bytes(field(body, 0))) {
                (GET_SOCKETS, _) => found.extend(Listed::parse(body)),
                (_, 0) => return Ok(found),
                (_, error) => return Err(io::Error::from_raw_os_error(-error)),
            }
            rest = rest.get(HEADER + body.len().next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

pub fn by_flow() -> io::Result<BTreeMap<Flow, Listed>> {
    Ok(list()?.into_iter().map(|one| (one.flow, one)).collect())
}

fn request() -> Vec<u8> {
    /// `NLM_F_REQUEST | NLM_F_DUMP`.
    const FLAGS: u16 = 0x301;
    let states: u32 = [ESTABLISHED, SYN_RECV, FIN_WAIT1, CLOSE_WAIT, LAST_ACK, CLOSING].map(|it| 1 << it).iter().sum();
    let length = 16 + u32::from(REQUEST);
    let header = [&length.to_ne_bytes()[..], &GET_SOCKETS.to_ne_bytes(), &FLAGS.to_ne_bytes(), &[0; 8]].concat();
    [&header[..], &[0, 0, 0, 1 << (INET_DIAG_INFO - 1)], &[0; 48], &states.to_ne_bytes(), &[0; 4]].concat()
}
