//! The checker: compares a history with the promises of `docs/availability.md` and `docs/limits.md`.
//!
//! Invariant: knows nothing of clocks, sockets or files.

mod commands;
mod liveness;
mod safety;
#[cfg(test)]
mod tests;
mod timeline;

use std::fmt::Write;

use super::history::{History, Span, clock};
use super::schedule::{Action, seconds};
use timeline::Timeline;

/// Every container must run this long after the last fault.
pub const RECOVERY_MS: u64 = 30_000;

/// Linux retransmits at least every 120 s, so a connection that is silent for longer is lost.
pub const RETRANSMIT_MS: u64 = 125_000;

/// A fault still explains a takeover or an exit this long after its end: a lease, a suspicion and their records.
const AFTERMATH_MS: u64 = 20_000;

/// The most steps that are printed with a violation.
const NEAR_MAX: usize = 16;

/// The promise that was broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    TwoCopies,
    SplitGroup,
    NeedlessTakeover,
    LostWrites,
    LostMemory,
    SilentMemoryLoss,
    Corrupt,
    RanWhileStopped,
    NoEffect,
    Refused,
    LostConnection,
    Down,
    Unsettled,
    Crash,
    Leftover,
    /// No container changed its site, so the run shows too little.
    NothingMoved,
    TooFewCommands,
}

#[derive(Clone, Debug)]
pub struct Violation {
    pub kind: Kind,
    /// The name of a container or a site.
    pub subject: String,
    pub span: Span,
    pub detail: String,
}

impl Violation {
    /// The violation with its times, and the steps and commands near them.
    pub fn describe(&self, history: &History) -> String {
        let time = |ms: u64| format!("{} (+{})", clock(ms), seconds(ms.saturating_sub(history.began_ms)));
        let times = |span: Span| format!("{} to {}", time(span.from_ms), time(span.to_ms));
        let mut text = format!("{:?}: {}, {}\n  {}\n", self.kind, self.subject, times(self.span), self.detail);
        let near = history.steps.iter().filter(|it| it.span.overlaps(self.span.widened(AFTERMATH_MS, 0)));
        for near in near.take(NEAR_MAX) {
            let note = if near.note.is_empty() { String::new() } else { format!(" ({})", near.note) };
            let _ = writeln!(text, "    {}  {}{note}", times(near.span), near.step.what());
        }
        let commands = history.containers.iter().filter(|it| it.name == self.subject).flat_map(|it| &it.commands);
        for near in commands.filter(|it| it.span.overlaps(self.span.widened(AFTERMATH_MS, 0))) {
            let _ = writeln!(text, "    {}  {}, with {} failures", times(near.span), near.verb, near.failures.len());
        }
        text
    }
}

/// All violations in a history, by container.
pub fn check(history: &History) -> Vec<Violation> {
    let timelines: Vec<Timeline> = history.containers.iter().map(|it| Timeline::new(history, it)).collect();
    let mut found = Vec::new();
    for timeline in &timelines {
        found.extend(safety::two_copies(timeline));
        found.extend(safety::split_group(timeline));
        found.extend(safety::needless_takeovers(timeline));
        found.extend(safety::lost_memory(timeline));
        found.extend(safety::lost_writes(timeline));
        found.extend(safety::corruption(timeline));
        found.extend(commands::ran_while_stopped(timeline));
        found.extend(commands::without_effect(timeline));
        if !liveness::is_stranded(timeline) {
            found.extend(commands::refused(timeline));
            found.extend(liveness::lost_connections(timeline));
            found.extend(liveness::down(timeline));
            found.extend(liveness::unsettled(timeline));
        }
    }
    found.extend(sites(history));
    found.extend(commands::too_few(history));
    if timelines
        .iter()
        .all(|timeline| timeline.owners.windows(2).all(|two| two[0].line.container != two[1].line.container))
    {
        let (span, detail) = (Span::at(history.stopped_ms), "no container has changed its site".to_owned());
        found.push(Violation { kind: Kind::NothingMoved, subject: "the mesh".to_owned(), span, detail });
    }
    found
}

/// The names of the containers that wait for pages which were lost with their source's host.
pub fn stranded(history: &History) -> Vec<String> {
    let containers = history.containers.iter().filter(|it| liveness::is_stranded(&Timeline::new(history, it)));
    containers.map(|it| it.name.clone()).collect()
}

/// Leftovers, unsettled fleets, and exits of daemons. A daemon may exit when it cannot write.
fn sites(history: &History) -> impl Iterator<Item = Violation> {
    let crashes = history.exits.iter().filter(|exit| {
        let mut full =
            history.steps.iter().filter(|it| it.step.action == Action::FillDisk && it.step.site == exit.site);
        !full.any(|it| it.span.widened(0, AFTERMATH_MS).overlaps(Span::at(exit.at_ms)))
    });
    let notes = crashes.map(|it| (Kind::Crash, it)).chain(history.leftovers.iter().map(|it| (Kind::Leftover, it)));
    notes.chain(history.unsettled_fleets.iter().map(|it| (Kind::Unsettled, it))).map(|(kind, note)| {
        let (subject, span) = (format!("s{}", note.site), Span::at(note.at_ms));
        Violation { kind, subject, span, detail: note.text.clone() }
    })
}

/// Tables of what happened to each container, and to each kind of command.
pub fn summary(history: &History) -> String {
    let mut text = "container          writes  lost  restarts  takeovers  breaks  sites\n".to_owned();
    for container in &history.containers {
        let timeline = Timeline::new(history, container);
        let owners: Vec<&str> = timeline.owners.iter().map(|report| report.line.owner_name.as_str()).collect();
        let _ = writeln!(
            text,
            "{:<18}{:>7}{:>6}{:>10}{:>11}{:>8}  {}",
            container.name,
            timeline.writes.len(),
            timeline.lost_writes().count(),
            timeline.restarts.len(),
            timeline.takeovers.len(),
            container.clients.iter().map(|client| client.breaks.len()).sum::<usize>(),
            owners.join(" "),
        );
    }
    text += "command   succeeded  among faults  failed attempts\n";
    for verb in &history.verbs {
        let all = || history.commands().filter(|it| it.verb == *verb);
        let by = |ms| all().filter(|it| it.has_succeeded && it.span.to_ms <= ms).count();
        let failed: usize = all().map(|it| it.failures.len()).sum();
        let _ = writeln!(text, "{verb:<10}{:>9}{:>14}{failed:>17}", by(u64::MAX), by(history.healed_ms()));
    }
    text
}
