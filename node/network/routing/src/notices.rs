//! Tells a container its site, and a coming move, over UDP at the gateway's address.
//!
//! A container sends the last line that it has received, or an empty datagram, about once a second. The site answers as soon as the
//! line is another. So nothing is open across a move, and a container that waits gets no packet that would keep it awake.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use godwit_containers::Range;
use godwit_dataplane::NOTICE_PORT;
use godwit_dataplane::bridge_ports::BridgePorts;
use godwit_ledger::state::State;
use godwit_protocol::{Address, SiteId};
use tokio::net::UdpSocket;
use tokio::sync::watch;

/// The name of the gateway's address in containers.
pub const HOST: &str = "godwit-site";

/// The time for which a question awaits a change.
const KEPT: Duration = Duration::from_secs(3);
/// The questions that wait, of all containers. Further askers learn of a change by their next question.
const WAITING_MAX: usize = 4096;
/// The questions that wait of one address, each from another port.
const WAITING_EACH_MAX: usize = 8;
const BINDING: Duration = Duration::from_secs(1);

/// The line for the container with this address.
fn line(state: &State, asker: SocketAddr) -> Option<String> {
    let SocketAddr::V4(asker) = asker else { return None };
    let known = state.container(&state.leader(&state.container_at(&Address(*asker.ip()))?))?;
    let auction = known.open.and_then(|offer| state.offer(&offer));
    let next = auction.and_then(|its| its.winner().or(its.body.approached())).filter(|site| *site != known.owner);
    let name = |site: SiteId| state.member(&site).map(|member| &member.name);
    Some(serde_json::json!({ "site": name(known.owner), "moving_to": next.and_then(name) }).to_string() + "\n")
}

/// Lets a question wait. One too many from an address replaces that address's oldest, whose socket may be closed.
fn keep(waiting: &mut BTreeMap<SocketAddr, (String, Instant)>, asker: SocketAddr, told: String, now: Instant) {
    waiting.remove(&asker);
    let ports = SocketAddr::new(asker.ip(), 0)..=SocketAddr::new(asker.ip(), u16::MAX);
    let own: Vec<_> = waiting.range(ports).map(|(port, (_, asked))| (*asked, *port)).collect();
    if let Some((_, oldest)) = own.iter().min().filter(|_| own.len() >= WAITING_EACH_MAX) {
        waiting.remove(oldest);
    }
    if waiting.len() < WAITING_MAX {
        waiting.insert(asker, (told, now));
    }
}

/// Returns when the site stops.
pub async fn serve(range: Range, mut ledger: watch::Receiver<State>) {
    let socket = loop {
        if BridgePorts::has_bridge()
            && let Ok(socket) = UdpSocket::bind((range.gateway(), NOTICE_PORT)).await
        {
            break socket;
        }
        tokio::time::sleep(BINDING).await;
    };
    let (mut waiting, mut buffer) = (BTreeMap::<SocketAddr, (String, Instant)>::new(), [0; 1024]);
    loop {
        tokio::select! {
            received = socket.recv_from(&mut buffer) => {
                let Ok((length, asker)) = received else { continue };
                let Some(present) = line(&ledger.borrow(), asker) else { continue };
                if buffer[..length].trim_ascii() != present.trim().as_bytes() {
                    drop(socket.send_to(present.as_bytes(), asker).await);
                } else {
                    keep(&mut waiting, asker, present, Instant::now());
                }
            }
            changed = ledger.changed() => {
                let Ok(state) = changed.map(|()| ledger.borrow().clone()) else { return };
                for (asker, (told, asked)) in std::mem::take(&mut waiting) {
                    match line(&state, asker).filter(|_| asked.elapsed() < KEPT) {
                        Some(present) if present != told => drop(socket.send_to(present.as_bytes(), asker).await),
                        same => waiting.extend(same.map(|line| (asker, (line, asked)))),
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_asks_from_many_ports_displaces_only_its_own_questions() {
        let (mut waiting, began) = (BTreeMap::new(), Instant::now());
        let from = |host: u8, port: u16| SocketAddr::from(([10, 77, 1, host], port));
        for port in 1..=5000 {
            keep(&mut waiting, from(1, port), String::new(), began + Duration::from_millis(port.into()));
        }
        keep(&mut waiting, from(2, 1), String::new(), began);
        assert_eq!(waiting.len(), WAITING_EACH_MAX + 1);
        assert!(waiting.contains_key(&from(1, 5000)) && waiting.contains_key(&from(2, 1)));
    }
}
