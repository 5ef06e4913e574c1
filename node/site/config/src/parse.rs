//! Parsers for setting values. An error is the text that follows "expected" in the message.
//!
//! Variables and flags arrive as strings, so every parser accepts a string as well as its TOML type.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use godwit_api::view::Registration;
use godwit_ledger::store::FEWEST_RETAINED;
use godwit_options::SENSITIVE;
use godwit_options::engine::RUN_DIR_BYTES_MAX;
use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::{
    BadLabel, Label, MAX_LABELS, MAX_OPERATORS, MAX_REQUIREMENTS, MAX_SITES, Requirement,
};
use godwit_protocol::hosting::Verification;
use godwit_protocol::policy::facts::SiteClass;
use godwit_protocol::policy::mobility::Mobility;
use godwit_protocol::{Millis, OperatorId, SiteId};
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use toml::Value;
use tracing_subscriber::EnvFilter;

use super::LogFormat;

/// Addresses in one list; the ledger's members have at most 8.
const LIST_MAX: usize = 64;

fn text(value: &Value) -> Option<&str> {
    value.as_str()
}

pub(super) fn integer<T>(least: T, most: T) -> impl FnOnce(&Value) -> Result<T, String>
where
    T: TryFrom<i64> + PartialOrd + Display + Copy,
{
    move |value| {
        let number = value.as_integer().or_else(|| text(value)?.parse().ok());
        let number = number.and_then(|number| T::try_from(number).ok());
        number.filter(|n| (least..=most).contains(n)).ok_or_else(|| format!("an integer from {least} to {most}"))
    }
}

/// "all", or how many.
pub(super) fn retain(value: &Value) -> Result<Option<u64>, String> {
    /// Half an hour of a city's ledger, and months of a small mesh's.
    const AUTO: u64 = 100_000;
    match text(value) {
        Some("all") => return Ok(None),
        Some("auto") => return Ok(Some(AUTO)),
        _ => {}
    }
    integer(FEWEST_RETAINED, u64::MAX)(value)
        .map(Some)
        .map_err(|_| format!("\"all\", \"auto\", or a number of blocks of at least {FEWEST_RETAINED}"))
}

pub(super) fn ledger_limit(value: &Value) -> Result<crate::LedgerLimit, String> {
    match integer(0_u64, 1 << 30)(value) {
        Ok(0) => Ok(crate::LedgerLimit::None),
        Ok(mb) => Ok(crate::LedgerLimit::Bytes(mb << 20)),
        Err(_) if text(value) == Some("auto") => Ok(crate::LedgerLimit::Auto),
        Err(expected) => Err(format!("\"auto\", or {expected}")),
    }
}

pub(super) fn days_or_forever(value: &Value) -> Result<Option<Millis>, String> {
    if text(value) == Some("forever") {
        return Ok(None);
    }
    let days = integer(0_u64, 36_500)(value).map_err(|expected| format!("\"forever\", or {expected}"))?;
    Ok(Some(Millis(days * 86_400_000)))
}

pub(super) fn boolean(value: &Value) -> Result<bool, String> {
    value.as_bool().or_else(|| text(value)?.parse().ok()).ok_or_else(|| "true or false".to_owned())
}

/// "auto", or whether.
pub(super) fn auto_or_boolean(value: &Value) -> Result<Option<bool>, String> {
    if text(value) == Some("auto") {
        return Ok(None);
    }
    boolean(value).map(Some).map_err(|expected| format!("\"auto\", {expected}"))
}

pub(super) fn path(value: &Value) -> Result<PathBuf, String> {
    text(value).map(PathBuf::from).filter(|path| path.is_absolute()).ok_or_else(|| "an absolute path".to_owned())
}

/// "auto", or an absolute path.
pub(super) fn auto_or_path(value: &Value) -> Result<Option<PathBuf>, String> {
    if text(value) == Some("auto") {
        return Ok(None);
    }
    path(value).map(Some).map_err(|expected| format!("\"auto\" or {expected}"))
}

/// A directory short enough for the paths of the UNIX sockets in it.
pub(super) fn socket_dir(value: &Value) -> Result<PathBuf, String> {
    let expected = || "an absolute path of at most 40 bytes, because UNIX socket paths are limited".to_owned();
    path(value).ok().filter(|path| path.join("").as_os_str().len() <= RUN_DIR_BYTES_MAX).ok_or_else(expected)
}

pub(super) fn optional_path(value: &Value) -> Result<Option<PathBuf>, String> {
    if text(value) == Some("") { Ok(None) } else { path(value).map(Some) }
}

pub(super) fn optional_client_id(value: &Value) -> Result<Option<String>, String> {
    let id =
        text(value).filter(|id| !id.contains(char::is_control)).ok_or_else(|| "a client's id in quotes".to_owned())?;
    Ok((!id.is_empty()).then(|| id.to_owned()))
}

pub(super) fn unix_socket(value: &Value) -> Result<PathBuf, String> {
    let socket = text(value).map(|text| PathBuf::from(text.strip_prefix("unix://").unwrap_or(text)));
    socket.filter(|path| path.is_absolute()).ok_or_else(|| "unix:// and the absolute path of a socket".to_owned())
}

/// By its name.
pub(super) enum Engine {
    Docker,
    Runc,
    Kubernetes,
}

pub(super) fn engine(value: &Value) -> Result<Engine, String> {
    match text(value) {
        Some("docker") => Ok(Engine::Docker),
        Some("runc") => Ok(Engine::Runc),
        Some("kubernetes") => Ok(Engine::Kubernetes),
        _ => Err("\"docker\", \"runc\" or \"kubernetes\"".to_owned()),
    }
}

pub(super) fn baseline(value: &Value) -> Result<godwit_options::BaselineChoice, String> {
    let choice = text(value).and_then(|text| godwit_options::BaselineChoice::parse(text).ok());
    choice.ok_or_else(|| r#""x86-64-v2", "x86-64-v3", "mesh" or "host""#.to_owned())
}

fn is_kubernetes_name(name: &str) -> bool {
    (1..=253).contains(&name.len()) && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
}

/// A kubelet names its node after the host, in lower case.
pub(super) fn node_name(value: &Value) -> Result<String, String> {
    match text(value) {
        Some("auto") => Ok(nix::unistd::gethostname().unwrap_or_default().to_string_lossy().to_lowercase()),
        Some(name) if is_kubernetes_name(name) => Ok(name.to_owned()),
        _ => Err("\"auto\", or a name of `kubectl get nodes`".to_owned()),
    }
}

pub(super) fn namespaces(value: &Value) -> Result<BTreeSet<String>, String> {
    let names = list::<String>(value).filter(|names| names.iter().all(|name| is_kubernetes_name(name)));
    names.map(BTreeSet::from_iter).ok_or_else(|| "a list of namespaces, such as [\"default\"]".to_owned())
}

pub(super) fn pod_fields(value: &Value) -> Result<BTreeSet<String>, String> {
    let names = list::<String>(value).filter(|names| names.iter().all(|name| SENSITIVE.contains(&name.as_str())));
    names.map(BTreeSet::from_iter).ok_or_else(|| format!("a list of some of {}", SENSITIVE.join(", ")))
}

pub(super) fn label(value: &Value) -> Result<Text<64>, String> {
    let fitting = text(value).filter(|text| !text.chars().any(char::is_control));
    fitting.and_then(|text| Text::new(text).ok()).ok_or_else(|| "a string of at most 64 bytes".to_owned())
}

pub(super) fn address(value: &Value) -> Result<Option<IpAddr>, String> {
    let expected = || "\"auto\" or the IPv4 or IPv6 address of one interface".to_owned();
    let text = text(value).ok_or_else(expected)?;
    if text == "auto" {
        return Ok(None);
    }
    let address = text.parse::<IpAddr>().map_err(|_| expected())?.to_canonical();
    let is_unusable = match address {
        IpAddr::V4(four) => four.is_broadcast(),
        IpAddr::V6(six) => six.is_unicast_link_local(),
    };
    if address.is_unspecified() || address.is_multicast() || is_unusable {
        return Err(expected());
    }
    Ok(Some(address))
}

pub(super) fn optional_socket(value: &Value) -> Result<Option<SocketAddr>, String> {
    match text(value) {
        Some("") => Ok(None),
        text => text
            .and_then(|text| text.parse().ok())
            .map(Some)
            .ok_or_else(|| "an IP address with a port, such as 127.0.0.1:4180".to_owned()),
    }
}

pub(super) fn dns_addresses(value: &Value) -> Result<Vec<std::net::SocketAddrV4>, String> {
    let is_own = |at: &std::net::SocketAddrV4| !at.ip().is_unspecified() && !at.ip().is_multicast() && at.port() > 0;
    let all = list(value).filter(|all| all.iter().all(is_own));
    all.ok_or_else(|| r#"a list of this host's IPv4 addresses with ports, such as ["192.168.1.10:53"]"#.to_owned())
}

pub(super) fn networks(value: &Value) -> Result<Vec<ipnet::IpNet>, String> {
    list(value).ok_or_else(|| "a list of IPv4 or IPv6 networks, such as [\"192.168.1.0/24\"]".to_owned())
}

pub(super) fn class(value: &Value) -> Result<SiteClass, String> {
    let named = [SiteClass::Edge, SiteClass::Cloud].into_iter().find(|class| text(value) == Some(class.name()));
    named.ok_or_else(|| "\"edge\" or \"cloud\"".to_owned())
}

pub(super) fn registration(value: &Value) -> Result<Registration, String> {
    match text(value) {
        Some("approval") => Ok(Registration::Approval),
        Some("invitation") => Ok(Registration::Invitation),
        _ => Err("\"approval\" or \"invitation\"".to_owned()),
    }
}

pub(super) fn verification(value: &Value) -> Result<Verification, String> {
    match text(value) {
        Some("others") => Ok(Verification::Others),
        Some("all") => Ok(Verification::All),
        _ => Err("\"others\" or \"all\"".to_owned()),
    }
}

pub(super) fn hashes_names(value: &Value) -> Result<bool, String> {
    match text(value) {
        Some("plain") => Ok(false),
        Some("hashed") => Ok(true),
        _ => Err("\"plain\" or \"hashed\"".to_owned()),
    }
}

pub(super) fn listen(value: &Value) -> Result<Vec<Multiaddr>, String> {
    let addresses = multiaddresses(value)?;
    if addresses.is_empty() {
        return Err("at least one multiaddress".to_owned());
    }
    Ok(addresses)
}

pub(super) fn peers(value: &Value) -> Result<Vec<Multiaddr>, String> {
    multiaddresses(value)
}

fn multiaddresses(value: &Value) -> Result<Vec<Multiaddr>, String> {
    let expected = || {
        "a list of multiaddresses such as \"/ip4/192.0.2.7/udp/4101/quic-v1\" or \"/ip4/192.0.2.7/tcp/4101\"".to_owned()
    };
    let texts: Vec<String> = list(value).ok_or_else(expected)?;
    if texts.len() > LIST_MAX {
        return Err(format!("at most {LIST_MAX} multiaddresses"));
    }
    let parse = |text: &String| {
        text.parse().ok().filter(reachable).ok_or_else(|| format!("{}; `{text}` is not one", expected()))
    };
    texts.iter().map(parse).collect()
}

/// Host and transport that this program speaks: QUIC or TCP.
fn reachable(address: &Multiaddr) -> bool {
    use Protocol::{Dns, Dns4, Dns6, Ip4, Ip6, P2p, QuicV1, Tcp, Udp};

    let parts: Vec<_> = address.iter().collect();
    let parts = if let [rest @ .., P2p(_)] = parts.as_slice() { rest } else { parts.as_slice() };
    matches!(
        parts,
        [Ip4(_) | Ip6(_) | Dns(_) | Dns4(_) | Dns6(_), Udp(_), QuicV1]
            | [Ip4(_) | Ip6(_) | Dns(_) | Dns4(_) | Dns6(_), Tcp(_)]
    )
}

/// An array, or a text with commas between the items.
pub(super) fn list<T: std::str::FromStr>(value: &Value) -> Option<Vec<T>> {
    match value {
        Value::Array(items) => items.iter().map(|item| text(item)?.parse().ok()).collect(),
        Value::String(text) => {
            // A flag or a variable may spell the list as the file does.
            let text = text.trim();
            let items = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text).split(',');
            items
                .map(|key| key.trim().trim_matches(['"', '\'']))
                .filter(|key| !key.is_empty())
                .map(|key| key.parse().ok())
                .collect()
        }
        _ => None,
    }
}

pub(super) fn sites_or_all(value: &Value) -> Result<Option<BTreeSet<SiteId>>, String> {
    if text(value) == Some("all") {
        return Ok(None);
    }
    let sites = list(value).map(|sites| Some(sites.into_iter().collect()));
    sites.ok_or_else(|| {
        "\"all\", or a list of site ids, each of 64 hexadecimal digits: `godwit sites --json`".to_owned()
    })
}

pub(super) fn capabilities(value: &Value) -> Result<AddedCapabilities, String> {
    let bits = list::<String>(value).and_then(|names| godwit_options::capability_bits(&names).ok());
    bits.map(AddedCapabilities).ok_or_else(|| "a list of capabilities, such as [\"NET_ADMIN\"]".to_owned())
}

pub(super) fn operators(value: &Value) -> Result<Vec<OperatorId>, String> {
    let keys: Option<Vec<OperatorId>> = list(value);
    keys.filter(|keys| keys.len() <= LIST_MAX)
        .ok_or_else(|| format!("a list of at most {LIST_MAX} operators' public keys, each of 64 hexadecimal digits"))
}

pub(super) fn labels(value: &Value) -> Result<List<Label, MAX_LABELS>, String> {
    let labels = list(value).and_then(|labels| List::new(labels).ok());
    labels.ok_or_else(|| format!("a list of at most {MAX_LABELS} labels: {BadLabel}"))
}

/// A list of at most `most` texts that each pass a test.
fn texts(value: &Value, most: usize, is_valid: fn(&str) -> bool, what: &str) -> Result<Vec<String>, String> {
    let texts = list::<String>(value).filter(|texts| texts.len() <= most && texts.iter().all(|text| is_valid(text)));
    texts.ok_or_else(|| format!("a list of at most {most} {what}"))
}

pub(super) fn site_names(value: &Value) -> Result<Vec<String>, String> {
    texts(value, MAX_SITES, |text| !text.is_empty(), "names or ids of sites")
}

pub(super) fn operators_or_own(value: &Value) -> Result<Vec<String>, String> {
    let is_operator = |text: &str| text == "own" || text.parse::<OperatorId>().is_ok();
    texts(value, MAX_OPERATORS, is_operator, "operators, each \"own\" or a public key of 64 hexadecimal digits")
}

pub(super) fn requirements(value: &Value) -> Result<Vec<String>, String> {
    texts(
        value,
        MAX_REQUIREMENTS,
        |text| text.parse::<Requirement>().is_ok(),
        "tests of labels, each KEY=VALUE or KEY!=VALUE",
    )
}

pub(super) fn mobility(value: &Value) -> Result<Mobility, String> {
    match text(value) {
        Some("predictive") => Ok(Mobility::Predictive),
        Some("reactive") => Ok(Mobility::Reactive),
        Some("off") => Ok(Mobility::Off),
        _ => Err("\"predictive\", \"reactive\" or \"off\"".to_owned()),
    }
}

pub(super) fn log_format(value: &Value) -> Result<LogFormat, String> {
    match text(value) {
        Some("text") => Ok(LogFormat::Text),
        Some("json") => Ok(LogFormat::Json),
        _ => Err("\"text\" or \"json\"".to_owned()),
    }
}

pub(super) fn log_filter(value: &Value) -> Result<String, String> {
    let filter = text(value).filter(|text| EnvFilter::try_new(text).is_ok());
    filter
        .map(str::to_owned)
        .ok_or_else(|| "a level such as \"info\", or directives such as \"info,godwit=debug\"".to_owned())
}
