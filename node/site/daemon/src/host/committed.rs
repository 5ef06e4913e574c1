//! Applies a committed block to everything beside the state machines: routes, admission, history, metrics and waiting requests.

use godwit_api::request::Notice;
use godwit_daemon_core::advice;
use godwit_daemon_core::failover::forget_home;
use godwit_daemon_core::lifecycle::jobs::is_job;
use godwit_daemon_core::lifecycle::left_volumes;
use godwit_daemon_core::loop_core::{Fate, Step};
use godwit_daemon_core::problem::LOSS_REMEDY;
use godwit_daemon_core::volumes::predecessors;
use godwit_ledger::record::{SignedRecord, record_id};
use godwit_options::clock::now;
use godwit_protocol::handoff::early::may_have_run;
use godwit_protocol::record::client::ClientChange;
use godwit_protocol::record::evidence::Penalty;
use godwit_protocol::record::membership::Change as Membership;
use godwit_protocol::record::revision::RevisionOutcome;
use godwit_protocol::{Event as Change, RecordId, SiteId, Time, site};
use tracing::info;

use super::Host;

impl Host {
    /// Applies a committed block: settles this site's records in it, and delivers its events in order.
    pub(super) fn committed(&mut self, height: u64, time: Time, ids: &[RecordId], changes: Vec<Change>) {
        self.core.contact.committed(std::time::Instant::now());
        let before = self.shared_state.send_replace(self.core.ledger.state().clone());
        for event in &changes {
            self.core.history.committed(time, event);
            self.context.metrics.committed(event, |offer| self.core.history.spans(offer));
            self.failures.committed(time, event, &self.core.history);
            self.follow(event);
            left_volumes::follow(&self.context, &before, self.core.ledger.state(), event);
            if let Change::Retired { container, .. } = event {
                predecessors::remember(&self.context, &before, container);
            }
            if let Change::Closed { offer, .. } | Change::Ended { offer, .. } | Change::Returned { offer, .. } = event
                && let Some(container) = self.core.history.container_of(offer)
            {
                self.core.forced.remove(&container);
            }
        }
        self.core.site.set_hosting(self.context.hosting(self.core.ledger.state()));
        let state = self.core.ledger.state();
        self.core.site.set_caveats(state.all_caveats(), state.with_lasting_standby());
        self.core.routes.follow_attempts(self.core.ledger.committed());
        self.measure();
        // Publish the snapshot before acknowledging any record, so that a read after a write sees the block.
        self.publish();
        self.core.records.author.seen(self.core.ledger.state().next_sequence(&self.context.me));
        ids.iter().for_each(|id| self.core.settle_committed(id));
        for event in changes {
            drop(self.context.notices.send(Notice::Committed { height, time, event: Box::new(event.clone()) }));
            // Until the site state machine has recovered, blocks are catch-up, and it must not act on their events.
            if self.core.site.is_awake() {
                let runs_already = match event {
                    Change::Received { offer, container, .. } if may_have_run(&self.core.journaled, offer) => {
                        Some(container)
                    }
                    _ => None,
                };
                self.core.enqueue_site_input(site::Input::Ledger { time, event });
                self.core.queue.extend(runs_already.map(Step::Recovered));
            }
        }
        self.core.enqueue_failover(godwit_ledger::failover::Input::Tick);
    }

    /// Updates the gauges of height, open offers and owned containers.
    pub(super) fn measure(&self) {
        let state = self.core.ledger.state();
        let owned = state.container_count_of(&self.context.me);
        let gauge = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.context.metrics.height.set(i64::try_from(state.height().0).unwrap_or(i64::MAX));
        self.context.metrics.open_offers.set(gauge(state.offer_count()));
        self.context.metrics.count_state_operations();
        self.context.metrics.containers.set(gauge(owned));
    }

    /// Updates the gauges that change without a block.
    pub(super) fn measure_governance(&self) {
        let validators = self.core.ledger.state().validators();
        let down = self.core.validators_down() + self.core.validators_abstaining();
        let gauge = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.context.metrics.validators.set(gauge(validators.len()));
        self.context.metrics.validators_down.set(gauge(down));
        self.context
            .metrics
            .validator_margin
            .set(gauge(validators.len() - down) - gauge(self.core.ledger.state().quorum().needed()));
        self.context.metrics.proposals_pending.set(gauge(self.governance.pending()));
    }

    /// Reports that the ledger refused one of this site's records, to the waiting request and the site state machine.
    pub(super) fn refused(&mut self, id: &RecordId, why: String) {
        if let Some(message) = self.core.records.author.settle(id) {
            self.context.metrics.refuse(message.name());
            self.core.enqueue_site_input(site::Input::Refused(message));
        }
        // The answer comes last, so that its receiver finds the refusal in the metrics.
        self.core.records.settle(id, Fate::Refused(why));
    }

    /// Updates routes, peer admission and markers for a ledger event, and raises its alerts.
    fn follow(&mut self, event: &Change) {
        let ends = matches!(event, Change::Closed { .. } | Change::Ended { .. } | Change::Returned { .. });
        if ends && self.core.ledger.dismiss_guests(now()) {
            self.core.ledger.admit(&self.context.net, &mut self.core.history);
        }
        if let Change::Opened { source, .. } = event {
            self.probes.offered(*source);
        }
        // A site that leaves stays connected for a while, to learn that it has left.
        if let Some(departed) = self.governance.committed(event, self.core.ledger.state().membership_epoch()) {
            self.core.ledger.give_up(now(), departed);
        }
        if matches!(event, Change::ContainerTagged { .. } | Change::Retired { .. } | Change::ClientChanged { .. }) {
            self.core.tenants.changed();
        }
        match event {
            Change::Registered { owner, register } => {
                if self.core.ledger.state().network_provider(&register.container).is_none() {
                    self.core.routes.container_at(register.container, register.address, *owner);
                }
                self.core.ledger.container_came(&self.context.net, register);
            }
            Change::Received { container, owner, .. } | Change::Returned { container, owner, .. } => {
                self.core.routes.moved(*container, *owner);
            }
            Change::Followed { container, leader, owner, .. }
                if self.core.ledger.state().takeover(leader).is_none() =>
            {
                self.core.routes.moved(*container, *owner);
            }
            Change::TakenOver { container, owner, .. }
            | Change::PassedOn { container, owner, .. }
            | Change::Followed { container, owner, .. } => {
                self.core.routes.taken_over(*container, *owner);
                // The markers of a group and of a job belong to the copy from which it comes back.
                let state = self.core.ledger.state();
                if self.core.site.is_awake() && state.group_members(container).len() == 1 && !is_job(state, container) {
                    self.context.stopped().clear(container);
                }
            }
            Change::MemoryLost { container, site, reason, .. } if self.core.site.is_awake() => {
                let (name, site) = (self.core.history.container(container), self.core.history.site(site));
                self.context.alert(format!("{name} lost its memory at {site}: {reason}"), LOSS_REMEDY.to_owned());
            }
            Change::RevisionStatus { container, number, outcome: RevisionOutcome::Lost }
                if self.core.site.is_awake() =>
            {
                let name = self.core.history.container(container);
                self.context.alert(
                    format!("revision {number} of {name} was lost with its site, and an earlier one runs"),
                    format!("see `godwit history {name}`, and repeat the update"),
                );
            }
            Change::Retired { container, .. } => {
                forget_home(&self.context.config.data_dir, *container);
                self.core.routes.gone(*container);
                self.context.stopped().clear(container);
                self.core.ledger.container_went(&self.context.net, container);
            }
            Change::ClientChanged { change } => match change {
                ClientChange::Enroll { client, address, .. } => self.core.routes.client_enrolled(*client, *address),
                ClientChange::Unenroll { client } => self.core.routes.client_unenrolled(client),
                ClientChange::Bind { container, clients } => {
                    self.core.ledger.bind_clients(&self.context.net, *container, clients)
                }
            },
            Change::MembershipChanged { change } => {
                if let Membership::Rotate(rotation) = change {
                    self.rotated(rotation.body.old, rotation.author);
                }
                self.core.ledger.admit(&self.context.net, &mut self.core.history);
            }
            Change::QuorumRecovered { plan } => {
                self.core.ledger.admit(&self.context.net, &mut self.core.history);
                let initiator = self.core.history.site(&plan.initiator);
                self.context.alert(
                    format!("the ledger continues by a recovery that {initiator} began"),
                    "`godwit health` lists what is left to do".to_owned(),
                );
            }
            Change::Punished { site, height, sentence } => {
                let name = self.core.history.site(site);
                let problem = format!("{name} equivocated at height {height}");
                match sentence {
                    Penalty::Removed => self.context.alert(
                        format!("{problem}: it is removed from the mesh"),
                        "its operator should find out why; `godwit member admit` admits it again".to_owned(),
                    ),
                    Penalty::Suspended => {
                        let remedy = advice::suspended(self.core.ledger.committed(), site, &name);
                        self.context.alert(format!("{problem}: it is suspended and may only vote"), remedy);
                    }
                }
            }
            _ => {}
        }
    }

    /// Applies a key rotation: moves the member's routes to its new id, or requests a restart if the member is this site.
    fn rotated(&mut self, old: SiteId, new: SiteId) {
        self.core.ledger.give_up(now(), old);
        if old == self.context.me {
            info!(site = %new, "this site's key was rotated: restarting with the new key");
            (self.restart_requested, self.failover.successor) = (true, Some(new));
            return;
        }
        self.core.routes.renamed(old, new);
    }

    /// The record's id; `None` only if the record cannot be encoded.
    pub(super) fn id_of(&self, record: &SignedRecord) -> Option<RecordId> {
        record_id(&self.core.ledger.state().mesh(), record).ok()
    }
}
