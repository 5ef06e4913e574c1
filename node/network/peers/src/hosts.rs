//! The transport layer that deals with the hosts in multiaddresses: it resolves names, leaves out IPv6 addresses that are of no use, and
//! gives QUIC a head start over TCP.
//!
//! Each dial asks the system's resolver anew, so a name server that comes late or changes needs no restart.

use std::io;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use libp2p::core::transport::{DialOpts, ListenerId, Transport, TransportEvent};
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, TransportError};
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::sleep;

use crate::addresses::ip_of;
use crate::transport::Proved;

/// The most addresses of one name and family that a dial tries, all at once.
const ADDRESSES_MAX: usize = 4;

/// The pause before a dial over TCP. The swarm dials all of a member's addresses at once, and keeps the first connection. On a LAN that
/// may be TCP's, where containers' packets wait behind transfers. The pause covers only computing time: QUIC needs fewer round trips.
const QUIC_HEAD_START: Duration = Duration::from_millis(100);

type Dial = <Proved as Transport>::Dial;

/// Wraps a transport for numeric addresses.
#[derive(Clone)]
pub(crate) struct Hosts(Arc<Mutex<Proved>>);

impl Hosts {
    pub fn new(numeric: Proved) -> Self {
        Self(Arc::new(Mutex::new(numeric)))
    }

    fn dial_numeric(&self, address: Multiaddr, options: DialOpts) -> Result<Dial, TransportError<io::Error>> {
        if let Some(IpAddr::V6(ip)) = ip_of(&address) {
            // Without a route, QUIC would wait for its timeout. Connecting a UDP socket sends nothing.
            let route = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).and_then(|socket| socket.connect((ip, 9)));
            route.map_err(TransportError::Other)?;
        }
        let is_tcp = matches!(address.iter().nth(1), Some(Protocol::Tcp(_)));
        let dial = self.0.lock().dial(address, options)?;
        Ok(if is_tcp { sleep(QUIC_HEAD_START).then(|()| dial).boxed() } else { dial })
    }

    /// Dials the addresses of a name, with `families` telling whether its IPv4 and its IPv6 addresses count.
    fn dial_name(&self, name: String, families: [bool; 2], address: Multiaddr, options: DialOpts) -> Dial {
        let this = self.clone();
        async move {
            let found: Vec<IpAddr> = lookup_host((name.as_str(), 0)).await?.map(|at| at.ip()).collect();
            let mut failure = io::Error::other(format!("{name} has no address of the wanted family"));
            let (mut dials, mut counts) = (Vec::new(), [0; 2]);
            for ip in found {
                let family = usize::from(ip.is_ipv6());
                counts[family] += 1;
                if !families[family] || counts[family] > ADDRESSES_MAX {
                    continue;
                }
                let numeric = std::iter::once(Protocol::from(ip)).chain(address.iter().skip(1)).collect();
                match this.dial_numeric(numeric, options) {
                    Ok(dial) => dials.push(dial),
                    Err(error) => failure = io::Error::other(error),
                }
            }
            if dials.is_empty() {
                return Err(failure);
            }
            Ok(select_ok(dials).await?.0)
        }
        .boxed()
    }
}

impl Transport for Hosts {
    type Output = <Proved as Transport>::Output;
    type Error = io::Error;
    type ListenerUpgrade = <Proved as Transport>::ListenerUpgrade;
    type Dial = Dial;

    fn listen_on(&mut self, id: ListenerId, address: Multiaddr) -> Result<(), TransportError<io::Error>> {
        self.0.lock().listen_on(id, address)
    }

    fn remove_listener(&mut self, id: ListenerId) -> bool {
        self.0.lock().remove_listener(id)
    }

    fn dial(&mut self, address: Multiaddr, options: DialOpts) -> Result<Dial, TransportError<io::Error>> {
        let named = match address.iter().next() {
            Some(Protocol::Dns(name)) => Some((name.into_owned(), [true, true])),
            Some(Protocol::Dns4(name)) => Some((name.into_owned(), [true, false])),
            Some(Protocol::Dns6(name)) => Some((name.into_owned(), [false, true])),
            _ => None,
        };
        match named {
            Some((name, families)) => Ok(self.dial_name(name, families, address, options)),
            None => self.dial_numeric(address, options),
        }
    }

    /// Hides link-local addresses. Nobody can dial one, and each container's veth has one, so they would overflow the message in
    /// which a site identifies itself.
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<TransportEvent<Self::ListenerUpgrade, io::Error>> {
        let mut inner = self.0.lock();
        loop {
            match ready!(Pin::new(&mut *inner).poll(cx)) {
                TransportEvent::NewAddress { listen_addr, .. } | TransportEvent::AddressExpired { listen_addr, .. }
                    if matches!(ip_of(&listen_addr), Some(IpAddr::V6(ip)) if ip.is_unicast_link_local()) => {}
                event => return Poll::Ready(event),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use libp2p::core::transport::PortUse;

    use super::*;
    use crate::client::Dialled;
    use crate::identity::{keypair, peer_of};
    use crate::testing::{MESH, QUIC, Site, TCP, key, pair, site, soon};
    use crate::{MemberInfo, MemberSet, quic, transport};

    #[tokio::test]
    async fn quic_connects_before_tcp_on_a_short_path() {
        let sites = [Site::start(1, MESH, TCP).await, Site::start(2, MESH, QUIC).await];
        let mut hosts = transport::direct(&keypair(&key(3)), &quic::Connections::default()).unwrap();
        let options = DialOpts { role: libp2p::core::Endpoint::Dialer, port_use: PortUse::Reuse };
        let mut over_quic = 0;
        for _ in 0..5 {
            let dials = sites.each_ref().map(|site| hosts.dial(site.address.clone(), options).unwrap());
            let ((peer, _), _) = soon(select_ok(dials)).await.unwrap();
            over_quic += usize::from(peer == peer_of(&site(2)).unwrap());
        }
        // A busy machine may stop this process for the whole head start.
        assert!(over_quic >= 3, "{over_quic}");
    }

    #[tokio::test]
    async fn sites_connect_over_ipv6() {
        for listen in ["/ip6/::1/udp/0/quic-v1", "/ip6/::1/tcp/0"] {
            pair(listen).await;
        }
    }

    #[tokio::test]
    async fn a_site_is_dialled_by_a_name_that_the_system_resolves() {
        let name = || "localhost".into();
        for (listen, host) in [(QUIC, Protocol::Dns4(name())), (TCP, Protocol::Dns(name()))] {
            let (named, mut dialler) = (Site::start(1, MESH, listen).await, Site::hidden(2));
            let addresses = Vec::from_iter(named.address.replace(0, |_| Some(host)));
            let line = MemberInfo { addresses, ..named.as_member().1 };
            let members: MemberSet = [(site(1), line), dialler.as_member()].into();
            named.net.admit(members.clone());
            dialler.net.admit(members);
            dialler.connected(site(1)).await;

            let other_family = named.address.replace(0, |_| Some(Protocol::Dns6(name()))).unwrap();
            assert!(soon(Dialled::at(&key(2), &other_family)).await.is_err());
        }
    }
}
