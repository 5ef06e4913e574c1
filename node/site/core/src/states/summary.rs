//! The form in which a site's report travels with its summary, to the sites of a large mesh that do not follow it directly.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use godwit_net::SUMMARY_REPORT_MAX;
use godwit_protocol::bounded::List;
use godwit_protocol::{SiteId, Time, decode, encode};
use serde::{Deserialize, Serialize};

use super::ports::PortReport;
use super::report::{Condition, Entry, Report};
use super::{SiteReport, StateTable, States};

#[derive(Serialize, Deserialize)]
struct Summarised {
    report: Report,
    /// As JSON, like those of an `endings` stream.
    endings: Vec<u8>,
    ports: PortReport,
}

impl Summarised {
    /// Leaves out the entries of containers that are frozen in a handoff, which would be outdated when they arrive.
    fn of(whole: &SiteReport) -> Self {
        let is_lasting = |entry: &&Entry| !matches!(entry.condition, Condition::Frozen { offer: Some(_) });
        let entries = List::first(whole.report.entries.iter().filter(is_lasting).copied());
        let endings = serde_json::to_vec(&whole.endings).unwrap_or_default();
        Self { report: Report { entries, ..whole.report.clone() }, endings, ports: PortReport::clone(&whole.ports) }
    }

    /// Drops the least important part that is left. A container that then lacks its entry counts as unknown, not as running.
    fn shrink(&mut self) {
        fn halved<T: Clone, const N: usize>(list: &List<T, N>) -> List<T, N> {
            List::first(list[..list.len() / 2].iter().cloned())
        }
        let report = &mut self.report;
        let troubled: Vec<Entry> =
            report.entries.iter().filter(|its| its.condition != Condition::Running).copied().collect();
        if !self.endings.is_empty() || !report.early_exits.is_empty() {
            (self.endings, report.early_exits) = Default::default();
        } else if !self.ports.is_empty() {
            self.ports = halved(&self.ports);
        } else if troubled.len() < report.entries.len() {
            report.entries = List::first(troubled);
        } else {
            let (entries, copies, faults) = (halved(&report.entries), halved(&report.copies), halved(&report.faults));
            let is_complete = report.is_complete && report.entries.is_empty();
            *report = Report { is_complete, entries, copies, faults, early_exits: List::default() };
        }
    }
}

impl States {
    /// This site's report for its summary; empty until it has queried its engine.
    pub fn summarised(&self) -> Vec<u8> {
        let Some(mut summarised) = self.own.borrow().as_deref().map(Summarised::of) else { return Vec::new() };
        loop {
            match encode(&summarised) {
                Ok(bytes) if bytes.len() <= SUMMARY_REPORT_MAX => return bytes,
                _ => summarised.shrink(),
            }
        }
    }

    /// A digest of this site's relays, and of the part of its report whose change the mesh should learn early.
    pub fn digest(&self, relays: &[SiteId]) -> u64 {
        let mut summarised = self.own.borrow().as_deref().map(Summarised::of);
        if let Some(Summarised { report, .. }) = &mut summarised {
            report.copies =
                List::first(report.copies.iter().map(|copy| super::report::CopyEntry { taken: Time(0), ..*copy }));
        }
        let mut hasher = DefaultHasher::new();
        encode(&(summarised, relays)).unwrap_or_default().hash(&mut hasher);
        hasher.finish()
    }

    /// Takes a site's report from a summary that it made at `made`.
    pub fn set_summarised(&self, site: SiteId, made: Time, bytes: &[u8]) {
        if self.table.borrow().0.get(&site).is_some_and(|known| known.summarised >= Some(made)) {
            return;
        }
        let report = decode(bytes).ok().map(|Summarised { report, endings, ports }| {
            let endings = serde_json::from_slice(&endings).unwrap_or_default();
            // Only the ages of copies depend on the time, and every change of the table wakes its readers.
            let summarised = (!report.copies.is_empty()).then_some(made);
            Arc::new(SiteReport { report, endings, ports: Arc::new(ports), summarised })
        });
        self.set(site, report);
    }
}

impl StateTable {
    /// The time at which a site's report of its copies was true, if that is not now.
    pub fn reported_at(&self, site: &SiteId) -> Option<Time> {
        self.0.get(site)?.summarised
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use godwit_api::view::ContainerState::{Running, Stopped, Unknown};
    use godwit_ledger::state::Container;
    use godwit_ledger::testing::{register, site};
    use godwit_protocol::{ContainerId, Epoch};

    use super::*;

    fn id(n: u16) -> ContainerId {
        ContainerId(u128::from(n).to_be_bytes())
    }

    /// The states of the first, the last and an unlisted container, at a far site.
    fn seen_from_afar(count: u16, condition: impl Fn(u16) -> Condition) -> [godwit_api::view::ContainerState; 3] {
        let entry = |n| Entry { container: id(n), epoch: Epoch(1), condition: condition(n), health: None, restarts: 1 };
        let (entries, (early_exits, copies, faults)) = (List::first((0..count).map(entry)), Default::default());
        let (owner, far) = (States::default(), States::default());
        owner.set_own(site(1), Report { is_complete: true, entries, early_exits, copies, faults }, BTreeMap::new());
        far.set_summarised(site(1), Time(1), &owner.summarised());
        let known = Container { owner: site(1), epoch: Epoch(1), register: register(1), open: None, last_done: None };
        [0, count - 1, count].map(|n| far.table().state(&id(n), &known, true).0)
    }

    #[test]
    fn a_report_that_does_not_fit_never_shows_a_stopped_container_as_running() {
        let exited = Condition::Exited { code: 1 };
        assert_eq!(seen_from_afar(10, |_| exited), [Stopped, Stopped, Running]);
        assert_eq!(
            seen_from_afar(4_000, |n| if n == 3_999 { exited } else { Condition::Running }),
            [Running, Stopped, Running]
        );
        assert_eq!(seen_from_afar(4_000, |_| exited), [Stopped, Unknown, Unknown]);
    }
}
