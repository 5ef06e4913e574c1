//! Holds new SYNs for a container that is about to be frozen, and lets pending handshakes finish.
//!
//! A dump contains only accepted connections. The others, and closed ones with data in flight, are carried at a cost in downtime,
//! and only to a target of this release. So shortly before the freeze [`hold`] diverts SYNs
//! into the packet buffer, and [`await_handshakes`] waits for the connections that have begun.
//!
//! A firewall rule looks each SYN up in a routing table of held addresses. To hold an address is therefore one netlink request:
//! clients do not wait while `nft` runs.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};
use std::{io, thread};

use godwit_os::namespace::in_namespace;
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP, TCP_LISTEN, TCP_SYN_RECV};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags, Timer};
use nix::libc::NETLINK_SOCK_DIAG;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::sys::{Socket, SocketAddr};
use rtnetlink::{Handle, RouteMessageBuilder};

use super::firewall::{Family, Firewall, Table, hook, mark, policy};
use super::netlink::{self, METRIC_DEVICE, default_route, remove, replace};
use super::{Range, ipv6, lan, mute, packet_buffer};
use crate::Error;

/// The tables with the rules around a freeze: this module's, and that of [`mute`].
pub(super) const SECTION: &str = "godwit-freeze";

/// A round trip to a client, and the program's time to accept the connection.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(300);
/// The time in which a program answers and closes a connection that it has just accepted. A freeze right after the `accept` would
/// meet that connection closed with data in flight, and wait for its retransmission.
const ANSWERING: Duration = Duration::from_millis(5);

const LOOK: Duration = Duration::from_millis(1);

/// Makes sure of the firewall rules, which hold nothing yet, and ends the [`mute`] of an earlier freeze. Precedes each [`hold`].
pub(super) async fn prepare(firewall: &Firewall, address: Ipv4Addr) -> Result<(), Error> {
    firewall.open(SECTION, |_| ()).await?;
    mute::unmute(firewall, address).await
}

/// Diverts the SYNs for an address into the device, until [`release`].
pub(super) async fn hold(handle: &Handle, range: Range, device: u32, address: Ipv4Addr) -> Result<(), Error> {
    for route in routes(range, address) {
        replace(handle, route.output_interface(device))
            .await
            .map_err(netlink::failed("add the route for held SYNs"))?;
    }
    Ok(())
}

/// Routes the SYNs for an address like its other packets again.
pub(super) async fn release(handle: &Handle, range: Range, address: Ipv4Addr) -> Result<(), Error> {
    for route in routes(range, address) {
        remove(handle, route).await.map_err(netlink::failed("remove the routes for held SYNs"))?;
    }
    Ok(())
}

/// The host routes of a container's addresses for marked SYNs. If their device goes, SYNs take the usual routes.
fn routes(range: Range, address: Ipv4Addr) -> Vec<RouteMessageBuilder<IpAddr>> {
    let six = ipv6::is_enabled().then(|| (AddressFamily::Inet6, range.to_ipv6(address).into(), 128));
    let route = |(family, address, prefix)| {
        default_route(family, policy::HELD_SYNS.into()).priority(METRIC_DEVICE).destination_prefix(address, prefix)
    };
    let four = [address].into_iter().chain(lan::address_of(address)).map(|it| (AddressFamily::Inet, it.into(), 32));
    four.chain(six).map(route).collect()
}

/// The chain for the SYNs to these addresses. The mark stays only on SYNs that it leads into the device: other firewalls read marks too.
pub(super) fn chain(ip: &str, range: &str) -> String {
    let (device, header, held) = (packet_buffer::DEVICE, hook::HOLD_SYNS, mark::HELD_SYN);
    format!(
        "chain hold-syns {{\n{header}\n\
         iifname != {device} {ip} daddr {range} tcp flags & (syn | ack) == syn meta mark set meta mark | {held} \
         fib daddr . mark oifname != {device} meta mark set meta mark ^ {held}\n}}\n"
    )
}

/// The chains for the SYNs of the host's own programs to a port. The output hook cannot look a route up, so each SYN has the mark for
/// one decision. A connection to the container's own address does not outlast its move, and is not held.
fn own_chains(Family { ip, range, .. }: &Family) -> String {
    let (syn, held) = (format!("{ip} daddr {range} tcp flags & (syn | ack) == syn ct status dnat"), mark::HELD_SYN);
    format!(
        "chain hold-own-syns {{\n{}\n{syn} meta mark set meta mark | {held}\n}}\n\
         chain unmark-own-syns {{\n{}\n{syn} meta mark set meta mark & {}\n}}\n",
        hook::HOLD_OWN_SYNS,
        hook::UNMARK_OWN_SYNS,
        !held
    )
}

/// The table of one address family.
pub(crate) fn table(family: &Family) -> Table {
    Table::new(
        format!("{} {SECTION}", family.ip),
        chain(family.ip, &family.range) + &own_chains(family) + &mute::chain(family),
    )
    .optional("connections that open or close during a move may be lost")
}

/// Waits until the programs in the network namespace of this process have accepted all connections that are being made, or for as
/// long as that should take.
pub fn await_handshakes(pid: u32) {
    let until = Instant::now() + HANDSHAKE_TIMEOUT;
    let waited = sockets_of(pid).and_then(|kernel| {
        let mut settled = Instant::now();
        loop {
            if has_pending_handshakes(&kernel)? {
                settled = Instant::now() + ANSWERING;
            } else if Instant::now() >= settled {
                return Ok(());
            }
            if Instant::now() > until {
                return Err(io::ErrorKind::TimedOut.into());
            }
            thread::sleep(LOOK);
        }
    });
    if let Err(error) = waited {
        tracing::debug!(pid, %error, "freezing a container with connections that are still opening or closing");
    }
}

/// Asks the kernel about the sockets of a process's network namespace (sock_diag(7)). Its list in `/proc` takes four times as long.
pub(super) fn sockets_of(pid: u32) -> io::Result<Socket> {
    in_namespace(pid, "net", || {
        let socket = Socket::new(NETLINK_SOCK_DIAG)?;
        socket.connect(&SocketAddr::new(0, 0))?;
        Ok(socket)
    })
}

/// Whether a connection waits for the last word of its beginning, or for a program that has still to accept it, or is
/// closed with data in flight.
fn has_pending_handshakes(kernel: &Socket) -> io::Result<bool> {
    let mut has_pending_handshakes = false;
    for (family, any) in [(AF_INET, SocketId::new_v4()), (AF_INET6, SocketId::new_v6())] {
        let states = StateFlags::LISTEN | StateFlags::SYN_RECV | StateFlags::FIN_WAIT1 | StateFlags::LAST_ACK;
        let extensions = ExtensionFlags::empty();
        let request = InetRequest { family, protocol: IPPROTO_TCP, extensions, states, socket_id: any };
        netlink::dump(kernel, SockDiagMessage::InetRequest(request), |answer| {
            if let SockDiagMessage::InetResponse(socket) = answer {
                let socket = socket.header;
                has_pending_handshakes |= match socket.state {
                    // Of a socket that listens, the queue is of those to be accepted.
                    TCP_LISTEN => socket.recv_queue > 0,
                    TCP_SYN_RECV => true,
                    _ => socket.inode == 0 && matches!(socket.timer, Some(Timer::Retransmit(_, 0))),
                };
            }
        })?;
        if has_pending_handshakes {
            break;
        }
    }
    Ok(has_pending_handshakes)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener, TcpStream};
    use std::process::Command;

    use godwit_protocol::Address;

    use super::*;
    use crate::testing::{Namespace, RANGE, connect, inside, ip};
    use crate::{NextHop, Routes, nft};

    /// As root: in a network namespace of its own.
    #[test]
    fn who_is_not_accepted_yet_is_told_from_all_others() {
        const LAST_WORD_IS_LOST: &str = "table inet t { chain c { type filter hook input priority 0; \
            tcp flags & (syn | ack | psh | fin | rst) == ack drop; }; }";
        let (namespace, ..) = Namespace::with_socket();
        let thread = namespace.thread.unsigned_abs();
        let asked = move || {
            let run = |program: &str, arguments: &[&str]| {
                assert!(Command::new(program).args(arguments).status().expect("starts").success(), "{program}");
            };
            run("ip", &["link", "set", "lo", "up"]);
            for address in ["127.0.0.1:0", "[::1]:0"].into_iter().take(if ipv6::is_enabled() { 2 } else { 1 }) {
                let kernel = sockets_of(thread).expect("answers");
                let knocks = || has_pending_handshakes(&kernel).expect("answers");
                let listener = TcpListener::bind(address).expect("listens");
                let connect = || TcpStream::connect(listener.local_addr().expect("it has one")).expect("connected");
                assert!(!knocks(), "nobody is there");
                let mut client = connect();
                assert!(knocks(), "he is not accepted yet");
                let accepted = listener.accept().expect("accepted");
                client.write_all(b"unread").expect("sent");
                assert!(!knocks(), "he is in");
                run("nft", &[LAST_WORD_IS_LOST]);
                let half = connect();
                assert!(knocks(), "his last word is missing");
                run("nft", &["delete table inet t"]);
                drop((accepted, half));
            }
        };
        inside(&namespace, asked).join().expect("as promised");
    }

    fn echo(stream: &mut TcpStream, byte: u8) -> u8 {
        let mut answer = [0];
        stream.write_all(&[byte]).expect("sent");
        stream.read_exact(&mut answer).expect("answered");
        answer[0]
    }

    /// First packets that were sent again, in this thread's network namespace.
    fn again() -> String {
        let text = std::fs::read_to_string("/proc/thread-self/net/netstat").expect("Linux");
        let mut lines = text.lines().filter(|line| line.starts_with("TcpExt:")).map(str::split_whitespace);
        let (names, values) = (lines.next().expect("names"), lines.next().expect("values"));
        names.zip(values).find(|(name, _)| *name == "TCPSynRetrans").expect("counted").1.to_owned()
    }

    /// A client, a site between, a container on the site's bridge. As root: in network namespaces of its own.
    #[test]
    fn who_begins_waits_and_who_has_begun_goes_on() {
        // This thread becomes the site.
        let site = thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            let ((client, ..), (container, ..)) = (Namespace::with_socket(), Namespace::with_socket());
            connect(&client, &container);
            let to: SocketAddr = "10.50.0.2:7777".parse().expect("an address");
            let listener = inside(&container, move || TcpListener::bind(to).expect("it has the address"));
            let listener = listener.join().expect("listens");
            thread::spawn(move || {
                for mut stream in listener.incoming().flatten() {
                    thread::spawn(move || {
                        let mut byte = [0];
                        while stream.read_exact(&mut byte).is_ok() && stream.write_all(&byte).is_ok() {}
                    });
                }
            });
            let reach = move || TcpStream::connect(to).expect("nobody is refused");
            let mut early = inside(&client, reach).join().expect("connected");

            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let routes = Routes::open(RANGE).expect("netlink");
                let address = Address("10.50.0.2".parse().expect("an address"));
                ip("link set lo up");
                let port = "table ip t { chain c { type nat hook output priority -100; tcp dport 8080 dnat to 10.50.0.2:7777; }; }\n";
                nft::apply(port).await.expect("nftables is there");
                for round in 0..3 {
                    routes.hold_syns(address).await;
                    let late = if round < 2 {
                        inside(&client, move || (reach(), again()))
                    } else {
                        thread::spawn(|| (TcpStream::connect("192.0.2.1:8080").expect("the host is a client too"), again()))
                    };
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    assert_eq!(echo(&mut early, round), round, "who has begun goes on");
                    assert!(!late.is_finished(), "who begins waits");
                    routes.set(address, NextHop::Nowhere).await.expect("held");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    routes.set(address, NextHop::Here).await.expect("released");
                    while !late.is_finished() {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    let (mut late, again) = late.join().expect("connected");
                    assert_eq!((echo(&mut late, 7), again.as_str()), (7, "0"), "his packet was kept");
                }
            });
        });
        site.join().expect("as promised");
    }
}
