//! Tells a container its site, and a coming move, over UDP at the gateway's address.
//!
//! A container sends the last line that it has received, or an empty datagram, about once a second. The site answers as soon as the
//! line is another. So nothing is open across a move, and a container that waits gets no packet that would keep it awake.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use godwit_containers::Range;
use godwit_containers::network::NOTICE_PORT;
use godwit_containers::network::bridge_ports::BridgePorts;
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
                } else if waiting.len() < WAITING_MAX {
                    waiting.insert(asker, (present, Instant::now()));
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
