//! Handles messages from the network: verifies them and passes them to the state machines.

use std::time::Instant;

use godwit_daemon_core::loop_core::Step;
use godwit_ledger::record::{SignedRecord, VerifiedRecord};
use godwit_ledger::replica::{self, LedgerMessage};
use godwit_net::{Frame, NetEvent, Refusal};
use godwit_options::clock::now;
use godwit_protocol::capacity::Capacity;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::signed::Keys;
use godwit_protocol::version::Announcement;
use godwit_protocol::{ContainerId, Message, SiteId, Verified, site};
use tracing::{debug, warn};

use super::{Host, early};

impl Host {
    pub(super) fn handle_net_event(&mut self, event: NetEvent) {
        match event {
            NetEvent::Connected(site) => {
                self.follow_connections();
                self.subscriptions.connected(site);
                self.probes.connected(site);
                self.context.mesh_clock.connected(&site);
                self.neighbours.machine.set_connected(site, true);
                self.core.queue.push_back(Step::Replica(replica::Input::Connected(site)));
            }
            NetEvent::Disconnected(site) => {
                self.follow_connections();
                self.subscriptions.disconnected(site);
                self.neighbours.machine.set_connected(site, false);
                self.core.queue.push_back(Step::Replica(replica::Input::Disconnected(site)));
            }
            NetEvent::Ledger { from, bytes } => match LedgerMessage::decode(&bytes) {
                Ok(LedgerMessage::Records(records)) => self.verify(from, bytes, records.into_inner()),
                Ok(message) => {
                    self.core.contact.heard(from, Instant::now());
                    self.core.queue.push_back(Step::Replica(replica::Input::Message { from, message }));
                }
                Err(error) => {
                    debug!(from = %from.short(), %error, "a malformed ledger message");
                    self.context.net.metrics().refuse(Refusal::Malformed);
                }
            },
            NetEvent::Record(record) => {
                self.answer_uncommitted_offer(&record);
                self.core.queue.push_back(Step::Replica(replica::Input::Record(*record)));
            }
            NetEvent::Capacity(capacity) => self.receive_capacity(*capacity),
            NetEvent::Word { from, word: message } => self.handle_direct_message(from, message),
            NetEvent::Announcement(announcement) => {
                self.core.contact.heard(announcement.author, Instant::now());
                self.receive_announcement(*announcement);
            }
            NetEvent::Summary { announcement, report } => self.receive_summary(*announcement, &report),
            NetEvent::Report(report) => self.core.enqueue_site_input(site::Input::Report(*report)),
            NetEvent::Refused { peer, what } => debug!(peer = ?peer.map(|peer| peer.short()), %what, "refused"),
        }
    }

    /// Acts on a connection that has begun or ended: its member may have missed this site's last news. In a large mesh each new
    /// neighbour is greeted with them instead.
    fn follow_connections(&mut self) {
        self.context.connections.send_replace(());
        if self.core.ledger.state().neighbourhood_bound().is_none() {
            self.core.site.repeat_news();
        }
    }

    pub(super) fn receive_capacity(&mut self, capacity: Verified<Capacity>) {
        self.core.contact.heard(capacity.author, Instant::now());
        self.follow_capacity(capacity.author, &capacity.body);
        self.core.enqueue_site_input(site::Input::Capacity(capacity));
    }

    /// Takes a site's address for the routes, and its height for the replica.
    pub(super) fn follow_capacity(&mut self, site: SiteId, &Capacity { address, height, .. }: &Capacity) {
        self.core.routes.site_at(site, address);
        let state = self.core.ledger.committed();
        let moves = |id: &ContainerId| state.container(id).is_some_and(|known| known.open.is_some());
        self.core.routes.set_again(Instant::now(), moves);
        self.core.queue.push_back(Step::Replica(replica::Input::Reach { site, height }));
    }

    pub(super) fn receive_announcement(&mut self, announcement: Verified<Announcement>) {
        self.access.gateway.announce(announcement.clone());
        self.core.enqueue_site_input(site::Input::Announcement(announcement));
    }

    /// Verifies directly sent records on a blocking thread. Their frame counts against the sender's memory quota until
    /// then, which bounds the backlog.
    fn verify(&self, from: SiteId, frame: Frame, mut records: Vec<SignedRecord>) {
        let votes = self.core.ledger.committed().validators().contains(&self.context.me);
        records.retain(|record| if votes { !self.core.ledger.knows(record) } else { self.is_named_directly(record) });
        if records.is_empty() {
            return;
        }
        let (mesh, verified, metrics) =
            (self.core.ledger.committed().mesh(), self.verified.clone(), self.context.net.metrics().clone());
        tokio::task::spawn_blocking(move || {
            let (mut keys, mut good) = (Keys::default(), Vec::with_capacity(records.len()));
            for record in records {
                match record.verify_with(&mesh, &mut keys) {
                    Ok(record) => good.push(record),
                    Err(error) => {
                        warn!(from = %from.short(), %error, "a record is refused");
                        metrics.refuse(Refusal::Forged);
                        break;
                    }
                }
            }
            if !good.is_empty() {
                // The send fails only when the site is stopping.
                drop(verified.send(good));
            }
            drop(frame);
        });
    }

    /// Whether a record is an offer of a large mesh that names this site. Its source sends it here in place of gossiping it.
    fn is_named_directly(&self, record: &SignedRecord) -> bool {
        matches!(record.body.message.untagged(), Message::Offer(offer) if offer.named.contains(&self.context.me))
            && self.core.ledger.committed().neighbourhood_bound().is_some()
    }

    pub(super) fn receive_verified(&mut self, records: Vec<VerifiedRecord>) {
        for record in &records {
            if self.is_named_directly(record) {
                self.answer_uncommitted_offer(record);
            }
        }
        self.core.queue.push_back(Step::Replica(replica::Input::Records(records)));
    }

    /// Passes a valid but uncommitted offer to the site state machine, so that its bid can share the offer's block.
    fn answer_uncommitted_offer(&mut self, record: &VerifiedRecord) {
        let Message::Offer(body) = record.body.message.untagged() else { return };
        let state = self.core.ledger.committed();
        if let (Ok(()), Some(id)) = (state.check(record, now()), self.id_of(record)) {
            let (source, expires) = (record.author, record.body.expires);
            let (offer, body, attributes) = (id.into(), body.clone(), record.body.message.attributes().clone());
            self.core.enqueue_site_input(site::Input::HeardTagged { offer, source, body, attributes, expires });
        }
    }

    fn handle_direct_message(&mut self, from: SiteId, message: DirectMessage) {
        let mesh = self.core.ledger.committed().mesh();
        match message {
            DirectMessage::Yield(yielded) => match yielded.verify(&mesh) {
                Ok(yielded) => self.core.enqueue_site_input(site::Input::Yielded(yielded)),
                Err(error) => {
                    warn!(from = %from.short(), %error, "a yield is refused");
                    self.context.net.metrics().refuse(Refusal::Forged);
                }
            },
            DirectMessage::Report(report) => match report.verify(&mesh) {
                Ok(report) => self.core.enqueue_site_input(site::Input::Report(report)),
                Err(error) => {
                    warn!(from = %from.short(), %error, "a report is refused");
                    self.context.net.metrics().refuse(Refusal::Forged);
                }
            },
            DirectMessage::Attachment(attachment) => match attachment.verify(&mesh) {
                Ok(attachment) if self.access.gateway.attached(&attachment) => {
                    self.core.enqueue_site_input(site::Input::Attached(attachment));
                }
                // Stale attachments are normal: a client's former site repeats its last one until it learns of a newer one.
                Ok(_) => {}
                Err(_) => self.context.net.metrics().refuse(Refusal::Forged),
            },
            DirectMessage::Fix(fix) => match fix.verify(&mesh) {
                Ok(fix) => self.core.enqueue_site_input(site::Input::Fix(fix)),
                Err(_) => self.context.net.metrics().refuse(Refusal::Forged),
            },
            DirectMessage::Failover(message) => {
                self.core.enqueue_failover(godwit_ledger::failover::Input::Message(from, message));
            }
            DirectMessage::Early(message) => self.core.enqueue_site_input(site::Input::Early(from, message)),
            DirectMessage::Resumed(yielded) => match yielded.verify(&mesh) {
                Ok(yielded) => early::follow_resume(&mut self.core, &self.access.gateway, from, yielded),
                Err(_) => self.context.net.metrics().refuse(Refusal::Forged),
            },
            DirectMessage::News(news) => self.receive_news(from, *news),
            DirectMessage::Preparing { offer, attempt } => {
                self.core.enqueue_site_input(site::Input::Preparing { from, offer, attempt })
            }
            DirectMessage::ImageWanted { offer } => {
                let state = self.core.ledger.committed();
                let Some(auction) = state.offer(&offer) else { return self.core.tasks.serve_member_image(offer, from) };
                let image = self.core.site.image_of(&auction.body.container).map(|image| image.id);
                match image {
                    Some(image) if auction.source == self.context.me && auction.winner() == Some(from) => {
                        self.core.tasks.serve_image(auction.body.container, offer, image, from);
                    }
                    _ => debug!(from = %from.short(), offer = %offer.short(), "ignoring an unexpected image request"),
                }
            }
        }
    }
}
