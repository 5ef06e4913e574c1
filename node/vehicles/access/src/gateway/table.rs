//! The gateway's table of clients: the connection, attachment and held packets of each, and the checks on its traffic.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use godwit_ledger::block::Certificate;
use godwit_ledger::state::{Container, State};
use godwit_protocol::bounded::List;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::site::Input;
use godwit_protocol::vehicle::Attachment;
use godwit_protocol::version::Announcement;
use godwit_protocol::{Address, ClientId, ContainerId, OfferId, Signable, Signed, SiteId, Verified, encode};
use quinn::Connection;
use tracing::info;

use super::bindings::Bindings;
use super::budget::Budgets;
use super::notices::{self, Noticed};
use super::{Refusal, Site};
use crate::backlog::Backlog;
use crate::channel::{Channel, Received};
use crate::directory::{Directory, Proof};
use crate::join::JoinCall;
use crate::message::{Downlink, NOT_ENROLLED, StoppedContainers, Uplink};
use crate::packet;

/// The serving site repeats an attachment at this interval, for sites that have restarted or missed it.
const REPEAT: Duration = Duration::from_secs(1);

/// A client that has not been heard for this long is away. It pings four times a second.
const AWAY: Duration = Duration::from_secs(3);

pub(super) struct Table {
    me: SiteId,
    site: Arc<dyn Site>,
    state: State,
    /// The newest state that has a proof.
    directory: Directory,
    /// Counts the changes of the members' coverage.
    coverage_version: u64,
    /// None until a client needs them.
    bindings: Option<Bindings>,
    pub joins: Option<tokio::sync::mpsc::Sender<JoinCall>>,
    /// Enrolled clients only, so the ledger bounds their number.
    vehicles: HashMap<ClientId, Vehicle>,
    repeated: Instant,
    /// The winners that run their offers' containers ahead of the ledger.
    takers: HashMap<OfferId, SiteId>,
}

#[derive(Default)]
struct Vehicle {
    channel: Option<Channel>,
    /// The last round of `Uplink::Attach` on this connection.
    round: Option<u64>,
    attachment: Option<Verified<Attachment>>,
    /// The site of the attachment before. Its last packets may still be on their way.
    former: Option<SiteId>,
    /// The sites to which this site has sent the attachment.
    told: BTreeSet<SiteId>,
    /// Packets that have no route yet.
    held: Backlog,
    last_report: Option<u64>,
    last_fix: Option<u64>,
    budgets: Budgets,
    /// When the client, or its serving site, last showed that it is there.
    heard: Option<Instant>,
    noticed: Noticed,
    /// The newest rules that its program supports, by its last request.
    newest_rules: Option<u16>,
}

impl Vehicle {
    fn serving(&self) -> Option<SiteId> {
        self.attachment.as_ref().map(|attachment| attachment.body.site)
    }

    fn is_on(&self, connection: &Connection) -> bool {
        self.channel.as_ref().is_some_and(|channel| channel.connection().stable_id() == connection.stable_id())
    }

    fn hold_unacknowledged(&mut self) {
        for packet in self.channel.iter_mut().flat_map(Channel::take_unacknowledged) {
            self.held.push((), packet);
        }
    }

    fn close(&mut self, code: u32, reason: &[u8]) {
        self.hold_unacknowledged();
        self.round = None;
        if let Some(channel) = self.channel.take() {
            channel.connection().close(code.into(), reason);
        }
    }

    fn reply(&self, message: Downlink) {
        if let Some(channel) = &self.channel {
            channel.send_message(&message);
        }
    }

    /// Sends a packet towards the client, or holds it.
    fn route(&mut self, me: SiteId, site: &dyn Site, packet: Bytes, from: Option<SiteId>) {
        match (self.serving(), &mut self.channel) {
            (Some(serving), Some(channel)) if serving == me => channel.send_packet(packet),
            // A packet from the serving site shows that one of the two has yet to learn a newer attachment.
            (Some(serving), _) if serving != me && Some(serving) != from => {
                // The time to live ends a loop between sites that disagree.
                if let Some(packet) = packet::forwarded(&packet) {
                    site.send_packet(serving, packet);
                }
            }
            _ => self.held.push((), packet),
        }
    }

    fn release(&mut self, me: SiteId, site: &dyn Site) {
        if self.serving().is_none_or(|serving| serving == me && self.channel.is_none()) {
            return self.held.trim();
        }
        for packet in self.held.take() {
            self.route(me, site, packet, None);
        }
    }
}

impl Table {
    pub fn new(me: SiteId, state: State, site: Arc<dyn Site>) -> Self {
        let directory = Directory::new(state.clone(), None);
        Self {
            me,
            site,
            state,
            directory,
            coverage_version: 0,
            bindings: None,
            joins: None,
            vehicles: HashMap::new(),
            repeated: Instant::now(),
            takers: HashMap::new(),
        }
    }

    pub fn refuse(&self, refusal: Refusal) {
        self.site.refused(refusal);
    }

    pub fn follow(&mut self, state: State, proof: Option<Proof>) {
        if let Some(proof) = proof {
            self.directory.advance(state.clone(), proof);
        }
        self.vehicles.retain(|client, vehicle| {
            let is_enrolled = state.client(client).is_some();
            if !is_enrolled {
                vehicle.close(NOT_ENROLLED, b"not enrolled");
            }
            is_enrolled
        });
        self.bindings.iter_mut().for_each(|bindings| bindings.follow(&self.state, &state));
        self.takers.retain(|offer, taker| state.taker(offer) == Some(*taker));
        self.state = state;
        for client in self.served() {
            self.tell_parties(client);
            self.notify(client, None);
        }
    }

    pub fn follow_on_chain(&mut self, state: State, certificate: Certificate) {
        self.directory.advance_on_chain(state.clone(), certificate);
        self.follow(state, None);
    }

    pub fn taken(&mut self, offer: OfferId) {
        self.takers.extend(self.state.taker(&offer).map(|taker| (offer, taker)));
    }

    pub fn note_rules(&mut self, client: ClientId, rules: u16) {
        if let Some(vehicle) = self.vehicles.get_mut(&client) {
            vehicle.newest_rules = Some(rules);
        }
    }

    pub fn client_rules(&self) -> BTreeMap<ClientId, u16> {
        self.vehicles.iter().filter_map(|(client, vehicle)| Some((*client, vehicle.newest_rules?))).collect()
    }

    pub fn announce(&mut self, announcement: Verified<Announcement>) {
        if self.state.member(&announcement.author).is_some() && self.directory.announce(announcement) {
            self.coverage_version += 1;
        }
    }

    /// Returns whether the mesh has enrolled clients.
    pub fn tick(&mut self) -> bool {
        for vehicle in self.vehicles.values_mut() {
            vehicle.release(self.me, &*self.site);
        }
        if self.repeated.elapsed() >= REPEAT {
            self.repeated = Instant::now();
            for client in self.served() {
                self.vehicle(client).told.clear();
                self.tell_parties(client);
            }
        }
        self.state.clients().next().is_some()
    }

    /// Admits a connection in place of the client's earlier one, if the client is enrolled.
    pub fn connect(&mut self, client: ClientId, connection: &Connection) -> bool {
        if self.state.client(&client).is_none() {
            return false;
        }
        let vehicle = self.vehicle(client);
        vehicle.close(0, b"replaced by a newer connection");
        vehicle.channel = Some(Channel::new(connection.clone()));
        true
    }

    pub fn disconnect(&mut self, client: ClientId, connection: &Connection) {
        if let Some(vehicle) = self.vehicles.get_mut(&client).filter(|vehicle| vehicle.is_on(connection)) {
            vehicle.close(0, b"");
        }
    }

    pub fn directory_for(&mut self, client: ClientId) -> Option<Directory> {
        if self.vehicles.get_mut(&client)?.budgets.transfers.spend() {
            return Some(self.directory.clone());
        }
        self.refuse(Refusal::Flooding);
        None
    }

    pub fn is_client(&self, address: Address) -> bool {
        self.state.client_at(&address).is_some()
    }

    pub fn deliver(&mut self, packet: &[u8], from: Option<SiteId>) -> bool {
        let Some((source, destination)) = packet::addresses(packet) else { return false };
        let Some(client) = self.state.client_at(&destination) else { return false };
        if self.container_of(client, source).is_some() {
            self.vehicles.entry(client).or_default().route(self.me, &*self.site, Bytes::copy_from_slice(packet), from);
        } else {
            self.refuse(Refusal::Unbound);
        }
        true
    }

    pub fn is_attached(&self, address: Address, site: SiteId) -> bool {
        let vehicle = self.state.client_at(&address).and_then(|client| self.vehicles.get(&client));
        vehicle.is_some_and(|vehicle| [vehicle.serving(), vehicle.former].contains(&Some(site)))
    }

    /// Routes the client's packets by an attachment, unless a newer one is known. Returns whether none is.
    pub fn attached(&mut self, attachment: &Verified<Attachment>) -> bool {
        if self.state.client(&attachment.author).is_none() || self.state.member(&attachment.body.site).is_none() {
            return false;
        }
        let vehicle = self.vehicles.entry(attachment.author).or_default();
        if let Some(known) = vehicle.attachment.as_ref().filter(|known| known.body.sequence >= attachment.body.sequence)
        {
            vehicle.heard = (known == attachment).then(Instant::now).or(vehicle.heard);
            return known == attachment;
        }
        if vehicle.serving() != Some(attachment.body.site) {
            vehicle.former = vehicle.serving();
        }
        (vehicle.attachment, vehicle.heard) = (Some(attachment.clone()), Some(Instant::now()));
        vehicle.told.clear();
        if attachment.body.site != self.me {
            vehicle.hold_unacknowledged();
        }
        vehicle.release(self.me, &*self.site);
        true
    }

    pub fn receive(&mut self, client: ClientId, connection: &Connection, datagrams: Vec<Bytes>) {
        if !self.vehicles.get(&client).is_some_and(|vehicle| vehicle.is_on(connection)) {
            return;
        }
        self.vehicle(client).heard = Some(Instant::now());
        for datagram in datagrams {
            if let Err(refusal) = self.receive_datagram(client, datagram) {
                self.refuse(refusal);
            }
        }
        if let Some(channel) = &mut self.vehicle(client).channel {
            channel.acknowledge_if_due();
        }
    }

    fn receive_datagram(&mut self, client: ClientId, datagram: Bytes) -> Result<(), Refusal> {
        let vehicle = self.vehicle(client);
        if !vehicle.budgets.datagrams.spend() {
            return Err(Refusal::Flooding);
        }
        let Some(channel) = &mut vehicle.channel else { return Ok(()) };
        match channel.receive(datagram) {
            Received::Packet(packet) => self.receive_packet(client, packet),
            Received::Message(message) => self.receive_message(client, message),
            Received::Nothing => Ok(()),
            Received::Malformed => Err(Refusal::Malformed),
        }
    }

    fn receive_packet(&self, client: ClientId, packet: Bytes) -> Result<(), Refusal> {
        let (source, destination) = packet::addresses(&packet).ok_or(Refusal::Malformed)?;
        if self.state.client_at(&source) != Some(client) {
            return Err(Refusal::Spoofed);
        }
        let container = self.container_of(client, destination).ok_or(Refusal::Unbound)?;
        let taker = container.open.and_then(|offer| self.takers.get(&offer).copied());
        self.site.send_packet(taker.unwrap_or(container.owner), packet);
        Ok(())
    }

    fn receive_message(&mut self, client: ClientId, message: Uplink) -> Result<(), Refusal> {
        match message {
            Uplink::Attach { attachment, round } => self.attach(client, attachment, round)?,
            // The site's state machine passes a report on to the owners.
            Uplink::Report(report) => {
                let report = self.verify(client, report)?;
                advance(&mut self.vehicle(client).last_report, report.body.sequence)?;
                self.site.input(Input::Report(report));
            }
            Uplink::Fix(fix) => {
                let fix = self.verify(client, fix)?;
                advance(&mut self.vehicle(client).last_fix, fix.body.sequence)?;
                for party in self.parties(client).into_iter().filter(|party| *party != self.me) {
                    self.site.send_message(party, DirectMessage::Fix(fix.clone().into_signed()));
                }
                self.site.input(Input::Fix(fix));
            }
            Uplink::Ping(echo) => {
                if let Some(time) = self.site.now() {
                    self.vehicle(client).reply(Downlink::MeshTime { echo, time });
                }
                let mut stopped = self.containers(client);
                stopped.retain(|id| self.state.container(id).is_some_and(|its| self.site.is_stopped(its)));
                if !stopped.is_empty() {
                    let stopped = StoppedContainers { echo, containers: List::first(stopped) };
                    self.vehicle(client).reply(Downlink::Stopped(stopped));
                }
                self.notify(client, Some(echo));
                let pong =
                    Downlink::Pong { echo, height: self.directory.state().height().0, version: self.version(client) };
                self.vehicle(client).reply(pong);
            }
        }
        Ok(())
    }

    fn attach(&mut self, client: ClientId, attachment: Signed<Attachment>, round: u64) -> Result<(), Refusal> {
        let before = self.vehicle(client).serving();
        // The client repeats its attachment until it is confirmed.
        if self.vehicle(client).attachment.as_deref() != Some(&attachment) {
            let attachment = self.verify(client, attachment)?;
            self.state.member(&attachment.body.site).ok_or(Refusal::Forged)?;
            if !self.attached(&attachment) {
                return Err(Refusal::Replayed);
            }
            if attachment.body.site == self.me {
                info!(client = %client.short(), "a client attached");
                self.tell_parties(client);
                // The former serving site has packets to send on, and the client may not reach it any more.
                if let Some(before) = before.filter(|before| *before != self.me) {
                    self.site.send_message(before, DirectMessage::Attachment(attachment.into_signed()));
                }
            } else {
                self.site.input(Input::Attached(attachment));
            }
        }
        let vehicle = self.vehicles.entry(client).or_default();
        vehicle.reply(Downlink::Attached { round });
        if vehicle.round.replace(round) != Some(round)
            && vehicle.budgets.transfers.spend()
            && let Some(channel) = &mut vehicle.channel
        {
            channel.resend();
        }
        vehicle.release(self.me, &*self.site);
        Ok(())
    }

    fn verify<T>(&mut self, client: ClientId, message: Signed<T>) -> Result<Verified<T>, Refusal>
    where
        T: Signable<Author = ClientId>,
    {
        if !self.vehicle(client).budgets.signatures.spend() {
            return Err(Refusal::Flooding);
        }
        if message.author != client {
            return Err(Refusal::Forged);
        }
        message.verify(&self.state.mesh()).map_err(|_| Refusal::Forged)
    }

    /// Sends a client's attachment to this site and the parties, as far as they do not have it.
    fn tell_parties(&mut self, client: ClientId) {
        let parties = self.parties(client);
        let vehicle = self.vehicles.entry(client).or_default();
        let Some(attachment) = &vehicle.attachment else { return };
        for party in parties.into_iter().chain([self.me]).filter(|party| vehicle.told.insert(*party)) {
            if party == self.me {
                self.site.input(Input::Attached(attachment.clone()));
            } else {
                self.site.send_message(party, DirectMessage::Attachment(attachment.clone().into_signed()));
            }
        }
    }

    /// The sites that own a client's containers or have won their offers.
    fn parties(&mut self, client: ClientId) -> BTreeSet<SiteId> {
        let (containers, state) = (self.containers(client), &self.state);
        let containers = containers.iter().filter_map(|id| state.container(id));
        let winner = |container: &Container| state.offer(&container.open?)?.winner();
        containers.flat_map(|container| winner(container).into_iter().chain([container.owner])).collect()
    }

    /// The containers that name a client.
    pub fn containers(&mut self, client: ClientId) -> Vec<ContainerId> {
        self.bindings.get_or_insert_with(|| Bindings::of(&self.state)).containers(&client)
    }

    /// A digest of the part of the directory that concerns a client, so that other clients' handoffs make it fetch nothing.
    fn version(&mut self, client: ClientId) -> u64 {
        let (containers, state, mut hasher) = (self.containers(client), self.directory.state(), DefaultHasher::new());
        let facts_of = |id| (state.container(id).map(|its| (its.owner, &its.register)), state.container_attributes(id));
        let own: Vec<_> = containers.iter().map(facts_of).collect();
        let facts = (self.coverage_version, state.membership_epoch(), state.client(&client), own);
        hasher.write(&encode(&facts).unwrap_or_default());
        hasher.finish()
    }

    pub const fn me(&self) -> SiteId {
        self.me
    }

    fn notify(&mut self, client: ClientId, ping: Option<u64>) {
        let containers = self.containers(client);
        let notices = notices::of(&self.state, &*self.site, &containers);
        if let Some(message) = self.vehicle(client).noticed.update(notices, ping) {
            self.vehicle(client).reply(Downlink::Notices(message));
        }
    }

    pub fn presence(&self, client: &ClientId) -> Option<SiteId> {
        self.vehicles.get(client).filter(|its| its.heard.is_some_and(|at| at.elapsed() < AWAY))?.serving()
    }

    /// The clients that are connected and present here.
    pub fn served(&self) -> Vec<ClientId> {
        let connected = self.vehicles.iter().filter(|(_, vehicle)| vehicle.channel.is_some()).map(|(id, _)| *id);
        connected.filter(|client| self.presence(client) == Some(self.me)).collect()
    }

    /// The container at an address, if it names the client.
    fn container_of(&self, client: ClientId, address: Address) -> Option<&Container> {
        let container = self.state.container(&self.state.container_at(&address)?)?;
        container.register.clients.contains(&client).then_some(container)
    }

    /// The entry of a client that the caller knows to be enrolled.
    fn vehicle(&mut self, client: ClientId) -> &mut Vehicle {
        self.vehicles.entry(client).or_default()
    }
}

fn advance(last: &mut Option<u64>, sequence: u64) -> Result<(), Refusal> {
    if Some(sequence) <= *last {
        return Err(Refusal::Replayed);
    }
    *last = Some(sequence);
    Ok(())
}
