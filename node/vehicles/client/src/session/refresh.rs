//! Fetches the view when a site has news or the client has moved on, verifies it away from the loop, and saves it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_access::directory::BadDirectory;
use godwit_access::view::{self, Anchor, Progress, Query, View};
use godwit_ledger::recover::Break;
use godwit_protocol::SiteId;
use godwit_protocol::application::Naming;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::fleet::FleetSlot;
use godwit_protocol::operator::{Home, Realm};
use godwit_protocol::policy::facts::SitePrefix;
use tracing::{debug, info, warn};

use super::{Event, Session};
use crate::sites::Sites;
use crate::status::{Container, WaitingRecovery, too_old};

/// The shortest interval between two requests to one site.
const SPACING: Duration = Duration::from_millis(300);

/// The same for requests about transmitters that the view does not have. Most belong to no site.
const SPACING_OF_UNKNOWN: Duration = Duration::from_secs(1);

/// The interval at which another site than the serving one is asked, in case that withholds a change of the members.
const SECOND_OPINION: Duration = Duration::from_secs(60);

/// The pause after a response for each of its bytes, which keeps a busy ledger below 50 KB/s on the radio.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(20);

/// The shortest interval at which a view is saved only because the client has moved on. Flash memory wears.
const SAVE_ON_THE_ROAD: Duration = Duration::from_secs(60);

/// The interval at which a client that waits at a recovery reads the accepted hashes.
const REREAD: Duration = Duration::from_secs(1);

const DEADLINE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Refresh {
    /// The site that is being asked.
    asking: Option<(SiteId, tokio::task::AbortHandle)>,
    not_before: Option<Instant>,
    /// The last query that the serving site has answered.
    answered: Query,
    second_opinion: Option<Instant>,
    saved: Option<Instant>,
    /// When the accepted hashes were last read.
    reread: Option<Instant>,
    /// The owners of the client's containers.
    pub owners: BTreeSet<SiteId>,
}

pub struct Fetched {
    query: Query,
    progress: Progress,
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
        let Some((site, version, query)) = self.next_request() else { return };
        let Some(link) = self.links.get_mut(&site) else { return };
        link.asked = Some(Instant::now());
        let (connection, events) = (link.channel.connection().clone(), self.events.clone());
        let (anchor, before, config) = (self.anchor.clone(), self.view.clone(), Arc::clone(&self.config));
        let accepted = self.recoveries.accepted();
        let fetch = async move {
            let stated = anchor.query(&query);
            let response = tokio::time::timeout(DEADLINE, view::request(&connection, &stated)).await??;
            let verify = move || {
                let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
                let progress =
                    anchor.update(&before, &config.genesis, &query, &response, &accepted).map_err(invalid)?;
                Ok(Box::new(Fetched { query, progress, bytes: response.len() }))
            };
            tokio::task::spawn_blocking(verify).await?
        };
        let task = tokio::spawn(async move { drop(events.send(Event::Fetched(site, version, fetch.await)).await) });
        self.refresh.asking = Some((site, task.abort_handle()));
    }

    /// The serving site, if it answers.
    fn informant(&self) -> Option<SiteId> {
        self.serving().filter(|site| self.links.get(site).is_some_and(|link| link.is_reachable()))
    }

    /// The site to ask now, the version that it offers, and the query.
    fn next_request(&mut self) -> Option<(SiteId, u64, Query)> {
        let (informant, known) = (self.informant(), self.view.height().0);
        let mut query = self.query();
        let wants_opinion = self.refresh.second_opinion.get_or_insert_with(Instant::now).elapsed() >= SECOND_OPINION;
        let has_moved = !self.view.is_whole() && self.refresh.answered.serving != query.serving;
        let with_news = self.links.iter().filter_map(|(site, link)| {
            let (height, version) = link.offered?;
            let has_news = link.fetched != Some(version);
            let is_worth_asking = match informant {
                Some(informant) if informant == *site => has_news || has_moved,
                Some(_) => wants_opinion && has_news && height > known,
                None => has_news && (link.fetched.is_none() || height > known),
            };
            let is_due = link.is_reachable() && link.asked.is_none_or(|asked| asked.elapsed() >= SPACING);
            (is_worth_asking && is_due).then_some((link.asked, *site, version))
        });
        // In turn, so that no site can keep the client from the others.
        if let Some((_, site, version)) = with_news.min() {
            self.refresh.second_opinion.take_if(|_| informant != Some(site));
            return Some((site, version, query));
        }
        let (site, link) = self.links.get_key_value(&informant.filter(|_| !self.view.is_whole())?)?;
        let is_unknown = |name| self.sites.find(Text::as_str(name)).is_none();
        let mut new = query.transmitters.iter().filter(|name| !self.refresh.answered.transmitters.contains(name));
        if link.asked.is_some_and(|asked| asked.elapsed() < SPACING_OF_UNKNOWN) || !new.any(is_unknown) {
            return None;
        }
        query.known = Some(List::first(self.sites.all.keys().map(SitePrefix::of)));
        Some((*site, link.fetched?, query))
    }

    pub(super) fn fetched(&mut self, site: SiteId, version: u64, result: io::Result<Box<Fetched>>) {
        if self.refresh.asking.take_if(|(asked, _)| *asked == site).is_none() {
            return;
        }
        match result.map(|fetched| *fetched) {
            Ok(Fetched { query, progress, bytes }) => {
                self.refresh.not_before =
                    Some(Instant::now() + PAUSE_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX));
                let (anchor, view) = match progress {
                    Progress::View(anchor, view) => (anchor, *view),
                    // The site still has news, and so is asked again.
                    Progress::Page(anchor) => {
                        self.take_anchor(anchor);
                        return self.cache.save(&self.anchor, &self.view);
                    }
                    _ => return,
                };
                // A site can leave entries out, so the view of the one that carries the packets anyway is preferred.
                let is_informant = self.informant().is_none_or(|informant| informant == site);
                if !is_informant && view.excerpt().membership_epoch() <= self.view.excerpt().membership_epoch() {
                    return;
                }
                self.refresh.answered = query;
                self.take_anchor(anchor);
                self.take_view(view);
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let bad = error.get_ref().and_then(|inner| inner.downcast_ref::<BadDirectory>());
                match (bad.and_then(BadDirectory::recovery), bad.and_then(BadDirectory::unsupported_rules)) {
                    // The next request verifies with the new hashes.
                    (Some(_), _) if self.reload_accepted() => return,
                    (Some(at), _) => self.wait_at(site, at),
                    (_, Some(rules)) => self.note_too_old(site, rules),
                    _ => {
                        warn!(
                            site = %self.sites.name(&site),
                            %error,
                            "refusing a site's directory: check the genesis file. If the client refuses all sites, stop it \
                             and delete the `.directory` file in its state directory"
                        );
                    }
                }
                self.refresh.answered = self.query();
            }
            Err(error) => return debug!(site = %self.sites.name(&site), %error, "cannot fetch the directory"),
        }
        if let Some(link) = self.links.get_mut(&site) {
            link.fetched = Some(version);
        }
    }

    fn wait_at(&self, site: SiteId, at: Break) {
        let waiting = WaitingRecovery { height: at.height.0, block: at.block };
        if self.status.borrow().recovery != Some(waiting) {
            warn!(site = %self.sites.name(&site), "{waiting}");
            self.status.send_modify(|status| status.recovery = Some(waiting));
        }
    }

    /// No signature covers a site's claim. So the serving site is asked again, and any verified view withdraws the note.
    fn note_too_old(&mut self, site: SiteId, rules: u16) {
        if self.status.send_if_modified(|status| status.unsupported_rules.replace(rules) != Some(rules)) {
            warn!(site = %self.sites.name(&site), "{}", too_old(rules));
            if let Some(link) = self.informant().and_then(|informant| self.links.get_mut(&informant)) {
                link.fetched = None;
            }
        }
    }

    /// Notices `godwit-client accept-recovery` while the client waits at a recovery.
    pub(super) fn look_for_acceptance(&mut self) {
        let is_waiting = self.status.borrow().recovery.is_some();
        if is_waiting && self.refresh.reread.is_none_or(|reread| reread.elapsed() >= REREAD) {
            self.reload_accepted();
        }
    }

    /// Reads the accepted hashes, and has all sites asked again if they have changed. Returns whether they have.
    fn reload_accepted(&mut self) -> bool {
        self.refresh.reread = Some(Instant::now());
        let has_changed = self.recoveries.reload();
        if has_changed {
            self.links.values_mut().for_each(|link| link.fetched = None);
        }
        has_changed
    }

    fn take_anchor(&mut self, anchor: Anchor) {
        for block in anchor.recoveries().skip(self.anchor.recoveries().count()) {
            info!(%block, "following a recovery of the mesh's lost quorum");
        }
        self.anchor = anchor;
    }

    fn take_view(&mut self, view: View) {
        self.recoveries.learn(view.operator());
        self.status.send_if_modified(|status| status.unsupported_rules.take().is_some());
        self.status.send_if_modified(|status| {
            status
                .recovery
                .take_if(|waiting| {
                    self.anchor.recoveries().any(|block| block == waiting.block) || view.height().0 > waiting.height
                })
                .is_some()
        });
        let sites = Sites::of(&view);
        // Most blocks change nothing that a start needs.
        let essence = |of: &View| (of.excerpt().membership_epoch(), of.excerpt().enrollment(&self.client).cloned());
        let may_save = view.is_whole() || self.refresh.saved.is_none_or(|saved| saved.elapsed() >= SAVE_ON_THE_ROAD);
        if (sites != self.sites && may_save) || essence(&view) != essence(&self.view) {
            self.refresh.saved = Some(Instant::now());
            self.cache.save(&self.anchor, &view);
        }
        self.view = view;
        self.former.add(std::mem::replace(&mut self.sites, sites));
        self.publish_view();
    }

    pub(super) fn publish_view(&mut self) {
        let excerpt = self.view.excerpt();
        let own: Vec<_> =
            excerpt.containers().filter(|(known, _)| known.register.clients.contains(&self.client)).collect();
        self.refresh.owners = own.iter().map(|(known, _)| known.owner).collect();
        let enrolling = self.view.operator().map(Realm::Operator);
        let containers = own.iter().map(|(known, attributes)| {
            let (id, name) = (known.register.container, known.register.name.as_str());
            let fleet = attributes.get().and_then(|its: FleetSlot| its.slot.fleet_name(name)).map(str::to_owned);
            let aliases = attributes.get::<Naming>().unwrap_or_default().aliases;
            let notice = self.notices.iter().find(|notice| notice.container == id);
            let container = Container {
                aliases: aliases.iter().map(ToString::to_string).chain(fleet.clone()).collect(),
                fleet,
                name: name.to_owned(),
                address: known.register.address.0,
                site: self.sites.name(&known.owner),
                stopped: self.stopped.contains(&id),
                asleep: notice.is_some_and(|notice| notice.is_asleep),
                moving_to: notice
                    .and_then(|its| its.moving_to)
                    .filter(|to| *to != known.owner)
                    .map(|to| self.sites.name(&to)),
            };
            (attributes.get::<Home>().is_some_and(|home| Some(home.realm()) == enrolling), container)
        });
        self.status.send_modify(|status| {
            status.address = excerpt.enrollment(&self.client).map(|enrollment| enrollment.address.0);
            status.containers = without_rivals(containers.collect());
        });
    }
}

/// Any container can name a client. Those of the operator that has enrolled it are marked, and every other container that would
/// answer to one of their names or addresses is left out.
fn without_rivals(all: Vec<(bool, Container)>) -> Vec<Container> {
    let names = |one: &Container| -> Vec<String> {
        let given = one.aliases.iter().chain([&one.name]).map(|name| name.to_ascii_lowercase());
        given.chain([one.address.to_string()]).collect()
    };
    let taken: BTreeSet<String> = all.iter().filter(|(is_own, _)| *is_own).flat_map(|(_, one)| names(one)).collect();
    let is_rival = |one: &Container| names(one).iter().any(|name| taken.contains(name));
    all.into_iter().filter(|(is_own, one)| *is_own || !is_rival(one)).map(|(_, one)| one).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn another_operators_container_cannot_answer_to_a_name_of_the_enrolling_operators() {
        let all = [
            (false, "DB", "x"),
            (true, "shop-db", "db"),
            (false, "y", "shop-db"),
            (false, "10.77.1.1", "z"),
            (false, "maps", "tiles"),
        ];
        let all = all.into_iter().enumerate().map(|(n, (is_own, name, alias))| {
            let one = json!({ "name": name, "aliases": [alias], "address": format!("10.77.1.{n}"), "site": "porto" });
            (is_own, serde_json::from_value::<Container>(one).unwrap())
        });
        let kept: Vec<_> = without_rivals(all.collect()).into_iter().map(|one| one.name).collect();
        assert_eq!(kept, ["shop-db", "maps"]);
    }
}
