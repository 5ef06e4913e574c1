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
use crate::runtime::{ErrorKind, Protocol};

/// Enough for 10,000 short connections a second. Further ones go on when their client sends next.
const CONNECTIONS_MAX: usize = 1 << 17;

/// How long a connection is remembered after its client's last data, and after its end.
const ACTIVE: &str = "1h";
const ENDED: &str = "10s";

/// A connection's key in the sets, by a segment from its client and by one from the container.
const REQUEST: &str = "ip daddr . tcp dport . ip saddr . tcp sport";
const REPLY: &str = "ip saddr . tcp sport . ip daddr . tcp dport";
/// The key of a datagram for the container.
const DATAGRAM: &str = "ip daddr . udp dport . ip saddr . udp sport";
const KEY: &str = "type ipv4_addr . inet_service . ipv4_addr . inet_service";

/// Starts the record, or keeps it.
pub(super) async fn install(range: Range) -> Result<(), ErrorKind> {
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
    let commands = [
        sets,
        chain("dialled", "filter hook forward priority filter + 1", &[active, ended, left, answered]),
        chain("dialled-bounce", "filter hook prerouting priority raw", &bounced),
        chain("dialled-end", "filter hook prerouting priority mangle", &untracked_ends(REPLY, "dialled")),
        chain("dialled-route", "filter hook prerouting priority dstnat + 12", &[direct]),
        chain("dialled-reply", "nat hook postrouting priority srcnat - 4", &[translated]),
    ];
    nft::apply(&commands.concat()).await
}

/// The rules for the last segments of a connection whose entry Docker has just deleted. `reply` is the key of a container's segment
/// in the set `known`, and in the set `closing` of the same table.
///
/// The container's last ACK would begin an entry that stays established, and conntrack would refuse the next SYN with these ports. Its
/// FIN begins none, and would reach the client untranslated; it is sent again.
pub(super) fn untracked_ends(reply: &str, known: &str) -> [String; 2] {
    [
        format!("tcp flags & fin != 0 {reply} @{known} update @closing {{ {reply} timeout 2s }} ct state invalid drop"),
        format!("ct state new tcp flags == ack {reply} @closing drop"),
    ]
}

/// Adds the open connections from before the record began.
pub(super) async fn remember(connections: impl Iterator<Item = Connection>) -> Result<(), ErrorKind> {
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
