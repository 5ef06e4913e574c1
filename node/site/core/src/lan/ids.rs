//! Chooses the ids of this site's LANs, which its declaration then has as labels.
//!
//! A site takes the id of the sites that answer its roll call, or draws a new one. It gives an id up if the site that anchors the
//! id is connected to the mesh and does not answer on the segment, as after one of the two was carried to another building.
//!
//! Invariant: a site that is down or cut off takes no id from the others, so its standby stays on its LAN.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_dataplane::lan::Segment;
use godwit_ledger::state::State;
use godwit_os::deadline::scaled;
use godwit_protocol::SiteId;
use godwit_protocol::constraints::MAX_LABELS;
use godwit_protocol::lan::{LAN_LABEL, LanId};
use tokio_util::task::AbortOnDropHandle;

use super::roll_call;
use crate::context::SiteContext;
use crate::keeper::{Next, Outcome, changes};

/// The interval between looks at the host's interfaces, and between roll calls while an id is in doubt.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The interval between roll calls while no declaration changes.
const CALL_EVERY: Duration = Duration::from_secs(30);

/// The least pause between two runs. Each scans the mesh's containers.
const PACE: Duration = Duration::from_millis(500);

/// The time for which an id that containers use outlasts the evidence for it. A dead site seems connected for some seconds.
const DOUBT: Duration = Duration::from_secs(30);

/// The ids that a site has declared.
pub(super) fn declared(state: &State, site: &SiteId) -> impl Iterator<Item = LanId> + use<> {
    let labels = state.identity(site).labels.into_inner().into_iter();
    labels.filter(|label| label.key.as_str() == LAN_LABEL).map(|label| label.value)
}

/// Whether an id has a segment's subnet.
pub(super) fn is_of(id: &LanId, segment: &Segment) -> bool {
    id.as_str().starts_with(&format!("{segment}-"))
}

/// Keeps [`SiteContext::lans`] up to date, at a site that has the setting `lan_addresses`.
pub fn keep_ids(context: &Arc<SiteContext>) {
    if context.config.admission.lan_addresses.is_empty() {
        return;
    }
    let own: Vec<LanId> = declared(&context.ledger.borrow(), &context.me).collect();
    let confirmed = own.iter().map(|id| (id.clone(), Instant::now())).collect();
    context.lans.send_replace((own, false));
    let ids =
        Ids { context: Arc::clone(context), segments: Vec::new(), called: None, witnesses: BTreeSet::new(), confirmed };
    let keeper = context.keepers.define("lans", "find this site's LANs");
    keeper
        .not_while(&context.ledger, crate::gate::is_shut)
        .woken_by(changes(&context.ledger))
        .paced(PACE)
        .spawn(ids, |this| Box::pin(this.run()));
}

/// What the ledger says of a LAN.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Lan {
    /// The sites that declare it.
    sites: BTreeSet<SiteId>,
    /// The sites whose containers have an address on it.
    owners: BTreeSet<SiteId>,
}

type Lans = BTreeMap<LanId, Lan>;

fn lans_of(state: &State) -> Lans {
    let mut lans = Lans::new();
    for member in state.members() {
        for id in declared(state, &member.site) {
            lans.entry(id).or_default().sites.insert(member.site);
        }
    }
    for (container, its) in state.lan_addresses() {
        lans.entry(its.lan).or_default().owners.extend(state.container(&container).map(|known| known.owner));
    }
    lans
}

/// The ids for a segment on which the sites `present` answer: all that containers use, or else the lowest. `is_witness` says
/// whether a site's silence shows that it is elsewhere. The first site that answers or is a witness anchors an id; owners come first.
fn choose(lans: &Lans, me: &SiteId, present: &BTreeSet<SiteId>, is_witness: impl Fn(&SiteId) -> bool) -> Vec<LanId> {
    let is_here = |lan: &Lan| {
        let mut ranked = lan.owners.intersection(&lan.sites).chain(&lan.sites);
        let anchor = ranked.find(|site| present.contains(site) || is_witness(site));
        lan.owners.contains(me) || anchor.is_some_and(|site| present.contains(site))
    };
    let here = || lans.iter().filter(|(_, lan)| is_here(lan));
    let used: Vec<LanId> = here().filter(|(_, lan)| !lan.owners.is_empty()).map(|(id, _)| id.clone()).collect();
    if used.is_empty() { here().take(1).map(|(id, _)| id.clone()).collect() } else { used }
}

/// A segment on which this site answers roll calls.
struct Attended {
    segment: Segment,
    present: BTreeSet<SiteId>,
    /// The id that this site declares if the segment has none.
    drawn: Option<LanId>,
    _answering: AbortOnDropHandle<()>,
}

struct Ids {
    context: Arc<SiteContext>,
    segments: Vec<Attended>,
    /// The time of the last roll call, and the ledger's LANs before it.
    called: Option<(Instant, Lans)>,
    /// The operator's sites that were connected to the mesh before the last roll call.
    witnesses: BTreeSet<SiteId>,
    /// This site's ids, each with the time at which it was last chosen.
    confirmed: BTreeMap<LanId, Instant>,
}

impl Ids {
    async fn run(&mut self) -> Outcome {
        let (context, state) = (Arc::clone(&self.context), self.context.ledger.borrow().clone());
        let lans = lans_of(&state);
        // Another operator's site could declare an id from anywhere, to drive this one off its LAN.
        let is_up = |site: &SiteId| context.net.is_reachable(site) && context.shares_operator_with(&state, site);
        let up = lans.values().flat_map(|lan| &lan.sites).copied().filter(is_up).collect();
        self.call_rolls(&lans, up).await.map_err(|error| ApiProblem::failed(&error))?;
        let is_witness = |site: &SiteId| self.witnesses.contains(site) && is_up(site);
        let (now, mut is_agreed) = (Instant::now(), !self.segments.is_empty());
        for Attended { segment, present, drawn, .. } in &mut self.segments {
            let mut known = lans.clone();
            known.retain(|id, _| is_of(id, segment));
            let mut ids = choose(&known, &context.me, present, is_witness);
            drawn.take_if(|id| known.contains_key(id));
            if ids.is_empty() {
                let draw = || LanId::clipped(&format!("{segment}-{:08x}", rand::random::<u32>()));
                ids.push(drawn.get_or_insert_with(draw).clone());
            }
            is_agreed &= ids.iter().all(|id| known.get(id).is_some_and(|lan| lan.sites.is_superset(present)));
            self.confirmed.extend(ids.into_iter().map(|id| (id, now)));
        }
        let is_used = |id: &LanId| lans.get(id).is_some_and(|lan| !lan.owners.is_empty());
        // A standby without a carrier keeps its id. Otherwise it would draw a new one after its owner's death, and could not take over.
        let stands_by = |id: &LanId| {
            let has_copy =
                |container| state.holders(&state.leader(&container)).iter().any(|holder| holder.site == context.me);
            self.segments.iter().all(|attended| !is_of(id, &attended.segment))
                && state.lan_addresses().any(|(container, its)| its.lan == *id && has_copy(container))
        };
        self.confirmed.retain(|id, at| *at == now || stands_by(id) || is_used(id) && at.elapsed() < scaled(DOUBT));
        // A new container takes the first id, so those in doubt come last.
        let mut own: Vec<LanId> = self.confirmed.keys().cloned().collect();
        own.sort_by_key(|id| self.confirmed[id] != now);
        if self.confirmed.values().any(|at| *at != now) {
            self.called = None;
        }
        let found = (own, is_agreed);
        context.lans.send_if_modified(|known| std::mem::replace(known, found.clone()) != found);
        if context.config.labels.len() + self.confirmed.len() > MAX_LABELS {
            let error = format!("each LAN needs one of the site's {MAX_LABELS} labels: shorten the setting `labels`");
            return Err(ApiProblem::new(Kind::Conflict, error));
        }
        Ok(Next::After(LOOK_EVERY))
    }

    /// Follows the host's interfaces, and calls the roll on each segment if that is due.
    async fn call_rolls(&mut self, lans: &Lans, up: BTreeSet<SiteId>) -> std::io::Result<()> {
        let ranges = &self.context.config.admission.lan_addresses;
        let connected = Segment::all(|subnet| ranges.iter().any(|range| range.overlaps(subnet)));
        self.segments.retain(|attended| connected.contains(&attended.segment));
        for segment in connected {
            if self.segments.iter().all(|attended| attended.segment != segment) {
                let socket = segment.open(roll_call::ETHERTYPE)?;
                let answer = roll_call::answer(Arc::clone(&self.context), socket, segment.to_string());
                let _answering = AbortOnDropHandle::new(tokio::spawn(answer));
                self.segments.push(Attended { segment, present: BTreeSet::new(), drawn: None, _answering });
                self.called = None;
            }
        }
        if self.called.as_ref().is_none_or(|(at, before)| at.elapsed() >= CALL_EVERY || before != lans) {
            for attended in &mut self.segments {
                attended.present = roll_call::call(&self.context, &attended.segment).await?;
            }
            (self.called, self.witnesses) = (Some((Instant::now(), lans.clone())), up);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The choice of site 2. Each LAN is its id, the sites that declare it, and its owners.
    fn chosen(lans: &[(&str, &[u8], &[u8])], present: &[u8], connected: &[u8]) -> String {
        let sites = |all: &[u8]| all.iter().map(|n| SiteId([*n; 32])).collect::<BTreeSet<_>>();
        let lans =
            lans.iter().map(|(id, all, owners)| (LanId::clipped(id), Lan { sites: sites(all), owners: sites(owners) }));
        let ids = choose(&lans.collect(), &SiteId([2; 32]), &sites(present), |site| sites(connected).contains(site));
        ids.iter().map(LanId::as_str).collect()
    }

    #[test]
    fn sites_on_one_segment_agree_on_the_ids_in_use_or_else_the_lowest() {
        assert_eq!(chosen(&[("a", &[1], &[1])], &[2], &[]), "", "nobody with that id answers");
        assert_eq!(chosen(&[("a", &[1], &[]), ("b", &[2], &[])], &[1, 2], &[1]), "a");
        assert_eq!(chosen(&[("a", &[2], &[]), ("b", &[1], &[1])], &[1, 2], &[1]), "b");
        assert_eq!(chosen(&[("a", &[2], &[2]), ("b", &[1], &[1])], &[1, 2], &[1]), "ab");
    }

    #[test]
    fn a_site_leaves_a_lan_whose_owner_is_elsewhere_but_not_one_whose_owner_is_down() {
        assert_eq!(chosen(&[("a", &[1, 2, 3], &[3])], &[1, 2], &[1, 3]), "");
        assert_eq!(chosen(&[("a", &[1, 2, 3], &[3])], &[1, 2], &[1]), "a");
        assert_eq!(chosen(&[("a", &[1, 2], &[3])], &[1, 2], &[1, 3]), "a", "the owner has lost its cable");
    }
}
