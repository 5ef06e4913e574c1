//! Parses published ports, for `godwit deploy` and Compose files.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use godwit_api::view::{ContainerView, Deploy, MAX_PORTS, Port, PortView, Transport};
use godwit_options::AnyPort;
use godwit_protocol::bounded::List;

/// One `--publish`, or one item of a service's `ports`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortMapping {
    /// All of the site's addresses if absent.
    address: Option<IpAddr>,
    /// Any free port if absent.
    host: Option<RangeInclusive<u16>>,
    container: RangeInclusive<u16>,
    protocol: Transport,
}

impl PortMapping {
    /// Parses `[[ADDRESS:][HOST]:]CONTAINER[/PROTOCOL]`. Unlike with Docker, a port alone is also the host port.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (rest, container) = ports.rsplit_once(':').unwrap_or((ports, ports));
        let (address, host) = rest.rsplit_once(':').unwrap_or(("", rest));
        Self::of(address, host, container, protocol)
    }

    /// Parses the parts, of which `address` and `host` may be empty.
    pub fn of(address: &str, host: &str, container: &str, protocol: &str) -> Result<Self, String> {
        let protocol = match protocol.to_lowercase().as_str() {
            "tcp" => Transport::Tcp,
            "udp" => Transport::Udp,
            _ => return Err(format!("expected the protocol tcp or udp, not `{protocol}`")),
        };
        let parsed = (!address.is_empty()).then(|| address.trim_matches(['[', ']']).parse::<IpAddr>()).transpose();
        let address = parsed.map_err(|_| format!("`{address}` is no IP address"))?.map(|it| it.to_canonical());
        let (host, container) = ((!matches!(host, "" | "0")).then(|| range(host)).transpose()?, range(container)?);
        if container.len() > 1 && host.as_ref().is_some_and(|host| host.len() != container.len()) {
            return Err("the ranges of host ports and container ports differ in length".to_owned());
        }
        Ok(Self { address: address.filter(|address| !address.is_unspecified()), host, container, protocol })
    }

    /// Adds its ports to a deployment.
    pub fn add_to(&self, deploy: &mut Deploy) -> Result<(), String> {
        let (mut ports, network) = (deploy.ports.to_vec(), &mut deploy.options.network);
        for container in self.container.clone() {
            if let Some(hosts) = self.host.as_ref().filter(|hosts| hosts.len() == self.container.len()) {
                let host = hosts.start() + (container - self.container.start());
                let port = Port { host, container, protocol: self.protocol };
                let is_alike = network.port_addresses.contains_key(&port.key()) == self.address.is_some();
                match ports.iter().find(|earlier| earlier.key() == port.key()) {
                    None => ports.push(port),
                    Some(earlier) if *earlier == port && is_alike => {}
                    Some(_) => return Err(format!("the host port {} is published in two ways", port.key())),
                }
                if let Some(address) = self.address {
                    network.port_addresses.entry(port.key()).or_default().insert(address);
                }
            } else {
                let among = self.host.as_ref().map(|hosts| [*hosts.start(), *hosts.end()]);
                let udp = self.protocol == Transport::Udp;
                network.any_ports.push(AnyPort::from_fields(container, udp, among, self.address));
            }
            if ports.len() + network.any_ports.len() > MAX_PORTS {
                return Err(format!(
                    "a container publishes at most {MAX_PORTS} ports; reach more at its own address, or use the network `host`"
                ));
            }
        }
        deploy.ports = List::first(ports);
        Ok(())
    }
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u16>(), last.parse()) {
        (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(first..=last),
        _ => Err(format!("expected a port or a range, such as 8080 or 8000-8010, not `{text}`")),
    }
}

/// The value of `--publish-at`, in which `none` stands for no site and the order means nothing.
pub fn entry_sites(mut names: Vec<String>) -> Vec<String> {
    names.sort();
    names.dedup();
    if names == ["none"] { Vec::new() } else { names }
}

/// Ports with the sites at which they answer, such as `8080->80,5683->5683/udp@faro,porto`.
pub fn summary(ports: &[PortView]) -> Option<String> {
    let mapping = |port: &PortView| {
        let host =
            port.addresses.first().map_or(port.host.to_string(), |at| SocketAddr::new(*at, port.host).to_string());
        format!("{host}->{}{}", port.container, if port.protocol == Transport::Udp { "/udp" } else { "" })
    };
    let group = |alike: &[PortView]| {
        let sites = match &alike[0].answers_at[..] {
            [] => "nowhere".to_owned(),
            [first, second, rest @ ..] if rest.len() > 2 => format!("{first},{second},+{}", rest.len()),
            few => few.join(","),
        };
        format!("{}@{sites}", alike.iter().map(mapping).collect::<Vec<_>>().join(","))
    };
    let groups: Vec<_> = ports.chunk_by(|one, next| one.answers_at == next.answers_at).map(group).collect();
    (!groups.is_empty()).then(|| groups.join(" "))
}

/// The ports whose home a site is, of containers that run elsewhere, such as `8080/tcp of web (at faro)`.
pub fn kept_at(site: &str, containers: &[ContainerView]) -> Option<String> {
    let kept = |one: &ContainerView| {
        let keys: Vec<_> =
            one.ports.iter().filter(|port| port.home.as_deref() == Some(site)).map(PortView::key).collect();
        (!keys.is_empty()).then(|| format!("{} of {} (at {})", keys.join(" and "), one.name, one.owner_name))
    };
    let all: Vec<_> = containers.iter().filter(|one| one.owner_name != site).filter_map(kept).collect();
    (!all.is_empty()).then(|| all.join(", ").replace(char::is_control, " "))
}

/// The warning that a site which leaves the mesh is the home of ports.
pub fn passing_on(site: &str, containers: &[ContainerView]) -> Option<String> {
    kept_at(site, containers).map(|ports| {
        format!(
            "these ports stop answering at {site}, and pass to the sites that run their containers: {ports}; send their clients \
             there, or choose a site with `godwit update NAME --port-home SITE`"
        )
    })
}

/// A line for each site and reason that keep ports of a container closed.
pub fn refusal_lines(name: &str, ports: &[PortView]) -> Vec<String> {
    let mut closed = BTreeMap::<_, Vec<String>>::new();
    for port in ports {
        port.refused.iter().for_each(|it| closed.entry((&it.site, &it.reason)).or_default().push(port.key()));
    }
    closed
        .iter()
        .map(|((site, reason), keys)| format!("{name}: {} closed at {site}: {reason}", keys.join(", ")))
        .collect()
}

#[cfg(test)]
mod tests {
    use godwit_protocol::bounded::Text;
    use godwit_protocol::{Bytes, MilliCpu, Millis};
    use serde_json::json;

    use super::*;

    fn published(texts: &str) -> Result<Deploy, String> {
        let mut deploy = Deploy::new(Text::default(), MilliCpu(1), Bytes(1), Millis(1));
        texts.split(' ').try_for_each(|text| PortMapping::parse(text)?.add_to(&mut deploy)).map(|()| deploy)
    }

    #[test]
    fn ports_keep_their_addresses_and_ranges() {
        let deploy = published("80 0.0.0.0:1-2:3-4/udp 127.0.0.1:5:6 [::1]:5:6 127.0.0.1::7 8-9:10").unwrap();
        let ports: Vec<_> = deploy.ports.iter().map(|port| format!("{} {}", port.key(), port.container)).collect();
        assert_eq!(ports, ["80/tcp 80", "1/udp 3", "2/udp 4", "5/tcp 6"]);
        let network = &deploy.options.network;
        assert_eq!(json!(network.port_addresses), json!({ "5/tcp": ["127.0.0.1", "::1"] }));
        let open: Vec<_> = network.any_ports.iter().map(|port| (port.container, port.among, port.address)).collect();
        assert_eq!(open, [(7, None, Some([127, 0, 0, 1].into())), (10, Some([8, 9]), None)]);
        assert_eq!(deploy.options.pinned_because(), None);
        assert_eq!(published("192.0.2.1:1:1").unwrap().options.pin_reasons(), ["the host address 192.0.2.1"]);
    }

    #[test]
    fn an_unclear_port_is_refused_and_never_published_on_all_addresses() {
        let twice = ["127.0.0.1:1:1 1:1", "1:1 127.0.0.1:1:1", "1:1 1:2"];
        let malformed = ["", "0", "70000", "127.0.0.1:80", "localhost:1:1", "2-1", "1:1-2", "1/sctp", "1-65535"];
        twice.into_iter().chain(malformed).for_each(|texts| assert!(published(texts).is_err(), "{texts}"));
    }
}
