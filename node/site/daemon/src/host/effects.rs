//! Performs the effects of the site state machine and of the replica, in order.

use std::sync::Arc;

use godwit_api::acting;
use godwit_api::request::Notice;
use godwit_containers::traits::MigrationOps;
use godwit_daemon_core::gossip::publish;
use godwit_daemon_core::history::describe::say;
use godwit_daemon_core::loop_core::Fatal;
use godwit_daemon_core::replica::Left;
use godwit_ledger::replica::Effect as ReplicaEffect;
use godwit_options::clock::now;
use godwit_options::error::chain;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::effect::{Effect, Notice as Told, What};
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::handoff::{Action, JournalEntry};
use godwit_protocol::record::done::MemoryLost;
use godwit_protocol::record::evidence::Evidence;
use godwit_protocol::{Message, OfferId, Signed};
use tracing::{debug, warn};

use super::{Host, actors, early, orders};

impl Host {
    /// Marks a source's `Abort` if a reboot has ended the container. A sleeper outlasts that, and a protected container's recovery
    /// has a record of its own.
    fn with_lost_memory(&self, message: Message) -> Message {
        let (state, context) = (self.core.ledger.committed(), &self.context);
        let Message::Abort(abort) = message.untagged() else { return message };
        let ours = state.offer(&abort.offer).filter(|auction| auction.source == context.me);
        let is_lost = ours.map(|auction| auction.body.container).is_some_and(|id| {
            let may_resume = context.sleepers().is_asleep(&id) || state.protected(&id).is_some();
            !may_resume && (context.has_rebooted() || context.ended().has(&id))
        });
        if !is_lost {
            return message;
        }
        let attributes = message.attributes().clone().merged(&Attributes::default().with(&MemoryLost));
        message.with_attributes(attributes)
    }

    /// Performs one effect of the replica.
    pub(super) fn perform(&mut self, effect: ReplicaEffect) -> Result<(), Fatal> {
        if godwit_daemon_core::replica::takes_disk_space(&effect) {
            self.context.disk.await_room();
        }
        match self.core.ledger.perform(&self.context.net, effect)? {
            None => {}
            Some(Left::Committed(commit)) => {
                let header = &commit.committed.block.header;
                debug!(height = %header.height, records = commit.records.len(), "committed");
                self.access.follow_ledger(&self.core, &commit.state, Some(&commit.committed.certificate));
                self.publisher.stored = commit.state;
                self.core.history.note_records(&commit.committed.block);
                self.committed(header.height.0, header.time, &commit.records, commit.events);
                actors::follow(self, &commit.committed.block, &commit.records);
            }
            Some(Left::Adopted) => self.restart_requested = true,
            Some(Left::Refused { id, why }) => {
                debug!(record = %id.short(), %why, "a record was refused");
                self.refused(&id, chain(&why));
            }
            Some(Left::Gossip(record)) => {
                // Verifying this site's own signature is cheap, and avoids a second way to construct a `Verified`.
                let mesh = self.core.ledger.state().mesh();
                let Ok(record) = Signed::verify(*record, &mesh) else { return Ok(()) };
                publish(&self.context.net, move |net| async move { net.publish_record(&record).await });
            }
            Some(Left::Misbehaved(what)) => self.context.metrics.misbehave(what),
            Some(Left::Accuse(evidence)) => self.accuse(*evidence)?,
        }
        Ok(())
    }

    /// Performs the site state machine's effects in order. Returns the ids of the offers that they appended.
    pub(super) fn apply_effects(&mut self, effects: Vec<Effect>) -> Result<Vec<OfferId>, Fatal> {
        let mut offers = Vec::new();
        for effect in effects {
            match effect {
                Effect::Journal(entry) => self.write_journal(entry)?,
                Effect::Append(message) => {
                    early::announce_resume(&self.core, &self.access.gateway, &message);
                    let is_offer = matches!(message.untagged(), Message::Offer(_));
                    let message = self.with_lost_memory(self.with_stopped_members(message));
                    let id = acting::call(actors::of_effect(&self.context, &message), || self.core.append(message))?;
                    if is_offer {
                        offers.push(id.into());
                    }
                }
                Effect::Yield { to, body } => {
                    let signed = Signed::sign(&self.core.ledger.state().mesh(), &self.context.key, body)?;
                    self.context.send(to, DirectMessage::Yield(signed.into_signed()));
                    early::send_behind_yield(&self.core, body.offer);
                }
                Effect::Say { to, word: DirectMessage::Early(message) }
                    if !message.suits_release_4() && !orders::has_release_5(&self.core, &to) => {}
                Effect::Say { to, word: message } => self.context.send(to, message),
                Effect::Do(task) => {
                    let guard = self.failover.guard_of(&self.core, &task);
                    let order = orders::of(&self.core, &task, guard);
                    if let Action::Prepare { .. } = task.action {
                        self.mark_stopped_members(&task);
                    }
                    if task.action == Action::Resume {
                        early::route_to_winner(&mut self.core, &self.access.gateway, task.offer);
                    }
                    if let Action::Serve { .. } = task.action {
                        for member in self.core.ledger.state().group_members(&task.container) {
                            self.execs.end(&mut self.core, member);
                        }
                    }
                    if let Some(awake) = self.hooks.end() {
                        self.core.tasks.start_other(task.container, awake.cancelled_owned());
                    }
                    self.core.tasks.start(order);
                }
                Effect::Renew => {
                    if self.may_restart() {
                        self.context.alert(
                            "a receipt came late, or this machine's clock is ahead: restarting this site".to_owned(),
                            "if every incoming container causes this, check the clock: `godwit doctor`".to_owned(),
                        );
                        self.restart_requested = true;
                    }
                }
                Effect::Gossip(capacity) => self.spread_capacity(capacity)?,
                Effect::Announce(announcement) => self.spread_announcement(announcement)?,
                Effect::Summarise(announcement, summary) => self.spread_summary(announcement, summary)?,
                Effect::Power(power) => self.hooks.perform(&self.core, power),
                Effect::Tell(told) => self.tell(&told),
            }
        }
        Ok(offers)
    }

    fn write_journal(&mut self, entry: JournalEntry) -> Result<(), Fatal> {
        self.context.disk.await_room();
        let JournalEntry::Closed { offer } = entry else {
            self.journal.append(&entry)?;
            self.core.journaled.push(entry);
            return Ok(());
        };
        let journaled =
            self.core.journaled.iter().filter(|entry| entry.offer() == offer).find_map(JournalEntry::container);
        // Compact the journal, so that it holds only the entries of open handoffs.
        self.core.journaled.retain(|entry| entry.offer() != offer);
        self.journal.rewrite(&self.core.journaled)?;
        if let Some(container) = journaled.or_else(|| self.core.history.container_of(&offer)) {
            self.core.tasks.clean(container, offer);
        }
        Ok(())
    }

    /// Submits evidence of a validator's equivocation, unless the ledger would refuse it.
    pub(super) fn accuse(&mut self, evidence: Evidence) -> Result<(), Fatal> {
        if self.core.ledger.state().judge(&evidence).is_ok() {
            self.core.append(Message::Evidence(evidence))?;
        }
        Ok(())
    }

    fn tell(&mut self, told: &Told) {
        if let Some(step) = self.core.history.local(now(), self.context.me, told.offer, &told.what) {
            self.publish();
            drop(self.context.notices.send(Notice::Step { offer: told.offer, step }));
        }
        let state = self.core.ledger.committed();
        let is_source = state.offer(&told.offer).is_some_and(|auction| auction.source == self.context.me);
        let alert = match &told.what {
            What::Step(_) => return,
            What::SourceLost => {
                let leader = state.offer(&told.offer).map(|auction| auction.body.container);
                for member in leader.iter().flat_map(|leader| state.group_members(leader)) {
                    let runtime = Arc::clone(&self.context.runtime);
                    // The source repeats its word, so a failure needs no retry.
                    tokio::spawn(async move { drop(runtime.note_source_lost(member).await) });
                }
                return;
            }
            What::Failed(action, reason) => {
                warn!(offer = %told.offer.short(), ?action, reason = say(reason), "a step of a handoff failed");
                return;
            }
            What::Undecided if is_source && state.is_reclaimable(&told.offer) => (
                format!("handoff {}: its target has neither taken nor refused the container", told.offer.short()),
                "bring that site back; `godwit health` shows what to do if it is gone for good",
            ),
            What::Undecided => (
                format!("handoff {}: the ledger has not committed an outcome", told.offer.short()),
                "check that more than two thirds of the validators are up and connected: godwit sites",
            ),
            What::Dependent(limit) => (
                format!(
                    "handoff {}: the container has depended on its source for longer than {limit}",
                    told.offer.short()
                ),
                "check the source and the link to it: if the source fails, the memory that is still there is lost",
            ),
            What::Unclear(reason) => (
                format!(
                    "handoff {}: cannot tell whether the container resumed here: {}",
                    told.offer.short(),
                    say(reason)
                ),
                "check the engine (docker ps -a); if the container runs here, the handoff continues once it answers",
            ),
        };
        self.context.alert(alert.0, alert.1.to_owned());
    }
}
