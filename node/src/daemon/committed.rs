//! Applies a committed block to everything beside the state machines: routes, admission, history, metrics and waiting requests.

use godwit_ledger::record::{SignedRecord, record_id};
use godwit_protocol::record::client::ClientChange;
use godwit_protocol::record::evidence::Penalty;
use godwit_protocol::record::membership::Change as Membership;
use godwit_protocol::site;
use godwit_protocol::{ContainerId, Event as Change, RecordId, SiteId, Time};
use tracing::info;

use super::{Fate, Host};
use crate::api::request::Notice;
use crate::clock::now;

impl Host {
    /// A committed block: its records are settled, and what it changed is told to everybody in order.
    pub(super) fn committed(&mut self, height: u64, time: Time, ids: &[RecordId], changes: Vec<Change>) {
        self.committed_state.send_replace(self.ledger.state().clone());
        for event in &changes {
            self.history.committed(time, event);
            self.metrics.committed(event);
            self.failures.committed(time, event, &self.history);
            self.follow(event);
        }
        self.measure();
        // Before anybody hears of the block.
        self.publish();
        self.author.seen(self.ledger.state().next_sequence(&self.me));
        for id in ids {
            self.author.settle(id);
            self.settle(id, Fate::Committed);
        }
        self.update_gateway();
        for event in changes {
            drop(self.notices.send(Notice::Committed { height, time, event: Box::new(event.clone()) }));
            // While this site does not know the ledger it acts on none of what was long ago.
            if self.site.is_awake() {
                self.enqueue_site_input(site::Input::Ledger { time, event });
            }
        }
        self.enqueue_failover(godwit_ledger::failover::Input::Tick);
    }

    /// Brings the gauges up to date.
    pub(super) fn measure(&self) {
        let state = self.ledger.state();
        let owned = state.containers().filter(|(_, known)| known.owner == self.me).count();
        let gauge = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.metrics.height.set(i64::try_from(state.height().0).unwrap_or(i64::MAX));
        self.metrics.open_offers.set(gauge(state.offers().count()));
        self.metrics.containers.set(gauge(owned));
    }

    /// Updates the gauges that change without a block.
    pub(super) fn measure_governance(&self) {
        let validators = self.ledger.state().validators();
        let down = validators.iter().filter(|site| **site != self.me && !self.net.is_connected(site)).count();
        let gauge = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.metrics.validators.set(gauge(validators.len()));
        self.metrics.validators_down.set(gauge(down));
        self.metrics
            .validator_margin
            .set(gauge(validators.len() - down) - gauge(super::membership::quorum(validators.len())));
        self.metrics.proposals_pending.set(gauge(self.desk.governance.pending()));
    }

    /// A record of ours had no effect.
    pub(super) fn refused(&mut self, id: &RecordId, why: String) {
        self.settle(id, Fate::Refused(why));
        if let Some(message) = self.author.settle(id) {
            self.metrics.refuse(message.name());
            self.enqueue_site_input(site::Input::Refused(message));
        }
    }

    pub(super) fn settle(&mut self, id: &RecordId, fate: Fate) {
        if let Some(waiting) = self.waiting.remove(id) {
            drop(waiting.send(fate));
        }
    }

    /// Routes, admission and names follow the ledger.
    fn follow(&mut self, event: &Change) {
        let ends = matches!(event, Change::Closed { .. } | Change::Ended { .. } | Change::Returned { .. });
        if ends && self.ledger.dismiss_guests(now()) {
            self.ledger.admit(&self.net, &mut self.history);
        }
        // A site that leaves stays connected for a while, to learn that it has left.
        if let Some(departed) = self.desk.governance.committed(event, self.ledger.state().membership_epoch()) {
            self.ledger.give_up(now(), departed);
        }
        if matches!(event, Change::ContainerTagged { .. } | Change::Retired { .. } | Change::ClientChanged { .. }) {
            self.tenants.changed();
        }
        match event {
            Change::Registered { owner, register } => {
                self.routes.container_at(register.container, register.address, *owner);
                self.ledger.container_came(&self.net, register);
            }
            Change::Received { container, owner, .. } | Change::Returned { container, owner, .. } => {
                self.routes.moved(*container, *owner);
                // What is followed once more, after a rebuild, was long ago: it may have been stopped since.
                if self.site.is_awake() {
                    self.stopped().clear(container);
                }
            }
            Change::TakenOver { container, owner, .. } | Change::PassedOn { container, owner, .. } => {
                self.routes.taken_over(*container, *owner);
                if self.site.is_awake() {
                    self.stopped().clear(container);
                }
            }
            Change::MemoryLost { container, site, reason, .. } if self.site.is_awake() => {
                let (name, site) = (self.history.container(container), self.history.site(site));
                self.alert(
                    format!("{name} lost its memory at {site}: {reason}"),
                    super::failover::LOSS_REMEDY.to_owned(),
                );
            }
            Change::Retired { container, .. } => {
                super::failover::forget_home(&self.context.config.data_dir, *container);
                self.routes.gone(*container);
                self.stopped().clear(container);
                self.ledger.container_went(&self.net, container);
            }
            Change::ClientChanged { change } => match change {
                ClientChange::Enroll { client, address, .. } => self.routes.client_enrolled(*client, *address),
                ClientChange::Unenroll { client } => self.routes.client_unenrolled(client),
                ClientChange::Bind { container, clients } => self.ledger.bind_clients(&self.net, *container, clients),
            },
            Change::MembershipChanged { change } => {
                if let Membership::Rotate(rotation) = change {
                    self.rotated(rotation.body.old, rotation.author);
                }
                self.ledger.admit(&self.net, &mut self.history);
            }
            Change::Punished { site, height, sentence } => {
                let name = self.history.site(site);
                let problem = format!("{name} equivocated at height {height}");
                match sentence {
                    Penalty::Removed => self.alert(
                        format!("{problem}: it is removed from the mesh"),
                        "its operator should find out why; `godwit member admit` admits it again".to_owned(),
                    ),
                    Penalty::Suspended => {
                        self.alert(format!("{problem}: it is suspended and may only vote"), suspended_remedy(&name));
                    }
                }
            }
            _ => {}
        }
    }

    /// A member goes on under another key, with its containers.
    fn rotated(&mut self, old: SiteId, new: SiteId) {
        self.ledger.give_up(now(), old);
        if old == self.me {
            info!(site = %new, "this site's key was rotated: restarting with the new key");
            (self.restart_requested, self.failover.successor) = (true, Some(new));
            return;
        }
        self.routes.renamed(old, new);
    }

    /// The record's id; a record that the replica hands out has one.
    pub(super) fn id_of(&self, record: &SignedRecord) -> Option<RecordId> {
        record_id(&self.ledger.state().mesh(), record).ok()
    }

    /// Whether this site holds a container by the ledger.
    pub(super) fn owns(&self, container: &ContainerId) -> bool {
        self.ledger.state().container(container).is_some_and(|known| known.owner == self.me)
    }
}

/// What operators do about a member that is suspended.
pub(super) fn suspended_remedy(name: &str) -> String {
    format!("decide with the other operators: `godwit member remove {name}`, or `godwit member readmit {name}`")
}
