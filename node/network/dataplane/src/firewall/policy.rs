//! The site's policy rules, and the default routes of their tables.
//!
//! Invariant: each rule matches only packets from or to an address of a container, whatever other programs put into marks.
//!
//! The rules must precede those that take all packets, as a VPN has them. wg-quick names no priority, so the kernel puts its rules
//! before the first one that exists. No fixed priority stays ahead of that, and the site's rules move instead.

use std::net::IpAddr;

use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::RouteType;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};

use super::mark;
use crate::netlink::{self, METRIC_DEVICE, METRIC_PERSISTENT, PROTOCOL, default_route, failed, is_errno};
use crate::{Error, Range, ipv6};

/// The routing table with a host route into the packet buffer for each address whose SYNs are held.
pub(crate) const HELD_SYNS: u8 = 102;

/// The routing table that leads into the tunnel.
const REPLIES: u8 = 103;

/// The routing table of IPv6 that delivers all packets to this host, for the [relay](crate::relay).
const RELAYED: u8 = 105;

const MAIN: u8 = 254;
const LOCAL: u8 = 255;

/// The index of the device `lo`.
const LOOPBACK: u32 = 1;

/// The priority of the first rule, unless another program's rule is in the way.
const FIRST: u32 = 101;

/// The lowest priority that leaves wg-quick two below it. It would get its rules in the wrong order otherwise.
const LOWEST: u32 = 2;

/// The mesh's range in one address family.
type Prefix = (IpAddr, u8);

/// What a policy rule matches, and the table that it looks up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Rule {
    from: Option<Prefix>,
    to: Option<Prefix>,
    /// The bit that the packet's mark must have.
    mark: Option<u32>,
    table: u8,
}

/// The rules of one family, in their order.
fn wanted(range: Prefix) -> Vec<Rule> {
    let mut rules = vec![
        // This table has routes only for containers' addresses, which may be LAN addresses.
        Rule { mark: Some(mark::HELD_SYN), table: HELD_SYNS, ..Rule::default() },
        Rule { from: Some(range), mark: Some(mark::REPLY), table: REPLIES, to: None },
        // A VPN's table may have a default route, or one for the range.
        Rule { to: Some(range), table: MAIN, ..Rule::default() },
    ];
    if range.0.is_ipv6() {
        rules.push(Rule { from: Some(range), mark: Some(mark::RELAYED), table: RELAYED, to: None });
    }
    rules
}

impl Rule {
    /// Reads a rule of the kernel, with its priority.
    fn of(message: &RuleMessage) -> (u32, Self) {
        let (mut priority, mut rule) = (0, Self { table: message.header.table, ..Self::default() });
        for attribute in &message.attributes {
            match *attribute {
                RuleAttribute::Priority(number) => priority = number,
                RuleAttribute::Source(address) => rule.from = Some((address, message.header.src_len)),
                RuleAttribute::Destination(address) => rule.to = Some((address, message.header.dst_len)),
                RuleAttribute::FwMark(mark) => rule.mark = Some(mark),
                _ => {}
            }
        }
        (priority, rule)
    }

    fn message(self, family: AddressFamily, priority: u32) -> RuleMessage {
        let mut message = RuleMessage::default();
        (message.header.family, message.header.table, message.header.action) =
            (family, self.table, RuleAction::ToTable);
        message.attributes = vec![RuleAttribute::Priority(priority), RuleAttribute::Protocol(PROTOCOL)];
        if let Some((address, length)) = self.from {
            message.header.src_len = length;
            message.attributes.push(RuleAttribute::Source(address));
        }
        if let Some((address, length)) = self.to {
            message.header.dst_len = length;
            message.attributes.push(RuleAttribute::Destination(address));
        }
        if let Some(mark) = self.mark {
            message.attributes.extend([RuleAttribute::FwMark(mark), RuleAttribute::FwMask(mark)]);
        }
        message
    }
}

fn is_ours(message: &RuleMessage) -> bool {
    message.attributes.contains(&RuleAttribute::Protocol(PROTOCOL))
}

/// Whether another program's rule takes packets whatever their addresses and interfaces are.
fn takes_all(message: &RuleMessage) -> bool {
    let selects = |attribute: &RuleAttribute| {
        use RuleAttribute::{Destination, FwMark, IifName, L3MDev, OifName, Source, UidRange};
        matches!(attribute, Source(_) | Destination(_) | FwMark(_) | IifName(_) | OifName(_) | L3MDev | UidRange(_))
    };
    let is_narrow = message.attributes.iter().any(selects) && !message.header.flags.contains(RuleFlags::Invert);
    !is_ours(message) && !is_narrow && message.header.table != LOCAL
}

fn families(range: Range) -> Vec<(AddressFamily, Prefix)> {
    let mut families = vec![(AddressFamily::Inet, (range.network.into(), range.prefix))];
    if ipv6::is_enabled() {
        families.push((AddressFamily::Inet6, (range.six.into(), 64)));
    }
    families
}

/// The outcome of [`add_rules`].
#[derive(Default)]
pub(super) struct Added {
    /// The site's rules that are not wanted any more.
    pub former: Vec<RuleMessage>,
    /// The priority of another program's rule that leaves the site's no room before it.
    pub rival: Option<u32>,
}

/// Adds the rules that are missing, ahead of other programs' that take all packets.
pub(super) async fn add_rules(handle: &Handle, range: Range) -> Result<Added, Error> {
    let mut added = Added::default();
    for (family, prefix) in families(range) {
        let found = netlink::rules(handle, family).await.map_err(failed("list the policy rules"))?;
        let rules = wanted(prefix);
        let count = u32::try_from(rules.len()).unwrap_or(u32::MAX);
        let rival = found.iter().filter(|it| takes_all(it)).map(|it| Rule::of(it).0).min().unwrap_or(u32::MAX);
        let mut first = rival.saturating_sub(count).min(FIRST);
        if first < LOWEST {
            (added.rival, first) = (Some(rival), FIRST);
        }
        let rules = Vec::from_iter((first..).zip(rules));
        let ours = Vec::from_iter(found.into_iter().filter(is_ours).map(|message| (Rule::of(&message), message)));
        let missing = Vec::from_iter(rules.iter().copied().filter(|rule| ours.iter().all(|(found, _)| found != rule)));
        for (priority, rule) in missing {
            handle.rule().add(rule.message(family, priority)).execute().await.map_err(failed("add a policy rule"))?;
        }
        added.former.extend(ours.into_iter().filter(|(found, _)| !rules.contains(found)).map(|(_, message)| message));
    }
    Ok(added)
}

pub(super) async fn delete_rules(handle: &Handle, rules: Vec<RuleMessage>) -> Result<(), Error> {
    for rule in rules {
        handle.rule().del(rule).execute().await.map_err(failed("delete a policy rule"))?;
    }
    Ok(())
}

/// Routes replies into the tunnel's device, if there is one. The blackhole route behind it outlives this process.
pub(super) async fn add_routes(handle: &Handle, range: Range, tunnel: Option<u32>) -> Result<(), Error> {
    for (family, _) in families(range) {
        let all = || default_route(family, REPLIES.into());
        let blackhole = all().priority(METRIC_PERSISTENT).kind(RouteType::BlackHole);
        let device = tunnel.map(|device| all().priority(METRIC_DEVICE).output_interface(device));
        for route in device.into_iter().chain([blackhole]) {
            // To replace an IPv6 route by itself would wake every program that watches the routes.
            match handle.route().add(route.build()).execute().await {
                Err(error) if is_errno(&error, nix::libc::EEXIST) => {}
                added => added.map_err(failed("add the route into the tunnel"))?,
            }
        }
        if family == AddressFamily::Inet6 {
            // It fails if it exists, or if loopback has no IPv6. The relay then falls back to IPv4.
            let local = default_route(family, RELAYED.into()).kind(RouteType::Local).output_interface(LOOPBACK);
            drop(handle.route().add(local.build()).execute().await);
        }
    }
    Ok(())
}

/// Deletes the routes for the range and for single containers that 0.4.0 had in the table of replies.
pub(super) async fn remove_former_routes(handle: &Handle, range: Range) {
    for (family, _) in families(range) {
        for route in netlink::own_routes(handle, family).await.unwrap_or_default() {
            if route.header.table == REPLIES && route.header.destination_prefix_length > 0 {
                drop(handle.route().del(route).execute().await);
            }
        }
    }
}
