//! The settings by which a site serves vehicles: `access_listen`, `position` and `cells`.

use std::net::{Ipv4Addr, SocketAddr};

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::vehicle::{Coverage, Position};
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use toml::Value;

use super::layers::Layers;
use super::{BadConfig, Net};

/// Where and how the site serves vehicles.
#[derive(Clone, Debug)]
pub struct Access {
    /// The UDP address for vehicles. None if the site serves none.
    pub listen: Option<SocketAddr>,
    /// The coverage that the site announces.
    pub coverage: Coverage,
}

impl Access {
    pub(super) fn check(layers: &Layers, net: &Net) -> Result<Self, BadConfig> {
        let listen = layers.get("access_listen", |value| listen(value, &net.listen))?;
        let announced = listen.and_then(|listen| {
            let ip = net.addresses.reaching(listen.ip())?;
            Some(Text::clipped(&SocketAddr::new(ip, listen.port()).to_string()))
        });
        let (position, cells) = (layers.get("position", position)?, layers.get("cells", cells)?);
        Ok(Self { listen, coverage: Coverage { position, cells, access: List::first(announced) } })
    }
}

fn listen(value: &Value, listen: &[Multiaddr]) -> Result<Option<SocketAddr>, String> {
    match value.as_str() {
        Some("off") => Ok(None),
        Some("auto") => Ok(beside(listen)),
        text => text
            .and_then(|text| text.parse().ok())
            .filter(|address: &SocketAddr| address.port() != 0)
            .map(Some)
            .ok_or_else(|| "\"auto\", \"off\", or an address with a port, such as 0.0.0.0:4102".to_owned()),
    }
}

/// The port after the first UDP port of `listen`, or else after its first TCP port. A site on loopback stays there.
fn beside(listen: &[Multiaddr]) -> Option<SocketAddr> {
    let candidates = listen.iter().filter_map(|address| {
        let mut parts = address.iter();
        let ip = match parts.next()? {
            Protocol::Ip4(ip) if ip.is_loopback() => ip,
            _ => Ipv4Addr::UNSPECIFIED,
        };
        match parts.next()? {
            Protocol::Udp(port @ 1..) => Some((false, ip, port)),
            Protocol::Tcp(port @ 1..) => Some((true, ip, port)),
            _ => None,
        }
    });
    let (_, ip, port) = candidates.min_by_key(|(is_tcp, ..)| *is_tcp)?;
    Some((ip, port.checked_add(1)?).into())
}

fn position(value: &Value) -> Result<Option<Position>, String> {
    #[allow(clippy::cast_possible_truncation)] // 180 degrees fit
    let degrees = |text: &str, most: f64| {
        text.trim()
            .parse::<f64>()
            .ok()
            .filter(|degrees| degrees.abs() <= most)
            .map(|degrees| (degrees * 1e7).round() as i32)
    };
    let parse = |text: &str| {
        let (lat, lon) = text.split_once(',')?;
        Some(Position { lat_e7: degrees(lat, 90.0)?, lon_e7: degrees(lon, 180.0)? })
    };
    match value.as_str() {
        Some("") => Ok(None),
        text => text
            .and_then(parse)
            .map(Some)
            .ok_or_else(|| "latitude and longitude in degrees, such as \"44.4949,11.3426\"".to_owned()),
    }
}

fn cells(value: &Value) -> Result<List<Text<32>, 16>, String> {
    let cell = |text: String| Text::new(&text.to_lowercase()).ok().filter(|_| !text.is_empty());
    super::parse::list::<String>(value)
        .and_then(|texts| List::new(texts.into_iter().map(cell).collect::<Option<_>>()?).ok())
        .ok_or_else(|| "a list of at most 16 cell ids or BSSIDs, each a string of 1 to 32 bytes".to_owned())
}
