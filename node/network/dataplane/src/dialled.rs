//! Remembers the address and port that each TCP client of a published port has dialled.
//!
//! Docker deletes a container's conntrack entries whenever it creates or removes that container, also while its clients are forwarded
//! to another site. If the server then sends first, only this record can translate its segment.
//!
//! When a container returns, the segments that its last site has held come back, translated already. Conntrack would take them for
//! a second connection and give them another source port, which ends in a reset. So they are not tracked again, and neither are the
//! answers on a masqueraded UDP flow.

use super::conntrack::Connection;
use super::interface::BRIDGE;
use super::reply_routing::MARK;
use super::{Range, nft, tunnel};
use crate::{Error, Protocol};

/// Enough for 10,000 short connections a second. Further ones go on when their client sends next.
const CONNECTIONS_MAX: usize = 1 << 17;

/// How long a connection is remembered after its client's last data, and after its end.
const ACTIVE: &str = "1h";
const ENDED: &str = "10s";

/// A connection's key in the sets, by a segment from its client and by one from the container.
const REQUEST: &str = "ip daddr . tcp dport . ip saddr . tcp sport";
const REPLY: &str = "ip saddr . tcp sport . ip daddr . tcp dport";
/// The same key, by a container's segment that has begun a conntrack entry and passed SNAT.
const TRANSLATED_REPLY: &str = "ct original ip saddr . ct original proto-src . ip daddr . tcp dport";
/// The key of a datagram for the container.
const DATAGRAM: &str = "ip daddr . udp dport . ip saddr . udp sport";
const KEY: &str = "type ipv4_addr . inet_service . ipv4_addr . inet_service";

/// Starts the record, or keeps it.
pub(super) async fn install(range: Range) -> Result<(), Error> {
    let (range, tunnel) = (format!("{}/{}", range.network, range.prefix), tunnel::DEVICE);
    let bounds = format!("flags dynamic, timeout; size {CONNECTIONS_MAX};");
    let sets = format!(
        "table ip {BRIDGE} {{\nset dialled {{ {KEY}; {bounds} }}\nset tunnelled {{ {KEY}; {bounds} }}\n\
         set closing {{ {KEY}; {bounds} }}\n\
         map dialled-address {{ {KEY} : ipv4_addr; {bounds} }}\nmap dialled-port {{ {KEY} : inet_service; {bounds} }}\n}}\n"
    );
    let [active, ended] = [("syn | psh", ACTIVE), ("fin | rst", ENDED)].map(|(flags, timeout)| {
        let key = format!("{REQUEST} timeout {timeout}");
        format!(
            "ip daddr {range} ct status dnat ct direction original tcp flags & ({flags}) != 0 update @dialled {{ {key} }} \
             update @dialled-address {{ {key} : ct original ip daddr }} update @dialled-port {{ {key} : ct original proto-dst }}"
        )
    });
    let [left, answered] =
        [("& (snat | dnat) != 0", REQUEST), ("snat ct direction reply", DATAGRAM)].map(|(status, key)| {
            format!("oifname {tunnel} ip daddr {range} ct status {status} update @tunnelled {{ {key} timeout 10s }}")
        });
    let bounced = [REQUEST, DATAGRAM].map(|key| format!("iifname {tunnel} {key} @tunnelled notrack"));
    // After `returns`, which would send the segment to the container's previous site.
    let direct =
        format!("ct state new {REPLY} @dialled ct mark set ct mark & {0} meta mark set meta mark & {0}", !MARK);
    let translated = format!("tcp flags & syn == 0 snat to {REPLY} map @dialled-address : {REPLY} map @dialled-port");
    // Without a conntrack entry a client's last segment reaches the host, and its record stays. `dependent` must not count that.
    let hung_up = format!(
        "ct state invalid tcp flags & (fin | rst) != 0 update @hung-up {{ ip saddr . tcp sport timeout {ACTIVE} }}"
    );
    let commands = [
        sets,
        format!("add set ip {BRIDGE} hung-up {{ type ipv4_addr . inet_service; {bounds} }}\n"),
        chain("dialled-hang-up", "filter hook input priority mangle", &[hung_up]),
        chain("dialled", "filter hook forward priority filter + 1", &[active, ended, left, answered]),
        chain("dialled-bounce", "filter hook prerouting priority raw", &bounced),
        chain("dialled-end", "filter hook prerouting priority mangle", &untracked_ends(REPLY, "dialled")),
        chain("dialled-route", "filter hook prerouting priority dstnat + 12", &[direct]),
        chain("dialled-reply", "nat hook postrouting priority srcnat - 4", &[translated]),
    ];
    let commands = commands.concat();
    match nft::apply(&format!("{commands}{}", untracked_copies(&bounds))).await {
        // Not every kernel can duplicate packets (NFT_DUP_IPV4).
        Err(_) => nft::apply(&commands).await,
        done => done,
    }
}

/// The commands that keep a container's segment from beginning a conntrack entry once either side has sent a FIN.
///
/// Such an entry has missed that FIN, so it never reaches TIME-WAIT, and it has the client in its reply direction. Conntrack would
/// call the next SYN from the client's port invalid, and that SYN would reach the host untranslated. So the translated segment
/// leaves as an untracked copy, and the original is dropped before its entry is confirmed. The client's ACK begins the entry.
///
/// A bare ACK never begins an entry either: it may answer a duplicate SYN, and the client then sends its SYN again.
fn untracked_copies(bounds: &str) -> String {
    let fins = [REQUEST, REPLY]
        .map(|key| format!("tcp flags & fin != 0 {key} @dialled update @half-closed {{ {key} timeout {ENDED} }}"));
    let copies = [("& syn == 0", "half-closed"), ("== ack", "dialled")]
        .map(|(flags, set)| format!("ct state new tcp flags {flags} {TRANSLATED_REPLY} @{set} dup to ip daddr drop"));
    format!("add set ip {BRIDGE} half-closed {{ {KEY}; {bounds} }}\n")
        + &chain("dialled-fin", "filter hook forward priority filter + 2", &fins)
        + &chain("dialled-copy", "filter hook postrouting priority srcnat + 10", &copies)
}

/// The rules for the first and last segments of a connection whose entry Docker has just deleted. `reply` is the key of a container's segment
/// in the set `known`, and in the set `closing` of the same table.
///
/// The container's last ACK would begin an entry that stays established, and conntrack would refuse the next SYN with these ports. Its
/// FIN or SYN-ACK begins none, and would reach the client untranslated, which answers with a reset; it is sent again.
pub(super) fn untracked_ends(reply: &str, known: &str) -> [String; 3] {
    [
        format!("ct state invalid tcp flags & (syn | ack) == syn | ack {reply} @{known} drop"),
        format!("tcp flags & fin != 0 {reply} @{known} update @closing {{ {reply} timeout 2s }} ct state invalid drop"),
        format!("ct state new tcp flags == ack {reply} @closing drop"),
    ]
}

/// Adds the open connections from before the record began.
pub(super) async fn remember(connections: impl Iterator<Item = Connection>) -> Result<(), Error> {
    let add = |Connection { client, dialled, server, .. }| {
        let key = format!("{} . {} . {} . {} timeout {ACTIVE}", server.ip(), server.port(), client.ip(), client.port());
        format!(
            "add element ip {BRIDGE} dialled {{ {key} }}\nadd element ip {BRIDGE} dialled-address {{ {key} : {} }}\n\
             add element ip {BRIDGE} dialled-port {{ {key} : {} }}\n",
            dialled.ip(),
            dialled.port()
        )
    };
    let commands: String = connections.filter(|one| one.protocol == Protocol::Tcp && one.lasts).map(add).collect();
    nft::apply(&commands).await
}

/// The commands that make a base chain with exactly these rules.
fn chain(name: &str, kind: &str, rules: &[String]) -> String {
    format!(
        "add chain ip {BRIDGE} {name} {{ type {kind}; }}\nflush chain ip {BRIDGE} {name}\n\
         table ip {BRIDGE} {{ chain {name} {{\n{}\n}}; }}\n",
        rules.join("\n")
    )
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener};
    use std::time::Duration;

    use nix::sys::socket::{setsockopt, sockopt};
    use tokio::net::TcpSocket;

    use super::*;
    use crate::conntrack;
    use crate::testing::{Namespace, RANGE, connect, inside};

    /// A client, a site between, a container on the site's bridge. As root: in network namespaces of its own.
    #[test]
    fn a_container_begins_no_entry_that_would_refuse_its_clients_next_syn() {
        const PUBLISH: &str = "table ip t { chain c { type nat hook prerouting priority dstnat; \
            tcp dport 8080 dnat to 10.50.0.2:80; }; }\n";
        const COUNT_ANSWERS: &str = "table ip t { chain d { type filter hook prerouting priority raw; \
            tcp sport 40001 tcp dport 8080 tcp flags == ack counter drop; }; }\n";
        // This thread becomes the site.
        let site = std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            let ((client, ..), (container, ..)) = (Namespace::with_socket(), Namespace::with_socket());
            connect(&client, &container);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(nft::apply(PUBLISH)).unwrap();
            runtime.block_on(install(RANGE)).unwrap();
            let listener = inside(&container, || TcpListener::bind("10.50.0.2:80")).join().unwrap().unwrap();
            let dial = |port: u16| {
                let socket = inside(&client, TcpSocket::new_v4).join().unwrap().unwrap();
                socket.set_reuseaddr(true).unwrap();
                socket.bind(([192, 0, 2, 2], port).into()).unwrap();
                let near = runtime.block_on(socket.connect("192.0.2.1:8080".parse().unwrap()));
                let near = near.expect("the SYN is translated").into_std().unwrap();
                near.set_nonblocking(false).unwrap();
                near.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
                (near, listener.accept().unwrap().0)
            };

            let (mut near, mut far) = dial(40_000);
            near.shutdown(Shutdown::Write).unwrap();
            assert_eq!(far.read(&mut [0]).unwrap(), 0);
            conntrack::delete(|_| true).unwrap();
            far.write_all(b"answer").unwrap();
            drop(far);
            assert_eq!(std::io::read_to_string(near).unwrap(), "answer");

            (near, far) = dial(40_000);
            far.write_all(b"again").unwrap();
            drop(far);
            assert_eq!(std::io::read_to_string(near).unwrap(), "again");

            let (_near, far) = dial(40_001);
            runtime.block_on(nft::apply(COUNT_ANSWERS)).unwrap();
            conntrack::delete(|_| true).unwrap();
            setsockopt(&far, sockopt::TcpKeepIdle, &1).unwrap();
            setsockopt(&far, sockopt::KeepAlive, &true).unwrap();
            let is_answered = |_| {
                std::thread::sleep(Duration::from_millis(100));
                !runtime.block_on(nft::run(&["list", "chain", "ip", "t", "d"], "")).unwrap().contains("packets 0")
            };
            assert!((0..300).any(is_answered), "the keep-alive probe is not translated");
            conntrack::each_flow(|flow, _| panic!("a bare ACK has begun {:?}", flow.original)).unwrap();
        });
        site.join().expect("as promised");
    }
}
