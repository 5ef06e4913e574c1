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
use crate::{Error, Protocol};

/// A connection's endpoint in its container, and its peer's.
type Ends = (SocketAddrV4, SocketAddrV4);

/// The number of translated connections of each container's address.
pub async fn connections(range: Range) -> Result<BTreeMap<Address, u32>, Error> {
    let (dialled, hung_up) = futures::future::join(list_set("dialled"), list_set("hung-up")).await;
    let count = move || {
        let mut is_open: HashMap<Ends, bool> =
            open_clients(&dialled, &hung_up).into_iter().map(|ends| (ends, true)).collect();
        let listed = conntrack::each_flow(|flow, attributes| is_open.extend(translated(range, &flow, &attributes)));
        listed.map_err(|error| Error::Network(format!("list the tracked connections: {error}")))?;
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

/// A set as JSON; empty at a site that has never had an engine.
async fn list_set(name: &str) -> String {
    nft::run(&["--json", "list", "set", "ip", BRIDGE, name], "").await.unwrap_or_default()
}

/// The open connections among the dialled ones. The element of a closed one expires within seconds, or its client has hung up since.
fn open_clients(dialled: &str, hung_up: &str) -> Vec<Ends> {
    let hung_up: HashMap<SocketAddrV4, u64> =
        elements(hung_up).into_iter().filter_map(|(key, left_s)| Some((*key.first()?, left_s))).collect();
    let open = |(key, left_s): (Vec<SocketAddrV4>, u64)| {
        let [server, client] = key[..] else { return None };
        // Both sets have the same timeout, which nft lists in whole seconds.
        let has_hung_up = hung_up.get(&client).is_some_and(|its_s| its_s + 1 >= left_s);
        (left_s > conntrack::TIME_WAIT.as_secs() && !has_hung_up).then_some((server, client))
    };
    elements(dialled).into_iter().filter_map(open).collect()
}

/// The endpoints of each element of a listed set, and the seconds until it expires.
fn elements(listing: &str) -> Vec<(Vec<SocketAddrV4>, u64)> {
    let listing: Value = serde_json::from_str(listing).unwrap_or_default();
    let sets = listing["nftables"].as_array().into_iter().flatten().filter_map(|item| item["set"]["elem"].as_array());
    let endpoint = |pair: &[Value]| -> Option<SocketAddrV4> {
        Some(SocketAddrV4::new(pair.first()?.as_str()?.parse().ok()?, pair.get(1)?.as_u64()?.try_into().ok()?))
    };
    let read = |element: &Value| -> Option<(Vec<SocketAddrV4>, u64)> {
        let key = element["elem"]["val"]["concat"].as_array()?;
        Some((key.chunks(2).filter_map(endpoint).collect(), element["elem"]["expires"].as_u64()?))
    };
    sets.flatten().filter_map(read).collect()
}
