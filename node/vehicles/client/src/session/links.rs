//! Keeps connections to the serving site and to those that may serve next, so that a handover needs no handshake.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use ed25519_dalek::SigningKey;
use godwit_access::channel::Channel;
use godwit_access::message::{ContainerNotices, NOT_ENROLLED, StoppedContainers, Uplink};
use godwit_access::transport::{SERVER_NAME, client_config, peer_key};
use godwit_protocol::SiteId;
use quinn::{Connection, ConnectionError, Endpoint};
use tracing::{debug, warn};

use super::{Event, Session};

/// Connections that are kept, beside one that explores the other sites in turn.
const LINKS_MAX: usize = 7;
const EXPLORE_S: u64 = 5;

/// The interval of pings to the serving site. Other sites get half as many.
const PING: Duration = Duration::from_millis(250);

/// A site that has been silent for this long counts as unreachable.
pub const SILENCE: Duration = Duration::from_millis(1500);

/// A silent site is dialled again beside its connection, because it may have restarted.
const REDIAL: Duration = Duration::from_secs(3);

const DIAL_DEADLINE: Duration = Duration::from_secs(3);
const DIAL_PAUSE: Duration = Duration::from_secs(1);

/// The interval of warnings while no site serves the client.
const WARN: Duration = Duration::from_secs(30);

/// A connection to a site.
pub struct Link {
    pub channel: Channel,
    opened: Instant,
    /// None until the site has answered, which shows that it has admitted the client.
    pub heard: Option<Instant>,
    pinged: Option<Instant>,
    pub rtt: Duration,
    /// Whether the site has confirmed the present round of the attachment.
    pub has_confirmed: bool,
    /// The height and version of the site's directory.
    pub offered: Option<(u64, u64)>,
    /// The version that was fetched last.
    pub fetched: Option<u64>,
    /// When the directory was last requested from it.
    pub asked: Option<Instant>,
    /// The client's containers that do not run, while the site keeps saying so.
    pub stopped: Option<StoppedContainers>,
    pub notices: Option<ContainerNotices>,
}

impl Link {
    pub fn id(&self) -> usize {
        self.channel.connection().stable_id()
    }

    pub fn is_reachable(&self) -> bool {
        self.heard.is_some_and(|heard| heard.elapsed() <= SILENCE)
    }

    fn needs_redial(&self) -> bool {
        self.heard.unwrap_or(self.opened).elapsed() > REDIAL
    }

    /// Smooths a round trip. One late answer at most doubles the sample.
    pub fn measured(&mut self, rtt: Duration) {
        self.rtt = if self.offered.is_none() { rtt } else { (self.rtt * 3 + rtt.min(self.rtt * 2)) / 4 };
    }

    pub fn close(&self) {
        self.channel.connection().close(0_u32.into(), b"");
    }
}

/// The subject of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Site(SiteId),
    /// An index into the configured addresses, whose site is not known beforehand.
    Configured(usize),
}

#[derive(Default)]
struct Attempts {
    is_running: bool,
    ended: Option<Instant>,
    failures: usize,
}

pub struct Dialer {
    endpoint: Endpoint,
    attempts: BTreeMap<Target, Attempts>,
    /// The site that has answered at each configured address.
    found: BTreeMap<usize, SiteId>,
    warned: Option<Instant>,
}

impl Dialer {
    /// Binds the wildcard address: the kernel then gives each packet the radio's present address, and the sites migrate
    /// the connections to it.
    pub fn new(key: &SigningKey) -> io::Result<Self> {
        let mut endpoint = Endpoint::client((Ipv6Addr::UNSPECIFIED, 0).into())
            .or_else(|_| Endpoint::client((Ipv4Addr::UNSPECIFIED, 0).into()))?;
        endpoint.set_default_client_config(client_config(key)?);
        Ok(Self { endpoint, attempts: BTreeMap::new(), found: BTreeMap::new(), warned: None })
    }

    /// Ends the pauses between dials.
    pub fn hurry(&mut self) {
        self.attempts.values_mut().for_each(|attempts| attempts.ended = None);
    }

    fn may_warn(&mut self) -> bool {
        let is_due = self.warned.is_none_or(|warned| warned.elapsed() > WARN);
        if is_due {
            self.warned = Some(Instant::now());
        }
        is_due
    }
}

/// The sites of earlier views that are tried at a time.
const FORMER: usize = 2;

impl Session {
    pub(super) fn maintain_links(&mut self) {
        let wanted = self.wanted();
        // A site at a configured address may be a member that only its own directory shows.
        let is_spare = |site: &SiteId| !wanted.contains(site) && !self.dialer.found.values().any(|found| found == site);
        for site in self.links.keys().copied().filter(is_spare).collect::<Vec<_>>() {
            self.drop_link(site);
        }
        let configured = (0..self.config.sites.len()).map(Target::Configured);
        for target in configured.chain(wanted.into_iter().map(Target::Site)) {
            self.dial_if_due(target);
        }
        let (serving, echo) = (self.serving(), u64::try_from(self.started.elapsed().as_micros()).unwrap_or(0));
        for (site, link) in &mut self.links {
            let interval = if serving == Some(*site) { PING } else { 2 * PING };
            if link.pinged.is_none_or(|pinged| pinged.elapsed() >= interval) {
                link.pinged = Some(Instant::now());
                link.channel.send_message(&Uplink::Ping(echo));
                self.attachments.repeat_on(link);
            }
        }
    }

    /// The sites to be connected to, the most important first.
    fn wanted(&self) -> Vec<SiteId> {
        let failures = |site| self.dialer.attempts.get(&Target::Site(site)).map_or(0, |attempts| attempts.failures);
        let rtt =
            |site| self.links.get(&site).filter(|link| link.is_reachable()).map_or(Duration::MAX, |link| link.rtt);
        let mut others: Vec<SiteId> = self.sites.all.keys().copied().collect();
        let turn = usize::try_from(self.started.elapsed().as_secs() / EXPLORE_S).unwrap_or(0);
        let explored = others.get(turn % others.len().max(1)).copied();
        others.sort_by_cached_key(|site| (rtt(*site), failures(*site)));
        let heard = self.signals().into_iter().map(|(site, _)| site).take(4);
        let owners = self.refresh.owners.iter().copied();
        let mut wanted = Vec::new();
        for site in self.serving().into_iter().chain(self.named()).chain(heard).chain(owners).chain(others) {
            if wanted.len() < LINKS_MAX && !wanted.contains(&site) && self.sites.all.contains_key(&site) {
                wanted.push(site);
            }
        }
        wanted.extend(explored);
        // The view's sites may all be down, or its sender may have left the others out.
        if self.links.iter().filter(|(site, link)| link.is_reachable() && self.sites.all.contains_key(site)).count() < 2
        {
            let former: Vec<_> =
                self.former.iter().map(|(site, _)| *site).filter(|site| !self.sites.all.contains_key(site)).collect();
            wanted.extend(former.iter().cycle().skip(turn % former.len().max(1) * FORMER).take(FORMER));
        }
        wanted
    }

    fn dial_if_due(&mut self, target: Target) {
        let (site, addresses) = match target {
            // The configured address takes the place of the directory's.
            Target::Site(site) if self.dialer.found.values().any(|found| *found == site) => return,
            Target::Site(site) => {
                let former = || self.former.iter().find(|(id, _)| **id == site).map(|(_, its)| its);
                (Some(site), self.sites.all.get(&site).or_else(former).map_or(&[][..], |site| &site.addresses))
            }
            Target::Configured(index) => (self.dialer.found.get(&index).copied(), &self.config.sites[index..=index]),
        };
        let attempts = self.dialer.attempts.entry(target).or_default();
        if site.and_then(|site| self.links.get(&site)).is_some_and(|link| !link.needs_redial())
            || attempts.is_running
            || attempts.ended.is_some_and(|ended| ended.elapsed() < DIAL_PAUSE)
            || addresses.is_empty()
        {
            return;
        }
        attempts.is_running = true;
        let address = addresses[attempts.failures % addresses.len()].clone();
        let (endpoint, events, turn) = (self.dialer.endpoint.clone(), self.events.clone(), attempts.failures);
        tokio::spawn(async move {
            let result = tokio::time::timeout(DIAL_DEADLINE, dial(&endpoint, &address, target, turn)).await;
            let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let result = result.map_err(|error| io::Error::other(format!("{address}: {error}")));
            drop(events.send(Event::Dialed(target, result)).await);
        });
    }

    pub(super) fn dialed(&mut self, target: Target, result: io::Result<(SiteId, Connection)>) {
        let attempts = self.dialer.attempts.entry(target).or_default();
        (attempts.is_running, attempts.ended) = (false, Some(Instant::now()));
        let (site, connection) = match result {
            Ok(connected) => connected,
            Err(error) => {
                attempts.failures += 1;
                if let Target::Configured(index) = target {
                    self.dialer.found.remove(&index);
                }
                if !self.links.values().any(Link::is_reachable) && self.dialer.may_warn() {
                    warn!(%error, "no site answers: check the network, and that `godwit client list` shows this client");
                }
                return debug!(%error, "cannot connect");
            }
        };
        if let Target::Configured(index) = target {
            self.dialer.found.insert(index, site);
        }
        self.drop_link(site);
        let (opened, rtt, channel) = (Instant::now(), connection.rtt(), Channel::new(connection.clone()));
        let (heard, pinged, offered, fetched, asked) = (None, None, None, None, None);
        let link = Link {
            channel,
            opened,
            heard,
            pinged,
            rtt,
            has_confirmed: false,
            offered,
            fetched,
            asked,
            stopped: None,
            notices: None,
        };
        self.links.insert(site, link);
        let events = self.events.clone();
        tokio::spawn(async move {
            let id = connection.stable_id();
            let error = loop {
                match connection.read_datagram().await {
                    Ok(datagram) => drop(events.send(Event::Datagram(site, id, datagram)).await),
                    Err(error) => break error,
                }
            };
            drop(events.send(Event::Closed(site, id, error)).await);
        });
        if self.serving() == Some(site) {
            self.start_round();
        }
    }

    pub(super) fn closed(&mut self, site: SiteId, id: usize, error: &ConnectionError) {
        if self.links.get(&site).is_none_or(|link| link.id() != id) {
            return;
        }
        debug!(site = %self.sites.name(&site), %error, "a connection has ended");
        if matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == NOT_ENROLLED.into())
            && self.dialer.may_warn()
        {
            warn!("this client is not enrolled: run `godwit client enroll {} --name NAME` at a site", self.client);
        }
        self.drop_link(site);
        self.choose();
    }

    fn drop_link(&mut self, site: SiteId) {
        let Some(mut link) = self.links.remove(&site) else { return };
        link.close();
        for packet in link.channel.take_unacknowledged() {
            self.held.push((), packet);
        }
    }
}

/// Connects to one of the addresses of a host, which take turns.
async fn dial(endpoint: &Endpoint, address: &str, target: Target, turn: usize) -> io::Result<(SiteId, Connection)> {
    let resolved: Vec<_> = tokio::net::lookup_host(address).await?.collect();
    let address = *resolved.get(turn % resolved.len().max(1)).ok_or(io::ErrorKind::NotFound)?;
    let connection = endpoint.connect(address, SERVER_NAME).map_err(io::Error::other)?.await?;
    match (peer_key(&connection).map(SiteId), target) {
        (Some(site), Target::Configured(_)) => Ok((site, connection)),
        (Some(site), Target::Site(expected)) if site == expected => Ok((site, connection)),
        _ => Err(io::Error::other("another key than the site's answers there")),
    }
}
