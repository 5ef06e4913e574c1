//! Relays UDP. Each client gets a socket towards the server, on the first way that the container does not refuse.
//!
//! A kernel limits the rate of its ICMP errors, so a port remembers which version of IP its server has refused.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::select;
use nix::libc::{in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrIn6, recv, recvmsg, sendmsg, setsockopt, sockopt,
};
use parking_lot::Mutex;
use socket2::{SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::process::{Target, dismissed};
use super::tcp;
use super::ways::Way;

/// The most flows of all ports. Each has an ephemeral port of the host.
pub(super) const FLOWS_MAX: usize = 8192;

/// The most flows of one port. A further one replaces that whose client has been silent longest.
const PORT_FLOWS_MAX: usize = FLOWS_MAX / 2;

/// The datagrams that wait for a flow's task. The listener yields to it after 128.
const QUEUE_MAX: usize = 256;

/// A flow keeps further datagrams for its next way while it has fewer bytes than this.
const UNCONFIRMED_MAX: usize = 8 << 10;

/// A silent flow ends after this long, which is conntrack's default for a stream.
const IDLE_MAX: Duration = Duration::from_secs(120);

/// The wait for a refusal, and then for the container's sign of life over IPv6.
const SILENCE_MAX: Duration = Duration::from_millis(1500);

/// After a refusal, the next flow tries that version of IP first when this has passed.
const REFUSAL_LASTS: Duration = Duration::from_secs(30);

/// The default start of `ip_local_port_range`. A lower port may be one that a server of the host is about to bind.
const EPHEMERAL: u16 = 32_768;

thread_local! {
    /// Room for the largest datagram.
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; 1 << 16]);
}

/// A client, and the address of this host that it has dialled.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Ends {
    client: SocketAddrV6,
    dialled: Ipv6Addr,
}

/// Whether the version of IP that the port's server has last refused is 6, and when that was last put to the test.
#[derive(Default)]
struct Refusal(Mutex<Option<(bool, Instant)>>);

impl Refusal {
    fn reorder(&self, ways: &mut [Way]) {
        match &mut *self.0.lock() {
            Some((_, at)) if at.elapsed() > REFUSAL_LASTS => *at = Instant::now(),
            Some((is_ipv6, _)) => ways.sort_by_key(|way| way.to.is_ipv6() == *is_ipv6),
            None => {}
        }
    }

    fn note(&self, way: Way) {
        *self.0.lock() = Some((way.to.is_ipv6(), Instant::now()));
    }

    fn forget(&self, way: Way) {
        self.0.lock().take_if(|(is_ipv6, _)| *is_ipv6 == way.to.is_ipv6());
    }
}

pub(super) fn listen(socket: Socket) -> io::Result<UdpSocket> {
    setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
    UdpSocket::from_std(socket.into())
}

pub(super) async fn serve(listener: UdpSocket, target: watch::Receiver<Target>, slots: Arc<Semaphore>) {
    let (listener, refusal) = (Arc::new(listener), Arc::new(Refusal::default()));
    let (mut flows, mut turn) = (HashMap::<Ends, (mpsc::Sender<Vec<u8>>, Instant)>::new(), 0_usize);
    loop {
        let received = listener.async_io(Interest::READABLE, || receive(&listener)).await;
        let Ok((ends, datagram)) = received else { continue };
        if let Some((flow, heard)) = flows.get_mut(&ends).filter(|(flow, _)| !flow.is_closed()) {
            *heard = Instant::now();
            drop(flow.try_send(datagram));
            continue;
        }
        let is_full = |count| count >= PORT_FLOWS_MAX || slots.available_permits() == 0;
        if is_full(flows.len()) {
            flows.retain(|_, (flow, _)| !flow.is_closed());
        }
        if is_full(flows.len())
            && let Some(oldest) = flows.iter().min_by_key(|(_, (_, heard))| *heard).map(|(its, _)| *its)
        {
            flows.remove(&oldest);
            // Its task gives its slot back.
            tokio::task::yield_now().await;
        }
        turn = turn.wrapping_add(1);
        let Some((server, permit)) = target.borrow().choose(turn).zip(Arc::clone(&slots).try_acquire_owned().ok())
        else {
            continue;
        };
        let ways = target.borrow().mesh.ways(*ends.client.ip(), server);
        let (sender, requests) = mpsc::channel(QUEUE_MAX);
        flows.insert(ends, (sender, Instant::now()));
        let (listener, refusal) = (Arc::downgrade(&listener), Arc::clone(&refusal));
        let flow = Flow { ends, listener, refusal, requests, unconfirmed: vec![datagram] };
        let dismissed = dismissed(target.clone(), server);
        tokio::spawn(async move {
            select(pin!(dismissed), pin!(flow.run(ways))).await;
            drop(permit);
        });
    }
}

fn receive(listener: &UdpSocket) -> io::Result<(Ends, Vec<u8>)> {
    BUFFER.with_borrow_mut(|buffer| {
        let (mut parts, mut control) = ([IoSliceMut::new(buffer)], nix::cmsg_space!(in6_pktinfo));
        let message =
            recvmsg::<SockaddrIn6>(listener.as_raw_fd(), &mut parts, Some(&mut control[..]), MsgFlags::empty())?;
        let dialled = message.cmsgs()?.find_map(|part| match part {
            ControlMessageOwned::Ipv6PacketInfo(info) => Some(Ipv6Addr::from(info.ipi6_addr.s6_addr)),
            _ => None,
        });
        // As over IPv4, a port answers only at the host's own addresses.
        let ends = message.address.zip(dialled.filter(|dialled| !dialled.is_multicast()));
        let ((client, dialled), length) = (ends.ok_or(io::ErrorKind::InvalidData)?, message.bytes);
        Ok((Ends { client: client.into(), dialled }, parts[0][..length].to_vec()))
    })
}

/// The datagrams of one client.
struct Flow {
    ends: Ends,
    /// A flow does not keep its port from closing.
    listener: Weak<UdpSocket>,
    refusal: Arc<Refusal>,
    requests: mpsc::Receiver<Vec<u8>>,
    /// The first datagrams, until a way has proved right.
    unconfirmed: Vec<Vec<u8>>,
}

enum Outcome {
    Refused,
    Ended,
}

impl Flow {
    async fn run(mut self, mut ways: Vec<Way>) {
        self.refusal.reorder(&mut ways);
        for way in ways {
            let Ok(socket) = self.open(way) else { continue };
            match self.pass(way, &socket).await {
                Outcome::Refused if !self.unconfirmed.is_empty() => self.refusal.note(way),
                // If the server has stopped, the client's next datagram begins anew.
                Outcome::Refused | Outcome::Ended => return,
            }
        }
        // No server listens yet, and it may come on any way.
        *self.refusal.0.lock() = None;
    }

    /// The server sees the client's port too, if that is free: STUN and SIP rely on it.
    fn open(&self, way: Way) -> io::Result<UdpSocket> {
        let client = SocketAddr::V6(self.ends.client);
        let is_kept = way.from.ip() == client.ip() && client.port() >= EPHEMERAL;
        let from = if is_kept { client } else { way.from };
        let socket = Way { from, ..way }.socket(Type::DGRAM).or_else(|_| way.socket(Type::DGRAM))?;
        socket.connect(&way.to.into())?;
        UdpSocket::from_std(socket.into())
    }

    async fn pass(&mut self, way: Way, socket: &UdpSocket) -> Outcome {
        // A full buffer drops the datagram, as a router would.
        let send = |datagram: &[u8]| is_refused(&SockRef::from(socket).send(datagram));
        if self.unconfirmed.iter().any(|datagram| send(datagram)) {
            return Outcome::Refused;
        }
        let (mut is_alive, mut idle) = (pin!(is_alive(way)), pin!(sleep(IDLE_MAX)));
        loop {
            tokio::select! {
                request = self.requests.recv() => {
                    let Some(request) = request else { return Outcome::Ended };
                    let is_refused = send(&request);
                    self.keep(request);
                    if is_refused {
                        return Outcome::Refused;
                    }
                }
                reply = socket.async_io(Interest::READABLE | Interest::ERROR, || read(socket)) => match reply {
                    Ok(reply) => {
                        self.confirm(way);
                        self.answer(&reply);
                    }
                    failed if is_refused(&failed) => return Outcome::Refused,
                    Err(_) => {}
                },
                is_alive = &mut is_alive, if !self.unconfirmed.is_empty() => {
                    if !is_alive {
                        return Outcome::Refused;
                    }
                    self.confirm(way);
                }
                () = &mut idle => return Outcome::Ended,
            }
            idle.as_mut().reset(Instant::now() + IDLE_MAX);
        }
    }

    fn keep(&mut self, request: Vec<u8>) {
        let kept: usize = self.unconfirmed.iter().map(|it| it.len() + size_of::<Vec<u8>>()).sum();
        if (1..UNCONFIRMED_MAX).contains(&kept) {
            self.unconfirmed.push(request);
        }
    }

    fn confirm(&mut self, way: Way) {
        if !std::mem::take(&mut self.unconfirmed).is_empty() {
            self.refusal.forget(way);
        }
    }

    /// The source is the address that the client has dialled, whichever the host's routes prefer.
    fn answer(&self, reply: &[u8]) {
        let Some(listener) = self.listener.upgrade() else { return };
        let source = in6_pktinfo { ipi6_addr: in6_addr { s6_addr: self.ends.dialled.octets() }, ipi6_ifindex: 0 };
        let (control, client) = ([ControlMessage::Ipv6PacketInfo(&source)], SockaddrIn6::from(self.ends.client));
        let _ = sendmsg(listener.as_raw_fd(), &[IoSlice::new(reply)], &control, MsgFlags::empty(), Some(&client));
    }
}

fn read(socket: &UdpSocket) -> io::Result<Vec<u8>> {
    BUFFER.with_borrow_mut(|buffer| {
        let length = recv(socket.as_raw_fd(), buffer, MsgFlags::empty())?;
        Ok(buffer[..length].to_vec())
    })
}

fn is_refused<T>(done: &io::Result<T>) -> bool {
    done.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Tells a server that does not answer from a container without IPv6, once a way has been silent. Any kernel refuses TCP's port 0.
async fn is_alive(way: Way) -> bool {
    sleep(SILENCE_MAX).await;
    let probe = Way { to: (way.to.ip(), 0).into(), ..way };
    way.to.is_ipv4() || timeout(SILENCE_MAX, tcp::connect(probe)).await.is_ok_and(|dialled| is_refused(&dialled))
}
