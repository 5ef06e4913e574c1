//! Probes for a LAN address, announces it and defends it, by RFC 5227. The kernel answers only ordinary ARP requests.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use godwit_os::uptime_ms;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::segment::{Broadcasts, Segment};
use super::table::{self, Claim, Entry, is_recent};
use crate::NextHop;
use crate::arp::{ETHERTYPE, Packet, arp_request};
use crate::interface::{mac_text, own_addresses};

/// The number of probes, and the wait after each. The RFC's pauses would add up to 7 s to a deployment.
const PROBES: (u32, Duration) = (3, Duration::from_millis(500));

/// The interval between announcements.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(500);

/// The interval between probes for an address that this host has. They find a rival that broadcasts nothing.
const WATCH_EVERY_MS: u64 = 60_000;

/// Signals that this host has claimed an address, which is then announced at once.
pub(super) static CLAIMED: Notify = Notify::const_new();

/// The MAC address of the machine that has an address, or is about to take it.
pub async fn probe(segment: &Segment, address: Ipv4Addr) -> io::Result<Option<String>> {
    if own_addresses().contains(&address) {
        return Ok(Some(mac_text(segment.mac)));
    }
    let socket = segment.open(ETHERTYPE)?;
    for _ in 0..PROBES.0 {
        socket.send(&probe_for(segment, address));
        if let Ok(packet) = timeout(PROBES.1, next_claim(&socket, segment, address)).await {
            return Ok(Some(mac_text(packet.mac)));
        }
    }
    Ok(None)
}

fn probe_for(segment: &Segment, address: Ipv4Addr) -> [u8; 28] {
    Packet { is_reply: false, mac: segment.mac, sender: Ipv4Addr::UNSPECIFIED, target: address }.to_bytes()
}

/// The next packet by which another machine uses an address, or probes for it.
async fn next_claim(socket: &Broadcasts, segment: &Segment, address: Ipv4Addr) -> Packet {
    let claims = |it: &Packet| it.sender == address || it.sender.is_unspecified() && it.target == address;
    socket.receive(|bytes| Packet::parse(bytes).filter(|it| it.mac != segment.mac && claims(it))).await
}

/// Announces an address after each claim and each lapse of its lease, answers probes for it, and notes conflicts.
pub(super) async fn defend(socket: Broadcasts, segment: Segment, address: Ipv4Addr) {
    tokio::join!(announce(&socket, &segment, address), answer(&socket, &segment, address));
}

async fn announce(socket: &Broadcasts, segment: &Segment, address: Ipv4Addr) {
    let (mut silent_ms, mut probed_ms) = (0, 0);
    loop {
        let (claimed, now_ms) = (CLAIMED.notified(), uptime_ms());
        match table::get(address).filter(Entry::may_announce).map(|entry| entry.claim) {
            Some(Claim::Held { since_ms }) if is_recent(since_ms.max(silent_ms)) => {
                socket.send(&arp_request(segment.mac, address));
                probed_ms = 0;
            }
            Some(_) if now_ms >= probed_ms + WATCH_EVERY_MS => {
                socket.send(&probe_for(segment, address));
                probed_ms = now_ms;
            }
            Some(_) => {}
            None => silent_ms = now_ms,
        }
        drop(timeout(ANNOUNCE_EVERY, claimed).await);
    }
}

async fn answer(socket: &Broadcasts, segment: &Segment, address: Ipv4Addr) {
    let mut defended_ms = None;
    loop {
        let packet = next_claim(socket, segment, address).await;
        let Some(entry) = table::get(address).filter(Entry::may_announce) else { continue };
        // In a move, each of the two sites may hear the other before it learns of the receipt.
        let is_settled =
            entry.next_hop == NextHop::Here && matches!(entry.claim, Claim::Held { since_ms } if !is_recent(since_ms));
        if packet.sender.is_unspecified() {
            socket
                .send(&Packet { is_reply: true, mac: segment.mac, sender: address, target: packet.sender }.to_bytes());
        } else if is_settled {
            table::update(address, |entry| entry.rival = Some((mac_text(packet.mac), uptime_ms())));
            // Section 2.4 (c) allows one defence in 10 s.
            if !defended_ms.is_some_and(is_recent) {
                socket.send(&arp_request(segment.mac, address));
                defended_ms = Some(uptime_ms());
            }
        }
    }
}
