//! Closes all but a Pod's open ports, by rules in its own network namespace.
//!
//! The rule for TCP needs no conntrack entry, which a connection lacks after a move.

use godwit_dataplane::nft;
use godwit_options::OpenPorts;

use crate::{Deploy, ErrorKind};

/// Installs the rules in the network namespace of a process. Each member of a Pod installs the same.
pub(super) async fn install(deploy: &Deploy, pid: u32) -> Result<(), ErrorKind> {
    match deploy.options.pod_member.as_ref().and_then(|member| member.open_ports.as_ref()) {
        Some(open) => Ok(nft::apply_inside(pid, &rules(open)).await?),
        None => Ok(()),
    }
}

fn rules(open: &OpenPorts) -> String {
    let ranges = open.tcp.iter().map(|range| ("tcp", range)).chain(open.udp.iter().map(|range| ("udp", range)));
    let accepted: Vec<_> = ranges
        .map(|(protocol, (first, last))| format!("{protocol} dport >= {first} {protocol} dport <= {last} accept"))
        .collect();
    format!(
        "table inet godwit-ports\ndelete table inet godwit-ports\ntable inet godwit-ports {{\n\
         chain input {{\ntype filter hook input priority filter;\niif lo accept\n{}\n\
         tcp flags & (syn | ack) == syn drop\nmeta l4proto {{ udp, sctp }} ct state != established drop\n}}\n}}\n",
        accepted.join("\n")
    )
}
