//! Counts the open connections whose addresses this site translates. They end with this site, wherever their containers run.
//!
//! Docker deletes the conntrack entries of a leaving container's clients, so an idle client is only in the set of `dialled`.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddrV4;

use godwit_protocol::Address;
use netlink_packet_netfilter::conntrack::{ConntrackAttribute, Status};
use serde_json::Value;

use super::conntrack::{self, Flow};
use super::{BRIDGE, Range, nft};
use crate::{ErrorKind, Protocol};

/// A connection's endpoint in its container, and its peer's.
type Ends = (SocketAddrV4, SocketAddrV4);

/// The number of translated connections of each container's address.
pub async fn connections(range: Range) -> Result<BTreeMap<Address, u32>, ErrorKind> {
    // A site that has never had an engine has no such set.
    let listing = nft::run(&["--json", "list", "set", "ip", BRIDGE, "dialled"], "").await.unwrap_or_default();
    let count = move || {
        let mut is_open: HashMap<Ends, bool> = open_clients(&listing).into_iter().map(|ends| (ends, true)).collect();
        let listed = conntrack::each_flow(|flow, attributes| is_open.extend(translated(range, &flow, &attributes)));
        listed.map_err(|error| ErrorKind::Network(format!("list the tracked connections: {error}")))?;
        let mut counts = BTreeMap::<Address, u32>::new();
        for ((container, _), _) in is_open.into_iter().filter(|(_, is_open)| *is_open) {
            *counts.entry(Address(*container.ip())).or_default() += 1;
        }
        Ok(counts)
    };
    tokio::task::spawn_blocking(count).await?
}

/// The ends of a container's translated flow, and whether it is open. A single exchange by UDP, such as a DNS query, is not.
fn translated(range: Range, flow: &Flow, attributes: &[ConntrackAttribute]) -> Option<(Ends, bool)> {
    let ([first, dialled], [second, answered]) = (flow.original, flow.reply);
    let is_translated = first != answered || dialled != second;
    let ends = [(second, first), (first, second)].into_iter().find(|(end, _)| range.admits(*end.ip()))?;
    let is_stream =
        |one: &ConntrackAttribute| matches!(one, ConntrackAttribute::CtaStatus(its) if its.contains(Status::Assured));
    is_translated
        .then(|| (ends, if flow.protocol == Protocol::Tcp { flow.lasts } else { attributes.iter().any(is_stream) }))
}

/// The open connections in nft's JSON listing of the set. The element of a closed one expires within seconds.
fn open_clients(listing: &str) -> Vec<Ends> {
    let listing: Value = serde_json::from_str(listing).unwrap_or_default();
    let sets = listing["nftables"].as_array().into_iter().flatten().filter_map(|item| item["set"]["elem"].as_array());
    let open = |element: &Value| {
        let (key, left_s) = (&element["elem"]["val"]["concat"], element["elem"]["expires"].as_u64()?);
        let end = |at: usize| {
            Some(SocketAddrV4::new(key[at].as_str()?.parse().ok()?, key[at + 1].as_u64()?.try_into().ok()?))
        };
        end(0).zip(end(2)).filter(|_| left_s > conntrack::TIME_WAIT.as_secs())
    };
    sets.flatten().filter_map(open).collect()
}
