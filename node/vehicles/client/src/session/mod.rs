//! The client's event loop, which passes packets between the device and the serving site.
//!
//! `links` keeps connections to the sites that may serve next, `attach` chooses among them, `measure` reports signals
//! and position, `clock` keeps the mesh's time, and `refresh` follows the view.

mod attach;
mod clock;
mod links;
mod measure;
mod refresh;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use godwit_access::backlog::Backlog;
use godwit_access::channel::Received;
use godwit_access::message::{Downlink, Notice};
use godwit_access::packet;
use godwit_access::view::{Anchor, View};
use godwit_protocol::{ClientId, ContainerId, MeshId, Signable, Signed, SiteId};
use godwit_signals::Sample;
use quinn::{Connection, ConnectionError};
use tokio::sync::{Notify, mpsc, watch};

use crate::Config;
use crate::recovery::Recoveries;
use crate::sites::{Former, Sites};
use crate::status::{Signal, Status};
use crate::store::{Cache, Sequence};
use attach::Attachments;
use clock::Clock;
use links::{Dialer, Link, Target};
use measure::Measurements;
use refresh::Refresh;

/// The interval of the loop's timers.
const TICK: Duration = Duration::from_millis(50);

/// How long a site must answer pings without naming stopped containers until they count as running. It outlasts lost datagrams.
const STOPPED_LIFE: Duration = Duration::from_secs(2);

/// Events that wait for the loop. The connections' readers pause while it is full.
const EVENTS_MAX: usize = 256;

/// Events between two acknowledgements.
const BATCH: usize = 32;

/// News from the session's tasks. A `usize` is the stable id of a connection.
pub enum Event {
    Dialed(Target, io::Result<(SiteId, Connection)>),
    Datagram(SiteId, usize, Bytes),
    Closed(SiteId, usize, ConnectionError),
    Fetched(SiteId, u64, io::Result<Box<refresh::Fetched>>),
}

pub struct Session {
    config: Arc<Config>,
    client: ClientId,
    started: Instant,
    clock: Clock,
    sequence: Sequence,
    cache: Cache,
    recoveries: Recoveries,
    mesh: MeshId,
    anchor: Anchor,
    view: View,
    sites: Sites,
    former: Former,
    refresh: Refresh,
    /// The containers that do not run, as the serving site has last said.
    stopped: Vec<ContainerId>,
    notices: Vec<Notice>,
    dialer: Dialer,
    links: BTreeMap<SiteId, Link>,
    attachments: Attachments,
    measurements: Measurements,
    /// Outgoing packets while there is no connection to a serving site.
    held: Backlog,
    events: mpsc::Sender<Event>,
    to_device: mpsc::Sender<Bytes>,
    status: watch::Sender<Status>,
}

impl Session {
    pub fn new(config: Config, to_device: mpsc::Sender<Bytes>) -> io::Result<(Self, mpsc::Receiver<Event>)> {
        let client = ClientId::from(config.key.verifying_key());
        let cache = Cache::new(&config.state_dir, &config.genesis, client);
        let (anchor, view) = cache.load(&config.genesis, client);
        let (events, received) = mpsc::channel(EVENTS_MAX);
        let mut recoveries = Recoveries::open(&config.state_dir, config.genesis.mesh(), client);
        recoveries.learn(view.operator());
        // The directory of a key in the working directory is the empty path.
        let state_dir = std::path::absolute(config.state_dir.join(".")).ok();
        let status = Status {
            client,
            address: None,
            serving: None,
            rtt_ms: None,
            signals: Vec::new(),
            containers: Vec::new(),
            recovery: None,
            unsupported_rules: None,
            state_dir: state_dir.and_then(|dir| dir.into_os_string().into_string().ok()),
        };
        let mut session = Self {
            client,
            started: Instant::now(),
            clock: Clock::default(),
            sequence: Sequence::open(&config.state_dir, client),
            cache,
            recoveries,
            sites: Sites::of(&view),
            former: Former::new(Sites::of(&View::founded(&config.genesis, client))),
            mesh: config.genesis.mesh(),
            anchor,
            view,
            refresh: Refresh::default(),
            stopped: Vec::new(),
            notices: Vec::new(),
            dialer: Dialer::new(&config.key)?,
            links: BTreeMap::new(),
            attachments: Attachments::default(),
            measurements: Measurements::default(),
            held: Backlog::default(),
            events,
            to_device,
            status: watch::Sender::new(status),
            config: Arc::new(config),
        };
        session.publish_view();
        Ok((session, received))
    }

    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    pub async fn run(
        mut self,
        mut events: mpsc::Receiver<Event>,
        mut from_device: mpsc::Receiver<Bytes>,
        mut samples: mpsc::Receiver<Sample>,
        network_changed: Arc<Notify>,
    ) {
        let [mut ticks, mut retries] = [TICK, attach::RETRY].map(|period| {
            let mut interval = tokio::time::interval(period);
            interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            interval
        });
        loop {
            tokio::select! {
                packet = from_device.recv() => match packet {
                    Some(packet) => self.send_packet(packet),
                    None => break,
                },
                Some(event) = events.recv() => {
                    self.handle(event);
                    std::iter::from_fn(|| events.try_recv().ok()).take(BATCH).for_each(|event| self.handle(event));
                    self.links.values_mut().for_each(|link| link.channel.acknowledge_if_due());
                }
                Some(sample) = samples.recv() => self.measured(sample),
                () = network_changed.notified() => {
                    self.dialer.hurry();
                    self.start_round();
                }
                _ = retries.tick(), if self.is_handing_over() => self.repeat_attachment(),
                _ = ticks.tick() => self.tick(),
            }
        }
        self.links.values().for_each(Link::close);
    }

    fn tick(&mut self) {
        self.maintain_links();
        self.choose();
        self.report();
        self.look_for_acceptance();
        self.fetch_if_due();
        let serving = self.serving().and_then(|site| self.links.get_key_value(&site));
        let serving = serving.filter(|(_, link)| link.has_confirmed && link.is_reachable());
        let signals = self.signals().into_iter().map(|(site, dbm)| Signal { site: self.sites.name(&site), dbm: dbm.0 });
        self.status.send_modify(|status| {
            status.serving = serving.map(|(site, _)| self.sites.name(site));
            status.rtt_ms = serving.map(|(_, link)| link.rtt.as_secs_f64() * 1000.0);
            status.signals = signals.collect();
        });
        let Some((_, link)) = serving else { return };
        let stopped = link.stopped.as_ref().map_or(&[][..], |its| &its.containers);
        let notices = link.notices.as_ref().map_or(&[][..], |its| &its.notices);
        if stopped != self.stopped || notices != self.notices {
            (self.stopped, self.notices) = (stopped.to_vec(), notices.to_vec());
            self.publish_view();
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Dialed(target, result) => self.dialed(target, result),
            Event::Datagram(site, id, datagram) => self.receive(site, id, datagram),
            Event::Closed(site, id, error) => self.closed(site, id, &error),
            Event::Fetched(site, version, result) => self.fetched(site, version, result),
        }
    }

    fn send_packet(&mut self, packet: Bytes) {
        // The kernel also sends IPv6 router solicitations into a new device.
        if packet::addresses(&packet).is_none() {
            return;
        }
        match self.serving().and_then(|site| self.links.get_mut(&site)) {
            Some(link) => link.channel.send_packet(packet),
            None => self.held.push((), packet),
        }
    }

    fn receive(&mut self, site: SiteId, id: usize, datagram: Bytes) {
        let serving = self.serving();
        let Some(link) = self.links.get_mut(&site).filter(|link| link.id() == id) else { return };
        let was_silent = link.heard.replace(Instant::now()).is_some_and(|heard| heard.elapsed() > links::SILENCE);
        match link.channel.receive(datagram) {
            Received::Packet(packet) => {
                if self.sites.all.contains_key(&site) && self.is_from_mesh(&packet) {
                    drop(self.to_device.try_send(packet));
                }
            }
            Received::Message(Downlink::Attached { round }) => self.confirmed(site, round),
            Received::Message(Downlink::Pong { echo, height, version }) => {
                link.measured(self.started.elapsed().saturating_sub(Duration::from_micros(echo)));
                link.offered = Some((height, version));
                link.stopped.take_if(|its| Duration::from_micros(echo.saturating_sub(its.echo)) > STOPPED_LIFE);
                link.notices.take_if(|its| Duration::from_micros(echo.abs_diff(its.echo)) > STOPPED_LIFE);
            }
            Received::Message(Downlink::Stopped(stopped)) => link.stopped = Some(stopped),
            Received::Message(Downlink::Notices(notices)) => link.notices = Some(notices),
            Received::Message(Downlink::MeshTime { echo, time }) => {
                // Before the first attachment, any member gives the time for it.
                if serving.map_or(self.sites.all.contains_key(&site), |serving| serving == site) {
                    self.clock.heard(time, self.started.elapsed().saturating_sub(Duration::from_micros(echo)));
                }
            }
            Received::Malformed | Received::Nothing => {}
        }
        if was_silent && serving == Some(site) {
            self.start_round();
        }
    }

    /// Whether a packet is from the mesh's range to this client. The site checks the binding, by a newer state.
    fn is_from_mesh(&self, packet: &[u8]) -> bool {
        let own = self.view.excerpt().enrollment(&self.client).map(|enrollment| enrollment.address);
        packet::addresses(packet).is_some_and(|(from, to)| self.config.genesis.body.admits(from) && own == Some(to))
    }

    fn sign<T: Signable<Author = ClientId>>(&self, body: T) -> Signed<T> {
        let signed = Signed::sign(&self.mesh, &self.config.key, body);
        signed.expect("a client's messages are bounded far below the codec's limit").into_signed()
    }
}
