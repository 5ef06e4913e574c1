//! Fetches the directory when a site has news, verifies it away from the loop, and saves it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_access::directory::{self, Directory};
use godwit_protocol::SiteId;
use godwit_protocol::application::Naming;
use tracing::{debug, warn};

use super::{Event, Session};
use crate::sites::Sites;
use crate::status::Container;

/// The shortest interval between two requests to one site.
const SPACING: Duration = Duration::from_millis(300);

/// The pause after a response for each of its bytes, which keeps a busy ledger below 50 KB/s on the radio.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(20);

const DEADLINE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Refresh {
    /// The site that is being asked.
    asking: Option<(SiteId, tokio::task::AbortHandle)>,
    not_before: Option<Instant>,
    /// The owners of the client's containers.
    pub owners: BTreeSet<SiteId>,
}

pub struct Fetched {
    directory: Directory,
    sites: Sites,
    bytes: usize,
}

impl Session {
    pub(super) fn fetch_if_due(&mut self) {
        if let Some((site, task)) = &self.refresh.asking {
            if self.links.get(site).is_some_and(|link| link.is_reachable()) {
                return;
            }
            task.abort();
            self.refresh.asking = None;
        }
        if self.refresh.not_before.is_some_and(|time| Instant::now() < time) {
            return;
        }
        let (serving, known) = (self.serving(), self.directory.state().height().0);
        let with_news = self.links.iter_mut().filter_map(|(site, link)| {
            let (height, version) = link.offered.filter(|(_, version)| link.fetched != Some(*version))?;
            let is_worth_asking = serving == Some(*site) || link.fetched.is_none() || height > known;
            let is_due = link.is_reachable() && link.asked.is_none_or(|asked| asked.elapsed() >= SPACING);
            (is_worth_asking && is_due).then_some((*site, link, version))
        });
        // In turn, so that no site can keep the client from the others.
        let Some((site, link, version)) = with_news.min_by_key(|(_, link, _)| link.asked) else { return };
        link.asked = Some(Instant::now());
        let (connection, events) = (link.channel.connection().clone(), self.events.clone());
        let (before, config, cache, client) =
            (self.directory.clone(), Arc::clone(&self.config), self.cache.clone(), self.client);
        let fetch = async move {
            let response = tokio::time::timeout(DEADLINE, directory::request(&connection, known)).await??;
            let verify = move || {
                let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
                let directory = before.updated(&config.genesis, &response).map_err(invalid)?;
                let sites = Sites::of(&directory);
                // Most blocks change nothing that a start needs, and flash memory wears.
                let essence = |of: &Directory| (of.state().membership_epoch(), of.state().client(&client).cloned());
                if sites != Sites::of(&before) || essence(&directory) != essence(&before) {
                    cache.save(&directory);
                }
                Ok(Box::new(Fetched { directory, sites, bytes: response.len() }))
            };
            tokio::task::spawn_blocking(verify).await?
        };
        let task = tokio::spawn(async move { drop(events.send(Event::Fetched(site, version, fetch.await)).await) });
        self.refresh.asking = Some((site, task.abort_handle()));
    }

    pub(super) fn fetched(&mut self, site: SiteId, version: u64, result: io::Result<Box<Fetched>>) {
        if self.refresh.asking.take_if(|(asked, _)| *asked == site).is_none() {
            return;
        }
        match result {
            Ok(fetched) if fetched.directory.state().height() >= self.directory.state().height() => {
                let pause = PAUSE_PER_BYTE * u32::try_from(fetched.bytes).unwrap_or(u32::MAX);
                self.refresh.not_before = Some(Instant::now() + pause);
                (self.directory, self.sites) = (fetched.directory, fetched.sites);
                self.publish_directory();
            }
            Ok(_) => return,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                warn!(site = %self.sites.name(&site), %error, "refusing a site's directory: check the genesis file");
            }
            Err(error) => return debug!(site = %self.sites.name(&site), %error, "cannot fetch the directory"),
        }
        if let Some(link) = self.links.get_mut(&site) {
            link.fetched = Some(version);
        }
    }

    pub(super) fn publish_directory(&mut self) {
        let state = self.directory.state();
        let own: Vec<_> =
            state.containers().filter(|(_, known)| known.register.clients.contains(&self.client)).collect();
        self.refresh.owners = own.iter().map(|(_, known)| known.owner).collect();
        let aliases = |id| state.container_attributes(id).get::<Naming>().unwrap_or_default().aliases;
        let containers = own.iter().map(|(id, known)| Container {
            aliases: aliases(id).iter().map(ToString::to_string).collect(),
            name: known.register.name.to_string(),
            address: known.register.address.0,
            site: self.sites.name(&known.owner),
        });
        self.status.send_modify(|status| {
            status.address = state.client(&self.client).map(|enrollment| enrollment.address.0);
            status.containers = containers.collect();
        });
    }
}
