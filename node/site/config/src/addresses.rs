//! The site's own IP addresses: the one that `address` names, or those of the default routes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

/// The flags `IFA_F_TEMPORARY`, `IFA_F_DADFAILED` and `IFA_F_DEPRECATED`, of addresses that will not stay.
const FLEETING: u8 = 0x01 | 0x08 | 0x20;

/// The addresses of a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// Those at which other sites dial this one: at least one, and IPv4 first.
    listed: Vec<IpAddr>,
    /// The IPv4 address, listed or not.
    ipv4: Option<Ipv4Addr>,
}

impl Addresses {
    /// `None` if no address is given and the host has no default route.
    pub(crate) fn find(given: Option<IpAddr>) -> Option<Self> {
        match given {
            Some(IpAddr::V4(four)) => Self::of(given, Some(four), None),
            _ => Self::of(given, default_ipv4(), default_ipv6()),
        }
    }

    fn of(given: Option<IpAddr>, ipv4: Option<Ipv4Addr>, ipv6: Option<Ipv6Addr>) -> Option<Self> {
        // A unique local address reaches no further than the IPv4 address beside it.
        let ipv6 = ipv6.filter(|six| ipv4.is_none() || !six.is_unique_local());
        let listed: Vec<IpAddr> = match given {
            Some(given) => vec![given],
            None => ipv4.map(IpAddr::V4).into_iter().chain(ipv6.map(IpAddr::V6)).collect(),
        };
        (!listed.is_empty()).then_some(Self { listed, ipv4 })
    }

    /// The IPv4 address under which containers see this site. A site without one takes an address of 198.18.0.0/15, which RFC 6815
    /// keeps off the Internet: only translated packets inside the mesh carry it.
    pub(crate) fn source(&self) -> Ipv4Addr {
        self.ipv4.unwrap_or_else(|| {
            let text = self.listed[0].to_string();
            let hash = text.bytes().fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
            Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 1).to_bits() + hash % ((1 << 17) - 2))
        })
    }

    /// The address at which others reach a socket that is bound to `bound`. `None` for 0.0.0.0 at a site without IPv4.
    #[must_use]
    pub fn reaching(&self, bound: IpAddr) -> Option<IpAddr> {
        match bound {
            _ if !bound.is_unspecified() => Some(bound),
            IpAddr::V4(_) => self.ipv4.map(IpAddr::V4),
            IpAddr::V6(_) => self.listed.first().copied(),
        }
    }

    /// The multiaddress that other sites dial for an entry of `listen`. `None` for a wildcard of a family without a listed address.
    #[must_use]
    pub fn dialled(&self, listen: &Multiaddr) -> Option<Multiaddr> {
        let Some(wildcard) = wildcard(listen) else { return Some(listen.clone()) };
        let own = self.listed.iter().find(|own| own.is_ipv4() == wildcard.is_ipv4())?;
        listen.replace(0, |_| Some((*own).into()))
    }
}

/// Leaves out the wildcards of IPv6 on a kernel without it.
pub(crate) fn bindable(mut listen: Vec<Multiaddr>) -> Vec<Multiaddr> {
    if UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_err() {
        listen.retain(|address| !wildcard(address).is_some_and(|ip| ip.is_ipv6()));
    }
    listen
}

fn wildcard(address: &Multiaddr) -> Option<IpAddr> {
    match address.iter().next()? {
        Protocol::Ip4(ip) if ip.is_unspecified() => Some(ip.into()),
        Protocol::Ip6(ip) if ip.is_unspecified() => Some(ip.into()),
        _ => None,
    }
}

fn default_ipv4() -> Option<Ipv4Addr> {
    match source_towards(Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into())? {
        IpAddr::V4(four) if !four.is_unspecified() => Some(four),
        _ => None,
    }
}

fn default_ipv6() -> Option<Ipv6Addr> {
    let outside = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1);
    match source_towards(Ipv6Addr::UNSPECIFIED.into(), outside.into())? {
        IpAddr::V6(six) if !six.is_unicast_link_local() && !six.is_loopback() => {
            Some(lasting(six, &std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default()))
        }
        _ => None,
    }
}

/// The source address of packets to `outside`, which is reserved for documentation. Connecting a UDP socket sends nothing.
fn source_towards(any: IpAddr, outside: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((outside, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Replaces a temporary address (RFC 8981) by a lasting one of its network. `listing` is the text of `/proc/net/if_inet6`.
fn lasting(chosen: Ipv6Addr, listing: &str) -> Ipv6Addr {
    let staying = listing.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        let address = u128::from_str_radix(fields.next()?, 16).ok()?;
        let flags = u8::from_str_radix(fields.nth(3)?, 16).ok()?;
        (flags & FLEETING == 0 && (address ^ chosen.to_bits()) >> 64 == 0).then_some(Ipv6Addr::from_bits(address))
    });
    staying.min_by_key(|address| *address != chosen).unwrap_or(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An empty text stands for no address.
    fn site(given: &str, ipv4: &str, ipv6: &str) -> Addresses {
        Addresses::of(given.parse().ok(), ipv4.parse().ok(), ipv6.parse().ok()).unwrap()
    }

    fn line(site: &Addresses) -> Vec<String> {
        let listen = ["/ip4/0.0.0.0/tcp/1", "/ip6/::/tcp/1"].map(|text| text.parse().unwrap());
        listen.iter().filter_map(|listen| Some(site.dialled(listen)?.to_string())).collect()
    }

    #[test]
    fn a_site_is_dialled_at_the_given_address_or_at_those_of_both_default_routes() {
        let (four, six) = ("/ip4/192.168.1.2/tcp/1", "/ip6/2001:db8::2/tcp/1");
        assert_eq!(line(&site("", "192.168.1.2", "2001:db8::2")), [four, six]);
        assert_eq!(line(&site("", "192.168.1.2", "fd00::2")), [four]);
        assert_eq!(line(&site("", "", "2001:db8::2")), [six]);
        assert_eq!(line(&site("2001:db8::2", "192.168.1.2", "2001:db8::3")), [six]);
        assert_eq!(Addresses::of(None, None, None), None);
    }

    #[test]
    fn a_site_without_ipv4_has_a_source_of_its_own_that_it_gives_to_no_client() {
        let [first, second] = ["2001:db8::2", "2001:db8:1::2"].map(|six| site(six, "", ""));
        assert_ne!(first.source(), second.source());
        assert!(matches!(first.source().octets(), [198, 18 | 19, _, _]));
        assert_eq!(first.reaching(Ipv4Addr::UNSPECIFIED.into()), None);
        assert_eq!(first.reaching(Ipv6Addr::UNSPECIFIED.into()), "2001:db8::2".parse().ok());
        assert_eq!(site("2001:db8::2", "192.168.1.2", "").source(), Ipv4Addr::new(192, 168, 1, 2));
    }

    #[test]
    fn a_temporary_address_gives_way_to_a_lasting_one_of_its_network() {
        let listing = "20010db8000100000000000000000009 03 40 00 80     eth1\n\
                       20010db80000000000000000000000aa 02 40 00 01     eth0\n\
                       20010db8000000000000000000000002 02 40 00 00     eth0\n\
                       20010db8000000000000000000000003 02 40 00 80     eth0\n";
        let of = |chosen: &str| lasting(chosen.parse().unwrap(), listing).to_string();
        assert_eq!([of("2001:db8::aa"), of("2001:db8::3")], ["2001:db8::2", "2001:db8::3"]);
    }
}
