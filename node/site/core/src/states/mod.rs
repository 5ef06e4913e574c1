//! The states of all containers of the mesh, as their owners report them.
//!
//! A site's [`Report`] lists only the containers that do not simply run. Every site keeps one `states` stream open to each
//! connected member, on which that member sends its report at once and again whenever it changes. An idle mesh sends nothing,
//! and the stream's order and authentication make sequence numbers and signatures unnecessary.
//! In a large mesh a site follows only its neighbours so, and has the others' reports from their [summaries](summary).
//!
//! The report is a released format. An `endings` stream takes the place of `states` where both sites have it, and follows each
//! report with the [`Ending`]s of its containers, and then its [`ports`].

pub mod ending;
mod exchange;
pub mod ports;
pub mod report;
mod summary;

use std::collections::BTreeMap;
use std::sync::Arc;

use ending::Ending;
pub use exchange::Subscriptions;
use godwit_api::text_causes::FaultCause;
use godwit_api::view::{BackupStatus, ContainerState, EndCause, Health, Problem, StepView, TimelineView};
use godwit_ledger::state::Container;
use godwit_protocol::{ContainerId, SiteId, Time};
use ports::PortReport;
use report::{Condition, CopyEntry, EarlyExit, Report};
use tokio::sync::watch;

use super::history::History;

/// A site's report with its containers' endings and its ports.
#[derive(Debug, PartialEq, Eq)]
struct SiteReport {
    report: Report,
    endings: BTreeMap<ContainerId, Ending>,
    ports: Arc<PortReport>,
    /// The time of the summary that brought it, if it lists copies.
    summarised: Option<Time>,
}

impl From<Report> for SiteReport {
    fn from(report: Report) -> Self {
        Self { report, endings: BTreeMap::new(), ports: Arc::default(), summarised: None }
    }
}

impl std::ops::Deref for SiteReport {
    type Target = Report;

    fn deref(&self) -> &Report {
        &self.report
    }
}

/// The container state reports of all sites. Clones share them.
#[derive(Clone, Default)]
pub struct States {
    table: watch::Sender<Arc<StateTable>>,
    /// This site's own report; `None` until it has queried its engine.
    own: watch::Sender<Option<Arc<SiteReport>>>,
    own_ports: watch::Sender<Arc<PortReport>>,
}

impl States {
    /// A snapshot of the current reports.
    pub fn table(&self) -> Arc<StateTable> {
        Arc::clone(&self.table.borrow())
    }

    pub fn subscribe(&self) -> watch::Receiver<Arc<StateTable>> {
        self.table.subscribe()
    }

    fn set(&self, site: SiteId, report: Option<Arc<SiteReport>>) {
        self.table.send_if_modified(|table| {
            if table.0.get(&site) == report.as_ref() {
                return false;
            }
            let reports = &mut Arc::make_mut(table).0;
            match report {
                Some(report) => drop(reports.insert(site, report)),
                None => drop(reports.remove(&site)),
            }
            true
        });
    }

    pub fn set_backups(&self, statuses: BTreeMap<ContainerId, BackupStatus>) {
        if *self.table().1 != statuses {
            self.table.send_modify(|table| Arc::make_mut(table).1 = Arc::new(statuses));
        }
    }

    pub fn set_store_findings(&self, findings: Vec<StoreFinding>) {
        if self.table().2 != findings {
            self.table.send_modify(|table| Arc::make_mut(table).2 = findings);
        }
    }

    pub fn set_own(&self, me: SiteId, report: Report, endings: BTreeMap<ContainerId, Ending>) {
        let ports = Arc::clone(&self.own_ports.borrow());
        let endings = endings.into_iter().take(report::ENTRIES_MAX).collect();
        let report = SiteReport { report, ports, endings, summarised: None };
        if self.own.borrow().as_deref() != Some(&report) {
            let report = Some(Arc::new(report));
            self.set(me, report.clone());
            self.own.send_replace(report);
        }
    }
}

/// A check of a backup store that has failed or is overdue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreFinding {
    pub problem: Problem,
    /// Whether this site has run it.
    pub is_own: bool,
}

/// The latest report of this site and of each other member that is followed or summarised, and the state of each
/// container's backups and of their stores.
#[derive(Clone, Debug, Default)]
pub struct StateTable(BTreeMap<SiteId, Arc<SiteReport>>, Arc<BTreeMap<ContainerId, BackupStatus>>, Vec<StoreFinding>);

impl StateTable {
    pub fn store_findings(&self) -> &[StoreFinding] {
        &self.2
    }

    pub fn backups(&self) -> &BTreeMap<ContainerId, BackupStatus> {
        &self.1
    }

    /// A container's health, and the number of its restarts.
    pub fn supervision(&self, id: &ContainerId, known: &Container) -> (Option<Health>, u32) {
        let entry = self.0.get(&known.owner).and_then(|report| report.entry(id, known.epoch));
        entry.map_or((None, 0), |entry| (entry.health, entry.restarts))
    }

    /// A container's last ending, as its owner reports it. Without one, a failing health check stands in.
    pub fn ending(&self, id: &ContainerId, known: &Container) -> Option<Ending> {
        let reported = self.0.get(&known.owner)?.endings.get(id).filter(|ending| ending.epoch == known.epoch);
        let is_unhealthy = self.supervision(id, known).0 == Some(Health::Unhealthy);
        reported.copied().or(is_unhealthy.then_some(Ending::new(known.epoch, EndCause::Unhealthy, None)))
    }

    /// All endings with the sites that report them, which need not own those containers.
    pub fn endings(&self) -> impl Iterator<Item = (&SiteId, &ContainerId, &Ending)> {
        self.0.iter().flat_map(|(site, report)| report.endings.iter().map(move |(id, ending)| (site, id, ending)))
    }

    /// A standby's copy of a container.
    pub fn copy(&self, standby: &SiteId, id: &ContainerId) -> Option<CopyEntry> {
        self.0.get(standby)?.copies.iter().find(|copy| copy.container == *id).copied()
    }

    /// Whether a site has reported. In a small mesh it is then still connected.
    pub fn has_report(&self, site: &SiteId) -> bool {
        self.0.contains_key(site)
    }

    /// The reason why a container's protection does not work, as its owner reports it.
    pub fn fault(&self, owner: &SiteId, id: &ContainerId) -> Option<&str> {
        self.reported(owner, id, false)
    }

    /// The reason why a container was stopped for disk space, or was not resumed with its group.
    pub fn stop_reason(&self, owner: &SiteId, id: &ContainerId) -> Option<&str> {
        self.reported(owner, id, true)
    }

    fn reported(&self, owner: &SiteId, id: &ContainerId, is_stop: bool) -> Option<&str> {
        let faults = self.0.get(owner)?.faults.iter().filter(|fault| fault.container == *id);
        faults.map(|fault| fault.why.as_str()).find(|why| (FaultCause::of(why) == FaultCause::Stopped) == is_stop)
    }

    /// The containers that have exited at a site right after arriving.
    pub fn early_exits(&self, site: &SiteId) -> &[EarlyExit] {
        self.0.get(site).map_or(&[], |report| &report.early_exits)
    }

    /// Adds the step `exited` to the timeline of a handoff, for each early exit that its target reports.
    pub fn add_early_exit(&self, mut timeline: TimelineView, history: &History) -> TimelineView {
        let exits = self.0.iter().flat_map(|(site, report)| report.early_exits.iter().map(move |exit| (site, exit)));
        let is_its = |(site, exit): &(&SiteId, &EarlyExit)| {
            exit.offer == timeline.offer && Some(history.site(site)) == timeline.target_name
        };
        for (site, exit) in exits.filter(is_its) {
            let is_follower = exit.container != timeline.container;
            let who = if is_follower { history.container(&exit.container) } else { "the container".to_owned() };
            let before = timeline.steps.last().map_or(exit.at, |step| step.at_ms);
            let (name, at_ms, detail) = ("exited".to_owned(), exit.at.max(before), format!("{who} {exit}"));
            timeline.steps.push(StepView {
                name,
                at_ms,
                site: history.site(site),
                detail,
                since_previous_ms: at_ms.since(before),
            });
        }
        timeline
    }

    /// A container's state and, if it has exited, its exit code. `is_heard` says whether its owner is this site, or is alive by
    /// its gossip: a connection to a site that was cut off stays open for longer.
    pub fn state(&self, id: &ContainerId, known: &Container, is_heard: bool) -> (ContainerState, Option<i64>) {
        let Some(report) = self.0.get(&known.owner).filter(|_| is_heard) else {
            return (ContainerState::Unknown, None);
        };
        let state = match (report.condition(id, known.epoch), known.open) {
            (Some(Condition::Exited { code }), _) => return (ContainerState::Stopped, Some(code)),
            (Some(Condition::Frozen { offer }), open) if offer == open => ContainerState::Frozen,
            (_, Some(_)) => ContainerState::Moving,
            (Some(Condition::Missing), None) => ContainerState::Failed,
            (Some(Condition::Unknown), None) => ContainerState::Unknown,
            _ if report.is_complete => ContainerState::Running,
            _ => ContainerState::Unknown,
        };
        (state, None)
    }

    /// Whether a container's owner has reported that it is cut off for want of a lease.
    pub fn is_paused(&self, known: &Container, state: ContainerState) -> bool {
        matches!(state, ContainerState::Running | ContainerState::Moving)
            && self.fault(&known.owner, &known.register.container).map(FaultCause::of) == Some(FaultCause::Paused)
    }

    /// Whether a container's owner has reported that it sleeps. It counts as running, since it answers.
    pub fn is_asleep(&self, known: &Container) -> bool {
        let report = self.0.get(&known.owner);
        report.and_then(|report| report.condition(&known.register.container, known.epoch)) == Some(Condition::Asleep)
    }
}

#[cfg(test)]
mod tests {
    use ContainerState::{Failed, Frozen, Moving, Running, Stopped, Unknown};
    use godwit_ledger::testing::{container, register, site};
    use godwit_protocol::bounded::List;
    use godwit_protocol::{Epoch, OfferId};

    use super::report::Entry;
    use super::*;

    const OFFER: Option<OfferId> = Some(OfferId([1; 32]));

    fn known(open: Option<OfferId>) -> Container {
        Container { owner: site(1), epoch: Epoch(2), register: register(1), open, last_done: None }
    }

    fn table(is_complete: bool, entry: Option<(u64, Condition)>) -> Arc<StateTable> {
        let entry = entry.map(|(epoch, condition)| Entry {
            container: container(1),
            epoch: Epoch(epoch),
            condition,
            health: None,
            restarts: 0,
        });
        let states = States::default();
        states.set(
            site(1),
            Some(Arc::new(SiteReport::from(Report {
                is_complete,
                entries: List::first(entry),
                early_exits: List::default(),
                copies: List::default(),
                faults: List::default(),
            }))),
        );
        states.table()
    }

    #[test]
    fn a_state_follows_from_the_owners_report_and_the_ledger() {
        for (is_complete, entry, at_rest, offered) in [
            (true, None, Running, Moving),
            (false, None, Unknown, Moving),
            (true, Some((2, Condition::Exited { code: 137 })), Stopped, Stopped),
            (true, Some((2, Condition::Missing)), Failed, Moving),
            (true, Some((2, Condition::Unknown)), Unknown, Moving),
            (true, Some((2, Condition::Frozen { offer: OFFER })), Running, Frozen),
            (true, Some((2, Condition::Frozen { offer: None })), Frozen, Moving),
            // An entry from an earlier epoch is ignored.
            (true, Some((1, Condition::Exited { code: 137 })), Running, Moving),
        ] {
            let states = [None, OFFER].map(|open| table(is_complete, entry).state(&container(1), &known(open), true));
            let expected = [at_rest, offered].map(|state| (state, (state == Stopped).then_some(137)));
            assert_eq!(states, expected, "{entry:?}");
        }
    }

    #[test]
    fn only_an_owner_that_is_alive_speaks_for_a_container() {
        let exited = table(true, Some((2, Condition::Exited { code: 1 })));
        assert_eq!(exited.state(&container(1), &known(None), false), (Unknown, None));
        assert_eq!(exited.state(&container(1), &Container { owner: site(2), ..known(None) }, true), (Unknown, None));
    }
}
