//! Requests a drain and reports the containers that remain, for `godwit drain` and `leave`.

use std::collections::BTreeSet;
use std::time::Duration;

use godwit_api::resolve::is_id_prefix;
use godwit_api::view::{
    CheckView, ContainerState, ContainerView, Drain, Draining, OfferState, OfferView, ProtectionView, SiteView,
    StatusView,
};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::short;
use godwit_protocol::{ContainerId, OfferId, SiteId};
use indicatif::{ProgressBar, ProgressFinish};

use super::offers::{offers_table, stayed};
use super::{container_text, drain_report};

/// The interval at which a draining site is polled.
pub const POLL: Duration = Duration::from_secs(1);

/// The remedy for containers that must stay.
const STAY_REMEDY: &str =
    "`godwit update` changes their constraints unless they use their host, and `godwit stop` stops them";

/// Begins or ends the drain of a site, which is this one by default.
pub async fn request(api: &ApiClient, site: Option<&str>, on: bool) -> Result<Draining, CliError> {
    let (path, drain) = (site.map_or(vec!["v1", "drain"], |site| vec!["v1", "sites", site, "drain"]), Drain { on });
    Ok(api.idempotent(|| api.post(&path, &drain)).await?)
}

pub async fn site_id(api: &ApiClient, site: Option<&str>) -> Result<Option<SiteId>, CliError> {
    let Some(text) = site else { return Ok(Some(api.get::<StatusView>(&["v1", "status"], &[]).await?.site)) };
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    let by_id = || sites.iter().find(|one| is_id_prefix(text, &one.site));
    Ok(sites.iter().find(|one| one.name == text).or_else(by_id).map(|one| one.site))
}

/// The names of the containers that depend on a checkpoint at a site, which is this one by default.
pub async fn copies_at(api: &ApiClient, site: Option<&str>) -> Result<Vec<String>, CliError> {
    let site = site_id(api, site).await?;
    let is_there = |its: &ProtectionView| site.is_some() && its.copy_site == site;
    let mut containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    containers.retain(|one| one.protection.as_ref().is_some_and(|its| its.protected && is_there(its)));
    Ok(containers.into_iter().map(|one| one.name).collect())
}

/// A note for each of these containers whose last offer is a drain's, and goes one way.
pub async fn one_way_notes(api: &ApiClient, containers: &[ContainerId]) -> Vec<String> {
    let mut unseen: BTreeSet<_> = containers.iter().collect();
    let mut offers: Vec<OfferView> = api.get(&["v1", "offers"], &[]).await.unwrap_or_default();
    offers.retain(|offer| unseen.remove(&offer.container) && offer.why == "drain" && offer.state != OfferState::Ended);
    offers.iter().filter_map(|offer| super::passages::one_way_note(offer, None)).collect()
}

/// The containers that remain at a draining site.
#[derive(Default)]
pub struct Remaining {
    pub containers: Vec<ContainerView>,
    /// The last offer of each container, unless that offer brought it here.
    pub offers: Vec<OfferView>,
}

impl Remaining {
    /// Takes the mesh's offers, the newest first.
    fn new(containers: Vec<ContainerView>, mut offers: Vec<OfferView>) -> Self {
        let mut unseen: BTreeSet<_> = containers.iter().map(|container| container.container).collect();
        offers.retain(|offer| unseen.remove(&offer.container) && offer.state != OfferState::Done);
        Self { containers, offers }
    }

    /// Reads the containers that the answer to a drain names.
    pub async fn of(api: &ApiClient, draining: &Draining) -> Result<Self, CliError> {
        if draining.containers.is_empty() {
            return Ok(Self::default());
        }
        Self::read(api, |one| draining.containers.contains(&one.container)).await
    }

    pub async fn read(api: &ApiClient, remains: impl Fn(&ContainerView) -> bool) -> Result<Self, CliError> {
        let mut containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
        containers.retain(remains);
        Ok(Self::new(containers, api.get(&["v1", "offers"], &[]).await?))
    }

    /// The containers that have yet to move. A stopped one that cannot has no memory to lose and stays, unless it stopped
    /// during post-copy: then only its source has its complete state.
    fn pending(&self) -> impl Iterator<Item = &ContainerView> {
        self.containers.iter().filter(|one| {
            !matches!(one.state, ContainerState::Stopped | ContainerState::Failed)
                || one.state == ContainerState::Stopped && one.moves_as_files && one.reason_to_stay().is_none()
                || self
                    .offers
                    .iter()
                    .any(|offer| offer.container == one.leader() && offer.state == OfferState::Received)
        })
    }

    /// The pending containers whose constraints allow another site, or that are still in a handoff.
    fn movable(&self) -> impl Iterator<Item = &ContainerView> {
        self.pending().filter(|one| one.reason_to_stay().is_none())
    }

    /// Names the pending containers that must stay, with their constraints.
    pub fn staying(&self) -> Option<String> {
        let named: Vec<_> = self
            .pending()
            .filter(|one| !one.every_site)
            .filter_map(|one| Some(format!("{} ({})", one.name, one.reason_to_stay()?)))
            .collect();
        (!named.is_empty()).then(|| format!("must stay, because no other site is allowed: {}", named.join(", ")))
    }

    /// Whether only containers that must stay are left, so that waiting is futile.
    pub fn is_stuck(&self) -> bool {
        !self.is_done() && self.movable().next().is_none() && self.stopping().is_empty()
    }

    /// The names of the running members of fleets of every site, once nothing is left to move before they stop.
    fn stopping(&self) -> Vec<&str> {
        let is_their_turn = self.movable().next().is_none();
        self.pending().filter(|one| one.every_site && is_their_turn).map(|one| one.name.as_str()).collect()
    }

    fn failed(&self) -> impl Iterator<Item = &OfferView> {
        self.offers.iter().filter(|offer| offer.state == OfferState::Ended)
    }

    pub fn is_done(&self) -> bool {
        self.pending().next().is_none()
    }

    pub fn text(&self) -> String {
        const DONE: &str = "draining: the site runs nothing any more, and accepts nothing";
        if self.containers.is_empty() {
            return format!("{DONE}\n");
        }
        if self.is_done() {
            return format!("{DONE}; still at the site: {}\n", with_states(self.containers.iter()));
        }
        let staying = self.staying().map(|staying| format!("{staying}\n{STAY_REMEDY}\n")).unwrap_or_default();
        let text = format!("draining: not done yet: {}\n{staying}", with_states(self.pending()));
        if self.offers.is_empty() { text } else { format!("{text}\n{}", offers_table(&self.offers)) }
    }
}

fn with_states<'a>(list: impl Iterator<Item = &'a ContainerView>) -> String {
    list.map(|one| format!("{} ({})", one.name, container_text::state(one.state))).collect::<Vec<_>>().join(", ")
}

/// Reports on standard error what a drain waits for, and why. Each remark is printed once, also without a terminal.
pub struct DrainProgress {
    out: Out,
    bar: ProgressBar,
    printed: BTreeSet<String>,
    /// The offers that had failed before the first report. Their reasons may no longer hold.
    earlier: Option<Vec<OfferId>>,
    /// The reports in a row at which no offer was open.
    idle: u32,
    checked: BTreeSet<ContainerId>,
}

impl DrainProgress {
    pub fn new(out: Out) -> Self {
        Self {
            out,
            bar: out.progress("drain").with_finish(ProgressFinish::AndClear),
            printed: BTreeSet::new(),
            earlier: None,
            idle: 0,
            checked: BTreeSet::new(),
        }
    }

    /// Reports the containers that have yet to move, and their failed offers.
    fn offers(&mut self, remaining: &Remaining) {
        let names: Vec<_> = remaining.movable().map(|one| one.name.as_str()).collect();
        if !names.is_empty() {
            self.waits_for(&format!("{} to move", names.join(", ")));
        }
        if let names @ [_, ..] = &remaining.stopping()[..] {
            self.waits_for(&format!("{} to stop", names.join(", ")));
        }
        for offer in remaining.offers.iter().filter(|offer| offer.restarts && offer.state != OfferState::Ended) {
            self.remark(&format!("{} moves with a restart, and loses its memory", offer.container_name), "");
        }
        let earlier = self.earlier.get_or_insert_with(|| remaining.failed().map(|offer| offer.offer).collect());
        let (old, new): (Vec<_>, Vec<_>) =
            remaining.failed().cloned().partition(|offer| earlier.contains(&offer.offer));
        for (offers, verdict) in [(&old, "did not move earlier"), (&new, "has not moved")] {
            for offer in offers {
                let text = format!(
                    "{} {verdict}: {}",
                    offer.container_name,
                    offer.ended.as_deref().unwrap_or("its offer ended")
                );
                self.remark(&text, &format!("; `godwit explain {}`", short(&offer.offer)));
            }
        }
        stayed(&new).iter().for_each(|remedy| self.remark(remedy, ""));
    }

    /// Reports the containers that have yet to move, and why.
    pub async fn containers(&mut self, api: &ApiClient, remaining: &Remaining) {
        self.offers(remaining);
        self.idle = if remaining.failed().count() == remaining.offers.len() { self.idle + 1 } else { 0 };
        if self.idle > 2 {
            self.obstacles(api, remaining).await;
            self.budgets(api, remaining).await;
        }
    }

    /// Reports the replicas that wait for their fleets' budgets.
    async fn budgets(&mut self, api: &ApiClient, remaining: &Remaining) {
        if let Some(member) = remaining.movable().find(|one| one.fleet.is_some())
            && let Ok(report) = drain_report::read(api, Some(&member.owner.to_string())).await
        {
            drain_report::held_lines(&report).for_each(|line| self.remark(&line, ""));
        }
    }

    /// Reports the obstacles of the containers that their site does not offer at all.
    async fn obstacles(&mut self, api: &ApiClient, remaining: &Remaining) {
        for one in remaining.movable() {
            if remaining.offers.iter().all(|offer| offer.container != one.leader())
                && self.checked.insert(one.container)
                && let Ok(found) =
                    api.get::<CheckView>(&["v1", "containers", &one.container.to_string(), "check"], &[]).await
                && let Some(first) = found.obstacles.first()
            {
                self.remark(&format!("{} cannot move: {}", one.name, first.problem), &format!("; {}", first.remedy));
            }
        }
    }

    /// Reports the containers whose only checkpoint is at the site.
    pub fn copies(&mut self, names: &[String]) {
        self.waits_for(&format!("another standby of {}", names.join(", ")));
    }

    fn waits_for(&mut self, what: &str) {
        let text = format!("waiting for {what}");
        if self.bar.is_hidden() { self.remark(&text, "") } else { self.bar.set_message(text) }
    }

    /// Prints `text` and `hint`, unless `text` was printed before.
    fn remark(&mut self, text: &str, hint: &str) {
        if self.printed.insert(text.to_owned()) {
            self.out.remark(&format!("{text}{hint}").replace(char::is_control, " "));
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_api::fake;

    use super::*;

    fn offer(state: OfferState) -> OfferView {
        OfferView { state, ..fake::offers().remove(0) }
    }

    fn cam(state: OfferState) -> Remaining {
        Remaining::new(fake::containers()[..1].to_vec(), vec![offer(state)])
    }

    #[test]
    fn a_drain_waits_for_a_stopped_container_that_can_move() {
        let mut remaining = cam(OfferState::Awarded);
        remaining.containers[0].state = ContainerState::Stopped;
        assert!(remaining.is_done());
        remaining.containers[0].moves_as_files = true;
        assert!(!remaining.is_done() && !remaining.is_stuck());
    }

    #[test]
    fn a_drain_lists_the_remaining_containers_with_their_offers() {
        let containers = fake::containers()[..2].to_vec();
        let arrival = OfferView { container: containers[1].container, ..offer(OfferState::Done) };
        let mut left = Remaining::new(containers, vec![offer(OfferState::Awarded), arrival, offer(OfferState::Ended)]);
        let table = offers_table(&fake::offers());
        assert_eq!(left.text(), format!("draining: not done yet: cam (running), redis (running)\n\n{table}"));
        left.containers.iter_mut().for_each(|one| one.state = ContainerState::Stopped);
        assert!(left.text().ends_with("accepts nothing; still at the site: cam (stopped), redis (stopped)\n"));
        left.offers = vec![offer(OfferState::Received)];
        assert!(left.text().contains("not done yet: cam (stopped)\n"), "its source has pages that it lacks");
    }

    #[test]
    fn a_wait_says_once_why_a_container_cannot_move() {
        let mut progress = DrainProgress::new(Out { json: true });
        for n in 0..3 {
            let mut left = cam(OfferState::Ended);
            left.offers[0].offer = OfferId([n; 32]);
            progress.offers(&left);
        }
        let [old, why, remedy, wait] = <[String; 4]>::try_from(Vec::from_iter(progress.printed)).unwrap();
        assert!(why.starts_with("cam has not moved") && remedy.contains("`--memory-reservation`"), "{why} {remedy}");
        assert!(old.starts_with("cam did not move earlier"), "{old}");
        assert_eq!(wait, "waiting for cam to move");
    }
}
