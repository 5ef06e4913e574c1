//! The overlay's two loops: from the tunnel device to the members' streams, and from each stream to the device.
//!
//! A packet stays whole, as the kernel has offloaded it. Only a vehicle and the outside get its segments.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use godwit_access::gateway::Gateway;
use godwit_dataplane::tunnel::{Exit, Packet, Tunnel};
use godwit_net::metrics::Channel;
use godwit_net::{Endpoint, IncomingPackets, Refusal, Refusals};
use godwit_protocol::{Address, SiteId};
use tracing::debug;

use super::{Header, Onward, Packets, notice};

/// Retries, 1 ms apart, of a packet's source check. A packet may overtake the block or attachment that validates its source.
const LOOKS: u32 = 250;

/// After a site's packet has failed all retries of the source check, its packets get no retries for this long.
const RETRY_COOLDOWN: Duration = Duration::from_secs(5);

impl Packets {
    /// Starts forwarding packets between the tunnel device and other sites. Call it once, when the tables have the ledger's
    /// containers: the packets that have waited for this process would be dropped before.
    pub fn start(&self, net: &Endpoint, tunnel: &Tunnel, leaving: Exit, vehicles: Gateway) {
        tokio::spawn(self.clone().carry(net.clone(), leaving, vehicles.clone()));
        tokio::spawn(self.clone().keep_flows(net.clone()));
        let (served, tunnel, refusals) = (self.clone(), tunnel.clone(), net.refusals());
        net.serve_packets(move |site, incoming| {
            served.clone().serve(site, incoming, tunnel.clone(), refusals.clone(), vehicles.clone())
        });
    }

    async fn carry(self, net: Endpoint, mut leaving: Exit, vehicles: Gateway) {
        let send = |site, packet: Packet| net.send_packet(site, packet).map_err(io::Error::other);
        while let Some(packet) = leaving.recv().await {
            if Header::of(&packet).is_some_and(|header| pass_to_vehicle(&vehicles, header, &packet, None)) {
                continue;
            }
            let onward = self.places().onward(&packet);
            let sent = match onward {
                Onward::To(site) => send(site, packet),
                Onward::Ask(Some(site), _) if net.is_reachable(&site) => send(site, packet),
                Onward::Ask(_, to) => packet.segments().iter().try_for_each(|segment| Tunnel::pass_by(segment, to)),
                Onward::Nowhere => Ok(()),
            };
            if let Err(error) = sent {
                debug!(%error, "dropped a packet");
            }
        }
    }

    async fn serve(
        self,
        site: SiteId,
        mut incoming: IncomingPackets,
        tunnel: Tunnel,
        refusals: Refusals,
        vehicles: Gateway,
    ) {
        let mut waited_in_vain = None::<Instant>;
        while let Some(packets) = incoming.next_batch().await {
            let (mut admitted, mut leases) = (Vec::with_capacity(packets.len()), Vec::new());
            for packet in packets {
                let Some(header) = Header::of(&packet) else { return refusals.refuse(site, Refusal::Malformed) };
                if pass_to_vehicle(&vehicles, header, &packet, Some(site)) {
                    continue;
                }
                let may_retry = waited_in_vain.is_none_or(|at| at.elapsed() > RETRY_COOLDOWN);
                let is_genuine = self.await_source(header, site, &vehicles, if may_retry { LOOKS } else { 0 }).await;
                if may_retry && !is_genuine {
                    waited_in_vain = Some(Instant::now());
                }
                if is_genuine && self.places().admit(header, site) {
                    match notice::parse(&packet) {
                        Some(lease) => leases.push(lease),
                        None if self.places().take_ahead(header, site, &packet) => {}
                        None => admitted.push(packet),
                    }
                } else {
                    // The drop is not counted as misbehaviour: the peer may know of a container that this site does not know yet.
                    refusals.metrics().drop_frame(Channel::Packet);
                }
            }
            tunnel.arrive(admitted).await;
            self.renew(leases).await;
        }
    }

    /// Whether `site` may send a packet with this source address. Retries the check up to `looks` times, 1 ms apart.
    async fn await_source(&self, header: Header, site: SiteId, vehicles: &Gateway, looks: u32) -> bool {
        for look in 0..=looks {
            if look > 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let may_send = self.places().may_send(header, site);
            if may_send || matches!(header.from, IpAddr::V4(from) if vehicles.is_attached(Address(from), site)) {
                return true;
            }
        }
        false
    }
}

/// Gives the gateway the segments of a packet that is addressed to a vehicle. Returns whether it is.
fn pass_to_vehicle(vehicles: &Gateway, header: Header, packet: &Packet, from: Option<SiteId>) -> bool {
    matches!(header.to, IpAddr::V4(to) if vehicles.is_client(Address(to)))
        && packet.segments().iter().all(|segment| vehicles.deliver(segment, from))
}
