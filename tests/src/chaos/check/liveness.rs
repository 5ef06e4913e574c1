//! The rules on connections and recovery: what must still work, or work again, after the faults.

use super::timeline::Timeline;
use super::{Kind, RECOVERY_MS, Violation};
use crate::chaos::SITES;
use crate::chaos::history::{ClientHistory, Command, Span, site_number};
use crate::chaos::schedule::seconds;

/// A container is down for a client that gets no answer for this long. A move on a busy machine takes less.
const SILENCE_MS: u64 = 10_000;

/// Whether the source's host was killed between the `Receipt` and the `Done` of the container's last move, with the only copy of
/// some pages.
pub fn is_stranded(timeline: &Timeline) -> bool {
    let [.., source, target] = timeline.owners[..] else { return false };
    let offer = &target.line.offer;
    let is_open = offer.is_some() && timeline.reports.last().is_some_and(|report| report.line.offer == *offer);
    let since_receipt = Span::new(target.span.from_ms, timeline.history.stopped_ms).widened(SILENCE_MS, 0);
    let mut kills = timeline.steps_during(since_receipt).filter(|it| it.step.kills_host());
    let is_lost = timeline.container.post_copy && timeline.container.list.is_none();
    is_lost && is_open && kills.any(|kill| kill.step.site == site_number(&source.line.owner_name))
}

/// A connection failed or hung for good, although the container was not stopped, restarted or taken over.
pub fn lost_connections(timeline: &Timeline) -> Vec<Violation> {
    let mut found: Vec<Violation> = Vec::new();
    for client in &timeline.container.clients {
        let breaks = client.breaks.iter().map(|it| (it.span, it.error.as_str()));
        let hang = silences(timeline, client).last().filter(|span| span.length_ms() > SILENCE_MS);
        // A container that is down is reported as that.
        let hang = hang.filter(|_| client.patient && timeline.container.list.is_some());
        for (span, error) in breaks.chain(hang.map(|span| (span, "it hangs"))) {
            if timeline.was_taken_over(span)
                || timeline.was_ended_by_command(span)
                || timeline.restarts.iter().any(|restart| restart.overlaps(span))
            {
                continue;
            }
            let detail = format!("from {}: {error}", client.side);
            match found.iter_mut().find(|known| known.span.overlaps(span)) {
                Some(known) => known.detail += &format!("; {detail}"),
                None => found.push(timeline.violation(Kind::LostConnection, span, detail)),
            }
        }
    }
    found
}

/// A client that reconnects had no answer although the time for recovery was over.
pub fn down(timeline: &Timeline) -> Option<Violation> {
    let history = timeline.history;
    let end = |command: &Command| command.span.to_ms;
    let own_ms = timeline.container.commands.iter().map(end).fold(history.healed_ms(), u64::max);
    // Once a container has answered again, commands for others may still keep its site busy.
    let all_ms = history.commands().map(end).fold(own_ms, u64::max);
    let healed_ms = |span: &Span| if span.from_ms > own_ms { all_ms } else { own_ms };
    let is_late = |span: &Span| span.to_ms > healed_ms(span) + RECOVERY_MS && span.length_ms() > SILENCE_MS;
    let clients = timeline.container.clients.iter().filter(|client| !client.patient);
    let late: Vec<(&str, Span)> =
        clients.filter_map(|client| Some((client.side.as_str(), silences(timeline, client).find(is_late)?))).collect();
    let Some(&(_, span)) = late.iter().max_by_key(|(_, span)| span.from_ms) else {
        let detail = "it did not send its list at the end".to_owned();
        let violation = timeline.violation(Kind::Down, Span::at(history.stopped_ms), detail);
        return timeline.container.list.is_none().then_some(violation);
    };
    let sides: Vec<&str> = late.iter().map(|(side, _)| *side).collect();
    let until = if span.to_ms < history.stopped_ms { "until" } else { "even" };
    let after = seconds(span.to_ms - healed_ms(&span));
    let detail = format!("it did not answer {} {until} {after} after the last fault or command", sides.join(", "));
    Some(timeline.violation(Kind::Down, span, detail))
}

/// At the end, a site does not show it as running at the common owner, without an offer, and with its protection.
pub fn unsettled(timeline: &Timeline) -> Option<Violation> {
    let end = Span::at(timeline.history.stopped_ms);
    let epoch = timeline.reports_around(end).first().map_or(0, |report| report.line.epoch);
    let complaint = |site: usize| {
        let recent = timeline.container.reports.iter().filter(|it| it.span.overlaps(end.widened(SILENCE_MS, 0)));
        let lines: Vec<_> = recent.filter(|it| it.site == site).map(|it| &it.line).collect();
        match lines.last() {
            // The mesh may start another move at any time.
            _ if lines.iter().any(|line| line.is_settled() && line.epoch >= epoch) => None,
            Some(line) => Some(format!("s{site} shows {line:?}")),
            None => Some(format!("s{site} does not list it")),
        }
    };
    (1..=SITES).find_map(complaint).map(|detail| timeline.violation(Kind::Unsettled, end, detail))
}

/// The times between a client's answers, from the start of the schedule to the end of the run.
fn silences(timeline: &Timeline, client: &ClientHistory) -> impl Iterator<Item = Span> {
    let answers = client.writes.iter().map(|write| write.span.to_ms);
    let starts = std::iter::once(timeline.history.began_ms).chain(answers.clone());
    starts.zip(answers.chain([timeline.history.stopped_ms])).map(|(from_ms, to_ms)| Span::new(from_ms, to_ms))
}
