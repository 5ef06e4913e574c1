//! Forwards local TCP ports to containers through a TCP stack in this process, which needs no privileges.
//!
//! The stack has the vehicle's mesh address, so its connections outlive handovers and moves, but not this process.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::str::FromStr;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use godwit_access::packet::MTU;
use smoltcp::iface::{Config, Interface, SocketHandle, SocketSet};
use smoltcp::phy::{self, DeviceCapabilities, Medium};
use smoltcp::socket::tcp::{CongestionControl, Socket, SocketBuffer, State};
use smoltcp::time::Instant;
use smoltcp::wire::{HardwareAddress, IpCidr};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tracing::warn;

use crate::Packets;
use crate::status::Status;

/// Open connections, each with two buffers.
const CONNECTIONS_MAX: usize = 128;
const BUFFER: usize = 64 * 1024;

/// How long a new connection waits for the client to learn its container.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(10);

/// A connection is reset after this many seconds without an answer, as by Linux's default.
const TIMEOUT_S: u64 = 900;

/// The dynamic ports begin here (RFC 6335, section 6).
const FIRST_PORT: u16 = 49_152;

/// A port on 127.0.0.1 and its destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The local port.
    pub local: u16,
    /// The container's name or mesh address.
    pub container: String,
    /// The container's port.
    pub port: u16,
}

impl FromStr for Forward {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let port = |text: &str| text.parse().ok().filter(|port| *port != 0);
        let parse = || {
            let (local, rest) = text.split_once(':')?;
            let (container, remote) = rest.rsplit_once(':').filter(|(container, _)| !container.is_empty())?;
            Some(Self { local: port(local)?, container: container.to_owned(), port: port(remote)? })
        };
        parse().ok_or("expected LOCALPORT:CONTAINER:PORT, such as 8080:web:80")
    }
}

/// A local connection, the vehicle's address and the destination.
type Accepted = (TcpStream, Ipv4Addr, SocketAddrV4);

/// Forwards the connections of each listener until the client stops.
pub async fn run(listeners: Vec<(TcpListener, Forward)>, mut packets: Packets, status: watch::Receiver<Status>) {
    let (accepted, mut connections) = mpsc::channel(1);
    for (listener, forward) in listeners {
        tokio::spawn(accept(listener, forward, status.clone(), accepted.clone()));
    }
    let mut stack = Stack::new(packets.outgoing);
    loop {
        let delay = stack.poll();
        tokio::select! {
            packet = packets.incoming.recv() => match packet {
                Some(packet) => stack.device.received.push_back(packet),
                None => return,
            },
            Some(connection) = connections.recv(), if stack.pipes.len() < CONNECTIONS_MAX => stack.connect(connection),
            () = poll_fn(|context| stack.copy(context)) => {}
            () = tokio::time::sleep(delay) => {}
        }
    }
}

async fn accept(
    listener: TcpListener,
    to: Forward,
    mut status: watch::Receiver<Status>,
    accepted: mpsc::Sender<Accepted>,
) {
    let find = |status: &Status| {
        let mut containers = status.containers.iter();
        let container = containers.find(|known| {
            known.name == to.container
                || known.aliases.contains(&to.container)
                || known.address.to_string() == to.container
        });
        Some((status.address?, SocketAddrV4::new(container?.address, to.port)))
    };
    while !accepted.is_closed() {
        let Ok((stream, _)) = listener.accept().await else {
            // Out of file descriptors, most likely.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        drop(tokio::time::timeout(LOOKUP_DEADLINE, status.wait_for(|status| find(status).is_some())).await);
        let found = find(&status.borrow());
        match found {
            Some((from, to)) => drop(accepted.send((stream, from, to)).await),
            None => warn!("no container {0} names this client: `godwit update {0} --client ID` binds it", to.container),
        }
    }
}

struct Stack {
    device: Device,
    interface: Interface,
    sockets: SocketSet<'static>,
    pipes: Vec<Pipe>,
    port: u16,
}

/// A local connection and its counterpart in the stack.
struct Pipe {
    stream: TcpStream,
    socket: SocketHandle,
    port: u16,
    is_shut_down: bool,
}

impl Stack {
    fn new(outgoing: mpsc::Sender<Bytes>) -> Self {
        let mut device = Device::new(outgoing);
        let mut config = Config::new(HardwareAddress::Ip);
        config.random_seed = rand::random();
        let interface = Interface::new(config, &mut device, Instant::now());
        let port = rand::random_range(FIRST_PORT..=u16::MAX);
        Self { device, interface, sockets: SocketSet::new(Vec::new()), pipes: Vec::new(), port }
    }

    fn connect(&mut self, (stream, from, to): Accepted) {
        self.interface.update_ip_addrs(|addresses| {
            addresses.clear();
            // With the prefix 0 every address is on the link.
            addresses.extend([IpCidr::new(from.into(), 0)]);
        });
        loop {
            self.port = self.port.checked_add(1).unwrap_or(FIRST_PORT);
            if self.pipes.iter().all(|pipe| pipe.port != self.port) {
                break;
            }
        }
        let mut socket = Socket::new(SocketBuffer::new(vec![0; BUFFER]), SocketBuffer::new(vec![0; BUFFER]));
        socket.set_nagle_enabled(false);
        socket.set_ack_delay(None);
        socket.set_congestion_control(CongestionControl::Reno);
        socket.set_timeout(Some(smoltcp::time::Duration::from_secs(TIMEOUT_S)));
        socket.set_keep_alive(Some(smoltcp::time::Duration::from_secs(TIMEOUT_S / 10)));
        if stream.set_nodelay(true).is_ok() && socket.connect(self.interface.context(), to, self.port).is_ok() {
            self.pipes.push(Pipe { stream, socket: self.sockets.add(socket), port: self.port, is_shut_down: false });
        }
    }

    /// Runs the stack, and drops finished connections. Returns the time until its next timer.
    fn poll(&mut self) -> Duration {
        self.interface.poll(Instant::now(), &mut self.device, &mut self.sockets);
        self.pipes.retain(|pipe| {
            let socket = self.sockets.get::<Socket<'_>>(pipe.socket);
            let is_live = socket.is_open() || socket.can_recv();
            if !is_live {
                self.sockets.remove(pipe.socket);
            }
            is_live
        });
        self.interface.poll_delay(Instant::now(), &self.sockets).map_or(Duration::from_secs(60), Into::into)
    }

    /// Copies bytes in both directions. Ready if any connection has made progress.
    fn copy(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut progress = false;
        for pipe in &mut self.pipes {
            let socket = self.sockets.get_mut::<Socket<'_>>(pipe.socket);
            progress |= pipe.copy(socket, context).unwrap_or_else(|_| {
                while socket.recv(|bytes| (bytes.len(), bytes.len())).is_ok_and(|dropped| dropped > 0) {}
                socket.abort();
                true
            });
        }
        if progress { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Pipe {
    fn copy(&mut self, socket: &mut Socket<'_>, context: &mut Context<'_>) -> io::Result<bool> {
        let mut progress = false;
        if socket.can_send() {
            let read = socket.send(|space| {
                let mut buffer = ReadBuf::new(space);
                let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
                (buffer.filled().len(), read.map_ok(|()| buffer.filled().len()))
            });
            if let Poll::Ready(length) = read.map_err(io::Error::other)? {
                if length? == 0 {
                    socket.close();
                }
                progress = true;
            }
        }
        if socket.can_recv() {
            let written = socket.recv(|bytes| match Pin::new(&mut self.stream).poll_write(context, bytes) {
                Poll::Ready(Ok(length)) => (length, Ok(true)),
                Poll::Ready(Err(error)) => (0, Err(error)),
                Poll::Pending => (0, Ok(false)),
            });
            progress |= written.map_err(io::Error::other)??;
        } else if !socket.may_recv() && socket.state() != State::SynSent && !self.is_shut_down {
            self.is_shut_down = true;
            nix::sys::socket::shutdown(self.stream.as_raw_fd(), nix::sys::socket::Shutdown::Write)?;
        }
        Ok(progress)
    }
}

/// A smoltcp device on a channel of packets.
#[derive(Debug)]
pub struct Device {
    /// Packets for the stack to read in its next poll.
    pub received: VecDeque<Bytes>,
    outgoing: mpsc::Sender<Bytes>,
}

impl Device {
    /// A device that sends into `outgoing`, and drops packets while that is full.
    #[must_use]
    pub const fn new(outgoing: mpsc::Sender<Bytes>) -> Self {
        Self { received: VecDeque::new(), outgoing }
    }
}

/// A packet that the stack reads.
#[derive(Debug)]
pub struct RxToken(Bytes);

/// The permission for the stack to send one packet.
#[derive(Debug)]
pub struct TxToken<'a>(&'a mpsc::Sender<Bytes>);

impl phy::Device for Device {
    type RxToken<'a> = RxToken;
    type TxToken<'a> = TxToken<'a>;

    fn receive(&mut self, _now: Instant) -> Option<(RxToken, TxToken<'_>)> {
        Some((RxToken(self.received.pop_front()?), TxToken(&self.outgoing)))
    }

    fn transmit(&mut self, _now: Instant) -> Option<TxToken<'_>> {
        Some(TxToken(&self.outgoing))
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.medium = Medium::Ip;
        capabilities.max_transmission_unit = MTU.into();
        capabilities
    }
}

impl phy::RxToken for RxToken {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, read: F) -> R {
        read(&self.0)
    }
}

impl phy::TxToken for TxToken<'_> {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, write: F) -> R {
        let mut packet = vec![0; length];
        let result = write(&mut packet);
        drop(self.0.try_send(packet.into()));
        result
    }
}
