//! Performs the effects of the site state machine and of the replica, in order.

use ed25519_dalek::SigningKey;
use godwit_ledger::replica;
use godwit_net::Endpoint;
use godwit_protocol::bounded::List;
use godwit_protocol::capacity::Capacity;
use godwit_protocol::effect::{Effect, Notice as Told, What};
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::handoff::{Action, JournalEntry};
use godwit_protocol::record::evidence::Evidence;
use godwit_protocol::version::Announcement;
use godwit_protocol::{ContainerId, Malformed, Message, OfferId, RecordId, Signed, SiteId};
use tracing::{debug, warn};

use super::handoff::Known;
use super::handoff::image_transfer;
use super::history::describe::say;
use super::replica::Left;
use super::{Fatal, Host, Step};
use crate::api::request::Notice;
use crate::clock::now;
use crate::error::chain;
use godwit_ledger::replica::Effect as ReplicaEffect;

impl Host {
    /// Does what the replica wants, in order.
    pub(super) fn perform(&mut self, effect: ReplicaEffect) -> Result<(), Fatal> {
        match self.ledger.perform(&self.net, effect)? {
            None => {}
            Some(Left::Committed(commit)) => {
                let header = &commit.committed.block.header;
                debug!(height = %header.height, records = commit.records.len(), "committed");
                self.publisher.stored = commit.state;
                self.committed(header.height.0, header.time, &commit.records, commit.events);
            }
            Some(Left::Adopted) => self.restart_requested = true,
            Some(Left::Refused { id, why }) => {
                debug!(record = %id.short(), %why, "a record was refused");
                self.refused(&id, chain(&why));
            }
            Some(Left::Gossip(record)) => {
                // Our own signature is verified once more, which costs less than a second path for trust.
                let mesh = self.ledger.state().mesh();
                let Ok(record) = Signed::verify(*record, &mesh) else { return Ok(()) };
                let net = self.net.clone();
                tokio::spawn(async move {
                    if let Err(error) = net.publish_record(&record).await {
                        debug!(%error, "cannot gossip a record");
                    }
                });
            }
            Some(Left::Misbehaved(what)) => self.metrics.misbehave(what),
            Some(Left::Accuse(evidence)) => self.accuse(*evidence)?,
        }
        Ok(())
    }

    /// Does what the brain asks, in order; the offers that were made.
    pub(super) fn apply_effects(&mut self, effects: Vec<Effect>) -> Result<Vec<OfferId>, Fatal> {
        let mut offers = Vec::new();
        for effect in effects {
            match effect {
                Effect::Journal(promise) => self.write_journal(promise)?,
                Effect::Append(message) => {
                    let is_offer = matches!(message.untagged(), Message::Offer(_));
                    let id = self.append(message)?;
                    if is_offer {
                        offers.push(id.into());
                    }
                }
                Effect::Yield { to, body } => {
                    let signed = Signed::sign(&self.ledger.state().mesh(), &self.key, body)?;
                    self.send(to, DirectMessage::Yield(signed.into_signed()));
                }
                Effect::Say { to, word } => self.send(to, word),
                Effect::Do(task) => {
                    let mut known = self.known(&task.container, matches!(task.action, Action::Prepare { .. }));
                    known.guard = Some(self.guard_of(&task));
                    let state = self.ledger.state();
                    let (auction, image) = (state.offer(&task.offer), self.site.image_of(&task.container));
                    known.source = auction.map(|auction| auction.source);
                    known.variant = image.filter(|image| auction.is_some_and(|open| open.body.needs.image != image.id));
                    if let Action::Prepare { source } = task.action {
                        known.members = image_transfer::members_with(known.image, source, state, &self.net);
                        known.accepts_warm_pages = self.accepts_warm_pages(&source);
                    }
                    if let Action::Serve { .. } = task.action {
                        self.end_exec_sessions(task.container);
                    }
                    if let Some(awake) = self.hook.end() {
                        self.tasks.start_other(task.container, awake.cancelled_owned());
                    }
                    self.tasks.start(task, known);
                }
                Effect::Renew => {
                    if self.may_restart() {
                        self.alert(
                            "a receipt came late, or this machine's clock is ahead: restarting this site".to_owned(),
                            "if every incoming container causes this, check the clock: `godwit doctor`".to_owned(),
                        );
                        self.restart_requested = true;
                    }
                }
                Effect::Gossip(capacity) => {
                    let relays = List::first(self.net.reach().hidden_behind());
                    let capacity = Capacity { height: self.ledger.state().height(), relays, ..capacity };
                    let capacity = Signed::sign(&self.ledger.state().mesh(), &self.key, capacity)?;
                    let net = self.net.clone();
                    tokio::spawn(async move {
                        if let Err(error) = net.publish_capacity(&capacity).await {
                            debug!(%error, "cannot gossip this site's capacity");
                        }
                    });
                }
                Effect::Announce(announcement) => {
                    self.access.gateway.announce(Signed::sign(&self.net.mesh(), &self.key, announcement.clone())?);
                    announce(&self.net, &self.key, announcement)?;
                }
                Effect::Power(power) => self.power(power),
                Effect::Tell(told) => self.tell(&told),
            }
        }
        Ok(offers)
    }

    /// What the ledger knows of a container, with the conditions on it if it `arrives`.
    pub(super) fn known(&self, container: &ContainerId, arrives: bool) -> Known {
        let state = self.ledger.state();
        // A container that has left the mesh is only ever dropped, which needs no image.
        let mut known = state.container(container).map_or_else(Known::gone, |known| Known::of(known, &self.me));
        known.image = self.site.image_of(container).map_or(known.image, |image| image.id);
        if arrives {
            known.capabilities = state.container_attributes(container).get().unwrap_or_default();
            known.scope = godwit_ledger::state::State::name_scope(state.home(container).as_ref());
            known.isolation = self.isolation_of(container);
        }
        known
    }

    fn write_journal(&mut self, promise: JournalEntry) -> Result<(), Fatal> {
        let JournalEntry::Closed { offer } = promise else {
            self.journal.append(&promise)?;
            self.promises.push(promise);
            return Ok(());
        };
        let promised = self.promises.iter().filter(|promise| promise.offer() == offer).find_map(container_of);
        // Rewritten without the offer: the journal holds only what still binds.
        self.promises.retain(|promise| promise.offer() != offer);
        self.journal.rewrite(&self.promises)?;
        if let Some(container) = promised.or_else(|| self.history.container_of(&offer)) {
            self.tasks.clean(container, offer);
        }
        Ok(())
    }

    /// Says something in the ledger.
    pub(super) fn append(&mut self, message: Message) -> Result<RecordId, Fatal> {
        debug!(message = message.name(), "append");
        let (id, record) = self.author.write(now(), message)?;
        self.queue.push_back(Step::Replica(replica::Input::Submit(record)));
        Ok(id)
    }

    /// Says in the ledger that a validator contradicted itself, unless that is settled.
    pub(super) fn accuse(&mut self, evidence: Evidence) -> Result<(), Fatal> {
        if self.ledger.state().judge(&evidence).is_ok() {
            self.append(Message::Evidence(evidence))?;
        }
        Ok(())
    }

    pub(super) fn send(&self, to: SiteId, word: DirectMessage) {
        send_direct(&self.net, to, word);
    }

    fn tell(&mut self, told: &Told) {
        if let Some(step) = self.history.local(now(), self.me, told.offer, &told.what) {
            self.publish();
            drop(self.notices.send(Notice::Step { offer: told.offer, step }));
        }
        let alert = match &told.what {
            What::Step(_) => return,
            What::Failed(action, reason) => {
                warn!(offer = %told.offer.short(), ?action, reason = say(reason), "a step of a handoff failed");
                return;
            }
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
        self.alert(alert.0, alert.1.to_owned());
    }

    /// Tells the operator.
    pub(super) fn alert(&self, problem: String, remedy: String) {
        warn!("{problem}");
        drop(self.notices.send(Notice::Alert { problem, remedy: Some(remedy) }));
    }
}

/// The container that a promise is about, if it says so: the first one of each handoff does.
pub(super) fn container_of(promise: &JournalEntry) -> Option<ContainerId> {
    match promise {
        JournalEntry::Bid { container, .. } | JournalEntry::Freeze { container, .. } => Some(*container),
        _ => None,
    }
}

/// Sends a direct message in the background. Its sender repeats it if it matters.
pub(super) fn send_direct(net: &Endpoint, to: SiteId, message: DirectMessage) {
    let net = net.clone();
    tokio::spawn(async move {
        if let Err(error) = net.send_word(to, &message).await {
            debug!(to = %to.short(), %error, "cannot send a direct message");
        }
    });
}

/// Signs an announcement and gossips it in the background.
pub(super) fn announce(net: &Endpoint, key: &SigningKey, announcement: Announcement) -> Result<(), Malformed> {
    let (announcement, net) = (Signed::sign(&net.mesh(), key, announcement)?, net.clone());
    tokio::spawn(async move {
        if let Err(error) = net.publish_announcement(&announcement).await {
            debug!(%error, "cannot publish the announcement");
        }
    });
    Ok(())
}
