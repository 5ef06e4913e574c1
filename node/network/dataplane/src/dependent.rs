//! Counts the open connections whose addresses this site translates. They end with this site, wherever their containers run.

use std::collections::BTreeMap;

use godwit_protocol::Address;
use netlink_packet_netfilter::conntrack::{ConntrackAttribute, Status};

use super::Range;
use super::conntrack::{self, Flow};
use crate::{Error, Protocol};

/// The number of translated connections of each container's address.
pub async fn connections(range: Range) -> Result<BTreeMap<Address, u32>, Error> {
    let count = move || {
        let mut counts = BTreeMap::<Address, u32>::new();
        let listed = conntrack::each_flow(|flow, attributes| {
            if let Some(container) = translated(range, &flow).filter(|_| is_open(&flow, &attributes)) {
                *counts.entry(container).or_default() += 1;
            }
        });
        let ipv6 = listed.and_then(|()| super::outbound::over_ipv6(range));
        let counted = ipv6.map(|flows| {
            for flow in flows.iter().filter(|flow| flow.is_translated) {
                *counts.entry(Address(flow.container)).or_default() += 1;
            }
            counts
        });
        counted.map_err(|error| Error::Network(format!("list the tracked connections: {error}")))
    };
    tokio::task::spawn_blocking(count).await?
}

/// The container of a flow in which this site translates an address: its server if both ends are containers.
fn translated(range: Range, flow: &Flow) -> Option<Address> {
    let ([first, dialled], [second, answered]) = (flow.original, flow.reply);
    let is_translated = first.ip() != answered.ip() || dialled.ip() != second.ip();
    [second, first].into_iter().map(|end| Address(*end.ip())).find(|end| is_translated && range.admits(end.0))
}

/// A single exchange by UDP, such as a DNS query, is not open.
fn is_open(flow: &Flow, attributes: &[ConntrackAttribute]) -> bool {
    let is_stream =
        |one: &ConntrackAttribute| matches!(one, ConntrackAttribute::CtaStatus(its) if its.contains(Status::Assured));
    if flow.protocol == Protocol::Tcp { flow.lasts } else { attributes.iter().any(is_stream) }
}
