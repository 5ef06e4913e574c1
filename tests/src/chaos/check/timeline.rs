//! One container's history in the form that the rules need: its copies, restarts, owners and takeovers.

use std::collections::BTreeMap;

use super::{Kind, Violation};
use crate::chaos::history::{
    Command, ContainerHistory, History, Performed, Protection, Report, Span, Verb, Write, site_number,
};

/// A change shows in some site's report within this time.
const REPORT_LAG_MS: u64 = 4_000;

pub struct Timeline<'a> {
    pub history: &'a History,
    pub container: &'a ContainerHistory,
    /// The writes of all clients, in the order of their requests.
    pub writes: Vec<Write>,
    /// The writes that each copy has answered, in the same order.
    pub copies: BTreeMap<u64, Vec<Write>>,
    /// The times in which it lost its memory: from the last write of an instance to the first of the next.
    pub restarts: Vec<Span>,
    /// The reports, without those of sites that had missed a change of owner.
    pub reports: Vec<&'a Report>,
    /// The first report of each epoch.
    pub owners: Vec<&'a Report>,
    pub takeovers: Vec<SeenTakeover>,
}

pub struct SeenTakeover {
    /// The site that lost the container.
    pub from: usize,
    /// From the newest copy that the takeover or an earlier report names, to the first report of the takeover.
    pub span: Span,
}

impl<'a> Timeline<'a> {
    pub fn new(history: &'a History, container: &'a ContainerHistory) -> Self {
        let mut writes: Vec<Write> = container.clients.iter().flat_map(|client| client.writes.clone()).collect();
        writes.sort_by_key(|write| write.span.from_ms);
        let mut copies = BTreeMap::<u64, Vec<Write>>::new();
        for write in &writes {
            copies.entry(write.copy).or_default().push(*write);
        }
        let (mut reports, mut owners) = (Vec::<&Report>::new(), Vec::<&Report>::new());
        for report in &container.reports {
            let newest = owners.last().map_or(0, |owner| owner.line.epoch);
            owners.extend((report.line.epoch > newest).then_some(report));
            reports.extend((report.line.epoch >= newest).then_some(report));
        }
        let (restarts, takeovers) = (restarts(&writes, &copies), takeovers(&reports));
        Self { history, container, writes, copies, restarts, reports, owners, takeovers }
    }

    pub fn violation(&self, kind: Kind, span: Span, detail: String) -> Violation {
        Violation { kind, subject: self.container.name.clone(), span, detail }
    }

    /// The acknowledged writes that the final list lacks. A stateless container answers for its last instance only.
    pub fn lost_writes(&self) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(|write| {
            self.container.list.as_ref().is_some_and(|list| {
                let is_owed = !self.container.stateless || write.instance == list.instance;
                is_owed && list.values.get(write.index) != Some(&write.value)
            })
        })
    }

    pub fn steps_during(&self, span: Span) -> impl Iterator<Item = &'a Performed> {
        self.history.steps.iter().filter(move |it| it.span.overlaps(span))
    }

    /// The reports that describe this time, and the last one before them.
    pub fn reports_around(&self, span: Span) -> &[&'a Report] {
        let span = span.widened(REPORT_LAG_MS, REPORT_LAG_MS);
        let before = |ms| self.reports.partition_point(|report| report.span.to_ms < ms);
        &self.reports[before(span.from_ms).saturating_sub(1)..before(span.to_ms)]
    }

    /// The number of changes of owner around this time.
    pub fn epochs_passed(&self, span: Span) -> u64 {
        let reports = self.reports_around(span);
        reports.first().zip(reports.last()).map_or(0, |(first, last)| last.line.epoch - first.line.epoch)
    }

    /// Whether it had an open offer, or changed its owner, around this time.
    pub fn was_moving(&self, span: Span) -> bool {
        self.epochs_passed(span) > 0 || self.reports_around(span).iter().any(|report| report.line.offer.is_some())
    }

    /// The kills, in this time, of hosts that owned it.
    pub fn host_kills(&self, span: Span) -> impl Iterator<Item = &'a Performed> {
        self.steps_during(span).filter(|it| it.step.kills_host()).filter(|kill| {
            self.reports_around(kill.span).iter().any(|report| site_number(&report.line.owner_name) == kill.step.site)
        })
    }

    /// The time of its last answer before a change that was first reported at this time.
    pub fn last_answer_before(&self, reported_ms: u64) -> u64 {
        let answers = self.writes.iter().map(|write| write.span.to_ms);
        answers.filter(|ms| ms + REPORT_LAG_MS <= reported_ms).max().unwrap_or(reported_ms)
    }

    pub fn was_taken_over(&self, span: Span) -> bool {
        self.takeovers.iter().any(|takeover| takeover.span.overlaps(span))
    }

    /// Whether a command that ends its process was under way in this time.
    pub fn was_ended_by_command(&self, span: Span) -> bool {
        self.container.commands.iter().any(|it| it.verb.ends_process() && it.span.overlaps(span))
    }

    /// Each backup that was restored, with its restore.
    pub fn restores(&self) -> impl Iterator<Item = (&'a Command, &'a Command)> {
        let commands = &self.container.commands;
        commands.iter().zip(commands.iter().skip(1)).filter(|(_, next)| next.verb == Verb::Restore)
    }

    /// Its protection in the last report before this time.
    pub fn protection_at(&self, ms: u64) -> Option<&'a Protection> {
        self.reports.iter().rfind(|report| report.span.to_ms <= ms)?.line.protection.as_ref()
    }
}

/// A fenced copy may return, so a copy's predecessor is the one that answered last, which need not be the newest.
fn restarts(writes: &[Write], copies: &BTreeMap<u64, Vec<Write>>) -> Vec<Span> {
    let restart = |new: &Vec<Write>| {
        let first = new.iter().min_by_key(|write| write.span.to_ms)?;
        let earlier =
            || writes.iter().filter(|write| write.copy < first.copy && write.span.from_ms <= first.span.to_ms);
        let last = earlier().next_back()?;
        earlier().all(|write| write.instance != first.instance).then(|| Span::new(last.span.from_ms, first.span.to_ms))
    };
    copies.values().filter_map(restart).collect()
}

fn takeovers(reports: &[&Report]) -> Vec<SeenTakeover> {
    let (mut found, mut last_record, mut reported_ms) = (Vec::new(), None, 0);
    for report in reports {
        if let Some(takeover) = report.line.takeover.as_ref().filter(|it| Some(&it.record) != last_record) {
            last_record = Some(&takeover.record);
            let copy_ms = takeover.copy_taken_ms.unwrap_or_default().max(reported_ms);
            let span = Span::new(copy_ms, report.span.to_ms);
            found.push(SeenTakeover { from: site_number(&takeover.from_name), span });
        }
        let age_ms = report.line.protection.as_ref().filter(|it| it.protected).and_then(|it| it.copy_age_ms);
        reported_ms = reported_ms.max(age_ms.map_or(0, |age_ms| report.span.from_ms.saturating_sub(age_ms)));
    }
    found
}
