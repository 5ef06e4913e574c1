//! Refuses the connections of a second instance of a member, and has the two told. `instances.rs` decides which one that is.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use godwit_protocol::SiteId;
use libp2p::PeerId;
use libp2p::swarm::ConnectionId;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::Task;
use crate::addresses::ip_of;
use crate::identity::site_of;
use crate::instances::{Instance, Instances};

/// For how long a rival stays connected to be told, at least.
const TOLD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Rivals {
    instances: HashMap<PeerId, Instances>,
    /// For each member with a conflict, the task that tells its instances.
    mediating: HashMap<PeerId, AbortOnDropHandle<()>>,
    /// The rivals' connections that are still open, with the time of their refusal.
    refused: HashMap<ConnectionId, Instant>,
}

impl Task {
    /// Notes the instance that has identified itself on a connection. False if it is refused.
    pub(super) fn accepts_instance(&mut self, site: SiteId, peer: PeerId, id: ConnectionId, incarnation: &str) -> bool {
        let Some(connection) = self.state.peers.get(&peer).and_then(|state| state.connections.get(&id)) else {
            return true;
        };
        let address = ip_of(&connection.remote).filter(|_| connection.relay.is_none());
        let is_at_known_address =
            address.is_some() && self.peers.addresses(&peer).iter().any(|known| ip_of(known) == address);
        let instance =
            Instance { incarnation: incarnation.to_owned(), address, is_at_known_address, connected: connection.since };
        let (now, Rivals { instances, mediating, refused }) = (Instant::now(), &mut self.state.rivals);
        let instances = instances.entry(peer).or_default();
        instances.identified(instance, now);
        match instances.conflict() {
            Some(conflict) => {
                mediating.entry(peer).or_insert_with(|| {
                    let (kept, refused) = (conflict.kept.address, conflict.rival.address);
                    warn!(net.peer = %site, ?kept, ?refused, "two machines run with this member's key: refusing one");
                    let (twins, control) = (self.twins.clone(), self.swarm.behaviour().member_streams());
                    let mediation = twins.mediate(control, self.peers.clone(), (site, peer), conflict);
                    AbortOnDropHandle::new(tokio::spawn(mediation))
                });
            }
            None => {
                mediating.remove(&peer);
                self.twins.note_end(&site);
            }
        }
        if !instances.is_rival(incarnation) {
            return true;
        }
        if self.twins.has_statement_for(&site) {
            refused.entry(id).or_insert(now);
        } else {
            self.swarm.close_connection(id);
        }
        false
    }

    /// Closes the connections of rivals that have had their time, and ends the conflicts that are over.
    pub(super) fn review_rivals(&mut self) {
        let (now, Rivals { instances, mediating, refused }) = (Instant::now(), &mut self.state.rivals);
        refused.retain(|id, at| {
            let stays = now.duration_since(*at) < scaled(TOLD);
            if !stays {
                self.swarm.close_connection(*id);
            }
            stays
        });
        instances.retain(|peer, _| self.peers.member(peer).is_some());
        mediating.retain(|peer, _| {
            let connected = self.state.peers.get(peer).and_then(|state| state.announced.as_deref());
            let lasts = instances.get_mut(peer).is_some_and(|instances| {
                instances.review(connected, now);
                instances.conflict().is_some()
            });
            if !lasts && let Ok(site) = site_of(peer) {
                self.twins.note_end(&site);
            }
            lasts
        });
    }
}
