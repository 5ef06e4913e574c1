//! Notices: packets that make their sender the return path of a flow, and are not delivered.
//!
//! A notice is an IP header without a time to live or hop limit, and two ports. For UDP and ICMP, its identification or flow label
//! is the flow's [lease](outbound) in seconds.
//!
//! A site sends one for each flow that it masquerades or whose client enters there, to the container's owner. Without them a
//! container that sends first after a move would depend on the site that it has left.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_dataplane::outbound::{self, FLOWS_MAX, Flow, Lease, RENEWAL};
use godwit_net::Endpoint;
use godwit_protocol::SiteId;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::return_paths::CONNECTIONS_MAX;
use super::{LISTINGS, Packets, Places};

/// The first pause between notices after a move. The packets that the container's last site has held make that one the return path.
const SOON: Duration = Duration::from_millis(250);

/// The wait after an arrival. A listing walks the kernel's whole table, which would take a core from the restore for 20 ms.
const AFTER_ARRIVAL: Duration = Duration::from_secs(1);

/// The interval at which clients' flows are announced again. A busy container's owner forgets the return paths of idle ones.
const REMINDER: Duration = Duration::from_secs(60);

/// Notices share a queue with the containers' packets, so they are sent in bursts of this size, 10 ms apart.
const BURST: usize = 1024;

fn encode(Lease { flow, seconds }: Lease) -> Vec<u8> {
    let (seconds, ends) = (if flow.needs_lease() { seconds } else { 0 }, [flow.peer, flow.container]);
    let mut notice = match flow.container {
        SocketAddr::V4(_) => vec![0x45, 0, 0, 24, 0, seconds, 0, 0, 0, flow.protocol, 0, 0],
        SocketAddr::V6(_) => vec![0x60, 0, 0, seconds, 0, 4, flow.protocol, 0],
    };
    for end in ends {
        match end.ip() {
            IpAddr::V4(four) => notice.extend(four.octets()),
            IpAddr::V6(six) => notice.extend(six.octets()),
        }
    }
    notice.extend(ends.into_iter().flat_map(|end| end.port().to_be_bytes()));
    notice
}

/// `None` for any other packet.
pub(super) fn parse(packet: &[u8]) -> Option<Lease> {
    let (seconds, protocol, [peer, container]) = match *packet {
        [0x45, 0, 0, 24, 0, seconds, 0, 0, 0, protocol, 0, 0, ..] => (seconds, protocol, ends::<4>(&packet[12..])?),
        [0x60, 0, 0, seconds, 0, 4, protocol, 0, ..] => (seconds, protocol, ends::<16>(&packet[8..])?),
        _ => return None,
    };
    Some(Lease { flow: Flow { protocol, container, peer }, seconds })
}

/// Reads two addresses of `N` bytes, and then their ports.
fn ends<const N: usize>(bytes: &[u8]) -> Option<[SocketAddr; 2]>
where
    IpAddr: From<[u8; N]>,
{
    let end = |index: usize| {
        let address = *bytes.get(index * N..)?.first_chunk::<N>()?;
        let port = *bytes.get(2 * (N + index)..)?.first_chunk::<2>()?;
        Some(SocketAddr::new(IpAddr::from(address), u16::from_be_bytes(port)))
    };
    Some([end(0)?, end(1)?])
}

fn end_of(lease: Lease) -> Instant {
    Instant::now() + Duration::from_secs(lease.term_s().into())
}

async fn send(net: &Endpoint, notices: Vec<(SiteId, Lease)>) {
    for (index, burst) in notices.chunks(BURST).enumerate() {
        if index > 0 {
            sleep(Duration::from_millis(10)).await;
        }
        for (owner, lease) in burst {
            drop(net.send_packet(*owner, encode(*lease)));
        }
    }
}

impl Packets {
    /// Renews the leases in received notices. A flow that has begun anew at this site has none.
    pub(super) async fn renew(&self, mut leases: Vec<Lease>) {
        leases.retain(|lease| self.places().leases.get_mut(&lease.flow).map(|end| *end = end_of(*lease)).is_some());
        if !leases.is_empty()
            && let Ok(Err(error)) = spawn_blocking(move || outbound::renew(&leases)).await
        {
            debug!(%error, "cannot renew the flows to the outside");
        }
    }

    /// Tells the owners of containers at other sites which of their flows pass this site, and ends this site's leases that have run
    /// out: after each move, and periodically.
    pub(super) async fn keep_flows(self, net: Endpoint) {
        let (mut pause, mut reminded, range) = (SOON, Instant::now(), self.places().range);
        loop {
            let is_idle = pause == RENEWAL && !self.places().may_have_flows();
            let has_moved = self.await_move(if is_idle { REMINDER } else { pause }).await;
            pause = if has_moved { SOON } else { (pause * 4).min(RENEWAL) };
            if pause < RENEWAL || reminded.elapsed() >= REMINDER {
                reminded = Instant::now();
                let may_have_clients = self.places().begin_listing();
                if may_have_clients && let Ok(Ok(flows)) = spawn_blocking(move || outbound::entered(range)).await {
                    let notices = self.places().owners_of_entered(flows);
                    send(&net, notices).await;
                }
            }
            if is_idle && !has_moved {
                continue;
            }
            let Ok(Ok(leases)) = spawn_blocking(outbound::masqueraded).await else { continue };
            let notices = self.places().owners_of(leases);
            send(&net, notices).await;
            let Ok(Ok(leases)) = spawn_blocking(outbound::leased).await else { continue };
            let due = self.places().run_out(&leases);
            drop(spawn_blocking(move || outbound::end(&due)).await);
        }
    }

    /// Waits for a move that concerns this site's flows, and returns whether there was one within `most`.
    async fn await_move(&self, most: Duration) -> bool {
        let moved = Arc::clone(&self.places().moved);
        let arriving = Arc::clone(&self.places().arriving);
        tokio::select! {
            has_moved = timeout(most, moved.notified()) => has_moved.is_ok(),
            () = arriving.notified() => {
                let _ = timeout(AFTER_ARRIVAL, moved.notified()).await;
                true
            }
        }
    }
}

impl Places {
    fn may_have_flows(&self) -> bool {
        let has_arrivals = || self.containers.values().any(|place| place.at == self.me && place.before.is_some());
        !self.masqueraded.is_empty() || !self.leases.is_empty() || has_arrivals()
    }

    /// Follows the kernel's list of leases, and returns those that have run out.
    fn run_out(&mut self, listed: &[Lease]) -> Vec<Flow> {
        let with_end =
            |lease: &Lease| (lease.flow, self.leases.get(&lease.flow).copied().unwrap_or_else(|| end_of(*lease)));
        let (due, running): (HashMap<_, _>, _) =
            listed.iter().map(with_end).partition(|(_, end)| *end <= Instant::now());
        self.leases = running;
        due.into_keys().collect()
    }

    /// Counts a listing of clients' flows. Returns whether it can find any of a container at another site.
    fn begin_listing(&mut self) -> bool {
        let mut may_have_clients = false;
        for place in self.containers.values_mut().filter(|place| place.listings > 0) {
            place.listings -= 1;
            may_have_clients |= place.at != self.me;
        }
        may_have_clients
    }

    /// Selects the clients' flows to containers at other sites, which are then looked for again.
    fn owners_of_entered(&mut self, flows: Vec<Lease>) -> Vec<(SiteId, Lease)> {
        let with_owner = |lease: Lease| {
            let address = self.range.to_ipv4(lease.flow.container.ip())?;
            let place = self.containers.get_mut(&address).filter(|place| place.at != self.me)?;
            place.listings = LISTINGS;
            Some((place.at, lease))
        };
        let mut found: Vec<_> = flows.into_iter().filter_map(with_owner).collect();
        found.truncate(CONNECTIONS_MAX / 2);
        found
    }

    /// Selects the flows of containers at other sites, and remembers those containers.
    fn owners_of(&mut self, leases: Vec<Lease>) -> Vec<(SiteId, Lease)> {
        let mut counts = HashMap::new();
        let with_owner = |lease: Lease| {
            let address = self.range.to_ipv4(lease.flow.container.ip())?;
            let owner = self.containers.get(&address).filter(|place| place.at != self.me)?.at;
            let count = counts.entry(address).or_insert(0);
            *count += 1;
            (*count <= FLOWS_MAX).then_some((owner, lease))
        };
        let found = leases.into_iter().filter_map(with_owner).collect();
        self.masqueraded = counts.into_keys().collect();
        found
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures::FutureExt;

    use super::*;
    use crate::overlay::{Header, TCP, UDP};
    use crate::tests::RANGE;

    fn lease(protocol: u8) -> Lease {
        let [container, peer] = ["10.50.0.2:80", "192.0.2.9:40000"].map(|end| end.parse().unwrap());
        Lease { flow: Flow { protocol, container, peer }, seconds: 0 }
    }

    #[test]
    fn a_notice_has_the_header_of_its_flow() {
        let [container, peer] = ["[fd00::2]:80", "[2001:db8::9]:40000"].map(|end| end.parse().unwrap());
        let six = |protocol, seconds| Lease { flow: Flow { protocol, container, peer }, seconds };
        for lease in [lease(TCP), lease(UDP), six(TCP, 0), six(UDP, 9), six(58, 9)] {
            let (Flow { protocol, container, peer }, notice) = (lease.flow, encode(lease));
            let header = Header { from: peer.ip(), to: container.ip(), protocol, ports: [40_000, 80] };
            assert_eq!((Header::of(&notice), parse(&notice)), (Some(header), Some(lease)));
        }
        assert!(encode(six(TCP, 9)).starts_with(&[0x60, 0, 0, 0, 0, 4, TCP, 0]), "as 0.4.0 knows it");
    }

    #[tokio::test]
    async fn a_move_between_other_sites_is_followed_by_notices_for_as_long_as_clients_enter_here() {
        let (first, next, address) = (SiteId([2; 32]), SiteId([3; 32]), Ipv4Addr::new(10, 50, 0, 2));
        let packets = Packets::idle(SiteId([1; 32]), RANGE);
        let is_listed_at = |site| {
            packets.places().container_at(address, site);
            packets.await_move(Duration::MAX).now_or_never().is_some()
        };
        let listings =
            || std::iter::repeat_with(|| packets.places().begin_listing()).take_while(|is_due| *is_due).count();
        is_listed_at(first);
        assert_eq!(listings(), usize::from(LISTINGS), "a client may be older than this process");
        assert!(!is_listed_at(next));
        packets.places().onward(&encode(lease(TCP)));
        assert!(is_listed_at(first));
        listings();
        assert_eq!(packets.places().owners_of_entered(vec![lease(UDP)]), [(first, lease(UDP))]);
        assert!(is_listed_at(next));
    }

    #[tokio::test]
    async fn flows_are_listed_at_once_after_a_departure_but_not_during_a_restore() {
        let (me, other, address) = (SiteId([1; 32]), SiteId([2; 32]), Ipv4Addr::new(10, 50, 0, 2));
        let packets = Packets::idle(me, RANGE);
        let is_listed_at = |site| {
            packets.places().container_at(address, site);
            packets.await_move(Duration::MAX).now_or_never().is_some()
        };
        assert_eq!([other, me, other].map(is_listed_at), [false, false, true]);
        packets.places().container_at(address, me);
        assert!(packets.await_move(Duration::MAX).await);
    }
}
