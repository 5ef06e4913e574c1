//! Checks that firewalld and ufw let others reach the site's ports over IPv4. Godwit opens none by itself.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use godwit_config::Config;
use godwit_dataplane::host_firewall::firewalld;
use godwit_dataplane::iptables;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;

use super::check::{CheckResult, Verdict};

/// A port's number, and `tcp` or `udp`.
type Port = (u16, &'static str);

/// A firewall's rule for incoming connections.
struct Rule {
    /// Ports and ranges, separated by commas; none for all.
    ports: Option<String>,
    protocol: Option<String>,
    accepts: bool,
    /// Whether it applies only to some addresses or interfaces.
    is_partial: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Closed,
    Partial,
    Open,
}

/// One check for each firewall that runs.
pub async fn checks(config: &Config) -> Vec<CheckResult> {
    let (ports, mut checks) = (ports(config), Vec::new());
    if ports.is_empty() {
        return checks;
    }
    if let Some((zone, rules)) = firewalld_rules(config.net.address.0).await {
        checks.push(check("ports in firewalld", &ports, &rules, |closed| {
            let add = format!("firewall-cmd --zone={zone} --add-port={}", closed.join(" --add-port="));
            format!("{add}; {add} --permanent")
        }));
    }
    let listing = |chain| iptables::listing("iptables", ["filter", chain]);
    if listing("ufw-before-input").await.contains("ufw-user-input") {
        let rules = ufw_rules(&listing("ufw-user-input").await, &listing("INPUT").await);
        checks
            .push(check("ports in ufw", &ports, &rules, |closed| format!("ufw allow {}", closed.join("; ufw allow "))));
    }
    checks
}

/// A closed port only warns: other members relay for such a site, and its dashboard may be closed on purpose.
fn check(name: &str, ports: &BTreeSet<Port>, rules: &[Rule], open: impl Fn(&[String]) -> String) -> CheckResult {
    let with = |wanted| -> Vec<String> {
        let ports = ports.iter().filter(|port| access(rules, **port) == wanted);
        ports.map(|(number, protocol)| format!("{number}/{protocol}")).collect()
    };
    let kinds = [(Access::Closed, "closed"), (Access::Partial, "open to some sources"), (Access::Open, "open")];
    let found = kinds.map(|(kind, word)| (with(kind), word)).into_iter().filter(|(ports, _)| !ports.is_empty());
    let found: Vec<_> = found.map(|(ports, word)| format!("{} {word}", ports.join(", "))).collect();
    let remedy = Some(with(Access::Closed)).filter(|closed| !closed.is_empty()).map(|closed| open(&closed));
    let verdict = if remedy.is_some() { Verdict::Warn } else { Verdict::Pass };
    CheckResult { name: name.to_owned(), verdict, found: found.join("; "), remedy }
}

/// The first matching rule for all sources decides.
fn access(rules: &[Rule], (number, protocol): Port) -> Access {
    let covers = |range: &str| {
        let (first, last) = range.split_once(['-', ':']).unwrap_or((range, range));
        first.parse().is_ok_and(|first: u16| first <= number) && last.parse().is_ok_and(|last: u16| number <= last)
    };
    let matching = rules.iter().filter(|rule| {
        rule.protocol.as_ref().is_none_or(|its| its == protocol)
            && rule.ports.as_ref().is_none_or(|ports| ports.split(',').any(covers))
    });
    let mut found = Access::Closed;
    for rule in matching {
        match (rule.accepts, rule.is_partial) {
            (true, false) => return Access::Open,
            (true, true) => found = Access::Partial,
            (false, false) => break,
            (false, true) => {}
        }
    }
    found
}

/// The ports at which the site listens beyond loopback. That for vehicles counts if the site has a position or cells.
fn ports(config: &Config) -> BTreeSet<Port> {
    let socket = |listen: &Multiaddr| match listen.iter().collect::<Vec<_>>()[..] {
        [Protocol::Ip4(ip), Protocol::Udp(port), ..] => Some((SocketAddr::from((ip, port)), "udp")),
        [Protocol::Ip4(ip), Protocol::Tcp(port), ..] => Some((SocketAddr::from((ip, port)), "tcp")),
        [Protocol::Ip6(ip), Protocol::Udp(port), ..] => Some((SocketAddr::from((ip, port)), "udp")),
        [Protocol::Ip6(ip), Protocol::Tcp(port), ..] => Some((SocketAddr::from((ip, port)), "tcp")),
        _ => None,
    };
    let coverage = &config.access.coverage;
    let vehicles = config.access.listen.filter(|_| coverage.position.is_some() || !coverage.cells.is_empty());
    let mut all: Vec<_> = config.net.listen.iter().filter_map(socket).collect();
    all.extend(config.api.listen.into_iter().chain(config.ingress).map(|at| (at, "tcp")));
    all.extend(vehicles.map(|at| (at, "udp")));
    all.extend(config.dns_listen.iter().flat_map(|at| ["udp", "tcp"].map(|protocol| (SocketAddr::V4(*at), protocol))));
    all.retain(|(at, _)| !at.ip().is_loopback() && at.port() != 0);
    all.into_iter().map(|(at, protocol)| (at.port(), protocol)).collect()
}

/// ufw's rules and default policy, from the listings of its chain for the user's rules and of `INPUT`.
fn ufw_rules(user: &str, input: &str) -> Vec<Rule> {
    let rule = |line: &str| {
        let value = |flag: &str| line.split(' ').skip_while(|word| *word != flag).nth(1).map(str::to_owned);
        let accepts = match value("-j")?.as_str() {
            "ACCEPT" | "ufw-user-limit-accept" => true,
            "DROP" | "REJECT" => false,
            _ => return None,
        };
        let is_partial = ["-s", "-d", "-i", "--sport", "--sports"].iter().any(|flag| value(flag).is_some());
        Some(Rule { ports: value("--dport").or_else(|| value("--dports")), protocol: value("-p"), accepts, is_partial })
    };
    let default = Rule { ports: None, protocol: None, accepts: input.contains("-P INPUT ACCEPT"), is_partial: false };
    user.lines().filter_map(rule).chain([default]).collect()
}

/// The zone of the site's address, with its rules and those of the zones that have sources. None unless firewalld runs.
async fn firewalld_rules(address: Ipv4Addr) -> Option<(String, Vec<Rule>)> {
    firewalld::is_installed().then_some(())?;
    let listed = firewalld::run(&["--list-all-zones"]).await.ok()?;
    let (zones, interface) = (firewalld::sections(&listed), interface_of(address).unwrap_or_default());
    let own = match zones.iter().find(|(_, zone)| values(zone, "interfaces").contains(&interface.as_str())) {
        Some((name, _)) => (*name).to_owned(),
        None => firewalld::run(&["--get-default-zone"]).await.ok()?,
    };
    let mut rules = Vec::new();
    for (name, zone) in &zones {
        if *name == own || !values(zone, "sources").is_empty() {
            rules.extend(zone_rules(zone, *name != own).await);
        }
    }
    // In a zone, the rules that deny precede those that accept.
    rules.sort_by_key(|rule| rule.accepts);
    Some((own, rules))
}

async fn zone_rules(zone: &firewalld::Section<'_>, is_partial: bool) -> Vec<Rule> {
    let mut rules = port_rules(zone, true, is_partial);
    for service in values(zone, "services") {
        rules.extend(service_rules(service, true, is_partial).await);
    }
    for rich in values(zone, "rich rules") {
        let value = |key: &str| Some(rich.split_once(&format!(" {key}=\""))?.1.split('"').next()?.to_owned());
        let has = |words: &[&str]| rich.split(' ').any(|word| words.contains(&word));
        if !has(&["accept", "reject", "drop"]) || has(&["icmp-type", "family=\"ipv6\""]) {
            continue;
        }
        let (accepts, is_partial) = (has(&["accept"]), is_partial || has(&["source", "destination", "source-port"]));
        let protocol = value("protocol").or_else(|| value("protocol value"));
        match value("service name") {
            Some(service) => rules.extend(service_rules(&service, accepts, is_partial).await),
            None => rules.push(Rule { ports: value("port port"), protocol, accepts, is_partial }),
        }
    }
    if values(zone, "target") == ["ACCEPT"] {
        rules.push(Rule { ports: None, protocol: None, accepts: true, is_partial });
    }
    rules
}

async fn service_rules(service: &str, accepts: bool, is_partial: bool) -> Vec<Rule> {
    let listed = firewalld::run(&["--info-service", service]).await.unwrap_or_default();
    firewalld::sections(&listed).values().flat_map(|service| port_rules(service, accepts, is_partial)).collect()
}

fn port_rules(section: &firewalld::Section<'_>, accepts: bool, is_partial: bool) -> Vec<Rule> {
    let rule = |port: &&str| {
        let (ports, protocol) = port.split_once('/')?;
        Some(Rule { ports: Some(ports.to_owned()), protocol: Some(protocol.to_owned()), accepts, is_partial })
    };
    values(section, "ports").iter().filter_map(rule).collect()
}

fn values<'a>(section: &'a firewalld::Section<'a>, key: &str) -> &'a [&'a str] {
    section.get(key).map(Vec::as_slice).unwrap_or_default()
}

fn interface_of(address: Ipv4Addr) -> Option<String> {
    let mut interfaces = nix::ifaddrs::getifaddrs().ok()?;
    interfaces.find_map(|one| (one.address?.as_sockaddr_in()?.ip() == address).then_some(one.interface_name))
}

#[cfg(test)]
mod tests {
    use super::Access::{Closed, Open, Partial};
    use super::*;

    const PORTS: [Port; 4] = [(4101, "tcp"), (4101, "udp"), (4102, "udp"), (4180, "tcp")];

    #[test]
    fn ufws_first_matching_rule_decides() {
        let user = "-N ufw-user-input\n-A ufw-user-input -p udp -m udp --dport 4102 -j DROP\n\
            -A ufw-user-input -p udp -m multiport --dports 53,4100:4110 -j ACCEPT\n\
            -A ufw-user-input -s 192.0.2.0/24 -p tcp -m tcp --dport 4180 -j ACCEPT";
        let found = |input| PORTS.map(|port| access(&ufw_rules(user, input), port));
        assert_eq!(found("-P INPUT DROP"), [Closed, Open, Closed, Partial]);
        assert_eq!(found("-P INPUT ACCEPT"), [Open, Open, Closed, Open]);
    }

    #[tokio::test]
    async fn a_zones_ranges_and_rich_rules_open_ports() {
        let zone = "public\n  target: default\n  ports: 4000-4101/udp\n  rich rules: \n\
            \trule family=\"ipv4\" source address=\"192.0.2.0/24\" port port=\"4180\" protocol=\"tcp\" accept\n\
            \trule protocol value=\"icmp\" accept";
        let rules = zone_rules(&firewalld::sections(zone)["public"], false).await;
        assert_eq!(PORTS.map(|port| access(&rules, port)), [Closed, Open, Closed, Partial]);
    }
}
